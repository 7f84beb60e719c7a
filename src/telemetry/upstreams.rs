//! What monitoring reads from the upstream side of the proxy. It is a trait, so that neither crate depends on
//! the other.

use api::monitoring::{EndpointError, ModelCooldown};
use config::ids::UpstreamName;
use config::upstream::Upstream;
use state::cache_purges::Selection;
use world::BootNs;
use world::capacity::Usage;

/// The state of the upstream side of this node.
pub trait UpstreamReports: Send + Sync {
    /// The endpoints of `upstream`, even if it has had no traffic.
    fn endpoints_of(&self, upstream: &Upstream, now: BootNs) -> Vec<ReportedEndpoint>;
    /// The first `count_max` endpoints of the upstreams that are in use, sorted by upstream.
    fn endpoints(&self, count_max: usize, now: BootNs) -> Vec<ReportedEndpoint>;
    /// The upstreams with recent requests or health checks, sorted by name.
    fn in_use(&self, now: BootNs) -> Vec<UpstreamInUse>;
    /// The models that have not recovered from a cooldown.
    fn cooldowns(&self, now: BootNs) -> Vec<ModelCooldown>;
    fn usage(&self, resource: UpstreamResource) -> Usage;
    /// Whether the last purge of `selection` has removed anything from the cache. `None`: that is not known.
    fn purge_effect(&self, selection: &Selection) -> Option<bool>;
}

#[derive(Clone, Debug)]
pub struct UpstreamInUse {
    pub name: UpstreamName,
    pub endpoint_count: usize,
    /// Whether all its endpoints are healthy.
    pub is_healthy: bool,
}

/// A bounded resource of the upstream side that all tenants share.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum UpstreamResource {
    UpstreamRequests,
    LongLivedConnections,
    MirroredRequests,
    DetachedRequests,
    BufferedBodies,
    IdempotencyProposals,
    ResponseCache,
    ForwardAuthResults,
}

/// One address of an upstream, with its health and load.
#[derive(Clone, Debug)]
pub struct ReportedEndpoint {
    pub upstream: UpstreamName,
    pub host: String,
    pub port: u16,
    /// The address as logs and metrics show it.
    pub address: String,
    pub report: EndpointReport,
    pub last_error: Option<EndpointError>,
}

/// The health and load of one address.
#[derive(Clone, Copy, Debug, serde::Serialize)]
pub struct EndpointReport {
    /// `good`, `unasked` (not tried or checked yet), `standby`, `drained`, `failing-in-use` (it fails
    /// constantly, but is the last endpoint or the configuration forbids ejecting it), or the reason for its
    /// ejection.
    pub state: &'static str,
    /// The duration of the current ejection.
    pub since_s: Option<u64>,
    /// Total time ejected since the process started, including the current ejection.
    #[serde(rename = "left_alone_s")]
    pub ejected_s: u64,
    pub in_flight: u32,
    /// Finished requests since the process started.
    pub requests: u64,
    pub failures: u64,
    /// The recent time until the response head.
    pub latency_us: u32,
}

impl EndpointReport {
    /// Whether it neither fails nor is ejected.
    pub fn is_healthy(&self) -> bool {
        api::monitoring::EndpointState::from_name(self.state).is_healthy()
    }

    /// Whether it gets requests.
    pub fn is_up(&self) -> bool {
        matches!(self.state, "good" | "unasked" | "standby" | "failing-in-use")
    }
}
