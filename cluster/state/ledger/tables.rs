//! The history of the effective limits in cluster time (docs/internals/limit-changes.md).
//!
//! A limit change adds a table, and does not visit the buckets. Each bucket replays the tables that it has
//! missed when it is next used or swept.
//!
//! For example, a bucket was last used at 10 s, its limit was raised at 12 s, and it is used again at 15 s.
//! It then refills for 2 s under the old table, moves to the new limit, and refills for 3 s under the new
//! table.
//!
//! Permits to draw (docs/internals/draws.md) use the same mechanism. When a node stops reporting, its permit
//! expires, and it may have spent one draw of every key. A table records the expiry, and each bucket is
//! charged when it replays that table.
//!
//! `holds(Rule::…)` is always true outside tests.

use std::ops::Range;
use std::sync::Arc;

use config::ids::QuotaName;
use config::quota::Limit;

use super::approvals::approval_cap;
use super::bucket::{Bucket, Tally};
use super::draws::{DrawVersion, draw_size};
use super::limit_change::{self, ChangeRule};
use super::limits::{Class, EffectiveLimits, LimitChanges, TenantLimitKey};
use super::references::TenantSettings;
use super::removed_quotas::RemovedQuotas;
use super::rules::{Rule, holds};
use crate::ids::{ClusterTime, Key, LimitId, Revision, Tokens};
use crate::migration::allowances::without_allowances;

/// [`Table::draw_size`] or [`Table::approval_cap`].
type Size = fn(&Table, Key) -> Tokens;

/// The limits that apply from some cluster time on.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Table {
    /// The table's sequence number. It is not the revision of a configuration.
    pub revision: Revision,
    pub from: ClusterTime,
    pub limits: Arc<EffectiveLimits>,
    /// The number of nodes that may draw or, before protocol 9, that have an allowance.
    pub nodes: u64,
    /// One entry for each node whose permit to draw expired at `from`: the newest table and constraint that
    /// the node is known to have applied.
    pub expired: Vec<DrawVersion>,
    /// How buckets move from the previous table to this one.
    pub rule: ChangeRule,
    /// Quotas that are not in `limits`, but whose buckets are kept.
    pub removed: RemovedQuotas,
    /// A marker that is compared by address. Consecutive tables share it if they differ only in tenant
    /// limits: they have the same default limits, removed quotas and number of nodes, and no permit has
    /// expired.
    pub era: Arc<()>,
}

impl Table {
    /// A table as protocols 1 to 3 have it.
    pub(crate) fn new(
        revision: Revision,
        from: ClusterTime,
        limits: Arc<EffectiveLimits>,
        nodes: u64,
    ) -> Self {
        let removed = RemovedQuotas::default();
        Self {
            revision,
            from,
            limits,
            nodes,
            expired: Vec::new(),
            rule: ChangeRule::KeepLevel,
            removed,
            era: Arc::default(),
        }
    }

    /// The whole limit of a key, or its last one if the quota is removed and kept.
    pub(crate) fn configured(&self, key: Key) -> Option<Limit> {
        self.limits.limit(key).or_else(|| self.removed.limit(key, &self.limits))
    }

    /// The active and the kept quotas that refer to the tenants' records, with their names.
    pub(super) fn names(&self) -> impl Iterator<Item = (LimitId, &QuotaName)> {
        self.limits.names().chain(self.removed.names())
    }

    /// What a tenant's record says about a quota. Empty if the quota does not refer to records.
    pub(super) fn settings(&self, (quota, tenant): TenantLimitKey) -> TenantSettings<'_> {
        let name = self.limits.name_of(quota).or_else(|| self.removed.get(quota)?.name.as_ref());
        match self.limits.references.as_ref().zip(name) {
            Some((references, name)) => references.settings(name, tenant),
            None => TenantSettings::default(),
        }
    }

    /// The tenants, plans and API keys that leave their class if `next` replaces these limits.
    pub(super) fn reclassified_by(&self, next: &EffectiveLimits) -> Vec<TenantLimitKey> {
        match (&self.limits.references, &next.references) {
            // Each tenant with a copy already has its own default bucket.
            (None, Some(_)) => next.tenants.iter().map(|(listed, _)| *listed).collect(),
            (Some(before), Some(after)) => {
                let mut changed = next.tenants.differences(&self.limits.tenants);
                changed.extend(after.changed_tenants(before, self.names()));
                changed
            }
            (_, None) => next.tenants.differences(&self.limits.tenants),
        }
    }

    /// The limit under which the bucket of a key refills: [`Table::configured`] without the nodes'
    /// allowances.
    pub(super) fn refill_limit(&self, key: Key) -> Option<Limit> {
        Some(self.ledger_part(&self.configured(key)?))
    }

    /// The ledger's part of a key's limit, without the nodes' allowances. `None` if the quota does not exist.
    pub fn limit(&self, key: Key) -> Option<Limit> {
        Some(self.ledger_part(&self.limits.limit(key)?))
    }

    /// Before protocol 9, the nodes' allowances are deducted from a limit. With draws, the ledger has it all.
    pub(crate) fn ledger_part(&self, limit: &Limit) -> Limit {
        if self.rule.has_draws() { *limit } else { without_allowances(limit, self.nodes) }
    }

    /// The tokens of a key that one node may draw by this table.
    pub(crate) fn draw_size(&self, key: Key) -> Tokens {
        match self.limits.limit(key) {
            Some(limit) if self.rule.has_draws() => draw_size(&limit, self.nodes),
            _ => 0,
        }
    }

    /// The tokens of a key that the leader may approve by this table.
    pub(crate) fn approval_cap(&self, key: Key) -> Tokens {
        if self.rule != ChangeRule::Approvals {
            return 0;
        }
        self.limits.limit(key).map_or(0, |limit| approval_cap(&limit))
    }

    /// A fast check that nothing has changed for `key` from `older` to this table. It may return false
    /// negatives.
    ///
    /// There may be one table per recent tenant change. A page that both tables share cannot have changed in
    /// between, because the older table's reference forces a copy on write.
    fn is_unchanged_since(&self, older: &Self, key: Key) -> bool {
        Arc::ptr_eq(&older.era, &self.era) && self.limits.shares_limit_with(&older.limits, key)
    }

    /// A fast check that `key` refills under the same limit as in `previous`. It may return false negatives.
    fn has_same_limit_as(&self, previous: &Self, key: Key) -> bool {
        self.nodes == previous.nodes
            && self.rule.has_draws() == previous.rule.has_draws()
            && self.limits.shares_limit_with(&previous.limits, key)
            && self.removed.is_shared_with(&previous.removed)
    }
}

/// Limit tables in chronological order, never empty. A table is added when limits or the number of nodes
/// change, and dropped when no bucket needs it any more.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Tables(pub(crate) Vec<Table>);

impl Default for Tables {
    fn default() -> Self {
        Self(vec![Table::new(Revision(0), ClusterTime(0), Arc::default(), 0)])
    }
}

impl Tables {
    /// The active table.
    pub fn newest(&self) -> &Table {
        self.0.last().expect("the newest table is never dropped")
    }

    /// Adds a table if anything changed. Returns whether it did.
    pub(crate) fn push(&mut self, from: ClusterTime, limits: Arc<EffectiveLimits>, nodes: u64) -> bool {
        let newest = self.newest();
        if newest.nodes == nodes && newest.limits == limits {
            return false;
        }

        // Within one era, a bucket can skip all tables that do not concern its tenant.
        let only_tenants_changed =
            newest.nodes == nodes && Arc::ptr_eq(&newest.limits.defaults, &limits.defaults);
        let era = if only_tenants_changed { Arc::clone(&newest.era) } else { Arc::default() };
        let removed = match newest.rule {
            ChangeRule::KeepLevel => newest.removed.clone(),
            ChangeRule::KeepSpent | ChangeRule::Draws | ChangeRule::Approvals => {
                newest.removed.updated(&newest.limits, &limits, from)
            }
        };

        let revision = Revision(newest.revision.0 + 1);
        let rule = newest.rule;
        self.0.push(Table { revision, from, limits, nodes, expired: Vec::new(), rule, removed, era });
        true
    }

    /// Copies own limits to the quotas that the newest table has removed. The configuration cannot have a limit
    /// for a quota that it lacks, so its tenants lose theirs in the same change.
    ///
    /// - `changed`: the tenants whose settings differ between the last two tables.
    pub(super) fn keep_lost_limits(&mut self, changed: &[TenantLimitKey]) {
        let [.., before, newest] = self.0.as_mut_slice() else { return };
        for &(id, tenant) in changed {
            let is_removed_now = before.limits.has(id) && !newest.limits.has(id);
            if is_removed_now
                && before.settings((id, tenant)).has_own_limit()
                && let Some(limit) = before.limits.limit(Class::Tenant(tenant).key(id))
                && let Some(quota) = newest.removed.get_mut(id)
            {
                quota.tenants.insert(tenant, limit);
            }
        }
    }

    /// Adds a table with the same limits, and with another rule or fewer removed quotas.
    pub(crate) fn amend(&mut self, from: ClusterTime, rule: ChangeRule, removed: RemovedQuotas) {
        let newest = self.newest();
        let table =
            Table::new(Revision(newest.revision.0 + 1), from, Arc::clone(&newest.limits), newest.nodes);
        self.0.push(Table { rule, removed, ..table });
    }

    /// Adds a table with the same limits, under which `nodes` nodes may draw.
    pub(super) fn push_permits(&mut self, from: ClusterTime, nodes: u64, expired: Vec<DrawVersion>) {
        let newest = self.newest();
        let table = Table::new(Revision(newest.revision.0 + 1), from, Arc::clone(&newest.limits), nodes);
        let rule = if newest.rule.has_draws() { newest.rule } else { ChangeRule::Draws };
        self.0.push(Table { rule, removed: newest.removed.clone(), expired, ..table });
    }

    /// The largest `size` of a key under the tables with these revisions, or 0 if there are none.
    pub(super) fn largest(&self, key: Key, revisions: Range<Revision>, size: Size) -> Tokens {
        if revisions.is_empty() {
            return 0;
        }
        if !holds(Rule::OldDrawsSetAside) {
            return size(self.newest(), key);
        }

        let position = |revision| self.0.partition_point(|table| table.revision < revision);
        largest(&self.0[position(revisions.start)..position(revisions.end)], key, size)
    }

    /// Whether `key` has a larger draw or cap of approvals than `other` in the table with this revision, or in a
    /// later one.
    pub(super) fn has_larger_draw_since(&self, revision: Revision, key: Key, other: Key) -> bool {
        has_larger_draw(self.since(revision), key, other)
    }

    /// Charges a bucket for each permit that expired at `table`: the cap of approvals or, if that is more and
    /// the node had not released it, one draw. The node has not reported what it spent, so the ledger assumes
    /// the most.
    fn charge_expired_permits(&self, key: Key, bucket: &mut Bucket, table: &Table, tally: &mut Tally) {
        let Some(limit) = table.refill_limit(key) else { return };
        bucket.advance(Some(&limit), table.from, table.rule, tally);

        let mut drawn = 0;
        for synced in &table.expired {
            // The node may have spent under any table from the last one that it synced until the expiry.
            let largest = |size: Size| self.largest(key, synced.table..table.revision, size);
            let draw = if bucket.is_released_by(*synced) { 0 } else { largest(Table::draw_size) };
            let cap = if holds(Rule::ExpiredPermitCostsCap) { largest(Table::approval_cap) } else { 0 };
            drawn += draw.max(cap);
        }

        let lost = bucket.take_drawn(drawn);
        tally.deemed_spent += i128::from(lost);
        bucket.record_loss(lost, &limit);
    }

    /// Drops the tables before `floor`, except those that determine the charge for a later expiry of permits.
    /// Every bucket must have been advanced at least to `floor`.
    pub(super) fn drop_before(&mut self, floor: Revision) {
        // A bucket may still have to replay these tables. `charge_expired_permits` then reads back to the
        // table that each expired permit had synced.
        let later_tables = self.0.iter().filter(|table| table.revision > floor);
        let expired_permits = later_tables.flat_map(|table| &table.expired);
        let oldest_needed = expired_permits.map(|synced| synced.table).fold(floor, Revision::min);

        self.0.retain(|table| table.revision >= oldest_needed);
        assert!(!self.0.is_empty(), "the newest table is never dropped");
    }

    /// When the effective limits last changed.
    pub(crate) fn limits_since(&self) -> ClusterTime {
        let newest = &self.newest().limits;
        let with_same_limits = self.0.iter().rev().take_while(|table| Arc::ptr_eq(&table.limits, newest));
        with_same_limits.last().map_or(ClusterTime(0), |table| table.from)
    }

    /// Quotas affected by the most recent limit change.
    pub(crate) fn changed_last(&self) -> Vec<LimitId> {
        let newest = &self.newest().limits;
        let before = self.0.iter().rev().find(|table| !Arc::ptr_eq(&table.limits, newest));
        let Some(before) = before else { return Vec::new() };

        let LimitChanges { mut limits, tenants } = newest.changes(&before.limits);
        limits.extend(tenants.into_iter().map(|(limit, _)| limit));
        limits.into_iter().collect()
    }

    /// Advances a bucket to `to` through every table since its own: refills under each old limit until it was
    /// replaced, then applies the change. Returns the limit under which it now refills, or `None` if the
    /// quota neither exists nor is kept.
    pub(super) fn advance(
        &self,
        key: Key,
        bucket: &mut Bucket,
        to: ClusterTime,
        tally: &mut Tally,
    ) -> Option<Limit> {
        let newest = self.newest();
        self.replay_all(key, bucket, self.since(bucket.revision), tally);

        let limit = newest.refill_limit(key);
        bucket.revision = newest.revision;
        bucket.advance(limit.as_ref(), to, newest.rule, tally);
        limit
    }

    /// The table with this revision and all later ones, or all tables if it was dropped. Never empty.
    pub(super) fn since(&self, revision: Revision) -> &[Table] {
        let first_later = self.0.partition_point(|table| table.revision <= revision);
        &self.0[first_later.saturating_sub(1)..]
    }

    /// Takes a bucket from the first of these tables to the last. An import adds thousands of tables that do
    /// not concern its key, so it skips them by halves.
    fn replay_all(&self, key: Key, bucket: &mut Bucket, history: &[Table], tally: &mut Tally) {
        let [first, .., last] = history else { return };
        if last.is_unchanged_since(first, key) {
            return;
        }
        if history.len() == 2 {
            return self.replay(key, bucket, first, last, tally);
        }

        let middle = history.len() / 2;
        self.replay_all(key, bucket, &history[..=middle], tally);
        self.replay_all(key, bucket, &history[middle..], tally);
    }

    /// Applies to a bucket what happened when `table` replaced `previous`.
    fn replay(&self, key: Key, bucket: &mut Bucket, previous: &Table, table: &Table, tally: &mut Tally) {
        if !table.has_same_limit_as(previous, key) {
            limit_change::apply(key, bucket, previous, table, tally);
        }
        if !table.expired.is_empty() && holds(Rule::ExpiredPermitIsCharged) {
            self.charge_expired_permits(key, bucket, table, tally);
        }
    }
}

/// The largest `size` of `key` in any of these tables. An import adds thousands of tables that do not concern
/// the key, so it skips them by halves.
fn largest(history: &[Table], key: Key, size: Size) -> Tokens {
    let Some((first, last)) = history.first().zip(history.last()) else { return 0 };
    if history.len() == 1 || last.is_unchanged_since(first, key) {
        return size(last, key);
    }

    let (earlier, later) = history.split_at(history.len() / 2);
    largest(earlier, key, size).max(largest(later, key, size))
}

/// Whether `key` has a larger draw or cap of approvals than `other` in any of these tables. Skips by halves the
/// tables that concern neither.
fn has_larger_draw(history: &[Table], key: Key, other: Key) -> bool {
    let Some((first, last)) = history.first().zip(history.last()) else { return false };
    if history.len() == 1 || (last.is_unchanged_since(first, key) && last.is_unchanged_since(first, other)) {
        return last.draw_size(key) > last.draw_size(other)
            || last.approval_cap(key) > last.approval_cap(other);
    }

    let (earlier, later) = history.split_at(history.len() / 2);
    has_larger_draw(earlier, key, other) || has_larger_draw(later, key, other)
}
