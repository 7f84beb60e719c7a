//! The access log: one line per completed request, in a file or on standard output.
//!
//! Data-plane threads enqueue lines and never wait; a dedicated thread writes them in batches. If the disk
//! cannot keep up, lines are dropped and counted. Access-log redaction of credentials in URLs is done by
//! [`redact`].

mod billed;
mod capture;
mod line;

use std::cell::RefCell;
use std::fs::{File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Once, OnceLock};
use std::time::{Duration, Instant};

use config::node::{AccessLogFile, AccessLogFormat};
use parking_lot::Mutex;
use world::World;

use self::billed::is_billed;
pub use self::capture::{capture, redact};
use self::line::LineEncoder;
use super::exchange::{Exchange, ExchangeObserver};

/// The maximum size of the queue.
const QUEUE_BYTES_MAX: usize = 16 << 20;
/// Further room for billed requests, so that a flood of rejections does not displace them.
const BILLED_RESERVE_BYTES: usize = 16 << 20;
const WRITE_INTERVAL: Duration = Duration::from_millis(100);
/// How long shutdown waits for the queue to drain.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(2);
/// How often to check whether the file was rotated.
const ROTATION_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Process-wide. Unset if no access log is configured.
static LINES: OnceLock<Lines> = OnceLock::new();
static DROPPED: AtomicU64 = AtomicU64::new(0);
/// Dropped lines of billed requests, since the last warning about them.
static DROPPED_BILLED: AtomicU64 = AtomicU64::new(0);
static SAMPLING_WARNING: Once = Once::new();
/// Set by [`reopen`].
static REOPEN: AtomicBool = AtomicBool::new(false);

struct Lines {
    settings: AccessLogFile,
    queue: Mutex<Vec<u8>>,
    /// Whether the writer has written everything that it dequeued.
    is_idle: AtomicBool,
}

thread_local! {
    static ENCODER: RefCell<LineEncoder> = RefCell::default();
}

/// Why the access log could not be started.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    #[error("access_log.file: cannot open {}: {source}", path.display())]
    Open { path: PathBuf, source: io::Error },
    #[error("access_log: cannot start the writer thread: {0}")]
    Thread(io::Error),
}

/// Opens this process's access log and starts its writer thread.
pub fn start(settings: &AccessLogFile) -> Result<(), StartError> {
    let output = Output::open(settings.file.clone())
        .map_err(|source| StartError::Open { path: settings.file.clone().unwrap_or_default(), source })?;
    // A process has one node.
    let lines = LINES.get_or_init(|| Lines {
        settings: settings.clone(),
        queue: Mutex::default(),
        is_idle: AtomicBool::new(true),
    });
    let writer = std::thread::Builder::new().name("access-log".to_owned()).spawn(move || lines.write(output));
    writer.map_err(StartError::Thread)?;
    Ok(())
}

/// Reopens the file before the next write.
pub fn reopen() {
    REOPEN.store(true, Ordering::Release);
}

/// Waits for the queued lines to be written, for at most 2 s.
pub fn flush() {
    let Some(lines) = LINES.get() else { return };
    let until = Instant::now() + FLUSH_TIMEOUT;
    // The reader of standard output may have stalled.
    while !(lines.queue.lock().is_empty() && lines.is_idle.load(Ordering::Acquire)) && Instant::now() < until
    {
        std::thread::sleep(Duration::from_millis(5));
    }
}

impl Lines {
    fn enqueue(&self, line: &[u8], is_billed: bool) {
        let bytes_max = QUEUE_BYTES_MAX + if is_billed { BILLED_RESERVE_BYTES } else { 0 };
        let mut queue = self.queue.lock();
        if queue.len() + line.len() > bytes_max {
            DROPPED_BILLED.fetch_add(is_billed.into(), Ordering::Relaxed);
            DROPPED.fetch_add(1, Ordering::Relaxed);
        } else {
            queue.extend_from_slice(line);
        }
    }

    fn write(&self, mut output: Output) {
        let mut text = Vec::new();
        let mut is_warned = false;

        loop {
            std::thread::sleep(WRITE_INTERVAL);

            // Finish a partial write first, so that no line is torn.
            if text.is_empty() {
                output.reopen_if_rotated();
                let mut queue = self.queue.lock();
                self.is_idle.store(queue.is_empty(), Ordering::Release);
                std::mem::swap(&mut *queue, &mut text);
            }

            match write_some(&mut output.to, &mut text) {
                Ok(()) => {
                    let lines = DROPPED_BILLED.swap(0, Ordering::Relaxed);
                    if lines > 0 {
                        tracing::warn!(
                            lines,
                            "the access log has dropped billed requests, so it adds up to less than the bill"
                        );
                    }
                    is_warned = false;
                    self.is_idle.store(true, Ordering::Release);
                }
                Err(_) if is_warned => {}
                Err(error) => {
                    is_warned = true;
                    tracing::warn!(
                        %error,
                        "cannot write the access log; lines are queued, and dropped when the queue is full"
                    );
                }
            }
        }
    }
}

/// The number of lines dropped because the queue was full.
pub fn dropped() -> u64 {
    DROPPED.load(Ordering::Relaxed)
}

/// Enqueues a line for each exchange. Successful exchanges are sampled, and their route may leave them out.
pub struct AccessLog(pub World);

impl ExchangeObserver for AccessLog {
    fn ended(&self, exchange: &Exchange) {
        let Some(lines) = LINES.get() else { return };
        let settings = &lines.settings;
        let is_success = exchange.status < 400 && exchange.reason().is_none();
        let is_left_out = exchange.rule.as_ref().is_some_and(|rule| !rule.route.access_log);
        if is_left_out && is_success && !is_billed(exchange) {
            return;
        }
        if is_success && !settings.share.contains(exchange.arrival.id.point()) {
            if settings.format == AccessLogFormat::Json
                && !SAMPLING_WARNING.is_completed()
                && is_billed(exchange)
            {
                SAMPLING_WARNING.call_once(|| {
                    tracing::warn!(
                        "`access_log.sample_rate` omits billed requests; set it to 100% to check bills \
                         against the log"
                    );
                });
            }
            return;
        }
        ENCODER.with_borrow_mut(|encoder| {
            let line = encoder.encode(settings, exchange, self.0.clock.wall());
            lines.enqueue(line, is_billed(exchange));
        });
    }
}

/// Writes as much of `text` as possible, and removes the written part from it.
fn write_some(to: &mut dyn Write, text: &mut Vec<u8>) -> io::Result<()> {
    let mut written = 0;
    let ended = loop {
        if written == text.len() {
            break to.flush();
        }
        match to.write(&text[written..]) {
            Ok(0) => break Err(io::ErrorKind::WriteZero.into()),
            Ok(bytes) => written += bytes,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => break Err(error),
        }
    };
    text.drain(..written);
    ended
}

/// The log file, or standard output.
struct Output {
    path: Option<PathBuf>,
    to: Box<dyn Write + Send>,
    /// Device and inode of the open file.
    file: Option<(u64, u64)>,
    checked_at: Instant,
}

impl Output {
    fn open(path: Option<PathBuf>) -> io::Result<Self> {
        let (to, file): (Box<dyn Write + Send>, _) = match &path {
            None => (Box::new(io::stdout()), None),
            Some(path) => {
                let file: File = OpenOptions::new().append(true).create(true).open(path)?;
                let metadata = file.metadata()?;
                (Box::new(file), Some((metadata.dev(), metadata.ino())))
            }
        };
        Ok(Self { path, to, file, checked_at: Instant::now() })
    }

    /// Reopens the file if it was moved or removed (log rotation), or if [`reopen`] was called.
    fn reopen_if_rotated(&mut self) {
        let is_forced = REOPEN.swap(false, Ordering::AcqRel);
        let is_due = is_forced || self.checked_at.elapsed() >= ROTATION_CHECK_INTERVAL;
        if !is_due {
            return;
        }
        let Some(path) = &self.path else { return };

        let current = std::fs::metadata(path).ok().map(|metadata| (metadata.dev(), metadata.ino()));
        if is_forced || current != self.file {
            match Self::open(self.path.clone()) {
                Ok(output) => *self = output,
                Err(error) => tracing::warn!(%error, "cannot reopen the access log"),
            }
        }
        self.checked_at = Instant::now();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_queue_that_is_full_of_other_lines_has_room_for_a_billed_one() {
        let share = config::units::Percentage::parse("100%").expect("a percentage");
        let settings = AccessLogFile {
            format: AccessLogFormat::Json,
            file: None,
            query: false,
            headers: Vec::new(),
            share,
        };
        let lines =
            Lines { settings, queue: Mutex::new(vec![0; QUEUE_BYTES_MAX]), is_idle: AtomicBool::new(false) };
        lines.enqueue(b"rejected", false);
        lines.enqueue(b"billed", true);
        assert_eq!(&lines.queue.lock()[QUEUE_BYTES_MAX..], b"billed");
    }

    #[test]
    fn a_disk_that_is_full_for_a_while_tears_no_line() {
        /// Accepts only this many more bytes.
        struct Full(usize, Vec<u8>);
        impl Write for Full {
            fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
                let count = bytes.len().min(self.0);
                if count == 0 && !bytes.is_empty() {
                    return Err(io::ErrorKind::StorageFull.into());
                }
                self.0 -= count;
                self.1.extend_from_slice(&bytes[..count]);
                Ok(count)
            }
            fn flush(&mut self) -> io::Result<()> {
                Ok(())
            }
        }
        let mut disk = Full(6, Vec::new());
        let mut text = b"one\ntwo\n".to_vec();
        assert!(write_some(&mut disk, &mut text).is_err());
        disk.0 = 100;
        write_some(&mut disk, &mut text).expect("there is space");
        assert_eq!((disk.1.as_slice(), text.len()), (b"one\ntwo\n".as_slice(), 0));
    }

    #[test]
    fn a_rotated_file_is_reopened_without_losing_lines() {
        let folder = tempfile::tempdir().expect("a folder");
        let path = folder.path().join("access.log");
        let mut output = Output::open(Some(path.clone())).expect("it can be created");
        let write = |output: &mut Output, text: &str| {
            output.checked_at = Instant::now() - ROTATION_CHECK_INTERVAL;
            output.reopen_if_rotated();
            output.to.write_all(text.as_bytes()).and_then(|()| output.to.flush()).expect("written");
        };
        write(&mut output, "one\n");
        std::fs::rename(&path, folder.path().join("access.log.1")).expect("moved");
        write(&mut output, "two\n");
        let read = |name: &str| std::fs::read_to_string(folder.path().join(name)).expect("it is there");
        assert_eq!((read("access.log.1"), read("access.log")), ("one\n".to_owned(), "two\n".to_owned()));
    }
}
