//! Meters, which measure the cost of a request from its body and its response, and the models whose limits
//! and prices they use.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::amount::{Decimal, DecimalNumber};
use crate::declare::section;
use crate::diagnostic::Expected;
use crate::ids::{ModelName, UpstreamName};
use crate::kind::{Boolean, DurationIn, Kind, Number, Size, Words, list, map, name, text, texts};
use crate::path::parse_prefix;
use crate::prices::{PriceOverride, Prices, ToolPrices, parse_variant};
use crate::reader::{Diagnostics, Fields};
use crate::section::{OwnName, Partial, section};

section! {
    /// Measures what each request costs. It has either `api`, or `pointer` and `reserve`.
    stored pub struct Meter checked by check_meter {
        /// The LLM APIs that the route serves. The meter reserves a request's worst case, and settles from
        /// the usage in the response.
        #[serde(with = "one_or_many")]
        api: Vec<Api> = apis().or_empty("a generic meter, with `pointer`"),
        /// The models that the route serves. Requires `api`.
        models: Vec<ModelName> =
            texts(name(ModelName::parse), 1_000).at_least(1, "at least one model").or_empty("all `models`"),
        /// `tight` reserves a quarter of the worst case, so a budget can be exceeded by three times the open
        /// reservations. Prefer `overdraft` on the quota.
        estimate: Estimate = Words(&Estimate::WORDS).or("worst-case"),
        /// What happens to a request with a field or a tool whose effect on the cost the meter does not know.
        unknown_fields: UnknownFields = Words(&UnknownFields::WORDS).or("forward"),
        /// What happens to a request that offers the model a provider's tool without a price in
        /// `per_tool_call`. With `forward`, the tool's calls are not billed, and raise an alert.
        unpriced_tools: UnpricedTools = Words(&UnpricedTools::WORDS).or("forward"),
        /// Reserves one input token for this many bytes of the request body. Above 1, the reservation is
        /// closer to the typical cost, but the input can cost up to this many times its reservation. Requires
        /// `api`.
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

    /// False for a generic meter.
    pub fn is_llm(&self) -> bool {
        !self.api.is_empty()
    }

    /// Whether the route serves a model of the configuration.
    pub fn serves(&self, model: &ModelName) -> bool {
        self.is_llm() && (self.models.is_empty() || self.models.contains(model))
    }
}

fn apis() -> impl Kind<Value = Vec<Api>> {
    texts(Words(&Api::WORDS), Api::WORDS.len()).at_least(1, "at least one API")
}

/// The canonical JSON has a single API as a string, and several as a list.
mod one_or_many {
    use serde::{Deserialize, Deserializer, Serialize, Serializer};

    use super::Api;

    pub fn serialize<S: Serializer>(apis: &Option<Vec<Api>>, serializer: S) -> Result<S::Ok, S::Error> {
        match apis.as_deref() {
            Some([api]) => api.serialize(serializer),
            apis => apis.serialize(serializer),
        }
    }

    pub fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<Vec<Api>>, D::Error> {
        #[derive(Deserialize)]
        #[serde(untagged)]
        enum Stored {
            One(Api),
            Many(Vec<Api>),
        }
        Ok(Option::<Stored>::deserialize(deserializer)?.map(|stored| match stored {
            Stored::One(api) => vec![api],
            Stored::Many(apis) => apis,
        }))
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
    if let Some(value) = fields.get("estimate").and(fields.get("input_bytes_per_token")) {
        value.report_key(diagnostics, "`input_bytes_per_token` together with `estimate`", "only one of them");
    }

    let pointer_keys = ["reserve"];
    let api_keys =
        ["models", "estimate", "unknown_fields", "unpriced_tools", "input_bytes_per_token", "body_bytes_max"];
    let (misplaced_keys, needed) = match api {
        Some(_) => (pointer_keys.as_slice(), "pointer"),
        None => (api_keys.as_slice(), "api"),
    };
    for value in misplaced_keys.iter().filter_map(|key| fields.get(key)) {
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
    pub fn is_openai(self) -> bool {
        matches!(self, Self::OpenaiChat | Self::OpenaiResponses | Self::OpenaiEmbeddings)
    }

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
        /// The model's name, as requests spell it, or a pattern with one `*`, such as `claude-*`.
        name: ModelName = OwnName(ModelName::parse),
        /// The upstream that serves the model.
        upstream: Option<UpstreamName> = name(UpstreamName::parse).optional("the route's upstream"),
        /// The name that the upstream receives. `*` stands for the text that the pattern has matched.
        provider_model: Option<ModelName> = name(ModelName::parse).optional("the requested name"),
        /// Replaces the part of the path before the API's endpoint, such as `/v1` in `/v1/chat/completions`.
        base_path: Option<String> = text(parse_prefix).like("^/").optional("the path is kept"),
        /// Takes the place of `base_path` for OpenAI's APIs. Gemini serves them under `/v1beta/openai`.
        openai_base_path: Option<String> = text(parse_prefix).like("^/").optional("`base_path`"),
        /// The APIs through which the upstream serves the model.
        api: Vec<Api> = apis().or_empty("all APIs of the route"),
        /// The models to try, in order, after a result without content, unless the request itself is at
        /// fault.
        fallbacks: Vec<ModelName> = texts(name(ModelName::parse), 5).or_empty("none"),
        /// Timeout of one attempt with this model: until the response headers or, while a fallback is left,
        /// the first content.
        timeout: Option<Duration> = attempt_timeout().optional("the route's `timeout`"),
        /// Takes the place of `timeout` for a streamed request.
        stream_timeout: Option<Duration> = attempt_timeout()
            .optional("`timeout`; without that, at most `4m` while a fallback is left"),
        /// How long a node tries the model last after consecutive failures. A provider's `Retry-After` takes
        /// precedence.
        cooldown: Duration = DurationIn(Duration::ZERO..=Duration::from_hours(1)).or("30s"),
        /// The model's context window. A prompt that clearly exceeds it is rejected.
        max_input_tokens: u64 = Number(1..=Self::TOKENS_MAX).required(),
        /// The most output tokens of one choice. A request's own maximum is lowered to it. `0` is for
        /// embedding models.
        max_output_tokens: u64 = Number(0..=Self::TOKENS_MAX).or("0"),
        /// Prices per million tokens, in the currency of the route's quotas.
        per_million: Option<Prices> = section().optional("none; quotas of money cannot be charged"),
        /// Prices for service tiers and long prompts. A request for a tier without prices is rejected.
        price_overrides: Vec<PriceOverride> = list(section(), 32).or_empty("none"),
        /// Multiplies the token prices, by Anthropic's `inference_geo`. A request for another region is
        /// rejected.
        region_factors: BTreeMap<String, Decimal> =
            map(parse_variant, DecimalNumber, 32).or_empty("none"),
        /// Prices of the tools that the provider runs.
        per_tool_call: Option<ToolPrices> = section().optional("none"),
        /// The most input tokens of one image.
        max_image_tokens: u64 = Number(1..=Self::TOKENS_MAX).or("12000"),
        /// The field that limits a chat completion. Ollama reads only `max_tokens`, which OpenAI's reasoning
        /// models reject.
        max_tokens_field: MaxTokensField = Words(&MaxTokensField::WORDS).or("max_completion_tokens"),
        /// Moves a chat completion's maximum to `max_tokens_field`, for a server that rejects the other
        /// field.
        rename_max_tokens: bool = Boolean.or("false"),
    }
}

fn attempt_timeout() -> DurationIn {
    DurationIn(Duration::from_millis(1)..=Duration::from_hours(24))
}

/// Drops a required value if another one is invalid, so that the checks across sections do not report that
/// one as missing.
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

/// How much of a request's worst case is reserved.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Estimate {
    WorstCase,
    Tight,
}

impl Estimate {
    const WORDS: [(&str, Self); 2] = [("worst-case", Self::WorstCase), ("tight", Self::Tight)];
    /// Up to this many output tokens are always reserved, because responses often reach a low maximum.
    const OUTPUT_TOKENS_MIN: u64 = 4_096;

    /// The reserved part of a worst-case amount.
    pub fn share(self, worst_case: u64) -> u64 {
        match self {
            Self::WorstCase => worst_case,
            Self::Tight => worst_case.div_ceil(4),
        }
    }

    /// The reserved part of an output maximum.
    pub fn output_tokens(self, maximum: u64) -> u64 {
        self.share(maximum).max(maximum.min(Self::OUTPUT_TOKENS_MIN))
    }
}

/// What happens to a request with a field that the meter has not classified.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum UnknownFields {
    Forward,
    Reject,
}

impl UnknownFields {
    const WORDS: [(&str, Self); 2] = [("forward", Self::Forward), ("reject", Self::Reject)];
}

/// What happens to a request that offers a provider's tool for which the model has no price.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum UnpricedTools {
    Forward,
    Reject,
}

impl UnpricedTools {
    const WORDS: [(&str, Self); 2] = [("forward", Self::Forward), ("reject", Self::Reject)];
}

/// The field from which a server reads the output maximum of a chat completion.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum MaxTokensField {
    MaxCompletionTokens,
    MaxTokens,
}

impl MaxTokensField {
    const WORDS: [(&str, Self); 2] =
        [("max_completion_tokens", Self::MaxCompletionTokens), ("max_tokens", Self::MaxTokens)];
}
