//! Computes the reservation of a request for one model, and the edits that make the provider keep to it.

use config::meter::{Api, Model, UnpricedTools};
use message::body_buffer::Edit;
use message::rejection::{MeterError, excerpt};
use quota::cost::{Cost, ResponseMeter};

use super::Request;
use super::output::InputBound;
use crate::price::{Conditions, PriceList, ServerTool, Subtotal, TokenKind};
use crate::response::{Billing, ResponseScanner};

/// Tokens that a provider adds to the input, such as the chat template.
const INPUT_OVERHEAD_TOKENS: u64 = 256;
/// Prose and code have fewer characters per token, not counting whitespace.
const CHARACTERS_PER_TOKEN_MAX: u64 = 5;
/// The calls that are reserved for a tool if the request does not limit them.
const TOOL_CALLS: u32 = 10;

/// A model that may serve a request.
#[derive(Clone, Copy, Debug)]
pub struct Target<'m> {
    pub model: &'m Model,
    /// The name that the provider receives.
    pub provider_model: &'m str,
}

/// What is needed to send a request to one model.
pub struct Quote {
    pub reservation: Cost,
    /// They refer to the original body.
    pub edits: Vec<Edit>,
    pub meter: Box<dyn ResponseMeter>,
}

/// The highest prices of a million tokens, in billionths.
struct Rates {
    input: u128,
    output: u128,
}

impl Request {
    /// Computes the reservation, the edits of the body and the response meter for the model `target`.
    /// `advisor` is the model that [`Request::advisor`] names.
    ///
    /// # Errors
    /// If the prompt is too long for the model, or the request needs a price that the model does not have.
    pub fn quote(&self, target: Target<'_>, advisor: Option<Target<'_>>) -> Result<Quote, MeterError> {
        let Self { features, estimate, .. } = self;
        let model = target.model;
        let prices = PriceList::of(model, self.api);
        let prompt_tokens = self.input_max(model)?;
        let conditions =
            Conditions { tier: self.tier(&prices), region: self.region.as_deref(), prompt_tokens };
        self.check_prices(model, &prices, conditions)?;

        let mut edits = Vec::from_iter(self.model_name_edit(target));
        let bound = InputBound {
            total: self.input_in_body(model),
            files: features.file_bytes / self.bytes_per_token,
        };
        // Predicted output can be billed as output on top of the maximum, at up to one token per byte.
        let output_max = self.output.limit(model, bound, &mut edits)? + features.prediction_bytes;
        edits.extend(self.usage_edit.clone());

        // A tight estimate reserves a quarter of the input. That quarter is taken before the context window
        // caps the input, because a quarter of the window would be far less than a long prompt typically has.
        let uncapped_input = prompt_tokens.max(self.input_in_body(model));
        let input = estimate.share(uncapped_input).min(prompt_tokens);
        let output = estimate.output_tokens(output_max);

        // Compaction runs the model one more time.
        let runs = if features.may_be_compacted { 2 } else { 1 };
        let rates = self.rates_max(&prices, conditions);
        let total = Subtotal::of(runs * input, rates.input)
            + Subtotal::of(runs * output, rates.output)
            + self.quote_tools(&prices)
            + self.quote_advisor(advisor, prompt_tokens + output_max, &mut edits)?;
        let reservation = prices.cost(total);

        let tools_billed_once = features.tools.keys().copied().filter(|tool| self.is_billed_once(*tool));
        let billing = Billing {
            model: model.name.clone(),
            estimate: *estimate,
            prices,
            advisor_prices: advisor.map(|advisor| Box::new(PriceList::of(advisor.model, self.api))),
            tier: conditions.tier.map(str::to_owned),
            region: self.region.clone(),
            tools_billed_once: tools_billed_once.collect(),
            token_kinds: features.token_kinds.clone(),
            may_run_repeatedly: features.has_hosted_tool || features.may_be_compacted,
            reserved_input: input,
            input_rate: rates.input,
            window: model.max_input_tokens * self.inputs,
            output_max,
        };
        let meter = Box::new(ResponseScanner::for_api(self.api, billing, self.usage_edit.is_some()));
        Ok(Quote { reservation, edits, meter })
    }

    /// The most tokens of what the body itself contains.
    fn input_in_body(&self, model: &Model) -> u64 {
        let text = (self.bytes - self.features.image_bytes).div_ceil(self.bytes_per_token);
        text + self.features.images * model.max_image_tokens
            + self.features.builtin_tokens
            + INPUT_OVERHEAD_TOKENS
    }

    /// The most tokens that the prompt can have. Fails if the prompt cannot fit in the context window.
    fn input_max(&self, model: &Model) -> Result<u64, MeterError> {
        let features = &self.features;
        let window = model.max_input_tokens * self.inputs;

        let tokens_min = features.characters / CHARACTERS_PER_TOKEN_MAX;
        if tokens_min > window {
            if features.may_be_shortened || features.may_be_compacted {
                return Ok(tokens_min);
            }
            return Err(MeterError::PromptTooLong { tokens: tokens_min, tokens_max: window });
        }

        // The provider adds input that the body does not show, so only the window bounds it.
        if features.has_stored_input || features.has_hosted_tool {
            return Ok(window);
        }
        Ok(self.input_in_body(model).min(window))
    }

    fn tier(&self, prices: &PriceList) -> Option<&str> {
        match self.tier.as_deref()? {
            // OpenAI has two names for this tier.
            "fast" if self.api != Api::Anthropic && !prices.has_tier("fast") => Some("priority"),
            tier => Some(tier),
        }
    }

    /// Checks that the model has a price for everything that the request uses.
    fn check_prices(
        &self,
        model: &Model,
        prices: &PriceList,
        conditions: Conditions<'_>,
    ) -> Result<(), MeterError> {
        // A model without any prices only counts tokens.
        if prices.is_empty() {
            return Ok(());
        }

        if let Some(tier) = conditions.tier
            && !prices.has_tier(tier)
        {
            return Err(MeterError::unpriced(model, "price_overrides", tier));
        }
        if let Some(region) = conditions.region
            && !prices.has_region(region)
        {
            return Err(MeterError::unpriced(model, "region_factors", region));
        }

        for &kind in &self.features.token_kinds {
            if let Some(name) = prices.missing_price(kind) {
                return Err(MeterError::unpriced(model, "per_million", name));
            }
        }
        for &tool in self.features.tools.keys() {
            // Agents offer tools in every turn, and the model rarely calls them.
            if self.unpriced_tools == UnpricedTools::Forward && self.features.required_tool != Some(tool) {
                continue;
            }
            // Pricing 0 calls only checks that the price exists.
            if let Err(name) = prices.price_of_calls(tool, 0) {
                return Err(MeterError::unpriced(model, "per_tool_call", name));
            }
        }
        Ok(())
    }

    /// The highest rates among the kinds of tokens that the request may use.
    fn rates_max(&self, prices: &PriceList, conditions: Conditions<'_>) -> Rates {
        use TokenKind::{AudioInput, CacheRead, CacheWrite, ImageInput, ImageOutput, Input, Output};
        let features = &self.features;
        let may_have_images = features.has_stored_input || features.images > 0;
        let may_have_audio = features.has_stored_input;

        // An image model generates images without being told to.
        let kinds = [Input, CacheRead, CacheWrite, Output, ImageOutput]
            .into_iter()
            .chain(features.token_kinds.iter().copied())
            .chain(may_have_images.then_some(ImageInput))
            .chain(may_have_audio.then_some(AudioInput));

        Rates {
            input: prices.rate_max(kinds.clone().filter(|kind| !kind.is_output()), conditions),
            output: prices.rate_max(kinds.filter(|kind| kind.is_output()), conditions),
        }
    }

    /// The reservation for the tools that have a price per call.
    fn quote_tools(&self, prices: &PriceList) -> Subtotal {
        let mut total = Subtotal::default();
        for (&tool, max_uses) in &self.features.tools {
            let calls_max = max_uses.or(self.tool_calls_max).unwrap_or(TOOL_CALLS);
            let calls = self.estimate.share(calls_max.into());
            let reserved = if self.is_billed_once(tool) {
                prices.price_of_calls(tool, 1).unwrap_or_default()
            } else {
                prices.price_of_calls(tool, calls).unwrap_or_else(|_| Subtotal::of_unpriced_calls(calls))
            };
            total = total + reserved;
        }
        total
    }

    /// Whether the response has no count of the tool's billed calls.
    fn is_billed_once(&self, tool: ServerTool) -> bool {
        self.api == Api::OpenaiChat || matches!(tool, ServerTool::CodeExecution | ServerTool::Maps)
    }

    /// The reservation for the advisor, a second model that the first can call as a tool. Each call reads the
    /// conversation, which has up to `conversation_tokens`. Also adds the edit that renames that model.
    fn quote_advisor(
        &self,
        target: Option<Target<'_>>,
        conversation_tokens: u64,
        edits: &mut Vec<Edit>,
    ) -> Result<Subtotal, MeterError> {
        let Some(advisor) = &self.features.advisor else { return Ok(Subtotal::default()) };
        let unknown = || MeterError::UnknownModel { model: excerpt(self.advisor().unwrap_or_default()) };
        let Target { model, provider_model } = target.ok_or_else(unknown)?;

        let prices = PriceList::of(model, self.api);
        let region = self.region.as_deref();
        if let Some(region) = region
            && !prices.is_empty()
            && !prices.has_region(region)
        {
            return Err(MeterError::unpriced(model, "region_factors", region));
        }
        edits.extend(advisor.model.replace(provider_model));

        let prompt_tokens = conversation_tokens.min(model.max_input_tokens);
        let output_max = advisor.output_max.unwrap_or(model.max_output_tokens).min(Model::TOKENS_MAX);
        let calls = u64::from(advisor.calls_max.unwrap_or(1));
        let input = self.estimate.share(calls * prompt_tokens);
        let output = self.estimate.output_tokens(calls * output_max);

        let rates = self.rates_max(&prices, Conditions { tier: None, region, prompt_tokens });
        Ok(Subtotal::of(input, rates.input) + Subtotal::of(output, rates.output))
    }
}
