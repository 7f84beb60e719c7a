//! Records of recent requests, for `quorumgate explain`. Pure; the time is an argument.
//!
//! Capacity is bounded. Failed, rejected and successful requests get a third of it each, so that no kind
//! displaces the others. If more requests arrive in an hour than fit, they are sampled, and skipped ones are
//! counted. Sampling drops the requests of the tenants with the most records, so a flood from one tenant does
//! not hide the others.

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use api::monitoring::{
    ExhaustedQuota, MeteredUsage, QuotaCharge, RequestRecord, RequestsQuery, SettingEffect,
};
use config::amount::Unit;
use config::ids::{QuotaName, RouteName, TenantId, UpstreamName};
use gateway_io::redactor;
use message::redaction::REDACTED;
use message::rejection::Rejection;
use message::request_id::RequestId;
use quota::Violation;
use router::charging::settlement::Settled;
use router::charging::tenant_cache::TenantCache;
use state::accounts::AccountId;
use state::ids::Revision;
use world::UnixMs;
use world::capacity::{Holdings, Owner, Usage};

use super::exchange::{Exchange, TcpDetails};
use super::failure_list::{self, Group};
use super::model_calls;
use super::settings::{self, NodeSettings};

/// Retention time, capacity permitting.
const RETENTION_MS: u64 = 3_600_000;

/// The maximum length of a stored string. A client could otherwise make it as long as a header.
const TEXT_CHARS_MAX: usize = 200;
/// The same for the error of an upstream connection.
const ADVICE_CHARS_MAX: usize = 600;

/// The compact, stored form of a [`RequestRecord`].
#[derive(Debug)]
struct Record {
    id: RequestId,
    trace: RequestId,
    ended: UnixMs,
    method: Box<str>,
    is_tcp: bool,
    /// Redacted. `None` for a request that has succeeded.
    path: Option<Box<str>>,
    settings: Box<[SettingEffect]>,
    address: IpAddr,
    route: Option<(RouteName, Revision)>,
    operation: Option<Arc<str>>,
    violation: Option<Box<str>>,
    tenant: Option<TenantId>,
    client: Option<Arc<str>>,
    upstream: Option<UpstreamName>,
    endpoint: Option<Arc<str>>,
    attempts: u32,
    status: u16,
    reason: Option<&'static str>,
    /// The human-readable rejection reason.
    why: Option<Box<str>>,
    violated: Box<[Violation]>,
    rejected_by: Box<[QuotaName]>,
    shadow_rejections: Box<[QuotaName]>,
    charges: Box<[Charge]>,
    usage: Option<Box<MeteredUsage>>,
    admitted_after: Option<Duration>,
    upstream_waited: Option<Duration>,
    head_after: Duration,
}

/// The stored form of a [`QuotaCharge`]. Amounts are scaled.
#[derive(Debug)]
struct Charge {
    quota: QuotaName,
    account: Option<AccountId>,
    unit: Unit,
    reserved: u64,
    used: u64,
    lost: u64,
    waived: u64,
}

/// The records of one data-plane thread.
#[derive(Debug)]
pub struct Records {
    /// Failed, rejected and successful requests, in that order.
    rings: [Ring<Record>; 3],
    node: NodeSettings,
    tenants: Arc<TenantCache>,
}

#[derive(Debug)]
struct Ring<R> {
    /// By sequence number, so oldest first.
    records: BTreeMap<u64, Entry<R>>,
    /// The sequence numbers of each owner's records, oldest first.
    by_owner: HashMap<Option<Owner>, VecDeque<u64>, foldhash::fast::RandomState>,
    holdings: Holdings<Option<Owner>>,
    next: u64,
    capacity: usize,
    /// When the next record is due, at the rate that fills the ring in an hour. See `is_due`.
    due_ms: u64,
    skipped: u64,
}

#[derive(Debug)]
struct Entry<R> {
    /// `None` if the request matched no route.
    owner: Option<Owner>,
    at: UnixMs,
    record: R,
}

impl Records {
    /// Creates a store for at most `capacity` records.
    pub fn new(capacity: usize, node: NodeSettings, tenants: Arc<TenantCache>) -> Self {
        Self { rings: [(); 3].map(|()| Ring::new(capacity / 3)), node, tenants }
    }

    /// Stores a completed request, unless sampling skips it.
    pub fn insert(&mut self, exchange: &Exchange, now: UnixMs) {
        let kind = match exchange.status {
            500.. => 0,
            // Browsers cancel many requests, so 499 does not count as a failure either.
            400..=499 => 1,
            _ if exchange.reason().is_some() && exchange.rejection.is_none() => 0,
            // The handshake has failed, whatever the upstream made of the plain request.
            _ if exchange.dropped.as_ref().is_some_and(|dropped| dropped.has_upgrade()) => 1,
            // In report mode, it is the rejection that `explain --tenant` would otherwise show.
            _ if exchange.validation.as_ref().is_some_and(|it| it.violation.is_some()) => 1,
            _ => 2,
        };
        let owner = exchange.owner_without_address();
        self.rings[kind].offer(owner, now, || Record::of(exchange, &self.node, &self.tenants, kind < 2, now));
    }

    pub fn find(&self, id: RequestId) -> Option<RequestRecord> {
        let mut all = self.rings.iter().flat_map(Ring::oldest_first);
        all.find(|record| record.id == id).map(Record::to_api)
    }

    /// The latest failed and the latest rejected requests that match `query`: up to
    /// `limit` of each, newest first.
    pub fn failed_or_rejected(&self, query: &RequestsQuery, limit: usize) -> Vec<RequestRecord> {
        let newest = |ring: &Ring<Record>| {
            let matching = ring.oldest_first().rev().filter(|it| {
                let route = it.route.as_ref().map(|(name, _)| name.as_str());
                query.matches(it.tenant.as_ref().map(TenantId::as_str), route, it.status, it.reason)
            });
            failure_list::select(matching, Record::group, limit)
                .into_iter()
                .map(Record::to_api)
                .collect::<Vec<_>>()
        };
        self.rings[..2].iter().flat_map(newest).collect()
    }

    /// The number of stored records, and of requests skipped since the process started.
    pub fn count(&self) -> (usize, u64) {
        let sum = |(held, out), ring: &Ring<Record>| (held + ring.records.len(), out + ring.skipped);
        self.rings.iter().fold((0, 0), sum)
    }

    pub fn usage(&self) -> Usage {
        Usage::undivided(self.count().0 as u64, self.rings.iter().map(|ring| ring.capacity as u64).sum())
    }
}

impl<R> Ring<R> {
    fn new(capacity: usize) -> Self {
        Self {
            records: BTreeMap::new(),
            by_owner: HashMap::default(),
            holdings: Holdings::default(),
            next: 0,
            capacity,
            due_ms: 0,
            skipped: 0,
        }
    }

    fn oldest_first(&self) -> impl DoubleEndedIterator<Item = &R> {
        self.records.values().map(|kept| &kept.record)
    }

    /// Stores a record if the sampling rate allows it, or if its owner holds less than half as many records
    /// as the largest owner. Returns whether it was stored.
    fn offer(&mut self, owner: Option<Owner>, now: UnixMs, record: impl FnOnce() -> R) -> bool {
        let largest = self.holdings.largest().map_or(0, |(_, count)| count);
        let held = self.by_owner.get(&owner).map_or(0, |numbers| numbers.len() as u64);
        let is_admitted = self.capacity > 0 && (self.is_due(now) || held < largest / 2);
        if !is_admitted {
            self.skipped += 1;
            return false;
        }

        self.make_room(now);
        self.next += 1;
        self.holdings.add(&owner, 1);
        self.by_owner.entry(owner.clone()).or_default().push_back(self.next);
        self.records.insert(self.next, Entry { owner, at: now, record: record() });
        true
    }

    /// Evicts the expired records, and one more if the ring is still full.
    fn make_room(&mut self, now: UnixMs) {
        while let Some(number) = self.next_to_evict(now)
            && let Some(Entry { owner, .. }) = self.records.remove(&number)
        {
            self.holdings.release(&owner, 1);
            match self.by_owner.get_mut(&owner) {
                Some(numbers) if numbers.len() > 1 => {
                    numbers.pop_front();
                    if numbers.len() < numbers.capacity() / 4 {
                        numbers.shrink_to_fit();
                    }
                }
                _ => drop(self.by_owner.remove(&owner)),
            }
        }
    }

    /// Rate-limits new records: a burst of a quarter of the capacity, and the rest spread over an hour.
    fn is_due(&mut self, now: UnixMs) -> bool {
        let capacity = self.capacity as u64;
        let spacing = RETENTION_MS / (capacity * 3 / 4).max(1);
        if self.due_ms > now.0 + RETENTION_MS {
            // The clock was set back.
            self.due_ms = now.0;
        }
        let due = self.due_ms.max(now.0);
        if due - now.0 > spacing * (capacity / 4) {
            return false;
        }
        self.due_ms = due + spacing;
        true
    }

    /// An expired record or, if the ring is full, the oldest record of the largest owner.
    fn next_to_evict(&self, now: UnixMs) -> Option<u64> {
        let (oldest, kept) = self.records.first_key_value()?;
        if now.0.saturating_sub(kept.at.0) > RETENTION_MS {
            return Some(*oldest);
        }
        if self.records.len() < self.capacity {
            return None;
        }

        let (largest, _) = self.holdings.largest()?;
        self.by_owner.get(largest)?.front().copied()
    }
}

/// Redacts first, because a secret that is cut off may no longer be recognized.
fn truncate(text: &str) -> Box<str> {
    redactor::redact(text, REDACTED).chars().take(TEXT_CHARS_MAX).collect()
}

impl Charge {
    fn to_api(&self) -> QuotaCharge {
        let unscaled = |scaled: u64| self.unit.unscale(scaled).to_string();
        QuotaCharge {
            quota: self.quota.to_string(),
            unit: self.unit.to_string(),
            reserved: unscaled(self.reserved),
            used: unscaled(self.used),
            lost: unscaled(self.lost),
            waived: if self.waived > 0 { Some(unscaled(self.waived)) } else { None },
            usage_id: self.account.map(AccountId::row_id),
        }
    }
}

impl Record {
    fn group(&self) -> Group<'_> {
        let route = self.route.as_ref().map(|(name, _)| name.as_str());
        Group { caller: self.tenant.as_ref().map(TenantId::as_str).or(route), status: self.status }
    }

    fn of(
        exchange: &Exchange,
        node: &NodeSettings,
        tenants: &TenantCache,
        has_failed: bool,
        now: UnixMs,
    ) -> Self {
        let settings = settings::effects(exchange, node, tenants);
        let path = if has_failed || !settings.is_empty() {
            Some(exchange.without_imported_keys(exchange.path.redacted()))
        } else {
            None
        };
        let why = exchange.rejection.as_ref().map(|rejection| match rejection {
            // Its message has the path without redaction.
            Rejection::NoRoute { .. } => match exchange.tcp.as_deref() {
                None => "no route matches the request".into(),
                Some(TcpDetails { listener, server_name }) => {
                    let name = server_name.as_deref().unwrap_or("a client without a TLS server name");
                    truncate(&format!("no TCP route of the listener {listener} matches {name}"))
                }
            },
            // These end with advice, and the client controls no part of them.
            Rejection::UpstreamUnreachable { .. } | Rejection::UpstreamBroken { .. } => {
                rejection.to_string().chars().take(ADVICE_CHARS_MAX).collect()
            }
            rejection => truncate(&exchange.without_imported_keys(rejection.to_string())),
        });

        let violated = match &exchange.rejection {
            Some(Rejection::OverQuota { violated, .. }) => violated.clone().into(),
            _ => Box::default(),
        };
        let charge = |Settled { quota, account, unit, reserved, used, lost, waived, .. }: Settled<'_>| {
            Charge { quota: quota.clone(), account, unit, reserved, used, lost, waived }
        };
        let validation = exchange.validation.as_deref();
        let violation = validation.and_then(|validation| validation.violation.as_ref());

        Self {
            id: exchange.arrival.id,
            trace: exchange.trace,
            ended: now,
            method: truncate(exchange.method.as_str()),
            is_tcp: exchange.tcp.is_some(),
            path: path.filter(|path| !path.is_empty()).map(Into::into),
            settings: settings.into(),
            address: exchange.arrival.caller.peer.ip(),
            route: exchange.rule.as_ref().map(|rule| (rule.route.name.clone(), rule.newest_revision())),
            operation: validation.and_then(|validation| validation.operation.clone()),
            violation: violation
                .map(|violation| truncate(&exchange.without_imported_keys(&*violation.detail))),
            tenant: exchange.tenant().cloned(),
            client: exchange.identity.as_ref().and_then(|identity| identity.client.clone()),
            upstream: exchange.upstream().cloned(),
            endpoint: exchange.attempts.endpoint.clone(),
            attempts: exchange.attempts.count,
            status: exchange.status,
            reason: exchange.reason(),
            why,
            violated,
            rejected_by: exchange.rejection.iter().flat_map(Rejection::quotas).cloned().collect(),
            shadow_rejections: exchange.shadow_rejections().into(),
            charges: exchange.settled().map(charge).collect(),
            usage: model_calls::usage(exchange).map(Box::new),
            admitted_after: exchange.admitted_after,
            upstream_waited: exchange.attempts.waited,
            head_after: exchange.head_after,
        }
    }

    fn to_api(&self) -> RequestRecord {
        let us = |duration: Duration| duration.as_micros() as u64;
        let exhausted = |violation: &Violation| ExhaustedQuota {
            quota: violation.status.quota.name.to_string(),
            limit: violation.status.limit.into(),
            left: violation.status.left,
            retry_after_ms: violation.retry_after.as_millis() as u64,
        };

        RequestRecord {
            id: self.id.to_string(),
            trace: self.trace.to_string(),
            node: String::new(),
            ended_ms: self.ended.0,
            method: self.method.to_string(),
            is_tcp: self.is_tcp,
            path: self.path.as_deref().map(str::to_owned),
            settings: self.settings.to_vec(),
            address: self.address,
            route: self.route.as_ref().map(|(name, _)| name.to_string()),
            revision: self.route.as_ref().map(|(_, revision)| revision.0),
            operation: self.operation.as_deref().map(str::to_owned),
            violation: self.violation.as_deref().map(str::to_owned),
            tenant: self.tenant.as_ref().map(|tenant| tenant.as_str().to_owned()),
            client: self.client.as_deref().map(str::to_owned),
            upstream: self.upstream.as_ref().map(ToString::to_string),
            endpoint: self.endpoint.as_deref().map(str::to_owned),
            attempts: self.attempts,
            status: self.status,
            reason: self.reason.map(str::to_owned),
            why: self.why.as_deref().map(str::to_owned),
            limits: self.violated.iter().map(exhausted).collect(),
            rejected_by: self.rejected_by.iter().map(ToString::to_string).collect(),
            shadow_rejections: self.shadow_rejections.iter().map(ToString::to_string).collect(),
            charges: self.charges.iter().map(Charge::to_api).collect(),
            usage: self.usage.as_deref().cloned(),
            admitted_us: self.admitted_after.map(us),
            upstream_us: self.upstream_waited.map(us),
            head_us: us(self.head_after),
            advice: None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ring(capacity: usize) -> Ring<&'static str> {
        Ring::new(capacity)
    }

    impl Ring<&'static str> {
        fn admits(&mut self, now: UnixMs) -> bool {
            self.offer(None, now, || "")
        }

        fn admits_of(&mut self, tenant: &'static str, now: UnixMs) -> bool {
            self.offer(TenantId::parse(tenant).ok().map(Owner::Tenant), now, || tenant)
        }
    }

    #[test]
    fn a_flood_of_one_tenant_neither_displaces_nor_excludes_the_records_of_another() {
        let mut ring = ring(400);
        for second in 0..3_500 {
            let now = UnixMs(RETENTION_MS + second * 1_000);
            for _ in 0..if second == 0 { 1_000 } else { 5 } {
                ring.admits_of("flood", now);
            }
            if second % 35 == 0 {
                assert!(ring.admits_of("quiet", now), "after {second} s");
            }
            assert!(ring.records.len() <= 400);
        }
        assert_eq!(ring.oldest_first().filter(|tenant| **tenant == "quiet").count(), 100);
    }

    #[test]
    fn a_flood_fills_a_quarter_at_once_and_the_rest_over_an_hour() {
        let mut ring = ring(400);
        let mut take = |minute: u64| {
            let arrivals = std::iter::repeat_n(UnixMs(3_600_000 + minute * 60_000), 1_000);
            arrivals.filter(|now| ring.admits(*now)).count()
        };
        assert_eq!(take(0), 101);
        assert_eq!((1..60).map(&mut take).sum::<usize>(), 295);
        assert_eq!(ring.skipped, 60_000 - 396);
    }

    #[test]
    fn records_are_kept_again_after_the_clock_was_set_back() {
        let mut ring = ring(400);
        assert!(ring.admits(UnixMs(100 * RETENTION_MS)) && ring.admits(UnixMs(2 * RETENTION_MS)));
        let is_long = |text: &str| truncate(text).len() > 4 * TEXT_CHARS_MAX;
        assert!(!is_long(&"/ü".repeat(10_000)));
    }

    #[test]
    fn a_message_that_quotes_a_secret_is_stored_without_it() {
        let message = format!("model qg_{} is not allowed", "a2".repeat(20));
        assert_eq!(&*truncate(&message), "model ... is not allowed");
    }

    #[test]
    fn zero_capacity_stores_nothing() {
        assert!(!ring(0).admits(UnixMs(1)));
    }
}
