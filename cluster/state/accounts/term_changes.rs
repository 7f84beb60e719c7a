//! Applies changes of plans, defaults and tenant records, and records the values that they replace for
//! `replay`. The cost depends only on the size of the change.

use std::collections::BTreeSet;

use config::quota::{KeyPart, Plan};

use super::Accounts;
use super::ids::{Minute, PeriodId};
use super::quotas::{AccountQuota, Quotas};
use super::references::{Amounts, Backfill, OwnSettings, PlanTable, References, is_by_tenant, plan_hash};
use super::sweep::{REMOVAL_GRACE, SWEEP_LARGE};
use super::timeline::{Horizon, Moment};
use crate::ids::{Key, LimitId};
use crate::tenant_index::TenantIndex;

/// Accounts that a change of tenants or of an API key visits. It is small, because an import or a month's end
/// has thousands of such changes, and each adds only one value to a timeline.
const SWEEP_SMALL: usize = 256;
/// A change that leaves more unswept values than this in a timeline visits [`SWEEP_LARGE`] accounts instead.
const UNSWEPT_VALUES_MAX: usize = 4;

impl Accounts {
    /// The moment of the next change. Its serial is used up only if something is recorded.
    pub(super) fn next_moment(&self) -> Moment {
        Moment { serial: self.replay.horizon.latest.serial + 1, minute: self.calendar.minute }
    }

    /// Must follow a change that began with [`Accounts::next_moment`]. It bounds the length of the timelines.
    ///
    /// - `changed`: the hashes of tenants, or the values of an API key's quota keys.
    pub(super) fn sweep_if_recorded(&mut self, moment: Moment, changed: &[u64]) {
        let horizon = self.replay.horizon;
        if horizon.latest.serial < moment.serial {
            return;
        }

        let has_long_timeline = |references: &References| {
            changed
                .iter()
                .any(|hash| references.settings_since(*hash, horizon.swept).len() > UNSWEPT_VALUES_MAX)
        };
        let is_behind =
            self.quotas.iter().filter_map(|(_, quota)| quota.references.as_ref()).any(has_long_timeline);
        self.sweep_after_change(if is_behind { SWEEP_LARGE } else { SWEEP_SMALL });
    }

    /// The sweep waits for an undo, because it would record the terms of a later period in reopened accounts.
    pub(super) fn sweep_after_change(&mut self, budget: usize) {
        if !self.replay.horizon.has_pending_set_back {
            self.sweep(budget);
        }
    }

    fn start_recording(&mut self, moment: Moment) -> Horizon {
        self.replay.horizon.latest = moment;
        self.replay.horizon
    }

    /// Must follow every change of the quotas' definitions. `before` has the quotas before it.
    pub(super) fn set_plans(&mut self, before: &Quotas, plans: &[Plan], moment: Moment) {
        let ids: Vec<LimitId> = self.quotas.iter().map(|(id, _)| id).collect();
        for id in ids {
            let Some(quota) = self.quotas.get(id) else { continue };
            let default = quota.active_default();
            if !quota.is_removed() {
                let table = PlanTable::of(&quota.definition, plans);
                self.set_plan_table(id, table, moment);
            }

            if let Some(replaced) = before.get(id).map(AccountQuota::active_default)
                && replaced != default
            {
                self.record_default(id, replaced, moment);
            }
        }
    }

    fn set_plan_table(&mut self, id: LimitId, table: PlanTable, moment: Moment) {
        let Some(quota) = self.quotas.get_mut(id) else { return };
        let Some(references) = &mut quota.references else {
            let backfill = if quota.definition.is_per_client() { Some(Backfill::default()) } else { None };
            quota.references = Some(References::new(table, backfill));
            return;
        };

        let old = std::mem::replace(&mut references.plans, table).by_name;
        if !quota.definition.records_usage() {
            return;
        }

        let new = &references.plans.by_name;
        let changed: BTreeSet<_> =
            old.keys().chain(new.keys()).filter(|name| old.get(*name) != new.get(*name)).collect();
        for name in changed {
            self.replay.horizon.latest = moment;
            references.last_edit = moment.serial;

            let hash = plan_hash(name);
            let mut timeline = references.earlier_plans.get(&hash).cloned().unwrap_or_default();
            timeline.push(old.get(name).copied(), self.replay.horizon);
            references.earlier_plans.set(&hash, Some(timeline));
        }
    }

    fn record_default(&mut self, id: LimitId, replaced: Option<Amounts>, moment: Moment) {
        if !self.quotas.get(id).is_some_and(AccountQuota::has_timelines) {
            return;
        }

        let horizon = self.start_recording(moment);
        if let Some(references) = self.quotas.references_mut(id) {
            references.last_edit = moment.serial;
            references.earlier_defaults.push(replaced, horizon);
        }
    }

    pub(super) fn note_set_back(&mut self) {
        self.replay.horizon.has_pending_set_back = self.quotas.iter().any(|(_, quota)| quota.has_timelines());

        if self.replay.horizon.has_pending_set_back && self.may_history_reopen() {
            self.replay.horizon.awaits_history = true;
            self.history_sweep.after = None;
        }
    }

    /// Lets the periods that a set-back has reopened adopt the terms that have changed since their end. Must
    /// not be called while scheduled changes remain to be undone, which would then appear on bills.
    pub(super) fn record_pending_set_back(&mut self) {
        if !std::mem::take(&mut self.replay.horizon.has_pending_set_back) {
            return;
        }

        let moment = self.next_moment();
        let defaults: Vec<_> = self.quotas.iter().map(|(id, quota)| (id, quota.active_default())).collect();
        for (id, default) in defaults {
            self.record_default(id, default, moment);
        }
    }

    /// Adopts the tenants' current settings. `before` has the quotas under which the old settings applied.
    /// Returns the hashes of the changed tenants.
    pub(super) fn set_tenants(&mut self, before: &Quotas, tenants: TenantIndex, moment: Moment) -> Vec<u64> {
        let old_tenants = std::mem::replace(&mut self.tenants, tenants);

        // At the protocol switch and for the first quota, there is none, and all tenants would differ.
        let is_affected =
            |quota: &AccountQuota| quota.references.is_some() && is_by_tenant(&quota.definition);
        let affected: Vec<_> = before.iter().filter(|(_, quota)| is_affected(quota)).collect();
        if affected.is_empty() {
            return Vec::new();
        }

        let changed = self.tenants.differences(&old_tenants);
        for &hash in &changed {
            for &(limit, old_quota) in &affected {
                self.change_tenant(Key { limit, tenant: hash, value: hash }, old_quota, &old_tenants, moment);
            }
        }
        changed
    }

    /// - `key`: the tenant's key in a quota that is keyed by tenant alone.
    fn change_tenant(
        &mut self,
        key: Key,
        old_quota: &AccountQuota,
        old_tenants: &TenantIndex,
        moment: Moment,
    ) {
        let Some(quota) = self.quotas.get(key.limit) else { return };
        let old_tenant = old_quota.tenant(old_tenants, key.tenant);
        let old_settings = old_quota.own_settings(old_tenants, key.tenant);
        let has_new_settings = quota.own_settings(&self.tenants, key.tenant) != old_settings;
        let cycle = quota.anchor_cycle(quota.record(&self.tenants, key.tenant));
        if !has_new_settings && cycle == old_tenant.cycle {
            return;
        }

        // Without a calendar there are neither periods nor accounts.
        let Some(period) = quota.current_period(old_tenant, self.calendar.minute) else { return };
        let previous_end = old_tenant.bounds(period).start();

        // The accounts of keys with several parts cannot be found, so they follow the change later.
        let has_composite_keys =
            quota.definition.key != [KeyPart::Tenant] && self.store.room().has_composite_keys(key.tenant);
        if has_new_settings && (has_composite_keys || self.needs_old_settings(key, previous_end)) {
            self.record_settings(key.limit, key.tenant, old_settings, moment);
        }

        if cycle != old_tenant.cycle {
            let is_unused = self.is_tenant_unused(key, previous_end);
            let Some(quota) = self.quotas.get_mut(key.limit) else { return };
            let mut tenant = old_tenant.to_override();
            quota.change_cycle(&mut tenant, cycle, moment.minute, is_unused);
            quota.overrides.set(key.tenant, tenant);
        }
        self.refresh_current(key);
    }

    /// Whether the old settings of a key matter after its current account has followed their change.
    ///
    /// - `previous_end`: the start of the key's current period.
    pub(super) fn needs_old_settings(&self, key: Key, previous_end: Minute) -> bool {
        let Some(quota) = self.quotas.get(key.limit) else { return false };
        let Some(references) = &quota.references else { return false };
        let last_change = |hash| references.earlier_settings.get(&hash)?.last_change();

        // An account of an earlier period may yet have to replay an edit under the old settings.
        let swept = self.replay.horizon.swept;
        let is_api_key = key.value != key.tenant;
        let has_tenant_changed =
            is_api_key && last_change(key.tenant).is_some_and(|last| last.serial > swept);
        if (references.last_edit > swept || has_tenant_changed) && self.store.has_key(key) {
            return true;
        }

        // A first report for a quota that was just removed needs the settings at the removal.
        if quota.schedule.removed_at.is_some_and(|at| at.saturating_add(REMOVAL_GRACE) > self.settled_until())
        {
            return true;
        }

        // A late first report needs the settings before the first change in the current period.
        previous_end > self.settled_until()
            && last_change(key.value).is_none_or(|last| last.minute < previous_end)
    }

    /// - `hash`: that of a tenant, or the value of an API key's quota key.
    pub(super) fn record_settings(&mut self, id: LimitId, hash: u64, replaced: OwnSettings, moment: Moment) {
        if !self.quotas.get(id).is_some_and(AccountQuota::has_timelines) {
            return;
        }

        let horizon = self.start_recording(moment);
        if let Some(references) = self.quotas.references_mut(id) {
            let mut timeline = references.earlier_settings.get(&hash).cloned().unwrap_or_default();
            timeline.push(replaced, horizon);
            references.earlier_settings.set(&hash, Some(timeline));
        }
    }

    /// Records that later changes do not apply to this period of the key's tenant.
    pub(super) fn record_closure(&mut self, key: Key, period: PeriodId) {
        let Some(quota) = self.quotas.get(key.limit) else { return };
        let settings = OwnSettings { closed: Some(period), ..quota.own_settings(&self.tenants, key.tenant) };
        self.record_settings(key.limit, key.tenant, settings, self.next_moment());
    }
}
