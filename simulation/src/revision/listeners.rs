//! Simulated listeners of the gateway configuration. Each speaks plaintext, and gets a route that responds
//! with its name.

use std::collections::BTreeMap;

use config::gateway::GatewayConfiguration;

use super::Revision;
use crate::machine::addresses::{ADMIN_PORT, CLUSTER_PORT, HTTP_PORT, TCP_PORT};

/// The host of those routes.
pub const LISTENER_HOST: &str = "listener.example";

impl Revision {
    /// The names of its listeners, by simulated port.
    pub fn listeners(&self) -> BTreeMap<u16, String> {
        self.source.listeners.iter().map(|it| (simulated_port(it.port), it.name.to_string())).collect()
    }
}

/// Avoids the ports of the simulated node files.
fn simulated_port(port: u16) -> u16 {
    if [ADMIN_PORT, CLUSTER_PORT, HTTP_PORT, TCP_PORT].contains(&port) { u16::MAX - port } else { port }
}

pub(super) fn simulate(document: &mut GatewayConfiguration) {
    for listener in &mut document.listeners {
        listener.port = simulated_port(listener.port);
        listener.tls = false;
        listener.hosts.clear();
        let text = format!(
            "routes: [{{name: which-listener-{port}, match: {{path: /, hosts: {LISTENER_HOST}, listeners: \
             \"{name}\"}}, access: public, respond: {{status: 200, body: \"{name}\"}}}}]",
            port = listener.port,
            name = listener.name,
        );
        let parsed = config::gateway::parse(&text).unwrap_or_else(|diagnostics| panic!("{diagnostics:?}"));
        document.routes.extend(parsed.value.routes);
    }
}
