//! Default buckets: a new key starts with a copy of one. They are never spent from, but go through every
//! limit change.
//!
//! Without them, a dropped bucket would come back full although a crashed node may have drawn from it, or
//! after a change that raises the cap without adding tokens, such as the switch from allowances to draws.
//!
//! A quota has one default bucket, and another for each plan, tenant and API key with its own limit. A tenant
//! without one uses its *parent's*: that of its plan, or else of the quota. They are advanced lazily, so the
//! cost of changing one tenant or plan does not depend on the number of tenants.

mod backfill;

use std::collections::BTreeMap;

pub(crate) use self::backfill::Backfill;
use super::bucket::{Bucket, Tally};
use super::bucket_counts::BucketCounts;
use super::draw_permits::DrawPermits;
use super::limits::{Class, TenantLimitKey};
use super::tables::{Table, Tables};
use crate::digest::Digester;
use crate::ids::{ClusterTime, Key, LimitId, Revision};
use crate::paged::{PageKey, Paged};

const PAGES: usize = 1 << 10;

pub(crate) type ClassKey = (LimitId, Class);

impl PageKey for ClassKey {
    fn number(&self) -> u64 {
        let (limit, class) = *self;
        limit.0 ^ class.key(limit).tenant
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct DefaultBuckets {
    by_class: Paged<ClassKey, Bucket>,
    /// The number of buckets at each table.
    revisions: BTreeMap<Revision, usize>,
    /// The last bucket that the sweep has visited, or `None` at the start of a pass.
    pub cursor: Option<ClassKey>,
    pub backfill: Option<Backfill>,
}

impl Default for DefaultBuckets {
    fn default() -> Self {
        Self { by_class: Paged::new(PAGES), revisions: BTreeMap::new(), cursor: None, backfill: None }
    }
}

impl DefaultBuckets {
    /// Sorted by key.
    pub fn all(&self) -> Vec<&(ClassKey, Bucket)> {
        let mut all: Vec<_> = self.by_class.iter().collect();
        all.sort_unstable_by_key(|(class_key, _)| *class_key);
        all
    }

    pub fn get(&self, class_key: &ClassKey) -> Option<&Bucket> {
        self.by_class.get(class_key)
    }

    pub fn put(&mut self, class_key: ClassKey, bucket: Bucket) {
        *self.revisions.entry(bucket.revision).or_default() += 1;
        let before = self.by_class.set(class_key, bucket);
        self.uncount(before);
    }

    fn remove(&mut self, class_key: &ClassKey) {
        let before = self.by_class.remove(class_key);
        self.uncount(before);
    }

    fn uncount(&mut self, bucket: Option<Bucket>) {
        let Some(Bucket { revision, .. }) = bucket else { return };
        let count = self.revisions.get_mut(&revision).expect("every stored bucket is counted");
        *count -= 1;
        if *count == 0 {
            self.revisions.remove(&revision);
        }
    }

    /// The oldest table that some bucket still needs. `None` if there is no bucket.
    pub fn oldest(&self) -> Option<Revision> {
        let stored = self.revisions.keys().next().copied();
        stored.into_iter().chain(self.backfill.map(|backfill| backfill.table)).min()
    }

    /// Call before the limits of `tenants` change. Each tenant without a default bucket gets a copy of its
    /// parent's, which then goes through the change like the tenant's other buckets.
    pub fn copy_for_tenants(&mut self, tables: &Tables, now: ClusterTime, tenants: &[TenantLimitKey]) {
        for (limit, tenant) in tenants {
            let class_key = (*limit, Class::Tenant(*tenant));
            if self.by_class.get(&class_key).is_none()
                && let Some(inherited) = self.advanced(tables, Class::Tenant(*tenant).key(*limit), now)
            {
                self.put(class_key, inherited);
            }
        }
    }

    /// Call after a table was added at `now`. Creates full default buckets for new quotas, and for those of
    /// `tenants` that have none.
    pub fn create_missing(&mut self, tables: &Tables, now: ClusterTime, tenants: &[TenantLimitKey]) {
        let newest = tables.newest();
        let quotas = newest.limits.defaults.keys().map(|limit| (*limit, Class::Default));
        let tenants = tenants.iter().map(|(limit, tenant)| (*limit, Class::Tenant(*tenant)));

        for class_key in quotas.chain(tenants) {
            if self.by_class.get(&class_key).is_some() {
                continue;
            }

            let (quota, class) = class_key;
            // The quota may no longer exist. An API key's limit is then listed for a rollback.
            let key = class.key(quota);
            if let Some(limit) =
                newest.limit(key).or(newest.limits.tenant_limit(&(quota, key.tenant)).copied())
            {
                self.put(class_key, Bucket::full(&limit, now, newest.revision));
            }
        }
    }

    /// Advances a stored bucket through all tables, up to `now`.
    fn advance(&mut self, class_key: ClassKey, tables: &Tables, now: ClusterTime) -> Option<Bucket> {
        let (quota, class) = class_key;
        let stored = self.by_class.get(&class_key)?;
        let mut bucket = stored.clone();
        tables.advance(class.key(quota), &mut bucket, now, &mut Tally::default());

        // One sweep advances a default bucket to the same time for each key that it visits.
        if bucket != *stored {
            self.put(class_key, bucket.clone());
        }
        Some(bucket)
    }

    /// The class whose default bucket a key uses.
    fn class_of(&self, tables: &Tables, key: Key) -> Class {
        let class = Class::Tenant(key.tenant);
        if self.by_class.get(&(key.limit, class)).is_some() {
            return class;
        }
        self.parent_of(tables, (key.limit, key.tenant))
    }

    fn parent_of(&self, tables: &Tables, (quota, tenant): TenantLimitKey) -> Class {
        match tables.newest().settings((quota, tenant)).plan_hash().map(Class::Tenant) {
            Some(plan) if self.by_class.get(&(quota, plan)).is_some() => plan,
            _ => Class::Default,
        }
    }

    /// The bucket of a new key at `now`. `None` if its quota has no default bucket.
    pub fn copy(&self, tables: &Tables, key: Key, now: ClusterTime) -> Option<Bucket> {
        if let Some(pending) = self.pending(tables, (key.limit, key.tenant), now) {
            return Some(pending);
        }

        let class = self.class_of(tables, key);
        let mut default = self.by_class.get(&(key.limit, class))?.clone();
        tables.advance(class.key(key.limit), &mut default, now, &mut Tally::default());
        Some(default)
    }

    /// The default bucket of a key, advanced in place.
    pub fn advanced(&mut self, tables: &Tables, key: Key, now: ClusterTime) -> Option<Bucket> {
        self.store_pending(tables, (key.limit, key.tenant), now);
        self.advance((key.limit, self.class_of(tables, key)), tables, now)
    }

    /// Visits a few default buckets and advances them to the newest table. Drops those that are obsolete.
    pub fn sweep(
        &mut self,
        tables: &Tables,
        now: ClusterTime,
        visits_max: usize,
        census: &BucketCounts,
        permits: &DrawPermits,
    ) {
        let visited = self.by_class.after(self.cursor, visits_max);
        let is_pass_complete = visited.len() < visits_max;
        self.cursor = if is_pass_complete { None } else { visited.last().copied() };

        let newest = tables.newest().revision;
        for class_key in visited {
            if self.is_obsolete(tables, class_key, now, census, permits) {
                self.remove(&class_key);
            } else if self.by_class.get(&class_key).is_some_and(|bucket| bucket.revision < newest) {
                self.advance(class_key, tables, now);
            }
        }
    }

    /// Whether a default bucket can be dropped.
    fn is_obsolete(
        &self,
        tables: &Tables,
        class_key: ClassKey,
        now: ClusterTime,
        census: &BucketCounts,
        permits: &DrawPermits,
    ) -> bool {
        let (quota, class) = class_key;
        let newest = tables.newest();

        // The limits of API keys stay listed after their quota is dropped.
        let is_listed =
            matches!(class, Class::Tenant(hash) if newest.limits.tenant_limit(&(quota, hash)).is_some());
        let is_kept_for_rollback = is_listed || newest.removed.get(quota).is_some();
        if is_kept_for_rollback {
            return false;
        }
        if !newest.limits.has(quota) {
            // The quota no longer exists, so its default buckets go after its last bucket.
            return !census.has(quota);
        }

        self.is_like_parent(tables, class_key, now, permits)
    }

    /// Drops the default bucket of a tenant that can use its parent's.
    pub fn remove_if_like_parent(
        &mut self,
        tables: &Tables,
        class_key: ClassKey,
        now: ClusterTime,
        permits: &DrawPermits,
    ) {
        let (quota, _) = class_key;
        if tables.newest().limits.has(quota) && self.is_like_parent(tables, class_key, now, permits) {
            self.remove(&class_key);
        }
    }

    /// Whether nothing distinguishes a tenant's default bucket from its parent's any longer.
    fn is_like_parent(
        &self,
        tables: &Tables,
        (quota, class): ClassKey,
        now: ClusterTime,
        permits: &DrawPermits,
    ) -> bool {
        let Class::Tenant(tenant) = class else { return false };
        let newest = tables.newest();
        if newest.limits.tenant_limit(&(quota, tenant)).is_some()
            || newest.settings((quota, tenant)).has_own_limit()
        {
            return false;
        }

        let parent = self.parent_of(tables, (quota, tenant));
        let limit_and_level = |class: Class| {
            let mut default = self.by_class.get(&(quota, class))?.clone();
            let limit = tables.advance(class.key(quota), &mut default, now, &mut Tally::default());
            Some((limit, default.central, default.rem))
        };
        limit_and_level(class) == limit_and_level(parent)
            && !has_larger_draws(tables, class.key(quota), parent.key(quota), permits)
    }

    pub fn digest(&self, into: &mut Digester) {
        for ((limit, class), default) in self.all() {
            into.number(limit.0).number(class.key(*limit).tenant);
            default.digest(into);
        }
        if let Some(Backfill { table, after }) = self.backfill {
            into.number(table.0).number(after.unwrap_or(0));
        }
    }
}

/// Whether the expiry of some permit would cost a tenant more than its parent, because of a limit that the
/// tenant no longer has.
fn has_larger_draws(tables: &Tables, tenant: Key, parent: Key, permits: &DrawPermits) -> bool {
    if tables.newest().limits.references.is_some() {
        // A report on its way can move a permit to any later table, so each table counts by itself.
        let oldest = permits.synced().map(|synced| synced.table).min();
        return oldest.is_some_and(|oldest| tables.has_larger_draw_since(oldest, tenant, parent));
    }

    permits.synced().any(|synced| {
        let draw = |key: Key| tables.largest(key, synced.table..tables.newest().revision, Table::draw_size);
        draw(tenant) > draw(parent)
    })
}
