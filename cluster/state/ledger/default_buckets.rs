//! Default buckets: a new key starts with a copy of one. They are never spent from, but go through every
//! limit change.
//!
//! Without them, a dropped bucket would come back full although a crashed node may have drawn from it, or
//! after a change that raises the cap without adding tokens, such as the switch from allowances to draws.
//!
//! A quota has one default bucket, and another for each tenant with its own limit. They are advanced lazily,
//! so the cost of changing one tenant does not depend on the number of tenants.

use std::collections::BTreeMap;

use super::bucket::{Bucket, Tally};
use super::bucket_counts::BucketCounts;
use super::draw_permits::DrawPermits;
use super::limits::{Class, TenantLimitKey};
use super::tables::Tables;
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
}

impl Default for DefaultBuckets {
    fn default() -> Self {
        Self { by_class: Paged::new(PAGES), revisions: BTreeMap::new(), cursor: None }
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
        self.revisions.keys().next().copied()
    }

    /// Call before the limits of `tenants` change. Each tenant without a default bucket gets a copy of the
    /// quota's, which then goes through the change like the tenant's other buckets.
    pub fn copy_for_tenants(&mut self, tables: &Tables, now: ClusterTime, tenants: &[TenantLimitKey]) {
        for (limit, tenant) in tenants {
            let class_key = (*limit, Class::Tenant(*tenant));
            if self.by_class.get(&class_key).is_none()
                && let Some(of_quota) = self.advance((*limit, Class::Default), tables, now)
            {
                self.put(class_key, of_quota);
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
            // A tenant limit may belong to a quota that no longer exists.
            if let Some(limit) = newest.limit(class.key(quota)) {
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

    fn class_of(&self, key: Key) -> Class {
        let class = Class::Tenant(key.tenant);
        if self.by_class.get(&(key.limit, class)).is_some() { class } else { Class::Default }
    }

    /// The bucket of a new key at `now`. `None` if its quota has no default bucket.
    pub fn copy(&self, tables: &Tables, key: Key, now: ClusterTime) -> Option<Bucket> {
        let class = self.class_of(key);
        let mut default = self.by_class.get(&(key.limit, class))?.clone();
        tables.advance(class.key(key.limit), &mut default, now, &mut Tally::default());
        Some(default)
    }

    /// The default bucket of a key, advanced in place.
    pub fn advanced(&mut self, tables: &Tables, key: Key, now: ClusterTime) -> Option<Bucket> {
        self.advance((key.limit, self.class_of(key)), tables, now)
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

        let is_kept_for_rollback = newest.removed.get(quota).is_some();
        if is_kept_for_rollback {
            return false;
        }
        if !newest.limits.has(quota) {
            // The quota no longer exists, so its default buckets go after its last bucket.
            return !census.has(quota);
        }

        // A tenant needs its own default bucket until nothing distinguishes that from the quota's.
        let Class::Tenant(tenant) = class else { return false };
        newest.limits.tenant_limit(&(quota, tenant)).is_none()
            && self.equals_quota_default(tables, class_key, now)
            && !has_larger_draws(tables, class_key, permits)
    }

    /// Whether a tenant's default bucket has the same limit and level as the quota's.
    fn equals_quota_default(&self, tables: &Tables, (quota, class): ClassKey, now: ClusterTime) -> bool {
        let limit_and_level = |class: Class| {
            let mut default = self.by_class.get(&(quota, class))?.clone();
            let limit = tables.advance(class.key(quota), &mut default, now, &mut Tally::default());
            Some((limit, default.central, default.rem))
        };
        limit_and_level(class) == limit_and_level(Class::Default)
    }

    pub fn digest(&self, into: &mut Digester) {
        for ((limit, class), default) in self.all() {
            into.number(limit.0).number(class.key(*limit).tenant);
            default.digest(into);
        }
    }
}

/// Whether the expiry of some permit would cost a tenant more than other keys, because of a limit that the
/// tenant no longer has.
fn has_larger_draws(tables: &Tables, (limit, class): ClassKey, permits: &DrawPermits) -> bool {
    permits.synced().any(|synced| {
        let draw =
            |class: Class| tables.largest_draw(class.key(limit), synced.table..tables.newest().revision);
        draw(class) > draw(Class::Default)
    })
}
