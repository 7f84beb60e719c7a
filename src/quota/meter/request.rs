//! Computes the most tokens that a request can use, and the edits that make the provider keep to them.

mod inspect;
mod object;
#[cfg(test)]
mod tests;

use config::meter::{Api, Model};
use serde::de::IgnoredAny;

pub use self::object::Edit;
use self::object::{Object, Spellings};
use super::MeterError;
use super::price::Tokens;

/// Tokens that a provider adds to the input, such as the chat template.
const INPUT_OVERHEAD_TOKENS: u64 = 256;
const CHOICES_MAX: u64 = 128;

const GENERATION_CONFIG: Spellings = &["generationConfig", "generation_config"];
const GEMINI_OUTPUT_MAX: Spellings = &["maxOutputTokens", "max_output_tokens"];

/// A request body that is a valid and unambiguous JSON object.
pub struct Request<'b> {
    api: Api,
    root: Object<'b>,
    bytes: u64,
    has_external_input: bool,
}

/// What a request may use, once it has been edited.
#[derive(Debug, Default)]
pub struct Estimate {
    pub tokens: Tokens,
    pub edits: Vec<Edit>,
    /// An edit requests a usage event that the client did not.
    pub adds_usage_event: bool,
}

impl<'b> Request<'b> {
    /// # Errors
    /// If the body is not a JSON object, or parsers could read it differently.
    pub fn parse(api: Api, body: &'b [u8]) -> Result<Self, MeterError> {
        let has_external_input = inspect::has_external_input(api, body)?;
        Ok(Self { api, root: Object::root(body)?, bytes: body.len() as u64, has_external_input })
    }

    /// # Errors
    /// If the body names no model.
    pub fn model(&self) -> Result<String, MeterError> {
        let expected = "the name of a model";
        self.root.get(&["model"], expected)?.ok_or(MeterError::InvalidField { field: "model", expected })
    }

    /// # Errors
    /// If a field that affects the cost is invalid, or the response would not report the cost.
    pub fn estimate(&self, model: &Model, bytes_per_token: u32) -> Result<Estimate, MeterError> {
        let root = &self.root;
        let mut estimate = Estimate::default();
        let mut inputs = 1;
        match self.api {
            Api::OpenaiChat => {
                // Reasoning models reject the deprecated `max_tokens`, so the other is the one to add.
                estimate.limit_output(root, &[&["max_completion_tokens"], &["max_tokens"]], model)?;
                estimate.tokens.output *= choices(root, &["n"])?;
                estimate.request_usage_event(root)?;
            }
            Api::OpenaiResponses => {
                if root.get(&["background"], "a boolean")? == Some(true) {
                    return Err(MeterError::UnsupportedField { field: "background" });
                }
                estimate.limit_output(root, &[&["max_output_tokens"]], model)?;
            }
            Api::OpenaiEmbeddings => {
                // The model's limit applies to each element of an array.
                let list = root.get::<Vec<IgnoredAny>>(&["input"], "an array").ok().flatten();
                inputs = list.map_or(1, |list| list.len().max(1) as u64);
            }
            Api::Anthropic => {
                // They would run models with other prices, which the tenant's plan may not include.
                if root.get::<IgnoredAny>(&["fallbacks"], "a list")?.is_some() {
                    return Err(MeterError::UnsupportedField { field: "fallbacks" });
                }
                // Anthropic accepts a maximum of 0, which only fills the prompt cache.
                if root.get::<u64>(&["max_tokens"], "a positive integer")? != Some(0) {
                    estimate.limit_output(root, &[&["max_tokens"]], model)?;
                }
            }
            Api::Gemini => estimate.limit_gemini_output(root, model)?,
        }
        let input_max = model.max_input_tokens * inputs;
        let by_size = self.bytes.div_ceil(bytes_per_token.into()) + INPUT_OVERHEAD_TOKENS;
        estimate.tokens.input = if self.has_external_input { input_max } else { by_size.min(input_max) };
        Ok(estimate)
    }
}

impl Estimate {
    /// Lowers each of `fields` to the model's maximum, or adds the first if the request has none of them.
    fn limit_output(
        &mut self,
        object: &Object<'_>,
        fields: &[Spellings],
        model: &Model,
    ) -> Result<(), MeterError> {
        let expected = "a positive integer";
        let mut largest = None;
        for &field in fields {
            let Some(requested) = object.get::<u64>(field, expected)? else { continue };
            // Some servers read 0 as "unlimited".
            if requested == 0 {
                return Err(MeterError::InvalidField { field: field[0], expected });
            }
            if requested > model.max_output_tokens {
                self.edits.push(object.set(field, model.max_output_tokens)?);
            }
            largest = largest.max(Some(requested.min(model.max_output_tokens)));
        }
        if largest.is_none() {
            self.edits.push(object.set(fields[0], model.max_output_tokens)?);
        }
        self.tokens.output = largest.unwrap_or(model.max_output_tokens);
        Ok(())
    }

    fn limit_gemini_output(&mut self, root: &Object<'_>, model: &Model) -> Result<(), MeterError> {
        if let Some(config) = root.child(GENERATION_CONFIG)? {
            self.limit_output(&config, &[GEMINI_OUTPUT_MAX], model)?;
            self.tokens.output *= choices(&config, &["candidateCount", "candidate_count"])?;
        } else {
            let config = format!("{{\"{}\":{}}}", GEMINI_OUTPUT_MAX[0], model.max_output_tokens);
            self.edits.push(root.set(GENERATION_CONFIG, config)?);
            self.tokens.output = model.max_output_tokens;
        }
        Ok(())
    }

    /// A streamed chat completion reports its usage only on request.
    fn request_usage_event(&mut self, root: &Object<'_>) -> Result<(), MeterError> {
        if root.get(&["stream"], "a boolean")? != Some(true) {
            return Ok(());
        }
        let edit = match root.child(&["stream_options"])? {
            Some(options) if options.get(&["include_usage"], "a boolean")? == Some(true) => return Ok(()),
            Some(options) => options.set(&["include_usage"], true)?,
            None => root.set(&["stream_options"], r#"{"include_usage":true}"#)?,
        };
        self.edits.push(edit);
        self.adds_usage_event = true;
        Ok(())
    }
}

fn choices(object: &Object<'_>, field: Spellings) -> Result<u64, MeterError> {
    let expected = "an integer from 1 to 128";
    let choices = object.get(field, expected)?.unwrap_or(1);
    if !(1..=CHOICES_MAX).contains(&choices) {
        return Err(MeterError::InvalidField { field: field[0], expected });
    }
    Ok(choices)
}
