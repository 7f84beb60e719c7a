//! When an account's bill is complete.
//!
//! A holder settles a period as soon as it has reported every request that has ended, and has a lease for every one that is still
//! open. From protocol 6, such a lease keeps only its own account from becoming final.

use serde::{Deserialize, Serialize};

use super::Accounts;
use super::account::details_of;
use super::ids::{AccountId, HolderId, Minute, PeriodId};
use crate::ids::{LimitId, RaftId};

/// Beyond this number, the two oldest gaps are merged.
const GAPS_MAX: usize = 64;

/// A time whose usage may be missing, because the cluster was restored or recovered. This is also the layout in snapshots.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Gap {
    /// Periods that ended by this minute were settled in the surviving data.
    pub from: Minute,
    /// The last affected minute. `None` until the calendar has advanced.
    pub to: Option<Minute>,
}

impl Gap {
    pub fn overlaps(self, period: PeriodId) -> bool {
        !period.has_ended_by(self.from) && self.to.is_none_or(|to| period.start() <= to)
    }
}

impl Accounts {
    /// The real bounds of an account's period. They differ from those in its ID if the billing anchor changed during it.
    pub fn bounds(&self, id: AccountId) -> PeriodId {
        self.quotas.get(id.key.limit).map_or(id.period, |quota| quota.bounds(id))
    }

    pub fn has_ended(&self, id: AccountId) -> bool {
        self.bounds(id).has_ended_by(self.calendar.minute)
    }

    /// Periods that end by this minute get no new account. Only requests that are still open can add to their usage.
    pub fn settled_until(&self) -> Minute {
        self.calendar.final_until
    }

    pub(super) fn is_settled(&self, id: AccountId) -> bool {
        self.bounds(id).has_ended_by(self.settled_until())
    }

    /// Whether the account can no longer change.
    pub fn is_final(&self, id: AccountId) -> bool {
        let mut leases = details_of(self.stored(id)).leases.iter();
        self.is_settled(id) && !(self.has_billing && leases.any(|lease| self.holders.is_live(lease.holder)))
    }

    /// Whether a live holder can still report to the account.
    pub(super) fn is_open_for(&self, id: AccountId, holder: HolderId) -> bool {
        !self.is_settled(id) || self.has_open_requests(id, holder)
    }

    fn has_open_requests(&self, id: AccountId, holder: HolderId) -> bool {
        self.has_billing && self.lease(id, holder) > 0
    }

    /// The nodes whose reports an account of an ended period still needs in order to become final.
    pub fn awaited_nodes(&self, id: AccountId) -> Vec<RaftId> {
        if !self.has_ended(id) || self.is_final(id) {
            return Vec::new();
        }
        let period = self.bounds(id);
        let awaited = self
            .holders
            .live()
            .filter(|it| !period.has_ended_by(it.settled_until) || self.has_open_requests(id, it.id));
        awaited.map(|holder| holder.node).collect()
    }

    /// Each registered node, with its own [`Accounts::settled_until`].
    pub fn settled_by_node(&self) -> impl Iterator<Item = (RaftId, Minute)> {
        self.holders.live().map(|holder| (holder.node, holder.settled_until))
    }

    /// Accounts of the quota's periods that end by this minute may have been deleted.
    pub fn expired_until(&self, quota: LimitId) -> Option<Minute> {
        self.quotas.get(quota).map(|quota| quota.schedule.kept_after.max(quota.history.deleted_until))
    }

    /// Oldest first.
    pub fn gaps(&self) -> &[Gap] {
        &self.gaps
    }

    /// Must precede the end of the holders in a restore or a recovery.
    pub(super) fn open_gap(&mut self) {
        if self.gaps.len() == GAPS_MAX {
            let oldest = self.gaps.remove(0);
            self.gaps[0].from = oldest.from;
        }
        self.gaps.push(Gap { from: self.settled_until(), to: None });
    }

    /// Must follow an advance of the calendar from `previous`.
    pub(super) fn close_gaps(&mut self, previous: Minute) {
        // A single step means that the calendar was already current.
        let last = if self.calendar.minute == previous + 1 { previous } else { self.calendar.minute };
        for gap in &mut self.gaps {
            gap.to.get_or_insert(last);
        }
    }
}
