//! `quorumgate demo` passes beside the other tests, and its output fits a terminal.

use std::path::Path;

use crate::support::{ok, quorumgate};

/// Runs a short load test that must pass, and returns its output.
fn demo(flags: &[&str]) -> String {
    let args = [&["demo", "--duration", "10s"], flags].concat();
    let output = ok(&quorumgate(Path::new(env!("CARGO_MANIFEST_DIR")), &args));

    // The path of the temporary directory can have any length.
    let mut lines = output.lines().filter(|line| !line.contains("quorumgate-demo-"));
    assert!(lines.all(|line| line.chars().count() <= 100), "{output}");
    output
}

#[test]
fn the_cluster_keeps_its_limits_and_serves_after_the_leader_is_killed() {
    let output = demo(&["--kill", "leader"]);

    assert!(output.contains("PASS  the other nodes served requests after the leader was killed"), "{output}");
    assert!(output.contains("waited for the cluster"), "{output}");
    assert!(output.contains("A second one, per-client, allows each client 500/s."), "{output}");
}

#[test]
fn a_rolling_upgrade_and_downgrade_keep_the_limits_and_drop_no_connection() {
    // The nodes upgrade to the same binary, the only one available here.
    let output = demo(&["--upgrade-from", env!("CARGO_BIN_EXE_quorumgate")]);

    let restarts = ["runs the new binary", "runs the old binary"].map(|line| output.matches(line).count());
    assert_eq!(restarts, [5, 2], "{output}");
    assert!(output.contains("PASS  every node served requests after the upgrade"), "{output}");
}
