//! Charges that do not fit their quota: prepaid credit pays for them, and the ledger learns of them for its webhooks.

use super::admission::{Assessment, Assessments, Check};
use super::cell::Urgency;
use super::cells::Cells;
use super::queue::Arrival;
use super::remaining::remaining;
use super::request::{Charge, RejectionReason, Request};
use super::review::Context;
use crate::ids::Key;

impl Assessment<'_> {
    pub(super) fn is_exhausted(&self) -> bool {
        matches!(self.check, Check::HolderRejection(RejectionReason::Exhausted))
    }

    pub(super) fn is_of(&self, key: Key) -> bool {
        self.position.as_ref().is_some_and(|position| position.id.key == key)
    }
}

impl<'a> Context<'a> {
    /// Replaces the last assessment by that of its charge's credit, if its own quota is exhausted. If both are, the rejection names
    /// the charge's own quota, whose next period ends it.
    pub(super) fn overflow(
        &self,
        cells: &Cells,
        request: &Request<'_>,
        since: Option<Arrival>,
        assessments: &mut Assessments<'a>,
    ) {
        let Some((own, earlier)) = assessments.split_last_mut() else { return };
        let charge = &request.charges[earlier.len()];
        let Some(key) = charge.overflow else { return };
        // Two charges of one account would each be checked against the whole of what it has.
        let is_distinct =
            request.charges.iter().all(|it| it.key != key) && !earlier.iter().any(|it| it.is_of(key));
        if is_distinct
            && !charge.is_shadow
            && (own.is_exhausted() || self.lacks_stranded_amount(cells, own, charge))
        {
            let credit = self.assess_charge(cells, request, &Charge { key, ..*charge }, since);
            if !credit.is_exhausted() {
                *own = credit;
            }
        }
    }

    /// Unreachable nodes must not cut off a customer who has credit.
    fn lacks_stranded_amount(&self, cells: &Cells, own: &Assessment<'_>, charge: &Charge) -> bool {
        let Some(position) = &own.position else { return false };
        let is_lacking = matches!(
            own.check,
            Check::Blocked(_)
                | Check::HolderRejection(
                    RejectionReason::Reserved | RejectionReason::Undecided | RejectionReason::ShareSpent
                )
        );
        is_lacking
            && (self.is_stranded(position, cells.get(position.id), charge.amount)
                || self.exceeds_local_shares(position, charge.amount))
    }

    /// Reports that the charge at `index` did not fit, unless the ledger knows that or has no use for it.
    pub(super) fn report_rejection(&self, cells: &mut Cells, request: &Request<'_>, index: usize) {
        let charge = &request.charges[index];
        for position in
            std::iter::once(charge.key).chain(charge.overflow).filter_map(|key| self.accounts.position(key))
        {
            if self.accounts.needs_rejection_report(&position, charge.amount)
                && remaining(&position, cells.get(position.id)) < charge.amount.into()
                && (cells.get(position.id).is_some() || cells.has_room(request.tenant, position.id.key))
            {
                let (cell, queue) = cells.open(&position, request.tenant, || (request.label)(index));
                cell.rejected = charge.amount;
                queue.push(position.id, cell, Urgency::Routine);
            }
        }
    }
}
