//! Costs that are reported after the work. They are booked as the overrun of an empty reservation, so they
//! need no lease.

use std::slice;

use config::ids::TenantId;
use state::accounts::Label;
use state::holder::{Charge, RejectionReason, Request, Status};

use super::{AccountCharge, AccountError, AccountManager, AccountReservation, AccountStatus};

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

        let unknown = (charge.rule.clone(), AccountStatus::new(Status::UNKNOWN, unix_s));
        Err(AccountError::new(RejectionReason::Undecided, vec![unknown]))
    }
}
