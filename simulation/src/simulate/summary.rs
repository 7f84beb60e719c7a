//! Compares the worst run of each case with its baseline. `--output json` prints this.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use message::rejection::ProblemType;
use serde::Serialize;

use super::experiment::{Case, Experiment};
use super::traffic::{ANONYMOUS, LoggedFailures};
use super::whole_log::report::LogReport;
use super::{advice, long_outage};
use crate::history::outcomes::Cause;
use crate::invariant::expectations::Outcome;
use crate::run::report::{Run, Violation};
use crate::run::tally::{Responses, Tally, Unserved};
use crate::text;

/// Failures that are no further apart belong to one period.
const GAP_S_MAX: u64 = 5;
/// Without faults, this share of a route's requests, and this many, may fail more or less often than in the log.
const TOLERANCE_SHARE: f64 = 0.03;
const TOLERANCE_REQUESTS: f64 = 2.0;

#[derive(Serialize)]
pub struct Summary<'r> {
    /// Where the first configuration, without faults, differs from the logged statuses.
    pub disagreements: Vec<String>,
    pub traffic: &'r str,
    pub cluster: &'r str,
    pub notes: &'r [String],
    pub whole_log: Option<&'r LogReport>,
    pub cases: Vec<CaseSummary<'r>>,
}

#[derive(Serialize)]
pub struct CaseSummary<'r> {
    pub title: &'r str,
    pub has_faults: bool,
    pub seeds: u64,
    pub worst_seed: u64,
    pub total: Row<'r>,
    /// The worst hit first.
    pub routes: Vec<Row<'r>>,
    /// Only those that were hit, the worst first.
    pub tenants: Vec<Row<'r>>,
    /// The causes that failed more requests than in the baseline.
    pub failures: Vec<Failure<'r>>,
    /// When the faults have failed requests, in seconds of the traffic.
    pub failing_s: Vec<Range<u64>>,
    /// What happens if the traffic or the outage continues.
    pub findings: Vec<String>,
    pub untested: Vec<String>,
    /// The longest of all seeds.
    pub recovery_ms: Option<u64>,
    /// An expectation is met only if every seed meets it.
    pub expectations: Vec<&'r Outcome>,
    pub violation: Option<&'r Violation>,
    #[serde(skip)]
    pub charts: &'r str,
}

#[derive(Serialize)]
pub struct Row<'r> {
    pub name: &'r str,
    #[serde(flatten)]
    pub responses: Responses,
    pub baseline: Option<Responses>,
}

#[derive(Serialize)]
pub struct Failure<'r> {
    pub cause: &'r Cause,
    pub count: u64,
    pub advice: String,
}

impl Row<'_> {
    /// The requests that are no longer served.
    pub fn harm(&self) -> u64 {
        self.responses.unserved().saturating_sub(self.baseline.map_or(0, |it| it.unserved()))
    }
}

impl<'r> Summary<'r> {
    /// `runs` has the runs of each case.
    pub fn new(experiment: &'r Experiment, runs: &'r [Vec<Run>]) -> Self {
        let Experiment { traffic, cluster, notes, cases, .. } = experiment;
        let baseline =
            |case: &Case| case.baseline.map(|index| &runs[index][0]).filter(|run| violation(run).is_none());
        let cases = cases.iter().zip(runs).map(|(case, runs)| {
            CaseSummary::new(experiment, case, runs, baseline(case).map(|run| &run.tally))
        });
        let mut cases = Vec::from_iter(cases);

        let whole_log = experiment.whole_log.as_ref();
        let disagreements = disagreements(experiment, &runs[0][0]);
        if !disagreements.is_empty() {
            for case in &mut cases[1..] {
                case.untested
                    .push("Not reliable, because the first configuration disagrees with the log".to_owned());
            }
        }
        Self { disagreements, traffic, cluster, notes, whole_log, cases }
    }
}

/// Where the first configuration differs from the logged statuses. `first` is its run without faults.
pub fn disagreements(experiment: &Experiment, first: &Run) -> Vec<String> {
    let mut sentences = experiment.whole_log.as_ref().map_or_default(|log| log.disagreements.clone());
    if violation(first).is_none() {
        sentences.extend(replay_disagreement(&first.tally, &experiment.logged_failures));
    }
    sentences
}

/// Names the routes on which timeouts and concurrency limits fail another share than the log shows.
///
/// The whole log compares the other limits. The cluster cannot, because it starts with full buckets, and may
/// reduce or repeat the traffic.
fn replay_disagreement(tally: &Tally, logged: &BTreeMap<String, LoggedFailures>) -> Option<String> {
    let without_slot = tally.unserved.iter().find(|unserved| {
        matches!(&unserved.cause, Cause::Gateway { problem, .. } if problem == ProblemType::ConcurrencyExceeded.slug())
    });

    let mut routes = Vec::new();
    for (name, responses) in &tally.routes {
        let Some(logged) = logged.get(name) else { continue };
        let requests = responses.requests as f64;
        let without_slot = without_slot.and_then(|it| it.routes.get(name).copied()).unwrap_or(0);
        let share = (responses.failed + responses.lost + without_slot) as f64 / requests;
        let closest = share.max(logged.min).min(logged.max);
        if (share - closest).abs() > TOLERANCE_REQUESTS / requests + TOLERANCE_SHARE {
            routes.push(format!("{name} {:.0}% (logged: {:.0}%)", 100.0 * share, 100.0 * closest));
        }
    }
    (!routes.is_empty()).then(|| {
        format!(
            "Its timeouts and concurrency limits fail another share of the replayed requests: {}",
            text::some_of(routes)
        )
    })
}

fn violation(run: &Run) -> Option<&Violation> {
    if run.report.is_unexpected() { None } else { run.report.broken.as_ref() }
}

impl<'r> CaseSummary<'r> {
    /// Whether any route or tenant has more unserved requests than in the baseline.
    pub fn has_harm(&self) -> bool {
        self.routes.iter().chain(&self.tenants).any(|row| row.harm() > 0)
    }

    fn new(experiment: &Experiment, case: &'r Case, runs: &'r [Run], baseline: Option<&'r Tally>) -> Self {
        let rank =
            |run: &&Run| (violation(run).is_none(), run.tally.total.served, Reverse(run.tally.total.p99_ms));
        let worst = runs.iter().min_by_key(rank).expect("a case has a seed");
        let tally = &worst.tally;

        let mut tenants = rows(&tally.tenants, baseline.map(|it| &it.tenants));
        tenants.retain(|row| row.harm() > 0 && row.name != ANONYMOUS);

        let grown = tally
            .unserved
            .iter()
            .filter(|unserved| same_cause(unserved, baseline).is_none_or(|was| was.count < unserved.count));
        let failures = grown.map(|unserved| Failure {
            cause: &unserved.cause,
            count: unserved.count,
            advice: advice::for_requests(unserved, &case.plan),
        });

        let has_faults = !case.plan.faults.is_empty();
        let mut findings = case.findings.clone();
        let mut untested = case.untested.clone();
        if has_faults {
            findings.extend(long_outage::describe(&case.plan, tally, &experiment.demand));
            untested.extend(idle_routes(tally));
        }

        Self {
            title: &case.title,
            has_faults,
            seeds: case.seeds,
            worst_seed: worst.report.seed,
            total: Row { name: "all", responses: tally.total, baseline: baseline.map(|it| it.total) },
            routes: rows(&tally.routes, baseline.map(|it| &it.routes)),
            tenants,
            failures: failures.collect(),
            failing_s: failing_periods(case, tally, baseline),
            findings,
            untested,
            recovery_ms: runs.iter().filter_map(|run| run.tally.recovery_ms).max(),
            expectations: expectations(worst, runs),
            violation: violation(worst),
            charts: &worst.charts,
        }
    }
}

fn same_cause<'t>(unserved: &Unserved, baseline: Option<&'t Tally>) -> Option<&'t Unserved> {
    baseline?.unserved.iter().find(|it| it.cause == unserved.cause)
}

/// The seconds with more failures than in the baseline.
fn failing_periods(case: &Case, tally: &Tally, baseline: Option<&Tally>) -> Vec<Range<u64>> {
    let Some(first_fault) = case.plan.faults.first() else { return Vec::new() };

    let mut seconds = BTreeSet::new();
    for unserved in &tally.unserved {
        // The 429s of a tenant over its limit move a little from run to run.
        let was = same_cause(unserved, baseline);
        if was.is_some_and(|was| unserved.count <= was.count + was.count.div_ceil(10)) {
            continue;
        }
        for (second, count) in &unserved.per_second {
            if was.and_then(|was| was.per_second.get(second)).is_none_or(|before| count > before) {
                // An earlier request was still in progress when the fault began.
                seconds.insert(u64::max(*second, first_fault.at_ms / 1_000));
            }
        }
    }

    let mut periods: Vec<Range<u64>> = Vec::new();
    for second in seconds {
        match periods.last_mut() {
            Some(period) if second <= period.end + GAP_S_MAX => period.end = second + 1,
            _ => periods.push(second..second + 1),
        }
    }
    periods
}

/// A warning about the routes that look unharmed only because they got no request during the faults.
fn idle_routes(tally: &Tally) -> Option<String> {
    let idle = tally.routes.iter().filter(|(_, responses)| responses.requests_during_fault == 0);
    let names = text::some_of(idle.map(|(name, _)| name));
    (!names.is_empty())
        .then(|| format!("Not tested, because the route got no request during the fault: {names}"))
}

fn rows<'r>(
    groups: &'r BTreeMap<String, Responses>,
    baseline: Option<&'r BTreeMap<String, Responses>>,
) -> Vec<Row<'r>> {
    let row = |(name, responses): (&'r String, &Responses)| Row {
        name,
        responses: *responses,
        baseline: baseline.and_then(|it| it.get(name).copied()),
    };
    let mut rows = Vec::from_iter(groups.iter().map(row));
    rows.sort_by_key(|row| Reverse((row.harm(), row.responses.requests)));
    rows
}

fn expectations<'r>(worst: &'r Run, runs: &'r [Run]) -> Vec<&'r Outcome> {
    let mut outcomes = Vec::from_iter(&worst.report.expected);
    for unmet in runs.iter().flat_map(|run| &run.report.expected).filter(|outcome| !outcome.met) {
        match outcomes.iter_mut().find(|known| known.expected == unmet.expected) {
            Some(known) if known.met => *known = unmet,
            Some(_) => {}
            None => outcomes.push(unmet),
        }
    }
    outcomes
}
