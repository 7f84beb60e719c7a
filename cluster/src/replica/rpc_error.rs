//! Why this node rejects or fails a peer's RPC. The message is sent to the caller.

use config::ids::NodeName;
use state::codec::CodecError;

use crate::context::raft_node::CommitError;
use crate::membership::MembersRpcError;
use crate::membership::introduction::IntroductionError;
use crate::peer::Lane;
use crate::raft::serve::RaftRpcError;
use crate::refusals::Reason;

#[derive(Debug, thiserror::Error)]
pub(super) enum RpcError {
    #[error("this node is stopping")]
    Stopping,
    #[error("this node has suspended Raft until its disk works")]
    Suspended,
    #[error("this node belongs to no cluster yet")]
    NoCluster,
    #[error("too many admin API queries are pending on this node")]
    TooManyQueries,
    #[error("the admin API of this node did not respond")]
    QueryFailed,
    #[error("node {0} is not a member of this cluster; it may only request to join")]
    NotMember(NodeName),
    #[error("node {node} is not a member of this cluster with Raft ID {id}")]
    NotMemberAs { node: NodeName, id: u64 },
    #[error("Raft ID {0} was removed from this cluster: start its node with an empty data directory")]
    Removed(u64),
    #[error("node {node} claims Raft ID {id}, which belongs to node {holder}")]
    RaftIdTaken { node: NodeName, id: u64, holder: String },
    #[error("the caller claims this node's Raft ID")]
    OwnRaftId,
    #[error("node {node} sent a request for Raft ID {id}, which is not its own")]
    ForeignRaftId { node: NodeName, id: u64 },
    #[error("node {node} requested to join as {requested}")]
    ForeignJoin { node: NodeName, requested: String },
    #[error("a non-voter cannot use the name or the Raft ID of a voter, as {0} does")]
    NonVoterAsVoter(NodeName),
    #[error("a non-voter cannot use lane {0:?}")]
    NonVoterLane(Lane),
    #[error("a non-voter cannot send this request (message kind {0})")]
    NonVoterRequest(u16),
    #[error("node {0} is not the leader")]
    NotLeader(NodeName),
    #[error(
        "node {node} supports protocol {supported}, but this cluster uses {in_use}: upgrade it, or remove \
         its `cluster.protocol_max`"
    )]
    ProtocolTooOld { node: NodeName, supported: u16, in_use: u16 },
    #[error(transparent)]
    ConfigurationTooLarge(state::stored_json::TooLarge),
    #[error("the account command has too many items, or a name that is too long")]
    AccountCommandTooLarge,
    #[error("the relay lane does not carry RPCs")]
    RelayLane,
    #[error("no other member has Raft ID {0}")]
    UnknownRelayTarget(u64),
    #[error("unknown message kind {kind} on lane {lane:?}")]
    UnknownKind { kind: u16, lane: Lane },
    #[error(transparent)]
    Codec(#[from] CodecError),
    #[error(transparent)]
    Commit(#[from] CommitError),
    #[error(transparent)]
    Raft(#[from] RaftRpcError),
    #[error(transparent)]
    Introduction(#[from] IntroductionError),
    #[error(transparent)]
    Members(#[from] MembersRpcError),
}

impl RpcError {
    /// The reason under which the error is counted and logged, if it is.
    pub(super) fn reason(&self) -> Option<Reason> {
        match self {
            Self::NotMember(_) | Self::NotMemberAs { .. } | Self::Removed(_) => Some(Reason::NoMember),
            Self::OwnRaftId | Self::NonVoterAsVoter(_) | Self::NonVoterLane(_) | Self::NonVoterRequest(_) => {
                Some(Reason::Message)
            }
            Self::Raft(error) => error.reason(),
            Self::Introduction(error) => error.reason(),
            _ => None,
        }
    }
}
