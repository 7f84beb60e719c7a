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
/// How much longer a final account is kept while its webhook is undelivered, unless half of the ledger is full.
const UNANNOUNCED_RETENTION: Minute = 35 * DAY;
/// How much longer than its accounts a moved period is remembered, so that the sweep reaches those first.
const MOVE_RETENTION: Minute = UNANNOUNCED_RETENTION + 366 * DAY;
/// Nodes stop using a removed quota within seconds.
pub(super) const REMOVAL_GRACE: Minute = 2;
/// Beyond this number of removed quotas, those without accounts are dropped without waiting for late reports.
const REMOVED_QUOTAS_MAX: usize = 256;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Sweep {
    /// The last visited account.
    pub after: Option<AccountId>,
    /// Periods that end by this minute were settled when the pass began.
    pub final_until: Minute,
}

impl Accounts {
    pub(super) fn sweep(&mut self, budget: usize) {
        self.sweep_fixed_windows(budget);

        let visited: Vec<_> = self.store.after(self.sweep.after).take(budget).cloned().collect();
        self.sweep.after = visited.last().filter(|_| visited.len() == budget).map(|(id, _)| *id);
        for (id, account) in visited {
            self.visit(id, account);
        }
        if self.sweep.after.is_none() {
            self.finish_pass();
        }
    }

    fn visit(&mut self, id: AccountId, mut account: Account) {
        let Some(quota) = self.quotas.get(id.key.limit) else { return self.store.remove(id) };
        if self.is_final(id) {
            Self::announce_final(quota, &mut account);
        }
        if self.has_expired(quota, id, &account) {
            self.delete(id);
        } else if self.is_settled(id) {
            account.crashes = self.balance(quota, id, &account).crashes;
            self.store.set(id, account);
        } else {
            self.refresh(id);
        }
    }

    fn delete(&mut self, id: AccountId) {
        if let Some(end) = self.bounds(id).end().filter(|_| self.has_billing)
            && let Some(quota) = self.quotas.get_mut(id.key.limit)
        {
            quota.history.deleted_until = quota.history.deleted_until.max(end);
        }
        self.store.remove(id);
    }

    fn has_expired(&self, quota: &AccountQuota, id: AccountId, account: &Account) -> bool {
        let shares = self.store.shares();
        let awaits_receiver = account.billing().events.is_final_due() && shares.total() < shares.limit() / 2;
        let grace = if awaits_receiver { UNANNOUNCED_RETENTION } else { 0 };
        let is_old = match quota.bounds(id).end() {
            Some(end) => end.saturating_add(grace) <= quota.schedule.kept_after && self.is_final(id),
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

    /// Forgets what a few overrides record about periods that need it no longer.
    pub(super) fn sweep_overrides(&mut self) {
        let mut changes = Vec::new();
        for (id, quota) in self.quotas.iter() {
            let expired_until =
                quota.schedule.kept_after.min(self.settled_until()).saturating_sub(MOVE_RETENTION);
            for (hash, old) in quota.overrides.due_for_sweep(self.calendar.minute) {
                let mut new = old.clone();
                new.billing.previous.take_if(|previous| previous.0 <= self.settled_until());
                new.billing.moves.retain(|moved| !moved.bounds.has_ended_by(expired_until));
                if new != *old {
                    changes.push((id, *hash, new));
                }
            }
        }
        for (id, hash, new) in changes {
            if let Some(quota) = self.quotas.get_mut(id) {
                quota.overrides.set(hash, new);
            }
        }
    }

    fn finish_pass(&mut self) {
        let is_protected = self.last_jump().is_some();
        let with_draws = self.quotas.iter().filter(|(_, quota)| quota.has_draws());
        let length_max = with_draws.map(|(_, quota)| quota.period_length_max()).max().unwrap_or(0);
        let final_until = std::mem::replace(&mut self.sweep.final_until, self.calendar.final_until);
        let is_recorded = |holder: &HolderRecord| {
            !is_protected && holder.last_minute.saturating_add(length_max) <= final_until
        };
        let now = self.now;
        self.holders.remove_if(|holder| {
            holder.has_crashed && !holder.holds_slots_at(now) && (!holder.may_draw || is_recorded(holder))
        });

        let removed = || self.quotas.iter().filter(|(_, quota)| quota.schedule.removed_at.is_some());
        let has_too_many = removed().count() > REMOVED_QUOTAS_MAX;
        let obsolete = removed().filter(|(id, quota)| {
            let has_accounts =
                self.store.has_accounts_of(*id) || self.fixed_windows.store.has_accounts_of(*id);
            !has_accounts && (has_too_many || self.is_retired(quota))
        });
        for id in obsolete.map(|(id, _)| id).collect::<Vec<_>>() {
            self.quotas.remove(id);
        }
    }
}
