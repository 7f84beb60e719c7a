//! Whether this node's probes reach a leader, and the [`Outage`] that follows if they do not.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use config::quorum_loss::OutagePolicy;
use parking_lot::Mutex;
use state::outage::Outage;
use state::times::{FAILOVER_MAX, VIEW_LEASE};
use world::BootNs;

/// The result of an attempt to renew the view lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Renewal {
    Renewed,
    /// A leader responded, but this node did not catch up in time.
    Lagging,
    NoLeader,
}

#[derive(Debug, Default)]
pub(crate) struct Contact {
    /// Whether the last renewal failed. Requests read only this while all is well.
    is_failing: AtomicBool,
    details: Mutex<Details>,
}

#[derive(Clone, Copy, Debug, Default)]
struct Details {
    is_leaderless: bool,
    started_at: BootNs,
    /// The age of the view at `started_at`, by the record of an earlier process.
    inherited_age: Option<Duration>,
    policy: OutagePolicy,
    nodes: u64,
}

impl Contact {
    /// Must precede the first probe.
    pub fn start(&self, now: BootNs, inherited_age: Option<Duration>) {
        let mut details = self.details.lock();
        details.started_at = now;
        details.inherited_age = inherited_age;
    }

    pub fn set_policy(&self, policy: OutagePolicy, nodes: usize) {
        let mut details = self.details.lock();
        details.policy = policy;
        details.nodes = nodes as u64;
    }

    pub fn policy(&self) -> OutagePolicy {
        self.details.lock().policy
    }

    pub fn record(&self, renewal: Renewal) {
        self.details.lock().is_leaderless = renewal == Renewal::NoLeader;
        self.is_failing.store(renewal != Renewal::Renewed, Ordering::Release);
    }

    /// See [`Outage::age`].
    pub fn age(&self, lease_end: Option<BootNs>, now: BootNs) -> Option<Duration> {
        let details = self.details.lock();
        let before_start = if lease_end.is_some() { Duration::ZERO } else { details.inherited_age? };
        Some(before_start + details.silence(lease_end, now))
    }

    pub fn outage(&self, lease_end: Option<BootNs>, now: BootNs) -> Option<Outage> {
        if !self.is_failing.load(Ordering::Acquire) {
            return None;
        }
        let details = *self.details.lock();
        (details.silence(lease_end, now) >= FAILOVER_MAX).then(|| Outage {
            age: self.age(lease_end, now),
            is_leaderless: details.is_leaderless,
            has_view_lease: lease_end.is_some_and(|end| now < end),
            nodes: details.nodes.max(1),
            policy: details.policy,
        })
    }
}

impl Details {
    /// For how long this process has had no confirmation.
    fn silence(&self, lease_end: Option<BootNs>, now: BootNs) -> Duration {
        Duration::from_nanos(match lease_end {
            Some(end) => now.plus(VIEW_LEASE).since(end),
            None => now.since(self.started_at),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(seconds: u64) -> BootNs {
        BootNs(0).plus(Duration::from_secs(seconds))
    }

    #[test]
    fn an_expired_lease_is_an_outage_only_after_a_probe_has_failed() {
        let contact = Contact::default();
        assert_eq!(contact.outage(Some(at(105)), at(200)), None);

        contact.record(Renewal::NoLeader);
        let is_certain = |now| contact.outage(Some(at(105)), at(now)).map(|outage| outage.is_certain());
        assert_eq!([102, 103, 105].map(is_certain), [None, Some(false), Some(true)]);

        contact.record(Renewal::Lagging);
        assert_eq!(is_certain(105), Some(false));
    }

    #[test]
    fn a_new_process_waits_for_a_leader_and_then_continues_the_age_of_its_view() {
        let contact = Contact::default();
        contact.start(at(10), Some(Duration::from_mins(10)));
        contact.record(Renewal::NoLeader);

        assert_eq!(contact.outage(None, at(12)), None);
        assert_eq!(contact.outage(None, at(13)).unwrap().age, Some(Duration::from_secs(603)));
    }
}
