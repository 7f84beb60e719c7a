//! No request gets 429 from a slow bucket that can pay its cost, whatever other requests of the bucket cost.
//!
//! The invariant keeps a lower bound of the tokens in each slow bucket whose limit never changes. It ignores
//! the refill, and counts every request as paid unless it was rejected. Source: `docs/internals/leases.md`,
//! rejections and slow buckets.
//!
//! Faults lose leases. So with faults, only buckets without a lease ahead of demand are checked, and a
//! rejected request counts as paid if it waited together with another one, for which the leader may have
//! granted a part of its cost.

use std::collections::BTreeMap;

use state::leader::lease_cap;

use super::{Invariant, Verdict};
use crate::history::event::{Event, Request, RequestEnd};
use crate::history::recorder::Counts;
use crate::history::request::RequestNumber;
use crate::machine::addresses::HostNumber;
use crate::machine::clock::TrueNs;
use crate::plan::Plan;
use crate::revision::Revision;
use crate::revision::bucket::{Bucket, Requester, expected_charges};

pub struct MixedCostRejection {
    gateway: Vec<Revision>,
    has_faults: bool,
    /// The most that each bucket may have paid.
    paid: BTreeMap<Bucket, u64>,
    in_flight: BTreeMap<RequestNumber, InFlight>,
    checked: u64,
}

struct InFlight {
    node: HostNumber,
    /// The highest cost that any revision charges to each slow bucket.
    costs: BTreeMap<Bucket, u64>,
    /// Every revision charges it to one and the same bucket, which is then the cause of a 429.
    has_one_bucket: bool,
    /// Its node had another request for one of its buckets at the same time.
    overlapped: bool,
}

impl MixedCostRejection {
    pub fn new(plan: &Plan) -> Self {
        Self {
            gateway: plan.setup.gateway.clone(),
            has_faults: !plan.faults.is_empty(),
            paid: BTreeMap::new(),
            in_flight: BTreeMap::new(),
            checked: 0,
        }
    }

    /// The tokens of a bucket that no lease holds ahead of demand. `None` if the bucket is not checked.
    fn unleased_burst(&self, bucket: &Bucket) -> Option<u64> {
        let limit = bucket.limit(self.gateway.first()?)?;
        let cap = lease_cap(&limit).filter(|cap| *cap == 0 || !self.has_faults)?;
        self.gateway.iter().all(|revision| bucket.limit(revision) == Some(limit)).then_some(limit.burst - cap)
    }

    fn sent(&mut self, request: &Request) {
        let requester = Requester::of(request, &self.gateway);
        let mut costs: BTreeMap<Bucket, u64> = BTreeMap::new();
        let mut is_plain = true;
        for revision in &self.gateway {
            let Some(route) = revision.takes(&request.route) else { continue };
            is_plain &= revision.is_plain_route(route);
            for charge in expected_charges(revision, route, &requester) {
                let cost = costs.entry(charge.bucket).or_default();
                *cost = charge.cost.max(*cost);
            }
        }
        let has_one_bucket = is_plain && costs.len() == 1;

        costs.retain(|bucket, _| self.unleased_burst(bucket).is_some());
        if costs.is_empty() {
            return;
        }

        // The request counts as paid until it is rejected.
        for (bucket, cost) in &costs {
            *self.paid.entry(bucket.clone()).or_default() += cost;
        }

        let mut overlapped = false;
        for other in self.in_flight.values_mut().filter(|other| other.node == request.node) {
            if costs.keys().any(|bucket| other.costs.contains_key(bucket)) {
                other.overlapped = true;
                overlapped = true;
            }
        }
        self.in_flight
            .insert(request.number, InFlight { node: request.node, costs, has_one_bucket, overlapped });
    }

    fn rejected(&mut self, number: RequestNumber, request: &InFlight) -> Verdict {
        // With several quotas, this bucket may have been charged before another one rejected the request.
        if !request.has_one_bucket {
            return Ok(());
        }
        let Some((bucket, cost)) = request.costs.first_key_value() else { return Ok(()) };

        let paid_for_others = self.paid[bucket] - cost;
        let left = self.unleased_burst(bucket).unwrap_or(0).saturating_sub(paid_for_others);
        if !(self.has_faults && request.overlapped) {
            self.paid.insert(bucket.clone(), paid_for_others);
        }

        self.checked += 1;
        if left >= *cost {
            return Err(format!(
                "request {number} of cost {cost} got 429 from node {}, but {bucket} had at least {left} \
                 tokens",
                request.node
            ));
        }
        Ok(())
    }
}

impl Invariant for MixedCostRejection {
    fn name(&self) -> &'static str {
        "justified"
    }

    fn observe(&mut self, _: TrueNs, event: &Event) -> Verdict {
        match event {
            Event::RequestSent(request) => self.sent(request),
            Event::RequestEnded { number, end, .. } => {
                let Some(request) = self.in_flight.remove(number) else { return Ok(()) };
                if matches!(end, RequestEnd::Responded { status: 429, .. }) {
                    return self.rejected(*number, &request);
                }
            }
            _ => {}
        }
        Ok(())
    }

    fn counts(&self) -> Counts {
        Counts::from([("rejections by slow buckets checked".to_owned(), self.checked)])
    }
}

#[cfg(test)]
mod tests {
    use super::super::testing::{check, responded, sent_openly};
    use super::*;

    const TEXT: &str = "
upstreams: {a: {endpoints: [\"http://a.example\"]}}
quotas: {credits: {key: all, limit: {rate: 1/h, burst: 11}}}
routes:
  - {name: export, match: {path: /export}, upstream: a, access: public, quotas: [{quota: credits, cost: 10}]}
  - {name: lookup, match: {path: /lookup}, upstream: a, access: public, quotas: [credits]}
";

    /// Checks consecutive requests, each given by its route and status.
    fn check_requests(requests: &[(&str, u16)]) -> Verdict {
        let revision = Revision::parse("text", TEXT).unwrap_or_else(|why| panic!("{why}"));
        let mut events = Vec::new();
        for (number, (route, status)) in (0..).zip(requests) {
            let Event::RequestSent(request) = sent_openly(number) else { unreachable!("it was sent") };
            let route = revision.target(route, None).and_then(Result::ok).expect("a reachable route").into();
            events
                .extend([Event::RequestSent(Request { route, ..request }), responded(number, *status, None)]);
        }
        let mut plan = Plan::draw(1, Some(3), 9_000, &["kill"]);
        plan.setup.gateway = vec![revision];
        check(&mut MixedCostRejection::new(&plan), &events)
    }

    #[test]
    fn a_rejection_of_a_request_that_the_bucket_can_pay_is_detected() {
        assert_eq!(
            check_requests(&[("export", 200), ("export", 429), ("lookup", 200), ("lookup", 429)]),
            Ok(())
        );
        let wrong = check_requests(&[("export", 200), ("export", 429), ("lookup", 429)]);
        assert!(wrong.is_err_and(|why| why.contains("at least 1 tokens")));
    }

    #[test]
    fn an_undecided_request_may_have_lost_its_tokens() {
        assert_eq!(check_requests(&[("export", 503), ("export", 429)]), Ok(()));
    }
}
