//! What the faults of a run may have cost every bucket. Source: `docs/internals/quota-algorithm.md`, faults
//! and exceptions.
//!
//! | fault | tokens lost | refill |
//! |---|---|---|
//! | a node exits, is paused or is isolated, or its quota manager panics | what that node held | half, because of its rate share |
//! | no majority can commit | what each node held | none |
//! | another fault of the network or of a disk | what each node held, once for each 5 s | none |
//! | the members change, or a fault that is not listed here | all, until the cluster has recovered | none |

use std::collections::BTreeSet;

use state::times::{FAILOVER_MAX, TTL_NODE, ns};

use crate::faults::Fault;
use crate::faults::panic_points::QUOTAS;
use crate::history::event::Event;
use crate::invariant::leader_failover::{BETWEEN_NODES, SETTLE_NS, disturbance_ns};
use crate::machine::addresses::{HostNumber, NODES_MAX};
use crate::machine::clock::TrueNs;

/// The end of a period that is still open.
pub const NEVER: TrueNs = TrueNs::MAX / 4;
/// With a quorum, the ledger has expired what a failed node held after this time.
const EXPIRED_NS: TrueNs = ns(TTL_NODE) * 5 / 4 + ns(FAILOVER_MAX);

/// Faults that cost no token, or only by a panic or the end of a process, which have their own events.
const HARMLESS: [&str; 32] = [
    "account-panic",
    "all-power",
    "ca",
    "canary",
    "certificate",
    "clients-cut-off",
    "clock-rate",
    "crash-loop",
    "cut-commit",
    "damage-snapshot",
    "hang-ups",
    "hot-key",
    "kill",
    "long-bodies",
    "new-key",
    "non-member",
    "panic",
    "power-cut",
    "provider",
    "quota-grant",
    "quota-reset",
    "quota-void",
    "revision",
    "revoke",
    "rolling-restart",
    "rollout",
    "slowloris",
    "stop",
    "tenant",
    "trial",
    "upstream",
    "wall-jump",
];
/// Faults that delay reports, beside [`BETWEEN_NODES`].
const DELAY_REPORTS: [&str; 3] = ["reset", "key-flood", "no-secret"];

/// Tokens are lost at some time of this period.
#[derive(Clone, Copy, Debug)]
pub struct Loss {
    pub from: TrueNs,
    pub until: TrueNs,
    /// How often the tokens of one node are lost.
    pub nodes: u64,
    /// Whether the refill may stop meanwhile. Otherwise at least half of it continues.
    stops_refill: bool,
}

#[derive(Default)]
pub struct Losses {
    all: Vec<Loss>,
    has_traffic: bool,
    /// The hosts that have ever had a process.
    started: BTreeSet<HostNumber>,
    /// The voters whose process is not paused.
    running: BTreeSet<HostNumber>,
    /// The nodes that reach no majority.
    alone: BTreeSet<HostNumber>,
    /// The index in `all` while there is no quorum.
    outage: Option<usize>,
    /// The indexes in `all` that end when the cluster has recovered.
    until_recovery: Vec<usize>,
}

impl Losses {
    pub fn observe(&mut self, at: TrueNs, event: &Event) {
        match *event {
            Event::TrafficBegan => self.has_traffic = true,
            Event::FaultBegan(ref sentence) => {
                self.fault_began(at, &sentence.parse().expect("faults round-trip"));
            }
            Event::DiskFailed { .. } => self.add(at, at + EXPIRED_NS, self.nodes(), true),
            Event::Converged { .. } => {
                for index in std::mem::take(&mut self.until_recovery) {
                    self.all[index].until = at + EXPIRED_NS;
                }
            }
            Event::ProcessStarted { host, .. } | Event::ProcessPaused { host, paused: false } => {
                self.started.insert(host);
                if host <= NODES_MAX {
                    self.running.insert(host);
                }
            }
            Event::ProcessKilled { host }
            | Event::ProcessEnded { host, .. }
            | Event::Panicked { host, is_fatal: true, .. } => {
                self.running.remove(&host);
                self.add(at, at + EXPIRED_NS, 1, false);
            }
            Event::Panicked { point: QUOTAS, .. } => self.add(at, at + EXPIRED_NS, 1, false),
            // Like the fault `reset`, these close a connection between nodes.
            Event::Panicked { point, .. } if ["peer", "link"].contains(&point.name) => {
                self.add(at, at + SETTLE_NS, self.nodes(), true);
            }
            Event::ProcessPaused { host, paused: true } => {
                self.running.remove(&host);
            }
            Event::Majority { host, reached: false } => {
                self.alone.insert(host);
            }
            Event::Majority { host, reached: true } => {
                self.alone.remove(&host);
            }
            _ => return,
        }
        self.follow_quorum(at);
    }

    /// The most nodes that the cluster has had.
    pub fn nodes(&self) -> u64 {
        self.started.len() as u64
    }

    fn add(&mut self, from: TrueNs, until: TrueNs, nodes: u64, stops_refill: bool) {
        self.all.push(Loss { from, until, nodes, stops_refill });
    }

    fn fault_began(&mut self, at: TrueNs, fault: &Fault) {
        let name = fault.kind.name();
        let settled = at + disturbance_ns(fault) + SETTLE_NS;

        if ["pause", "isolate"].contains(&name) {
            self.add(at, settled.max(at + EXPIRED_NS), 1, false);
        } else if BETWEEN_NODES.contains(&name) || DELAY_REPORTS.contains(&name) {
            let permits = self.nodes() * (1 + disturbance_ns(fault) / ns(TTL_NODE));
            self.add(at, settled, permits, true);
        } else if !HARMLESS.contains(&name) {
            self.until_recovery.push(self.all.len());
            self.add(at, NEVER, u64::MAX, true);
        }
    }

    fn follow_quorum(&mut self, at: TrueNs) {
        let voters = self.started.range(..=NODES_MAX).count();
        let has_quorum = 2 * self.running.difference(&self.alone).count() > voters;

        match self.outage {
            None if !has_quorum && self.has_traffic => {
                self.outage = Some(self.all.len());
                self.add(at, NEVER, self.nodes(), true);
            }
            Some(index) if has_quorum => {
                self.all[index].until = at + SETTLE_NS;
                self.outage = None;
            }
            _ => {}
        }
    }

    /// All losses. That of a failed node is only complete when its tokens have expired.
    pub fn all(&self) -> impl Iterator<Item = Loss> {
        self.all.iter().map(|loss| {
            if loss.stops_refill {
                return *loss;
            }
            Loss { until: loss.until.max(self.expired_by(loss.from)), ..*loss }
        })
    }

    /// When the leases that were granted before `at` have expired. Cluster time may stop with the refill.
    pub fn expired_by(&self, at: TrueNs) -> TrueNs {
        let mut expired = at + EXPIRED_NS;
        for stop in self.all.iter().filter(|loss| loss.stops_refill) {
            if stop.from <= expired && at <= stop.until {
                expired = expired.max(stop.until + EXPIRED_NS);
            }
        }
        expired
    }

    pub fn refill_clock(&self) -> RefillClock {
        RefillClock { slowed: union(self.all()), stopped: union(self.all().filter(|loss| loss.stops_refill)) }
    }
}

/// The start and the end of each period in which any of `losses` is in progress. They must be ordered by
/// their start.
fn union(losses: impl Iterator<Item = Loss>) -> Vec<(TrueNs, TrueNs)> {
    let mut periods: Vec<(TrueNs, TrueNs)> = Vec::new();
    for loss in losses {
        match periods.last_mut() {
            Some((_, until)) if loss.from <= *until => *until = loss.until.max(*until),
            _ => periods.push((loss.from, loss.until)),
        }
    }
    periods
}

/// Measures the time for which buckets have certainly been refilled.
pub struct RefillClock {
    /// These include the periods of `stopped`.
    slowed: Vec<(TrueNs, TrueNs)>,
    stopped: Vec<(TrueNs, TrueNs)>,
}

impl RefillClock {
    pub fn read(&self, at: TrueNs) -> TrueNs {
        let periods = self.slowed.iter().chain(&self.stopped);
        let halves: TrueNs = periods.map(|(from, until)| at.min(*until).saturating_sub(*from)).sum();
        let refilled = at - halves / 2;

        // The leader's clock may be slow by ε.
        refilled - refilled / 1_000
    }

    /// The end of the last period of faults that overlaps an interval. `None` if there is none.
    pub fn disturbed_until(&self, from: TrueNs, until: TrueNs) -> Option<TrueNs> {
        let last = self.slowed.iter().rfind(|(start, end)| *start <= until && from <= *end)?;
        Some(last.1)
    }
}
