//! Keeps the limits of the ledger and of the accounts in step with the tenants' records, entries and plans.

use std::collections::BTreeSet;
use std::sync::Arc;

use config::gateway::GatewayConfiguration;
use config::ids::{PlanName, TenantId};
use config::quota::{Plan, Tenant};

use crate::State;
use crate::accounts::CloseError;
use crate::key::limit_id;
use crate::key_limits::KeyOverride;
use crate::limits::EffectiveLimits;
use crate::records::Record;
use crate::tenants::{PeriodClosure, Tenants, TenantsChange, TenantsError};

impl State {
    pub(crate) fn change_tenants(&mut self, index: u64, change: &TenantsChange) -> Result<(), TenantsError> {
        self.catch_up_tenants(index, change.ids());
        if let TenantsChange::ClosePeriod(closure) = change {
            return self.close_period(index, closure);
        }

        let entry = self.entry_context(index);
        let change = self.tenants().resolve(change, &self.configuration().cloned().unwrap_or_default())?;
        Arc::make_mut(&mut self.records.tenants).apply(&change, entry)?;
        self.update_limits(&change.ids());
        self.follow_period_ends(index, change.ids());
        Ok(())
    }

    /// Ends the tenant's periods under its old settings, and starts the next ones under the new settings.
    fn close_period(&mut self, index: u64, closure: &PeriodClosure) -> Result<(), TenantsError> {
        let secret = self.secret().ok_or(CloseError::NoPeriod)?;
        let document = self.configuration().cloned().ok_or(CloseError::NoPeriod)?;

        // A late repetition must not bring back settings that have been replaced since.
        let is_repeat = !closure.closed_periods(self.accounts(), &secret)?.is_empty();
        if is_repeat {
            // The proposer waits until every node shows this index.
            self.tenants_mut(index);
            return Ok(());
        }

        let mut next = closure.next_records(self.tenants(), &document, self.protocol())?;
        self.close_accounts(&closure.keys(&secret), closure.fingerprint())?;

        next.changed_at = index;
        self.records.tenants = Arc::new(next);
        self.update_limits(&[&closure.tenant]);
        self.follow_period_ends(index, [&closure.tenant]);
        Ok(())
    }

    pub(crate) fn tenants_mut(&mut self, index: u64) -> &mut Tenants {
        let tenants = Arc::make_mut(&mut self.records.tenants);
        tenants.changed_at = index;
        tenants
    }

    /// Must follow every change of these tenants' records.
    pub(crate) fn update_limits(&mut self, ids: &[&TenantId]) {
        self.index_tenants(ids.iter().copied());

        let Some((secret, document)) = self.secret().zip(self.configuration()) else { return };
        if self.has_plan_references() {
            self.ledger.set_limits(self.referring_limits_of_current_tenants());
        } else {
            let changed: BTreeSet<&TenantId> = ids.iter().copied().collect();
            let of_keys = self.key_overrides_of(&changed);
            let mut limits = EffectiveLimits::clone(self.ledger.effective_limits());
            for id in ids {
                limits.set_tenant(document, &self.records.tenants, &secret, id);
            }
            self.ledger.set_limits(limits.with_key_overrides(&of_keys));
            self.configure_key_accounts(&of_keys);
        }
        self.configure_tenant_accounts(ids.iter().copied());
    }

    /// Must follow every change of the configuration. `previous` was active before it. Returns the limits of
    /// the API keys, if the accounts hold copies that may have changed.
    pub(crate) fn configure_ledger(&mut self, previous: Option<&GatewayConfiguration>) -> Vec<KeyOverride> {
        if self.has_plan_references() {
            let none = GatewayConfiguration::default();
            let limits =
                self.referring_limits_after(self.ledger.effective_limits(), previous.unwrap_or(&none));
            self.ledger.set_limits(limits);
            return Vec::new();
        }

        let Some(limits) = self.copied_limits_after(previous) else { return Vec::new() };
        let key_overrides = self.key_overrides(|_| true);
        self.ledger.set_limits(limits.with_key_overrides(&key_overrides));
        key_overrides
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

    /// # Panics
    /// If the ledger's limits do not match the configuration, the tenant records and the API keys.
    pub(crate) fn check_limits(&self) {
        let Some((secret, document)) = self.secret().zip(self.configuration()) else { return };
        let copied = EffectiveLimits::compile(document, self.tenants(), &secret);
        let copied = copied.expect("the active configuration has valid limits");
        let copied = copied.with_key_overrides(&self.key_overrides(|_| true));

        if self.has_plan_references() {
            self.check_references(&copied);
        } else {
            assert!(copied == **self.ledger.effective_limits(), "each tenant has a copy of its limits");
        }
    }

    /// The tenants whose entry or plan differs between two configurations.
    pub(crate) fn tenants_affected(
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
