//! Serves incoming Raft RPCs.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use state::codec::{self, CodecError};
use state::ids::RaftId;
use world::fatal::{Fatal, FatalSignal};
use world::{HISTORY, World};

use super::check::InvalidRpc;
use super::incoming::{ChunkResult, SnapshotReceiver, TransferError};
use super::log::Log;
use super::machine::Raft;
use super::snapshot::{Snapshot, SnapshotData};
use super::types::WatchReceiver;
use super::{check, wire};
use crate::peer::Lane;
use crate::peer::message::kind;
use crate::peer::message::raft::{
    AppendReplyV1, AppendV1, SnapshotChunkV1, SnapshotReplyV1, TransferV1, VoteReplyV1, VoteRequestV1,
};
use crate::refusals::Reason;

/// A snapshot transfer that stalls for this long is aborted. The sender's timeout per chunk is shorter.
const CHUNK_TIMEOUT: Duration = Duration::from_secs(30);

/// Why a Raft RPC failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum RaftRpcError {
    #[error(transparent)]
    Invalid(#[from] InvalidRpc),
    #[error(transparent)]
    Codec(#[from] CodecError),
    #[error(transparent)]
    Transfer(#[from] TransferError),
    #[error("message kind {0} is not a Raft RPC")]
    UnknownKind(u16),
    #[error("this node has lost an entry that it had acknowledged")]
    Reverted,
    #[error(
        "the leader lacks changes that this node has committed, so other nodes were probably reverted to a \
         snapshot. To keep those changes, stop all nodes and run `quorumgate cluster recover` on this one. \
         To discard them, start this node with an empty data directory"
    )]
    Diverged,
    /// The Raft core has stopped. openraft's error type depends on the RPC.
    #[error("{0}")]
    Core(Box<dyn std::error::Error + Send + Sync>),
}

impl RaftRpcError {
    /// `None` if the error does not count as a rejected RPC.
    pub(crate) fn reason(&self) -> Option<Reason> {
        match self {
            Self::Invalid(invalid) => Some(invalid.reason()),
            Self::Transfer(TransferError::Damaged(_)) => Some(Reason::Message),
            _ => None,
        }
    }
}

/// Serves the RPCs of leaders and candidates. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Service {
    raft: Raft,
    log: Log,
    signal: FatalSignal,
    incoming: Arc<SnapshotReceiver>,
}

impl Service {
    /// `signal` is raised if an incoming snapshot cannot be written, or if the leader lacks committed
    /// entries.
    pub fn new(raft: Raft, log: Log, world: World, signal: FatalSignal) -> Self {
        let incoming = SnapshotReceiver::new(world, signal.clone(), log.health().clone(), CHUNK_TIMEOUT);
        Self { raft, log, signal, incoming: Arc::new(incoming) }
    }

    /// Serves one RPC of member `from`.
    pub async fn serve(
        &self,
        from: RaftId,
        lane: Lane,
        kind: u16,
        payload: &[u8],
    ) -> Result<Bytes, RaftRpcError> {
        let own_vote = self.raft.server_metrics().borrow_watched().vote;
        let term = own_vote.leader_id.term;

        let reply = match kind {
            kind::APPEND => {
                let request: AppendV1 = codec::decode(payload)?;
                check::append(&request, from, term)?;
                codec::encode(&self.append(request, lane).await?)
            }
            kind::VOTE => {
                let request: VoteRequestV1 = codec::decode(payload)?;
                check::vote(&request, from, term)?;
                let response =
                    self.raft.vote(wire::vote_request(&request, own_vote)).await.map_err(core_error)?;
                if !response.vote_granted {
                    tracing::debug!(target: HISTORY, "votes refused");
                }
                codec::encode(&VoteReplyV1::from(response))
            }
            kind::PRE_VOTE => {
                let request: VoteRequestV1 = codec::decode(payload)?;
                check::vote(&request, from, term)?;
                let response =
                    self.raft.pre_vote(wire::vote_request(&request, own_vote)).await.map_err(core_error)?;
                if !response.vote_granted {
                    tracing::debug!(target: HISTORY, "pre-votes refused");
                }
                codec::encode(&VoteReplyV1::from(response))
            }
            kind::TRANSFER => {
                let request: TransferV1 = codec::decode(payload)?;
                check::transfer(&request, from, term)?;
                let response = self.raft.handle_transfer_leader(request.into()).await.map_err(core_error)?;
                codec::encode(&wire::transfer_reply(response))
            }
            kind::SNAPSHOT => {
                let chunk = codec::decode(payload)?;
                check::snapshot(&chunk, from, term)?;
                codec::encode(&self.snapshot(chunk).await?)
            }
            _ => return Err(RaftRpcError::UnknownKind(kind)),
        };
        Ok(reply.into())
    }

    /// Starts an election before the leader lease of `term` has expired, because a majority has lost contact
    /// with that leader. Returns false if this node no longer follows it, or cannot store a vote.
    ///
    /// Voters ignore the leader lease only during a leadership transfer, so this issues one on the leader's
    /// behalf.
    pub async fn start_election(&self, term: u64) -> bool {
        let (vote, id) = {
            let metrics = self.raft.server_metrics();
            let now = metrics.borrow_watched();
            (now.vote, now.id)
        };
        if vote.leader_id.term != term || !vote.committed || self.log.health().is_suspended() {
            return false;
        }
        let request = openraft::raft::TransferLeaderRequest::new(vote, id, None);
        matches!(self.raft.handle_transfer_leader(request).await, Ok(Ok(())))
    }

    async fn append(&self, request: AppendV1, lane: Lane) -> Result<AppendReplyV1, RaftRpcError> {
        if let Some(committed) = self.log.committed()
            && check::replaces_committed(&request, committed.into(), self.log.term())
        {
            self.signal.raise(Fatal::Storage(RaftRpcError::Diverged.to_string()));
            return Err(RaftRpcError::Diverged);
        }

        let request = request.try_into()?;
        let last = wire::last_log_id(&request);
        let result = self.raft.append_entries(request).await.map_err(core_error)?;
        let reply = wire::append_reply(&result, last);

        // The previous entry of a heartbeat is the last one that this node has acknowledged.
        if lane == Lane::Heartbeat && reply == AppendReplyV1::Conflict {
            return Err(RaftRpcError::Reverted);
        }
        Ok(reply)
    }

    async fn snapshot(&self, chunk: SnapshotChunkV1) -> Result<SnapshotReplyV1, RaftRpcError> {
        let last = chunk.last.map(Into::into);
        match self.incoming.take(chunk).await? {
            ChunkResult::Next(next) => Ok(SnapshotReplyV1::Continue(next)),
            ChunkResult::Complete(_, received) if received.meta().last_log_id != last => {
                Err(InvalidRpc::SnapshotEnd.into())
            }
            ChunkResult::Complete(vote, received) => {
                let snapshot =
                    Snapshot { meta: received.meta().clone(), snapshot: SnapshotData::Received(received) };
                let response = self.raft.install_full_snapshot(vote, snapshot).await.map_err(core_error)?;
                Ok(SnapshotReplyV1::Done(response.vote.into()))
            }
        }
    }
}

fn core_error(error: impl std::error::Error + Send + Sync + 'static) -> RaftRpcError {
    RaftRpcError::Core(Box::new(error))
}
