//! Reads everything from a request body that affects its cost.
//!
//! The body is inspected once. The result does not borrow it, and yields a [`Quote`] for each model that may
//! serve it.

mod inspect;
mod json;
mod object;
mod output;
mod quote;
mod rules;
#[cfg(test)]
mod tests;

use config::meter::{Api, Estimate, Meter, UnpricedTools};
use config::prices::STANDARD_NAMES;
use message::body_buffer::Edit;
use message::rejection::{MeterError, excerpt};

use self::inspect::Features;
use self::object::{Member, Object, Spellings};
use self::output::OutputFields;
pub use self::quote::{Quote, Target};
use super::endpoint;

const MODEL_NAME: &str = "the name of a model";

/// A request body that is a valid and unambiguous JSON object.
#[derive(Debug)]
pub struct Request {
    api: Api,
    estimate: Estimate,
    unpriced_tools: UnpricedTools,
    bytes_per_token: u64,
    bytes: u64,
    has_members: bool,
    model: Member<String>,
    is_stream: bool,
    /// The model's context window applies to each of this many inputs.
    inputs: u64,
    output: OutputFields,
    /// Requests the usage event of a chat stream, if the client has not.
    usage_edit: Option<Edit>,
    tier: Option<String>,
    region: Option<String>,
    tool_calls_max: Option<u32>,
    features: Features,
}

impl Request {
    /// Validates the body, and reads what affects its cost. Takes time in proportion to the size of the body.
    ///
    /// # Errors
    /// If the body is not a JSON object, parsers could read it differently, or a field is invalid or cannot
    /// be priced.
    pub fn inspect(api: Api, path: &str, body: &[u8], settings: &Meter) -> Result<Self, MeterError> {
        let root = Object::root(body)?;
        let mut request = Self {
            api,
            estimate: settings.estimate,
            unpriced_tools: settings.unpriced_tools,
            bytes_per_token: settings.input_bytes_per_token.into(),
            bytes: body.len() as u64,
            has_members: !root.members.is_empty(),
            model: root.member(&["model"], MODEL_NAME)?,
            is_stream: root.get(&["stream"], "a boolean")? == Some(true),
            inputs: 1,
            output: OutputFields::read(api, &root, endpoint::is_compaction(api, path))?,
            usage_edit: None,
            tier: None,
            region: None,
            tool_calls_max: None,
            features: inspect::features(api, &root, settings.unknown_fields)?,
        };

        request.read_api_options(&root)?;
        Ok(request)
    }

    /// Reads the top-level options that differ between the APIs.
    fn read_api_options(&mut self, root: &Object<'_>) -> Result<(), MeterError> {
        match self.api {
            Api::OpenaiChat => {
                self.tier = tier_or_region(root, &["service_tier"])?;

                // A chat stream reports its usage only on request.
                if self.is_stream {
                    let include_usage =
                        root.member_of(&["stream_options"], &["include_usage"], "a boolean")?;
                    if include_usage.value != Some(true) {
                        self.usage_edit = Some(include_usage.set(true));
                    }
                }
            }
            Api::OpenaiResponses => {
                self.tier = tier_or_region(root, &["service_tier"])?;
                self.tool_calls_max = root.get(&["max_tool_calls"], "a positive integer")?;
            }
            Api::OpenaiEmbeddings => {
                if let Some(input) = root.raw(&["input"])?
                    && input.starts_with('[')
                {
                    self.inputs = json::children(input).count().max(1) as u64;
                }
            }
            Api::Anthropic => {
                self.tier = tier_or_region(root, &["speed"])?;
                self.region = tier_or_region(root, &["inference_geo"])?;
            }
            Api::Gemini => self.tier = tier_or_region(root, &["serviceTier", "service_tier"])?,
        }
        Ok(())
    }

    /// # Errors
    /// If the body names no model.
    pub fn model(&self) -> Result<&str, MeterError> {
        self.model.value.as_deref().ok_or(MeterError::InvalidField { field: "model", expected: MODEL_NAME })
    }

    /// The model of the advisor tool, which the caller must be allowed to use too.
    pub fn advisor(&self) -> Option<&str> {
        self.features.advisor.as_ref()?.model.value.as_deref()
    }

    pub fn is_stream(&self) -> bool {
        self.is_stream
    }

    /// Whether it refers to something that only one provider account can read, such as a stored conversation
    /// or encrypted reasoning.
    pub fn has_provider_id(&self) -> bool {
        self.features.has_provider_id
    }

    /// The edit that gives the body the provider's name for the model, if it needs one.
    fn model_name_edit(&self, Target { model, provider_model }: Target<'_>) -> Option<Edit> {
        match self.api {
            Api::Gemini => self.model.replace(&format!("models/{provider_model}")),
            // Only an Azure deployment in the path has named the model. `base_path` replaces that part of
            // the path, so the body must name the model instead.
            _ if model.base_path_for(self.api).is_some()
                && self.model.value.is_none()
                && self.has_members =>
            {
                Some(self.model.set(serde_json::Value::from(provider_model)))
            }
            _ => self.model.replace(provider_model),
        }
    }
}

/// The service tier or the region that a field selects. `None`: the standard one.
fn tier_or_region(root: &Object<'_>, field: Spellings) -> Result<Option<String>, MeterError> {
    let name = root.get::<String>(field, "a string")?.map(|name| excerpt(&name).to_ascii_lowercase());
    Ok(name.filter(|name| !STANDARD_NAMES.contains(&name.as_str())))
}
