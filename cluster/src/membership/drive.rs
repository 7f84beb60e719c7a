//! Executes the current membership operation while this node is the leader, and adds and removes the learners
//! of non-voters between its steps. One task does both, because Raft accepts one membership change at a time.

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
const DRAIN_TIMEOUT: Duration = Duration::from_mins(2);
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

/// Plans and executes one step after another, for as long as this node leads `term`.
async fn lead(context: &Arc<Context>, raft_node: &Arc<RaftNode>, term: u64) {
    let leads = || raft_node.role.borrow().leading == Some(term);

    // Apply all entries of earlier leaders first, so that a finished operation is not restarted.
    while leads() && (raft_node.needs_switch() || !caught_up_with_the_log(raft_node).await) {
        sleep(POLL_INTERVAL).await;
    }

    let mut state = OperationState::new(0);
    let mut role = raft_node.role.clone();
    let mut applied = raft_node.shared.applied.clone();
    while leads() {
        role.borrow_and_update();
        applied.borrow_and_update();
        let are_learners_current = update_learners(raft_node).await;

        let (operation, step) = plan_step(raft_node, &mut state);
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

        publish_progress(raft_node, operation.as_ref(), &step, &mut state);
        if let Err(error) = execute(context, raft_node, operation.as_ref(), step, &mut state).await {
            let reason = error.to_string();
            if reason != state.last_error {
                tracing::warn!(step = state.step, %reason, "retrying a step of the membership operation");
                state.last_error = reason;
            }
            sleep(POLL_INTERVAL).await;
        }
    }
}

/// Returns the current operation and the next step. Resets `state` if the operation has changed.
fn plan_step(raft_node: &RaftNode, state: &mut OperationState) -> (Option<Operation>, Option<Step>) {
    let (operation, no_removals) = {
        let replicated = raft_node.shared.replicated.lock();
        let members = replicated.state.members();
        (members.operation().cloned(), members.leaving().next().is_none())
    };

    let id = operation.as_ref().map_or(0, |operation| operation.id);
    if state.id != id {
        *state = OperationState::new(id);
    }

    let role = raft_node.role.borrow();
    let input = PlanInput {
        caught_up: state.caught_up,
        handed_back: state.handed_back,
        view_ended: state.view_ended || no_removals,
        responsive: raft_node.responsive_members(state.since.elapsed()),
        failed: state.failed.as_deref(),
        ..PlanInput::of(role.membership.membership(), raft_node.raft_id.0)
    };
    let step = plan::next(operation.as_ref(), &input);
    (operation, step)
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
    state: &mut OperationState,
) {
    let name = name_of(step);
    if state.step != name {
        state.step = name;
        state.step_since = Instant::now();
        state.reached = Instant::now();
        state.pace = CatchUp::new(Instant::now());
        if let Some(Operation { node, by, change, .. }) = operation {
            tracing::info!(
                kind = change.kind(),
                %node,
                by = ?by.as_ref().map(|by| by.as_str()),
                step = name,
                "membership operation in progress"
            );
        }
    }

    *raft_node.progress.lock() =
        Some(Progress { id: state.id, step: name, since: state.since, entries: None });
}

async fn execute(
    context: &Arc<Context>,
    raft_node: &Arc<RaftNode>,
    operation: Option<&Operation>,
    step: Step,
    state: &mut OperationState,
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
            catch_up(raft_node, id, state);
            sleep(POLL_INTERVAL).await;
            Ok(())
        }
        Step::TransferLeadership => transfer_leadership(raft_node, state).await,
        Step::Drain(id) => {
            poll_drain(context, raft_node, id, state).await;
            Ok(())
        }
        Step::AwaitViewEnd => {
            let now = context.world.clock.boot();
            let views_end = *state.views_end.get_or_insert(now.plus(VIEW_LEASES_EXPIRE_AFTER));
            state.view_ended = now >= views_end;
            sleep(POLL_INTERVAL).await;
            Ok(())
        }
        Step::Fail(why) => {
            state.failed = Some(why.to_owned());
            Ok(())
        }
        Step::End => {
            let operation = operation.ok_or(StepError::NoOperation)?;
            end(context, raft_node, operation, state.failed.clone()).await
        }
    }
}

async fn transfer_leadership(raft_node: &RaftNode, state: &mut OperationState) -> Result<(), StepError> {
    if state.step_since.elapsed() > TRANSFER_TIMEOUT {
        state.failed = Some("no other voter took over leadership".to_owned());
        return Ok(());
    }

    if raft_node.transfer_leadership(TRANSFER_TIMEOUT, &raft_node.other_voters()).await {
        Ok(())
    } else {
        Err(StepError::NoSuccessor)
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

fn catch_up(raft_node: &RaftNode, id: u64, state: &mut OperationState) {
    let (last, matched_by_member) = raft_node.matched();
    let matched = matched_by_member.get(&id).copied().flatten();
    let now = Instant::now();
    state.pace.observe(matched, last, raft_node.transfers.bytes(id), now);

    if let Some(progress) = raft_node.progress.lock().as_mut() {
        progress.entries = Some((matched.unwrap_or(0), last));
    }

    if *raft_node.abandoned_operation.lock() == Some(state.id) {
        state.failed = Some("the learner is down, and a new node of the same name is joining".to_owned());
    } else if state.pace.is_caught_up() {
        state.caught_up = true;
    } else if state.pace.is_stalled(now) {
        let has = matched.map_or("no entry".to_owned(), |index| format!("entry {index}"));
        state.failed = Some(format!(
            "the learner has {has} of {last} and made no progress for {} s",
            STALLED_MAX.as_secs()
        ));
    }
}

/// Polls whether the leaving member has drained. The first poll starts the drain.
async fn poll_drain(context: &Context, raft_node: &RaftNode, id: u64, state: &mut OperationState) {
    let Some(target) = raft_node.member(id) else {
        state.handed_back = true;
        return;
    };

    match call(context, &target, &MembersV1::Drain(id)).await {
        Ok(MembersResponseV1::Ready) => {
            state.handed_back = true;
            state.view_ended = true;
        }
        Ok(_) => state.reached = Instant::now(),
        Err(reason) if state.reached.elapsed() > UNREACHABLE_MAX => {
            tracing::warn!(
                node = %target.name,
                %reason,
                "the leaving member does not respond; removing it and counting its leases as spent"
            );
            state.handed_back = true;
        }
        Err(_) => {}
    }

    if state.step_since.elapsed() > DRAIN_TIMEOUT {
        tracing::warn!(
            node = %target.name,
            within = ?DRAIN_TIMEOUT,
            "the leaving member did not drain in time; removing it anyway"
        );
        state.handed_back = true;
    }

    sleep(POLL_INTERVAL).await;
}

async fn call(
    context: &Context,
    target: &Target,
    request: &MembersV1,
) -> Result<MembersResponseV1, StepError> {
    let payload = Bytes::from(codec::encode(request));
    let response = context.peers.call(target, Lane::Control, kind::MEMBERS, payload, RPC_TIMEOUT).await;
    Ok(codec::decode(&response?)?)
}

async fn end(
    context: &Arc<Context>,
    raft_node: &RaftNode,
    operation: &Operation,
    failed: Option<String>,
) -> Result<(), StepError> {
    // The state forgets the member's address when the operation finishes.
    let removed = if failed.is_some() { None } else { removed_member(raft_node, operation) };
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
        tokio::spawn(notify_removed(context.clone(), removed));
    }
    Ok(())
}

/// The member that a leave or replace operation removes.
fn removed_member(raft_node: &RaftNode, operation: &Operation) -> Option<Target> {
    let id = match &operation.change {
        MemberChange::Join { .. } => return None,
        MemberChange::Leave { id } | MemberChange::Replace { old: id, .. } => *id,
    };

    let member = raft_node.shared.replicated.lock().state.members().get(id).cloned()?;
    let name = member.name.as_str().to_owned();
    target(id.0, &PeerNode { name, address: member.address })
}

/// A removed node receives no more log entries, so it would otherwise learn of its removal only from its next
/// join request.
async fn notify_removed(context: Arc<Context>, removed: Target) {
    let id = removed.raft_id.map_or(0, |id| id.0);
    for _ in 0..NOTIFY_ATTEMPTS {
        if call(&context, &removed, &MembersV1::Removed(id)).await.is_ok() {
            return;
        }
        sleep(RPC_TIMEOUT).await;
    }
}
