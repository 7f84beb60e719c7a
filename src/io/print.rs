//! Standard output and standard error. `println!` and `eprintln!` panic on a closed pipe or a full disk, so
//! commands use [`say!`](crate::say) and [`note!`](crate::note).
//!
//! If the pipe is closed, as in `quorumgate cluster status | head -1`, a command exits silently with the code
//! that shells report for SIGPIPE. It still cleans up what it has started.
//!
//! Output contains names and messages chosen by clients and other operators, so control characters are
//! escaped in everything printed here.

use std::io::{self, Write};
use std::process::ExitCode;
use std::sync::atomic::{AtomicBool, Ordering};

use config::printable;

use crate::log_queue::QueuedStderr;

/// 128 plus the signal number of SIGPIPE.
pub const EXIT_BROKEN_PIPE: u8 = 141;

static READER_GONE: AtomicBool = AtomicBool::new(false);

#[derive(Debug, thiserror::Error)]
#[error("Cannot write to standard output: {0}")]
pub struct OutputError(#[source] io::Error);

/// Prints a line to standard output. On failure, returns the error from the enclosing function.
#[macro_export]
macro_rules! say {
    ($($text:tt)*) => {
        $crate::print::output(&format!("{}\n", format_args!($($text)*)))?
    };
}

/// Prints a line to standard error, ignoring failures.
#[macro_export]
macro_rules! note {
    ($($text:tt)*) => {
        $crate::print::notice(&format!("{}\n", format_args!($($text)*)))
    };
}

/// Writes `text` to standard output in a single write, so that a reader of the first line receives the rest
/// too.
///
/// # Errors
/// If it cannot be written. The caller returns this error, and [`failed`] decides whether to report it.
pub fn output(text: &str) -> Result<(), OutputError> {
    write_output(&printable::lines(text))
}

/// Like [`output`], but first erases the last `lines` lines of a terminal.
pub fn redraw(lines: usize, text: &str) -> Result<(), OutputError> {
    let erase = if lines > 0 { format!("\x1b[{lines}A\x1b[J") } else { String::new() };
    write_output(&(erase + &printable::lines(text)))
}

fn write_output(text: &str) -> Result<(), OutputError> {
    let mut output = io::stdout().lock();
    output.write_all(text.as_bytes()).and_then(|()| output.flush()).map_err(|error| {
        if error.kind() == io::ErrorKind::BrokenPipe {
            READER_GONE.store(true, Ordering::Release);
        }
        OutputError(error)
    })
}

/// Writes `text` to standard error.
pub fn notice(text: &str) {
    // There is nowhere to report a failure. Standard error may be on the same full disk.
    let _ = QueuedStderr.write_all(printable::lines(text).as_bytes());
}

/// Overwrites the current line of standard error, which must be a terminal.
pub fn progress(line: &str) {
    let _ = write!(io::stderr(), "\r{}", printable::line(line));
}

/// Prints the error that ends a program, unless the pipe is closed, and returns the exit code.
pub fn failed(line: &str) -> ExitCode {
    if READER_GONE.load(Ordering::Acquire) {
        return ExitCode::from(EXIT_BROKEN_PIPE);
    }
    note!("{}", line.trim_end());
    ExitCode::from(2)
}
