//! Evaluates a plan's expectations at the end of the run.
//!
//! A run must not pass without having tested anything. If every request gets 401, for example, `refused: 0`
//! is true but means nothing. So a run fails if it served no valid client, and an expectation fails if its
//! clients never got past routing and authentication.

use std::collections::BTreeSet;

use config::quota::Quota;
use serde::{Deserialize, Serialize};

use super::Invariant as _;
use super::over_admission::OverAdmission;
use crate::history::bills::Bills;
use crate::history::event::{Event, ResponseClass};
use crate::history::outcomes::{self, Cause, Outcomes, RequestOutcome};
use crate::history::request::Token;
use crate::machine::clock::{MS_NS, TrueNs};
use crate::plan::Plan;
use crate::plan::expectation::{Expectation, Figure, Measure};

/// The result of one expectation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Outcome {
    /// The expectation, as reports show it.
    pub expected: String,
    /// The measured value, in the same unit.
    pub found: String,
    /// Whether the expectation was met.
    pub met: bool,
}

impl std::fmt::Display for Outcome {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let verdict = if self.met { "as expected" } else { "NOT AS EXPECTED" };
        write!(f, "{verdict}: {}: found {}", self.expected, self.found)
    }
}

impl Outcome {
    pub(crate) fn unmet(expected: &impl ToString, found: &impl ToString) -> Self {
        Self { expected: expected.to_string(), found: found.to_string(), met: false }
    }
}

/// Why an expectation has no figure.
#[derive(Debug, thiserror::Error)]
enum NoFigure {
    #[error("no data: an invariant was violated first")]
    Aborted,
    #[error("no data: no such request was sent")]
    NotSent,
    #[error("no data: no request was served; {}", describe(.0))]
    NotServed(Vec<(Cause, u64)>),
    #[error("no data: only enforced rate limits with fixed costs have a utilisation")]
    NoBucket,
    #[error("no data: the cluster did not recover")]
    NotRecovered,
    #[error("no data: the usage was not read after the traffic")]
    NotAudited,
}

fn describe(causes: &[(Cause, u64)]) -> String {
    Vec::from_iter(causes.iter().map(|(cause, count)| format!("{count} × {cause}"))).join(", ")
}

impl NoFigure {
    fn not_served(requests: &[&RequestOutcome]) -> Self {
        if requests.is_empty() { Self::NotSent } else { Self::NotServed(outcomes::causes(requests)) }
    }
}

/// Measures what the plan's expectations need.
pub struct ExpectationChecker {
    plan: Plan,
    exact: OverAdmission,
    bills: Bills,
    pub requests: Outcomes,
}

impl ExpectationChecker {
    pub fn new(plan: &Plan) -> Self {
        Self {
            plan: plan.clone(),
            exact: OverAdmission::new(plan),
            bills: Bills::default(),
            requests: Outcomes::default(),
        }
    }

    pub fn observe(&mut self, at: TrueNs, event: &Event) {
        self.requests.observe(at, event);
        if matches!(event, Event::TrafficBegan) {
            self.requests.add_known_rejections(&self.plan, at);
        }
        if !self.plan.expect.is_empty() {
            // The invariant is checked elsewhere; only its admissions are needed here.
            let _ = self.exact.observe(at, event);
            self.bills.observe(event);
        }
    }

    /// Evaluates all expectations after the run.
    ///
    /// - `skipped`: faults that could not be injected. A plan with expectations needs all of its faults.
    /// - `cut_off`: a violation aborted the run, so the expectations cannot be evaluated.
    pub fn outcomes(&self, skipped: &[String], cut_off: bool) -> Vec<Outcome> {
        let expectations = &self.plan.expect;
        if cut_off {
            return expectations.iter().map(|it| Outcome::unmet(it, &NoFigure::Aborted)).collect();
        }

        let mut outcomes: Vec<Outcome> = expectations.iter().map(|it| self.evaluate(it)).collect();
        if !expectations.is_empty() {
            outcomes.extend(skipped.iter().map(|fault| not_injected(fault)));
        }

        // A plan that lists only invalid clients tests their rejection.
        let has_valid_client = self.plan.setup.clients.iter().any(|client| client.token == Token::Good);
        if has_valid_client && self.requests.all().all(|it| it.result.is_err()) {
            let why = NoFigure::not_served(&Vec::from_iter(self.requests.all()));
            outcomes.push(Outcome::unmet(&"a valid client is served", &why));
        }
        outcomes
    }

    fn evaluate(&self, expectation: &Expectation) -> Outcome {
        let bound = &expectation.bound;
        match self.figure(expectation) {
            Ok(figure) => Outcome {
                expected: expectation.to_string(),
                found: bound.show(figure),
                met: bound.holds(figure),
            },
            Err(why) => Outcome::unmet(expectation, &why),
        }
    }

    fn figure(&self, expectation: &Expectation) -> Result<Figure, NoFigure> {
        let begun = self.requests.begun.ok_or(NoFigure::NotSent)?;
        let from = begun + expectation.after_ms.unwrap_or(0) * MS_NS;
        let until = begun + expectation.before_ms.unwrap_or(self.plan.for_ms) * MS_NS;

        let mut requests = self.named_by(expectation);
        if expectation.measure != Measure::Recovery {
            if expectation.measure != Measure::Responses(ResponseClass::Unauthorized)
                && are_locked_out(&requests)
            {
                return Err(NoFigure::not_served(&requests));
            }
            requests.retain(|request| (from..=until).contains(&request.sent));
            if requests.is_empty() {
                return Err(NoFigure::NotSent);
            }
        }

        let share = |count: usize| Figure { found: count as f64, of: Some(requests.len() as f64) };
        match expectation.measure {
            Measure::Admitted => Ok(share(requests.iter().filter(|request| request.is_admitted).count())),
            Measure::Responses(class) => {
                Ok(share(requests.iter().filter(|request| request.class == class).count()))
            }
            Measure::Utilisation => {
                let quota = expectation.quota.as_deref().unwrap_or_default();
                if !self.plan.setup.gateway.iter().any(|revision| revision.is_plain(quota)) {
                    return Err(NoFigure::NoBucket);
                }
                let used = self.exact.used(quota, expectation.tenant.as_deref(), from..=until);
                let (found, allowed) = used.ok_or_else(|| NoFigure::not_served(&requests))?;
                Ok(Figure { found, of: Some(allowed) })
            }
            Measure::Billed => {
                let quota = expectation.quota.as_deref().unwrap_or_default();
                let billed = self.bills.total(quota, expectation.tenant.as_deref());
                Ok(Figure { found: billed.ok_or(NoFigure::NotAudited)? as f64, of: None })
            }
            Measure::Latency => {
                let percentile = usize::try_from(expectation.percentile.unwrap_or(100)).unwrap_or(100);
                let ns = outcomes::latency(&requests, percentile)
                    .ok_or_else(|| NoFigure::not_served(&requests))?;
                Ok(Figure { found: ns as f64 / MS_NS as f64, of: None })
            }
            Measure::Recovery => {
                let ms = self.requests.recovery_ms.ok_or(NoFigure::NotRecovered)?;
                Ok(Figure { found: ms as f64, of: None })
            }
        }
    }

    /// The requests of an expectation's tenant, client, route and quota, at any time.
    fn named_by(&self, expectation: &Expectation) -> Vec<&RequestOutcome> {
        let Expectation { tenant, client, route, quota, .. } = expectation;
        let is = |named: &Option<String>, value: &str| named.as_ref().is_none_or(|named| named == value);

        // Credit is also billed for the quotas that overflow into it.
        let overflows = |it: &&Quota| it.overflow.as_ref().is_some_and(|credit| is(quota, credit.as_str()));
        let quotas = self.plan.setup.gateway.iter().flat_map(|revision| &revision.document.quotas);
        let overflowing: BTreeSet<&str> = quotas.filter(overflows).map(|it| it.name.as_str()).collect();
        let is_charged = |name: &str| is(quota, name) || overflowing.contains(name);

        let routes: BTreeSet<&str> = (self.plan.setup.gateway.iter())
            .flat_map(|revision| &revision.document.routes)
            .filter(|it| quota.is_none() || it.charges.iter().any(|charge| is_charged(charge.quota.as_str())))
            .map(|it| it.name.as_str())
            .filter(|name| is(route, name))
            .collect();
        // This includes the requests that match no route.
        let takes_all = route.is_none() && quota.is_none();
        let is_named = |it: &&RequestOutcome| {
            let has_route = takes_all || routes.contains(it.target.route.as_str());
            is(tenant, &it.tenant) && is(client, &it.client) && has_route
        };
        self.requests.all().filter(is_named).collect()
    }
}

/// Whether requests with valid credentials were rejected as invalid, and none reached a quota or an upstream.
fn are_locked_out(requests: &[&RequestOutcome]) -> bool {
    let has_passed = |it: &&RequestOutcome| it.is_admitted || it.class == ResponseClass::OverQuota;
    let is_rejected = |it: &&RequestOutcome| {
        it.is_valid && matches!(it.result, Err(Cause::Gateway { status: 400..=499, .. }))
    };
    !requests.iter().any(has_passed) && requests.iter().any(is_rejected)
}

pub fn not_injected(fault: &str) -> Outcome {
    Outcome::unmet(&format!("{fault} happens"), &"no node to inject it into")
}

#[cfg(test)]
mod tests {
    use api::usage::{UsageKey, UsageRow};

    use super::super::testing::{ORDERS, limit_second, paid, responded, sent};
    use super::*;
    use crate::history::event::Request;

    const S: TrueNs = 1_000 * MS_NS;

    /// Twelve requests of tenant-1, one a second from the first second on, answered after 100 ms each: six
    /// 200, three 429, 401, 500, and one that was not even sent.
    fn checked(expectations: &[&str]) -> Vec<Outcome> {
        let mut plan = Plan::draw(3, Some(3), 20_000, &[]);
        limit_second(&mut plan, "{rate: 1/s, burst: 2}");
        let text = plan.text().replace("expect: []", &format!("expect: [{}]", expectations.join(", ")));
        let plan = Plan::parse(&text).unwrap_or_else(|diagnostics| panic!("{diagnostics}"));

        let mut expected = ExpectationChecker::new(&plan);
        expected.observe(S, &Event::TrafficBegan);
        for number in 0..11 {
            let at = S + number * S;
            let Event::RequestSent(request) = sent(number, Token::Good) else { unreachable!("it was sent") };
            expected.observe(at, &Event::RequestSent(Request { tenant: "tenant-1".to_owned(), ..request }));
            if number < 6 {
                expected.observe(at, &paid(number, &ORDERS, at, false));
                expected.observe(at + S / 10, &responded(number, 200, Some(number)));
            } else {
                let status = [429, 429, 429, 401, 500][usize::try_from(number - 6).expect("a small number")];
                expected.observe(at + S / 10, &responded(number, status, None));
            }
        }

        let Event::RequestSent(Request { from, route, client, .. }) = sent(11, Token::Good) else {
            unreachable!("it was sent")
        };
        expected
            .observe(12 * S, &Event::RequestNotSent { from, route, tenant: "tenant-1".to_owned(), client });

        expected.observe(15 * S, &Event::Recovered { after_ms: 2_000 });
        let outcomes = expected.outcomes(&[], false);
        assert_eq!(outcomes.len(), expectations.len());
        outcomes
    }

    #[test]
    fn every_measure_is_measured() {
        let cases = [
            ("{admitted: 6}", "6 of 12"),
            ("{served: 50%, route: orders}", "50.000% (6 of 12)"),
            ("{refused: 3, after: 5s}", "3 of 7"),
            ("{refused: 0, before: 5.500s}", "0 of 6"),
            ("{refused: 3, client: tenant-0}", "3 of 12"),
            ("{unauthorized: 1}", "1 of 12"),
            ("{failed: 1, after: 10s}", "1 of 2"),
            ("{unanswered: 1}", "1 of 12"),
            ("{utilisation: 27% to 28%, quota: per-tenant, tenant: tenant-1}", "27.273% (6 of 22)"),
            // Full again after a second, and a token each second after it; both ends belong to it.
            (
                "{utilisation: 80%, quota: per-tenant, tenant: tenant-1, after: 1s, before: 4s}",
                "80.000% (4 of 5)",
            ),
            ("{latency: at most 100ms}", "100ms"),
            ("{recovery: 2s}", "2s"),
        ];

        let outcomes = checked(&cases.map(|(expect, _)| expect));

        for ((expect, found), outcome) in cases.into_iter().zip(outcomes) {
            assert_eq!(outcome.found, found, "{expect}: {outcome:?}");
            assert!(outcome.met, "{expect}: {outcome:?}");
        }
    }

    #[test]
    fn unmet_expectations_are_reported() {
        let outcomes = checked(&[
            "{admitted: at least 7}",
            "{served: at least 51%}",
            "{refused: at most 24%}",
            "{unauthorized: 0}",
            "{failed: 0}",
            "{unanswered: 0}",
            "{utilisation: at least 28%, quota: per-tenant, tenant: tenant-1}",
            "{latency: at most 99ms}",
            "{recovery: 1s}",
            // These match no request.
            "{served: 100%, tenant: tenant-3}",
            "{refused: 0, tenant: tenant-3}",
            "{latency: 0s, tenant: tenant-3}",
            "{utilisation: at most 50%, quota: per-tenant, tenant: tenant-3}",
        ]);

        assert!(outcomes.iter().all(|outcome| !outcome.met), "{outcomes:#?}");
    }

    fn plan_with_credit(expectation: &str) -> Result<Plan, String> {
        let text = format!(
            "traffic: [{{route: orders, tenant: tenant-0, rate: 1/s}}, {{route: orders, tenant: idle, rate: 1/s}}]
faults: []
expect: [{expectation}]
gateway:
  - |
    upstreams: {{a: {{endpoints: [\"http://a.example\"]}}}}
    quotas:
      rate: {{key: tenant, limit: 5/s}}
      monthly: {{key: tenant, unit: EUR, limit: 20, period: month, overflow: credit}}
      credit: {{key: tenant, unit: EUR, limit: 5, period: never}}
    routes:
      - name: orders
        match: {{path: /orders}}
        upstream: a
        access: {{api_keys: true}}
        quotas: [rate, {{quota: monthly, cost: 0.25}}]
"
        );
        Plan::parse(&text).map_err(|error| error.to_string())
    }

    /// One request of tenant-0 was served, and two periods of `monthly` were read, the first one twice.
    fn bill(expectation: &str, is_audited: bool) -> (bool, String) {
        let plan = plan_with_credit(expectation).unwrap_or_else(|error| panic!("{error}"));
        let row = |id: &str, tenant: &str, used: &str, overage: &str| {
            Event::UsageRead(Box::new(UsageRow {
                id: id.to_owned(),
                quota: "monthly".to_owned(),
                key: UsageKey { tenant: Some(tenant.to_owned()), ..UsageKey::default() },
                used: used.to_owned(),
                overage: overage.to_owned(),
                ..UsageRow::default()
            }))
        };
        let mut events = vec![Event::TrafficBegan, sent(1, Token::Good), responded(1, 200, Some(1))];
        events.extend([row("1", "tenant-0", "10", "0"), row("1", "tenant-0", "10", "0")]);
        events.extend([row("2", "tenant-0", "2.1", "0.2"), row("3", "other", "7", "0")]);
        events.extend(is_audited.then_some(Event::AuditEnded));

        let mut expected = ExpectationChecker::new(&plan);
        events.iter().for_each(|event| expected.observe(S, event));
        let outcome = expected.outcomes(&[], false).remove(0);
        (outcome.met, outcome.found)
    }

    #[test]
    fn a_bill_is_the_exact_sum_of_a_tenants_periods() {
        for (bound, is_met) in
            [("12.30", true), ("12 to 13", true), ("at most 12.299999999", false), ("0", false)]
        {
            let expectation = format!("{{billed: {bound}, quota: monthly, tenant: tenant-0}}");
            assert_eq!(bill(&expectation, true), (is_met, "12.3".to_owned()), "{bound}");
        }
        assert_eq!(bill("{billed: 0, quota: credit, tenant: tenant-0}", true), (true, "0".to_owned()));
    }

    #[test]
    fn a_bill_that_was_not_measured_is_not_met() {
        let unmet = |why: &str| (false, format!("no data: {why}"));
        assert_eq!(
            bill("{billed: 0, quota: monthly, tenant: idle}", true),
            unmet("no such request was sent")
        );
        assert_eq!(
            bill("{billed: at least 0, quota: monthly, tenant: tenant-0}", false),
            unmet("the usage was not read after the traffic")
        );
    }

    #[test]
    fn a_bill_needs_a_known_tenant_and_a_quota_with_usage() {
        for (expectation, expected) in [
            ("{billed: 1, quota: monthly, tenant: nobody}", "the tenant of a client in `traffic`"),
            ("{billed: 1, quota: yearly, tenant: idle}", "the name of a calendar quota"),
            ("{billed: 1, quota: rate, tenant: idle}", "the name of a calendar quota"),
            ("{billed: 1, quota: monthly}", "a `tenant`: the quota counts by tenant"),
            ("{billed: 1, tenant: idle}", "a value for `quota`"),
            ("{billed: 5%, quota: monthly, tenant: idle}", "an amount in the quota's unit"),
            ("{billed: 1, quota: monthly, tenant: idle, after: 1s}", "no `after` beside `billed`"),
        ] {
            let error = plan_with_credit(expectation).expect_err(expectation);
            assert!(error.contains(expected), "{error}");
        }
    }

    #[test]
    fn a_run_that_rejects_every_valid_client_fails_and_says_why() {
        let text = Plan::draw(3, Some(3), 20_000, &[]).text().replace("expect: []", "expect: [{refused: 0}]");
        let mut expected = ExpectationChecker::new(&Plan::parse(&text).expect("a plan"));
        for event in [Event::TrafficBegan, sent(1, Token::Good), responded(1, 401, None)] {
            expected.observe(S, &event);
        }

        let found = "no data: no request was served; 1 × 401";
        let unmet =
            ["refused 0", "a valid client is served"].map(|expected| Outcome::unmet(&expected, &found));
        assert_eq!(expected.outcomes(&[], false), unmet);
    }

    #[test]
    fn skipped_faults_and_aborted_runs_fail_expectations() {
        let mut plan = Plan::draw(3, Some(3), 20_000, &[]);
        plan.setup.clients.clear();
        let skipped = ["at 2s kill leader for 5s".to_owned()];
        assert_eq!(ExpectationChecker::new(&plan).outcomes(&skipped, false), vec![], "nothing is expected");
        let plan = Plan::parse(&plan.text().replace("expect: []", "expect: [{recovery: at most 1h}]"))
            .expect("a plan");
        let outcomes = ExpectationChecker::new(&plan).outcomes(&skipped, false);
        assert!(outcomes.iter().any(|it| it.expected == "at 2s kill leader for 5s happens" && !it.met));
        let outcomes = ExpectationChecker::new(&plan).outcomes(&[], true);
        assert!(outcomes.len() == 1 && !outcomes[0].met);
    }
}
