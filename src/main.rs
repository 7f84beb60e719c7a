//! Selects the allocator and runs the command line.

use std::ffi::c_long;
use std::process::ExitCode;
use std::time::Duration;

use clap::FromArgMatches;
use quorumgate::command::error::CommandError;
use quorumgate::command::{Cli, print};

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

const BLOCKING_SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(1);
const RELEASE_MEMORY_EVERY: Duration = Duration::from_secs(5);
/// Freed blocks of this size return to the operating system at once. A revision with 5,000 routes frees
/// several, which would otherwise pile up during frequent changes. Releasing all blocks at once would cost a
/// large response a page fault per 8 kB.
const RELEASE_AT_ONCE_KIB: c_long = 1 << 10;

/// Returns free memory to the operating system. The allocator only does so by itself while it is busy.
fn release_memory() {
    // The allocator ignores a thread that has never used it.
    std::hint::black_box(Box::new(0));
    loop {
        std::thread::sleep(RELEASE_MEMORY_EVERY);
        mimalloc::collect(true);
    }
}

fn main() -> ExitCode {
    let cli = Cli::from_arg_matches(&Cli::definition().get_matches()).unwrap_or_else(|error| error.exit());
    mimalloc::option_set(mimalloc::sys::mi_option_arena_purge_immediate_size, RELEASE_AT_ONCE_KIB);
    // Without the thread, memory is released later.
    let _ = std::thread::Builder::new().name("memory".to_owned()).spawn(release_memory);
    let format = cli.output;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let result = runtime.map_err(CommandError::io("start the runtime")).and_then(|runtime| {
        let result = runtime.block_on(cli.run());
        // Dropping the runtime would wait forever for a call to a disk that hangs.
        runtime.shutdown_timeout(BLOCKING_SHUTDOWN_TIMEOUT);
        result
    });
    let exit_code = result.unwrap_or_else(|error| print::failed(format, &error.to_string()));
    gateway_io::log_queue::flush();
    exit_code
}
