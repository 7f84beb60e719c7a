//! Keeps the limits of the ledger and of the accounts in step with the tenants' records, entries and plans.

use std::sync::Arc;

use config::gateway::GatewayConfiguration;
use config::ids::TenantId;

use crate::State;
use crate::accounts::CloseError;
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

        let capacity = self.old_rules().tenant_capacity();
        let mut next = closure.next_records_within(self.tenants(), &document, capacity)?;
        let closed = self.close_accounts(&closure.keys(&secret), closure.fingerprint())?;

        next.changed_at = index;
        self.records.tenants = Arc::new(next);
        self.update_limits(&[&closure.tenant]);
        self.follow_period_ends(index, [&closure.tenant]);

        // The closure has started a new version of the accounts.
        for id in closed {
            Arc::make_mut(&mut self.records.accounts).transfer_grants(id);
        }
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

        if self.configuration().is_none() {
            return;
        }

        if self.old_rules().before_plan_references() {
            self.copy_tenant_limits(ids);
        } else {
            self.ledger.set_limits(self.referring_limits_of_current_tenants());
            self.configure_tenant_accounts();
        }
    }

    /// Must follow every change of the configuration. `previous` was active before it.
    pub(crate) fn configure_ledger(&mut self, previous: Option<&GatewayConfiguration>) {
        let none = GatewayConfiguration::default();
        let limits = self.referring_limits_after(self.ledger.effective_limits(), previous.unwrap_or(&none));
        self.ledger.set_limits(limits);
    }

    /// # Panics
    /// If the ledger's limits do not match the configuration, the tenant records and the API keys.
    pub(crate) fn check_limits(&self) {
        let Some((secret, document)) = self.secret().zip(self.configuration()) else { return };
        let copied = EffectiveLimits::compile(document, self.tenants(), &secret);
        let copied = copied.expect("the active configuration has valid limits");
        let copied = copied.with_key_overrides(&self.key_overrides());

        if self.old_rules().before_plan_references() {
            assert!(copied == **self.ledger.effective_limits(), "each tenant has a copy of its limits");
        } else {
            self.check_references(&copied);
        }
    }
}
