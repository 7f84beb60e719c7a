//! Incremental cleanup. An entry that has account commands, or changes the calendar or the configuration,
//! visits some accounts: it drops expired ones, and brings the others up to date. So does a tenant change that
//! some accounts follow only later. A complete pass allows crashed holders and removed quotas
//! to be forgotten.
//!
//! Final accounts move to the history, which has a sweep of its own. So a pass, and with it the delay of a
//! webhook for a final bill, does not grow with `keep_periods`.

use config::period::PeriodKind;

use super::Accounts;
use super::account::Account;
use super::ids::{AccountId, Minute};
use super::quotas::{AccountQuota, DAY};
use crate::ids::LimitId;

/// Accounts that an entry visits in addition to two per item, so that the sweep outruns new keys.
pub(super) const SWEEP_MIN: usize = 4;
/// Accounts that a change of the calendar or of the configuration visits.
pub(crate) const SWEEP_LARGE: usize = 2048;
/// How long a pass takes at most, however few requests there are.
const PASS_MINUTES: u64 = 10;
/// How long the prepaid credit of a removed quota is kept.
const REMOVED_CREDIT_RETENTION: Minute = 35 * DAY;
/// How long an idle account of a concurrency limit is kept after its last overage. It has no period that
/// would end.
const SLOT_OVERAGE_RETENTION: Minute = 7 * DAY;
/// How much longer a final account is kept while its webhook is undelivered, unless half of the ledger is
/// full.
pub(super) const UNANNOUNCED_RETENTION: Minute = 35 * DAY;
/// How much longer than its accounts a moved period is remembered, so that the sweep reaches those first.
const MOVE_RETENTION: Minute = UNANNOUNCED_RETENTION + 366 * DAY;
/// Nodes stop using a removed quota within seconds.
pub(super) const REMOVAL_GRACE: Minute = 2;
/// Beyond this number of removed quotas, those without accounts are dropped without waiting for late reports.
const REMOVED_QUOTAS_MAX: usize = 256;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Sweep {
    /// The last visited account.
    pub after: Option<AccountId>,
    /// Periods that end by this minute were settled when the pass began.
    pub final_until: Minute,
}

impl Accounts {
    /// How many entries without commands the leader should write per minute, because each sweeps as much as a
    /// change of the calendar does.
    pub(crate) fn extra_sweeps(&self) -> u64 {
        self.open_row_count().max(self.store.history().totals().blocks) / (PASS_MINUTES * SWEEP_LARGE as u64)
    }

    /// Visits the next `budget` accounts. After the last account, the next call starts a new pass.
    pub(crate) fn sweep(&mut self, budget: usize) {
        #[cfg(test)]
        let budget = budget.min(super::tests::SWEEP_MAX.get());

        self.sweep_fixed_windows(budget);
        self.sweep_pledges(budget);
        // A visit to a block takes longer, and covers many accounts.
        self.sweep_history(budget / 2);

        let visited: Vec<_> = self.store.after(self.sweep.after).take(budget).map(|(id, _)| *id).collect();
        let is_end_of_pass = visited.len() < budget;
        self.sweep.after = if is_end_of_pass { None } else { visited.last().copied() };

        for id in visited {
            // This precedes the move to the history. It changes another account, so none is copied in advance.
            self.continue_grant_transfer(id);
            if let Some(account) = self.store.get(id).cloned() {
                self.sweep_account(id, account);
            }
        }
        if self.sweep.after.is_none() {
            self.finish_pass();
        }
    }

    /// Deletes an account if it has expired, and otherwise brings it up to date.
    pub(super) fn sweep_account(&mut self, id: AccountId, mut account: Account) {
        if self.has_missed_changes(id) {
            self.refresh(id);
            account = self.store.get(id).cloned().unwrap_or(account);
        }

        let Some(quota) = self.quotas.get(id.key.limit) else {
            self.store.remove(id);
            return;
        };

        let standing = self.standing(quota, id.key, &account.label);
        if standing != account.standing {
            account.standing = standing;
            self.store.set(id, account.clone());
        }

        // This precedes the check for expiry, because a due webhook extends the retention.
        if self.is_final(id) {
            Self::update_final_event(quota, &mut account);
        }

        if self.has_expired(quota, id, &account) {
            self.delete(id);
        } else if self.is_settled(id) {
            // The account records how many draws it has lost, so that the crashed holders can be forgotten.
            account.crashes = self.balance(quota, id, &account).crashes;
            self.save_settled(id, account);
        } else {
            self.refresh(id);
        }
    }

    fn delete(&mut self, id: AccountId) {
        if !self.old_rules().before_billing()
            && let Some(end) = self.bounds(id).end()
        {
            self.record_deletion(id.key.limit, end);
        }
        self.store.remove(id);
    }

    /// Records that an account of a period with this end has expired.
    pub(super) fn record_deletion(&mut self, quota: LimitId, end: Minute) {
        if let Some(quota) = self.quotas.get_mut(quota) {
            quota.schedule.deleted_until = quota.schedule.deleted_until.max(end);
        }
    }

    fn has_expired(&self, quota: &AccountQuota, id: AccountId, account: &Account) -> bool {
        if self.is_expiry_paused() {
            return false;
        }

        match quota.bounds(id).end() {
            Some(end) => {
                // An undelivered webhook for the final bill extends the retention, unless room is short.
                let waits_for_webhook =
                    account.details().events.is_final_due() && !self.account_room().is_half_full();
                let grace = if waits_for_webhook { UNANNOUNCED_RETENTION } else { 0 };
                end.saturating_add(grace) <= quota.schedule.kept_after && self.is_final(id)
            }
            None if quota.is_concurrency() => {
                let details = account.details();
                let overage_age = self.calendar.minute.saturating_sub(details.overage_at);
                details.leases.is_empty() && (overage_age > SLOT_OVERAGE_RETENTION || self.is_retired(quota))
            }
            // Prepaid credit lasts as long as its quota or its pledges.
            None => self.is_retired(quota) && account.details().pledged == 0,
        }
    }

    /// Whether the quota was removed, and no node will report more usage for it.
    fn is_retired(&self, quota: &AccountQuota) -> bool {
        let Some(removed_at) = quota.schedule.removed_at else { return false };

        let is_prepaid_credit = quota.definition.period == Some(PeriodKind::Never);
        let retention = if is_prepaid_credit { REMOVED_CREDIT_RETENTION } else { quota.period_length_max() };
        removed_at.saturating_add(REMOVAL_GRACE + retention) <= self.settled_until()
    }

    /// Visits one page of each quota's overrides. Drops the terms of a previous period once it is settled,
    /// the record of a moved period once its accounts have expired, and copies that are no longer read.
    pub(super) fn sweep_overrides(&mut self) {
        let mut changes = Vec::new();
        for (id, quota) in self.quotas.iter() {
            let expired_until =
                quota.schedule.kept_after.min(self.settled_until()).saturating_sub(MOVE_RETENTION);
            for (hash, old) in quota.overrides.due_for_sweep(self.calendar.minute) {
                let mut new = old.clone();
                if let Some((end, _)) = old.previous.as_deref()
                    && *end <= self.settled_until()
                {
                    new.previous = None;
                }
                new.moves.retain(|moved| !moved.bounds.has_ended_by(expired_until));
                new.closed.retain(|closed| closed.end > expired_until);
                if let Some(references) = &quota.references {
                    new.remove_copies(references);
                }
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
        // The pass has recorded the lost draws of all periods that were settled when it began.
        let recorded_until = self.sweep.final_until;
        self.sweep.final_until = self.settled_until();

        // A period that is closed at 10:00:20 ends at 10:01, and needs the values that the rest of 10:00 replaces.
        let closing_minutes = Minute::from(self.keeps_closed_terms);
        self.replay.finish_pass(self.settled_until().saturating_sub(closing_minutes));
        self.forget_crashed_holders(recorded_until);
        self.forget_removed_quotas();
    }

    /// Drops the crashed holders on which no balance depends any longer.
    ///
    /// - `recorded_until`: the accounts of periods that end by this minute have recorded their lost draws.
    fn forget_crashed_holders(&mut self, recorded_until: Minute) {
        let with_draws = self.quotas.iter().filter(|(_, quota)| quota.has_draws());
        let longest_period = with_draws.map(|(_, quota)| quota.period_length_max()).max().unwrap_or(0);
        let is_expiry_paused = self.is_expiry_paused();
        let now = self.now;

        self.holders.remove_if(|holder| {
            // A crashed holder's slots count until they expire, because a removed node may still be running.
            if !holder.has_crashed || holder.holds_slots_at(now) {
                return false;
            }
            if !holder.may_draw {
                return true;
            }

            // Every period from which the holder may have drawn ends by this minute.
            let last_period_end = holder.last_minute.saturating_add(longest_period);
            !is_expiry_paused && last_period_end <= recorded_until
        });
    }

    /// Drops the removed quotas that have no accounts left.
    fn forget_removed_quotas(&mut self) {
        let removed = || self.quotas.iter().filter(|(_, quota)| quota.is_removed());
        let has_too_many = removed().count() > REMOVED_QUOTAS_MAX;

        let mut obsolete = Vec::new();
        for (id, quota) in removed() {
            let has_accounts = self.store.has_accounts_of(id) || self.fixed_windows.store.has_accounts_of(id);
            if !has_accounts && (has_too_many || self.is_retired(quota)) {
                obsolete.push(id);
            }
        }

        for id in obsolete {
            self.quotas.remove(id);
        }
    }
}
