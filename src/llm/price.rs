//! Selects the prices that apply to a request, and converts token counts into costs in exact integer
//! arithmetic.

use std::collections::BTreeMap;
use std::ops::Add;

use config::amount::Decimal;
use config::meter::{Api, Model};
use config::prices::{PriceOverride, Prices, ToolPrices};
use quota::cost::Cost;

use super::decimal::BILLION;

const MILLION: u128 = 1_000_000;
/// What a call of a tool without a price deducts from a budget, in billionths. A web search costs about this
/// much in dollars.
const ASSUMED_CALL_PRICE: u128 = BILLION / 100;

/// Tokens with a price of their own. Each token is of exactly one kind.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum TokenKind {
    Input,
    CacheRead,
    CachedAudio,
    CacheWrite,
    CacheWrite1h,
    CacheWrite12h,
    AudioInput,
    ImageInput,
    Output,
    AudioOutput,
    ImageOutput,
}

impl TokenKind {
    pub fn is_output(self) -> bool {
        matches!(self, Self::Output | Self::AudioOutput | Self::ImageOutput)
    }

    fn configured(self, prices: &Prices) -> Option<u128> {
        let price = match self {
            Self::Input => Some(prices.input),
            Self::CacheRead => prices.cache_read,
            Self::CachedAudio => None,
            Self::CacheWrite => prices.cache_write,
            Self::CacheWrite1h => prices.cache_write_1h,
            Self::CacheWrite12h => prices.cache_write_12h,
            Self::AudioInput => prices.audio_input,
            Self::ImageInput => prices.image_input,
            Self::Output => prices.output,
            Self::AudioOutput => prices.audio_output,
            Self::ImageOutput => prices.image_output,
        };
        price.map(Decimal::to_billionths)
    }

    /// The configured price, or else a default that is derived from a related kind.
    fn standard(self, prices: &Prices) -> u128 {
        if let Some(price) = self.configured(prices) {
            return price;
        }

        let of = |kind: Self| kind.standard(prices);
        match self {
            Self::Input | Self::Output => 0,
            Self::CacheRead | Self::CacheWrite | Self::AudioInput | Self::ImageInput => of(Self::Input),
            Self::CachedAudio => scale(of(Self::CacheRead), of(Self::AudioInput), of(Self::Input)),
            Self::CacheWrite1h => (2 * of(Self::Input)).max(of(Self::CacheWrite)),
            Self::CacheWrite12h => of(Self::CacheWrite),
            Self::AudioOutput | Self::ImageOutput => of(Self::Output),
        }
    }

    /// The price under an override. A price that the override omits follows that of text: if the override
    /// doubles the price of input, it also doubles that of cache reads.
    fn overridden(self, standard: &Prices, entry: Option<&PriceOverride>) -> u128 {
        let Some(PriceOverride { per_million, .. }) = entry else { return self.standard(standard) };
        if let Some(price) = self.configured(per_million) {
            return price;
        }

        let text = if self.is_output() { Self::Output } else { Self::Input };
        scale(self.standard(standard), text.standard(per_million), text.standard(standard))
    }
}

/// Changes `price` in the proportion in which `old` has changed to `new`.
fn scale(price: u128, new: u128, old: u128) -> u128 {
    if old == 0 { price.max(new) } else { price.saturating_mul(new).div_ceil(old) }
}

/// A tool that the provider runs, and charges for on top of the tokens.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ServerTool {
    WebSearch,
    FileSearch,
    Maps,
    CodeExecution,
    ImageGeneration,
}

/// Tokens and their price. Money is rounded up to a billionth once per request, so no request is free through
/// rounding.
#[derive(Clone, Copy, Debug, Default)]
pub struct Subtotal {
    tokens: u64,
    /// In millionths of a billionth.
    money: u128,
}

impl Subtotal {
    pub fn of(tokens: u64, billionths_per_million: u128) -> Self {
        Self { tokens, money: billionths_per_million.saturating_mul(tokens.into()) }
    }

    /// What is assumed for the calls of a tool without a price.
    pub fn of_unpriced_calls(calls: u64) -> Self {
        Self::of_calls(calls, ASSUMED_CALL_PRICE)
    }

    fn of_calls(calls: u64, billionths: u128) -> Self {
        Self { tokens: 0, money: billionths.saturating_mul(MILLION * u128::from(calls)) }
    }
}

impl Add for Subtotal {
    type Output = Self;

    fn add(self, other: Self) -> Self {
        Self {
            tokens: self.tokens.saturating_add(other.tokens),
            money: self.money.saturating_add(other.money),
        }
    }
}

/// What selects a set of prices. `None` is the standard tier or region.
#[derive(Clone, Copy, Debug, Default)]
pub struct Conditions<'c> {
    pub tier: Option<&'c str>,
    pub region: Option<&'c str>,
    pub prompt_tokens: u64,
}

/// All prices of one model.
#[derive(Clone, Debug, Default)]
pub struct PriceList {
    /// `None`: only tokens are counted.
    standard: Option<Prices>,
    overrides: Vec<PriceOverride>,
    regions: BTreeMap<String, Decimal>,
    tools: Option<ToolPrices>,
}

impl PriceList {
    pub fn of(model: &Model, api: Api) -> Self {
        Self {
            standard: model.per_million.as_ref().map(|prices| prices.for_api(api)),
            overrides: model.price_overrides.clone(),
            regions: model.region_factors.clone(),
            tools: model.per_tool_call.clone(),
        }
    }

    pub fn is_empty(&self) -> bool {
        self.standard.is_none()
    }

    pub fn has_tier(&self, tier: &str) -> bool {
        self.find_override(Some(tier), 0).is_some()
    }

    pub fn has_region(&self, region: &str) -> bool {
        self.regions.contains_key(region)
    }

    /// The key of the price that such tokens need, if the model lacks it.
    pub fn missing_price(&self, kind: TokenKind) -> Option<&'static str> {
        let key = match kind {
            TokenKind::CacheWrite12h => "cache_write_12h",
            TokenKind::AudioInput => "audio_input",
            TokenKind::AudioOutput => "audio_output",
            TokenKind::ImageOutput => "image_output",
            _ => return None,
        };
        kind.configured(self.standard.as_ref()?).is_none().then_some(key)
    }

    /// # Errors
    /// The key of the tool's price, if the model lacks it.
    pub fn price_of_calls(&self, tool: ServerTool, calls: u64) -> Result<Subtotal, &'static str> {
        let tools = self.tools.as_ref();
        let price = match tool {
            ServerTool::WebSearch => tools.and_then(|it| it.web_search).ok_or("web_search"),
            ServerTool::FileSearch => tools.and_then(|it| it.file_search).ok_or("file_search"),
            ServerTool::Maps => tools.and_then(|it| it.maps).ok_or("maps"),
            ServerTool::CodeExecution => tools.and_then(|it| it.code_execution).ok_or("code_execution"),
            ServerTool::ImageGeneration => tools.and_then(|it| it.image_generation).ok_or("image_generation"),
        }?;
        Ok(Subtotal::of_calls(calls, price.to_billionths()))
    }

    /// The price of a million tokens, in billionths.
    pub fn rate(&self, kind: TokenKind, conditions: Conditions<'_>) -> u128 {
        let Some(standard) = &self.standard else { return 0 };
        let standard_tier_rate = |tokens| kind.overridden(standard, self.find_override(None, tokens));
        let mut rate = standard_tier_rate(conditions.prompt_tokens);

        if let Some(tier) = conditions.tier
            && let Some(entry) = self.find_override(Some(tier), conditions.prompt_tokens)
        {
            // A tier without prices for such a long prompt gets the surcharge of the standard tier. If the
            // standard rate has doubled since the length at which `entry` starts, the tier's rate doubles.
            let tier_rate = kind.overridden(standard, Some(entry));
            let rate_at_entry_start = standard_tier_rate(entry.above_input_tokens + 1);
            rate = scale(tier_rate, rate, rate_at_entry_start);
        }

        if let Some(region) = conditions.region
            && let Some(factor) = self.regions.get(region)
        {
            rate = scale(rate, factor.to_billionths(), BILLION);
        }
        rate
    }

    /// The highest rate of any of `kinds`. The prompt may be shorter, and the provider may use the standard
    /// tier instead.
    pub fn rate_max(&self, kinds: impl IntoIterator<Item = TokenKind>, conditions: Conditions<'_>) -> u128 {
        // A rate changes only where an override starts, so these prompt lengths cover all rates.
        let thresholds = self.overrides.iter().map(|entry| entry.above_input_tokens + 1);
        let lengths = thresholds.filter(|tokens| *tokens <= conditions.prompt_tokens).chain([0]);

        let mut highest = 0;
        for kind in kinds {
            for prompt_tokens in lengths.clone() {
                for tier in [None, conditions.tier] {
                    let rate = self.rate(kind, Conditions { tier, prompt_tokens, ..conditions });
                    highest = highest.max(rate);
                }
            }
        }
        highest
    }

    pub fn cost(&self, total: Subtotal) -> Cost {
        let money = u64::try_from(total.money.div_ceil(MILLION)).unwrap_or(u64::MAX);
        Cost { tokens: Some(total.tokens), money: (!self.is_empty()).then_some(money) }
    }

    /// The tier's override with the highest threshold that the prompt exceeds.
    fn find_override(&self, tier: Option<&str>, prompt_tokens: u64) -> Option<&PriceOverride> {
        let of_tier = self.overrides.iter().filter(|entry| entry.tier.as_deref() == tier);
        of_tier
            .filter(|it| it.above_input_tokens < prompt_tokens.max(1))
            .max_by_key(|it| it.above_input_tokens)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fuzz::request::priced_model;

    #[test]
    fn tier_length_and_region_combine_and_omitted_prices_scale_along() {
        let prices = PriceList::of(&priced_model(), Api::OpenaiChat);
        for (tier, region, prompt_tokens, cents) in [
            (None, None, 200_000, [100, 10, 200, 500]),
            (None, None, 200_001, [200, 20, 400, 750]),
            (Some("priority"), None, 0, [300, 30, 600, 1_000]),
            (Some("priority"), Some("us"), 200_001, [660, 66, 1_320, 1_650]),
        ] {
            let kinds = [TokenKind::Input, TokenKind::CacheRead, TokenKind::CacheWrite1h, TokenKind::Output];
            let rates = kinds.map(|kind| prices.rate(kind, Conditions { tier, region, prompt_tokens }));
            assert_eq!(rates, cents.map(|cents: u128| cents * BILLION / 100));
        }
    }

    #[test]
    fn money_is_rounded_up_and_saturates() {
        let money = |tokens, rate| {
            PriceList::of(&priced_model(), Api::OpenaiChat).cost(Subtotal::of(tokens, rate)).money
        };
        assert_eq!([money(1, 1), money(0, 1), money(1 << 40, u128::MAX)], [Some(1), Some(0), Some(u64::MAX)]);
        assert_eq!(PriceList::default().cost(Subtotal::of(1, 1)).money, None);
    }
}
