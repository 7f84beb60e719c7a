//! The compiled schemas of one contract, and their errors in the form that clients get.

use std::borrow::Cow;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use config::contract::escape;
use jsonschema::error::ValidationErrorKind as Kind;
use jsonschema::{Draft, PatternOptions, ValidationError, Validator};
use message::rejection::{ContractViolation, InputError};
use serde_json::Number;

use super::instance::{Instance, Instances, with_bounded_errors};
use crate::{Findings, Schemas};

/// Names the schema of a parameter or a body within its contract.
#[derive(Debug)]
pub struct SchemaId(pub(super) String);

pub(super) struct SchemaSet(Validator<Instances>);

impl SchemaSet {
    /// `None` if `findings` has an error, also an earlier one.
    pub fn compile(mut schemas: Schemas<'_, '_>, findings: &mut Findings) -> Option<Self> {
        let document = schemas.translate(findings);
        if !findings.errors.is_empty() {
            return None;
        }
        let built = super::tolerance::configure(jsonschema::options_for::<Instances>())
            .with_draft(Draft::Draft202012)
            .with_pattern_options(PatternOptions::regex())
            .should_validate_formats(true)
            .with_number_format("int32", |number| fits(number, i32::MAX.into()))
            .with_number_format("int64", |number| fits(number, i64::MAX))
            .with_format("byte", |text| STANDARD.decode(text).is_ok())
            .build(&document);
        let report = |error: ValidationError<'_>| {
            findings
                .error(&schemas.source(error.instance_path().as_str()), format!("invalid schema: {error}"));
        };
        built.map(Self).map_err(report).ok()
    }

    /// Empty if `instance` is valid.
    pub fn errors(&self, schema: &SchemaId, instance: Instance<'_>) -> Vec<InputError> {
        let instance = Instance::Object(vec![(Cow::Borrowed(&schema.0), instance)]);
        if with_bounded_errors(|| self.0.is_valid(&instance)) == (true, false) {
            return Vec::new();
        }
        let (errors, is_cut_short) = with_bounded_errors(|| self.0.iter_errors(&instance));
        let count = if is_cut_short { 1 } else { ContractViolation::ERRORS_MAX };
        let mut errors: Vec<InputError> = errors.take(count).map(|error| describe(&error)).collect();
        if errors.is_empty() {
            errors.push(InputError::new("", "does not match its schema"));
        }
        errors
    }
}

/// Whether a number is in the range of the signed integer type whose maximum is `max`.
fn fits(number: &Number, max: i64) -> bool {
    match number.as_i64() {
        Some(integer) => (-max - 1..=max).contains(&integer),
        None => number.as_f64().is_some_and(|float| float.abs() < max as f64),
    }
}

fn describe(error: &ValidationError<'_>) -> InputError {
    let path = error.instance_path().as_str();
    // The first segment is the `SchemaId`.
    let pointer = path.match_indices('/').nth(1).map_or("", |(start, _)| &path[start..]);
    let property = |name: &str, detail| InputError::new(&format!("{pointer}/{}", escape(name)), detail);

    match error.kind() {
        Kind::Required { property: name } => property(name.as_str().unwrap_or_default(), "is required"),
        Kind::AdditionalProperties { unexpected } | Kind::UnevaluatedProperties { unexpected } => {
            property(unexpected.first().map_or("", String::as_str), "is not allowed")
        }
        Kind::FalseSchema => InputError::new(pointer, "is not allowed in a request"),
        Kind::PropertyNames { .. } => InputError::new(pointer, "has a property whose name is not allowed"),
        Kind::Pattern { pattern } => {
            InputError::new(pointer, &format!("does not match \"{}\"", crate::pattern::for_message(pattern)))
        }
        Kind::AnyOf { context } | Kind::OneOfNotValid { context } => {
            // If only one branch has the value's type, as with an optional object, its error is the useful
            // one.
            let is_other_type = |cause: &ValidationError<'_>| {
                matches!(cause.kind(), Kind::Type { .. }) && cause.instance_path().as_str() == path
            };
            let mut candidates = context.iter().filter(|errors| !errors.iter().any(is_other_type));
            match (candidates.next().and_then(|errors| errors.first()), candidates.next()) {
                (Some(only), None) => describe(only),
                _ => InputError::new(pointer, "matches none of the allowed schemas"),
            }
        }
        _ => InputError::new(pointer, error.masked_with("").to_string().trim()),
    }
}
