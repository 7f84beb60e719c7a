//! Runs the CLI, and checks its outcome.

use std::path::Path;
use std::process::{Command, Output};

use super::assert_timing;

/// The errors of a command that meets an election or a stalled majority.
const NO_LEADER: [&str; 6] = [
    "majority of the voters are unknown",
    "no quorum",
    "there is no leader",
    "the leader did not respond in time",
    "timed out before confirming it",
    "voters would be running",
];
/// The warning about a node that acknowledges a committed change too late.
pub const UNCONFIRMED: &str = "has not confirmed it";

pub fn quorumgate(folder: &Path, args: &[&str]) -> Output {
    Command::new(env!("CARGO_BIN_EXE_quorumgate"))
        .args(args)
        .current_dir(folder)
        .output()
        .expect("the binary was built")
}

fn mentions(output: &Output, messages: &[&str]) -> bool {
    let streams = [&output.stdout, &output.stderr].map(|bytes| String::from_utf8_lossy(bytes)).concat();
    messages.iter().any(|message| streams.contains(message))
}

fn failed_with(output: &Output, messages: &[&str]) -> bool {
    !output.status.success() && mentions(output, messages)
}

/// Whether the leader or another node did not respond to a command in time.
pub fn has_timed_out(output: &Output) -> bool {
    failed_with(output, &NO_LEADER) || mentions(output, &[UNCONFIRMED])
}

/// Marks it as timing if a command failed for lack of a leader.
#[track_caller]
pub fn assert_had_leader(output: &Output) {
    assert_timing!(!failed_with(output, &NO_LEADER), "{output:?}");
}

/// Asserts that a command succeeded, and returns its trimmed standard output. A timeout within the cluster
/// is marked as timing.
#[track_caller]
pub fn ok(output: &Output) -> String {
    assert_timing!(!has_timed_out(output), "{output:?}");
    assert!(output.status.success(), "{output:?}");
    String::from_utf8_lossy(&output.stdout).trim().to_owned()
}

/// Asserts that a command failed with `why` in its standard error.
#[track_caller]
pub fn assert_fails(output: &Output, why: &str) {
    let stderr = String::from_utf8_lossy(&output.stderr);
    if !stderr.contains(why) {
        assert_had_leader(output);
    }
    assert!(!output.status.success() && stderr.contains(why), "{why:?} is missing in {output:?}");
}
