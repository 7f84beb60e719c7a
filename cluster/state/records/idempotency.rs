//! The replicated store behind the `Idempotency-Key` header: a request runs at most once, however often it is
//! retried.
//!
//! ```text
//! Begin     claims the key before the request is sent upstream, so that no other attempt is sent
//! Answered  stores the response, which is replayed to every retry
//! Forget    releases the key, because the request was never sent
//! Purge     deletes stored responses, at an operator's request
//! ```
//! If nothing follows a `Begin` in time, the upstream may or may not have processed the request, and it is
//! not sent again. A report to the quota service has no such state: its whole effect is a change of the
//! accounts, so the entry that makes that change also stores its [`CompletedCall`].
//!
//! A record is never evicted before it expires, because its request could then run twice. Instead, the store
//! rejects new keys: those of an owner that has used up its share ([`world::capacity`]), or all of them when
//! it is full. An anonymous caller's address selects its share but is no part of the key, so a retry may come
//! from another address.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use config::ids::RouteName;
use config::protocol::{Feature, ProtocolVersion};
use serde::{Deserialize, Serialize};
use world::capacity::{Holdings, Owner, Usage, Visitor, VisitorTotals, is_within_share};

use super::{EntryContext, Parts, Record};
use crate::PROTOCOL_MIN;
use crate::blob::Blob;
use crate::codec;
use crate::digest::Digester;
use crate::ids::ClusterTime;
use crate::snapshot::{PART_MAX, PartV1, in_parts};

/// A hash of the route, the caller and the key that the caller chose.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct IdempotencyKey(pub [u8; 32]);

/// A change to the store. Applying it twice has the same effect as applying it once.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum IdempotencyChange {
    /// Claims a key.
    Begin {
        key: IdempotencyKey,
        /// SHA-256 of the request's method, target and body.
        payload: [u8; 32],
        /// Random, identifies this attempt.
        attempt: u128,
        /// How long the response may take.
        within_ns: u64,
        /// How long the response is stored.
        keep_ns: u64,
    },
    /// Stores the upstream's response.
    Complete {
        key: IdempotencyKey,
        /// The attempt that claimed the key.
        attempt: u128,
        answer: StoredResponse,
    },
    /// Releases the key of a request that was not sent.
    Release {
        key: IdempotencyKey,
        /// The attempt that claimed the key.
        attempt: u128,
    },
    /// `Begin` for a request that counts against a share. From protocol 12 it only reports an existing
    /// record, like [`Self::BeginLegacy`]. A node that has not seen the switch yet therefore cannot claim
    /// this key while another node claims the same request with [`Self::BeginWithCredentials`].
    BeginOwned {
        key: IdempotencyKey,
        /// SHA-256 of its method, target and body.
        payload: [u8; 32],
        /// Random, identifies this attempt.
        attempt: u128,
        /// How long its response may take.
        within_ns: u64,
        /// How long the response is stored.
        keep_ns: u64,
        /// Its route and owner.
        origin: Origin,
    },
    /// Deletes records, except those of requests in flight.
    Purge(Selection),
    /// `Begin` under the key that nodes of protocol 3 use. It reports an existing record and creates none,
    /// because every node of protocol 4 claims the caller's own key. Without a record the result is
    /// [`IdempotencyStatus::Accepted`].
    BeginLegacy {
        /// The request's key, as protocol 3 derives it.
        key: IdempotencyKey,
        /// SHA-256 of its method, target and body.
        payload: [u8; 32],
        /// Random, identifies this attempt.
        attempt: u128,
        /// How long its response may take.
        within_ns: u64,
        /// How long the response is stored.
        keep_ns: u64,
    },
    /// `BeginOwned` for a request whose retries must repeat its credentials to get the response. A retry with
    /// other credentials is neither sent nor reported as a different request.
    BeginWithCredentials {
        key: IdempotencyKey,
        fingerprint: Fingerprint,
        /// Random, identifies this attempt.
        attempt: u128,
        /// How long its response may take.
        within_ns: u64,
        /// How long the response is stored.
        keep_ns: u64,
        /// Its route and owner.
        origin: Origin,
    },
}

/// What a retry must repeat: 16 bytes of the request's digest, and 16 of the digest of its credentials. A
/// record stores it as its payload.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Fingerprint([u8; 32]);

impl Fingerprint {
    /// - `payload`: SHA-256 of the method, target and body.
    /// - `credentials`: SHA-256 of the credentials that the key does not cover.
    pub fn new(mut payload: [u8; 32], credentials: [u8; 32]) -> Self {
        payload[16..].copy_from_slice(&credentials[16..]);
        Self(payload)
    }

    fn has_credentials_of(&self, record: &IdempotencyRecord) -> bool {
        self.0[16..] == record.payload[16..]
    }
}

impl IdempotencyChange {
    /// The protocol that a node must support in order to apply this change.
    pub fn protocol(&self) -> u16 {
        match self {
            Self::BeginWithCredentials { .. } => Feature::IdempotencyCredentials.since(),
            Self::Begin { .. }
            | Self::Complete { .. }
            | Self::Release { .. }
            | Self::BeginOwned { .. }
            | Self::Purge(_)
            | Self::BeginLegacy { .. } => PROTOCOL_MIN,
        }
    }
}

/// Where a record comes from.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Origin {
    /// The request's route.
    pub route: RouteName,
    /// The owner whose share the record counts against.
    pub owner: Owner,
}

/// Which records to purge. With neither field, all of them, including those without an [`Origin`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Selection {
    /// Only those of this route.
    pub route: Option<RouteName>,
    /// Only those of this owner.
    pub owner: Option<Owner>,
}

impl Selection {
    fn matches(&self, origin: Option<&Origin>) -> bool {
        let Some(origin) = origin else { return *self == Self::default() };
        self.route.as_ref().is_none_or(|route| *route == origin.route)
            && self.owner.as_ref().is_none_or(|owner| *owner == origin.owner)
    }
}

/// A stored upstream response.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredResponse {
    pub status: u16,
    pub headers: Vec<(String, Blob)>,
    /// `None` if the body was too large to store.
    pub body: Option<Blob>,
}

impl StoredResponse {
    pub(crate) fn bytes(&self) -> usize {
        let headers: usize = self.headers.iter().map(|(name, value)| name.len() + value.0.len()).sum();
        headers + self.body.as_ref().map_or(0, |body| body.0.len())
    }
}

/// A call whose key and response are stored in one step.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CompletedCall {
    pub key: IdempotencyKey,
    /// SHA-256 of what a repeat must repeat.
    pub payload: [u8; 32],
    /// Random, identifies this attempt.
    pub attempt: u128,
    /// How long the response is stored.
    pub keep_ns: u64,
    pub origin: Origin,
    pub response: StoredResponse,
}

/// The outcome of a change. For a `Begin`, it determines how the request is handled.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum IdempotencyStatus {
    /// This attempt has claimed the key, and may send the request.
    Claimed,
    /// Another attempt is in flight.
    InFlight,
    /// The request has completed with this response.
    Completed(StoredResponse),
    /// The key was used for a different request.
    PayloadMismatch,
    /// The request was sent, and its result is unknown or belongs to other credentials.
    Unknown,
    /// The store is full.
    Full,
    /// The change was accepted, and has no other result.
    Accepted,
    /// The owner has used up its share of the store.
    ShareFull,
    /// The number of records that were purged.
    Purged(u64),
}

/// The record of one key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct IdempotencyRecord {
    pub(crate) payload: [u8; 32],
    pub(crate) attempt: u128,
    /// Deadline for the response.
    pub(crate) until: ClusterTime,
    /// When the record expires.
    pub(crate) kept_until: ClusterTime,
    pub(crate) answer: Option<StoredResponse>,
    /// The attempt was abandoned. Its `Begin` may still be in transit, and must not claim the key.
    pub(crate) is_void: bool,
    /// `None`: it counts against no share.
    pub(crate) origin: Option<Origin>,
}

impl IdempotencyRecord {
    fn awaits_response_of(&self, attempt: u128) -> bool {
        self.attempt == attempt && self.answer.is_none()
    }

    fn bytes(&self) -> usize {
        let answer = self.answer.as_ref().map_or(0, StoredResponse::bytes);
        let origin = self.origin.as_ref().map_or(0, |origin| match &origin.owner {
            Owner::Tenant(tenant) => tenant.as_str().len(),
            Owner::Client(client) => client.len(),
            Owner::Route(_) | Owner::Visitor(_) => 0,
        });
        answer + origin + 128
    }

    fn digest(&self, key: &IdempotencyKey) -> u64 {
        let mut digester = Digester::new();
        digester.bytes(&key.0).bytes(&self.payload).wide(self.attempt);
        digester.number(self.until.0).number(self.kept_until.0).number(self.is_void.into());
        if let Some(StoredResponse { status, headers, body }) = &self.answer {
            digester.number(u64::from(*status) + 1);
            for (name, value) in headers {
                digester.bytes(name.as_bytes()).bytes(&value.0);
            }
            digester.bytes(body.as_ref().map_or(b"-", |body| &body.0));
        }
        if let Some(Origin { route, owner }) = &self.origin {
            let (kind, name) = match owner {
                Owner::Tenant(tenant) => (0, tenant.as_str()),
                Owner::Client(client) => (1, &**client),
                Owner::Route(route) | Owner::Visitor(Visitor { route, .. }) => (2, route.as_str()),
            };
            digester.bytes(route.as_str().as_bytes()).number(kind).bytes(name.as_bytes());
            if let Some(visitor) = owner.visitor() {
                digester.bytes(&codec::encode(&visitor.address));
            }
        }
        digester.finish()
    }
}

/// Records per snapshot part. Each may hold a response body of 64 KiB.
const RECORDS_PER_PART: usize = 8;
/// How long a record outlives its retention, and an abandoned attempt is remembered: one minute.
const MARGIN_NS: u64 = 60_000_000_000;

/// All idempotency records. A clone shares their responses.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct IdempotencyRecords {
    records: BTreeMap<IdempotencyKey, Arc<IdempotencyRecord>>,
    by_expiry: BTreeSet<(ClusterTime, IdempotencyKey)>,
    bytes: usize,
    /// Bytes by owner.
    holdings: Holdings<Owner>,
    /// Bytes by group of visitors. Records of an [`Owner::Route`] are in no group, because they name no
    /// address.
    visitors: VisitorTotals,
    /// Wrapping sum of the digests.
    digest: u64,
}

impl IdempotencyRecords {
    /// Maximum size of all records together. One owner can use half of it.
    pub const BYTES_MAX: usize = 128 << 20;
    /// The maximum for [`IdempotencyChange::Begin`], which counts against no share.
    const UNSHARED_BYTES_MAX: usize = 64 << 20;
    /// Maximum size of a stored response body.
    pub const BODY_BYTES_MAX: usize = 64 << 10;

    fn expire(&mut self, now: ClusterTime) {
        while let Some((kept_until, key)) = self.by_expiry.first().copied()
            && kept_until <= now
        {
            self.take(&key);
        }
    }

    fn apply_at(&mut self, change: &IdempotencyChange, now: ClusterTime) -> IdempotencyStatus {
        self.expire(now);
        if let Some(status) = self.credentials_conflict(change, now) {
            return status;
        }

        match change {
            IdempotencyChange::Begin { key, payload, attempt, within_ns, keep_ns }
            | IdempotencyChange::BeginOwned { key, payload, attempt, within_ns, keep_ns, .. }
            | IdempotencyChange::BeginWithCredentials {
                key,
                fingerprint: Fingerprint(payload),
                attempt,
                within_ns,
                keep_ns,
                ..
            } => {
                let origin = match change {
                    IdempotencyChange::BeginOwned { origin, .. }
                    | IdempotencyChange::BeginWithCredentials { origin, .. } => Some(origin),
                    _ => None,
                };
                if let Some(status) = self.recorded_status(key, payload, *attempt, now) {
                    return status;
                }
                if let Some(rejection) = self.rejection(origin) {
                    return rejection;
                }

                let later = |ns: u64| ClusterTime(now.0.saturating_add(ns));
                let claim = IdempotencyRecord {
                    payload: *payload,
                    attempt: *attempt,
                    until: later(*within_ns),
                    // Cluster time stops while the log is idle, so it may be behind now and jump ahead later.
                    kept_until: later((*keep_ns).max(*within_ns).saturating_add(MARGIN_NS)),
                    answer: None,
                    is_void: false,
                    origin: origin.cloned(),
                };
                self.put(*key, claim);
                IdempotencyStatus::Claimed
            }
            IdempotencyChange::BeginLegacy { key, payload, attempt, .. } => {
                self.recorded_status(key, payload, *attempt, now).unwrap_or(IdempotencyStatus::Accepted)
            }
            IdempotencyChange::Complete { key, attempt, answer } => {
                self.complete(key, *attempt, answer);
                IdempotencyStatus::Accepted
            }
            IdempotencyChange::Release { key, attempt } => {
                self.release(key, *attempt, now);
                IdempotencyStatus::Accepted
            }
            IdempotencyChange::Purge(selection) => IdempotencyStatus::Purged(self.purge(selection, now)),
        }
    }

    /// Stores a call, unless its key has a record or its owner has no room.
    ///
    /// # Errors
    /// The status of a call that was not stored now. It is [`IdempotencyStatus::Claimed`] if this same attempt
    /// was stored before, and has been sent again.
    pub(crate) fn insert_completed(
        &mut self,
        call: &CompletedCall,
        now: ClusterTime,
    ) -> Result<(), IdempotencyStatus> {
        self.expire(now);
        if self.records.get(&call.key).is_some_and(|record| record.attempt == call.attempt && !record.is_void)
        {
            return Err(IdempotencyStatus::Claimed);
        }
        if let Some(status) = self.recorded_status(&call.key, &call.payload, call.attempt, now) {
            return Err(status);
        }
        if let Some(rejection) = self.rejection(Some(&call.origin)) {
            return Err(rejection);
        }

        let record = IdempotencyRecord {
            payload: call.payload,
            attempt: call.attempt,
            until: now,
            kept_until: ClusterTime(now.0.saturating_add(call.keep_ns).saturating_add(MARGIN_NS)),
            answer: Some(call.response.clone()),
            is_void: false,
            origin: Some(call.origin.clone()),
        };
        self.put(call.key, record);
        Ok(())
    }

    /// The status of an attempt whose key was claimed with other credentials. It may be a retry after a
    /// renewal, or come from another caller, who must not learn whether its request is the same.
    fn credentials_conflict(
        &self,
        change: &IdempotencyChange,
        now: ClusterTime,
    ) -> Option<IdempotencyStatus> {
        let IdempotencyChange::BeginWithCredentials { key, fingerprint, .. } = change else { return None };
        let record = self.records.get(key)?;
        if record.is_void || fingerprint.has_credentials_of(record) {
            return None;
        }

        // `Unknown` sends the client to the service, which cannot tell the result yet.
        let is_in_flight = record.answer.is_none() && now < record.until;
        Some(if is_in_flight { IdempotencyStatus::InFlight } else { IdempotencyStatus::Unknown })
    }

    /// What the record of `key` means for an attempt that begins. `None` if the attempt may claim the key.
    fn recorded_status(
        &self,
        key: &IdempotencyKey,
        payload: &[u8; 32],
        attempt: u128,
        now: ClusterTime,
    ) -> Option<IdempotencyStatus> {
        let record = self.records.get(key)?;
        // A released key is free for every attempt except the one that released it.
        if record.is_void {
            return if record.attempt == attempt { Some(IdempotencyStatus::Unknown) } else { None };
        }
        if record.payload != *payload {
            return Some(IdempotencyStatus::PayloadMismatch);
        }

        Some(match &record.answer {
            Some(response) => IdempotencyStatus::Completed(response.clone()),
            None if record.attempt == attempt => IdempotencyStatus::Claimed,
            None if now < record.until => IdempotencyStatus::InFlight,
            None => IdempotencyStatus::Unknown,
        })
    }

    /// Stores the response of the attempt that holds `key`, or only its status if there is no room.
    fn complete(&mut self, key: &IdempotencyKey, attempt: u128, response: &StoredResponse) {
        let Some(record) = self.records.get(key) else { return };
        if !record.awaits_response_of(attempt) {
            return;
        }

        let response = if self.is_overdrawn(record.origin.as_ref()) {
            StoredResponse { status: response.status, headers: Vec::new(), body: None }
        } else {
            response.clone()
        };
        let completed = IdempotencyRecord { answer: Some(response), ..IdempotencyRecord::clone(record) };
        self.put(*key, completed);
    }

    /// Frees `key`, unless it has a response or belongs to another attempt.
    fn release(&mut self, key: &IdempotencyKey, attempt: u128, now: ClusterTime) {
        if self.records.get(key).is_some_and(|record| !record.awaits_response_of(attempt)) {
            return;
        }

        // The attempt's `Begin` may still arrive, and must not claim the key then.
        let tombstone = IdempotencyRecord {
            payload: [0; 32],
            attempt,
            until: now,
            kept_until: ClusterTime(now.0.saturating_add(MARGIN_NS)),
            answer: None,
            is_void: true,
            origin: None,
        };
        self.put(*key, tombstone);
    }

    /// The bytes that count against the share of `owner`.
    fn weighted_bytes(&self, owner: &Owner) -> u64 {
        self.visitors.weighted(owner.visitor(), self.holdings.held(owner))
    }

    /// The reason to reject a new record, if there is one.
    fn rejection(&self, origin: Option<&Origin>) -> Option<IdempotencyStatus> {
        let Some(origin) = origin else {
            return (self.bytes >= Self::UNSHARED_BYTES_MAX).then_some(IdempotencyStatus::Full);
        };
        if self.bytes >= Self::BYTES_MAX {
            return Some(IdempotencyStatus::Full);
        }
        let held = self.weighted_bytes(&origin.owner);
        (!is_within_share(held, self.bytes as u64, Self::BYTES_MAX as u64))
            .then_some(IdempotencyStatus::ShareFull)
    }

    /// Whether an owner holds twice what is free. Requests are admitted before their responses have a size,
    /// so many concurrent ones can exceed a share. Their responses are then not stored, but the keys still
    /// are.
    fn is_overdrawn(&self, origin: Option<&Origin>) -> bool {
        origin.is_some_and(|origin| {
            let held = self.weighted_bytes(&origin.owner);
            !is_within_share(held / 2, self.bytes as u64, Self::BYTES_MAX as u64)
        })
    }

    fn purge(&mut self, selection: &Selection, now: ClusterTime) -> u64 {
        // A void record still guards against its own late `Begin`.
        let is_settled =
            |known: &IdempotencyRecord| !known.is_void && (known.answer.is_some() || known.until <= now);
        let selected = self
            .records
            .iter()
            .filter(|(_, known)| is_settled(known) && selection.matches(known.origin.as_ref()));
        let keys: Vec<IdempotencyKey> = selected.map(|(key, _)| *key).collect();
        keys.iter().for_each(|key| self.take(key));
        keys.len() as u64
    }

    /// Bytes in use.
    pub fn usage(&self) -> Usage {
        // This runs for every published view, and the store can hold a million addresses.
        let usage = Usage::new(self.bytes as u64, Self::BYTES_MAX as u64, self.holdings.largest());
        self.visitors.include_routes_in(usage)
    }

    /// Restores a record's origin from a snapshot. An origin without a record is ignored; the digest then
    /// differs.
    fn restore_origin(&mut self, key: IdempotencyKey, origin: Origin) {
        if let Some(known) = self.records.get(&key).map(|known| IdempotencyRecord::clone(known)) {
            self.put(key, IdempotencyRecord { origin: Some(origin), ..known });
        }
    }

    fn put(&mut self, key: IdempotencyKey, known: IdempotencyRecord) {
        self.take(&key);
        self.bytes += known.bytes();
        if let Some(origin) = &known.origin {
            self.holdings.add(&origin.owner, known.bytes() as u64);
            self.visitors.add(origin.owner.visitor(), known.bytes() as u64);
        }
        self.digest = self.digest.wrapping_add(known.digest(&key));
        self.by_expiry.insert((known.kept_until, key));
        self.records.insert(key, Arc::new(known));
    }

    fn take(&mut self, key: &IdempotencyKey) {
        if let Some(known) = self.records.remove(key) {
            self.bytes -= known.bytes();
            if let Some(origin) = &known.origin {
                self.holdings.release(&origin.owner, known.bytes() as u64);
                self.visitors.release(origin.owner.visitor(), known.bytes() as u64);
            }
            self.digest = self.digest.wrapping_sub(known.digest(key));
            self.by_expiry.remove(&(known.kept_until, *key));
        }
    }
}

impl Record for IdempotencyRecords {
    type Change = IdempotencyChange;
    type Outcome = IdempotencyStatus;

    fn apply(&mut self, change: &IdempotencyChange, entry: EntryContext) -> IdempotencyStatus {
        if let IdempotencyChange::BeginOwned { key, payload, attempt, .. } = change
            && entry.protocol.supports(Feature::IdempotencyCredentials)
        {
            self.expire(entry.now);
            let status = self.recorded_status(key, payload, *attempt, entry.now);
            return status.unwrap_or(IdempotencyStatus::Accepted);
        }

        self.apply_at(change, entry.now)
    }

    fn digest(&self, into: &mut Digester) {
        if !self.records.is_empty() {
            into.number(self.digest);
        }
    }

    fn parts(&self) -> Parts<'_> {
        let records = self.records.iter().map(|(key, known)| (*key, (&**known).into()));
        let origins = self.records.iter().filter_map(|(key, known)| Some((*key, known.origin.clone()?)));
        let records = in_parts(records, RECORDS_PER_PART).map(PartV1::Idempotency);
        Box::new(records.chain(in_parts(origins, PART_MAX).map(PartV1::IdempotencyOrigins)))
    }

    fn restore(&mut self, part: PartV1) -> Option<PartV1> {
        match part {
            PartV1::Idempotency(records) => {
                records.into_iter().for_each(|(key, known)| self.put(key, known.into()))
            }
            PartV1::IdempotencyOrigins(origins) => {
                origins.into_iter().for_each(|(key, origin)| self.restore_origin(key, origin));
            }
            other => return Some(other),
        }
        None
    }
}

impl crate::State {
    /// Whether `change` only looks up a record of an older protocol and finds none, so that it need not be
    /// proposed. Every such record precedes the switch from that protocol in the log.
    pub fn has_no_legacy_record(&self, change: &IdempotencyChange) -> bool {
        let has_credentials = self.protocol().supports(Feature::IdempotencyCredentials);
        let key = match change {
            IdempotencyChange::BeginLegacy { key, .. } => key,
            IdempotencyChange::BeginOwned { key, .. } if has_credentials => key,
            _ => return false,
        };
        self.records.idempotency.records.get(key).is_none_or(|known| known.is_void)
    }

    /// How full the idempotency store is.
    pub fn idempotency_usage(&self) -> Usage {
        self.records.idempotency.usage()
    }
}

#[cfg(test)]
mod tests;
