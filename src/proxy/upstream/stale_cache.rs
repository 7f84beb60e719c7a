//! The stale-if-error cache: serves the last good response while the upstream fails, on routes with
//! `stale_if_error`.
//!
//! The cache key covers the caller and every request header that could affect the response. Responses that
//! RFC 9111 forbids to store are not stored. A stored response is dropped once the upstream denies, redirects
//! or deletes its resource.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use auth::caller_id::hash;
use bytes::Bytes;
use http::header::{self, HeaderMap, HeaderName, HeaderValue};
use http::{Method, Response, StatusCode};
use message::header_values;
use message::header_values::INVALID_ITEM;
use message::rejection::{Fault, Rejection};
use parking_lot::Mutex;
use router::RouteRule;
use router::rule::Choice;
use world::BootNs;
use world::capacity::{self, Holdings, Usage};

use super::response_head::is_failure;
use super::{Content, Outgoing, Reply};
use crate::steps::UpstreamBound;

/// The largest body that is stored.
const BODY_BYTES_MAX: usize = 256 << 10;
/// The memory charged for an entry, in addition to its headers and body.
const OVERHEAD_BYTES: usize = 1 << 10;
/// A younger entry is not replaced; otherwise a busy route would copy every body.
const FRESH: Duration = Duration::from_secs(1);
const CACHE_STATUS: HeaderName = HeaderName::from_static("cache-status");
/// Request headers that are left out of the cache key. A response that varies on one of them is not stored.
const UNKEYED_HEADERS: [&str; 17] = [
    "cache-control",
    "dnt",
    "forwarded",
    "if-modified-since",
    "if-none-match",
    "pragma",
    "priority",
    "quorumgate-admitted-ns",
    "quorumgate-charges",
    "referer",
    "traceparent",
    "tracestate",
    "upgrade-insecure-requests",
    "user-agent",
    "via",
    "x-forwarded-for",
    "x-request-id",
];

fn is_unkeyed(name: &str) -> bool {
    UNKEYED_HEADERS.contains(&name) || name.starts_with("sec-")
}

/// Whether the client receives a stored response instead of this error.
pub fn is_served_stale(rejection: &Rejection) -> bool {
    matches!(rejection, Rejection::Fallback { answer, .. } if answer.headers().contains_key(CACHE_STATUS))
}

/// The cache of one node. Cheap to clone.
#[derive(Clone, Debug)]
pub struct StaleCache(Arc<Mutex<Entries>>);

#[derive(Debug)]
struct Entries {
    by_key: BTreeMap<Key, Entry>,
    by_age: BTreeSet<(Holder, BootNs, Key)>,
    by_expiry: BTreeSet<(BootNs, Key)>,
    /// Bytes by holder.
    holdings: Holdings<Holder>,
    bytes_max: usize,
}

type Digest = [u8; 32];

/// Whose share of the store a response counts against.
type Holder = Option<capacity::Owner>;

/// Ordered so that the responses for one resource, and among them those of one caller, are adjacent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Key {
    /// Host and target.
    resource: Digest,
    audience: Audience,
    /// The request's headers.
    variant: Digest,
}

/// Who may get a stored response: one caller, on one route and partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Audience(Digest);

impl Audience {
    /// `None`: the request's route stores no responses.
    pub fn of(bound: &UpstreamBound) -> Option<Self> {
        let admitted = bound.admitted();
        let rule = admitted.rule();
        rule.route.stale_if_error?;

        let caller = admitted.caller();
        // The upstream gets the address, and may build its response on it.
        let address =
            if caller.is_anonymous() { admitted.received().address().to_string() } else { String::new() };
        let is_partitioned = matches!(rule.choice, Some(Choice::Partition(_)));
        let partition =
            if is_partitioned { rule.upstreams[bound.upstream_index()].name.as_str() } else { "" };

        Some(Self(hash(&[
            rule.route.name.as_str().as_bytes(),
            caller.as_bytes(),
            address.as_bytes(),
            partition.as_bytes(),
        ])))
    }
}

#[derive(Clone, Debug)]
struct Entry {
    holder: Holder,
    at: BootNs,
    expires: BootNs,
    headers: HeaderMap,
    body: Bytes,
}

/// A request's access to the cache: it may store its response, or get a stale one.
pub struct CacheAccess {
    cache: StaleCache,
    rule: Arc<RouteRule>,
    keep_for: Duration,
    key: Key,
    holder: Holder,
    /// A DELETE, which only removes stored responses.
    is_delete: bool,
    now: BootNs,
}

impl StaleCache {
    pub fn new(bytes_max: usize) -> Self {
        Self(Arc::new(Mutex::new(Entries {
            by_key: BTreeMap::new(),
            by_age: BTreeSet::new(),
            by_expiry: BTreeSet::new(),
            holdings: Holdings::default(),
            bytes_max,
        })))
    }

    /// Bytes in use.
    pub fn usage(&self) -> Usage {
        let cache = self.0.lock();
        Usage::undivided(cache.holdings.total(), cache.bytes_max as u64)
    }

    /// `None`: the route stores no responses, or the request is neither a plain GET nor a DELETE.
    pub fn access(
        &self,
        outgoing: &Outgoing,
        audience: Audience,
        now: impl FnOnce() -> BootNs,
    ) -> Option<Box<CacheAccess>> {
        let keep_for = outgoing.rule.route.stale_if_error?;
        let request = &outgoing.request;
        let headers = request.headers();
        let is_delete = request.method() == Method::DELETE;
        let is_plain_get = request.method() == Method::GET
            && outgoing.body.is_empty()
            && !headers.contains_key(header::RANGE)
            && outgoing.upgrade.is_none();
        if !is_plain_get && !is_delete {
            return None;
        }

        let target = request.uri().to_string();
        let host = headers.get(header::HOST).map(HeaderValue::as_bytes).unwrap_or_default();
        let resource = hash(&[host, target.as_bytes()]);
        let key = Key { resource, audience, variant: variant_digest(&outgoing.rule, headers) };

        Some(Box::new(CacheAccess {
            cache: self.clone(),
            rule: Arc::clone(&outgoing.rule),
            keep_for,
            key,
            holder: Some(outgoing.owner.clone()),
            is_delete,
            now: now(),
        }))
    }
}

/// A digest of the request headers that are part of the cache key, whatever the order of their names.
fn variant_digest(rule: &RouteRule, headers: &HeaderMap) -> Digest {
    let is_keyed =
        |name: &HeaderName| !is_unkeyed(name.as_str()) && !rule.edits.request.sets_to_request_id(name);
    let mut keyed: Vec<_> = headers.iter().filter(|(name, _)| is_keyed(name)).collect();
    // The sort is stable, so the values of one name keep their order.
    keyed.sort_by_key(|&(name, _)| name.as_str());

    let parts: Vec<_> =
        keyed.iter().flat_map(|(name, value)| [name.as_str().as_bytes(), value.as_bytes()]).collect();
    hash(&parts)
}

impl Entry {
    fn bytes(&self) -> usize {
        let headers = self.headers.iter().map(|(name, value)| name.as_str().len() + value.len());
        self.body.len() + headers.sum::<usize>() + OVERHEAD_BYTES
    }
}

impl Entries {
    fn remove(&mut self, key: &Key) {
        if let Some(entry) = self.by_key.remove(key) {
            self.holdings.release(&entry.holder, entry.bytes() as u64);
            self.by_expiry.remove(&(entry.expires, *key));
            self.by_age.remove(&(entry.holder, entry.at, *key));
        }
    }

    /// Drops the responses for a resource: those of one audience, or of all.
    fn invalidate(&mut self, resource: Digest, audience: Option<Audience>) {
        let bound =
            |byte| Key { resource, audience: audience.unwrap_or(Audience([byte; 32])), variant: [byte; 32] };
        let keys: Vec<Key> = self.by_key.range(bound(0)..=bound(u8::MAX)).map(|(key, _)| *key).collect();
        keys.iter().for_each(|key| self.remove(key));
    }

    fn insert(&mut self, key: Key, entry: Entry) {
        self.remove(&key);
        let now = entry.at;
        self.holdings.add(&entry.holder, entry.bytes() as u64);
        self.by_expiry.insert((entry.expires, key));
        self.by_age.insert((entry.holder.clone(), entry.at, key));
        self.by_key.insert(key, entry);

        while self.holdings.total() > self.bytes_max as u64
            && let Some(evicted) = self.next_to_evict(now)
        {
            self.remove(&evicted);
        }
    }

    /// An expired response, or else the oldest of the holder that has most. So one tenant's traffic evicts
    /// its own responses.
    fn next_to_evict(&self, now: BootNs) -> Option<Key> {
        if let Some((_, expired)) = self.by_expiry.first().filter(|(expires, _)| *expires < now) {
            return Some(*expired);
        }

        let (largest, _) = self.holdings.largest()?;
        let lowest = Key { resource: [0; 32], audience: Audience([0; 32]), variant: [0; 32] };
        self.by_age.range((largest.clone(), BootNs(0), lowest)..).next().map(|(_, _, key)| *key)
    }
}

impl CacheAccess {
    /// Stores a successful response as it streams, or replaces an upstream failure with the stored response.
    ///
    /// # Errors
    /// The original error, or [`Rejection::Fallback`] with the stale response.
    pub fn store_or_serve_stale(self, replied: Result<Reply, Rejection>) -> Result<Reply, Rejection> {
        if let Ok(reply) = &replied {
            self.invalidate_by(&reply.response);
        }
        if self.is_delete {
            return replied;
        }

        match replied {
            Ok(mut reply) if !is_failure(reply.response.status(), reply.response.headers()) => {
                self.store(&mut reply.response);
                Ok(reply)
            }
            Err(rejection) if rejection.fault() != Fault::Upstream => Err(rejection),
            failure => self.serve_stale(failure),
        }
    }

    /// Replaces an upstream's failure with the stored response, if there is one.
    fn serve_stale(&self, failure: Result<Reply, Rejection>) -> Result<Reply, Rejection> {
        let Some(stale) = self.stale_response() else { return failure };

        let why = match failure {
            Err(rejection) => rejection,
            Ok(reply) => {
                let Some(upstream) = self.rule.upstreams.first() else { return Ok(reply) };
                let why = format!("status {}", reply.response.status());
                Rejection::UpstreamBroken { upstream: upstream.name.clone(), why, limit: None }
            }
        };
        Err(Rejection::Fallback { answer: Box::new(stale), why: Box::new(why) })
    }

    /// Drops the stored responses that the upstream's `response` supersedes.
    pub fn invalidate_by<B>(&self, response: &Response<B>) {
        let status = response.status();
        if self.is_delete {
            if status.is_success() {
                self.cache.0.lock().invalidate(self.key.resource, None);
            }
            return;
        }

        let is_superseded = match status {
            StatusCode::OK => !is_storable(response.headers()),
            // These concern the request, and say nothing about the resource.
            StatusCode::NOT_MODIFIED
            | StatusCode::NOT_ACCEPTABLE
            | StatusCode::REQUEST_TIMEOUT
            | StatusCode::PRECONDITION_FAILED
            | StatusCode::TOO_MANY_REQUESTS => false,
            status => !status.is_server_error(),
        };
        if is_superseded {
            self.cache.0.lock().invalidate(self.key.resource, Some(self.key.audience));
        }
    }

    fn stale_response(&self) -> Option<Response<Bytes>> {
        let entry = self.cache.0.lock().by_key.get(&self.key).cloned()?;
        let age = Duration::from_nanos(self.now.since(entry.at));
        if age > self.keep_for {
            return None;
        }

        let mut response = Response::new(entry.body);
        *response.headers_mut() = entry.headers;
        let headers = response.headers_mut();
        let upstream_age = headers.get(header::AGE).and_then(|age| age.to_str().ok()?.parse::<u64>().ok());
        headers
            .insert(header::AGE, HeaderValue::from(upstream_age.unwrap_or(0).saturating_add(age.as_secs())));
        headers.insert(CACHE_STATUS, HeaderValue::from_static("quorumgate; fwd=stale; detail=last-good"));
        Some(response)
    }

    fn store(self, response: &mut Response<Content>) {
        if response.status() != StatusCode::OK || !is_storable(response.headers()) {
            return;
        }
        let is_fresh = |entry: &Entry| self.now.since(entry.at) < FRESH.as_nanos() as u64;
        if self.cache.0.lock().by_key.get(&self.key).is_some_and(is_fresh) {
            return;
        }

        let headers = header_values::stored(response.headers());
        let expires = self.now.plus(self.keep_for);
        let entry = Entry { holder: self.holder, at: self.now, expires, headers, body: Bytes::new() };
        let writer = CacheWriter { cache: self.cache, key: self.key, entry, body: vec![] };
        if let Content::Body(body) = response.body_mut() {
            body.store_in(Box::new(writer));
        }
    }
}

/// Whether the response may be stored and served stale.
fn is_storable(headers: &HeaderMap) -> bool {
    let directives =
        |name| headers.get_all(name).iter().flat_map(header_values::items).map(str::to_ascii_lowercase);
    let is_forbidden = |word: String| {
        matches!(
            word.split('=').next(),
            Some("no-store" | "private" | "no-cache" | "must-revalidate" | "proxy-revalidate" | "s-maxage")
        )
    };

    !headers.contains_key(header::SET_COOKIE)
        && !directives(header::CACHE_CONTROL).any(|word| word == INVALID_ITEM || is_forbidden(word))
        && !directives(header::VARY).any(|name| name == "*" || name == INVALID_ITEM || is_unkeyed(&name))
}

/// A response that is being stored while it streams to the client.
#[derive(Debug)]
pub struct CacheWriter {
    cache: StaleCache,
    key: Key,
    /// Its body is still empty.
    entry: Entry,
    body: Vec<u8>,
}

impl CacheWriter {
    /// Appends a chunk. Returns `false` once the body is too large to store.
    pub fn append(&mut self, bytes: &[u8]) -> bool {
        self.body.extend_from_slice(bytes);
        self.body.len() <= BODY_BYTES_MAX
    }

    /// Stores the completed response.
    pub fn commit(self) {
        let Self { cache, key, entry, body } = self;
        cache.0.lock().insert(key, Entry { body: body.into(), ..entry });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Stores the responses in order, each with its tenant and expiry, in room for three. Returns the numbers
    /// of those left.
    fn survivors(responses: &[(&str, u64)]) -> Vec<u8> {
        let cache = StaleCache::new(3 * (OVERHEAD_BYTES + 10));
        for (number, (tenant, expires)) in (0..).zip(responses) {
            let entry = Entry {
                holder: config::ids::TenantId::parse(tenant).ok().map(capacity::Owner::Tenant),
                at: BootNs(u64::from(number)),
                expires: BootNs(*expires),
                headers: HeaderMap::new(),
                body: vec![0; 10].into(),
            };
            let key = Key { resource: [number; 32], audience: Audience([0; 32]), variant: [0; 32] };
            cache.0.lock().insert(key, entry);
        }
        assert_eq!(cache.usage().used, 3 * (OVERHEAD_BYTES as u64 + 10));
        let cache = cache.0.lock();
        assert_eq!([cache.by_age.len(), cache.by_expiry.len()], [3, 3]);
        cache.by_key.keys().map(|key| key.resource[0]).collect()
    }

    #[test]
    fn a_non_ascii_byte_does_not_make_a_private_response_storable() {
        for (name, value) in [
            (header::CACHE_CONTROL, "no-store, é"),
            (header::CACHE_CONTROL, "private=é"),
            (header::VARY, "é"),
        ] {
            let headers = HeaderMap::from_iter([(name, value.parse().expect("a valid value"))]);
            assert!(!is_storable(&headers), "{value}");
        }
    }

    #[test]
    fn the_oldest_responses_are_evicted() {
        assert_eq!(survivors(&[("a", 99); 9]), [6, 7, 8]);
    }

    #[test]
    fn a_busy_tenant_evicts_only_its_own_responses_and_expired_ones() {
        let busy = [("busy", 99); 8];
        assert_eq!(survivors(&[&[("quiet", 99)], &busy[..]].concat()), [0, 7, 8]);
        assert_eq!(survivors(&[&[("quiet", 2)], &busy[..]].concat()), [6, 7, 8]);
    }

    #[test]
    fn the_age_of_a_stale_response_saturates() {
        // given a stored response with the largest `Age`
        let cache = StaleCache::new(1 << 20);
        let keep_for = Duration::from_secs(60);
        let key = Key { resource: [0; 32], audience: Audience([0; 32]), variant: [0; 32] };
        let headers = HeaderMap::from_iter([(header::AGE, HeaderValue::from(u64::MAX))]);
        let at = BootNs(0);
        let entry = Entry { holder: None, at, expires: at.plus(keep_for), headers, body: Bytes::new() };
        cache.0.lock().insert(key, entry);

        // when it is served two seconds later
        let route = router::testing::route("v1", "/v1", "echo");
        let rule = Arc::new(RouteRule::closed(route, state::ids::Revision(1)));
        let now = at.plus(Duration::from_secs(2));
        let access = CacheAccess { cache, rule, keep_for, key, holder: None, is_delete: false, now };
        let response = access.stale_response().expect("a stored response");

        // then its age stays at the maximum
        assert_eq!(response.headers()["age"], "18446744073709551615");
    }

    #[test]
    fn private_responses_are_not_stored() {
        let kept = |name: &'static str, value: &'static str| {
            let headers = [(HeaderName::from_static(name), HeaderValue::from_static(value))];
            is_storable(&headers.into_iter().collect())
        };
        for (name, value) in [("cache-control", "max-age=60, public"), ("vary", "Accept-Language, Origin")] {
            assert!(kept(name, value), "{name}: {value}");
        }
        for (name, value) in [
            ("cache-control", "Private"),
            ("cache-control", "max-age=1, no-store"),
            ("cache-control", "private=\"x-a\""),
            ("vary", "*"),
            ("vary", "accept, User-Agent"),
            ("set-cookie", "a=1"),
        ] {
            assert!(!kept(name, value), "{name}: {value}");
        }
    }
}
