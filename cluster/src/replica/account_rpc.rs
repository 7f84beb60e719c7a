//! Sends account commands to the leader, and serves them there.

use std::time::Duration;

use state::accounts::{AccountCommand, AccountOutcome};
use state::codec;
use state::leader::AccountRequest;
use state::lease::LeaseError;
use state::proposal::ProposeError;
use tokio::time::{Instant, sleep, timeout};

use super::change::{await_activation, reject_old_state};
use super::views::publish;
use super::{calendar, lease_rpc};
use crate::context::Context;
use crate::context::raft_node::RaftNode;
use crate::context::slot_requests::SlotRequest;
use crate::peer::message::accounts::{AccountResponseV1, CommittedV1};
use crate::peer::message::kind;

/// Timeout for the leader to commit a command.
const COMMIT_TIMEOUT: Duration = Duration::from_secs(4);
/// Timeout for all attempts together. Longer than a failover.
const PROPOSE_TIMEOUT: Duration = Duration::from_secs(15);
const RETRY_INTERVAL: Duration = Duration::from_millis(100);
/// Timeout for this node to apply what the leader has committed.
const APPLY_TIMEOUT: Duration = Duration::from_secs(2);

/// A change of the accounts. Retries are safe, because each is idempotent.
#[derive(Clone, Debug)]
pub(crate) enum Proposal {
    Command(AccountCommand),
    /// Sets the calendar back to the voters' clocks.
    SetBack,
}

/// One attempt.
pub(super) async fn send(context: &Context, proposal: Proposal) -> Result<CommittedV1, LeaseError> {
    let raft_node = lease_rpc::switched_node(context)?;
    if raft_node.is_leader() {
        return commit(context, &raft_node, proposal).await;
    }
    let (kind, payload) = match &proposal {
        Proposal::Command(command) => (kind::ACCOUNTS, codec::encode(command)),
        Proposal::SetBack => (kind::SET_BACK, Vec::new()),
    };
    match lease_rpc::call(context, &raft_node, kind, payload).await? {
        AccountResponseV1::Applied(committed) => Ok(committed),
        AccountResponseV1::Error(error) => Err(error.into()),
    }
}

/// Retries until the proposal is committed, then waits for this node's view to show it.
pub(super) async fn propose(context: &Context, proposal: Proposal) -> Result<CommittedV1, ProposeError> {
    let raft_node = context.raft_node().ok_or(ProposeError::NoLeader)?;
    reject_old_state(context)?;
    if matches!(&proposal, Proposal::Command(command) if !command.is_within_limits()) {
        return Err(ProposeError::Rejected(
            "the request has too many accounts, or a name that is too long".into(),
        ));
    }

    let deadline = Instant::now() + PROPOSE_TIMEOUT;
    let mut was_sent = false;
    while Instant::now() < deadline && (was_sent || !context.quorum().is_lost()) {
        // An entry that a leader accepts without a quorum may be committed long after the operator has given
        // up.
        if context.quorum().is_held() {
            was_sent = true;
            if let Ok(committed) = send(context, proposal.clone()).await {
                publish_once_applied(context, &raft_node, committed.index).await;
                return Ok(committed);
            }
        }
        sleep(RETRY_INTERVAL).await;
    }

    Err(if was_sent { ProposeError::Unknown } else { ProposeError::NoLeader })
}

/// Publishes a view that includes the entry at `index`, unless this node does not apply that entry in time.
async fn publish_once_applied(context: &Context, raft_node: &RaftNode, index: u64) {
    let mut applied = raft_node.shared.applied.clone();
    let is_applied = async { applied.wait_for(|applied| *applied >= index).await.is_ok() };
    if timeout(APPLY_TIMEOUT, is_applied).await == Ok(true) {
        publish(context, raft_node, false);
    }
}

/// Serves another member's proposal, which the caller has authorized.
pub(super) async fn serve(context: &Context, raft_node: &RaftNode, proposal: Proposal) -> AccountResponseV1 {
    match commit(context, raft_node, proposal).await {
        Ok(committed) => AccountResponseV1::Applied(committed),
        Err(error) => AccountResponseV1::Error((&error).into()),
    }
}

/// Commits a proposal on the leader. For an operator's change, also waits until it is active on all members,
/// so that none rejects a request after the grant that allows it.
async fn commit(
    context: &Context,
    raft_node: &RaftNode,
    proposal: Proposal,
) -> Result<CommittedV1, LeaseError> {
    let request = match proposal {
        Proposal::Command(command) => AccountRequest::Command(command),
        Proposal::SetBack => {
            let time = calendar::majority_time(raft_node, context.world.clock.boot());
            AccountRequest::SetBack(time.ok_or(LeaseError::NotLeader)?.not_passed)
        }
    };
    let is_set_back = matches!(request, AccountRequest::SetBack(_));

    let outcome = timeout(COMMIT_TIMEOUT, raft_node.call_slot(|reply| SlotRequest::Accounts(request, reply)));
    let outcome = outcome.await.unwrap_or(Err(LeaseError::Overloaded))?;
    let index = raft_node.shared.replicated.lock().applied_index();

    let mut unconfirmed = Vec::new();
    if is_set_back || matches!(outcome, AccountOutcome::Adjusted(Ok(_))) {
        let adjusted_at = raft_node.shared.replicated.lock().adjusted_at;
        unconfirmed =
            await_activation(context, raft_node, |report| report.applied >= adjusted_at).await.unconfirmed;
    }
    Ok(CommittedV1 { index, outcome, unconfirmed })
}
