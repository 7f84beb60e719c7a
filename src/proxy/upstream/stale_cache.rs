//! The stale-if-error cache: serves the last good response while the upstream fails, on routes with
//! `stale_if_error`.
//!
//! Anonymous callers share a `public` response, which is keyed by its URL and `Vary`. For any other response,
//! the key covers the caller and every request header that could affect it. A stored response is dropped once
//! the upstream denies, redirects or deletes its resource.

mod cache_control;
mod variant;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use auth::caller_id::hash;
use bytes::Bytes;
use http::header::{self, HeaderMap, HeaderName, HeaderValue};
use http::{Method, Response, StatusCode};
use message::header_values;
use message::rejection::{Fault, Rejection};
use parking_lot::Mutex;
use router::RouteRule;
use router::policy::sticky_cookie;
use router::rule::Choice;
use world::BootNs;
use world::capacity::{self, Holdings, Usage};

use self::cache_control::{StalePolicy, Visibility};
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
    /// [`Audience::caller`] or [`Audience::shared`].
    audience: Digest,
    /// The request's headers.
    variant: Digest,
}

impl Key {
    /// The keys of a resource: those of one audience, or of all.
    fn range(resource: Digest, audience: Option<Digest>) -> RangeInclusive<Self> {
        let bound = |byte| Self { resource, audience: audience.unwrap_or([byte; 32]), variant: [byte; 32] };
        bound(0)..=bound(u8::MAX)
    }
}

/// Whose stored responses a request may get, on its route and partition.
#[derive(Clone, Copy, Debug)]
pub struct Audience {
    caller: Digest,
    /// All anonymous callers of the URL. `None`: the request has a credential.
    shared: Option<Digest>,
    is_verified: bool,
}

impl Audience {
    /// `None`: the request's route stores no responses.
    pub fn of(bound: &UpstreamBound) -> Option<Self> {
        let admitted = bound.admitted();
        let rule = admitted.rule();
        rule.route.stale_if_error?;

        let caller = admitted.caller();
        let received = admitted.received();
        let is_partitioned = matches!(rule.choice, Some(Choice::Partition(_)));
        let partition =
            if is_partitioned { rule.upstreams[bound.upstream_index()].name.as_str() } else { "" };
        let scope = hash(&[rule.route.name.as_str().as_bytes(), caller.as_bytes(), partition.as_bytes()]);
        if !caller.is_anonymous() {
            return Some(Self { caller: scope, shared: None, is_verified: true });
        }

        // The upstream gets the address, and may build its response on it.
        let address = received.address().to_string();
        // It may also verify a credential that the route ignores. And under forward auth without
        // `copy_headers`, a logged-in user looks anonymous.
        let has_credential = received.headers().contains_key(header::AUTHORIZATION)
            || received.headers().contains_key("x-api-key")
            || received.arrival().caller.certificate.is_some()
            || rule.forward_auth.is_some();
        // A rewrite can give several URLs one target, and pass the difference in a header.
        let query = received.query().unwrap_or_default();
        // A branch of a traffic split may be a preview.
        let upstream = rule.upstreams[bound.upstream_index()].name.as_str();
        let shared =
            hash(&[scope.as_slice(), upstream.as_bytes(), received.sent_path().as_bytes(), query.as_bytes()]);

        Some(Self {
            caller: hash(&[scope.as_slice(), address.as_bytes()]),
            shared: if has_credential { None } else { Some(shared) },
            is_verified: false,
        })
    }
}

#[derive(Clone, Debug)]
struct Entry {
    holder: Holder,
    at: BootNs,
    expires: BootNs,
    /// The `Vary` of a shared response, and otherwise empty. It is equal for all entries of one resource and
    /// audience, so that a lookup computes only one key.
    vary: Vec<HeaderName>,
    headers: HeaderMap,
    body: Bytes,
}

/// Where a response is stored, and for how long.
struct Placement {
    key: Key,
    /// See [`Entry::vary`].
    vary: Vec<HeaderName>,
    keep_for: Duration,
}

/// A request's access to the cache: it may store its response, or get a stale one.
pub struct CacheAccess {
    cache: StaleCache,
    rule: Arc<RouteRule>,
    keep_for: Duration,
    /// The key of the caller's own response.
    key: Key,
    /// [`Audience::shared`], and the request's headers for a response's `Vary` to select from.
    shared: Option<(Digest, HeaderMap)>,
    is_verified: bool,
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
        let key = Key {
            resource,
            audience: audience.caller,
            variant: variant::for_caller(&outgoing.rule, headers),
        };

        Some(Box::new(CacheAccess {
            cache: self.clone(),
            rule: Arc::clone(&outgoing.rule),
            keep_for,
            key,
            shared: audience.shared.map(|shared| (shared, headers.clone())),
            is_verified: audience.is_verified,
            holder: Some(outgoing.owner.without_address()),
            is_delete,
            now: now(),
        }))
    }
}

impl Entry {
    fn bytes(&self) -> usize {
        let headers = self.headers.iter().map(|(name, value)| name.as_str().len() + value.len());
        let vary = self.vary.iter().map(|name| size_of::<HeaderName>() + name.as_str().len());
        self.body.len() + headers.chain(vary).sum::<usize>() + OVERHEAD_BYTES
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
    fn invalidate(&mut self, resource: Digest, audience: Option<Digest>) {
        let keys: Vec<Key> = self.by_key.range(Key::range(resource, audience)).map(|(key, _)| *key).collect();
        keys.iter().for_each(|key| self.remove(key));
    }

    /// See [`Entry::vary`]. `None`: there is no such entry.
    fn vary(&self, resource: Digest, audience: Digest) -> Option<&[HeaderName]> {
        let (_, entry) = self.by_key.range(Key::range(resource, Some(audience))).next()?;
        Some(entry.vary.as_slice())
    }

    fn insert(&mut self, key: Key, entry: Entry) {
        if self.vary(key.resource, key.audience).is_some_and(|vary| vary != entry.vary.as_slice()) {
            self.invalidate(key.resource, Some(key.audience));
        }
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
        let lowest = Key { resource: [0; 32], audience: [0; 32], variant: [0; 32] };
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

        match status {
            StatusCode::OK => self.invalidate_other_than(self.placement(response.headers()).map(|it| it.key)),
            // These concern the request, and say nothing about the resource.
            StatusCode::NOT_MODIFIED
            | StatusCode::NOT_ACCEPTABLE
            | StatusCode::REQUEST_TIMEOUT
            | StatusCode::PRECONDITION_FAILED
            | StatusCode::TOO_MANY_REQUESTS => {}
            _ if status.is_server_error() => {}
            _ => {
                let mut entries = self.cache.0.lock();
                entries.invalidate(self.key.resource, Some(self.key.audience));

                // One caller's malformed request must not cost the others their shared response.
                let is_malformed =
                    matches!(status, StatusCode::BAD_REQUEST | StatusCode::REQUEST_HEADER_FIELDS_TOO_LARGE);
                if !is_malformed && let Some((audience, _)) = &self.shared {
                    entries.invalidate(self.key.resource, Some(*audience));
                }
            }
        }
    }

    /// Drops the responses that this request could get instead of a newer one, which has `new_key` if it
    /// may be stored.
    fn invalidate_other_than(&self, new_key: Option<Key>) {
        let mut entries = self.cache.0.lock();
        if new_key != Some(self.key) {
            entries.invalidate(self.key.resource, Some(self.key.audience));
        }
        if let Some(shared_key) = self.shared_key(&entries)
            && new_key != Some(shared_key)
        {
            entries.remove(&shared_key);
        }
    }

    /// The key of this request among the stored shared responses.
    fn shared_key(&self, entries: &Entries) -> Option<Key> {
        let (audience, request) = self.shared.as_ref()?;
        let vary = entries.vary(self.key.resource, *audience)?;
        Some(Key { audience: *audience, variant: variant::shared(vary, request), ..self.key })
    }

    /// The caller's own response, or else a shared one.
    fn find(&self) -> Option<Entry> {
        let entries = self.cache.0.lock();
        // The route's limit may have been lowered since the response was stored.
        let is_usable = |entry: &Entry| self.now <= entry.expires.min(entry.at.plus(self.keep_for));
        let keys = [Some(self.key), self.shared_key(&entries)];
        keys.iter()
            .flatten()
            .filter_map(|key| entries.by_key.get(key))
            .find(|entry| is_usable(entry))
            .cloned()
    }

    fn stale_response(&self) -> Option<Response<Bytes>> {
        let entry = self.find()?;
        let stored_for = Duration::from_nanos(self.now.since(entry.at));
        let age_s = cache_control::age_s(&entry.headers).saturating_add(stored_for.as_secs());

        let mut response = Response::new(entry.body);
        *response.headers_mut() = entry.headers;
        let headers = response.headers_mut();
        headers.insert(header::AGE, HeaderValue::from(age_s));
        headers.insert(CACHE_STATUS, HeaderValue::from_static("quorumgate; fwd=stale; detail=last-good"));
        Some(response)
    }

    /// `None`: a response with these headers must not be stored for this caller.
    fn placement(&self, headers: &HeaderMap) -> Option<Placement> {
        let mut cookies = headers.get_all(header::SET_COOKIE).iter();
        if cookies.any(|cookie| !sticky_cookie::is_sticky(&self.rule.upstreams, cookie)) {
            return None;
        }

        let StalePolicy { visibility, usable_for, vary } = StalePolicy::of(headers)?;
        let keep_for = self.keep_for.min(usable_for);
        match (visibility, &self.shared) {
            (Visibility::Public, Some((audience, request))) => {
                let key = Key { audience: *audience, variant: variant::shared(&vary, request), ..self.key };
                Some(Placement { key, vary, keep_for })
            }
            (Visibility::Private, _) if !self.is_verified => None,
            _ if vary.iter().any(|name| variant::is_unkeyed(name.as_str())) => None,
            _ => Some(Placement { key: self.key, vary: Vec::new(), keep_for }),
        }
    }

    fn store(self, response: &mut Response<Content>) {
        if response.status() != StatusCode::OK {
            return;
        }
        let Some(Placement { key, vary, keep_for }) = self.placement(response.headers()) else { return };
        let is_fresh =
            |entry: &Entry| entry.vary == vary && self.now.since(entry.at) < FRESH.as_nanos() as u64;
        if self.cache.0.lock().by_key.get(&key).is_some_and(is_fresh) {
            return;
        }

        let mut headers = header_values::stored(response.headers());
        // A replayed sticky cookie would move the recipient's session.
        headers.remove(header::SET_COOKIE);
        let expires = self.now.plus(keep_for);
        let entry = Entry { holder: self.holder, at: self.now, expires, vary, headers, body: Bytes::new() };
        let writer = CacheWriter { cache: self.cache, key, entry, body: vec![] };
        if let Content::Body(body) = response.body_mut() {
            body.store_in(Box::new(writer));
        }
    }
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
                vary: Vec::new(),
                headers: HeaderMap::new(),
                body: vec![0; 10].into(),
            };
            let key = Key { resource: [number; 32], audience: [0; 32], variant: [0; 32] };
            cache.0.lock().insert(key, entry);
        }
        assert_eq!(cache.usage().used, 3 * (OVERHEAD_BYTES as u64 + 10));
        let cache = cache.0.lock();
        assert_eq!([cache.by_age.len(), cache.by_expiry.len()], [3, 3]);
        cache.by_key.keys().map(|key| key.resource[0]).collect()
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
        let key = Key { resource: [0; 32], audience: [0; 32], variant: [0; 32] };
        let headers = HeaderMap::from_iter([(header::AGE, HeaderValue::from(u64::MAX))]);
        let at = BootNs(0);
        let entry = Entry {
            holder: None,
            at,
            expires: at.plus(keep_for),
            vary: Vec::new(),
            headers,
            body: Bytes::new(),
        };
        cache.0.lock().insert(key, entry);

        // when it is served two seconds later
        let route = router::testing::route("v1", "/v1", "echo");
        let rule = Arc::new(RouteRule::closed(route, state::ids::Revision(1)));
        let now = at.plus(Duration::from_secs(2));
        let access = CacheAccess {
            cache,
            rule,
            keep_for,
            key,
            shared: None,
            is_verified: false,
            holder: None,
            is_delete: false,
            now,
        };
        let response = access.stale_response().expect("a stored response");

        // then its age stays at the maximum
        assert_eq!(response.headers()["age"], "18446744073709551615");
    }
}
