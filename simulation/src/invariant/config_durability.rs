//! Configuration durability: an acknowledged revision is never lost, and the revision that a node reports
//! never decreases.
//!
//! A restarted process may first report what was on its disk. After recovery, every node has the last
//! acknowledged revision or a later one. Source: `docs/internals/decisions.md`, view leases.

use std::collections::BTreeMap;

use super::{Invariant, Verdict};
use crate::history::event::Event;
use crate::machine::addresses::HostNumber;
use crate::machine::clock::TrueNs;

#[derive(Default)]
pub struct ConfigDurability {
    revision: u64,
    seen: BTreeMap<HostNumber, u64>,
}

impl Invariant for ConfigDurability {
    fn name(&self) -> &'static str {
        "acknowledged"
    }

    fn observe(&mut self, _: TrueNs, event: &Event) -> Verdict {
        match *event {
            Event::RevisionActivated { revision, cluster_revision } => {
                if cluster_revision < self.revision {
                    return Err(format!(
                        "configuration {revision} became revision {cluster_revision}, after revision {} was \
                         acknowledged",
                        self.revision
                    ));
                }

                self.revision = cluster_revision;
                Ok(())
            }
            Event::ProcessStarted { host, .. } => {
                self.seen.remove(&host);
                Ok(())
            }
            Event::Status { host, revision, .. } => {
                let before = self.seen.insert(host, revision).unwrap_or(0);
                if revision < before {
                    return Err(format!("node {host} regressed from revision {before} to {revision}"));
                }
                Ok(())
            }
            Event::Converged { revision, .. } if revision < self.revision => Err(format!(
                "the cluster converged on revision {revision}, but {} was acknowledged",
                self.revision
            )),
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::testing::check;
    use super::*;

    fn status(revision: u64) -> Event {
        Event::Status { host: 1, revision, applied: 0 }
    }

    #[test]
    fn lost_and_regressing_revisions_are_detected() {
        let activated = |cluster_revision| Event::RevisionActivated { revision: 0, cluster_revision };
        let converged = |revision| Event::Converged { revision, applied: 0 };
        let check = |events: &[Event]| check(&mut ConfigDurability::default(), events);
        assert_eq!(check(&[activated(1), status(1), activated(2), status(2), converged(3)]), Ok(()));
        assert!(check(&[activated(2), converged(1)]).is_err());
        assert!(check(&[activated(2), activated(1)]).is_err());
        assert!(check(&[status(2), status(1)]).is_err());
        assert_eq!(check(&[status(2), Event::ProcessStarted { host: 1, process: 2 }, status(1)]), Ok(()));
    }
}
