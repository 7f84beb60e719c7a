//! Rules and values decide as configured. A request that misses a rule, or has an invalid value or an unlisted
//! class, reaches no upstream. No other request gets `rule-not-met` or `invalid-value`, and one that skips all quotas of its
//! route gets no 429.
//!
//! The results follow from the inputs that the client chose; see [`expressions`](crate::revision::expressions).
//! [`charging`](super::charging) and [`accounts`](super::accounts) check the computed costs and keys. Source:
//! `docs/guides/expressions.md`.

use std::collections::BTreeMap;

use super::{Invariant, Verdict};
use crate::history::event::{Event, Request, RequestEnd};
use crate::history::recorder::Counts;
use crate::history::request::RequestNumber;
use crate::machine::clock::TrueNs;
use crate::plan::Plan;
use crate::revision::Revision;
use crate::revision::bucket::{Requester, charged_keys};
use crate::revision::expressions::Evaluation;

const RULE_NOT_MET: &str = "rule-not-met";
const INVALID_VALUE: &str = "invalid-value";

pub struct ExpressionResults {
    /// Empty if no revision has an expression.
    gateway: Vec<Revision>,
    /// The requests for routes with expressions.
    sent: BTreeMap<RequestNumber, (Request, Possible)>,
    counts: Counts,
}

/// What any revision allows for a request.
#[derive(Clone, Copy, Default)]
struct Possible {
    may_pass: bool,
    may_miss_rule: bool,
    may_be_invalid: bool,
    may_be_charged: bool,
}

impl ExpressionResults {
    pub fn new(plan: &Plan) -> Self {
        let gateway = &plan.setup.gateway;
        let is_needed = gateway.iter().any(|revision| revision.document.expressions().next().is_some());
        Self {
            gateway: if is_needed { gateway.clone() } else { Vec::new() },
            sent: BTreeMap::new(),
            counts: Counts::new(),
        }
    }

    /// `None` if the request's route has no expressions.
    fn possible(&self, request: &Request) -> Option<Possible> {
        let routes = || self.gateway.iter().filter_map(|it| Some((it, it.takes(&request.route)?)));
        if routes().all(|(_, route)| route.expressions().next().is_none()) {
            return None;
        }

        let requester = Requester::of(request, &self.gateway);
        let mut possible = Possible::default();
        for (revision, route) in routes() {
            let evaluation = Evaluation { route, headers: &request.route.headers };
            possible.may_pass |= evaluation.passes(revision);
            possible.may_miss_rule |= !evaluation.meets_rules() || evaluation.has_unlisted_class(revision);
            possible.may_be_invalid |= !evaluation.has_valid_values(revision);
            possible.may_be_charged |= !charged_keys(revision, route, &requester).is_empty();
        }
        Some(possible)
    }

    fn check_arrival(&mut self, number: RequestNumber) -> Verdict {
        let Some((request, possible)) = self.sent.get(&number) else { return Ok(()) };
        if !possible.may_pass {
            return Err(format!(
                "request {number} for {:?} reached an upstream, but its expressions reject it",
                request.route
            ));
        }

        let what = if possible.may_be_charged { "with a charge" } else { "without a charge" };
        *self.counts.entry(format!("admissions by expressions {what}")).or_default() += 1;
        Ok(())
    }

    fn check_rejection(&mut self, number: RequestNumber, status: u16, why: &str) -> Verdict {
        let Some((request, possible)) = self.sent.get(&number) else { return Ok(()) };
        let is_justified = match why {
            RULE_NOT_MET => possible.may_miss_rule,
            INVALID_VALUE => possible.may_be_invalid,
            _ => status != 429 || possible.may_be_charged,
        };
        if !is_justified {
            return Err(format!(
                "request {number} for {:?} got {status} {why}, but its expressions give no reason",
                request.route
            ));
        }

        if matches!(why, RULE_NOT_MET | INVALID_VALUE) {
            *self.counts.entry(format!("rejections checked: {why}")).or_default() += 1;
        }
        Ok(())
    }
}

impl Invariant for ExpressionResults {
    fn name(&self) -> &'static str {
        "expressions"
    }

    fn observe(&mut self, _: TrueNs, event: &Event) -> Verdict {
        match event {
            Event::RequestSent(request) => {
                if let Some(possible) = self.possible(request) {
                    self.sent.insert(request.number, (request.clone(), possible));
                }
                Ok(())
            }
            Event::Arrived { number, .. } => self.check_arrival(*number),
            Event::RequestEnded {
                number, end: RequestEnd::Responded { status, echo: None, why }, ..
            } => self.check_rejection(*number, *status, why),
            _ => Ok(()),
        }
    }

    fn counts(&self) -> Counts {
        self.counts.clone()
    }
}

#[cfg(test)]
mod tests {
    use super::super::testing::{check, reached, sent_openly};
    use super::*;

    const PLAN: &str = r#"
faults: []
gateway:
  - |
    upstreams: {first: {endpoints: "http://first"}}
    quotas: {rows: {key: all, limit: 50/min}}
    routes:
      - name: open
        match: {path: /open}
        upstream: first
        access: public
        require: {known: "request.headers['x-simulated-input-rows'] != '4'"}
        values: {rows: "int(request.headers['x-simulated-input-rows'])"}
        quotas: [{quota: rows, cost: {value: rows, max: 5}}]
"#;

    fn is_valid(rows: &str, outcome: &Event) -> bool {
        let Event::RequestSent(request) = sent_openly(1) else { unreachable!("it was sent") };
        let route = request.route.with_inputs([("rows", rows)]).into();
        let events = [Event::RequestSent(Request { route, ..request }), outcome.clone()];
        check(&mut ExpressionResults::new(&Plan::parse(PLAN).expect("a valid plan")), &events).is_ok()
    }

    #[test]
    fn each_outcome_needs_inputs_that_explain_it() {
        let rejected = |status, why: &str| {
            let end = RequestEnd::Responded { status, echo: None, why: why.to_owned() };
            Event::RequestEnded { number: 1, node: 1, end }
        };

        for (outcome, explained, unexplained) in [
            (reached(1, "first"), "5", "6"),
            (reached(1, "first"), "0", "4"),
            (rejected(403, RULE_NOT_MET), "4", "6"),
            (rejected(400, INVALID_VALUE), "6", "5"),
            (rejected(429, "over-quota"), "1", "0"),
        ] {
            assert!(is_valid(explained, &outcome) && !is_valid(unexplained, &outcome), "{outcome:?}");
        }
    }
}
