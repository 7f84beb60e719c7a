//! The determinism check: runs a plan in two processes, with and without logging, and compares the histories.

use std::fs;
use std::path::Path;

use crate::plan::Plan;
use crate::run::process;
use crate::run::report::Files;

/// Runs a plan twice. Returns the first line that differs, or `None` if the histories are equal.
///
/// # Errors
/// If no process can be started, or a file cannot be read.
pub fn differs(plan: &Plan, folder: &Path) -> std::io::Result<Option<String>> {
    let file = |name: &str| Some(folder.join(format!("{}-{name}", plan.seed)));
    let logged = Files { trace: file("logged.history"), log: file("log"), ..Files::default() };
    let silent = Files { trace: file("silent.history"), ..Files::default() };

    let (one, other) = std::thread::scope(|scope| {
        let one = scope.spawn(|| process::run(plan, &logged));
        let other = process::run(plan, &silent);
        (one.join().expect("a run that fails is an error, and no panic"), other)
    });
    if one? != other? {
        return first_difference(&logged, &silent).map(Some);
    }

    for path in [logged.trace, logged.log, silent.trace].into_iter().flatten() {
        fs::remove_file(path)?;
    }
    Ok(None)
}

fn first_difference(one: &Files, other: &Files) -> std::io::Result<String> {
    let read = |files: &Files| fs::read_to_string(files.trace.as_ref().expect("a history was asked for"));
    let one = read(one)?;
    let other = read(other)?;
    let mut lines = one.lines().zip(other.lines()).enumerate();
    Ok(match lines.find(|(_, (a, b))| a != b) {
        Some((number, (a, b))) => format!("line {}:\n  {a}\n  {b}", number + 1),
        None => format!("{} lines against {}", one.lines().count(), other.lines().count()),
    })
}
