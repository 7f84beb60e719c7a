//! Validates a non-voter's responses before they reach the Raft core, which trusts them. Pure.
//!
//! A higher vote would depose the leader, and the loss of an acknowledged entry would corrupt its record of the node's progress. A
//! correct non-voter needs neither: a voter reports a newer leader too, and a non-voter that loses its log gets a new Raft ID.

use crate::peer::message::raft::{AppendReplyV1, AppendV1};

/// The last entry that one non-voter has acknowledged, on any lane: the leader's term and the entry's index.
#[derive(Debug, Default)]
pub(super) struct Acknowledged(Option<(u64, u64)>);

impl Acknowledged {
    /// Records that the node has the log of the leader of `term` up to `index`.
    pub fn advance(&mut self, term: u64, index: Option<u64>) {
        self.0 = self.0.max(index.map(|index| (term, index)));
    }

    /// Whether a correct non-voter can have sent `reply`.
    pub fn accept(&mut self, request: &AppendV1, reply: &AppendReplyV1) -> bool {
        let term = request.vote.term;
        match reply {
            AppendReplyV1::Success => {
                let last = request.entries.last().map(|entry| entry.id).or(request.prev);
                self.advance(term, last.map(|id| id.index));
                true
            }
            AppendReplyV1::Conflict => request.prev.map(|prev| (term, prev.index)) > self.0,
            AppendReplyV1::Partial(_) | AppendReplyV1::HigherVote(_) => false,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::peer::message::log::{LogIdV1, VoteV1};

    fn after(term: u64, index: Option<u64>) -> AppendV1 {
        let prev = index.map(|index| LogIdV1 { term: 1, index });
        AppendV1 { vote: VoteV1 { term, node: 1, committed: true }, prev, commit: None, entries: Vec::new() }
    }

    #[test]
    fn a_non_voter_can_neither_depose_the_leader_nor_retract_an_acknowledgement() {
        let mut acknowledged = Acknowledged::default();
        assert!(!acknowledged.accept(&after(2, None), &AppendReplyV1::Conflict));
        assert!(acknowledged.accept(&after(2, Some(7)), &AppendReplyV1::Success));
        for (term, index, is_valid) in [(2, 6, false), (2, 7, false), (2, 8, true), (3, 7, true)] {
            assert_eq!(acknowledged.accept(&after(term, Some(index)), &AppendReplyV1::Conflict), is_valid);
        }
        let higher = AppendReplyV1::HigherVote(VoteV1 { term: 9, node: 5, committed: true });
        assert!(!acknowledged.accept(&after(2, Some(7)), &higher));
    }
}
