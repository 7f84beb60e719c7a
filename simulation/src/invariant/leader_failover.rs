//! Leader failover: a lost leader is replaced quickly, and a healthy one is not replaced.
//!
//! 1. If the leader's process is killed, another node leads within 80 ms. If the leader is silent, because it
//!    is paused or has lost power, the bound is 510 ms. The duration of an election on the plan's network and
//!    disks is added.
//! 2. No other node is elected while the leader runs and a majority of the voters can reach it, unless the
//!    leader is shutting down.
//!
//! Checked only if the required voters have been free of other faults for a while. Source:
//! `docs/internals/replication.md`, and the timeouts in `cluster/src/replica/leader_watch.rs`.

use std::collections::BTreeMap;

use super::fatal_panics::EXITS_WITHIN_NS;
use super::{Invariant, Verdict};
use crate::faults::{Fault, FaultKind, WhichNode};
use crate::history::event::Event;
use crate::history::recorder::Counts;
use crate::machine::addresses::HostNumber;
use crate::machine::clock::{MS_NS, TrueNs};
use crate::plan::Plan;

/// The followers of a killed leader retry (after 50 ms), and poll each other twice (15 ms apart).
const KILLED_NS: TrueNs = 80 * MS_NS;
/// The followers of a silent leader wait for two responses (up to 330 ms, and 150 ms), and poll each other.
const SILENT_NS: TrueNs = 510 * MS_NS;
/// An unresponsive voter delays the others by 100 ms, twice.
const VOTER_SILENT_NS: TrueNs = 220 * MS_NS;
/// Sequential messages of an election: new connections, polls of the other voters, votes, and the leader's
/// confirmation.
const MESSAGES: u64 = 12;
/// Sequential syncs, each possibly queued behind another: the candidate's vote, a voter's, and the new
/// leader's.
const SYNCS: u64 = 6;
/// On slower networks and disks, followers wait longer for the leader.
const DELAY_MS_MAX: u64 = 15;
const SYNC_MS_MAX: u64 = 40;

/// A leader that pauses for less is not lost.
const SHORT_PAUSE_NS: TrueNs = 300 * MS_NS;
/// This long after its start, a node is connected to all others.
const STARTED_NS: TrueNs = 3_000 * MS_NS;
/// This long after a network fault, connections are restored and the followers' latency estimates have
/// recovered.
pub(super) const SETTLE_NS: TrueNs = 5_000 * MS_NS;
/// A node has resumed Raft this long after its disk works again.
pub(super) const DISK_RECOVERY_NS: TrueNs = 2_000 * MS_NS;
/// A new leader is known to all voters after this time.
const LEADS_NS: TrueNs = 1_000 * MS_NS;
/// A leader that shuts down transfers leadership first, and exits within this time.
const STOPS_NS: TrueNs = 15_000 * MS_NS;

/// Faults that do not affect the voters or the network between them, or that stop processes, which have their
/// own events. A reset connection is restored at once.
pub(super) const ELSEWHERE: [&str; 37] = [
    "panic",
    "damage-snapshot",
    "clone",
    "empty-clone",
    "wrong-address",
    "quota-grant",
    "quota-reset",
    "quota-void",
    "tenant",
    "account-panic",
    "kill",
    "upgrade",
    "power-cut",
    "all-power",
    "cut-commit",
    "crash-loop",
    "pause",
    "stop",
    "rolling-restart",
    "reset",
    "clients-cut-off",
    "clock-rate",
    "wall-jump",
    "upstream",
    "provider",
    "new-key",
    "revision",
    "trial",
    "canary",
    "no-secret",
    "revoke",
    "hot-key",
    "key-flood",
    "hang-ups",
    "long-bodies",
    "slowloris",
    "non-member",
];
/// Temporary faults of a node's disk or of the network between nodes.
pub(super) const BETWEEN_NODES: [&str; 13] = [
    "isolate",
    "deaf",
    "mute",
    "part",
    "black-hole",
    "slow",
    "narrow",
    "packet-loss",
    "slow-disk",
    "slow-snapshot",
    "disk-full",
    "disk-hang",
    "disk-error",
];

/// How long a fault has an effect. A write that begins just before a disk recovers is still slow, and can
/// have two syncs.
pub(super) fn disturbance_ns(fault: &Fault) -> TrueNs {
    let afterwards_ns = match fault.kind {
        FaultKind::SlowDisk { by_ms, .. } => 2 * by_ms * MS_NS,
        FaultKind::DiskFull { .. } | FaultKind::DiskHang { .. } => DISK_RECOVERY_NS,
        _ => 0,
    };
    fault.for_ms * MS_NS + afterwards_ns
}

#[derive(Clone, Copy, Default)]
struct Voter {
    /// Since when its process has run without a long pause, or `None` if it is down.
    runs_since: Option<TrueNs>,
    paused_at: Option<TrueNs>,
}

/// A leader that must have a successor.
struct Lost {
    leader: HostNumber,
    at: TrueNs,
    until: TrueNs,
}

/// A healthy leader that was replaced. That is valid if it is about to shut down.
struct Replaced {
    leader: HostNumber,
    by: HostNumber,
    at: TrueNs,
}

pub struct LeaderFailover {
    /// False as soon as the members change, or a clock is beyond its bound.
    is_checked: bool,
    /// The duration of an election.
    election_ns: TrueNs,
    voters: BTreeMap<HostNumber, Voter>,
    /// Until when a fault affects the link between two voters, keyed with the lower number first.
    disturbed: BTreeMap<(HostNumber, HostNumber), TrueNs>,
    /// The cluster is complete.
    formed: bool,
    /// The leader, and since when. `None` if there is none, or its process has restarted.
    leader: Option<(HostNumber, TrueNs)>,
    term: u64,
    /// The node that admitted a request last.
    holder: HostNumber,
    lost: Option<Lost>,
    replaced: Option<Replaced>,
    successors: u64,
}

impl LeaderFailover {
    pub fn new(plan: &Plan) -> Self {
        let setup = &plan.setup;
        let delay_ms = setup.delay_ms.1;
        let sync_ms = setup.sync_ms.1;
        Self {
            // A sixth node has no vote.
            is_checked: delay_ms <= DELAY_MS_MAX && sync_ms <= SYNC_MS_MAX && setup.nodes <= 5,
            election_ns: (MESSAGES * delay_ms + SYNCS * sync_ms) * MS_NS,
            voters: (1..=setup.nodes).map(|number| (number, Voter::default())).collect(),
            disturbed: BTreeMap::new(),
            formed: false,
            leader: None,
            term: 0,
            holder: 1,
            lost: None,
            replaced: None,
            successors: 0,
        }
    }

    fn is_majority(&self, count: usize) -> bool {
        count * 2 > self.voters.len()
    }

    /// Whether a node has run for a while. A short pause does not count.
    fn is_steady(&self, node: HostNumber, at: TrueNs) -> bool {
        let Voter { runs_since, paused_at } = self.voters[&node];
        runs_since.is_some_and(|since| since + STARTED_NS <= at)
            && paused_at.is_none_or(|since| at <= since + SHORT_PAUSE_NS)
    }

    fn are_connected(&self, one: HostNumber, other: HostNumber, at: TrueNs) -> bool {
        let until = self.disturbed.get(&(one.min(other), one.max(other)));
        until.is_none_or(|until| until + SETTLE_NS <= at)
    }

    fn fault_began(&mut self, at: TrueNs, fault: &Fault) {
        let name = fault.kind.name();
        if let (FaultKind::Kill { .. }, Some(lost)) = (&fault.kind, &mut self.lost)
            && lost.at == at
        {
            // Its connections break at once.
            lost.until -= SILENT_NS - KILLED_NS;
        }
        if ELSEWHERE.contains(&name) {
            return;
        }

        self.lost = None;
        self.is_checked &= BETWEEN_NODES.contains(&name);
        let affected = self.affected_nodes(fault);
        self.disturb(&affected, at + disturbance_ns(fault));
    }

    fn affected_nodes(&self, fault: &Fault) -> Vec<HostNumber> {
        let voters: Vec<HostNumber> = self.voters.keys().copied().collect();
        let leader = self.leader.map_or(1, |(leader, _)| leader);
        let resolve = |node| match node {
            WhichNode::Node(number) => vec![number],
            WhichNode::Leader => vec![leader],
            WhichNode::Follower => vec![voters.iter().copied().find(|node| *node > leader).unwrap_or(1)],
            WhichNode::Holder => vec![self.holder],
        };

        match fault.kind {
            FaultKind::Isolate { node }
            | FaultKind::Deaf { node }
            | FaultKind::Mute { node }
            | FaultKind::DiskFull { node }
            | FaultKind::DiskHang { node }
            | FaultKind::DiskError { node, .. }
            | FaultKind::SlowDisk { node, .. }
            | FaultKind::SlowSnapshot { node, .. } => resolve(node),
            _ => fault.kind.nodes(),
        }
    }

    /// Marks all links of one node, or the link between two nodes.
    fn disturb(&mut self, hit: &[HostNumber], until: TrueNs) {
        let voters: Vec<HostNumber> = self.voters.keys().copied().collect();
        for (one, other) in voters.iter().flat_map(|one| voters.iter().map(move |other| (*one, *other))) {
            let is_hit = match *hit {
                [node] => one == node || other == node,
                _ => hit.contains(&one) && hit.contains(&other),
            };
            if one < other && is_hit {
                let held = self.disturbed.entry((one, other)).or_default();
                *held = until.max(*held);
            }
        }
    }

    /// A node's process started, ended, was paused or resumed.
    fn process_changed(&mut self, host: HostNumber, at: TrueNs, event: &Event) {
        let Some(voter) = self.voters.get_mut(&host) else { return };

        match event {
            Event::ProcessPaused { paused: true, .. } => {
                voter.paused_at.get_or_insert(at);
            }
            Event::ProcessPaused { .. } => {
                if voter.paused_at.take().is_some_and(|since| since + SHORT_PAUSE_NS < at) {
                    voter.runs_since = Some(at);
                }
            }
            Event::ProcessStarted { .. } => {
                *voter = Voter { runs_since: Some(at), paused_at: None };
                self.leader.take_if(|(leader, _)| *leader == host);
            }
            _ => {
                *voter = Voter::default();
                self.replaced.take_if(|replaced| replaced.leader == host);
            }
        }

        self.lost = None;
        if matches!(event, Event::ProcessKilled { .. } | Event::ProcessPaused { paused: true, .. }) {
            self.stopped_running(host, at);
        }
    }

    /// A process stopped running. If it was the leader and the other running voters are healthy, they must
    /// elect a new one.
    fn stopped_running(&mut self, node: HostNumber, at: TrueNs) {
        self.lost = None;
        let led = self.leader.is_some_and(|(leader, since)| leader == node && since + LEADS_NS <= at);
        let others = || self.voters.keys().copied().filter(|other| *other != node);
        let runs = |other: &HostNumber| {
            let voter = self.voters[other];
            voter.runs_since.is_some() && voter.paused_at.is_none()
        };
        let running: Vec<HostNumber> = others().filter(runs).collect();

        let is_in_order = |one: &HostNumber| {
            let connected = |other: &HostNumber| one == other || self.are_connected(*one, *other, at);
            self.is_steady(*one, at) && connected(&node) && running.iter().all(connected)
        };

        if led && self.formed && self.is_majority(running.len()) && running.iter().all(is_in_order) {
            let silent_voters = if running.len() == others().count() { 0 } else { VOTER_SILENT_NS };
            let until = at + SILENT_NS + silent_voters + self.election_ns;
            self.lost = Some(Lost { leader: node, at, until });
        }
    }

    fn elected(&mut self, node: HostNumber, term: u64, at: TrueNs) {
        // A node that was cut off may learn late that an old term was its own.
        if term < self.term {
            return;
        }

        self.term = term;
        self.successors += u64::from(self.lost.take().is_some());
        let Some((leader, since)) = self.leader.replace((node, at)) else { return };

        let reach = |voter: &&HostNumber| {
            self.is_steady(**voter, at) && (**voter == leader || self.are_connected(leader, **voter, at))
        };
        let works = self.is_steady(leader, at) && self.is_majority(self.voters.keys().filter(reach).count());
        if self.formed && works && leader != node && since + LEADS_NS <= at {
            self.replaced.get_or_insert(Replaced { leader, by: node, at });
        }
    }

    /// Checks the deadlines that have passed.
    fn check(&self, at: TrueNs) -> Verdict {
        if let Some(Lost { leader, at: since, .. }) = self.lost.as_ref().filter(|lost| lost.until < at) {
            let for_ms = (at - since) / MS_NS;
            return Err(format!("the leader, node {leader}, has had no successor for {for_ms} ms"));
        }
        if let Some(Replaced { leader, by, .. }) = self.replaced.as_ref().filter(|it| it.at + STOPS_NS < at) {
            return Err(format!(
                "node {by} was elected, although node {leader} led and a majority could reach it"
            ));
        }
        Ok(())
    }
}

impl Invariant for LeaderFailover {
    fn name(&self) -> &'static str {
        "successor"
    }

    fn observe(&mut self, at: TrueNs, event: &Event) -> Verdict {
        if !self.is_checked {
            return Ok(());
        }
        self.check(at)?;

        match *event {
            Event::RevisionActivated { .. } => self.formed = true,
            Event::Arrived { node, .. } => self.holder = node,
            Event::FaultBegan(ref sentence) => {
                let fault = sentence.parse().map_err(|_| format!("found {sentence:?}, expected a fault"))?;
                self.fault_began(at, &fault);
            }
            Event::DiskFailed { host } => {
                self.lost = None;
                self.disturb(&[host], at + DISK_RECOVERY_NS);
            }
            // The node has failed, although its process is still draining.
            Event::Panicked { host, is_fatal: true, .. } => {
                self.lost = None;
                self.disturb(&[host], at + EXITS_WITHIN_NS);
            }
            Event::Leads { host, term } => self.elected(host, term, at),
            Event::ProcessStarted { host, .. }
            | Event::ProcessEnded { host, .. }
            | Event::ProcessKilled { host }
            | Event::ProcessPaused { host, .. } => self.process_changed(host, at, event),
            _ => {}
        }
        Ok(())
    }

    fn end(&mut self) -> Verdict {
        if self.is_checked { self.check(TrueNs::MAX) } else { Ok(()) }
    }

    fn broken_at(&self) -> Option<TrueNs> {
        self.replaced.as_ref().map(|replaced| replaced.at)
    }

    fn counts(&self) -> Counts {
        Counts::from([("lost leaders with a successor in time".to_owned(), self.successors)])
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const S: u64 = 1_000;

    fn leads(host: HostNumber) -> Event {
        Event::Leads { host, term: 2 }
    }

    fn killed(host: HostNumber) -> Event {
        Event::ProcessKilled { host }
    }

    fn paused(host: HostNumber, paused: bool) -> Event {
        Event::ProcessPaused { host, paused }
    }

    fn began(sentence: &str) -> Event {
        Event::FaultBegan(sentence.to_owned())
    }

    /// Node 1 of three has led for long when these events happen, each this many milliseconds after
    /// second 10.
    fn check(events: &[(u64, Event)]) -> Verdict {
        let mut plan = Plan::draw(1, Some(3), 9_000, &[]);
        (plan.setup.delay_ms, plan.setup.sync_ms) = ((1, 2), (0, 1));
        let mut invariant = LeaderFailover::new(&plan);
        for host in 1..=3 {
            invariant.observe(0, &Event::ProcessStarted { host, process: 1 })?;
        }
        invariant.observe(S * MS_NS, &leads(1))?;
        invariant.observe(2 * S * MS_NS, &Event::RevisionActivated { revision: 0, cluster_revision: 1 })?;
        for (ms, event) in events {
            invariant.observe((10 * S + ms) * MS_NS, event)?;
        }
        invariant.end()
    }

    #[test]
    fn a_lost_leader_has_a_successor_in_time() {
        let kill = |elected_after| {
            [(0, killed(1)), (0, began("at 9s kill leader for 2s")), (elected_after, leads(2))]
        };
        assert_eq!(check(&kill(100)), Ok(()));
        assert!(check(&kill(150)).is_err());
        let pause = |elected_after| [(0, paused(1, true)), (elected_after, leads(2))];
        assert_eq!(check(&pause(530)), Ok(()));
        assert!(check(&pause(580)).is_err());
        assert!(check(&[(0, killed(1))]).is_err());
        // A leader that resumes in time needs no successor.
        assert_eq!(check(&[(0, paused(1, true)), (200, paused(1, false))]), Ok(()));
    }

    #[test]
    fn other_faults_suspend_the_election_deadline() {
        let late = [(0, killed(1)), (2 * S, leads(2))];
        let after = |event| [[(0, event)].as_slice(), &late].concat();
        assert!(check(&after(began("at 9s clock-rate leader by +900ppm"))).is_err());
        assert_eq!(check(&after(killed(2))), Ok(()));
        assert_eq!(check(&after(paused(3, true))), Ok(()));
        assert_eq!(check(&after(began("at 9s part node-2 node-3 for 1s"))), Ok(()));
        assert_eq!(check(&after(began("at 9s slow-disk node-3 by 200ms for 1s"))), Ok(()));
        assert_eq!(check(&after(began("at 9s disk-full node-3 for 100ms"))), Ok(()));
        assert_eq!(check(&after(began("at 9s join"))), Ok(()));
    }

    #[test]
    fn a_leader_that_works_is_not_replaced() {
        assert!(check(&[(0, leads(2))]).is_err());
        // One follower that cannot reach it, or has failed, is no majority.
        assert!(check(&[(0, began("at 9s part node-1 node-2 for 1s")), (S, leads(2))]).is_err());
        assert!(check(&[(0, killed(3)), (S, leads(2))]).is_err());
        assert!(check(&[(0, paused(1, true)), (250, paused(1, false)), (260, leads(2))]).is_err());
        // A majority may replace it, and it may stop.
        assert_eq!(check(&[(0, began("at 9s isolate leader for 1s")), (S, leads(2))]), Ok(()));
        assert!(check(&[(0, began("at 9s isolate follower for 1s")), (S, leads(2))]).is_err());
        let ended = Event::ProcessEnded { host: 1, why: "told to stop".to_owned(), bug: false };
        assert_eq!(check(&[(0, leads(2)), (S, ended.clone())]), Ok(()));
        // It may be re-elected, and a restarted process is no longer the leader.
        assert_eq!(check(&[(0, leads(1))]), Ok(()));
        let started = Event::ProcessStarted { host: 1, process: 2 };
        assert_eq!(check(&[(0, ended), (S, started), (9 * S, leads(2))]), Ok(()));
        // A stale term.
        assert_eq!(check(&[(0, Event::Leads { host: 2, term: 1 })]), Ok(()));
        // Two pauses that overlap are one long one.
        let overlapping = [(0, paused(1, true)), (300, paused(1, true)), (500, leads(2))];
        assert_eq!(check(&overlapping), Ok(()));
    }
}
