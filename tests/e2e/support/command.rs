//! Runs the CLI, and checks its outcome.

use std::path::Path;
use std::process::{Command, Output};

pub fn quorumgate(folder: &Path, args: &[&str]) -> Output {
    Command::new(env!("CARGO_BIN_EXE_quorumgate"))
        .args(args)
        .current_dir(folder)
        .output()
        .expect("the binary was built")
}

/// Asserts that a command succeeded, and returns its trimmed standard output.
pub fn ok(output: &Output) -> String {
    assert!(output.status.success(), "{output:?}");
    String::from_utf8_lossy(&output.stdout).trim().to_owned()
}

/// Asserts that a command failed with `why` in its standard error.
pub fn assert_fails(output: &Output, why: &str) {
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(!output.status.success() && stderr.contains(why), "{why:?} is missing in {output:?}");
}
