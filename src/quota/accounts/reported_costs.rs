//! Costs that are reported after the work. They are booked as the overrun of an empty reservation, so they
//! need no lease. Their caller can wait until a crash would no longer lose them.

use std::slice;

use config::ids::TenantId;
use state::accounts::{AccountId, Label, ReportItem};
use state::holder::{Charge, FlushState, Request, UsageLocation};
use world::BoxFuture;

use super::{AccountCharge, AccountError, AccountManager, AccountReservation, undecided};

impl AccountManager {
    /// Opens an empty reservation in a charge's own account, even if it is exhausted. Also returns what the
    /// account has left. Never waits.
    ///
    /// # Errors
    /// This node cannot record usage of the account now.
    pub fn open(
        &self,
        tenant: Option<&TenantId>,
        charge: &AccountCharge,
        label: &dyn Fn(usize) -> Label,
    ) -> Result<(AccountReservation, u64), AccountError> {
        // An exhausted account does not reject a shadow charge.
        let charges = [Charge { key: charge.key, overflow: None, amount: 0, is_shadow: true, wait: None }];
        let now = self.shared.clock.boot();
        let (verdict, unix_s) =
            self.shared.try_reserve_in_holder(now, &Request { tenant, charges: &charges, label });

        if let Some(Ok(tickets)) = verdict
            && let Some(ticket) = tickets.iter().find(|ticket| ticket.is_counted())
        {
            let status = ticket.status();
            let left = if status.limit.is_some() { status.remaining } else { u64::MAX };
            let reservation = AccountReservation::new(&self.shared, slice::from_ref(charge), tickets, unix_s);
            return Ok((reservation, left));
        }

        Err(undecided(slice::from_ref(charge)))
    }

    /// Checks that a cost which is settled at `location` now could become durable.
    ///
    /// # Errors
    /// This node has no quorum, and its journal does not record the charge's account.
    pub fn check_can_flush(
        &self,
        charge: &AccountCharge,
        location: UsageLocation,
    ) -> Result<(), AccountError> {
        let outage = self.shared.ledger.outage(self.shared.clock.boot());
        if location != UsageLocation::Journal && outage.is_some_and(|outage| outage.is_certain()) {
            return Err(undecided(slice::from_ref(charge)));
        }
        Ok(())
    }

    /// Reports the settled usage of these accounts at once. The future resolves to true when that usage is in
    /// this node's replica or on its disk, and to false if it may have been dropped. It has no timeout, and
    /// dropping it changes nothing.
    pub fn flush(
        &self,
        usage: impl IntoIterator<Item = (AccountId, UsageLocation)>,
    ) -> BoxFuture<'static, bool> {
        let mut replica_changes = self.shared.ledger.accounts();
        let flush = self.shared.update(|state| state.holder.flush(usage));
        let manager = self.clone();

        Box::pin(async move {
            if flush.needs_journal_write {
                manager.flush_journal().await;
            }

            let shared = &*manager.shared;
            loop {
                replica_changes.mark_unchanged();
                let progress = shared.update(|state| {
                    state.follow_replica(shared, shared.clock.boot());
                    state.holder.flush_state(&flush)
                });
                if progress != FlushState::Pending || replica_changes.changed().await.is_err() {
                    return progress == FlushState::Booked;
                }
            }
        })
    }

    /// Adds costs that the ledger has booked directly to this node's statistics.
    pub fn count_booked(&self, costs: &[ReportItem]) {
        self.shared.update(|state| costs.iter().for_each(|cost| state.holder.count_booked(cost)));
    }
}
