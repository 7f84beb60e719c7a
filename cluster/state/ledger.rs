//! The ledger: the replicated token buckets and leases behind rate limits and quotas
//! (docs/internals/quota-algorithm.md).
//!
//! | module | content |
//! | --- | --- |
//! | [`key`] | maps a request to its bucket |
//! | [`bucket`] | refill, report and grant for one bucket |
//! | [`limits`] | effective limits, and their history as tables |
//! | [`draws`], [`draw_permits`] | tokens that a node spends first and reports afterwards, and the sessions that may do so |
//! | [`allowance`] | what older protocols have in place of draws |
//! | [`rate_shares`] | a larger part of one key's limit, for a node on which the key is busy |
//! | `limit_change`, `removed_quotas` | what a changed or removed limit does to a bucket |
//! | `default_buckets` | the starting level of a new key |
//! | `client_keys` | migration of per-client buckets to protocol 4 |
//! | `header_keys` | a bucket per header value: migration to protocol 9, and eviction during a flood |
//! | `sessions` | registered gateway processes |
//! | `pages`, `census` | bucket storage, and caps on the number of buckets |
//! | `shadow` | a copy of a bucket for the leader's dry run |
//!
//! Extension points: settlements and refunds belong between report and grant, with their accounts beside a
//! bucket's leases. A calendar window is another kind of limit, whose window opens in `Bucket::advance` once
//! no lease is left.

pub mod allowance;
pub(crate) mod bucket;
pub(super) mod bucket_counts;
pub(super) mod client_keys;
mod default_buckets;
pub mod draw_permits;
pub mod draws;
mod header_keys;
pub mod key;
pub(super) mod limit_change;
pub mod limits;
pub(super) mod pages;
pub mod rate_shares;
pub(super) mod removed_quotas;
pub(super) mod rules;
pub(crate) mod sessions;
pub(crate) mod shadow;

use std::collections::BTreeSet;
use std::sync::Arc;

use config::quota::Limit;

use self::bucket::{Bucket, Tally};
use self::bucket_counts::{BUCKETS_MAX, BucketCounts};
use self::client_keys::ClientKeys;
use self::default_buckets::DefaultBuckets;
use self::draw_permits::DrawPermits;
use self::limit_change::ChangeRule;
use self::limits::{EffectiveLimits, Tables};
use self::pages::{PAGES, Pages};
use self::rate_shares::ShareGroups;
use self::rules::{Rule, all_hold, holds};
use self::sessions::Sessions;
use self::shadow::BucketView;
use super::command::{Batch, BatchOutcome, Item, ItemOutcome, Register};
use super::digest::Digester;
use super::ids::{ClusterTime, Key, LeaseId, LimitId, Revision, SessionId};

/// Buckets that an entry sweeps in addition to two per item, so that the sweep outruns new keys.
const SWEEP_BUCKETS: usize = 8;
/// Pages that an entry may sweep in addition to one per item. Most of them are empty.
pub(super) const SWEEP_PAGES: usize = PAGES / 128;
const SWEEP_SESSIONS: usize = 2;
const SWEEP_DEFAULTS: usize = 2;
const SWEEP_DEFAULTS_BEHIND: usize = 64;

/// The most keys of which one node has unbooked draws.
pub const DRAWN_KEYS_MAX: usize = 1 << 14;
/// Draws are booked even in a full ledger. Nodes draw from no new key once they see that it is full.
pub(crate) const BUCKETS_WITH_DRAWS_MAX: u64 =
    BUCKETS_MAX + (draw_permits::PERMITS_MAX * DRAWN_KEYS_MAX) as u64;

/// The position of the sweep, which incrementally drops unneeded buckets and tables.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Sweep {
    pub page: usize,
    /// The last visited bucket of that page.
    pub after: Option<Key>,
    /// The newest table when this pass began. When the pass ends, every bucket has been advanced at least to
    /// it.
    pub floor: Revision,
}

/// Buckets, leases, sessions, limits and cluster time.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Ledger {
    pub(super) cluster_time: ClusterTime,
    pub(super) next_lid: u64,
    pub(super) sessions: Sessions,
    pub(super) share_groups: ShareGroups,
    pub(super) permits: DrawPermits,
    /// The number of the newest constraint, or 0.
    pub(super) last_constraint: u64,
    pub(super) tables: Tables,
    pub(super) default_buckets: DefaultBuckets,
    pub(super) pages: Pages,
    pub(super) census: BucketCounts,
    pub(super) tally: Tally,
    pub(super) sweep: Sweep,
    pub(super) client_keys: ClientKeys,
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
            tables: Tables::default(),
            default_buckets: DefaultBuckets::default(),
            pages: Pages::new(pages),
            census: BucketCounts::new(pages, buckets_max),
            tally: Tally::default(),
            sweep: Sweep::default(),
            client_keys: ClientKeys::default(),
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

    /// From now on, limits change by [`ChangeRule::KeepSpent`].
    pub(super) fn keep_spent(&mut self) {
        let newest = self.tables.newest();
        if !newest.rule.keeps_spent() {
            self.tables.amend(self.cluster_time, ChangeRule::KeepSpent, newest.removed.clone());
        }
    }

    /// From now on, the ledger has the whole of each limit, and nodes may draw. No node may spend an allowance any more.
    pub(super) fn enable_draws(&mut self) {
        if !self.has_draws() {
            self.tables.push_permits(self.cluster_time, 0, Vec::new());
        }
    }

    pub(super) fn set_limits(&mut self, amounts: EffectiveLimits) {
        self.push(amounts.into(), self.tables.newest().nodes);
    }

    /// Reserves allowances for newly registered nodes, and releases those of nodes whose sessions have
    /// expired.
    pub(super) fn count_nodes(&mut self) {
        self.push(Arc::clone(&self.tables.newest().amounts), self.sessions.nodes());
    }

    fn push(&mut self, amounts: Arc<EffectiveLimits>, nodes: u64) {
        let newest = self.tables.newest();
        if newest.nodes == nodes && Arc::ptr_eq(&newest.amounts, &amounts) {
            return;
        }
        let tenants = amounts.changes(&newest.amounts).tenants;
        self.default_buckets.prepare(&self.tables, self.cluster_time, &tenants);
        if self.tables.push(self.cluster_time, amounts, nodes) {
            self.default_buckets.follow(&self.tables, self.cluster_time, &tenants);
        }
    }

    /// Adds the tenants' default buckets that older releases omit from snapshots when they equal the quota's.
    pub(super) fn add_missing_default_buckets(&mut self) {
        let tenants: Vec<_> = self.effective_limits().tenants.iter().map(|(tenant, _)| *tenant).collect();
        self.default_buckets.prepare(&self.tables, self.cluster_time, &tenants);
    }

    pub(super) fn register(&mut self, register: &Register) -> SessionId {
        self.sessions.register(register, self.cluster_time)
    }

    pub(super) fn batch(&mut self, batch: &Batch) -> BatchOutcome {
        let tau = self.cluster_time;
        let Some(session) = self.sessions.get_mut(batch.session) else {
            return BatchOutcome::UnknownSession;
        };
        if batch.seq <= session.last_seq && holds(Rule::SeqRises) {
            return BatchOutcome::Stale;
        }
        session.last_seq = batch.seq;
        session.heard = tau;
        let shares = batch.shares.as_ref().map(|shares| self.share_batch(batch.session, shares));
        let mut seen = BTreeSet::new();
        let outcomes = batch.items.iter().map(|item| self.item(batch.session, item, seen.insert(item.key)));
        BatchOutcome::Applied(outcomes.collect(), shares)
    }

    /// Applies one item. A key that appears twice in a batch, which no correct gateway sends, voids the
    /// lease.
    fn item(&mut self, session: SessionId, item: &Item, first: bool) -> ItemOutcome {
        let mut tally = Tally::default();
        let Some((mut bucket, limit)) = self.open(item.key, &mut tally) else {
            let full = self.limit(item.key).is_some();
            return ItemOutcome {
                keep: false,
                lid: None,
                grant: 0,
                ttl_ns: 0,
                left: 0,
                unknown: !full,
                full,
            };
        };
        let keep = if first {
            if let Some(tokens) = item.returned_allowance() {
                bucket.add(tokens, self.room(item.key), &mut tally);
            }
            self.report(&mut bucket, &limit, session, item, &mut tally)
        } else {
            bucket.void(session, &mut tally);
            false
        };
        let left = bucket.central;
        let mut outcome =
            ItemOutcome { keep, lid: None, grant: 0, ttl_ns: 0, left, unknown: false, full: false };
        // A duplicate gets no grant. A gateway whose lease has merely expired does.
        if first {
            let next = LeaseId(self.next_lid + 1);
            let exp = ClusterTime(self.cluster_time.0.saturating_add(item.ttl_ns));
            let max = if item.min > item.max { 0 } else { item.max };
            let max = max.min(bucket.grantable(self.withheld_from_grants(item.key, &bucket)));
            let given = bucket.grant(session, item.min, max, exp, next);
            outcome.grant = given.grant;
            outcome.left = bucket.central;
            if let Some((lid, exp)) = given.lease {
                self.next_lid += u64::from(lid == next);
                outcome.lid = Some(lid);
                outcome.ttl_ns = exp.0 - self.cluster_time.0;
                let known = self.sessions.get_mut(session).expect("the batch's session was found above");
                known.leases_end = known.leases_end.max(exp);
            }
        }
        self.lift_constraint(item.key, &mut bucket);
        bucket.check(Some(&limit));
        self.pages.set(item.key, bucket);
        self.tally.add(&tally);
        outcome
    }

    pub fn effective_limits(&self) -> &Arc<EffectiveLimits> {
        &self.tables.newest().amounts
    }

    /// The highest level that a key's bucket may have: that of an unused key.
    fn room(&self, key: Key) -> i64 {
        self.default_buckets.copy(&self.tables, key, self.cluster_time).map_or(0, |default| default.total())
    }

    /// The effective limit of a key. `None` if its quota does not exist, or the key is superseded.
    pub fn limit(&self, key: Key) -> Option<Limit> {
        self.tables.newest().amounts.limit(key).copied().filter(|_| !self.is_superseded(key))
    }

    fn is_superseded(&self, key: Key) -> bool {
        self.client_keys.is_superseded(&self.pages, key) || self.is_superseded_slot(key)
    }

    /// A new bucket at `to`: a copy of the key's predecessor, or else of its default bucket. A lease in it
    /// has the next ID.
    fn new_bucket(&self, key: Key, to: ClusterTime) -> Option<Bucket> {
        if let Some(inherited) = self.inherit_header_bucket(key, to) {
            return Some(inherited);
        }
        let Some(mut inherited) =
            self.client_keys.inherit(&self.pages, &self.share_groups, key, LeaseId(self.next_lid + 1))
        else {
            return self.default_buckets.copy(&self.tables, key, to);
        };
        self.tables.advance(key, &mut inherited, to, &mut Tally::default());
        Some(inherited)
    }

    /// The bucket of a key, advanced to this entry's time (unless a test has disabled that rule). `None` if
    /// the quota does not exist, or there is no room for another key.
    fn open(&mut self, key: Key, tally: &mut Tally) -> Option<(Bucket, Limit)> {
        let limit = self.tables.newest().limit(key).filter(|_| !self.is_superseded(key))?;
        if self.pages.get(&key).is_none() && !self.census.has_room(key) {
            return None;
        }
        Some((self.open_uncapped(key, tally)?, limit))
    }

    /// As [`Ledger::open`], but also beyond the cap on a quota's keys, and for a removed quota.
    fn open_uncapped(&mut self, key: Key, tally: &mut Tally) -> Option<Bucket> {
        if let Some(mut bucket) = self.pages.get(&key).map(|stored| self.share_groups.renewed(stored)) {
            if holds(Rule::RefillBeforeReport) {
                self.tables.advance(key, &mut bucket, self.cluster_time, tally);
            }
            return Some(bucket);
        }
        if self.census.all() >= BUCKETS_WITH_DRAWS_MAX {
            return None;
        }
        let bucket = self.new_bucket(key, self.cluster_time)?;
        self.next_lid += bucket.leases.len() as u64;
        tally.opened += i128::from(bucket.total());
        self.census.add(key);
        Some(bucket)
    }

    fn report(
        &self,
        bucket: &mut Bucket,
        limit: &Limit,
        session: SessionId,
        item: &Item,
        tally: &mut Tally,
    ) -> bool {
        let keep = bucket.report(session, item.lid, item.held, item.spent, tally);
        if !holds(Rule::RefillBeforeReport) {
            bucket.advance(Some(limit), self.cluster_time, self.tables.newest().rule, tally);
        }
        keep
    }

    /// A copy of a bucket, advanced to `stamp` or to the current time, whichever is later. `None` if the
    /// quota does not exist, or there is no room for another key.
    pub fn shadow(&self, key: Key, stamp: ClusterTime) -> Option<BucketView> {
        let to = self.cluster_time.max(stamp);
        let limit = self.tables.newest().limit(key).filter(|_| !self.is_superseded(key))?;
        let bucket = self.peek(key, to)?;
        let most = self.default_buckets.copy(&self.tables, key, to)?.total();
        let set_aside = self.withheld_from_grants(key, &bucket);
        Some(BucketView { limit, bucket, at: to, next: LeaseId(self.next_lid + 1), most, set_aside })
    }

    /// A copy of a bucket, advanced to `to`. `None` if there is no room for another key.
    pub(crate) fn peek(&self, key: Key, to: ClusterTime) -> Option<Bucket> {
        match self.pages.get(&key) {
            Some(stored) => {
                let mut bucket = self.share_groups.renewed(stored);
                self.tables.advance(key, &mut bucket, to, &mut Tally::default());
                Some(bucket)
            }
            None if self.census.has_room(key) => self.new_bucket(key, to),
            None => None,
        }
    }

    /// Quotas affected by the most recent limit change.
    pub(super) fn changed_last(&self) -> Vec<LimitId> {
        self.tables.changed_last()
    }

    /// Runs after every stamped entry: visits a few buckets, default buckets and sessions, and drops those
    /// that no longer matter. Returns the number of buckets visited, which is at most `2 * items +
    /// SWEEP_BUCKETS`.
    pub(super) fn sweep(&mut self, items: usize) -> usize {
        self.sessions.sweep(self.cluster_time, SWEEP_SESSIONS);
        self.sweep_share_groups();
        self.prune_removed_quotas();
        // Old tables can be dropped only after every default bucket has passed them, so sweep faster while
        // they exist.
        let is_behind = self.default_buckets.oldest() < Some(self.tables.newest().revision);
        let defaults = if is_behind { SWEEP_DEFAULTS_BEHIND + items } else { SWEEP_DEFAULTS };
        self.default_buckets.sweep(&self.tables, self.cluster_time, defaults, &self.census, &self.permits);
        let most = SWEEP_BUCKETS + 2 * items;
        let mut left = most;
        // A large entry may cross more pages, so that it reaches its quota of buckets.
        for _ in 0..(SWEEP_PAGES + items).min(self.pages.count()) {
            let chunk = self.pages.chunk(self.sweep.page, self.sweep.after, left);
            left -= chunk.len();
            for (key, bucket) in &chunk {
                self.sweep_bucket(*key, bucket);
            }
            if left == 0 {
                self.sweep.after = chunk.last().map(|(key, _)| *key).or(self.sweep.after);
                break;
            }
            self.sweep.after = None;
            self.sweep.page += 1;
            if self.sweep.page == self.pages.count() {
                self.sweep.page = 0;
                let oldest = self.default_buckets.oldest().unwrap_or(self.sweep.floor);
                let oldest = self.permits.synced().map(|synced| synced.table).fold(oldest, Revision::min);
                self.tables.drop_before(self.sweep.floor.min(oldest));
                self.sweep.floor = self.tables.newest().revision;
            }
        }
        self.check();
        most - left
    }

    fn prune_removed_quotas(&mut self) {
        let newest = self.tables.newest();
        if let Some(removed) =
            newest.removed.pruned(self.cluster_time, self.census.all(), |id| self.census.has(id))
        {
            self.tables.amend(self.cluster_time, newest.rule, removed);
        }
    }

    /// Drops a bucket that equals a new one. Otherwise writes it back only if it lagged behind a table or a
    /// lease expiry, or is no longer constrained.
    fn sweep_bucket(&mut self, key: Key, before: &Bucket) {
        let mut bucket = self.share_groups.renewed(before);
        let mut tally = Tally::default();
        let limit = self.tables.advance(key, &mut bucket, self.cluster_time, &mut tally);
        self.lift_constraint(key, &mut bucket);
        let same = match limit {
            None => true,
            Some(_) => self
                .default_buckets
                .advanced(&self.tables, key, self.cluster_time)
                .is_some_and(|default| (default.central, default.rem) == (bucket.central, bucket.rem)),
        };
        let is_like_new = same && bucket.constraint.is_none();
        if bucket.out_total() == 0 && (is_like_new || self.merge_if_crowded(key, &bucket, &mut tally)) {
            tally.forgotten += i128::from(bucket.total());
            self.pages.remove(&key);
            self.census.remove(key);
        } else if bucket.revision != before.revision
            || bucket.constraint != before.constraint
            || bucket.leases != before.leases
            || bucket.shares.len() != before.shares.len()
        {
            self.pages.set(key, bucket);
        } else {
            return;
        }
        self.tally.add(&tally);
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
        let mut lids = BTreeSet::new();
        for (key, bucket) in self.pages.iter() {
            total += i128::from(bucket.total());
            let mut renewable = bucket.shares.iter().filter(|it| it.group.session != client_keys::NO_SESSION);
            let has_groups = renewable.all(|share| self.share_groups.0.contains_key(&share.group));
            assert!(has_groups, "I13: the expiry of every rate share is known: {bucket:?}");
            let mut bucket = self.share_groups.renewed(bucket);
            let limit = self.tables.advance(*key, &mut bucket, self.cluster_time, &mut Tally::default());
            bucket.verify(limit.as_ref());
            for lease in &bucket.leases {
                assert!(lease.lid.0 <= self.next_lid && lids.insert(lease.lid), "lease IDs are unique");
            }
            // An expired permit costs the default bucket a draw, but not a bucket that its node had released.
            if !self.has_draws()
                && let (Some(_), Some(default)) =
                    (limit, self.default_buckets.copy(&self.tables, *key, self.cluster_time))
            {
                let level = |bucket: &Bucket| (bucket.total(), bucket.rem);
                assert!(
                    level(&bucket) <= level(&default),
                    "I12: no bucket above its default bucket: {bucket:?} {default:?}"
                );
            }
        }
        assert_eq!(total, self.tally.expected(), "I8: every token is accounted for: {:?}", self.tally);
        let keys = self.pages.iter().map(|(key, _)| key);
        assert_eq!(self.census.of(keys), self.census, "buckets are counted");
        assert!(self.pages.sums_are_true(), "the running sums match the buckets");
        self.check();
    }

    pub(super) fn digest(&self, into: &mut Digester) {
        into.number(self.cluster_time.0).number(self.next_lid);
        self.sessions.digest(into);
        self.share_groups.digest(into);
        self.permits.digest(into);
        if self.has_draws() {
            into.number(self.last_constraint);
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
