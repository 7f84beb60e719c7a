//! Errors that prevent a simulation from running. An invariant violation is not an error: it is part of the
//! report.

use std::io;
use std::path::{Path, PathBuf};

use config::diagnostic::{Diagnostic, render};
use gateway_io::print::OutputError;
use loader::input::InputError;

use crate::machine::addresses::NODES_MAX;
use crate::mutants::MutantError;
use crate::plan::duration;
use crate::simulate::SimulateError;

/// Why a command failed. The exit code is 2.
#[derive(Debug, thiserror::Error)]
pub enum SimulatorError {
    #[error(transparent)]
    Plan(#[from] PlanError),
    #[error("{}", join(.0, "\n"))]
    Plans(Vec<PlanError>),
    #[error(
        "Seed {seed} does not yield a valid plan. Set the generated values explicitly in the file:\n{source}"
    )]
    Seed { seed: u64, source: PlanError },
    #[error("--trace, --log and --report need a single plan, but {count} were given.")]
    SeveralPlans { count: usize },
    #[error(transparent)]
    File(#[from] FileError),
    /// A simulation process could not be started, or could not write its files.
    #[error(transparent)]
    Process(#[from] io::Error),
    #[error(transparent)]
    Output(#[from] OutputError),
    #[error(transparent)]
    Mutant(#[from] MutantError),
    #[error(transparent)]
    Simulate(#[from] SimulateError),
}

/// Why a simulation plan could not be built.
#[derive(Debug, thiserror::Error)]
pub enum PlanError {
    #[error(transparent)]
    Read(#[from] FileError),
    #[error(transparent)]
    Input(#[from] InputError),
    #[error("{name} is valid, but cannot be simulated with the simulator's substitutions: {why}")]
    Unsupported { name: String, why: String },
    /// The plan and the files that it refers to, as far as they have errors.
    #[error("{}", join(.0, ""))]
    Invalid(Vec<InvalidFile>),
    #[error("A cluster must have 1 to {NODES_MAX} nodes, not {nodes}.")]
    NodeCount { nodes: u8 },
    #[error("A run may last at most one day, not {}.", duration::show(*for_ms))]
    TooLong { for_ms: u64 },
}

impl From<InvalidFile> for PlanError {
    fn from(file: InvalidFile) -> Self {
        Self::Invalid(vec![file])
    }
}

/// The diagnostics of one YAML file.
#[derive(Debug, thiserror::Error)]
#[error("{}", render(name, source_text, diagnostics))]
pub struct InvalidFile {
    name: String,
    source_text: String,
    diagnostics: Vec<Diagnostic>,
}

impl InvalidFile {
    pub fn new(name: &str, source_text: &str, diagnostics: Vec<Diagnostic>) -> Self {
        Self { name: name.to_owned(), source_text: source_text.to_owned(), diagnostics }
    }
}

#[derive(Debug, thiserror::Error)]
#[error("{}: {source}", path.display())]
pub struct FileError {
    path: PathBuf,
    source: io::Error,
}

impl FileError {
    /// For `map_err`.
    pub fn at(path: &Path) -> impl FnOnce(io::Error) -> Self {
        move |source| Self { path: path.to_owned(), source }
    }
}

fn join(errors: &[impl ToString], separator: &str) -> String {
    errors.iter().map(ToString::to_string).collect::<Vec<_>>().join(separator)
}
