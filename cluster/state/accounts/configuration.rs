//! Applies the gateway configuration and the tenant records to the quotas that have accounts. A change takes
//! effect with its log entry, and keeps all usage.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use config::gateway::GatewayConfiguration;
use config::ids::TenantId;
use config::period::Cycle;
use config::protocol::{Feature, ProtocolVersion};
use config::quota::{KeyPart, LimitValue, OnCrash, Plan, Quota, QuotaKind};

use super::Accounts;
use super::billing_terms::Terms;
use super::ids::{Minute, PeriodId};
use super::overrides::{Overrides, TenantOverride};
use super::quotas::{AccountQuota, Quotas, Schedule};
use super::sweep::SWEEP_LARGE;
use crate::State;
use crate::ids::{Key, LimitId};
use crate::key::{limit_id, tenant_hash};
use crate::key_limits::KeyOverride;
use crate::tenant_index::TenantIndex;
use crate::tenants::EffectiveTenant;

fn quotas_with_accounts(configuration: &GatewayConfiguration) -> BTreeMap<LimitId, &Quota> {
    let quotas = configuration.quotas.iter().filter(|quota| quota.kind() != QuotaKind::Rate);
    quotas.map(|quota| (limit_id(quota), quota)).collect()
}

impl State {
    /// Must follow every change of the configuration. `previous` was active before it.
    pub(crate) fn configure_accounts(
        &mut self,
        previous: Option<&GatewayConfiguration>,
        key_overrides: &[KeyOverride],
    ) {
        let Some(active) = self.configuration().cloned() else { return };
        let quotas = quotas_with_accounts(&active);
        if quotas.is_empty() && self.accounts().version == 0 {
            return;
        }

        // No node has admitted a request by a quota that the accounts do not have yet.
        let unused_quotas: Vec<LimitId> =
            quotas.keys().copied().filter(|id| !self.accounts().has_quota(*id)).collect();
        let protocol = self.protocol();
        let deducting = self.quotas_that_deduct_by_source();
        let forgives = |quota: &Quota| {
            quota.forgives_crashes(protocol) && !deducting.iter().any(|name| name == quota.name.as_str())
        };
        let before = self.accounts().quotas.clone();
        let has_new_quota = self.accounts_mut().set_quotas(&quotas, forgives);
        if protocol.supports(Feature::PlanReferences) {
            self.configure_references(&before, &active.plans);
            return;
        }

        // A new or restored quota needs the overrides of all tenants, and not only of those that changed.
        let tenants = match previous {
            Some(previous) if !has_new_quota => self.tenants_affected(previous, &active),
            _ => {
                let configured = active.tenants.iter().map(|tenant| tenant.id.clone());
                let recorded = self.tenants().all().map(|record| record.id.clone());
                configured.chain(recorded).collect()
            }
        };
        self.set_overrides(&tenants, &unused_quotas);

        // A restored quota may still have overrides that were deleted while the quota was removed.
        if has_new_quota
            && self.accounts().has_billing
            && let Some(secret) = self.secret()
        {
            let tenant_hashes = tenants.iter().map(|id| tenant_hash(&secret, id.as_str()));
            let api_key_hashes = key_overrides.iter().map(|(key, _)| key.value);
            let existing = tenant_hashes.chain(api_key_hashes).collect();
            for id in quotas.keys() {
                self.accounts_mut().retain_overrides(*id, &existing);
            }
        }

        self.configure_key_accounts(key_overrides);
        self.accounts_mut().sweep(SWEEP_LARGE);
    }

    /// Visits only the tenants whose settings have changed. `before` has the quotas before the change.
    fn configure_references(&mut self, before: &Quotas, plans: &[Plan]) {
        let tenants = self.tenant_index.clone();
        let accounts = self.accounts_mut();
        let moment = accounts.next_moment();
        accounts.set_plans(before, plans, moment);
        accounts.set_tenants(before, tenants, moment);

        self.backfill_key_limits(&[]);
        self.accounts_mut().sweep_after_change(SWEEP_LARGE);
    }

    /// The index that the accounts must have. It stays empty while they do not read it.
    fn tenants_for_accounts(&self) -> TenantIndex {
        if self.protocol().supports(Feature::PlanReferences) && self.accounts().version > 0 {
            self.tenant_index.clone()
        } else {
            TenantIndex::default()
        }
    }

    /// Must follow the restoration of the tenant index from a snapshot.
    pub(crate) fn restore_account_tenants(&mut self) {
        Arc::make_mut(&mut self.records.accounts).tenants = self.tenants_for_accounts();
    }

    /// # Panics
    /// If the accounts have missed a change of a tenant.
    pub(crate) fn check_account_tenants(&self) {
        assert!(self.accounts().tenants == self.tenants_for_accounts(), "the accounts know all tenants");
    }

    /// Releases up to 0.4.0 store a written `on_crash: deduct` only in the YAML of a revision, because it is
    /// their default for prepaid credit too.
    pub(crate) fn quotas_that_deduct_by_source(&self) -> Vec<String> {
        if !self.protocol().supports(Feature::CreditPledges) {
            return Vec::new();
        }

        let newest = self.revisions.history().back();
        match newest.and_then(|revision| revision.note.as_ref()?.text.as_deref()) {
            // Most files lack the word, and need not be parsed.
            Some(source) if source.to_ascii_lowercase().contains("deduct") => {
                config::gateway::quotas_with_written_deduct(source)
            }
            _ => Vec::new(),
        }
    }

    /// Copies the capped limits of API keys. From `Feature::PlanReferences`, they are capped on lookup instead.
    pub(crate) fn configure_key_accounts(&mut self, overrides: &[KeyOverride]) {
        if self.protocol().supports(Feature::PlanReferences) {
            return;
        }

        for &(key, limit) in overrides {
            if self.accounts().has_quota(key.limit) {
                self.accounts_mut().set_key_override(key, limit);
            }
        }
    }

    /// Must follow every change of these tenants' records.
    pub(crate) fn configure_tenant_accounts<'a>(&mut self, ids: impl IntoIterator<Item = &'a TenantId>) {
        if self.protocol().supports(Feature::PlanReferences) {
            self.follow_tenant_index();
            return;
        }
        self.set_overrides(ids, &[]);

        // Only the sweep finds the accounts of keys such as `[tenant, client]`, and records their new terms.
        let has_several_parts = |quota: &Quota| quota.key.len() > 1 && quota.period.is_some();
        if self.accounts().has_billing
            && self.accounts().active_quotas().any(|(_, quota)| has_several_parts(quota))
        {
            self.accounts_mut().sweep(SWEEP_LARGE);
        }
    }

    fn follow_tenant_index(&mut self) {
        if self.accounts().version == 0 {
            return;
        }

        let tenants = self.tenant_index.clone();
        let accounts = self.accounts_mut();
        let moment = accounts.next_moment();
        let changed = accounts.set_tenants(&accounts.quotas.clone(), tenants, moment);
        accounts.sweep_if_recorded(moment, &changed);
    }

    /// Copies the settings of these tenants to every quota whose key includes the tenant.
    ///
    /// - `unused`: quotas by which no node has admitted a request yet.
    fn set_overrides<'a>(&mut self, ids: impl IntoIterator<Item = &'a TenantId>, unused: &[LimitId]) {
        let Some(secret) = self.secret() else { return };
        let Some(active) = self.configuration().cloned() else { return };
        let mut quotas = quotas_with_accounts(&active);
        quotas.retain(|_, quota| quota.key.contains(&KeyPart::Tenant));
        if quotas.is_empty() {
            return;
        }

        let records = Arc::clone(self.tenants());
        let accounts = self.accounts_mut();
        for id in ids {
            let tenant = records.effective(&active, id);
            let hash = tenant_hash(&secret, id.as_str());
            for quota in quotas.keys() {
                accounts.set_override(*quota, hash, tenant, unused.contains(quota));
            }
        }
    }
}

impl Accounts {
    /// Makes `active` the set of active quotas. Returns whether a quota was added or restored.
    fn set_quotas(&mut self, active: &BTreeMap<LimitId, &Quota>, forgives: impl Fn(&Quota) -> bool) -> bool {
        let minute = self.calendar.minute;
        let mut has_new_quota = false;
        for (id, configured) in active {
            // Older releases store only `forgive`, and every replica must have the same definition.
            let on_crash = forgives(configured).then_some(OnCrash::Forgive);
            let definition = Quota { on_crash, ..Quota::clone(configured) };

            match self.quotas.get_mut(*id) {
                Some(quota) if quota.is_removed() => {
                    has_new_quota = true;
                    // From protocol 6, overrides also record past periods, so a restored quota keeps them.
                    if !self.has_billing {
                        quota.overrides = Overrides::default();
                    }
                    quota.redefine(&definition, minute);
                }
                Some(quota) => {
                    if *quota.definition != definition {
                        quota.redefine(&definition, minute);
                    }
                }
                None => {
                    has_new_quota = true;
                    let mut quota = AccountQuota::new(definition, Schedule::default());
                    quota.advance(minute);
                    self.quotas.insert(*id, quota);
                }
            }
        }

        // A removed quota is only marked, so that its usage can still be reported and billed.
        let removed: Vec<LimitId> =
            self.quotas.iter().map(|(id, _)| id).filter(|id| !active.contains_key(id)).collect();
        for id in removed {
            if let Some(quota) = self.quotas.get_mut(id) {
                quota.schedule.removed_at.get_or_insert(minute);
            }
        }
        has_new_quota
    }

    /// Resets the quota's overrides, except those of the tenants and API keys with these hashes.
    fn retain_overrides(&mut self, id: LimitId, retained: &BTreeSet<u64>) {
        let Some(quota) = self.quotas.get(id) else { return };
        let stored = quota.overrides.iter().map(|(hash, _)| *hash);
        let obsolete: Vec<u64> = stored.filter(|hash| !retained.contains(hash)).collect();

        for hash in obsolete {
            let is_quota_unused = false;
            self.set_override(id, hash, EffectiveTenant::default(), is_quota_unused);
        }
    }

    /// Sets or removes an API key's own limit.
    fn set_key_override(&mut self, key: Key, limit: Option<LimitValue>) {
        let Some(quota) = self.quotas.get(key.limit) else { return };

        let old = quota.overrides.of(key.value);
        let mut new = TenantOverride::default();
        if self.has_subscriptions() {
            new.previous.clone_from(&old.previous);
        }
        if let Some(terms) = limit.and_then(|limit| Terms::of(&quota.definition, limit)) {
            new.limit = Some(terms.limit);
            new.included = terms.included;
        }
        if new == *old {
            return;
        }

        // A late report for the previous period is billed under the limit with which that period ended.
        if self.has_subscriptions()
            && let Some(previous_end) = self.current_bounds(key).map(PeriodId::start)
            && previous_end > self.settled_until()
        {
            new.previous = Some(Box::new((previous_end, self.terms_at_end(quota, key, previous_end))));
        }

        if let Some(quota) = self.quotas.get_mut(key.limit) {
            quota.overrides.set(key.value, new);
        }
        self.refresh_current(key);
    }

    /// Whether the key's tenant has no usage in the quota, and none is on its way for the period that ended at
    /// `previous_end`.
    pub(super) fn is_tenant_unused(&self, key: Key, previous_end: Minute) -> bool {
        let Some(quota) = self.quotas.get(key.limit) else { return false };
        let hash = key.tenant;

        // Keys with several parts are counted across all quotas.
        let has_accounts = self.store.has_key(key)
            || self.store.room().has_composite_keys(hash)
            || (quota.definition.is_fixed_window()
                && self.fixed_windows.store.room().has_composite_keys(hash));
        previous_end <= self.settled_until() && !has_accounts && quota.overrides.of(hash).closed.is_empty()
    }

    /// Applies the plan, the limit and the billing anchor of the tenant with this hash to one quota.
    fn set_override(&mut self, id: LimitId, hash: u64, tenant: EffectiveTenant<'_>, is_quota_unused: bool) {
        let minute = self.calendar.minute;
        // The tenant's key in a quota that is keyed by tenant alone.
        let key = Key { limit: id, tenant: hash, value: hash };
        let current_period = self.current_bounds(key);
        let is_tenant_unused =
            current_period.is_some_and(|period| self.is_tenant_unused(key, period.start()));
        let Some(quota) = self.quotas.get_mut(id) else { return };

        let old = quota.overrides.of(hash);
        let mut new = updated_override(old, tenant, &quota.definition, self.has_billing);
        if new == *old {
            return;
        }

        // Nodes may already have admitted requests under the old override.
        if self.has_billing
            && !is_quota_unused
            && let Some(current_period) = current_period
        {
            // A late report for the previous period is billed under the terms with which that period ended.
            // Those are the terms before the first change in the current period.
            let previous_end = current_period.start();
            let is_previous_settled = previous_end <= self.calendar.final_until;
            let has_previous_terms = old.previous.as_deref().is_some_and(|(end, _)| *end == previous_end)
                || old.closed.last().is_some_and(|closed| closed.end == previous_end);
            if !is_previous_settled && !has_previous_terms {
                new.previous = Some(Box::new((previous_end, quota.terms(key, old.view()))));
            }

            if new.cycle != old.cycle {
                // `change_cycle` finds the current period by the old cycle, and then sets the new one.
                let new_cycle = std::mem::replace(&mut new.cycle, old.cycle);
                quota.change_cycle(&mut new, new_cycle, minute, is_tenant_unused);
            }
        }
        quota.overrides.set(hash, new);

        // Records the terms in the tenant's own account. The sweep reaches those of keys with several parts.
        self.refresh_current(key);
    }
}

/// The override that a tenant's settings call for. It keeps what `old` records about earlier periods.
fn updated_override(
    old: &TenantOverride,
    tenant: EffectiveTenant<'_>,
    quota: &Quota,
    has_billing: bool,
) -> TenantOverride {
    let terms = tenant.limit_override(quota).and_then(|limit| Terms::of(quota, limit));
    let plan = if has_billing && quota.period.is_some() { tenant.plan() } else { None };
    let cycle = match (tenant.billing_anchor(), quota.period) {
        (Some(anchor), Some(period_kind)) => anchor.cycle(period_kind),
        _ => Cycle::default(),
    };

    TenantOverride {
        plan: plan.map(|plan| plan.name.clone()),
        limit: terms.as_ref().map(|terms| terms.limit),
        included: terms.and_then(|terms| terms.included),
        cycle,
        ..old.clone()
    }
}
