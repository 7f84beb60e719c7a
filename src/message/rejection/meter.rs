//! Why a meter rejects a request. Nothing has been reserved at that point.

use config::ids::ModelName;
use config::meter::Model;

/// The client sees the `Display` text.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum MeterError {
    #[error("the request body is not valid JSON (line {line}, column {column})")]
    InvalidJson { line: usize, column: usize },
    #[error("the request body must be a JSON object")]
    NotAnObject,
    #[error("the request body is not valid UTF-8")]
    NotUtf8,
    #[error("the request body is nested more than {depth_max} levels deep")]
    TooDeep { depth_max: usize },
    #[error("an object in the request body has more than {members_max} members")]
    TooManyMembers { members_max: usize },
    #[error("the request body has the key {key:?} twice in one object")]
    DuplicateKey { key: Box<str> },
    /// Some model servers match keys case-insensitively, and would read another value than the meter.
    #[error("the key {key:?} must be spelled `{expected}`")]
    MisspelledKey { key: Box<str>, expected: &'static str },
    #[error("`{field}` must be {expected}")]
    InvalidField { field: &'static str, expected: &'static str },
    #[error("`{field}` is not supported, because the cost of such a request cannot be metered")]
    UnsupportedField { field: Box<str> },
    #[error("this route rejects {field:?}, because its effect on the cost is unknown")]
    UnknownField { field: Box<str> },
    #[error(
        "{:?} is not available with the model {}, because the gateway has no price for it in `{}`",
        .0.feature, .0.model, .0.key
    )]
    Unpriced(Box<MissingPrice>),
    /// Agents compact their history when they find Anthropic's or OpenAI's wording in the message.
    #[error(
        "prompt is too long: {tokens} tokens > {tokens_max} maximum context length (estimated by the gateway)"
    )]
    PromptTooLong { tokens: u64, tokens_max: u64 },
    #[error(
        "the gateway limits this model to {output_max} output tokens, which is too few for a thinking budget"
    )]
    NoRoomToThink { output_max: u64 },
    #[error("the request body must not have a Content-Encoding")]
    EncodedBody,
    #[error("this route serves only POST ...{metered}, the list of models and token counting")]
    UnmeteredEndpoint { metered: Box<str> },
    #[error("the model {model:?} is served through the {api} API, and requests are not translated")]
    WrongApi { model: Box<str>, api: &'static str },
    #[error("the model {model:?} does not exist on this route")]
    UnknownModel { model: Box<str> },
    #[error("your plan or API key does not include the model {model:?}")]
    ModelNotAllowed { model: Box<str>, allowed: Box<AllowedModels> },
}

/// The list that excludes a model. Clients do not see it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AllowedModels {
    /// `None` if the list is that of the API key.
    pub plan: Option<String>,
    /// The first names, separated by commas.
    pub names: String,
}

impl AllowedModels {
    const NAMES_MAX: usize = 16;

    pub fn new<'n>(plan: Option<String>, mut names: impl Iterator<Item = &'n str>) -> Self {
        let mut shown: Vec<&str> = names.by_ref().take(Self::NAMES_MAX).collect();
        if names.next().is_some() {
            shown.push("...");
        }
        Self { plan, names: shown.join(", ") }
    }
}

/// A price that a request needs, and the key of the model that lacks it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MissingPrice {
    model: ModelName,
    key: &'static str,
    feature: Box<str>,
}

impl MeterError {
    /// The message without the key of the configuration that lacks a price.
    pub fn client_detail(&self) -> String {
        match self {
            Self::Unpriced(missing) => format!(
                "{:?} is not available with the model {}, because the gateway has no price for it",
                missing.feature, missing.model
            ),
            other => other.to_string(),
        }
    }

    pub fn unsupported(field: &str) -> Self {
        Self::UnsupportedField { field: excerpt(field) }
    }

    pub fn unpriced(model: &Model, key: &'static str, feature: &str) -> Self {
        Self::Unpriced(Box::new(MissingPrice { model: model.name.clone(), key, feature: excerpt(feature) }))
    }
}

/// The start of a string that a client chose, for an error message.
pub fn excerpt(text: &str) -> Box<str> {
    text.chars().take(100).collect()
}
