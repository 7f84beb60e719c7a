//! Operator requests to remove or replace a member, and the leader's membership report. Followers forward
//! them to the leader.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use config::ids::NodeName;
use state::codec;
use state::command::{Command, Outcome};
use state::ids::RaftId;
use state::members::{MemberChange, StartOutcome, VOTERS_MAX};

use super::{MembersRpcError, removal};
use crate::context::Context;
use crate::context::raft_node::RaftNode;
use crate::context::serving::MemberReport;
use crate::peer::message::kind;
use crate::peer::message::members::{
    EndedV1, MembersResponseV1, MembersV1, ProgressV1, RefusalV1, ReportV1, ServingV1,
};
use crate::peer::{CallError, Lane};

/// Short, because every status request fetches a report and must not hang when there is no leader.
const REPORT_TIMEOUT: Duration = Duration::from_millis(700);
const START_TIMEOUT: Duration = Duration::from_secs(6);
/// A voter that responded to the leader within this time counts as running.
const RESPONSIVE_WITHIN: Duration = Duration::from_secs(2);

/// Why a leave or replace operation was not started.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum OperationError {
    /// No leader is known, or this node belongs to no cluster.
    #[error(
        "there is no leader, so the operation was not started; check that a majority of the nodes is running"
    )]
    NoLeader,
    /// The request timed out. The operation may have started.
    #[error(
        "the leader did not respond in time; run `quorumgate cluster status` to see whether the operation \
         started"
    )]
    Timeout,
    /// Another operation is in progress.
    #[error("{0}")]
    Busy(String),
    /// No member has this name.
    #[error("{0}")]
    Unknown(String),
    /// The change would lose the quorum, or leave an invalid voter set.
    #[error("{0}")]
    Unsafe(String),
}

/// The leader's membership report, or `None` if the leader is unreachable.
pub(crate) async fn report(context: &Context) -> Option<ReportV1> {
    match call_leader(context, &MembersV1::Report, REPORT_TIMEOUT).await {
        Ok(MembersResponseV1::Report(report)) => Some(*report),
        _ => None,
    }
}

/// Starts an operation and returns its progress.
pub(crate) async fn start(context: &Context, request: MembersV1) -> Result<ReportV1, OperationError> {
    match call_leader(context, &request, START_TIMEOUT).await? {
        MembersResponseV1::Report(report) => Ok(*report),
        MembersResponseV1::Refused(RefusalV1::Busy, why) => Err(OperationError::Busy(why)),
        MembersResponseV1::Refused(RefusalV1::Unknown, why) => Err(OperationError::Unknown(why)),
        MembersResponseV1::Refused(RefusalV1::Unsafe, why) => Err(OperationError::Unsafe(why)),
        MembersResponseV1::NotLeader => Err(OperationError::NoLeader),
        MembersResponseV1::Draining | MembersResponseV1::Ready => Err(OperationError::Timeout),
    }
}

async fn call_leader(
    context: &Context,
    request: &MembersV1,
    within: Duration,
) -> Result<MembersResponseV1, OperationError> {
    let raft_node = context.raft_node().ok_or(OperationError::NoLeader)?;
    if raft_node.is_leader() {
        return serve_on_leader(&raft_node, request).await.map_err(|_| OperationError::Timeout);
    }

    let leader = raft_node.leader().ok_or(OperationError::NoLeader)?;
    let payload = Bytes::from(codec::encode(request));
    let response = context.peers.call(&leader, Lane::Control, kind::MEMBERS, payload, within).await;
    let response = response.map_err(|error| match error {
        CallError::Refused(_) | CallError::Overloaded => OperationError::NoLeader,
        CallError::Unreachable(_) | CallError::Timeout => OperationError::Timeout,
    })?;
    codec::decode(&response).map_err(|_| OperationError::Timeout)
}

/// Serves a request on the leader.
async fn serve_on_leader(
    raft_node: &RaftNode,
    request: &MembersV1,
) -> Result<MembersResponseV1, MembersRpcError> {
    if !raft_node.is_leader() {
        return Ok(MembersResponseV1::NotLeader);
    }

    let change = match request {
        MembersV1::Report => return Ok(MembersResponseV1::Report(Box::new(build_report(raft_node)))),
        MembersV1::Leave(node) => leave(raft_node, node),
        MembersV1::Replace { old, new } => replace(raft_node, old, new),
        MembersV1::Drain(_) | MembersV1::Removed(_) => {
            return Err(MembersRpcError::NotForLeader);
        }
    };
    let change = match change {
        Ok(change) => change,
        Err((refusal, why)) => return Ok(MembersResponseV1::Refused(refusal, why)),
    };

    match raft_node.propose(Command::BeginMemberChange(change)).await? {
        Outcome::MemberChangeStarted(StartOutcome::Started(id)) => {
            let report = ReportV1 { begun: Some(id), ..build_report(raft_node) };
            Ok(MembersResponseV1::Report(Box::new(report)))
        }
        Outcome::MemberChangeStarted(StartOutcome::Busy) => Ok(busy(raft_node)),
        _ => Err(MembersRpcError::NotStarted),
    }
}

type Refused = (RefusalV1, String);

fn busy(raft_node: &RaftNode) -> MembersResponseV1 {
    let running = match build_report(raft_node).operation {
        Some(operation) => {
            let by = operation.by.map_or_default(|by| format!(" by {by}"));
            format!("a {} of {}{by} is in progress ({})", operation.kind, operation.node, operation.step)
        }
        None => "another operation is in progress".to_owned(),
    };

    let why = format!("{running}: wait for it to finish; `quorumgate cluster status` shows its progress");
    MembersResponseV1::Refused(RefusalV1::Busy, why)
}

fn leave(raft_node: &RaftNode, node: &str) -> Result<MemberChange, Refused> {
    check_idle(raft_node)?;
    let id = member(raft_node, node)?;
    let mut after = voters(raft_node);
    after.remove(&id);
    if after.is_empty() {
        let why = format!("{node} is the only voter: to shut down the cluster, stop its process");
        return Err((RefusalV1::Unsafe, why));
    }
    check_quorum(raft_node, node, &after)?;
    Ok(MemberChange::Leave { id: RaftId(id) })
}

fn replace(raft_node: &RaftNode, old: &str, new: &str) -> Result<MemberChange, Refused> {
    check_idle(raft_node)?;
    if old == new {
        let why = format!(
            "{old} cannot replace itself. If it lost its disk, start it with an empty data directory; it \
             takes over its previous membership automatically"
        );
        return Err((RefusalV1::Unsafe, why));
    }

    let old_id = member(raft_node, old)?;
    let new_id = member(raft_node, new)?;
    if RaftId(new_id).is_non_voter() {
        let why = format!(
            "{new} is a non-voter, and cannot be promoted: start a node with `cluster.role: voter` instead"
        );
        return Err((RefusalV1::Unsafe, why));
    }

    let mut after = voters(raft_node);
    after.remove(&old_id);
    after.insert(new_id);
    if after.len() > VOTERS_MAX {
        let why = format!(
            "{old} is a learner, and the cluster already has {VOTERS_MAX} voters: name a voter to replace, \
             or use `cluster leave {old}`"
        );
        return Err((RefusalV1::Unsafe, why));
    }
    check_quorum(raft_node, old, &after)?;

    Ok(MemberChange::Replace { old: RaftId(old_id), new: RaftId(new_id) })
}

fn check_idle(raft_node: &RaftNode) -> Result<(), Refused> {
    let running = raft_node.shared.replicated.lock().state.members().operation().is_some();
    match busy(raft_node) {
        MembersResponseV1::Refused(refusal, why) if running => Err((refusal, why)),
        _ => Ok(()),
    }
}

fn member(raft_node: &RaftNode, node: &str) -> Result<u64, Refused> {
    let members = raft_node.members();
    let found = members.iter().find(|(_, name)| name == node).map(|(id, _)| *id);
    found.ok_or_else(|| {
        let mut names: Vec<&str> = members.iter().map(|(_, name)| name.as_str()).collect();
        names.sort_unstable();
        let why = format!(
            "there is no member {node}; the members are {}. To add one, start a new node with \
             `cluster.peers` set; it joins automatically",
            names.join(", ")
        );
        (RefusalV1::Unknown, why)
    })
}

fn voters(raft_node: &RaftNode) -> BTreeSet<u64> {
    raft_node.role.borrow().membership.membership().voter_ids().collect()
}

/// Checks that a majority of the voters `after` the change is running.
fn check_quorum(raft_node: &RaftNode, gone: &str, after: &BTreeSet<u64>) -> Result<(), Refused> {
    let mut running = raft_node.responsive_members(RESPONSIVE_WITHIN);
    running.insert(raft_node.raft_id.0);
    let run = after.intersection(&running).count();
    let need = after.len() / 2 + 1;
    if run >= need {
        return Ok(());
    }

    let why = format!(
        "without {gone}, {run} of {} voters would be running, but a quorum needs {need}: start the other \
         voters first, or remove one that is down",
        after.len()
    );
    Err((RefusalV1::Unsafe, why))
}

/// Builds the report. Only the leader knows the operation's step and each member's match index.
fn build_report(raft_node: &RaftNode) -> ReportV1 {
    let (operation, ended) = {
        let replicated = raft_node.shared.replicated.lock();
        let members = replicated.state.members();
        (members.operation().cloned(), members.finished().clone())
    };
    let name = |name: &NodeName| name.as_str().to_owned();

    let progress = raft_node.progress.lock().clone();
    let operation = operation.map(|operation| {
        let progress = progress.filter(|progress| progress.id == operation.id);
        ProgressV1 {
            id: operation.id,
            kind: operation.change.kind().to_owned(),
            node: name(&operation.node),
            by: operation.by.as_ref().map(name),
            step: progress.as_ref().map_or("starting", |progress| progress.step).to_owned(),
            since_ms: progress.as_ref().map_or(0, |progress| progress.since.elapsed().as_millis() as u64),
            entries: progress.and_then(|progress| progress.entries),
        }
    });

    let ended = ended
        .iter()
        .map(|finished| EndedV1 {
            id: finished.operation.id,
            kind: finished.operation.change.kind().to_owned(),
            node: name(&finished.operation.node),
            by: finished.operation.by.as_ref().map(name),
            failed: finished.failed.clone(),
        })
        .collect();

    let (last_index, matched) = raft_node.matched();
    let matched = matched.into_iter().collect();

    let served = raft_node.served.lock();
    let serving = served.iter().map(|(id, MemberReport { serving, .. })| ServingV1 {
        node: *id,
        revision: serving.revision.0,
        problem: serving.problem.as_deref().map(str::to_owned),
    });

    let ms = |silent: Duration| silent.as_millis() as u64;
    let silent = raft_node.silence_by_member().into_iter().map(|(id, silent)| (id, silent.map(ms))).collect();

    ReportV1 { operation, ended, begun: None, last_index, matched, silent, serving: serving.collect() }
}

/// Serves another member's membership RPC.
pub(crate) async fn serve(
    context: &Arc<Context>,
    from: RaftId,
    request: MembersV1,
) -> Result<MembersResponseV1, MembersRpcError> {
    let raft_node = context.raft_node().ok_or(MembersRpcError::NoCluster)?;
    match request {
        MembersV1::Drain(id) => removal::serve_drain(context, &raft_node, from, id),
        MembersV1::Removed(id) => removal::serve_removed(context, &raft_node, from, id).await,
        request => serve_on_leader(&raft_node, &request).await,
    }
}
