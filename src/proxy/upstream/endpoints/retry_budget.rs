//! The retry budget of one upstream: retries are limited to a fraction of its requests, so failures cause
//! little extra load.

use std::sync::atomic::{AtomicU64, Ordering};

/// The largest balance, in millionths of a retry.
const BALANCE_MAX: u64 = 10_000_000;

/// The balance, in millionths of a retry.
#[derive(Debug)]
pub struct RetryBudget(AtomicU64);

impl Default for RetryBudget {
    fn default() -> Self {
        Self(AtomicU64::new(BALANCE_MAX))
    }
}

impl RetryBudget {
    /// Deposits `share` millionths of a retry for one request.
    pub fn earn(&self, share: u32) {
        // The budget is usually full, and then the shared cache line is not written.
        if self.0.load(Ordering::Relaxed) < BALANCE_MAX {
            self.0.fetch_add(u64::from(share), Ordering::Relaxed);
        }
    }

    /// Withdraws one retry, if the balance allows it.
    pub fn spend(&self) -> bool {
        let spent =
            self.0.try_update(Ordering::Relaxed, Ordering::Relaxed, |balance| balance.checked_sub(1_000_000));
        spent.is_ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_upstream_that_always_fails_gets_a_fifth_more() {
        let budget = RetryBudget::default();

        let mut retries = 0;
        for _ in 0..10_000 {
            budget.earn(200_000);
            retries += u32::from(budget.spend());
        }

        assert!((2_000..=2_010).contains(&retries), "{retries}");
    }
}
