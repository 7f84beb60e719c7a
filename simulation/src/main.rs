//! The simulator's binary.

use std::process::ExitCode;

#[cfg(target_os = "linux")]
fn main() -> ExitCode {
    quorumgate_simulation::command::main()
}

#[cfg(not(target_os = "linux"))]
fn main() -> ExitCode {
    gateway_io::print::failed(
        "The simulator needs Linux. `quorumgate simulate FILE` shows how to run it in the container image.",
    )
}
