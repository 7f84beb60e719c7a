//! The whole state as plain data, in parts of bounded size: the content of a snapshot file. The layouts of the
//! parts are in `layouts`.
//!
//! ```text
//! head ─▶ revisions ─▶ (table ─▶ its tenants)… ─▶ default buckets ─▶ buckets, page by page ─▶ records ─▶ end
//! ```
//! Lists are in ascending key order, or in that order within each page.

use std::collections::VecDeque;
use std::sync::Arc;

use world::bounds::SizeBound;

use super::State;
use super::ids::{ClusterTime, Key, Revision};
use super::layouts::ledger::{amount, class, limit, tenant};
use super::layouts::reference_parts::{self, ReferencePartV1};
pub use super::layouts::snapshot::{HeadV1, PartV1};
use super::layouts::table_parts::{self, TablePartV1};
use super::layouts::{draw_parts, share_parts};
use super::ledger::BUCKETS_WITH_DRAWS_MAX;
use super::ledger::limits::{EffectiveLimits, Table, Tables};
use super::migration::format1;
use super::records::tenants::Tenants;
use super::revisions::{RevisionHistory, StoredRevision, Trial};

/// Maximum number of elements per part: about 60 KiB of buckets.
pub(crate) const PART_MAX: usize = 1024;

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
        .chain(reference_parts::parts(ledger).map(|(table, part)| PartV1::References(table, part)))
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

    let mut changed_tenants = Vec::new();
    let mut all_tenants = None;
    if let Some(previous) = tables[..position].last()
        && let Some(reference) = reference_to_previous(&previous.limits, limits)
    {
        head.push(reference);
        changed_tenants = limits.tenants.differences(&previous.limits.tenants);
    } else {
        all_tenants = Some(limits.tenants.iter().map(|(id, limit)| (*id, amount(limit))));
    }

    let changes = changed_tenants.into_iter().map(move |id| (id, limits.tenants.get(&id).map(amount)));
    head.into_iter()
        .chain(in_parts(all_tenants.into_iter().flatten(), PART_MAX).map(PartV1::Tenants))
        .chain(in_parts(changes, PART_MAX).map(PartV1::Changes))
}

/// The part after which `limits` are written as differences from `previous`. `None` if they are written whole.
fn reference_to_previous(previous: &EffectiveLimits, limits: &EffectiveLimits) -> Option<PartV1> {
    if Arc::ptr_eq(&previous.defaults, &limits.defaults) {
        Some(PartV1::SameAsPrevious)
    } else if previous.references.is_some() {
        Some(PartV1::ListedAsPrevious)
    } else {
        None
    }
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
    reference_parts: Vec<(Revision, ReferencePartV1)>,
}

impl StateBuilder {
    pub fn new(head: HeadV1) -> Result<Self, SnapshotError> {
        let mut state = State::try_from(head)?;
        if let Some(secret) = state.secret() {
            state.records.tenants = Arc::new(Tenants::new(secret));
        }
        Ok(Self {
            state,
            history: VecDeque::new(),
            trial: None,
            tables: Vec::new(),
            table_parts: Vec::new(),
            reference_parts: Vec::new(),
        })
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
            PartV1::References(table, part) => self.reference_parts.push((table, part)),
            PartV1::SameAsPrevious => match self.tables.as_mut_slice() {
                [.., (_, _, before, _), (_, _, limits, _)] => *limits = before.clone(),
                _ => return Err(SnapshotError::NoTable),
            },
            PartV1::ListedAsPrevious => match self.tables.as_mut_slice() {
                [.., (_, _, before, _), (_, _, limits, _)] => limits.tenants = before.tenants.clone(),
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
        state.index_all_tenants();
        reference_parts::restore(
            &mut state.ledger,
            &state.tenant_index,
            std::mem::take(&mut self.reference_parts),
        )?;

        let found = (state.ledger.buckets(), state.digest());
        if found.0 != buckets || (found.1 != digest && format1::digest(&state) != Some(digest)) {
            return Err(SnapshotError::Mismatch { found, expected: (buckets, digest) });
        }

        state.ledger.add_missing_default_buckets();
        state.restore_directory();
        state.derive_client_keys();
        state.derive_rules();
        state.restore_account_tenants();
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
