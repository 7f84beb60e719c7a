//! The terms of accounts before protocol 11: a quota's overrides hold a copy of the plan and the limit of
//! each tenant, and of the limit of each API key.

use std::collections::BTreeSet;
use std::sync::Arc;

use config::gateway::GatewayConfiguration;
use config::ids::TenantId;
use config::period::Cycle;
use config::quota::{KeyPart, LimitValue, Quota};

use crate::State;
use crate::accounts::configuration::quotas_with_accounts;
use crate::accounts::overrides::TenantOverride;
use crate::accounts::quotas::AccountQuota;
use crate::accounts::sweep::SWEEP_LARGE;
use crate::accounts::{Accounts, PeriodId, Terms};
use crate::ids::{Key, LimitId};
use crate::key::tenant_hash;
use crate::key_limits::KeyOverride;
use crate::tenants::EffectiveTenant;

impl State {
    /// Must follow every change of the configuration. `previous` was active before it.
    ///
    /// - `key_overrides`: the limits of the API keys, if they may have changed.
    pub(crate) fn copy_configured_terms(
        &mut self,
        previous: Option<&GatewayConfiguration>,
        key_overrides: &[KeyOverride],
    ) {
        let Some(active) = self.configuration_for_accounts() else { return };
        let quotas = quotas_with_accounts(&active);

        // No node has admitted a request by a quota that the accounts do not have yet.
        let accounts = self.accounts();
        let unused_quotas: Vec<LimitId> =
            quotas.keys().copied().filter(|id| !accounts.has_quota(*id)).collect();
        let has_new_quota =
            quotas.keys().any(|id| accounts.quotas.get(*id).is_none_or(AccountQuota::is_removed));
        self.define_account_quotas(&active);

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
            && !self.accounts().old_rules().before_billing()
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

    /// Copies the capped limits of API keys.
    pub(crate) fn configure_key_accounts(&mut self, overrides: &[KeyOverride]) {
        for &(key, limit) in overrides {
            if self.accounts().has_quota(key.limit) {
                self.accounts_mut().set_key_override(key, limit);
            }
        }
    }

    /// Must follow every change of these tenants' records.
    pub(super) fn copy_tenant_terms(&mut self, ids: &[&TenantId]) {
        self.set_overrides(ids.iter().copied(), &[]);

        // Only the sweep finds the accounts of keys such as `[tenant, client]`, and records their new terms.
        let has_several_parts = |quota: &Quota| quota.key.len() > 1 && quota.period.is_some();
        if !self.accounts().old_rules().before_billing()
            && self.accounts().active_quotas().any(|(_, quota)| has_several_parts(quota))
        {
            self.accounts_mut().sweep(SWEEP_LARGE);
        }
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
        if !self.old_rules().before_subscriptions() {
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
        if !self.old_rules().before_subscriptions()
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
