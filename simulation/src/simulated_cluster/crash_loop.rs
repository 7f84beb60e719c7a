//! Power cuts while a node starts, or in the middle of a disk operation.

use super::{RESTART_MS, SimulatedCluster};
use crate::faults::Unsynced;
use crate::machine::addresses::HostNumber;
use crate::machine::clock::{MS_NS, TrueNs};
use crate::machine::random::Random;

/// A node that repeatedly loses power while it starts.
pub(super) struct CrashLoop {
    /// The number of power cuts that remain.
    left: u64,
    within_ms: u64,
    unsynced: Unsynced,
    /// When it loses its power next, unless its disk decides that.
    cut_at: Option<TrueNs>,
    random: Random,
}

/// A starting node performs more mutating disk operations than this.
const STARTING_OPS: u64 = 40;

impl CrashLoop {
    pub(super) fn new(times: u64, within_ms: u64, unsynced: Unsynced, random: Random) -> Self {
        Self { left: times, within_ms, unsynced, cut_at: None, random }
    }
}

impl SimulatedCluster {
    /// A node was started. In a crash loop it loses its power again: a while later, or in the middle of a
    /// disk operation.
    pub(super) fn process_started(&mut self, number: HostNumber) {
        if self.faults.init_at_start.remove(&number) {
            self.operator.wiped.send_replace(Some(number));
        }
        let Some(again) = self.faults.crash_loops.get_mut(&number).filter(|it| it.left > 0) else { return };
        again.left -= 1;
        again.cut_at = None;
        if again.random.one_in(2) {
            self.disks[&number].cut_after(again.random.within(0..=STARTING_OPS), again.unsynced);
        } else {
            again.cut_at = Some(self.now + again.random.within(1..=again.within_ms) * MS_NS);
        }
    }

    /// Cuts the power of nodes in a crash loop whose time is up.
    pub(super) fn continue_crash_loops(&mut self) {
        let now = self.now;
        let loops = self.faults.crash_loops.iter_mut();
        let due: Vec<(HostNumber, Unsynced)> = loops
            .filter_map(|(number, it)| it.cut_at.take_if(|at| *at <= now).map(|_| (*number, it.unsynced)))
            .collect();
        for (number, unsynced) in due {
            if !self.hosts[&number].is_up() {
                continue;
            }
            self.recorder.count("power cuts soon after a start", 1);
            self.cut_power(number, unsynced);
            self.start_again_after(number, RESTART_MS);
        }
    }

    /// The node's power was cut in the middle of an operation of its disk.
    pub(super) fn power_was_cut(&mut self, number: HostNumber) {
        let unsynced = self.disks[&number].cut_leaves();
        let starting = self.faults.crash_loops.contains_key(&number);
        self.recorder.count("power cuts in the middle of a start", u64::from(starting));
        let joining = number > self.plan.setup.nodes && self.hosts[&number].processes() == 1;
        self.recorder.count("power cuts in the middle of a join", u64::from(joining));
        self.recorder.count("power cuts in the middle of a commit", 1);
        self.cut_power(number, unsynced);
        self.start_again_after(number, RESTART_MS);
    }
}
