//! The namespaces that the active configuration serves on the hosts of Ingresses.
//!
//! Age alone cannot decide who owns a host, because an old Ingress can be edited to name it. The names of the
//! active routes record the owner, also through a restart of the controller.

use std::collections::BTreeMap;

use config::gateway::GatewayConfiguration;
use config::ids::RouteName;

use crate::hosts::ANY;
use crate::names;

/// The first route of each host.
#[derive(Clone, Debug, Default)]
pub struct ActiveIngressHosts(BTreeMap<String, RouteName>);

impl ActiveIngressHosts {
    pub fn of(active: &GatewayConfiguration) -> Self {
        let listener = names::generate(&["ingress", "80"], &[]);
        let mut first_routes = BTreeMap::new();
        for route in active
            .routes
            .iter()
            .filter(|route| route.matches.listeners.iter().any(|it| it.as_str() == listener))
        {
            let hosts = &route.matches.hosts;
            for host in hosts.iter().map(String::as_str).chain(hosts.is_empty().then_some(ANY)) {
                first_routes.entry(host.to_owned()).or_insert_with(|| route.name.clone());
            }
        }
        Self(first_routes)
    }

    pub(crate) fn serves(&self, namespace: &str, host: &str) -> bool {
        let name = names::generate(&[namespace, ""], &[]);
        let prefix = name.rsplit_once("--").map_or(name.as_str(), |(readable, _)| readable);
        self.0.get(host).is_some_and(|route| route.as_str().starts_with(prefix))
    }
}
