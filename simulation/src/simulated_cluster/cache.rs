//! The parts of the operator, the upstreams and the clients in a simulated cache.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;
use std::time::Duration;

use api::cache::{CachePurgeRequest, PURGE_CACHE};
use hyper::http::response::Builder;
use hyper::{HeaderMap, Method, Request};

use super::operator::Operator;
use crate::history::cache::{CacheEvent, ITEM_HEADER};
use crate::history::event::Event;

const PURGE_INTERVAL: Duration = Duration::from_millis(1_300);

impl Operator {
    /// Purges the routes with `cache` through each node in turn, until all faults have ended.
    pub(super) async fn purge_caches(self) {
        let routes = self.setup.gateway.iter().flat_map(|revision| &revision.document.routes);
        let cached: BTreeSet<_> =
            routes.filter(|route| route.cache.is_some()).map(|route| &route.name).collect();
        let record = |event| self.recorder.record(Event::Cache(event));

        for (turn, route) in cached.iter().copied().cycle().enumerate() {
            tokio::time::sleep(PURGE_INTERVAL).await;
            if self.calm.load(Ordering::Relaxed) {
                return;
            }

            let request = CachePurgeRequest { route: route.clone(), tenant: None, path: None, group: None };
            record(CacheEvent::PurgeSent { route: route.to_string() });
            if let Ok(purged) = self.send(self.member(turn), &PURGE_CACHE.with_body(&request)).await {
                record(CacheEvent::Purged { still_serving: self.unconfirmed(&purged.still_serving) });
            }
        }
    }
}

/// Adds the cache group of the request's item to an upstream's response.
pub(super) fn with_group<B>(response: Builder, request: &Request<B>) -> Builder {
    let Some(item) = request.headers().get(ITEM_HEADER).and_then(|item| item.to_str().ok()) else {
        return response;
    };
    let name = if request.method() == Method::GET { "cache-groups" } else { "cache-group-invalidation" };
    response.header(name, format!("{item:?}"))
}

/// Whether a client may rely on the purge in the response to its write.
pub(super) fn confirms_purge(response: &HeaderMap) -> bool {
    let mut statuses = response.get_all("cache-status").iter();
    response.contains_key("cache-group-invalidation")
        && !statuses.any(|status| status.as_bytes().ends_with(b"detail=purge-pending"))
}
