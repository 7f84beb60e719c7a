//! Decides when the bill of a period is final. An account passes through three stages:
//!
//! 1. **Ended**: the calendar has reached the end of its period, or an operator has closed the period.
//! 2. **Settled**: every live holder has reported the period's finished requests, and has a lease for each
//!    request that is still open.
//! 3. **Final**: no live holder has a lease in the account, so its bill can no longer change.
//!
//! A stream that outlasts its period therefore delays only the bill of its own key.

use super::Accounts;
use super::account::details_of;
use super::ids::{AccountId, HolderId, Minute, PeriodId};
use crate::ids::{LimitId, RaftId};

impl Accounts {
    /// The real bounds of an account's period. They differ from those in its ID if the billing anchor changed
    /// during it.
    pub fn bounds(&self, id: AccountId) -> PeriodId {
        self.quotas.get(id.key.limit).map_or(id.period, |quota| quota.bounds(id))
    }

    /// Whether the period admits no more requests.
    pub fn has_ended(&self, id: AccountId) -> bool {
        self.bounds(id).has_ended_by(self.calendar.minute) || self.is_closed(id)
    }

    /// Periods that end by this minute get no new account. Only requests that are still open can add to their
    /// usage.
    pub fn settled_until(&self) -> Minute {
        self.calendar.final_until
    }

    /// Advances [`Accounts::settled_until`] as far as the slowest live holder has settled, or to the current
    /// minute if no holder is live. Must follow every change of the calendar or of the holders.
    pub(super) fn settle_periods(&mut self) {
        let by_holder = self.holders.live().map(|holder| holder.settled_until);
        let settled_by_all = by_holder.fold(self.calendar.minute, Minute::min);
        self.calendar.final_until = self.calendar.final_until.max(settled_by_all);
    }

    pub(super) fn is_settled(&self, id: AccountId) -> bool {
        self.bounds(id).has_ended_by(self.settled_until())
    }

    /// Whether the account can no longer change.
    pub fn is_final(&self, id: AccountId) -> bool {
        if !self.is_settled(id) {
            return false;
        }
        if self.old_rules().before_billing() {
            return true;
        }

        // The lease of a live holder stands for open requests, whose costs are still to be reported.
        // A lease of 0 is only a place in the queue, and its holder can no longer report to the account.
        let leases = details_of(self.stored(id)).leases.iter();
        let mut open = leases.filter(|lease| lease.amount > 0 || self.old_rules().before_subscriptions());
        !open.any(|lease| self.holders.is_live(lease.holder))
    }

    /// Whether a live holder can still report to the account.
    pub(super) fn accepts_reports_from(&self, id: AccountId, holder: HolderId) -> bool {
        !self.is_settled(id) || self.has_open_requests(id, holder)
    }

    fn has_open_requests(&self, id: AccountId, holder: HolderId) -> bool {
        !self.old_rules().before_billing() && self.lease(id, holder) > 0
    }

    /// The nodes whose reports an account of an ended period still needs in order to become final.
    pub fn awaited_nodes(&self, id: AccountId) -> Vec<RaftId> {
        if !self.has_ended(id) || self.is_final(id) {
            return Vec::new();
        }

        let period = self.bounds(id);
        let awaited = self.holders.live().filter(|holder| {
            let has_settled = period.has_ended_by(holder.settled_until);
            !has_settled || self.has_open_requests(id, holder.id)
        });
        awaited.map(|holder| holder.node).collect()
    }

    /// Each registered node, with its own [`Accounts::settled_until`].
    pub fn settled_by_node(&self) -> impl Iterator<Item = (RaftId, Minute)> {
        self.holders.live().map(|holder| (holder.node, holder.settled_until))
    }

    /// Accounts of the quota's periods that end by this minute may have been deleted.
    pub fn expired_until(&self, quota: LimitId) -> Option<Minute> {
        self.quotas.get(quota).map(|quota| quota.schedule.kept_after.max(quota.schedule.deleted_until))
    }
}
