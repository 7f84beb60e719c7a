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

/// Event counts that were renamed: the current description and the released one.
const RELEASED_COUNTS: [(&str, &str); 26] = [
    ("status polls after recovery", "looks at nodes long after all faults"), // released
    ("JWKS fetches", "questions for published keys"),                        // released
    ("requests that need removed access", "requests by what was taken away"), // released
    ("trials rolled back", "changes tried out and gone"),                    // released
    ("configurations rejected for missing keys", "configurations that the asked node could not use"), // released
    ("writes to a full disk", "writes without room"), // released
    ("node restarts", "nodes started again"),         // released
    ("process exits", "processes ended by themselves"), // released
    ("requests timed out", "requests without an answer"), // released
    ("requests without a valid token", "requests without a good token"), // released
    ("responses during quorum loss", "answers of nodes long without a majority"), // released
    ("non-member join requests", "strangers that asked to be let in"), // released
    ("non-member calls rejected", "strangers refused"), // released
    ("non-member calls without a response", "strangers without an answer"), // released
    ("membership changes started", "changes of members begun"), // released
    ("membership changes rejected", "changes of members refused"), // released
    ("faults not injected", "faults that did not happen"), // released
    ("admissions checked", "admissions judged"),      // released
    ("buckets checked", "buckets judged"),            // released
    ("admissions checked under excessive clock drift", "admissions judged under clocks beyond their bound"), // released
    ("revisions activated", "editions in force"), // released
    ("safe requests during an endpoint fault", "safe requests beside a sick endpoint"), // released
    ("fault: revision", "fault: edition"),        // released
    ("fault: slowloris", "fault: dawdlers"),      // released
    ("fault: clients-cut-off", "fault: callers-cut-off"), // released
    ("fault: non-member", "fault: stranger"),     // released
];

impl Report {
    /// Adds the released descriptions of renamed counts, which callers of the library may look up.
    pub(crate) fn with_released_counts(mut self) -> Self {
        let by_status = self.counts.iter().filter_map(|(name, count)| {
            let status: u16 = name.strip_prefix("responses ")?.parse().ok()?;
            Some((format!("answers {status}"), *count))
        });
        let by_status: Vec<_> = by_status.collect();
        self.counts.extend(by_status);
        for (current, released) in RELEASED_COUNTS {
            if let Some(&count) = self.counts.get(current) {
                self.counts.insert(released.to_owned(), count);
            }
        }
        self
    }

    /// The released alias of [`Report::assert_passed`].
    pub fn assert_kept(&self) {
        self.assert_passed();
    }

    /// Asserts that all invariants held and all expectations were met.
    ///
    /// # Panics
    /// Otherwise, with the events that preceded the violation.
    pub fn assert_passed(&self) {
        if let Some(Violation { promise: invariant, how, at_ms, last }) = &self.broken {
            let seed = self.seed;
            assert!(!self.is_unexpected(), "seed {seed} did not go as expected: {how}");
            panic!("seed {seed} violates {invariant} at {at_ms} ms: {how}\n{}", last.join("\n  "));
        }
    }

    /// Whether all invariants held, but an expectation was not met.
    pub fn is_unexpected(&self) -> bool {
        self.broken.as_ref().is_some_and(|broken| broken.promise == UNMET)
    }
}

/// The name under which unmet expectations are reported.
pub const UNMET: &str = "expected";

/// The released alias of [`Violation`].
pub type Broken = Violation;

/// An invariant violation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Violation {
    /// The name of the invariant.
    pub promise: String,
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
        &self.promise
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn renamed_counts_keep_their_released_descriptions() {
        let counts = Counts::from([("responses 429".to_owned(), 3), ("node restarts".to_owned(), 2)]);
        let counts = Report { counts, ..Report::default() }.with_released_counts().counts;
        let expected =
            [("answers 429", 3), ("node restarts", 2), ("nodes started again", 2), ("responses 429", 3)];
        assert_eq!(counts, Counts::from(expected.map(|(name, count)| (name.to_owned(), count))));
    }
}
