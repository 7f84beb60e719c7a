//! Finds the busiest minute in access logs.
//!
//! The logs are read twice, line by line: first to count the requests of each second, and then to collect
//! that minute. So they may be of any size and in any order.

mod entry;
mod envoy_gateway;
mod fields;
mod haproxy;
mod json;
mod lines;
mod text_formats;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::PathBuf;

use jiff::Timestamp;

pub use self::entry::{Entry, Format};
use self::lines::Log;

const WINDOW_S: i64 = 60;
/// Seconds with requests: about three months without a break.
const SECONDS_MAX: usize = 8_000_000;
/// Requests in the busiest minute.
const REQUESTS_MAX: u64 = 5_000_000;

#[derive(Debug, thiserror::Error)]
pub enum LogError {
    #[error("{}: {source}", .path.display())]
    Io { path: PathBuf, source: io::Error },
    #[error("{}: no line is an entry of an access log. {why}", .path.display())]
    NoEntries { path: PathBuf, why: &'static str },
    #[error(
        "No request in the access log reached a quota or an upstream. All had no route, or were rejected as \
         invalid."
    )]
    NoRequests,
    #[error("The access logs cover more than three months. Use a part of them.")]
    TooLong,
    #[error("The busiest minute has more than {REQUESTS_MAX} requests. Use the lines of some tenants only.")]
    TooBusy,
}

pub struct Minute<'p> {
    pub start: Timestamp,
    /// Less than a minute if the whole log is shorter.
    pub length_ms: u64,
    /// The slowest successful response of the whole logs, by route. Other proxies' routes have no name.
    pub slowest_headers_ms: BTreeMap<String, u64>,
    logs: Vec<Log<'p>>,
    /// For each Unix second, the requests whose millisecond is not logged.
    unplaced: BTreeMap<i64, u64>,
}

impl<'p> Minute<'p> {
    /// Adds the lines that it has skipped to `notes`.
    ///
    /// # Errors
    /// If a file is unreadable, is no access log, or is too large.
    pub fn busiest(paths: &'p [PathBuf], notes: &mut Vec<String>) -> Result<Self, LogError> {
        let mut logs = Vec::new();
        let mut per_second: BTreeMap<i64, u64> = BTreeMap::new();
        let mut unplaced: BTreeMap<i64, u64> = BTreeMap::new();
        let mut slowest_headers_ms: BTreeMap<String, u64> = BTreeMap::new();
        let mut first_end_ms = i64::MAX;
        for path in paths {
            let log = Log::open(path)?;
            let lines = log.read(&mut |entry| {
                first_end_ms = first_end_ms.min(entry.ended_ms);
                let second = entry.arrived_ms.div_euclid(1_000);
                if entry.is_valid() && per_second.len() <= SECONDS_MAX {
                    *per_second.entry(second).or_default() += 1;
                }
                if entry.has_whole_seconds() && entry.may_be_valid() && unplaced.len() <= SECONDS_MAX {
                    *unplaced.entry(second).or_default() += 1;
                }

                if let (Some(time), 200..400) = (entry.response_time, entry.status) {
                    let slowest_ms = slowest_headers_ms.entry(entry.route.unwrap_or_default()).or_default();
                    *slowest_ms = time.headers_ms.max(*slowest_ms);
                }
            })?;
            notes.extend(lines.describe(path, paths.len() > 1)?);
            logs.push(log);
        }

        // Of the time before its first line, a log has only the slowest requests.
        let complete = per_second.split_off(&(first_end_ms.div_euclid(1_000) - 1));
        if !complete.is_empty() {
            per_second = complete;
        }

        let (start_s, length_s) = busiest_window(&per_second)?;
        let start = Timestamp::from_second(start_s).unwrap_or_default();
        Ok(Self { start, length_ms: length_s.unsigned_abs() * 1_000, slowest_headers_ms, logs, unplaced })
    }

    /// Calls `each` with every request and its millisecond of the minute. Adds what it leaves out to `notes`.
    ///
    /// # Errors
    /// If a file is unreadable.
    pub fn read(&self, each: &mut dyn FnMut(u64, Entry), notes: &mut Vec<String>) -> Result<(), LogError> {
        let mut ids = BTreeSet::new();
        let mut seen: BTreeMap<i64, u64> = BTreeMap::new();
        let mut differences: BTreeMap<&str, usize> = BTreeMap::new();
        let mut count = |difference| *differences.entry(difference).or_default() += 1;

        let mut collect = |mut entry: Entry| {
            let since_start = u64::try_from(entry.arrived_ms - self.start.as_millisecond());
            let Some(mut at_ms) = since_start.ok().filter(|ms| *ms < self.length_ms) else { return };
            if !entry.may_be_valid() {
                return count("Invalid requests, CORS preflights and requests without a route are left out");
            }
            if entry.id.take().is_some_and(|id| !ids.insert((at_ms, id))) {
                return count("Lines that occur twice count once");
            }
            if entry.status >= 500 && (entry.response_time.is_some() || entry.format == Format::Combined) {
                count("Errors of upstreams are not replayed");
            }

            // Sent all at once, the requests of a second would exceed a burst that they did not exceed.
            if entry.has_whole_seconds() {
                let second = entry.arrived_ms.div_euclid(1_000);
                let all = self.unplaced.get(&second).copied().unwrap_or(1);
                let earlier = seen.entry(second).or_default();
                at_ms = at_ms - at_ms % 1_000 + (*earlier % all) * 1_000 / all;
                *earlier += 1;
            }
            each(at_ms, entry);
        };
        for log in &self.logs {
            log.read(&mut collect)?;
        }

        notes.extend(differences.iter().map(|(what, count)| format!("{what}: {count} in the replayed time")));
        Ok(())
    }
}

/// The first second and the length of the earliest window with the most requests.
fn busiest_window(per_second: &BTreeMap<i64, u64>) -> Result<(i64, i64), LogError> {
    let (first, last) =
        per_second.keys().next().zip(per_second.keys().next_back()).ok_or(LogError::NoRequests)?;
    if per_second.len() > SECONDS_MAX {
        return Err(LogError::TooLong);
    }

    let mut ahead = per_second.iter().peekable();
    let mut in_window = 0;
    let mut busiest = (*first, 0);
    for (start, count) in per_second {
        while let Some((_, count)) = ahead.next_if(|(second, _)| **second < start + WINDOW_S) {
            in_window += count;
        }
        if in_window > busiest.1 {
            busiest = (*start, in_window);
        }
        in_window -= count;
    }
    if busiest.1 > REQUESTS_MAX {
        Err(LogError::TooBusy)
    } else {
        Ok((busiest.0, WINDOW_S.min(last - first + 1)))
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
        start: Timestamp,
        at_ms: Vec<u64>,
    }

    fn read(content: impl AsRef<[u8]>) -> Result<(Replayed, String), LogError> {
        let mut file = tempfile::NamedTempFile::new().expect("a temporary file");
        file.write_all(content.as_ref()).expect("it is written");
        let mut notes = Vec::new();
        let paths = [file.path().to_owned()];
        let minute = Minute::busiest(&paths, &mut notes)?;

        let mut at_ms = Vec::new();
        minute.read(&mut |ms, _| at_ms.push(ms), &mut notes)?;
        Ok((Replayed { start: minute.start, at_ms }, notes.concat()))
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

        assert_eq!(minute.start.to_string(), "2027-01-05T12:10:50Z");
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
            (text.repeat(2).into(), "count once: 3 in the replayed time"),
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
