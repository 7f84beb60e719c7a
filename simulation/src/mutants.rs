//! Mutation testing of the invariants. Each `simulation/mutants/*.patch` is one plausible bug in the product.
//! All of them are applied to a clone of the current commit and compiled once, and an environment variable
//! activates one at a time (mutant schemata). That simulator searches for an invariant violation. A surviving
//! mutant shows a gap in the invariants or the faults.
//!
//! A failure only counts if the same plan or test passes in the same build with no active mutant. Results are
//! saved as they arrive, so an interrupted search can resume.

mod error;
mod finding;
mod patch;
mod scratch;

use std::ops::Range;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Instant;

use clap::Args;
use config::columns;
use gateway_io::{note, print, say};

pub use self::error::MutantError;
use self::finding::{Finding, Findings};
use self::patch::{Mutant, Search};
use self::scratch::{Scratch, last};
use crate::error::SimulatorError;
use crate::plan::Plan;
use crate::run::process::{self, Program};
use crate::run::report::{Files, Report, Violation};
use crate::run::sweep::{Sweep, seeds};

#[derive(Clone, Debug, Args)]
pub struct Options {
    /// Test only this mutant. May be repeated.
    #[arg(long, value_name = "NAME")]
    only: Vec<String>,
    /// The seeds to try, with generated plans or the mutant's own plan, until one violates an invariant.
    #[arg(long, default_value = "0..300", value_parser = seeds)]
    seeds: Range<u64>,
    /// Number of parallel processes.
    #[arg(long, default_value_t = 2)]
    jobs: usize,
    /// Optimization level. 0 builds faster and runs much slower, which suits mutants that the first run
    /// detects.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u8).range(..=3))]
    opt_level: u8,
    /// Directory for the clone and its build. It is reused across runs.
    #[arg(long, value_name = "DIR", default_value = "target/of-mutants")]
    scratch: PathBuf,
    /// Results file, with one JSON object per line [default: in the scratch directory]. Mutants with a result
    /// for the same sources are skipped.
    #[arg(long, value_name = "FILE")]
    results: Option<PathBuf>,
}

/// Tests each mutant and prints what detected it. Succeeds if all were detected.
///
/// # Errors
/// If the patches, the clone or the results file cannot be prepared.
pub fn run(options: &Options) -> Result<ExitCode, SimulatorError> {
    let root = scratch::root()?;
    let patches = patch::all(&root.join(patch::FOLDER))?;
    let mutants = chosen(&patches, &options.only)?;
    let scratch = Scratch::of(&root, &options.scratch, options.opt_level)?;
    let file = options.results.clone().unwrap_or_else(|| options.scratch.join("results.jsonl"));
    let mut findings = Findings::open(&file, scratch.sources())?;

    // The build has every patch, so that another `--only` reuses it.
    scratch.check_out(&patches)?;
    let needs_simulator = |mutant: &Mutant| {
        !matches!(mutant.search, Search::Test(_)) && findings.of(mutant, &options.seeds).is_none()
    };
    if mutants.iter().any(needs_simulator) {
        note!("building the simulator with all {} mutants", patches.len());
        scratch.build()?;
    }

    let mut failures = Vec::new();
    for (number, mutant) in mutants.iter().enumerate() {
        note!("{} of {}: {}", number + 1, mutants.len(), mutant.name);
        if let Some(finding) = findings.of(mutant, &options.seeds) {
            note!("  cached: {finding}");
            continue;
        }

        match test_mutant(mutant, &scratch, options) {
            Ok(finding) => {
                note!("  {finding}");
                findings.keep(finding)?;
            }
            Err(why) => {
                note!("  failed: {why}");
                failures.push(format!("{}: {why}", mutant.name));
            }
        }
    }

    let all: Vec<(&Mutant, Option<&Finding>)> =
        mutants.iter().map(|mutant| (mutant, findings.of(mutant, &options.seeds))).collect();
    print::output(&table(&all))?;
    for failure in &failures {
        say!("failed: {failure}");
    }

    let detected = all.iter().filter(|(_, finding)| finding.is_some_and(|finding| finding.found.is_some()));
    let count = detected.clone().count();
    let by_generated = detected.filter(|(mutant, _)| matches!(mutant.search, Search::Random(_))).count();
    say!("{count} of {} detected, {by_generated} by generated plans", all.len());
    Ok(if count == all.len() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

fn chosen(all: &[Mutant], only: &[String]) -> Result<Vec<Mutant>, MutantError> {
    if let Some(unknown) = only.iter().find(|only| !all.iter().any(|mutant| mutant.name == **only)) {
        let known = all.iter().map(|mutant| mutant.name.clone()).collect();
        return Err(MutantError::Unknown { name: unknown.clone(), known });
    }
    Ok(all.iter().filter(|mutant| only.is_empty() || only.contains(&mutant.name)).cloned().collect())
}

struct Searched {
    found: Option<Report>,
    runs: u64,
}

/// Activates one mutant and searches for a violation.
fn test_mutant(mutant: &Mutant, scratch: &Scratch, options: &Options) -> Result<Finding, MutantError> {
    let begun = Instant::now();
    let searched = match &mutant.search {
        Search::Test(command) => test(command, mutant, scratch)?,
        &Search::Random(workload) => {
            let plan = move |seed| Plan::generate(seed, workload);
            sweep(&scratch.simulator(mutant), plan, options)?
        }
        Search::Plan(file) => {
            let plan = Plan::read(&scratch.tree().join(file))?;
            replay(&scratch.simulator(mutant), &plan, options)?
        }
    };

    Ok(Finding {
        sources: scratch.sources().to_owned(),
        name: mutant.name.clone(),
        patch: mutant.text.clone(),
        seeds: options.seeds.clone(),
        found: searched.found.and_then(|report| Some((report.seed, report.broken?))),
        runs: searched.runs,
        seconds: begun.elapsed().as_secs(),
    })
}

/// Searches with generated plans, seed by seed.
fn sweep(
    program: &Program,
    plan: impl Fn(u64) -> Plan + Sync + Clone + 'static,
    options: &Options,
) -> Result<Searched, MutantError> {
    let seeds = options.seeds.clone();
    let jobs = options.jobs;
    let drawn = plan.clone();
    let swept = Sweep {
        seeds,
        jobs,
        keep_going: false,
        program: program.clone(),
        plan: Box::new(move |seed| Ok(drawn(seed))),
    };
    let swept = swept.run()?;
    let found = swept.broken.into_iter().next();
    if let Some(report) = &found {
        holds_without(program, &plan(report.seed))?;
    }
    Ok(Searched { found, runs: swept.ran.len() as u64 })
}

/// Searches with one plan as it is, and then with other seeds.
fn replay(program: &Program, plan: &Plan, options: &Options) -> Result<Searched, MutantError> {
    let first = process::run_by(program, plan, &Files::default())?;
    if first.broken.is_some() {
        holds_without(program, plan)?;
        return Ok(Searched { found: Some(first), runs: 1 });
    }
    let plan = plan.clone();
    let swept = sweep(program, move |seed| Plan { seed, ..plan.clone() }, options)?;
    Ok(Searched { runs: swept.runs + 1, ..swept })
}

/// Checks that the plan passes in the same build with no active mutant.
fn holds_without(program: &Program, plan: &Plan) -> Result<(), MutantError> {
    let baseline = Program { path: program.path.clone(), mutant: None };
    let report = process::run_by(&baseline, plan, &Files::default())?;
    match report.broken {
        None => Ok(()),
        Some(broken) => Err(MutantError::BaselineFails {
            seed: plan.seed,
            invariant: broken.invariant,
            description: broken.how,
        }),
    }
}

/// Runs a test that must pass without the mutant, and fail with it.
fn test(command: &str, mutant: &Mutant, scratch: &Scratch) -> Result<Searched, MutantError> {
    let built = scratch.shell(&format!("{command} --no-run"), None)?;
    if !built.is_success {
        return Err(MutantError::Build { output: last(&built.output) });
    }

    let baseline = scratch.shell(command, None)?;
    if !baseline.is_success {
        return Err(MutantError::BaselineTestFails { output: last(&baseline.output) });
    }

    let ran = scratch.shell(command, Some(mutant))?;
    if ran.is_success {
        return Ok(Searched { found: None, runs: 1 });
    }
    let failed = ran.output.lines().find(|line| line.starts_with("test ") && line.ends_with("FAILED"));
    let how = failed.ok_or_else(|| MutantError::NoFailedTest { output: last(&ran.output) })?;
    let broken = Violation { invariant: "test".to_owned(), how: how.to_owned(), at_ms: 0, last: Vec::new() };
    Ok(Searched { found: Some(Report { broken: Some(broken), ..Report::default() }), runs: 1 })
}

fn table(all: &[(&Mutant, Option<&Finding>)]) -> String {
    let row = |cells: [&str; 6]| cells.map(str::to_owned);
    let mut rows = vec![row(["name", "found by", "invariant", "seed", "runs", "seconds"])];
    let mut remarks = String::new();
    for (mutant, finding) in all {
        let Some(finding) = finding else {
            rows.push(row([&mutant.name, "failed", "", "", "", ""]));
            continue;
        };

        let runs = finding.runs.to_string();
        let seconds = finding.seconds.to_string();
        let Some((seed, broken)) = &finding.found else {
            rows.push(row([&mutant.name, "nothing", "", "", &runs, &seconds]));
            remarks += &format!("{} survived: {}\n", mutant.name, mutant.mistake);
            continue;
        };

        let seed = if broken.invariant == "test" { String::new() } else { seed.to_string() };
        rows.push(row([&mutant.name, mutant.search.name(), &broken.invariant, &seed, &runs, &seconds]));
        if !mutant.noticed_by.contains(&broken.invariant) {
            let expected = mutant.noticed_by.join(", ");
            remarks +=
                &format!("{} was detected by {}, expected {expected}\n", mutant.name, broken.invariant);
        }
    }
    columns::align(&rows, 3..6).concat() + &remarks
}
