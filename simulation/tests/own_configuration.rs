//! Runs a gateway configuration and faults that were not made for the simulator: `examples/`.

use std::path::{Path, PathBuf};
use std::process::{Command, Output};

use quorumgate_simulation::Simulation;

fn examples() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("examples")
}

fn simulator(args: &[&str]) -> Output {
    let ran =
        Command::new(env!("CARGO_BIN_EXE_quorumgate-simulation")).args(args).current_dir(examples()).output();
    ran.expect("the simulator was built with this test")
}

fn text(output: &Output) -> String {
    format!("{}{}", String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr))
}

/// Much shorter than the example's outage, which `library.rs` runs.
const SHORT_OUTAGE: &str = "{for: 3s, calm: 2s, nodes: 1, faults: [at 200ms pause node-1 for 100ms], \
    traffic: [{route: orders, tenant: acme, rate: 10/s}, \
    {route: orders, tenant: mallory, rate: 5/s, token: forged}]}";

#[test]
fn the_files_their_printed_plan_and_the_library_give_the_same_history() {
    // given a printed plan, which needs no other file
    let folder = tempfile::tempdir().expect("a temporary folder");
    let [faults, plan] = ["faults.yaml", "plan.yaml"].map(|name| folder.path().join(name));
    std::fs::write(&faults, SHORT_OUTAGE).expect("the folder exists");
    let args = ["run", "--gateway", "gateway.yaml", "--faults", &faults.to_string_lossy(), "--seed", "7"];
    let printed = simulator(&[&args[..], &["--plan"]].concat());
    assert!(printed.status.success(), "{}", text(&printed));
    std::fs::write(&plan, &printed.stdout).expect("the folder exists");

    // when the files run, and the plan, and the files through the library
    let by_files = simulator(&args);
    let by_plan = simulator(&["replay", &plan.to_string_lossy()]);
    let simulation = Simulation::default().gateway(examples().join("gateway.yaml")).faults(&faults).seed(7);
    let by_library = simulation.run().expect("the files are good");

    // then all pass with the same history, and clients were admitted
    let output = text(&by_files);
    assert!(by_files.status.success() && by_plan.status.success(), "{output}");
    assert_eq!(output, text(&by_plan));
    assert!(output.contains(&format!("history {} ", by_library.history)), "{output}");
    let admissions = output.split(" admissions").next().and_then(|before| before.rsplit(' ').next());
    assert!(admissions.is_some_and(|count| count.parse::<u32>().is_ok_and(|count| count > 20)), "{output}");
}

/// Runs the example's gateway configuration with these expectations. Returns the exit code, the output and
/// the JUnit file.
fn expecting(name: &str, text_of_it: &str) -> (Option<i32>, String, String) {
    let file = |ending: &str| {
        std::env::temp_dir().join(format!("quorumgate-expecting-{name}-{}.{ending}", std::process::id()))
    };
    let expect = file("yaml");
    let junit = file("xml");
    let faults = file("faults.yaml");
    std::fs::write(&faults, SHORT_OUTAGE).expect("the folder exists");
    std::fs::write(&expect, text_of_it).expect("the folder exists");
    let args = ["run", "--gateway", "gateway.yaml", "--faults", &faults.to_string_lossy()];
    let files = ["--expect", &expect.to_string_lossy(), "--junit", &junit.to_string_lossy()];
    let ran = simulator(&[&args[..], &files].concat());
    let verdicts = std::fs::read_to_string(&junit).unwrap_or_default();
    std::fs::remove_file(&expect).expect("it was written");
    std::fs::remove_file(&faults).expect("it was written");
    let _ = std::fs::remove_file(&junit);
    (ran.status.code(), text(&ran), verdicts)
}

#[test]
fn an_expectation_that_is_met_is_a_success_and_one_that_is_not_has_a_code_of_its_own() {
    let (code, output, verdicts) = expecting("met", "expect: [{admitted: 0, tenant: mallory}]");
    assert_eq!(code, Some(0), "{output}");
    assert!(output.contains("as expected: admitted 0, tenant mallory: found 0 of"), "{output}");
    assert!(verdicts.contains("tests=\"2\"") && verdicts.contains("failures=\"0\""), "{verdicts}");
    let (code, output, verdicts) =
        expecting("unmet", "expect: [{served: 100%, tenant: mallory}, {recovery: at most 1m}]");
    assert_eq!(code, Some(3), "{output}");
    assert!(output.contains("NOT AS EXPECTED: served 100%, tenant mallory: found 0.000% (0 of"), "{output}");
    assert!(
        output.contains("as expected: recovery at most 60s") && !output.contains("VIOLATION"),
        "{output}"
    );
    assert!(verdicts.contains("tests=\"3\"") && verdicts.contains("failures=\"1\""), "{verdicts}");
    let code =
        simulator(&["run", "--seed", "1", "--for", "3s", "--calm", "--log", "/nowhere/at/all"]).status.code();
    assert_eq!(code, Some(2), "a file that cannot be written is not a violation");
    let (code, output, verdicts) = expecting("wrong", "expect: [{served: much}]");
    assert_eq!((code, verdicts.as_str()), (Some(2), ""), "{output}");
    assert!(output.contains("expect[0].served: found \"much\", expected requests"), "{output}");
}

#[test]
fn an_outage_that_did_not_happen_is_not_as_expected() {
    // given a plan that kills a node that is down already, and an expectation that is met
    let plan = std::env::temp_dir().join(format!("quorumgate-missed-{}.yaml", std::process::id()));
    let text_of_it = "{for: 9s, calm: 5s, nodes: 3, expect: [{recovery: at most 1m}], \
        traffic: [{route: orders, tenant: tenant-0, rate: 2/s}], \
        faults: [at 1s kill node-2 for 2s, at 2s kill node-2 for 1s]}";
    std::fs::write(&plan, text_of_it).expect("the folder exists");
    let ran = simulator(&["replay", &plan.to_string_lossy()]);
    std::fs::remove_file(&plan).expect("it was written");
    // then the run is not as expected
    assert_eq!(ran.status.code(), Some(3), "{}", text(&ran));
    assert!(
        text(&ran).contains("NOT AS EXPECTED: at 2s kill node-2 for 1s happens: found no node"),
        "{}",
        text(&ran)
    );
}

#[test]
fn a_fault_at_the_start_of_the_fault_free_period_is_reported_as_not_injected() {
    // given one fault just before that period, one at its start, and an expectation that is met
    let plan = std::env::temp_dir().join(format!("quorumgate-too-late-{}.yaml", std::process::id()));
    let yaml = "{for: 3s, calm: 2s, nodes: 1, expect: [{recovery: at most 1m}], \
        faults: [at 999ms wall-jump node-1 by +1s, at 1s wall-jump node-1 by +2s]}";
    std::fs::write(&plan, yaml).expect("the folder exists");

    // when the plan runs
    let ran = simulator(&["replay", &plan.to_string_lossy()]);
    std::fs::remove_file(&plan).expect("it was written");

    // then it passes, and only the second fault is reported
    let output = text(&ran);
    assert!(ran.status.success(), "{output}");
    let skipped: Vec<&str> = output.lines().filter_map(|line| line.strip_prefix("not injected: ")).collect();
    assert_eq!(skipped, ["at 1s wall-jump node-1 by +2s"], "{output}");
}

#[test]
fn errors_are_reported_with_their_positions() {
    let ran = simulator(&["run", "--gateway", "outage.yaml"]);
    assert_eq!(ran.status.code(), Some(2));
    assert!(
        text(&ran).contains("outage.yaml:2:1: error: for: found the unknown key \"for\""),
        "{}",
        text(&ran)
    );
}
