//! Automatic rollback: an unconfirmed trial is rolled back on every node, whichever nodes fail meanwhile.
//!
//! 1. Its deadline counts from its activation, across restarts and leader changes. Only a leader that was
//!    paused, or that restarted in a run with wall-clock jumps, may count from later. The previous
//!    configuration is then active within 2 s: the leader checks every 500 ms, and applies it.
//! 2. A canary is rolled back as soon as it has caused 20 errors on one node, counting at most 10 per client,
//!    unless the upstream also fails or a flood of successful responses hides them. It never reaches all
//!    clients.
//!
//! Checked on nodes that can reach a majority, and after faults between nodes have ended. If the membership
//! changes, it is checked only after the last fault. Source: `docs/operate/configuration-rollout.md`.

use std::collections::{BTreeMap, BTreeSet};

use super::clock_drift::exceeds_drift_bound;
use super::leader_failover::{BETWEEN_NODES, DISK_RECOVERY_NS, ELSEWHERE, SETTLE_NS, disturbance_ns};
use super::{Invariant, Verdict};
use crate::faults::Fault;
use crate::history::event::Event;
use crate::history::recorder::Counts;
use crate::machine::addresses::{HostNumber, NODES_MAX, PROBERS};
use crate::machine::clock::{MS_NS, TrueNs};
use crate::plan::Plan;

const ROLLBACK_WITHIN_NS: TrueNs = 2_000 * MS_NS;
const ERRORS: u64 = 20;
const ERRORS_OF_ONE_MAX: u64 = 10;
const HIDE_ERRORS: [&str; 3] = ["hot-key", "key-flood", "upstream"];

struct Trial {
    within_ns: TrueNs,
    is_canary: bool,
    /// When it became active, or `None` until the cluster reports that.
    since: Option<TrueNs>,
    /// How often each node served it to each host.
    served: BTreeMap<HostNumber, BTreeMap<HostNumber, u64>>,
    met: BTreeSet<HostNumber>,
    /// When it had too many errors.
    failed: Option<TrueNs>,
}

pub struct AutomaticRollback {
    is_checked: bool,
    /// Nothing but a canary changes the share of errors.
    shows_errors: bool,
    trials: BTreeMap<u64, Trial>,
    leader: HostNumber,
    term: u64,
    leads_since: TrueNs,
    has_wall_jumps: bool,
    /// When each node last had a reason to restart a trial's timer.
    runs_since: BTreeMap<HostNumber, TrueNs>,
    /// Nodes that reach no majority.
    alone: BTreeSet<HostNumber>,
    /// Until when a fault partitions nodes.
    disturbed_until: TrueNs,
    /// When a process began or ended, or a majority was lost or found.
    changed: TrueNs,
    over: u64,
}

impl AutomaticRollback {
    pub fn new(plan: &Plan) -> Self {
        let mut kinds = plan.faults.iter().map(|fault| fault.kind.name());
        let keeps_members = kinds.all(|kind| ELSEWHERE.contains(&kind) || BETWEEN_NODES.contains(&kind));
        Self {
            is_checked: !exceeds_drift_bound(plan),
            shows_errors: !plan.faults.iter().any(|fault| HIDE_ERRORS.contains(&fault.kind.name())),
            trials: BTreeMap::new(),
            leader: 1,
            term: 0,
            leads_since: 0,
            has_wall_jumps: plan.faults.iter().any(|fault| fault.kind.name() == "wall-jump"),
            runs_since: BTreeMap::new(),
            alone: BTreeSet::new(),
            disturbed_until: if keeps_members { 0 } else { TrueNs::MAX },
            changed: 0,
            over: 0,
        }
    }

    /// The time after which no request may be served by a trial.
    fn ends(&self, trial: &Trial) -> Option<TrueNs> {
        let since = trial.since?;
        let is_new = self.runs_since.get(&self.leader).is_some_and(|runs| *runs > since);
        let known = if is_new { self.leads_since.max(since) } else { since };
        let over = known.max(self.disturbed_until).saturating_add(trial.within_ns);
        let over = trial.failed.map_or(over, |failed| over.min(failed.max(self.disturbed_until)));
        Some(over.saturating_add(ROLLBACK_WITHIN_NS).max(self.changed + SETTLE_NS))
    }

    fn served(&mut self, at: TrueNs, number: u64, node: HostNumber, from: HostNumber) -> Verdict {
        let Some(trial) = self.trials.get_mut(&number) else { return Ok(()) };
        if trial.is_canary {
            let served = trial.served.entry(node).or_default();
            *served.entry(from).or_default() += 1;
            let errors: u64 = served.values().map(|count| ERRORS_OF_ONE_MAX.min(*count)).sum();
            if self.shows_errors && errors >= ERRORS {
                trial.failed.get_or_insert(at);
            }

            trial.met.insert(from);
            if trial.met.len() == PROBERS.count() {
                return Err(format!(
                    "trial {number} was for a quarter of all clients, but reached all of them"
                ));
            }
        }

        match self.ends(&self.trials[&number]) {
            Some(ends) if ends < at && !self.alone.contains(&node) => Err(format!(
                "node {node} serves unconfirmed trial {number} {} ms after its rollback was due",
                (at - ends) / MS_NS
            )),
            _ => Ok(()),
        }
    }

    /// A node's process started or ended, or, with `is_pause`, was paused or resumed.
    fn process_changed(&mut self, at: TrueNs, host: HostNumber, is_pause: bool) {
        self.changed = at;
        if self.has_wall_jumps || is_pause {
            self.runs_since.insert(host, at);
        }

        if !is_pause {
            // Its error counts start over.
            for trial in self.trials.values_mut() {
                trial.served.remove(&host);
            }
        }
    }
}

impl Invariant for AutomaticRollback {
    fn name(&self) -> &'static str {
        "unconfirmed"
    }

    fn observe(&mut self, at: TrueNs, event: &Event) -> Verdict {
        match *event {
            Event::DiskFailed { .. } | Event::Panicked { is_fatal: true, .. } => {
                self.disturbed_until = self.disturbed_until.max(at + DISK_RECOVERY_NS + SETTLE_NS);
            }
            Event::TrialSent { trial, within_ms, is_canary } => {
                let sent = Trial {
                    within_ns: within_ms * MS_NS,
                    is_canary,
                    since: None,
                    served: BTreeMap::new(),
                    met: BTreeSet::new(),
                    failed: None,
                };
                self.trials.insert(trial, sent);
            }
            Event::TrialActivated { trial } => {
                if let Some(trial) = self.trials.get_mut(&trial) {
                    trial.since = Some(at);
                }
            }
            Event::TrialServed { trial, node, from } if self.is_checked => {
                return self.served(at, trial, node, from);
            }
            Event::FaultBegan(ref sentence) => {
                let fault: Fault =
                    sentence.parse().map_err(|_| format!("found {sentence:?}, expected a fault"))?;
                if !ELSEWHERE.contains(&fault.kind.name()) {
                    self.disturbed_until = self.disturbed_until.max(at + disturbance_ns(&fault));
                }
            }
            Event::Leads { host, term } if term >= self.term => {
                self.leader = host;
                self.term = term;
                self.leads_since = at;
            }
            Event::ProcessStarted { host, .. }
            | Event::ProcessEnded { host, .. }
            | Event::ProcessKilled { host }
            | Event::ProcessPaused { host, .. }
                if host <= NODES_MAX =>
            {
                self.process_changed(at, host, matches!(event, Event::ProcessPaused { .. }));
            }
            Event::Majority { host, reached } => {
                self.changed = at;
                if reached {
                    self.alone.remove(&host)
                } else {
                    self.alone.insert(host)
                };
            }
            Event::Calm => {
                self.disturbed_until = at;
                // A request that the operator had already sent may still arrive.
                for trial in self.trials.values_mut() {
                    trial.since.get_or_insert(at + SETTLE_NS);
                }
            }
            Event::Converged { .. } => self.over = self.trials.len() as u64,
            _ => {}
        }
        Ok(())
    }

    fn counts(&self) -> Counts {
        let failed = self.trials.values().filter(|trial| trial.failed.is_some()).count();
        Counts::from([
            ("trials rolled back".to_owned(), self.over),
            ("canaries that failed".to_owned(), failed as u64),
        ])
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const S: u64 = 1_000;

    /// Node 1 of three leads when a 10 s trial starts. The events follow, at offsets in milliseconds.
    fn check(is_canary: bool, events: &[(u64, Event)]) -> Verdict {
        let mut invariant = AutomaticRollback::new(&Plan::draw(1, Some(3), 9_000, &[]));
        let begins = [
            Event::Leads { host: 1, term: 1 },
            Event::TrialSent { trial: 1, within_ms: 10 * S, is_canary },
            Event::TrialActivated { trial: 1 },
        ];
        begins.iter().try_for_each(|event| invariant.observe(10 * S * MS_NS, event))?;
        events.iter().try_for_each(|(ms, event)| invariant.observe((10 * S + ms) * MS_NS, event))
    }

    fn served(from: HostNumber) -> Event {
        Event::TrialServed { trial: 1, node: 2, from }
    }

    #[test]
    fn a_late_rollback_is_detected_even_if_the_leader_dies() {
        assert_eq!(check(false, &[(12 * S, served(8))]), Ok(()));
        assert!(check(false, &[(12 * S + 1, served(8))]).is_err());
        let dies = [(5 * S, Event::ProcessKilled { host: 1 }), (6 * S, Event::Leads { host: 2, term: 2 })];
        assert!(check(false, &[&dies[..], &[(12 * S + 1, served(8))]].concat()).is_err());
        // A restart does not extend the trial.
        let starts = (5 * S, Event::ProcessStarted { host: 2, process: 2 });
        assert!(check(false, &[&[starts][..], &dies[..], &[(12 * S + 1, served(8))]].concat()).is_err());
        // A leader that was paused may count from its election.
        let resumes = (5 * S, Event::ProcessPaused { host: 2, paused: false });
        let late = |ms| [std::slice::from_ref(&resumes), &dies[..], &[(ms, served(8))]].concat();
        assert_eq!(check(false, &late(18 * S)), Ok(()));
        assert!(check(false, &late(18 * S + 1)).is_err());
    }

    #[test]
    fn no_rollback_is_required_during_quorum_loss_or_network_faults() {
        let alone = |reached| Event::Majority { host: 2, reached };
        assert_eq!(check(false, &[(S, alone(false)), (30 * S, served(8))]), Ok(()));
        assert!(check(false, &[(S, alone(false)), (9 * S, alone(true)), (15 * S, served(8))]).is_err());
        let fault = Event::FaultBegan("at 1s isolate leader for 8s".to_owned());
        assert_eq!(check(false, &[(S, fault.clone()), (21 * S, served(8))]), Ok(()));
        assert!(check(false, &[(S, fault), (22 * S, served(8))]).is_err());
    }

    #[test]
    fn a_failing_canary_rolls_back_at_once_and_never_reaches_all_clients() {
        let errors = |hosts: u8| (0..20).map(move |n| (S, served(8 + n % hosts))).collect::<Vec<_>>();
        let late = |hosts| [errors(hosts), vec![(6 * S, served(8))]].concat();
        assert!(check(true, &late(2)).is_err());
        assert_eq!(check(true, &late(1)), Ok(()), "a single client cannot trigger a rollback");
        assert!(check(true, &errors(13)).is_err());
    }
}
