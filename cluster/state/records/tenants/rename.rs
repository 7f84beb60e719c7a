//! Lets the limits in tenant records and in scheduled changes follow a renamed quota.

use std::collections::BTreeMap;
use std::sync::Arc;

use config::gateway::GatewayConfiguration;
use config::ids::{QuotaName, TenantId};

use super::{ScheduledChange, TenantRecord, Tenants};
use crate::accounts::Accounts;
use crate::key::limit_id;

struct Renames<'a> {
    /// By old name.
    new_names: BTreeMap<&'a QuotaName, &'a QuotaName>,
    before: &'a GatewayConfiguration,
}

impl<'a> Renames<'a> {
    /// Finds the quotas that have the same ID under a new name.
    fn between(
        before: &'a GatewayConfiguration,
        after: &'a GatewayConfiguration,
        accounts: &'a Accounts,
    ) -> Self {
        // A quota can come back under a new name after it was removed, as when `renamed_from` is added too
        // late.
        let is_removed =
            |name: &QuotaName| before.quota(name.as_str()).is_none() && after.quota(name.as_str()).is_none();
        let original_names = after.quotas.iter().map(|quota| (limit_id(quota), quota.original_name()));
        let account_names = accounts.quotas().map(|(id, quota)| (id, &quota.name));
        let removed_names = original_names.chain(account_names).filter(|(_, name)| is_removed(name));

        // If an ID has several old names, the last one wins.
        let active_names = before.quotas.iter().map(|quota| (limit_id(quota), &quota.name));
        let old_names: BTreeMap<_, _> = removed_names.chain(active_names).collect();

        let mut new_names = BTreeMap::new();
        for quota in &after.quotas {
            if let Some(&old_name) = old_names.get(&limit_id(quota))
                && *old_name != quota.name
            {
                new_names.insert(old_name, &quota.name);
            }
        }
        Self { new_names, before }
    }

    fn name(&self, name: &mut QuotaName) {
        if let Some(new) = self.new_names.get(name) {
            name.clone_from(new);
        }
    }

    fn limits<T>(&self, limits: &mut Vec<(QuotaName, T)>) {
        // If two limits get the same name, the one that was effective comes first and stays.
        limits.sort_by_key(|(name, _)| {
            (self.before.quota(name.as_str()).is_none(), !self.new_names.contains_key(name))
        });
        limits.iter_mut().for_each(|(name, _)| self.name(name));
        limits.sort_by(|a, b| a.0.cmp(&b.0));
        limits.dedup_by(|a, b| a.0 == b.0);
    }

    fn record(&self, record: &mut TenantRecord) {
        self.limits(&mut record.limits);
        self.limits(&mut record.amounts);
    }

    fn change(&self, change: &mut Arc<ScheduledChange>) {
        let update = &mut Arc::make_mut(change).update;
        self.record(&mut update.set);
        update.removed_limits.iter_mut().for_each(|name| self.name(name));
    }
}

impl Tenants {
    /// The tenants after a change of the configuration from `before` to `after`, and those whose record
    /// has changed. `None` if they stay the same.
    pub(crate) fn with_renamed_quotas(
        &self,
        before: &GatewayConfiguration,
        after: &GatewayConfiguration,
        accounts: &Accounts,
    ) -> Option<(Self, Vec<TenantId>)> {
        let renames = Renames::between(before, after, accounts);
        if renames.new_names.is_empty() {
            return None;
        }

        let mut tenants = self.clone();
        let mut rewritten = Vec::new();
        for old in self.all() {
            let mut new = TenantRecord::clone(old);
            renames.record(&mut new);
            if new != **old {
                rewritten.push(new.id.clone());
                tenants.put(new);
            }
        }

        for (id, _) in self.statuses() {
            tenants.edit_status(id, |status| {
                status.scheduled.iter_mut().for_each(|change| renames.change(change));
                if let Some((change, record)) = &mut status.undo {
                    renames.change(change);
                    record.iter_mut().for_each(|record| renames.record(Arc::make_mut(record)));
                }
            });
        }

        (tenants.digest != self.digest).then_some((tenants, rewritten))
    }
}
