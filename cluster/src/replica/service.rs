//! Authorizes and dispatches the RPCs of other nodes.

use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use config::ids::NodeName;
use state::accounts::AccountCommand;
use state::codec;
use state::command::{ConfigChange, Register};
use state::draws::{DrawReport, ReportPace};
use state::ids::{RaftId, Revision};
use state::lease::{LeaseError, LeaseRequest};
use state::revisions::RevisionNote;
use tokio::sync::oneshot;
use tokio::time::timeout;
use world::{BoxFuture, UnixMs};

use super::account_rpc::{self, Proposal};
use super::change::{self, Applied, Attempt, Change};
use super::leader_watch::long_poll;
use super::rpc_error::RpcError;
use super::{
    approval_rpc, calendar, clock_handover, leader_watch, non_voter_access, tenant_update, view_lease,
};
use crate::context::raft_node::RaftNode;
use crate::context::slot_requests::SlotRequest;
use crate::context::{Context, PeerQuery};
use crate::membership::{bootstrap, introduction, join, non_voters, operations, reverted, split_brain};
use crate::peer::message::accounts::ProbeV2;
use crate::peer::message::control::{ApplyResponseV1, ApplyV1, JoinV1, ProbeResponseV1, ProbeV1, StaysV1};
use crate::peer::message::draws::{ApprovalResponseV1, DrawResponseV1, LeaseResponseV3};
use crate::peer::message::kind;
use crate::peer::message::over_limit::{LeaseRequestV3, LeaseResponseV4};
use crate::peer::message::quota::{LeaseRequestV1, LeaseResponseV1, PushV1, RegisterResponseV1, RegisterV1};
use crate::peer::message::rate_shares::{LeaseRequestV2, LeaseResponseV2};
use crate::peer::{Caller, Lane, Serve, ServeError};
use crate::raft::serve::RaftRpcError;

/// Longer than the callers' timeouts.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);

/// Holds the context weakly, so that the listener does not keep the replica alive.
pub(crate) struct PeerService(pub Weak<Context>);

impl Serve for PeerService {
    fn authorize(&self, caller: &Caller, lane: Lane) -> Result<(), ServeError> {
        let context = self.0.upgrade().ok_or(RpcError::Stopping)?;
        let raft_node = context.raft_node();
        check_protocol(raft_node.as_deref(), caller)?;

        if caller.is_non_voter {
            let mut voters = raft_node.iter().flat_map(|raft_node| raft_node.trusted_members());
            non_voter_access::check_connection(caller, lane, voters.any(|voter| voter.name == caller.name))
                .map_err(|error| note(&context, caller, error))?;
        }

        let (Some(id), Some(raft_node)) = (caller.raft_id, raft_node) else { return Ok(()) };
        let holder =
            raft_node.role.borrow().membership.membership().get_node(&id.0).map(|node| node.name.clone());
        match holder {
            Some(holder) if holder != caller.name.as_str() => {
                Err(RpcError::RaftIdTaken { node: caller.name.clone(), id: id.0, holder }.into())
            }
            // A removed node learns of its removal on this lane.
            _ if lane == Lane::Control => Ok(()),
            _ => Ok(refuse_removed(&raft_node, id)?),
        }
    }

    fn observe_cluster(&self, caller: &NodeName, cluster_id: u128) {
        if let Some(context) = self.0.upgrade() {
            split_brain::observe(&context, caller, cluster_id);
        }
    }

    fn observe_old_peer(&self, caller: &NodeName) {
        if let Some(context) = self.0.upgrade() {
            context.lifecycle.switch.observe_old_peer(caller, context.world.clock.boot());
        }
    }

    fn serve(
        &self,
        from: Caller,
        lane: Lane,
        kind: u16,
        payload: Bytes,
    ) -> BoxFuture<'static, Result<Bytes, ServeError>> {
        let context = self.0.upgrade();
        Box::pin(async move {
            let context = context.ok_or(RpcError::Stopping)?;
            if from.is_non_voter {
                non_voter_access::check_request(kind, &payload)
                    .map_err(|error| note(&context, &from, error))?;
            }

            // The large futures are boxed, so that a request for an approval does not allocate and copy them.
            let response = match lane {
                Lane::Raft | Lane::Heartbeat | Lane::Snapshot => {
                    let response = Box::pin(consensus(&context, &from, lane, kind, &payload)).await;
                    response.map_err(|refused| note(&context, &from, refused))
                }
                Lane::Quota => quota(&context, from, kind, &payload).await,
                Lane::Control => Box::pin(control(&context, from, kind, &payload)).await,
                Lane::Relay => Err(RpcError::RelayLane),
            };
            Ok(response?)
        })
    }

    fn relay_address(&self, caller: &Caller, to: RaftId) -> Result<String, ServeError> {
        let context = self.0.upgrade().ok_or(RpcError::Stopping)?;
        member(&context, caller)?;
        // A non-voter chooses its own address, so it could have this node connect it to any host.
        if caller.is_non_voter && to.is_non_voter() {
            return Err(RpcError::NonVoterRequest(kind::RELAY).into());
        }
        let target = context.raft_node().and_then(|raft_node| raft_node.member(to.0));
        Ok(target.ok_or(RpcError::UnknownRelayTarget(to.0))?.address)
    }
}

/// Counts and logs `error` if it is the caller's fault, and returns it.
fn note(context: &Context, from: &Caller, error: RpcError) -> RpcError {
    if let Some(reason) = error.reason() {
        context.lifecycle.refusals.record(context.world.clock.boot(), from.name.as_str(), reason, &error);
    }
    error
}

/// Serves Raft RPCs, to members only. Every RPC is authorized, because a connection may outlive a membership.
async fn consensus(
    context: &Arc<Context>,
    from: &Caller,
    lane: Lane,
    kind: u16,
    payload: &[u8],
) -> Result<Bytes, RpcError> {
    let id = from.raft_id.ok_or_else(|| RpcError::NotMember(from.name.clone()))?;
    let raft_node = context.raft_node().ok_or(RpcError::NoCluster)?;
    // A vote in this node's own name would make it an unelected leader.
    if id == raft_node.raft_id {
        return Err(RpcError::OwnRaftId);
    }
    refuse_removed(&raft_node, id)?;
    // A rejected poll shows that this node is running, so the follower would not start an election.
    if raft_node.is_suspended() && !matches!(kind, kind::WATCH | kind::WATCH_V2) {
        return Err(RpcError::Suspended);
    }

    if kind == kind::INTRODUCTION {
        introduction::check(context, &raft_node, id, &from.name, read(payload)?).await?;
        return Ok(Bytes::new());
    }
    if !raft_node.is_member(id, &from.name) && !introduction::is_accepted(context, &raft_node, id, &from.name)
    {
        return Err(RpcError::NotMemberAs { node: from.name.clone(), id: id.0 });
    }

    if matches!(kind, kind::APPEND | kind::SNAPSHOT) && !raft_node.is_reached.swap(true, Ordering::Relaxed) {
        context.serving.trigger_probe();
    }

    match kind {
        kind::WATCH => Ok(codec::encode(&long_poll::serve_plain(&raft_node, read(payload)?).await).into()),
        kind::WATCH_V2 => {
            Ok(codec::encode(&long_poll::serve_extended(&raft_node, id, read(payload)?).await).into())
        }
        kind::LOST => Ok(codec::encode(&leader_watch::serve_lost(&raft_node, read(payload)?)).into()),
        kind::CLUSTER_TIME => {
            Ok(codec::encode(&clock_handover::serve(context, &raft_node, read(payload)?).await).into())
        }
        _ => {
            if kind == kind::APPEND {
                raft_node.received_appends.send_modify(|appends| appends.record(id));
            }
            let response = raft_node.service.serve(id, lane, kind, payload).await;
            if let Err(RaftRpcError::Reverted) = response {
                // In a task, because this future is dropped with its connection.
                let context = context.clone();
                tokio::spawn(async move { reverted::retire(&context).await });
            }
            Ok(response?)
        }
    }
}

async fn quota(context: &Context, from: Caller, kind: u16, payload: &[u8]) -> Result<Bytes, RpcError> {
    if let Some((id, raft_node)) = from.raft_id.zip(context.raft_node()) {
        refuse_removed(&raft_node, id)?;
    }
    let member = member(context, &from)?;

    let response = match kind {
        kind::ASK => {
            let batch: LeaseRequest = read::<LeaseRequestV1>(payload)?.try_into()?;
            let response = call_own_slot(context, |reply| SlotRequest::Ask(member, batch, reply)).await;
            codec::encode(&LeaseResponseV1::from(&response))
        }
        kind::ASK_V2 => {
            let batch: LeaseRequest = read::<LeaseRequestV2>(payload)?.try_into()?;
            let response = call_own_slot(context, |reply| SlotRequest::Ask(member, batch, reply)).await;
            codec::encode(&LeaseResponseV2::from(response))
        }
        kind::ASK_V3 => {
            let batch: LeaseRequest = read::<LeaseRequestV2>(payload)?.try_into()?;
            let response = call_own_slot(context, |reply| SlotRequest::Ask(member, batch, reply)).await;
            codec::encode(&LeaseResponseV3::from(response))
        }
        kind::ASK_V4 => {
            let batch: LeaseRequest = read::<LeaseRequestV3>(payload)?.try_into()?;
            let response = call_own_slot(context, |reply| SlotRequest::Ask(member, batch, reply)).await;
            codec::encode(&LeaseResponseV4::from(response))
        }
        kind::DRAWS => {
            let (report, pace) = read(payload)?;
            serve_draws(context, member, report, pace).await
        }
        kind::DRAWS_V2 => {
            let (report, pace, approvals) = read(payload)?;
            serve_draws(context, member, DrawReport { approvals, ..report }, pace).await
        }
        kind::APPROVE => {
            let raft_node = context.raft_node().ok_or(RpcError::NoCluster)?;
            let reply = approval_rpc::serve(&raft_node, member, read(payload)?).await;
            let response: ApprovalResponseV1 = reply.map_err(|error| (&error).into());
            codec::encode(&response)
        }
        kind::CANCEL_APPROVAL => {
            let raft_node = context.raft_node().ok_or(RpcError::NoCluster)?;
            let (session, id) = read(payload)?;
            approval_rpc::serve_cancellation(&raft_node, member, session, id);
            Vec::new()
        }
        kind::REGISTER => {
            let register: RegisterV1 = read(payload)?;
            if RaftId(register.node) != member {
                return Err(RpcError::ForeignRaftId { node: from.name, id: register.node });
            }
            let register = Register { node: member, nonce: register.nonce };
            let response = call_own_slot(context, |reply| SlotRequest::Register(register, reply)).await;
            codec::encode(&match response {
                Ok(session) => RegisterResponseV1::Session(session.0),
                Err(error) => RegisterResponseV1::Error((&error).into()),
            })
        }
        kind::ACCOUNTS => {
            let command: AccountCommand = read(payload)?;
            if let Some(node) = command.node().filter(|node| *node != member) {
                return Err(RpcError::ForeignRaftId { node: from.name, id: node.0 });
            }
            if !command.is_within_limits() {
                return Err(RpcError::AccountCommandTooLarge);
            }
            let raft_node = context.raft_node().ok_or(RpcError::NoCluster)?;
            codec::encode(&account_rpc::serve(context, &raft_node, Proposal::Command(command)).await)
        }
        kind::SET_BACK => {
            let raft_node = context.raft_node().ok_or(RpcError::NoCluster)?;
            codec::encode(&account_rpc::serve(context, &raft_node, Proposal::SetBack).await)
        }
        kind::PUSH if context.raft_node().and_then(|node| node.role.borrow().leader) != Some(member.0) => {
            return Err(RpcError::NotLeader(from.name));
        }
        kind::PUSH => {
            context.pushes.push(read::<PushV1>(payload)?.into());
            Vec::new()
        }
        _ => return Err(RpcError::UnknownKind { kind, lane: Lane::Quota }),
    };
    Ok(response.into())
}

async fn serve_draws(context: &Context, from: RaftId, report: DrawReport, pace: ReportPace) -> Vec<u8> {
    let queued = call_own_slot(context, |reply| SlotRequest::Draws(from, report, pace, reply)).await;
    let response: DrawResponseV1 = queued.map_err(|error| (&error).into());
    codec::encode(&response)
}

async fn call_own_slot<T>(
    context: &Context,
    request: impl FnOnce(oneshot::Sender<Result<T, LeaseError>>) -> SlotRequest,
) -> Result<T, LeaseError> {
    let raft_node = context.raft_node().ok_or(LeaseError::NotLeader)?;
    timeout(RESPONSE_TIMEOUT, raft_node.call_slot(request)).await.unwrap_or(Err(LeaseError::Overloaded))
}

/// Fences a removed node, which may be unaware of its removal.
fn refuse_removed(raft_node: &RaftNode, id: RaftId) -> Result<(), RpcError> {
    if raft_node.is_removed(id) {
        return Err(RpcError::Removed(id.0));
    }
    Ok(())
}

/// The caller's Raft ID, if a member has that ID and the name in its certificate. A certificate alone does
/// not confer membership.
fn known(context: &Context, from: &Caller) -> Option<RaftId> {
    let raft_node = context.raft_node()?;
    from.raft_id.filter(|id| raft_node.is_member(*id, &from.name))
}

fn member(context: &Context, from: &Caller) -> Result<RaftId, RpcError> {
    known(context, from).ok_or_else(|| note(context, from, RpcError::NotMember(from.name.clone())))
}

/// Rejects a node whose protocol is too old for the cluster's log.
fn check_protocol(raft_node: Option<&RaftNode>, caller: &Caller) -> Result<(), RpcError> {
    let in_use = raft_node.map_or(0, |node| node.shared.replicated.lock().state.protocol());
    let Caller { name, protocol, .. } = caller;
    if *protocol >= in_use {
        return Ok(());
    }
    Err(RpcError::ProtocolTooOld { node: name.clone(), supported: *protocol, in_use })
}

async fn control(context: &Arc<Context>, from: Caller, kind: u16, payload: &[u8]) -> Result<Bytes, RpcError> {
    // The cluster's protocol may have been upgraded since the handshake.
    check_protocol(context.raft_node().as_deref(), &from)?;

    let is_open_to_non_members = matches!(
        kind,
        kind::JOIN | kind::JOIN_NON_VOTER | kind::LEAVE_NON_VOTER | kind::KNOWN | kind::BOOTSTRAP
    );
    if !is_open_to_non_members {
        if let Some((id, raft_node)) = from.raft_id.zip(context.raft_node()) {
            refuse_removed(&raft_node, id)?;
        }
        member(context, &from)?;
    }

    let response = match kind {
        kind::APPLY => serve_change(context, document_change(read(payload)?, None)?).await?,
        kind::APPLY_NOTED => {
            let (apply, note): (ApplyV1, RevisionNote) = read(payload)?;
            serve_change(context, document_change(apply, Some(Arc::new(note)))?).await?
        }
        kind::CONFIRM => serve_change(context, Change::Confirm(Revision(read(payload)?))).await?,
        kind::KEYRING => serve_change(context, Change::Keyring(read(payload)?)).await?,
        kind::TENANTS => serve_change(context, Change::Tenants(read(payload)?)).await?,
        kind::CONTRACT => serve_change(context, Change::Contract(read(payload)?)).await?,
        kind::CERTIFICATES => serve_change(context, Change::Certificates(read(payload)?)).await?,
        kind::PURGE_CACHE => serve_change(context, Change::PurgeCache(read(payload)?)).await?,
        kind::RECORD => serve_change(context, Change::Record(read(payload)?)).await?,
        kind::ENDPOINT_SETS => {
            let (change, wait) = read(payload)?;
            serve_change(context, Change::EndpointSets { change, wait }).await?
        }
        kind::IDEMPOTENCY => {
            let raft_node = context.raft_node().ok_or(RpcError::NoCluster)?;
            codec::encode(&change::change_idempotency_on_leader(&raft_node, read(payload)?).await)
        }
        kind::JOIN | kind::JOIN_NON_VOTER => serve_join(context, from, kind, read(payload)?).await?,
        kind::LEAVE_NON_VOTER => {
            serve_leave(context, &from).await?;
            Vec::new()
        }
        kind::PROBE => serve_probe(context, from, read(payload)?, None).await?,
        kind::PROBE_V2 => {
            let ProbeV2 { probe, wall } = read(payload)?;
            serve_probe(context, from, probe, Some(wall)).await?
        }
        kind::CLOCKS => {
            let raft_node = context.raft_node().ok_or(RpcError::NoCluster)?;
            codec::encode(&calendar::serve_clocks(&raft_node, context.world.clock.boot()))
        }
        kind::MEMBERS => {
            let from = member(context, &from)?;
            codec::encode(&operations::serve(context, from, read(payload)?).await?)
        }
        kind::PEER_QUERY => match tenant_update::decode(payload) {
            Some(change) => serve_change(context, Change::Tenants(change)).await?,
            None => return query_admin_api(context, &from, payload).await,
        },
        kind::JWKS_REFRESH => context.jwks_refresh.serve().await,
        kind::KNOWN => {
            codec::encode(&introduction::serve_query(context.raft_node().as_deref(), &read(payload)?)?)
        }
        kind::BOOTSTRAP => codec::encode(&bootstrap::state(context)),
        kind::ADVERTISED => codec::encode(&context.file.cluster.advertise),
        kind::STAYS => codec::encode(&StaysV1(!context.lifecycle.is_stopping())),
        _ => return Err(RpcError::UnknownKind { kind, lane: Lane::Control }),
    };
    Ok(response.into())
}

fn document_change(apply: ApplyV1, note: Option<Arc<RevisionNote>>) -> Result<Change, RpcError> {
    // A larger configuration might fit this message, but not the one that replicates the log entry.
    let source = note.as_ref().and_then(|note| note.text.as_deref());
    state::stored_json::check_size(&apply.json, source).map_err(RpcError::ConfigurationTooLarge)?;

    Ok(Change::Document(ConfigChange {
        json: apply.json.into(),
        expected: apply.expected.map(Revision),
        request_id: apply.request_id,
        note,
    }))
}

/// Attempts a change that a follower has forwarded, and returns the encoded response.
async fn serve_change(context: &Context, change: Change) -> Result<Vec<u8>, RpcError> {
    let raft_node = context.raft_node().ok_or(RpcError::NoCluster)?;
    let attempt = change::attempt_on_leader(context, &raft_node, change).await;
    Ok(codec::encode(&applied(attempt)))
}

async fn serve_join(
    context: &Arc<Context>,
    from: Caller,
    kind: u16,
    join: JoinV1,
) -> Result<Vec<u8>, RpcError> {
    // A voter may forward another node's request. Other callers may only request their own join.
    let may_forward = !from.is_non_voter && known(context, &from).is_some();
    if !may_forward && from.name.as_str() != join.name {
        return Err(RpcError::ForeignJoin { node: from.name, requested: join.name });
    }

    Ok(codec::encode(&join::serve_join(context, kind, join).await))
}

/// A non-voter may remove only itself.
async fn serve_leave(context: &Context, from: &Caller) -> Result<(), RpcError> {
    let raft_node = context.raft_node().ok_or(RpcError::NoCluster)?;

    // The state, because Raft's membership may not have the node yet, or not any more.
    let is_own = |id: &RaftId| {
        let replicated = raft_node.shared.replicated.lock();
        id.is_non_voter() && replicated.state.members().get(*id).is_none_or(|member| member.name == from.name)
    };
    let id = from.raft_id.filter(is_own).ok_or_else(|| RpcError::NotMember(from.name.clone()))?;

    non_voters::serve_leave(&raft_node, id).await?;
    Ok(())
}

async fn serve_probe(
    context: &Context,
    from: Caller,
    probe: ProbeV1,
    wall: Option<UnixMs>,
) -> Result<Vec<u8>, RpcError> {
    if from.raft_id != Some(RaftId(probe.node)) {
        return Err(RpcError::ForeignRaftId { node: from.name, id: probe.node });
    }

    let response = match context.raft_node() {
        Some(raft_node) => view_lease::serve_probe(context, &raft_node, &probe, from.protocol, wall).await,
        None => ProbeResponseV1::NotLeader,
    };
    Ok(codec::encode(&response))
}

/// Passes another node's query to this node's admin API.
async fn query_admin_api(context: &Context, from: &Caller, payload: &[u8]) -> Result<Bytes, RpcError> {
    let (reply, response) = oneshot::channel();
    let query =
        PeerQuery { payload: Bytes::copy_from_slice(payload), is_from_non_voter: from.is_non_voter, reply };
    context.peer_queries.try_send(query).map_err(|_| RpcError::TooManyQueries)?;

    let response = timeout(RESPONSE_TIMEOUT, response).await;
    response.ok().and_then(Result::ok).ok_or(RpcError::QueryFailed)
}

fn applied(attempt: Attempt) -> ApplyResponseV1 {
    match attempt {
        Attempt::Done(Applied { revision, unconfirmed, incomplete }) => {
            ApplyResponseV1::Applied { revision: revision.0, unconfirmed, incomplete }
        }
        Attempt::Refused(reason) => ApplyResponseV1::Refused(reason),
        Attempt::NotDone | Attempt::Unknown => ApplyResponseV1::Retry,
    }
}

fn read<T: serde::de::DeserializeOwned>(payload: &[u8]) -> Result<T, RpcError> {
    Ok(codec::decode(payload)?)
}
