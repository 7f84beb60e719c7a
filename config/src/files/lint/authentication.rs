//! Warns of optional credentials and auth services that admit or reject other callers than intended.

use crate::access::{CredentialAccess, CredentialLocation, ForwardAuth};
use crate::configuration::GatewayConfiguration;
use crate::findings::{Findings, ValuePath};

pub(super) fn check(configuration: &GatewayConfiguration, findings: &mut Findings<'_>) {
    let routes = ValuePath::section("routes");
    for (index, route) in configuration.routes.iter().enumerate() {
        let Some(access) = route.access.credentials() else { continue };
        let path = routes.index(index);
        let path = path.key("access");

        if access.optional && configuration.anonymous_variant(route).charges.is_empty() {
            let sentence = "No quota limits the anonymous callers of this route.";
            findings.warning(&path.key("optional"), sentence, "add a quota with `key: address`");
        }

        let Some((_, service)) = route.access.issuer_service(&configuration.issuers) else { continue };
        if access.optional {
            check_locations(access, service, &path.key("optional"), findings);
        }
        check_introspection(configuration, access, &path.key("issuers"), findings);
    }
}

/// An optional route calls its service only for a credential in one of the route's locations.
fn check_locations(
    access: &CredentialAccess,
    service: &ForwardAuth,
    path: &ValuePath<'_>,
    findings: &mut Findings<'_>,
) {
    let locations = access.credential_locations();
    let is_location = |header: &str| {
        locations.iter().any(|location| match location {
            CredentialLocation::Authorization => header == "authorization",
            CredentialLocation::Header(name) => header == name,
            CredentialLocation::Cookie(_) => header == "cookie",
            CredentialLocation::Query(_) | CredentialLocation::WebsocketProtocol(_) => false,
        })
    };

    let has_sessions = service.login_url.is_some() || service.path.starts_with("/oauth2/auth");
    let mut read = service.cache_by.iter().map(String::as_str).chain(has_sessions.then_some("cookie"));
    if let Some(header) = read.find(|name| ForwardAuth::is_credential_header(name) && !is_location(name)) {
        let sentence = format!("A caller whose credential is in `{header}` is served anonymously.");
        findings.warning(
            path,
            sentence,
            "add the header or cookie that the service reads to `credential_from`",
        );
    }
}

fn check_introspection(
    configuration: &GatewayConfiguration,
    access: &CredentialAccess,
    path: &ValuePath<'_>,
    findings: &mut Findings<'_>,
) {
    let mut accepted = configuration.issuers.iter().filter(|issuer| access.issuers.contains(&issuer.name));
    if let Some(other) = accepted.find(|issuer| issuer.introspection.is_some()) {
        let sentence =
            format!("Issuer {} introspects every opaque token, so none reaches the service.", other.name);
        findings.warning(path, sentence, "use two routes, or let the service verify both kinds of token");
    }
}
