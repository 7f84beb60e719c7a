//! Lets the limits in tenant records and in scheduled changes follow a renamed quota.

use std::collections::BTreeMap;
use std::sync::Arc;

use config::gateway::GatewayConfiguration;
use config::ids::QuotaName;

use super::{ScheduledChange, TenantRecord, Tenants};
use crate::accounts::Accounts;
use crate::key::limit_id;

struct Renames<'a> {
    /// By old name.
    new_names: BTreeMap<&'a QuotaName, &'a QuotaName>,
    before: &'a GatewayConfiguration,
}

impl Renames<'_> {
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
    /// The tenants after a change of the configuration from `before` to `after`. `None` if they stay the same.
    pub(crate) fn with_renamed_quotas(
        &self,
        before: &GatewayConfiguration,
        after: &GatewayConfiguration,
        accounts: &Accounts,
    ) -> Option<Self> {
        // A quota can come back under a new name after it was removed, as when `renamed_from` is added too late.
        let originals = after.quotas.iter().map(|quota| (limit_id(quota), quota.original_name()));
        let removed = originals.chain(accounts.quotas().map(|(id, quota)| (id, &quota.name)));
        let removed =
            removed.filter(|(_, name)| [before, after].iter().all(|it| it.quota(name.as_str()).is_none()));
        let old_names: BTreeMap<_, _> =
            removed.chain(before.quotas.iter().map(|quota| (limit_id(quota), &quota.name))).collect();
        let names =
            after.quotas.iter().filter_map(|quota| Some((*old_names.get(&limit_id(quota))?, &quota.name)));
        let renames = Renames { new_names: names.filter(|(old, new)| old != new).collect(), before };
        if renames.new_names.is_empty() {
            return None;
        }
        let mut tenants = self.clone();
        for old in self.all() {
            let mut new = TenantRecord::clone(old);
            renames.record(&mut new);
            if new != **old {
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
        (tenants.digest != self.digest).then_some(tenants)
    }
}
