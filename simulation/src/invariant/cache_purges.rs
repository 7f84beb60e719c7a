//! No request that starts after a confirmed purge gets a response whose fill started before that purge. A
//! cached response also reaches only the callers that its route's key allows. Source: `docs/guides/cache.md`.
//!
//! The purge of a write begins when the write reaches its upstream. Its response cannot name the nodes that
//! fail open, so it counts only in plans where none does.
//!
//! A write whose client has given up or timed out confirms nothing. Once the cluster has recovered from all faults,
//! its purge must still take effect within 2 s of the upstream's response. That is checked for DELETE, which has no
//! body that its client could leave incomplete.

use std::collections::{BTreeMap, BTreeSet};

use config::cache::Sharing;
use config::cost::OnDisconnect;
use http::HeaderValue;

use super::clock_drift::exceeds_drift_bound;
use super::steady_state::SETTLE_NS;
use super::{Invariant, Verdict};
use crate::history::cache::{CacheEvent, ITEM_HEADER};
use crate::history::event::{Event, Request, RequestEnd};
use crate::history::recorder::Counts;
use crate::history::request::RequestNumber;
use crate::machine::addresses::HostNumber;
use crate::machine::clock::{MS_NS, TrueNs};
use crate::plan::Plan;

/// From the upstream's response to a write until every node has its purge.
const PURGES_WITHIN_NS: TrueNs = 2_000 * MS_NS;
/// The gateway waits at least this long for the response to a write.
const LATE_RESPONSE_MS_MAX: u64 = 60_000;

#[derive(Default)]
pub struct CachePurges {
    routes: BTreeMap<String, CachedRoute>,
    /// The routes with `on_disconnect: cancel` in any revision.
    cancelling_routes: BTreeSet<String>,
    /// Whether a purge may return while a node still holds a view lease without it.
    exceeds_drift_bound: bool,
    fails_open: bool,
    /// The requests with an item.
    exchanges: BTreeMap<RequestNumber, Exchange>,
    /// The operator's purge in progress: its route, and when it began.
    purging: Option<(String, TrueNs)>,
    confirmed: Vec<Purge>,
    /// Set while the cluster has no faults any more.
    recovered_at: Option<TrueNs>,
    /// The writes that no client has confirmed, and when each must have taken effect.
    owed: BTreeMap<RequestNumber, TrueNs>,
    hits: u64,
    late_purges: u64,
}

struct CachedRoute {
    /// The widest of all revisions.
    sharing: Sharing,
    upstreams: Vec<String>,
}

struct Exchange {
    request: Request,
    /// How many purges were confirmed before it was sent.
    purges_before: usize,
    /// When it first reached an upstream, and which one.
    arrived: Option<(TrueNs, String)>,
    /// How long the upstream takes to respond.
    time_ms: u64,
}

struct Purge {
    began: TrueNs,
    routes: Vec<String>,
    /// `None`: all items.
    item: Option<HeaderValue>,
    still_serving: Vec<HostNumber>,
}

impl Exchange {
    fn item(&self) -> Option<&HeaderValue> {
        self.request.route.headers.get(ITEM_HEADER)
    }
}

impl CachePurges {
    pub fn new(plan: &Plan) -> Self {
        let mut invariant = Self { exceeds_drift_bound: exceeds_drift_bound(plan), ..Self::default() };
        for document in plan.setup.gateway.iter().map(|revision| &revision.document) {
            for route in &document.routes {
                if route.on_disconnect == OnDisconnect::Cancel {
                    invariant.cancelling_routes.insert(route.name.to_string());
                }
                let Some(cache) = &route.cache else { continue };
                invariant.fails_open |= !document.serves_hits_for(route).is_zero();

                let sharing = cache.sharing();
                let upstreams = route.upstreams().map(ToString::to_string).collect();
                let known = invariant.routes.entry(route.name.to_string());
                let known = known.or_insert(CachedRoute { sharing, upstreams });
                known.sharing = known.sharing.max(sharing);
            }
        }
        invariant
    }

    fn record(&mut self, at: TrueNs, event: &CacheEvent) {
        match event {
            CacheEvent::PurgeSent { route } => self.purging = Some((route.clone(), at)),
            CacheEvent::Purged { still_serving } => {
                let Some((route, began)) = self.purging.take() else { return };
                let still_serving = still_serving.clone();
                self.confirmed.push(Purge { began, routes: vec![route], item: None, still_serving });
            }
            CacheEvent::WriteConfirmed { .. } if self.fails_open => {}
            CacheEvent::WriteConfirmed { number } => {
                self.owed.remove(number);
                self.confirm_write(*number);
            }
        }
    }

    fn confirm_write(&mut self, number: RequestNumber) {
        let Some(write) = self.exchanges.get(&number) else { return };
        let Some((began, upstream)) = &write.arrived else { return };
        let covered = self.routes.iter().filter(|(_, route)| route.upstreams.contains(upstream));
        self.confirmed.push(Purge {
            began: *began,
            routes: covered.map(|(name, _)| name.clone()).collect(),
            item: write.item().cloned(),
            still_serving: Vec::new(),
        });
    }

    /// A request has reached its upstream.
    fn expect_purge(&mut self, at: TrueNs, number: RequestNumber) {
        let (Some(recovered_at), Some(write)) = (self.recovered_at, self.exchanges.get(&number)) else {
            return;
        };
        let target = &write.request.route;
        if target.method == "DELETE"
            && !self.cancelling_routes.contains(&target.route)
            && write.time_ms < LATE_RESPONSE_MS_MAX
        {
            let responds_at = at + write.time_ms * MS_NS;
            self.owed.insert(number, responds_at.max(recovered_at + SETTLE_NS) + PURGES_WITHIN_NS);
        }
    }

    fn confirm_owed_purges(&mut self, now: TrueNs) {
        let due: Vec<_> = self.owed.extract_if(.., |_, due_at| *due_at <= now).collect();
        for (number, _) in due {
            self.late_purges += 1;
            self.confirm_write(number);
        }
    }

    /// Why `own` must not get the response to `fill`.
    fn objection(&self, route: &CachedRoute, own: &Exchange, fill: &Exchange) -> Option<&'static str> {
        let Some((filled_at, _)) = fill.arrived else { return Some("that never reached an upstream") };
        let is_same_tenant = own.request.tenant == fill.request.tenant;
        let may_share = match route.sharing {
            Sharing::Caller => is_same_tenant && own.request.client == fill.request.client,
            Sharing::Tenant => is_same_tenant,
            Sharing::All => true,
        };
        let outdates = |purge: &Purge| {
            filled_at < purge.began
                && purge.routes.contains(&own.request.route.route)
                && purge.item.as_ref().is_none_or(|item| Some(item) == own.item())
                && !purge.still_serving.contains(&own.request.node)
        };

        if own.request.route.route != fill.request.route.route || own.item() != fill.item() {
            Some("that is for another route or item")
        } else if !may_share && own.request.token.is_genuine() {
            Some("that belongs to another caller")
        } else if !self.exceeds_drift_bound && self.confirmed[..own.purges_before].iter().any(outdates) {
            Some("that fill started before a purge that was confirmed before the request")
        } else {
            None
        }
    }

    fn responded(&mut self, number: RequestNumber, echo: RequestNumber) -> Verdict {
        let Some(own) = self.exchanges.get(&number) else { return Ok(()) };
        let Some(route) = self.routes.get(&own.request.route.route) else { return Ok(()) };

        self.hits += 1;
        let objection = match self.exchanges.get(&echo) {
            Some(fill) => self.objection(route, own, fill),
            None => Some("that is for another route or item"),
        };
        match objection {
            Some(objection) => Err(format!("request {number} got the response to {echo}, but {objection}")),
            None => Ok(()),
        }
    }
}

impl Invariant for CachePurges {
    fn name(&self) -> &'static str {
        "purged"
    }

    fn observe(&mut self, at: TrueNs, event: &Event) -> Verdict {
        match *event {
            Event::RequestSent(ref request) if request.route.headers.contains_key(ITEM_HEADER) => {
                self.confirm_owed_purges(at);
                let purges_before = self.confirmed.len();
                let exchange =
                    Exchange { request: request.clone(), purges_before, arrived: None, time_ms: 0 };
                self.exchanges.insert(request.number, exchange);
            }
            Event::Scripted { number, ref script } => {
                if let Some(exchange) = self.exchanges.get_mut(&number) {
                    exchange.time_ms = script.time_ms;
                }
            }
            Event::Arrived { number, ref upstream, .. } => {
                if let Some(exchange) = self.exchanges.get_mut(&number) {
                    exchange.arrived.get_or_insert_with(|| (at, upstream.to_string()));
                }
                self.expect_purge(at, number);
            }
            Event::Recovered { .. } if !self.fails_open => self.recovered_at = Some(at),
            // A node keeps its pending purges in memory.
            Event::ProcessEnded { .. } | Event::ProcessKilled { .. } | Event::Panicked { .. } => {
                self.recovered_at = None;
                self.owed.clear();
            }
            Event::Cache(ref event) => self.record(at, event),
            Event::RequestEnded { number, end: RequestEnd::Responded { echo: Some(echo), .. }, .. }
                if echo != number =>
            {
                return self.responded(number, echo);
            }
            _ => {}
        }
        Ok(())
    }

    fn counts(&self) -> Counts {
        Counts::from([
            ("cache hits checked".to_owned(), self.hits),
            ("cache purges confirmed".to_owned(), self.confirmed.len() as u64),
            ("purges checked after a write lost its client".to_owned(), self.late_purges),
        ])
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::super::testing::{reached, responded, sent};
    use super::*;
    use crate::history::cache::ITEM;
    use crate::history::request::{Target, Token};

    const PLAN: &str = r#"
faults: []
gateway:
  - |
    upstreams: {first: {endpoints: "http://first"}}
    routes:
      - name: orders
        match: {path: /orders}
        upstream: first
        access: {api_keys: true}
        cache: {key: [tenant, {header: x-simulated-input-item}], keep_for: 1m}
"#;

    fn request(number: RequestNumber, tenant: &str, item: &str) -> Event {
        let Event::RequestSent(request) = sent(number, Token::Good) else { unreachable!("it was sent") };
        let route = Arc::new(request.route.with_inputs([(ITEM, item)]));
        Event::RequestSent(Request { route, tenant: tenant.to_owned(), ..request })
    }

    /// Request 1 fills the cache. After `events`, request 2 gets its response.
    fn serve_after(events: &[Event]) -> Verdict {
        let mut invariant = CachePurges::new(&Plan::parse(PLAN).expect("a valid plan"));
        let all = [&[request(1, "acme", "a"), reached(1, "first")], events, &[responded(2, 200, Some(1))]];
        (0..).zip(all.concat()).try_for_each(|(at, event)| invariant.observe(at, &event))
    }

    #[test]
    fn a_response_from_before_a_purge_may_reach_only_requests_from_before_its_confirmation() {
        let began = Event::Cache(CacheEvent::PurgeSent { route: "orders".to_owned() });
        let confirmed = Event::Cache(CacheEvent::Purged { still_serving: Vec::new() });

        assert_eq!(serve_after(&[began.clone(), request(2, "acme", "a"), confirmed.clone()]), Ok(()));
        assert!(serve_after(&[began, confirmed, request(2, "acme", "a")]).is_err());
    }

    #[test]
    fn a_write_purges_only_its_item() {
        let after_write = |item| {
            let confirmed = Event::Cache(CacheEvent::WriteConfirmed { number: 3 });
            serve_after(&[request(3, "acme", item), reached(3, "first"), confirmed, request(2, "acme", "a")])
        };

        assert_eq!(after_write("b"), Ok(()));
        assert!(after_write("a").is_err());
    }

    #[test]
    fn a_write_without_a_client_must_have_purged_soon_after_the_cluster_has_recovered() {
        let serve_at = |at: TrueNs, recovery: Event| {
            let Event::RequestSent(write) = request(3, "acme", "a") else { unreachable!("it was sent") };
            let route = Arc::new(Target { method: "DELETE".to_owned(), ..Target::clone(&write.route) });
            let write = Event::RequestSent(Request { route, ..write });
            let before = [request(1, "acme", "a"), reached(1, "first"), recovery, write, reached(3, "first")];
            let after = [(at, request(2, "acme", "a")), (at, responded(2, 200, Some(1)))];

            let mut invariant = CachePurges::new(&Plan::parse(PLAN).expect("a valid plan"));
            (0..).zip(before).chain(after).try_for_each(|(at, event)| invariant.observe(at, &event))
        };
        let recovered = Event::Recovered { after_ms: 0 };

        assert_eq!(serve_at(SETTLE_NS, recovered.clone()), Ok(()));
        assert_eq!(serve_at(2 * SETTLE_NS, Event::Calm), Ok(()));
        assert!(serve_at(2 * SETTLE_NS, recovered).is_err());
    }

    #[test]
    fn a_response_must_not_reach_another_tenant_or_item() {
        assert!(serve_after(&[request(2, "globex", "a")]).is_err());
        assert!(serve_after(&[request(2, "acme", "b")]).is_err());
    }
}
