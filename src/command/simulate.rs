//! `quorumgate simulate` hands its arguments to `quorumgate-simulation`.
//!
//! The simulator is a second binary because it replaces the clock and the random numbers of its whole
//! process.

mod arguments;

use std::io;
use std::os::unix::process::CommandExt;
use std::process::Command;

pub use arguments::Arguments;
use gateway_io::note;

use super::error::CommandFailure;

const SIMULATOR: &str = "quorumgate-simulation";

#[derive(Debug, thiserror::Error)]
pub enum SimulatorError {
    #[error(
        "This command needs the program {SIMULATOR}, beside quorumgate or on the PATH. The Debian package \
         includes it. In a clone of the repository, run `cargo build --workspace --bin {SIMULATOR}`. \
         docs/start/install.md says how to install both programs."
    )]
    Missing,
    #[error(
        "The simulator needs Linux. Run it in the container image, with your files in the current \
         directory:\n\n  docker run --rm --user \"$(id -u)\" --volume \"$PWD:/files\" --workdir /files \
         quorumgate:{version} simulate gateway.yaml\n\ndocs/start/install.md says how to get the image.",
        version = env!("CARGO_PKG_VERSION")
    )]
    NeedsLinux,
    #[error("Cannot start {SIMULATOR}: {0}")]
    Start(io::Error),
}

impl CommandFailure for SimulatorError {}

/// Replaces this process with the simulator. Returns only if that fails.
pub fn exec() -> SimulatorError {
    if !cfg!(target_os = "linux") {
        return SimulatorError::NeedsLinux;
    }

    let beside = std::env::current_exe().map(|program| program.with_file_name(SIMULATOR));
    let simulator = beside.ok().filter(|path| path.is_file()).unwrap_or_else(|| SIMULATOR.into());

    let version = match Command::new(&simulator).arg("--version").output() {
        Ok(output) => String::from_utf8_lossy(&output.stdout).trim().to_owned(),
        Err(error) if error.kind() == io::ErrorKind::NotFound => return SimulatorError::Missing,
        Err(error) => return SimulatorError::Start(error),
    };
    let own_version = env!("CARGO_PKG_VERSION");
    if version != format!("{SIMULATOR} {own_version}") {
        note!(
            "warning: {version} simulates its own version of the gateway, not {own_version}. Install both \
             from the same release."
        );
    }

    // `--output` may precede the command.
    let mut arguments = Vec::from_iter(std::env::args_os().skip(1));
    if let Some(index) = arguments.iter().position(|argument| argument == "simulate") {
        arguments[..=index].rotate_right(1);
    }
    SimulatorError::Start(Command::new(simulator).args(arguments).exec())
}
