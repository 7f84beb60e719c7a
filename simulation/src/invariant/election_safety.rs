//! There is at most one leader in a term.
//!
//! Source: Raft (Ongaro 2014, section 3.4, election safety). A restarted node counts as another one: if it
//! forgot its vote, it might lead a term twice.

use std::collections::BTreeMap;

use super::{Invariant, Verdict};
use crate::history::event::Event;
use crate::machine::addresses::HostNumber;
use crate::machine::clock::TrueNs;

#[derive(Default)]
pub struct ElectionSafety {
    processes: BTreeMap<HostNumber, u64>,
    /// By term: the node and its process.
    led: BTreeMap<u64, (HostNumber, u64)>,
}

impl Invariant for ElectionSafety {
    fn name(&self) -> &'static str {
        "leaders"
    }

    fn observe(&mut self, _: TrueNs, event: &Event) -> Verdict {
        match *event {
            Event::ProcessStarted { host, process } => {
                self.processes.insert(host, process);
                Ok(())
            }
            Event::Leads { host, term } => {
                let leader = (host, self.processes.get(&host).copied().unwrap_or(0));
                let first = *self.led.entry(term).or_insert(leader);
                if first == leader {
                    return Ok(());
                }
                Err(format!("node and process {leader:?} leads term {term}, which {first:?} led"))
            }
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::testing::check;
    use super::*;

    #[test]
    fn two_nodes_or_processes_leading_one_term_are_detected() {
        let began = |process| Event::ProcessStarted { host: 1, process };
        let leads = |host, term| Event::Leads { host, term };
        assert_eq!(
            check(&mut ElectionSafety::default(), &[began(1), leads(1, 1), leads(2, 2), leads(2, 2)]),
            Ok(())
        );
        assert!(check(&mut ElectionSafety::default(), &[leads(1, 1), leads(2, 1)]).is_err());
        assert!(
            check(&mut ElectionSafety::default(), &[began(1), leads(1, 1), began(2), leads(1, 1)]).is_err()
        );
    }
}
