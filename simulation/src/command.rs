//! The command line.

use std::collections::BTreeSet;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::Arc;

use clap::{Args, Parser, Subcommand};
use gateway_io::{print, say};

use crate::error::{FileError, PlanError, SimulatorError};
use crate::invariant::expectations::not_injected;
use crate::plan::{Plan, duration};
use crate::run::report::{Files, Report};
use crate::run::sweep::{COVERAGE, Sweep, Swept, seeds};
use crate::run::{junit, process, repeat, shrink};
use crate::setup::Workload;
use crate::simulation::Simulation;
use crate::{faults, mutants, simulate};

/// Deterministic simulation of quorumgate clusters, with fault injection.
#[derive(Debug, Parser)]
#[command(version, about, arg_required_else_help = true, after_help = EXIT_CODES)]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

const EXIT_CODES: &str = "\
Exit codes: 0 all invariants held and all expectations were met; 1 an invariant was violated, or a sweep \
missed a required
event; 2 invalid arguments or files; 3 all invariants held, but an expectation was not met";
const EXIT_VIOLATION: u8 = 1;
const EXIT_UNMET: u8 = 3;

/// Runs the command line.
pub fn main() -> ExitCode {
    let cli = Cli::parse();
    let is_json = matches!(&cli.command, Command::Simulate { output, .. } if output == "json");
    match cli.run() {
        Ok(code) => code,
        Err(error) if is_json => print::failed(&serde_json::json!({"error": error.to_string()}).to_string()),
        Err(error) => print::failed(&format!("quorumgate-simulation: {error}")),
    }
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Try outages on your own configuration and traffic. `quorumgate simulate` runs this.
    Simulate {
        #[command(flatten)]
        arguments: simulate::Arguments,
        /// The output format.
        #[arg(long, value_parser = ["text", "json"], default_value = "text")]
        output: String,
    },
    /// Run one seed, or your own gateway configuration and faults. `--help` lists all faults.
    #[command(after_long_help = faults::manual())]
    Run {
        /// Seed for everything that the files leave open [default: the plan's seed, or 0]
        #[arg(long)]
        seed: Option<u64>,
        #[command(flatten)]
        draw: PlanArgs,
        #[command(flatten)]
        out: OutputArgs,
        /// Write the results to FILE as JUnit XML.
        #[arg(long, value_name = "FILE")]
        junit: Option<PathBuf>,
        /// Print the plan instead of running it.
        #[arg(long)]
        plan: bool,
    },
    /// Run many seeds, until one violates an invariant.
    Sweep {
        /// A range such as `0..1000`, excluding its end.
        #[arg(long, value_parser = seeds)]
        seeds: Range<u64>,
        /// Number of parallel processes.
        #[arg(long, default_value_t = 2)]
        jobs: usize,
        #[command(flatten)]
        draw: PlanArgs,
        /// Do not fail if a required event never occurred. Implied by any option that changes the generated
        /// plans.
        #[arg(long)]
        any_coverage: bool,
        /// Continue after a violation, and print each failing seed as it is found.
        #[arg(long)]
        keep_going: bool,
        /// Write the minimized failing plan to FILE, and its HTML report beside it.
        #[arg(long, default_value = "shrunk.yaml", value_name = "FILE")]
        shrink_to: PathBuf,
        /// Write the results to FILE as JUnit XML.
        #[arg(long, value_name = "FILE")]
        junit: Option<PathBuf>,
    },
    /// Run simulation plans from files.
    Replay {
        /// Plan files: printed by `run --plan`, minimized, or written by hand.
        #[arg(required = true)]
        plans: Vec<PathBuf>,
        /// Number of parallel processes.
        #[arg(long, default_value_t = 2)]
        jobs: usize,
        #[command(flatten)]
        out: OutputArgs,
        /// Write the results to FILE as JUnit XML.
        #[arg(long, value_name = "FILE")]
        junit: Option<PathBuf>,
    },
    /// Minimize a failing plan.
    Shrink {
        plan: PathBuf,
        /// Write the minimized plan to this file.
        #[arg(long, default_value = "shrunk.yaml")]
        to: PathBuf,
        /// Maximum number of runs.
        #[arg(long, default_value_t = SHRINK_RUNS)]
        runs: u32,
    },
    /// Check determinism: run each seed in two processes, and compare the histories.
    Meta {
        /// Number of seeds, starting at 0.
        #[arg(long)]
        seeds: u64,
        #[command(flatten)]
        draw: PlanArgs,
    },
    /// Mutation testing: apply each known bug to the product, and report which invariant detects it. Needs
    /// git and cargo.
    Mutants(mutants::Options),
}

/// The inputs of a plan, other than the seed.
#[derive(Clone, Debug, Args)]
struct PlanArgs {
    /// Use this gateway configuration, a file or a directory, instead of generated ones. If repeated, the
    /// `revision` fault applies them in order.
    #[arg(long, value_name = "FILE")]
    gateway: Vec<PathBuf>,
    /// A simulation plan: faults, clients or a complete run. Anything omitted is generated from the seed.
    #[arg(long, value_name = "FILE")]
    faults: Option<PathBuf>,
    /// An expectations file, which overrides the plan's expectations.
    #[arg(long, value_name = "FILE")]
    expect: Option<PathBuf>,
    /// Number of nodes [default: from the plan or the seed]
    #[arg(long, value_parser = clap::value_parser!(u8).range(1..=7))]
    nodes: Option<u8>,
    /// Duration of the traffic, in simulated time [default: from the plan, or 30s]
    #[arg(long = "for", value_name = "TIME", value_parser = duration::parse)]
    for_ms: Option<u64>,
    /// The kind of configuration, clients and faults to generate [default: from the plan; without any file,
    /// from the seed]
    #[arg(long)]
    workload: Option<Workload>,
    /// Inject only this kind of fault. May be repeated.
    #[arg(long, value_name = "KIND", value_parser = faults::NAMES)]
    only: Vec<String>,
    /// Do not inject this kind of fault. May be repeated.
    #[arg(long, value_name = "KIND", value_parser = faults::NAMES)]
    without: Vec<String>,
    /// Inject no faults.
    #[arg(long)]
    calm: bool,
}

#[derive(Clone, Debug, Args)]
struct OutputArgs {
    /// Write the event history to FILE.
    #[arg(long, value_name = "FILE")]
    trace: Option<PathBuf>,
    /// Write the nodes' logs to FILE.
    #[arg(long, value_name = "FILE")]
    log: Option<PathBuf>,
    /// Write an HTML report to FILE.
    #[arg(long, value_name = "FILE")]
    report: Option<PathBuf>,
}

impl From<OutputArgs> for Files {
    fn from(args: OutputArgs) -> Self {
        Self { trace: args.trace, log: args.log, report: args.report, has_charts: false }
    }
}

impl PlanArgs {
    fn simulation(&self) -> Simulation {
        let allowed = |name: &&str| {
            !self.calm
                && (self.only.is_empty() || self.only.iter().any(|only| only == name))
                && !self.without.iter().any(|without| without == name)
        };
        Simulation {
            gateway: self.gateway.clone(),
            faults: self.faults.clone(),
            expect: self.expect.clone(),
            seed: None,
            nodes: self.nodes,
            for_ms: self.for_ms,
            workload: self.workload,
            kinds: Some(faults::NAMES.into_iter().filter(allowed).collect()),
            report: None,
        }
    }

    /// The options that reproduce the same plan.
    fn flags(&self) -> String {
        let files = |flag: &'static str, files: &[PathBuf]| -> String {
            files.iter().map(|file| format!(" {flag} {}", file.display())).collect()
        };
        let one = |flag, file: &Option<PathBuf>| files(flag, file.as_slice());
        let nodes = self.nodes.map_or_default(|nodes| format!(" --nodes {nodes}"));
        let time = self.for_ms.map_or_default(|ms| format!(" --for {}", duration::show(ms)));
        let workload = Workload::WORDS.iter().find(|(_, workload)| Some(*workload) == self.workload);
        let workload = workload.map_or_default(|(word, _)| format!(" --workload {word}"));
        let only: String = self.only.iter().map(|kind| format!(" --only {kind}")).collect();
        let without: String = self.without.iter().map(|kind| format!(" --without {kind}")).collect();
        let calm = if self.calm { " --calm" } else { "" };
        let files = files("--gateway", &self.gateway)
            + &one("--faults", &self.faults)
            + &one("--expect", &self.expect);
        format!("{files}{nodes}{time}{workload}{only}{without}{calm}")
    }
}

/// Runs plans, each with its name.
fn run(
    plans: &[(String, Plan)],
    jobs: usize,
    out: OutputArgs,
    junit: Option<&Path>,
) -> Result<ExitCode, SimulatorError> {
    let files = Files::from(out);
    if plans.len() > 1 && files != Files::default() {
        return Err(SimulatorError::SeveralPlans { count: plans.len() });
    }

    let runs = process::run_all(plans.iter().map(|(_, plan)| plan), jobs, &files, &|_| {})?;
    let reports: Vec<Report> = runs.into_iter().map(|run| run.report).collect();

    for ((name, plan), report) in plans.iter().zip(&reports) {
        if plans.len() > 1 {
            say!("\n{name}");
        }
        print_report(report)?;
        print_substitutions(plan)?;
    }

    if let Some(file) = junit {
        let named = plans.iter().zip(&reports);
        junit::write(file, named.map(|((name, _), report)| junit::of_plan(name, report)).collect())?;
    }

    if plans.len() > 1 {
        let passed = reports.iter().filter(|report| report.broken.is_none()).count();
        say!("\n{passed} of {} plans passed", plans.len());
    }
    Ok(exit_code(&reports))
}

/// The exit code of the worst run.
fn exit_code(reports: &[Report]) -> ExitCode {
    let broken = || reports.iter().filter(|report| report.broken.is_some());
    match broken().next() {
        None => ExitCode::SUCCESS,
        Some(_) if broken().all(Report::is_unexpected) => ExitCode::from(EXIT_UNMET),
        Some(_) => ExitCode::from(EXIT_VIOLATION),
    }
}

impl Cli {
    /// Runs the command.
    ///
    /// # Errors
    /// If it cannot be run. An invariant violation is not an error, and only sets the exit code.
    fn run(self) -> Result<ExitCode, SimulatorError> {
        match self.command {
            Command::Simulate { arguments, output } => {
                Ok(exit_code(&simulate::run(&arguments, output == "json")?))
            }
            Command::Run { seed, draw, out, junit, plan: show } => {
                let plan = draw.simulation().load()?.plan(seed)?;
                if show {
                    say!("{}", plan.text().trim_end());
                    return Ok(ExitCode::SUCCESS);
                }
                run(&[(format!("seed {}", plan.seed), plan)], 1, out, junit.as_deref())
            }
            Command::Replay { plans, jobs, out, junit } => {
                let read = plans.iter().map(|file| Ok((file.display().to_string(), Plan::read(file)?)));
                run(&collect_errors(read)?, jobs, out, junit.as_deref())
            }
            Command::Sweep { seeds, jobs, draw, any_coverage, keep_going, shrink_to, junit } => {
                let plan_source = Arc::new(draw.simulation().load()?);
                // Most errors in a file affect every seed, so report them before the sweep starts.
                print_substitutions(&plan_source.plan(Some(seeds.start))?)?;

                let source = plan_source.clone();
                let plan = Box::new(move |seed| source.plan(Some(seed)));
                let sweep = Sweep { seeds, jobs, keep_going, program: process::Program::current()?, plan };
                let swept = sweep.run()?;
                report_sweep(&swept, &draw, junit.as_deref())?;

                if let Some(report) = swept.broken.first() {
                    // The sweep has failed, whatever the result of shrinking.
                    let _ = minimize(&plan_source.plan(Some(report.seed))?, &shrink_to, SHRINK_RUNS)?;
                    return Ok(exit_code(&swept.broken));
                }
                if let Some((seed, source)) = swept.invalid_plan {
                    return Err(SimulatorError::Seed { seed, source });
                }

                // Full coverage is only required if the plans are generated entirely.
                let needs_coverage = !any_coverage && draw.flags().is_empty();
                if needs_coverage { check_coverage(&swept) } else { Ok(ExitCode::SUCCESS) }
            }
            Command::Shrink { plan, to, runs } => minimize(&Plan::read(&plan)?, &to, runs),
            Command::Meta { seeds, draw } => check_determinism(seeds, &draw),
            Command::Mutants(options) => mutants::run(&options),
        }
    }
}

fn report_sweep(swept: &Swept, draw: &PlanArgs, junit: Option<&Path>) -> Result<(), SimulatorError> {
    say!("{}{}{}", swept.table(), swept.bounds_table(), swept.speed());
    for report in &swept.broken {
        print_report(report)?;
        say!("to reproduce: {} run --seed {}{}", program(), report.seed, draw.flags());
    }

    if let Some(file) = junit {
        let suite = junit::of_sweep(swept.ran.iter().copied(), &swept.broken);
        junit::write(file, vec![suite])?;
    }
    Ok(())
}

fn check_coverage(swept: &Swept) -> Result<ExitCode, SimulatorError> {
    let missing = swept.missing(COVERAGE);
    if missing.is_empty() {
        return Ok(ExitCode::SUCCESS);
    }

    say!("required events that never occurred: {}", missing.join(", "));
    Ok(ExitCode::from(EXIT_VIOLATION))
}

/// The default number of runs for minimizing a plan.
const SHRINK_RUNS: u32 = 200;

/// The version of the sources, for a report that is read later.
fn sources() -> String {
    let git = std::process::Command::new("git").args(["describe", "--always", "--dirty"]).output();
    let commit = git.ok().filter(|it| it.status.success());
    let commit = commit.map(|it| format!(", commit {}", String::from_utf8_lossy(&it.stdout).trim()));
    format!("version {}{}", env!("CARGO_PKG_VERSION"), commit.unwrap_or_default())
}

/// The command that starts this program.
fn program() -> String {
    std::env::args().next().unwrap_or_else(|| env!("CARGO_PKG_NAME").to_owned())
}

fn print_substitutions(plan: &Plan) -> Result<(), SimulatorError> {
    for line in
        BTreeSet::from_iter(plan.setup.gateway.iter().flat_map(|revision| revision.substitutions.lines()))
    {
        say!("not simulated: {line}");
    }
    Ok(())
}

fn print_report(report: &Report) -> Result<(), SimulatorError> {
    let Report { seed, history, lines, simulated_ms, counts, expected, skipped, broken } = report;
    let count = |what: &str| counts.get(what).copied().unwrap_or(0);
    say!(
        "seed {seed}: {simulated_ms} simulated ms, {} requests, {} admissions, {} entries, history \
         {history} of {lines} lines",
        count("requests sent"),
        count("admissions checked"),
        count("entries applied"),
    );
    for outcome in expected {
        say!("{outcome}");
    }

    for what in skipped {
        let is_reported_as_unmet = expected.contains(&not_injected(what));
        if !is_reported_as_unmet {
            say!("not injected: {what}");
        }
    }

    if report.is_unexpected() {
        return Ok(());
    }
    let Some(broken) = broken else { return Ok(()) };
    say!("VIOLATION at {} ms: {}: {}", broken.at_ms, broken.invariant, broken.how);
    say!("{}", sources());
    for line in &broken.last {
        say!("  {line}");
    }
    Ok(())
}

/// All values, or all errors.
fn collect_errors<T>(read: impl Iterator<Item = Result<T, PlanError>>) -> Result<Vec<T>, SimulatorError> {
    let (good, bad): (Vec<_>, Vec<_>) = read.partition(Result::is_ok);
    let errors: Vec<PlanError> = bad.into_iter().filter_map(Result::err).collect();
    if errors.is_empty() {
        Ok(good.into_iter().flatten().collect())
    } else {
        Err(SimulatorError::Plans(errors))
    }
}

fn minimize(plan: &Plan, to: &Path, runs: u32) -> Result<ExitCode, SimulatorError> {
    let Some(shrunk) = shrink::shrink(plan, runs)? else {
        say!("the plan violates no invariant, so there is nothing to shrink");
        return Ok(ExitCode::SUCCESS);
    };
    std::fs::write(to, shrunk.plan.text()).map_err(FileError::at(to))?;
    let page = to.with_extension("html");
    process::run(&shrunk.plan, &Files { report: Some(page.clone()), ..Files::default() })?;
    say!(
        "minimized from {} faults to {} in {} runs: {}; HTML report: {}",
        plan.faults.len(),
        shrunk.plan.faults.len(),
        shrunk.runs,
        to.display(),
        page.display()
    );
    print_report(&shrunk.report)?;
    say!("to reproduce: {} replay {}", program(), to.display());
    Ok(exit_code(&[shrunk.report]))
}

fn check_determinism(seeds: u64, draw: &PlanArgs) -> Result<ExitCode, SimulatorError> {
    let folder = std::env::temp_dir().join(format!("quorumgate-meta-{}", std::process::id()));
    std::fs::create_dir_all(&folder).map_err(FileError::at(&folder))?;
    let plan_source = draw.simulation().load()?;

    let mut different = 0;
    for seed in 0..seeds {
        let plan = plan_source.plan(Some(seed))?;
        if let Some(difference) = repeat::differs(&plan, &folder)? {
            different += 1;
            say!("seed {seed} differs, {difference}");
        }
    }

    say!("{} of {seeds} seeds identical in two processes, with and without logging", seeds - different);
    if different == 0 {
        std::fs::remove_dir_all(&folder).map_err(FileError::at(&folder))?;
        return Ok(ExitCode::SUCCESS);
    }
    say!("histories and logs: {}", folder.display());
    Ok(ExitCode::from(EXIT_VIOLATION))
}
