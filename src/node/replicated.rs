//! Connects the data plane to the Raft replica. The data plane knows only the traits, so it builds without
//! Raft.

use std::sync::Arc;

use cluster::replica::Replica;
use state::accounts::{AccountCommand, Accounts, ReportItem};
use state::approvals::{ApprovalId, ApprovalReply, ApprovalRequest};
use state::draws::{DrawReport, ReportPace};
use state::idempotency::{CompletedCall, IdempotencyChange, IdempotencyStatus};
use state::ids::{RaftId, SessionId};
use state::lease::{LeaseError, LeaseRequest, LeaseResponse};
use state::outage::Outage;
use state::proposal::ProposeError;
use state::replica::LedgerReplica;
use tokio::sync::watch;
use world::capacity::Owner;
use world::{BootNs, BoxFuture};

use proxy::steps::ProposeIdempotency;
use proxy::upstream::capacity::SharedCapacity;
use quota::Ledger;
use quota::accounts::AccountLedger;

/// The cluster's token buckets and accounts.
pub struct ReplicatedLedger(pub Replica);

impl Ledger for ReplicatedLedger {
    fn register(&self, nonce: u128) -> BoxFuture<'static, Result<SessionId, LeaseError>> {
        Box::pin(self.0.register(nonce))
    }

    fn request_leases(&self, request: LeaseRequest) -> BoxFuture<'static, Result<LeaseResponse, LeaseError>> {
        Box::pin(self.0.request_leases(request))
    }

    fn report_draws(
        &self,
        report: DrawReport,
        pace: ReportPace,
    ) -> BoxFuture<'static, Result<(), LeaseError>> {
        Box::pin(self.0.report_draws(report, pace))
    }

    fn request_approval(
        &self,
        request: ApprovalRequest,
    ) -> BoxFuture<'static, Result<ApprovalReply, LeaseError>> {
        Box::pin(self.0.request_approval(request))
    }

    fn cancel_approval(&self, session: SessionId, id: ApprovalId) {
        self.0.cancel_approval(session, id);
    }

    fn replicas(&self) -> watch::Receiver<Arc<LedgerReplica>> {
        self.0.ledger().clone()
    }

    fn view_lease(&self) -> Option<BootNs> {
        self.0.view_lease()
    }

    fn outage(&self, now: BootNs) -> Option<Outage> {
        self.0.outage(now)
    }
}

impl AccountLedger for ReplicatedLedger {
    fn accounts(&self) -> watch::Receiver<Arc<Accounts>> {
        self.0.accounts()
    }

    fn send(&self, command: AccountCommand) -> BoxFuture<'static, Result<(), LeaseError>> {
        Box::pin(self.0.send_account_command(command))
    }

    fn view_lease(&self) -> Option<BootNs> {
        self.0.view_lease()
    }

    fn outage(&self, now: BootNs) -> Option<Outage> {
        self.0.outage(now)
    }

    fn node(&self) -> Option<RaftId> {
        self.0.view().raft_id
    }
}

/// The cluster's idempotency records, behind this node's limit on concurrent proposals.
pub struct ReplicatedStore {
    pub replica: Replica,
    pub capacity: SharedCapacity,
}

impl ProposeIdempotency for ReplicatedStore {
    fn propose(
        &self,
        owner: &Owner,
        change: IdempotencyChange,
    ) -> BoxFuture<'static, Result<IdempotencyStatus, ProposeError>> {
        let replica = self.replica.clone();
        let capacity = self.capacity.clone();
        let owner = owner.clone();
        Box::pin(async move {
            let _permit = capacity.proposal_permit(&owner).await?;
            replica.change_idempotency(change).await
        })
    }

    fn commit_report(
        &self,
        call: CompletedCall,
        costs: Vec<ReportItem>,
    ) -> BoxFuture<'static, Result<IdempotencyStatus, ProposeError>> {
        let replica = self.replica.clone();
        let capacity = self.capacity.clone();
        Box::pin(async move {
            let _permit = capacity.proposal_permit(&call.origin.owner).await?;
            replica.commit_keyed_report(call, costs).await
        })
    }
}
