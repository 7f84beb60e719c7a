//! The access log: one line per completed request, in a file or on standard output.
//!
//! Data-plane threads enqueue lines and never wait; a dedicated thread writes them in batches. If the disk
//! cannot keep up, lines are dropped and counted. Access-log redaction of credentials in URLs is done by
//! [`redact`].

mod billed;

use std::borrow::Cow;
use std::cell::RefCell;
use std::collections::BTreeSet;
use std::fs::{File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Once, OnceLock};
use std::time::{Duration, Instant};

use config::ids::{RouteName, TenantId, UpstreamName};
use config::node::{AccessLogFile, AccessLogFormat};
use http::header;
use message::redaction::redact_url;
use parking_lot::Mutex;
use serde::Serialize;
use time::OffsetDateTime;
use world::{UnixMs, World};

use self::billed::{Billed, is_billed};
use super::exchange::{Exchange, ExchangeObserver, Target};
use super::model_calls;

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
    /// A reusable buffer for this thread's current line.
    static LINE: RefCell<Line> = const { RefCell::new(Line { text: Vec::new(), now: UnixMs(0), time: String::new() }) };
}

struct Line {
    text: Vec<u8>,
    /// The previous line's timestamp, cached with its formatted form: under load, many lines share it.
    now: UnixMs,
    time: String,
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
                Err(error) if !std::mem::replace(&mut is_warned, true) => {
                    tracing::warn!(%error, "cannot write the access log; lines are queued, and dropped when the queue is full");
                }
                Err(_) => {}
            }
        }
    }
}

/// Captures the parts of a request that the log needs. Returns `None` if no access log is configured.
pub fn capture(parts: &http::request::Parts) -> Option<Box<Target>> {
    LINES.get().map(|lines| Target::of(parts, lines.settings.format))
}

/// Access-log redaction: removes credentials from the URLs in `target`, if queries are logged.
/// `credential_parameters` returns the query parameters from which any route reads a credential.
pub fn redact(target: &mut Target, credential_parameters: impl FnOnce() -> Arc<BTreeSet<String>>) {
    let has_query = target.uri.query().is_some() || target.referer.is_some();
    if !has_query || !LINES.get().is_some_and(|lines| lines.settings.query) {
        return;
    }
    let parameters = credential_parameters();
    if let Some(query) = target.uri.query() {
        let path = target.uri.path();
        let redacted = redact_url(&format!("{path}?{query}"), &parameters);
        // `...` may be longer than the value that it replaces, and the result too long for a URI.
        target.uri = redacted.parse().or_else(|_| path.parse()).unwrap_or_default();
    }
    target.referer = target.referer.take().and_then(|referer| {
        redact_url(&String::from_utf8_lossy(referer.as_bytes()), &parameters).try_into().ok()
    });
}

/// The number of lines dropped because the queue was full.
pub fn dropped() -> u64 {
    DROPPED.load(Ordering::Relaxed)
}

/// Enqueues a line for each exchange. Successful exchanges are sampled.
pub struct AccessLog(pub World);

impl ExchangeObserver for AccessLog {
    fn ended(&self, exchange: &Exchange) {
        let Some(lines) = LINES.get() else { return };
        let settings = &lines.settings;
        let is_success = exchange.status < 400 && exchange.reason().is_none();
        if is_success && !settings.share.contains(exchange.arrival.id.point()) {
            if settings.format == AccessLogFormat::Json
                && !SAMPLING_WARNING.is_completed()
                && is_billed(exchange)
            {
                SAMPLING_WARNING.call_once(|| {
                    tracing::warn!("`access_log.sample_rate` omits billed requests; set it to 100% to check bills against the log");
                });
            }
            return;
        }
        LINE.with_borrow_mut(|line| {
            line.text.clear();
            line.write(settings, exchange, self.0.clock.wall());
            lines.enqueue(&line.text, is_billed(exchange));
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

/// Writes a JSON object field by field. serde_json would scan the constant field names for characters to
/// escape on every line, which costs more than encoding the values.
struct JsonLine<'l>(&'l mut Vec<u8>);

impl JsonLine<'_> {
    fn name(&mut self, name: &'static str) {
        self.0.extend_from_slice(if self.0.is_empty() { b"{\"" } else { b",\"" });
        self.0.extend_from_slice(name.as_bytes());
        self.0.extend_from_slice(b"\":");
    }

    fn field(&mut self, name: &'static str, value: impl Serialize) {
        self.name(name);
        // Writing to memory cannot fail, and neither can serializing these values.
        let _ = serde_json::to_writer(&mut *self.0, &value);
    }

    /// Adds a string field whose `text` needs no escaping.
    fn plain(&mut self, name: &'static str, text: &[u8]) {
        self.name(name);
        self.0.push(b'"');
        self.0.extend_from_slice(text);
        self.0.push(b'"');
    }
}

impl Line {
    fn write(&mut self, settings: &AccessLogFile, exchange: &Exchange, now: UnixMs) {
        if self.now != now {
            self.now = now;
            self.time = timestamp(now, settings.format);
        }
        let Self { text: line, time, .. } = self;
        let unknown = Target::default();
        let target = exchange.target.as_deref().unwrap_or(&unknown);
        let path: Cow<'_, str> = match (target.uri.query().filter(|_| settings.query), target.uri.path()) {
            (Some(query), path) => format!("{path}?{query}").into(),
            (None, path) => path.into(),
        };
        let client = exchange.identity.as_ref().and_then(|identity| identity.client.as_deref());
        let Exchange { method, status, response_bytes, .. } = exchange;
        let address = target.address.unwrap_or(exchange.arrival.caller.peer.ip());
        match settings.format {
            AccessLogFormat::Json => {
                let us = |duration: Duration| duration.as_micros() as u64;
                let mut json = JsonLine(line);
                json.plain("time", time.as_bytes());
                json.plain("id", &exchange.arrival.id.digits());
                json.plain("trace", &exchange.trace.digits());
                json.field("address", address);
                json.field("tenant", exchange.tenant().map(TenantId::as_str));
                json.field("client", client);
                json.field("method", method.as_str());
                json.field("host", target.host.as_deref());
                json.field("path", &path);
                json.field("route", exchange.route().map(RouteName::as_str));
                json.field("upstream", exchange.upstream().map(UpstreamName::as_str));
                json.field("endpoint", exchange.attempts.endpoint.as_deref());
                json.field("attempts", exchange.attempts.count);
                json.field("status", status);
                json.field("reason", exchange.reason());
                json.field("request_bytes", exchange.request_end.bytes());
                json.field("response_bytes", response_bytes);
                json.field("admitted_us", exchange.admitted_after.map(us));
                json.field("upstream_us", exchange.attempts.waited.map(us));
                json.field("head_us", us(exchange.head_after));
                json.field("total_us", us(exchange.arrival.at.elapsed()));
                if let Some(id) = exchange.variables.as_ref().and_then(|it| it.kept_request_id.as_ref()) {
                    json.field("proxy_request_id", id.to_str().ok());
                }
                if let Some(validation) = &exchange.validation {
                    json.field("operation", validation.operation.as_deref());
                    json.field("violation", validation.violation.as_ref().map(|violation| &violation.detail));
                }
                if let Some(usage) = model_calls::usage(exchange) {
                    json.field("usage", usage);
                }
                if let Some((last, failed)) =
                    exchange.model_attempts.as_ref().and_then(|models| models.list.split_last())
                {
                    json.field("provider_model", &last.provider_model);
                    json.field("provider_request_id", &last.provider_request_id);
                    if !failed.is_empty() {
                        json.field("failed_models", failed);
                    }
                }
                let billed: Vec<Billed<'_>> = exchange.settled().map(Billed::from).collect();
                if !billed.is_empty() {
                    json.field("billed", billed);
                }
                line.push(b'}');
            }
            AccessLogFormat::Combined => {
                let text = |value: &Option<http::HeaderValue>| {
                    value.as_ref().map(|value| String::from_utf8_lossy(value.as_bytes()).into_owned())
                };
                let quoted =
                    |text: Option<String>| text.map_or("-".to_owned(), |text| escaped(&text).into_owned());
                // Writing to memory cannot fail.
                let _ = write!(
                    line,
                    "{address} - {} [{}] \"{method} {} {:?}\" {status} {response_bytes} \"{}\" \"{}\"",
                    client.map_or("-".to_owned(), |client| escaped(&client.replace(' ', "_")).into_owned()),
                    time,
                    escaped(&path),
                    target.version,
                    quoted(text(&target.referer).map(|page| match page.split_once('?') {
                        Some((page, _)) if !settings.query => page.to_owned(),
                        _ => page,
                    })),
                    quoted(text(&target.user_agent)),
                );
            }
        }
        line.push(b'\n');
    }
}

/// Escapes characters that could terminate a quoted string or the line.
fn escaped(text: &str) -> Cow<'_, str> {
    if !text.contains(|c: char| matches!(c, '"' | '\\') || c.is_control()) {
        return text.into();
    }
    let plain = |c: char| match c {
        '"' | '\\' => format!("\\x{:02X}", c as u32),
        c if c.is_control() => format!("\\x{:02X}", c as u32),
        c => c.to_string(),
    };
    text.chars().map(plain).collect()
}

/// `2026-12-23T22:17:55.123Z`, or `23/Dec/2026:22:17:55 +0000`.
fn timestamp(now: UnixMs, format: AccessLogFormat) -> String {
    /// The last second of the year 9999.
    const SECOND_MAX: u64 = 253_402_300_799;
    let at = OffsetDateTime::UNIX_EPOCH + Duration::from_secs((now.0 / 1_000).min(SECOND_MAX));
    let (year, month, day) = at.to_calendar_date();
    let clock = format!("{:02}:{:02}:{:02}", at.hour(), at.minute(), at.second());
    match format {
        AccessLogFormat::Json => {
            format!("{year}-{:02}-{day:02}T{clock}.{:03}Z", u8::from(month), now.0 % 1_000)
        }
        AccessLogFormat::Combined => format!("{day:02}/{:.3}/{year}:{clock} +0000", month.to_string()),
    }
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
        let Some(path) = self.path.as_ref().filter(|_| is_due) else { return };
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

impl Target {
    fn of(parts: &http::request::Parts, format: AccessLogFormat) -> Box<Self> {
        let is_combined = format == AccessLogFormat::Combined;
        let header = |name| parts.headers.get(name).filter(|_| is_combined).cloned();
        let host = || {
            // Omit any userinfo in a malformed target.
            let named = parts.uri.authority().and_then(|it| it.as_str().rsplit('@').next());
            named.or_else(|| parts.headers.get(header::HOST)?.to_str().ok()).map(Into::into)
        };
        Box::new(Self {
            uri: parts.uri.clone(),
            version: parts.version,
            host: if is_combined { None } else { host() },
            referer: header(header::REFERER),
            user_agent: header(header::USER_AGENT),
            address: None,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timestamps_use_rfc_3339_or_the_common_log_format() {
        let time = |format| timestamp(UnixMs(1_798_064_275_023), format);
        assert_eq!(time(AccessLogFormat::Json), "2026-12-23T22:17:55.023Z");
        assert_eq!(time(AccessLogFormat::Combined), "23/Dec/2026:22:17:55 +0000");
    }

    #[test]
    fn a_queue_that_is_full_of_other_lines_has_room_for_a_billed_one() {
        let share = config::units::Percentage::parse("100%").expect("a percentage");
        let settings = AccessLogFile { format: AccessLogFormat::Json, file: None, query: false, share };
        let lines =
            Lines { settings, queue: Mutex::new(vec![0; QUEUE_BYTES_MAX]), is_idle: AtomicBool::new(false) };
        lines.enqueue(b"rejected", false);
        lines.enqueue(b"billed", true);
        assert_eq!(&lines.queue.lock()[QUEUE_BYTES_MAX..], b"billed");
    }

    #[test]
    fn characters_that_could_forge_a_line_are_escaped() {
        assert_eq!(escaped("a\" 200\n\\"), "a\\x22 200\\x0A\\x5C");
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
