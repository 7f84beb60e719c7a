//! Health of one endpoint: outlier detection (a per-endpoint circuit breaker), ejection and slow start. Pure.
//!
//! | cause | ejection time |
//! |---|---|
//! | unreachable | 1 s, doubling up to 30 s, until a background probe connects |
//! | consecutive failures | `eject_for`, doubling up to 5 min; then on probation |
//! | higher failure rate than its peers | the same |
//! | failed active health checks | until it passes them |
//! | new, in an upstream with health checks | until it passes one |
//!
//! A recovered endpoint ramps up to its full share of traffic over 10 s.

use std::time::Duration;

use world::BootNs;

use super::path_history::{PathHash, PathHistory};
use super::visitors::{RecentVisitors, VisitorHash};

const UNREACHABLE_EJECTION: Duration = Duration::from_secs(1);
const UNREACHABLE_EJECTION_MAX: Duration = Duration::from_secs(30);
const EJECTION_TIME_MAX: Duration = Duration::from_mins(5);
/// How long a recovered endpoint takes to reach its full share of traffic.
pub const SLOW_START: Duration = Duration::from_secs(10);
/// Consecutive failures that eject an endpoint on probation.
const PROBATION_FAILURES: u32 = 2;
/// Consecutive failures from which an endpoint is reported as failing.
const FAILING_MIN: u32 = 5;
/// It is no longer reported as failing after this long without a request.
const FAILING_FOR_S: u64 = 60;
/// The window for comparing failure rates.
const WINDOW_S: usize = 10;
/// Fewer requests give no meaningful failure rate.
const COMPARED_MIN: u32 = 10;

/// The outcome of one request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// A response, including a 4xx.
    Good,
    /// A 5xx, a timeout or a broken connection.
    Failed,
    /// No connection.
    Unreachable,
}

/// Why an endpoint is ejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EjectionReason {
    /// No connection could be made.
    Unreachable,
    /// Too many consecutive failures.
    ConsecutiveFailures,
    /// A much higher failure rate than the other endpoints.
    FailureRate,
    /// Failed active health checks.
    HealthCheck,
}

impl EjectionReason {
    /// The state in the admin API and in metrics.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Unreachable => "unreachable",
            Self::ConsecutiveFailures => "failing",
            Self::FailureRate => "failing-more-than-others",
            Self::HealthCheck => "failing-checks",
        }
    }

    /// Whether the ejection lasts until a probe or health check succeeds, and not for a fixed time.
    pub(super) fn needs_proof(self) -> bool {
        matches!(self, Self::Unreachable | Self::HealthCheck)
    }
}

/// One ejection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Ejection {
    pub why: EjectionReason,
    pub since: BootNs,
    until: BootNs,
    duration: Duration,
    /// A reconnection probe is running.
    is_probing: bool,
}

impl Ejection {
    fn lasted_ns(&self, now: BootNs) -> u64 {
        if self.why.needs_proof() { now.since(self.since) } else { now.min(self.until).since(self.since) }
    }
}

/// The outcomes of one second.
#[derive(Clone, Copy, Debug, Default)]
struct Second {
    number: u64,
    all: u32,
    failed: u32,
    /// The part of `failed` that the failure rate ignores, because the same visitors failed before.
    repeated: u32,
}

/// The health of one endpoint.
#[derive(Clone, Debug, Default)]
pub struct EndpointHealth {
    pub(super) paths: PathHistory,
    failed_in_a_row: u32,
    /// The visitors of the consecutive failures.
    visitors_in_a_row: RecentVisitors,
    /// The visitors of the latest failures, whether consecutive or not.
    failed_visitors: RecentVisitors,
    seconds: [Second; WINDOW_S],
    ejection: Option<Ejection>,
    /// The total duration of past ejections.
    ejected_ns: u64,
    /// When a probe or health check found it recovered.
    recovered_at: Option<BootNs>,
    /// Whether any request or health check has tried it.
    is_known: bool,
    checks_in_a_row: u32,
    /// It is new, and has not passed a health check yet.
    is_unproven: bool,
}

/// Whether an endpoint may get requests, readable without a lock: open, closed, or the time at which slow
/// start begins.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Gate(pub u64);

impl Gate {
    pub(super) const OPEN: Self = Self(0);
    const CLOSED: Self = Self(u64::MAX);

    /// Whether a request may pass. During slow start, the last decimal digit of `roll` decides: 0 passes
    /// from the first second, and 9 from the tenth.
    pub fn lets_pass(self, now: impl FnOnce() -> BootNs, roll: u64) -> bool {
        match self {
            Self::OPEN => true,
            Self::CLOSED => false,
            Self(recovered_at) => {
                let Some(elapsed_ns) = now().0.checked_sub(recovered_at) else { return false };
                // A tenth of the traffic at first, rising in ten steps.
                let step_ns = SLOW_START.as_nanos() as u64 / 10;
                roll % 10 <= elapsed_ns / step_ns
            }
        }
    }
}

impl EndpointHealth {
    /// A copy, and its gate, for a definition with another health check or with none. `gate` is the current
    /// one.
    pub fn fork(&self, has_check: bool, gate: Gate) -> (Self, Gate) {
        let mut fork = self.clone();
        fork.checks_in_a_row = 0;
        fork.is_unproven = has_check && (self.is_unproven || !self.is_known);

        // A running probe reports to the original.
        let ejection = self.ejection.map(|ejection| Ejection { is_probing: false, ..ejection });
        fork.ejection = ejection.filter(|ejection| has_check || ejection.why != EjectionReason::HealthCheck);

        let needs_proof =
            fork.is_unproven || fork.ejection.is_some_and(|ejection| ejection.why.needs_proof());
        let gate = match gate {
            _ if needs_proof => Gate::CLOSED,
            Gate::CLOSED => Gate::OPEN,
            gate => gate,
        };
        (fork, gate)
    }

    /// Records the path of a failure, before [`EndpointHealth::record`]. Returns the path if all consecutive
    /// failures had it.
    pub fn record_failed_path(&mut self, path: PathHash, now: BootNs) -> Option<PathHash> {
        self.paths.record_failure(path, now);
        self.paths.sole_failing_path(self.failed_in_a_row.saturating_add(1))
    }

    /// Records the visitor of a failure, directly before [`EndpointHealth::record`]. Returns whether the
    /// consecutive failures affect several visitors. An unknown visitor never counts as a new one.
    pub fn record_failed_visitor(&mut self, visitor: Option<VisitorHash>, now: BootNs) -> bool {
        if self.failed_in_a_row == 0 {
            self.visitors_in_a_row = RecentVisitors::default();
        }

        let mut is_new = false;
        if let Some(visitor) = visitor {
            self.visitors_in_a_row.insert(visitor);
            is_new = self.failed_visitors.insert(visitor);
        }
        if !is_new {
            self.current_second(now).repeated += 1;
        }
        self.visitors_in_a_row.are_several()
    }

    pub fn failed_in_a_row(&self) -> u32 {
        self.failed_in_a_row
    }

    /// Whether it is new, and no health check has completed.
    pub fn awaits_first_check(&self) -> bool {
        self.is_unproven && self.why() != Some(EjectionReason::HealthCheck)
    }

    /// Records the outcome of a request.
    ///
    /// - `eject_after`: the consecutive failures that eject it; 0 disables that.
    /// - `base_duration`: the duration of a first ejection.
    /// - `may_eject`: whether enough other endpoints would remain.
    pub fn record(
        &mut self,
        outcome: Outcome,
        eject_after: u32,
        base_duration: Duration,
        may_eject: bool,
        now: BootNs,
    ) -> Gate {
        self.is_known = true;
        self.count_in_window(outcome, now);

        match outcome {
            Outcome::Good => {
                self.failed_in_a_row = 0;
                // Probation ends once it has worked for as long as it was ejected.
                if let Some(ejection) = self.ejection
                    && !ejection.why.needs_proof()
                    && now > ejection.until.plus(ejection.duration)
                {
                    self.end_ejection(now);
                }
            }
            Outcome::Failed => {
                self.failed_in_a_row += 1;
                let is_on_probation = self.ejection.is_some_and(|ejection| now >= ejection.until);
                let threshold =
                    if is_on_probation { eject_after.min(PROBATION_FAILURES) } else { eject_after };
                if eject_after > 0 && self.failed_in_a_row >= threshold && may_eject {
                    self.eject(EjectionReason::ConsecutiveFailures, base_duration, now);
                }
            }
            Outcome::Unreachable => {
                self.eject(EjectionReason::Unreachable, UNREACHABLE_EJECTION, now);
            }
        }

        self.gate(now)
    }

    /// `seconds` is a ring buffer, whose slots are reset on reuse.
    #[inline]
    fn current_second(&mut self, now: BootNs) -> &mut Second {
        let number = now.0 / 1_000_000_000;
        let second = &mut self.seconds[(number % WINDOW_S as u64) as usize];
        if second.number != number {
            *second = Second { number, ..Second::default() };
        }
        second
    }

    /// Counts a request for the failure rate.
    #[inline]
    fn count_in_window(&mut self, outcome: Outcome, now: BootNs) {
        let second = self.current_second(now);
        second.all += 1;
        if outcome != Outcome::Good {
            second.failed += 1;
        }
    }

    /// Ejects the endpoint for `base_duration`, or for twice the last duration if the reason is the same
    /// again.
    fn eject(&mut self, why: EjectionReason, base_duration: Duration, now: BootNs) {
        self.failed_in_a_row = 0;

        let max =
            if why == EjectionReason::Unreachable { UNREACHABLE_EJECTION_MAX } else { EJECTION_TIME_MAX };
        let duration = match self.ejection {
            // An ejection that needs a successful check or probe is not replaced by a weaker one, for example
            // by the failure of a request that was sent to it in panic mode.
            Some(ejection)
                if ejection.why == EjectionReason::HealthCheck && why != EjectionReason::HealthCheck =>
            {
                return;
            }
            Some(ejection) if ejection.why.needs_proof() && !why.needs_proof() => return,
            // Concurrent failures count as one.
            Some(ejection) if now < ejection.until && ejection.why == why => return,
            Some(ejection) if ejection.why == why => (ejection.duration * 2).min(max),
            _ => base_duration.min(max),
        };

        // An ejection that is still in effect keeps its start time.
        let since = self.ejection(now).map_or(now, |ejection| ejection.since);
        // A new ejection begins, so add the previous one to the total time ejected.
        if since == now {
            self.end_ejection(now);
        }
        self.ejection = Some(Ejection { why, since, until: now.plus(duration), duration, is_probing: false });
    }

    fn end_ejection(&mut self, now: BootNs) {
        self.ejected_ns += self.ejection.take().map_or(0, |ejection| ejection.lasted_ns(now));
    }

    /// The total time ejected.
    pub fn ejected_ns(&self, now: BootNs) -> u64 {
        self.ejected_ns + self.ejection.map_or(0, |ejection| ejection.lasted_ns(now))
    }

    /// Whether all its recent requests have failed.
    pub fn is_failing(&self, now: BootNs) -> bool {
        let last = self.seconds.iter().map(|second| second.number).max().unwrap_or(0);
        self.failed_in_a_row >= FAILING_MIN && now.0 / 1_000_000_000 < last + FAILING_FOR_S
    }

    /// Whether a request or a check has ever tried it.
    pub fn is_known(&self) -> bool {
        self.is_known
    }

    /// Records a successful connection.
    pub fn record_connection(&mut self, now: BootNs) -> Gate {
        self.is_known = true;
        match self.ejection {
            Some(ejection) if ejection.why == EjectionReason::Unreachable => self.recover(now),
            _ => self.gate(now),
        }
    }

    /// Ends the ejection and begins slow start.
    fn recover(&mut self, now: BootNs) -> Gate {
        self.end_ejection(now);
        self.recovered_at = Some(now);
        self.gate(now)
    }

    /// Claims the reconnection probe if one is due. The caller must run it and report the result.
    pub fn claim_probe(&mut self, now: BootNs) -> bool {
        let Some(ejection) = &mut self.ejection else { return false };
        if ejection.why != EjectionReason::Unreachable || ejection.is_probing || now < ejection.until {
            return false;
        }

        ejection.is_probing = true;
        true
    }

    /// The probe could not start; schedule another.
    pub fn reschedule_probe(&mut self, now: BootNs) {
        if let Some(ejection) = &mut self.ejection {
            ejection.is_probing = false;
            ejection.until = now.plus(ejection.duration);
        }
    }

    /// Records an active health check. `unhealthy_after` consecutive failures eject the endpoint, and
    /// `healthy_after` consecutive passes restore it. For a new endpoint, one result decides.
    pub fn record_check(
        &mut self,
        passed: bool,
        unhealthy_after: u32,
        healthy_after: u32,
        now: BootNs,
    ) -> Gate {
        self.is_known = true;
        let is_ejected = self.ejection.is_some_and(|ejection| ejection.why == EjectionReason::HealthCheck);

        if self.is_unproven {
            self.is_unproven = !passed;
            if passed && is_ejected {
                return self.recover(now);
            }
            if !passed {
                self.eject(EjectionReason::HealthCheck, EJECTION_TIME_MAX, now);
            }
            return self.gate(now);
        }

        // Only results that contradict the current state are counted.
        self.checks_in_a_row = if passed == is_ejected { self.checks_in_a_row + 1 } else { 0 };
        if passed && self.checks_in_a_row >= healthy_after {
            self.checks_in_a_row = 0;
            return self.recover(now);
        }
        if !passed && self.checks_in_a_row >= unhealthy_after {
            self.checks_in_a_row = 0;
            self.eject(EjectionReason::HealthCheck, EJECTION_TIME_MAX, now);
        }
        self.gate(now)
    }

    /// Failed and total requests in the window.
    pub fn failures(&self, now: BootNs) -> (u32, u32) {
        let oldest = (now.0 / 1_000_000_000).saturating_sub(WINDOW_S as u64 - 1);
        let recent = self.seconds.iter().filter(|second| second.number >= oldest);
        recent.fold((0, 0), |(failed, all), second| {
            (failed + second.failed - second.repeated, all + second.all - second.repeated)
        })
    }

    /// Ejects it for its failure rate.
    pub fn eject_as_outlier(&mut self, base_duration: Duration, now: BootNs) -> Gate {
        self.eject(EjectionReason::FailureRate, base_duration, now);
        self.seconds = Default::default();
        self.gate(now)
    }

    /// The ejection that is in effect.
    pub fn ejection(&self, now: BootNs) -> Option<Ejection> {
        self.ejection.filter(|ejection| ejection.why.needs_proof() || now < ejection.until)
    }

    /// Why it is ejected or on probation.
    pub fn why(&self) -> Option<EjectionReason> {
        self.ejection.map(|ejection| ejection.why)
    }

    /// When the ejection ends, or the next probe is due.
    pub fn ends(&self) -> BootNs {
        self.ejection.map_or(BootNs(0), |ejection| ejection.until)
    }

    fn gate(&self, now: BootNs) -> Gate {
        if self.is_unproven {
            return Gate::CLOSED;
        }

        match self.ejection {
            None => match self.recovered_at.filter(|recovered_at| now < recovered_at.plus(SLOW_START)) {
                Some(recovered_at) => Gate(recovered_at.0.max(1)),
                None => Gate::OPEN,
            },
            Some(ejection) if ejection.why.needs_proof() => Gate::CLOSED,
            // Slow start is over.
            Some(ejection) if now > ejection.until.plus(SLOW_START) => Gate::OPEN,
            Some(ejection) => Gate(ejection.until.0),
        }
    }
}

/// The indexes of the endpoints whose failure rate is 30 points above that of the others, and at least twice
/// as high. `failures` has each endpoint's failed and total requests.
pub fn outliers(failures: &[(u32, u32)]) -> Vec<usize> {
    let (failed, all) = failures.iter().fold((0, 0), |sum, one| (sum.0 + one.0, sum.1 + one.1));

    let mut outliers = Vec::new();
    for (index, &(own_failed, own_all)) in failures.iter().enumerate() {
        let others_failed = failed - own_failed;
        let others_all = all - own_all;
        if own_all < COMPARED_MIN || others_all < COMPARED_MIN {
            continue;
        }

        let own_percent = own_failed * 100 / own_all;
        let others_percent = others_failed * 100 / others_all;
        if own_percent >= others_percent + 30 && own_percent >= others_percent * 2 {
            outliers.push(index);
        }
    }
    outliers
}

#[cfg(test)]
mod tests {
    use super::*;

    const S: u64 = 1_000_000_000;
    const FIVE: Duration = Duration::from_secs(5);

    fn at(s: u64) -> BootNs {
        BootNs(100 * S + s * S)
    }

    fn ejection_reason(opinion: &EndpointHealth, s: u64) -> Option<EjectionReason> {
        opinion.ejection(at(s)).map(|rest| rest.why)
    }

    #[test]
    fn consecutive_failures_eject_and_two_suffice_on_probation() {
        let mut opinion = EndpointHealth::default();
        let mut saw = |outcome, s| opinion.record(outcome, 5, FIVE, true, at(s));
        for _ in 0..4 {
            assert_eq!(saw(Outcome::Failed, 0), Gate::OPEN);
        }
        saw(Outcome::Good, 0);
        for _ in 0..4 {
            assert_eq!(saw(Outcome::Failed, 0), Gate::OPEN);
        }
        assert_eq!(saw(Outcome::Failed, 0), Gate(at(5).0));
        // requests that were already in flight do not extend the ejection
        assert_eq!(saw(Outcome::Failed, 1), Gate(at(5).0));
        // on probation, that failure and one more eject it for twice as long
        assert_eq!(saw(Outcome::Failed, 6), Gate(at(16).0));
        // after probation, it takes five failures again
        assert_eq!(saw(Outcome::Good, 30), Gate::OPEN);
        assert_eq!(saw(Outcome::Failed, 31), Gate::OPEN);
    }

    #[test]
    fn an_endpoint_is_ejected_only_if_enough_others_remain() {
        let mut opinion = EndpointHealth::default();
        for _ in 0..9 {
            assert_eq!(opinion.record(Outcome::Failed, 5, FIVE, false, at(0)), Gate::OPEN);
        }
        // an unreachable endpoint is ejected regardless
        assert_eq!(opinion.record(Outcome::Unreachable, 5, FIVE, false, at(0)), Gate::CLOSED);
    }

    #[test]
    fn an_unreachable_endpoint_gets_one_probe_at_a_time_with_backoff() {
        let mut opinion = EndpointHealth::default();
        let mut then = 0;
        for lasts in [1, 2, 4, 8, 16, 30, 30] {
            for _ in 0..3 {
                opinion.record(Outcome::Unreachable, 5, FIVE, true, at(then));
            }
            assert!(!opinion.claim_probe(BootNs(at(then + lasts).0 - 1)), "{lasts}");
            then += lasts;
            assert!(opinion.claim_probe(at(then)) && !opinion.claim_probe(at(then)));
            assert_eq!(ejection_reason(&opinion, then), Some(EjectionReason::Unreachable));
        }
        assert_eq!(opinion.record_connection(at(then)), Gate(at(then).0));
        assert_eq!(ejection_reason(&opinion, then), None);
        // one success does not end slow start
        assert_eq!(opinion.record(Outcome::Good, 5, FIVE, true, at(then + 1)), Gate(at(then).0));
        assert_eq!(opinion.record(Outcome::Good, 5, FIVE, true, at(then + 11)), Gate::OPEN);
    }

    #[test]
    fn time_ejected_is_counted_once() {
        let mut opinion = EndpointHealth::default();
        assert!(!opinion.is_known());
        let ejected_s = |opinion: &EndpointHealth, s| opinion.ejected_ns(at(s)) / S;

        // given an endpoint that was unreachable for 7 s
        for then in [0, 1, 3, 7] {
            opinion.record(Outcome::Unreachable, 5, FIVE, true, at(then));
            assert_eq!(
                (ejected_s(&opinion, then), opinion.ejection(at(then)).map(|rest| rest.since)),
                (then, Some(at(0)))
            );
        }
        opinion.record_connection(at(7));
        assert!(opinion.is_known() && ejected_s(&opinion, 20) == 7);

        // when it is ejected for 5 s, recovers, and is ejected again
        (0..5).for_each(|_| {
            opinion.record(Outcome::Failed, 5, FIVE, true, at(20));
        });
        assert_eq!([22, 25, 29].map(|s| ejected_s(&opinion, s)), [9, 12, 12]);
        opinion.record(Outcome::Good, 5, FIVE, true, at(40));
        (0..5).for_each(|_| {
            opinion.record(Outcome::Failed, 5, FIVE, true, at(40));
        });
        assert_eq!(ejected_s(&opinion, 41), 13);
    }

    #[test]
    fn a_recovered_endpoint_ramps_up_over_ten_seconds() {
        let gate = Gate(at(0).0);
        let share = |s| (0..100).filter(|roll| gate.lets_pass(|| at(s), *roll)).count();
        assert_eq!([share(0), share(4), share(9), share(60)], [10, 50, 100, 100]);
        assert!(!gate.lets_pass(|| BootNs(at(0).0 - 1), 0));
    }

    #[test]
    fn health_checks_change_the_state_only_after_consecutive_results() {
        let mut opinion = EndpointHealth::default();
        let mut checked = |passed| opinion.record_check(passed, 3, 2, at(0)) == Gate::CLOSED;
        assert_eq!(
            [false, false, true, false, false, false].map(&mut checked),
            [false, false, false, false, false, true]
        );
        assert_eq!([true, false, true, true].map(&mut checked), [true, true, true, false]);
        assert_eq!(ejection_reason(&opinion, 0), None);
    }

    #[test]
    fn only_a_much_higher_failure_rate_makes_an_outlier() {
        assert_eq!(outliers(&[(50, 100), (0, 100), (1, 100)]), [0]);
        assert!(outliers(&[(90, 100), (80, 100), (85, 100)]).is_empty(), "all fail");
        assert!(outliers(&[(5, 9), (0, 100)]).is_empty(), "too few requests");
        assert!(outliers(&[(50, 100)]).is_empty());
        assert!(outliers(&[(10, 100), (0, 100)]).is_empty());
    }
}
