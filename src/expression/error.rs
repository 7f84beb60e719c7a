//! Why an expression is invalid, and why its evaluation fails.

use crate::budget::ITERATIONS_MAX;
use crate::evaluator::VALUE_BYTES_MAX;

/// An error in the source of an expression.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct CompileError {
    /// In bytes from the start of the source, at a character boundary.
    pub offset: usize,
    pub message: String,
    pub help: Option<String>,
}

impl CompileError {
    pub(crate) fn new(offset: usize, message: impl Into<String>) -> Self {
        Self { offset, message: message.into(), help: None }
    }

    pub(crate) fn with_help(self, help: impl Into<String>) -> Self {
        Self { help: Some(help.into()), ..self }
    }

    /// Replaces the help if one of the `known` names resembles `found`.
    pub(crate) fn with_suggestion<'k>(self, found: &str, known: impl IntoIterator<Item = &'k str>) -> Self {
        let found = found.to_lowercase();
        let distance = |name: &str| strsim::damerau_levenshtein(&found, &name.to_lowercase());
        match known.into_iter().min_by_key(|name| distance(name)) {
            Some(name) if distance(name) <= found.len().div_ceil(4) => {
                self.with_help(format!("did you mean `{name}`?"))
            }
            _ => self,
        }
    }
}

/// Quotes the expression but never the request, so it is safe to log.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{subject} {reason}")]
pub struct EvaluationError {
    subject: String,
    reason: Reason,
}

/// An [`EvaluationError`] that has not allocated yet, because `||` or a loop may discard it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Failure<'a> {
    /// An attribute, an operator or a function. `None`: the whole expression.
    subject: Option<&'a str>,
    pub(crate) reason: Reason,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Reason {
    #[error("is missing")]
    Missing,
    #[error("reads a name that is repeated or has an invalid encoding")]
    Unreadable,
    #[error("reads a query parameter that occurs in another letter case or spelling")]
    AmbiguousParameter,
    #[error("reads a JSON member that is repeated or is spelled in another letter case")]
    AmbiguousMember,
    #[error(
        "is false for another reading of the path, the method, a repeated header, a cookie, a claim or a name"
    )]
    FalseInOtherReading,
    #[error("is applied to a value of the wrong type")]
    WrongType,
    #[error("has an invalid argument")]
    InvalidArgument,
    #[error("overflows")]
    Overflow,
    #[error("divides by zero")]
    DivisionByZero,
    #[error("has a repeated key")]
    RepeatedKey,
    #[error("has a condition that is not a boolean")]
    NotBoolean,
    #[error("returns neither a string nor a finite number")]
    NotScalar,
    #[error("returns more than {VALUE_BYTES_MAX} bytes")]
    TooLong,
    #[error("needs more than {ITERATIONS_MAX} iterations")]
    TooManyIterations,
    #[error("exceeds the work limit of the request")]
    TooMuchWork,
}

impl Reason {
    /// Whether the evaluation stops, even if another operand would decide the result.
    pub(crate) fn is_fatal(self) -> bool {
        matches!(self, Self::TooManyIterations | Self::TooMuchWork)
    }

    pub(crate) fn of(self, subject: &str) -> Failure<'_> {
        let subject = if self.is_fatal() { None } else { Some(subject) };
        Failure { subject, reason: self }
    }
}

/// Drops the library's message, which quotes the arguments.
impl From<cel::ExecutionError> for Reason {
    fn from(error: cel::ExecutionError) -> Self {
        use cel::ExecutionError::{DivisionByZero, FunctionError, Overflow, RemainderByZero};

        match error {
            DivisionByZero(_) | RemainderByZero(_) => Self::DivisionByZero,
            Overflow(..) => Self::Overflow,
            FunctionError { .. } => Self::InvalidArgument,
            _ => Self::WrongType,
        }
    }
}

impl From<Reason> for Failure<'_> {
    fn from(reason: Reason) -> Self {
        Self { subject: None, reason }
    }
}

impl From<Failure<'_>> for EvaluationError {
    fn from(failure: Failure<'_>) -> Self {
        let subject = match failure.subject {
            Some(subject) => format!("`{subject}`"),
            None => "the expression".to_owned(),
        };
        Self { subject, reason: failure.reason }
    }
}
