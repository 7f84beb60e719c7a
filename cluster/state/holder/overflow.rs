//! Charges that do not fit their quota: prepaid credit pays for them, and the ledger learns of them for its
//! webhooks.
//!
//! While the quota has anything left, a charge stays in the quota's account, and the credit only backs its
//! lease. The ledger then divides the real cost. A charge of which the quota can pay nothing goes to the
//! credit's account.

use super::assessment::{Assessment, Assessments, Check};
use super::cell::{Cell, Urgency};
use super::cells::Cells;
use super::queue::Arrival;
use super::remaining::remaining;
use super::request::{Charge, RejectionReason, Request};
use super::review::Context;
use crate::accounts::{Accounts, Balance, Label, Position, UNLIMITED};

/// The account of the credit that pays for a charge, if the replica alone shows that the charge's own quota has
/// nothing left. What a node has not reported can only lower that.
pub(super) fn paying_credit<'a>(
    accounts: &'a Accounts,
    charge: &Charge,
    own: &Position<'_>,
) -> Option<Position<'a>> {
    let credit = charge.overflow?;
    let Balance { limit, remaining, .. } = own.balance;

    // A charge of 0 still fits a quota that has exactly nothing left.
    let is_used_up = limit != UNLIMITED && remaining <= 0 && remaining < own.required(charge.amount);
    if !is_used_up || charge.is_shadow {
        return None;
    }
    accounts.position(credit)
}

impl<'a> Context<'a> {
    /// The position of a charge's account together with the credit that backs it. `None` if the account alone
    /// decides about the charge.
    #[inline]
    pub(super) fn with_credit<'p>(
        &self,
        position: &Position<'p>,
        cell: Option<&Cell>,
        request: &Request<'_>,
        charge: &Charge,
    ) -> Option<Position<'p>> {
        if position.quota.overflow.is_none() || charge.is_shadow {
            return None;
        }

        let left = remaining(position, cell);
        let has_plenty = !position.balance.is_constrained && left >= i128::from(charge.amount);
        if has_plenty || left <= 0 {
            return None;
        }

        let index = request.charges.iter().position(|other| other.key == charge.key)?;
        self.accounts.with_credit(position, || (request.label)(index))
    }

    /// A constrained position together with the credit that backs it, or else `position`.
    pub(super) fn with_credit_if_constrained<'p>(&self, position: Position<'p>) -> Position<'p> {
        if position.quota.overflow.is_none() || !position.balance.is_constrained {
            return position;
        }
        // A constrained account exists, so it has its label.
        self.accounts.with_credit(&position, Label::default).unwrap_or(position)
    }

    /// Lets prepaid credit pay for the charge that was assessed last, if the charge's own quota cannot. The
    /// assessment of the credit then replaces the last one in `assessments`.
    pub(super) fn overflow_to_credit(
        &self,
        cells: &Cells,
        request: &Request<'_>,
        arrival: Option<Arrival>,
        assessments: &mut Assessments<'a>,
    ) {
        let Some((own, earlier)) = assessments.split_last_mut() else { return };
        let charge = &request.charges[earlier.len()];
        let Some(credit_key) = charge.overflow else { return };

        // Two charges of one account would each be checked against its whole balance, and could overspend it.
        let is_credit_in_use = request.charges.iter().any(|other| other.key == credit_key)
            || earlier.iter().any(|other| other.is_for(credit_key));
        if is_credit_in_use || charge.is_shadow {
            return;
        }

        let needs_credit =
            own.is_exhausted() || self.is_blocked_by_unreachable_nodes(cells, request, own, charge);
        if !needs_credit {
            return;
        }

        // If the credit is exhausted too, the rejection names the charge's own quota, because the client can
        // retry in that quota's next period.
        let credit = self.assess_charge(cells, request, &Charge { key: credit_key, ..*charge }, arrival);
        if !credit.is_exhausted() {
            *own = credit;
        }
    }

    /// Whether the charge's own quota cannot pay only because other nodes are unreachable. That must not cut
    /// off a customer who has credit.
    fn is_blocked_by_unreachable_nodes(
        &self,
        cells: &Cells,
        request: &Request<'_>,
        own: &Assessment<'_>,
        charge: &Charge,
    ) -> bool {
        let Some(position) = &own.position else { return false };
        let lacks_amount = matches!(
            own.check,
            Check::Blocked(_)
                | Check::Rejected(
                    RejectionReason::Reserved | RejectionReason::Undecided | RejectionReason::ShareSpent
                )
        );
        if !lacks_amount {
            return false;
        }

        // A pledge needs the ledger.
        let cell = cells.get(position.id);
        let backed = if self.is_ready { self.with_credit(position, cell, request, charge) } else { None };
        self.is_stranded(backed.as_ref().unwrap_or(position), cell, charge.amount)
            || self.exceeds_local_shares(position, charge.amount)
    }

    /// Reports that the charge at `index` did not fit its quota or its credit, unless the ledger knows that
    /// or has no use for it.
    pub(super) fn report_rejection(&self, cells: &mut Cells, request: &Request<'_>, index: usize) {
        let charge = &request.charges[index];
        for key in std::iter::once(charge.key).chain(charge.overflow) {
            let Some(position) = self.accounts.position(key) else { continue };
            if !self.accounts.needs_rejection_report(&position, charge.amount) {
                continue;
            }

            let cell = cells.get(position.id);
            // Only an account that cannot pay the charge records a rejection.
            if remaining(&position, cell) >= charge.amount.into() {
                continue;
            }
            if cell.is_none() && !cells.has_room(request.tenant, position.id.key) {
                continue;
            }

            let (cell, queue) = cells.open(&position, request.tenant, || (request.label)(index));
            cell.rejected = charge.amount;
            queue.push(position.id, cell, Urgency::Routine);
        }
    }
}
