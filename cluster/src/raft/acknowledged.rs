//! Keeps a member from retracting an acknowledgement. Pure.
//!
//! The Raft core assumes that an acknowledged entry stays in the member's log. A member whose disk was
//! reverted to an earlier copy breaks that assumption, so its responses must not reach the core.

use crate::peer::message::raft::{AppendReplyV1, AppendV1};

/// The last entry that one member has acknowledged, on any lane: the leader's term and the entry's index.
#[derive(Debug, Default)]
pub(super) struct Acknowledged(Option<(u64, u64)>);

impl Acknowledged {
    /// Records that the member has the log of the leader of `term` up to `index`.
    pub fn advance(&mut self, term: u64, index: Option<u64>) {
        self.0 = self.0.max(index.map(|index| (term, index)));
    }

    pub fn index(&self) -> Option<u64> {
        self.0.map(|(_, index)| index)
    }

    /// Whether `reply` agrees with the member's earlier responses.
    pub fn accept(&mut self, request: &AppendV1, reply: &AppendReplyV1) -> bool {
        let term = request.vote.term;
        match reply {
            AppendReplyV1::Success => {
                let last = request.entries.last().map(|entry| entry.id).or(request.prev);
                self.advance(term, last.map(|id| id.index));
                true
            }
            AppendReplyV1::Conflict => request.prev.map(|prev| (term, prev.index)) > self.0,
            AppendReplyV1::Partial(_) | AppendReplyV1::HigherVote(_) => true,
        }
    }
}

/// A non-voter must not depose the leader. It need not report a higher vote, because a voter does that too.
pub(super) fn is_valid_for_non_voter(reply: &AppendReplyV1) -> bool {
    matches!(reply, AppendReplyV1::Success | AppendReplyV1::Conflict)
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
    fn a_member_cannot_retract_an_acknowledgement() {
        let mut acknowledged = Acknowledged::default();
        assert!(!acknowledged.accept(&after(2, None), &AppendReplyV1::Conflict));
        assert!(acknowledged.accept(&after(2, Some(7)), &AppendReplyV1::Success));
        for (term, index, is_valid) in [(2, 6, false), (2, 7, false), (2, 8, true), (3, 7, true)] {
            assert_eq!(acknowledged.accept(&after(term, Some(index)), &AppendReplyV1::Conflict), is_valid);
        }
    }

    #[test]
    fn only_a_voter_can_depose_the_leader() {
        let higher = AppendReplyV1::HigherVote(VoteV1 { term: 9, node: 5, committed: true });
        assert!(Acknowledged::default().accept(&after(2, Some(7)), &higher));
        assert!(!is_valid_for_non_voter(&higher));
    }
}
