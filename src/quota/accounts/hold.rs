//! Guards that settle a request's reservations exactly once.

use std::sync::Arc;

use smallvec::SmallVec;
use state::accounts::AccountId;
use state::holder::{Settlement, Ticket, Tickets, UsageLocation};
use world::BoxFuture;

use super::Shared;
use super::rule::{AccountCharge, AccountRule, AccountStatus};

/// The reservations of a request that is not admitted yet. Dropping it returns them.
#[derive(Debug)]
#[must_use]
pub struct AccountReservation {
    holds: SmallVec<AccountHold, 1>,
}

impl AccountReservation {
    pub(super) fn new(
        shared: &Arc<Shared>,
        charges: &[AccountCharge],
        tickets: Tickets,
        unix_s: u64,
    ) -> Self {
        let mut holds = SmallVec::new();
        for (charge, ticket) in charges.iter().zip(tickets) {
            let has_overflowed = charge.overflow == Some(ticket.account().key);
            let payer = match &charge.rule.overflow {
                Some(overflow) if has_overflowed => overflow,
                _ => &charge.rule,
            };

            // After the last unit of the quota itself, the prepaid credit determines what the client has
            // left.
            let exhausts_quota = !has_overflowed && ticket.status().remaining == 0;
            let credit = match charge.overflow {
                Some(key) if exhausts_quota => shared.state.lock().holder.usage(key),
                _ => None,
            };

            holds.push(AccountHold {
                shared: Arc::clone(shared),
                rule: Arc::clone(payer),
                credit: credit.map(|row| Box::new(AccountStatus::of_credit(&row))),
                unix_s,
                is_admitted: false,
                ticket: Some(ticket),
            });
        }
        Self { holds }
    }

    /// The account of each charge, and where its cost will be until the ledger books it.
    pub fn usage_locations(&self) -> impl Iterator<Item = (AccountId, UsageLocation)> {
        self.holds.iter().map(|hold| (hold.ticket().account(), hold.usage_location()))
    }

    /// Admits the request. Returns one hold per charge, in their order.
    pub fn admit(mut self) -> SmallVec<AccountHold, 1> {
        self.holds.iter_mut().for_each(|hold| hold.is_admitted = true);
        self.holds
    }
}

/// An admitted request's reservation in one account. If it is dropped unsettled, its amount is lost and not
/// billed, and a concurrency slot is freed.
pub struct AccountHold {
    shared: Arc<Shared>,
    rule: Arc<AccountRule>,
    /// See [`AccountHold::take_credit`].
    credit: Option<Box<AccountStatus>>,
    /// When it was reserved.
    unix_s: u64,
    is_admitted: bool,
    /// `None` only while the hold is being dropped.
    ticket: Option<Ticket>,
}

impl AccountHold {
    fn ticket(&self) -> &Ticket {
        self.ticket.as_ref().expect("settling consumes the hold")
    }

    /// The quota that pays: the charge's own, or its overflow.
    pub fn rule(&self) -> &Arc<AccountRule> {
        &self.rule
    }

    /// The account that pays. `None`: a shadow quota has no room for one.
    pub fn account(&self) -> Option<AccountId> {
        let ticket = self.ticket();
        if ticket.is_counted() { Some(ticket.account()) } else { None }
    }

    /// Where its cost will be until the ledger books it.
    pub fn usage_location(&self) -> UsageLocation {
        self.ticket().usage_location()
    }

    /// The state of the quota's overflow, if this reservation has taken the last of the quota itself.
    pub fn take_credit(&mut self) -> Option<Box<AccountStatus>> {
        self.credit.take()
    }

    /// What the key has been billed in the current period, as far as this node knows.
    pub fn billed(&self) -> Option<u64> {
        let row = self.shared.state.lock().holder.usage(self.ticket().account().key)?;
        Some(row.used.saturating_add(row.overage))
    }

    /// The reserved amount.
    pub fn amount(&self) -> u64 {
        self.ticket().amount()
    }

    /// See [`Ticket::overdraft`].
    pub fn overdraft(&self) -> u64 {
        self.ticket().overdraft()
    }

    /// The account's state directly after the reservation.
    pub fn status(&self) -> AccountStatus {
        AccountStatus::new(self.ticket().status(), self.unix_s)
    }

    /// Whether a shadow quota would have rejected the request.
    pub fn is_overage(&self) -> bool {
        self.ticket().is_overage()
    }

    /// Books the cost to the period that admitted the request, and returns the rest of the reservation.
    pub fn settle(mut self, cost: Settlement<'_>) {
        self.finish(Some(cost));
    }

    /// Returns the whole reservation, and books nothing.
    pub fn release(mut self) {
        self.finish(None);
    }

    /// For a concurrency slot: completes when the slot has expired because this node cannot reach the ledger.
    /// The exchange must then end at once. `None` if it never has to.
    pub fn expired(&self) -> Option<BoxFuture<'static, ()>> {
        let epoch = self.ticket().slot_epoch()?;
        let mut epochs = self.shared.slot_epoch.subscribe();
        Some(Box::pin(async move {
            // If the sender is gone, so is the slot.
            let _ = epochs.wait_for(|current| *current != epoch).await;
        }))
    }

    /// Settles the ticket, unless it is settled already. `None` returns the whole reservation.
    fn finish(&mut self, settlement: Option<Settlement<'_>>) {
        let Some(ticket) = self.ticket.take() else { return };
        if let Some(ticket) = self.shared.fast_path.try_settle(ticket, settlement) {
            self.shared.update(|state| state.holder.settle(ticket, settlement));
        }
    }
}

impl Drop for AccountHold {
    fn drop(&mut self) {
        if self.is_admitted {
            let lost = self.ticket.as_ref().map_or(0, Ticket::amount);
            self.finish(Some(Settlement { lost, ..Settlement::default() }));
        } else {
            self.finish(None);
        }
    }
}

impl std::fmt::Debug for AccountHold {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("AccountHold").field("quota", &self.rule.name).field("ticket", &self.ticket).finish()
    }
}
