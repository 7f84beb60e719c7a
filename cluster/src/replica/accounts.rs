//! The methods of [`Replica`] for accounts and the calendar.

use std::future::Future;
use std::sync::Arc;

use state::accounts::{
    AccountCommand, AccountId, AccountOutcome, Accounts, AdjustError, Adjusted, Adjustment, Delivered,
    KeyedReport, ReportItem,
};
use state::calendar::VoterClocks;
use state::idempotency::{CompletedCall, IdempotencyStatus};
use state::ids::LimitId;
use state::lease::LeaseError;
use tokio::sync::{oneshot, watch};

use super::account_rpc::Proposal;
use super::run::Request;
use super::{ProposeError, Replica};
use crate::peer::message::accounts::CommittedV1;

/// The response of the cluster to a grant, reset or void.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AdjustResponse {
    pub result: Result<Adjusted, AdjustError>,
    /// Names of members that have not confirmed it. Their view leases have expired.
    pub unconfirmed: Vec<String>,
}

impl Replica {
    /// Subscribes to the accounts in this node's replica. Each value is an immutable, copy-on-write version.
    ///
    /// While [`Replica::view_lease`] is valid, the latest value has every change, including the calendar's,
    /// that was due when the lease began.
    pub fn accounts(&self) -> watch::Receiver<Arc<Accounts>> {
        self.accounts.clone()
    }

    /// The accounts with every report and grant that was committed before this call. `None` without a quorum.
    pub async fn accounts_confirmed(&self) -> Option<Arc<Accounts>> {
        Some(self.read_current().await?.state.accounts().clone())
    }

    /// Sends a command of this node's holder to the leader, and returns after the commit. This node may not
    /// have applied it yet. The caller may drop the future at any time.
    ///
    /// # Errors
    /// [`LeaseError`]. The command may or may not be applied; send the same one again.
    pub fn send_account_command(
        &self,
        command: AccountCommand,
    ) -> impl Future<Output = Result<(), LeaseError>> + Send + 'static {
        self.send(move |reply| Request::AccountCommand(command, reply))
    }

    /// Books the costs of a report to the quota service and stores its key, unless the key has a record.
    /// Returns when this node has applied that. The cluster must support [`AccountCommand::KeyedReport`].
    ///
    /// # Errors
    /// See [`ProposeError`]. It is safe to repeat the report with the same key.
    pub async fn commit_keyed_report(
        &self,
        call: CompletedCall,
        items: Vec<ReportItem>,
    ) -> Result<IdempotencyStatus, ProposeError> {
        let node = self.view().raft_id.ok_or(ProposeError::NoLeader)?;
        let command = AccountCommand::KeyedReport(Box::new(KeyedReport { node, call, items }));
        match self.propose_accounts(Proposal::Command(command)).await?.outcome {
            AccountOutcome::Reported(status) => Ok(status),
            AccountOutcome::None | AccountOutcome::Adjusted(_) => Err(ProposeError::Unknown),
        }
    }

    /// Grants an amount, or resets an account. Returns when every member has applied it, or lists those that
    /// have not.
    ///
    /// # Errors
    /// See [`ProposeError`]. It is safe to repeat the adjustment with the same ID.
    pub async fn adjust_account(&self, adjustment: Adjustment) -> Result<AdjustResponse, ProposeError> {
        self.adjust(AccountCommand::Adjust(adjustment)).await
    }

    /// Takes back what is left of a grant. Returns as [`Replica::adjust_account`] does.
    ///
    /// # Errors
    /// See [`ProposeError`]. It is safe to repeat.
    pub async fn void_grant(&self, quota: LimitId, id: Arc<str>) -> Result<AdjustResponse, ProposeError> {
        self.adjust(AccountCommand::Void(quota, id)).await
    }

    /// Makes all nodes return their prefetch of an account. Returns after the commit, and before they have.
    ///
    /// # Errors
    /// See [`ProposeError`]. It is safe to repeat.
    pub async fn recall_prefetch(&self, account: AccountId) -> Result<(), ProposeError> {
        self.propose_accounts(Proposal::Command(AccountCommand::Recall(account))).await.map(drop)
    }

    async fn adjust(&self, command: AccountCommand) -> Result<AdjustResponse, ProposeError> {
        let committed = self.propose_accounts(Proposal::Command(command)).await?;
        match committed.outcome {
            AccountOutcome::Adjusted(result) => {
                Ok(AdjustResponse { result, unconfirmed: committed.unconfirmed })
            }
            AccountOutcome::None | AccountOutcome::Reported(_) => Err(ProposeError::Unknown),
        }
    }

    /// Records that webhooks were sent for at most [`AccountCommand::ITEMS_MAX`] accounts.
    ///
    /// # Errors
    /// See [`ProposeError`].
    pub async fn mark_delivered(&self, marks: Vec<Delivered>) -> Result<(), ProposeError> {
        self.propose_accounts(Proposal::Command(AccountCommand::MarkDelivered(marks))).await.map(drop)
    }

    /// Sets a calendar that is ahead of the voters' clocks back to them. Returns the members that have not
    /// confirmed it.
    ///
    /// # Errors
    /// See [`ProposeError`].
    pub async fn set_calendar_back(&self) -> Result<Vec<String>, ProposeError> {
        Ok(self.propose_accounts(Proposal::SetBack).await?.unconfirmed)
    }

    /// The voters' wall clocks, or `None` if the leader is unreachable.
    pub async fn voter_clocks(&self) -> Option<VoterClocks> {
        let (reply, response) = oneshot::channel();
        self.requests.try_send(Request::VoterClocks(reply)).ok()?;
        response.await.ok()?
    }

    async fn propose_accounts(&self, proposal: Proposal) -> Result<CommittedV1, ProposeError> {
        self.propose(|reply| Request::ProposeAccounts(proposal, reply)).await
    }
}
