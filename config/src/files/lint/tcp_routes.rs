//! Warns of a TCP route that seems to forward its connections to its own listener.

use std::collections::BTreeMap;
use std::net::IpAddr;

use crate::configuration::GatewayConfiguration;
use crate::findings::{Findings, ValuePath};
use crate::upstream::Endpoint;

/// It is no error, because the listener may be bound to another address than the endpoint.
pub(super) fn check(configuration: &GatewayConfiguration, findings: &mut Findings<'_>) {
    let ports = BTreeMap::from_iter(configuration.listeners.iter().map(|it| (&it.name, it.port)));
    let upstreams = BTreeMap::from_iter(configuration.upstreams.iter().map(|it| (&it.name, it)));

    for (index, route) in configuration.tcp_routes.iter().enumerate() {
        let own_ports = Vec::from_iter(route.matches.listeners.iter().filter_map(|name| ports.get(name)));
        let targets = route.action.upstreams().filter_map(|name| upstreams.get(name));
        let mut endpoints = targets.flat_map(|upstream| &upstream.endpoints);

        if let Some(own) = endpoints.find(|it| own_ports.contains(&&it.port) && is_local(it)) {
            findings.warning(
                &ValuePath::section("tcp_routes").index(index).key("match").key("listeners"),
                format!(
                    "The route listens on port {}, and forwards to that port of the same host.",
                    own.port
                ),
                "give the listener another port, unless `http.listen` binds it to another address",
            );
        }
    }
}

fn is_local(endpoint: &Endpoint) -> bool {
    match endpoint.host.parse::<IpAddr>() {
        Ok(address) => address.is_loopback() || address.is_unspecified(),
        Err(_) => endpoint.host == "localhost",
    }
}
