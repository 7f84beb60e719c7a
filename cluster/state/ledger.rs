//! The ledger: the replicated token buckets and leases behind rate limits and quotas
//! (docs/internals/ledger.md).
//!
//! | module | content |
//! | --- | --- |
//! | [`key`] | maps a request to its bucket |
//! | [`bucket`] | refill, report and grant for one bucket |
//! | `batches` | applies the lease requests of a log entry |
//! | [`limits`], `references`, `tables` | effective limits, how they find a tenant's plan, and their history |
//! | [`draws`], [`draw_permits`] | tokens that a node spends first and reports afterwards, and the sessions that may do so |
//! | [`approvals`] | tokens that the leader lets a node spend without a log entry |
//! | [`rate_shares`] | a larger part of one key's limit, for a node on which the key is busy |
//! | `limit_change`, `removed_quotas` | what a changed or removed limit does to a bucket |
//! | `default_buckets` | the starting level of a new key |
//! | `client_keys` | migration of per-client buckets to protocol 4 |
//! | `header_keys` | a bucket per header value: migration to protocol 9, and eviction during a flood |
//! | `sessions` | registered gateway processes |
//! | `pages`, `bucket_counts` | bucket storage, and caps on the number of buckets |
//! | `sweep` | drops buckets, sessions and tables that are no longer needed |
//! | `shadow` | a copy of a bucket for the leader's dry run |
//!
//! `holds(Rule::…)` is always true outside tests, which disable one rule at a time to show that it is needed.
//!
//! Calendar quotas and concurrency limits are in [`crate::accounts`]. A node settles the late costs of a rate
//! limit within its lease, so the ledger sees only ordinary reports (docs/internals/late-costs.md).

pub mod approvals;
mod batches;
pub(crate) mod bucket;
pub(super) mod bucket_counts;
pub(super) mod client_keys;
pub(super) mod default_buckets;
pub mod draw_permits;
pub mod draws;
pub(crate) mod header_keys;
pub mod key;
pub(super) mod limit_change;
pub mod limits;
pub(super) mod pages;
pub mod rate_shares;
pub(super) mod references;
pub(super) mod removed_quotas;
pub(super) mod rules;
pub(crate) mod sessions;
pub(crate) mod shadow;
mod sweep;
mod tables;

use std::collections::BTreeSet;
use std::sync::Arc;

use config::quota::Limit;

use self::approvals::Handover;
use self::bucket::{Bucket, Tally};
use self::bucket_counts::{BUCKETS_MAX, BucketCounts};
use self::client_keys::ClientKeys;
use self::default_buckets::DefaultBuckets;
use self::draw_permits::DrawPermits;
use self::limit_change::ChangeRule;
use self::limits::{Class, EffectiveLimits};
use self::pages::{PAGES, Pages};
use self::rate_shares::ShareGroups;
use self::rules::{Rule, all_hold, holds};
use self::sessions::Sessions;
use self::shadow::BucketView;
#[cfg(test)]
pub(super) use self::sweep::SWEEP_PAGES;
pub(super) use self::sweep::Sweep;
use self::tables::Tables;
use super::command::Register;
use super::digest::Digester;
use super::ids::{ClusterTime, Key, LeaseId, LimitId, SessionId};

/// The most keys of which one node has unbooked draws.
pub const DRAWN_KEYS_MAX: usize = 1 << 14;
/// Draws are booked even in a full ledger. Nodes draw from no new key once they see that it is full.
pub(crate) const BUCKETS_WITH_DRAWS_MAX: u64 =
    BUCKETS_MAX + (draw_permits::PERMITS_MAX * DRAWN_KEYS_MAX) as u64;

/// Buckets, leases, sessions, limits and cluster time.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Ledger {
    pub(super) cluster_time: ClusterTime,
    /// The highest lease ID that has been issued, or 0.
    pub(super) next_lid: u64,
    pub(super) sessions: Sessions,
    pub(super) share_groups: ShareGroups,
    pub(super) permits: DrawPermits,
    /// The number of the newest constraint, or 0.
    pub(super) last_constraint: u64,
    /// How many of the newest constraints were set ahead of need.
    pub(super) early_constraints: u64,
    pub(super) handover: Option<Handover>,
    pub(super) tables: Tables,
    pub(super) default_buckets: DefaultBuckets,
    pub(super) pages: Pages,
    pub(super) census: BucketCounts,
    pub(super) tally: Tally,
    pub(super) sweep: Sweep,
    pub(super) client_keys: ClientKeys,
    /// Whether a removed quota keeps the own limits that the configuration loses with it. It follows from the
    /// protocol, and is not stored.
    pub(super) keeps_lost_limits: bool,
}

impl Default for Ledger {
    fn default() -> Self {
        Self::with_bounds(PAGES, BUCKETS_MAX)
    }
}

impl Ledger {
    /// An empty ledger with `pages` pages and room for `buckets_max` buckets.
    pub(super) fn with_bounds(pages: usize, buckets_max: u64) -> Self {
        Self {
            cluster_time: ClusterTime(0),
            next_lid: 0,
            sessions: Sessions::default(),
            share_groups: ShareGroups::default(),
            permits: DrawPermits::default(),
            last_constraint: 0,
            early_constraints: 0,
            handover: None,
            tables: Tables::default(),
            default_buckets: DefaultBuckets::default(),
            pages: Pages::new(pages),
            census: BucketCounts::new(pages, buckets_max),
            tally: Tally::default(),
            sweep: Sweep::default(),
            client_keys: ClientKeys::default(),
            keeps_lost_limits: false,
        }
    }

    /// Cluster time: the newest applied stamp.
    pub fn cluster_time(&self) -> ClusterTime {
        self.cluster_time
    }

    pub fn sessions(&self) -> &Sessions {
        &self.sessions
    }

    pub fn permits(&self) -> &DrawPermits {
        &self.permits
    }

    /// Running totals of all token movements.
    pub fn tally(&self) -> Tally {
        self.tally
    }

    /// Tokens that gateways may have spent: those booked as spent, and those in leases.
    pub fn spent_or_leased(&self) -> u64 {
        let booked = self.tally.spent + self.tally.deemed_spent;
        u64::try_from(booked).expect("tokens are only ever booked as spent") + self.pages.out()
    }

    /// Number of buckets.
    pub fn buckets(&self) -> u64 {
        self.census.all()
    }

    pub(super) fn advance_time(&mut self, stamp: ClusterTime) {
        self.permits.bridge_gap(self.cluster_time, stamp);
        self.cluster_time = self.cluster_time.max(stamp);
    }

    /// From now on, the ledger has the whole of each limit, and nodes may draw. No node may spend an
    /// allowance any more.
    pub(super) fn enable_draws(&mut self) {
        if !self.has_draws() {
            self.tables.push_permits(self.cluster_time, 0, Vec::new());
        }
    }

    pub(super) fn set_limits(&mut self, limits: EffectiveLimits) {
        self.push_table(limits.into(), self.tables.newest().nodes);
    }

    /// Adds a limit table if the limits or the number of nodes have changed.
    pub(crate) fn push_table(&mut self, limits: Arc<EffectiveLimits>, nodes: u64) {
        let newest = self.tables.newest();
        if newest.nodes == nodes && Arc::ptr_eq(&newest.limits, &limits) {
            return;
        }

        let changed_tenants = newest.reclassified_by(&limits);
        let has_new_name = newest.limits.references.is_some()
            && limits.names().any(|(id, name)| newest.limits.name_of(id) != Some(name));
        self.default_buckets.copy_for_tenants(&self.tables, self.cluster_time, &changed_tenants);

        let is_added = self.tables.push(self.cluster_time, limits, nodes);
        if !is_added {
            return;
        }

        if self.keeps_lost_limits {
            self.tables.keep_lost_limits(&changed_tenants);
        }

        self.default_buckets.create_missing(&self.tables, self.cluster_time, &changed_tenants);
        if has_new_name {
            self.default_buckets.start_backfill(self.tables.newest().revision);
        }
        if self.effective_limits().references.is_some() {
            // Most tenants that join a plan can use its default bucket at once.
            let changed = changed_tenants.into_iter().map(|(quota, tenant)| (quota, Class::Tenant(tenant)));
            for class_key in changed {
                self.default_buckets.remove_if_like_parent(
                    &self.tables,
                    class_key,
                    self.cluster_time,
                    &self.permits,
                );
            }
        }
    }

    pub(super) fn register(&mut self, register: &Register) -> SessionId {
        self.sessions.register(register, self.cluster_time)
    }

    pub fn effective_limits(&self) -> &Arc<EffectiveLimits> {
        &self.tables.newest().limits
    }

    /// The effective limit of a key. `None` if its quota does not exist, or the key is superseded.
    pub fn limit(&self, key: Key) -> Option<Limit> {
        let limit = self.tables.newest().limits.limit(key)?;
        if self.is_superseded(key) {
            return None;
        }
        Some(limit)
    }

    /// As [`Ledger::limit`], but without the nodes' allowances under protocols 2 to 8.
    fn bucket_limit(&self, key: Key) -> Option<Limit> {
        let limit = self.limit(key)?;
        Some(self.tables.newest().ledger_part(&limit))
    }

    /// Whether `key` is that of an older protocol, and its bucket has been copied to a key that replaces it.
    fn is_superseded(&self, key: Key) -> bool {
        self.client_keys.is_superseded(&self.pages, key) || self.is_superseded_slot(key)
    }

    /// The ID for a new lease. A caller that stores such a lease must increment `next_lid`.
    fn unused_lease_id(&self) -> LeaseId {
        LeaseId(self.next_lid + 1)
    }

    /// The bucket with which a new key starts at the time `to`. `None` if its quota has no default bucket.
    ///
    /// A key whose spends are recorded under another key, its *predecessor*, inherits that key's bucket. The
    /// predecessor's leases become one lease with the [`Ledger::unused_lease_id`].
    fn new_bucket(&self, key: Key, to: ClusterTime) -> Option<Bucket> {
        if let Some(inherited) = self.inherit_header_bucket(key, to) {
            return Some(inherited);
        }

        let lid = self.unused_lease_id();
        if let Some(mut inherited) = self.client_keys.inherit(&self.pages, &self.share_groups, key, lid) {
            self.tables.advance(key, &mut inherited, to, &mut Tally::default());
            return Some(inherited);
        }

        self.default_buckets.copy(&self.tables, key, to)
    }

    /// A working copy of a key's bucket, advanced to this entry's time, and its limit. `None` if the quota
    /// does not exist, or there is no room for another key.
    ///
    /// The caller must [store](Ledger::store) the bucket, because a new key is counted here.
    fn open(&mut self, key: Key, tally: &mut Tally) -> Option<(Bucket, Limit)> {
        let limit = self.bucket_limit(key)?;
        let is_new = self.pages.get(&key).is_none();
        if is_new && !self.census.has_room(key) {
            return None;
        }

        let bucket = self.open_uncapped(key, tally)?;
        Some((bucket, limit))
    }

    /// As [`Ledger::open`], but also beyond the cap on a quota's keys, and for a removed quota.
    fn open_uncapped(&mut self, key: Key, tally: &mut Tally) -> Option<Bucket> {
        if let Some(stored) = self.pages.get(&key) {
            let mut bucket = self.share_groups.with_current_expiries(stored);
            if holds(Rule::RefillBeforeReport) {
                self.tables.advance(key, &mut bucket, self.cluster_time, tally);
            }
            return Some(bucket);
        }

        if self.census.all() >= BUCKETS_WITH_DRAWS_MAX {
            return None;
        }

        let bucket = self.new_bucket(key, self.cluster_time)?;
        // A new bucket has a lease only if it inherited one, which has taken the next lease ID.
        self.next_lid += bucket.leases.len() as u64;
        tally.opened += i128::from(bucket.total());
        self.census.add(key);
        Some(bucket)
    }

    /// Writes a working copy back, and adds its token movements to the running totals.
    fn store(&mut self, key: Key, bucket: Bucket, tally: &Tally) {
        self.pages.set(key, bucket);
        self.tally.add(tally);
    }

    /// A copy of a bucket, advanced to `stamp` or to the current time, whichever is later. `None` if the
    /// quota does not exist, or there is no room for another key.
    pub fn shadow(&self, key: Key, stamp: ClusterTime) -> Option<BucketView> {
        let to = self.cluster_time.max(stamp);
        let limit = self.bucket_limit(key)?;
        let bucket = self.peek(key, to)?;

        let level_max = self.default_buckets.copy(&self.tables, key, to)?.total();
        let set_aside = self.left_for_draws(key, &bucket);
        Some(BucketView { limit, bucket, at: to, unused_lid: self.unused_lease_id(), level_max, set_aside })
    }

    /// A copy of a bucket, advanced to `to`. `None` if there is no room for another key.
    pub(crate) fn peek(&self, key: Key, to: ClusterTime) -> Option<Bucket> {
        match self.pages.get(&key) {
            Some(stored) => {
                let mut bucket = self.share_groups.with_current_expiries(stored);
                self.tables.advance(key, &mut bucket, to, &mut Tally::default());
                Some(bucket)
            }
            None if self.census.has_room(key) => self.new_bucket(key, to),
            None => None,
        }
    }

    /// A copy of a bucket with its limit, refilled to `to` without the entries that may follow this version.
    /// `None` if the quota does not exist, or there is no room for the key.
    pub(crate) fn refilled(&self, key: Key, to: ClusterTime) -> Option<(Bucket, Limit)> {
        let limit = self.limit(key)?;
        let mut bucket = self.peek(key, self.cluster_time)?;

        // A later entry may have renewed a lease or a rate share, so none of them expires here.
        if holds(Rule::ReplicaExpiresNothing) {
            bucket.refill(Some(&limit), to, &mut Tally::default());
        } else {
            bucket.advance(Some(&limit), to, self.tables.newest().rule, &mut Tally::default());
        }
        Some((bucket, limit))
    }

    /// Quotas affected by the most recent limit change.
    pub(super) fn changed_last(&self) -> Vec<LimitId> {
        self.tables.changed_last()
    }

    /// The invariants that are cheap enough to assert after every entry.
    fn check(&self) {
        debug_assert!(self.sweep.page < self.pages.count(), "the sweep cursor is in range");
        debug_assert!(
            self.tables.0.is_sorted_by(|a, b| a.revision < b.revision && a.from <= b.from),
            "tables are in chronological order"
        );
        debug_assert!(self.sessions.last >= self.sessions.by_id.keys().last().map_or(0, |id| id.0));
    }

    /// Checks invariants I1, I2, I8, I12 and I13 over all buckets, and the running sums and counts.
    ///
    /// # Panics
    /// If an invariant is violated.
    pub fn check_all(&self) {
        if !all_hold() {
            return;
        }

        let mut total = 0_i128;
        let mut seen_lids = BTreeSet::new();
        for (key, bucket) in self.pages.iter() {
            total += i128::from(bucket.total());
            self.check_bucket(*key, bucket, &mut seen_lids);
        }
        assert_eq!(total, self.tally.expected(), "I8: every token is accounted for: {:?}", self.tally);

        let keys = self.pages.iter().map(|(key, _)| key);
        assert_eq!(self.census.of(keys), self.census, "buckets are counted");
        assert!(self.pages.sums_match_buckets(), "the running sums match the buckets");
        self.check();
    }

    /// Checks I1, I2, I12 and I13 for one bucket, and that no earlier bucket has one of its lease IDs.
    fn check_bucket(&self, key: Key, stored: &Bucket, seen_lids: &mut BTreeSet<LeaseId>) {
        for share in &stored.shares {
            // An inherited share is never renewed, so it needs no group.
            let is_inherited = share.group.session == client_keys::NO_SESSION;
            let has_expiry = is_inherited || self.share_groups.0.contains_key(&share.group);
            assert!(has_expiry, "I13: the expiry of every rate share is known: {stored:?}");
        }

        let mut bucket = self.share_groups.with_current_expiries(stored);
        let limit = self.tables.advance(key, &mut bucket, self.cluster_time, &mut Tally::default());
        bucket.verify(limit.as_ref());
        for lease in &bucket.leases {
            assert!(lease.lid.0 <= self.next_lid && seen_lids.insert(lease.lid), "lease IDs are unique");
        }

        // I12 does not hold with draws: an expired permit costs the default bucket a draw, but costs nothing
        // in a bucket whose draw the node had released.
        if self.has_draws() || limit.is_none() {
            return;
        }
        let Some(default) = self.default_buckets.copy(&self.tables, key, self.cluster_time) else { return };
        assert!(
            (bucket.total(), bucket.rem) <= (default.total(), default.rem),
            "I12: no bucket above its default bucket: {bucket:?} {default:?}"
        );
    }

    pub(super) fn digest(&self, into: &mut Digester) {
        into.number(self.cluster_time.0).number(self.next_lid);
        self.sessions.digest(into);
        self.share_groups.digest(into);
        self.permits.digest(into);
        if self.has_draws() {
            into.number(self.last_constraint);
        }
        if let Some(Handover { table, since }) = self.handover {
            let without_approvals = self.tables.0.iter().filter(|table| table.rule != ChangeRule::Approvals);
            into.number(table.0).number(since.0).number(self.early_constraints);
            into.number(without_approvals.count() as u64);
        }

        for table in &self.tables.0 {
            into.number(table.revision.0).number(table.from.0).number(table.nodes);
            if table.rule.keeps_spent() {
                into.number(table.removed.ids().count() as u64);
            }
            for synced in &table.expired {
                into.number(synced.constraint).number(synced.table.0);
            }
        }
        self.tables.newest().removed.digest(into);

        self.default_buckets.digest(into);
        self.pages.digest(into);
        into.number(self.sweep.page as u64).number(self.sweep.floor.0);
    }
}
