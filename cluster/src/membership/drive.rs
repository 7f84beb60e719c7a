//! Executes the current membership operation while this node is the leader, and adds and removes the learners of non-voters between
//! its steps. One task does both, because Raft accepts one membership change at a time.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use state::codec;
use state::codec::CodecError;
use state::command::Command;
use state::members::{MemberChange, Operation};
use tokio::time::{Instant, sleep, timeout};
use world::BootNs;

use super::catch_up::{CatchUp, STALLED_MAX};
use super::non_voters;
use super::plan::{self, PlanInput, Step};
use crate::context::Context;
use crate::context::quorum::VIEW_LEASES_EXPIRE_AFTER;
use crate::context::raft_node::{CommitError, Progress, RaftNode};
use crate::peer::message::kind;
use crate::peer::message::members::{MembersResponseV1, MembersV1};
use crate::peer::{CallError, Lane, Target};
use crate::raft::network::target;
use crate::raft::types::{ChangeMembers, PeerNode, ReadPolicy};

const POLL_INTERVAL: Duration = Duration::from_millis(50);
const CHANGE_TIMEOUT: Duration = Duration::from_secs(5);
const READ_TIMEOUT: Duration = Duration::from_secs(1);
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(10);
const RPC_TIMEOUT: Duration = Duration::from_secs(1);
/// A leaving member that is unreachable for this long is removed anyway. Its leases expire.
const UNREACHABLE_MAX: Duration = Duration::from_secs(5);
/// A leaving member that has not drained after this long is removed anyway.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(120);
/// Attempts to notify a removed node.
const NOTIFY_ATTEMPTS: usize = 5;

/// Why a step has to be retried.
#[derive(Debug, thiserror::Error)]
enum StepError {
    #[error(transparent)]
    Commit(#[from] CommitError),
    #[error(transparent)]
    Call(#[from] CallError),
    #[error(transparent)]
    Codec(#[from] CodecError),
    #[error("no other voter has taken over leadership yet")]
    NoSuccessor,
    #[error("there is no operation to finish")]
    NoOperation,
}

/// The leader's unreplicated state of an operation.
struct OperationState {
    id: u64,
    /// When this leader learned of the operation.
    since: Instant,
    step: &'static str,
    /// When the current step started.
    step_since: Instant,
    /// When the view leases of removed members expire.
    views_end: Option<BootNs>,
    caught_up: bool,
    handed_back: bool,
    view_ended: bool,
    failed: Option<String>,
    /// The learner's catch-up progress.
    pace: CatchUp,
    /// When the leaving member last responded.
    reached: Instant,
    /// The last error that was logged, to suppress repeats.
    last_error: String,
}

impl OperationState {
    fn new(id: u64) -> Self {
        let now = Instant::now();
        Self {
            id,
            since: now,
            step: "",
            step_since: now,
            views_end: None,
            caught_up: false,
            handed_back: false,
            view_ended: false,
            failed: None,
            pace: CatchUp::new(now),
            reached: now,
            last_error: String::new(),
        }
    }
}

/// Runs until the Raft core stops.
pub(crate) async fn run(context: Arc<Context>, raft_node: Arc<RaftNode>) {
    let mut role = raft_node.role.clone();
    let mut applied = raft_node.shared.applied.clone();
    loop {
        let leading = role.borrow_and_update().leading;
        if let Some(term) = leading {
            lead(&context, &raft_node, term).await;
        }
        *raft_node.progress.lock() = None;
        tokio::select! {
            biased;
            changed = role.changed() => if changed.is_err() { return },
            // The role is a copy, so its sender may outlive the state machine.
            changed = applied.changed(), if leading.is_some() => if changed.is_err() { return },
        }
    }
}

async fn lead(context: &Arc<Context>, raft_node: &Arc<RaftNode>, term: u64) {
    let leads = || raft_node.role.borrow().leading == Some(term);
    // Apply all entries of earlier leaders first, so that a finished operation is not restarted.
    while leads() && !caught_up_with_the_log(raft_node).await {
        sleep(POLL_INTERVAL).await;
    }
    let mut memo = OperationState::new(0);
    let mut role = raft_node.role.clone();
    let mut applied = raft_node.shared.applied.clone();
    while leads() {
        role.borrow_and_update();
        applied.borrow_and_update();
        let are_learners_current = update_learners(raft_node).await;
        let (operation, no_removals) = {
            let replicated = raft_node.shared.replicated.lock();
            let members = replicated.state.members();
            (members.operation().cloned(), members.leaving().next().is_none())
        };
        let id = operation.as_ref().map_or(0, |operation| operation.id);
        if memo.id != id {
            memo = OperationState::new(id);
        }
        let step = {
            let role = raft_node.role.borrow();
            let now = PlanInput {
                caught_up: memo.caught_up,
                handed_back: memo.handed_back,
                view_ended: memo.view_ended || no_removals,
                responsive: raft_node.responsive_members(memo.since.elapsed()),
                failed: memo.failed.as_deref(),
                ..PlanInput::of(role.membership.membership(), raft_node.raft_id.0)
            };
            plan::next(operation.as_ref(), &now)
        };
        let Some(step) = step else {
            *raft_node.progress.lock() = None;
            if !are_learners_current {
                sleep(POLL_INTERVAL).await;
                continue;
            }
            tokio::select! {
                biased;
                changed = role.changed() => if changed.is_err() { return },
                changed = applied.changed() => if changed.is_err() { return },
            }
            continue;
        };
        publish_progress(raft_node, operation.as_ref(), &step, &mut memo);
        if let Err(error) = execute(context, raft_node, operation.as_ref(), step, &mut memo).await {
            let reason = error.to_string();
            if reason != memo.last_error {
                tracing::warn!(step = memo.step, %reason, "retrying a step of the membership operation");
                memo.last_error = reason;
            }
            sleep(POLL_INTERVAL).await;
        }
    }
}

/// Returns false if Raft's learners differed from the non-voters, and have to be compared again.
async fn update_learners(raft_node: &RaftNode) -> bool {
    let membership = raft_node.role.borrow().membership.clone();
    let learners = non_voters::learner_change(
        raft_node.shared.replicated.lock().state.members(),
        membership.membership(),
    );
    let Some(learners) = learners else { return true };
    if let Err(reason) = change(raft_node, learners, true).await {
        tracing::debug!(%reason, "retrying a change of the non-voters");
    }
    false
}

async fn caught_up_with_the_log(raft_node: &RaftNode) -> bool {
    let read = timeout(READ_TIMEOUT, raft_node.raft.get_read_log_id(ReadPolicy::ReadIndex)).await;
    let Ok(Ok((read, _))) = read else { return false };
    let index = read.index();
    let mut applied = raft_node.shared.applied.clone();
    matches!(timeout(READ_TIMEOUT, applied.wait_for(|applied| *applied >= index)).await, Ok(Ok(_)))
}

fn name_of(step: &Step) -> &'static str {
    match step {
        Step::FinishJoint(_) => "finishing the voter change",
        Step::AddLearner(..) => "adding a learner",
        Step::UpdateNode(..) => "changing the address",
        Step::CatchUp(_) => "catching up",
        Step::TransferLeadership => "transferring leadership",
        Step::Drain(_) => "handing back leases",
        Step::SetVoters(_) => "changing the voters",
        Step::RemoveLearners(_) => "removing a learner",
        Step::AwaitViewEnd => "waiting for the removed member's view lease to expire",
        Step::End => "finishing",
        Step::Fail(_) => "failing",
    }
}

fn publish_progress(
    raft_node: &RaftNode,
    operation: Option<&Operation>,
    step: &Step,
    memo: &mut OperationState,
) {
    let name = name_of(step);
    if memo.step != name {
        (memo.step, memo.step_since, memo.reached) = (name, Instant::now(), Instant::now());
        memo.pace = CatchUp::new(Instant::now());
        if let Some(Operation { node, by, change, .. }) = operation {
            tracing::info!(kind = change.kind(), %node, by = ?by.as_ref().map(|by| by.as_str()), step = name, "membership operation in progress");
        }
    }
    *raft_node.progress.lock() = Some(Progress { id: memo.id, step: name, since: memo.since, entries: None });
}

async fn execute(
    context: &Arc<Context>,
    raft_node: &Arc<RaftNode>,
    operation: Option<&Operation>,
    step: Step,
    memo: &mut OperationState,
) -> Result<(), StepError> {
    match step {
        Step::FinishJoint(voters) | Step::SetVoters(voters) => {
            change(raft_node, ChangeMembers::ReplaceAllVoters(voters), false).await
        }
        Step::AddLearner(id, node) => {
            change(raft_node, ChangeMembers::AddNodes(BTreeMap::from([(id, node)])), true).await
        }
        Step::UpdateNode(id, node) => {
            change(raft_node, ChangeMembers::SetNodes(BTreeMap::from([(id, node)])), true).await
        }
        Step::RemoveLearners(ids) => change(raft_node, ChangeMembers::RemoveNodes(ids), false).await,
        Step::CatchUp(id) => {
            catch_up(raft_node, id, memo);
            sleep(POLL_INTERVAL).await;
            Ok(())
        }
        Step::TransferLeadership => {
            if memo.step_since.elapsed() > TRANSFER_TIMEOUT {
                memo.failed = Some("no other voter took over leadership".to_owned());
                return Ok(());
            }
            if raft_node.transfer_leadership(TRANSFER_TIMEOUT, &raft_node.other_voters()).await {
                Ok(())
            } else {
                Err(StepError::NoSuccessor)
            }
        }
        Step::Drain(id) => {
            poll_drain(context, raft_node, id, memo).await;
            Ok(())
        }
        Step::AwaitViewEnd => {
            let now = context.world.clock.boot();
            memo.view_ended = now >= *memo.views_end.get_or_insert(now.plus(VIEW_LEASES_EXPIRE_AFTER));
            sleep(POLL_INTERVAL).await;
            Ok(())
        }
        Step::Fail(why) => {
            memo.failed = Some(why.to_owned());
            Ok(())
        }
        Step::End => {
            let operation = operation.ok_or(StepError::NoOperation)?;
            end(context, raft_node, operation, memo.failed.clone()).await
        }
    }
}

async fn change(
    raft_node: &RaftNode,
    members: ChangeMembers<u64, PeerNode>,
    retain: bool,
) -> Result<(), StepError> {
    match timeout(CHANGE_TIMEOUT, raft_node.raft.change_membership(members, retain)).await {
        Ok(Ok(_)) => Ok(()),
        // An earlier change may still be in progress.
        Ok(Err(error)) => Err(CommitError::Rejected(error.into()).into()),
        Err(_) => Err(CommitError::Timeout(CHANGE_TIMEOUT).into()),
    }
}

fn catch_up(raft_node: &RaftNode, id: u64, memo: &mut OperationState) {
    let (last, all) = raft_node.matched();
    let matched = all.get(&id).copied().flatten();
    let now = Instant::now();
    memo.pace.observe(matched, last, raft_node.transfers.bytes(id), now);
    if let Some(progress) = raft_node.progress.lock().as_mut() {
        progress.entries = Some((matched.unwrap_or(0), last));
    }
    if memo.pace.is_caught_up() {
        memo.caught_up = true;
    } else if memo.pace.is_stalled(now) {
        let has = matched.map_or("no entry".to_owned(), |index| format!("entry {index}"));
        memo.failed = Some(format!(
            "the learner has {has} of {last} and made no progress for {} s",
            STALLED_MAX.as_secs()
        ));
    }
}

/// Polls whether the leaving member has drained. The first poll starts the drain.
async fn poll_drain(context: &Context, raft_node: &RaftNode, id: u64, memo: &mut OperationState) {
    let Some(target) = raft_node.member(id) else { return memo.handed_back = true };
    match call(context, &target, &MembersV1::Drain(id)).await {
        Ok(MembersResponseV1::Ready) => (memo.handed_back, memo.view_ended) = (true, true),
        Ok(_) => memo.reached = Instant::now(),
        Err(reason) if memo.reached.elapsed() > UNREACHABLE_MAX => {
            tracing::warn!(node = %target.name, %reason, "the leaving member does not respond; removing it and counting its leases as spent");
            memo.handed_back = true;
        }
        Err(_) => {}
    }
    if memo.step_since.elapsed() > DRAIN_TIMEOUT {
        tracing::warn!(node = %target.name, within = ?DRAIN_TIMEOUT, "the leaving member did not drain in time; removing it anyway");
        memo.handed_back = true;
    }
    sleep(POLL_INTERVAL).await;
}

async fn call(
    context: &Context,
    target: &Target,
    question: &MembersV1,
) -> Result<MembersResponseV1, StepError> {
    let payload = Bytes::from(codec::encode(question));
    let answer = context.peers.call(target, Lane::Control, kind::MEMBERS, payload, RPC_TIMEOUT).await;
    Ok(codec::decode(&answer?)?)
}

async fn end(
    context: &Arc<Context>,
    raft_node: &RaftNode,
    operation: &Operation,
    failed: Option<String>,
) -> Result<(), StepError> {
    let removed = match &operation.change {
        _ if failed.is_some() => None,
        MemberChange::Join { .. } => None,
        MemberChange::Leave { id } | MemberChange::Replace { old: id, .. } => {
            let held = raft_node.shared.replicated.lock().state.members().get(*id).cloned();
            held.and_then(|member| {
                let name = member.name.as_str().to_owned();
                target(id.0, &PeerNode { name, address: member.address })
            })
        }
    };
    raft_node
        .propose(Command::FinishMemberChange { operation: operation.id, failed: failed.clone() })
        .await?;
    let kind = operation.change.kind();
    let node = &operation.node;
    match failed {
        None => tracing::info!(kind, %node, "membership operation done"),
        Some(why) => tracing::warn!(kind, %node, %why, "membership operation failed"),
    }
    if let Some(removed) = removed {
        let context = context.clone();
        // The node receives no more log entries, so it would otherwise learn of its removal only from its
        // next join request.
        tokio::spawn(async move {
            for _ in 0..NOTIFY_ATTEMPTS {
                let id = removed.raft_id.map_or(0, |id| id.0);
                if call(&context, &removed, &MembersV1::Removed(id)).await.is_ok() {
                    return;
                }
                sleep(RPC_TIMEOUT).await;
            }
        });
    }
    Ok(())
}
