//! Runs a plan in this process.

mod explanation;
pub mod junit;
pub mod process;
pub mod repeat;
pub mod report;
pub mod shrink;
pub mod sweep;
pub mod tally;

use std::path::Path;

use crate::error::FileError;
use crate::history::event::Event;
use crate::history::recorder::{self, Recorder};
use crate::invariant::expectations::{ExpectationChecker, Outcome};
use crate::invariant::{self, Invariant};
use crate::machine::clock::{MS_NS, TrueNs};
use crate::machine::libc_overrides;
use crate::page::{self, timeline::Timeline};
use crate::plan::{Plan, bounds};
use crate::run::report::{Files, Report, Run, UNMET, Violation};
use crate::run::tally::Tally;
use crate::simulated_cluster::{Aborted, SimulatedCluster};

/// How often the invariants receive new events.
const CHECK_EVERY_MS: u64 = 10;

/// Runs a plan. Must be called only once in a process, on a thread that has run nothing before.
///
/// # Errors
/// If an output file cannot be written.
pub fn run(plan: &Plan, files: &Files) -> Result<Run, FileError> {
    libc_overrides::activate(plan.seed);
    recorder::now_runs(0, 0);
    world::hooks::check_invariants();
    world::bounds::shrink(&plan.setup.bounds);

    let recorder = Recorder::default();
    if let Some(trace) = &files.trace {
        recorder.write_to(trace).map_err(FileError::at(trace))?;
    }
    let log = files.log.as_deref();
    let logging = recorder.listen(log).map_err(FileError::at(log.unwrap_or(Path::new("log"))))?;

    let timeline = (files.report.is_some() || files.has_charts).then(|| Timeline::new(plan));
    let mut checker = Checker {
        invariants: invariant::all(plan),
        expected: ExpectationChecker::new(plan),
        timeline,
        events: Vec::new(),
        verdict: None,
    };
    let mut cluster = SimulatedCluster::new(plan, recorder.clone());
    let ran = cluster.run(|recorder, now| checker.step(recorder, now));
    let now = cluster.now();
    checker.finish(&recorder, now, ran);

    // The report describes the plan, so its figures are taken before the final restart.
    cluster.count_network_and_disks();
    for invariant in &checker.invariants {
        invariant.counts().iter().for_each(|(what, count)| recorder.count(what, *count));
    }
    for shrunk in bounds::ALL.iter().filter(|shrunk| plan.setup.bounds.contains_key(&shrunk.bound)) {
        recorder.count(&shrunk.shrunk_event(), 1);
        recorder.count(&shrunk.reached_event(), shrunk.bound.times_reached());
    }

    // A momentary fault at the very start of the fault-free period is valid, but comes too late to be
    // injected. It fails no expectation, because shrunk plans can end with such a fault.
    let failed_faults = recorder.skipped();
    for fault in plan.faults.iter().filter(|fault| fault.at_ms >= plan.for_ms - plan.calm_ms) {
        recorder.skip(fault.to_string());
    }

    let counts = recorder.counts();
    let timeline = checker.timeline.take();
    let skipped = recorder.skipped();

    if checker.verdict.is_none() {
        checker.invariants.retain(|invariant| invariant::OF_FINAL_RESTART.contains(&invariant.name()));
        let ran = cluster.restart_from_disks(|recorder, now| checker.step(recorder, now));
        checker.finish(&recorder, cluster.now(), ran);
    }
    let expected = checker.outcomes(now, &failed_faults);

    // Nodes log while they are torn down.
    drop(cluster);
    drop(logging);

    let (hash, lines) = recorder.hash();
    let broken = checker.verdict.map(|(at, invariant, how)| Violation {
        invariant,
        at_ms: at / MS_NS,
        last: explanation::history(&checker.events, &plan.setup.gateway, &how, at),
        how,
    });
    let report = Report {
        seed: plan.seed,
        history: format!("{hash:016x}"),
        lines,
        simulated_ms: now / MS_NS,
        counts,
        expected,
        skipped,
        broken,
    };

    let tally = Tally::of(&checker.expected.requests, recorder.take_observations(), plan);
    let charts = timeline.as_ref().map_or_default(|timeline| page::charts(timeline, &report));
    if let (Some(file), Some(timeline)) = (&files.report, &timeline) {
        std::fs::write(file, page::page(timeline, &report, &charts)).map_err(FileError::at(file))?;
    }
    Ok(Run { report, tally, charts })
}

struct Checker {
    invariants: Vec<Box<dyn Invariant>>,
    expected: ExpectationChecker,
    timeline: Option<Timeline>,
    events: Vec<(TrueNs, Event)>,
    verdict: Option<(TrueNs, String, String)>,
}

impl Checker {
    fn step(&mut self, recorder: &Recorder, now: TrueNs) -> Result<(), Aborted> {
        if (now / MS_NS).is_multiple_of(CHECK_EVERY_MS) { self.observe(recorder, now) } else { Ok(()) }
    }

    fn observe(&mut self, recorder: &Recorder, now: TrueNs) -> Result<(), Aborted> {
        for (at, event) in recorder.take() {
            if let Some(timeline) = &mut self.timeline {
                timeline.record(at, &event);
            }
            self.expected.observe(at, &event);
            self.events.push((at, event));
            let (_, event) = self.events.last().expect("it was pushed just now");
            for invariant in &mut self.invariants {
                if let Err(how) = invariant.observe(at, event) {
                    let name = invariant.name();
                    self.found(now, name, how);
                    return Err(Aborted::Violation);
                }
            }
        }
        Ok(())
    }

    /// Checks the last events, and then the run as a whole.
    fn finish(&mut self, recorder: &Recorder, now: TrueNs, ran: Result<(), Aborted>) {
        let _ = self.observe(recorder, now);
        if let Err(aborted) = ran {
            self.found(now, "runs", aborted.to_string());
        }
        for index in 0..self.invariants.len() {
            // End-of-run checks are meaningless for a run that was aborted.
            if self.verdict.is_none()
                && let Err(how) = self.invariants[index].end()
            {
                let name = self.invariants[index].name();
                let at = self.invariants[index].broken_at();
                self.found(at.unwrap_or(now), name, how);
            }
        }
    }

    fn outcomes(&mut self, now: TrueNs, skipped: &[String]) -> Vec<Outcome> {
        let outcomes = self.expected.outcomes(skipped, self.verdict.is_some());
        let unmet: Vec<String> = outcomes
            .iter()
            .filter(|outcome| !outcome.met)
            .map(|Outcome { expected, found, .. }| format!("{expected}: found {found}"))
            .collect();
        if !unmet.is_empty() {
            self.found(now, UNMET, unmet.join("; "));
        }
        outcomes
    }

    /// Records a violation. Only the first is kept, because later ones follow from it.
    fn found(&mut self, now: TrueNs, invariant: &str, how: String) {
        self.verdict.get_or_insert((now, invariant.to_owned(), how));
    }
}
