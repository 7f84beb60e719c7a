//! Chooses the allocator, and reads the command line.

use std::process::ExitCode;
use std::time::Duration;

use clap::Parser;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

const RELEASE_MEMORY_EVERY: Duration = Duration::from_secs(5);

/// Gives free memory back to the system. The allocator does so by itself only while it is busy.
fn release_memory() {
    // The allocator ignores a thread that has never used it.
    std::hint::black_box(Box::new(0));
    loop {
        std::thread::sleep(RELEASE_MEMORY_EVERY);
        mimalloc::collect(true);
    }
}

fn main() -> ExitCode {
    let cli = quorumgate::command::Cli::parse();
    // Without the thread, memory is given back later.
    let _ = std::thread::Builder::new().name("memory".to_owned()).spawn(release_memory);
    let format = cli.output;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let ended = match runtime {
        Ok(runtime) => runtime.block_on(cli.carry_out()),
        Err(error) => Err(format!("starting the runtime: {error}")),
    };
    ended.unwrap_or_else(|why| quorumgate::command::print::failed("quorumgate", format, &why))
}
