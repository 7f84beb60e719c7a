//! Decides which endpoints to eject, by comparing the endpoints of an upstream. `outlier` has the state of
//! each.
//!
//! An ejection must be the endpoint's fault. A URL that fails everywhere, or a client that abandons a long
//! poll, would otherwise take healthy endpoints out of service.

use std::num::NonZeroU32;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use config::units::Percentage;
use config::upstream::Upstream;
use world::BootNs;

use super::outlier::{EjectionReason, EndpointHealth, Gate, Outcome, outliers};
use super::{Address, EndpointConstraints, Endpoints, PathHash, VisitorHash, ago};

/// How long the outcome of a path at one endpoint serves for comparison with another.
const COMPARABLE_FOR: Duration = Duration::from_mins(1);
/// How long a successful response shows that an endpoint works.
const WORKING_FOR: Duration = Duration::from_secs(10);
/// A client that gives up sooner than this does not count against the endpoint.
const ABANDONED_AFTER: Duration = Duration::from_millis(500);

impl Endpoints {
    /// Records an outcome that does not depend on a path. `waited_us` is the time until the response head.
    pub fn record(&self, address: &Address, outcome: Outcome, waited_us: Option<NonZeroU32>, now: BootNs) {
        self.record_request(address, None, None, outcome, waited_us, now);
    }

    /// Records the outcome of a request. `waited_us` is the time until the response head.
    pub fn record_request(
        &self,
        address: &Address,
        path: Option<PathHash>,
        visitor: Option<VisitorHash>,
        outcome: Outcome,
        waited_us: Option<NonZeroU32>,
        now: BootNs,
    ) {
        address.state.requests.fetch_add(1, Ordering::Relaxed);
        if outcome != Outcome::Good {
            address.state.failures.fetch_add(1, Ordering::Relaxed);
        } else if let Some(waited_us) = waited_us {
            self.record_latency(address, waited_us.get(), now);
        }

        let mut may_eject = match outcome {
            Outcome::Failed => {
                // `Some` if all consecutive failures had this path, which may then be the cause.
                let sole_path =
                    path.and_then(|path| address.state.health.lock().record_failed_path(path, now));
                self.may_eject(address, sole_path, now)
            }
            Outcome::Good | Outcome::Unreachable => true,
        };

        let Upstream { eject_after, eject_for, .. } = *self.upstream;
        self.update_health(address, |health| {
            if let (Outcome::Good, Some(path)) = (outcome, path) {
                health.paths.record_success(path, now);
            }
            if outcome == Outcome::Failed && self.upstream.ejection_needs_several_visitors() {
                may_eject &= health.record_failed_visitor(visitor, now);
            }
            health.record(outcome, eject_after, eject_for, may_eject, now)
        });
    }

    /// Records a client that gave up after waiting in vain for a response. That is a failure only if the
    /// endpoint hangs, which would go unnoticed if every client gave up before `response_timeout`.
    pub fn record_abandoned(&self, address: &Address, path: PathHash, waited: Duration, now: BootNs) {
        // With affinity, the endpoints serve different sessions, so a quiet one is no cause for suspicion.
        if address.is_overdue(waited)
            && !self.upstream.has_affinity()
            && self.hangs(address, path, waited, waited, now)
        {
            self.record_request(address, Some(path), None, Outcome::Failed, None, now);
        }
    }

    /// Whether a response timeout is due to the endpoint rather than to the request, so that a retry can
    /// help.
    pub fn is_hanging(&self, address: &Address, path: PathHash, waited: Duration, now: BootNs) -> bool {
        self.hangs(address, path, waited, COMPARABLE_FOR, now)
    }

    /// Whether `address` completed no request in the second half of the wait, although another endpoint has
    /// served such a path in the last `served_within`.
    fn hangs(
        &self,
        address: &Address,
        path: PathHash,
        waited: Duration,
        served_within: Duration,
        now: BootNs,
    ) -> bool {
        let is_silent = !address.state.health.lock().paths.has_served_any(ago(waited / 2, now));
        let since = ago(served_within, now);
        let has_served = |it: &Arc<Address>| {
            it.id != address.id && it.state.health.lock().paths.has_served_like(path, since)
        };
        is_silent && self.addresses.load().iter().any(has_served)
    }

    /// Counts a failure for the addresses in `constraints.tried`, which lost against a hedged request.
    pub fn record_hedge_loss(&self, constraints: &EndpointConstraints, now: BootNs) {
        let addresses = self.addresses.load();
        for address in addresses.iter().filter(|address| constraints.tried.contains(&address.id)) {
            self.record(address, Outcome::Failed, None, now);
        }
    }

    /// Outlier detection by failure rate: ejects the addresses that fail much more often than the others.
    pub(super) fn eject_outliers(&self, addresses: &[Arc<Address>], now: BootNs) {
        if self.upstream.eject_after == 0 || addresses.len() < 2 {
            return;
        }

        let failures: Vec<_> = addresses.iter().map(|it| it.state.health.lock().failures(now)).collect();
        for index in outliers(&failures) {
            let address = &addresses[index];
            let (failed, _) = failures[index];
            let sole_path = address.state.health.lock().paths.sole_failing_path(failed);
            if address.takes_full_share(now) && self.may_eject(address, sole_path, now) {
                self.update_health(address, |health| health.eject_as_outlier(self.upstream.eject_for, now));
            }
        }
    }

    /// Whether `address` may be ejected for its failures. `sole_path` is set if they all had that path.
    fn may_eject(&self, address: &Address, sole_path: Option<PathHash>, now: BootNs) -> bool {
        let addresses = self.addresses.load();
        let others = addresses.iter().map(Arc::as_ref).filter(|it| it.id != address.id && !it.is_drained);
        let has_backup = others.clone().any(|it| it.tier() > address.tier() && it.is_in_service(|| now));
        let peers = others.clone().filter(|it| it.tier() == address.tier());
        if !self.can_spare_one(peers, has_backup, now) {
            return false;
        }

        match sole_path {
            Some(path) => is_at_fault(address, path, others, has_backup, now),
            None => true,
        }
    }

    /// Whether one more endpoint of a tier may be ejected. `peers` are the others in that tier. `eject_share`
    /// applies and the last one stays, unless all of them fail and a backup can take over.
    fn can_spare_one<'a>(
        &self,
        peers: impl Iterator<Item = &'a Address> + Clone,
        has_backup: bool,
        now: BootNs,
    ) -> bool {
        let is_ejected = |it: &Address| !it.is_in_service(|| now);
        let is_failing = |it: &Address| it.state.health.lock().failed_in_a_row() >= self.upstream.eject_after;

        // With 3 endpoints and a share of 50%, 2 may be ejected. With 100%, it is still 2.
        let peer_count = peers.clone().count() as u64;
        let share = u64::from(u32::from(self.upstream.eject_share));
        let ejected_max = ((peer_count + 1) * share).div_ceil(u64::from(Percentage::WHOLE)).min(peer_count);
        let ejected = peers.clone().filter(|it| is_ejected(it)).count() as u64;
        if ejected < ejected_max {
            return true;
        }

        has_backup && peers.clone().all(|it| is_ejected(it) || is_failing(it))
    }

    /// Records a successful connection, which restores an unreachable address.
    pub fn record_connection(&self, address: &Address, now: impl FnOnce() -> BootNs) {
        if Gate(address.state.gate.load(Ordering::Relaxed)) != Gate::OPEN {
            self.update_health(address, |health| health.record_connection(now()));
        }
    }

    /// The reconnection probe could not start; schedule another.
    pub fn reschedule_probe(&self, address: &Address, now: BootNs) {
        address.state.health.lock().reschedule_probe(now);
    }

    /// The health check could not start; allow the next one.
    pub fn record_skipped_check(&self, address: &Address) {
        address.state.is_check_running.store(false, Ordering::Relaxed);
    }

    /// Records the result of an active health check.
    pub fn record_check(&self, address: &Address, passed: bool, now: BootNs) {
        let Some(check) = &self.upstream.health_check else { return };
        if !passed && address.awaits_first_check() {
            let upstream = &self.upstream.name;
            let error = address.error_message();
            let error = error.as_deref();
            let endpoint = &*address.text;
            tracing::info!(%upstream, endpoint, error, "endpoint failed its first health check");
        }

        self.update_health(address, |health| {
            health.record_check(passed, check.unhealthy_after, check.healthy_after, now)
        });
        address.state.is_check_running.store(false, Ordering::Relaxed);
    }

    /// Updates an address's health and publishes whether it may get requests.
    fn update_health(&self, address: &Address, change: impl FnOnce(&mut EndpointHealth) -> Gate) {
        let mut health = address.state.health.lock();
        let Gate(gate) = change(&mut health);
        // Published under the lock, so that an older state cannot overwrite a newer one.
        let before = address.state.gate.swap(gate, Ordering::Relaxed);
        let reason = health.why();
        drop(health);

        let was_healthy = Gate(before) == Gate::OPEN;
        let is_healthy = Gate(gate) == Gate::OPEN;
        if was_healthy != is_healthy {
            let message = if is_healthy { "endpoint is healthy" } else { "endpoint ejected" };
            let why = reason.map(EjectionReason::as_str);
            // After failed requests, the last error may be older than the cause of the ejection.
            let error = address.error_message().filter(|_| reason.is_some_and(EjectionReason::needs_proof));
            let error = error.as_deref();
            let endpoint = &*address.text;
            tracing::info!(upstream = %self.upstream.name, endpoint, why, error, "{message}");
        }
    }
}

/// Whether failures that all had the same `path` are due to the endpoint. They are if another endpoint serves
/// the path. They are not if this one serves other paths, or if the path fails elsewhere too.
fn is_at_fault<'a>(
    address: &Address,
    path: PathHash,
    others: impl Iterator<Item = &'a Address>,
    has_backup: bool,
    now: BootNs,
) -> bool {
    let mut fails_elsewhere = false;
    for other in others {
        match other.succeeded(path, ago(COMPARABLE_FOR, now)) {
            Some(true) => return true,
            // If a whole tier fails, only the backup can show that the path is the cause.
            Some(false) => fails_elsewhere |= !has_backup || other.tier() > address.tier(),
            None => {}
        }
    }

    !fails_elsewhere && !address.state.health.lock().paths.has_served_other_than(path, ago(WORKING_FOR, now))
}

impl Address {
    /// Whether a response takes much longer than is usual at this address.
    pub fn is_overdue(&self, waited: Duration) -> bool {
        waited >= ABANDONED_AFTER.max(self.typical_latency() * 10)
    }

    fn succeeded(&self, path: PathHash, since: BootNs) -> Option<bool> {
        self.state.health.lock().paths.succeeded(path, since)
    }
}
