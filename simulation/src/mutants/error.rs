//! Errors of mutation testing.

use std::io;
use std::path::PathBuf;

use super::patch::{FIELDS, FOLDER, GUARD};
use crate::error::{FileError, PlanError};

#[derive(Debug, thiserror::Error)]
pub enum MutantError {
    #[error("{} has no {FOLDER}. Run this command in the quorumgate repository.", root.display())]
    NotInRepository { root: PathBuf },
    #[error("There is no mutant named {name}. Choose one of {}.", known.join(", "))]
    Unknown { name: String, known: Vec<String> },
    #[error("{}: {source}", path.display())]
    Header { path: PathBuf, source: HeaderError },
    #[error("{}:{line}: {source}; remove the line", path.display())]
    Results { path: PathBuf, line: usize, source: serde_json::Error },
    #[error("Cannot run {program}: {source}")]
    Spawn { program: String, source: io::Error },
    #[error("git failed:\n{output}")]
    Git { output: String },
    #[error(
        "{name} does not apply to commit {commit} after the patches before it. Regenerate it with \
         {FOLDER}/refresh.py.\n{source}"
    )]
    StalePatch { name: String, commit: String, source: Box<Self> },
    #[error("The mutants do not compile. Fix the patch that changes this code:\n{output}")]
    Build { output: String },
    #[error("The test command failed, but no test did:\n{output}")]
    NoFailedTest { output: String },
    #[error("The test fails even without the mutant:\n{output}")]
    BaselineTestFails { output: String },
    #[error("Seed {seed} violates {invariant} even without the mutant: {description}")]
    BaselineFails { seed: u64, invariant: String, description: String },
    #[error(transparent)]
    Plan(#[from] PlanError),
    #[error(transparent)]
    File(#[from] FileError),
    #[error(transparent)]
    Process(#[from] io::Error),
}

/// A mutant patch with an invalid header, or without a guarded diff.
#[derive(Debug, thiserror::Error)]
pub enum HeaderError {
    #[error("no line starts with `diff --git`")]
    NoDiff,
    #[error("no added line contains `{GUARD}`, so the change would also affect every other mutant")]
    NoGuard,
    #[error("found {line:?} in the header, expected `# FIELD: VALUE`")]
    Syntax { line: String },
    #[error("unknown or duplicate field {field:?}, expected each of {} once", FIELDS.join(", "))]
    UnexpectedField { field: String },
    #[error("the field {field:?} is missing")]
    MissingField { field: &'static str },
    #[error("found the name {found:?}, expected the file's name {file:?}")]
    Name { found: String, file: String },
    #[error(
        "found search {search:?}, expected `random [WORKLOAD]`, `plan FILE`, or `test COMMAND` with a \
         `cargo test` without a bare --"
    )]
    Search { search: String },
}
