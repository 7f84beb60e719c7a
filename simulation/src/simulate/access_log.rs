//! Finds the busiest minute in the gateway's JSON access logs.
//!
//! The logs are read twice, line by line: first to count the requests of each second, and then to collect that minute. So they may be
//! of any size and in any order.

mod lines;

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::PathBuf;

use jiff::Timestamp;
use serde::Deserialize;

use self::lines::Log;
use super::traffic::ANONYMOUS;

const WINDOW_S: i64 = 60;
/// Seconds with requests: about three months without a break.
const SECONDS_MAX: usize = 8_000_000;
/// Requests in the busiest minute.
const REQUESTS_MAX: u64 = 5_000_000;

#[derive(Debug, thiserror::Error)]
pub enum LogError {
    #[error("{}: {source}", .path.display())]
    Io { path: PathBuf, source: io::Error },
    #[error("{}: no line is an entry of the gateway's access log. {why}", .path.display())]
    NoEntries { path: PathBuf, why: &'static str },
    #[error(
        "No request in the access log reached a quota or an upstream. All had no route, or were rejected as invalid."
    )]
    NoRequests,
    #[error("The access logs cover more than three months. Use a part of them.")]
    TooLong,
    #[error("The busiest minute has more than {REQUESTS_MAX} requests. Use the lines of some tenants only.")]
    TooBusy,
}

/// The fields of a line that are used. See `docs/reference/access-log.md`.
#[derive(Deserialize)]
struct Entry<'l> {
    time: &'l str,
    id: Option<&'l str>,
    status: u16,
    method: Cow<'l, str>,
    total_us: u64,
    upstream_us: Option<u64>,
    head_us: Option<u64>,
    admitted_us: Option<u64>,
    route: Option<String>,
    tenant: Option<String>,
    client: Option<String>,
    address: Option<String>,
    #[serde(default, borrow)]
    billed: Vec<Billed<'l>>,
}

#[derive(Deserialize)]
struct Billed<'l> {
    quota: &'l str,
    amount: &'l str,
}

impl Entry<'_> {
    /// Whether it reached the quotas of a route, or would have without an outage. CORS preflights and invalid requests do not.
    fn is_replayed(&self) -> bool {
        let was_admitted = self.admitted_us.is_some() || self.upstream_us.is_some();
        let is_invalid = (400..499).contains(&self.status) && self.status != 429;
        self.route.is_some()
            && (self.upstream_us.is_some() || self.method != "OPTIONS")
            && (was_admitted || !is_invalid)
    }

    fn response_time(&self) -> Option<ResponseTime> {
        let headers_ms = self.upstream_us? / 1_000;
        Some(ResponseTime {
            total_ms: headers_ms + self.total_us.saturating_sub(self.head_us?) / 1_000,
            headers_ms,
        })
    }
}

/// Who sent a request, and where to.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Caller {
    pub route: String,
    pub tenant: Option<String>,
    pub client: Option<String>,
    pub address: Option<String>,
    pub method: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct LoggedRequest {
    /// When it arrived, from the start of the minute.
    pub at_ms: u64,
    /// `None` if it reached no upstream.
    pub response_time: Option<ResponseTime>,
}

/// How long an upstream took.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct ResponseTime {
    pub total_ms: u64,
    pub headers_ms: u64,
}

/// For each quota and tenant, the billed amount and the number of requests.
#[derive(Debug, Default, PartialEq)]
pub struct Costs(BTreeMap<(String, String), (f64, u32)>);

impl Costs {
    /// What a tenant's average request was billed.
    pub fn mean(&self, quota: &str, tenant: &str) -> Option<f64> {
        self.0.get(&(quota.to_owned(), tenant.to_owned())).map(|(sum, count)| sum / f64::from(*count))
    }
}

#[derive(Debug, Default, PartialEq)]
pub struct Minute {
    pub start: Timestamp,
    /// Less than a minute if the whole log is shorter.
    pub length_ms: u64,
    pub requests: BTreeMap<Caller, Vec<LoggedRequest>>,
    pub costs: Costs,
}

impl Minute {
    fn add(&mut self, at_ms: u64, entry: Entry<'_>) {
        for Billed { quota, amount } in &entry.billed {
            let tenant = entry.tenant.as_deref().unwrap_or(ANONYMOUS);
            let (sum, count) = self.costs.0.entry(((*quota).to_owned(), tenant.to_owned())).or_default();
            *sum += amount.parse().unwrap_or(0.0);
            *count += 1;
        }

        let request = LoggedRequest { at_ms, response_time: entry.response_time() };
        let Entry { route, tenant, client, address, method, .. } = entry;
        let caller =
            Caller { route: route.unwrap_or_default(), tenant, client, address, method: method.into_owned() };
        self.requests.entry(caller).or_default().push(request);
    }
}

/// Adds what it has skipped to `notes`.
///
/// # Errors
/// If a file is unreadable, is no access log, or is too large.
pub fn busiest_minute(paths: &[PathBuf], notes: &mut Vec<String>) -> Result<Minute, LogError> {
    let mut logs: Vec<Log<'_>> = Vec::new();
    let mut per_second: BTreeMap<i64, u64> = BTreeMap::new();
    let mut first_end_ms = i64::MAX;
    for path in paths {
        let log = Log::open(path)?;
        let lines = log.read(&mut |arrived_ms, entry| {
            first_end_ms = first_end_ms.min(arrived_ms + (entry.total_us / 1_000).cast_signed());
            if entry.is_replayed() && per_second.len() <= SECONDS_MAX {
                *per_second.entry(arrived_ms.div_euclid(1_000)).or_default() += 1;
            }
        })?;
        notes.extend(lines.describe(path, paths.len() > 1)?);
        logs.push(log);
    }

    // Of the time before its first line, a log has only the slowest requests.
    let complete = per_second.split_off(&(first_end_ms.div_euclid(1_000) - 1));
    let (start_s, length_s) = busiest_window(if complete.is_empty() { &per_second } else { &complete })?;
    collect(&logs, start_s, length_s.unsigned_abs() * 1_000, notes)
}

fn collect(
    logs: &[Log<'_>],
    start_s: i64,
    length_ms: u64,
    notes: &mut Vec<String>,
) -> Result<Minute, LogError> {
    let mut minute =
        Minute { start: Timestamp::from_second(start_s).unwrap_or_default(), length_ms, ..Minute::default() };
    let mut ids = BTreeSet::new();
    let mut differences: BTreeMap<&str, usize> = BTreeMap::new();
    let mut count = |difference| *differences.entry(difference).or_default() += 1;

    let mut each = |arrived_ms: i64, entry: Entry<'_>| {
        let Some(at_ms) = u64::try_from(arrived_ms - start_s * 1_000).ok().filter(|ms| *ms < length_ms)
        else {
            return;
        };
        if !entry.is_replayed() {
            return count("Invalid requests, CORS preflights and requests without a route are left out");
        }
        if entry.id.is_some_and(|id| !ids.insert((at_ms, id.to_owned()))) {
            return count("Lines that occur twice count once");
        }
        if entry.status >= 500 && entry.upstream_us.is_some() {
            count("Errors of upstreams are not replayed");
        }
        minute.add(at_ms, entry);
    };
    for log in logs {
        log.read(&mut each)?;
    }

    notes.extend(differences.iter().map(|(what, count)| format!("{what}: {count} in the replayed time")));
    Ok(minute)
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

    fn read(content: impl AsRef<[u8]>) -> Result<(Minute, String), LogError> {
        let mut file = tempfile::NamedTempFile::new().expect("a temporary file");
        file.write_all(content.as_ref()).expect("it is written");
        let mut notes = Vec::new();
        busiest_minute(&[file.path().to_owned()], &mut notes).map(|minute| (minute, notes.concat()))
    }

    #[test]
    fn the_busiest_minute_is_found_across_clock_minutes_and_without_invalid_requests() {
        let attack = log(&["30:00"; 9]).replace("200", "401");
        let (minute, _) =
            read(log(&["10:50", "00:01", "11:10", "00:02", "11:49", "11:50"]) + &attack).expect("a log");

        assert_eq!(minute.start.to_string(), "2027-01-05T12:10:50Z");
        assert_eq!(
            Vec::from_iter(minute.requests.values().flatten().map(|it| it.at_ms)),
            [200, 20_200, 59_200]
        );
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
            (br#"::1 - - [05/Jan/2027:12:00:01 +0000] "GET / HTTP/1.1" 200 5"#.to_vec(), "`combined`"),
            (text.encode_utf16().flat_map(u16::to_le_bytes).collect(), "UTF-16"),
            (serde_json::json!({"log": text}).to_string().into(), "wrapped"),
        ] {
            let error = read(content).expect_err(cause).to_string();
            assert!(error.contains(cause), "{error}");
        }
    }
}
