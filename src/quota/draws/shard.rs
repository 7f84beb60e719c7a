//! The draws of the keys that share one lock, with the replica and the permit by which they are made.

use std::sync::Arc;
use std::time::Duration;

use config::quota::Limit;
use rustc_hash::FxHashMap;
use state::approvals::ApprovalId;
use state::draws::{DrawVersion, ReportPace, refill_ns, refill_pending};
use state::ids::{ClusterTime, Key, Revision, SessionId, Tokens};
use state::leader::{fills_fast, is_prefetched};
use state::replica::{Headroom, LedgerReplica, OwnLease, ReplicaBucket};
use state::times::REFILL_WAIT_MAX;
use world::BootNs;

use super::key_room::KeyRoom;
use super::schedule::ReportSchedule;
use super::{Approval, BUSY_DRAWS, BUSY_WINDOW, Draw, Drawn, Remaining};
use crate::pace::Demand;
use crate::rule::Usage;

#[derive(Debug)]
struct KeyDraws {
    unreported: Tokens,
    /// In the report that is on its way to the ledger.
    reported: Tokens,
    /// The version by which the oldest unreported token was drawn, and that draw's number on this node.
    oldest: (DrawVersion, u64),
    /// The approvals that have paid some of the unreported tokens.
    approvals: Vec<ApprovalId>,
    /// The unreported tokens go into the next report, even if it is only a partial one.
    is_urgent: bool,
    /// When a bucket that paid only for these draws would be full again.
    refilled_at: BootNs,
    window_start: BootNs,
    window_draws: u32,
    demand: Demand,
}

#[derive(Debug)]
struct RequestedCost {
    id: ApprovalId,
    key: Key,
    cost: Tokens,
}

#[derive(Debug)]
pub struct DrawShard {
    replica: Arc<LedgerReplica>,
    session: SessionId,
    /// The deadline of the session's permit.
    until: BootNs,
    /// The stamp of the last applied report, and when that report was first sent. It was stamped later than
    /// that, so a clock that is set by this pair never lags behind the leader's.
    last_report: (ClusterTime, BootNs),
    keys: FxHashMap<Key, KeyDraws>,
    /// The keys in the report that is on its way to the ledger.
    reported_keys: Vec<Key>,
    /// Costs whose approval was requested, and is neither spent nor void. There are only a few at a time.
    requested: Vec<RequestedCost>,
    room: Arc<KeyRoom>,
    schedule: Arc<ReportSchedule>,
}

/// A cost that fits into its key's draw.
pub(super) struct CheckedDraw {
    bucket: ReplicaBucket,
    /// The most unbooked tokens that the key may have.
    size: Tokens,
    /// The key has yet to be counted in the [`KeyRoom`].
    pub is_new_key: bool,
}

/// A key with draws that no report has yet.
pub(super) struct UnreportedKey {
    pub key: Key,
    /// The version and the number of the oldest of those draws.
    pub oldest: (DrawVersion, u64),
    /// The key belongs in the next report.
    pub is_due: bool,
}

impl DrawShard {
    pub(super) fn new(room: Arc<KeyRoom>, schedule: Arc<ReportSchedule>) -> Self {
        Self {
            replica: Arc::default(),
            session: SessionId(0),
            until: BootNs(0),
            last_report: Default::default(),
            keys: FxHashMap::default(),
            reported_keys: Vec::new(),
            requested: Vec::new(),
            room,
            schedule,
        }
    }

    /// Request: whether this cost could be drawn.
    pub fn can_take(&self, key: Key, cost: u32, now: BootNs) -> bool {
        self.check(key, cost, None, now).is_some_and(|check| !check.is_new_key || self.room.has_room_for(key))
    }

    /// `None` unless `cost` fits into the key's draw, or can be spent with the approval.
    pub(super) fn check(
        &self,
        key: Key,
        cost: u32,
        approval: Option<Approval>,
        now: BootNs,
    ) -> Option<CheckedDraw> {
        if !self.is_permitted(now) {
            return None;
        }

        let drawn = self.keys.get(&key);
        let bucket = self.replica.bucket(key, now)?;
        let size = match approval {
            None => self.replica.draw_limit(key, &bucket),
            Some(approval) if self.is_valid(approval, key) => self.replica.approval_limit(key),
            Some(_) => return None,
        };
        if drawn.map_or(0, KeyDraws::unbooked) + u64::from(cost) > size {
            return None;
        }
        Some(CheckedDraw { bucket, size, is_new_key: drawn.is_none() })
    }

    fn is_valid(&self, approval: Approval, key: Key) -> bool {
        self.is_current(approval.table)
            && self.requested.iter().any(|it| (it.id, it.key) == (approval.id, key))
    }

    /// Request: whether a decision of the leader by this table still counts.
    pub fn is_current(&self, table: Revision) -> bool {
        table >= self.replica.oldest_valid_table()
    }

    /// Whether the leader may approve this cost now or after a short wait, and this node could then spend it.
    pub(super) fn may_request_approval(&self, key: Key, cost: u32, now: BootNs) -> bool {
        let others = self.requested.iter().filter(|it| it.key == key);
        let requested = Tokens::from(cost) + others.map(|it| it.cost).sum::<Tokens>();
        let drawn = self.keys.get(&key);

        requested <= self.replica.approval_cap(key)
            && drawn.map_or(0, KeyDraws::unbooked) + requested <= self.replica.approval_limit(key)
            && (drawn.is_some() || self.room.has_room_for(key))
            && self
                .headroom(key, OwnLease::default(), now)
                .is_some_and(|headroom| headroom.at_most.after(REFILL_WAIT_MAX).covers(cost.into()))
    }

    pub(super) fn add_request(&mut self, id: ApprovalId, key: Key, cost: u32) {
        self.requested.push(RequestedCost { id, key, cost: cost.into() });
    }

    /// Request: ends the request for a key's approval. Returns false if it had ended already.
    pub fn withdraw_request(&mut self, id: ApprovalId, key: Key) -> bool {
        let position = self.requested.iter().position(|it| (it.id, it.key) == (id, key));
        position.map(|position| self.requested.swap_remove(position)).is_some()
    }

    /// The approvals that may still be spent, or that no report has yet.
    pub(super) fn open_approvals(&self) -> impl Iterator<Item = (ApprovalId, Key)> {
        let spent =
            self.keys.iter().flat_map(|(key, drawn)| drawn.approvals.iter().map(move |id| (*id, *key)));
        self.requested.iter().map(|it| (it.id, it.key)).chain(spent)
    }

    pub(super) fn is_permitted(&self, now: BootNs) -> bool {
        now < self.until
    }

    pub(super) fn session(&self) -> SessionId {
        self.session
    }

    pub(super) fn version(&self) -> DrawVersion {
        self.replica.ledger().draw_version()
    }

    /// Records a draw, and decides how soon it must be reported. Its key must be counted in the [`KeyRoom`].
    pub(super) fn take(&mut self, draw: &Draw, check: &CheckedDraw, is_crowded: bool, now: BootNs) -> Drawn {
        let CheckedDraw { bucket, size, .. } = check;
        let limit = &bucket.limit;
        let drawn = self.keys.entry(draw.key).or_insert_with(|| KeyDraws::new(now));

        if drawn.unreported == 0 {
            drawn.oldest = (self.replica.ledger().draw_version(), self.schedule.next_number());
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
        // A key can leave a crowded table only once its draws are booked, and the leader approves only a few
        // tokens until then.
        drawn.is_urgent |= drawn.unreported >= urgent_from || is_crowded || draw.approval.is_some();
        let hastens_report = drawn.is_urgent && self.schedule.hasten(pace);
        drawn.approvals.extend(draw.approval.map(|approval| approval.id));

        let mut remaining = self.remaining_in(bucket, draw.key, draw.lease, now);
        if let Some(approval) = draw.approval {
            self.withdraw_request(approval.id, draw.key);
            // The leader also knows what it has approved for other nodes.
            remaining.tokens = remaining.tokens.min(approval.left.cast_signed());
        }
        Drawn { remaining, is_busy, hastens_report }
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

    pub(super) fn keys(&self) -> impl Iterator<Item = Key> {
        self.keys.keys().copied()
    }

    /// `None` unless the key was drawn from recently.
    pub(super) fn usage(&self, key: Key, now: BootNs) -> Option<Usage> {
        let demand_per_ks = self.keys.get(&key)?.demand.per_ks();
        let remaining = self.remaining(key, OwnLease::default(), now)?;
        Some(Usage { key, limit: remaining.limit, left: remaining.left(), demand_per_ks })
    }

    pub(super) fn reset(&mut self, session: SessionId) {
        self.session = session;
        self.until = BootNs(0);
        self.reported_keys.clear();
        self.requested.clear();
        for (key, _) in self.keys.drain() {
            self.room.remove(key);
        }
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

    /// Lease client: the replica has booked the last report, so its tokens can be drawn again.
    pub fn booked(&mut self) {
        for key in self.reported_keys.drain(..) {
            self.keys.entry(key).and_modify(|drawn| drawn.reported = 0);
        }
    }

    /// Lease client: a request waits for this key, so its draws are reported at once.
    pub fn report_now(&mut self, key: Key) {
        if let Some(drawn) = self.keys.get_mut(&key)
            && drawn.unreported > 0
        {
            drawn.is_urgent = true;
            self.schedule.hasten(ReportPace::Immediate);
        }
    }

    pub(super) fn unreported(&self) -> impl Iterator<Item = UnreportedKey> {
        let flush_up_to = self.schedule.flush_up_to();
        self.keys.iter().filter(|(_, drawn)| drawn.unreported > 0).map(move |(key, drawn)| {
            let (_, number) = drawn.oldest;
            UnreportedKey {
                key: *key,
                oldest: drawn.oldest,
                is_due: drawn.is_urgent || number <= flush_up_to,
            }
        })
    }

    /// Moves the key's unreported tokens into the report that is being closed, and returns their number.
    pub(super) fn report(&mut self, key: Key) -> Tokens {
        self.reported_keys.push(key);
        self.keys.get_mut(&key).map_or(0, KeyDraws::report)
    }

    pub(super) fn drop_idle_keys(&mut self, retain: Duration, now: BootNs) {
        let is_idle = |drawn: &KeyDraws| drawn.unbooked() == 0 && now >= drawn.window_start.plus(retain);
        for (key, _) in self.keys.extract_if(|_, drawn| is_idle(drawn)) {
            self.room.remove(key);
        }
    }
}

impl KeyDraws {
    fn new(now: BootNs) -> Self {
        Self {
            unreported: 0,
            reported: 0,
            oldest: Default::default(),
            approvals: Vec::new(),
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
        self.approvals.clear();
        self.reported = std::mem::take(&mut self.unreported);
        self.reported
    }
}
