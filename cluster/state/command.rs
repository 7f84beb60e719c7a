//! Log entries and their outcomes, in memory. The stored forms are in `peer::message`.

use std::sync::Arc;

use config::ids::ContractName;
use config::protocol::Feature;

use super::accounts::{AccountCommand, AccountOutcome, AccountsChange, CalendarChange};
use super::approvals::ApprovalsChange;
use super::draws::DrawsChange;
use super::ids::{ClusterTime, Key, LeaseId, RaftId, Revision, SessionId, Tokens};
use super::limits::InvalidLimit;
pub use super::members::Member;
use super::members::{MemberChange, StartOutcome};
use super::rate_shares::{ShareBatch, ShareOutcome};
use super::records::audit::AuditEntry;
use super::records::cache_purges::CachePurge;
use super::records::certificates::{CertificateChange, CertificateChangeError};
use super::records::contracts::ContractChunk;
use super::records::endpoint_sets::{EndpointSetsChange, EndpointSetsError};
use super::records::idempotency::{IdempotencyChange, IdempotencyStatus};
use super::records::keyring::{KeyringChange, KeyringError};
use super::records::tenants::{TenantsChange, TenantsError};
use super::revisions::RevisionNote;
use crate::PROTOCOL_MIN;
use crate::secret::SecretKey;

/// A command in the Raft log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Command {
    /// Formed by the leader. Its parts are applied in this order: stamp, configuration, tenants,
    /// accounts, registrations, batches, draws.
    Stamped(Stamped),
    /// Bootstraps the cluster. Always its first command.
    Bootstrap {
        /// Random and permanent.
        cluster_id: u128,
        /// Random. The key for hashing quota keys.
        secret: SecretKey,
        /// The bootstrap node.
        founder: Member,
    },
    /// Reserves a Raft ID for a joining node. The outcome is the ID.
    Admit(Member),
    /// Starts a membership operation, unless one is in progress.
    BeginMemberChange(MemberChange),
    /// Finishes a membership operation.
    FinishMemberChange {
        /// Log index of its `Begin`.
        operation: u64,
        /// The reason for its failure, or `None` on success.
        failed: Option<String>,
    },
    /// Changes API keys, revocations, operators or the cookie key.
    Keyring(KeyringChange),
    /// Claims an idempotency key, or records the result of its request.
    Idempotency(IdempotencyChange),
    /// Raises the cluster protocol, once all members support it.
    SetProtocol(u16),
    /// Confirms the trial that started with this revision.
    Confirm(Revision),
    /// Appends to the audit trail.
    Audit(AuditEntry),
    /// Stores a part of an OpenAPI contract.
    Contract(Arc<ContractChunk>),
    /// Adds a non-voter, if its name is free and there is room. The outcome is its Raft ID.
    AdmitNonVoter(Member),
    /// Removes non-voters that have stopped serving requests, and drops their sessions.
    RemoveNonVoters(Vec<RaftId>),
    /// Changes TLS certificates or ACME orders.
    Certificates(CertificateChange),
    /// Replaces or removes endpoint sets.
    EndpointSets(EndpointSetsChange),
    /// Removes responses from the cache of every node.
    PurgeCache(Arc<CachePurge>),
}

impl Command {
    /// What it mainly changes, for log messages.
    pub fn kind(&self) -> &'static str {
        match self {
            Self::Stamped(stamped) => stamped.kind(),
            Self::Bootstrap { .. }
            | Self::Admit(_)
            | Self::BeginMemberChange(_)
            | Self::FinishMemberChange { .. }
            | Self::AdmitNonVoter(_)
            | Self::RemoveNonVoters(_) => "membership",
            Self::Keyring(KeyringChange::Used(_)) => "key-usage",
            Self::Keyring(KeyringChange::Import(_)) => "key-import",
            Self::Keyring(_) => "credentials",
            Self::Idempotency(_) => "idempotency",
            Self::SetProtocol(_) => "protocol",
            Self::Confirm(_) => "confirmation",
            Self::Audit(_) => "audit",
            Self::Contract(_) => "contract",
            Self::Certificates(_) => "certificates",
            Self::EndpointSets(_) => "endpoint-sets",
            Self::PurgeCache(_) => "cache-purge",
        }
    }

    /// The protocol that a node must support in order to apply this command.
    pub fn protocol(&self) -> u16 {
        match self {
            // A node that does not support the new protocol must stop at this entry.
            Self::SetProtocol(protocol) => PROTOCOL_MIN.max(*protocol),
            Self::Idempotency(change) => change.protocol(),
            Self::Stamped(stamped) => stamped.protocol(),
            Self::Bootstrap { .. }
            | Self::Admit(_)
            | Self::BeginMemberChange(_)
            | Self::FinishMemberChange { .. }
            | Self::Keyring(_)
            | Self::Confirm(_)
            | Self::Audit(_)
            | Self::Contract(_)
            | Self::AdmitNonVoter(_)
            | Self::RemoveNonVoters(_)
            | Self::Certificates(_)
            | Self::EndpointSets(_)
            | Self::PurgeCache(_) => PROTOCOL_MIN,
        }
    }
}

/// An entry that carries cluster time. It is ignored if it is committed in a term other than `term`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Stamped {
    /// The term in which it was stamped.
    pub term: u64,
    /// Cluster time, read after the batches were closed.
    pub stamp: ClusterTime,
    pub document: Option<ConfigChange>,
    pub tenants: Option<TenantsChange>,
    pub accounts: Option<AccountsChange>,
    /// New sessions.
    pub registers: Vec<Register>,
    /// Reports and grants.
    pub batches: Vec<Batch>,
    pub draws: DrawsChange,
    pub approvals: ApprovalsChange,
}

impl Stamped {
    fn kind(&self) -> &'static str {
        if self.document.is_some() {
            return "configuration";
        }
        if self.tenants.is_some() {
            return "tenants";
        }

        match self.accounts.as_ref().map(|change| change.calendar) {
            Some(Some(CalendarChange::CatchUp)) => "scheduled-changes",
            Some(Some(CalendarChange::Advance(_) | CalendarChange::SetBack(_))) => "calendar",
            Some(None) => "usage",
            None => "rate-limits",
        }
    }

    fn protocol(&self) -> u16 {
        let commands = self.accounts.iter().flat_map(|change| &change.commands);
        let of_approvals = if self.approvals.is_empty() { PROTOCOL_MIN } else { Feature::Approvals.since() };
        commands.map(AccountCommand::protocol).fold(of_approvals, u16::max)
    }

    pub fn has_shares(&self) -> bool {
        self.batches.iter().any(|batch| batch.shares.is_some())
    }
}

/// A new gateway configuration.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConfigChange {
    /// Canonical JSON, in its [stored form](crate::stored_json).
    pub json: Arc<str>,
    /// If set, the change is rejected unless this is the active revision.
    pub expected: Option<Revision>,
    /// Identifies the request, so that a retry is not applied twice.
    pub request_id: u128,
    /// Author and reason. `None` in entries of protocol 1, and in tests.
    pub note: Option<Arc<RevisionNote>>,
}

/// Registers a session for a gateway process. The same node and nonce always get the same session.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Register {
    pub node: RaftId,
    /// Random, chosen by the process.
    pub nonce: u128,
}

/// One session's items.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Batch {
    pub session: SessionId,
    /// Increases with each batch of the session.
    pub seq: u64,
    /// In request order, without the items that needed no log entry.
    pub items: Vec<Item>,
    /// Applied before `items`.
    pub shares: Option<ShareBatch>,
}

impl Batch {
    pub(super) fn item_count(&self) -> usize {
        self.items.len() + self.shares.as_ref().map_or(0, |shares| shares.items.len())
    }
}

/// One key's report, and the leader's decision on it (docs/internals/ledger.md).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Item {
    pub key: Key,
    /// The lease that the gateway holds.
    pub lid: Option<LeaseId>,
    /// Tokens held when the batch was closed.
    pub held: Tokens,
    /// Tokens spent under `lid`. Without a lease: tokens that a node returns from its allowance, which only
    /// old logs have.
    pub spent: Tokens,
    /// Grant at least this or nothing.
    pub min: Tokens,
    /// Grant at most this.
    pub max: Tokens,
    /// Time to live of the lease from the stamp, in ns.
    pub ttl_ns: u64,
}

impl Item {
    /// Tokens that the node returns from its allowance.
    pub(super) fn returned_allowance(&self) -> Option<Tokens> {
        (self.lid.is_none() && self.spent > 0).then_some(self.spent)
    }
}

/// The result of applying a command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    Stamped(StampedOutcome),
    /// The entry was stamped in another term, and had no effect.
    Fenced,
    /// Whether this was the first `Found`.
    Bootstrapped(bool),
    Admitted(RaftId),
    MemberChangeStarted(StartOutcome),
    /// On success, the log index at which the change took effect.
    Keyring(Result<u64, KeyringError>),
    Idempotency(IdempotencyStatus),
    /// On success, the log index at which the confirmation took effect.
    Confirmed(Result<u64, ConfigChangeError>),
    /// On success, the log index at which the change took effect.
    Certificates(Result<u64, CertificateChangeError>),
    /// On success, the log index at which the change took effect.
    EndpointSets(Result<u64, EndpointSetsError>),
    /// The log index of the purge.
    CachePurged(u64),
    /// The entry has no result, or was ignored.
    None,
}

/// Outcome of a stamped entry. A field is `None` or empty if the entry had no such part.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StampedOutcome {
    pub document: Option<Result<Revision, ConfigChangeError>>,
    /// On success, the log index at which the records changed.
    pub tenants: Option<Result<u64, TenantsError>>,
    /// One per account command.
    pub accounts: Vec<AccountOutcome>,
    /// One per registration.
    pub sessions: Vec<SessionId>,
    /// One per batch.
    pub batches: Vec<BatchOutcome>,
    /// The limit table of the handover that the entry began.
    pub handover: Option<Revision>,
}

/// Why a configuration change was rejected.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ConfigChangeError {
    #[error(
        "The active revision is {}, not {}. Review the current configuration before you apply yours.",
        found.0,
        expected.0
    )]
    Stale { found: Revision, expected: Revision },
    #[error("Revision {} is not on trial. It may have been confirmed or rolled back already.", .0.0)]
    NotOnTrial(Revision),
    #[error("There is no active configuration to roll back to. Apply the first one without a trial.")]
    NoRollbackTarget,
    #[error("The cluster does not have the document of contract \"{0}\". Apply the configuration again.")]
    ContractMissing(ContractName),
    #[error("Cannot parse the configuration: {0}")]
    Unreadable(String),
    #[error(transparent)]
    InvalidLimit(InvalidLimit),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum BatchOutcome {
    Applied(Vec<ItemOutcome>, Option<ShareOutcome>),
    UnknownSession,
    /// A later batch of the session was already applied, so this one had no effect.
    Stale,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ItemOutcome {
    /// Whether the tokens that the gateway holds stay valid.
    pub keep: bool,
    /// The lease, if one remains.
    pub lid: Option<LeaseId>,
    pub grant: Tokens,
    /// Lease expiry − stamp, in ns.
    pub ttl_ns: u64,
    /// Tokens in the bucket after the grant, without leased ones. Negative for debt.
    pub left: i64,
    /// The quota does not exist.
    pub unknown: bool,
    /// The ledger has no room for another key of the quota.
    pub full: bool,
}
