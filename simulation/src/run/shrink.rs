//! Minimizes a failing plan while it still violates the same invariant: fewer and shorter faults, fewer
//! clients, revisions and shrunk bounds. For an unmet expectation, only the faults change.
//!
//! Faults are removed by halves, quarters and so on (ddmin; Zeller and Hildebrandt, Simplifying and isolating
//! failure-inducing input, 2002), then the others are made shorter.

use std::io;

use crate::faults::FaultKind;
use crate::plan::Plan;
use crate::run::process;
use crate::run::report::{Files, Report};

pub struct Shrunk {
    /// The smallest plan that was found.
    pub plan: Plan,
    pub report: Report,
    pub runs: u32,
}

/// Minimizes a plan. Returns `None` if it passes.
///
/// # Errors
/// If no process can be started.
pub fn shrink(plan: &Plan, runs_max: u32) -> io::Result<Option<Shrunk>> {
    let mut plan = plan.clone();
    let report = process::run(&plan, &Files::default())?;
    let Some(broken) = &report.broken else { return Ok(None) };

    let invariant = broken.invariant.clone();
    let unmet = if report.is_unexpected() {
        report.expected.iter().find(|outcome| !outcome.met).map(|outcome| outcome.expected.clone())
    } else {
        // Expectations may name clients and times that are removed.
        plan.expect.clear();
        None
    };
    let mut search = Search { invariant, unmet, best: plan, report, runs: 1, runs_max };

    if search.unmet.is_some() {
        search.remove_faults()?;
        search.shorten_faults()?;
        return Ok(Some(search.found()));
    }

    search.try_plan(Plan { liveness: None, ..search.best.clone() })?;
    search.shorten_run()?;
    search.restore_bounds()?;
    search.remove_faults()?;
    search.remove_clients()?;
    search.remove_revisions()?;
    search.shorten_faults()?;
    search.shorten_run()?;
    Ok(Some(search.found()))
}

struct Search {
    invariant: String,
    /// The first expectation that was not met.
    unmet: Option<String>,
    best: Plan,
    report: Report,
    runs: u32,
    runs_max: u32,
}

impl Search {
    fn found(self) -> Shrunk {
        Shrunk { plan: self.best, report: self.report, runs: self.runs }
    }

    /// Keeps a smaller plan if it fails in the same way.
    fn try_plan(&mut self, plan: Plan) -> io::Result<bool> {
        if self.runs >= self.runs_max || plan == self.best {
            return Ok(false);
        }
        self.runs += 1;
        let report = process::run(&plan, &Files::default())?;
        let unmet = |text: &String| report.expected.iter().any(|it| it.expected == *text && !it.met);
        let same = report.broken.as_ref().is_some_and(|broken| broken.invariant == self.invariant)
            && self.unmet.as_ref().is_none_or(unmet);
        if same {
            self.best = plan;
            self.report = report;
        }
        Ok(same)
    }

    /// Drops the time after the last fault, which an earlier violation does not need.
    fn shorten_run(&mut self) -> io::Result<bool> {
        let checked_ms = self.best.liveness.as_ref().map_or(0, |liveness| liveness.during_ms.end);
        let for_ms = self.best.faults_end_ms().max(checked_ms) + self.best.calm_ms;
        if for_ms >= self.best.for_ms {
            return Ok(false);
        }
        self.try_plan(Plan { for_ms, ..self.best.clone() })
    }

    fn remove_faults(&mut self) -> io::Result<()> {
        let mut size = self.best.faults.len().div_ceil(2);
        while size > 0 && !self.best.faults.is_empty() {
            let mut from = 0;
            while from < self.best.faults.len() {
                let mut plan = self.best.clone();
                let until = (from + size).min(plan.faults.len());
                plan.faults.drain(from..until);
                if !self.try_plan(plan)? {
                    from += size;
                }
            }
            size = if size == 1 { 0 } else { size.div_ceil(2) };
        }
        Ok(())
    }

    /// Gives each bound its real size, unless the violation needs the smaller one.
    fn restore_bounds(&mut self) -> io::Result<()> {
        for bound in self.best.setup.bounds.clone().into_keys() {
            let mut plan = self.best.clone();
            plan.setup.bounds.remove(&bound);
            self.try_plan(plan)?;
        }
        Ok(())
    }

    fn remove_clients(&mut self) -> io::Result<()> {
        for number in (0..self.best.setup.clients.len()).rev() {
            let mut plan = self.best.clone();
            plan.setup.clients.remove(number);
            self.try_plan(plan)?;
        }
        Ok(())
    }

    /// Removes the revisions that no fault applies.
    fn remove_revisions(&mut self) -> io::Result<()> {
        let mut plan = self.best.clone();
        let applied = plan.faults.iter().filter(|fault| fault.kind == FaultKind::Revision).count();
        plan.setup.gateway.truncate(applied + 1);
        self.try_plan(plan)?;
        Ok(())
    }

    fn shorten_faults(&mut self) -> io::Result<()> {
        for index in 0..self.best.faults.len() {
            loop {
                let mut plan = self.best.clone();
                plan.faults[index].for_ms /= 2;
                if plan.faults[index].for_ms < 50 || !self.try_plan(plan)? {
                    break;
                }
            }
        }
        Ok(())
    }
}
