//! Compares the worst run of each case with its baseline. `--output json` prints this.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use serde::Serialize;

use super::advice;
use super::experiment::{Case, Experiment};
use super::traffic::ANONYMOUS;
use crate::history::outcomes::Cause;
use crate::invariant::expectations::Outcome;
use crate::run::report::{Run, Violation};
use crate::run::tally::{Responses, Tally};

#[derive(Serialize)]
pub struct Summary<'r> {
    pub traffic: &'r str,
    pub cluster: &'r str,
    pub notes: &'r [String],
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
    pub findings: &'r [String],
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
    fn harm(&self) -> u64 {
        self.baseline.map_or(self.responses.requests, |it| it.served).saturating_sub(self.responses.served)
    }
}

impl<'r> Summary<'r> {
    /// `runs` has the runs of each case.
    pub fn new(experiment: &'r Experiment, runs: &'r [Vec<Run>]) -> Self {
        let Experiment { traffic, cluster, notes, cases } = experiment;
        let baseline =
            |case: &Case| case.baseline.map(|index| &runs[index][0]).filter(|run| violation(run).is_none());
        let cases = cases
            .iter()
            .zip(runs)
            .map(|(case, runs)| CaseSummary::new(case, runs, baseline(case).map(|run| &run.tally)));
        Self { traffic, cluster, notes, cases: cases.collect() }
    }
}

fn violation(run: &Run) -> Option<&Violation> {
    if run.report.is_unexpected() { None } else { run.report.broken.as_ref() }
}

impl<'r> CaseSummary<'r> {
    fn new(case: &'r Case, runs: &'r [Run], baseline: Option<&'r Tally>) -> Self {
        let rank =
            |run: &&Run| (violation(run).is_none(), run.tally.total.served, Reverse(run.tally.total.p99_ms));
        let worst = runs.iter().min_by_key(rank).expect("a case has a seed");
        let tally = &worst.tally;

        let mut tenants = rows(&tally.tenants, baseline.map(|it| &it.tenants));
        tenants.retain(|row| row.harm() > 0 && row.name != ANONYMOUS);

        let earlier = baseline.map_or(&[][..], |it| &it.causes);
        let grown = tally
            .causes
            .iter()
            .filter(|(cause, count)| !earlier.iter().any(|it| it.0 == *cause && it.1 >= *count));
        let failures = grown.map(|(cause, count)| Failure {
            cause,
            count: *count,
            advice: advice::for_cause(cause, &case.plan),
        });

        Self {
            title: &case.title,
            has_faults: !case.plan.faults.is_empty(),
            seeds: case.seeds,
            worst_seed: worst.report.seed,
            total: Row { name: "all", responses: tally.total, baseline: baseline.map(|it| it.total) },
            routes: rows(&tally.routes, baseline.map(|it| &it.routes)),
            tenants,
            failures: failures.collect(),
            findings: &case.findings,
            recovery_ms: runs.iter().filter_map(|run| run.tally.recovery_ms).max(),
            expectations: expectations(worst, runs),
            violation: violation(worst),
            charts: &worst.charts,
        }
    }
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
