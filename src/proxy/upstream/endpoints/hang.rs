//! Distinguishes an operation that hangs for every client from a client that gives up too early. Pure.
//!
//! A client gives up after 2 s on a route with a timeout of 10 s. Silence alone proves nothing, because the
//! service may need 3 s and have no other clients. So one such request stays open as a witness. If the
//! endpoint responds to the operation, it works. If a request misses the whole timeout while the endpoint
//! responds to none, it hangs. A client cannot produce that evidence with a short deadline.

use std::time::Duration;

use message::failure_cause::Cause;
use world::BootNs;

use super::ago;

/// How long after a client has given up a witness may still begin.
const WITNESS_WITHIN: Duration = Duration::from_secs(5);
/// How long after a client has given up the next one that does is no longer the first.
const SUSPECTED_FOR: Duration = Duration::from_mins(1);
/// Long enough for every request that waits for the result to see a hang that has just ended.
const HANG_KEPT_FOR: Duration = Duration::from_secs(1);

/// A client has stopped waiting for a response head.
#[derive(Clone, Copy, Debug)]
pub struct GiveUp {
    pub at: BootNs,
    /// How long the endpoint had the request.
    pub waited: Duration,
    /// How long the route would have waited.
    pub timeout: Duration,
}

impl GiveUp {
    /// Responses in the first half of the wait may precede the start of a hang.
    fn silent_from(&self) -> BootNs {
        ago(self.waited / 2, self.at)
    }
}

/// A request that stays open for the route's whole timeout.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Witness {
    pub since: BootNs,
    pub timeout: Duration,
    /// The service has received the client's deadline, and may cancel the request then.
    pub has_deadline: bool,
}

/// A request has missed its timeout while the endpoint was silent.
#[derive(Clone, Copy, Debug)]
struct Hang {
    /// The last response before it.
    last_response: Option<BootNs>,
    confirmed_at: BootNs,
    /// How long the request has waited.
    waited: Duration,
}

#[derive(Clone, Debug, Default)]
pub struct HangDetector {
    last_response: Option<BootNs>,
    /// The last time that a client gave up while the endpoint was silent.
    last_give_up: Option<BootNs>,
    witness: Option<Witness>,
    hang: Option<Hang>,
}

impl HangDetector {
    pub fn new(last_response: Option<BootNs>) -> Self {
        Self { last_response, ..Self::default() }
    }

    pub fn has_witness(&self) -> bool {
        self.witness.is_some()
    }

    pub fn has_recent_hang(&self, now: BootNs) -> bool {
        self.hang.is_some_and(|hang| now <= hang.confirmed_at.plus(HANG_KEPT_FOR))
    }

    /// The endpoint has responded without a failure.
    #[inline]
    pub fn on_response(&mut self, now: BootNs) {
        self.last_response = Some(now);
    }

    pub fn has_responded_since(&self, since: BootNs) -> bool {
        self.last_response >= Some(since)
    }

    /// A complete request has timed out after `waited`, through no fault of its client.
    pub fn on_timeout(&mut self, waited: Duration, now: BootNs) {
        if self.has_responded_since(ago(waited / 2, now)) {
            return;
        }

        // A route with a short timeout must not replace the evidence for one with a long timeout.
        let has_better =
            self.hang.is_some_and(|hang| self.lasts(hang, now) && !is_enough(waited, hang.waited));
        if !has_better {
            self.hang = Some(Hang { last_response: self.last_response, confirmed_at: now, waited });
        }
    }

    /// Returns whether the endpoint may hang: it was silent, and the response `is_overdue` or another client
    /// has given up before.
    pub fn on_give_up(&mut self, give_up: &GiveUp, is_overdue: bool) -> bool {
        if self.has_responded_since(give_up.silent_from()) {
            return false;
        }

        let follows_another = self.is_suspect(give_up.at);
        self.last_give_up = Some(give_up.at);
        is_overdue || follows_another
    }

    /// Fails if the endpoint is not suspected of hanging, or has a witness that can show as much.
    pub fn claim_witness(&mut self, witness: Witness) -> bool {
        let is_better = self.witness.is_none_or(|current| {
            (witness.timeout, !witness.has_deadline) > (current.timeout, !current.has_deadline)
        });
        let is_needed = is_better && self.is_suspect(witness.since);
        if is_needed {
            self.witness = Some(witness);
        }
        is_needed
    }

    pub fn release_witness(&mut self, witness: Witness) {
        self.witness.take_if(|current| *current == witness);
    }

    /// Whether the endpoint is known to have hung when the client gave up.
    pub fn has_hung(&self, give_up: &GiveUp) -> bool {
        self.hang.is_some_and(|hang| {
            is_enough(hang.waited, give_up.timeout)
                && hang.last_response < Some(give_up.silent_from())
                && (give_up.at <= hang.confirmed_at || self.lasts(hang, give_up.at))
        })
    }

    /// Why the client got no response. `None`: that is not known yet.
    pub fn cause(&self, give_up: &GiveUp, now: BootNs) -> Option<Cause> {
        if self.has_hung(give_up) {
            return Some(Cause::Upstream);
        }
        if self.has_responded_since(give_up.silent_from()) {
            return Some(Cause::Client);
        }

        let witness_by = give_up.at.plus(WITNESS_WITHIN);
        let has_witness = self.has_witness() && now <= witness_by.plus(give_up.timeout);
        if has_witness || now < witness_by { None } else { Some(Cause::Client) }
    }

    fn is_suspect(&self, now: BootNs) -> bool {
        self.last_give_up > self.last_response && self.last_give_up >= Some(ago(SUSPECTED_FOR, now))
    }

    /// A hang lasts until the next response. It needs a new confirmation within one timeout, because an
    /// endpoint whose clients all give up early would never show that it has recovered.
    fn lasts(&self, hang: Hang, now: BootNs) -> bool {
        hang.last_response == self.last_response && now <= hang.confirmed_at.plus(hang.waited)
    }
}

/// Whether a wait has lasted about as long as `timeout`.
fn is_enough(waited: Duration, timeout: Duration) -> bool {
    waited >= timeout - timeout / 10
}

#[cfg(test)]
mod tests {
    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(10);

    fn at(s: u64) -> BootNs {
        BootNs((100 + s) * 1_000_000_000)
    }

    /// After 2 s.
    fn give_up(s: u64) -> GiveUp {
        GiveUp { at: at(s), waited: Duration::from_secs(2), timeout: TIMEOUT }
    }

    fn witness(s: u64) -> Witness {
        Witness { since: at(s), timeout: TIMEOUT, has_deadline: true }
    }

    /// A client has given up at second 2, and its request is the witness.
    fn suspecting() -> (HangDetector, Witness) {
        let mut detector = HangDetector::default();
        assert!(detector.on_give_up(&give_up(2), true));
        let witness = witness(2);
        assert!(detector.claim_witness(witness));
        (detector, witness)
    }

    #[test]
    fn any_response_shows_that_the_client_gave_up_too_early() {
        let (mut detector, _) = suspecting();
        assert_eq!(detector.cause(&give_up(2), at(9)), None);

        detector.on_response(at(9));
        detector.on_timeout(TIMEOUT, at(10));
        assert_eq!(detector.cause(&give_up(2), at(10)), Some(Cause::Client));
    }

    #[test]
    fn a_missed_timeout_covers_the_silence_before_it_and_one_timeout_after_it() {
        let (mut detector, witness) = suspecting();
        detector.on_timeout(TIMEOUT, at(10));
        detector.release_witness(witness);
        assert_eq!([2, 20, 21].map(|s| detector.has_hung(&give_up(s))), [true, true, false]);

        detector.on_response(at(11));
        assert_eq!([2, 15].map(|s| detector.has_hung(&give_up(s))), [true, false]);
    }

    #[test]
    fn short_deadlines_alone_never_show_a_hang() {
        let mut detector = HangDetector::default();
        for s in 2..100 {
            detector.on_give_up(&give_up(s), true);
        }
        assert_eq!(detector.cause(&give_up(90), at(100)), Some(Cause::Client));
    }

    #[test]
    fn the_timeout_of_a_faster_route_is_no_evidence() {
        let (mut detector, _) = suspecting();
        detector.on_timeout(TIMEOUT / 10, at(3));
        assert!(!detector.has_hung(&give_up(2)));

        detector.on_timeout(TIMEOUT, at(10));
        detector.on_timeout(TIMEOUT / 10, at(11));
        assert!(detector.has_hung(&give_up(12)));
    }

    #[test]
    fn one_early_give_up_raises_no_suspicion_but_a_second_one_does() {
        let mut detector = HangDetector::default();
        assert!(!detector.claim_witness(witness(0)));
        assert_eq!([2, 3, 70].map(|s| detector.on_give_up(&give_up(s), false)), [false, true, false]);
    }

    #[test]
    fn an_endpoint_has_one_witness_unless_another_can_show_more() {
        let (mut detector, _) = suspecting();
        assert!(!detector.claim_witness(witness(3)));
        assert!(detector.claim_witness(Witness { has_deadline: false, ..witness(3) }));
        assert!(detector.claim_witness(Witness { timeout: TIMEOUT * 2, ..witness(3) }));
    }
}
