//! Applies the gateway configuration and the tenant records to the quotas that have accounts. A change takes effect with its
//! log entry, and keeps all usage.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use config::gateway::GatewayConfiguration;
use config::ids::TenantId;
use config::quota::{KeyPart, LimitValue, Quota, QuotaKind};

use super::Accounts;
use super::billing_terms::Terms;
use super::ids::AccountId;
use super::overrides::{Overrides, TenantBilling, TenantOverride};
use super::quotas::{AccountQuota, Schedule};
use super::sweep::SWEEP_LARGE;
use crate::State;
use crate::ids::{Key, LimitId};
use crate::key::{limit_id, tenant_hash};
use crate::key_limits::KeyOverride;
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
        of_keys: &[KeyOverride],
    ) {
        let Some(active) = self.configuration().cloned() else { return };
        let quotas = quotas_with_accounts(&active);
        if quotas.is_empty() && self.accounts().version == 0 {
            return;
        }
        let unused: Vec<LimitId> =
            quotas.keys().copied().filter(|id| !self.accounts().has_quota(*id)).collect();
        let has_new_quota = self.accounts_mut().set_quotas(&quotas);
        let tenants = match previous.filter(|_| !has_new_quota) {
            Some(previous) => self.tenants_affected(previous, &active),
            None => {
                let recorded = self.tenants().all().map(|record| record.id.clone());
                active.tenants.iter().map(|tenant| tenant.id.clone()).chain(recorded).collect()
            }
        };
        self.set_overrides(&tenants, &unused);
        if let Some(secret) = self.secret().filter(|_| has_new_quota && self.accounts().has_billing) {
            let hashes = tenants.iter().map(|id| tenant_hash(&secret, id.as_str()));
            let hashes = hashes.chain(of_keys.iter().map(|(key, _)| key.value)).collect();
            quotas.keys().for_each(|id| self.accounts_mut().retain_overrides(*id, &hashes));
        }
        self.configure_key_accounts(of_keys);
        self.accounts_mut().sweep(SWEEP_LARGE);
    }

    pub(crate) fn configure_key_accounts(&mut self, overrides: &[KeyOverride]) {
        for &(key, limit) in overrides {
            if self.accounts().has_quota(key.limit) {
                self.accounts_mut().set_key_override(key, limit);
            }
        }
    }

    /// Must follow every change of these tenants' records.
    pub(crate) fn configure_tenant_accounts<'a>(&mut self, ids: impl IntoIterator<Item = &'a TenantId>) {
        self.set_overrides(ids, &[]);
        let has_several_parts = |quota: &Quota| quota.key.len() > 1 && quota.period.is_some();
        if self.accounts().has_billing
            && self.accounts().active_quotas().any(|(_, quota)| has_several_parts(quota))
        {
            self.accounts_mut().sweep(SWEEP_LARGE);
        }
    }

    /// - `unused`: quotas by which no node has admitted a request yet.
    fn set_overrides<'a>(&mut self, ids: impl IntoIterator<Item = &'a TenantId>, unused: &[LimitId]) {
        let (Some(secret), Some(active)) = (self.secret(), self.configuration().cloned()) else { return };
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
    /// Returns whether a quota was added or restored.
    fn set_quotas(&mut self, active: &BTreeMap<LimitId, &Quota>) -> bool {
        let minute = self.calendar.minute;
        let mut has_new_quota = false;
        for (id, definition) in active {
            match self.quotas.get_mut(*id) {
                Some(quota) if quota.schedule.removed_at.is_none() && *quota.definition == **definition => {}
                Some(quota) => {
                    has_new_quota |= quota.schedule.removed_at.is_some();
                    if quota.schedule.removed_at.is_some() && !self.has_billing {
                        quota.overrides = Overrides::default();
                    }
                    quota.redefine(definition, minute);
                }
                None => {
                    has_new_quota = true;
                    let mut quota = AccountQuota::new(Quota::clone(definition), Schedule::default());
                    quota.advance(minute);
                    self.quotas.insert(*id, quota);
                }
            }
        }
        let removed: Vec<LimitId> =
            self.quotas.iter().map(|(id, _)| id).filter(|id| !active.contains_key(id)).collect();
        for id in removed {
            if let Some(quota) = self.quotas.get_mut(id) {
                quota.schedule.removed_at.get_or_insert(minute);
            }
        }
        has_new_quota
    }

    /// Resets the overrides of all other tenants. Their settings may have been removed while the quota was.
    fn retain_overrides(&mut self, id: LimitId, tenants: &BTreeSet<u64>) {
        let stored = self.quotas.get(id).into_iter().flat_map(|quota| quota.overrides.iter());
        for hash in stored.map(|(hash, _)| *hash).filter(|hash| !tenants.contains(hash)).collect::<Vec<_>>() {
            self.set_override(id, hash, EffectiveTenant::default(), false);
        }
    }

    fn set_key_override(&mut self, key: Key, limit: Option<LimitValue>) {
        let Some(quota) = self.quotas.get_mut(key.limit) else { return };
        let mut new = TenantOverride::default();
        if let Some(terms) = limit.and_then(|limit| Terms::of(&quota.definition, limit)) {
            new.limit = Some(terms.limit);
            new.billing.included = terms.included;
        }
        if new != *quota.overrides.of(key.value) {
            quota.overrides.set(key.value, new);
            if let Some(period) = self.period_of(key, 0) {
                self.refresh(AccountId { key, period });
            }
        }
    }

    fn set_override(&mut self, id: LimitId, hash: u64, tenant: EffectiveTenant<'_>, is_quota_unused: bool) {
        let minute = self.calendar.minute;
        let key = Key { limit: id, tenant: hash, value: hash };
        let current = self.bounds_at(key, minute).filter(|_| self.has_billing && !is_quota_unused);
        let Some(quota) = self.quotas.get_mut(id) else { return };
        let definition = &*quota.definition;
        let old = quota.overrides.of(hash);
        let terms = tenant.limit_override(definition).and_then(|limit| Terms::of(definition, limit));
        let plan = tenant.plan().filter(|_| self.has_billing && definition.period.is_some());
        let anchor = tenant.billing_anchor().zip(definition.period);
        let mut new = TenantOverride {
            limit: terms.as_ref().map(|terms| terms.limit),
            cycle: anchor.map(|(anchor, kind)| anchor.cycle(kind)).unwrap_or_default(),
            billing: TenantBilling {
                plan: plan.map(|plan| plan.name.clone()),
                included: terms.and_then(|terms| terms.included),
                ..old.billing.clone()
            },
        };
        if new == *old {
            return;
        }
        if let Some(start) = current.map(|period| period.start()) {
            let is_previous_settled = start <= self.calendar.final_until;
            if !is_previous_settled
                && old.billing.previous.as_ref().is_none_or(|previous| previous.0 != start)
            {
                new.billing.previous = Some(Box::new((start, quota.terms(key, old))));
            }
            if new.cycle != old.cycle {
                let has_accounts = self.store.of_key(key).next().is_some()
                    || self.store.shares().held(hash) > 0
                    || (quota.definition.is_fixed_window()
                        && self.fixed_windows.store.shares().held(hash) > 0);
                let cycle = std::mem::replace(&mut new.cycle, old.cycle);
                quota.change_cycle(&mut new, cycle, minute, is_previous_settled && !has_accounts);
            }
        }
        quota.overrides.set(hash, new);
        // Records the terms in the tenant's own account. The sweep reaches those of keys with several parts.
        if let Some(period) = self.period_of(key, 0) {
            self.refresh(AccountId { key, period });
        }
    }
}
