//! The ledger's limits before protocol 11: each tenant has a copy of the limits of its plan, and each API key
//! a copy of its own limits, capped by those of its tenant.

use std::collections::BTreeSet;

use config::gateway::GatewayConfiguration;
use config::ids::{PlanName, TenantId};
use config::quota::{Plan, Tenant};

use crate::key::limit_id;
use crate::key_limits::KeyOverride;
use crate::keyring::{ApiKey, KeySettings};
use crate::limits::EffectiveLimits;
use crate::{State, TENANT_CHANGE_SWEEP_ITEMS};

impl State {
    /// Must follow every change of the configuration. `previous` was active before it.
    pub(crate) fn copy_configured_limits(&mut self, previous: Option<&GatewayConfiguration>) {
        let mut of_keys = Vec::new();
        if let Some(limits) = self.copied_limits_after(previous) {
            of_keys = self.key_overrides();
            self.ledger.set_limits(limits.with_key_overrides(&of_keys));
        }
        self.copy_configured_terms(previous, &of_keys);
    }

    /// Must follow every change of these tenants' records.
    pub(crate) fn copy_tenant_limits(&mut self, ids: &[&TenantId]) {
        let Some((secret, document)) = self.secret().zip(self.configuration()) else { return };
        let of_keys = self.key_overrides_of(&ids.iter().copied().collect());
        let mut limits = EffectiveLimits::clone(self.ledger.effective_limits());
        for id in ids {
            limits.set_tenant(document, &self.records.tenants, &secret, id);
        }
        self.ledger.set_limits(limits.with_key_overrides(&of_keys));

        self.configure_key_accounts(&of_keys);
        self.copy_tenant_terms(ids);
    }

    /// Must follow every change of an API key's settings, and its deletion.
    pub(crate) fn copy_key_limits(&mut self, key: &ApiKey, settings: &KeySettings) {
        let overrides = self.overrides_of(key, settings);
        let limits = EffectiveLimits::clone(self.ledger.effective_limits()).with_key_overrides(&overrides);
        self.ledger.set_limits(limits);
        self.ledger.sweep(TENANT_CHANGE_SWEEP_ITEMS);

        self.configure_key_accounts(&overrides);
    }

    /// The limits of the active configuration with a copy for each tenant, or `None` if they are unchanged.
    /// Only the affected tenants are recomputed.
    fn copied_limits_after(&self, previous: Option<&GatewayConfiguration>) -> Option<EffectiveLimits> {
        let (secret, active) = self.secret().zip(self.configuration())?;
        let ids = |it: &GatewayConfiguration| it.quotas.iter().map(limit_id).collect::<Vec<_>>();
        let Some(previous) = previous.filter(|previous| ids(previous) == ids(active)) else {
            return EffectiveLimits::compile(active, self.tenants(), &secret).ok();
        };

        let is_same = (&previous.quotas, &previous.plans, &previous.tenants)
            == (&active.quotas, &active.plans, &active.tenants);
        if is_same {
            return None;
        }

        let mut limits = self.ledger.effective_limits().with_defaults_of(active);
        for id in self.tenants_affected(previous, active) {
            limits.set_tenant(active, self.tenants(), &secret, &id);
        }
        Some(limits)
    }

    /// The overrides of these tenants' API keys.
    fn key_overrides_of(&self, tenants: &BTreeSet<&TenantId>) -> Vec<KeyOverride> {
        let keys = tenants.iter().flat_map(|tenant| self.keyring().keys_with_settings_of(tenant));
        keys.flat_map(|(key, settings)| self.overrides_of(key, settings)).collect()
    }

    /// The tenants whose entry or plan differs between two configurations.
    pub(super) fn tenants_affected(
        &self,
        active: &GatewayConfiguration,
        document: &GatewayConfiguration,
    ) -> Vec<TenantId> {
        if (&active.plans, &active.tenants) == (&document.plans, &document.tenants) {
            return Vec::new();
        }

        let differs = |plan: &&Plan| !active.plans.contains(plan) || !document.plans.contains(plan);
        let all_plans = active.plans.iter().chain(&document.plans);
        let changed_plans: BTreeSet<&PlanName> = all_plans.filter(differs).map(|plan| &plan.name).collect();
        let is_changed_plan =
            |plan: &Option<PlanName>| plan.as_ref().is_some_and(|plan| changed_plans.contains(plan));

        // Comparing in both directions finds both removed and added entries.
        let mut affected = Vec::new();
        for (entries, others) in [(&active.tenants, &document.tenants), (&document.tenants, &active.tenants)]
        {
            for entry in entries {
                if !contains_entry(others, entry) || is_changed_plan(&entry.plan) {
                    affected.push(entry.id.clone());
                }
            }
        }

        let records = self.records.tenants.all().filter(|record| is_changed_plan(&record.plan));
        affected.extend(records.map(|record| record.id.clone()));
        affected
    }
}

/// Whether `entries`, which are sorted by ID, contain one that equals `entry`.
fn contains_entry(entries: &[Tenant], entry: &Tenant) -> bool {
    let position = entries.binary_search_by(|other| other.id.cmp(&entry.id));
    position.is_ok_and(|position| entries[position] == *entry)
}
