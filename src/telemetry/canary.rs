//! Canary rollback: compares the error rate of clients on a canary configuration with that of the baseline.

use std::collections::BTreeMap;
use std::net::IpAddr;

use state::ids::Revision;

use router::Cohort;

/// The responses sent to one cohort.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CohortCounts {
    pub responses: u64,
    /// Responses with status 400 or above, except 429.
    pub errors: u64,
}

impl CohortCounts {
    /// Whether this cohort's error rate is significantly higher than that of `baseline`: at least 20 errors,
    /// more than twice the rate, and more than 5 percentage points higher.
    pub fn is_worse_than(self, baseline: Self) -> bool {
        let per_mille = |it: Self| u128::from(it.errors) * 1_000 / u128::from(it.responses.max(1));
        // With too little baseline traffic, more than half of the responses must be errors.
        let is_higher = match baseline.responses {
            0..20 => per_mille(self) > 500,
            _ => per_mille(self) > per_mille(baseline) * 2 && per_mille(self) > per_mille(baseline) + 50,
        };
        self.errors >= 20 && is_higher
    }
}

/// The response counts of the canary cohort and the baseline cohort, in that order.
#[derive(Debug, Default)]
pub struct CanaryCounts {
    since: Revision,
    cohorts: [CohortCounts; 2],
    /// Errors by client. Each client's count is capped, so that no single client can trigger a rollback.
    errors_by_client: BTreeMap<IpAddr, u64>,
}

const ERRORS_PER_CLIENT_MAX: u64 = 10;
const CLIENTS_MAX: usize = 4_096;

impl CanaryCounts {
    /// Counts a response.
    pub fn count(&mut self, tried: &Cohort, status: u16) {
        if self.since != tried.since {
            *self = Self { since: tried.since, ..Self::default() };
        }
        let is_error = status >= 400 && status != 429 && self.has_room_for(tried.address);
        self.cohorts[usize::from(!tried.is_canary)] += CohortCounts { responses: 1, errors: is_error.into() };
    }

    /// Whether another error response to this client counts.
    fn has_room_for(&mut self, client: IpAddr) -> bool {
        if self.errors_by_client.len() >= CLIENTS_MAX && !self.errors_by_client.contains_key(&client) {
            return false;
        }
        let count = self.errors_by_client.entry(client).or_default();
        *count += 1;
        *count <= ERRORS_PER_CLIENT_MAX
    }

    /// The counts of the canary that started with revision `since`.
    pub fn cohorts(&self, since: Revision) -> [CohortCounts; 2] {
        if self.since == since { self.cohorts } else { Default::default() }
    }
}

impl std::ops::AddAssign for CohortCounts {
    fn add_assign(&mut self, other: Self) {
        self.responses += other.responses;
        self.errors += other.errors;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_significantly_higher_error_rate_triggers_a_rollback() {
        let of = |bad, all| CohortCounts { responses: all, errors: bad };
        for (tried, baseline, is_worse) in [
            (of(19, 19), of(0, 1_000), false),
            (of(20, 400), of(0, 1_000), false),
            (of(20, 200), of(0, 1_000), true),
            (of(40, 200), of(150, 1_000), false),
            (of(80, 200), of(150, 1_000), true),
            (of(40, 100), of(0, 0), false),
            (of(60, 100), of(0, 0), true),
        ] {
            assert_eq!(tried.is_worse_than(baseline), is_worse, "{tried:?} {baseline:?}");
        }
    }

    #[test]
    fn one_client_cannot_trigger_a_rollback() {
        let tried = |last, is_trying| Cohort {
            since: Revision(2),
            is_canary: is_trying,
            address: [10, 0, 0, last].into(),
        };
        let mut trial = CanaryCounts::default();
        (0..100).for_each(|_| trial.count(&tried(1, true), 404));
        assert_eq!(trial.cohorts(Revision(2))[0], CohortCounts { responses: 100, errors: 10 });
        (0..100).for_each(|n| trial.count(&tried(n, n % 2 == 0), 200));
        assert_eq!(
            trial.cohorts(Revision(2)),
            [CohortCounts { responses: 150, errors: 10 }, CohortCounts { responses: 50, errors: 0 }]
        );
        // and the next canary starts from zero
        trial.count(&Cohort { since: Revision(3), ..tried(1, true) }, 500);
        assert_eq!(trial.cohorts(Revision(3))[0], CohortCounts { responses: 1, errors: 1 });
        assert_eq!(trial.cohorts(Revision(2)), [CohortCounts::default(); 2]);
    }
}
