//! Token buckets in shadow mode: they are charged and decide as usual, but reject nothing.
//!
//! Each is decided on its own, after the enforced quotas have admitted the request. A decision that needs the
//! leader continues in the background if it takes long.

use std::slice;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::task::JoinHandle;
use tokio::time::{Instant, timeout};

use super::{LateCosts, QuotaManager};
use crate::entry::Counts;
use crate::rule::{Charge, ChargeIndexes, QuotaError};

/// How long a request waits for the leader, so that even a quick response is logged with its decision.
const WAIT_MAX: Duration = Duration::from_millis(10);

/// The decisions of a request's shadow quotas. Dropping it spends their reservations in full.
#[derive(Debug, Default)]
pub struct ShadowAdmission {
    /// With the index of its charge. Fixed costs that were paid at once are omitted.
    decisions: Vec<(usize, Arc<Mutex<Decision>>)>,
}

#[derive(Debug)]
enum Decision {
    /// The decision is pending, or has failed.
    Unknown,
    Admitted(Option<Box<LateCosts>>),
    Rejected,
    /// The request has ended, at this cost.
    Settled(Option<u64>),
}

impl ShadowAdmission {
    /// Indexes of the charges that would have rejected the request, as far as they are decided by now.
    pub fn rejected(&self) -> ChargeIndexes {
        let rejected =
            self.decisions.iter().filter(|(_, decision)| matches!(*decision.lock(), Decision::Rejected));
        rejected.map(|(index, _)| *index).collect()
    }

    /// Settles the late costs like [`LateCosts::settle`], including those that are not decided yet.
    pub fn settle(self, mut cost_of: impl FnMut(usize) -> Option<u64>) {
        for (index, decision) in self.decisions {
            let cost = cost_of(index);
            let before = std::mem::replace(&mut *decision.lock(), Decision::Settled(cost));
            if let Decision::Admitted(Some(late)) = before {
                late.settle(|_| cost);
            }
        }
    }
}

impl QuotaManager {
    /// Charges quotas in shadow mode. Call it only for a request that all enforced quotas have admitted. It
    /// waits at most 10 ms, and only if this node lacks tokens.
    pub async fn admit_shadow(&self, charges: &[Charge], received: Instant) -> ShadowAdmission {
        let mut admission = ShadowAdmission::default();
        let mut tasks = Vec::new();
        for (index, charge) in charges.iter().enumerate() {
            let decision = match self.try_fast_path(slice::from_ref(charge), None, Counts::shadow_rejected) {
                Some(Ok(paid)) if paid.late.is_none() => continue,
                Some(Ok(paid)) => Arc::new(Mutex::new(Decision::Admitted(paid.late))),
                Some(Err(_)) => Arc::new(Mutex::new(Decision::Rejected)),
                None if self.has_room_for_shadow(charge) => {
                    let decision = Arc::new(Mutex::new(Decision::Unknown));
                    tasks.push(self.spawn_decision(charge.clone(), received, Arc::clone(&decision)));
                    decision
                }
                None => {
                    self.count([&charge.quota], Counts::shadow_undecided);
                    continue;
                }
            };
            admission.decisions.push((index, decision));
        }

        // A leader that is already slower than the wait would delay every request in vain.
        if !tasks.is_empty() && self.silent().is_none_or(|silent| silent < WAIT_MAX) {
            let _ = Box::pin(timeout(WAIT_MAX, futures_util::future::join_all(tasks))).await;
        }
        admission
    }

    /// Shadow quotas leave half of this node's keys and waiting requests to enforced ones.
    fn has_room_for_shadow(&self, charge: &Charge) -> bool {
        let entries = self.shared.entries.pin();
        let has_room_for_key =
            entries.contains_key(&charge.key) || entries.len() * 2 < self.shared.bounds.keys_max;
        has_room_for_key && !self.shared.waiters.is_half_full()
    }

    fn spawn_decision(
        &self,
        charge: Charge,
        received: Instant,
        decision: Arc<Mutex<Decision>>,
    ) -> JoinHandle<()> {
        let manager = self.clone();
        tokio::spawn(async move {
            // Without a tenant, the wait does not count against the tenant's bound, which enforced quotas
            // need.
            match manager.wait(None, slice::from_ref(&charge), received).await {
                Ok(paid) => {
                    let mut decision = decision.lock();
                    match (&*decision, paid.late) {
                        // The request has completed before this decision.
                        (&Decision::Settled(cost), Some(late)) => late.settle(|_| cost),
                        (_, late) => *decision = Decision::Admitted(late),
                    }
                }
                Err(QuotaError::Exceeded { .. }) => {
                    manager.count([&charge.quota], Counts::shadow_rejected);
                    *decision.lock() = Decision::Rejected;
                }
                Err(_) => manager.count([&charge.quota], Counts::shadow_undecided),
            }
        })
    }
}
