//! Runs each plan in its own process, because task IDs and actor IDs are process-global and affect the order
//! of events.
//!
//! The child is the current binary, whether that is the CLI or a test. [`BEFORE_MAIN`] runs before `main`,
//! and if an environment variable is set, it runs a plan and exits.
#![allow(unsafe_code)]

use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use gateway_io::{note, print};

use crate::error::SimulatorError;
use crate::history::recorder::Counts;
use crate::machine::clock::SIMULATED_MS;
use crate::plan::Plan;
use crate::run::report::{Files, Report, Run, Violation};

/// The environment variable that names the active mutant. Only the build with all mutants reads it.
pub const ACTIVE_MUTANT: &str = "QUORUMGATE_MUTANT";

/// A build of the simulator.
#[derive(Clone)]
pub struct Program {
    pub path: PathBuf,
    /// The value of [`ACTIVE_MUTANT`].
    pub mutant: Option<String>,
}

impl Program {
    /// The running binary. Its children inherit the active mutant, so that a finding can be replayed.
    ///
    /// # Errors
    /// If its path is unknown.
    pub fn current() -> io::Result<Self> {
        Ok(Self { path: std::env::current_exe()?, mutant: std::env::var(ACTIVE_MUTANT).ok() })
    }
}

/// Runs a plan in a process of its own.
///
/// # Errors
/// If the process cannot be started, read its plan or write its files. A crash is not an error: it is
/// reported as a violation.
pub fn run(plan: &Plan, files: &Files) -> io::Result<Report> {
    run_by(&Program::current()?, plan, files)
}

/// Like [`run`], with another build of the simulator.
///
/// # Errors
/// As [`run`].
pub fn run_by(program: &Program, plan: &Plan, files: &Files) -> io::Result<Report> {
    run_in_child(program, plan, files).map(|run| run.report)
}

fn run_in_child(program: &Program, plan: &Plan, files: &Files) -> io::Result<Run> {
    // Keeps the linker from discarding it.
    std::hint::black_box(&BEFORE_MAIN);

    let mut child = Command::new(&program.path);
    child.env(ACTIVE_MUTANT, program.mutant.as_deref().unwrap_or_default());
    child.env(IS_CHILD, serde_json::to_string(files).map_err(io::Error::other)?);
    child.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = child.spawn()?;

    let mut stdin = child.stdin.take().expect("it was piped");
    // If the process died before it read its plan, the reason is on its standard error.
    let _ = io::Write::write_all(&mut stdin, plan.text().as_bytes());
    drop(stdin);

    let output = child.wait_with_output()?;
    match serde_json::from_slice::<Result<Run, String>>(&output.stdout) {
        Ok(ran) => ran.map_err(io::Error::other),
        Err(_) => {
            let report = died(plan, &String::from_utf8_lossy(&output.stderr), &output.status.to_string());
            Ok(Run { report, ..Run::default() })
        }
    }
}

/// Runs several plans at once. Returns their results in the same order. After each run, `progress` gets the
/// number of finished runs.
///
/// # Errors
/// As [`run`].
pub fn run_all<'p>(
    plans: impl Iterator<Item = &'p Plan>,
    jobs: usize,
    files: &Files,
    progress: &(dyn Fn(usize) + Sync),
) -> io::Result<Vec<Run>> {
    let program = Program::current()?;
    let plans: Vec<&Plan> = plans.collect();
    let next = AtomicUsize::new(0);
    let reports = Mutex::new(BTreeMap::new());

    // Each worker takes the next plan until none is left.
    let work = || -> io::Result<()> {
        loop {
            let number = next.fetch_add(1, Ordering::Relaxed);
            let Some(plan) = plans.get(number) else { return Ok(()) };
            let run = run_in_child(&program, plan, files)?;
            let mut reports = reports.lock().expect("the lock is not poisoned");
            reports.insert(number, run);
            progress(reports.len());
        }
    };
    std::thread::scope(|scope| {
        let workers: Vec<_> = (0..jobs.max(1)).map(|_| scope.spawn(work)).collect();
        workers.into_iter().try_for_each(|worker| worker.join().expect("a worker does not panic"))
    })?;

    let reports = reports.into_inner().expect("the lock is not poisoned");
    Ok(reports.into_values().collect())
}

/// Exits if simulated time stalls, which means that a node is in a busy loop.
fn watchdog() {
    let mut seen = 0;
    loop {
        std::thread::sleep(STALL_TIMEOUT);
        let now = SIMULATED_MS.load(Ordering::Relaxed);
        if now == seen && now > 0 {
            note!("simulated time stalled at {now} ms for {STALL_TIMEOUT:?}: a node is in a busy loop");
            std::process::exit(3);
        }
        seen = now;
    }
}

/// A simulated millisecond takes some microseconds.
const STALL_TIMEOUT: Duration = Duration::from_secs(20);

fn died(plan: &Plan, stderr: &str, status: &str) -> Report {
    let lines: Vec<&str> = stderr.lines().collect();
    let last = lines[lines.len().saturating_sub(20)..].iter().map(|line| (*line).to_owned()).collect();
    Report {
        seed: plan.seed,
        history: String::new(),
        lines: 0,
        simulated_ms: 0,
        counts: Counts::new(),
        expected: Vec::new(),
        skipped: Vec::new(),
        broken: Some(Violation {
            invariant: "lives".to_owned(),
            how: format!("the process exited: {status}"),
            at_ms: 0,
            last,
        }),
    }
}

/// Set for a child process that runs a plan. The value is its [`Files`], as JSON.
const IS_CHILD: &str = "QUORUMGATE_SIMULATION_RUN";

/// The loader calls every function in this section before `main`.
#[used]
// SAFETY: the section holds pointers to functions of the C calling convention; this is one.
#[unsafe(link_section = ".init_array")]
static BEFORE_MAIN: extern "C" fn() = before_main;

extern "C" fn before_main() {
    let Ok(files) = std::env::var(IS_CHILD) else { return };
    let files = serde_json::from_str(&files).map_err(|error| io::Error::from(error).into());
    // The parent only prints the error, so its message is all that is sent.
    let ran = files.and_then(run_from_stdin).map_err(|error| error.to_string());
    let written = print::output(&serde_json::to_string(&ran).expect("a report is plain data"));
    std::process::exit(i32::from(written.is_err()));
}

/// Reads a plan from the standard input and runs it.
///
/// # Errors
/// If the plan cannot be read, or a file cannot be written.
#[expect(clippy::disallowed_methods, reason = "the simulation is what runs on this thread, not a node")]
fn run_from_stdin(files: Files) -> Result<Run, SimulatorError> {
    let text = gateway_io::bounded_read::stdin()?;
    let plan = Plan::parse(&text)?;
    std::thread::spawn(watchdog);
    // A new thread: hash keys and random generators are cached per thread, and must be made after the C
    // library's functions are replaced.
    let ran = std::thread::spawn(move || crate::run::run(&plan, &files)).join();
    // The panic was printed to the standard error.
    Ok(ran.unwrap_or_else(|_| std::process::abort())?)
}
