//! Every request completes exactly once: with its own response, or with a visible connection failure. Without
//! faults, none times out, unless its route lets it queue for longer than the client waits.
//!
//! A 200 comes from the upstream that the request reached, and echoes the request's number, unless its route
//! has a stored response or a fallback. Every wait in the gateway has a deadline.

use std::collections::{BTreeMap, BTreeSet};

use config::quota::Quota;

use super::{Invariant, Verdict};
use crate::history::event::{Event, RequestEnd};
use crate::history::request::RequestNumber;
use crate::machine::addresses::HostNumber;
use crate::machine::clock::TrueNs;
use crate::revision::Revision;

#[derive(Default)]
pub struct RequestCompletion {
    /// When it was sent, and how often it reached an upstream.
    open: BTreeMap<RequestNumber, (TrueNs, u32)>,
    calm_since: Option<TrueNs>,
    routes_with_queues: BTreeSet<String>,
    may_queue: BTreeSet<RequestNumber>,
    routes_with_substitutes: BTreeSet<String>,
    may_get_substitute: BTreeSet<RequestNumber>,
}

impl RequestCompletion {
    pub fn new(revisions: &[Revision]) -> Self {
        let routes = revisions.iter().flat_map(|revision| &revision.document.routes);
        let with_substitutes = routes.filter(|route| {
            route.cache.is_some() || route.stale_if_error.is_some() || route.fallback.is_some()
        });
        Self {
            routes_with_queues: routes_with_queues(revisions),
            routes_with_substitutes: with_substitutes.map(|route| route.name.to_string()).collect(),
            ..Self::default()
        }
    }

    fn request_ended(&mut self, number: RequestNumber, node: HostNumber, end: &RequestEnd) -> Verdict {
        let Some((sent_at, reached)) = self.open.remove(&number) else {
            return Err(format!("request {number} completed twice at node {node}: {end:?}"));
        };
        let may_queue = self.may_queue.remove(&number);
        let needs_own_response = !self.may_get_substitute.remove(&number);
        let was_calm = self.calm_since.is_some_and(|calm| sent_at > calm + SETTLE_NS);

        match end {
            RequestEnd::Responded { status: 200, echo, .. }
                if needs_own_response && (*echo != Some(number) || reached == 0) =>
            {
                Err(format!(
                    "request {number} got 200 from node {node} with the response to {echo:?}, having \
                     reached an upstream {reached} times"
                ))
            }
            RequestEnd::TimedOut if was_calm && !may_queue => {
                Err(format!("request {number} to node {node} timed out, although no fault was active"))
            }
            _ => Ok(()),
        }
    }
}

/// The routes on which a request may wait for minutes, under any revision.
pub(super) fn routes_with_queues(revisions: &[Revision]) -> BTreeSet<String> {
    let mut routes = BTreeSet::new();
    for revision in revisions {
        for route in &revision.document.routes {
            let is_llm = route.meter.as_ref().is_some_and(|meter| meter.is_llm());
            let mut quotas = route.charges.iter().filter_map(|charge| revision.quota(charge.quota.as_str()));
            if quotas.any(|quota| quota.wait.map_or(is_llm, |wait| wait > Quota::SHORT_WAIT_MAX)) {
                routes.insert(route.name.to_string());
            }
        }
    }
    routes
}

/// Nodes notice connections that a fault silenced within this time.
const SETTLE_NS: TrueNs = 20_000 * crate::machine::clock::MS_NS;

impl Invariant for RequestCompletion {
    fn name(&self) -> &'static str {
        "answers"
    }

    fn observe(&mut self, at: TrueNs, event: &Event) -> Verdict {
        match event {
            Event::Calm => self.calm_since = Some(at),
            Event::RequestSent(request) => {
                self.open.insert(request.number, (at, 0));
                if self.routes_with_substitutes.contains(&request.route.route) {
                    self.may_get_substitute.insert(request.number);
                }
                if self.routes_with_queues.contains(&request.route.route) {
                    self.may_queue.insert(request.number);
                }
            }
            Event::Arrived { number, .. } => {
                if let Some((_, reached)) = self.open.get_mut(number) {
                    *reached += 1;
                }
            }
            Event::RequestEnded { number, node, end } => return self.request_ended(*number, *node, end),
            _ => {}
        }
        Ok(())
    }

    fn end(&mut self) -> Verdict {
        match self.open.first_key_value() {
            Some((number, _)) => {
                Err(format!("{} requests never completed; the first is {number}", self.open.len()))
            }
            None => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::testing::{check, reached, responded, sent};
    use super::*;
    use crate::history::request::Token;

    #[test]
    fn missing_duplicate_and_mismatched_responses_are_detected() {
        let check = |events: &[Event]| check(&mut RequestCompletion::default(), events);
        let one = sent(1, Token::Good);
        let there = reached(1, "first");
        assert_eq!(check(&[one.clone(), there.clone(), responded(1, 200, Some(1))]), Ok(()));
        assert_eq!(check(&[one.clone(), responded(1, 429, None)]), Ok(()));
        assert!(check(std::slice::from_ref(&one)).is_err());
        assert!(check(&[one.clone(), there.clone(), responded(1, 200, Some(2))]).is_err());
        assert!(check(&[one.clone(), responded(1, 200, Some(1))]).is_err(), "it never was at the upstream");
        assert!(check(&[one, responded(1, 429, None), responded(1, 429, None)]).is_err());
    }

    #[test]
    fn timeouts_are_allowed_only_during_and_shortly_after_faults() {
        let silent = Event::RequestEnded { number: 1, node: 1, end: RequestEnd::TimedOut };
        let mut faulty = RequestCompletion::default();
        assert_eq!(check(&mut faulty, &[sent(1, Token::Good), silent.clone()]), Ok(()));
        let mut calm = RequestCompletion::default();
        assert_eq!(calm.observe(0, &Event::Calm), Ok(()));
        assert_eq!(calm.observe(SETTLE_NS + 1, &sent(1, Token::Good)), Ok(()));
        assert!(calm.observe(SETTLE_NS + 2, &silent).is_err());
    }
}
