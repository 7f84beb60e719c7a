//! When nodes may have been unable to report, and which processes took unreported usage with them.

use std::collections::{BTreeMap, BTreeSet};

use crate::faults::{Fault, FaultKind};
use crate::history::event::Event;
use crate::invariant::leader_failover::{
    BETWEEN_NODES, DISK_RECOVERY_NS, ELSEWHERE, SETTLE_NS, disturbance_ns,
};
use crate::machine::addresses::{HostNumber, NODES_MAX};
use crate::machine::clock::{MS_NS, TrueNs};
use crate::plan::Plan;

/// The slots of a dead node are back within this time.
const SLOTS_RETURN_NS: TrueNs = 7_000 * MS_NS;
/// After these faults, a node that stopped gracefully may be unable to save or deliver its last reports.
const LOSE_LAST_REPORTS: [&str; 9] =
    ["leave", "replace", "wipe", "revert", "disk-full", "disk-hang", "disk-error", "slow-disk", "pause"];
/// The end of an interval that is still open.
pub const NEVER: TrueNs = TrueNs::MAX / 2;

#[derive(Clone, Copy, Debug)]
pub struct Interval {
    pub from: TrueNs,
    pub until: TrueNs,
}

impl Interval {
    pub fn at(instant: TrueNs) -> Self {
        Self { from: instant, until: instant }
    }

    pub fn overlaps(self, from: TrueNs, until: TrueNs) -> bool {
        self.from <= until && from <= self.until
    }
}

/// A process that ended without a last report.
#[derive(Clone, Copy, Debug)]
pub struct Crash {
    pub node: HostNumber,
    /// Requests that were in progress during this interval may be unreported.
    pub unreported: Interval,
}

#[derive(Default)]
pub struct Disruptions {
    /// See [`crate::setup::Setup::report_ms`].
    pub report_ns: TrueNs,
    pub crashes: Vec<Crash>,
    /// When each node reached no majority.
    alone: BTreeMap<HostNumber, Vec<Interval>>,
    /// When too few disks worked for a commit.
    pub disk_outages: Vec<Interval>,
    /// When the operator began to remove a node that the fault names by its number.
    pub removals: Vec<(HostNumber, TrueNs)>,
    is_formed: bool,
    /// Whether the plan has none of [`LOSE_LAST_REPORTS`].
    pub keeps_last_reports: bool,
    /// Whether a restart may lose usage that a node could not write to its journal.
    pub has_disk_faults: bool,
    /// The index in `disrupted` for each stopped node whose last reports may be on its disk.
    undelivered: BTreeMap<HostNumber, usize>,
    /// When the cluster may not have committed reports promptly.
    disrupted: Vec<Interval>,
    /// The indexes in `disrupted` that end when the cluster has recovered.
    until_recovery: Vec<usize>,
    /// The index in `disrupted` for each node that reaches no majority.
    without_majority: BTreeMap<HostNumber, usize>,
    /// The possible voters that have a process.
    running: BTreeSet<HostNumber>,
    /// The index in `disrupted` while `running` is empty. Only running nodes record the loss of a majority.
    outage: Option<usize>,
    paused: BTreeMap<HostNumber, Vec<Interval>>,
    down: BTreeMap<HostNumber, Vec<Interval>>,
    upstream_faults: Vec<Interval>,
}

impl Disruptions {
    pub fn new(plan: &Plan) -> Self {
        let running = (1..=plan.setup.nodes).collect();
        let keeps_last_reports =
            plan.faults.iter().all(|fault| !LOSE_LAST_REPORTS.contains(&fault.kind.name()));
        Self {
            report_ns: plan.setup.report_ms() * MS_NS,
            running,
            keeps_last_reports,
            has_disk_faults: plan.has_disk_faults(),
            ..Self::default()
        }
    }

    pub fn observe(&mut self, at: TrueNs, event: &Event) {
        match *event {
            Event::RevisionActivated { .. } => self.is_formed = true,
            Event::FaultBegan(ref sentence) => {
                let fault: Fault = sentence.parse().expect("faults round-trip");
                self.fault_began(at, &fault);
            }
            Event::Converged { .. } => {
                for index in std::mem::take(&mut self.until_recovery) {
                    self.disrupted[index].until = at + SETTLE_NS;
                }
            }
            Event::Majority { host, reached: false } => self.majority_lost(host, at),
            Event::Majority { host, reached: true } => self.majority_regained(host, at),
            Event::ProcessStarted { host, .. } => self.process_started(host, at),
            Event::ProcessPaused { host, paused: true } => {
                self.paused.entry(host).or_default().push(Interval { from: at, until: NEVER });
            }
            Event::ProcessPaused { host, paused: false } => close(self.paused.entry(host).or_default(), at),
            Event::ProcessKilled { host } => self.process_ended(host, at, false),
            Event::ProcessEnded { host, ref why, .. } if host <= NODES_MAX => {
                self.process_ended(host, at, why == Event::GRACEFUL_EXIT);
            }
            Event::DiskOutage { is_active: true } => {
                self.disk_outages.push(Interval { from: at, until: NEVER })
            }
            Event::DiskOutage { is_active: false } => close(&mut self.disk_outages, at),
            Event::DiskFailed { .. } => {
                self.disrupt(at, at + DISK_RECOVERY_NS + SETTLE_NS);
            }
            // The holder outlives its actor, so nothing may be lost unless the process exits.
            Event::Panicked { .. } => {
                self.disrupt(at, at + SETTLE_NS);
            }
            _ => {}
        }
    }

    fn majority_lost(&mut self, host: HostNumber, at: TrueNs) {
        self.alone.entry(host).or_default().push(Interval { from: at, until: NEVER });
        let index = self.disrupt(at, NEVER);
        self.without_majority.insert(host, index);
        self.until_recovery.push(index);
    }

    fn majority_regained(&mut self, host: HostNumber, at: TrueNs) {
        close(self.alone.entry(host).or_default(), at);
        if let Some(index) = self.without_majority.remove(&host) {
            self.disrupted[index].until = at + SETTLE_NS;
            self.until_recovery.retain(|other| *other != index);
        }
    }

    fn fault_began(&mut self, at: TrueNs, fault: &Fault) {
        if matches!(fault.kind, FaultKind::Leave { .. } | FaultKind::Replace { .. }) {
            self.removals.extend(fault.kind.nodes().into_iter().map(|node| (node, at)));
        }
        if matches!(fault.kind, FaultKind::Upstream { .. }) {
            self.upstream_faults.push(Interval { from: at, until: at + disturbance_ns(fault) + SETTLE_NS });
        }

        let name = fault.kind.name();
        if BETWEEN_NODES.contains(&name) || ["pause", "reset", "clients-cut-off", "no-secret"].contains(&name)
        {
            self.disrupt(at, at + disturbance_ns(fault) + SETTLE_NS);
        } else if name == "clock-runaway" {
            self.disrupt(at, NEVER);
        } else if !ELSEWHERE.contains(&name) {
            // The membership changes.
            let index = self.disrupt(at, NEVER);
            self.until_recovery.push(index);
        }
    }

    fn process_started(&mut self, node: HostNumber, at: TrueNs) {
        if node <= NODES_MAX {
            self.running.insert(node);
            for index in [self.outage.take(), self.undelivered.remove(&node)].into_iter().flatten() {
                self.disrupted[index].until = at;
            }
        }
        if self.is_formed {
            close(self.down.entry(node).or_default(), at);
            self.disrupt(at, at + SETTLE_NS);
        }
    }

    fn process_ended(&mut self, node: HostNumber, at: TrueNs, is_graceful: bool) {
        close(self.paused.entry(node).or_default(), at);
        self.down.entry(node).or_default().push(Interval { from: at, until: NEVER });
        if is_graceful && self.is_healthy(at.saturating_sub(self.report_ns), at) {
            self.disrupt(at, at + SETTLE_NS);
        } else if is_graceful && self.keeps_last_reports {
            self.disrupt(at, at + SLOTS_RETURN_NS);
            let index = self.disrupt(at, NEVER);
            self.undelivered.insert(node, index);
        } else {
            let unreported = Interval { from: self.reported_until(at), until: at };
            self.crashes.push(Crash { node, unreported });
            self.disrupt(at, at + SLOTS_RETURN_NS);
        }
        if self.running.remove(&node) && self.running.is_empty() {
            self.outage = Some(self.disrupt(at, NEVER));
        }
    }

    fn disrupt(&mut self, from: TrueNs, until: TrueNs) -> usize {
        self.disrupted.push(Interval { from, until });
        self.disrupted.len() - 1
    }

    /// Whether no fault could delay a commit between these instants.
    pub fn is_healthy(&self, from: TrueNs, until: TrueNs) -> bool {
        !self.disrupted.iter().any(|interval| interval.overlaps(from, until))
    }

    /// Whether the cluster and all upstreams were healthy. Otherwise an attempt can fail before an upstream
    /// records it.
    pub fn records_every_attempt(&self, from: TrueNs, until: TrueNs) -> bool {
        self.is_healthy(from, until) && !self.upstream_faults.iter().any(|fault| fault.overlaps(from, until))
    }

    /// Requests that ended before the result are in every replica at `at`, unless their node crashed first.
    pub fn reported_until(&self, at: TrueNs) -> TrueNs {
        let mut until = at;
        loop {
            let from = until.saturating_sub(self.report_ns);
            let overlapping = self.disrupted.iter().filter(|interval| interval.overlaps(from, until));
            match overlapping.map(|interval| interval.from).min() {
                Some(0) => return 0,
                Some(began) => until = began - 1,
                None => return from,
            }
        }
    }

    /// The first instant from `at` on at which the cluster is healthy.
    pub fn healthy_from(&self, at: TrueNs) -> TrueNs {
        let mut from = at;
        while let Some(interval) = self.disrupted.iter().find(|interval| interval.overlaps(from, from)) {
            from = interval.until + 1;
        }
        from
    }

    /// Whether the cluster was healthy between these instants, and no node was down.
    pub fn is_complete(&self, from: TrueNs, until: TrueNs) -> bool {
        self.is_healthy(from, until) && !self.down.values().flatten().any(|down| down.overlaps(from, until))
    }

    /// When a node reached no majority.
    pub fn outages(&self, node: HostNumber) -> impl Iterator<Item = Interval> {
        self.alone.get(&node).into_iter().flatten().copied()
    }

    pub fn pauses(&self, node: HostNumber) -> impl Iterator<Item = Interval> {
        self.paused.get(&node).into_iter().flatten().copied()
    }

    /// When a node had no process.
    pub fn downtimes(&self, node: HostNumber) -> impl Iterator<Item = Interval> {
        self.down.get(&node).into_iter().flatten().copied()
    }
}

fn close(intervals: &mut [Interval], at: TrueNs) {
    intervals.iter_mut().filter(|interval| interval.until == NEVER).for_each(|interval| interval.until = at);
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::faults::UpstreamFault;

    #[test]
    fn an_upstream_that_refuses_connections_hides_attempts_but_delays_no_commit() {
        let kind =
            FaultKind::Upstream { name: "a".to_owned(), endpoint: None, fault: UpstreamFault::Refuses };
        let mut disruptions = Disruptions::default();
        disruptions.fault_began(10 * MS_NS, &Fault { at_ms: 10, for_ms: 10, kind });

        let instants = [0, 15 * MS_NS, 21 * MS_NS + SETTLE_NS];
        assert_eq!(instants.map(|at| disruptions.records_every_attempt(at, at)), [true, false, true]);
        assert!(disruptions.is_healthy(0, NEVER));
    }
}
