//! Lets the limits in tenant records and in scheduled changes follow a renamed quota.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use config::gateway::GatewayConfiguration;
use config::ids::{QuotaName, TenantId};
use config::quota::LimitValue;

use super::{PendingRenames, ScheduledChange, TenantRecord, TenantStatus, Tenants};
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

    fn affects(&self, status: &TenantStatus) -> bool {
        let is_renamed = |name: &QuotaName| self.new_names.contains_key(name);
        let has_renamed_limit = |record: &TenantRecord| record.all_limits().any(|(name, _)| is_renamed(name));

        let undo = status.undo.as_ref();
        let changes = status.scheduled.iter().chain(undo.map(|(change, _)| change));
        let mut updates = changes.map(|change| &change.update);
        updates.any(|update| has_renamed_limit(&update.set) || update.removed_limits.iter().any(is_renamed))
            || undo.and_then(|(_, record)| record.as_deref()).is_some_and(has_renamed_limit)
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
    ///
    /// - `part_max`: the number of records beyond which the others may be left to
    ///   [`Tenants::continue_renames`].
    pub(crate) fn with_renamed_quotas(
        &self,
        before: &GatewayConfiguration,
        after: &GatewayConfiguration,
        accounts: &Accounts,
        part_max: Option<usize>,
    ) -> Option<(Self, Vec<TenantId>)> {
        let renames = Renames::between(before, after, accounts);
        if renames.new_names.is_empty() && self.pending_renames.is_empty() {
            return None;
        }

        let mut tenants = self.clone();
        let rewritten = match part_max.zip(self.pending_with(&renames, after)) {
            Some((part_max, pending)) => {
                tenants.pending_renames = pending;
                tenants.continue_renames(part_max)
            }
            None => {
                let mut rewritten = tenants.continue_renames(usize::MAX);
                rewritten.extend(tenants.rename_records(&renames));
                rewritten
            }
        };
        tenants.rename_statuses(&renames);

        if tenants.digest == self.digest && tenants.pending_renames == self.pending_renames {
            return None;
        }
        Some((tenants, rewritten))
    }

    /// The pending renames followed by `renames`. `None` if a name in a record would then have two meanings,
    /// as when two quotas swap their names.
    fn pending_with(&self, renames: &Renames<'_>, after: &GatewayConfiguration) -> Option<PendingRenames> {
        let pending = &self.pending_renames;
        for (&old, &new) in &renames.new_names {
            let is_rollback = pending.new_name(new) == Some(old);
            let is_taken = self.record_references().by_quota.count(new) > 0
                || pending.iter().any(|(_, pending_name)| pending_name == new);
            if is_taken && !is_rollback {
                return None;
            }
        }

        let mut combined = pending.to_vec();
        combined.iter_mut().for_each(|(_, new)| renames.name(new));
        combined.retain(|(old, new)| old != new);
        combined.extend(renames.new_names.iter().map(|(&old, &new)| (old.clone(), new.clone())));

        let is_reused = combined.iter().any(|(old, _)| after.quota(old.as_str()).is_some());
        if is_reused { None } else { Some(combined.into_iter().collect()) }
    }

    /// Rewrites up to `part_max` records that have an old name, and returns their tenants.
    pub(crate) fn continue_renames(&mut self, part_max: usize) -> Vec<TenantId> {
        let pending = self.pending_renames.clone();
        let ids = self.with_limits_for(pending.iter().map(|(old, _)| old), part_max);
        for id in &ids {
            if let Some(record) = self.renamed(id) {
                self.put(Arc::unwrap_or_clone(record));
            }
        }

        let by_quota = &self.record_references().by_quota;
        let remaining = pending.to_vec().into_iter().filter(|(old, _)| by_quota.count(old) > 0);
        self.pending_renames = remaining.collect();
        ids
    }

    /// The tenant's record, with the current names of its quotas.
    pub fn renamed(&self, id: &TenantId) -> Option<Arc<TenantRecord>> {
        self.get(id).map(|record| self.pending_renames.apply(record))
    }

    /// The limits that records have for a quota, under its current or an old name.
    pub fn own_limits<'a>(
        &'a self,
        quota: &'a QuotaName,
    ) -> impl Iterator<Item = (&'a TenantId, LimitValue)> {
        let old_names = self.pending_renames.iter().filter(move |(_, new)| *new == quota).map(|(old, _)| old);
        let ids = old_names.chain([quota]).flat_map(|name| self.record_references().by_quota.ids(name));
        ids.filter_map(|id| Some((id, self.pending_renames.limit(self.get(id)?, quota)?)))
    }

    /// Up to `len_max` tenants whose record has a limit under one of these names.
    fn with_limits_for<'a>(
        &self,
        names: impl Iterator<Item = &'a QuotaName>,
        len_max: usize,
    ) -> Vec<TenantId> {
        let by_quota = &self.record_references().by_quota;
        let ids: BTreeSet<&TenantId> = names.flat_map(|name| by_quota.ids(name)).take(len_max).collect();
        ids.into_iter().cloned().collect()
    }

    fn rename_records(&mut self, renames: &Renames<'_>) -> Vec<TenantId> {
        let ids = self.with_limits_for(renames.new_names.keys().copied(), usize::MAX);
        for id in &ids {
            let Some(mut record) = self.get(id).map(|record| TenantRecord::clone(record)) else { continue };
            renames.record(&mut record);
            self.put(record);
        }
        ids
    }

    fn rename_statuses(&mut self, renames: &Renames<'_>) {
        if renames.new_names.is_empty() {
            return;
        }

        let affected = self.statuses().filter(|(_, status)| renames.affects(status));
        let ids: Vec<TenantId> = affected.map(|(id, _)| id.clone()).collect();
        for id in &ids {
            self.edit_status(id, |status| {
                status.scheduled.iter_mut().for_each(|change| renames.change(change));
                if let Some((change, record)) = &mut status.undo {
                    renames.change(change);
                    record.iter_mut().for_each(|record| renames.record(Arc::make_mut(record)));
                }
            });
        }
    }
}
