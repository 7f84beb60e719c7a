//! The whole state as plain data, in parts of bounded size: the content of a snapshot file. The layouts are
//! released, so `PartV1` only ever gains variants at its end.
//!
//! ```text
//! head ─▶ revisions ─▶ (table ─▶ its tenants)… ─▶ default buckets ─▶ buckets, page by page ─▶ records ─▶ end
//! ```
//! Lists are in ascending key order, or in that order within each page.

mod draw_parts;
pub(super) mod format1;
mod share_parts;
mod table_parts;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use config::ids::{NodeName, TenantId};
use config::quota::Limit;
use serde::{Deserialize, Serialize};
use smallvec::SmallVec;
use world::UnixMs;
use world::bounds::SizeBound;

use self::draw_parts::DrawPartV1;
use self::share_parts::SharePartV1;
use self::table_parts::TablePartV1;
use super::accounts::AccountsPartV1;
use super::command::Member;
use super::ids::{ClusterTime, Key, LeaseId, LimitId, RaftId, Revision, SessionId};
use super::ledger::bucket::{Bucket, Lease, Tally};
use super::ledger::limits::{Class, EffectiveLimits, Table, Tables, TenantLimitKey};
use super::ledger::sessions::{Session, Sessions};
use super::ledger::{BUCKETS_WITH_DRAWS_MAX, Ledger, Sweep};
use super::members::{FinishedOperation, Members, Operation};
use super::records::Records;
use super::records::audit::AuditEntry;
use super::records::certificates::CertificatesPartV1;
use super::records::contracts::ContractChunk;
use super::records::endpoint_sets::EndpointSetsPartV1;
use super::records::idempotency::{IdempotencyKey, IdempotencyRecord, Origin};
use super::records::keyring::operators::{Operator, OperatorName};
use super::records::keyring::{ApiKey, KeyHash, RevocationTarget, RevokedSecret};
use super::records::tenants::{TenantRecord, TenantStatus};
use super::revisions::{RevisionHistory, RevisionNote, StoredRevision, Trial};
use super::{ClusterIdentity, State};
use crate::secret::SecretKey;

/// Maximum number of elements per part: about 60 KiB of buckets.
pub(crate) const PART_MAX: usize = 1024;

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

/// A part that follows the head.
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
    Idempotency(Vec<(IdempotencyKey, IdempotencyRecord)>),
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
    TenantRecords(u64, #[serde(with = "super::records::tenants::v1")] Vec<TenantRecord>),
    /// From protocol 4: the change rule or a removed quota, from the table of this number on.
    TablePart(Revision, TablePartV1),
    /// Routes and owners of at most `PART_MAX` preceding idempotency records.
    IdempotencyOrigins(Vec<(IdempotencyKey, Origin)>),
    /// The rotated key of session cookies.
    CookieKey(SecretKey),
    /// From protocol 4: at most `PART_MAX` operators.
    Operators(Vec<Operator>),
    /// From protocol 4: like `TenantRecords`, if one of them has amounts or a billing anchor.
    TenantRecordsV2(u64, Vec<TenantRecord>),
    /// From protocol 4, once a quota has accounts.
    Accounts(AccountsPartV1),
    /// From protocol 4: a part of an OpenAPI contract.
    ContractChunk(Arc<ContractChunk>),
    /// The hash of the preceding contract, and the revisions that refer to it.
    ContractRevisions(String, BTreeSet<Revision>),
    /// From protocol 5: rate shares of the preceding buckets.
    RateShares(SharePartV1),
    /// From protocol 6: the suspensions and scheduled changes of at most `PART_MAX` tenants.
    TenantStatuses(Vec<(TenantId, TenantStatus)>),
    /// From protocol 7: TLS certificates and ACME orders.
    Certificates(CertificatesPartV1),
    /// From protocol 7: the limits and models of a few API keys.
    KeySettings(Vec<(config::ids::KeyName, crate::keyring::KeySettings)>),
    /// From protocol 8: endpoint sets.
    EndpointSets(EndpointSetsPartV1),
    /// From protocol 9: permits to draw, and constraints and losses of the preceding buckets.
    Draws(DrawPartV1),
    /// From protocol 10: the scopes that a few of the preceding operators may give to API keys.
    OperatorScopes(Vec<(OperatorName, Vec<String>)>),
    /// From protocol 11: at most `PART_MAX` paused API keys.
    PausedKeys(Vec<config::ids::KeyName>),
    /// From protocol 11: the hashes of at most `PART_MAX` revoked secrets.
    RevokedSecrets(Vec<(KeyHash, RevokedSecret)>),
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

/// Tokens, nanoseconds, burst.
pub(crate) type LimitV1 = (u64, u64, u64);

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BucketV1 {
    /// Tokens that are not leased.
    pub central: i64,
    /// The fractional token.
    pub rem: u64,
    /// The time up to which it is refilled.
    pub at: ClusterTime,
    /// The table that it was last advanced with.
    pub revision: Revision,
    /// Session, lease ID, leased tokens, expiry, booked spends.
    pub leases: Vec<(SessionId, LeaseId, u64, ClusterTime, u64)>,
}

pub(super) fn amount(limit: &Limit) -> LimitV1 {
    (limit.tokens, limit.per_ns, limit.burst)
}

pub(super) fn limit((tokens, per_ns, burst): LimitV1) -> Limit {
    Limit { tokens, per_ns, burst }
}

fn tenant(class: Class) -> Option<u64> {
    match class {
        Class::Default => None,
        Class::Tenant(tenant) => Some(tenant),
    }
}

fn class(tenant: Option<u64>) -> Class {
    tenant.map_or(Class::Default, Class::Tenant)
}

impl From<&Bucket> for BucketV1 {
    fn from(it: &Bucket) -> Self {
        let leases = it.leases.iter().map(|l| (l.session, l.lid, l.out, l.exp, l.booked)).collect();
        Self { central: it.central, rem: it.rem, at: it.at, revision: it.revision, leases }
    }
}

impl From<BucketV1> for Bucket {
    fn from(it: BucketV1) -> Self {
        let lease = |(session, lid, out, exp, booked)| Lease { session, lid, out, exp, booked };
        let leases: SmallVec<_> = it.leases.into_iter().map(lease).collect();
        Self {
            central: it.central,
            rem: it.rem,
            at: it.at,
            revision: it.revision,
            leases,
            shares: Box::default(),
            constraint: None,
            lost_until: ClusterTime(0),
        }
    }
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

/// The parts that follow a state's head. They are produced lazily.
pub fn parts(state: &State) -> impl Iterator<Item = PartV1> {
    let ledger = &state.ledger;
    let revisions = state.revisions.history().iter().flat_map(revision_parts);
    let tables = (0..ledger.tables.0.len()).flat_map(move |position| limit_parts(state, position));

    let default_buckets = ledger.default_buckets.all().into_iter();
    let default_buckets =
        default_buckets.map(|((limit, class), bucket)| (*limit, tenant(*class), bucket.into()));
    let buckets = ledger.pages.iter().map(|(key, bucket)| (*key, bucket.into()));

    let protocol_and_trial = match (state.protocol, state.revisions.trial()) {
        (None, None) => None,
        (protocol, trial) => Some(PartV1::ProtocolAndTrial(protocol, trial)),
    };
    let end = || PartV1::End(ledger.buckets(), state.digest());

    revisions
        .chain(tables)
        .chain(table_parts::parts(&ledger.tables).map(|(table, part)| PartV1::TablePart(table, part)))
        .chain(in_parts(default_buckets, PART_MAX).map(PartV1::DefaultBuckets))
        .chain(in_parts(buckets, PART_MAX).map(PartV1::Buckets))
        .chain(share_parts::parts(ledger).map(PartV1::RateShares))
        .chain(draw_parts::parts(ledger).map(PartV1::Draws))
        .chain(state.records.parts(protocol_and_trial))
        .chain(std::iter::once_with(end))
}

fn revision_parts(stored: &StoredRevision) -> impl Iterator<Item = PartV1> + use<> {
    let json = stored.stored_json.as_ref().to_owned();
    let revision = PartV1::Revision(stored.revision, stored.applied_at, json, stored.request_id);
    let note = stored.note.as_deref().cloned().map(PartV1::Note);
    std::iter::once(revision).chain(note)
}

/// The limits of the table at `position`: its defaults, and then either all tenant limits or their
/// differences from the previous table.
fn limit_parts(state: &State, position: usize) -> impl Iterator<Item = PartV1> {
    let tables = &state.ledger.tables.0;
    let table = &tables[position];
    let limits = &table.limits;

    let defaults = limits.defaults.iter().map(|(id, limit)| (*id, amount(limit))).collect();
    let mut head = vec![PartV1::Table(table.revision, table.from, defaults)];
    if table.nodes > 0 {
        head.push(PartV1::Nodes(table.nodes));
    }

    // Differences are written only once tenant records exist, because releases without them cannot read these
    // parts.
    let mut changed_tenants = Vec::new();
    let mut all_tenants = None;
    if let Some(previous) = tables[..position].last()
        && state.tenants().changed_at() > 0
        && Arc::ptr_eq(&previous.limits.defaults, &limits.defaults)
    {
        head.push(PartV1::SameAsPrevious);
        changed_tenants = limits.changes(&previous.limits).tenants;
    } else {
        all_tenants = Some(limits.tenants.iter().map(|(id, limit)| (*id, amount(limit))));
    }

    let changes = changed_tenants.into_iter().map(move |id| (id, limits.tenants.get(&id).map(amount)));
    head.into_iter()
        .chain(in_parts(all_tenants.into_iter().flatten(), PART_MAX).map(PartV1::Tenants))
        .chain(in_parts(changes, PART_MAX).map(PartV1::Changes))
}

pub(super) fn in_parts<T>(mut all: impl Iterator<Item = T>, max_len: usize) -> impl Iterator<Item = Vec<T>> {
    let max_len = SizeBound::SnapshotPartItems.size(max_len);
    std::iter::from_fn(move || {
        let part: Vec<T> = all.by_ref().take(max_len).collect();
        if part.len() == max_len {
            SizeBound::SnapshotPartItems.count_reached();
        }
        (!part.is_empty()).then_some(part)
    })
}

/// Rebuilds a state from its head and parts.
#[derive(Debug)]
pub struct StateBuilder {
    state: State,
    history: VecDeque<StoredRevision>,
    trial: Option<Trial>,
    tables: Vec<(Revision, ClusterTime, EffectiveLimits, u64)>,
    table_parts: Vec<(Revision, TablePartV1)>,
}

impl StateBuilder {
    pub fn new(head: HeadV1) -> Result<Self, SnapshotError> {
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
        let state = State {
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
        };
        Ok(Self { state, history: VecDeque::new(), trial: None, tables: Vec::new(), table_parts: Vec::new() })
    }

    /// Adds the next part. Returns the state after the last one. After an error, the builder must be
    /// discarded.
    pub fn add(&mut self, part: PartV1) -> Result<Option<State>, SnapshotError> {
        let ledger = &mut self.state.ledger;
        match part {
            PartV1::Revision(revision, applied_at, json, request_id) => {
                let json: Arc<str> = json.into();
                let stored_json = json.clone();
                self.history.push_back(StoredRevision {
                    revision,
                    applied_at,
                    json,
                    stored_json,
                    request_id,
                    note: None,
                });
            }
            PartV1::Note(note) => {
                let stored = self.history.back_mut();
                let stored = stored.ok_or(SnapshotError::NoRevision)?;
                stored.note = Some(Arc::new(note));
            }
            PartV1::ProtocolAndTrial(protocol, trial) => {
                self.state.protocol = protocol;
                self.trial = trial;
            }
            PartV1::Table(revision, from, defaults) => {
                let defaults = defaults.into_iter().map(|(id, amount)| (id, limit(amount))).collect();
                let limits = EffectiveLimits { defaults: Arc::new(defaults), ..EffectiveLimits::default() };
                self.tables.push((revision, from, limits, 0));
            }
            PartV1::TablePart(table, part) => self.table_parts.push((table, part)),
            PartV1::SameAsPrevious => match self.tables.as_mut_slice() {
                [.., (_, _, before, _), (_, _, limits, _)] => *limits = before.clone(),
                _ => return Err(SnapshotError::NoTable),
            },
            PartV1::Changes(changes) => {
                let (_, _, limits, _) = self.tables.last_mut().ok_or(SnapshotError::NoTable)?;
                changes.into_iter().for_each(|(id, changed)| limits.set_tenant_limit(id, changed.map(limit)));
            }
            PartV1::Tenants(tenants) => {
                let (_, _, limits, _) = self.tables.last_mut().ok_or(SnapshotError::NoTable)?;
                tenants.into_iter().for_each(|(id, amount)| limits.set_tenant_limit(id, Some(limit(amount))));
            }
            PartV1::DefaultBuckets(default_buckets) => {
                for (limit, tenant, bucket) in default_buckets {
                    ledger.default_buckets.put((limit, class(tenant)), bucket.into());
                }
            }
            PartV1::Buckets(buckets) => {
                for (key, bucket) in buckets {
                    if ledger.buckets() >= BUCKETS_WITH_DRAWS_MAX {
                        return Err(SnapshotError::TooManyBuckets);
                    }
                    if !ledger.pages.set(key, bucket.into()) {
                        return Err(SnapshotError::DuplicateBucket { key });
                    }
                    ledger.census.add(key);
                }
            }
            PartV1::RateShares(part) => share_parts::restore(ledger, part),
            PartV1::Draws(part) => draw_parts::restore(ledger, part),
            PartV1::Nodes(count) => {
                let (_, _, _, nodes) = self.tables.last_mut().ok_or(SnapshotError::NoTable)?;
                *nodes = count;
            }
            PartV1::End(buckets, digest) => return self.end(buckets, digest).map(Some),
            part => {
                if self.state.records.restore(part).is_some() {
                    return Err(SnapshotError::UnclaimedPart);
                }
            }
        }

        Ok(None)
    }

    fn end(&mut self, buckets: u64, digest: u64) -> Result<State, SnapshotError> {
        let mut state = std::mem::take(&mut self.state);
        if self.tables.is_empty() {
            return Err(SnapshotError::NoTable);
        }

        let tables = self.tables.drain(..);
        let table = |(revision, from, limits, nodes)| Table::new(revision, from, Arc::new(limits), nodes);
        state.ledger.tables = Tables(tables.map(table).collect());
        table_parts::restore(&mut state.ledger.tables, std::mem::take(&mut self.table_parts));
        state.revisions = RevisionHistory::restored(std::mem::take(&mut self.history), self.trial)?;

        let found = (state.ledger.buckets(), state.digest());
        if found.0 != buckets || (found.1 != digest && format1::digest(&state) != Some(digest)) {
            return Err(SnapshotError::Mismatch { found, expected: (buckets, digest) });
        }

        state.ledger.add_missing_default_buckets();
        state.derive_client_keys();
        state.index_all_tenants();
        Ok(state)
    }
}

/// Why a snapshot cannot be restored.
#[derive(Debug, thiserror::Error)]
pub enum SnapshotError {
    #[error("the sweep cursor is on page {page}, which does not exist")]
    SweepCursor { page: u64 },
    #[error("found a revision note before any revision")]
    NoRevision,
    #[error("a required limit table is missing")]
    NoTable,
    #[error("found more than {BUCKETS_WITH_DRAWS_MAX} buckets")]
    TooManyBuckets,
    #[error("found a second bucket for {key:?}")]
    DuplicateBucket { key: Key },
    #[error("found a part that belongs to no record type")]
    UnclaimedPart,
    #[error("cannot parse a stored configuration: {0}")]
    Configuration(#[from] serde_json::Error),
    /// Each pair is a bucket count and a digest.
    #[error(
        "found {} buckets and the digest {:016x}, expected {} and {:016x}",
        found.0, found.1, expected.0, expected.1
    )]
    Mismatch { found: (u64, u64), expected: (u64, u64) },
}
