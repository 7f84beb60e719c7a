//! Liveness: a majority that is healthy and connected serves within 12 s, however long the faults of the
//! other nodes last. The other invariants require service only after all faults have ended, when a returning
//! node may repair a cluster that was stuck.
//!
//! 1. From then on, its nodes respond to every request, and decide on quotas and credentials with a quorum.
//!    A tenant that nears a limit gets `quota-undecided` for about 6 s if a faulty node may hold the rest
//!    (`docs/guides/calendar-quotas.md`, crashes). That is a violation once it has lasted for 12 s.
//! 2. A configuration change is acknowledged, and served by each of its nodes, 12 s after it was sent.
//!
//! Checked in plans with the key `liveness`. The method is that of TigerBeetle's simulator.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use super::request_completion::routes_with_queues;
use super::{Invariant, Verdict};
use crate::history::event::{Event, RequestEnd};
use crate::history::recorder::Counts;
use crate::history::request::RequestNumber;
use crate::machine::addresses::HostNumber;
use crate::machine::clock::{MS_NS, TrueNs};
use crate::plan::Plan;
use crate::plan::liveness::SERVES_WITHIN_MS;

const SERVES_WITHIN_NS: TrueNs = SERVES_WITHIN_MS * MS_NS;
const UNDECIDED: &str = "quota-undecided";
const STALE_VIEW: &str = "stale-view";

/// A route and a tenant.
type Flow = (String, String);

#[derive(Default)]
pub struct MajorityService {
    majority: Vec<HostNumber>,
    during_ms: Range<u64>,
    /// The same in true time, once the traffic has begun.
    during: Range<TrueNs>,
    /// A request may wait there for minutes, or its client also sends it to other nodes.
    unchecked_routes: BTreeSet<String>,
    open: BTreeSet<RequestNumber>,
    /// When each open request to the majority was sent, also before the bound.
    sent: BTreeMap<RequestNumber, (TrueNs, Flow)>,
    /// When the first request was sent, for each flow whose latest responses are all `quota-undecided`.
    undecided_since: BTreeMap<Flow, TrueNs>,
    change: Option<Change>,
    requests: u64,
    changes: u64,
}

/// A configuration change that has not taken effect everywhere.
struct Change {
    trial: u64,
    sent: TrueNs,
    is_acknowledged: bool,
    waits_for: BTreeSet<HostNumber>,
}

impl MajorityService {
    pub fn new(plan: &Plan) -> Self {
        let Some(liveness) = &plan.liveness else { return Self::default() };

        let routes = plan.setup.gateway.iter().flat_map(|revision| &revision.document.routes);
        let idempotent = routes.filter(|route| route.idempotency_keys.is_some());
        let mut unchecked_routes = routes_with_queues(&plan.setup.gateway);
        unchecked_routes.extend(idempotent.map(|route| route.name.to_string()));
        Self {
            majority: liveness.majority.clone(),
            during_ms: liveness.during_ms.clone(),
            unchecked_routes,
            ..Self::default()
        }
    }

    fn observe_change(&mut self, at: TrueNs, event: &Event) -> Verdict {
        if let Event::TrialSent { trial, .. } = *event {
            let waits_for = self.majority.iter().copied().collect();
            self.change = Some(Change { trial, sent: at, is_acknowledged: false, waits_for });
        }
        let Some(change) = &mut self.change else { return Ok(()) };

        match *event {
            Event::TrialActivated { trial } if trial == change.trial => change.is_acknowledged = true,
            Event::TrialServed { trial, node, .. } if trial == change.trial => {
                change.waits_for.remove(&node);
            }
            _ => {}
        }

        let failure = match change.waits_for.first() {
            _ if !change.is_acknowledged => "the cluster has not acknowledged".to_owned(),
            Some(node) => format!("node {node} has not served"),
            None => {
                self.change = None;
                self.changes += 1;
                return Ok(());
            }
        };
        if at > change.sent + SERVES_WITHIN_NS {
            return Err(format!("{failure} a configuration change within {SERVES_WITHIN_MS} ms"));
        }
        Ok(())
    }

    fn observe_undecided(&mut self, at: TrueNs, event: &Event) -> Verdict {
        if let Event::RequestSent(request) = event
            && self.majority.contains(&request.node)
            && !self.unchecked_routes.contains(&request.route.route)
        {
            self.sent.insert(request.number, (at, (request.route.route.clone(), request.tenant.clone())));
        }
        let Event::RequestEnded { number, node, end: RequestEnd::Responded { why, .. } } = event else {
            return Ok(());
        };
        let Some((sent, flow)) = self.sent.remove(number) else { return Ok(()) };
        if why != UNDECIDED {
            self.undecided_since.remove(&flow);
            return Ok(());
        }

        let lasted = at - *self.undecided_since.entry(flow).or_insert(sent);
        if lasted > SERVES_WITHIN_NS {
            return Err(format!(
                "request {number} to node {node} got {UNDECIDED}, as have all of its route and tenant for {} ms \
                 in a healthy majority",
                lasted / MS_NS
            ));
        }
        Ok(())
    }

    fn observe_request(&mut self, at: TrueNs, event: &Event) -> Verdict {
        let (number, node, failure) = match event {
            Event::RequestSent(request) => {
                let is_checked = at >= self.during.start + SERVES_WITHIN_NS
                    && self.majority.contains(&request.node)
                    && !self.unchecked_routes.contains(&request.route.route);
                if is_checked {
                    self.open.insert(request.number);
                }
                return Ok(());
            }
            Event::Scripted { number, script } if script.failure.is_some() || script.is_logged() => {
                self.open.remove(number);
                return Ok(());
            }
            Event::Arrived { number, node, charges, .. }
                if self.open.contains(number) && charges.iter().any(|charge| charge.shared) =>
            {
                (number, node, "was paid from a local share".to_owned())
            }
            Event::RequestEnded { number, node, end } if self.open.remove(number) => match end {
                RequestEnd::Responded { why, .. } if why == STALE_VIEW => {
                    (number, node, format!("got {why}"))
                }
                // A reused connection may be one to the node's previous process.
                RequestEnd::Responded { .. } | RequestEnd::ConnectionFailed { reused: true } => {
                    self.requests += 1;
                    return Ok(());
                }
                RequestEnd::ConnectionFailed { reused: false } | RequestEnd::TimedOut => {
                    (number, node, "got no response".to_owned())
                }
            },
            _ => return Ok(()),
        };

        let healthy_ms = (at - self.during.start) / MS_NS;
        Err(format!(
            "request {number} to node {node} {failure}, although that node has been part of a healthy \
             majority for {healthy_ms} ms"
        ))
    }
}

impl Invariant for MajorityService {
    fn name(&self) -> &'static str {
        "liveness"
    }

    fn observe(&mut self, at: TrueNs, event: &Event) -> Verdict {
        if *event == Event::TrafficBegan {
            self.during = at + self.during_ms.start * MS_NS..at + self.during_ms.end * MS_NS;
        }
        if !self.during.contains(&at) {
            return Ok(());
        }
        self.observe_change(at, event)?;
        self.observe_undecided(at, event)?;
        self.observe_request(at, event)
    }

    fn counts(&self) -> Counts {
        Counts::from([
            ("requests to a healthy majority".to_owned(), self.requests),
            ("configuration changes by a healthy majority".to_owned(), self.changes),
        ])
    }
}

#[cfg(test)]
mod tests {
    use super::super::testing::{paid, sent};
    use super::*;
    use crate::history::request::Token;

    /// Checks events at these seconds, while `majority` is healthy from 5 s to 20 s.
    fn check(majority: &[HostNumber], events: &[(u64, Event)]) -> Verdict {
        let majority = majority.to_vec();
        let mut invariant = MajorityService { majority, during_ms: 5_000..20_000, ..Default::default() };
        invariant.observe(0, &Event::TrafficBegan)?;
        events.iter().try_for_each(|(second, event)| invariant.observe(second * 1_000 * MS_NS, event))
    }

    #[test]
    fn only_the_majority_must_decide_and_only_after_the_bound() {
        let end = RequestEnd::Responded { status: 503, echo: None, why: STALE_VIEW.to_owned() };
        let refused = RequestEnd::ConnectionFailed { reused: false };
        let ends = [end, refused].map(|end| Event::RequestEnded { number: 1, node: 1, end });
        for failure in ends.into_iter().chain([paid(1, &["per-tenant"], 0, true)]) {
            let at = |second| [(second, sent(1, Token::Good)), (second, failure.clone())];
            assert!(check(&[1, 2], &at(18)).is_err(), "{failure:?}");
            assert_eq!(check(&[1, 2], &at(16)), Ok(()));
            assert_eq!(check(&[2, 3], &at(18)), Ok(()));
        }
    }

    #[test]
    fn a_tenant_may_be_undecided_near_its_limit_but_not_for_ever() {
        let request = |second, why: &str| {
            let end = RequestEnd::Responded { status: 503, echo: None, why: why.to_owned() };
            let ended = Event::RequestEnded { number: second, node: 1, end };
            [(second, sent(second, Token::Good)), (second, ended)]
        };
        let with_response_at_10s = |why| [request(6, UNDECIDED), request(10, why), request(19, UNDECIDED)];

        assert!(check(&[1, 2], &with_response_at_10s(UNDECIDED).concat()).is_err());
        assert_eq!(check(&[1, 2], &with_response_at_10s("").concat()), Ok(()));
    }

    #[test]
    fn a_change_must_be_acknowledged_and_served_by_the_whole_majority() {
        let served = |node| (7, Event::TrialServed { trial: 1, node, from: 8 });
        let events = [
            (6, Event::TrialSent { trial: 1, within_ms: 10_000, is_canary: false }),
            (7, Event::TrialActivated { trial: 1 }),
            served(1),
            served(2),
            (19, Event::ProbeSent { host: 1 }),
        ];
        assert_eq!(check(&[1, 2], &events), Ok(()));
        for missing in 1..=3 {
            let mut events = events.to_vec();
            events.remove(missing);
            assert!(check(&[1, 2], &events).is_err(), "{missing}");
        }
    }
}
