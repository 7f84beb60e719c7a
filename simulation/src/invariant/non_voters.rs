//! Non-voters never vote or lead, never exceed the size of a cluster, and come and go without a trace.
//!
//! 1. No non-voter is elected, or listed as a voter.
//! 2. There are at most 25 of them, and at most 30 members, or 31 while a wiped voter is replaced.
//! 3. Until the first fault other than `scale`, no running non-voter is removed, and one that has shut down
//!    is no member a second later.
//!
//! A run converges only once the members are exactly the nodes that run, so removal and rejoining are checked
//! too. Source: `docs/operate/autoscaling.md`.

use std::collections::{BTreeMap, BTreeSet};

use super::{Invariant, Verdict};
use crate::faults::{Fault, FaultKind};
use crate::history::event::Event;
use crate::history::recorder::Counts;
use crate::machine::addresses::NON_VOTERS;
use crate::machine::clock::{MS_NS, TrueNs};

const LEAVES_WITHIN_NS: TrueNs = 1_000 * MS_NS;

#[derive(Default)]
pub struct NonVoters {
    has_had_failures: bool,
    /// Those that were listed. One that stops before it learns of its admission cannot leave.
    joined: BTreeSet<String>,
    /// When each of them shut down on request.
    stopped: BTreeMap<String, TrueNs>,
    full_clusters: u64,
}

impl NonVoters {
    fn check_listed(&mut self, at: TrueNs, names: &[String], votes: usize, others: usize) -> Verdict {
        let members = names.len() + others;
        if votes > 0 || names.len() > 25 || members > 30 + usize::from(self.has_had_failures) {
            return Err(format!(
                "{} of {members} members are non-voters, and {votes} of those vote",
                names.len()
            ));
        }
        self.joined.extend(names.iter().cloned());
        self.full_clusters += u64::from(names.len() == 25);
        let is_overdue =
            |name: &&String| self.stopped.get(*name).is_some_and(|since| since + LEAVES_WITHIN_NS < at);
        match names.iter().find(is_overdue) {
            Some(name) if !self.has_had_failures => {
                Err(format!("{name} has shut down, but is still a member"))
            }
            _ => Ok(()),
        }
    }
}

impl Invariant for NonVoters {
    fn name(&self) -> &'static str {
        "non-voters"
    }

    fn observe(&mut self, at: TrueNs, event: &Event) -> Verdict {
        match event {
            Event::FaultBegan(sentence) => {
                let Fault { kind, .. } = sentence.parse().expect("faults round-trip");
                self.has_had_failures |= !matches!(kind, FaultKind::Scale { .. }) && !kind.is_external();
            }
            // A rolling restart records no fault.
            Event::ProcessEnded { host, .. } if !NON_VOTERS.contains(host) => self.has_had_failures = true,
            Event::Leads { host, term } if NON_VOTERS.contains(host) => {
                return Err(format!("the non-voter on host {host} leads term {term}"));
            }
            Event::NonVoterExited { name, was_removed: true } if !self.has_had_failures => {
                return Err(format!("{name} was removed, although nothing had failed"));
            }
            Event::NonVoterExited { name, was_removed: false } if self.joined.contains(name) => {
                self.stopped.insert(name.clone(), at);
            }
            Event::NonVotersListed { names, votes, others } => {
                return self.check_listed(at, names, *votes, *others);
            }
            _ => {}
        }
        Ok(())
    }

    fn counts(&self) -> Counts {
        let counts = [("status polls with 25 non-voters".to_owned(), self.full_clusters)];
        counts.into_iter().filter(|(_, count)| *count > 0).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::super::testing::check;
    use super::*;

    #[test]
    fn a_vote_a_needless_removal_and_a_member_that_lingers_are_violations() {
        let listed = |votes| Event::NonVotersListed { names: vec!["pod-1".to_owned()], votes, others: 3 };
        let exited = |was_removed| Event::NonVoterExited { name: "pod-1".to_owned(), was_removed };
        let failure = Event::FaultBegan("at 1s non-voters 1 paused for 30s".to_owned());
        assert_eq!(
            check(&mut NonVoters::default(), &[exited(false), listed(0), failure, exited(true)]),
            Ok(())
        );
        for event in [listed(1), exited(true), Event::Leads { host: *NON_VOTERS.start(), term: 2 }] {
            assert!(check(&mut NonVoters::default(), &[event]).is_err());
        }
        let mut invariant = NonVoters::default();
        assert_eq!(check(&mut invariant, &[listed(0), exited(false)]), Ok(()));
        assert!(invariant.observe(2 * LEAVES_WITHIN_NS, &listed(0)).is_err());
    }
}
