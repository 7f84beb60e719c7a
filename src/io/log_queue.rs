//! A bounded queue in front of standard error, so that a log collector that stops reading blocks no request.
//!
//! Threads enqueue whole lines, and a dedicated thread writes them. While the queue is full, new lines are
//! dropped and counted.

use std::backtrace::{Backtrace, BacktraceStatus};
use std::io::{self, Write};
use std::panic::PanicHookInfo;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use config::redaction::REDACTED;
use parking_lot::{Condvar, Mutex};

use crate::redactor;

/// About 5,000 lines. The batch that is being written can be as large.
const QUEUE_BYTES_MAX: usize = 1 << 20;
const EXIT_FLUSH_TIMEOUT: Duration = Duration::from_secs(2);
const PANIC_FLUSH_TIMEOUT: Duration = Duration::from_millis(100);

static QUEUE: LogQueue = LogQueue::new();
static IS_STARTED: AtomicBool = AtomicBool::new(false);

/// Standard error. After [`start`], a write never blocks, and is either queued or dropped as a whole.
pub struct QueuedStderr;

impl Write for QueuedStderr {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if IS_STARTED.load(Ordering::Relaxed) {
            QUEUE.push(bytes);
        } else {
            io::stderr().write_all(bytes)?;
        }
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Starts the writer thread, and queues panic messages too. Call it once, and call [`flush`] before the
/// process exits.
///
/// # Errors
/// If the thread cannot be started.
pub fn start() -> io::Result<()> {
    std::thread::Builder::new().name("log".to_owned()).spawn(|| {
        loop {
            let lines = QUEUE.write_batch(&mut io::stderr());
            if lines > 0 {
                tracing::warn!(lines, "dropped log lines that standard error did not accept in time");
            }
        }
    })?;

    IS_STARTED.store(true, Ordering::Relaxed);
    std::panic::set_hook(Box::new(report_panic));
    Ok(())
}

/// Waits for the queued lines to be written, for at most 2 s.
pub fn flush() {
    QUEUE.flush(EXIT_FLUSH_TIMEOUT);
}

/// The number of lines that did not fit into the queue, or could not be written.
pub fn dropped() -> u64 {
    QUEUE.state.lock().dropped
}

fn report_panic(panic: &PanicHookInfo<'_>) {
    let mut text = format!("thread '{}' {panic}\n", std::thread::current().name().unwrap_or("<unnamed>"));
    let backtrace = Backtrace::capture();
    if backtrace.status() == BacktraceStatus::Captured {
        text += &backtrace.to_string();
    }

    // The process may be about to abort, so wait for the write. A blocked output delays only the first panic.
    QUEUE.push(redactor::redact(&text, REDACTED).as_bytes());
    if !QUEUE.is_stalled() {
        QUEUE.flush(PANIC_FLUSH_TIMEOUT);
    }
}

struct LogQueue {
    state: Mutex<State>,
    queued: Condvar,
    written: Condvar,
}

struct State {
    lines: Vec<u8>,
    is_writing: bool,
    /// A flush has timed out, and no write has finished since.
    is_stalled: bool,
    dropped: u64,
    /// The value of `dropped` at the last warning.
    reported: u64,
}

impl LogQueue {
    const fn new() -> Self {
        let state =
            State { lines: Vec::new(), is_writing: false, is_stalled: false, dropped: 0, reported: 0 };
        Self { state: Mutex::new(state), queued: Condvar::new(), written: Condvar::new() }
    }

    fn push(&self, line: &[u8]) {
        let mut state = self.state.lock();
        if state.lines.len() + line.len() > QUEUE_BYTES_MAX {
            state.dropped += 1;
            return;
        }
        state.lines.extend_from_slice(line);
        self.queued.notify_one();
    }

    /// Waits for lines and writes them. Returns the number of dropped lines to warn about, once the output
    /// has caught up.
    fn write_batch(&self, output: &mut impl Write) -> u64 {
        let mut state = self.state.lock();
        self.queued.wait_while(&mut state, |state| state.lines.is_empty());
        let batch = std::mem::take(&mut state.lines);
        state.is_writing = true;
        drop(state);

        // One write per line, so that another writer to the same pipe does not split a line.
        let lines = batch.split_inclusive(|byte| *byte == b'\n');
        let failed = lines.filter(|line| output.write_all(line).is_err()).count();

        let mut state = self.state.lock();
        state.is_writing = false;
        state.is_stalled = false;
        state.dropped += failed as u64;
        self.written.notify_all();

        // The warning would be dropped too.
        if failed > 0 || state.lines.len() > QUEUE_BYTES_MAX / 2 {
            return 0;
        }
        let unreported = state.dropped - state.reported;
        state.reported = state.dropped;
        unreported
    }

    fn flush(&self, timeout: Duration) {
        let is_pending = |state: &mut State| state.is_writing || !state.lines.is_empty();
        let mut state = self.state.lock();
        self.written.wait_while_for(&mut state, is_pending, timeout);
        state.is_stalled = is_pending(&mut state);
    }

    fn is_stalled(&self) -> bool {
        self.state.lock().is_stalled
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_queue_drops_whole_lines_and_reports_them_once() {
        let queue = LogQueue::new();
        let line = "x".repeat(999) + "\n";
        let fitting = QUEUE_BYTES_MAX / line.len();
        for _ in 0..fitting + 3 {
            queue.push(line.as_bytes());
        }

        let mut output = Vec::new();
        assert_eq!(queue.write_batch(&mut output), 3);
        queue.push(b"next\n");
        assert_eq!(queue.write_batch(&mut output), 0);

        assert!(output == (line.repeat(fitting) + "next\n").as_bytes());
    }

    #[test]
    fn the_output_is_stalled_from_a_failed_flush_until_the_next_write() {
        let queue = LogQueue::new();
        queue.push(b"one\n");
        assert!(!queue.is_stalled());

        queue.flush(Duration::ZERO);
        assert!(queue.is_stalled());

        queue.write_batch(&mut Vec::new());
        assert!(!queue.is_stalled());
    }

    #[test]
    fn failed_writes_are_reported_when_the_output_works_again() {
        let queue = LogQueue::new();
        let mut full_disk: &mut [u8] = &mut [];
        queue.push(b"one\n");
        queue.push(b"two\n");
        assert_eq!(queue.write_batch(&mut full_disk), 0);

        queue.push(b"three\n");

        assert_eq!(queue.write_batch(&mut Vec::new()), 2);
    }
}
