//! Finds routes that accept a token which was not meant or not verified for them. Pure.
//!
//! These lints are here and not with the parser, because a rule or a value can close each hole, and only the
//! compiled expression shows what it reads.

mod audiences;
mod authorization;
mod public_issuers;
#[cfg(test)]
mod tests;

use config::diagnostic::Diagnostic;
use config::expressions::ExpressionKey;
use config::gateway::GatewayConfiguration;
use config::generated::is_generated;
use config::route::Route;
use expression::Reads;

use super::expressions::Programs;

/// Without positions; see [`config::diagnostic::locate`].
pub(crate) fn findings(configuration: &GatewayConfiguration, programs: &Programs) -> Vec<Diagnostic> {
    let mut findings = public_issuers::check(configuration, programs);
    findings.extend(audiences::check(configuration, programs));
    findings.extend(authorization::check(configuration, programs));
    findings
}

/// An unsafe setting. For a generated route it is a warning, so that one Kubernetes object cannot block the
/// configuration of all others.
pub(super) fn finding(
    route: &Route,
    path: String,
    sentence: impl Into<String>,
    help: impl Into<String>,
) -> Diagnostic {
    if is_generated(route.name.as_str()) {
        Diagnostic::warning_at(path, sentence, help)
    } else {
        Diagnostic::unsafe_at(path, sentence, help)
    }
}

/// Whether the route has a condition on a claim for which `is_relevant` holds: in `access`, in `match`, or in
/// a rule.
fn tests_claim(route: &Route, programs: &Programs, is_relevant: impl Fn(&str) -> bool) -> bool {
    let required = route.access.credentials().into_iter().flat_map(|access| access.claims.keys());
    required.chain(route.matches.claims.keys()).any(|name| is_relevant(name))
        || has_rule(route, programs, |reads| reads.claims.iter().any(|name| is_relevant(name)))
}

fn has_rule(route: &Route, programs: &Programs, is_relevant: impl Fn(&Reads) -> bool) -> bool {
    let mut rules = route.expressions().filter(|(key, _)| matches!(key, ExpressionKey::Rule(_)));
    rules.any(|(key, source)| programs.get(key, source).is_ok_and(|program| is_relevant(program.reads())))
}
