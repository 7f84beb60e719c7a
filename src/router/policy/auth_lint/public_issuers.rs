//! Issuers from which anyone can get a token with any audience, so that only a claim can restrict a route.

use config::diagnostic::Diagnostic;
use config::gateway::GatewayConfiguration;
use config::identity::Issuer;
use config::route::Route;
use expression::Field;

use super::{finding, has_rule, tests_claim};
use crate::policy::expressions::Programs;

struct PublicIssuer {
    host: &'static str,
    /// Who can get a token.
    holders: &'static str,
    /// A condition for `claims`.
    restriction: &'static str,
}

const PUBLIC_ISSUERS: [PublicIssuer; 3] = [
    PublicIssuer {
        host: "accounts.google.com",
        holders: "Every Google account",
        restriction: "hd: example.com",
    },
    PublicIssuer {
        host: "token.actions.githubusercontent.com",
        holders: "Every repository on GitHub",
        restriction: "repository_owner: example",
    },
    PublicIssuer {
        host: "gitlab.com",
        holders: "Every user and project on GitLab.com",
        restriction: "namespace_path: example",
    },
];

/// Claims in which a stranger's token can have the same value as a member's.
const COMMON_CLAIMS: [&str; 9] =
    ["aud", "azp", "email_verified", "environment", "event_name", "iss", "ref", "ref_protected", "ref_type"];

/// One finding for each issuer, so that an application for the public accepts it once.
pub(super) fn check(configuration: &GatewayConfiguration, programs: &Programs) -> Vec<Diagnostic> {
    let mut findings = Vec::new();
    for issuer in &configuration.issuers {
        let host = issuer.issuer.trim_start_matches("https://").trim_end_matches('/');
        let Some(public) = PUBLIC_ISSUERS.iter().find(|public| public.host == host) else { continue };
        let Some(route) = configuration.routes.iter().find(|route| admits_everyone(route, issuer, programs))
        else {
            continue;
        };

        let sentence =
            format!("{} can get a token from this issuer, and a route accepts all of them.", public.holders);
        let help = format!(
            "add a condition such as `claims: {{{}}}` to the `access` of route {}; for an application that is \
             open to everyone, suppress this error",
            public.restriction, route.name
        );
        findings.push(finding(route, format!("issuers.{}.issuer", issuer.name), sentence, help));
    }
    findings
}

fn admits_everyone(route: &Route, issuer: &Issuer, programs: &Programs) -> bool {
    // A route with optional credentials is open anyway.
    let Some(access) = route.access.required() else { return false };
    if !access.issuers.contains(&issuer.name) || route.is_blocking() {
        return false;
    }

    // The tokens of these issuers have no scopes, but a login session has those that were requested.
    let needs_scope = !access.login && (!access.scopes.is_empty() || !access.any_scope.is_empty());
    let tests_caller = has_rule(route, programs, |reads| {
        [Field::Tenant, Field::Client, Field::Plan].iter().any(|field| reads.fields.contains(field))
    });
    let is_restricted = needs_scope
        || tests_caller
        || route.forward_auth.is_some()
        || tests_claim(route, programs, |name| !COMMON_CLAIMS.contains(&name));
    !is_restricted
}
