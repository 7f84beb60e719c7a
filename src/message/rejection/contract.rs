//! How a request violates the OpenAPI contract of its route. No message contains a value of the request.

use std::fmt;

use config::contract::Location;
use config::printable;
use serde::Serialize;

use super::{ProblemType, Rejection};

#[derive(Debug, thiserror::Error)]
pub enum ContractViolation {
    #[error("the API has no operation with this path")]
    UnknownPath,
    #[error("the operation takes no request body")]
    UnexpectedBody,
    #[error("the operation takes no request body (accepted with `contract.tolerate: [unexpected-body]`)")]
    UnexpectedEmptyObject,
    #[error("the operation requires the security scheme {}", alternatives.join(", or "))]
    Security { alternatives: Vec<String> },
    #[error("the operation accepts the media types {}", accepted.join(", "))]
    MediaType { accepted: Vec<String> },
    #[error("a JSON or form body must be UTF-8, without a Content-Encoding")]
    Encoding,
    /// Never empty.
    #[error("{}", .0.iter().map(InputError::to_string).collect::<Vec<_>>().join("; "))]
    Invalid(Vec<InputError>),
}

impl ContractViolation {
    /// The most errors in one response.
    pub const ERRORS_MAX: usize = 10;

    /// # Errors
    /// The first of `errors`, if there are any.
    pub fn of(errors: impl IntoIterator<Item = InputError>) -> Result<(), Rejection> {
        let errors: Vec<InputError> = errors.into_iter().take(Self::ERRORS_MAX).collect();
        if errors.is_empty() { Ok(()) } else { Err(Self::Invalid(errors).into()) }
    }

    /// The message without the tolerances that would accept the request.
    pub(super) fn client_detail(&self) -> String {
        match self {
            Self::UnexpectedEmptyObject => Self::UnexpectedBody.to_string(),
            Self::Invalid(errors) => {
                errors.iter().map(InputError::client_detail).collect::<Vec<_>>().join("; ")
            }
            other => other.to_string(),
        }
    }

    pub(super) fn problem_type(&self) -> ProblemType {
        match self {
            Self::UnknownPath => ProblemType::UnknownOperation,
            Self::Security { .. } => ProblemType::WrongCredential,
            Self::UnexpectedBody | Self::UnexpectedEmptyObject | Self::MediaType { .. } | Self::Encoding => {
                ProblemType::UnsupportedMediaType
            }
            Self::Invalid(_) => ProblemType::InvalidRequest,
        }
    }
}

impl From<ContractViolation> for Rejection {
    fn from(violation: ContractViolation) -> Self {
        Self::Contract(Box::new(violation))
    }
}

/// An invalid parameter, or an invalid part of the body. It is an item of the problem document's `errors`.
#[derive(Debug, Serialize)]
pub struct InputError {
    #[serde(rename = "in")]
    location: &'static str,
    #[serde(skip_serializing_if = "Option::is_none")]
    name: Option<String>,
    /// A JSON pointer into the body, or into the parameter's value.
    pointer: String,
    detail: String,
    /// For the operator: the values of `contract.tolerate` that would accept the input.
    #[serde(skip)]
    tolerances: Option<Box<str>>,
}

impl InputError {
    /// Keys of the request are part of the pointer, and could make it as long as the body.
    const CHARS_MAX: usize = 256;

    /// An error of the body. `detail` is a predicate, such as `is required`.
    pub fn new(pointer: &str, detail: &str) -> Self {
        let truncate = |text: &str| text.chars().take(Self::CHARS_MAX).collect();
        Self {
            location: "body",
            name: None,
            pointer: truncate(pointer),
            detail: truncate(detail),
            tolerances: None,
        }
    }

    /// The same error, seen from the value that has the invalid one as its member `name`.
    pub fn within(self, name: &str) -> Self {
        let pointer = format!("/{}{}", config::contract::escape(name), self.pointer);
        Self { tolerances: self.tolerances, ..Self::new(&pointer, &self.detail) }
    }

    /// Names the tolerances that would accept the input.
    pub fn suggest(&mut self, tolerances: &[&str]) {
        self.tolerances = Some(tolerances.join(", ").into());
    }

    pub fn set_parameter(&mut self, location: Location, name: &str) {
        self.location = location.as_str();
        self.name = Some(name.to_owned());
    }

    fn client_detail(&self) -> String {
        let name = self.name.as_ref().map_or_default(|name| format!(" parameter {name}"));
        let separator = if self.pointer.is_empty() { "" } else { " " };
        format!("{}{name}{separator}{} {}", self.location, printable::line(&self.pointer), self.detail)
    }
}

impl fmt::Display for InputError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.client_detail())?;
        match &self.tolerances {
            Some(tolerances) => write!(f, " (accepted with `contract.tolerate: [{tolerances}]`)"),
            None => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_operator_learns_of_a_tolerance() {
        let mut error = InputError::new("/id", "is not allowed");
        error.suggest(&["read-only"]);
        assert!(!serde_json::json!(error).to_string().contains("read-only"));

        for violation in [ContractViolation::Invalid(vec![error]), ContractViolation::UnexpectedEmptyObject] {
            let rejection = Rejection::from(violation);
            assert!(rejection.to_string().contains("contract.tolerate"));
            assert!(!rejection.detail().expect("a detail").contains("tolerate"));
        }
    }
}
