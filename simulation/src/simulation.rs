//! The library entry point, used by Rust tests and by the command line.

use std::path::{Path, PathBuf};
use std::time::Duration;

use crate::error::{FileError, PlanError, SimulatorError};
use crate::faults;
use crate::plan::{Flags, Plan};
use crate::revision::Revision;
use crate::run::process;
use crate::run::report::{Files, Report};
use crate::setup::Workload;

/// Builds and runs a simulation from gateway configurations, faults, expectations, and a seed for everything
/// else.
///
/// ```no_run
/// use quorumgate_simulation::Simulation;
///
/// let ran = Simulation::default()
///     .gateway("gateway.yaml")
///     .faults("outage.yaml")
///     .expect("expect.yaml")
///     .seed(7)
///     .run();
/// ran.expect("the files are valid").assert_passed();
/// ```
///
/// Each run re-executes the current binary as a child process, so its history is the same as on the command
/// line. The binary must be built with `--cfg tokio_unstable`, for Linux on x86-64 or arm64.
#[derive(Clone, Debug, Default)]
pub struct Simulation {
    pub(crate) gateway: Vec<PathBuf>,
    pub(crate) faults: Option<PathBuf>,
    pub(crate) expect: Option<PathBuf>,
    pub(crate) seed: Option<u64>,
    pub(crate) nodes: Option<u8>,
    pub(crate) for_ms: Option<u64>,
    pub(crate) workload: Option<Workload>,
    /// The enabled fault kinds. `None` enables all.
    pub(crate) kinds: Option<Vec<&'static str>>,
    pub(crate) report: Option<PathBuf>,
}

impl Simulation {
    /// Uses this gateway configuration, a file or a directory, instead of generated ones. If called several
    /// times, the `revision` fault applies them in order.
    #[must_use]
    pub fn gateway(mut self, file: impl AsRef<Path>) -> Self {
        self.gateway.push(file.as_ref().to_owned());
        self
    }

    /// Uses this simulation plan: faults, clients, expectations or a complete run. Anything omitted is
    /// generated from the seed.
    #[must_use]
    pub fn faults(self, file: impl AsRef<Path>) -> Self {
        Self { faults: Some(file.as_ref().to_owned()), ..self }
    }

    /// Overrides the plan's expectations.
    #[must_use]
    pub fn expect(self, file: impl AsRef<Path>) -> Self {
        Self { expect: Some(file.as_ref().to_owned()), ..self }
    }

    /// Sets the seed, which determines everything that the files leave open.
    #[must_use]
    pub fn seed(self, seed: u64) -> Self {
        Self { seed: Some(seed), ..self }
    }

    /// Sets the initial number of nodes, 1 to 7.
    #[must_use]
    pub fn nodes(self, nodes: u8) -> Self {
        Self { nodes: Some(nodes), ..self }
    }

    /// How long clients send requests, in simulated time; whole milliseconds.
    #[must_use]
    pub fn lasting(self, time: Duration) -> Self {
        Self { for_ms: Some(u64::try_from(time.as_millis()).unwrap_or(u64::MAX)), ..self }
    }

    /// Disables all faults.
    #[must_use]
    pub fn calm(self) -> Self {
        Self { kinds: Some(Vec::new()), ..self }
    }

    /// Writes an HTML report to `file`.
    #[must_use]
    pub fn report(self, file: impl AsRef<Path>) -> Self {
        Self { report: Some(file.as_ref().to_owned()), ..self }
    }

    /// Runs the simulation. An invariant violation is part of the report, not an error.
    ///
    /// # Errors
    /// The diagnostics of all invalid files, or why the process could not be started.
    pub fn run(&self) -> Result<Report, String> {
        self.try_run().map_err(|error| error.to_string())
    }

    fn try_run(&self) -> Result<Report, SimulatorError> {
        let plan = self.load()?.plan(self.seed)?;
        let files = Files { report: self.report.clone(), ..Files::default() };
        Ok(process::run(&plan, &files)?)
    }

    /// Reads the files.
    pub(crate) fn load(&self) -> Result<PlanSource, PlanError> {
        let read = |file: &PathBuf| {
            let name = file.display().to_string();
            let text = gateway_io::bounded_read::string(file).map_err(FileError::at(file))?;
            Ok::<_, FileError>((name, text))
        };
        let gateway = self.gateway.iter().map(|path| Revision::load(path, &[])).collect::<Result<_, _>>()?;
        let kinds = self.kinds.clone().unwrap_or_else(|| faults::NAMES.to_vec());
        let expect = self.expect.as_ref().map(read).transpose()?;
        let flags = Flags {
            seed: None,
            nodes: self.nodes,
            for_ms: self.for_ms,
            workload: self.workload,
            is_varied: false,
            kinds,
            gateway,
            expect,
        };
        Ok(PlanSource { flags, file: self.faults.clone() })
    }
}

/// All inputs of a plan except the seed.
pub(crate) struct PlanSource {
    flags: Flags,
    file: Option<PathBuf>,
}

impl PlanSource {
    pub(crate) fn plan(&self, seed: Option<u64>) -> Result<Plan, PlanError> {
        let is_generated =
            self.file.is_none() && self.flags.gateway.is_empty() && self.flags.expect.is_none();
        let workload = self.flags.workload.or(is_generated.then(|| Workload::of_seed(seed.unwrap_or(0))));
        let flags = Flags { seed, workload, is_varied: is_generated, ..self.flags.clone() };
        self.file.as_ref().map_or_else(|| Plan::of(&flags), |file| Plan::read_with(file, &flags))
    }
}
