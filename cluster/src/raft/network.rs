//! Outgoing Raft RPCs, over the peer transport.
//!
//! Entries, heartbeats and snapshots use separate connections, to avoid head-of-line blocking. Every failure
//! is reported as `Unreachable`, so that openraft backs off instead of retrying at once.

mod chunk_size;
mod snapshots;

use std::collections::BTreeMap;
use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use config::ids::NodeName;
use futures_util::stream::{BoxStream, Stream, StreamExt};
use openraft::errors::{NetworkError, RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::{RPCOption, RaftNetworkFactory, RaftNetworkV2};
use openraft::raft::{
    AppendEntriesRequest, AppendResult, SnapshotResponse, TransferLeaderRequest, TransferLeaderResponse,
    VoteRequest, VoteResponse,
};
use openraft::{AnyError, OptionalSend};
use parking_lot::Mutex;
use serde::Serialize;
use serde::de::DeserializeOwned;
use state::codec;
use state::ids::RaftId;
use world::{BoxFuture, HISTORY, World};

use super::acknowledged::{Acknowledged, is_valid_for_non_voter};
use super::log::Log;
use super::machine::Shared;
use super::retention::Retention;
use super::snapshot::{Snapshot, SnapshotData};
use super::transfers::Transfers;
use super::types::{PeerNode, StoredMembership, TypeConfig, Vote};
use super::{appends, check, commit_notifications, wire};
use crate::pauses::Pauses;
use crate::peer::message::kind;
use crate::peer::message::log::{LogIdV1, VoteV1};
use crate::peer::message::raft::{
    AppendReplyV1, AppendV1, IntroductionV1, TransferReplyV1, TransferV1, VoteReplyV1, VoteRequestV1,
};
use crate::peer::proof::proof;
use crate::peer::{CallError, Lane, Peers, Target};
use crate::refusals::Refusals;

/// A busy follower's fsync may take longer than the heartbeat interval. Heartbeats use their own lane.
const APPEND_TIMEOUT: Duration = Duration::from_secs(2);
/// An append gets one more second for this many bytes, which is a little less than 1 Mbit/s.
const SLOW_LINK_BYTES_PER_S: u64 = 100_000;
/// No append follows while this much is unacknowledged, so that appends do not time out behind each other on
/// a slow link.
const PIPELINE_BYTES_MAX: u64 = 256 << 10;
/// After a pause of all nodes, every election timer has expired. A pre-vote waits this long, so that the
/// leader's heartbeats arrive first.
const PRE_VOTE_DELAY: Duration = Duration::from_millis(300);

/// The members' current addresses. openraft keeps its clients when an address changes, so each RPC looks it
/// up here. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub struct Addresses(Arc<Mutex<BTreeMap<u64, PeerNode>>>);

impl Addresses {
    /// Updates the addresses from the effective membership.
    pub(crate) fn update(&self, membership: &StoredMembership) {
        let nodes = membership.membership().nodes();
        *self.0.lock() = nodes.map(|(id, node)| (*id, node.clone())).collect();
    }
}

/// The calling node.
#[derive(Clone, Debug, Default)]
pub struct LocalNode {
    pub raft_id: RaftId,
    pub name: String,
    /// The state that holds the cluster secret. Without it, the node cannot introduce itself.
    pub shared: Option<Shared>,
    /// Without it, appends are not pipelined.
    pub log: Option<Log>,
    /// Counts invalid responses.
    pub refusals: Refusals,
    pub pauses: Pauses,
    /// See [`Retention::new`].
    pub snapshot_after_entries: u64,
}

impl LocalNode {
    /// Whether another append may follow while the entries after index `after`, up to and including
    /// `through`, are in flight.
    fn may_pipeline(&self, after: u64, through: u64) -> bool {
        self.log.as_ref().is_some_and(|log| log.size_between(after, through).bytes < PIPELINE_BYTES_MAX)
    }

    /// The timeout of an append of the entries after index `after`, up to and including `through`. Those after
    /// `acknowledged` are ahead of it on the link.
    fn append_timeout(&self, acknowledged: u64, after: u64, through: u64) -> Duration {
        let Some(log) = &self.log else { return APPEND_TIMEOUT };
        let bytes_ahead = log.size_between(acknowledged, after).bytes.min(PIPELINE_BYTES_MAX);
        let bytes = bytes_ahead + log.size_between(after, through).bytes;
        APPEND_TIMEOUT + Duration::from_millis(bytes * 1_000 / SLOW_LINK_BYTES_PER_S)
    }

    /// Whether a follower that needs the entries after `index` must get a snapshot instead. openraft purges no
    /// entry that it is about to send, so a follower that falls ever further behind would fill the disk.
    fn is_too_far_behind(&self, index: u64) -> bool {
        let Some((shared, log)) = self.shared.as_ref().zip(self.log.as_ref()) else { return false };
        let (snapshot_index, snapshot_bytes) = shared.snapshots.index_and_size();
        let retention = Retention::new(snapshot_bytes, self.snapshot_after_entries);
        log.size_between(index, snapshot_index).exceeds(retention.catch_up_max)
    }

    /// Proves to `other` that this node is a member.
    fn introduction(&self, other: u64) -> Option<IntroductionV1> {
        let secret = self.shared.as_ref()?.replicated.lock().state.secret()?;
        Some(IntroductionV1 { proof: proof(&secret, self.raft_id, &self.name, RaftId(other)) })
    }
}

/// Creates RPC clients for openraft.
#[derive(Debug)]
pub struct Network {
    me: LocalNode,
    peers: Peers,
    addresses: Addresses,
    transfers: Transfers,
    world: World,
    /// Shared by the clients of each member.
    acknowledged: BTreeMap<u64, Arc<Mutex<Acknowledged>>>,
}

impl Network {
    /// Snapshots are read from `world`'s disk, and their progress is recorded in `transfers`.
    pub fn new(
        me: LocalNode,
        peers: Peers,
        addresses: Addresses,
        transfers: Transfers,
        world: World,
    ) -> Self {
        Self { me, peers, addresses, transfers, world, acknowledged: BTreeMap::new() }
    }

    fn client(&mut self, id: u64, node: &PeerNode, lane: Lane) -> Client {
        self.acknowledged.retain(|_, acknowledged| Arc::strong_count(acknowledged) > 1);
        let acknowledged = self.acknowledged.entry(id).or_default().clone();
        let peers = self.peers.clone();
        let addresses = self.addresses.clone();
        let transfers = self.transfers.clone();
        let me = self.me.clone();
        let world = self.world.clone();
        Client { me, peers, addresses, transfers, world, id, node: node.clone(), lane, acknowledged }
    }
}

/// The RPC target of a member, or `None` if its name is invalid.
pub(crate) fn target(id: u64, node: &PeerNode) -> Option<Target> {
    let name = NodeName::parse(&node.name).ok()?;
    Some(Target { name, address: node.address.clone(), raft_id: Some(RaftId(id)) })
}

impl RaftNetworkFactory<TypeConfig> for Network {
    type Network = Client;

    async fn new_client(&mut self, id: u64, node: &PeerNode) -> Client {
        self.client(id, node, Lane::Raft)
    }

    async fn new_heartbeat_client(&mut self, id: u64, node: &PeerNode) -> Client {
        self.client(id, node, Lane::Heartbeat)
    }

    async fn new_snapshot_client(&mut self, id: u64, node: &PeerNode) -> Client {
        self.client(id, node, Lane::Snapshot)
    }
}

/// The RPC client for one node and lane.
#[derive(Debug)]
pub struct Client {
    me: LocalNode,
    peers: Peers,
    addresses: Addresses,
    transfers: Transfers,
    world: World,
    id: u64,
    /// The address when this client was created. Used once the node is no longer a member.
    node: PeerNode,
    lane: Lane,
    acknowledged: Arc<Mutex<Acknowledged>>,
}

type Failed = RPCError<TypeConfig>;

fn invalid_for_non_voter() -> Unreachable<TypeConfig> {
    Unreachable::new(&AnyError::error("a non-voter cannot send this response"))
}

impl Client {
    async fn call<Q: Serialize, A: DeserializeOwned>(
        &self,
        kind: u16,
        request: &Q,
        within: Duration,
    ) -> Result<A, Unreachable<TypeConfig>> {
        self.try_call(kind, request, within).await.map_err(|error| Unreachable::new(&AnyError::error(error)))
    }

    async fn try_call<Q: Serialize, A: DeserializeOwned>(
        &self,
        kind: u16,
        request: &Q,
        within: Duration,
    ) -> Result<A, CallError> {
        if let Some(fault) = self.me.log.as_ref().and_then(|log| log.health().fault()) {
            return Err(CallError::Unreachable(fault.to_string()));
        }

        let target = match self.addresses.0.lock().get(&self.id) {
            Some(node) => target(self.id, node),
            None => target(self.id, &self.node),
        };
        let Some(target) = target else {
            return Err(CallError::Unreachable("the membership contains an invalid node name".to_owned()));
        };

        let payload = Bytes::from(codec::encode(request));
        let call = |kind, payload| self.peers.call(&target, self.lane, kind, payload, within);
        let mut response = call(kind, payload.clone()).await;
        // The peer may not know this node yet.
        if let (Err(CallError::Refused(_)), Some(introduction)) = (&response, self.me.introduction(self.id))
            && call(kind::INTRODUCTION, codec::encode(&introduction).into()).await.is_ok()
        {
            response = call(kind, payload).await;
        }

        codec::decode(&response?).map_err(|error| CallError::Refused(error.to_string()))
    }

    async fn append(
        &self,
        rpc: AppendEntriesRequest<TypeConfig>,
        within: Duration,
    ) -> Result<AppendResult<TypeConfig>, Failed> {
        let mut within = if self.lane == Lane::Heartbeat { within } else { within.max(APPEND_TIMEOUT) };
        if let Some(last) = rpc.entries.last() {
            let after = rpc.prev_log_id.map_or(0, |id| id.index);
            if self.me.is_too_far_behind(after) {
                return Err(Unreachable::new(&AnyError::error("the member is too far behind the log")).into());
            }
            let acknowledged = self.acknowledged.lock().index().unwrap_or(after);
            within = within.max(self.me.append_timeout(acknowledged, after, last.log_id.index));
        }

        let request = AppendV1::from(&rpc);
        let reply: AppendReplyV1 = self.call(kind::APPEND, &request, within).await?;

        if RaftId(self.id).is_non_voter() && !is_valid_for_non_voter(&reply) {
            return Err(invalid_for_non_voter().into());
        }
        if !self.acknowledged.lock().accept(&request, &reply) {
            return Err(
                Unreachable::new(&AnyError::error("the member has lost an acknowledged entry")).into()
            );
        }
        if let AppendReplyV1::HigherVote(vote) = reply {
            self.check(vote, rpc.vote)?;
        }

        wire::append_result(&reply, &rpc)
            .ok_or_else(|| Unreachable::new(&AnyError::error("the response does not fit the request")).into())
    }

    /// Validates the vote in a response to a request that carried the vote `ours`.
    fn check(&self, their_vote: VoteV1, ours: Vote) -> Result<(), Unreachable<TypeConfig>> {
        check::term(their_vote.term, ours.leader_id.term).map_err(|refused| {
            self.me.refusals.record(self.world.clock.boot(), &self.node.name, refused.reason(), &refused);
            Unreachable::new(&AnyError::error(refused.to_string()))
        })
    }
}

impl RaftNetworkV2<TypeConfig> for Client {
    type SnapshotData = SnapshotData;

    async fn append_entries(
        &mut self,
        rpc: AppendEntriesRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<AppendResult<TypeConfig>, Failed> {
        self.append(rpc, option.hard_ttl()).await
    }

    fn stream_append<'s, S>(
        &'s mut self,
        requests: S,
        option: RPCOption,
    ) -> BoxFuture<'s, Result<BoxStream<'s, Result<AppendResult<TypeConfig>, Failed>>, Failed>>
    where
        S: Stream<Item = AppendEntriesRequest<TypeConfig>> + OptionalSend + Unpin + 'static,
    {
        let client = &*self;
        let within = option.hard_ttl();
        let may_wait =
            move |index| client.me.log.as_ref().is_some_and(|log| log.has_only_leases_after(index));
        let responses = appends::responses(
            commit_notifications::piggyback(requests, may_wait).boxed(),
            move |after, through| client.me.may_pipeline(after, through),
            move |request| client.append(request, within),
        );
        Box::pin(std::future::ready(Ok(responses.boxed())))
    }

    async fn vote(
        &mut self,
        rpc: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, Failed> {
        let reply: VoteReplyV1 = self.call(kind::VOTE, &VoteRequestV1::from(&rpc), option.hard_ttl()).await?;
        self.check(reply.vote, rpc.vote)?;
        Ok(reply.into())
    }

    async fn pre_vote(
        &mut self,
        rpc: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, Failed> {
        if self.me.pauses.has_long_one() {
            tokio::time::sleep(PRE_VOTE_DELAY).await;
        }
        let reply: VoteReplyV1 =
            self.call(kind::PRE_VOTE, &VoteRequestV1::from(&rpc), option.hard_ttl()).await?;
        self.check(reply.vote, rpc.vote)?;
        Ok(reply.into())
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: Snapshot,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        _option: RPCOption,
    ) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
        let SnapshotData::Stored(file) = snapshot.snapshot else {
            return Err(NetworkError::from_string("cannot send a snapshot that is not on disk yet").into());
        };

        let last = snapshot.meta.last_log_id.map(LogIdV1::from);
        let their_vote = tokio::select! {
            biased;
            closed = cancel => return Err(closed.into()),
            sent = self.send_snapshot(vote.into(), last, file) => sent.map_err(Unreachable::<TypeConfig>::from)?,
        };

        if their_vote == vote.into() {
            self.acknowledged.lock().advance(their_vote.term, last.map(|id| id.index));
        } else if RaftId(self.id).is_non_voter() {
            return Err(invalid_for_non_voter().into());
        }
        self.check(their_vote, vote)?;
        tracing::debug!(target: HISTORY, "snapshots sent");
        Ok(SnapshotResponse::new(their_vote.into()))
    }

    async fn transfer_leader(
        &mut self,
        req: TransferLeaderRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<TransferLeaderResponse<TypeConfig>, Failed> {
        let reply: TransferReplyV1 =
            self.call(kind::TRANSFER, &TransferV1::from(&req), option.hard_ttl().max(APPEND_TIMEOUT)).await?;
        Ok(wire::transfer_response(reply))
    }
}
