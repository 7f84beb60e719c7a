//! A rate share that requests spend from: a token bucket in one atomic word, by the generic cell rate
//! algorithm.
//!
//! The word is the time at which the bucket is full again. At 50 tokens per second, a request of cost 2 moves
//! that time 40 ms ahead. With a burst of 100, the request is admitted if that leaves the time at most 2 s
//! ahead of the request's own clock reading.
//!
//! That reading is the instant of the admission. Threads may apply their readings in any order, because an
//! old one only finds fewer tokens. A cell serves one grant, and is never reopened. `tests/loom` explores the
//! interleavings.

use std::sync::Arc;

use super::sync::{AtomicU64, Ordering};

const CLOSED: u64 = u64::MAX;

/// All times are CLOCK_BOOTTIME in ns.
#[derive(Debug)]
pub struct RateShareCell {
    full_at: AtomicU64,
    /// The refill time of one token.
    token_ns: u64,
    burst: u64,
    /// When the grant arrived. Before that, its tokens may have been elsewhere.
    since: u64,
    /// Common to the shares that are renewed together.
    deadline: Arc<AtomicU64>,
}

/// One change of the word.
#[derive(Clone, Copy, Debug)]
pub struct Taken {
    before: u64,
    after: u64,
    /// Tokens that the share now lacks.
    pub spent: u64,
}

impl RateShareCell {
    /// A full share. `token_ns` must be positive.
    pub fn new(token_ns: u64, burst: u64, now: u64, deadline: Arc<AtomicU64>) -> Self {
        Self { full_at: AtomicU64::new(now), token_ns, burst, since: now, deadline }
    }

    pub fn burst(&self) -> u64 {
        self.burst
    }

    pub fn is_alive(&self, now: u64) -> bool {
        self.since <= now && now < self.deadline.load(Ordering::Acquire)
    }

    /// The whole tokens that can be taken at `now`.
    pub fn available(&self, now: u64) -> u64 {
        if self.is_alive(now) {
            self.burst - self.spent(self.full_at.load(Ordering::Acquire), now)
        } else {
            0
        }
    }

    /// Request: spends `cost` tokens, if there are that many.
    pub fn take(&self, cost: u32, now: u64) -> Option<Taken> {
        if !self.is_alive(now) {
            return None;
        }

        let cost_ns = self.token_ns.checked_mul(cost.into())?;
        let full_at_max = now + self.burst * self.token_ns;
        let advance = |full_at: u64| {
            let advanced = full_at.max(now).checked_add(cost_ns)?;
            if advanced <= full_at_max { Some(advanced) } else { None }
        };

        let before = self.full_at.try_update(Ordering::AcqRel, Ordering::Acquire, advance).ok()?;
        let after = advance(before)?;
        Some(Taken { before, after, spent: self.spent(after, now) })
    }

    /// Request: returns tokens because another quota has too few. They stay spent if the word has changed
    /// since, because the refill may have replaced them.
    pub fn undo(&self, taken: Taken) {
        let _ = self.full_at.compare_exchange(taken.after, taken.before, Ordering::AcqRel, Ordering::Acquire);
    }

    /// Manager: stops all spending. Returns the tokens that the share lacks.
    pub fn close(&self, now: u64) -> u64 {
        self.spent(self.full_at.swap(CLOSED, Ordering::AcqRel), now)
    }

    /// The tokens that are spent and not refilled by `now`, rounded up.
    fn spent(&self, full_at: u64, now: u64) -> u64 {
        full_at.saturating_sub(now).div_ceil(self.token_ns).min(self.burst)
    }
}

#[cfg(all(test, not(loom)))]
mod tests {
    use super::*;

    /// A token every 10 ns up to 4, from 100 until 1,000.
    fn cell() -> RateShareCell {
        RateShareCell::new(10, 4, 100, Arc::new(AtomicU64::new(1_000)))
    }

    #[test]
    fn a_share_refills_up_to_its_burst_between_its_grant_and_its_deadline() {
        let cell = cell();
        assert_eq!(
            [5, 3, 2, 1].map(|cost| cell.take(cost, 100).map(|it| it.spent)),
            [None, Some(3), None, Some(4)]
        );
        assert_eq!([99, 109, 110, 999, 1_000].map(|now| cell.available(now)), [0, 0, 1, 4, 0]);
        assert!(cell.take(1, 1_000).is_none());
    }

    #[test]
    fn a_closed_share_reports_a_partly_refilled_token_as_spent_and_admits_nothing() {
        let cell = cell();
        let taken = cell.take(3, 100).unwrap();
        assert_eq!(cell.close(115), 2);
        cell.undo(taken);
        assert!(cell.take(1, 500).is_none());
    }

    #[test]
    fn tokens_return_only_if_no_other_request_came_in_between() {
        let cell = cell();
        cell.undo(cell.take(4, 100).unwrap());
        let paused = cell.take(4, 100).unwrap();
        cell.take(4, 200).unwrap();
        cell.undo(paused);
        assert_eq!(cell.available(200), 0);
    }
}
