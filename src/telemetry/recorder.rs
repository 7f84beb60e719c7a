//! Per-thread request and connection counters.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use api::cluster::RequestTotals;
use config::action::Action;
use config::ids::{QuotaName, RouteName, TenantId, UpstreamName, VersionName};
use config::slo::Objectives;
use hdrhistogram::Histogram;
use http::Method;
use message::rejection::{ProblemType, Rejection};
use parking_lot::Mutex;
use state::ids::Revision;
use world::UnixMs;
use world::histogram::FixedHistogram;

use super::cache::CacheResult;
use super::canary::{CanaryCounts, CohortCounts};
use super::exchange::{Exchange, ExchangeObserver};
use super::model_calls::{ModelCall, ModelCalls};
use super::slo::SloCounters;
use super::tcp::TcpTally;
use super::tenant_counts::TenantCounts;
use super::worker_load::{LoadChange, LoadTracker, WorkerLoad};

/// The reason in metrics for a route's maintenance page.
pub(crate) const MAINTENANCE: &str = "maintenance";

/// The properties of a response that metrics record.
#[derive(Clone, Copy, Debug)]
pub struct ResponseSample<'a> {
    /// `None` if no route matched.
    pub route: Option<&'a RouteName>,
    /// The route's SLOs. `None` if it has none, or this request does not count toward them.
    pub objectives: Option<&'a Objectives>,
    pub method: &'a Method,
    pub status: u16,
    /// The selected upstream. `None` unless the route has several and the request reached upstream selection.
    pub branch: Option<&'a UpstreamName>,
    /// `Rejection::slug`, or `maintenance`. `None` for any other response of the upstream or the route.
    pub rejection: Option<&'static str>,
    /// Time from the complete request head to the response head.
    pub total: Duration,
    /// The part of `total` spent waiting for the upstream. `None` if the request was not forwarded.
    pub upstream: Option<Duration>,
}

impl ExchangeObserver for Recorder {
    fn tcp_opened(&self, exchange: &Exchange) {
        self.count_in_trial(exchange);
        if let Some(route) = exchange.route() {
            self.tally.lock().tcp.record_open(route);
        }
    }

    fn ended(&self, exchange: &Exchange) {
        if exchange.tcp.is_some() {
            return self.tcp_closed(exchange);
        }
        if let Some(call) = ModelCall::of(exchange) {
            self.tally.lock().model_calls.record(exchange, &call);
        }
        self.count_in_trial(exchange);

        let mut tally = self.tally.lock();
        if let Some(settlement) = &exchange.settlement {
            settlement.cost_errors(|quota, reason| {
                *tally.cost_errors.entry((quota.clone(), reason)).or_default() += 1;
            });
        }
        if let Some(result) = exchange.cache
            && let Some(route) = exchange.route()
        {
            *tally.cache_results.entry((route.clone(), result.as_str())).or_default() += 1;
        }
        if exchange.has_response() {
            let rejection = exchange.rejection.as_ref().map(Rejection::slug);
            let class = (exchange.route().cloned(), exchange.status / 100, rejection);
            *tally.classes.entry(class).or_default() += 1;
        }

        let is_maintenance = is_maintenance(exchange);
        let objectives = match &exchange.rule {
            Some(rule) if !exchange.is_rejected() && !is_maintenance => rule.route.slo.as_ref(),
            _ => None,
        };
        tally.record(&ResponseSample {
            route: exchange.route(),
            objectives,
            method: &exchange.method,
            status: exchange.status,
            branch: exchange.branch(),
            rejection: if is_maintenance { Some(MAINTENANCE) } else { exchange.reason() },
            total: exchange.head_after,
            upstream: exchange.attempts.waited,
        });
    }
}

/// Whether the response is a 503 with a body that its route specifies in `respond`. An empty one is a failure,
/// because the imports close the routes that they cannot convert that way.
fn is_maintenance(exchange: &Exchange) -> bool {
    let is_page = |action: &Action| matches!(action, Action::Respond(respond) if !respond.body.is_empty());
    exchange.status == 503
        && exchange.rejection.is_none()
        && exchange.rule.as_ref().is_some_and(|rule| is_page(&rule.route.action))
}

/// The counters of one data-plane thread. Only that thread writes them; any thread may read them.
#[derive(Debug)]
pub struct Recorder {
    received: AtomicU64,
    admitted: AtomicU64,
    connections_opened: AtomicU64,
    connections_closed: AtomicU64,
    connections_refused: AtomicU64,
    tunnels_opened: AtomicU64,
    tunnels_closed: AtomicU64,
    tunnel_up_bytes: AtomicU64,
    tunnel_down_bytes: AtomicU64,
    tally: Mutex<Tally>,
    /// Response counts of the canary and baseline cohorts.
    trial: Mutex<CanaryCounts>,
    load: Mutex<LoadTracker>,
}

/// Responses of one route, by selected upstream and status class.
pub(crate) type Branches = BTreeMap<UpstreamName, [u64; 6]>;

/// The label set of a request duration series.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ResponseLabels {
    /// `None` if no route matched, or the series limit was reached.
    pub route: Option<RouteName>,
    pub method: &'static str,
    pub status: u16,
    pub rejection: Option<&'static str>,
}

impl ResponseLabels {
    /// The maximum number of label sets. Further ones keep only their status class and reason.
    const LEN_MAX: usize = 1_000;

    fn coarse(self) -> Self {
        Self { route: None, method: OTHER_METHOD, status: self.status / 100 * 100, ..self }
    }
}

const OTHER_METHOD: &str = "_OTHER";

/// The method label, as in OpenTelemetry: all non-standard methods share one value.
fn method_label(method: &Method) -> &'static str {
    const KNOWN: [&str; 10] =
        ["GET", "POST", "HEAD", "PUT", "DELETE", "OPTIONS", "PATCH", "CONNECT", "TRACE", "QUERY"];
    KNOWN.into_iter().find(|known| *known == method.as_str()).unwrap_or(OTHER_METHOD)
}

/// The bucket bounds for the time to the response head: those that OpenTelemetry recommends, plus two shorter
/// ones.
pub const DURATION_BOUNDS_US: [u64; 16] = [
    1_000, 2_500, 5_000, 10_000, 25_000, 50_000, 75_000, 100_000, 250_000, 500_000, 750_000, 1_000_000,
    2_500_000, 5_000_000, 7_500_000, 10_000_000,
];

type DurationBuckets = FixedHistogram<{ DURATION_BOUNDS_US.len() }>;

/// The counts of one recorder, or the sum of several.
#[derive(Debug, Default)]
pub struct Tally {
    pub received: u64,
    pub admitted: u64,
    pub connections_opened: u64,
    pub connections_closed: u64,
    pub connections_refused: u64,
    pub tunnels_opened: u64,
    pub tunnels_closed: u64,
    /// Bytes from clients, in closed tunnels.
    pub tunnel_up_bytes: u64,
    /// Bytes from upstreams, in closed tunnels.
    pub tunnel_down_bytes: u64,
    /// By reason. The set of reasons is fixed.
    pub connections_failed: BTreeMap<&'static str, u64>,
    /// Bounded by `ResponseLabels::LEN_MAX` per thread.
    pub responses: BTreeMap<ResponseLabels, DurationBuckets>,
    /// The counts that `responses` had for forgotten routes, with coarse labels. Only the totals include
    /// them.
    pub forgotten: BTreeMap<ResponseLabels, u64>,
    /// Responses by route, status class and `Rejection::slug`. This map and the following ones are bounded by
    /// the routes of recent revisions.
    pub classes: BTreeMap<(Option<RouteName>, u16, Option<&'static str>), u64>,
    /// Late costs that were missing or invalid.
    pub cost_errors: BTreeMap<(QuotaName, &'static str), u64>,
    /// For routes with several upstreams.
    pub branches: BTreeMap<RouteName, Branches>,
    /// For routes with SLOs.
    pub objectives: SloCounters,
    /// Credentials that `ignore_invalid` has removed.
    pub ignored_credentials: BTreeMap<RouteName, u64>,
    /// Mirrored requests by outcome.
    pub mirrors: BTreeMap<RouteName, BTreeMap<&'static str, u64>>,
    /// Requests on routes with `cache`, by [`CacheResult`].
    pub cache_results: BTreeMap<(RouteName, &'static str), u64>,
    pub model_calls: ModelCalls,
    pub tcp: TcpTally,
    /// The top callers of each API version.
    pub callers: BTreeMap<(RouteName, VersionName), TenantCounts>,
    pub upstream: Latency,
    pub added: Latency,
    /// Time from a request's arrival to its response head.
    pub total: Latency,
}

/// An HDR histogram of durations in µs, with two significant digits and a maximum of one hour.
#[derive(Debug)]
pub struct Latency {
    pub histogram: Histogram<u64>,
    pub sum_us: u64,
}

const LATENCY_US_MAX: u64 = 3_600_000_000;

impl Default for Latency {
    fn default() -> Self {
        let histogram = Histogram::new_with_bounds(1, LATENCY_US_MAX, 2);
        Self {
            histogram: histogram.expect("1 < max and two digits are within the crate's bounds"),
            sum_us: 0,
        }
    }
}

impl Latency {
    fn record(&mut self, duration: Duration) {
        let us = u64::try_from(duration.as_micros()).unwrap_or(u64::MAX).min(LATENCY_US_MAX);
        self.histogram.saturating_record(us.max(1));
        self.sum_us = self.sum_us.saturating_add(us);
    }

    fn add(&mut self, other: &Self) {
        self.histogram.add(&other.histogram).expect("all histograms have the same bounds");
        self.sum_us = self.sum_us.saturating_add(other.sum_us);
    }
}

impl Recorder {
    pub(crate) fn new() -> Self {
        Self {
            received: AtomicU64::new(0),
            admitted: AtomicU64::new(0),
            connections_opened: AtomicU64::new(0),
            connections_closed: AtomicU64::new(0),
            connections_refused: AtomicU64::new(0),
            tunnels_opened: AtomicU64::new(0),
            tunnels_closed: AtomicU64::new(0),
            tunnel_up_bytes: AtomicU64::new(0),
            tunnel_down_bytes: AtomicU64::new(0),
            tally: Mutex::default(),
            trial: Mutex::default(),
            load: Mutex::default(),
        }
    }

    /// Counts a request whose head is complete.
    pub fn received(&self) {
        self.received.fetch_add(1, Ordering::Relaxed);
    }

    pub fn received_total(&self) -> u64 {
        self.received.load(Ordering::Relaxed)
    }

    /// Records a turn of the thread's event loop. `busy_for` is the time since the thread last had no
    /// backlog.
    pub fn record_turn(
        &self,
        lag: Duration,
        busy_for: Duration,
        now: tokio::time::Instant,
    ) -> Option<LoadChange> {
        self.load.lock().record_turn(lag, busy_for, now)
    }

    pub(crate) fn load(&self) -> WorkerLoad {
        self.load.lock().load
    }

    /// Counts a request that was charged to its quotas, regardless of its eventual outcome.
    pub fn admitted(&self) {
        self.admitted.fetch_add(1, Ordering::Relaxed);
    }

    pub(crate) fn admitted_total(&self) -> u64 {
        self.admitted.load(Ordering::Relaxed)
    }

    pub fn connection_opened(&self) {
        self.connections_opened.fetch_add(1, Ordering::Relaxed);
    }

    pub fn connection_closed(&self) {
        self.connections_closed.fetch_add(1, Ordering::Relaxed);
    }

    pub(super) fn recent_unpriced_tools(&self) -> Vec<api::monitoring::UnpricedTool> {
        self.tally.lock().model_calls.recent_unpriced_tools(tokio::time::Instant::now())
    }

    /// The number of open client connections.
    pub(super) fn connections(&self) -> u64 {
        // Read in the same order as in `add_to`.
        let closed = self.connections_closed.load(Ordering::Relaxed);
        self.connections_opened.load(Ordering::Relaxed).saturating_sub(closed)
    }

    /// Counts a connection that was closed immediately because of the connection limit.
    pub fn connection_refused(&self) {
        self.connections_refused.fetch_add(1, Ordering::Relaxed);
    }

    /// Counts a protocol upgrade between a client and an upstream.
    pub fn tunnel_opened(&self) {
        self.tunnels_opened.fetch_add(1, Ordering::Relaxed);
    }

    /// Counts a closed tunnel, with the bytes sent by the client (`up_bytes`) and by the upstream
    /// (`down_bytes`).
    pub fn tunnel_closed(&self, up_bytes: u64, down_bytes: u64) {
        self.tunnel_up_bytes.fetch_add(up_bytes, Ordering::Relaxed);
        self.tunnel_down_bytes.fetch_add(down_bytes, Ordering::Relaxed);
        self.tunnels_closed.fetch_add(1, Ordering::Relaxed);
    }

    fn tcp_closed(&self, exchange: &Exchange) {
        if !exchange.is_tcp_opened() {
            self.count_in_trial(exchange);
        }
        match exchange.route() {
            Some(route) => self.tally.lock().tcp.record_close(route, exchange),
            None => self.connection_failed("no-tcp-route"),
        }
    }

    #[inline]
    fn count_in_trial(&self, exchange: &Exchange) {
        // A hit says nothing about the upstream that a canary has selected.
        if let Some(cohort) = &exchange.cohort
            && exchange.cache != Some(CacheResult::Hit)
        {
            self.trial.lock().count(cohort, exchange.status);
        }
    }

    /// Counts a connection that was closed before its first request.
    pub fn connection_failed(&self, reason: &'static str) {
        *self.tally.lock().connections_failed.entry(reason).or_default() += 1;
    }

    /// Counts a response that has no [`Exchange`].
    pub fn responded(&self, sample: &ResponseSample<'_>) {
        self.tally.lock().record(sample);
    }

    /// Counts an admitted request to an API version.
    pub fn version_called(
        &self,
        route: &RouteName,
        version: &VersionName,
        tenant: Option<&TenantId>,
        now: UnixMs,
    ) {
        let key = (route.clone(), version.clone());
        self.tally.lock().callers.entry(key).or_default().record(tenant, now);
    }

    /// Counts invalid credentials that were removed from a request.
    pub fn credentials_ignored(&self, route: &RouteName, count: u64) {
        *self.tally.lock().ignored_credentials.entry(route.clone()).or_default() += count;
    }

    /// Counts a mirrored request that has finished or was skipped. `outcome` is the status class of its
    /// response, or the reason why there is none.
    pub fn mirrored(&self, route: &RouteName, outcome: &'static str) {
        *self.tally.lock().mirror(route).entry(outcome).or_default() += 1;
    }

    /// The canary and baseline counts of the canary that started with revision `since`.
    pub(super) fn canary_cohorts(&self, since: Revision) -> [CohortCounts; 2] {
        self.trial.lock().cohorts(since)
    }

    /// Adds this thread's SLO counts to `sum`.
    pub(super) fn add_objectives_to(&self, sum: &mut SloCounters) {
        sum.add(&self.tally.lock().objectives);
    }

    /// Drops the series of `routes`. Returns the routes that still have some, with duplicates.
    pub(super) fn forget(&self, routes: &BTreeSet<RouteName>) -> Vec<RouteName> {
        let tally = &mut *self.tally.lock();
        let mut kept = Vec::new();
        let mut keeps = |route: &RouteName| {
            let is_kept = !routes.contains(route);
            kept.extend(is_kept.then(|| route.clone()));
            is_kept
        };
        tally.responses.retain(|labels, timed| {
            let is_kept = labels.route.as_ref().is_none_or(&mut keeps);
            if !is_kept {
                *tally.forgotten.entry(labels.clone().coarse()).or_default() += timed.count;
            }
            is_kept
        });
        tally.classes.retain(|(route, ..), _| route.as_ref().is_none_or(&mut keeps));
        tally.branches.retain(|route, _| keeps(route));
        tally.objectives.0.retain(|route, _| keeps(route));
        tally.ignored_credentials.retain(|route, _| keeps(route));
        tally.mirrors.retain(|route, _| keeps(route));
        tally.cache_results.retain(|(route, _), _| keeps(route));
        tally.tcp.0.retain(|route, counts| keeps(route) || counts.open > 0);
        tally.callers.retain(|(route, _), _| keeps(route));
        kept
    }

    pub(crate) fn add_to(&self, sum: &mut Tally) {
        sum.received += self.received.load(Ordering::Relaxed);
        sum.admitted += self.admitted.load(Ordering::Relaxed);
        // Read closed before opened, so that a concurrent connection cannot make the difference negative.
        sum.connections_closed += self.connections_closed.load(Ordering::Relaxed);
        sum.connections_opened += self.connections_opened.load(Ordering::Relaxed);
        sum.connections_refused += self.connections_refused.load(Ordering::Relaxed);
        sum.tunnels_closed += self.tunnels_closed.load(Ordering::Relaxed);
        sum.tunnels_opened += self.tunnels_opened.load(Ordering::Relaxed);
        sum.tunnel_up_bytes += self.tunnel_up_bytes.load(Ordering::Relaxed);
        sum.tunnel_down_bytes += self.tunnel_down_bytes.load(Ordering::Relaxed);

        let tally = self.tally.lock();
        for (reason, count) in &tally.connections_failed {
            *sum.connections_failed.entry(reason).or_default() += count;
        }
        for (outcome, durations) in &tally.responses {
            sum.responses.entry(outcome.clone()).or_default().add(durations);
        }
        for (outcome, count) in &tally.forgotten {
            *sum.forgotten.entry(outcome.clone()).or_default() += count;
        }
        for (class, count) in &tally.classes {
            *sum.classes.entry(class.clone()).or_default() += count;
        }
        for (result, count) in &tally.cache_results {
            *sum.cache_results.entry(result.clone()).or_default() += count;
        }
        for (route, count) in &tally.ignored_credentials {
            *sum.ignored_credentials.entry(route.clone()).or_default() += count;
        }
        for (error, count) in &tally.cost_errors {
            *sum.cost_errors.entry(error.clone()).or_default() += count;
        }

        for (route, branches) in &tally.branches {
            for (branch, counts) in branches {
                let sums = sum.branch(route, branch);
                sums.iter_mut().zip(counts).for_each(|(sum, count)| *sum += count);
            }
        }
        for (version, callers) in &tally.callers {
            sum.callers.entry(version.clone()).or_default().merge(callers);
        }
        for (route, outcomes) in &tally.mirrors {
            let sums = sum.mirror(route);
            for (outcome, count) in outcomes {
                *sums.entry(outcome).or_default() += count;
            }
        }

        sum.objectives.add(&tally.objectives);
        sum.model_calls.add(&tally.model_calls);
        sum.tcp.add(&tally.tcp);
        sum.upstream.add(&tally.upstream);
        sum.added.add(&tally.added);
        sum.total.add(&tally.total);
    }
}

impl Tally {
    /// Records a response and its latency.
    fn record(&mut self, sample: &ResponseSample<'_>) {
        let ResponseSample { method, status, rejection, .. } = *sample;
        // Names are cheap to clone.
        let outcome =
            ResponseLabels { route: sample.route.cloned(), method: method_label(method), status, rejection };
        let total_us = u64::try_from(sample.total.as_micros()).unwrap_or(u64::MAX);
        self.responses(outcome).record(&DURATION_BOUNDS_US, total_us);
        if let Some((route, branch)) = sample.route.zip(sample.branch) {
            self.branch(route, branch)[usize::from((status / 100).min(5))] += 1;
        }
        if let Some((route, objectives)) = sample.route.zip(sample.objectives) {
            self.objectives.record(route, objectives, sample.status, sample.total);
        }
        if let Some(upstream) = sample.upstream {
            self.upstream.record(upstream);
        }
        self.total.record(sample.total);
        self.added.record(sample.total.saturating_sub(sample.upstream.unwrap_or_default()));
    }

    fn responses(&mut self, outcome: ResponseLabels) -> &mut DurationBuckets {
        let has_room =
            self.responses.len() < ResponseLabels::LEN_MAX || self.responses.contains_key(&outcome);
        self.responses.entry(if has_room { outcome } else { outcome.coarse() }).or_default()
    }

    /// The counts of one of `route`'s upstreams. Names are cloned only on first use.
    fn branch(&mut self, route: &RouteName, branch: &UpstreamName) -> &mut [u64; 6] {
        if !self.branches.contains_key(route) {
            self.branches.insert(route.clone(), Branches::new());
        }
        let branches = self.branches.get_mut(route).expect("the entry exists");
        if !branches.contains_key(branch) {
            branches.insert(branch.clone(), [0; 6]);
        }
        branches.get_mut(branch).expect("the entry exists")
    }

    /// The mirror counts of `route`. Its name is cloned only on first use.
    fn mirror(&mut self, route: &RouteName) -> &mut BTreeMap<&'static str, u64> {
        if !self.mirrors.contains_key(route) {
            self.mirrors.insert(route.clone(), BTreeMap::new());
        }
        self.mirrors.get_mut(route).expect("the entry exists")
    }

    fn count(&self, is_counted: &dyn Fn(&ResponseLabels) -> bool) -> u64 {
        let current = self.responses.iter().map(|(outcome, durations)| (outcome, &durations.count));
        let all = current.chain(&self.forgotten);
        all.filter(|(outcome, _)| is_counted(outcome)).map(|(_, count)| count).sum()
    }

    /// The 5xx responses that the configuration specifies, in a rule of `require` or as a maintenance page.
    pub(crate) fn planned_5xx(&self) -> u64 {
        let planned = [Some(ProblemType::RuleNotMet.slug()), Some(MAINTENANCE)];
        self.count(&|outcome| outcome.status / 100 == 5 && planned.contains(&outcome.rejection))
    }

    pub fn summary(&self) -> RequestTotals {
        let class = |class: u16| self.count(&|outcome| outcome.status / 100 == class);
        let rejection = |slug: &str| self.count(&|outcome| outcome.rejection == Some(slug));

        RequestTotals {
            received: self.received,
            answered_2xx: class(2),
            answered_3xx: class(3),
            answered_4xx: class(4),
            answered_5xx: class(5),
            admitted: self.admitted,
            refused_over_quota: ["over-quota", "quota-exhausted", "quota-reserved", "concurrency-exceeded"]
                .into_iter()
                .map(rejection)
                .sum(),
            undecided: rejection("quota-undecided"),
            upstream_failed: self
                .count(&|outcome| outcome.rejection.is_some_and(|slug| slug.starts_with("upstream-"))),
            connections: self.connections_opened.saturating_sub(self.connections_closed),
        }
    }
}
