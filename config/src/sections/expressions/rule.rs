//! The entries of `require`.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::{ExpressionSource, parse_expression_name};
use crate::declare::section;
use crate::findings::{Findings, ValuePath};
use crate::http::parse_media_type;
use crate::kind::{DurationIn, Kind, Number, map, short_or, text};
use crate::reader::{ConfigValue, Diagnostics, Fields};
use crate::response::parse_template;
use crate::section::{Partial, Section, section};
use crate::shape::Shape;

pub type Rules = BTreeMap<String, Rule>;

pub(crate) fn rules() -> impl Kind<Value = Rules> {
    map(parse_expression_name, RuleKind.named("rule"), ExpressionSource::PER_ROUTE_MAX)
}

/// A condition that every request must meet.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(untagged)]
pub enum Rule {
    /// Other requests get 403.
    Plain(ExpressionSource),
    WithResponse(Box<RuleWithResponse>),
}

impl Rule {
    pub fn expression(&self) -> &ExpressionSource {
        match self {
            Self::Plain(expression) => expression,
            Self::WithResponse(rule) => &rule.expression,
        }
    }

    pub(crate) fn expression_mut(&mut self) -> &mut ExpressionSource {
        match self {
            Self::Plain(expression) => expression,
            Self::WithResponse(rule) => &mut rule.expression,
        }
    }

    pub fn response(&self) -> Option<&RuleWithResponse> {
        match self {
            Self::Plain(_) => None,
            Self::WithResponse(rule) => Some(rule),
        }
    }
}

section! {
    /// A rule with a response of its own. It is checked before authentication and all quotas, unless it reads
    /// the caller, an identity header or the body.
    stored pub struct RuleWithResponse checked by check_response {
        /// A CEL expression that must be `true`.
        expression: ExpressionSource = text(ExpressionSource::parse).required(),
        /// The status for requests that do not meet the rule.
        status: u16 = Number(400..=599).required(),
        /// The body, with the placeholders of `error_responses`.
        body: Option<String> =
            text(parse_template).optional("the first match of `error_responses`, or a problem document"),
        /// The media type of the body.
        content_type: String = text(parse_media_type).or("text/plain; charset=utf-8"),
        /// The value of `Retry-After`.
        retry_after: Option<Duration> =
            DurationIn(Duration::from_secs(1)..=Duration::from_secs(7 * 86_400)).optional("none"),
    }
}

fn check_response(_: &mut Partial<RuleWithResponse>, fields: &Fields<'_>, diagnostics: &mut Diagnostics) {
    if let (None, Some(value)) = (fields.get("body"), fields.get("content_type")) {
        value.report_key(diagnostics, "a content type without a body", "a `body`");
    }
}

struct RuleKind;

impl RuleKind {
    fn forms() -> impl Kind<Value = Rule> {
        short_or(
            text(ExpressionSource::parse).then(Rule::Plain),
            section::<RuleWithResponse>().boxed().then(Rule::WithResponse),
        )
    }
}

impl Kind for RuleKind {
    type Value = Rule;

    fn read(&self, value: &ConfigValue<'_>, diagnostics: &mut Diagnostics) -> Option<Rule> {
        Self::forms().read(value, diagnostics)
    }

    fn shape(&self) -> Shape {
        Self::forms().shape()
    }

    fn check(&self, rule: &Rule, path: &ValuePath<'_>, findings: &mut Findings<'_>) {
        if let Some(response) = rule.response() {
            response.check(path, findings);
        }
    }
}
