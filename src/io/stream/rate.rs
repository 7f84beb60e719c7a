//! Minimum data rates, which bound the wait for a slow peer (slowloris protection). Pure.

use std::time::Duration;

/// The initial credit, and its maximum.
pub const GRACE: Duration = Duration::from_secs(30);

/// A peer's remaining wait time. Waiting consumes it, and transferred bytes restore it at the minimum rate. A
/// peer that maintains the rate never runs out; a slower one does so soon after [`GRACE`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Credit {
    /// The minimum rate, or 0 for none.
    bytes_per_s: u64,
    left: Duration,
}

impl Credit {
    /// Credit for a peer that must transfer at least `bytes_per_s`.
    pub fn new(bytes_per_s: u64) -> Self {
        Self { bytes_per_s, left: GRACE }
    }

    /// Credit without a minimum rate.
    pub fn unlimited() -> Self {
        Self::new(0)
    }

    /// How much longer to wait for the peer, at most `timeout`.
    pub fn remaining(&self, timeout: Duration) -> Duration {
        if self.bytes_per_s == 0 { timeout } else { self.left.min(timeout) }
    }

    /// Records a transfer of `bytes` after a wait.
    #[inline]
    pub fn record_transfer(&mut self, waited: Duration, bytes: u64) {
        // The usual case: nothing was used up, so nothing can be earned.
        if waited.is_zero() && self.left == GRACE {
            return;
        }
        if let Some(earned_ms) = bytes.saturating_mul(1_000).checked_div(self.bytes_per_s) {
            let left = self.left.saturating_sub(waited).saturating_add(Duration::from_millis(earned_ms));
            self.left = left.min(GRACE);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LONG: Duration = Duration::from_hours(1);

    /// How long a peer lasts that sends `bytes` every `every`, up to a day.
    fn lasts(credit: Credit, bytes: u64, every: Duration) -> Duration {
        let mut credit = credit;
        let mut past = Duration::ZERO;
        while past < 24 * LONG {
            let left = credit.remaining(LONG);
            if left < every {
                return past + left;
            }
            credit.record_transfer(every, bytes);
            past += every;
        }
        past
    }

    #[test]
    fn only_a_peer_below_the_minimum_rate_runs_out_of_credit() {
        let second = Duration::from_secs(1);
        assert!(lasts(Credit::new(100), 100, second) >= 24 * LONG);
        assert!(lasts(Credit::new(100), 2_900, 29 * second) >= 24 * LONG);
        assert_eq!(lasts(Credit::new(100), 1, 29 * second), Duration::from_millis(30_010));
        assert_eq!(lasts(Credit::new(100), 50, second).as_secs(), 59);
        assert_eq!(lasts(Credit::unlimited(), 0, 30 * LONG), LONG);
    }

    #[test]
    fn credit_is_capped_at_the_grace_period() {
        let mut credit = Credit::new(100);
        credit.record_transfer(Duration::ZERO, 1 << 40);
        assert_eq!(credit.remaining(LONG), GRACE);
    }
}
