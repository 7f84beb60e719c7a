//! Why a meter rejects a request. Nothing has been reserved at that point.

/// The client sees the `Display` text.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum MeterError {
    #[error("the request body is not valid JSON (line {line}, column {column})")]
    InvalidJson { line: usize, column: usize },
    #[error("the request body must be a JSON object")]
    NotAnObject,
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
    UnsupportedField { field: &'static str },
    #[error("the request body must not have a Content-Encoding")]
    EncodedBody,
    #[error("this route serves only POST ...{metered}, the list of models and token counting")]
    UnmeteredEndpoint { metered: &'static str },
    #[error("the model {model:?} does not exist on this route")]
    UnknownModel { model: Box<str> },
    #[error("your plan does not include the model {model:?}")]
    ModelNotAllowed { model: Box<str> },
}

/// The start of a string that a client chose, for an error message.
pub(super) fn excerpt(text: &str) -> Box<str> {
    text.chars().take(100).collect()
}
