//! Computes the reservation of a request for one model, and the edits that make the provider keep to it.

use config::meter::{Api, Model};
use quota::cost::{Cost, ResponseMeter};

use super::output::InputBound;
use super::{Edit, Request};
use crate::error::{MeterError, excerpt};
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

impl Request {
    /// `advisor` is the model that [`Request::advisor`] names.
    ///
    /// # Errors
    /// If the prompt is too long for the model, or the request needs a price that the model does not have.
    pub fn quote(&self, target: Target<'_>, advisor: Option<Target<'_>>) -> Result<Quote, MeterError> {
        let Self { features, estimate, .. } = self;
        let model = target.model;
        let prices = PriceList::of(model);
        let prompt_tokens = self.input_max(model)?;
        let conditions =
            Conditions { tier: self.tier(&prices), region: self.region.as_deref(), prompt_tokens };
        self.check_prices(model, &prices, conditions)?;

        let mut edits = Vec::from_iter(self.rename(target));
        let bound = InputBound {
            total: self.carried_input(model),
            files: features.file_bytes / self.bytes_per_token,
        };
        let output_max = self.output.limit(model, bound, &mut edits)? + features.prediction_bytes;
        edits.extend(self.usage_edit.clone());

        let (input_rate, output_rate) = self.rates_max(&prices, conditions);
        // A quarter of the context window would be far less than a long prompt typically has.
        let input = estimate.share(prompt_tokens.max(self.carried_input(model))).min(prompt_tokens);
        let output = estimate.output_tokens(output_max);
        let runs = 1 + u64::from(features.may_be_compacted);
        let mut total = Subtotal::of(runs * input, input_rate) + Subtotal::of(runs * output, output_rate);
        for (&tool, calls_max) in &features.tools {
            let calls = calls_max.or(self.tool_calls_max).unwrap_or(TOOL_CALLS);
            let calls = if self.is_billed_once(tool) { 1 } else { estimate.share(calls.into()) };
            total = total + prices.tool_calls(tool, calls).unwrap_or_default();
        }
        total = total + self.quote_advisor(advisor, prompt_tokens + output_max, &mut edits)?;

        let reservation = prices.cost(total);
        let billing = Billing {
            model: model.name.clone(),
            estimate: *estimate,
            prices,
            advisor_prices: advisor.map(|advisor| Box::new(PriceList::of(advisor.model))),
            tier: conditions.tier.map(str::to_owned),
            region: self.region.clone(),
            tools_billed_once: features
                .tools
                .keys()
                .copied()
                .filter(|tool| self.is_billed_once(*tool))
                .collect(),
            token_kinds: features.token_kinds.clone(),
            may_run_repeatedly: features.has_hosted_tool || features.may_be_compacted,
            reserved_input: input,
            input_rate,
            window: model.max_input_tokens * self.inputs,
            output_max,
        };
        let meter = Box::new(ResponseScanner::for_api(self.api, billing, self.usage_edit.is_some()));
        Ok(Quote { reservation, edits, meter })
    }

    /// The most tokens of what the body itself contains.
    fn carried_input(&self, model: &Model) -> u64 {
        let text = (self.bytes - self.features.image_bytes).div_ceil(self.bytes_per_token);
        text + self.features.images * model.max_image_tokens
            + self.features.builtin_tokens
            + INPUT_OVERHEAD_TOKENS
    }

    fn input_max(&self, model: &Model) -> Result<u64, MeterError> {
        let features = &self.features;
        let window = model.max_input_tokens * self.inputs;
        let least = features.characters / CHARACTERS_PER_TOKEN_MAX;
        if least > window && !features.may_be_shortened && !features.may_be_compacted {
            return Err(MeterError::PromptTooLong { tokens: least, tokens_max: window });
        }
        let is_unbounded = features.has_stored_input || features.has_hosted_tool;
        let most = if is_unbounded { window } else { self.carried_input(model).min(window) };
        Ok(if least > window { least } else { most })
    }

    fn tier(&self, prices: &PriceList) -> Option<&str> {
        match self.tier.as_deref()? {
            // OpenAI has two names for this tier.
            "fast" if self.api != Api::Anthropic && !prices.has_tier("fast") => Some("priority"),
            tier => Some(tier),
        }
    }

    fn check_prices(
        &self,
        model: &Model,
        prices: &PriceList,
        conditions: Conditions<'_>,
    ) -> Result<(), MeterError> {
        let tier = conditions.tier.filter(|tier| !prices.has_tier(tier));
        let region = conditions.region.filter(|region| !prices.has_region(region));
        let tokens = self.features.token_kinds.iter().find_map(|kind| prices.missing_price(*kind));
        let tool = self.features.tools.keys().find_map(|tool| prices.tool_calls(*tool, 0).err());
        let missing = [
            ("price_overrides", tier),
            ("region_factors", region),
            ("per_million", tokens),
            ("per_tool_call", tool),
        ];
        match missing.into_iter().find_map(|(key, feature)| Some((key, feature?))) {
            Some((key, feature)) if !prices.is_empty() => Err(MeterError::unpriced(model, key, feature)),
            _ => Ok(()),
        }
    }

    /// The highest rates of input and of output.
    fn rates_max(&self, prices: &PriceList, conditions: Conditions<'_>) -> (u128, u128) {
        use TokenKind::{AudioInput, CacheRead, CacheWrite, ImageInput, ImageOutput, Input, Output};
        let features = &self.features;
        // An image model generates images without being told to.
        let kinds = [Input, CacheRead, CacheWrite, Output, ImageOutput]
            .into_iter()
            .chain(features.token_kinds.iter().copied())
            .chain((features.has_stored_input || features.images > 0).then_some(ImageInput))
            .chain(features.has_stored_input.then_some(AudioInput));
        let input = prices.rate_max(kinds.clone().filter(|kind| !kind.is_output()), conditions);
        (input, prices.rate_max(kinds.filter(|kind| kind.is_output()), conditions))
    }

    /// Whether the response has no count of the tool's billed calls.
    fn is_billed_once(&self, tool: ServerTool) -> bool {
        self.api == Api::OpenaiChat || matches!(tool, ServerTool::CodeExecution | ServerTool::Maps)
    }

    /// Each call of the advisor reads the conversation, which has up to `conversation_tokens`.
    fn quote_advisor(
        &self,
        target: Option<Target<'_>>,
        conversation_tokens: u64,
        edits: &mut Vec<Edit>,
    ) -> Result<Subtotal, MeterError> {
        let Some(advisor) = &self.features.advisor else { return Ok(Subtotal::default()) };
        let unknown = || MeterError::UnknownModel { model: excerpt(self.advisor().unwrap_or_default()) };
        let Target { model, provider_model } = target.ok_or_else(unknown)?;
        let prices = PriceList::of(model);
        let region = self.region.as_deref();
        if let Some(region) = region.filter(|region| !prices.is_empty() && !prices.has_region(region)) {
            return Err(MeterError::unpriced(model, "region_factors", region));
        }
        edits.extend(advisor.model.replace(provider_model));
        let prompt_tokens = conversation_tokens.min(model.max_input_tokens);
        let output = advisor.output_max.unwrap_or(model.max_output_tokens).min(Model::TOKENS_MAX);
        let (input_rate, output_rate) =
            self.rates_max(&prices, Conditions { tier: None, region, prompt_tokens });
        let calls = u64::from(advisor.calls_max.unwrap_or(1));
        Ok(Subtotal::of(self.estimate.share(calls * prompt_tokens), input_rate)
            + Subtotal::of(self.estimate.output_tokens(calls * output), output_rate))
    }
}
