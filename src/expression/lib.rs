//! Checks and evaluates CEL expressions about a request, its caller and its response. Pure.
//!
//! The `cel` crate provides the parser, arithmetic, conversions, and the string, math and network functions.
//! It has no type checker, and its interpreter counts only iterations, each of which may copy or search a
//! whole body. So `checker` turns its syntax tree into a typed one, and `evaluator` walks that tree and
//! charges each operation to a `budget` before it runs.

mod analysis;
mod budget;
mod checker;
mod error;
mod evaluator;
mod functions;
#[cfg(any(test, fuzzing))]
pub mod fuzz;
mod inputs;
mod json;
mod operators;
mod parser;
mod pattern;
pub mod testing;
#[cfg(test)]
mod tests;
mod tree;
mod types;
mod value;

pub use self::analysis::{CallerKind, PathUse, VisitorKey};
pub use self::budget::INLINE_BODY_BYTES_MAX;
pub use self::error::{CompileError, EvaluationError};
pub use self::evaluator::{Evaluator, Scalar, ValueResults};
pub use self::inputs::{Field, Inputs, Leniency, OtherPath, Pair, Reads};
pub use self::json::{Json, JsonError};
use self::tree::Node;
use self::types::Type;

/// What an expression must return.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Purpose {
    /// A boolean.
    Condition,
    /// A string or a number, which may be optional.
    Value,
}

/// A checked expression, for an [`Evaluator`].
#[derive(Debug)]
pub struct Expression {
    root: Node,
    result: Type,
    reads: Reads,
}

impl Expression {
    /// The result suits any route whose path captures the names in [`Reads::params`].
    ///
    /// # Errors
    /// If the expression is malformed or too large, uses an unknown name, or combines types that differ.
    pub fn compile(source: &str, purpose: Purpose) -> Result<Self, CompileError> {
        let expression = checker::check(source)?;

        let result = &expression.result;
        let (is_valid, expected, help) = match purpose {
            Purpose::Condition => (
                Type::Bool.accepts(result),
                "a condition",
                "compare it with a value, or test for its presence with `has(...)` or `.hasValue()`",
            ),
            Purpose::Value => (
                Type::String.accepts(result.unwrapped()) || result.unwrapped().is_number(),
                "a string or a number",
                "convert it with `string(...)`, or select one of its elements",
            ),
        };
        if !is_valid {
            return Err(CompileError::new(0, format!("found {result}, expected {expected}")).with_help(help));
        }
        if purpose == Purpose::Condition && expression.reads.response {
            return Err(CompileError::new(0, "a condition is evaluated before there is a response")
                .with_help("only a value for `headers.response.set` or `add` can read `response`"));
        }
        Ok(expression)
    }

    pub fn reads(&self) -> &Reads {
        &self.reads
    }

    /// `false` if the result is never a number.
    pub fn may_be_number(&self) -> bool {
        self.result.unwrapped().may_be_number()
    }

    /// Whether the result can be an empty optional.
    pub fn is_optional(&self) -> bool {
        self.result.is_optional()
    }
}
