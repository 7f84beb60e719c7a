//! This node's draws: tokens that it has spent without a lease, and that its replica has not booked yet
//! (docs/internals/draws.md).
//!
//! Tokens that the leader has approved count as drawn once they are spent (docs/internals/approvals.md).
//!
//! The keys are divided among shards. A key's replica and its unbooked draws change together, under the lock
//! of its [`DrawShard`]. A request reads the clock under that lock too, so no report has a draw that is
//! admitted after the report was closed. The lease client also holds it while tokens enter or leave the key's
//! lease, so that a request which rejects from the replica misses none of them.

mod approval_gate;
mod key_room;
mod schedule;
mod shard;
#[cfg(test)]
pub mod test_ledger;
#[cfg(test)]
mod tests;

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::{AcqRel, Acquire};
use std::time::Duration;

use config::quota::Limit;
use parking_lot::MutexGuard;
use smallvec::SmallVec;
use state::DRAWN_KEYS_MAX;
use state::approvals::{ApprovalId, ApprovalReport, ApprovalRequest};
use state::draws::{DrawReport, ReportPace};
use state::ids::{Key, Revision, SessionId};
use state::replica::OwnLease;
use world::BootNs;
use world::bounds::SizeBound;
use world::shards::Shards;

use self::approval_gate::ApprovalGate;
use self::key_room::KeyRoom;
use self::schedule::ReportSchedule;
pub use self::shard::DrawShard;
use crate::rule::Usage;

/// The draws of one process.
pub type SharedDraws = Arc<Draws>;

/// More shards mean less contention, but each new replica is written to all of them.
const SHARDS: usize = 32;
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
    /// Pays the cost instead of the key's draw.
    pub approval: Option<Approval>,
}

/// The leader's approval of one key's cost.
#[derive(Clone, Copy, Debug)]
pub struct Approval {
    pub id: ApprovalId,
    /// The limit table by which the leader decided.
    pub table: Revision,
    /// The key's tokens after this cost, by the leader.
    pub left: u64,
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
pub struct Draws {
    shards: Shards<DrawShard>,
    room: Arc<KeyRoom>,
    schedule: Arc<ReportSchedule>,
    pub approval_gate: ApprovalGate,
    /// The newest [`ApprovalId`]. It grows only under the locks of the shards that record the request.
    last_approval: AtomicU64,
}

/// The draws of one request, with the locks of their shards.
pub struct LockedDraws<'a> {
    draws: &'a Draws,
    wanted: &'a [Draw],
    /// By ascending index.
    shards: SmallVec<(usize, MutexGuard<'a, DrawShard>), 3>,
}

impl Draws {
    /// Nothing can be drawn before [`DrawShard::permit_until`].
    pub fn shared(keys_max: usize) -> SharedDraws {
        let room = Arc::new(KeyRoom::new(keys_max.min(SizeBound::DrawnKeys.size(DRAWN_KEYS_MAX))));
        let schedule = Arc::new(ReportSchedule::new());
        let shards = Shards::new(SHARDS, |_| DrawShard::new(Arc::clone(&room), Arc::clone(&schedule)));
        Arc::new(Self {
            shards,
            room,
            schedule,
            approval_gate: ApprovalGate::default(),
            last_approval: AtomicU64::new(0),
        })
    }

    /// Locks the shard of `key`. The caller must not hold another.
    pub fn lock(&self, key: Key) -> MutexGuard<'_, DrawShard> {
        self.shards.lock(self.index_of(key))
    }

    /// Request: locks the shards of these draws, whose keys must be distinct.
    #[inline]
    pub fn lock_for<'a>(&'a self, wanted: &'a [Draw]) -> LockedDraws<'a> {
        let indexes = wanted.iter().map(|draw| self.index_of(draw.key));
        let mut locked = LockedDraws { draws: self, wanted, shards: SmallVec::new() };

        // Ascending order prevents deadlocks.
        let mut next = indexes.clone().min();
        while let Some(index) = next {
            locked.shards.push((index, self.shards.lock(index)));
            next = indexes.clone().filter(|other| *other > index).min();
        }
        locked
    }

    fn index_of(&self, key: Key) -> usize {
        self.shards.index_of(key.limit.0 ^ key.value)
    }

    /// How much of their limits the selected keys use, as far as they were drawn from recently.
    pub fn usage(&self, is_wanted: impl Fn(Key) -> bool, now: BootNs) -> Vec<Usage> {
        let mut keys: Vec<Key> = Vec::new();
        for shard in self.shards.lock_each() {
            keys.extend(shard.keys());
        }

        keys.retain(|key| is_wanted(*key));
        keys.into_iter().filter_map(|key| self.lock(key).usage(key, now)).collect()
    }

    /// Lease client: makes the same change to every shard, one at a time.
    pub fn update(&self, change: impl Fn(&mut DrawShard)) {
        for mut shard in self.shards.lock_each() {
            change(&mut shard);
        }
    }

    /// Only the lease client sets the session, the permit and the replica, so all shards agree for it.
    fn any_shard(&self) -> MutexGuard<'_, DrawShard> {
        self.shards.lock(0)
    }

    /// Lease client: whether the session's permit is valid.
    pub fn is_permitted(&self, now: BootNs) -> bool {
        self.any_shard().is_permitted(now)
    }

    /// Lease client: stops drawing. No draw is in progress when this returns.
    pub fn stop(&self) {
        let has_deadline = self.is_permitted(BootNs(0));
        if has_deadline {
            self.update(|shard| shard.permit_until(BootNs(0)));
        }
    }

    /// Lease client: stops drawing and forgets all draws, which the ledger charges when their permit expires.
    pub fn reset(&self, session: SessionId) {
        self.update(|shard| shard.reset(session));
        self.schedule.clear_pace();
    }

    /// Lease client: how soon the next report is needed. `None` if the periodic one suffices.
    pub fn pace(&self) -> Option<ReportPace> {
        self.schedule.pace()
    }

    /// Requests the next report at `pace` or sooner. Returns whether that moves the report forward.
    pub fn hasten(&self, pace: ReportPace) -> bool {
        self.schedule.hasten(pace)
    }

    /// Lease client: the next reports are to have all draws so far.
    pub fn flush(&self) {
        self.schedule.flush();
    }

    /// Lease client: closes the next report. The previous one must be booked.
    pub fn close_report(&self, seq: u64, now: BootNs) -> DrawReport {
        // Cleared before the scan, so that an urgent draw which the scan misses requests another report.
        self.schedule.clear_pace();
        let session = self.any_shard().session();
        let retain = if self.room.is_crowded() { Duration::ZERO } else { RETAIN };

        // `synced` confirms that all draws by older versions are reported, so each draw that is left out
        // holds it back. A draw that the scan misses is made by the current version.
        let mut synced = self.any_shard().version();
        let mut due = Vec::new();
        for mut shard in self.shards.lock_each() {
            shard.drop_idle_keys(retain, now);
            for unreported in shard.unreported() {
                if unreported.is_due {
                    due.push(unreported);
                } else {
                    synced = synced.min(unreported.oldest.0);
                }
            }
        }

        // The oldest draws go first, and those that do not fit follow at once.
        due.sort_unstable_by_key(|unreported| unreported.oldest);
        let count = SizeBound::DrawReportKeys.cap(due.len(), DrawReport::ITEMS_MAX);
        if let Some(next) = due.get(count) {
            synced = synced.min(next.oldest.0);
            self.schedule.hasten(ReportPace::Immediate);
        }

        let keys = due.iter().take(count).map(|unreported| unreported.key);
        let draws = keys.map(|key| (key, self.lock(key).report(key))).collect();
        DrawReport { session, seq, synced, is_last: false, draws, approvals: self.approval_report(now) }
    }

    /// Call after the report has taken its draws.
    fn approval_report(&self, now: BootNs) -> ApprovalReport {
        let leader = self.approval_gate.leader_distance(now);
        // Read before the scan, which then finds every request up to this one.
        let last = ApprovalId(self.last_approval.load(Acquire));
        if last == ApprovalId::default() {
            return ApprovalReport { leader, ..ApprovalReport::default() };
        }

        let mut open = Vec::new();
        for shard in self.shards.lock_each() {
            open.extend(shard.open_approvals());
        }
        open.sort_unstable();
        ApprovalReport { last, open, leader }
    }
}

impl LockedDraws<'_> {
    /// Spends all of the costs or none. `now` is the instant of the admission.
    pub fn take_each(&mut self, now: BootNs) -> Option<SmallVec<Drawn, 3>> {
        let wanted = self.wanted;
        let mut checked: SmallVec<_, 3> = SmallVec::new();
        let mut new_keys: SmallVec<Key, 3> = SmallVec::new();
        for draw in wanted {
            let check = self.shard_of(draw.key).check(draw.key, draw.cost, draw.approval, now)?;
            if check.is_new_key {
                new_keys.push(draw.key);
            }
            checked.push(check);
        }

        let is_crowded = self.draws.room.is_crowded();
        if !new_keys.is_empty() && !self.draws.room.try_add(&new_keys) {
            return None;
        }

        let mut drawn = SmallVec::new();
        for (draw, check) in wanted.iter().zip(&checked) {
            drawn.push(self.shard_of(draw.key).take(draw, check, is_crowded, now));
        }
        Some(drawn)
    }

    /// Records a request for the approval of all costs. `None` if one of them is not worth a request. The caller
    /// must spend the approval, or call [`DrawShard::withdraw_request`] for each key.
    pub fn request_approval(&mut self, now: BootNs) -> Option<ApprovalRequest> {
        let wanted = self.wanted;
        if !wanted.iter().all(|draw| self.shard_of(draw.key).may_request_approval(draw.key, draw.cost, now)) {
            return None;
        }

        let session = self.shards.first()?.1.session();
        let id = ApprovalId(self.draws.last_approval.fetch_add(1, AcqRel) + 1);
        for draw in wanted {
            self.shard_of(draw.key).add_request(id, draw.key, draw.cost);
        }
        let costs = wanted.iter().map(|draw| (draw.key, draw.cost.into())).collect();
        Some(ApprovalRequest { session, id, costs, recently_rejected: Vec::new() })
    }

    fn shard_of(&mut self, key: Key) -> &mut DrawShard {
        let index = self.draws.index_of(key);
        let found = self.shards.iter_mut().find(|(locked, _)| *locked == index);
        &mut found.expect("the shard of each draw is locked").1
    }
}
