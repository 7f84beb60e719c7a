//! What a write removes from the cache: its own URL on this node, and on every node the groups in its
//! response's `Cache-Group-Invalidation` (RFC 9875).

use std::time::Duration;

use http::{HeaderMap, StatusCode};
use message::cache_bypass;
use message::rejection::Rejection;
use router::freshness::{Age, Freshness};
use tokio::time::timeout;
use world::capacity::Owner;

use super::provenance::{self, CACHE_GROUP_INVALIDATION};
use super::{Audience, ResponseCache};
use crate::upstream::Outgoing;

/// How long the response to a write waits for its purge.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(1);

/// A request with an unsafe method, to an upstream whose responses are cached.
pub struct Write<'a> {
    cache: &'a ResponseCache,
    audience: &'a Audience,
    owner: Owner,
    /// A POST on a route with `idempotent` leaves its URL alone. Its upstream can still name groups.
    is_query: bool,
}

impl ResponseCache {
    /// `None` if the request has a safe method.
    ///
    /// # Errors
    /// The tenant's earlier writes have queued too many purges. Without this back pressure, they would
    /// overflow the queue, which empties the cache of all tenants. During an outage, writes take precedence.
    pub fn begin_write<'a>(
        &'a self,
        audience: &'a Audience,
        outgoing: &Outgoing,
        view: &Freshness,
    ) -> Result<Option<Write<'a>>, Rejection> {
        let method = outgoing.request.method();
        if !cache_bypass::is_write(method) {
            return Ok(None);
        }

        let owner = outgoing.owner.without_address();
        if self.0.queue.is_full_for(&owner) && view.age() == Age::Fresh {
            return Err(Rejection::Overloaded {
                what: "too many cache purges of earlier writes are pending",
            });
        }
        let is_query = cache_bypass::is_query(&outgoing.rule.route, method);
        Ok(Some(Write { cache: self, audience, owner, is_query }))
    }
}

impl Write<'_> {
    /// Removes what the upstream's response has outdated. Returns `false` if the cluster has not confirmed
    /// that in time. The purge then continues.
    pub async fn finish(self, status: StatusCode, headers: &HeaderMap) -> bool {
        let cache = &self.cache.0;
        if !self.is_query && (status.is_success() || status.is_redirection()) {
            for resource in [self.audience.own_resource(), self.audience.common_resource()] {
                cache.flights.cancel(resource);
                cache.store.invalidate_for_all(resource);
            }
        }

        let groups = provenance::groups(headers, &CACHE_GROUP_INVALIDATION);
        if groups.is_empty() {
            return true;
        }
        let confirmed = cache.queue.push(self.owner, self.audience.upstream(), groups);
        timeout(CONFIRM_TIMEOUT, confirmed).await == Ok(true)
    }
}
