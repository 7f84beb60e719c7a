//! What a write removes from the cache: its own URL on this node, and on every node the groups in its
//! response's `Cache-Group-Invalidation` (RFC 9875).
//!
//! A write may take effect although nothing waits for its response any more. `pipeline/supervision.rs` keeps it
//! running without its client. After a timeout, [`Write::await_late_response`] takes over its connection.

use std::future::poll_fn;
use std::sync::Arc;
use std::time::Duration;

use http::{HeaderMap, StatusCode};
use message::cache_bypass;
use message::rejection::Rejection;
use router::freshness::{Age, Freshness};
use tokio::time::timeout;
use world::capacity::Owner;

use super::provenance::{self, CACHE_GROUP_INVALIDATION};
use super::{Audience, ResponseCache, freshness};
use crate::detached::DetachedRequests;
use crate::upstream::Outgoing;
use crate::upstream::pool::PooledConnection;

/// How long the response to a write waits for its purge.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(1);
/// How long after its timeout the response to a write can still purge.
const LATE_RESPONSE_TIMEOUT: Duration = Duration::from_mins(1);

/// A request with an unsafe method, to a service whose responses are cached.
pub struct Write {
    cache: ResponseCache,
    audience: Arc<Audience>,
    detached: Arc<DetachedRequests>,
    owner: Owner,
    /// A POST on a route with `idempotent`. Only its response shows whether it has changed anything.
    may_be_query: bool,
}

impl ResponseCache {
    /// `None` if the request has a safe method.
    ///
    /// # Errors
    /// The tenant's earlier writes have queued too many purges. Without this back pressure, they would
    /// overflow the queue, which empties the cache of all tenants. During an outage, writes take precedence.
    pub fn begin_write(
        &self,
        audience: &Arc<Audience>,
        outgoing: &mut Outgoing,
        view: &Freshness,
        detached: &Arc<DetachedRequests>,
    ) -> Result<Option<Arc<Write>>, Rejection> {
        let method = outgoing.request.method();
        if !cache_bypass::is_write(method) {
            return Ok(None);
        }
        if self.0.queue.is_full_for(&outgoing.owner.without_address()) && view.age() == Age::Fresh {
            return Err(Rejection::Overloaded {
                what: "too many cache purges of earlier writes are pending",
            });
        }

        let write = Arc::new(Write {
            cache: self.clone(),
            audience: Arc::clone(audience),
            detached: Arc::clone(detached),
            owner: outgoing.owner.clone(),
            may_be_query: cache_bypass::may_be_query(&outgoing.rule.route, method),
        });
        outgoing.write = Some(Arc::clone(&write));
        Ok(Some(write))
    }
}

impl Write {
    /// Removes what the upstream's response has outdated. Returns `false` if the cluster has not confirmed
    /// that in time. The purge then continues.
    pub async fn finish(&self, status: StatusCode, headers: &HeaderMap) -> bool {
        match self.purge(status, headers) {
            Some(confirmed) => timeout(CONFIRM_TIMEOUT, confirmed).await == Ok(true),
            None => true,
        }
    }

    /// The request was sent, but has no response, so it may have taken effect.
    pub fn finish_without_response(&self) {
        // A search that fails must leave the stale responses of its URL alone.
        if !self.may_be_query {
            self.drop_url();
        }
    }

    /// Keeps a request open after its timeout, and purges what its response names.
    pub(in crate::upstream) fn await_late_response(self: Arc<Self>, mut connection: Box<PooledConnection>) {
        let Some(permit) = connection.outlive_timeout(&self.owner) else { return };

        let write = Arc::clone(&self);
        self.detached.spawn(&self.owner, async move {
            let _permit = permit;
            let head = poll_fn(|cx| connection.poll_head(cx, drop));
            if let Ok(Ok(head)) = timeout(LATE_RESPONSE_TIMEOUT, head).await {
                // No client waits for the confirmation.
                drop(write.purge(head.parts.status, &head.parts.headers));
            }
        });
    }

    /// Takes effect at once. Returns the cluster's confirmation, if the response names any group.
    fn purge(&self, status: StatusCode, headers: &HeaderMap) -> Option<impl Future<Output = bool> + use<>> {
        let is_query = self.may_be_query && freshness::states_lifetime(headers, self.cache.wall());
        if !is_query && (status.is_success() || status.is_redirection()) {
            self.drop_url();
        }

        let groups = provenance::groups(headers, &CACHE_GROUP_INVALIDATION);
        if groups.is_empty() {
            return None;
        }
        Some(self.cache.0.queue.push(self.owner.without_address(), self.audience.purged_upstreams(), &groups))
    }

    fn drop_url(&self) {
        for resource in [self.audience.own_resource(), self.audience.common_resource()] {
            self.cache.0.flights.cancel(resource);
            self.cache.0.store.invalidate_for_all(resource);
        }
    }
}
