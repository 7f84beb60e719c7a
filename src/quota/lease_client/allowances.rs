//! This node's allowances: the small part of each large enough limit that it may spend without a lease
//! (docs/internals/quota-algorithm.md).
//!
//! An allowance refills locally, from the moment this process got its session. Only those that are not full
//! are stored, so a key without recent traffic costs nothing.
//!
//! Requests and the lease client both spend them, under the lock of [`SharedAllowances`].

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use config::quota::Limit;
use indexmap::IndexMap;
use parking_lot::Mutex;
use rustc_hash::FxBuildHasher;
use state::allowance::{FULL_AFTER_NS, allowance};
use state::ids::{Key, LimitId, Tokens};
use state::limits::{EffectiveLimits, LimitChanges, TenantLimitKey};
use state::times::ALLOWANCE_TTL;
use world::BootNs;

use super::share::Share;

/// The allowances of one process.
pub type SharedAllowances = Arc<Mutex<Allowances>>;

/// How long a request may take to commit tokens from an allowance, which refills meanwhile.
const COMMIT_WITHIN: Duration = Duration::from_millis(100);

/// Requests may take from one allowance directly 50 times in a burst, and then once per this interval, because
/// each takes a shared lock. A busier key goes through the lease client, which gets a lease for it. Below this
/// rate, renewing a lease through the log would cost more than the lock.
const DIRECT_EVERY: Duration = Duration::from_millis(10);
const DIRECT_AHEAD: Duration = Duration::from_millis(500);

/// Stored allowances that are swept whenever one is added, or finds no room.
const SWEEP_COUNT: usize = 2;
/// They are also swept this often while stored ones are used, so that those of a past flood are released.
const SWEEP_EVERY: Duration = Duration::from_millis(1);
/// While there is room, an allowance stays stored for this long after a direct use, because another may follow.
const RETAIN: Duration = Duration::from_secs(5);

/// An allowance that may not be full.
#[derive(Clone, Copy, Debug)]
struct Used {
    share: Share,
    /// The allowance's own rate and burst.
    limit: Limit,
    /// When it was last emptied by a new session or limit.
    since: BootNs,
    /// The [`Allowances::version`] that it was last compared with.
    version: u64,
    /// Advances by [`DIRECT_EVERY`] with each request that takes from it directly.
    direct_until: BootNs,
}

#[derive(Debug)]
pub struct Allowances {
    amounts: Arc<EffectiveLimits>,
    /// Counts the changes of `amounts`. A stored allowance learns of one at its next use, so a change visits none of them.
    version: u64,
    /// When all allowances started to fill from empty. `None` while this process has no session.
    since: Option<BootNs>,
    /// The same for quotas whose limit has changed since.
    changed: BTreeMap<LimitId, BootNs>,
    /// The same for tenants whose limit has changed recently.
    changed_tenants: BTreeMap<TenantLimitKey, BootNs>,
    /// The size at which `changed_tenants` is pruned next.
    changed_tenants_max: usize,
    used: IndexMap<Key, Used, FxBuildHasher>,
    used_max: usize,
    is_reserved: bool,
    rekeyed_at: BootNs,
    /// The index in `used` that is swept next.
    cursor: usize,
    next_sweep: BootNs,
    /// The ledger reserves this node's allowances at least until then.
    session_until: BootNs,
    /// This node's view of the limits is valid until then.
    view_until: BootNs,
    /// The latest time seen. A paused thread may pass an earlier one, and no interval may be refilled twice.
    latest: BootNs,
}

impl Allowances {
    /// Nothing can be spent before [`Allowances::begin`].
    fn new(used_max: usize) -> Self {
        Self {
            amounts: Arc::default(),
            version: 0,
            since: None,
            changed: BTreeMap::new(),
            changed_tenants: BTreeMap::new(),
            changed_tenants_max: 1_000,
            used: IndexMap::default(),
            used_max,
            is_reserved: true,
            rekeyed_at: BootNs(0),
            cursor: 0,
            next_sweep: BootNs(0),
            session_until: BootNs(0),
            view_until: BootNs(0),
            latest: BootNs(0),
        }
    }

    pub fn shared(used_max: usize) -> SharedAllowances {
        Arc::new(Mutex::new(Self::new(used_max)))
    }

    /// Starts a session. All allowances are empty.
    pub fn begin(&mut self, now: BootNs) {
        self.since = Some(self.latest(now));
        self.changed.clear();
        self.changed_tenants.clear();
        self.used.clear();
    }

    /// Call when clients get new keys. A new key must not find a full allowance, whatever was spent under the
    /// old one.
    pub fn rekey(&mut self, now: BootNs) {
        self.rekeyed_at = self.latest(now);
        self.empty(now);
    }

    /// Sets whether the ledger reserves a part of each limit for allowances. None exist while it does not; they begin empty
    /// once it does.
    pub fn set_reserved(&mut self, is_reserved: bool, now: BootNs) {
        if is_reserved && !self.is_reserved {
            self.empty(now);
        }
        self.is_reserved = is_reserved;
    }

    fn empty(&mut self, now: BootNs) {
        if self.since.is_some() {
            self.begin(now);
        }
    }

    /// When [`Allowances::rekey`] was called, or 0.
    pub fn rekeyed_at(&self) -> BootNs {
        self.rekeyed_at
    }

    /// Closes the session.
    pub fn end(&mut self) {
        self.since = None;
    }

    pub fn keep_session(&mut self, until: BootNs) {
        self.session_until = self.session_until.max(until);
    }

    pub fn keep_view(&mut self, until: BootNs) {
        self.view_until = self.view_until.max(until);
    }

    /// Until when allowances may be taken.
    fn until(&self) -> BootNs {
        self.session_until.min(self.view_until)
    }

    /// Until when tokens that are taken now may be spent.
    pub fn spend_until(&self, now: BootNs) -> BootNs {
        self.until().min(now.plus(COMMIT_WITHIN))
    }

    pub fn amounts(&self) -> &Arc<EffectiveLimits> {
        &self.amounts
    }

    /// When to renew the session. If the ledger dropped an idle node's session, every limit would have to be
    /// divided again.
    pub fn renew_session_from(&self) -> BootNs {
        BootNs(self.session_until.0.saturating_sub(ALLOWANCE_TTL.as_nanos() as u64 / 2))
    }

    /// Switches to new limits, and returns the differences. Allowances whose limit has changed restart from
    /// empty.
    pub fn change(&mut self, now: BootNs, amounts: Arc<EffectiveLimits>) -> LimitChanges {
        if Arc::ptr_eq(&self.amounts, &amounts) {
            return LimitChanges::default();
        }
        let now = self.latest(now);
        let changes = amounts.changes(&self.amounts);
        self.changed.extend(changes.limits.iter().map(|limit| (*limit, now)));
        if self.changed_tenants.len() >= self.changed_tenants_max {
            // Older ones have refilled completely.
            self.changed_tenants.retain(|_, since| now.since(*since) < FULL_AFTER_NS);
            self.changed_tenants_max = 1_000 + 2 * self.changed_tenants.len();
        }
        self.changed_tenants.extend(changes.tenants.iter().map(|tenant| (*tenant, now)));
        self.version += 1;
        self.amounts = amounts;
        changes
    }

    /// Takes `cost` of a key's allowance, or nothing.
    pub fn take(&mut self, key: Key, cost: u32, now: BootNs) -> bool {
        self.spend(key, now, |used, now| used.share.take(cost, now, used.limit, 1))
    }

    /// Takes all of these costs or none, for a request that bypasses the lease client. Leaves half of each
    /// allowance, and all of a busy one, so that the lease client learns of a busy key while there are still
    /// tokens.
    pub fn take_each(&mut self, costs: &[(Key, u32)], now: BootNs) -> bool {
        let lacks = costs.iter().position(|(key, cost)| !self.take_direct(*key, *cost, now));
        costs[..lacks.unwrap_or(0)].iter().for_each(|(key, cost)| self.put_back(*key, *cost));
        lacks.is_none()
    }

    fn take_direct(&mut self, key: Key, cost: u32, now: BootNs) -> bool {
        self.spend(key, now, |used, now| {
            let direct_until = used.direct_until.max(now);
            let half = u32::try_from(used.limit.burst / 2).unwrap_or(u32::MAX);
            let Some(with_half) = cost.checked_add(half) else { return false };
            if direct_until >= now.plus(DIRECT_AHEAD) || !used.share.take(with_half, now, used.limit, 1) {
                return false;
            }
            used.share.put_back(half);
            used.direct_until = direct_until.plus(DIRECT_EVERY);
            true
        })
    }

    /// Returns what [`Allowances::take`] took for a request that was not admitted.
    pub fn put_back(&mut self, key: Key, cost: u32) {
        self.used.entry(key).and_modify(|used| used.share.put_back(cost));
    }

    /// Takes all of a key's allowance.
    pub fn take_all(&mut self, key: Key, now: BootNs) -> Tokens {
        let mut all = 0;
        self.spend(key, now, |used, now| {
            all = used.share.take_all(now, used.limit, 1);
            all > 0
        });
        all
    }

    fn latest(&mut self, now: BootNs) -> BootNs {
        self.latest = self.latest.max(now);
        self.latest
    }

    /// Calls `take` with a key's allowance if it may be spent, and returns whether `take` took anything.
    fn spend(&mut self, key: Key, now: BootNs, take: impl FnOnce(&mut Used, BootNs) -> bool) -> bool {
        let now = self.latest(now);
        let Some(since) = self.since.filter(|_| now < self.until() && self.is_reserved) else { return false };
        if now >= self.next_sweep {
            self.sweep(now);
        }
        if let Some(used) = self.used.get_mut(&key).filter(|used| used.version == self.version) {
            return take(used, now);
        }
        let Some(limit) = self.amounts.limit(key).and_then(allowance) else { return false };
        self.sweep(now);
        let changed = self.changed.get(&key.limit).max(self.changed_tenants.get(&(key.limit, key.tenant)));
        let since = changed.copied().unwrap_or(since);
        let mut used =
            Used { share: Share::new(since), limit, since, version: self.version, direct_until: BootNs(0) };
        if let Some(stored) = self.used.get_mut(&key) {
            let is_unchanged = stored.limit == limit && since <= stored.since;
            *stored = if is_unchanged { Used { version: self.version, ..*stored } } else { used };
            return take(stored, now);
        }
        let taken = self.used.len() < self.used_max && take(&mut used, now);
        if taken {
            self.used.insert(key, used);
        }
        taken
    }

    /// Drops a few allowances that are full again and not busy.
    fn sweep(&mut self, now: BootNs) {
        self.next_sweep = now.plus(SWEEP_EVERY);
        let retain = if self.used.len() < self.used_max / 2 { RETAIN } else { Duration::ZERO };
        for _ in 0..SWEEP_COUNT {
            if self.cursor >= self.used.len() {
                self.cursor = 0;
            }
            let Some((_, used)) = self.used.get_index_mut(self.cursor) else { return };
            if used.direct_until.plus(retain) <= now && used.share.is_full(now, used.limit, 1) {
                self.used.swap_remove_index(self.cursor);
            }
            // Also after a removal: the allowance that has moved here is the newest.
            self.cursor += 1;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const S: u64 = 1_000_000_000;

    fn key(value: u64) -> Key {
        Key { limit: LimitId(1), tenant: 0, value }
    }

    fn amounts(per_s: u64, burst: u64) -> Arc<EffectiveLimits> {
        Arc::new(EffectiveLimits::of(LimitId(1), Limit { tokens: per_s, per_ns: S, burst }))
    }

    /// A limit of 64 per second with burst 64, so each allowance has one per 2 s with burst 2.
    fn allowances(used_max: usize) -> Allowances {
        let mut allowances = Allowances::new(used_max);
        allowances.change(BootNs(0), amounts(64, 64));
        allowances.begin(BootNs(0));
        allowances.keep_session(BootNs(100 * S));
        allowances.keep_view(BootNs(100 * S));
        allowances
    }

    #[test]
    fn an_allowance_is_a_small_bucket_that_begins_empty() {
        let mut allowances = allowances(10);
        let mut take = |ms: u64| allowances.take(key(1), 1, BootNs(ms * S / 1000));
        assert_eq!([take(0), take(2_000), take(2_000)], [false, true, false]);
        // and holds two at most
        assert_eq!([take(90_000), take(90_000), take(90_000)], [true, true, false]);
    }

    #[test]
    fn a_new_session_starts_empty() {
        // given a full allowance
        let mut allowances = allowances(10);
        // when a new session starts
        allowances.begin(BootNs(90 * S));
        // then nothing of it is left, and it fills again
        assert_eq!([90, 92].map(|s| allowances.take_all(key(1), BootNs(s * S))), [0, 1]);
    }

    #[test]
    fn a_client_with_a_new_key_does_not_get_a_second_allowance() {
        let mut allowances = allowances(10);
        assert_eq!(allowances.take_all(key(1), BootNs(90 * S)), 2);
        allowances.rekey(BootNs(90 * S));
        assert_eq!([90, 92].map(|s| allowances.take_all(key(2), BootNs(s * S))), [0, 1]);
    }

    #[test]
    fn there_is_no_allowance_until_the_ledger_reserves_one() {
        let mut allowances = allowances(10);
        allowances.set_reserved(false, BootNs(0));
        assert!(!allowances.take(key(1), 1, BootNs(50 * S)));
        assert_eq!(allowances.take_all(key(1), BootNs(50 * S)), 0);
        allowances.set_reserved(true, BootNs(90 * S));
        assert_eq!([90, 92].map(|s| allowances.take_all(key(1), BootNs(s * S))), [0, 1]);
    }

    #[test]
    fn several_are_taken_together_or_not_at_all() {
        let mut allowances = allowances(10);
        let now = BootNs(90 * S);
        assert!(allowances.take_each(&[(key(1), 1), (key(2), 1)], now));
        // and never more than half of one
        assert!(!allowances.take_each(&[(key(3), 1), (key(2), 1)], now));
        assert_eq!([1, 2, 3].map(|value| allowances.take_all(key(value), now)), [1, 1, 2]);
    }

    #[test]
    fn a_busy_key_goes_to_the_lease_client_however_large_the_allowance_is() {
        // given allowances of 781 per second with burst 3125
        let mut allowances = allowances(10);
        allowances.change(BootNs(0), amounts(100_000, 100_000));
        // when requests on two keys come every ms for two seconds, and again later
        let mut taken = |from: u64| {
            let keys = (0..1_000).map(|n| (key(n % 2), BootNs(from + n * S / 1_000)));
            keys.filter(|(key, now)| allowances.take_each(&[(*key, 1)], *now)).count()
        };
        // then each key gets 50 direct takes at once, and 100 more per second
        assert_eq!([taken(10 * S), taken(11 * S), taken(20 * S)], [300, 200, 300]);
    }

    #[test]
    fn the_allowances_of_a_past_flood_are_released_by_later_traffic_on_one_key() {
        let mut allowances = allowances(10_000);
        allowances.change(BootNs(0), amounts(100_000, 100_000));
        assert!((0..1_000).all(|value| allowances.take_each(&[(key(value), 1)], BootNs(10 * S))));
        assert_eq!(allowances.used.len(), 1_000);
        assert!((0..600).all(|n| allowances.take_each(&[(key(0), 1)], BootNs(20 * S + n * S / 50))));
        assert_eq!(allowances.used.len(), 1);
    }

    #[test]
    fn a_stale_clock_reading_refills_nothing_twice() {
        // given an allowance that was spent at 90 s
        let mut allowances = allowances(10);
        assert_eq!(allowances.take_all(key(1), BootNs(90 * S)), 2);
        // when a thread that read the clock at 10 s sets another limit
        allowances.change(BootNs(10 * S), amounts(640, 640));
        // then it begins to fill at 90 s
        assert_eq!(allowances.take_all(key(1), BootNs(90 * S)), 0);
    }

    #[test]
    fn allowances_need_a_valid_session_and_view_lease() {
        let mut allowances = allowances(10);
        assert!(allowances.take(key(1), 1, BootNs(99 * S)));
        assert!(!allowances.take(key(1), 1, BootNs(100 * S)));
        allowances.keep_view(BootNs(200 * S));
        assert!(!allowances.take(key(1), 1, BootNs(100 * S)));
        allowances.keep_session(BootNs(200 * S));
        assert!(allowances.take(key(1), 1, BootNs(100 * S)));
        allowances.end();
        assert!(!allowances.take(key(1), 1, BootNs(100 * S)));
    }

    #[test]
    fn a_changed_limit_restarts_the_allowance_from_empty() {
        let mut allowances = allowances(10);
        allowances.change(BootNs(50 * S), amounts(640, 640));
        assert_eq!(allowances.take_all(key(1), BootNs(50 * S)), 0);
        assert_eq!(allowances.take_all(key(1), BootNs(51 * S)), 5);
        assert_eq!(allowances.take_all(key(1), BootNs(51 * S)), 0);
    }

    #[test]
    fn a_tenant_limit_changes_only_that_tenants_allowance() {
        let mut allowances = allowances(10);
        let one = Key { tenant: 1, ..key(1) };
        let other = Key { tenant: 2, ..key(2) };
        let mut amounts = EffectiveLimits::clone(allowances.amounts());
        amounts.set_tenant_limit((LimitId(1), 1), Some(Limit { tokens: 640, per_ns: S, burst: 640 }));
        assert_eq!(allowances.take_all(one, BootNs(50 * S)), 2);
        allowances.change(BootNs(50 * S), Arc::new(amounts));
        assert_eq!([one, other].map(|key| allowances.take_all(key, BootNs(51 * S))), [5, 2]);
        assert_eq!([one, other].map(|key| allowances.take_all(key, BootNs(90 * S))), [20, 2]);
    }

    #[test]
    fn a_stored_allowance_is_emptied_only_by_a_change_of_its_own_limit() {
        let mut allowances = allowances(10);
        let now = BootNs(10 * S);
        allowances.change(BootNs(0), amounts(640, 640));
        assert!(allowances.take(key(1), 4, now) && allowances.take(key(2), 4, now));

        allowances.change(now, amounts(640, 640));
        assert_eq!(allowances.take_all(key(1), now), 640 / 32 - 4);

        allowances.change(now, amounts(64, 64));
        allowances.change(now, amounts(640, 640));
        assert_eq!(allowances.take_all(key(2), now), 0);
    }

    #[test]
    fn only_recently_used_allowances_are_stored_up_to_the_cap() {
        let mut allowances = allowances(10);
        let taken = (0..20).filter(|value| allowances.take(key(*value), 1, BootNs(10 * S))).count();
        assert_eq!((taken, allowances.used.len()), (10, 10));
        // A minute later they are full again, and make room.
        for value in 0..10 {
            allowances.take(key(value), 1, BootNs(70 * S));
        }
        assert!((100..127).all(|value| allowances.take(key(value), 1, BootNs((value - 27) * S))));
        assert!(allowances.used.len() <= 10);
    }
}
