//! Results as JUnit XML, for CI.

use std::path::Path;

use quick_junit::{NonSuccessKind, TestCase, TestCaseStatus, TestSuite};

use crate::error::FileError;
use crate::run::report::{Report, Violation};

/// One plan: a case for all invariants, and one for each expectation.
pub fn of_plan(name: &str, report: &Report) -> TestSuite {
    let mut suite = TestSuite::new(name);
    let broken = if report.is_unexpected() { None } else { report.broken.as_ref() };
    suite.add_test_case(case(name, "all invariants hold", broken.map(failure)));

    for outcome in &report.expected {
        let unmet =
            if outcome.met { None } else { Some((format!("found {}", outcome.found), String::new())) };
        suite.add_test_case(case(name, &outcome.expected, unmet));
    }
    suite
}

/// A result that has no bound: one case that passes, with `details` as its output.
pub fn of_result(name: &str, result: &str, details: &str) -> TestSuite {
    let mut case = case(name, result, None);
    case.set_system_out(details);
    let mut suite = TestSuite::new(name);
    suite.add_test_case(case);
    suite
}

/// A sweep: a case for each seed.
pub fn of_sweep(seeds: impl Iterator<Item = u64>, broken: &[Report]) -> TestSuite {
    let mut suite = TestSuite::new("sweep");
    for seed in seeds {
        let broken =
            broken.iter().find(|report| report.seed == seed).and_then(|report| report.broken.as_ref());
        suite.add_test_case(case("sweep", &format!("seed {seed}"), broken.map(failure)));
    }
    suite
}

/// # Errors
/// If the file cannot be written.
pub fn write(file: &Path, suites: Vec<TestSuite>) -> Result<(), FileError> {
    let mut report = quick_junit::Report::new("quorumgate-simulation");
    report.add_test_suites(suites);
    let xml = report.to_string().map_err(std::io::Error::other);
    xml.and_then(|xml| std::fs::write(file, xml)).map_err(FileError::at(file))
}

/// A failure's one-line message and its details.
fn failure(broken: &Violation) -> (String, String) {
    (format!("{} at {} ms: {}", broken.invariant, broken.at_ms, broken.how), broken.last.join("\n"))
}

fn case(class: &str, name: &str, failure: Option<(String, String)>) -> TestCase {
    let status = match failure {
        None => TestCaseStatus::success(),
        Some((message, description)) => {
            let mut status = TestCaseStatus::non_success(NonSuccessKind::Failure);
            status.set_message(message).set_description(description);
            status
        }
    };

    let mut case = TestCase::new(name, status);
    case.set_classname(class);
    case
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::invariant::expectations::Outcome;

    #[test]
    fn violations_and_unmet_expectations_fail_separate_cases() {
        let broken = |invariant: &str| Violation {
            invariant: invariant.to_owned(),
            how: "a < b & c".to_owned(),
            at_ms: 7,
            last: vec!["one".to_owned(), "two".to_owned()],
        };
        let kept = Report { seed: 1, ..Report::default() };
        let lost = Report { seed: 2, broken: Some(broken("exact")), ..Report::default() };
        let outcome = |met| Outcome { expected: format!("refused {met}"), found: "3 of 4".to_owned(), met };
        let expected = vec![outcome(true), outcome(false)];
        let unmet =
            Report { seed: 3, broken: Some(broken(crate::run::UNMET)), expected, ..Report::default() };
        let failures = |suite: &TestSuite| (suite.tests, suite.failures);
        assert_eq!(failures(&of_plan("a", &kept)), (1, 0));
        assert_eq!(failures(&of_plan("b", &lost)), (1, 1));
        assert_eq!(failures(&of_plan("c", &unmet)), (3, 1), "its invariants hold");
        assert_eq!(failures(&of_sweep(0..5, std::slice::from_ref(&lost))), (5, 1));
        let file = std::env::temp_dir().join(format!("quorumgate-junit-{}.xml", std::process::id()));
        write(&file, vec![of_plan("b", &lost)]).expect("the disk has room");
        let text = std::fs::read_to_string(&file).expect("it was written");
        std::fs::remove_file(&file).expect("a child of this process");
        assert!(text.contains("exact at 7 ms: a &lt; b &amp; c") && text.contains("one\ntwo"), "{text}");
    }
}
