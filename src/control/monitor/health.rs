//! Health checks: the readiness of this node by component, as `/readyz` reports it.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use api::cluster::{ComponentHealth, Health, Readiness};
use cluster::replica::{BootstrapError, LeaveState, Replica};
use parking_lot::Mutex;
use quota::QuotaManager;
use router::Routes;
use router::freshness::{Age, Freshness};
use state::ids::Revision;
use state::times::{ELECTED_WITHIN, FAILOVER_MAX};
use state::view::View;
use telemetry::Telemetry;
use telemetry::worker_load::WorkerLoad;
use world::World;

use super::health_checkers::HealthCheckers;
use crate::provider::Providers;

/// Poll interval while the client listeners are about to open.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Longest wait for the client listeners to open after the first configuration.
const OPEN_TIMEOUT: Duration = Duration::from_secs(3);

/// The `kind` of the component `workers` while a worker is overloaded.
pub(super) const OVERLOADED: &str = "overloaded";
/// The `kind` of the component `secrets`.
pub(super) const SECRET_UNREADABLE: &str = "secret-unreadable";
/// The component `secrets` lists at most this many errors.
const SECRET_ERRORS_MAX: usize = 5;

/// Reads the health of the node's components. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Probe {
    world: World,
    replica: Replica,
    routes: Routes,
    quota_manager: QuotaManager,
    freshness: Arc<Freshness>,
    providers: Providers,
    telemetry: Telemetry,
    /// The peer address in the node file.
    advertise: Arc<str>,
    data_plane: Arc<Mutex<DataPlane>>,
    is_isolated: Arc<AtomicBool>,
    /// `None` while the node can read all secrets.
    secrets: Arc<Mutex<Option<ComponentHealth>>>,
    checkers: Arc<Mutex<HealthCheckers>>,
}

/// State of the client listeners. It only ever advances.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum DataPlane {
    /// Not open yet: the node is not ready.
    #[default]
    Closed,
    /// Clients can connect.
    Open,
    /// Clients can still connect; the node is about to stop.
    Draining,
    /// A worker thread has exited.
    Broken,
}

impl Probe {
    pub fn new(
        world: World,
        replica: Replica,
        routes: Routes,
        quota_manager: QuotaManager,
        freshness: Arc<Freshness>,
        providers: Providers,
        advertise: Arc<str>,
    ) -> Self {
        Self {
            world,
            replica,
            routes,
            quota_manager,
            freshness,
            providers,
            advertise,
            telemetry: Telemetry::new(),
            data_plane: Arc::default(),
            is_isolated: Arc::default(),
            secrets: Arc::default(),
            checkers: Arc::default(),
        }
    }

    /// Also reports the load of the workers that record in `telemetry`.
    pub fn with_workers(self, telemetry: Telemetry) -> Self {
        Self { telemetry, ..self }
    }

    /// Records that the client listeners have reached this state.
    pub fn data_plane(&self, reached: DataPlane) {
        let mut state = self.data_plane.lock();
        *state = reached.max(*state);
    }

    /// Records a request for the readiness, which may be a load balancer's health check.
    pub fn record_check(&self, address: IpAddr, path: &'static str) {
        self.checkers.lock().record(address, path, tokio::time::Instant::now());
    }

    /// How often the slowest load balancer checks this node. Zero if none does.
    pub fn check_interval(&self) -> Duration {
        self.checkers.lock().longest_interval(tokio::time::Instant::now())
    }

    /// Records whether this node fails closed while a majority of the voters is ready without it. The start
    /// of that state is logged, because the health listener does not show components.
    pub(super) fn set_isolated(&self, is_isolated: bool) {
        let was_isolated = self.is_isolated.swap(is_isolated, Ordering::Relaxed);
        if is_isolated && !was_isolated {
            tracing::warn!(
                "the readiness and startup probes fail: no leader has confirmed this node, but a majority of \
                 the voters is ready; check its certificate, network and disk"
            );
        }
    }

    /// Records why secrets of the active configuration cannot be read. That does not make the node unready,
    /// because all nodes can lose a secret together, and only some routes need it.
    pub(super) fn set_secret_errors(&self, errors: &[String]) {
        let mut listed: Vec<String> = errors.iter().take(SECRET_ERRORS_MAX).cloned().collect();
        if errors.len() > listed.len() {
            listed.push(format!("and {} more", errors.len() - listed.len()));
        }

        let detail = format!(
            "requests that need these secrets fail now, or after the next restart:\n{}",
            listed.join("\n")
        );
        *self.secrets.lock() = (!errors.is_empty()).then(|| degraded(SECRET_UNREADABLE, detail));
    }

    /// Waits until this node can serve requests as well as it will be able to: it has a configuration; a
    /// leader has confirmed it, or [`Freshness::CONTACT_WITHIN`] has passed; and the leader, if there is one,
    /// responds to lease requests.
    pub async fn wait_until_serviceable(&self) {
        while !self.is_serviceable() {
            self.world.clock.sleep(POLL_INTERVAL).await;
        }
    }

    /// Waits until the client listeners are open, for at most three seconds.
    pub async fn wait_until_open(&self) {
        let open = async {
            while self.is_closed() {
                self.world.clock.sleep(POLL_INTERVAL).await;
            }
        };
        let _ = tokio::time::timeout(OPEN_TIMEOUT, open).await;
    }

    fn is_closed(&self) -> bool {
        *self.data_plane.lock() == DataPlane::Closed
    }

    fn is_serviceable(&self) -> bool {
        let revision = self.replica.view().revision;
        let has_newest = match self.routes.load() {
            Some(served) => served.revision == revision || self.routes.problem().is_some(),
            None => false,
        };
        // Without a session in the ledger, this node cannot decide on quotas.
        let has_session = || self.quota_manager.silent().is_none_or(|silent| silent >= FAILOVER_MAX);
        // A non-voter starts from an empty log, so until a leader confirms it, its state may be of any age.
        let is_confirmed = !self.replica.is_non_voter() || self.replica.view_lease().is_some();
        has_newest && self.freshness.serves() && is_confirmed && has_session()
    }

    /// The current health.
    ///
    /// A lost quorum alone does not make a node unready, because a load balancer would then remove all nodes
    /// at once. See `docs/operate/quorum-loss.md`.
    pub fn read(&self) -> Readiness {
        let view = self.replica.view();
        let components = [
            ("cluster", Some(self.cluster(&view))),
            (Readiness::VIEW, Some(self.view_lease(&view))),
            (Readiness::DISK, self.disk()),
            ("quotas", Some(self.quotas())),
            ("configuration", Some(self.configuration(&view))),
            (Readiness::SECRETS, self.secrets.lock().clone()),
            ("providers", self.identity_providers()),
            ("certificate", Some(self.certificate())),
            ("data-plane", Some(self.listeners())),
            ("workers", Some(workers(&self.telemetry.worker_loads()))),
        ];
        let components: BTreeMap<_, _> =
            components.into_iter().filter_map(|(name, health)| Some((name.to_owned(), health?))).collect();
        let status = components.values().map(|component| component.status).max().unwrap_or(Health::Ready);
        Readiness { status, components }
    }

    fn cluster(&self, view: &View) -> ComponentHealth {
        let now = self.world.clock.boot();
        let leave_state = *self.replica.leave_states().borrow();
        if leave_state == LeaveState::Removed {
            return unready("removed", "removed from the cluster; the node is exiting");
        }
        if leave_state == LeaveState::Draining {
            return planned("leaving", "leaving the cluster: finishing requests and returning leases");
        }

        if let Some(pending) = self.replica.pending_switch(now) {
            return unready(Readiness::OLD_PROTOCOL, pending.to_string());
        }

        let foreign_nodes = self.replica.foreign_nodes(now);
        if !foreign_nodes.is_empty() {
            // Not unready: both clusters see each other, and a load balancer would remove both.
            let names: Vec<&str> = foreign_nodes.iter().map(|node| node.name.as_str()).collect();
            return degraded(
                "split-brain",
                format!("split brain: another cluster runs on {}", names.join(", ")),
            );
        }

        let joining = self.replica.join_status().map_or_default(|state| format!(" (join request: {state})"));
        if view.raft_id.is_none() {
            let detail = if self.replica.is_non_voter() {
                format!("waiting for the voters to admit this non-voter{joining}")
            } else if self.replica.was_reverted() {
                format!("{}{joining}", BootstrapError::Reverted)
            } else {
                format!(
                    "not a member of a cluster; create one with `quorumgate cluster init`, or list its \
                     nodes as peers{joining}"
                )
            };
            return unready("not-a-member", detail);
        }

        if self.is_isolated.load(Ordering::Relaxed) {
            unready(
                "isolated",
                "no quorum, but a majority of the voters is ready; check this node's network and disk",
            )
        } else if view.leader.is_none() {
            degraded(
                "no-leader",
                format!("no leader; check that a majority of the nodes is running{joining}"),
            )
        } else if !self.replica.quorum(now).is_held() {
            degraded("no-quorum", "no quorum; check that the leader can reach a majority of the nodes")
        } else if self.has_new_address(view) {
            degraded(
                "address-unconfirmed",
                format!("the cluster has not stored this node's new address{joining}"),
            )
        } else {
            ready()
        }
    }

    /// Whether the node file has another peer address than the membership.
    pub(super) fn has_new_address(&self, view: &View) -> bool {
        view.members.iter().any(|it| Some(it.raft_id) == view.raft_id && it.address != *self.advertise)
    }

    fn view_lease(&self, view: &View) -> ComponentHealth {
        match self.freshness.age() {
            Age::Fresh => {
                let Some(write) = self.replica.disk_lag(self.world.clock.mono()) else { return ready() };

                let ms = write.as_millis();
                degraded(
                    "disk-slow",
                    format!(
                        "this node lags because a write to its disk takes {ms} ms; routes with quotas may \
                         return 503"
                    ),
                )
            }
            Age::Stale(ago) => degraded(
                "view-lease-expired",
                format!(
                    "the view lease expired {} s ago; routes that require a token return 503 unless \
                     `quorum_loss` or `serve_stale_for` covers them",
                    ago.as_secs()
                ),
            ),
            Age::Expected(left) => unready(
                "view-unconfirmed",
                format!(
                    "not confirmed by a leader since startup; client listeners open on confirmation, or in \
                     {} s",
                    left.as_secs()
                ),
            ),
            Age::Unconfirmed => degraded(
                "view-unconfirmed",
                format!(
                    "not confirmed by a leader since startup; serving revision {} from disk, and routes \
                     that require a token return 503",
                    view.revision.0
                ),
            ),
        }
    }

    /// Not unready, because the disks of all nodes can fail together.
    fn disk(&self) -> Option<ComponentHealth> {
        let fault = self.replica.disk_fault()?;
        Some(degraded("disk-failed", format!("{fault}; Raft is suspended until the disk works")))
    }

    fn quotas(&self) -> ComponentHealth {
        match self.quota_manager.silent() {
            // From this point, requests without a lease are rejected, although the quorum may still count as
            // held.
            Some(silent) if silent >= ELECTED_WITHIN => degraded(
                "leader-unresponsive",
                format!(
                    "no leader has responded for {} s; when its leases run out, a quota rejects requests, \
                     or uses its local share if it has one",
                    silent.as_secs()
                ),
            ),
            _ => ready(),
        }
    }

    fn configuration(&self, view: &View) -> ComponentHealth {
        if self.replica.pending_switch(self.world.clock.boot()).is_some() {
            return unready(Readiness::OLD_PROTOCOL, "the configuration is loaded after the protocol switch");
        }
        if view.revision == Revision(0) {
            return unready(
                Readiness::NO_CONFIGURATION,
                "no gateway configuration yet; run `quorumgate apply FILE`",
            );
        }
        match (self.routes.problem(), self.routes.load().is_some()) {
            (Some(problem), false) => unready("configuration-unusable", problem.to_string()),
            (Some(problem), true) => degraded(
                "configuration-incomplete",
                format!("this node cannot use these parts, and requests that need them get 503:\n{problem}"),
            ),
            (None, false) => unready("configuration-compiling", "compiling the configuration"),
            (None, true) => ready(),
        }
    }

    /// `None` if no issuer publishes its keys.
    fn identity_providers(&self) -> Option<ComponentHealth> {
        let now = self.world.clock.boot();
        let issuers = self.providers.refresh_statuses().filter(|issuers| !issuers.is_empty())?;
        let mut status = Health::Ready;
        let mut lines = Vec::new();
        for (name, issuer) in issuers.iter() {
            let fetched = match issuer.last_success {
                Some(at) => format!("{} s ago", Duration::from_nanos(now.since(at)).as_secs()),
                None => "before startup".to_owned(),
            };
            let mut line = format!("{name}: keys last fetched {fetched}");
            if let Some(error) = &issuer.last_error {
                status = Health::Degraded;
                line += &format!("; refresh failed, so they are unchanged: {error}");
            }
            lines.push(line);
        }
        let kind = (status != Health::Ready).then(|| "jwks-refresh-failed".to_owned());
        Some(ComponentHealth { status, kind, detail: Some(lines.join("\n")), planned: false })
    }

    fn certificate(&self) -> ComponentHealth {
        let problem = self.replica.certificate().problem(self.world.clock.wall());
        problem.map_or_else(ready, |problem| degraded("certificate", problem))
    }

    fn listeners(&self) -> ComponentHealth {
        match *self.data_plane.lock() {
            DataPlane::Closed => unready(
                Readiness::LISTENERS_CLOSED,
                "client listeners open when no other component is unready",
            ),
            DataPlane::Open => self
                .routes
                .listener_problem()
                .map_or_else(ready, |problem| degraded("listener-not-open", problem)),
            DataPlane::Draining => planned("draining", "draining"),
            DataPlane::Broken => unready("worker-exited", "a worker thread has exited; see the log"),
        }
    }
}

/// Never unready, because a load balancer would move the load to the other nodes and overload them too.
fn workers(loads: &[WorkerLoad]) -> ComponentHealth {
    let overloaded = loads.iter().filter(|load| load.is_overloaded).count();
    if overloaded == 0 {
        return ready();
    }
    let workers = loads.len();
    degraded(
        OVERLOADED,
        format!(
            "{overloaded} of {workers} overloaded, so new connections wait or time out; add CPU or nodes"
        ),
    )
}

fn ready() -> ComponentHealth {
    ComponentHealth::default()
}

/// `kind` is released: dashboards group and route by it.
fn degraded(kind: &str, detail: impl Into<String>) -> ComponentHealth {
    ComponentHealth {
        status: Health::Degraded,
        kind: Some(kind.to_owned()),
        detail: Some(detail.into()),
        planned: false,
    }
}

fn unready(kind: &str, detail: impl Into<String>) -> ComponentHealth {
    ComponentHealth { status: Health::Unready, ..degraded(kind, detail) }
}

/// Unready because an operator has stopped or removed the node.
fn planned(kind: &str, detail: &str) -> ComponentHealth {
    ComponentHealth { planned: true, ..unready(kind, detail) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_overloaded_worker_degrades_the_node() {
        let lagging = WorkerLoad { lag: Duration::from_secs(1), is_overloaded: false };
        let overloaded = WorkerLoad { is_overloaded: true, ..lagging };

        assert_eq!(workers(&[lagging, lagging]).status, Health::Ready);
        assert_eq!(workers(&[lagging, overloaded]).status, Health::Degraded);
    }
}
