//! The result of a run.

use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use crate::history::recorder::Counts;
use crate::invariant::expectations::Outcome;
use crate::run::tally::Tally;

/// Optional output files of a run.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Files {
    /// The history.
    pub trace: Option<PathBuf>,
    /// The nodes' logs.
    pub log: Option<PathBuf>,
    /// The HTML page.
    pub report: Option<PathBuf>,
    /// Whether [`Run::charts`] is filled in.
    pub has_charts: bool,
}

/// Everything that the process of a run returns.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Run {
    pub report: Report,
    pub tally: Tally,
    /// The sections of its HTML page.
    pub charts: String,
}

/// The result of a run.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Report {
    /// The plan's seed.
    pub seed: u64,
    /// The history's hash, in hexadecimal.
    pub history: String,
    /// The number of events in the history.
    pub lines: u64,
    /// From the start of the first process until the last client finished.
    pub simulated_ms: u64,
    /// Event counts, by description.
    pub counts: Counts,
    /// The outcome of each expectation. If there are any, every fault of the plan must also have been
    /// injected.
    pub expected: Vec<Outcome>,
    /// Faults that could not be injected.
    pub skipped: Vec<String>,
    /// The first violation, or `None` if all invariants held and all expectations were met.
    pub broken: Option<Violation>,
}

impl Report {
    /// Asserts that all invariants held and all expectations were met.
    ///
    /// # Panics
    /// Otherwise, with the events that preceded the violation.
    pub fn assert_passed(&self) {
        if let Some(Violation { invariant, how, at_ms, last }) = &self.broken {
            let seed = self.seed;
            assert!(!self.is_unexpected(), "seed {seed} did not go as expected: {how}");
            panic!("seed {seed} violates {invariant} at {at_ms} ms: {how}\n{}", last.join("\n  "));
        }
    }

    /// Whether all invariants held, but an expectation was not met.
    pub fn is_unexpected(&self) -> bool {
        self.broken.as_ref().is_some_and(|broken| broken.invariant == UNMET)
    }
}

/// The name under which unmet expectations are reported.
pub const UNMET: &str = "expected";

/// An invariant violation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Violation {
    pub(crate) invariant: String,
    /// A description of the violation.
    pub how: String,
    /// True time since the start of the run.
    pub at_ms: u64,
    /// What happened until then to the key that the violation concerns, and to the cluster, as lines of text.
    pub last: Vec<String>,
}

impl Violation {
    /// The name of the violated invariant.
    pub fn invariant(&self) -> &str {
        &self.invariant
    }
}
