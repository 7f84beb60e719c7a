//! Incremental cleanup. Each entry visits a few accounts: it drops expired ones, and brings the others up to date. A complete
//! pass allows crashed holders and removed quotas to be forgotten.

use config::period::PeriodKind;
use serde::{Deserialize, Serialize};

use super::Accounts;
use super::account::Account;
use super::holders::HolderRecord;
use super::ids::{AccountId, Minute};
use super::quotas::{AccountQuota, DAY};

/// Accounts that an entry visits in addition to two per item, so that the sweep outruns new keys.
pub(super) const SWEEP_MIN: usize = 4;
/// Accounts that a change of the calendar or of the configuration visits.
pub(super) const SWEEP_LARGE: usize = 2048;
/// How long the prepaid credit of a removed quota is kept.
const REMOVED_CREDIT_RETENTION: Minute = 35 * DAY;
/// How long an idle account of a concurrency limit is kept after its last overage. It has no period that would end.
const SLOT_OVERAGE_RETENTION: Minute = 7 * DAY;
/// Nodes stop using a removed quota within seconds.
const REMOVAL_GRACE: Minute = 2;
/// Beyond this number of removed quotas, those without accounts are dropped without waiting for late reports.
const REMOVED_QUOTAS_MAX: usize = 256;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Sweep {
    /// The last visited account.
    pub after: Option<AccountId>,
    /// Periods that end by this minute were final when the pass began.
    pub final_until: Minute,
}

impl Accounts {
    pub(super) fn sweep(&mut self, budget: usize) {
        let visited: Vec<_> = self.store.after(self.sweep.after).take(budget).cloned().collect();
        self.sweep.after = visited.last().filter(|_| visited.len() == budget).map(|(id, _)| *id);
        for (id, account) in visited {
            if self.has_expired(id, &account) {
                self.store.remove(id);
            } else if self.is_final(id.period) {
                self.record_crashes(id, account);
            } else {
                self.refresh(id);
            }
        }
        if self.sweep.after.is_none() {
            self.finish_pass();
        }
    }

    fn has_expired(&self, id: AccountId, account: &Account) -> bool {
        let Some(quota) = self.quotas.get(id.key.limit) else { return true };
        let is_old = match id.period.end() {
            Some(end) => end <= quota.schedule.kept_after && self.is_final(id.period),
            None if quota.is_concurrency() => {
                let details = account.details();
                let is_stale =
                    self.calendar.minute.saturating_sub(details.overage_at) > SLOT_OVERAGE_RETENTION;
                details.leases.is_empty() && (is_stale || self.is_retired(quota))
            }
            None => self.is_retired(quota),
        };
        is_old && self.last_jump().is_none()
    }

    /// Whether the quota was removed, and no node will report more usage for it.
    fn is_retired(&self, quota: &AccountQuota) -> bool {
        let is_credit = quota.definition.period == Some(PeriodKind::Never);
        let delay =
            REMOVAL_GRACE + if is_credit { REMOVED_CREDIT_RETENTION } else { quota.period_length_max() };
        quota.schedule.removed_at.is_some_and(|at| at.saturating_add(delay) <= self.calendar.final_until)
    }

    fn record_crashes(&mut self, id: AccountId, mut account: Account) {
        let Some(quota) = self.quotas.get(id.key.limit) else { return };
        account.crashes = self.balance(quota, id.period, account.limit, Some(&account)).crashes;
        self.store.set(id, account);
    }

    fn finish_pass(&mut self) {
        let is_protected = self.last_jump().is_some();
        let length_max = self.quotas.iter().map(|(_, quota)| quota.period_length_max()).max().unwrap_or(0);
        let final_until = std::mem::replace(&mut self.sweep.final_until, self.calendar.final_until);
        let is_recorded = |holder: &HolderRecord| {
            !is_protected && holder.last_minute.saturating_add(length_max) <= final_until
        };
        let now = self.now;
        self.holders.remove_if(|holder| {
            holder.has_crashed
                && !holder.holds_slots_at(now)
                && (!holder.has_allowance || is_recorded(holder))
        });

        let removed = || self.quotas.iter().filter(|(_, quota)| quota.schedule.removed_at.is_some());
        let has_too_many = removed().count() > REMOVED_QUOTAS_MAX;
        let obsolete = removed().filter(|(id, quota)| {
            !self.store.has_accounts_of(*id) && (has_too_many || self.is_retired(quota))
        });
        for id in obsolete.map(|(id, _)| id).collect::<Vec<_>>() {
            self.quotas.remove(id);
        }
    }
}
