//! Observes completed exchanges: counters, top tenants, request records, access logs and traces.
//!
//! Each data-plane thread has its own recorder, and readers merge them. The thread locks its recorder for
//! each response and readers do so rarely, so the lock is almost never contended. `control::metrics` exports
//! the counters to Prometheus.

pub mod access_log;
pub mod cache;
pub mod canary;
pub mod debug_log;
pub mod exchange;
pub mod failure_list;
pub mod histogram;
pub mod history;
pub mod model_calls;
pub mod operations;
mod pairs;
mod recent;
pub mod recorder;
pub mod records;
mod removed_routes;
pub mod settings;
pub mod slo;
pub mod tcp;
pub mod tenant_counts;
pub mod tenant_history;
pub mod top_tenants;
pub mod traces;
pub mod upstreams;
pub mod worker_load;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use access_log::AccessLog;
use api::cluster::RequestTotals;
use api::monitoring::{RequestRecord, RequestsQuery};
use auth::Authenticator;
use canary::CohortCounts;
use config::ids::{ContractName, RouteName, TenantId, VersionName};
use debug_log::DebugLog;
use exchange::{ExchangeObserver, Observers};
use history::TrafficHistory;
use message::request_id::RequestId;
use operations::{Calls, OperationCounts};
use parking_lot::Mutex;
pub use recent::RecentActivity;
use recorder::Tally;
pub use recorder::{Recorder, ResponseSample};
use router::charging::tenant_cache::TenantCache;
use settings::NodeSettings;
use slo::{SloCounters, SloSnapshots, SloWindows};
use state::ids::Revision;
use tenant_counts::TenantCounts;
use tenant_history::{TenantHistory, TenantMinutes};
use top_tenants::Window;
use traces::Tracer;
use worker_load::WorkerLoad;
use world::capacity::Usage;
use world::{UnixMs, World};

/// All recorders of this process. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub struct Telemetry {
    recorders: Arc<Mutex<Vec<Arc<Recorder>>>>,
    recents: Arc<Mutex<Vec<Arc<RecentActivity>>>>,
    history: Arc<TrafficHistory>,
    tenant_history: Arc<Mutex<TenantHistory>>,
    minutes: Arc<Mutex<SloSnapshots>>,
}

/// Assembles the observers of one data-plane thread's exchanges.
pub fn observers(
    world: &World,
    recorder: &Arc<Recorder>,
    recent: Option<Arc<RecentActivity>>,
    tokens: &Authenticator,
    tenants: Arc<TenantCache>,
    traces: Option<Arc<Tracer>>,
) -> Arc<Observers> {
    let mut listeners: Vec<Arc<dyn ExchangeObserver>> =
        vec![recorder.clone(), Arc::new(DebugLog::new(world.clone())), Arc::new(AccessLog(world.clone()))];
    if let Some(recent) = recent {
        listeners.push(recent);
    }
    if let Some(traces) = &traces {
        listeners.push(traces.clone());
    }

    let keys = tokens.clone();
    let tokens = tokens.clone();
    let clock = world.clock.clone();
    Arc::new(Observers {
        drain_deadline: Default::default(),
        listeners,
        traces,
        keyring_changed_at: tokens.keyring_changed_at(),
        is_key_secret: Box::new(move |text| keys.is_key_secret(text)),
        is_credential_valid: Box::new(move |identity| {
            tokens.is_still_valid(identity, clock.wall())
                && identity.tenant.as_ref().is_none_or(|tenant| tenants.suspension(tenant).is_none())
        }),
    })
}

impl Telemetry {
    pub fn new() -> Self {
        Self::default()
    }

    /// Registers a recorder for one data-plane thread, which keeps it across restarts of its actors.
    pub fn recorder(&self) -> Arc<Recorder> {
        let recorder = Arc::new(Recorder::new());
        self.recorders.lock().push(recorder.clone());
        recorder
    }

    /// Registers a store of recent activity for one data-plane thread, with at limit `records_max` request
    /// records.
    pub fn recent(
        &self,
        world: &World,
        records_max: usize,
        node: NodeSettings,
        tenants: Arc<TenantCache>,
    ) -> Arc<RecentActivity> {
        let recent = Arc::new(RecentActivity::new(world.clone(), records_max, node, tenants));
        self.recents.lock().push(recent.clone());
        recent
    }

    /// Top tenants and route latencies of the last 5 to 10 minutes.
    pub fn recent_window(&self, now: UnixMs) -> Window {
        let mut sum = Window::default();
        for recent in self.recents.lock().clone() {
            let (present, before) = recent.held.lock().0.read(now);
            sum.merge(&present);
            sum.merge(&before);
        }
        // Bound the size, since the result is sent to other nodes.
        sum.busiest.truncate();
        sum.refused.truncate();
        sum.shadow.values_mut().for_each(TenantCounts::truncate);
        sum
    }

    /// The record of a request. `None` if another node handled it, or it was not sampled or has been evicted.
    pub fn find_request(&self, id: RequestId) -> Option<RequestRecord> {
        self.recents.lock().iter().find_map(|recent| recent.held.lock().1.find(id))
    }

    /// Up to `limit` recent failed or rejected requests that match `filter`, newest first.
    pub fn failed_requests(&self, filter: &RequestsQuery, limit: usize) -> Vec<RequestRecord> {
        let recents = self.recents.lock().clone();
        let all: Vec<RequestRecord> = recents
            .iter()
            .flat_map(|recent| recent.held.lock().1.failed_or_rejected(filter, limit))
            .collect();
        failure_list::merge(all, limit)
    }

    /// The number of stored records, and of requests that sampling skipped.
    pub fn record_counts(&self) -> (usize, u64) {
        let recents = self.recents.lock();
        let counts = recents.iter().map(|recent| recent.held.lock().1.count());
        counts.fold((0, 0), |(held, out), (more, more_out)| (held + more, out + more_out))
    }

    /// The usage and capacity of request records, over all threads.
    pub fn record_usage(&self) -> Usage {
        let mut sum = Usage::default();
        self.recents.lock().iter().for_each(|recent| sum.add(&recent.held.lock().1.usage()));
        sum
    }

    /// This node's traffic over the last hours.
    pub fn history(&self) -> &TrafficHistory {
        &self.history
    }

    /// A tenant's responses on this node in the last hour.
    pub fn tenant_history(&self, tenant: &TenantId, now: UnixMs) -> TenantMinutes {
        self.tenant_history.lock().of(tenant, now)
    }

    /// Moves the workers' counts into the tenants' history every second. Never returns.
    pub async fn sample_tenants_periodically(&self, world: &World) {
        loop {
            world.clock.tick(Duration::from_secs(1)).await;
            let recents = self.recents.lock().clone();
            for recent in recents {
                let sample = recent.held.lock().0.take_unsampled();
                self.tenant_history.lock().add(sample, world.clock.wall());
            }
        }
    }

    /// Takes a snapshot of the SLO counters every minute. Never returns.
    pub async fn snapshot_slos_periodically(&self, world: &World) {
        loop {
            world.clock.sleep(Duration::from_mins(1)).await;
            let counted = self.slo_counters();
            self.minutes.lock().snapshot(&counted);
        }
    }

    /// The SLO counts of each route over the burn-rate windows.
    pub fn slo_windows(&self) -> SloWindows {
        let minutes = self.minutes.lock();
        minutes.read(&self.slo_counters())
    }

    fn slo_counters(&self) -> SloCounters {
        let mut sum = SloCounters::default();
        self.recorders.lock().iter().for_each(|recorder| recorder.add_objectives_to(&mut sum));
        sum
    }

    /// The providers' tools that were called in the last hour without a price.
    pub fn recent_unpriced_tools(&self) -> Vec<api::monitoring::UnpricedTool> {
        let mut tools: Vec<_> =
            self.recorders.lock().iter().flat_map(|recorder| recorder.recent_unpriced_tools()).collect();
        tools.sort();
        tools.dedup();
        tools
    }

    /// The load of each data-plane thread, in the order in which their recorders were registered.
    pub fn worker_loads(&self) -> Vec<WorkerLoad> {
        self.recorders.lock().iter().map(|recorder| recorder.load()).collect()
    }

    /// Open client connections.
    pub fn connections(&self) -> u64 {
        self.recorders.lock().iter().map(|recorder| recorder.connections()).sum()
    }

    /// The sum over all recorders.
    pub fn summary(&self) -> RequestTotals {
        self.tally().summary()
    }

    /// The canary and baseline counts of the canary that started with revision `since`.
    pub fn canary_cohorts(&self, since: Revision) -> [CohortCounts; 2] {
        let mut sum = [CohortCounts::default(); 2];
        for recorder in self.recorders.lock().iter() {
            let fared = recorder.canary_cohorts(since);
            sum.iter_mut().zip(fared).for_each(|(sum, fared)| *sum += fared);
        }
        sum
    }

    /// The top callers of each API version of each route.
    pub fn callers(&self) -> BTreeMap<(RouteName, VersionName), TenantCounts> {
        self.tally().callers
    }

    /// The counts of OpenAPI operations, with the callers that `is_wanted` selects by contract, `operationId`
    /// and calls.
    pub fn operations(&self, is_wanted: &dyn Fn(&ContractName, &str, &Calls) -> bool) -> OperationCounts {
        let mut sum = OperationCounts::default();
        self.recents.lock().iter().for_each(|recent| sum.add(&recent.operations.lock(), is_wanted));
        sum
    }

    /// [`Tally::admitted`] alone, which is much cheaper.
    pub fn admitted(&self) -> u64 {
        self.recorders.lock().iter().map(|recorder| recorder.admitted_total()).sum()
    }

    pub fn tally(&self) -> Tally {
        let mut sum = Tally::default();
        for recorder in self.recorders.lock().iter() {
            recorder.add_to(&mut sum);
        }
        sum
    }
}
