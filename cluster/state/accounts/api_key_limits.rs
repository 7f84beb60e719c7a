//! Keeps the API keys' own limits in the quotas per client.
//!
//! The hash of a client's key differs in each quota, so a new quota cannot look up an API key's settings. A
//! backfill copies them instead, some with each log entry. The first report of an API key copies its limit at
//! once, so the ledger never leases by the wrong limit.

use std::sync::Arc;

use config::ids::KeyName;
use config::quota::Quota;

use super::Accounts;
use super::change::{AccountCommand, ReportItem};
use super::ids::PeriodId;
use super::overrides::TenantOverride;
use super::references::{Amounts, Backfill, OwnSettings};
use crate::State;
use crate::ids::{Key, LimitId};
use crate::key_limits::quota_key_of;
use crate::keyring::{ApiKey, KeySettings};

/// API keys with settings that the backfill visits per log entry.
pub(super) const BACKFILL_KEYS: usize = 2048;

fn own_limit(quota: &Quota, settings: &KeySettings) -> Option<u64> {
    Some(Amounts::of(quota, settings.limit(quota)?)?.limit)
}

impl State {
    /// Must follow every change of an API key's settings, and its deletion.
    pub(crate) fn configure_api_key_accounts(&mut self, api_key: &ApiKey) {
        let Some(secret) = self.secret() else { return };

        // A removed quota is included, so that its restoration needs no backfill.
        let quotas = self.accounts().quotas.clone();
        let settings = self.keyring().settings(&api_key.name).cloned().unwrap_or_default();
        let moment = self.accounts().next_moment();
        let mut changed = Vec::new();
        for (_, quota) in quotas.iter().filter(|(_, quota)| quota.definition.is_per_client()) {
            let key = quota_key_of(api_key, &quota.definition, &secret);
            self.accounts_mut().set_key_limit(key, own_limit(&quota.definition, &settings));
            changed.push(key.value);
        }

        Arc::make_mut(&mut self.records.accounts).sweep_if_recorded(moment, &changed);
    }

    fn copy_key_limit(&mut self, quota: &Quota, api_key: &ApiKey, settings: &KeySettings) {
        if let Some(limit) = own_limit(quota, settings)
            && let Some(secret) = self.secret()
        {
            let key = quota_key_of(api_key, quota, &secret);
            Arc::make_mut(&mut self.records.accounts).set_key_limit(key, Some(limit));
        }
    }

    /// Advances the backfills. `commands` are about to be applied, in a new version of the accounts.
    pub(super) fn backfill_key_limits(&mut self, commands: &[AccountCommand]) {
        let pending: Vec<LimitId> = self.accounts().quotas.iter().map(|(id, _)| id).collect();
        let mut budget = BACKFILL_KEYS;
        let mut is_complete = true;
        for id in pending {
            is_complete &= self.advance_backfill(id, &mut budget);
        }
        if is_complete {
            return;
        }

        for command in commands {
            let items = match command {
                AccountCommand::Report(report) => &report.items,
                AccountCommand::KeyedReport(report) => &report.items,
                _ => continue,
            };
            items.iter().for_each(|item| self.backfill_reported_key(item));
        }
    }

    /// Returns whether the quota has the limits of all API keys.
    fn advance_backfill(&mut self, id: LimitId, budget: &mut usize) -> bool {
        let Some((quota, Backfill { mut after })) = self.accounts().backfill(id) else { return true };

        let keyring = Arc::clone(self.keyring());
        let mut keys = keyring.keys_with_settings_after(after.clone()).peekable();
        for (api_key, settings) in keys.by_ref().take(*budget) {
            *budget -= 1;
            self.copy_key_limit(&quota, api_key, settings);
            after = Some(api_key.name.clone());
        }

        let is_complete = keys.peek().is_none();
        if let Some(references) = Arc::make_mut(&mut self.records.accounts).quotas.references_mut(id) {
            references.backfill = if is_complete { None } else { Some(Backfill { after }) };
        }
        is_complete
    }

    fn backfill_reported_key(&mut self, item: &ReportItem) {
        let Some((quota, _)) = self.accounts().backfill(item.account.key.limit) else { return };
        let Some(client) = item.label.as_ref().and_then(|label| label.client()) else { return };
        let Ok(name) = KeyName::parse(client) else { return };

        // A client of another origin may have the same name. Copying the API key's limit early is harmless.
        let keyring = Arc::clone(self.keyring());
        if let Some((api_key, settings)) = keyring.key(&name).zip(keyring.settings(&name)) {
            self.copy_key_limit(&quota, api_key, settings);
        }
    }
}

impl Accounts {
    fn backfill(&self, id: LimitId) -> Option<(Arc<Quota>, Backfill)> {
        let quota = self.quotas.get(id)?;
        let backfill = quota.references.as_ref()?.backfill.clone()?;
        Some((Arc::clone(&quota.definition), backfill))
    }

    /// Sets or removes an API key's own limit.
    fn set_key_limit(&mut self, key: Key, limit: Option<u64>) {
        let Some(quota) = self.quotas.get(key.limit) else { return };
        let Some(references) = &quota.references else { return };
        let old = quota.key_limit(key);
        if old == limit && references.key_limits.get(&key.value).copied() == limit {
            return;
        }

        if old != limit
            && let Some(previous_end) = self.current_bounds(key).map(PeriodId::start)
            && self.needs_old_settings(key, previous_end)
        {
            let amounts = old.map(|limit| Amounts { limit, included: None });
            let replaced = OwnSettings { amounts, ..OwnSettings::default() };
            self.record_settings(key.limit, key.value, replaced, self.next_moment());
        }

        let Some(quota) = self.quotas.get_mut(key.limit) else { return };
        if let Some(references) = &mut quota.references {
            references.key_limits.set(&key.value, limit);
        }
        // During the backfill, the copy from before the protocol switch would apply again.
        let copy = quota.overrides.of(key.value);
        if limit.is_none() && copy.limit.is_some() {
            let without_limit = TenantOverride { limit: None, included: None, ..copy.clone() };
            quota.overrides.set(key.value, without_limit);
        }

        if old != limit {
            self.refresh_current(key);
        }
    }
}
