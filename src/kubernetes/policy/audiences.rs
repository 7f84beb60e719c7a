//! Finds a policy with `resource_metadata` that accepts the tokens of several servers.
//!
//! For a file, `check` looks for the route that serves the other audience. Here that route can belong to
//! another namespace, which must not be able to invalidate this policy. So only the issuer's `audiences`
//! decide, which the operator has listed.

use config::diagnostic::Diagnostic;
use config::expressions::ExpressionKey;
use config::identity::Issuer;
use config::route::Route;
use config::web_url::WebUrl;
use router::policy::expressions::Programs;

/// `route` has the keys of the policy.
pub(super) fn check(route: &Route, issuers: &[Issuer], programs: &Programs) -> Vec<Diagnostic> {
    let Some(access) = route.access.credentials().filter(|access| access.resource_metadata) else {
        return Vec::new();
    };

    let mut findings = Vec::new();
    for issuer in issuers.iter().filter(|issuer| access.issuers.contains(&issuer.name)) {
        let claim = &issuer.audience_claim;
        if access.claims.contains_key(claim) || has_rule_for(claim, route, programs) {
            continue;
        }
        if !has_several_servers(issuer) {
            continue;
        }

        // It names no audience, so that its ID outlasts a change of that list.
        let sentence = format!(
            "Issuer {} has the audiences of several servers, and this policy accepts the tokens of each.",
            issuer.name
        );
        let help = format!("add `claims: {{{claim}: [URL]}}` to `access`, with the URL that clients call");
        findings.push(Diagnostic::unsafe_at("routes[0].access.resource_metadata", sentence, help));
    }
    findings
}

fn has_rule_for(claim: &str, route: &Route, programs: &Programs) -> bool {
    let rules = route.expressions().filter(|(key, _)| matches!(key, ExpressionKey::Rule(_)));
    let mut compiled = rules.filter_map(|(key, source)| programs.get(key, source).ok());
    compiled.any(|program| program.reads().claims.iter().any(|name| name == claim))
}

fn has_several_servers(issuer: &Issuer) -> bool {
    let urls = Vec::from_iter(issuer.audiences.iter().filter_map(|audience| WebUrl::parse(audience).ok()));
    urls.iter().any(|a| urls.iter().any(|b| !encloses(a, b) && !encloses(b, a)))
}

/// Clients may call one server `/`, `/mcp` or `/mcp/`.
fn encloses(outer: &WebUrl, inner: &WebUrl) -> bool {
    let rest = inner.path.strip_prefix(outer.path.trim_end_matches('/'));
    outer.host.eq_ignore_ascii_case(&inner.host)
        && rest.is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
}
