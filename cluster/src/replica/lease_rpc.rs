//! Sends this node's lease batches, draw reports and session registrations to the leader.

use std::sync::Arc;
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
use crate::peer::message::draws::DrawResponseV1;
use crate::peer::message::kind;
use crate::peer::message::over_limit::{LeaseRequestV3, LeaseResponseV4};
use crate::peer::message::quota::{RegisterResponseV1, RegisterV1};
use crate::peer::{CallError, Lane};

/// The gateway times out long before this.
const RPC_TIMEOUT: Duration = Duration::from_secs(10);

/// Fails until the switch, because this node serves no client before it.
pub(super) fn switched_node(context: &Context) -> Result<Arc<RaftNode>, LeaseError> {
    context.raft_node().filter(|raft_node| !raft_node.needs_switch()).ok_or(LeaseError::Unreachable)
}

pub(crate) async fn request_leases(
    context: &Context,
    batch: LeaseRequest,
) -> Result<LeaseResponse, LeaseError> {
    let raft_node = switched_node(context)?;
    if raft_node.is_leader() {
        return raft_node.call_slot(|reply| SlotRequest::Ask(raft_node.raft_id, batch, reply)).await;
    }
    let request = codec::encode(&LeaseRequestV3::from(batch));
    call::<LeaseResponseV4>(context, &raft_node, kind::ASK_V4, request).await?.into()
}

pub(crate) async fn report_draws(
    context: &Context,
    report: DrawReport,
    pace: ReportPace,
) -> Result<(), LeaseError> {
    let raft_node = switched_node(context)?;
    if raft_node.is_leader() {
        return raft_node.call_slot(|reply| SlotRequest::Draws(raft_node.raft_id, report, pace, reply)).await;
    }
    let (kind, request) = if context.view.borrow().protocol.supports(Feature::Approvals) {
        (kind::DRAWS_V2, codec::encode(&(&report, pace, &report.approvals)))
    } else {
        (kind::DRAWS, codec::encode(&(&report, pace)))
    };
    let response: DrawResponseV1 = call(context, &raft_node, kind, request).await?;
    response.map_err(LeaseError::from)
}

/// Registers a session of this node.
pub(crate) async fn register(context: &Context, nonce: u128) -> Result<SessionId, LeaseError> {
    let raft_node = switched_node(context)?;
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
