//! The cluster clock: derives cluster time from a node's monotonic clock (docs/internals/cluster-time.md).
//!
//! Cluster time drives every token bucket refill, so it must never run fast. What matters is the *rate
//! between consecutive timestamps*, not how far a clock lags: a clock that catches up refills a bucket twice
//! for the same interval. So this clock may lose time (a failover costs some tens of milliseconds of refill),
//! but never gains any.
//!
//! ```text
//! C1  applying a stamped entry sets anchor = (its stamp, local time of receipt), even if that moves the
//!     clock backwards
//! C2  except for entries that this process stamped in its current leadership
//! C3  a leader stamps nothing until it has applied every entry that was in its log when it was elected
//! C4  the batches of an entry are closed before the clock is read   (see `leader::Lender::close`)
//! C5  restart and snapshot installation set anchor = (cluster time of the state, now)
//! C6  a node that is not stamping may adopt the later reading of one that has applied the same entries
//! ```
//!
//! C1 anchors at the time of receipt, not of apply. Both are later than the stamping, which is all that the
//! bound needs. But a new leader applies its predecessor's last entry only after it has committed its own, so
//! anchoring at the apply would lose the whole leaderless interval, and that much refill in every bucket.
//!
//! C6 lets a restarted leader count an outage that another voter has lived through. That voter could have
//! stamped the same time, if it had won the election.

use std::time::Duration;

use world::MonoNs;

use crate::ids::ClusterTime;

/// One node's estimate of cluster time. Kept with the state machine, and updated in log order.
///
/// All `mono` arguments are readings of [`world::Clock::mono`] of this process.
#[derive(Clone, Debug)]
pub struct ClusterClock {
    anchor: Anchor,
    /// Index of the last applied entry, or 0.
    applied: u64,
    leading: Option<Leadership>,
}

#[derive(Clone, Copy, Debug)]
struct Anchor {
    tau: ClusterTime,
    mono: MonoNs,
}

/// A term in which this process is the leader.
#[derive(Clone, Copy, Debug)]
struct Leadership {
    term: u64,
    /// Nothing is stamped before this index is applied.
    gate: u64,
    /// Whether this process has stamped an entry in this term. Until then, entries of the term date from
    /// before a restart and move the anchor like any others.
    stamped: bool,
}

impl ClusterClock {
    /// C5: starts the clock from a recovered state whose time is `tau` at index `applied`.
    pub fn restarted(tau: ClusterTime, applied: u64, mono: MonoNs) -> Self {
        Self { anchor: Anchor { tau, mono }, applied, leading: None }
    }

    /// C5: a snapshot replaced the state, whose time is now `tau` at index `applied`.
    pub fn installed(&mut self, tau: ClusterTime, applied: u64, mono: MonoNs) {
        *self = Self::restarted(tau, applied, mono);
    }

    /// Records an applied entry (C1, C2). Must be called for *every* entry.
    ///
    /// `stamp` is the state's time after the entry, or `None` if the entry had no stamp or was fenced. `mono`
    /// is no earlier than the time at which this process received it.
    pub fn applied(&mut self, index: u64, term: u64, stamp: Option<ClusterTime>, mono: MonoNs) {
        assert!(index > self.applied, "entry {index} applied after {}: entries come in order", self.applied);
        self.applied = index;
        let ours = self.leading.is_some_and(|lead| lead.stamped && lead.term == term);
        if let (Some(tau), false) = (stamp, ours) {
            self.anchor = Anchor { tau, mono };
        }
    }

    /// C6: continues from `time`, which another node's clock read at index `applied`, no later than `mono`.
    /// Returns how far this clock has advanced.
    ///
    /// At any other index, one of the two clocks may count an interval that a stamp has already dropped.
    pub fn adopt(&mut self, time: ClusterTime, applied: u64, mono: MonoNs) -> Duration {
        let own = self.read(mono);
        if self.leading.is_some() || applied != self.applied || time <= own {
            return Duration::ZERO;
        }

        self.anchor = Anchor { tau: time, mono };
        Duration::from_nanos(time.0 - own.0)
    }

    /// This node is the leader in `term`. `gate` is the index of its blank entry of that term or, if it
    /// resumed leadership after a restart without a new blank entry, of its last log entry (C3).
    pub fn lead(&mut self, term: u64, gate: u64) {
        if self.leading.is_none_or(|lead| lead.term != term) {
            self.leading = Some(Leadership { term, gate, stamped: false });
        }
    }

    /// This node is no longer the leader.
    pub fn follow(&mut self) {
        self.leading = None;
    }

    /// Whether this node may stamp entries of `term` (C3).
    pub(crate) fn may_stamp(&self, term: u64) -> bool {
        self.leading.is_some_and(|lead| lead.term == term && self.applied >= lead.gate)
    }

    /// The local estimate of cluster time. Only values from [`Self::stamp`] may be written to the log.
    pub fn read(&self, mono: MonoNs) -> ClusterTime {
        ClusterTime(self.anchor.tau.0.saturating_add(mono.since(self.anchor.mono)))
    }

    /// The timestamp for an entry of `term`, never below the state's time `tau`. `None` while C3 forbids
    /// stamping.
    ///
    /// `mono` must be read after the entry's batches were closed (C4). [`crate::leader::Lender::close`], the
    /// only caller, ensures that.
    pub fn stamp(&mut self, term: u64, tau: ClusterTime, mono: MonoNs) -> Option<ClusterTime> {
        if !self.may_stamp(term) {
            return None;
        }
        if let Some(lead) = &mut self.leading {
            lead.stamped = true;
        }
        Some(self.read(mono).max(tau))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: u64 = 1_000_000;

    fn tau_ms(ms: u64) -> ClusterTime {
        ClusterTime(ms * MS)
    }
    fn mono_ms(ms: u64) -> MonoNs {
        MonoNs(ms * MS)
    }

    #[test]
    fn c1_a_late_apply_moves_a_follower_clock_backwards() {
        // given a follower whose clock reads 5 s
        let mut clock = ClusterClock::restarted(tau_ms(0), 0, mono_ms(100));
        assert_eq!(clock.read(mono_ms(5_100)), tau_ms(5_000));
        // when it applies an entry stamped at 2 s
        clock.applied(1, 1, Some(tau_ms(2_000)), mono_ms(5_100));
        // then its clock reads 2 s and advances from there
        assert_eq!(clock.read(mono_ms(5_100)), tau_ms(2_000));
        assert_eq!(clock.read(mono_ms(5_400)), tau_ms(2_300));
    }

    #[test]
    fn c1_a_follower_anchors_at_the_last_stamp() {
        // given a follower that applied a stamp of 10 s
        let mut clock = ClusterClock::restarted(tau_ms(0), 0, mono_ms(0));
        clock.applied(1, 1, Some(tau_ms(10_000)), mono_ms(1_000));
        // when 9 s later it applies one of 11 s, where its clock already reads 19 s
        clock.applied(2, 1, Some(tau_ms(11_000)), mono_ms(10_000));
        // then the 8 s in between are dropped
        assert_eq!(clock.read(mono_ms(10_001)), tau_ms(11_001));
    }

    #[test]
    fn c2_a_leader_does_not_anchor_at_its_own_entries() {
        // given a leader of term 3 that may stamp
        let mut clock = ClusterClock::restarted(tau_ms(0), 0, mono_ms(0));
        clock.lead(3, 1);
        clock.applied(1, 3, None, mono_ms(0));
        // when it applies its own stamp 30 ms after it was made
        let stamp = clock.stamp(3, tau_ms(0), mono_ms(70)).expect("the gate is open");
        clock.applied(2, 3, Some(stamp), mono_ms(100));
        // then its clock is not moved backwards
        assert_eq!(clock.read(mono_ms(100)), tau_ms(100));
    }

    #[test]
    fn c2_an_entry_of_another_term_sets_a_deposed_leader_back() {
        // given a leader of term 3 whose clock reads 1 s
        let mut clock = ClusterClock::restarted(tau_ms(0), 0, mono_ms(0));
        clock.lead(3, 1);
        clock.applied(1, 3, None, mono_ms(0));
        assert_eq!(clock.stamp(3, tau_ms(0), mono_ms(500)), Some(tau_ms(500)));
        // when an entry of term 4 arrives before it learns that it was deposed
        clock.applied(2, 4, Some(tau_ms(600)), mono_ms(1_000));
        // then its clock follows the new leader's
        assert_eq!(clock.read(mono_ms(1_000)), tau_ms(600));
    }

    #[test]
    fn c2_entries_stamped_before_a_restart_set_the_clock_though_the_term_is_the_same() {
        // given a node that restarted and is the leader of term 3 again, with entries 1 and 2 from before the
        // restart
        let mut clock = ClusterClock::restarted(tau_ms(0), 0, mono_ms(0));
        clock.lead(3, 2);
        // when it applies them
        clock.applied(1, 3, Some(tau_ms(400)), mono_ms(1_000));
        assert!(!clock.may_stamp(3), "entry 2 is still to come");
        clock.applied(2, 3, Some(tau_ms(500)), mono_ms(1_000));
        // then it starts from the last of them
        assert_eq!(clock.stamp(3, tau_ms(500), mono_ms(1_010)), Some(tau_ms(510)));
    }

    #[test]
    fn c3_a_leader_stamps_only_after_applying_older_terms() {
        // given a node that restarted with the state of 1 s, and an entry stamped at 4 s of an earlier term
        // in its log
        let mut clock = ClusterClock::restarted(tau_ms(1_000), 7, mono_ms(0));
        // when it becomes the leader of term 5, whose blank entry has index 9
        clock.lead(5, 9);
        // then it stamps nothing before it has applied both
        assert_eq!(clock.stamp(5, tau_ms(1_000), mono_ms(60_000)), None);
        clock.applied(8, 4, Some(tau_ms(4_000)), mono_ms(60_000));
        assert_eq!(clock.stamp(5, tau_ms(4_000), mono_ms(60_000)), None);
        clock.applied(9, 5, None, mono_ms(60_001));
        assert_eq!(clock.stamp(5, tau_ms(4_000), mono_ms(60_001)), Some(tau_ms(4_001)));
    }

    #[test]
    fn c3_a_leader_stamps_only_in_its_own_term() {
        // given a leader of term 3 that may stamp
        let mut clock = ClusterClock::restarted(tau_ms(0), 0, mono_ms(0));
        clock.lead(3, 1);
        clock.applied(1, 3, None, mono_ms(0));
        assert!(clock.may_stamp(3));
        // then not in term 2 or 4, and not after it stepped down
        assert!(!clock.may_stamp(2) && !clock.may_stamp(4));
        clock.follow();
        assert!(!clock.may_stamp(3));
    }

    #[test]
    fn c5_a_restart_anchors_at_the_recovered_state() {
        // given a state of 3 s, recovered by a process whose own clock reads 1 h
        let clock = ClusterClock::restarted(tau_ms(3_000), 42, mono_ms(3_600_000));
        // then cluster time continues from 3 s
        assert_eq!(clock.read(mono_ms(3_600_250)), tau_ms(3_250));
    }

    #[test]
    fn c5_a_snapshot_resets_the_anchor() {
        // given a follower whose clock reads 9 s
        let mut clock = ClusterClock::restarted(tau_ms(0), 0, mono_ms(0));
        // when it installs a snapshot whose time is 5 s
        clock.installed(tau_ms(5_000), 900, mono_ms(9_000));
        // then it reads 5 s, and continues with the entry after the snapshot
        assert_eq!(clock.read(mono_ms(9_000)), tau_ms(5_000));
        clock.applied(901, 2, Some(tau_ms(5_100)), mono_ms(9_200));
        assert_eq!(clock.read(mono_ms(9_200)), tau_ms(5_100));
    }

    #[test]
    fn c6_a_restarted_leader_continues_the_later_clock_of_another_node() {
        // given a node that restarted with the state of 3 s
        let mut clock = ClusterClock::restarted(tau_ms(3_000), 42, mono_ms(0));
        // when one node reports an earlier time, and one a later time
        assert_eq!(clock.adopt(tau_ms(3_050), 42, mono_ms(100)), Duration::ZERO);
        assert_eq!(clock.adopt(tau_ms(63_100), 42, mono_ms(100)), Duration::from_mins(1));
        // then it stamps from the later one
        clock.lead(5, 42);
        assert_eq!(clock.stamp(5, tau_ms(3_000), mono_ms(110)), Some(tau_ms(63_110)));
    }

    #[test]
    fn c6_a_reading_is_ignored_at_another_index_and_by_a_leader_that_may_have_stamped() {
        let mut clock = ClusterClock::restarted(tau_ms(3_000), 42, mono_ms(0));
        clock.adopt(tau_ms(63_000), 41, mono_ms(0));
        clock.adopt(tau_ms(63_000), 43, mono_ms(0));
        clock.lead(5, 42);
        clock.adopt(tau_ms(63_000), 42, mono_ms(0));

        assert_eq!(clock.read(mono_ms(0)), tau_ms(3_000));
    }

    #[test]
    fn a_fenced_entry_moves_no_clock() {
        // given a follower at 1 s
        let mut clock = ClusterClock::restarted(tau_ms(1_000), 0, mono_ms(0));
        // when an entry is applied that the state ignored
        clock.applied(1, 2, None, mono_ms(50));
        // then the clock runs as before
        assert_eq!(clock.read(mono_ms(60)), tau_ms(1_060));
    }

    #[test]
    fn a_stamp_is_never_below_the_state_and_a_clock_that_is_behind_does_not_catch_up() {
        // given a leader whose clock reads less than the state's time
        let mut clock = ClusterClock::restarted(tau_ms(100), 0, mono_ms(0));
        clock.lead(1, 0);
        // then it stamps the state's time until its own clock reaches it
        assert_eq!(clock.stamp(1, tau_ms(150), mono_ms(10)), Some(tau_ms(150)));
        assert_eq!(clock.stamp(1, tau_ms(150), mono_ms(49)), Some(tau_ms(150)));
        assert_eq!(clock.stamp(1, tau_ms(150), mono_ms(60)), Some(tau_ms(160)));
    }

    #[test]
    fn stamps_of_changing_leaders_never_run_faster_than_true_time() {
        // given three nodes with perfect clocks that began at different readings, and a log of stamps in true
        // time
        let mut clocks: Vec<ClusterClock> =
            (0..3).map(|n| ClusterClock::restarted(ClusterTime(0), 0, mono_ms(n * 1_000))).collect();
        let mono = |node: usize, true_ms: u64| mono_ms(node as u64 * 1_000 + true_ms);
        let mut index = 0;
        let mut tau = ClusterTime(0);
        let mut log = Vec::new();

        // when leadership rotates, and each entry reaches the others after 7, 20 or 33 ms
        for term in 1..30_u64 {
            let leader = usize::try_from(term % 3).expect("small");
            let taken_over_ms = term * 100;
            index += 1;
            clocks[leader].lead(term, index);
            for (node, clock) in clocks.iter_mut().enumerate() {
                if node != leader {
                    clock.follow();
                }
                clock.applied(index, term, None, mono(node, taken_over_ms));
            }

            for entry in 0..3 {
                let stamped_ms = taken_over_ms + entry * 30;
                let stamp = clocks[leader].stamp(term, tau, mono(leader, stamped_ms)).expect("gate open");
                (index, tau) = (index + 1, stamp);
                log.push((stamped_ms, stamp));
                for (node, clock) in clocks.iter_mut().enumerate() {
                    clock.applied(
                        index,
                        term,
                        Some(stamp),
                        mono(node, stamped_ms + 7 + node as u64 * 13 % 20),
                    );
                }
            }
        }

        // then stamps never decrease, and no two are further apart than the instants at which they were made
        for (i, (from_ms, from)) in log.iter().enumerate() {
            for (to_ms, to) in &log[i..] {
                assert!(to >= from && to.0 - from.0 <= (to_ms - from_ms) * MS, "{from:?} {to:?}");
            }
        }
    }
}
