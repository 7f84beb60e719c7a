//! The quotas to which a simulated job queue reports its costs, through the quota service. No route charges
//! them, so the invariants of requests leave them out.

use super::Revision;

/// Every report names this quota, and no report reaches its limit.
pub const TOTAL: &str = "reported-total";
/// Every report names this quota with the same cost. It overflows into [`CREDIT`].
pub const BUDGET: &str = "reported-budget";
pub const CREDIT: &str = "reported-credit";

pub fn is_reported(quota: &str) -> bool {
    [TOTAL, BUDGET, CREDIT].contains(&quota)
}

/// A job of that queue. The jobs of one tenant cost 1, 4, 16 and so on, so each base-4 digit of its bill is the
/// number of times that one job was billed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Job(pub u64);

impl Job {
    const PER_TENANT: u64 = 14;

    pub fn tenant(self) -> String {
        format!("jobs-{}", self.0 / Self::PER_TENANT)
    }

    pub fn cost(self) -> u64 {
        4_u64.pow((self.0 % Self::PER_TENANT) as u32)
    }

    /// A job without an `Idempotency-Key` is reported only once.
    pub fn has_key(self) -> bool {
        !self.0.is_multiple_of(3)
    }

    /// How often it is in its tenant's `bill`.
    pub fn times_in(self, bill: u64) -> u64 {
        bill / self.cost() % 4
    }
}

impl Revision {
    pub fn has_reported_quotas(&self) -> bool {
        [TOTAL, BUDGET, CREDIT].iter().all(|name| self.quota(name).is_some())
    }
}
