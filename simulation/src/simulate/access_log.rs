//! The requests of access logs in order of arrival, and their busiest minute.
//!
//! The logs are read once and sorted on disk. So they may be of any size and in any order.

mod entry;
mod envoy_gateway;
mod fields;
mod haproxy;
mod json;
mod lines;
mod sorting;
mod text_formats;

use std::collections::{BTreeSet, VecDeque};
use std::io;
use std::ops::Range;
use std::path::PathBuf;

use jiff::Timestamp;

pub use self::entry::{Entry, Format};
use self::sorting::{RUN_BYTES, Record, Run, Sorter};

const WINDOW_S: i64 = 60;
/// Requests in the busiest minute.
const REQUESTS_MAX: u64 = 5_000_000;
/// The memory for the lines of one second.
const SECOND_BYTES_MAX: usize = 64 << 20;

#[derive(Debug, thiserror::Error)]
pub enum LogError {
    #[error("{}: {source}", .path.display())]
    Io { path: PathBuf, source: io::Error },
    #[error(
        "Cannot sort the access logs in {}: {}. Set TMPDIR to a directory with room for twice their size.",
        std::env::temp_dir().display(),
        .0
    )]
    Sorting(io::Error),
    #[error("{}: no line is an entry of an access log. {why}", .path.display())]
    NoEntries { path: PathBuf, why: &'static str },
    #[error(
        "No request in the access log reached a quota or an upstream. All had no route, or were rejected as \
         invalid."
    )]
    NoRequests,
    #[error("The busiest minute has more than {REQUESTS_MAX} requests. Use the lines of some tenants only.")]
    TooBusy,
}

pub struct AccessLog {
    /// The whole seconds that it covers, in Unix milliseconds.
    pub span_ms: Range<i64>,
    /// Less than a minute if the whole log is shorter.
    pub busiest_ms: Range<i64>,
    /// Whether the gateway has logged any query, which it does only with `query: true`.
    pub has_queries: bool,
    /// Whether any line shows the state of a calendar quota.
    pub has_usage: bool,
    sorted: Run,
}

impl AccessLog {
    /// Adds the lines that it has skipped to `notes`.
    ///
    /// # Errors
    /// If a file is unreadable, is no access log, or is too large.
    pub fn read(paths: &[PathBuf], notes: &mut Vec<String>) -> Result<Self, LogError> {
        let mut sorter = Sorter::new(RUN_BYTES);
        let mut first_end_ms = i64::MAX;
        let mut last_valid_ms = None;
        let mut has_queries = false;
        let mut has_usage = false;
        for path in paths {
            let lines = lines::read(path, &mut |entry, line| {
                let is_valid = entry.is_valid();
                first_end_ms = first_end_ms.min(entry.ended_ms);
                if is_valid {
                    last_valid_ms = last_valid_ms.max(Some(entry.arrived_ms));
                }
                has_queries |= entry.format == Format::Json && entry.has_query();
                has_usage |= entry.shows_usage();

                let record = Record { arrived_ms: entry.arrived_ms, is_valid, line: line.to_owned() };
                sorter.push(record).map_err(LogError::Sorting)
            })?;
            notes.extend(lines.describe(path, paths.len() > 1)?);
        }
        let last_s = last_valid_ms.ok_or(LogError::NoRequests)?.div_euclid(1_000);
        let sorted = sorter.finish().map_err(LogError::Sorting)?;

        // Of the time before its first line, a log has only the slowest requests.
        let complete_from_s = first_end_ms.div_euclid(1_000) - 1;
        let from_s = if complete_from_s <= last_s { complete_from_s } else { i64::MIN };
        let window = BusiestWindow::find(&sorted, from_s).map_err(LogError::Sorting)?;
        if window.requests > REQUESTS_MAX {
            return Err(LogError::TooBusy);
        }

        let first_s = window.first_s.unwrap_or(last_s);
        let length_s = WINDOW_S.min(last_s + 1 - first_s);
        Ok(Self {
            span_ms: first_s * 1_000..(last_s + 1) * 1_000,
            busiest_ms: window.start_s * 1_000..(window.start_s + length_s) * 1_000,
            has_queries,
            has_usage,
            sorted,
        })
    }

    /// Calls `each` with every request, in order of arrival. Returns notes on the lines that it has changed.
    ///
    /// # Errors
    /// If the temporary file is unreadable.
    pub fn for_each(&self, each: &mut dyn FnMut(&Entry)) -> Result<Vec<String>, LogError> {
        let mut second = Second::default();
        let mut is_split = false;
        let mut reader = self.sorted.reader().map_err(LogError::Sorting)?;
        while let Some(record) = reader.next_record().map_err(LogError::Sorting)? {
            let unix_s = record.arrived_ms.div_euclid(1_000);
            if unix_s != second.unix_s || second.bytes > SECOND_BYTES_MAX {
                is_split |= unix_s == second.unix_s;
                second.drain(each);
                second.unix_s = unix_s;
            }
            second.add(&record.line);
        }
        second.drain(each);

        let mut notes = Vec::new();
        if second.duplicates > 0 {
            notes.push(format!("Lines that occur twice count once: {}", second.duplicates));
        }
        if is_split {
            notes.push(
                "A second has more than 64 MiB of lines, so some duplicates may count twice".to_owned(),
            );
        }
        Ok(notes)
    }
}

/// Such as `2027-01-05T12:00:00Z`. Milliseconds are left out.
pub fn show_time(unix_ms: i64) -> String {
    Timestamp::from_second(unix_ms.div_euclid(1_000)).unwrap_or_default().to_string()
}

/// The requests that arrived in one second.
#[derive(Default)]
struct Second {
    unix_s: i64,
    entries: Vec<Entry>,
    ids: BTreeSet<(i64, String)>,
    bytes: usize,
    /// Of all seconds so far.
    duplicates: u64,
}

impl Second {
    fn add(&mut self, line: &str) {
        let Some(mut entry) = lines::parse(line) else { return };
        if entry.id.take().is_some_and(|id| !self.ids.insert((entry.arrived_ms, id))) {
            self.duplicates += 1;
            return;
        }
        self.bytes += size_of::<Entry>() + line.len();
        self.entries.push(entry);
    }

    fn drain(&mut self, each: &mut dyn FnMut(&Entry)) {
        // Sent all at once, the requests of a second would exceed a burst that they did not exceed.
        let count = self.entries.iter().filter(|entry| entry.has_whole_seconds()).count() as i64;
        for (entry, index) in self.entries.iter_mut().filter(|entry| entry.has_whole_seconds()).zip(0..) {
            entry.arrived_ms = self.unix_s * 1_000 + index * 1_000 / count;
        }

        self.entries.sort_by_key(|entry| entry.arrived_ms);
        self.entries.drain(..).for_each(|entry| each(&entry));
        self.ids.clear();
        self.bytes = 0;
    }
}

/// The earliest [`WINDOW_S`] seconds with the most valid requests.
#[derive(Default)]
struct BusiestWindow {
    start_s: i64,
    requests: u64,
    /// Of the whole log.
    first_s: Option<i64>,
}

impl BusiestWindow {
    /// Ignores the requests before `from_s`.
    fn find(sorted: &Run, from_s: i64) -> io::Result<Self> {
        let mut busiest = Self::default();
        let mut per_second: VecDeque<(i64, u64)> = VecDeque::new();
        let mut requests = 0;
        let mut reader = sorted.reader()?;
        while let Some(record) = reader.next_record()? {
            let second = record.arrived_ms.div_euclid(1_000);
            if !record.is_valid || second < from_s {
                continue;
            }
            busiest.first_s.get_or_insert(second);

            while let Some((_, count)) = per_second.pop_front_if(|(first, _)| *first + WINDOW_S <= second) {
                requests -= count;
            }
            match per_second.back_mut() {
                Some((last, count)) if *last == second => *count += 1,
                _ => per_second.push_back((second, 1)),
            }
            requests += 1;

            if requests > busiest.requests {
                busiest.requests = requests;
                busiest.start_s = per_second[0].0;
            }
        }
        Ok(busiest)
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use super::*;

    /// A request of acme at each of these times, in the hour from 12:00.
    fn log(times: &[&str]) -> String {
        let line = |time| {
            format!(
                r#"{{"time":"2027-01-05T12:{time}.250Z","id":"{time}","tenant":"acme","method":"GET","route":"shop","status":200,"total_us":50000}}"#
            ) + "\n"
        };
        times.iter().map(line).collect()
    }

    #[derive(Debug, PartialEq)]
    struct Replayed {
        start: String,
        at_ms: Vec<i64>,
    }

    fn read(content: impl AsRef<[u8]>) -> Result<(Replayed, String), LogError> {
        let mut file = tempfile::NamedTempFile::new().expect("a temporary file");
        file.write_all(content.as_ref()).expect("it is written");
        let mut notes = Vec::new();
        let paths = [file.path().to_owned()];
        let log = AccessLog::read(&paths, &mut notes)?;

        let mut at_ms = Vec::new();
        notes.extend(log.for_each(&mut |entry| {
            if log.busiest_ms.contains(&entry.arrived_ms) {
                at_ms.push(entry.arrived_ms - log.busiest_ms.start);
            }
        })?);
        Ok((Replayed { start: show_time(log.busiest_ms.start), at_ms }, notes.concat()))
    }

    #[test]
    fn the_requests_of_a_logged_second_are_spread_over_it() {
        let line = "::1 - - [05/Jan/2027:12:00:01 +0000] \"GET / HTTP/1.1\" 200 5\n";
        assert_eq!(read(line.repeat(4)).expect("a log").0.at_ms, [0, 250, 500, 750]);
    }

    #[test]
    fn the_busiest_minute_is_found_across_clock_minutes_and_without_invalid_requests() {
        let attack = log(&["30:00"; 9]).replace("200", "401");
        let (minute, _) =
            read(log(&["10:50", "00:01", "11:10", "00:02", "11:49", "11:50"]) + &attack).expect("a log");

        assert_eq!(minute.start, "2027-01-05T12:10:50Z");
        assert_eq!(minute.at_ms, [200, 20_200, 59_200]);
    }

    #[test]
    fn a_log_gives_the_same_minute_however_it_was_saved() {
        let text = log(&["00:01", "00:02", "00:09"]);
        let mut gzip = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
        gzip.write_all(text.as_bytes()).expect("it is in memory");

        for (variant, note) in [
            (format!("\u{feff}{}", text.replace('\n', "\r\n")).into_bytes(), ""),
            (text.trim_end().into(), ""),
            (text.repeat(2).into(), "count once: 3"),
            ((text.clone() + &log(&["00:05"]).replace("50000", "30000000")).into(), ""),
            (text.replace('{', "node-1 | {").into(), ""),
            (gzip.finish().expect("it is in memory"), ""),
            (
                text.replace('\n', "\n{\"level\":\"INFO\"}\n").into(),
                "skipped 3 lines of other content, from line 2 on",
            ),
            (
                format!("{}\n{text}", "x".repeat(3 << 20)).into(),
                "skipped 1 line of other content, from line 1 on",
            ),
            (format!("{text}{}", &text[..40]).into(), "the last line, which is incomplete"),
        ] {
            let (minute, notes) = read(variant).expect("a log");
            assert_eq!(minute, read(&text).expect("a log").0);
            assert!(notes.ends_with(note) && notes.is_empty() == note.is_empty(), "{notes}");
        }
    }

    #[test]
    fn another_format_is_named() {
        let text = log(&["00:01"]);
        for (content, cause) in [
            (Vec::new(), "is empty"),
            (text.repeat(2).replace('\n', "\r").into(), "CR alone"),
            (b"method=GET status=200".to_vec(), "the default format of nginx"),
            (text.encode_utf16().flat_map(u16::to_le_bytes).collect(), "UTF-16"),
            (serde_json::json!({"log": text}).to_string().into(), "wrapped"),
        ] {
            let error = read(content).expect_err(cause).to_string();
            assert!(error.contains(cause), "{error}");
        }
    }
}
