//! Costs that are reported after the work, without a reservation. They become this node's debt, like an
//! overrun.

use std::slice;

use config::ids::TenantId;
use tokio::time::Instant;

use super::QuotaManager;
use super::actor::Msg;
use crate::entry::Counts;
use crate::rule::{Charge, QuotaError, QuotaStatus};

/// A node with a debt takes the refill whenever the bucket has a sixteenth of its burst. Requiring a twelfth
/// leaves that node time to do so.
const HEADROOM_DIVISOR: u64 = 12;

impl QuotaManager {
    /// The state that a bucket would have after [`QuotaManager::report`].
    pub fn status_after_report(&self, charge: &Charge) -> QuotaStatus {
        let before = self.status(charge);
        QuotaStatus { left: before.left.saturating_sub(charge.cost.into()), ..before }
    }

    /// Spends a cost whether or not the bucket has it. If this node has no room for the key, the cost is counted
    /// as undecided.
    pub fn report(&self, tenant: Option<&TenantId>, charge: &Charge) {
        let permit = self.shared.waiters.try_acquire(tenant, charge);
        let is_sent = match (permit, self.shared.actor.load_full()) {
            (Some(permit), Some(actor)) => {
                actor.cast(Msg::ReportedCost(tenant.cloned(), charge.clone(), permit)).is_ok()
            }
            _ => false,
        };
        if !is_sent {
            self.count([&charge.quota], Counts::undecided);
        }
    }

    /// Verifies that no other node is paying a debt on a key. A single token proves nothing, because the
    /// bucket refills between the debtor's requests. Spends nothing.
    ///
    /// # Errors
    /// The bucket is nearly empty, or the leader is unreachable.
    pub async fn check_headroom(&self, tenant: Option<&TenantId>, charge: &Charge) -> Result<(), QuotaError> {
        let status = self.status(charge);
        let headroom = status.limit.burst.div_ceil(HEADROOM_DIVISOR);
        if headroom <= 1 || status.left >= headroom || self.shared.views.borrow().members.len() <= 1 {
            return Ok(());
        }

        // Reserve the headroom and return it at once. As a late cost, it cannot be paid by a draw or a rate
        // share.
        let cost = u32::try_from(headroom).unwrap_or(u32::MAX);
        let charge = Charge { cost, is_late: true, ..charge.clone() };
        self.reserve_for(tenant, slice::from_ref(&charge), Instant::now()).await.map(drop)
    }
}
