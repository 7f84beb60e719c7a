//! Runs many seeds in parallel until one violates an invariant, and reports their coverage.

use std::collections::{BTreeMap, BTreeSet};
use std::io::IsTerminal;
use std::ops::Range;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Instant;

use config::columns;
use gateway_io::{note, print};

use crate::error::PlanError;
use crate::history::recorder::Counts;
use crate::plan::{Plan, bounds};
use crate::run::process::{self, Program};
use crate::run::report::{Files, Report};

pub struct Sweep {
    pub seeds: Range<u64>,
    /// The number of parallel processes.
    pub jobs: usize,
    /// Whether the other seeds are run after one has violated an invariant.
    pub keep_going: bool,
    /// The simulator that runs them.
    pub program: Program,
    /// Builds the plan of a seed.
    pub plan: Box<dyn Fn(u64) -> Result<Plan, PlanError> + Sync>,
}

#[derive(Default)]
pub struct Swept {
    /// The seeds that ran to their end.
    pub ran: BTreeSet<u64>,
    /// Sums over all seeds.
    pub counts: Counts,
    /// For each event count, the number of seeds in which it occurred.
    pub seeds: BTreeMap<String, u64>,
    /// Failed runs, the worst first: unmet expectations last, else the smallest seed first. More than one if
    /// several ran at the same time, or the sweep kept going.
    pub broken: Vec<Report>,
    /// A seed whose plan is invalid.
    pub invalid_plan: Option<(u64, PlanError)>,
    pub simulated_ms: u64,
    pub took_s: f64,
}

#[derive(Debug, thiserror::Error)]
#[error("expected a non-empty range such as 0..1000")]
pub struct InvalidSeedRange;

/// Parses a range of seeds.
///
/// # Errors
/// If it is malformed or empty.
pub fn seeds(text: &str) -> Result<Range<u64>, InvalidSeedRange> {
    let (from, to) = text.split_once("..").ok_or(InvalidSeedRange)?;
    let seed = |number: &str| number.parse().map_err(|_| InvalidSeedRange);
    let range = seed(from)?..seed(to)?;
    if range.is_empty() { Err(InvalidSeedRange) } else { Ok(range) }
}

impl Sweep {
    /// Runs all seeds, or until one breaks an invariant.
    ///
    /// # Errors
    /// If no process can be started.
    pub fn run(&self) -> std::io::Result<Swept> {
        let next = AtomicU64::new(self.seeds.start);
        let stop = AtomicBool::new(false);
        let begun = Instant::now();
        let swept = Mutex::new(Swept::default());

        std::thread::scope(|scope| {
            let work = || self.run_seeds(&next, &stop, &swept, begun);
            let workers: Vec<_> = (0..self.jobs.max(1)).map(|_| scope.spawn(work)).collect();
            workers.into_iter().try_for_each(|worker| worker.join().expect("a worker does not panic"))
        })?;

        let mut swept = swept.into_inner().expect("the lock is not poisoned");
        swept.took_s = begun.elapsed().as_secs_f64();
        if std::io::stderr().is_terminal() {
            note!("");
        }
        Ok(swept)
    }

    /// One worker: takes the `next` seed and runs it, until none is left or any worker has set `stop`.
    fn run_seeds(
        &self,
        next: &AtomicU64,
        stop: &AtomicBool,
        swept: &Mutex<Swept>,
        begun: Instant,
    ) -> std::io::Result<()> {
        while !stop.load(Ordering::Relaxed) {
            let seed = next.fetch_add(1, Ordering::Relaxed);
            if !self.seeds.contains(&seed) {
                return Ok(());
            }

            let plan = match (self.plan)(seed) {
                Ok(plan) => plan,
                Err(invalid_plan) => {
                    stop.store(true, Ordering::Relaxed);
                    swept.lock().expect("the lock is not poisoned").invalid_plan = Some((seed, invalid_plan));
                    return Ok(());
                }
            };
            let report = process::run_by(&self.program, &plan, &Files::default())?;

            let mut swept = swept.lock().expect("the lock is not poisoned");
            match &report.broken {
                Some(broken) if self.keep_going => {
                    note!("seed {seed} violates {}: {}", broken.invariant, broken.how)
                }
                Some(_) => stop.store(true, Ordering::Relaxed),
                None => {}
            }
            swept.add(report);
            self.show(swept.ran.len() as u64, begun);
        }
        Ok(())
    }

    /// Progress: one line that changes in a terminal, else one line for every hundred seeds.
    fn show(&self, ran: u64, begun: Instant) {
        let all = self.seeds.end - self.seeds.start;
        let per_minute = ran as f64 * 60.0 / begun.elapsed().as_secs_f64().max(0.001);
        if std::io::stderr().is_terminal() {
            let full = usize::try_from(ran * 30 / all.max(1)).unwrap_or(30);
            let bar = "#".repeat(full);
            print::progress(&format!("[{bar:<30}] {ran} of {all}, {per_minute:.0} seeds per minute"));
        } else if ran.is_multiple_of(100) {
            note!("{ran} of {all}, {per_minute:.0} seeds per minute");
        }
    }
}

impl Swept {
    fn add(&mut self, report: Report) {
        self.ran.insert(report.seed);
        self.simulated_ms += report.simulated_ms;
        for (what, count) in &report.counts {
            *self.counts.entry(what.clone()).or_default() += count;
            *self.seeds.entry(what.clone()).or_default() += 1;
        }
        if report.broken.is_some() {
            self.broken.push(report);
            self.broken.sort_by_key(|report| (report.is_unexpected(), report.seed));
        }
    }

    /// The expected events that never occurred.
    pub fn missing<'a>(&self, expected: &[&'a str]) -> Vec<&'a str> {
        expected
            .iter()
            .copied()
            .filter(|what| self.counts.get(*what).is_none_or(|count| *count == 0))
            .collect()
    }

    pub fn table(&self) -> String {
        let mut rows = vec![["event", "count", "seeds"].map(str::to_owned)];
        for (what, count) in &self.counts {
            rows.push([what.to_string(), count.to_string(), self.seeds[what].to_string()]);
        }
        columns::align(&rows, 1..3).concat()
    }

    /// In how many seeds each bound was shrunk, and then reached. Empty if no seed shrank any.
    pub fn bounds_table(&self) -> String {
        let seeds_with = |event: String| self.seeds.get(&event).copied().unwrap_or(0);
        if bounds::ALL.iter().all(|bound| seeds_with(bound.shrunk_event()) == 0) {
            return String::new();
        }

        let mut rows = vec![["bound", "seeds shrunk", "reached"].map(str::to_owned)];
        for bound in &bounds::ALL {
            let shrunk = seeds_with(bound.shrunk_event());
            let reached = seeds_with(bound.reached_event());
            rows.push([bound.name.to_owned(), shrunk.to_string(), reached.to_string()]);
        }
        format!("\n{}", columns::align(&rows, 1..3).concat())
    }

    pub fn speed(&self) -> String {
        format!(
            "{} seeds in {:.1} s: {:.0} per minute, {:.0} simulated seconds per second",
            self.ran.len(),
            self.took_s,
            self.ran.len() as f64 * 60.0 / self.took_s.max(0.001),
            self.simulated_ms as f64 / 1e3 / self.took_s.max(0.001)
        )
    }
}

/// The events that a sweep over all fault kinds must cover.
pub const COVERAGE: &[&str] = &[
    "fault: kill",
    "fault: power-cut",
    "fault: cut-commit",
    "fault: all-power",
    "fault: stop",
    "fault: pause",
    "fault: isolate",
    "fault: deaf",
    "fault: mute",
    "fault: part",
    "fault: black-hole",
    "fault: slow",
    "fault: narrow",
    "fault: packet-loss",
    "fault: reset",
    "fault: clients-cut-off",
    "fault: disk-full",
    "fault: disk-hang",
    "fault: disk-error",
    "fault: slow-disk",
    "fault: slow-snapshot",
    "fault: damage-snapshot",
    "fault: clock-rate",
    "fault: wall-jump",
    "fault: rolling-restart",
    "fault: upgrade",
    "fault: upstream",
    "fault: revision",
    "fault: join",
    "fault: cut-join",
    "fault: leave",
    "fault: replace",
    "fault: wipe",
    "fault: revert",
    "fault: clone",
    "fault: empty-clone",
    "fault: wrong-address",
    "fault: ca",
    "fault: certificate",
    "fault: rollout",
    "requests after an endpoint was removed",
    "listener probes",
    "ACME certificates downloaded",
    "reverted disks detected",
    "duplicate nodes rejected",
    "leaders that resigned with a stalled disk",
    "members that left",
    "fault: hot-key",
    "fault: key-flood",
    "fault: hang-ups",
    "fault: long-bodies",
    "fault: clock-runaway",
    "fault: crash-loop",
    "power cuts soon after a start",
    "power cuts in the middle of a start",
    "power cuts in the middle of a join",
    "admissions checked under excessive clock drift",
    "power cuts in the middle of a commit",
    "power cuts with unsynced bytes",
    "writes lost",
    "writes torn",
    "writes to a full disk",
    "disk errors",
    "failed syncs that lost pages",
    "fault: panic",
    "fatal panics",
    "panics that a node survives",
    "requests to a healthy majority",
    "configuration changes by a healthy majority",
    "elections won",
    "cluster clocks adopted",
    "lost leaders with a successor in time",
    "snapshots installed",
    "entries compared",
    "node restarts",
    "process exits",
    "revisions activated",
    "fault: no-secret",
    "fault: revoke",
    "fault: trial",
    "fault: canary",
    "trials rolled back",
    "canaries that failed",
    "requests with a revoked token",
    "requests with a revoked token after a rename of its issuer",
    "configurations that a node could not use",
    "configurations rejected for missing keys",
    "requests that a node lacked a key for",
    "segments held",
    "segments lost",
    "connections reset",
    "connections refused",
    "requests with a failed connection",
    "requests sent to an upstream again",
    "requests without a valid token",
    "requests that need removed access",
    "requests that stuck to their branch",
    "admissions by expressions with a charge",
    "admissions by expressions without a charge",
    "rejections checked: rule-not-met",
    "rejections checked: invalid-value",
    "admissions with their own approval",
    "admissions with a cached approval",
    "admissions with a fresh introspection",
    "admissions with a stale introspection",
    "stale responses checked",
    "requests hedged or retried on a hedging route",
    "responses 200",
    "responses 401",
    "responses 429",
    "responses 502",
    "responses 503",
    "responses 504",
    "admissions checked",
    "requests entitled to a token after a limit change",
    "rejections compared with a reference bucket",
    "rejections compared with a reference bucket during faults",
    "tokens spent",
    "status polls after recovery",
    "sessions registered",
    "leases recalled",
    "express batches for the next entry",
    "leader watches answered by appends",
    "probes that needed no heartbeat of their own",
    "view lease renewals checked",
    "draws reported",
    "permits to draw ended",
    "tokens approved",
    "approvals of tokens rejected",
    "approvals of tokens cancelled",
    "requests for approvals failed",
    "rate shares granted",
    "rate shares returned",
    "rate shares expired",
    "changed limits announced",
    "batches timed out",
    "batches refused",
    "answers to void batches",
    "tokens booked as spent with their lease",
    "tokens that died at their deadline",
    "requests undecided",
    "pre-votes refused",
    "votes refused",
    "entries cut off",
    "logs purged",
    "snapshots sent",
    "catch-ups after one snapshot",
    "damaged snapshots replaced",
    "snapshots built while a newer one was installed",
    "fault: quota-grant",
    "fault: quota-reset",
    "account actors that panicked",
    "grants and resets repeated",
    "requests served within their local shares",
    "requests after a grace period",
    "admissions from whole limits",
    "suspensions of Raft after a disk fault",
    "local shares of accounts checked while most disks failed",
    "local shares of accounts checked across a restart",
    "calendar advances",
    "calendars checked with a wrong clock",
    "minutes that began while all nodes were down",
    "accounts spent to the last unit",
    "accounts with an overdraft checked",
    "accounts with a waived loss",
    "accounts of a later period in a time zone",
    "accounts whose limit changed",
    "accounts with a grant or a reset",
    "accounts with a loss after a crash",
    "accounts with overage",
    "overage of soft limits checked to the unit",
    "soft limits used up",
    "credit that paid for an exhausted quota",
    "quotas and their credit checked to the unit",
    "keys whose credit paid before overage",
    "deductions of credit checked",
    "voids repeated",
    "voids of a partly spent grant",
    "rows of renamed quotas",
    "rows of renamed plans",
    "periods whose anchor changed",
    "closed periods checked",
    "periods that began with a scheduled plan",
    "scheduled plans applied in parts",
    "periods that began after a cancelled schedule",
    "periods that ended at a daylight saving change",
    "periods that ended after a daylight saving change",
    "periods across February with an anchor on day 29",
    "periods across February with an anchor on day 30",
    "periods across February with an anchor on day 31",
    "rows final during another key's long request",
    "rejections checked: tenant-suspended",
    "overruns booked",
    "overruns beyond the limit",
    "bills checked to the unit",
    "overage compared across a reset",
    "API keys created",
    "bills of money checked",
    "bills with a request that outlasted its period",
    "bills with a client's own deadline",
    "final rows checked",
    "rejections checked: quota-exhausted",
    "rejections checked: quota-reserved",
    "rejections checked: concurrency-exceeded",
    "requests that took the last slot",
    "TCP connections that took the last slot",
    "acknowledged reports checked",
    "reports replayed",
    "slots in use on a node that was cut off",
    "slots in use on a node that was paused",
    "slots in use on a node that was removed",
    "slots in use while their limit was lowered",
    "waits for a slot while other nodes took one",
    "late costs checked in token buckets",
    "metered responses: disconnect",
    "metered responses: truncated",
    "metered responses: overrun",
    "metered responses: no-usage",
    "requests served by a fallback",
    "bills with several models",
];

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_table_of_bounds_counts_seeds_and_lists_unreached_bounds() {
        let mut swept = Swept::default();
        assert_eq!(swept.bounds_table(), "");

        let bound = &bounds::ALL[0];
        let shrunk = Counts::from([(bound.shrunk_event(), 1)]);
        let reached = Counts::from([(bound.shrunk_event(), 1), (bound.reached_event(), 70)]);
        for counts in [shrunk, reached] {
            swept.add(Report { counts, ..Report::default() });
        }

        let table = Vec::from_iter(swept.bounds_table().split_whitespace()).join(" ");
        assert!(table.contains("draw_report_keys 2 1 drawn_keys 0 0"), "{table}");
    }
}
