use super::*;
use crate::command::demo::checks::COLUMNS_MAX;
use crate::command::demo::sizing::LIGHT;
use crate::command::demo::workloads::{MIXED, QUOTA};
use crate::command::echo::{BucketName, Stamp};
use state::perfect_bucket::PerfectBucket;

const MS: u64 = 1_000_000;
const SECONDS: u64 = 10;
const SURGE: usize = 0;
const CALM: usize = 4;

/// The default load on three nodes.
struct Run {
    tenants: Vec<TenantLoad>,
    criteria: Workload<'static>,
    sent: Vec<RequestResult>,
    recorded: Recorded,
    failover: Option<Failover>,
    recoveries: Vec<Recovery>,
}

impl Run {
    /// `fault` may set the outcome of a request. An ideal bucket decides on the others.
    fn with(fault: impl Fn(&RequestResult) -> Option<Outcome>) -> Self {
        let tenants: Vec<_> = MIXED.tenants.iter().map(|tenant| tenant.divided_by(LIGHT)).collect();
        let mut run = Self {
            tenants: tenants.clone(),
            criteria: MIXED,
            sent: Vec::new(),
            recorded: Recorded::default(),
            failover: None,
            recoveries: Vec::new(),
        };

        for (index, tenant) in tenants.iter().enumerate() {
            let mut bucket = PerfectBucket::full(tenant.limit, 0);
            for number in 0..SECONDS * tenant.offered_per_s {
                let sent_ns = number * 1_000 * MS / tenant.offered_per_s;
                let node = number as usize % 3;
                let mut request = RequestResult {
                    tenant: index,
                    node,
                    sent_ns,
                    responded_ns: sent_ns + MS,
                    outcome: Outcome::Served,
                };
                request.outcome = match fault(&request) {
                    Some(outcome) => outcome,
                    None if bucket.admit(sent_ns, 1) => Outcome::Served,
                    None => Outcome::OverQuota,
                };

                if request.outcome == Outcome::Served {
                    run.charges(tenant.quota, tenant.name).push((sent_ns, 1));
                    run.charges(CLIENT_QUOTA, tenant.name).push((sent_ns, 1));
                }
                run.sent.push(request);
            }
        }
        run
    }

    fn ideal() -> Self {
        Self::with(|_| None)
    }

    /// The request that `tenant` sends after 5 s gets `outcome`.
    fn with_one(tenant: usize, outcome: &Outcome) -> Self {
        Self::with(|request| {
            (request.tenant == tenant && request.sent_ns == 5_000 * MS).then(|| outcome.clone())
        })
    }

    fn charges(&mut self, quota: &str, tenant: &str) -> &mut Vec<Stamp> {
        let name = BucketName { quota: quota.into(), key: "k".into(), tenant: tenant.into() };
        self.recorded.admissions.entry(name).or_default()
    }

    fn observations(&self) -> Observations<'_> {
        Observations {
            workload: &self.criteria,
            nodes: 3,
            sent: &self.sent,
            skipped: 0,
            recorded: &self.recorded,
            waits: Waits::default(),
            start_ns: 0,
            duration: Duration::from_secs(SECONDS),
            killed: false,
            failover: self.failover,
            recoveries: &self.recoveries,
        }
    }

    /// Asserts whether it passes by default and with `--strict`, and that the strict output contains
    /// `expected`.
    #[track_caller]
    fn assert_verdict(&self, passes: [bool; 2], expected: &str) {
        let workload = &Workload { tenants: &self.tenants, ..self.criteria };
        let observed = Observations { workload, ..self.observations() };
        let verdicts = [false, true].map(|is_strict| Verdict::new(&observed, is_strict));

        let text = verdicts[1].render();
        assert_eq!(verdicts.map(|verdict| verdict.checks.passed()), passes, "{text}");
        assert!(text.contains(expected), "{text}");
        assert!(text.lines().all(|line| line.len() <= COLUMNS_MAX), "{text}");
    }
}

const PASSES: [bool; 2] = [true, true];
const FAILS_IF_STRICT: [bool; 2] = [true, false];
const FAILS: [bool; 2] = [false, false];

#[test]
fn an_ideal_limiter_passes() {
    Run::ideal().assert_verdict(PASSES, "got 429: surge, lopsided, hopper, trickle\n");
}

#[test]
fn one_admission_over_the_bound_fails() {
    let mut run = Run::ideal();
    run.charges(QUOTA, "surge").push((5_000 * MS, 1));
    run.assert_verdict(FAILS, "surge: 1 over its per-tenant limit");
}

#[test]
fn a_request_that_is_served_without_one_of_its_charges_fails() {
    for quota in [QUOTA, CLIENT_QUOTA] {
        let mut run = Run::ideal();
        run.charges(quota, "calm").pop();
        run.assert_verdict(FAILS, &format!("calm: 30 served, but 29 charged to {quota}"));
    }

    let mut run = Run::ideal();
    run.recorded.unstamped = 1;
    run.assert_verdict(FAILS, "without any charge");
}

#[test]
fn a_run_in_which_no_tenant_reaches_its_limit_fails() {
    for outcome in [Outcome::OverQuota, Outcome::Undecided, Outcome::Stalled] {
        let run = Run::with(|request| (request.sent_ns > 100 * MS).then(|| outcome.clone()));
        run.assert_verdict(FAILS, "FAIL  tenants reached their limit and got 429: none");
    }
}

#[test]
fn a_survivor_must_serve_while_the_killed_node_is_down() {
    let down_ns = 5_000 * MS..7_000 * MS;
    let recoveries =
        vec![Recovery { claim: "survivors".into(), nodes: vec![0, 1], sent_ns: down_ns.clone() }];
    Run { recoveries: recoveries.clone(), ..Run::ideal() }.assert_verdict(PASSES, "PASS  survivors");

    let run = Run::with(|request| {
        (request.node == 1 && down_ns.contains(&request.sent_ns)).then_some(Outcome::Undecided)
    });
    Run { recoveries, ..run }.assert_verdict(FAILS, "FAIL  survivors");
}

#[test]
fn a_wrong_response_fails_and_is_reported_with_its_node_and_time() {
    let reset = Outcome::Failed("connection reset".to_owned());
    Run::with_one(SURGE, &reset).assert_verdict(FAILS, "surge: connection reset (sent to node-1 at 5.0 s)");
    Run::with_one(SURGE, &Outcome::Forbidden).assert_verdict(FAILS, "surge: 403");
}

#[test]
fn a_slow_machine_fails_only_the_strict_checks() {
    for outcome in [Outcome::Undecided, Outcome::Stalled] {
        let run = Run::with(|request| (request.sent_ns > 3_000 * MS).then(|| outcome.clone()));
        run.assert_verdict(FAILS_IF_STRICT, "FAIL  every tenant reached the minimum utilization");
        run.assert_verdict(FAILS_IF_STRICT, "FAIL  no request timed out");
    }
}

#[test]
fn a_tenant_over_its_limit_may_get_429_while_a_few_tokens_are_at_other_nodes() {
    let rejected_after = |ms: u64| {
        Run::with(|request| {
            (request.tenant == SURGE && request.sent_ns > ms * MS).then_some(Outcome::OverQuota)
        })
    };
    rejected_after(9_300).assert_verdict(PASSES, "PASS  every tenant reached the minimum");
    rejected_after(8_000).assert_verdict(FAILS_IF_STRICT, "surge: served");
}

#[test]
fn strict_checks_forbid_rejecting_a_tenant_below_its_limit() {
    Run::with_one(CALM, &Outcome::OverQuota).assert_verdict(FAILS_IF_STRICT, "calm: 1 of 30 requests");
}

#[test]
fn strict_checks_tolerate_503_only_during_a_failover() {
    let killed_at = |ms: u64| Run {
        failover: Some(Failover { killed_ns: ms * MS, recovered_ns: (ms + 100) * MS }),
        ..Run::with_one(SURGE, &Outcome::Undecided)
    };
    killed_at(5_000).assert_verdict(PASSES, "took 0.10 s");
    killed_at(8_000).assert_verdict(FAILS_IF_STRICT, "surge: 1 of 300 requests");
}

#[test]
fn a_failover_lasts_until_the_first_decision() {
    // given a leader that is known after 1 s, but makes its first decision after 3 s
    let mut run = Run::with(|request| (request.sent_ns < 3_000 * MS).then_some(Outcome::Undecided));
    run.failover =
        Some(Failover { killed_ns: 0, recovered_ns: 1_000 * MS }.until_decided(&run.tenants, &run.sent));

    run.assert_verdict(FAILS_IF_STRICT, "took 3.00 s");
    run.assert_verdict(FAILS_IF_STRICT, "FAIL  the failover took at most 2.5 s");
}

#[test]
fn strict_checks_detect_a_starved_node() {
    let criteria = Workload { each_node_within: Some(Duration::from_secs(SECONDS)), ..MIXED };
    let mut run = Run { criteria, ..Run::ideal() };
    run.assert_verdict(PASSES, "PASS  every node served every tenant");

    run.sent.iter_mut().for_each(|request| request.node = 0);
    run.assert_verdict(FAILS_IF_STRICT, "surge: a node served nothing");
}

#[test]
fn admissions_before_the_counted_period_are_ignored() {
    let criteria = Workload { counted_from: Duration::from_secs(5), ..MIXED };
    let run = Run::with(|request| (request.sent_ns >= 5_000 * MS).then_some(Outcome::OverQuota));
    Run { criteria, ..run }.assert_verdict(FAILS_IF_STRICT, "calm: served 0 of a possible 15");
}

#[test]
fn requests_that_waited_or_were_lost_do_not_raise_utilization_above_100_percent() {
    // given requests that were all sent at once, and one that was admitted by a node that was then killed
    let mut run = Run::ideal();
    run.sent.retain(|request| request.tenant == SURGE && request.outcome == Outcome::Served);
    run.sent.iter_mut().for_each(|request| request.sent_ns = 0);
    run.sent[0].outcome = Outcome::LostWithNode;

    let row = Row::new(SURGE, &run.observations());

    assert_eq!([row.admitted, row.ideal], [run.sent.len() as u64; 2]);
}

#[test]
fn minimum_utilization_allows_for_lost_leases_and_failover_time() {
    let run = Run::ideal();
    let calm = |seconds| Observations { duration: Duration::from_secs(seconds), ..run.observations() };
    let failover = Some(Failover { killed_ns: 0, recovered_ns: 2_500 * MS });
    let limit = |burst| Limit { tokens: 100, per_ns: 1_000_000_000, burst };
    assert_eq!([10, 30, 60].map(|seconds| floor_per_mille(&calm(seconds), limit(100))), [970, 980, 980]);
    let killed = |failover| Observations { killed: true, failover, ..calm(30) };
    assert_eq!(floor_per_mille(&killed(None), limit(100)), 964);
    assert_eq!(floor_per_mille(&killed(failover), limit(100)), 914);
    assert_eq!(floor_per_mille(&killed(failover), limit(250)), 964);
}

#[test]
fn the_waits_are_followed_by_who_waits_and_why() {
    let figures = Verdict::new(&Run::ideal().observations(), false).figures;

    let mut lines = figures.lines().skip_while(|line| !line.starts_with("per-tenant"));
    assert!(lines.next().is_some_and(|row| row.ends_with("%)")), "{figures}");
    assert!(lines.next().is_some_and(|line| line.contains("5 of 7 tenants are near or over")), "{figures}");
}
