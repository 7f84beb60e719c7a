//! Parsing and validation of the gateway configuration, which is the same on every node.

mod expression_syntax;
mod inheritance;
mod pattern_count;
mod profile_overrides;
mod route_syntax;

use super::misplaced_keys::{self, FileKind};
use crate::check::check;
use crate::configuration::PartialConfiguration;
use crate::diagnostic::{DIAGNOSTICS_MAX, Diagnostic, Expected, Parsed, Position, Severity, conclude};
use crate::encoding;
use crate::findings::Findings;
use crate::ids::RouteName;
use crate::reader::{ConfigValue, Diagnostics};
use crate::{configuration, lint, quorum_loss, variables, yaml};

pub(crate) use self::inheritance::describe_provider;
pub use crate::check::passthrough::newly_passed_through;
pub use crate::configuration::GatewayConfiguration;

/// Parses a gateway configuration as an operator writes it: YAML, or JSON of the same shape.
///
/// `docs/reference/gateway-configuration.md` describes each key. Multiple documents (`---`) form one
/// configuration: their maps and lists are concatenated, and then [overlays](yaml::overlay) are applied.
///
/// # Errors
/// The errors in file order, or a single syntax error.
pub fn parse(text: &str) -> Parsed<GatewayConfiguration> {
    let mut tree = yaml::read_all(text).map_err(|error| vec![expression_syntax::with_help(text, error)])?;
    pattern_count::check(&tree).map_err(|diagnostic| vec![diagnostic])?;

    // Read each section on its own.
    let mut diagnostics = Diagnostics::default();
    route_syntax::normalize(&mut tree, &mut diagnostics.list);
    let mut partial = PartialConfiguration::read(&ConfigValue::root(&tree), &mut diagnostics);
    partial.fill_in_costs();
    expression_syntax::check(text, &tree, &mut diagnostics.list);
    misplaced_keys::add_help(FileKind::Gateway, &mut diagnostics);

    // Copy the top-level settings and the defaults into the routes, quotas and upstreams.
    let Diagnostics { list: mut diagnostics, left_out, .. } = diagnostics;
    let mut findings = Findings::in_file(&tree, left_out);
    quorum_loss::apply(&mut partial, &tree, &mut findings);
    profile_overrides::check_llm_routes(&partial, &mut findings);
    let empty_defaults = profile_overrides::empty_defaults(&partial);
    let inherited = inheritance::apply(&mut partial, &mut findings);
    profile_overrides::record(&mut partial, &empty_defaults);

    // Validate the sections against each other.
    check(&partial, &mut findings);
    diagnostics.extend(findings.finish());
    variables::check(&tree, variables::Expansion::Nothing, &mut diagnostics);

    // Lints need a complete configuration.
    let mut configuration = partial.complete();
    if let Some(configuration) = &mut configuration {
        configuration.apply_billing_defaults();
    }
    diagnostics.extend(configuration.iter().flat_map(|configuration| lint::gateway(&tree, configuration)));
    inheritance::add_help(&inherited, &mut diagnostics);
    let checked = conclude(diagnostics, configuration)?;

    let bytes = checked.value.to_canonical_json().len();
    if bytes > GatewayConfiguration::JSON_BYTES_MAX {
        let found = format!("a configuration of {bytes} bytes as JSON, the form that nodes replicate");
        let expected = format!("at most {} bytes", GatewayConfiguration::JSON_BYTES_MAX);
        return Err(vec![Diagnostic::error(Position::START, "", found, expected)]);
    }
    Ok(checked)
}

/// The names of the quotas for which the YAML `source` has `on_crash: deduct`. It validates nothing else,
/// so `source` may have keys that [`parse`] rejects.
pub fn quotas_with_written_deduct(source: &str) -> Vec<String> {
    let source = encoding::as_text(source.as_bytes()).unwrap_or_default();
    let Ok(tree) = yaml::read_all(&source) else { return Vec::new() };
    let Some(yaml::Value::Map(quotas)) = tree.get("quotas").map(|quotas| &quotas.value) else {
        return Vec::new();
    };

    let mut names = Vec::new();
    for (name, quota) in quotas {
        if let Some(yaml::Value::Text(word)) = quota.get("on_crash").map(|on_crash| &on_crash.value)
            && word.eq_ignore_ascii_case("deduct")
        {
            names.push(name.text.to_ascii_lowercase());
        }
    }
    names
}

/// The top-level keys of a gateway configuration.
pub fn section_names() -> Vec<&'static str> {
    configuration::keys().iter().map(|key| key.name).collect()
}

impl GatewayConfiguration {
    /// Maximum size of the canonical JSON. A cluster also limits the size of its compressed form.
    pub const JSON_BYTES_MAX: usize = 16 << 20;

    /// Validates a configuration that did not come from a file. Returns errors and warnings, without
    /// positions (line 0).
    pub fn check(&self) -> Vec<Diagnostic> {
        let mut findings = Findings::default();
        check(&PartialConfiguration::from(self), &mut findings);
        crate::upstream::check_endpoint_sources(&self.upstreams, &mut findings);
        self.check_values(&mut findings);
        findings.finish()
    }

    /// Compiles the regular expressions, which [`GatewayConfiguration::from_canonical_json`] does not do.
    ///
    /// # Errors
    /// The invalid ones, up to [`DIAGNOSTICS_MAX`].
    pub fn validate_patterns(&self) -> Result<(), InvalidPatterns> {
        let patterns = self
            .routes
            .iter()
            .flat_map(|route| route.matches.patterns().map(move |pattern| (route, pattern)));
        let invalid = patterns.filter_map(|(route, pattern)| {
            let rule = pattern.validate().err()?;
            Some(InvalidPattern { route: route.name.clone(), pattern: pattern.as_str().to_owned(), rule })
        });
        let patterns: Vec<InvalidPattern> = invalid.take(DIAGNOSTICS_MAX).collect();
        if patterns.is_empty() { Ok(()) } else { Err(InvalidPatterns { patterns }) }
    }

    /// Replaces the rule of each time zone with the one that `other` has for the same quota and zone. The
    /// rules differ if programs with different time zone databases parsed the same YAML.
    pub fn copy_time_zone_rules(&mut self, other: &Self) {
        for quota in &mut self.quotas {
            let known = other.quota(quota.name.as_str()).map(|known| &known.time_zone);
            if let Some(zone) = known.filter(|zone| zone.name() == quota.time_zone.name()) {
                quota.time_zone = zone.clone();
            }
        }
    }

    /// The configuration as one line of JSON. Equal configurations give equal bytes.
    pub fn to_canonical_json(&self) -> String {
        // Map keys are strings and numbers are integers, so serialization cannot fail.
        serde_json::to_string(self).expect("a gateway configuration is plain data")
    }

    /// Parses canonical JSON without validating it. A crate that called serde directly would compile the
    /// deserializer of every section again.
    pub fn from_json_unchecked(json: &str) -> serde_json::Result<Self> {
        serde_json::from_str(json)
    }

    /// Parses the output of [`GatewayConfiguration::to_canonical_json`] and validates it again: a node does
    /// not rely on another node's validation. For the form that operators write, see [`parse`].
    ///
    /// # Errors
    /// The errors from [`GatewayConfiguration::check`], or a single error if the JSON is malformed.
    pub fn from_canonical_json(json: &str) -> Result<Self, Vec<Diagnostic>> {
        let configuration = Self::from_json_unchecked(json).map_err(|error| {
            let expected = "the canonical JSON of a gateway configuration";
            vec![Diagnostic::error(Position::NONE, "", error.to_string(), expected)]
        })?;
        let mut diagnostics = configuration.check();
        diagnostics.retain(|diagnostic| diagnostic.severity == Severity::Error);
        if diagnostics.is_empty() { Ok(configuration) } else { Err(diagnostics) }
    }
}

/// A regular expression of a route that does not compile.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("route {route}: found {pattern:?}, expected {rule}")]
pub struct InvalidPattern {
    pub route: RouteName,
    pub pattern: String,
    pub rule: Expected,
}

/// Displayed with one line per pattern.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{}", patterns.iter().map(ToString::to_string).collect::<Vec<_>>().join("\n"))]
pub struct InvalidPatterns {
    pub patterns: Vec<InvalidPattern>,
}
