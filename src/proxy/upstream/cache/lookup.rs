//! Looks up a request on a route with `cache`: serves a hit, waits for another request's fill, or begins one.

use std::sync::Arc;
use std::time::Duration;

use auth::caller_id::hash;
use bytes::Bytes;
use http::header::{self, HeaderMap, HeaderValue};
use http::{Method, Response, StatusCode};
use http_body::Body;
use message::cache_bypass::{self, Bypass, REQUEST_BODY_BYTES_MAX};
use message::rejection::Rejection;
use message::replay::ReplayableBody;
use router::freshness::Freshness;
use tokio::time::{Instant, timeout_at};

use super::flights::{Joined, Unshared};
use super::key::{RequestKey, Slot};
use super::store::{Entry, Key};
use super::{Audience, CachedBody, Fill, ResponseCache, freshness};
use crate::upstream::Outgoing;

/// The longest wait for the fills of other requests.
const WAIT_MAX: Duration = Duration::from_secs(10);
/// A first fill can reveal that the response is not shared, and a second that it has a `Vary`.
const WAITS_MAX: u32 = 3;

pub enum Lookup {
    Hit(Box<Response<CachedBody>>),
    Miss(Box<Fill>),
    Bypass(Bypass),
}

/// A stored response, which may have expired.
pub(super) struct Found {
    pub key: Key,
    pub entry: Arc<Entry>,
}

impl ResponseCache {
    /// `None` if the route has no `cache`.
    ///
    /// # Errors
    /// The client fails to send the body of a POST or QUERY.
    pub async fn look_up(
        &self,
        audience: &Arc<Audience>,
        outgoing: &mut Outgoing,
        view: &Freshness,
    ) -> Result<Option<Lookup>, Rejection> {
        let Some(rule) = &audience.rule.cache else { return Ok(None) };
        // A node whose lease is valid now has every purge that was confirmed before this request began.
        if !view.trusts(rule.serves_hits_for) {
            return Ok(Some(Lookup::Bypass(Bypass::NoViewLease)));
        }
        let has_keyed_body = cache_bypass::may_be_query(&outgoing.rule.route, outgoing.request.method());
        if let Some(bypass) = bypass(outgoing, has_keyed_body) {
            return Ok(Some(Lookup::Bypass(bypass)));
        }

        let mut body = None;
        if has_keyed_body {
            body = Some(ReplayableBody::buffer(&mut outgoing.body, REQUEST_BODY_BYTES_MAX).await?);
        }
        let key = RequestKey::new(rule, audience, outgoing, body.as_ref().map(ReplayableBody::as_bytes));

        if let Some(hit) = self.hit(&key, audience, outgoing) {
            return Ok(Some(hit));
        }
        // The response to a HEAD has no body to store.
        if outgoing.request.method() == Method::HEAD {
            return Ok(Some(Lookup::Bypass(Bypass::Head)));
        }
        Ok(Some(Box::pin(self.wait_or_fill(key, audience, outgoing)).await))
    }

    async fn wait_or_fill(
        &self,
        key: RequestKey,
        audience: &Arc<Audience>,
        outgoing: &mut Outgoing,
    ) -> Lookup {
        // A waiter must keep time for a request of its own.
        let wait_max = outgoing.timeout.map_or(WAIT_MAX, |timeout| WAIT_MAX.min(timeout / 2));
        let deadline = Instant::now() + wait_max;

        let mut waits = 0;
        loop {
            let request = outgoing.request.headers();
            let (flight_key, skips_waiting) = self.flight_key(&key, audience, request);
            let may_wait = !skips_waiting && waits < WAITS_MAX && Instant::now() < deadline;
            let flight = match self.0.flights.join(flight_key, may_wait) {
                Joined::Leader(flight) => Some(flight),
                Joined::Waiter(mut fill) => {
                    let _ = timeout_at(deadline, fill.changed()).await;
                    waits += 1;
                    None
                }
            };

            // A leader looks again too, because a fill on another thread may have ended since its miss.
            if let Some(hit) = self.hit(&key, audience, outgoing) {
                return hit;
            }
            if let Some(flight) = flight {
                let fill = Fill::new(self, Arc::clone(audience), key, flight, skips_waiting, outgoing);
                return Lookup::Miss(Box::new(fill));
            }
        }
    }

    /// The key under which the response is expected, and whether that key skips waiting.
    fn flight_key(&self, key: &RequestKey, audience: &Audience, request: &HeaderMap) -> (Key, bool) {
        let now = self.0.clock.boot();
        let in_slot = |slot: Slot| {
            let vary = self.0.store.vary(slot.resource, slot.audience).unwrap_or_default();
            let key = slot.key(&vary, request);
            // A caller whose cookie keeps it from sharing must not make the others skip waiting.
            let key = Key { variant: hash(&[&key.variant, &[u8::from(slot.needs_public)]]), ..key };
            (key, self.0.flights.recently_unshared(&key, now))
        };

        let (key, unshared) = match key.shared.map(in_slot) {
            None | Some((_, Some(Unshared::StoredElsewhere))) => in_slot(key.own(audience, request)),
            Some(shared) => shared,
        };
        (key, unshared == Some(Unshared::Unusable))
    }

    fn hit(&self, key: &RequestKey, audience: &Audience, outgoing: &Outgoing) -> Option<Lookup> {
        let request = &outgoing.request;
        let Found { entry, .. } = self.find(key, audience, request.headers())?;
        let now = self.0.clock.boot();
        if now >= entry.fresh_until {
            return None;
        }

        let mut response = entry.response();
        response.headers_mut().insert(header::AGE, HeaderValue::from(entry.age_s(now)));
        Some(Lookup::Hit(Box::new(for_client(response, request.method(), request.headers()))))
    }

    /// A fresh response for the request, or else the latest expired one.
    pub(super) fn find(&self, key: &RequestKey, audience: &Audience, request: &HeaderMap) -> Option<Found> {
        self.catch_up();
        let in_slot = |slot: Slot| {
            let vary = self.0.store.vary(slot.resource, slot.audience)?;
            let key = slot.key(&vary, request);
            let entry = self.0.store.get(&key)?;
            (entry.is_public || !slot.needs_public).then_some(Found { key, entry })
        };

        let shared = key.shared.and_then(in_slot);
        if shared.as_ref().is_some_and(|found| self.0.clock.boot() < found.entry.fresh_until) {
            return shared;
        }
        let own = in_slot(key.own(audience, request));
        shared.into_iter().chain(own).max_by_key(|found| found.entry.fresh_until)
    }
}

fn bypass(outgoing: &Outgoing, has_keyed_body: bool) -> Option<Bypass> {
    let request = &outgoing.request;
    if outgoing.upgrade.is_some() {
        return Some(Bypass::Stream);
    }
    if let Some(bypass) = Bypass::of(&outgoing.rule.route, request.method(), request.headers()) {
        return Some(bypass);
    }

    let bytes_max = if has_keyed_body { REQUEST_BODY_BYTES_MAX } else { 0 };
    let fits = outgoing.body.size_hint().exact().is_some_and(|bytes| bytes <= bytes_max);
    if fits { None } else { Some(Bypass::Body) }
}

/// A complete response as this client gets it: as a 304 if its conditions allow that, and without a body for
/// HEAD.
pub(super) fn for_client(
    response: Response<Bytes>,
    method: &Method,
    request: &HeaderMap,
) -> Response<CachedBody> {
    let (mut parts, mut body) = response.into_parts();
    let is_conditional = parts.status.is_success() && matches!(*method, Method::GET | Method::HEAD);
    if is_conditional && freshness::is_not_modified(request, &parts.headers) {
        parts.status = StatusCode::NOT_MODIFIED;
        parts.headers.remove(header::CONTENT_LENGTH);
    }

    if parts.status == StatusCode::NOT_MODIFIED || method == Method::HEAD {
        body = Bytes::new();
    }
    Response::from_parts(parts, body.into())
}
