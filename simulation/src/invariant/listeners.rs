//! A node that accepts traffic has exactly the listeners of its active revision, and each serves its own
//! routes.
//!
//! Source: `docs/guides/listeners.md`.

use std::collections::{BTreeMap, BTreeSet};

use super::{Invariant, Verdict};
use crate::history::event::Event;
use crate::machine::addresses::HostNumber;
use crate::machine::clock::TrueNs;
use crate::plan::Plan;
use crate::revision::Revision;

#[derive(Default)]
pub struct Listeners {
    /// For each revision of the plan, the names by port.
    planned: Vec<BTreeMap<u16, String>>,
    /// Indexes into `planned`, by the number that the cluster assigned.
    revisions: BTreeMap<u64, usize>,
    /// One probe per process and revision may fall between the switch of the routes and that of the sockets.
    excused: BTreeSet<(HostNumber, u64)>,
}

impl Listeners {
    pub fn new(plan: &Plan) -> Self {
        Self { planned: plan.setup.gateway.iter().map(Revision::listeners).collect(), ..Self::default() }
    }
}

impl Invariant for Listeners {
    fn name(&self) -> &'static str {
        "listeners"
    }

    fn observe(&mut self, _: TrueNs, event: &Event) -> Verdict {
        match event {
            Event::RevisionActivated { revision, cluster_revision } => {
                self.revisions.insert(*cluster_revision, *revision);
            }
            Event::ProcessStarted { host, .. } => self.excused.retain(|(other, _)| other != host),
            Event::ListenersProbed { host, cluster_revision, open } => {
                let Some(index) = self.revisions.get(cluster_revision) else { return Ok(()) };
                let expected = &self.planned[*index];
                if open != expected && !self.excused.insert((*host, *cluster_revision)) {
                    return Err(format!(
                        "node {host} serves revision {cluster_revision} with the listeners {open:?}, \
                         expected {expected:?}"
                    ));
                }
            }
            _ => {}
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::super::testing::check;
    use super::*;

    #[test]
    fn a_port_that_stays_with_its_old_listener_is_a_violation() {
        let port = |name: &str| BTreeMap::from([(80, name.to_owned())]);
        let probed = |name| Event::ListenersProbed { host: 1, cluster_revision: 7, open: port(name) };
        for (second, holds) in [("new", true), ("old", false)] {
            let mut invariant = Listeners { planned: vec![port("new")], ..Listeners::default() };
            let activated = Event::RevisionActivated { revision: 0, cluster_revision: 7 };
            assert_eq!(check(&mut invariant, &[activated, probed("old"), probed(second)]).is_ok(), holds);
        }
    }
}
