//! At the same log index, all nodes have applied the same entries and have the same state, before and after
//! restarts.
//!
//! Source: Raft (Ongaro 2014, section 3.6.3, state machine safety). The digest covers the whole state.

use std::collections::BTreeMap;

use super::{Invariant, Verdict};
use crate::history::event::Event;
use crate::history::recorder::Counts;
use crate::machine::addresses::HostNumber;
use crate::machine::clock::TrueNs;

#[derive(Default)]
pub struct StateAgreement {
    /// By index: term, digest, and the first node that reported it.
    applied: BTreeMap<u64, (u64, u64, HostNumber)>,
    again: u64,
}

impl Invariant for StateAgreement {
    fn name(&self) -> &'static str {
        "agreement"
    }

    fn observe(&mut self, _: TrueNs, event: &Event) -> Verdict {
        let Event::Applied { host, index, term, digest, .. } = *event else { return Ok(()) };
        let (first_term, first_digest, first) = *self.applied.entry(index).or_insert((term, digest, host));
        self.again += u64::from(first != host);
        if (first_term, first_digest) == (term, digest) {
            return Ok(());
        }
        Err(format!(
            "at index {index} node {host} has term {term} and state {digest:016x}, node {first} had term \
             {first_term} and state {first_digest:016x}"
        ))
    }

    fn counts(&self) -> Counts {
        Counts::from([("entries compared".to_owned(), self.again)])
    }
}

#[cfg(test)]
mod tests {
    use super::super::testing::check;
    use super::*;

    #[test]
    fn another_entry_and_another_state_are_detected() {
        let applied = |host, index, term, digest| Event::Applied { host, index, term, digest, given: 0 };
        let same = [applied(1, 1, 1, 7), applied(2, 1, 1, 7), applied(1, 2, 1, 8)];
        assert_eq!(check(&mut StateAgreement::default(), &same), Ok(()));
        assert!(check(&mut StateAgreement::default(), &[applied(1, 1, 1, 7), applied(2, 1, 2, 7)]).is_err());
        assert!(check(&mut StateAgreement::default(), &[applied(1, 1, 1, 7), applied(1, 1, 1, 8)]).is_err());
    }
}
