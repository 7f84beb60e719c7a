//! The last good response, which a route with `stale_if_error` serves while its upstream fails. On a route
//! with
//! `cache`, it is kept only for responses that the cache does not store.
//!
//! Anonymous callers share a `public` response, which is keyed by its URL and `Vary`. For any other response,
//! the key covers the caller and every request header that could affect it. A stored response is dropped once
//! the upstream denies, redirects or deletes its resource.

use std::sync::Arc;
use std::time::Duration;

use auth::caller_id::hash;
use bytes::Bytes;
use http::header::{self, HeaderMap, HeaderName, HeaderValue};
use http::{Method, Response, StatusCode};
use message::header_values;
use message::noise_headers::is_noise;
use message::rejection::{Fault, Rejection};
use router::RouteRule;
use world::BootNs;

use super::provenance::Provenance;
use super::status::CACHE_STATUS;
use super::store::{Digest, Entry, Holder, Key};
use super::{Audience, ResponseCache, freshness, variant};
use crate::upstream::cache_control::{StalePolicy, Visibility};
use crate::upstream::response_head::is_failure;
use crate::upstream::{Content, Outgoing, Reply};

/// The largest body that is stored.
const BODY_BYTES_MAX: usize = 256 << 10;
/// A younger entry is not replaced; otherwise a busy route would copy every body.
const FRESH: Duration = Duration::from_secs(1);

/// Whether the client receives a stored response instead of this error.
pub fn is_served_stale(rejection: &Rejection) -> bool {
    matches!(rejection, Rejection::Fallback { answer, .. } if answer.headers().contains_key(CACHE_STATUS))
}

/// A stored response, as it replaces a failure.
pub(super) fn response(entry: &Entry, now: BootNs) -> Response<Bytes> {
    let mut response = entry.response();
    let headers = response.headers_mut();
    headers.insert(header::AGE, HeaderValue::from(entry.age_s(now)));
    headers.insert(CACHE_STATUS, HeaderValue::from_static("quorumgate; fwd=stale; detail=last-good"));
    response
}

/// Replaces an upstream's failure with `stale`.
pub(super) fn instead_of(
    failure: Result<Reply, Rejection>,
    rule: &RouteRule,
    stale: Response<Bytes>,
) -> Result<Reply, Rejection> {
    let why = match failure {
        Err(rejection) => rejection,
        Ok(reply) => {
            let Some(upstream) = rule.upstreams.first() else { return Ok(reply) };
            let why = format!("status {}", reply.response.status());
            Rejection::UpstreamBroken { upstream: upstream.name.clone(), why, limit: None }
        }
    };
    Err(Rejection::Fallback { answer: Box::new(stale), why: Box::new(why) })
}

/// Whether a response says anything about the resource, and not only about the request or the upstream.
fn describes_resource(status: StatusCode) -> bool {
    let concerns_request = matches!(
        status,
        StatusCode::NOT_MODIFIED
            | StatusCode::NOT_ACCEPTABLE
            | StatusCode::REQUEST_TIMEOUT
            | StatusCode::PRECONDITION_FAILED
            | StatusCode::TOO_MANY_REQUESTS
    );
    !concerns_request && !status.is_server_error()
}

/// Whether a response outdates a stored one that other callers share. One caller's malformed request must not
/// cost them that response.
pub(super) fn supersedes(status: StatusCode) -> bool {
    let is_malformed =
        matches!(status, StatusCode::BAD_REQUEST | StatusCode::REQUEST_HEADER_FIELDS_TOO_LARGE);
    describes_resource(status) && !is_malformed
}

/// Where a response is stored, and for how long.
struct Placement {
    key: Key,
    /// See [`Entry::vary`].
    vary: Vec<HeaderName>,
    keep_for: Duration,
}

/// A request's access to the cache: it may store its response, or get a stale one.
pub struct StaleAccess {
    cache: ResponseCache,
    audience: Arc<Audience>,
    keep_for: Duration,
    /// The key of the caller's own response.
    key: Key,
    /// [`Audience::anonymous_callers`], and the request's headers for a response's `Vary` to select from.
    shared: Option<(Digest, HeaderMap)>,
    holder: Holder,
    /// A DELETE, which only removes stored responses.
    is_delete: bool,
    now: BootNs,
    /// The log index of the last purge before the request is sent.
    began_after: u64,
}

impl ResponseCache {
    /// `None`: the route has no `stale_if_error`, or the request is neither a plain GET nor a DELETE.
    pub fn stale_access(&self, outgoing: &Outgoing, audience: &Arc<Audience>) -> Option<Box<StaleAccess>> {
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
        let host = headers.get(header::HOST).map_or_default(HeaderValue::as_bytes);
        let resource = hash(&[host, target.as_bytes()]);
        let key = Key {
            resource,
            audience: audience.caller(),
            variant: variant::for_caller(&outgoing.rule, headers),
        };

        Some(Box::new(StaleAccess {
            cache: self.clone(),
            audience: Arc::clone(audience),
            keep_for,
            key,
            shared: audience.anonymous_callers().map(|shared| (shared, headers.clone())),
            holder: Holder::of(&outgoing.owner),
            is_delete,
            now: self.0.clock.boot(),
            began_after: self.catch_up(),
        }))
    }
}

impl StaleAccess {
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
    pub(super) fn serve_stale(&self, failure: Result<Reply, Rejection>) -> Result<Reply, Rejection> {
        match self.find() {
            Some(entry) => instead_of(failure, &self.audience.rule, response(&entry, self.now)),
            None => failure,
        }
    }

    /// Drops the stored responses that the upstream's `response` supersedes.
    pub fn invalidate_by<B>(&self, response: &Response<B>) {
        let status = response.status();
        if self.is_delete {
            if status.is_success() {
                self.cache.0.store.invalidate_for_all(self.key.resource);
            }
            return;
        }

        if status == StatusCode::OK {
            self.invalidate_other_than(self.placement(response.headers()).map(|it| it.key));
        } else if describes_resource(status) {
            self.cache.0.store.invalidate(self.key.resource, self.key.audience);
            if supersedes(status)
                && let Some((audience, _)) = &self.shared
            {
                self.cache.0.store.invalidate(self.key.resource, *audience);
            }
        }
    }

    /// Drops the responses that this request could get instead of a newer one, which has `new_key` if it
    /// may be stored.
    fn invalidate_other_than(&self, new_key: Option<Key>) {
        let store = &self.cache.0.store;
        if new_key != Some(self.key) {
            store.invalidate(self.key.resource, self.key.audience);
        }
        if let Some(shared_key) = self.shared_key()
            && new_key != Some(shared_key)
        {
            store.remove(&shared_key);
        }
    }

    /// The key of this request among the stored shared responses.
    fn shared_key(&self) -> Option<Key> {
        let (audience, request) = self.shared.as_ref()?;
        let vary = self.cache.0.store.vary(self.key.resource, *audience)?;
        Some(Key { audience: *audience, variant: variant::shared(&vary, request), ..self.key })
    }

    /// The caller's own response, or else a shared one.
    fn find(&self) -> Option<Arc<Entry>> {
        self.cache.catch_up();
        // The route's limit may have been lowered since the response was stored.
        let is_usable = |entry: &Arc<Entry>| self.now <= entry.expires.min(entry.at.plus(self.keep_for));
        let usable = |key: Key| self.cache.0.store.get(&key).filter(is_usable);
        usable(self.key).or_else(|| usable(self.shared_key()?))
    }

    /// `None`: a response with these headers must not be stored for this caller.
    fn placement(&self, headers: &HeaderMap) -> Option<Placement> {
        if freshness::sets_cookie(&self.audience.rule, headers) {
            return None;
        }

        let StalePolicy { visibility, usable_for, mut vary } = StalePolicy::of(headers)?;
        vary.extend(freshness::added_vary(&self.audience.rule)?);
        let keep_for = self.keep_for.min(usable_for);
        match (visibility, &self.shared) {
            (Visibility::Public, Some((audience, request))) => {
                let key = Key { audience: *audience, variant: variant::shared(&vary, request), ..self.key };
                Some(Placement { key, vary, keep_for })
            }
            (Visibility::Private, _) if !self.audience.is_verified() => None,
            _ if vary.iter().any(|name| is_noise(name.as_str())) => None,
            _ => Some(Placement { key: self.key, vary: Vec::new(), keep_for }),
        }
    }

    pub(super) fn store(self, response: &mut Response<Content>) {
        if response.status() != StatusCode::OK {
            return;
        }
        let Some(Placement { key, vary, keep_for }) = self.placement(response.headers()) else { return };
        let is_fresh =
            |entry: Arc<Entry>| entry.vary == vary && self.now.since(entry.at) < FRESH.as_nanos() as u64;
        if self.cache.0.store.get(&key).is_some_and(is_fresh) {
            return;
        }

        let mut headers = header_values::stored(response.headers());
        // A replayed sticky cookie would move the recipient's session.
        headers.remove(header::SET_COOKIE);
        let entry = Entry {
            holder: self.holder,
            provenance: Provenance::new(&self.audience, false, &headers),
            at: self.now,
            fresh_until: self.now,
            expires: self.now.plus(keep_for),
            is_public: false,
            vary,
            status: StatusCode::OK,
            headers,
            body: Bytes::new(),
        };
        let writer =
            CacheWriter { cache: self.cache, key, entry, body: vec![], began_after: self.began_after };
        if let Content::Body(body) = response.body_mut() {
            body.store_in(Box::new(writer));
        }
    }
}

/// A response that is being stored while it streams to the client.
#[derive(Debug)]
pub struct CacheWriter {
    cache: ResponseCache,
    key: Key,
    /// Its body is still empty.
    entry: Entry,
    body: Vec<u8>,
    began_after: u64,
}

impl CacheWriter {
    /// Appends a chunk. Returns `false` once the body is too large to store.
    pub fn append(&mut self, bytes: &[u8]) -> bool {
        self.body.extend_from_slice(bytes);
        self.body.len() <= BODY_BYTES_MAX
    }

    /// Stores the completed response.
    pub fn commit(self) {
        let Self { cache, key, entry, body, began_after } = self;
        cache.insert(key, Arc::new(Entry { body: body.into(), ..entry }), began_after);
    }
}
