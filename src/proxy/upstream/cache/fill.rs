//! A fill: the upstream request of a miss, whose response is stored if it may be.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::header::{self, HeaderMap, HeaderValue};
use http::response::Parts;
use http::{Method, Response, StatusCode};
use message::header_values;
use message::rejection::{Fault, Rejection};
use telemetry::exchange::Attempts;
use world::capacity::Owner;
use world::{BootNs, BoxFuture};

use super::body::{self, ReadBody};
use super::flights::{Flight, Unshared};
use super::freshness::{self, Freshness, NotStored};
use super::key::{RequestKey, Slot};
use super::lookup::{Found, for_client};
use super::provenance::Provenance;
use super::stale::{self, StaleAccess};
use super::status::Storage;
use super::store::{Entry, Holder};
use super::{Audience, CacheStatus, CachedBody, ResponseCache};
use crate::detached::DetachedRequests;
use crate::upstream::cache_control::{StalePolicy, Visibility};
use crate::upstream::pool::Pool;
use crate::upstream::response_body::UpstreamBody;
use crate::upstream::response_head::is_failure;
use crate::upstream::{Content, FollowUp, Outgoing, Reply, forward};

/// How long an expired response with a validator is not the first to be evicted.
const REVALIDATE_WITHIN: Duration = Duration::from_hours(1);

type Filled = Result<(Response<CachedBody>, CacheStatus), Rejection>;

pub struct Fill {
    cache: ResponseCache,
    audience: Arc<Audience>,
    key: RequestKey,
    flight: Flight,
    /// Whether the last response for its key could not be reused.
    expects_no_reuse: bool,
    method: Method,
    /// The request's headers, with the client's own conditions.
    request: HeaderMap,
    holder: Holder,
    /// What the response replaces or revalidates.
    expired: Option<Found>,
    began: BootNs,
    /// The log index of the last purge before the request is sent.
    began_after: u64,
    /// Keeps the last good response, if the cache does not store that.
    stale: Option<Box<StaleAccess>>,
}

/// Moves a fill to a task if its client disconnects, because other requests may be waiting for it.
struct OutlivesClient<'d> {
    fill: Option<BoxFuture<'static, (Filled, Attempts)>>,
    owner: Owner,
    detached: &'d DetachedRequests,
}

impl Drop for OutlivesClient<'_> {
    fn drop(&mut self) {
        if let Some(fill) = self.fill.take()
            && !std::thread::panicking()
        {
            self.detached.spawn(&self.owner, fill);
        }
    }
}

impl Fill {
    pub(super) fn new(
        cache: &ResponseCache,
        audience: Arc<Audience>,
        key: RequestKey,
        flight: Flight,
        expects_no_reuse: bool,
        outgoing: &Outgoing,
    ) -> Self {
        let request = outgoing.request.headers().clone();
        Self {
            cache: cache.clone(),
            // Before `find`, so that a purge of the expired response also drops its revalidation.
            began_after: cache.catch_up(),
            expired: cache.find(&key, &audience, &request),
            stale: cache.stale_access(outgoing, &audience),
            audience,
            key,
            flight,
            expects_no_reuse,
            method: outgoing.request.method().clone(),
            request,
            holder: Holder::of(&outgoing.owner),
            began: cache.0.clock.boot(),
        }
    }

    /// Sends the request. A response that may be stored is read to its end before it is returned.
    ///
    /// # Errors
    /// The upstream's failure, or [`Rejection::Fallback`] with a stale response.
    pub async fn run(
        self: Box<Self>,
        pool: &Arc<Pool>,
        detached: &DetachedRequests,
        mut outgoing: Box<Outgoing>,
        attempts: &mut Attempts,
    ) -> Filled {
        // The upstream's 304 for the client's own copy would leave nothing to store.
        let stored = self.expired.as_ref().map(|found| &found.entry.headers);
        if self.method == Method::GET && (stored.is_some() || !self.expects_no_reuse) {
            freshness::set_conditions(outgoing.request.headers_mut(), stored);
        }
        outgoing.client.follow_up = FollowUp::Cancel;

        let owner = outgoing.owner.clone();
        let pool = Arc::clone(pool);
        let mut own_attempts = Attempts { trace: attempts.trace.clone(), ..Attempts::default() };
        // If the client disconnects, this is the count that gets logged.
        attempts.count = 1;
        let fill = Box::pin(async move {
            let replied = forward(&pool, outgoing, &mut own_attempts).await;
            (self.finish(replied).await, own_attempts)
        });

        let mut guard = OutlivesClient { fill: None, owner, detached };
        let (filled, own_attempts) = guard.fill.insert(fill).await;
        guard.fill = None;
        *attempts = own_attempts;
        filled
    }

    async fn finish(mut self: Box<Self>, replied: Result<Reply, Rejection>) -> Filled {
        let may_serve_stale = self.audience.rule.route.stale_if_error.is_some();
        let failure = match replied {
            Ok(reply) if may_serve_stale && is_failure(reply.response.status(), reply.response.headers()) => {
                Ok(reply)
            }
            Ok(reply) => match self.receive(reply).await {
                Ok(received) => return Ok(received),
                Err(rejection) => Err(rejection),
            },
            Err(rejection) => Err(rejection),
        };

        let failure = match failure {
            // Another request need not share this one's fault, such as its tenant's full share of
            // connections.
            Err(rejection) if rejection.fault() != Fault::Upstream => return Err(rejection),
            failure => failure,
        };
        self.skip_waiting();

        let replied = match (self.stale_response(), &self.stale) {
            (Some(response), _) => stale::instead_of(failure, &self.audience.rule, response),
            (None, Some(stale)) => stale.serve_stale(failure),
            (None, None) => failure,
        };
        unstored(replied?, NotStored::Status)
    }

    async fn receive(&mut self, mut reply: Reply) -> Filled {
        if let Some(stale) = &self.stale {
            stale.invalidate_by(&reply.response);
        }
        let status = reply.response.status();
        let is_confirmation = status == StatusCode::NOT_MODIFIED && self.method == Method::GET;
        let received = match &self.expired {
            Some(expired) if is_confirmation => {
                self.revalidated(&expired.entry, std::mem::take(reply.response.headers_mut()))
            }
            _ => self.read_and_store(reply).await?,
        };

        // Only now, because the expired response could still have replaced a truncated one.
        if let Some(Found { key, entry }) = &self.expired
            && (is_confirmation || stale::supersedes(status))
            && self.cache.0.store.get(key).is_some_and(|stored| Arc::ptr_eq(&stored, entry))
        {
            self.cache.0.store.remove(key);
        }
        Ok(received)
    }

    async fn read_and_store(&mut self, mut reply: Reply) -> Filled {
        let status = reply.response.status();
        let (slot, freshness) = match self.placement(status, reply.response.headers()) {
            Ok(placement) => placement,
            Err(reason) => {
                self.skip_waiting();
                if let Some(stale) = self.stale.take() {
                    stale.store(&mut reply.response);
                }
                return unstored(reply, reason);
            }
        };

        let (parts, body) = into_parts(reply)?;
        let read = body::read(body, self.cache.0.store.reservation(self.holder, self.began)).await;
        let (response, storage) = match read {
            Ok(ReadBody::Complete(body)) => {
                let response = Response::from_parts(parts, body);
                let storage = self.store(slot, freshness, &response);
                (for_client(response, &self.method, &self.request), storage)
            }
            Ok(ReadBody::Abandoned(body, reason)) => {
                self.skip_waiting();
                (Response::from_parts(parts, body), Storage::NotStored(reason))
            }
            Err(error) => {
                let upstream = self.audience.upstream().clone();
                return Err(Rejection::UpstreamBroken {
                    upstream,
                    why: format!("response body: {error}"),
                    limit: None,
                });
            }
        };
        Ok((response, CacheStatus::Miss(storage)))
    }

    fn revalidated(&self, entry: &Entry, not_modified: HeaderMap) -> (Response<CachedBody>, CacheStatus) {
        let mut response = entry.response();
        *response.headers_mut() = freshness::updated(&entry.headers, not_modified);

        let storage = match self.placement(response.status(), response.headers()) {
            Ok((slot, freshness)) => self.store(slot, freshness, &response),
            Err(reason) => {
                self.skip_waiting();
                Storage::NotStored(reason)
            }
        };
        (for_client(response, &self.method, &self.request), CacheStatus::Revalidated(storage))
    }

    fn placement(&self, status: StatusCode, headers: &HeaderMap) -> Result<(Slot, Freshness), NotStored> {
        let freshness = Freshness::of(&self.audience.rule, &self.method, status, headers, self.cache.wall())?;
        Ok((self.key.slot_for(&freshness, &self.audience, &self.request)?, freshness))
    }

    fn store(&self, slot: Slot, freshness: Freshness, response: &Response<Bytes>) -> Storage {
        let key = slot.key(&freshness.vary, &self.request);
        let entry = Arc::new(self.entry(slot, freshness, response));
        let is_fresh = self.cache.0.clock.boot() < entry.fresh_until;
        if !self.flight.store_unless_cancelled(|| self.cache.insert(key, entry, self.began_after)) {
            // One of the waiters begins the next fill.
            return Storage::NotStored(NotStored::Purged);
        }

        if !is_fresh {
            self.skip_waiting();
        } else if !self.flight.is_for(key.audience) {
            self.flight.skip_waiting(Unshared::StoredElsewhere, self.cache.0.clock.boot());
        }
        if self.key.shared.is_some_and(|shared| shared != slot) {
            Storage::StoredForCaller
        } else {
            Storage::Stored
        }
    }

    fn entry(&self, slot: Slot, freshness: Freshness, response: &Response<Bytes>) -> Entry {
        let status = response.status();
        let mut headers = header_values::stored(response.headers());
        // A replayed sticky cookie would move the recipient's session.
        headers.remove(header::SET_COOKIE);
        if status != StatusCode::NO_CONTENT {
            headers.insert(header::CONTENT_LENGTH, HeaderValue::from(response.body().len()));
        }
        if !headers.contains_key(header::DATE)
            && let Ok(date) = HeaderValue::try_from(httpdate::fmt_http_date(self.cache.wall()))
        {
            headers.insert(header::DATE, date);
        }

        let mut usable_for = freshness.fresh_for.max(self.stale_for(status, &headers));
        if freshness::has_validator(&headers) {
            usable_for = usable_for.saturating_add(REVALIDATE_WITHIN);
        }
        Entry {
            holder: self.holder,
            provenance: Provenance::new(&self.audience, slot.is_common, &headers),
            at: self.began,
            fresh_until: self.began.plus(freshness.fresh_for),
            expires: self.began.plus(usable_for),
            is_public: freshness.visibility == Visibility::Public,
            vary: freshness.vary,
            status,
            headers,
            body: response.body().clone(),
        }
    }

    /// How long after its request a response may replace a failure.
    fn stale_for(&self, status: StatusCode, headers: &HeaderMap) -> Duration {
        match (self.audience.rule.route.stale_if_error, status) {
            (Some(age_max), StatusCode::OK) => {
                StalePolicy::of(headers).map_or(Duration::ZERO, |policy| policy.usable_for.min(age_max))
            }
            _ => Duration::ZERO,
        }
    }

    /// The expired response, if `stale_if_error` allows it and no purge has removed it meanwhile.
    fn stale_response(&self) -> Option<Response<Bytes>> {
        let Found { entry, .. } = self.cache.find(&self.key, &self.audience, &self.request)?;
        let now = self.cache.0.clock.boot();
        let is_usable = now < entry.at.plus(self.stale_for(entry.status, &entry.headers));
        is_usable.then(|| stale::response(&entry, now))
    }

    fn skip_waiting(&self) {
        self.flight.skip_waiting(Unshared::Unusable, self.cache.0.clock.boot());
    }
}

fn unstored(reply: Reply, reason: NotStored) -> Filled {
    let (parts, body) = into_parts(reply)?;
    Ok((Response::from_parts(parts, body.into()), CacheStatus::Miss(Storage::NotStored(reason))))
}

fn into_parts(reply: Reply) -> Result<(Parts, UpstreamBody), Rejection> {
    match reply.response.into_parts() {
        (parts, Content::Body(body)) => Ok((parts, body)),
        (_, Content::Tunnel(_)) => Err(Rejection::Internal { why: "a cache fill switched protocols" }),
    }
}
