//! Creates the default buckets of tenants whose record already has a limit for a quota when that quota is
//! added, as after a rollback.
//!
//! There may be a million such tenants, so the sweep visits a few per entry. Until it reaches a tenant, that
//! tenant's default bucket is computed from the limit tables, which are kept that long.

use super::DefaultBuckets;
use crate::ids::{ClusterTime, Revision};
use crate::ledger::bucket::{Bucket, Tally};
use crate::ledger::limits::{Class, TenantLimitKey};
use crate::ledger::tables::Tables;

/// A pass over all tenants.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Backfill {
    /// The first table with a quota for which some tenant may lack its default bucket.
    pub table: Revision,
    /// The hash of the last visited tenant.
    pub after: Option<u64>,
}

impl DefaultBuckets {
    /// Call when `table` has added or renamed a quota. An unfinished pass starts again.
    pub fn start_backfill(&mut self, table: Revision) {
        let table = self.backfill.map_or(table, |unfinished| unfinished.table);
        self.backfill = Some(Backfill { table, after: None });
    }

    pub fn continue_backfill(&mut self, tables: &Tables, now: ClusterTime, visits_max: usize) {
        let newest = tables.newest();
        let Some((backfill, references)) = self.backfill.zip(newest.limits.references.as_ref()) else {
            return;
        };

        let visited: Vec<_> = references.tenants.after(backfill.after).take(visits_max).collect();
        for (tenant, record) in &visited {
            if record.limits.is_empty() {
                continue;
            }
            for (quota, _) in newest.names() {
                self.store_pending(tables, (quota, *tenant), now);
            }
        }

        self.backfill = match visited.last() {
            Some((last, _)) if visited.len() == visits_max => {
                Some(Backfill { after: Some(*last), ..backfill })
            }
            _ => None,
        };
    }

    /// The default bucket of a tenant with its own limit that the pass has not reached. It was full when its
    /// quota was added.
    pub(super) fn pending(
        &self,
        tables: &Tables,
        (quota, tenant): TenantLimitKey,
        now: ClusterTime,
    ) -> Option<Bucket> {
        let backfill = self.backfill?;
        let class = Class::Tenant(tenant);
        if self.get(&(quota, class)).is_some() || !tables.newest().settings((quota, tenant)).has_own_limit() {
            return None;
        }

        let key = class.key(quota);
        let mut history = tables.since(backfill.table).iter();
        let (first, limit) = history.find_map(|table| Some((table, table.limit(key)?)))?;

        let mut bucket = Bucket::full(&limit, first.from, first.revision);
        tables.advance(key, &mut bucket, now, &mut Tally::default());
        Some(bucket)
    }

    pub(super) fn store_pending(
        &mut self,
        tables: &Tables,
        (quota, tenant): TenantLimitKey,
        now: ClusterTime,
    ) {
        if let Some(bucket) = self.pending(tables, (quota, tenant), now) {
            self.put((quota, Class::Tenant(tenant)), bucket);
        }
    }
}
