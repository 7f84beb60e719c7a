//! openraft's types ↔ the versioned structs of `peer::message`.

use std::collections::{BTreeMap, BTreeSet};

use openraft::EntryPayload;
use openraft::raft::{
    AppendEntriesRequest, AppendError, AppendResult, TransferLeaderError, TransferLeaderRequest,
    TransferLeaderResponse, VoteRequest, VoteResponse,
};
use state::codec::CodecError;

use super::types::{Entry, LeaderId, Local, LogId, Membership, PeerNode, TypeConfig, Vote};
use crate::peer::message::log::{EntryV1, LogIdV1, MembershipV1, NodeV1, PayloadV1, VoteV1};
use crate::peer::message::raft::{
    AppendReplyV1, AppendV1, TransferReplyV1, TransferV1, VoteReplyV1, VoteRequestV1,
};

impl From<LogId> for LogIdV1 {
    fn from(id: LogId) -> Self {
        Self { term: id.leader_id.term, index: id.index }
    }
}

impl From<LogIdV1> for LogId {
    fn from(id: LogIdV1) -> Self {
        Self { leader_id: id.term.into(), index: id.index }
    }
}

impl From<Vote> for VoteV1 {
    fn from(vote: Vote) -> Self {
        Self { term: vote.leader_id.term, node: vote.leader_id.voted_for, committed: vote.committed }
    }
}

impl From<VoteV1> for Vote {
    fn from(vote: VoteV1) -> Self {
        Self { leader_id: LeaderId { term: vote.term, voted_for: vote.node }, committed: vote.committed }
    }
}

impl From<&Membership> for MembershipV1 {
    fn from(membership: &Membership) -> Self {
        let voters = membership.get_joint_config().iter().map(|set| set.iter().copied().collect());
        let nodes = membership.nodes().map(|(id, node)| NodeV1 {
            id: *id,
            name: node.name.clone(),
            address: node.address.clone(),
        });
        Self { voters: voters.collect(), nodes: nodes.collect() }
    }
}

impl TryFrom<MembershipV1> for Membership {
    type Error = CodecError;
    fn try_from(membership: MembershipV1) -> Result<Self, CodecError> {
        let sets: Vec<BTreeSet<u64>> =
            membership.voters.into_iter().map(|set| set.into_iter().collect()).collect();
        let len = membership.nodes.len();
        let nodes: BTreeMap<u64, PeerNode> = membership
            .nodes
            .into_iter()
            .map(|node| (node.id, PeerNode { name: node.name, address: node.address }))
            .collect();
        Self::new(sets, nodes).map_err(|e| CodecError::Unreadable {
            wanted: "membership",
            len,
            why: e.to_string(),
        })
    }
}

impl From<&Entry> for EntryV1 {
    fn from(entry: &Entry) -> Self {
        let payload = match &entry.payload {
            EntryPayload::Blank => PayloadV1::Blank,
            EntryPayload::Normal(Local(command)) => PayloadV1::Command(command.into()),
            EntryPayload::Membership(membership) => PayloadV1::Membership(membership.into()),
        };
        Self { id: entry.log_id.into(), payload }
    }
}

/// Converts a log entry from the wire or the disk.
///
/// # Errors
/// It contains an invalid node name or membership.
pub(crate) fn entry(entry: EntryV1) -> Result<Entry, CodecError> {
    let payload = match entry.payload {
        PayloadV1::Blank => EntryPayload::Blank,
        PayloadV1::Command(command) => EntryPayload::Normal(Local(command.try_into()?)),
        PayloadV1::Membership(membership) => EntryPayload::Membership(membership.try_into()?),
    };
    Ok(Entry { log_id: entry.id.into(), payload })
}

impl From<&AppendEntriesRequest<TypeConfig>> for AppendV1 {
    fn from(request: &AppendEntriesRequest<TypeConfig>) -> Self {
        Self {
            vote: request.vote.into(),
            prev: request.prev_log_id.map(Into::into),
            commit: request.leader_commit.map(Into::into),
            entries: request.entries.iter().map(EntryV1::from).collect(),
        }
    }
}

impl TryFrom<AppendV1> for AppendEntriesRequest<TypeConfig> {
    type Error = CodecError;
    fn try_from(append: AppendV1) -> Result<Self, CodecError> {
        Ok(Self {
            vote: append.vote.into(),
            prev_log_id: append.prev.map(Into::into),
            leader_commit: append.commit.map(Into::into),
            entries: append.entries.into_iter().map(entry).collect::<Result<_, _>>()?,
        })
    }
}

/// The entry up to which a follower has the log once it has accepted the whole request.
pub(super) fn last_log_id(request: &AppendEntriesRequest<TypeConfig>) -> Option<LogId> {
    request.entries.last().map(|entry| entry.log_id).or(request.prev_log_id)
}

/// Converts the result of a request that ends at `last` for sending.
pub(super) fn append_reply(result: &AppendResult<TypeConfig>, last: Option<LogId>) -> AppendReplyV1 {
    match *result {
        Ok(matching) if matching == last => AppendReplyV1::Success,
        Ok(matching) => AppendReplyV1::Partial(matching.map(Into::into)),
        Err(AppendError::Conflict { .. }) => AppendReplyV1::Conflict,
        Err(AppendError::HigherVote(vote)) => AppendReplyV1::HigherVote(vote.into()),
    }
}

/// Converts a received reply. `None` if it cannot be a reply to this request.
pub(super) fn append_result(
    reply: &AppendReplyV1,
    request: &AppendEntriesRequest<TypeConfig>,
) -> Option<AppendResult<TypeConfig>> {
    let last = last_log_id(request);
    match *reply {
        AppendReplyV1::Success => Some(Ok(last)),
        AppendReplyV1::Partial(matching) => {
            let matching = matching.map(LogId::from);
            (request.prev_log_id..=last).contains(&matching).then_some(Ok(matching))
        }
        AppendReplyV1::Conflict => {
            Some(Err(AppendError::Conflict { log_id: request.prev_log_id?, hint: None }))
        }
        AppendReplyV1::HigherVote(vote) => Some(Err(AppendError::HigherVote(vote.into()))),
    }
}

impl From<&VoteRequest<TypeConfig>> for VoteRequestV1 {
    fn from(request: &VoteRequest<TypeConfig>) -> Self {
        Self {
            vote: request.vote.into(),
            last: request.last_log_id.map(Into::into),
            transfer: request.leadership_transfer_from.is_some(),
        }
    }
}

/// Converts a vote request for a voter whose vote is `own`.
///
/// The message does not name the leader that transfers its leadership. That is the leader of the term before
/// the candidate's, and a term has only one.
pub(super) fn vote_request(request: &VoteRequestV1, own: Vote) -> VoteRequest<TypeConfig> {
    let is_from_own_leader = request.transfer && request.vote.term.checked_sub(1) == Some(own.leader_id.term);
    VoteRequest {
        vote: request.vote.into(),
        last_log_id: request.last.map(Into::into),
        leadership_transfer_from: is_from_own_leader.then_some(own),
    }
}

impl From<VoteResponse<TypeConfig>> for VoteReplyV1 {
    fn from(response: VoteResponse<TypeConfig>) -> Self {
        Self {
            vote: response.vote.into(),
            granted: response.vote_granted,
            last: response.last_log_id.map(Into::into),
        }
    }
}

impl From<VoteReplyV1> for VoteResponse<TypeConfig> {
    fn from(reply: VoteReplyV1) -> Self {
        Self { vote: reply.vote.into(), vote_granted: reply.granted, last_log_id: reply.last.map(Into::into) }
    }
}

impl From<&TransferLeaderRequest<TypeConfig>> for TransferV1 {
    fn from(request: &TransferLeaderRequest<TypeConfig>) -> Self {
        Self {
            from: (*request.from_leader()).into(),
            to: *request.to_node_id(),
            last: request.last_log_id().copied().map(Into::into),
        }
    }
}

impl From<TransferV1> for TransferLeaderRequest<TypeConfig> {
    fn from(transfer: TransferV1) -> Self {
        Self::new(transfer.from.into(), transfer.to, transfer.last.map(Into::into))
    }
}

/// Converts a leadership transfer response for sending.
pub(crate) fn transfer_reply(response: TransferLeaderResponse<TypeConfig>) -> TransferReplyV1 {
    match response {
        Ok(()) => TransferReplyV1::Taken,
        Err(TransferLeaderError::VoteChanged { expected, actual }) => {
            TransferReplyV1::VoteChanged { expected: expected.into(), actual: actual.into() }
        }
        Err(TransferLeaderError::LogNotFlushed { expected, actual }) => TransferReplyV1::LogNotFlushed {
            expected: expected.map(Into::into),
            actual: actual.map(Into::into),
        },
    }
}

/// Converts a received leadership transfer response.
pub(crate) fn transfer_response(reply: TransferReplyV1) -> TransferLeaderResponse<TypeConfig> {
    match reply {
        TransferReplyV1::Taken => Ok(()),
        TransferReplyV1::VoteChanged { expected, actual } => {
            Err(TransferLeaderError::VoteChanged { expected: expected.into(), actual: actual.into() })
        }
        TransferReplyV1::LogNotFlushed { expected, actual } => Err(TransferLeaderError::LogNotFlushed {
            expected: expected.map(Into::into),
            actual: actual.map(Into::into),
        }),
    }
}

#[cfg(test)]
mod tests {
    use openraft::entry::RaftEntry;

    use super::*;

    #[test]
    fn a_transfer_overrides_only_the_lease_of_the_leader_that_made_it() {
        let own = Vote::new_committed(4, 1);
        for (term, transfer, expected) in
            [(5, true, Some(own)), (5, false, None), (4, true, None), (6, true, None)]
        {
            let request = VoteRequestV1 { vote: Vote::new(term, 2).into(), last: None, transfer };
            assert_eq!(vote_request(&request, own).leadership_transfer_from, expected, "term {term}");
        }
    }

    #[test]
    fn a_reply_must_fit_its_append_request() {
        let id = |index| LogIdV1 { term: 1, index };
        let request = AppendEntriesRequest {
            vote: Vote::new_committed(1, 1),
            prev_log_id: None,
            leader_commit: None,
            entries: vec![Entry::new_blank(id(0).into()), Entry::new_blank(id(1).into())],
        };

        for reply in [AppendReplyV1::Success, AppendReplyV1::Partial(Some(id(0)))] {
            let result = append_result(&reply, &request).unwrap();
            assert_eq!(append_reply(&result, last_log_id(&request)), reply);
        }
        for reply in [AppendReplyV1::Conflict, AppendReplyV1::Partial(Some(id(2)))] {
            assert_eq!(append_result(&reply, &request), None);
        }
    }
}
