//! The guard of an admitted request whose costs are known only after its response.

use super::QuotaManager;
use crate::late_cost::LateCost;

/// A request's reservations in token buckets. They stay in their leases until they are settled. Dropping the
/// guard spends them in full.
#[derive(Debug)]
pub struct LateCosts {
    manager: QuotaManager,
    costs: Vec<LateCost>,
}

impl LateCosts {
    /// `None` if there are no `costs`.
    pub(super) fn of(manager: &QuotaManager, costs: Vec<LateCost>) -> Option<Box<Self>> {
        if costs.is_empty() {
            return None;
        }
        Some(Box::new(Self { manager: manager.clone(), costs }))
    }

    /// Declares that each cost may be `factor` times its reservation.
    pub fn expect_overruns(&mut self, factor: u64) {
        self.costs.iter_mut().for_each(|late| late.expected_max *= factor);
    }

    /// Settles every reservation. What a request did not use is refunded, unless the lease has expired
    /// meanwhile. An overrun of up to one burst is paid ahead of this node's other requests for the key.
    ///
    /// - `cost_of`: the cost of the charge at an index, or `None` to spend its whole reservation.
    pub fn settle(self, mut cost_of: impl FnMut(usize) -> Option<u64>) {
        for late in self.costs {
            let key = late.key;
            let cost = cost_of(late.index);
            if late.settle(cost) {
                self.manager.wake(key);
            }
        }
    }
}
