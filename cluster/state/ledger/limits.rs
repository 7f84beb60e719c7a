//! Effective limits per key, compiled from the configuration and the tenant records, and their history in
//! cluster time.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::{Range, RangeInclusive};
use std::sync::Arc;

use config::gateway::GatewayConfiguration;
use config::ids::{QuotaName, TenantId};
use config::quota::{KeyPart, Limit, LimitValue, Quota};

use super::allowance::rest;
use super::bucket::{Bucket, Tally};
use super::draws::{DrawVersion, draw_size};
use super::key::{limit_id, tenant_hash};
use super::limit_change::{self, ChangeRule};
use super::removed_quotas::RemovedQuotas;
use super::rules::{Rule, holds};
use crate::ids::{ClusterTime, Key, LimitId, Revision, Tokens};
use crate::paged::{PageKey, Paged};
use crate::records::tenants::Tenants;

const PAGES: usize = 1 << 10;

/// A set of keys of one quota that always have the same limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum Class {
    /// All keys without a tenant limit.
    Default,
    /// A tenant by its hash.
    Tenant(u64),
}

impl Class {
    /// A representative key of this class.
    pub(crate) fn key(self, limit: LimitId) -> Key {
        let tenant = match self {
            Self::Default => 0,
            Self::Tenant(tenant) => tenant,
        };
        Key { limit, tenant, value: 0 }
    }
}

/// A quota and a tenant hash.
pub type TenantLimitKey = (LimitId, u64);

/// All limits of a tenant are on one page, see [`TenantsChange::in_parts`](crate::records::tenants::TenantsChange::in_parts).
impl PageKey for TenantLimitKey {
    fn number(&self) -> u64 {
        self.1
    }
}

/// The effective rate limits of all quotas and tenants. Cheap to clone.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EffectiveLimits {
    pub(crate) defaults: Arc<BTreeMap<LimitId, Limit>>,
    pub(crate) tenants: Paged<TenantLimitKey, Limit>,
}

impl Default for EffectiveLimits {
    fn default() -> Self {
        Self { defaults: Arc::default(), tenants: Paged::new(PAGES) }
    }
}

/// The difference between two sets of limits.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LimitChanges {
    /// Quotas whose default limit was added, changed or removed.
    pub limits: BTreeSet<LimitId>,
    /// Tenant limits that were added, changed or removed.
    pub tenants: Vec<TenantLimitKey>,
}

impl LimitChanges {
    /// The ranges of keys whose limit may have changed.
    pub fn keys(&self) -> impl Iterator<Item = RangeInclusive<Key>> {
        let range = |limit, from, to| {
            Key { limit, tenant: from, value: 0 }..=Key { limit, tenant: to, value: u64::MAX }
        };
        let limits = self.limits.iter().map(move |limit| range(*limit, 0, u64::MAX));
        limits.chain(self.tenants.iter().map(move |(limit, tenant)| range(*limit, *tenant, *tenant)))
    }
}

impl EffectiveLimits {
    /// One limit for all keys of one quota.
    pub fn of(quota: LimitId, limit: Limit) -> Self {
        Self { defaults: Arc::new(BTreeMap::from([(quota, limit)])), ..Self::default() }
    }

    /// Compiles the limits. A tenant's own limit overrides its plan's, which overrides the quota's default.
    ///
    /// # Errors
    /// If a limit in the configuration is out of range.
    pub fn compile(
        document: &GatewayConfiguration,
        records: &Tenants,
        secret: &[u8; 16],
    ) -> Result<Self, InvalidLimit> {
        let mut amounts = Self::default().with_limits_of(document)?;
        let recorded = records.all().map(|record| &record.id);
        for id in document.tenants.iter().map(|tenant| &tenant.id).chain(recorded) {
            amounts.set_tenant(document, records, secret, id);
        }
        Ok(amounts)
    }

    /// Recomputes one tenant's limits from the configuration and its record.
    pub(crate) fn set_tenant(
        &mut self,
        document: &GatewayConfiguration,
        records: &Tenants,
        secret: &[u8; 16],
        id: &TenantId,
    ) {
        let hash = tenant_hash(secret, id.as_str());
        let tenant = records.effective(document, id);
        let is_by_tenant =
            |quota: &&Quota| quota.key.contains(&KeyPart::Tenant) && quota.limit.rate().is_some();
        for quota in document.quotas.iter().filter(is_by_tenant) {
            let limit = tenant.limit_override(quota).and_then(LimitValue::rate);
            self.set_tenant_limit((limit_id(quota), hash), limit);
        }
    }

    /// Sets a tenant's limit. `None` resets it to the quota's default.
    pub fn set_tenant_limit(&mut self, tenant: TenantLimitKey, amount: Option<Limit>) {
        match amount {
            // Avoids copying a shared page.
            _ if self.tenants.get(&tenant).copied() == amount => {}
            Some(amount) => drop(self.tenants.set(tenant, amount)),
            None => drop(self.tenants.remove(&tenant)),
        }
    }

    /// The limit of a key. `None` if its quota does not exist.
    pub fn limit(&self, key: Key) -> Option<&Limit> {
        let default = self.defaults.get(&key.limit)?;
        Some(self.tenants.get(&(key.limit, key.tenant)).unwrap_or(default))
    }

    /// Whether there is no rate limit.
    pub fn is_empty(&self) -> bool {
        self.defaults.is_empty()
    }

    /// Whether the quota exists.
    pub fn has(&self, limit: LimitId) -> bool {
        self.defaults.contains_key(&limit)
    }

    /// A tenant's limit, if it overrides the default.
    pub(crate) fn tenant_limit(&self, tenant: &TenantLimitKey) -> Option<&Limit> {
        self.tenants.get(tenant)
    }

    /// These tenant limits with the default limits of `document`. Validates every limit in `document`.
    pub(crate) fn with_limits_of(&self, document: &GatewayConfiguration) -> Result<Self, InvalidLimit> {
        for quota in &document.quotas {
            validate(&quota.name, quota.limit)?;
        }
        let plans = document.plans.iter().map(|plan| &plan.limits);
        for (quota, limit) in plans.chain(document.tenants.iter().map(|tenant| &tenant.limits)).flatten() {
            validate(quota, *limit)?;
        }
        let defaults =
            document.quotas.iter().filter_map(|quota| Some((limit_id(quota), quota.limit.rate()?))).collect();
        Ok(Self { defaults: Arc::new(defaults), tenants: self.tenants.clone() })
    }

    /// The differences from `before`. If `self` was derived from it, the cost is proportional to their
    /// number.
    pub fn changes(&self, before: &Self) -> LimitChanges {
        let tenants = self.tenants.differences(&before.tenants);
        if Arc::ptr_eq(&self.defaults, &before.defaults) {
            return LimitChanges { limits: BTreeSet::new(), tenants };
        }
        let all = self.defaults.keys().chain(before.defaults.keys()).copied();
        LimitChanges {
            limits: all.filter(|limit| self.defaults.get(limit) != before.defaults.get(limit)).collect(),
            tenants,
        }
    }

    /// A fast check that `key` has the same limit in both. It may return false negatives.
    fn shares(&self, other: &Self, key: Key) -> bool {
        Arc::ptr_eq(&self.defaults, &other.defaults)
            && self.tenants.shares_page(&other.tenants, &(key.limit, key.tenant))
    }
}

/// A limit whose rate or burst is out of range.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "Quota \"{quota}\" has an invalid limit of {} tokens per {} ns with burst {}. Tokens and period must be at least 1, and \
     the burst between 1 and {}.",
    limit.tokens,
    limit.per_ns,
    limit.burst,
    Limit::BURST_MAX
)]
pub struct InvalidLimit {
    pub quota: QuotaName,
    pub limit: Limit,
}

fn validate(quota: &QuotaName, limit: LimitValue) -> Result<(), InvalidLimit> {
    let LimitValue::Rate(limit) = limit else { return Ok(()) };
    let is_valid = limit.tokens > 0 && limit.per_ns > 0 && (1..=Limit::BURST_MAX).contains(&limit.burst);
    if is_valid { Ok(()) } else { Err(InvalidLimit { quota: quota.clone(), limit }) }
}

/// The limits that apply from some cluster time on.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Table {
    /// The table's sequence number.
    pub revision: Revision,
    pub from: ClusterTime,
    pub amounts: Arc<EffectiveLimits>,
    /// The number of nodes that may draw or, before protocol 9, that have an allowance.
    pub nodes: u64,
    /// The synced version of each permit to draw that expired at `from`.
    pub expired: Vec<DrawVersion>,
    /// How buckets move from the previous table to this one.
    pub rule: ChangeRule,
    /// Quotas that are not in `amounts`, but whose buckets are kept.
    pub removed: RemovedQuotas,
    /// Shared with the previous table if that has the same default limits, removed quotas and number of
    /// nodes, and no permit has expired.
    pub era: Arc<()>,
}

impl Table {
    /// A table as protocols 1 to 3 have it.
    pub(crate) fn new(
        revision: Revision,
        from: ClusterTime,
        amounts: Arc<EffectiveLimits>,
        nodes: u64,
    ) -> Self {
        let removed = RemovedQuotas::default();
        Self {
            revision,
            from,
            amounts,
            nodes,
            expired: Vec::new(),
            rule: ChangeRule::KeepLevel,
            removed,
            era: Arc::default(),
        }
    }

    /// The whole limit of a key, or its last one if the quota is removed and kept.
    pub(crate) fn configured(&self, key: Key) -> Option<Limit> {
        self.amounts.limit(key).or_else(|| self.removed.limit(key)).copied()
    }

    /// The limit under which the bucket of a key refills: [`Table::configured`] without the nodes' allowances.
    pub(super) fn refill_limit(&self, key: Key) -> Option<Limit> {
        Some(self.ledger_part(&self.configured(key)?))
    }

    /// The ledger's part of a key's limit, without the nodes' allowances. `None` if the quota does not exist.
    pub fn limit(&self, key: Key) -> Option<Limit> {
        Some(self.ledger_part(self.amounts.limit(key)?))
    }

    pub(crate) fn ledger_part(&self, limit: &Limit) -> Limit {
        if self.rule.has_draws() { *limit } else { rest(limit, self.nodes) }
    }

    /// The tokens of a key that one node may draw by this table.
    pub(crate) fn draw_size(&self, key: Key) -> Tokens {
        match self.amounts.limit(key) {
            Some(limit) if self.rule.has_draws() => draw_size(limit, self.nodes),
            _ => 0,
        }
    }

    /// A fast check that nothing has changed for `key` from `older` to this table. It may return false negatives.
    ///
    /// There may be one table per recent tenant change. A page that both tables share cannot have changed in between, because the
    /// older table's reference forces a copy on write.
    fn is_unchanged_since(&self, older: &Self, key: Key) -> bool {
        Arc::ptr_eq(&older.era, &self.era) && self.amounts.shares(&older.amounts, key)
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

    /// Adds a table if anything changed.
    pub(crate) fn push(&mut self, from: ClusterTime, amounts: Arc<EffectiveLimits>, nodes: u64) -> bool {
        let newest = self.newest();
        let changes = newest.nodes != nodes || newest.amounts != amounts;
        if changes {
            let revision = Revision(newest.revision.0 + 1);
            let is_same = newest.nodes == nodes && Arc::ptr_eq(&newest.amounts.defaults, &amounts.defaults);
            let era = if is_same { Arc::clone(&newest.era) } else { Arc::default() };
            let removed = match newest.rule {
                ChangeRule::KeepLevel => newest.removed.clone(),
                ChangeRule::KeepSpent | ChangeRule::Draws => {
                    newest.removed.updated(&newest.amounts, &amounts, from)
                }
            };
            self.0.push(Table {
                revision,
                from,
                amounts,
                nodes,
                expired: Vec::new(),
                rule: newest.rule,
                removed,
                era,
            });
        }
        changes
    }

    /// Adds a table with the same limits, and with another rule or fewer removed quotas.
    pub(super) fn amend(&mut self, from: ClusterTime, rule: ChangeRule, removed: RemovedQuotas) {
        let newest = self.newest();
        let table =
            Table::new(Revision(newest.revision.0 + 1), from, Arc::clone(&newest.amounts), newest.nodes);
        self.0.push(Table { rule, removed, ..table });
    }

    /// Adds a table with the same limits, under which `nodes` nodes may draw.
    pub(super) fn push_permits(&mut self, from: ClusterTime, nodes: u64, expired: Vec<DrawVersion>) {
        let newest = self.newest();
        let table = Table::new(Revision(newest.revision.0 + 1), from, Arc::clone(&newest.amounts), nodes);
        self.0.push(Table { rule: ChangeRule::Draws, removed: newest.removed.clone(), expired, ..table });
    }

    /// The largest draw of a key under these tables, or 0 if there are none.
    pub(super) fn largest_draw(&self, key: Key, revisions: Range<Revision>) -> Tokens {
        if revisions.is_empty() {
            return 0;
        }
        if !holds(Rule::OldDrawsSetAside) {
            return self.newest().draw_size(key);
        }
        let position = |revision| self.0.partition_point(|table| table.revision < revision);
        match &self.0[position(revisions.start)..position(revisions.end)] {
            [first, .., last] if last.is_unchanged_since(first, key) => last.draw_size(key),
            tables => tables.iter().map(|table| table.draw_size(key)).max().unwrap_or(0),
        }
    }

    /// Charges a bucket with all that the nodes whose permits expired at `table` may have drawn.
    fn charge_expired_permits(&self, key: Key, bucket: &mut Bucket, table: &Table, tally: &mut Tally) {
        let Some(limit) = table.refill_limit(key) else { return };
        bucket.advance(Some(&limit), table.from, table.rule, tally);

        let unreleased = table.expired.iter().filter(|synced| !bucket.is_released_by(**synced));
        let drawn = unreleased.map(|synced| self.largest_draw(key, synced.table..table.revision)).sum();
        let lost = bucket.take_drawn(drawn);
        tally.deemed_spent += i128::from(lost);
        bucket.record_loss(lost, &limit);
    }

    /// Drops the tables before `floor`, except those that determine the charge for a later expiry of permits. Every bucket must
    /// have been advanced at least to `floor`.
    pub(super) fn drop_before(&mut self, floor: Revision) {
        let expired = self.0.iter().filter(|table| table.revision > floor).flat_map(|table| &table.expired);
        let floor = expired.map(|synced| synced.table).fold(floor, Revision::min);
        self.0.retain(|table| table.revision >= floor);
        assert!(!self.0.is_empty(), "the newest table is never dropped");
    }

    /// When the effective limits last changed.
    pub(crate) fn limits_since(&self) -> ClusterTime {
        let newest = &self.newest().amounts;
        let same = self.0.iter().rev().take_while(|table| Arc::ptr_eq(&table.amounts, newest));
        same.last().map_or(ClusterTime(0), |table| table.from)
    }

    /// Quotas affected by the most recent limit change.
    pub(crate) fn changed_last(&self) -> Vec<LimitId> {
        let newest = &self.newest().amounts;
        let before = self.0.iter().rev().find(|table| !Arc::ptr_eq(&table.amounts, newest));
        let Some(before) = before else { return Vec::new() };
        let LimitChanges { mut limits, tenants } = newest.changes(&before.amounts);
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
        let first = self.0.partition_point(|table| table.revision <= bucket.revision).saturating_sub(1);
        let then = &self.0[first];
        let newest = self.newest();
        let between = if newest.is_unchanged_since(then, key) { &[][..] } else { &self.0[first..] };
        for pair in between.windows(2) {
            let before = &pair[0];
            let table = &pair[1];
            let is_unchanged = before.nodes == table.nodes
                && before.rule.has_draws() == table.rule.has_draws()
                && table.amounts.shares(&before.amounts, key)
                && table.removed.is_shared_with(&before.removed);
            if !is_unchanged {
                limit_change::apply(key, bucket, before, table, tally);
            }
            if !table.expired.is_empty() && holds(Rule::ExpiredPermitIsCharged) {
                self.charge_expired_permits(key, bucket, table, tally);
            }
        }
        let limit = newest.refill_limit(key);
        bucket.revision = newest.revision;
        bucket.advance(limit.as_ref(), to, newest.rule, tally);
        limit
    }
}
