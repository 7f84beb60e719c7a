//! The library runs simulations from tests in Rust.

use std::path::{Path, PathBuf};
use std::time::Duration;

use quorumgate_simulation::Simulation;

fn example(file: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("examples").join(file)
}

#[test]
fn the_examples_violate_no_invariant_and_go_as_the_manual_shows() {
    let simulation = Simulation::default().gateway(example("gateway.yaml")).faults(example("outage.yaml"));

    let ran = simulation.expect(example("expect.yaml")).seed(7).run().expect("the files are good");

    ran.assert_passed();
    assert!(!ran.expected.is_empty() && ran.expected.iter().all(|outcome| outcome.met), "{:?}", ran.expected);
    let manual = include_str!("../../docs/simulator/plans.md");
    let is_shown = |expected: &str| manual.contains(&format!("\nas expected: {expected}: found "));
    assert!(ran.expected.iter().all(|outcome| is_shown(&outcome.expected)), "{:?}", ran.expected);
}

#[test]
#[should_panic(expected = "did not go as expected: served 100%")]
fn what_is_not_as_expected_fails_a_test() {
    let calm = Simulation::default().seed(1).nodes(1).lasting(Duration::from_secs(3)).calm();
    let file = std::env::temp_dir().join(format!("quorumgate-library-{}.yaml", std::process::id()));
    std::fs::write(&file, "expect: [{served: 100%}]").expect("the folder exists");
    let ran = calm.expect(&file).run();
    std::fs::remove_file(&file).expect("it was written");
    ran.expect("the file is good").assert_passed();
}
