//! Meters, which measure the cost of a request from its body and its response, and the models whose limits and prices they use.

use serde::{Deserialize, Serialize};

use crate::amount::{Decimal, DecimalNumber};
use crate::declare::section;
use crate::diagnostic::Expected;
use crate::ids::ModelName;
use crate::kind::{Kind, Number, Size, Words, name, text, texts};
use crate::reader::{Diagnostics, Fields};
use crate::section::{OwnName, Partial, section};

section! {
    /// Measures what each request costs. It has either `api`, or `pointer` and `reserve`.
    stored pub struct Meter checked by check_meter {
        /// The LLM API that the route serves. The meter reserves a request's worst case, and settles from the usage
        /// in the response.
        api: Option<Api> = Words(&Api::WORDS).optional("a generic meter, with `pointer`"),
        /// The models that the route serves. Requires `api`.
        models: Vec<ModelName> = texts(name(ModelName::parse), 1_000).at_least(1, "at least one model").or_empty("all `models`"),
        /// Reserves one input token for this many bytes of the request body. Above 1, the reservation is closer to the
        /// typical cost, but the input can cost up to this many times its reservation. Requires `api`.
        input_bytes_per_token: u32 = Number(1..=8).or("1"),
        /// The largest request body, which the meter buffers. Requires `api`.
        body_bytes_max: u64 = Size(1 << 10..=128 << 20).or("8MiB"),
        /// A JSON pointer (RFC 6901) to the cost in the response body, such as `/usage/credits`.
        pointer: Option<String> = text(parse_pointer).like("^/").optional("none"),
        /// The highest expected cost, which is reserved before the request. Required with `pointer`.
        reserve: Option<Decimal> = DecimalNumber.optional("none"),
    }
}

impl Meter {
    /// The most segments of `pointer`.
    pub const POINTER_SEGMENTS_MAX: usize = 16;

    /// Whether the route serves a model of the configuration.
    pub fn serves(&self, model: &ModelName) -> bool {
        self.api.is_some() && (self.models.is_empty() || self.models.contains(model))
    }
}

fn check_meter(_: &mut Partial<Meter>, fields: &Fields<'_>, diagnostics: &mut Diagnostics) {
    let api = fields.get("api");
    if api.is_some() == fields.get("pointer").is_some() {
        let found = if api.is_some() { "both `api` and `pointer`" } else { "neither `api` nor `pointer`" };
        fields.of.report_key(diagnostics, found, "exactly one of them");
        return;
    }
    if api.is_none() {
        fields.get_required(diagnostics, "reserve");
    }
    let (keys, needed) = match api {
        Some(_) => (["reserve"].as_slice(), "pointer"),
        None => (["models", "input_bytes_per_token", "body_bytes_max"].as_slice(), "api"),
    };
    for value in keys.iter().filter_map(|key| fields.get(key)) {
        value.report_key(
            diagnostics,
            format!("`{}` without `{needed}`", value.key()),
            format!("`{needed}` to be set"),
        );
    }
}

fn parse_pointer(text: &str) -> Result<String, Expected> {
    let has_valid_escapes = text.split('~').skip(1).all(|rest| rest.starts_with(['0', '1']));
    let fits = text.len() <= 256 && text.matches('/').count() <= Meter::POINTER_SEGMENTS_MAX;
    if text.starts_with('/') && has_valid_escapes && fits && !text.chars().any(char::is_control) {
        return Ok(text.to_owned());
    }
    let expected =
        Expected::from("a JSON pointer such as /usage/credits, of up to 16 segments and 256 bytes");
    if text.is_empty() || text.contains('/') || !fits {
        return Err(expected);
    }
    Err(expected
        .with_help(format!("write /{}", text.trim_start_matches("$.").replace('.', "/").escape_debug())))
}

/// An LLM API whose requests and usage reports a meter understands.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Api {
    OpenaiChat,
    OpenaiResponses,
    OpenaiEmbeddings,
    Anthropic,
    Gemini,
}

impl Api {
    /// The YAML spelling of each variant.
    pub const WORDS: [(&str, Self); 5] = [
        ("openai-chat", Self::OpenaiChat),
        ("openai-responses", Self::OpenaiResponses),
        ("openai-embeddings", Self::OpenaiEmbeddings),
        ("anthropic", Self::Anthropic),
        ("gemini", Self::Gemini),
    ];

    pub fn as_str(self) -> &'static str {
        Self::WORDS[self as usize].0
    }
}

section! {
    /// A language model that metered routes serve.
    stored pub struct Model checked by check_model {
        /// The model's name, as requests spell it.
        name: ModelName = OwnName(ModelName::parse),
        /// The model's context window. No request reserves more input tokens.
        max_input_tokens: u64 = Number(1..=Self::TOKENS_MAX).required(),
        /// The most output tokens of one choice. A request's own maximum is lowered to it. `0` is for embedding models.
        max_output_tokens: u64 = Number(0..=Self::TOKENS_MAX).or("0"),
        /// Prices per million tokens, in the currency of the route's quotas.
        per_million: Option<Prices> = section().optional("none; quotas of money cannot be charged"),
    }
}

/// Drops a required value if another one is invalid, so that the checks across sections do not report that one as missing.
fn check_model(model: &mut Partial<Model>, fields: &Fields<'_>, _: &mut Diagnostics) {
    let lacks_prices = fields.get("per_million").is_some() && model.per_million.is_none();
    if lacks_prices || (fields.get("max_output_tokens").is_some() && model.max_output_tokens.is_none()) {
        model.max_input_tokens = None;
    }
}

impl Model {
    /// The largest `max_input_tokens` and `max_output_tokens`.
    pub const TOKENS_MAX: u64 = 100_000_000;
}

section! {
    /// The prices of a million tokens.
    stored pub struct Prices {
        /// The price of input tokens that are not cached.
        input: Decimal = DecimalNumber.required(),
        /// The price of input tokens that are read from the provider's prompt cache.
        cache_read: Option<Decimal> = DecimalNumber.optional("`input`"),
        /// The price of input tokens that are written to the provider's prompt cache.
        cache_write: Option<Decimal> = DecimalNumber.optional("`input`"),
        /// The price of output tokens, reasoning included. Required unless `max_output_tokens` is 0.
        output: Option<Decimal> = DecimalNumber.optional("none"),
    }
}

impl Prices {
    /// The highest price. At this price, [`Model::TOKENS_MAX`] tokens cost [`crate::amount::Unit::SCALED_MAX`].
    pub const MAX: Decimal = Decimal::whole(10_000_000);

    /// The highest of the three input prices.
    pub fn input_max(&self) -> Decimal {
        [self.cache_read, self.cache_write].into_iter().flatten().fold(self.input, Decimal::max)
    }
}
