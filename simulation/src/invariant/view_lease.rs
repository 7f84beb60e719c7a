//! A node renews its view lease only with a read index that includes every entry which any node had applied
//! when the probe was sent. A confirmation that is older than the probe would violate that.
//!
//! Source: Raft (Ongaro 2014, section 6.4), and `docs/internals/replication.md`, the view lease.

use std::collections::BTreeMap;

use super::{Invariant, Verdict};
use crate::history::event::Event;
use crate::history::recorder::Counts;
use crate::machine::addresses::HostNumber;
use crate::machine::clock::TrueNs;

#[derive(Default)]
pub struct ViewLease {
    /// The highest index that any node has applied.
    applied: u64,
    /// What `applied` was when each node sent its last probe.
    applied_at_probe: BTreeMap<HostNumber, u64>,
    renewals: u64,
}

impl Invariant for ViewLease {
    fn name(&self) -> &'static str {
        "view-lease"
    }

    fn observe(&mut self, _: TrueNs, event: &Event) -> Verdict {
        match *event {
            Event::Applied { index, .. } => self.applied = self.applied.max(index),
            Event::ProbeSent { host } => drop(self.applied_at_probe.insert(host, self.applied)),
            Event::ViewLeaseRenewed { host, index } => {
                self.renewals += 1;
                let Some(applied) = self.applied_at_probe.remove(&host) else {
                    return Err(format!("node {host} renewed its view lease without a probe"));
                };
                if index < applied {
                    return Err(format!(
                        "node {host} renewed its view lease at index {index}, although entry {applied} was \
                         applied before its probe"
                    ));
                }
            }
            _ => {}
        }
        Ok(())
    }

    fn counts(&self) -> Counts {
        Counts::from([("view lease renewals checked".to_owned(), self.renewals)])
    }
}

#[cfg(test)]
mod tests {
    use super::super::testing::check;
    use super::*;

    #[test]
    fn a_read_index_from_before_the_probe_is_detected() {
        let applied = |index| Event::Applied { host: 1, index, term: 1, digest: 0, given: 0 };
        let renewed_at = |index| {
            let renewed = Event::ViewLeaseRenewed { host: 2, index };
            check(&mut ViewLease::default(), &[applied(7), Event::ProbeSent { host: 2 }, applied(8), renewed])
        };

        assert_eq!(renewed_at(7), Ok(()));
        assert!(renewed_at(6).is_err());
    }
}
