//! This node's draws: tokens that it has spent without a lease, and that its replica has not booked yet
//! (docs/internals/draws.md).
//!
//! The replica and the unbooked draws change together, under the lock of [`SharedDraws`]. A request reads the
//! clock under that lock too, so no report has a draw that is admitted after the report was closed.
//! The lease client also holds it while tokens enter or leave a lease, so that a request which rejects from
//! the replica misses none of them.

#[cfg(test)]
pub mod test_ledger;
#[cfg(test)]
mod tests;

use std::sync::Arc;
use std::time::Duration;

use config::quota::Limit;
use parking_lot::Mutex;
use rustc_hash::FxHashMap;
use smallvec::SmallVec;
use state::DRAWN_KEYS_MAX;
use state::draws::{DrawReport, DrawVersion, ReportPace, refill_ns, refill_pending};
use state::ids::{ClusterTime, Key, LimitId, SessionId, Tokens};
use state::leader::{fills_fast, is_prefetched};
use state::replica::{Headroom, LedgerReplica, OwnLease, ReplicaBucket};
use world::BootNs;
use world::bounds::SizeBound;
use world::capacity::is_within_share;

use crate::pace::Demand;
use crate::rule::Usage;

/// The draws of one process.
pub type SharedDraws = Arc<Mutex<Draws>>;

/// A key with this many draws within [`BUSY_WINDOW`] may do better with a rate share or a lease.
pub const BUSY_DRAWS: u32 = 8;
const BUSY_WINDOW: Duration = Duration::from_secs(2);
/// While there is plenty of room, a key is kept this long after its last draw, to measure its demand.
const RETAIN: Duration = Duration::from_secs(15);

/// A cost to draw from one key.
#[derive(Clone, Copy, Debug)]
pub struct Draw {
    pub key: Key,
    pub cost: u32,
    pub lease: OwnLease,
}

/// The result of a [`Draw`].
#[derive(Clone, Copy, Debug)]
pub struct Drawn {
    pub remaining: Remaining,
    /// The key has just reached [`BUSY_DRAWS`].
    pub is_busy: bool,
    /// The next report is now due earlier, so the lease client must be woken.
    pub hastens_report: bool,
}

/// An estimate of a key's unspent tokens in the whole cluster, without those in this node's lease.
#[derive(Clone, Copy, Debug)]
pub struct Remaining {
    pub limit: Limit,
    /// Negative for debt.
    pub tokens: i64,
}

impl Remaining {
    /// The remaining count at a node without a lease.
    pub fn left(self) -> u64 {
        u64::try_from(self.tokens).unwrap_or(0)
    }
}

#[derive(Debug)]
struct KeyDraws {
    unreported: Tokens,
    /// In the report that is on its way to the ledger.
    reported: Tokens,
    /// The version by which the oldest unreported token was drawn, and that draw's number on this node.
    oldest: (DrawVersion, u64),
    /// The unreported tokens go into the next report, even if it is only a partial one.
    is_urgent: bool,
    /// When a bucket that paid only for these draws would be full again.
    refilled_at: BootNs,
    window_start: BootNs,
    window_draws: u32,
    demand: Demand,
}

#[derive(Debug)]
pub struct Draws {
    replica: Arc<LedgerReplica>,
    session: SessionId,
    /// The deadline of the session's permit.
    until: BootNs,
    /// The stamp of the last applied report, and when that report was first sent. It was stamped later than
    /// that, so a clock that is set by this pair never lags behind the leader's.
    last_report: (ClusterTime, BootNs),
    keys: FxHashMap<Key, KeyDraws>,
    keys_max: usize,
    /// The number of keys of each quota, or of each tenant that can have several in it.
    keys_by_owner: FxHashMap<(LimitId, u64), u64>,
    /// The number of the newest draw.
    last_draw: u64,
    /// All draws up to this number are to be reported without delay.
    flush_up_to: u64,
    /// How soon the next report is needed. `None` if the periodic one suffices.
    pace: Option<ReportPace>,
}

impl Draws {
    /// Nothing can be drawn before [`Draws::permit_until`].
    pub fn shared(keys_max: usize) -> SharedDraws {
        Arc::new(Mutex::new(Self {
            replica: Arc::default(),
            session: SessionId(0),
            until: BootNs(0),
            last_report: Default::default(),
            keys: FxHashMap::default(),
            keys_max: keys_max.min(SizeBound::DrawnKeys.size(DRAWN_KEYS_MAX)),
            keys_by_owner: FxHashMap::default(),
            last_draw: 0,
            flush_up_to: 0,
            pace: None,
        }))
    }

    /// Request: whether [`Draws::take_each`] would succeed for this key.
    pub fn can_take(&self, key: Key, cost: u32, now: BootNs) -> bool {
        self.check(key, cost, now).is_some()
    }

    /// Request: spends all of these costs or none. The keys must be distinct, and `now` is the instant of the
    /// admission.
    pub fn take_each(&mut self, draws: &[Draw], now: BootNs) -> Option<SmallVec<[Drawn; 3]>> {
        let mut checked: SmallVec<[_; 3]> = SmallVec::new();
        for draw in draws {
            checked.push(self.check(draw.key, draw.cost, now)?);
        }

        let drawn =
            draws.iter().zip(&checked).map(|(draw, (bucket, size))| self.take(draw, bucket, *size, now));
        Some(drawn.collect())
    }

    /// The key's bucket and the size of its draw, if `cost` fits into that draw.
    fn check(&self, key: Key, cost: u32, now: BootNs) -> Option<(ReplicaBucket, Tokens)> {
        if !self.is_permitted(now) {
            return None;
        }
        let unbooked = match self.keys.get(&key) {
            Some(drawn) => drawn.unbooked(),
            None if self.has_room_for(key) => 0,
            None => {
                SizeBound::DrawnKeys.count_reached();
                return None;
            }
        };

        let bucket = self.replica.bucket(key, now)?;
        let size = self.replica.draw_limit(key, &bucket);
        if unbooked + u64::from(cost) > size {
            return None;
        }
        Some((bucket, size))
    }

    pub fn is_permitted(&self, now: BootNs) -> bool {
        now < self.until
    }

    fn has_room_for(&self, key: Key) -> bool {
        let held = self.keys_by_owner.get(&owner(key)).copied().unwrap_or(0);
        is_within_share(held, self.keys.len() as u64, self.keys_max as u64)
    }

    fn is_crowded(&self) -> bool {
        self.keys.len() > self.keys_max / 4
    }

    /// Records a draw that has passed [`Draws::check`], and decides how soon it must be reported.
    fn take(&mut self, draw: &Draw, bucket: &ReplicaBucket, size: Tokens, now: BootNs) -> Drawn {
        let limit = &bucket.limit;
        let is_crowded = self.is_crowded();
        let drawn = self.keys.entry(draw.key).or_insert_with(|| {
            *self.keys_by_owner.entry(owner(draw.key)).or_default() += 1;
            KeyDraws::new(now)
        });

        self.last_draw += 1;
        if drawn.unreported == 0 {
            drawn.oldest = (self.replica.ledger().draw_version(), self.last_draw);
        }
        drawn.record(draw.cost.into(), limit, now);
        // Equality notifies the actor only once per window. A limit such as `100/min` stays with draws.
        let is_busy = drawn.window_draws == BUSY_DRAWS && is_prefetched(limit);

        // Until a slow bucket's draws are booked, other nodes show too high a count. A fast bucket has
        // refilled them by then.
        // So a slow bucket is reported after at most 2 tokens, and a fast one after a third of its draw.
        let (pace, urgent_from) = if fills_fast(limit) {
            (ReportPace::Fast, size.div_ceil(3))
        } else {
            (ReportPace::Regular, size.div_ceil(2).min(2))
        };
        // A key can leave a crowded table only once its draws are booked.
        drawn.is_urgent |= drawn.unreported >= urgent_from || is_crowded;
        let hastens_report = drawn.is_urgent && self.hasten(pace);

        Drawn { remaining: self.remaining_in(bucket, draw.key, draw.lease, now), is_busy, hastens_report }
    }

    /// Requests the next report at `pace` or sooner. Returns whether that moves the report forward.
    fn hasten(&mut self, pace: ReportPace) -> bool {
        let is_sooner = self.pace.is_none_or(|current| pace < current);
        if is_sooner {
            self.pace = Some(pace);
        }
        is_sooner
    }

    /// `None` if the replica has no bucket for the key.
    pub fn remaining(&self, key: Key, lease: OwnLease, now: BootNs) -> Option<Remaining> {
        Some(self.remaining_in(&self.replica.bucket(key, now)?, key, lease, now))
    }

    fn remaining_in(&self, bucket: &ReplicaBucket, key: Key, lease: OwnLease, now: BootNs) -> Remaining {
        let limit = bucket.limit;
        let drawn = match self.keys.get(&key) {
            // A full bucket discards the refill that has replaced the older draws.
            Some(drawn) if bucket.total() == limit.burst => {
                drawn.not_refilled(&limit, now).min(drawn.unbooked())
            }
            Some(drawn) => drawn.unbooked(),
            None => 0,
        };

        Remaining {
            limit,
            tokens: self.replica.unspent(bucket, self.session, lease).saturating_sub_unsigned(drawn),
        }
    }

    /// The tokens of a key outside this node's lease. `None` without a bucket, or without a permit, which
    /// shows that the replica is recent.
    pub fn headroom(&self, key: Key, lease: OwnLease, now: BootNs) -> Option<Headroom> {
        if !self.is_permitted(now) {
            return None;
        }

        let (stamp, sent) = self.last_report;
        let latest = ClusterTime(stamp.0.saturating_add(now.since(sent)));
        let unbooked = self.keys.get(&key).map_or(0, KeyDraws::unbooked);
        self.replica.headroom(key, lease, unbooked, now, latest)
    }

    /// How much of their limits the selected keys use, as far as they were drawn from recently.
    pub fn usage(&self, is_wanted: impl Fn(Key) -> bool, now: BootNs) -> Vec<Usage> {
        let usage = |(key, drawn): (&Key, &KeyDraws)| {
            let remaining = self.remaining(*key, OwnLease::default(), now)?;
            Some(Usage {
                key: *key,
                limit: remaining.limit,
                left: remaining.left(),
                demand_per_ks: drawn.demand.per_ks(),
            })
        };
        self.keys.iter().filter(|(key, _)| is_wanted(**key)).filter_map(usage).collect()
    }

    /// Lease client: stops drawing and forgets all draws, which the ledger charges when their permit expires.
    pub fn reset(&mut self, session: SessionId) {
        self.session = session;
        self.until = BootNs(0);
        self.keys.clear();
        self.keys_by_owner.clear();
        self.pace = None;
    }

    /// Lease client: sets the deadline for draws. `BootNs(0)` stops them.
    pub fn permit_until(&mut self, until: BootNs) {
        self.until = until;
    }

    /// Lease client: the report that was first sent at `sent` got this stamp.
    pub fn set_last_report(&mut self, stamp: ClusterTime, sent: BootNs) {
        self.last_report = (stamp, sent);
    }

    /// Lease client: switches to a newer replica.
    pub fn set_replica(&mut self, replica: Arc<LedgerReplica>) {
        self.replica = replica;
    }

    /// Lease client: the replica has booked this report, so its tokens can be drawn again.
    pub fn booked(&mut self, report: &DrawReport) {
        for (key, _) in &report.draws {
            self.keys.entry(*key).and_modify(|drawn| drawn.reported = 0);
        }
    }

    /// Lease client: how soon the next report is needed. `None` if the periodic one suffices.
    pub fn pace(&self) -> Option<ReportPace> {
        self.pace
    }

    /// Lease client: a request waits for this key, so its draws are reported at once.
    pub fn report_now(&mut self, key: Key) {
        if let Some(drawn) = self.keys.get_mut(&key)
            && drawn.unreported > 0
        {
            drawn.is_urgent = true;
            self.hasten(ReportPace::Immediate);
        }
    }

    /// Lease client: the next reports are to have all draws so far.
    pub fn flush(&mut self) {
        self.flush_up_to = self.last_draw;
    }

    /// Lease client: closes the next report. The previous one must be booked.
    pub fn close_report(&mut self, seq: u64, now: BootNs) -> DrawReport {
        self.drop_idle_keys(now);

        // `synced` confirms that all draws by older versions are reported, so each draw that is left out
        // holds it back.
        let mut synced = self.replica.ledger().draw_version();
        let mut due = Vec::new();
        for (key, drawn) in self.keys.iter_mut().filter(|(_, drawn)| drawn.unreported > 0) {
            let (version, number) = drawn.oldest;
            if drawn.is_urgent || number <= self.flush_up_to {
                due.push((*key, drawn));
            } else {
                synced = synced.min(version);
            }
        }

        // The oldest draws go first, and those that do not fit follow at once.
        due.sort_unstable_by_key(|(_, drawn)| drawn.oldest);
        self.pace = None;
        let count = SizeBound::DrawReportKeys.cap(due.len(), DrawReport::ITEMS_MAX);
        if let Some((_, next)) = due.get(count) {
            synced = synced.min(next.oldest.0);
            self.pace = Some(ReportPace::Immediate);
        }

        let draws = due.into_iter().take(count).map(|(key, drawn)| (key, drawn.report())).collect();
        DrawReport { session: self.session, seq, synced, is_last: false, draws }
    }

    fn drop_idle_keys(&mut self, now: BootNs) {
        let retain = if self.is_crowded() { Duration::ZERO } else { RETAIN };
        let is_idle = |drawn: &KeyDraws| drawn.unbooked() == 0 && now >= drawn.window_start.plus(retain);
        for (key, _) in self.keys.extract_if(|_, drawn| is_idle(drawn)) {
            self.keys_by_owner.entry(owner(key)).and_modify(|held| *held -= 1);
        }
        self.keys_by_owner.retain(|_, held| *held > 0);
    }
}

/// A quota that is keyed by tenant alone is one owner, because a tenant has only one of its keys.
fn owner(key: Key) -> (LimitId, u64) {
    (key.limit, if key.value == key.tenant { 0 } else { key.tenant })
}

impl KeyDraws {
    fn new(now: BootNs) -> Self {
        Self {
            unreported: 0,
            reported: 0,
            oldest: Default::default(),
            is_urgent: false,
            refilled_at: now,
            window_start: now,
            window_draws: 0,
            demand: Demand::steady(now.0),
        }
    }

    fn unbooked(&self) -> Tokens {
        self.unreported + self.reported
    }

    fn not_refilled(&self, limit: &Limit, now: BootNs) -> Tokens {
        refill_pending(limit, self.refilled_at.since(now))
    }

    fn record(&mut self, cost: Tokens, limit: &Limit, now: BootNs) {
        self.unreported += cost;
        self.refilled_at = BootNs(self.refilled_at.max(now).0.saturating_add(refill_ns(limit, cost)));
        self.demand.record(cost, now.0);

        if now >= self.window_start.plus(BUSY_WINDOW) {
            self.window_start = now;
            self.window_draws = 0;
        }
        self.window_draws += 1;
    }

    fn report(&mut self) -> Tokens {
        self.is_urgent = false;
        self.reported = std::mem::take(&mut self.unreported);
        self.reported
    }
}
