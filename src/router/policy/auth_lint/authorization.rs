//! Routes whose `forward_auth` approves one token, while a client can send another to the upstream.

use config::access::{CredentialAccess, ForwardAuth};
use config::diagnostic::{DIAGNOSTICS_MAX, Diagnostic};
use config::expressions::ExpressionKey;
use config::gateway::GatewayConfiguration;
use config::route::Route;

use super::finding;
use crate::policy::expressions::Programs;

const NAME: &str = "authorization";

pub(super) fn check(configuration: &GatewayConfiguration, programs: &Programs) -> Vec<Diagnostic> {
    let routes = configuration.routes.iter().enumerate();
    let findings = routes.filter_map(|(index, route)| {
        let (sentence, help) = unverified_token(configuration, route, programs)?;
        Some(finding(route, format!("routes[{index}].forward_auth"), sentence, help))
    });
    findings.take(DIAGNOSTICS_MAX + 1).collect()
}

/// The sentence and the help of the finding.
fn unverified_token(
    configuration: &GatewayConfiguration,
    route: &Route,
    programs: &Programs,
) -> Option<(&'static str, &'static str)> {
    let service = route.forward_auth.as_deref()?;
    if service.copy_headers.iter().any(|name| name == NAME) {
        return None;
    }

    let has_own_token = service.headers.contains_key(NAME);
    let Some(for_upstream) = route.headers.request.set.get(NAME) else {
        return (has_own_token && forwards_clients_token(configuration, route)).then_some((
            "The auth service checks the route's `Authorization`, but the upstream gets the client's.",
            "set the same template in `headers.request.set`, or list the header in `headers.request.remove`",
        ));
    };

    let shown = route.forward_auth_values();
    let mut hidden = for_upstream.template()?.names().filter(|name| !shown.contains(name));
    if !hidden.any(|name| is_chosen_by_client(configuration, route, service, programs, name)) {
        return None;
    }
    let sentence = if has_own_token {
        "The auth service checks another `Authorization` than the upstream gets."
    } else {
        "The auth service checks the client's `Authorization`, but the upstream gets the route's."
    };
    Some((sentence, "set the same template in `forward_auth.headers`"))
}

/// Whether an upstream gets an `Authorization` of the client that the gateway has not verified.
fn forwards_clients_token(configuration: &GatewayConfiguration, route: &Route) -> bool {
    if route.headers.request.remove.iter().any(|name| name == NAME)
        || route.access.credentials().is_some_and(CredentialAccess::reads_authorization)
    {
        return false;
    }

    route.upstreams().any(|name| {
        let upstream = configuration.upstreams.iter().find(|upstream| upstream.name == *name);
        let credential = upstream.and_then(|upstream| upstream.credential.as_ref());
        credential.is_none_or(|credential| credential.header.as_deref().is_some_and(|header| header != NAME))
    })
}

/// Whether the value with this name reads a part of the request that no service has verified or supplied.
fn is_chosen_by_client(
    configuration: &GatewayConfiguration,
    route: &Route,
    service: &ForwardAuth,
    programs: &Programs,
    name: &str,
) -> bool {
    let Some(source) = route.values.get(name) else { return false };
    let Ok(program) = programs.get(ExpressionKey::Value(name), source) else { return false };
    let reads = program.reads();

    let is_vouched_for = |header: &String| {
        (header == NAME && !service.headers.contains_key(NAME))
            || service.copy_headers.contains(header)
            || route.access.headers_from_service(&configuration.issuers).contains(header)
            || route.access.credentials().is_some_and(|access| access.identity_headers.contains_key(header))
    };
    reads.query
        || reads.cookies
        || (reads.json && service.body_bytes_max.is_none())
        || !reads.headers.iter().all(is_vouched_for)
}
