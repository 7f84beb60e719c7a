//! Sends this node's lease batches, draw reports and session registrations to the leader.

use std::time::Duration;

use bytes::Bytes;
use config::protocol::{Feature, ProtocolVersion};
use state::codec;
use state::command::Register;
use state::draws::{DrawReport, ReportPace};
use state::ids::SessionId;
use state::lease::{LeaseError, LeaseRequest, LeaseResponse};

use crate::context::Context;
use crate::context::raft_node::RaftNode;
use crate::context::slot_requests::SlotRequest;
use crate::peer::message::draws::{DrawResponseV1, LeaseResponseV3};
use crate::peer::message::kind;
use crate::peer::message::over_limit::{LeaseRequestV3, LeaseResponseV4};
use crate::peer::message::quota::{LeaseRequestV1, LeaseResponseV1, RegisterResponseV1, RegisterV1};
use crate::peer::message::rate_shares::{LeaseRequestV2, LeaseResponseV2};
use crate::peer::{CallError, Lane};

/// The gateway times out long before this.
const RPC_TIMEOUT: Duration = Duration::from_secs(10);

pub(crate) async fn request_leases(
    context: &Context,
    batch: LeaseRequest,
) -> Result<LeaseResponse, LeaseError> {
    let raft_node = context.raft_node().ok_or(LeaseError::Unreachable)?;
    if raft_node.is_leader() {
        return raft_node.call_slot(|reply| SlotRequest::Ask(raft_node.raft_id, batch, reply)).await;
    }

    // The newest form of the RPC that the cluster's protocol supports.
    let protocol = raft_node.shared.replicated.lock().state.protocol();
    if protocol.supports(Feature::OverLimitKeys) {
        let request = codec::encode(&LeaseRequestV3::from(batch));
        return call::<LeaseResponseV4>(context, &raft_node, kind::ASK_V4, request).await?.into();
    }
    if protocol.supports(Feature::Draws) {
        let request = codec::encode(&LeaseRequestV2::from(batch));
        return call::<LeaseResponseV3>(context, &raft_node, kind::ASK_V3, request).await?.into();
    }
    if protocol.supports(Feature::RateShares) {
        let request = codec::encode(&LeaseRequestV2::from(batch));
        return call::<LeaseResponseV2>(context, &raft_node, kind::ASK_V2, request).await?.into();
    }
    let response: LeaseResponseV1 =
        call(context, &raft_node, kind::ASK, codec::encode(&LeaseRequestV1::from(&batch))).await?;
    response.into()
}

pub(crate) async fn report_draws(
    context: &Context,
    report: DrawReport,
    pace: ReportPace,
) -> Result<(), LeaseError> {
    let raft_node = context.raft_node().ok_or(LeaseError::Unreachable)?;
    if raft_node.is_leader() {
        return raft_node.call_slot(|reply| SlotRequest::Draws(raft_node.raft_id, report, pace, reply)).await;
    }
    let response: DrawResponseV1 =
        call(context, &raft_node, kind::DRAWS, codec::encode(&(report, pace))).await?;
    response.map_err(LeaseError::from)
}

/// Registers a session of this node.
pub(crate) async fn register(context: &Context, nonce: u128) -> Result<SessionId, LeaseError> {
    let raft_node = context.raft_node().ok_or(LeaseError::Unreachable)?;
    if raft_node.is_leader() {
        let register = Register { node: raft_node.raft_id, nonce };
        return raft_node.call_slot(|reply| SlotRequest::Register(register, reply)).await;
    }
    let register = RegisterV1 { node: raft_node.raft_id.0, nonce };
    match call(context, &raft_node, kind::REGISTER, codec::encode(&register)).await? {
        RegisterResponseV1::Session(session) => Ok(SessionId(session)),
        RegisterResponseV1::Error(error) => Err(error.into()),
    }
}

/// Calls the leader on the quota lane.
pub(super) async fn call<A: serde::de::DeserializeOwned>(
    context: &Context,
    raft_node: &RaftNode,
    kind: u16,
    payload: Vec<u8>,
) -> Result<A, LeaseError> {
    let leader = raft_node.leader().ok_or(LeaseError::Unreachable)?;
    let leader_id = leader.raft_id.map(|id| id.0);
    let mut role = raft_node.role.clone();
    let replaced = async { role.wait_for(|role| role.leader != leader_id).await.is_ok() };

    let payload = Bytes::from(payload);
    let response = tokio::select! {
        biased;
        response = context.peers.call(&leader, Lane::Quota, kind, payload, RPC_TIMEOUT) => response,
        // Lets the caller retry with the new leader at once.
        true = replaced => return Err(LeaseError::NotLeader),
    };

    let response = response.map_err(|e| match e {
        CallError::Unreachable(_) | CallError::Timeout => LeaseError::Unreachable,
        CallError::Refused(_) => LeaseError::NotLeader,
        CallError::Overloaded => LeaseError::Overloaded,
    })?;
    codec::decode(&response).map_err(|_| LeaseError::Unreachable)
}
