//! Finds the request headers that a route fills from its caller or its client certificate, such as
//! `x-tenant: {template: "{tenant}"}`. They are identity headers.

use config::access::ForwardAuth;
use config::expressions::ExpressionKey;
use config::gateway::GatewayConfiguration;
use config::headers::{EditValue, HeaderValues};
use config::ids::UpstreamName;
use config::route::Route;
use config::template::{HeaderTemplate, Variable};
use message::header_effect::is_same_header;
use message::header_names::lookalike_of;

use super::Programs;
use crate::policy::trusted_headers::identity_headers;

/// A header in which a route tells a service about the caller.
#[derive(Clone, Copy, Debug)]
pub struct CallerFact<'c> {
    pub header: &'c String,
    pub value: &'c EditValue,
    /// Whether the value depends on which request headers the route verifies.
    pub reads_headers: bool,
}

/// The facts that `route` sends to `service`, which may be its upstream, its mirror or an auth service.
///
/// A credential header is no fact: the service verifies it, and other routes' clients must be able to send it.
pub fn caller_facts<'c>(
    document: &'c GatewayConfiguration,
    route: &'c Route,
    service: &UpstreamName,
    programs: &Programs,
) -> Vec<CallerFact<'c>> {
    let from_service = route.access.headers_from_service(&document.issuers);
    let is_verified = |header: &String| {
        header == "quorumgate-client-certificate"
            || identity_headers(route).chain(from_service).any(|name| is_same_header(name, header))
    };
    let program = |name: &str| programs.get(ExpressionKey::Value(name), route.values.get(name)?).ok();
    let is_from_caller = |name: &str| match program(name) {
        Some(program) => program.reads().caller || program.reads().headers.iter().any(is_verified),
        None => is_from_certificate(name),
    };

    let mut facts = Vec::new();
    let mut collect = |values: &'c HeaderValues, is_fact: &dyn Fn(&str) -> bool| {
        for (header, value) in values {
            let names = || value.templates().flat_map(HeaderTemplate::names);
            if names().any(is_fact) && !is_credential(header) {
                let reads_headers = names().filter_map(program).any(|it| !it.reads().headers.is_empty());
                facts.push(CallerFact { header, value, reads_headers });
            }
        }
    };

    let edits = &route.headers.request;
    let mirror = route.mirror.iter().map(|mirror| &mirror.upstream);
    if route.upstreams_with_models(&document.models).chain(mirror).any(|name| name == service) {
        collect(&edits.set, &is_from_caller);
        collect(&edits.add, &is_from_caller);
    }
    for auth_service in auth_services(document, route).filter(|it| it.upstream == *service) {
        collect(&auth_service.headers, &is_from_caller);
        // An auth service also sees the route's edits, but is called before their values are computed.
        collect(&edits.set, &is_from_certificate);
    }
    facts
}

/// The route's `forward_auth`, and the service of its issuer.
pub(crate) fn auth_services<'c>(
    document: &'c GatewayConfiguration,
    route: &'c Route,
) -> impl Iterator<Item = &'c ForwardAuth> {
    let of_issuer = route.access.issuer_service(&document.issuers).map(|(_, service)| service);
    route.forward_auth.as_deref().into_iter().chain(of_issuer)
}

fn is_from_certificate(name: &str) -> bool {
    matches!(Variable::named(name), Some(Variable::ClientCertificate(_)))
}

fn is_credential(header: &str) -> bool {
    ForwardAuth::is_credential_header(lookalike_of(header).as_deref().unwrap_or(header))
}
