//! Commands and log entries, as they are written to disk and sent to followers.

use std::sync::Arc;

use config::ids::NodeName;
use serde::{Deserialize, Serialize};

use state::accounts::AccountsChange;
use state::approvals::ApprovalsChange;
use state::audit::AuditEntry;
use state::cache_purges::CachePurge;
use state::certificates::CertificateChange;
use state::codec::CodecError;
use state::command::{Batch, Command, ConfigChange, Item, Member, Register, Stamped};
use state::contracts::ContractChunk;
use state::draws::DrawsChange;
use state::endpoint_sets::EndpointSetsChange;
use state::idempotency::IdempotencyChange;
use state::ids::{ClusterTime, Key, LeaseId, LimitId, RaftId, Revision, SessionId};
use state::keyring::KeyringChange;
use state::members::MemberChange;
use state::rate_shares::ShareBatch;
use state::revisions::RevisionNote;
use state::secret::SecretKey;
use state::tenants::TenantsChange;

/// A position in the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogIdV1 {
    /// Term of the leader that wrote it.
    pub term: u64,
    /// Starts at 0.
    pub index: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct VoteV1 {
    pub term: u64,
    /// The Raft ID of the candidate.
    pub node: u64,
    /// Whether a majority granted it.
    pub committed: bool,
}

/// A node of a membership.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeV1 {
    /// The Raft ID.
    pub id: u64,
    pub name: String,
    /// The advertised peer address.
    pub address: String,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MembershipV1 {
    /// One voter set, or two during joint consensus. Each is sorted.
    pub voters: Vec<Vec<u64>>,
    /// All nodes, sorted by id.
    pub nodes: Vec<NodeV1>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct EntryV1 {
    pub id: LogIdV1,
    pub payload: PayloadV1,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[expect(clippy::large_enum_variant, reason = "the large variant is the usual one")]
pub enum PayloadV1 {
    /// A leader's first entry.
    Blank,
    Command(CommandV1),
    Membership(MembershipV1),
}

/// [`Command`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum CommandV1 {
    /// [`Command::Stamped`].
    Stamped(StampedV1),
    /// [`Command::Bootstrap`].
    Bootstrap {
        cluster_id: u128,
        /// The key for hashing quota keys.
        secret: SecretKey,
        /// The first member.
        founder: MemberV1,
    },
    /// [`Command::Admit`].
    Admit(MemberV1),
    /// [`Command::BeginMemberChange`].
    Begin(MemberChangeV1),
    /// [`Command::FinishMemberChange`].
    End {
        /// Log index of the operation's `Begin`.
        operation: u64,
        /// Why the operation failed, if it did.
        failed: Option<String>,
    },
    /// [`Command::Keyring`].
    Keyring(KeyringChange),
    /// [`Command::Idempotency`].
    Idempotency(IdempotencyChange),
    /// [`Command::SetProtocol`].
    SetProtocol(u16),
    /// [`Command::Confirm`].
    Confirm(u64),
    /// [`Command::Stamped`] with a configuration change that has this note.
    Noted(StampedV1, RevisionNote),
    /// [`Command::Audit`].
    Record(AuditEntry),
    /// [`Command::Stamped`] with a change of tenant records.
    Tenants(StampedV1, TenantsChange),
    /// [`Command::Stamped`] with a change of accounts.
    Accounts(StampedV1, AccountsChange),
    /// [`Command::AdmitNonVoter`].
    AdmitNonVoter(MemberV1),
    /// [`Command::RemoveNonVoters`].
    RemoveNonVoters(Vec<RaftId>),
    /// [`Command::Contract`].
    Contract(Arc<ContractChunk>),
    /// [`Command::Stamped`] with its change of accounts, if any, and the rate shares of each batch.
    RateShares(StampedV1, Option<AccountsChange>, Vec<Option<ShareBatch>>),
    /// [`Command::Certificates`].
    Certificates(CertificateChange),
    /// [`Command::EndpointSets`].
    EndpointSets(EndpointSetsChange),
    /// As `RateShares`, with reports of draws and new constraints.
    Draws(StampedV1, Option<AccountsChange>, Vec<Option<ShareBatch>>, DrawsChange),
    /// [`Command::PurgeCache`].
    PurgeCache(Arc<CachePurge>),
    /// As `Draws`, with what concerns the leader's approvals.
    Approvals(StampedV1, Option<AccountsChange>, Vec<Option<ShareBatch>>, DrawsChange, ApprovalsChange),
}

/// [`MemberChange`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum MemberChangeV1 {
    /// [`MemberChange::Join`].
    Join {
        /// The node's Raft ID.
        id: u64,
        /// Its advertised peer address.
        address: String,
    },
    /// [`MemberChange::Leave`]: the member's Raft ID.
    Leave(u64),
    /// [`MemberChange::Replace`].
    Replace {
        /// Raft ID of the leaving member.
        old: u64,
        /// Raft ID of its replacement.
        new: u64,
    },
}

/// [`Member`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberV1 {
    pub name: String,
    /// The advertised peer address.
    pub address: String,
}

/// [`Stamped`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StampedV1 {
    /// The term in which it was stamped.
    pub term: u64,
    /// Cluster time in ns.
    pub stamp: u64,
    /// A configuration change.
    pub document: Option<DocumentChangeV1>,
    /// New sessions: node and nonce.
    pub registers: Vec<(u64, u128)>,
    /// Reports and grants.
    pub batches: Vec<BatchV1>,
}

/// [`ConfigChange`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DocumentChangeV1 {
    /// Canonical JSON.
    pub json: String,
    /// The revision that it replaces.
    pub expected: Option<u64>,
    /// Makes retries idempotent.
    pub request_id: u128,
}

/// [`Batch`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BatchV1 {
    pub session: u64,
    /// Increases with each batch of the session.
    pub seq: u64,
    /// Reports and grants.
    pub items: Vec<ItemV1>,
}

/// [`Key`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyV1 {
    /// The quota.
    pub limit: u64,
    /// Hash of the tenant, or 0.
    pub tenant: u64,
    /// Hash of the whole value.
    pub value: u64,
}

/// [`Item`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ItemV1 {
    pub key: KeyV1,
    /// The lease held.
    pub lid: Option<u64>,
    /// Tokens held when the batch was closed.
    pub held: u64,
    /// Spent under `lid`.
    pub spent: u64,
    /// Grant at least this or nothing.
    pub min: u64,
    /// Grant at most this.
    pub max: u64,
    /// Time to live of the lease, in ns.
    pub ttl_ns: u64,
}

impl From<Key> for KeyV1 {
    fn from(key: Key) -> Self {
        Self { limit: key.limit.0, tenant: key.tenant, value: key.value }
    }
}

impl From<KeyV1> for Key {
    fn from(key: KeyV1) -> Self {
        Self { limit: LimitId(key.limit), tenant: key.tenant, value: key.value }
    }
}

/// Parses a node name from a message or record.
pub(crate) fn name(text: &str) -> Result<NodeName, CodecError> {
    NodeName::parse(text).map_err(|bad| CodecError::Unreadable {
        wanted: "node name",
        len: text.len(),
        why: bad.to_string(),
    })
}

impl From<&Member> for MemberV1 {
    fn from(member: &Member) -> Self {
        Self { name: member.name.as_str().to_owned(), address: member.address.clone() }
    }
}

impl TryFrom<MemberV1> for Member {
    type Error = CodecError;
    fn try_from(member: MemberV1) -> Result<Self, CodecError> {
        Ok(Self { name: name(&member.name)?, address: member.address })
    }
}

impl From<&MemberChange> for MemberChangeV1 {
    fn from(change: &MemberChange) -> Self {
        match change {
            MemberChange::Join { id, address } => Self::Join { id: id.0, address: address.clone() },
            MemberChange::Leave { id } => Self::Leave(id.0),
            MemberChange::Replace { old, new } => Self::Replace { old: old.0, new: new.0 },
        }
    }
}

impl From<MemberChangeV1> for MemberChange {
    fn from(change: MemberChangeV1) -> Self {
        match change {
            MemberChangeV1::Join { id, address } => Self::Join { id: RaftId(id), address },
            MemberChangeV1::Leave(id) => Self::Leave { id: RaftId(id) },
            MemberChangeV1::Replace { old, new } => Self::Replace { old: RaftId(old), new: RaftId(new) },
        }
    }
}

impl From<&Command> for CommandV1 {
    fn from(command: &Command) -> Self {
        match command {
            Command::Stamped(stamped) if !stamped.approvals.is_empty() => Self::Approvals(
                stamped.into(),
                stamped.accounts.clone(),
                shares_of(stamped),
                stamped.draws.clone(),
                stamped.approvals.clone(),
            ),
            Command::Stamped(stamped) if !stamped.draws.is_empty() => Self::Draws(
                stamped.into(),
                stamped.accounts.clone(),
                shares_of(stamped),
                stamped.draws.clone(),
            ),
            Command::Stamped(stamped) if stamped.has_shares() => {
                Self::RateShares(stamped.into(), stamped.accounts.clone(), shares_of(stamped))
            }
            Command::Stamped(stamped) => {
                let note = stamped.document.as_ref().and_then(|document| document.note.as_deref());
                match (&stamped.accounts, &stamped.tenants, note) {
                    // At most one: a change of the configuration or of tenants has its own entry.
                    (Some(change), _, _) => Self::Accounts(stamped.into(), change.clone()),
                    (None, Some(change), _) => Self::Tenants(stamped.into(), change.clone()),
                    (None, None, Some(note)) => Self::Noted(stamped.into(), note.clone()),
                    (None, None, None) => Self::Stamped(stamped.into()),
                }
            }
            Command::Bootstrap { cluster_id, secret, founder } => {
                Self::Bootstrap { cluster_id: *cluster_id, secret: *secret, founder: founder.into() }
            }
            Command::Admit(member) => Self::Admit(member.into()),
            Command::BeginMemberChange(change) => Self::Begin(change.into()),
            Command::FinishMemberChange { operation, failed } => {
                Self::End { operation: *operation, failed: failed.clone() }
            }
            Command::Keyring(change) => Self::Keyring(change.clone()),
            Command::Idempotency(change) => Self::Idempotency(change.clone()),
            Command::SetProtocol(protocol) => Self::SetProtocol(*protocol),
            Command::Confirm(since) => Self::Confirm(since.0),
            Command::Audit(act) => Self::Record(act.clone()),
            Command::Contract(chunk) => Self::Contract(chunk.clone()),
            Command::Certificates(change) => Self::Certificates(change.clone()),
            Command::EndpointSets(change) => Self::EndpointSets(change.clone()),
            Command::PurgeCache(purge) => Self::PurgeCache(purge.clone()),
            Command::AdmitNonVoter(member) => Self::AdmitNonVoter(member.into()),
            Command::RemoveNonVoters(ids) => Self::RemoveNonVoters(ids.clone()),
        }
    }
}

impl TryFrom<CommandV1> for Command {
    type Error = CodecError;
    fn try_from(command: CommandV1) -> Result<Self, CodecError> {
        Ok(match command {
            CommandV1::Stamped(stamped) => Self::Stamped(stamped.into()),
            CommandV1::Bootstrap { cluster_id, secret, founder } => {
                Self::Bootstrap { cluster_id, secret, founder: founder.try_into()? }
            }
            CommandV1::Admit(member) => Self::Admit(member.try_into()?),
            CommandV1::Begin(change) => Self::BeginMemberChange(change.into()),
            CommandV1::End { operation, failed } => Self::FinishMemberChange { operation, failed },
            CommandV1::Keyring(change) => Self::Keyring(change),
            CommandV1::Idempotency(change) => Self::Idempotency(change),
            CommandV1::SetProtocol(protocol) => Self::SetProtocol(protocol),
            CommandV1::Confirm(since) => Self::Confirm(Revision(since)),
            CommandV1::Record(act) => Self::Audit(act),
            CommandV1::Contract(chunk) => Self::Contract(chunk),
            CommandV1::Certificates(change) => Self::Certificates(change),
            CommandV1::EndpointSets(change) => Self::EndpointSets(change),
            CommandV1::PurgeCache(purge) => Self::PurgeCache(purge),
            CommandV1::AdmitNonVoter(member) => Self::AdmitNonVoter(member.try_into()?),
            CommandV1::RemoveNonVoters(ids) => Self::RemoveNonVoters(ids),
            CommandV1::Tenants(stamped, change) => {
                Self::Stamped(Stamped { tenants: Some(change), ..stamped.into() })
            }
            CommandV1::Accounts(stamped, change) => {
                Self::Stamped(Stamped { accounts: Some(change), ..stamped.into() })
            }
            CommandV1::RateShares(stamped, accounts, shares) => {
                Self::Stamped(Stamped { accounts, ..with_shares(stamped, shares) })
            }
            CommandV1::Draws(stamped, accounts, shares, draws) => {
                Self::Stamped(Stamped { accounts, draws, ..with_shares(stamped, shares) })
            }
            CommandV1::Approvals(stamped, accounts, shares, draws, approvals) => {
                Self::Stamped(Stamped { accounts, draws, approvals, ..with_shares(stamped, shares) })
            }
            CommandV1::Noted(stamped, note) => {
                let mut stamped = Stamped::from(stamped);
                if let Some(document) = &mut stamped.document {
                    document.note = Some(Arc::new(note));
                }
                Self::Stamped(stamped)
            }
        })
    }
}

fn shares_of(stamped: &Stamped) -> Vec<Option<ShareBatch>> {
    stamped.batches.iter().map(|batch| batch.shares.clone()).collect()
}

fn with_shares(stamped: StampedV1, shares: Vec<Option<ShareBatch>>) -> Stamped {
    let mut stamped = Stamped::from(stamped);
    for (batch, shares) in stamped.batches.iter_mut().zip(shares) {
        batch.shares = shares;
    }
    stamped
}

impl From<&Stamped> for StampedV1 {
    fn from(stamped: &Stamped) -> Self {
        Self {
            term: stamped.term,
            stamp: stamped.stamp.0,
            document: stamped.document.as_ref().map(|change| DocumentChangeV1 {
                json: change.json.as_ref().to_owned(),
                expected: change.expected.map(|revision| revision.0),
                request_id: change.request_id,
            }),
            registers: stamped.registers.iter().map(|register| (register.node.0, register.nonce)).collect(),
            batches: stamped.batches.iter().map(BatchV1::from).collect(),
        }
    }
}

impl From<StampedV1> for Stamped {
    fn from(stamped: StampedV1) -> Self {
        Self {
            term: stamped.term,
            stamp: ClusterTime(stamped.stamp),
            document: stamped.document.map(|change| ConfigChange {
                json: change.json.into(),
                expected: change.expected.map(Revision),
                request_id: change.request_id,
                note: None,
            }),
            tenants: None,
            accounts: None,
            registers: stamped
                .registers
                .into_iter()
                .map(|(node, nonce)| Register { node: RaftId(node), nonce })
                .collect(),
            batches: stamped.batches.into_iter().map(Batch::from).collect(),
            draws: DrawsChange::default(),
            approvals: ApprovalsChange::default(),
        }
    }
}

impl From<&Batch> for BatchV1 {
    fn from(batch: &Batch) -> Self {
        let items = batch.items.iter().map(|item| ItemV1 {
            key: item.key.into(),
            lid: item.lid.map(|lid| lid.0),
            held: item.held,
            spent: item.spent,
            min: item.min,
            max: item.max,
            ttl_ns: item.ttl_ns,
        });
        Self { session: batch.session.0, seq: batch.seq, items: items.collect() }
    }
}

impl From<BatchV1> for Batch {
    fn from(batch: BatchV1) -> Self {
        let items = batch.items.into_iter().map(|item| Item {
            key: item.key.into(),
            lid: item.lid.map(LeaseId),
            held: item.held,
            spent: item.spent,
            min: item.min,
            max: item.max,
            ttl_ns: item.ttl_ns,
        });
        Self { session: SessionId(batch.session), seq: batch.seq, items: items.collect(), shares: None }
    }
}

#[cfg(test)]
mod tests;
