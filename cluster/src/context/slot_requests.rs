//! Requests to the leader slot, from local tasks or on behalf of other nodes.

use tokio::sync::oneshot;

use state::accounts::AccountOutcome;
use state::approvals::{ApprovalId, ApprovalReply, ApprovalRequest};
use state::command::{ConfigChange, Register};
use state::draws::{DrawReport, ReportPace};
use state::ids::{RaftId, Revision, SessionId};
use state::leader::{AccountRequest, ChangeError};
use state::lease::{LeaseError, LeaseRequest, LeaseResponse};
use state::tenants::TenantsChange;

/// Capacity of the slot's queue.
pub(crate) const SLOT_QUEUE_MAX: usize = 256;

pub(crate) enum SlotRequest {
    /// A lease batch from the gateway of the given member.
    Ask(RaftId, LeaseRequest, oneshot::Sender<Result<LeaseResponse, LeaseError>>),
    /// A report of the given member's draws. The response confirms only that it is queued.
    Draws(RaftId, DrawReport, ReportPace, oneshot::Sender<Result<(), LeaseError>>),
    Approve(RaftId, ApprovalRequest, oneshot::Sender<Result<ApprovalReply, LeaseError>>),
    CancelApproval(RaftId, SessionId, ApprovalId),
    Register(Register, oneshot::Sender<Result<SessionId, LeaseError>>),
    Document(ConfigChange, oneshot::Sender<Result<Revision, ChangeError>>),
    Tenants(TenantsChange, oneshot::Sender<Result<u64, ChangeError>>),
    Accounts(AccountRequest, oneshot::Sender<Result<AccountOutcome, LeaseError>>),
}

impl SlotRequest {
    /// Responds that this node is not the leader. The caller may have stopped waiting.
    pub fn refuse(self) {
        match self {
            Self::Ask(_, _, reply) => drop(reply.send(Err(LeaseError::NotLeader))),
            Self::Draws(.., reply) => drop(reply.send(Err(LeaseError::NotLeader))),
            Self::Approve(.., reply) => drop(reply.send(Err(LeaseError::NotLeader))),
            Self::CancelApproval(..) => {}
            Self::Register(_, reply) => drop(reply.send(Err(LeaseError::NotLeader))),
            Self::Accounts(_, reply) => drop(reply.send(Err(LeaseError::NotLeader))),
            Self::Document(_, reply) => drop(reply.send(Err(ChangeError::NotProposed))),
            Self::Tenants(_, reply) => drop(reply.send(Err(ChangeError::NotProposed))),
        }
    }
}
