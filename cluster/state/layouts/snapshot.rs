//! The head of a snapshot, and the kinds of parts that follow it. [`crate::snapshot`] writes and restores them.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use config::ids::{KeyName, NodeName, QuotaName, TenantId};
use serde::{Deserialize, Serialize};
use world::UnixMs;

use super::accounts_parts::AccountsPartV1;
use super::draw_parts::DrawPartV1;
use super::ledger::{BucketV1, LimitV1, class, tenant};
use super::records::{CertificatesPartV1, EndpointSetsPartV1, IdempotencyRecordV1};
use super::reference_parts::ReferencePartV1;
use super::share_parts::SharePartV1;
use super::table_parts::TablePartV1;
use crate::audit::AuditEntry;
use crate::command::Member;
use crate::contracts::ContractChunk;
use crate::idempotency::{IdempotencyKey, Origin};
use crate::ids::{ClusterTime, Key, LimitId, RaftId, Revision, SessionId};
use crate::keyring::operators::{Operator, OperatorName};
use crate::keyring::{
    ApiKey, KeyHash, KeySettings, RevocationScope, RevocationTarget, RevokedIssuer, RevokedSecret,
};
use crate::ledger::bucket::Tally;
use crate::ledger::limits::TenantLimitKey;
use crate::ledger::sessions::{Session, Sessions};
use crate::ledger::{Ledger, Sweep};
use crate::members::{FinishedOperation, Members, Operation};
use crate::records::Records;
use crate::revisions::{RevisionHistory, RevisionNote, Trial};
use crate::secret::SecretKey;
use crate::snapshot::SnapshotError;
use crate::tenants::{PeriodEndPass, TenantRecord, TenantStatus};
use crate::{ClusterIdentity, State};

/// Everything except the large lists.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HeadV1 {
    /// Cluster id and secret.
    pub founded: Option<(u128, SecretKey)>,
    /// Raft id, name, address.
    pub members: Vec<(RaftId, NodeName, String)>,
    /// Those of `members` that have not finished joining.
    pub waiting: Vec<RaftId>,
    /// The membership operation in progress.
    pub operation: Option<Operation>,
    /// Recently finished operations, oldest first.
    pub ended: VecDeque<FinishedOperation>,
    /// Cluster time.
    pub tau: ClusterTime,
    /// The last assigned lease ID.
    pub next_lid: u64,
    /// The last assigned session ID.
    pub last_session: u64,
    pub session_cursor: SessionId,
    pub sessions: Vec<(SessionId, SessionV1)>,
    pub default_cursor: Option<(LimitId, Option<u64>)>,
    /// Opened, refilled, spent, deemed spent, cut, forgotten.
    pub tally: [i128; 6],
    /// Position of the bucket sweep: page, last key, floor.
    pub sweep: (u64, Option<Key>, Revision),
}

/// A part that follows the head. Variants are only appended.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum PartV1 {
    /// A configuration revision: number, cluster time, canonical JSON, request ID.
    Revision(Revision, ClusterTime, String, u128),
    /// A limit table: its number, its start time, and the default limits.
    Table(Revision, ClusterTime, Vec<(LimitId, LimitV1)>),
    /// At most `PART_MAX` tenant limits of the preceding table.
    Tenants(Vec<((LimitId, u64), LimitV1)>),
    /// At most `PART_MAX` default buckets: quota, tenant (`None` for all others), bucket.
    DefaultBuckets(Vec<(LimitId, Option<u64>, BucketV1)>),
    /// At most `PART_MAX` buckets.
    Buckets(Vec<(Key, BucketV1)>),
    /// The last part: the number of buckets, and the state's digest.
    End(u64, u64),
    /// The number of nodes with an allowance or a permit to draw in the preceding table. 0 if this part is
    /// absent.
    Nodes(u64),
    /// The log index of the keyring's last change, and at most `PART_MAX` API keys.
    ApiKeys(u64, Vec<ApiKey>),
    /// That index, and at most `PART_MAX` revocations, each with its `issued_until` and `kept_until`.
    Revocations(u64, Vec<(RevocationTarget, (UnixMs, UnixMs))>),
    /// A few idempotency records.
    Idempotency(Vec<(IdempotencyKey, IdempotencyRecordV1)>),
    /// The note of the preceding revision.
    Note(RevisionNote),
    /// The cluster protocol (`None` for 1), and the current trial.
    ProtocolAndTrial(Option<u16>, Option<Trial>),
    /// At most `PART_MAX` audit entries.
    AuditEntries(Vec<AuditEntry>),
    /// The preceding table has the limits of its predecessor, except for the `LimitChanges` that follow.
    SameAsPrevious,
    /// At most `PART_MAX` changed tenant limits. `None` resets a tenant to the default.
    Changes(Vec<(TenantLimitKey, Option<LimitV1>)>),
    /// The log index of the last tenant change, and at most `PART_MAX` tenant records.
    TenantRecords(u64, #[serde(with = "super::tenant_records_v1")] Vec<TenantRecord>),
    /// The change rule or a removed quota, from the table of this number on.
    TablePart(Revision, TablePartV1),
    /// Routes and owners of at most `PART_MAX` preceding idempotency records.
    IdempotencyOrigins(Vec<(IdempotencyKey, Origin)>),
    /// The rotated key of session cookies.
    CookieKey(SecretKey),
    /// At most `PART_MAX` operators.
    Operators(Vec<Operator>),
    /// Like `TenantRecords`, if one of them has amounts or a billing anchor.
    TenantRecordsV2(u64, Vec<TenantRecord>),
    /// Once a quota has accounts.
    Accounts(AccountsPartV1),
    /// A part of an OpenAPI contract.
    ContractChunk(Arc<ContractChunk>),
    /// The hash of the preceding contract, and the revisions that refer to it.
    ContractRevisions(String, BTreeSet<Revision>),
    /// Rate shares of the preceding buckets.
    RateShares(SharePartV1),
    /// The suspensions and scheduled changes of at most `PART_MAX` tenants.
    TenantStatuses(Vec<(TenantId, TenantStatus)>),
    /// TLS certificates and ACME orders.
    Certificates(CertificatesPartV1),
    /// The limits and models of a few API keys.
    KeySettings(Vec<(KeyName, KeySettings)>),
    /// Endpoint sets.
    EndpointSets(EndpointSetsPartV1),
    /// Permits to draw, and constraints and losses of the preceding buckets.
    Draws(DrawPartV1),
    /// The scopes that a few of the preceding operators may give to API keys.
    OperatorScopes(Vec<(OperatorName, Vec<String>)>),
    /// At most `PART_MAX` paused API keys.
    PausedKeys(Vec<KeyName>),
    /// The hashes of at most `PART_MAX` revoked secrets.
    RevokedSecrets(Vec<(KeyHash, RevokedSecret)>),
    /// The position of an unfinished pass over the scheduled changes.
    PeriodEndPass(PeriodEndPass),
    /// How the limit table of this number refers to the tenants' records.
    References(Revision, ReferencePartV1),
    /// Old names of quotas that some tenant records still have, with the new ones.
    PendingRenames(Vec<(QuotaName, QuotaName)>),
    /// Like `SameAsPrevious`, but the preceding table keeps its own default limits.
    ListedAsPrevious,
    /// The log index of the last purge of the response cache.
    LastCachePurge(u64),
    /// At most `PART_MAX` revocations of one issuer, each with its `issued_until` and `kept_until`.
    IssuerRevocations(RevokedIssuer, Vec<(RevocationScope, (UnixMs, UnixMs))>),
    /// At most `PART_MAX` deleted API keys, each with its tenant and the log index of its deletion.
    DeletedKeys(Vec<(KeyName, TenantId, u64)>),
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SessionV1 {
    pub node: RaftId,
    pub nonce: u128,
    /// Last applied batch.
    pub last_seq: u64,
    /// Time of the last batch or registration.
    pub heard: ClusterTime,
    /// Expiry of its last lease.
    pub leases_end: ClusterTime,
}

impl From<&State> for HeadV1 {
    fn from(state: &State) -> Self {
        let ledger = &state.ledger;
        let session = |(id, it): (&SessionId, &Session)| {
            let Session { node, nonce, last_seq, heard, leases_end } = *it;
            (*id, SessionV1 { node, nonce, last_seq, heard, leases_end })
        };
        let member = |(id, it): (&RaftId, &Member)| (*id, it.name.clone(), it.address.clone());
        let Tally { opened, refilled, spent, deemed_spent, cut, forgotten } = ledger.tally;
        Self {
            founded: state.identity.map(|founded| (founded.cluster_id, founded.secret)),
            members: state.members.by_id.iter().map(member).collect(),
            waiting: state.members.joining.iter().copied().collect(),
            operation: state.members.operation.clone(),
            ended: VecDeque::clone(&state.members.finished),
            tau: ledger.cluster_time,
            next_lid: ledger.next_lid,
            last_session: ledger.sessions.last,
            session_cursor: ledger.sessions.cursor,
            sessions: ledger.sessions.by_id.iter().map(session).collect(),
            default_cursor: ledger.default_buckets.cursor.map(|(limit, class)| (limit, tenant(class))),
            tally: [opened, refilled, spent, deemed_spent, cut, forgotten],
            sweep: (ledger.sweep.page as u64, ledger.sweep.after, ledger.sweep.floor),
        }
    }
}

/// The state into which the parts are restored.
impl TryFrom<HeadV1> for State {
    type Error = SnapshotError;

    fn try_from(head: HeadV1) -> Result<Self, SnapshotError> {
        let mut ledger = Ledger::default();
        let page = usize::try_from(head.sweep.0).ok().filter(|page| *page < ledger.pages.count());
        let page = page.ok_or(SnapshotError::SweepCursor { page: head.sweep.0 })?;

        let session = |(id, stored): (SessionId, SessionV1)| {
            let SessionV1 { node, nonce, last_seq, heard, leases_end } = stored;
            (id, Session { node, nonce, last_seq, heard, leases_end })
        };
        let sessions: BTreeMap<SessionId, Session> = head.sessions.into_iter().map(session).collect();

        ledger.cluster_time = head.tau;
        ledger.next_lid = head.next_lid;
        ledger.sessions = Sessions::restored(head.last_session, head.session_cursor, sessions);
        let cursor = head.default_cursor.map(|(limit, tenant)| (limit, class(tenant)));
        ledger.default_buckets.cursor = cursor;
        let [opened, refilled, spent, deemed_spent, cut, forgotten] = head.tally;
        ledger.tally = Tally { opened, refilled, spent, deemed_spent, cut, forgotten };
        ledger.sweep = Sweep { page, after: head.sweep.1, floor: head.sweep.2 };

        let members = head.members.into_iter();
        Ok(State {
            identity: head.founded.map(|(cluster_id, secret)| ClusterIdentity { cluster_id, secret }),
            members: Members {
                by_id: members.map(|(id, name, address)| (id, Member { name, address })).collect(),
                joining: head.waiting.into_iter().collect(),
                operation: head.operation,
                finished: head.ended.into(),
            },
            revisions: RevisionHistory::default(),
            ledger,
            records: Records::default(),
            tenant_index: Default::default(),
            protocol: None,
        })
    }
}
