//! Prices the usage that a response has reported, and bounds what it has not.

use std::cell::Cell;
use std::collections::BTreeSet;

use config::ids::ModelName;
use config::meter::{Api, Estimate};
use config::prices::STANDARD_NAMES;
use quota::cost::{Cost, Delivered, Measurement};

use super::counts::Counts;
use super::fields::Count;
use super::usage::{Parts, ReportedUsage};
use crate::price::{Conditions, PriceList, ServerTool, Subtotal, TokenKind};

const COUNTED_TOOLS: [(ServerTool, Count); 3] = [
    (ServerTool::WebSearch, Count::WebSearches),
    (ServerTool::FileSearch, Count::FileSearches),
    (ServerTool::ImageGeneration, Count::GeneratedImages),
];

/// A thread logs one in this many responses that contradict the configuration.
const WARNING_INTERVAL: u32 = 100;

/// How far the upstream has sent a response body.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BodyState {
    /// The upstream may still be generating.
    Open,
    Complete,
    Broken,
}

/// How much of a response body has passed, without leading whitespace.
#[derive(Clone, Copy, Debug, Default)]
pub struct BodyBytes {
    pub total: u64,
    /// Those after the last complete event. The meter has not seen their text.
    pub unparsed: u64,
}

/// What a request or a response can name to select other prices than the standard ones.
#[derive(Clone, Copy)]
enum PriceVariant {
    Tier,
    Region,
}

/// What the bill needs to know about the request.
#[derive(Debug)]
pub struct Billing {
    pub model: ModelName,
    pub estimate: Estimate,
    pub prices: PriceList,
    pub advisor_prices: Option<Box<PriceList>>,
    /// The requested tier and region, which apply unless the response names others.
    pub tier: Option<String>,
    pub region: Option<String>,
    pub tools_billed_once: Vec<ServerTool>,
    /// The special kinds of tokens that the request uses.
    pub token_kinds: BTreeSet<TokenKind>,
    /// The provider may run the model again, so the first input count is not the last.
    pub may_run_repeatedly: bool,
    pub reserved_input: u64,
    /// The highest price of a million input tokens, in billionths.
    pub input_rate: u128,
    pub window: u64,
    pub output_max: u64,
}

impl Billing {
    /// Prices the usage reported so far. If it is not final, also bounds what the provider may charge on top.
    pub fn measure(
        &self,
        api: Api,
        usage: &ReportedUsage,
        is_stream: bool,
        body: BodyState,
        bytes: BodyBytes,
    ) -> Measurement {
        // `extra` has further runs of the same model, such as compaction, and `advisor` those of a second
        // one.
        let Parts { extra, advisor, .. } = &usage.parts;
        let main = &self.with_assumed_details(api, usage);
        let conditions = self.conditions(api, usage);
        let advisor_prices = self.advisor_prices.as_deref().unwrap_or(&self.prices);
        let (billed, free_tokens) = if usage.is_free_refusal {
            (Subtotal::default(), main.input() + main.output())
        } else {
            (self.price(&self.prices, main, conditions), 0)
        };
        let tokens = billed
            + self.price(&self.prices, extra, conditions)
            + self.price(advisor_prices, advisor, Conditions { tier: None, ..conditions });

        let is_complete = usage.is_final(api, is_stream, body == BodyState::Complete);
        let has_run = usage.has_content || (is_complete && !usage.has_failed && !usage.is_free_refusal);
        let (tools, unpriced_tool_calls) = self.price_tools(main, has_run);
        // The price of a generated image covers its tokens.
        let image_input = main.get(Count::ImageToolInput);
        let image_output = main.get(Count::ImageToolOutput);
        let total = tokens + tools + Subtotal::of(image_input + image_output, 0);
        self.warn_of_exceeded_limits(main);

        let is_cut = is_stream && body != BodyState::Open && !usage.has_finished();
        let unreported = if is_complete { None } else { self.unreported_max(usage, is_cut, conditions) };

        let delivered =
            if is_complete { Delivered::Unknown } else { self.delivered(usage, bytes, conditions) };
        let is_empty = body == BodyState::Complete && bytes.total == 0;

        let sum = |count: fn(&Counts) -> u64| count(main) + count(extra) + count(advisor);
        Measurement {
            cost: self.prices.cost(total),
            is_complete,
            lost_max: unreported.map(|subtotal| self.prices.cost(subtotal)),
            delivered,
            has_failed: usage.has_failed || is_cut || is_empty,
            input_tokens: sum(Counts::input) + image_input,
            cached_tokens: sum(Counts::cached) + main.get(Count::ImageToolCacheRead).min(image_input),
            output_tokens: sum(Counts::output) + image_output,
            free_tokens,
            unpriced_tool_calls,
            assumed_cost: self.assumed_cost(main),
        }
    }

    /// If the request has a costlier kind of token and the response does not count it separately, all tokens
    /// get its price.
    fn with_assumed_details(&self, api: Api, usage: &ReportedUsage) -> Counts {
        let mut counts = usage.parts.main;
        for kind in &self.token_kinds {
            let (part, whole) = match kind {
                TokenKind::CacheWrite1h => (Count::CacheOneHour, Count::CacheWrite),
                TokenKind::CacheWrite12h => (Count::CacheTwelveHours, Count::CacheWrite),
                // Gemini omits counts that are zero.
                TokenKind::AudioInput if api != Api::Gemini => (Count::AudioInput, Count::Input),
                TokenKind::AudioOutput => (Count::AudioOutput, Count::Output),
                _ => continue,
            };
            if counts[part] == 0 && !usage.has(part) {
                counts[part] = counts[whole];
            }
        }
        counts
    }

    /// The tier and the region to bill. The caller fills in the length of the prompt.
    fn conditions<'c>(&'c self, api: Api, usage: &'c ReportedUsage) -> Conditions<'c> {
        let tier = if api == Api::Anthropic {
            // A request selects Anthropic's tier with `speed`, and the response may also name a service tier.
            let speed = self.select(PriceVariant::Tier, usage.speed.as_deref(), self.tier.as_deref());
            speed.or_else(|| self.select(PriceVariant::Tier, usage.tier.as_deref(), None))
        } else {
            self.select(PriceVariant::Tier, usage.tier.as_deref(), self.tier.as_deref())
        };

        let region = self.select(PriceVariant::Region, usage.region.as_deref(), self.region.as_deref());
        Conditions { tier, region, prompt_tokens: 0 }
    }

    /// The reported tier or region if it has a price, or else the requested one. `None`: the standard one.
    fn select<'c>(
        &self,
        variant: PriceVariant,
        reported: Option<&'c str>,
        requested: Option<&'c str>,
    ) -> Option<&'c str> {
        let Some(name) = reported else { return requested };
        if STANDARD_NAMES.contains(&name) {
            return None;
        }

        let (is_priced, setting) = match variant {
            PriceVariant::Tier => (self.prices.has_tier(name), "price_overrides"),
            PriceVariant::Region => (self.prices.has_region(name), "region_factors"),
        };
        if is_priced {
            return Some(name);
        }

        if requested.is_none() {
            self.warn_unpriced(setting, name);
        }
        requested
    }

    /// The price of the tool calls. A tool whose calls are not reported costs one call if the model has run.
    /// Also returns the calls of each tool that has no price.
    fn price_tools(&self, counts: &Counts, has_run: bool) -> (Subtotal, Vec<(&'static str, u64)>) {
        let once = self.tools_billed_once.iter().map(|tool| (*tool, u64::from(has_run)));
        let counted = COUNTED_TOOLS.map(|(tool, count)| (tool, counts.get(count)));

        let mut total = Subtotal::default();
        let mut unpriced = Vec::new();
        for (tool, calls) in once.chain(counted).filter(|(_, calls)| *calls > 0) {
            match self.prices.price_of_calls(tool, calls) {
                Ok(price) => total = total + price,
                // A model without any prices only counts tokens.
                Err(_) if self.prices.is_empty() => {}
                Err(name) => {
                    self.warn_unpriced("per_tool_call", name);
                    unpriced.push((name, calls));
                }
            }
        }
        (total, unpriced)
    }

    /// For the reported calls of tools without a price. A tool that was only offered may not have run.
    fn assumed_cost(&self, counts: &Counts) -> Cost {
        let unpriced = COUNTED_TOOLS.iter().filter(|(tool, _)| self.prices.price_of_calls(*tool, 0).is_err());
        let calls = unpriced.map(|(_, count)| counts.get(*count)).sum();
        self.prices.cost(Subtotal::of_unpriced_calls(calls))
    }

    fn price(&self, prices: &PriceList, counts: &Counts, conditions: Conditions<'_>) -> Subtotal {
        let conditions =
            Conditions { prompt_tokens: counts.longest_prompt.unwrap_or(counts.input()), ..conditions };

        let mut total = Subtotal::default();
        for (kind, tokens) in counts.by_kind() {
            if let Some(name) = prices.missing_price(kind) {
                self.warn_unpriced("per_million", name);
            }
            total = total + Subtotal::of(tokens, prices.rate(kind, conditions));
        }
        total
    }

    /// What the provider may charge beyond the reported usage. `None`: the rest of the reservation.
    ///
    /// `is_cut`: the upstream has stopped a stream before the model finished.
    fn unreported_max(
        &self,
        usage: &ReportedUsage,
        is_cut: bool,
        conditions: Conditions<'_>,
    ) -> Option<Subtotal> {
        // An error before any content adds no cost.
        if usage.has_failed && !usage.has_content {
            return Some(Subtotal::default());
        }
        if usage.is_malformed() {
            return None;
        }

        let main = &usage.parts.main;
        let is_tight = self.estimate == Estimate::Tight;
        let has_stopped = usage.has_failed || (is_tight && is_cut);
        let knows_input = main.input() > 0;
        if !knows_input && !has_stopped {
            return None;
        }

        // Further runs of the model have an unknown input. Offering a hosted tool does not imply such runs:
        // Codex offers web search in every turn, and the model rarely calls it.
        let has_run_only_once = has_stopped && usage.are_blocks_plain == Some(true);
        if self.may_run_repeatedly && usage.has_content && !has_run_only_once {
            return None;
        }

        // Reported input is already billed. A tight estimate prices unreported input as cached.
        let prompt_tokens = if knows_input { main.input() } else { self.reserved_input };
        let conditions = Conditions { prompt_tokens, ..conditions };
        let input = if knows_input {
            Subtotal::default()
        } else if is_tight {
            Subtotal::of(prompt_tokens, self.prices.rate(TokenKind::CacheRead, conditions))
        } else {
            Subtotal::of(prompt_tokens, self.input_rate)
        };

        // A model that has stopped has generated at most one token per byte of its text. Any other may
        // continue up to its maximum.
        let left = self.output_max.saturating_sub(main.output());
        let output = if has_stopped { left.min(usage.uncounted_bytes) } else { left };
        Some(input + self.output_price_max(output, conditions))
    }

    /// What the client has received beyond the reported usage, at one token per byte of output.
    fn delivered(&self, usage: &ReportedUsage, bytes: BodyBytes, conditions: Conditions<'_>) -> Delivered {
        // A client can provoke such an error, for example from a content filter, so nothing is waived.
        if usage.is_rejected {
            return Delivered::Unknown;
        }
        if !usage.has_content && (usage.has_failed || bytes.unparsed == 0) {
            return Delivered::Nothing;
        }

        let reported_input = usage.parts.main.input();
        let prompt_tokens = if reported_input > 0 { reported_input } else { self.reserved_input };
        let conditions = Conditions { prompt_tokens, ..conditions };

        // The results of server tools, such as images, are not counted as text.
        let may_have_tool_results = self.may_run_repeatedly && usage.are_blocks_plain != Some(true);
        let output = if may_have_tool_results { bytes.total } else { usage.uncounted_bytes + bytes.unparsed };
        Delivered::Worth(self.prices.cost(self.output_price_max(output, conditions)))
    }

    fn output_price_max(&self, tokens: u64, conditions: Conditions<'_>) -> Subtotal {
        let kinds = self.token_kinds.iter().copied().filter(|kind| kind.is_output());
        let rate = self.prices.rate_max(kinds.chain([TokenKind::Output, TokenKind::ImageOutput]), conditions);
        Subtotal::of(tokens, rate)
    }

    fn warn_of_exceeded_limits(&self, counts: &Counts) {
        let model = self.model.as_str();

        // The limits apply to each run of the model, but the counts are sums over all runs.
        if self.may_run_repeatedly {
            return;
        }

        if counts.output() > self.output_max && is_warning_due() {
            tracing::warn!(
                model,
                "the upstream exceeded the output maximum; it may need another `max_tokens_field`"
            );
        }
        if counts.input() > self.window && is_warning_due() {
            tracing::warn!(
                model,
                "a prompt exceeded `max_input_tokens`; set it to the model's context window"
            );
        }
    }

    fn warn_unpriced(&self, key: &str, feature: &str) {
        if !self.prices.is_empty() && is_warning_due() {
            let model = self.model.as_str();
            tracing::warn!(
                model,
                feature,
                "the provider used a feature that has no price; add it to `{key}`"
            );
        }
    }
}

fn is_warning_due() -> bool {
    thread_local!(static SKIPPED: Cell<u32> = const { Cell::new(0) });
    SKIPPED.replace((SKIPPED.get() + 1) % WARNING_INTERVAL) == 0
}
