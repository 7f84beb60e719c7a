//! A route with `stale_if_error` serves a stored response only after an upstream has begun to fail, only to
//! the caller for which its node stored it, and only up to the configured age. Simulated upstreams send no
//! `Cache-Control: public`, so no response is shared. Source: `docs/guides/cache.md`.

use std::collections::BTreeMap;

use config::route::Access;

use super::clock_drift::longest_true_ns;
use super::{Invariant, Verdict};
use crate::faults::{Fault, FaultKind};
use crate::history::event::{Event, Request, RequestEnd};
use crate::history::recorder::Counts;
use crate::history::request::{RequestNumber, Token};
use crate::machine::clock::TrueNs;
use crate::plan::Plan;

#[derive(Default)]
pub struct StaleResponses {
    routes: BTreeMap<String, StaleRoute>,
    exchanges: BTreeMap<RequestNumber, Exchange>,
    /// Whether a fault or a script may have made an upstream fail, or a pause may have looked like that.
    may_have_failed: bool,
    checked: u64,
}

/// The settings of a route that allow the most, of all revisions.
#[derive(Default)]
struct StaleRoute {
    age_ns_max: TrueNs,
    is_public: bool,
}

struct Exchange {
    request: Request,
    sent: TrueNs,
    /// When and with which status its client received the upstream's response.
    response: Option<(TrueNs, u16)>,
}

impl StaleResponses {
    pub fn new(plan: &Plan) -> Self {
        let mut routes: BTreeMap<String, StaleRoute> = BTreeMap::new();
        for route in plan.setup.gateway.iter().flat_map(|revision| &revision.document.routes) {
            // A hit looks like a stale response, and `cache_purges` checks both.
            let (Some(age_max), None) = (route.stale_if_error, &route.cache) else { continue };
            let stale = routes.entry(route.name.to_string()).or_default();
            stale.age_ns_max = stale.age_ns_max.max(longest_true_ns(plan, age_max));
            stale.is_public |= route.access == Access::Public;
        }
        Self { routes, ..Self::default() }
    }

    /// Why `own` must not get the response to request number `stored`.
    fn objection(&self, own: &Exchange, stored: RequestNumber) -> Option<&'static str> {
        let route = &self.routes[&own.request.route.route];
        let Some(stored) = self.exchanges.get(&stored) else { return Some("no route has stored it") };

        let is_anonymous = route.is_public || own.request.token == Token::None;
        let is_same_caller = if is_anonymous {
            own.request.from == stored.request.from
        } else {
            own.request.token.is_genuine()
                && own.request.tenant == stored.request.tenant
                && own.request.client == stored.request.client
        };

        if !self.may_have_failed {
            Some("no upstream has failed")
        } else if !is_same_caller || own.request.route.route != stored.request.route.route {
            Some("that belongs to another caller or route")
        } else if own.request.node != stored.request.node {
            Some("that went through another node")
        } else if stored.response.is_some_and(|(_, status)| status != 200) {
            Some("that was an error")
        } else if stored.response.is_some_and(|(at, _)| at + route.age_ns_max < own.sent) {
            Some("that is older than `stale_if_error`")
        } else {
            None
        }
    }

    fn responded(&mut self, at: TrueNs, number: RequestNumber, status: u16, echo: RequestNumber) -> Verdict {
        let Some(own) = self.exchanges.get_mut(&number) else { return Ok(()) };
        if echo == number {
            own.response = Some((at, status));
            return Ok(());
        }

        self.checked += 1;
        match self.objection(&self.exchanges[&number], echo) {
            Some(objection) => Err(format!("request {number} got the response to {echo}, but {objection}")),
            None => Ok(()),
        }
    }
}

impl Invariant for StaleResponses {
    fn name(&self) -> &'static str {
        "stale"
    }

    fn observe(&mut self, at: TrueNs, event: &Event) -> Verdict {
        match *event {
            Event::RequestSent(ref request) if self.routes.contains_key(&request.route.route) => {
                let exchange = Exchange { request: request.clone(), sent: at, response: None };
                self.exchanges.insert(request.number, exchange);
            }
            Event::FaultBegan(ref sentence) => {
                let fault: Fault = sentence.parse().expect("faults round-trip");
                self.may_have_failed |= matches!(fault.kind, FaultKind::Upstream { .. });
            }
            Event::ProcessPaused { .. } => self.may_have_failed = true,
            Event::Scripted { number, .. } => self.may_have_failed |= self.exchanges.contains_key(&number),
            Event::RequestEnded {
                number,
                end: RequestEnd::Responded { status, echo: Some(echo), .. },
                ..
            } => {
                return self.responded(at, number, status, echo);
            }
            _ => {}
        }
        Ok(())
    }

    fn counts(&self) -> Counts {
        Counts::from([("stale responses checked".to_owned(), self.checked)])
    }
}

#[cfg(test)]
mod tests {
    use super::super::testing::{responded, sent};
    use super::*;
    use crate::machine::clock::MS_NS;

    const PLAN: &str = r#"
faults: []
gateway:
  - |
    upstreams: {first: {endpoints: "http://first"}}
    routes: [{name: orders, match: {path: /orders}, upstream: first, access: {api_keys: true}, stale_if_error: 2s}]
"#;

    /// Serves the response of the start again at `at_ms`, to a request of `client`.
    fn serve(fault: &str, client: &str, at_ms: u64) -> Verdict {
        let mut stale = StaleResponses::new(&Plan::parse(PLAN).expect("a valid plan"));
        stale.observe(0, &sent(1, Token::Good))?;
        stale.observe(0, &responded(1, 200, Some(1)))?;
        stale.observe(0, &Event::FaultBegan(format!("at 0s {fault} for 5s")))?;

        let Event::RequestSent(request) = sent(2, Token::Good) else { unreachable!("it was sent") };
        stale
            .observe(at_ms * MS_NS, &Event::RequestSent(Request { client: client.to_owned(), ..request }))?;
        stale.observe(at_ms * MS_NS, &responded(2, 200, Some(1)))
    }

    #[test]
    fn a_stored_response_is_only_for_its_caller_in_an_outage_until_it_expires() {
        assert_eq!(serve("upstream first fails", "tenant-0", 1_900), Ok(()));
        assert!(serve("upstream first fails", "tenant-0", 2_100).is_err());
        assert!(serve("upstream first fails", "another", 100).is_err());
        assert!(serve("isolate leader", "tenant-0", 100).is_err());
    }
}
