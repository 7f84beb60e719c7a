//! Cluster monitoring: health checks, alert rules, notification, the event timeline, SLOs and capacity.
//!
//! Monitoring needs no external system and no replicated state. Each node reports on itself, and any node
//! builds the cluster-wide picture by querying its peers (`fan_out.rs`). Every node evaluates the alert rules
//! and keeps a timeline; only the leader sends notifications ([`Evaluator`]).

mod alert_rules;
mod billing_backlog;
pub mod calendar;
mod capacity;
mod certificates;
mod cooldowns;
pub mod drift;
mod evaluator;
mod fan_out;
pub mod health;
mod health_checkers;
mod health_watch;
mod isolation;
mod machine;
mod memory;
mod node_report;
pub mod notify;
mod operation_callers;
mod outages;
mod overview;
mod purges;
mod quota_usage;
pub mod requests;
mod routes;
mod secrets;
mod slo;
mod startup;
mod tenant_search;
mod tenant_traffic;
mod timeline;
mod unpriced_tools;
mod unsafe_settings;
mod upstreams;
mod usage_history;
mod waived_costs;

use std::path::PathBuf;
use std::sync::Arc;

use api::config::ConfigDrift;
use api::monitoring::{EventKind, MachineStatus};
use auth::jwks_refresh::JwksRefresh;
use auth::{Authenticator, TokenEndpoint};
use cluster::replica::{Quorum, Replica};
use config::diagnostic::Diagnostic;
use config::ids::NodeName;
use gateway_io::stream::connection_limit::ConnectionLimit;
use parking_lot::Mutex;
use quota::QuotaManager;
use quota::accounts::AccountManager;
use router::Routes;
use state::accounts::Accounts;
use telemetry::Telemetry;
use telemetry::slo::NAMES;
use telemetry::upstreams::UpstreamReports;
use world::World;

pub use self::certificates::TlsListener;
use self::drift::DriftTracker;
pub use self::evaluator::Evaluator;
pub use self::fan_out::MonitorQuery;
use self::health::Probe;
use self::memory::MemorySamples;
pub use self::node_report::raft_role;
use self::outages::OutageLog;
use self::quota_usage::BucketUsageCache;
use self::timeline::Timeline;
use self::usage_history::UsageSamples;
use crate::metrics;
use crate::secret_reader::SecretReader;

/// The components of a node that the monitor reads.
#[derive(Clone)]
pub struct Sources {
    pub name: NodeName,
    /// The base directory for relative names of secret files.
    pub folder: PathBuf,
    pub replica: Replica,
    pub quota_manager: QuotaManager,
    pub account_manager: AccountManager,
    pub routes: Routes,
    pub telemetry: Telemetry,
    pub upstreams: Arc<dyn UpstreamReports>,
    pub tokens: Authenticator,
    pub logins: Arc<TokenEndpoint>,
    pub new_keys: Arc<JwksRefresh>,
    pub connections: ConnectionLimit,
    pub tls_listeners: Vec<TlsListener>,
    pub probe: Probe,
    /// `health.ready_voters` of the node file.
    pub ready_voters: Option<String>,
    pub world: World,
}

impl Sources {
    fn accounts(&self) -> Arc<Accounts> {
        self.replica.accounts().borrow().clone()
    }
}

/// Reports on this node and on the whole cluster.
pub struct Monitor {
    node: Sources,
    timeline: Timeline,
    outages: Mutex<OutageLog>,
    pub drift: Mutex<DriftTracker>,
    /// Those of the active revision. A non-voter does not look for them.
    unsafe_settings: Mutex<Vec<Diagnostic>>,
    secrets: SecretReader,
    last_startup_obstacle: Mutex<Option<String>>,
    bucket_usage: BucketUsageCache,
    usage_samples: UsageSamples,
    /// Attempts to deliver a usage webhook: accepted, rejected and failed ones.
    usage_webhooks: Mutex<[u64; 3]>,
    /// The last sample of the clock, the disk and the memory.
    machine: Mutex<MachineStatus>,
    memory: MemorySamples,
}

impl Monitor {
    /// Creates the monitor, and records the start of the node in its timeline.
    pub fn new(node: Sources) -> Self {
        let timeline = Timeline::default();
        timeline.record(EventKind::NodeStarted { node: node.name.to_string() }, node.world.clock.wall());
        let secrets = SecretReader::new(node.world.clone(), node.folder.clone());
        Self {
            node,
            timeline,
            outages: Mutex::default(),
            drift: Mutex::default(),
            unsafe_settings: Mutex::default(),
            secrets,
            last_startup_obstacle: Mutex::default(),
            bucket_usage: BucketUsageCache::default(),
            usage_samples: UsageSamples::default(),
            usage_webhooks: Mutex::default(),
            machine: Mutex::default(),
            memory: MemorySamples::default(),
        }
    }

    /// This node's copy of the accounts.
    pub fn accounts(&self) -> Arc<Accounts> {
        self.node.accounts()
    }

    fn config_drift(&self) -> Option<ConfigDrift> {
        self.drift.lock().current(self.node.world.clock.boot())
    }

    /// Whether, and how long ago, a majority confirmed this node's view.
    pub fn quorum(&self) -> Quorum {
        self.node.replica.quorum(self.node.world.clock.boot())
    }

    /// This node's metrics in the Prometheus text format. `names_tenants` allows tenant IDs in labels.
    pub fn render_metrics(&self, names_tenants: bool) -> String {
        let node = &self.node;
        let view = node.replica.view();

        let capacities = self.capacities().map(|(resource, usage)| metrics::Capacity {
            resource: resource.name,
            rejects_when_full: !resource.evicts(),
            usage,
        });
        let error_budgets = view.configuration.iter().flat_map(|config| slo::error_budgets(config));
        let error_budgets = error_budgets.map(|(route, index, allowed)| metrics::ErrorBudget {
            route: route.name.clone(),
            objective: NAMES[index],
            allowed,
        });

        metrics::render(&metrics::Sources {
            world: &node.world,
            replica: &node.replica,
            quota_manager: &node.quota_manager,
            account_manager: &node.account_manager,
            routes: &node.routes,
            upstreams: &*node.upstreams,
            telemetry: &node.telemetry,
            names_tenants,
            has_config_drift: self.config_drift().is_some(),
            unsafe_settings: self.unsafe_settings.lock().len(),
            alerts_dropped: notify::dropped_total(),
            usage_webhooks: *self.usage_webhooks.lock(),
            period_totals: self.usage_samples.totals(),
            billing_delays: self.usage_samples.backlog().delays(),
            listener_certificates: self.listener_certificates(),
            machine: self.machine_status(),
            capacities: capacities.collect(),
            error_budgets: error_budgets.collect(),
        })
    }
}
