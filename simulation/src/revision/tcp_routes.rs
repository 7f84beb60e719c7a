//! The one TCP route that is simulated. Any other is [left out](super::substitutions), because no client knows
//! its protocol.
//!
//! Only the nodes get its listener, upstream and route, so no invariant of requests needs to know them.

use config::gateway::GatewayConfiguration;
use config::quota::Quota;

use super::Revision;
use crate::machine::addresses::{DATABASE_PORT, OPERATOR, TCP_PORT, address_of};

/// The name of that route, and of its listener, its upstream and its concurrency limit.
pub const SIMULATED_DATABASE: &str = "simulated-database";

/// Adds the listener, the upstream and the route. The configuration needs the quota too.
pub fn add_simulated_database(configuration: &mut GatewayConfiguration) {
    let name = SIMULATED_DATABASE;
    let host = address_of(OPERATOR);
    let text = format!(
        "listeners: {{{name}: {{port: {TCP_PORT}, protocol: tcp}}}}
upstreams: {{{name}: {{endpoints: '{host}:{DATABASE_PORT}', protocol: tcp}}}}
quotas: {{{name}: {{key: all, concurrent: 1}}}}
tcp_routes: [{{name: {name}, match: {{listeners: {name}}}, upstream: {name}, access: public, quotas: {name}}}]"
    );
    let added = config::gateway::parse(&text).unwrap_or_else(|diagnostics| panic!("{diagnostics:?}")).value;

    configuration.tcp_routes.extend(added.tcp_routes);
    configuration.listeners.extend(added.listeners);
    configuration.listeners.sort_by(|a, b| a.name.cmp(&b.name));
    configuration.upstreams.extend(added.upstreams);
    configuration.upstreams.sort_by(|a, b| a.name.cmp(&b.name));
}

impl Revision {
    /// The concurrency limit of the simulated TCP route. `None`: the revision has no such route.
    pub fn connection_limit(&self) -> Option<&Quota> {
        self.written.tcp_route(SIMULATED_DATABASE)?;
        self.written.quota(SIMULATED_DATABASE)
    }
}
