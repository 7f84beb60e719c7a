//! Applies the gateway configuration and the tenant records to the quotas that have accounts. A change takes
//! effect with its log entry, and keeps all usage.

use std::collections::BTreeMap;
use std::sync::Arc;

use config::gateway::GatewayConfiguration;
use config::quota::{OnCrash, Plan, Quota, QuotaKind};

use super::Accounts;
use super::ids::Minute;
use super::overrides::Overrides;
use super::quotas::{AccountQuota, Quotas, Schedule};
use super::sweep::SWEEP_LARGE;
use crate::State;
use crate::ids::{Key, LimitId};
use crate::key::limit_id;
use crate::tenant_index::TenantIndex;

pub(crate) fn quotas_with_accounts(configuration: &GatewayConfiguration) -> BTreeMap<LimitId, &Quota> {
    let quotas = configuration.quotas.iter().filter(|quota| quota.kind() != QuotaKind::Rate);
    quotas.map(|quota| (limit_id(quota), quota)).collect()
}

impl State {
    /// Must follow every change of the configuration.
    pub(crate) fn configure_accounts(&mut self) {
        let Some(active) = self.configuration_for_accounts() else { return };
        let before = self.accounts().quotas.clone();
        self.define_account_quotas(&active);
        self.configure_references(&before, &active.plans);
    }

    /// Applies the active configuration again, after a change of what determines `on_crash`.
    pub(crate) fn reconfigure_accounts(&mut self) {
        if self.old_rules().before_plan_references() {
            self.copy_configured_terms(self.configuration().cloned().as_deref(), &[]);
        } else {
            self.configure_accounts();
        }
    }

    /// The active configuration. `None` until a quota needs accounts.
    pub(crate) fn configuration_for_accounts(&self) -> Option<Arc<GatewayConfiguration>> {
        let active = self.configuration()?;
        if self.accounts().version == 0 && quotas_with_accounts(active).is_empty() {
            return None;
        }
        Some(Arc::clone(active))
    }

    /// Adds, redefines and removes quotas.
    pub(crate) fn define_account_quotas(&mut self, active: &GatewayConfiguration) {
        let deducts_by_default = self.old_rules().before_credit_pledges();
        let deducting = self.quotas_that_deduct_by_source();
        let forgives = |quota: &Quota| {
            if deducts_by_default {
                return quota.on_crash == Some(OnCrash::Forgive);
            }
            quota.forgives_crashes() && !deducting.iter().any(|name| name == quota.name.as_str())
        };
        self.accounts_mut().set_quotas(active, forgives);
    }

    /// Visits only the tenants whose settings have changed. `before` has the quotas before the change.
    fn configure_references(&mut self, before: &Quotas, plans: &[Plan]) {
        let tenants = self.tenant_index.clone();
        let accounts = self.accounts_mut();
        let moment = accounts.next_moment();
        accounts.plan_names.follow(plans);
        accounts.set_plans(before, plans, moment);
        accounts.set_tenants(before, tenants, moment);

        self.backfill_key_limits(&[]);
        self.accounts_mut().sweep_after_change(SWEEP_LARGE);
    }

    /// The index that the accounts must have. It stays empty while they do not read it.
    fn tenants_for_accounts(&self) -> TenantIndex {
        if !self.old_rules().before_plan_references() && self.accounts().version > 0 {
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
        if self.old_rules().before_credit_pledges() {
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

    /// Must follow every change of the tenants' records.
    pub(crate) fn configure_tenant_accounts(&mut self) {
        if self.accounts().version == 0 {
            return;
        }

        let tenants = self.tenant_index.clone();
        let accounts = self.accounts_mut();
        let moment = accounts.next_moment();
        let changed = accounts.set_tenants(&accounts.quotas.clone(), tenants, moment);
        accounts.sweep_if_recorded(moment, &changed);
    }
}

impl Accounts {
    /// Makes the quotas of `configuration` the active ones.
    fn set_quotas(&mut self, configuration: &GatewayConfiguration, forgives: impl Fn(&Quota) -> bool) {
        let active = quotas_with_accounts(configuration);
        let minute = self.calendar.minute;
        let is_before_billing = self.old_rules().before_billing();
        for (id, configured) in &active {
            // The definition is part of the digest, and has only ever stored `forgive`.
            let on_crash = forgives(configured).then_some(OnCrash::Forgive);
            // It has never stored a `keep_periods` of 1 either.
            let kept_periods = self.kept_periods_under(configuration, configured);
            let keep_periods = if kept_periods == 1 { None } else { Some(kept_periods) };
            let definition = Quota { on_crash, keep_periods, ..Quota::clone(configured) };

            match self.quotas.get_mut(*id) {
                Some(quota) if quota.is_removed() => {
                    // A restored quota keeps the overrides that record its past periods.
                    if is_before_billing {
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
    }

    /// Whether the key's tenant has no usage in the quota, and none is on its way for the period that ended at
    /// `previous_end`.
    pub(crate) fn is_tenant_unused(&self, key: Key, previous_end: Minute) -> bool {
        let Some(quota) = self.quotas.get(key.limit) else { return false };
        let hash = key.tenant;

        // Keys with several parts are counted across all quotas.
        let has_accounts = self.store.has_key(key)
            || self.store.room().has_composite_keys(hash)
            || (quota.definition.is_fixed_window()
                && self.fixed_windows.store.room().has_composite_keys(hash));
        previous_end <= self.settled_until() && !has_accounts && quota.overrides.of(hash).closed.is_empty()
    }
}
