//! The prices of a language model.

use crate::amount::{Decimal, DecimalNumber};
use crate::declare::section;
use crate::diagnostic::Expected;
use crate::kind::{Kind, Number, text};
use crate::meter::{Api, Model};
use crate::section::section;

/// The providers' names for the service tier and the region to which a model's own `per_million` applies.
pub const STANDARD_NAMES: [&str; 7] =
    ["auto", "default", "global", "on_demand", "standard", "standard_only", "unspecified"];

section! {
    /// The prices of a million tokens.
    stored pub struct Prices {
        /// The price of input tokens that are not cached.
        input: Decimal = DecimalNumber.required(),
        /// The price of input tokens that are read from the provider's prompt cache.
        cache_read: Option<Decimal> = DecimalNumber.optional("`input`"),
        /// The price of input tokens that are written to the provider's prompt cache.
        cache_write: Option<Decimal> = DecimalNumber.optional("`input`; 1.25 times `input` in the `anthropic` API"),
        /// The price of output tokens, reasoning included. Required unless `max_output_tokens` is 0.
        output: Option<Decimal> = DecimalNumber.optional("none"),
        /// The price of writes to Anthropic's one-hour cache.
        cache_write_1h: Option<Decimal> = DecimalNumber.optional("twice `input`"),
        /// The price of writes to OpenAI's 12-hour cache.
        cache_write_12h: Option<Decimal> = DecimalNumber.optional("rejected"),
        /// The price of audio in the input.
        audio_input: Option<Decimal> = DecimalNumber.optional("rejected"),
        /// The price of generated audio.
        audio_output: Option<Decimal> = DecimalNumber.optional("rejected"),
        /// The price of images in the input.
        image_input: Option<Decimal> = DecimalNumber.optional("`input`"),
        /// The price of generated images.
        image_output: Option<Decimal> = DecimalNumber.optional("rejected"),
    }
}

impl Prices {
    /// The highest price. At this price, [`Model::TOKENS_MAX`] tokens cost
    /// [`crate::amount::Unit::SCALED_MAX`].
    pub const MAX: Decimal = Decimal::whole(10_000_000);

    /// The prices for a request to `api`. Anthropic charges a quarter more for cache writes than for input.
    pub fn for_api(&self, api: Api) -> Self {
        let mut prices = self.clone();
        if api == Api::Anthropic && prices.cache_write.is_none() {
            let billionths = (self.input.to_billionths() * 5).div_ceil(4);
            prices.cache_write =
                Some(Decimal::from_billionths(u64::try_from(billionths).unwrap_or(u64::MAX)));
        }
        prices
    }

    /// The highest price of text input, with the default cache lifetime.
    pub fn input_max(&self) -> Decimal {
        [self.cache_read, self.cache_write].into_iter().flatten().fold(self.input, Decimal::max)
    }

    /// Each price with its key.
    pub fn entries(&self) -> [(&'static str, Option<Decimal>); 10] {
        [
            ("input", Some(self.input)),
            ("cache_read", self.cache_read),
            ("cache_write", self.cache_write),
            ("cache_write_1h", self.cache_write_1h),
            ("cache_write_12h", self.cache_write_12h),
            ("audio_input", self.audio_input),
            ("image_input", self.image_input),
            ("output", self.output),
            ("audio_output", self.audio_output),
            ("image_output", self.image_output),
        ]
    }
}

section! {
    /// Prices for a service tier, for long prompts, or for both.
    stored pub struct PriceOverride {
        /// The request's `service_tier` or `speed`, such as `priority`.
        tier: Option<String> = text(parse_variant).optional("the standard tier"),
        /// The prices apply to all tokens of a request with more input tokens than this.
        above_input_tokens: u64 = Number(0..=Model::TOKENS_MAX).or("0"),
        /// A price that is left out changes in proportion to `input` or `output`.
        per_million: Prices = section().required(),
    }
}

section! {
    /// The price of one call of each tool that the provider runs.
    stored pub struct ToolPrices {
        /// A web search.
        web_search: Option<Decimal> = DecimalNumber.optional("see `meter.unpriced_tools`"),
        /// A search in stored files.
        file_search: Option<Decimal> = DecimalNumber.optional("see `meter.unpriced_tools`"),
        /// A request with Google Maps grounding.
        maps: Option<Decimal> = DecimalNumber.optional("see `meter.unpriced_tools`"),
        /// A request with a hosted container.
        code_execution: Option<Decimal> = DecimalNumber.optional("see `meter.unpriced_tools`"),
        /// A generated image, of any size and quality.
        image_generation: Option<Decimal> = DecimalNumber.optional("see `meter.unpriced_tools`"),
    }
}

/// Parses the name of a service tier or a region.
pub(crate) fn parse_variant(name: &str) -> Result<String, Expected> {
    let is_allowed = |byte: u8| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'_' | b'-');
    if !(1..=64).contains(&name.len()) || !name.bytes().all(is_allowed) {
        return Err(Expected::from("a name of up to 64 lowercase letters, digits, `_` and `-`"));
    }
    if STANDARD_NAMES.contains(&name) {
        return Err(Expected::from("another name, because this one has the model's own `per_million`"));
    }
    Ok(name.to_owned())
}
