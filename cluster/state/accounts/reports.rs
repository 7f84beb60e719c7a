//! Applies a holder's report: books its usage exactly once, then leases what it needs.

use std::time::Duration;

use super::Accounts;
use super::account::{Account, Constraint, Lease};
use super::change::{Report, ReportItem};
use super::ids::{AccountId, HolderId};
use super::quotas::AccountQuota;
use crate::pipeline::PIPELINING_SINCE;
use crate::times::ns;

/// An account stays constrained at least this long.
const CONSTRAINED_MIN: Duration = Duration::from_secs(2);

impl Accounts {
    pub(super) fn apply_report(&mut self, report: &Report, protocol: u16) {
        let minute = self.calendar.minute;
        let Some(holder) = self.holders.get_mut(report.holder) else { return };
        if holder.has_crashed || holder.node != report.node || report.seq <= holder.seq {
            return;
        }
        // Its predecessor is lost or late. The holder sends both again.
        if protocol >= PIPELINING_SINCE && report.seq != holder.seq + 1 {
            return;
        }
        holder.seq = report.seq;
        // An account that becomes constrained in this very version has not been seen by the holder.
        holder.synced_version = report.synced_version.min(self.version - 1).max(holder.synced_version);
        holder.last_minute = minute;
        holder.reported_at = self.now;
        // A later minute dates from before the calendar was set back.
        if report.settled_until <= minute {
            holder.settled_until = holder.settled_until.max(report.settled_until);
        }
        for item in &report.items {
            if let Some(account) = self.account_after(report.holder, item) {
                self.save(item.account, account);
            }
        }
        if report.is_last {
            self.holders.remove_if(|holder| holder.id == report.holder);
        }
    }

    /// `None` if the item has no effect.
    fn account_after(&self, holder: HolderId, item: &ReportItem) -> Option<Account> {
        let id = item.account;
        let quota = self.quotas.get(id.key.limit).filter(|_| self.is_open_for(id, holder))?;
        if quota.definition.is_fixed_window() && self.has_window_expired(id) {
            return None;
        }

        let mut account = self.open(quota, id, item.label.as_ref());
        self.book(quota, &mut account, item);
        let waiting_since = match quota.is_concurrency() {
            true => account.details().lease(holder).and_then(|lease| lease.waiting_since),
            false => item.queued_since(),
        };
        account.set_lease(Lease { holder, amount: item.retained, waiting_since });
        // Usage is never refused, so nodes can exceed the bound by the keys that they have already admitted.
        if account.is_blank() && self.stored(id).is_none() && !self.has_room(id.key) {
            return None;
        }
        if !self.has_ended(id) {
            let is_short = if quota.is_concurrency() {
                self.lease_slots(&mut account, holder, item)
            } else if let Some(amount) = item.rejected().filter(|_| self.has_billing) {
                self.record_rejection(quota, id, &mut account, amount);
                false
            } else {
                self.lease_budget(quota, &mut account, holder, item)
            };
            self.update_constraint(quota, id, &mut account, is_short);
        }
        Some(account)
    }

    /// Adds the item's amounts.
    pub(super) fn book(&self, quota: &AccountQuota, account: &mut Account, item: &ReportItem) {
        if self.has_billing && !quota.is_concurrency() {
            account.bill(&quota.definition, item.used.saturating_add(item.overage));
        } else {
            account.used = account.used.saturating_add(item.used);
            if item.overage > 0 {
                let details = account.details_mut();
                details.overage = details.overage.saturating_add(item.overage);
                details.overage_at = self.calendar.minute;
            }
        }
        if item.lost > 0 || !item.models.is_empty() {
            let details = account.details_mut();
            details.lost = details.lost.saturating_add(item.lost);
            details.models.add_all(&item.models);
        }
    }

    /// Returns whether waiting requests got less than they need.
    fn lease_budget(
        &self,
        quota: &AccountQuota,
        account: &mut Account,
        holder: HolderId,
        item: &ReportItem,
    ) -> bool {
        let balance = self.balance(quota, item.account, account);
        let free = u64::try_from(balance.free.max(0)).unwrap_or(u64::MAX);
        if free < item.needed_min {
            return true;
        }
        let needed = item.needed.min(free);
        // Leaves enough for the other holders to prefetch too.
        let prefetch_max = (free - needed) / (2 * self.holders.live().count().max(1) as u64);
        let waiting_since = item.queued_since();
        let prefetch = if balance.is_constrained || waiting_since.is_some() {
            0
        } else {
            item.prefetch.min(prefetch_max)
        };
        let amount = item.retained.saturating_add(needed + prefetch);
        account.set_lease(Lease { holder, amount, waiting_since });
        needed < item.needed
    }

    /// Returns whether any holder waits for a slot.
    fn lease_slots(&self, account: &mut Account, holder: HolderId, item: &ReportItem) -> bool {
        let leased = item.needed.min(self.slots_for(account.details(), account.limit, holder, self.now));
        let waiting_before = account.details().lease(holder).and_then(|lease| lease.waiting_since);
        let waiting_since = waiting_before.filter(|_| leased == 0).unwrap_or(self.version);
        let waiting_since = (leased < item.needed).then_some(waiting_since);
        account.set_lease(Lease { holder, amount: item.retained.saturating_add(leased), waiting_since });
        account.details().leases.iter().any(|lease| lease.waiting_since.is_some())
    }

    pub(super) fn update_constraint(
        &self,
        quota: &AccountQuota,
        id: AccountId,
        account: &mut Account,
        is_short: bool,
    ) {
        let is_short = is_short
            || (!quota.is_concurrency() && self.waiting(account.details(), self.now).next().is_some());
        let constraint = account.details().constraint;
        if let Some(constraint) = constraint {
            if is_short || self.now.0.saturating_sub(constraint.since.0) < ns(CONSTRAINED_MIN) {
                return;
            }
            // Without the constraint, every holder's draw is set aside again.
            account.details_mut().constraint = None;
        }
        let balance = self.balance(quota, id, account);
        let margin = i128::from(balance.draws.margin());
        let is_constrained = match constraint {
            Some(_) => balance.free <= 2 * margin,
            None => is_short || balance.free < margin,
        };
        if is_constrained {
            let new = Constraint { version: self.version, since: self.now };
            account.details_mut().constraint = Some(constraint.unwrap_or(new));
        }
    }
}
