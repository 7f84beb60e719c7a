//! `quorumgate simulate`: runs an operator's configuration and traffic with and without faults, and compares
//! what customers saw.
//!
//! ```text
//! inputs         the configurations and the traffic
//! access_log     the requests of a log in order of arrival, and its busiest minute
//! routing        what each configuration does with a logged request
//! whole_log      what each configuration decides for every logged request
//! replayable     the configuration for replaying logged requests in a cluster
//! traffic        the requests of the busiest minute, or generated ones
//! reduction      fewer of them, if there are too many
//! outages        the faults of `--fault`, or the standard set
//! experiment     the plans that the arguments ask for
//! untested       the parts of a change that the traffic does not test
//! demand         when quotas run out, for `limit_changes` and `long_outage`
//! summary        the comparison, with `advice`; `render` prints it
//! ```

mod access_log;
mod advice;
#[path = "../../src/command/simulate/arguments.rs"]
mod arguments;
mod demand;
mod experiment;
mod inputs;
mod limit_changes;
mod long_outage;
mod outages;
mod reduction;
mod render;
mod replayable;
mod routing;
mod summary;
#[cfg(test)]
mod tests;
mod traffic;
mod untested;
mod whole_log;

use std::io::IsTerminal;

use config::reader::Expected;
use gateway_io::{note, print, say};

pub use self::arguments::Arguments;
use self::experiment::{Case, Experiment};
use self::summary::Summary;
use crate::error::{FileError, SimulatorError};
use crate::invariant::expectations::{Outcome, not_injected};
use crate::plan::Plan;
use crate::run::report::{Files, Report, Run, UNMET, Violation};
use crate::run::{junit, process};

/// Each run is a process with its own memory.
const JOBS_MAX: usize = 8;

#[derive(Debug, thiserror::Error)]
pub enum SimulateError {
    #[error(transparent)]
    Log(#[from] access_log::LogError),
    #[error(
        "--fault {sentence:?}: expected {}{}",
        .why.expected,
        .why.help.iter().map(|help| format!("\n  help: {help}")).collect::<String>()
    )]
    Fault { sentence: String, why: Expected },
    #[error(
        "The configuration has no routes for HTTP. TCP routes and calls to the quota service cannot be simulated."
    )]
    NoRoutes,
    #[error("No request is left to simulate.\n  {}", .0.join("\n  "))]
    NoTraffic(Vec<String>),
}

/// Returns the report of every run.
///
/// # Errors
/// If an argument or a file is invalid, or a run cannot be started.
pub fn run(arguments: &Arguments, is_json: bool) -> Result<Vec<Report>, SimulatorError> {
    let experiment = Experiment::prepare(arguments)?;
    if arguments.plan {
        let untested = experiment.cases.iter().flat_map(|case| &case.untested);
        if let Some(log) = &experiment.whole_log {
            print::notice(&render::disagreements(&log.disagreements));
            log.findings.iter().chain([&log.verdict]).for_each(|line| note!("note: {line}"));
        }
        experiment.notes.iter().chain(untested).for_each(|line| note!("note: {line}"));
        let plan = format!(
            "# Run it with `quorumgate-simulation replay FILE`.\n{}",
            experiment.single_plan().text()
        );
        print::output(&if is_json { format!("{}\n", serde_json::json!({"plan": plan})) } else { plan })?;
        return Ok(Vec::new());
    }

    // A wrong path must not cost the time of the runs.
    for file in arguments.report.iter().chain(&arguments.junit) {
        std::fs::File::options().append(true).create(true).open(file).map_err(FileError::at(file))?;
    }
    let mut runs = run_cases(&experiment, arguments.report.is_some())?;
    if arguments.expect.is_some() {
        fail_if_unreliable(&mut runs[0][0], &experiment);
    }

    let summary = Summary::new(&experiment, &runs);
    if let Some(file) = &arguments.report {
        std::fs::write(file, render::html(&summary)).map_err(FileError::at(file))?;
    }
    if let Some(file) = &arguments.junit {
        let suites = experiment.cases.iter().zip(&runs).flat_map(|(case, runs)| {
            runs.iter()
                .map(|run| junit::of_plan(&format!("{}, seed {}", case.title, run.report.seed), &run.report))
        });
        let of_log = summary.whole_log.map(|log| {
            let details = render::disagreements(&summary.disagreements) + &render::whole_log(log);
            junit::of_result(render::WHOLE_LOG, "is evaluated", &details)
        });
        junit::write(file, of_log.into_iter().chain(suites).collect())?;
    }
    if is_json {
        say!("{}", serde_json::to_string_pretty(&summary).expect("a summary is plain data"));
    } else {
        print::output(&render::text(&summary))?;
    }
    Ok(runs.into_iter().flatten().map(|run| run.report).collect())
}

/// For each case, the runs of its seeds.
fn run_cases(experiment: &Experiment, has_charts: bool) -> Result<Vec<Vec<Run>>, SimulatorError> {
    let cases = &experiment.cases;
    let plans = Vec::from_iter(
        cases.iter().flat_map(|case| (0..case.seeds).map(|seed| Plan { seed, ..case.plan.clone() })),
    );
    let jobs = std::thread::available_parallelism().map_or(1, |cores| cores.get().min(JOBS_MAX));
    let progress = |done: usize| {
        let line = format!(
            "Simulating {} s of traffic: {done} of {} runs done",
            plans[0].for_ms / 1_000,
            plans.len()
        );
        if !std::io::stderr().is_terminal() {
            return note!("{line}");
        }
        print::progress(&line);
        if done == plans.len() {
            note!("\n");
        }
    };

    progress(0);
    let runs = process::run_all(plans.iter(), jobs, &Files { has_charts, ..Files::default() }, &progress)?;

    let mut runs = runs.into_iter();
    let mut by_case: Vec<Vec<Run>> = Vec::new();
    for case in cases {
        let baseline = case.baseline.map(|index| &by_case[index][0]);
        let own = (0..case.seeds).filter_map(|_| runs.next());
        let own = Vec::from_iter(own.map(|run| fail_if_incomplete(run, case, baseline)));
        by_case.push(own);
    }
    Ok(by_case)
}

/// A run without some of its faults or requests must not pass, even without expectations.
fn fail_if_incomplete(mut run: Run, case: &Case, baseline: Option<&Run>) -> Run {
    let report = &mut run.report;
    report.expected.extend(case.outcomes.iter().cloned());
    if let Some(baseline) = baseline {
        report.expected.extend(outages::without_requests(&case.plan.faults, &run.tally, &baseline.tally));
    }
    if case.plan.expect.is_empty() {
        report.expected.extend(report.skipped.iter().map(|fault| not_injected(fault)));
    }

    fail_if_unmet(report);
    run
}

/// A met expectation proves nothing if the simulator does not reproduce the log. `first` has no faults.
fn fail_if_unreliable(first: &mut Run, experiment: &Experiment) {
    let disagreements = summary::disagreements(experiment, first);
    if !disagreements.is_empty() {
        let found = crate::text::count(disagreements.len(), "disagreement");
        first.report.expected.push(Outcome::unmet(&"the first configuration agrees with the log", &found));
        fail_if_unmet(&mut first.report);
    }
}

fn fail_if_unmet(report: &mut Report) {
    if let Some(unmet) = report.expected.iter().find(|outcome| !outcome.met) {
        let how = unmet.to_string();
        report.broken.get_or_insert(Violation {
            invariant: UNMET.to_owned(),
            how,
            at_ms: report.simulated_ms,
            last: Vec::new(),
        });
    }
}
