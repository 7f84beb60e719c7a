//! One snapshot is enough for a node to catch up, and damage to a snapshot file stays on its node.
//!
//! * A node that has installed a snapshot continues from the log, however slow the transfer was. This is not
//!   checked if the leader changes, or if a fault may have lost the acknowledgement.
//! * No node receives a damaged snapshot.
//! * A node that has found its snapshot damaged stores a new one.
//!
//! Source: `docs/operate/backup.md`, snapshots and disk failures.

use std::collections::BTreeMap;

use super::{Invariant, Verdict};
use crate::faults::FaultKind;
use crate::history::event::Event;
use crate::history::recorder::Counts;
use crate::machine::addresses::HostNumber;
use crate::machine::clock::{MS_NS, TrueNs};
use crate::plan::Plan;

/// Below this bandwidth, the log itself may grow faster than the link carries it.
const BYTES_PER_S_MIN: u64 = 32_000;
/// A snapshot may be in progress when the damage is found, and both may be slow.
const REPLACED_WITHIN_NS: TrueNs = 30_000 * MS_NS;

pub struct Snapshots {
    /// No fault of the plan loses a response after that fault has ended.
    checks_catch_up: bool,
    /// The isolations in progress.
    isolations: usize,
    /// The index of the snapshot that a node has installed, until it applies an entry.
    installed: BTreeMap<HostNumber, u64>,
    /// When a node found its current snapshot damaged.
    damaged: BTreeMap<HostNumber, TrueNs>,
    catch_ups: u64,
    replacements: u64,
}

impl Snapshots {
    pub fn new(plan: &Plan) -> Self {
        Self {
            checks_catch_up: plan
                .faults
                .iter()
                .all(|fault| fault.kind.is_external() || is_covered(&fault.kind)),
            isolations: 0,
            installed: BTreeMap::new(),
            damaged: BTreeMap::new(),
            catch_ups: 0,
            replacements: 0,
        }
    }

    fn check_replaced(&self, at: TrueNs) -> Verdict {
        match self.damaged.iter().find(|(_, found_at)| at > **found_at + REPLACED_WITHIN_NS) {
            Some((host, _)) => Err(format!("node {host} has not replaced its damaged snapshot")),
            None => Ok(()),
        }
    }
}

fn is_covered(kind: &FaultKind) -> bool {
    match kind {
        FaultKind::Narrow { bytes_per_s, .. } => *bytes_per_s >= BYTES_PER_S_MIN,
        _ => ["isolate", "kill", "slow-snapshot", "damage-snapshot", "key-flood"].contains(&kind.name()),
    }
}

impl Invariant for Snapshots {
    fn name(&self) -> &'static str {
        "snapshots"
    }

    fn observe(&mut self, at: TrueNs, event: &Event) -> Verdict {
        match event {
            Event::FaultBegan(sentence) if sentence.contains(" isolate ") => {
                self.isolations += 1;
                self.installed.clear();
            }
            Event::FaultEnded(name) if name == "isolate" => self.isolations -= 1,
            Event::Leads { .. } => self.installed.clear(),
            Event::ProcessKilled { host } | Event::ProcessEnded { host, .. } => {
                self.installed.clear();
                self.damaged.remove(host);
            }
            Event::SnapshotInstalled { host, index } if self.checks_catch_up && self.isolations == 0 => {
                if let Some(earlier) = self.installed.insert(*host, *index) {
                    return Err(format!(
                        "node {host} installed the snapshot at {index} right after the one at {earlier}"
                    ));
                }
            }
            Event::Applied { host, .. } => self.catch_ups += u64::from(self.installed.remove(host).is_some()),
            Event::SnapshotDamageFound { host } => {
                self.damaged.entry(*host).or_insert(at);
            }
            Event::SnapshotStored { host } => {
                self.replacements += u64::from(self.damaged.remove(host).is_some());
            }
            Event::DamagedSnapshotReceived { host } => {
                return Err(format!("node {host} received a damaged snapshot"));
            }
            _ => {}
        }
        self.check_replaced(at)
    }

    fn counts(&self) -> Counts {
        Counts::from([
            ("catch-ups after one snapshot".to_owned(), self.catch_ups),
            ("damaged snapshots replaced".to_owned(), self.replacements),
        ])
    }
}

#[cfg(test)]
mod tests {
    use super::super::testing::check;
    use super::*;

    fn invariant() -> Snapshots {
        Snapshots::new(&Plan::draw(1, Some(3), 9_000, &[]))
    }

    #[test]
    fn a_second_snapshot_needs_entries_or_a_new_leader_in_between() {
        let installed = |index| Event::SnapshotInstalled { host: 3, index };
        let applied = Event::Applied { host: 3, index: 11, term: 1, digest: 0, given: 0 };

        assert!(check(&mut invariant(), &[installed(10), installed(20)]).is_err());
        for between in [applied, Event::Leads { host: 2, term: 2 }] {
            assert_eq!(check(&mut invariant(), &[installed(10), between, installed(20)]), Ok(()));
        }
    }

    #[test]
    fn damage_must_be_repaired_and_not_sent() {
        assert!(check(&mut invariant(), &[Event::DamagedSnapshotReceived { host: 3 }]).is_err());

        for stores in [1, 2] {
            let mut snapshots = invariant();
            let events = [Event::SnapshotDamageFound { host: 1 }, Event::SnapshotStored { host: stores }];
            assert_eq!(check(&mut snapshots, &events), Ok(()));
            assert_eq!(snapshots.observe(2 * REPLACED_WITHIN_NS, &Event::Calm).is_ok(), stores == 1);
        }
    }
}
