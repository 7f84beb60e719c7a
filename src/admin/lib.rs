//! The admin API server: the listeners and router (`server`), access control (`access`), and one module per
//! resource.
//!
//! `routes` binds each handler to an operation of [`api`], which has the request and response types.

mod access;
mod audit;
mod backup;
mod bootstrap;
mod cache;
mod calendar;
mod certificates;
mod configuration;
mod connection;
mod console;
mod contracts;
mod cookie_key;
mod data_loss;
mod drain;
mod endpoint_sets;
mod events;
mod extract;
mod health;
mod idempotency;
mod keys;
mod known_tenants;
mod lookalikes;
mod members;
mod metrics;
mod monitoring;
mod names;
mod offload;
mod operators;
mod overview;
mod quotas;
mod rejection;
mod requests;
mod revocations;
mod route;
mod routes;
mod search_query;
mod server;
mod similar_names;
mod stale_nodes;
mod status;
mod tenants;
mod time;
mod traffic;
mod upstreams;
mod usage;
mod versions;

use std::sync::Arc;

pub use access::controller::ControllerAccess;
use auth::Authenticator;
use auth::jwks_refresh::JwksRefresh;
use cluster::replica::{Quorum, Replica};
use config::ids::NodeName;
pub use configuration::tcp_routes::PassthroughCaveats;
use control::monitor::Monitor;
use control::monitor::health::Probe;
use control::provider::Providers;
pub use offload::Offload;
use quota::QuotaManager;
use router::Routes;
pub use server::{serve, serve_controller, serve_health, serve_remote};
use state::view::NO_CLUSTER;
use telemetry::Telemetry;
use world::World;

use self::rejection::AdminRejection;

/// The state shared by all handlers of the admin API.
pub struct AdminState {
    pub name: NodeName,
    pub replica: Replica,
    pub quota_manager: QuotaManager,
    /// The active routing table.
    pub routes: Routes,
    /// Fetches the JWKS of identity providers.
    pub providers: Providers,
    pub telemetry: Telemetry,
    /// Cluster-wide status, alerts and metrics.
    pub monitor: Arc<Monitor>,
    /// Verifies tokens, and tracks when API keys were last used on this node.
    pub tokens: Authenticator,
    /// Waits for keys that a provider has just published.
    pub new_keys: Arc<JwksRefresh>,
    /// Runs heavy work on blocking threads.
    pub offload: Offload,
    pub probe: Probe,
    /// Whether this node has a client listener without TLS, and one with it.
    pub serves_http: bool,
    pub serves_https: bool,
    /// The base directory for relative paths in the gateway configuration.
    pub folder: std::path::PathBuf,
    /// The names of this node's client listeners.
    pub listeners: Vec<String>,
    pub passthrough_caveats: PassthroughCaveats,
    /// Set if the Kubernetes controller is the only writer of the configuration.
    pub controller: Option<ControllerAccess>,
    pub world: World,
}

impl AdminState {
    /// Fails on a node that has neither bootstrapped nor joined a cluster.
    fn require_cluster(&self) -> Result<(), AdminRejection> {
        if self.replica.view().cluster_id.is_none() {
            return Err(AdminRejection::conflict(NO_CLUSTER));
        }
        Ok(())
    }

    /// When a majority last confirmed this node's view, which bounds the staleness of everything that it
    /// reports.
    fn quorum(&self) -> Quorum {
        self.replica.quorum(self.world.clock.boot())
    }
}
