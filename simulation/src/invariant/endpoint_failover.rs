//! Failover: if only one endpoint of an upstream refuses connections, resets, trickles, fails or sends
//! garbage, no safe request fails, because another endpoint serves it.
//!
//! Checked until a fault of another kind starts, or one of another endpoint. A burst that can empty the retry
//! budget before the endpoint is ejected is exempt. Source: `docs/guides/retries.md`.

use std::collections::{BTreeMap, BTreeSet};

use super::{Invariant, Verdict};
use crate::history::event::{Event, Request, RequestEnd};
use crate::history::recorder::Counts;
use crate::history::request::RequestNumber;
use crate::machine::addresses::HostNumber;
use crate::machine::clock::TrueNs;
use crate::plan::Plan;

/// Faults that a retry always recovers from. A timeout is retried only if the node has seen the path succeed.
const RECOVERABLE: [&str; 6] = ["refuses", "resets", "fails", "garbage", "trickles", "wavers"];

/// The retries that a node's full budget allows at once.
const RETRIES_AT_ONCE: usize = 10;

#[derive(Default)]
pub struct EndpointFailover {
    /// Upstreams with several endpoints, at least the default retries and no session affinity in every
    /// revision.
    several: BTreeSet<String>,
    /// The upstreams of each route, in any revision.
    upstreams: BTreeMap<String, BTreeSet<String>>,
    /// Another fault has begun.
    is_over: bool,
    /// The faulty endpoint.
    endpoint: Option<String>,
    /// Requests with a safe method.
    safe: BTreeSet<RequestNumber>,
    /// The safe requests in progress, including exempt ones, by node and upstream.
    in_progress: BTreeMap<(HostNumber, String), BTreeSet<RequestNumber>>,
    count: u64,
}

impl EndpointFailover {
    pub fn new(plan: &Plan) -> Self {
        let has_one = |name: &String| {
            let revisions = plan.setup.gateway.iter();
            let mut all = revisions.flat_map(|revision| &revision.document.upstreams);
            all.any(|upstream| {
                let has_spare = upstream.endpoints.len() != 1 && upstream.drained.is_empty();
                let retries = upstream.retries_max >= 2 && !upstream.has_affinity();
                upstream.name.as_str() == name && !(has_spare && retries)
            })
        };
        let several = plan.setup.upstreams().into_iter().filter(|name| !has_one(name)).collect();

        let mut upstreams = BTreeMap::<_, BTreeSet<_>>::new();
        for route in plan.setup.gateway.iter().flat_map(|revision| &revision.document.routes) {
            upstreams
                .entry(route.name.to_string())
                .or_default()
                .extend(route.upstreams().map(ToString::to_string));
        }
        Self { several, upstreams, ..Self::default() }
    }

    fn safe_request_sent(&mut self, request: &Request) {
        self.safe.insert(request.number);
        for upstream in self.upstreams.get(&request.route.route).into_iter().flatten() {
            let beside = self.in_progress.entry((request.node, upstream.clone())).or_default();
            beside.insert(request.number);
            if beside.len() > RETRIES_AT_ONCE {
                self.safe.retain(|number| !beside.contains(number));
            }
        }
    }

    /// Ends the check, unless retries recover from the fault and no other endpoint has had a fault.
    fn fault_began(&mut self, sentence: &str) {
        let words: Vec<&str> = sentence.split(' ').collect();
        let index = words.iter().position(|word| *word == "upstream");
        let endpoint = index
            .and_then(|index| words.get(index + 1))
            .filter(|name| name.split_once('/').is_some_and(|(upstream, _)| self.several.contains(upstream)));

        let is_recoverable = endpoint.is_some() && words.iter().any(|word| RECOVERABLE.contains(word));
        let is_other = self.endpoint.as_ref().is_some_and(|held| Some(&held.as_str()) != endpoint);
        self.is_over |= !is_recoverable || is_other;
        self.endpoint = endpoint.map(|name| (*name).to_owned());
    }
}

impl Invariant for EndpointFailover {
    fn name(&self) -> &'static str {
        "sick" // The released name.
    }

    fn observe(&mut self, _: TrueNs, event: &Event) -> Verdict {
        match event {
            Event::FaultBegan(sentence) => self.fault_began(sentence),
            Event::ProcessEnded { .. } => self.is_over = true,
            Event::RequestSent(request) if matches!(request.route.method.as_str(), "GET" | "HEAD") => {
                self.safe_request_sent(request);
            }
            // A logged response may exceed the timeout at every endpoint.
            Event::Scripted { number, script } if script.failure.is_some() || script.is_logged() => {
                self.safe.remove(number);
            }
            Event::RequestEnded { number, node, end } => {
                for beside in self.in_progress.values_mut() {
                    beside.remove(number);
                }
                let is_safe = self.safe.remove(number);
                let RequestEnd::Responded { status, echo, .. } = end else { return Ok(()) };
                if self.is_over || !is_safe || self.endpoint.is_none() {
                    return Ok(());
                }

                self.count += 1;
                // An upstream's own 503 has the number of its request.
                if matches!(status, 502 | 504) || (*status == 503 && echo.is_some()) {
                    return Err(format!(
                        "safe request {number} to node {node} got {status}, although only one endpoint is \
                         faulty"
                    ));
                }
            }
            _ => {}
        }
        Ok(())
    }

    fn counts(&self) -> Counts {
        Counts::from([("safe requests during an endpoint fault".to_owned(), self.count)])
    }
}

#[cfg(test)]
mod tests {
    use super::super::testing::{check, responded, sent_openly};
    use super::*;

    #[test]
    fn a_failed_safe_request_is_detected_while_only_one_endpoint_is_faulty() {
        let fault = |what: &str| Event::FaultBegan(format!("at 1s {what} for 3s"));
        let check = |faults: &[&str], status, echo| {
            let faults = faults.iter().map(|what| fault(what));
            let events: Vec<Event> = faults.chain([sent_openly(1), responded(1, status, echo)]).collect();
            check(&mut EndpointFailover::new(&Plan::draw(1, Some(3), 9_000, &[])), &events)
        };
        assert!(check(&["upstream first/1 fails"], 502, None).is_err());
        assert!(check(&["upstream first/1 fails"], 503, Some(1)).is_err());
        assert_eq!(check(&["upstream first/1 fails"], 503, None), Ok(()), "the cluster's own");
        assert_eq!(check(&["upstream first/1 truncates"], 502, None), Ok(()));
        assert_eq!(check(&["upstream first fails"], 502, None), Ok(()));
        assert_eq!(check(&["upstream second/1 fails"], 502, None), Ok(()), "it has no other");
        assert_eq!(check(&["upstream first/1 fails", "upstream first/2 fails"], 502, None), Ok(()));
        assert_eq!(check(&["kill leader", "upstream first/1 fails"], 502, None), Ok(()));
    }

    #[test]
    fn only_a_burst_above_the_retry_budget_is_exempt() {
        let check = |at_once: RequestNumber, failed: RequestNumber| {
            let mut events = vec![Event::FaultBegan("at 1s upstream first/1 fails for 3s".to_owned())];
            let end = |number| responded(number, if number == failed { 503 } else { 200 }, Some(number));
            events.extend((1..=at_once).map(sent_openly).chain((1..=at_once).map(end)));
            events.extend([sent_openly(99), end(99)]);
            check(&mut EndpointFailover::new(&Plan::draw(1, Some(3), 9_000, &[])), &events)
        };
        assert!(check(10, 1).is_err());
        assert_eq!(check(11, 1), Ok(()));
        assert!(check(11, 99).is_err(), "a request after the burst");
    }
}
