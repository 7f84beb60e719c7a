//! The expressions of a route: its `require` rules, its `values`, and the `when` of its quotas.
//!
//! They are only strings here, and the router compiles them. A stored revision therefore stays readable
//! whatever the version of the CEL library.

mod grants;
mod rule;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::action::NewPath;
use crate::configuration::GatewayConfiguration;
use crate::cost::Cost;
use crate::diagnostic::Expected;
use crate::ids::NAME_LEN_BYTES_MAX;
use crate::kind::{Kind, map, text};
use crate::quota::KeyPart;
use crate::route::{Charge, Route};
use crate::route_defaults::RouteDefaults;
use crate::template::{HeaderTemplate, TargetTemplate};

pub use self::grants::MissingGrant;
pub(crate) use self::rule::rules;
pub use self::rule::{Rule, RuleWithResponse, Rules};

/// The source of a CEL expression. All routes that inherit a default share one copy.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct ExpressionSource(Arc<str>);

impl ExpressionSource {
    pub const PER_ROUTE_MAX: usize = 16;
    /// Distinct expressions in one configuration. It bounds the time that a node takes to compile them.
    pub const ALL_MAX: usize = 2_000;
    const LEN_BYTES_MAX: usize = 2 << 10;

    /// # Errors
    /// The expression is empty or too long. Its syntax is not checked.
    pub fn parse(text: &str) -> Result<Self, Expected> {
        let text = text.trim();
        if text.is_empty() || text.len() > Self::LEN_BYTES_MAX {
            return Err("a CEL expression of up to 2 KiB".into());
        }
        Ok(Self(text.into()))
    }

    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl TryFrom<String> for ExpressionSource {
    type Error = Expected;

    fn try_from(text: String) -> Result<Self, Expected> {
        Self::parse(&text)
    }
}

impl From<ExpressionSource> for String {
    fn from(source: ExpressionSource) -> String {
        source.as_str().to_owned()
    }
}

/// The entries of `values`.
pub type NamedExpressions = BTreeMap<String, ExpressionSource>;

pub(crate) fn named_expressions() -> impl Kind<Value = NamedExpressions> {
    map(parse_expression_name, text(ExpressionSource::parse), ExpressionSource::PER_ROUTE_MAX)
}

pub(crate) fn resembles_expression(text: &str) -> bool {
    ["request.", "caller.", "response."].iter().any(|variable| text.contains(variable))
}

/// The name of a rule or a value.
pub(crate) fn parse_expression_name(text: &str) -> Result<String, Expected> {
    let is_valid = (1..=NAME_LEN_BYTES_MAX).contains(&text.len())
        && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_'));
    if is_valid {
        return Ok(text.to_owned());
    }

    let expected = Expected::from("a name of up to 64 letters, digits, `-` and `_`");
    if resembles_expression(text) {
        return Err(
            expected.with_help("name the expression in the route's `values`, and write that name here")
        );
    }
    Err(expected)
}

/// Where a route has an expression. Displayed as its path below the route.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ExpressionKey<'a> {
    Rule(&'a str),
    Value(&'a str),
    /// With the index into `quotas`.
    When(usize),
}

impl fmt::Display for ExpressionKey<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Rule(name) => write!(f, "require.{name}"),
            Self::Value(name) => write!(f, "values.{name}"),
            Self::When(index) => write!(f, "quotas[{index}].when"),
        }
    }
}

fn expressions<'a>(
    require: &'a Rules,
    values: &'a NamedExpressions,
    charges: &'a [Charge],
) -> impl Iterator<Item = (ExpressionKey<'a>, &'a ExpressionSource)> {
    let rules = require.iter().map(|(name, rule)| (ExpressionKey::Rule(name), rule.expression()));
    let values = values.iter().map(|(name, source)| (ExpressionKey::Value(name), source));
    let entries = Charge::entries(charges).enumerate();
    let conditions =
        entries.filter_map(|(index, entry)| Some((ExpressionKey::When(index), entry[0].when.as_ref()?)));
    rules.chain(values).chain(conditions)
}

impl GatewayConfiguration {
    /// The expressions of `route_defaults` and of all routes, with repetitions.
    pub fn expressions(&self) -> impl Iterator<Item = (ExpressionKey<'_>, &ExpressionSource)> {
        let defaults = self.route_defaults.iter().flat_map(|defaults| defaults.expressions());
        defaults.chain(self.routes.iter().flat_map(|route| route.expressions()))
    }

    /// The names of the values in the key, the cost and the choice of a charge.
    pub fn values_of<'a>(&'a self, charge: &'a Charge) -> impl Iterator<Item = &'a str> {
        let key = self.quota(charge.quota.as_str()).into_iter().flat_map(|quota| &quota.key);
        let cost = match &charge.cost {
            Cost::Computed(cost) => Some(cost.value.as_str()),
            _ => None,
        };
        let class = charge.choice.as_ref().map(|choice| choice.value.as_str());
        key.filter_map(KeyPart::value_name).chain(cost).chain(class)
    }

    /// The names of the values that a route's quotas and templates use. No other value is ever computed.
    pub fn values_used_by<'a>(&'a self, route: &'a Route) -> BTreeSet<&'a str> {
        let charged = route.charges.iter().flat_map(|charge| self.values_of(charge));
        charged.chain(route.template_values()).chain(route.forward_auth_values()).collect()
    }
}

impl Route {
    /// Includes the inherited ones.
    pub fn expressions(&self) -> impl Iterator<Item = (ExpressionKey<'_>, &ExpressionSource)> {
        expressions(&self.require, &self.values, &self.charges)
    }

    pub fn rewrite_template(&self) -> Option<&TargetTemplate> {
        match self.rewrite.as_ref()?.path.as_ref()? {
            NewPath::Template(template) => Some(template),
            NewPath::Path(_) | NewPath::Prefix(_) => None,
        }
    }

    /// The names of the values in its header and rewrite templates, and in its cache key.
    pub fn template_values(&self) -> BTreeSet<&str> {
        let in_headers = self.headers.templates().flat_map(HeaderTemplate::names);
        let in_rewrite = self.rewrite_template().into_iter().flat_map(TargetTemplate::names);
        let in_cache_key = self.cache.iter().flat_map(|cache| cache.values());
        in_headers
            .chain(in_rewrite)
            .chain(in_cache_key)
            .filter(|name| self.values.contains_key(*name))
            .collect()
    }

    /// The names of the values in the `headers` of its `forward_auth`.
    pub fn forward_auth_values(&self) -> BTreeSet<&str> {
        let templates = self.forward_auth.iter().flat_map(|service| service.templates());
        let names = templates.flat_map(|(_, template)| template.names());
        names.filter(|name| self.values.contains_key(*name)).collect()
    }
}

impl RouteDefaults {
    pub fn expressions(&self) -> impl Iterator<Item = (ExpressionKey<'_>, &ExpressionSource)> {
        expressions(&self.require, &self.values, &self.charges)
    }
}
