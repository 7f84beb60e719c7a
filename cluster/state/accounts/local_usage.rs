//! Books what nodes have admitted from their local shares, without a quorum (docs/internals/quorum-loss.md).
//!
//! The ledger had set nothing aside for that usage, and the other nodes may have spent the whole limit
//! meanwhile. So it is billed only as far as the account is still free, and the rest is lost.

use std::sync::Arc;

use config::quota::Mode;
use serde::{Deserialize, Serialize};

use super::balance::clamp_to_u64;
use super::change::ReportItem;
use super::constraint::Demand;
use super::ids::AccountId;
use super::quotas::AccountQuota;
use super::{Accounts, UNLIMITED};
use crate::ids::RaftId;
use crate::secret::SecretKey;

/// Beyond this number, the journal that reported longest ago is forgotten.
const JOURNALS_MAX: usize = 1024;

/// Usage from a node's journal. It is resent unchanged until it is applied, even by a later process or under
/// a new Raft ID.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LocalReport {
    pub node: RaftId,
    /// The journal's random ID.
    pub journal: u128,
    /// Increases with each report of the journal.
    pub seq: u64,
    /// Only their labels and amounts count.
    pub items: Vec<ReportItem>,
}

/// The last applied [`LocalReport::seq`] of each journal, oldest first.
pub(super) type BookedJournals = Arc<Vec<(u128, u64)>>;

impl Accounts {
    /// The last applied report of a journal, or 0.
    pub(crate) fn journal_seq(&self, journal: u128) -> u64 {
        self.journals.iter().rfind(|(id, _)| *id == journal).map_or(0, |(_, seq)| *seq)
    }

    pub(super) fn apply_local_report(&mut self, report: &LocalReport, secret: Option<SecretKey>) {
        if report.seq <= self.journal_seq(report.journal) {
            return;
        }

        // The journal moves to the end of the list, which is ordered by the time of the last report.
        let journals = Arc::make_mut(&mut self.journals);
        journals.retain(|(id, _)| *id != report.journal);
        if journals.len() == JOURNALS_MAX {
            journals.remove(0);
        }
        journals.push((report.journal, report.seq));

        report.items.iter().for_each(|item| self.book_local(item, secret));
    }

    fn book_local(&mut self, item: &ReportItem, secret: Option<SecretKey>) {
        let Some(quota) = self.quotas.get(item.account.key.limit) else { return };
        if quota.is_concurrency() {
            return;
        }
        let Some(id) = self.account_for_local_usage(quota, item.account) else { return };
        let mut account = self.open(quota, id, item.label.as_ref());

        // Under an enforced limit, only what is still free is billed. The rest is booked as lost.
        let balance = self.balance(quota, id, &account);
        let has_ceiling = balance.limit != UNLIMITED && quota.definition.mode == Mode::Enforce;
        let free = clamp_to_u64(balance.free);
        let used = if has_ceiling { item.used.min(free) } else { item.used };
        let lost = item.lost.saturating_add(item.used - used);
        let billed = ReportItem { account: id, lost, ..item.with_cost(used) };
        let credit = self.book_with_credit(quota, &mut account, &billed, secret);

        if !self.has_ended(id) {
            self.update_constraint(quota, id, &mut account, Demand::Met);
        }
        self.save(id, account);
        self.save_credit(id, credit);
    }

    /// The account in which to book usage that a node has `reported`. `None` if the usage no longer counts.
    fn account_for_local_usage(&self, quota: &AccountQuota, reported: AccountId) -> Option<AccountId> {
        let tenant = self.tenant(quota, reported.key.tenant);
        let current = AccountId { period: quota.current_period(tenant, self.calendar.minute)?, ..reported };

        // The node chose the period by its own clock and its last state. That period may not have begun, or a
        // change of the billing anchor may have replaced it.
        let start = tenant.bounds(reported.period).start();
        let id = if start >= tenant.bounds(current.period).start() {
            current
        } else if self.has_account(reported) {
            reported
        } else {
            AccountId { period: quota.past_period(tenant, start), ..reported }
        };

        if quota.definition.is_fixed_window() && self.has_window_expired(id) {
            return None;
        }
        if !self.is_settled(id) {
            return Some(id);
        }

        // A final bill never changes, so the usage joins the current bill. Short periods drop it instead,
        // because the usage of many past minutes would exhaust the limit of the current minute.
        if quota.has_short_periods() { None } else { Some(current) }
    }
}
