//! Applies a holder's report: books its usage exactly once, then leases what it needs.

use super::Accounts;
use super::account::{Account, Lease};
use super::balance::clamp_to_u64;
use super::change::{Report, ReportItem};
use super::constraint::Demand;
use super::credit::Credit;
use super::ids::HolderId;
use super::quotas::AccountQuota;
use crate::records::EntryContext;

impl Accounts {
    /// Applies the next report of a live holder. Ignores a duplicate, and a report from another node.
    pub(super) fn apply_report(&mut self, report: &Report, entry: EntryContext) {
        let minute = self.calendar.minute;
        let Some(holder) = self.holders.get_mut(report.holder) else { return };
        if holder.has_crashed || holder.node != report.node || report.seq <= holder.seq {
            return;
        }
        // The preceding report is lost or late. The holder sends both reports again.
        if !entry.old_rules().before_pipelining() && report.seq != holder.seq + 1 {
            return;
        }

        holder.seq = report.seq;
        holder.last_minute = minute;
        holder.reported_at = self.now;
        self.absences.on_report(holder.id);

        // The holder cannot have seen a constraint that begins in the version that is being built.
        let synced_version = report.synced_version.min(self.version - 1);
        holder.synced_version = holder.synced_version.max(synced_version);

        // A minute in the future means that the report was built before the calendar was set back.
        if report.settled_until <= minute {
            holder.settled_until = holder.settled_until.max(report.settled_until);
        }

        for item in &report.items {
            self.apply_item(report.holder, item, entry);
        }

        if report.is_last {
            self.holders.remove_if(|holder| holder.id == report.holder);
        }
    }

    /// Books the usage of one account, and replaces the holder's lease in it.
    fn apply_item(&mut self, holder: HolderId, item: &ReportItem, entry: EntryContext) {
        let id = item.account;
        let Some(quota) = self.quotas.get(id.key.limit) else { return };
        if !self.accepts_reports_from(id, holder) {
            return;
        }
        if quota.definition.is_fixed_window() && self.has_window_expired(id) {
            return;
        }

        let mut account = self.open(quota, id, item.label.as_ref());
        let mut credit = self.book_with_credit(quota, &mut account, item, entry.secret);
        if let Some(credit) = &mut credit {
            self.divide_loss(quota, &mut account, item, credit);
        }

        // The holder returns what it does not retain. Its place in the queue for slots is kept by the ledger,
        // whereas its place in the queue of a budget comes with each report.
        let waiting_since = if quota.is_concurrency() {
            account.details().waiting_since(holder)
        } else {
            item.queued_since()
        };
        account.set_lease(Lease { holder, amount: item.retained, waiting_since });

        // A full table rejects a new account only if there is nothing to record. Admitted usage is always
        // booked, even beyond the table's capacity.
        let is_credit_charged = credit.as_ref().is_some_and(Credit::is_charged);
        let is_blank = account.is_blank() && !is_credit_charged;
        if is_blank && !self.has_account(id) && !self.has_room(id.key, || account.label.clone()) {
            return;
        }

        // An ended period admits no more requests, so nothing more is leased from it.
        let mut has_waiting_requests = false;
        if !self.has_ended(id) {
            let demand = if quota.is_concurrency() {
                self.lease_slots(&mut account, holder, item)
            } else if !self.old_rules().before_billing()
                && let Some(amount) = item.rejected()
            {
                self.record_rejection(quota, id, &mut account, amount);
                Demand::Met
            } else {
                self.lease_budget(quota, &mut account, credit.as_mut(), holder, item)
            };
            self.update_constraint(quota, id, &mut account, demand);
            has_waiting_requests = demand == Demand::Unmet || item.queued_since().is_some();
        }

        let credit_key = credit.as_ref().map(Credit::key);
        self.save(id, account);
        self.save_credit(id, credit);
        self.continue_grant_transfer(id);

        if let Some(credit_key) = credit_key
            && has_waiting_requests
            && !entry.old_rules().before_credit_prefetch()
        {
            self.recall_credit(id, credit_key);
        }
    }

    /// Adds the item's usage, overage and losses to the account.
    pub(super) fn book(&self, quota: &AccountQuota, account: &mut Account, item: &ReportItem) {
        if !self.old_rules().before_waivers()
            && let Some(waived) = item.waived()
        {
            account.bill(&quota.definition, item.used);
            account.details_mut().settled_losses.add(item.lost, waived);
        } else if !self.old_rules().before_billing() && !quota.is_concurrency() {
            // The ledger computes overage from the totals, and ignores how the holder has divided the cost.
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

    /// Increases the holder's lease by what its waiting requests need and by a prefetch, as far as both are
    /// free. With an overdraft, one request gets its whole amount if anything is free. The key's `credit`
    /// backs what requests need beyond that, but no prefetch.
    fn lease_budget(
        &self,
        quota: &AccountQuota,
        account: &mut Account,
        credit: Option<&mut Credit>,
        holder: HolderId,
        item: &ReportItem,
    ) -> Demand {
        let balance = self.balance(quota, item.account, account);
        let credit = credit.filter(|credit| self.backs_leases(item.account, &balance, credit));
        let backing = credit.as_deref().map_or(0, Credit::available);
        let free = clamp_to_u64(balance.free + i128::from(backing));

        // A lease that admits not even the smallest waiting request would only be withheld from other
        // holders.
        if free < quota.definition.required_for(item.needed_min) {
            return Demand::Unmet;
        }
        let for_requests = item.needed.min(free.max(item.needed_min));
        if for_requests > 0
            && let Some(credit) = credit
        {
            credit.pledge_all();
        }

        let waiting_since = item.queued_since();
        let prefetch = if balance.is_constrained || waiting_since.is_some() {
            0
        } else {
            // Half of an equal share leaves enough for the other holders to prefetch too.
            let holders = self.holders.live().count().max(1) as u64;
            item.prefetch.min(clamp_to_u64(balance.free).saturating_sub(for_requests) / (2 * holders))
        };

        let amount = item.retained.saturating_add(for_requests + prefetch);
        account.set_lease(Lease { holder, amount, waiting_since });

        if for_requests < item.needed { Demand::Unmet } else { Demand::Met }
    }

    /// Leases the slots that the holder needs and may have. The demand is unmet while any holder is waiting.
    fn lease_slots(&self, account: &mut Account, holder: HolderId, item: &ReportItem) -> Demand {
        let available = self.slots_for(account.details(), account.limit, holder, self.now);
        let leased = item.needed.min(available);

        let waiting_since = if leased == item.needed {
            None
        } else if leased > 0 {
            // The holder has had its turn, so its wait starts again.
            Some(self.version)
        } else {
            Some(account.details().waiting_since(holder).unwrap_or(self.version))
        };
        account.set_lease(Lease { holder, amount: item.retained.saturating_add(leased), waiting_since });

        let is_any_waiting = account.details().leases.iter().any(|lease| lease.waiting_since.is_some());
        if is_any_waiting { Demand::Unmet } else { Demand::Met }
    }
}
