//! Lets the limits in tenant records and in scheduled changes follow a renamed quota.

use std::collections::BTreeMap;
use std::sync::Arc;

use config::gateway::GatewayConfiguration;
use config::ids::QuotaName;

use super::{ScheduledChange, TenantRecord, Tenants};
use crate::key::limit_id;

/// New names by old name.
struct Renames<'a>(BTreeMap<&'a QuotaName, &'a QuotaName>);

impl Renames<'_> {
    fn name(&self, name: &mut QuotaName) {
        if let Some(new) = self.0.get(name) {
            name.clone_from(new);
        }
    }

    fn limits<T>(&self, limits: &mut Vec<(QuotaName, T)>) {
        // Such a limit belongs to a removed quota that had the new name.
        limits.retain(|(name, _)| self.0.contains_key(name) || !self.0.values().any(|new| *new == name));
        limits.iter_mut().for_each(|(name, _)| self.name(name));
        limits.sort_by(|a, b| a.0.cmp(&b.0));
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
    pub fn with_renamed_quotas(
        &self,
        before: &GatewayConfiguration,
        after: &GatewayConfiguration,
    ) -> Option<Self> {
        let old_names: BTreeMap<_, _> =
            before.quotas.iter().map(|quota| (limit_id(quota), &quota.name)).collect();
        let names =
            after.quotas.iter().filter_map(|quota| Some((*old_names.get(&limit_id(quota))?, &quota.name)));
        let renames = Renames(names.filter(|(old, new)| old != new).collect());
        if renames.0.is_empty() {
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
