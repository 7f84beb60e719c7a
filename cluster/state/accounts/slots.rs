//! Fair division of concurrency slots among the nodes that compete for them.
//!
//! A node with a queue of its own would reuse each slot forever. So the ledger records which holders wait. A
//! node returns a released slot if a waiting holder has fewer, and the ledger sets one slot aside for each
//! holder that has precedence.
//!
//! The queue of a budget uses the same record of waiting holders.

use super::Accounts;
use super::account::{Details, Lease, details_of};
use super::ids::{AccountId, HolderId};
use crate::ids::ClusterTime;

impl Accounts {
    /// The leases of the waiting holders. A holder that has stopped reporting does not count.
    pub(super) fn waiting<'a>(
        &'a self,
        details: &'a Details,
        now: ClusterTime,
    ) -> impl Iterator<Item = &'a Lease> {
        let leases = details.leases.iter();
        leases.filter(move |lease| {
            lease.waiting_since.is_some() && self.holders.holds_slots_at(lease.holder, now)
        })
    }

    /// Cluster time, `elapsed_ns` after the last change of the accounts.
    pub(crate) fn time_after(&self, elapsed_ns: u64) -> ClusterTime {
        ClusterTime(self.now.0.saturating_add(elapsed_ns))
    }

    /// The earliest [`ReportItem::queued_since`](super::ReportItem::queued_since) of a budget's other
    /// holders.
    pub(crate) fn queued_elsewhere(&self, id: AccountId, holder: HolderId, elapsed_ns: u64) -> Option<u64> {
        let others = self.other_waiting(details_of(self.stored(id)), holder, self.time_after(elapsed_ns));
        others.filter_map(|lease| lease.waiting_since).min()
    }

    fn other_waiting<'a>(
        &'a self,
        details: &'a Details,
        holder: HolderId,
        now: ClusterTime,
    ) -> impl Iterator<Item = &'a Lease> {
        self.waiting(details, now).filter(move |lease| lease.holder != holder)
    }

    /// The additional slots that `holder` can get at `now`. Holders with fewer slots have precedence, then
    /// those that have waited longer.
    pub(super) fn slots_for(&self, details: &Details, limit: u64, holder: HolderId, now: ClusterTime) -> u64 {
        // A lower rank has precedence. A holder that is not waiting yet ranks last among its equals.
        let rank = |lease: &Lease| (lease.amount, lease.waiting_since.unwrap_or(u64::MAX));
        let own = details.lease(holder).map_or((0, u64::MAX), rank);
        let ahead = self.other_waiting(details, holder, now).filter(|lease| rank(lease) < own).count();

        // One free slot is set aside for each holder that is ahead.
        let free = limit.saturating_sub(self.slots_leased(details, now));
        free.saturating_sub(ahead as u64)
    }

    /// Whether a report would get `holder` another slot, `elapsed_ns` after the last change of the accounts.
    pub(crate) fn has_slot_for(&self, id: AccountId, limit: u64, holder: HolderId, elapsed_ns: u64) -> bool {
        let now = self.time_after(elapsed_ns);
        self.slots_for(details_of(self.stored(id)), limit, holder, now) > 0
    }

    pub(crate) fn is_waiting_for_slots(&self, id: AccountId, holder: HolderId) -> bool {
        details_of(self.stored(id)).waiting_since(holder).is_some()
    }

    /// Whether `holder` must return a released slot instead of reusing it, while it has `in_use` others.
    pub(crate) fn must_yield_slot(&self, id: AccountId, holder: HolderId, in_use: u64) -> bool {
        let mut waiting = self.other_waiting(details_of(self.stored(id)), holder, self.now);
        waiting.any(|lease| lease.amount == 0 || lease.amount < in_use)
    }
}
