//! Reads dates and times as databases, spreadsheets and people write them, and writes them as RFC 3339.
//!
//! Times are kept as civil times in UTC, because `jiff::Timestamp` ends before 9999-12-31, which databases
//! use for "never".

use jiff::SignedDuration;
use jiff::civil::{Date, DateTime, Time, datetime};
use jiff::fmt::temporal::Pieces;

const EPOCH: DateTime = datetime(1970, 1, 1, 0, 0, 0, 0);

/// The year comes first or the month has a name, so the day cannot be taken for the month.
const DATE_FORMATS: [&str; 8] =
    ["%Y-%m-%d", "%Y/%m/%d", "%Y.%m.%d", "%d %b %Y", "%d %B %Y", "%d-%b-%Y", "%b %d, %Y", "%B %d, %Y"];

/// A date from 1970 on, with its time in UTC if one was written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DateOrTime {
    pub date: Date,
    pub time: Option<Time>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BadDate {
    #[error("a time needs its offset from UTC, as in 2026-01-31T14:30Z or 2026-01-31T15:30+01:00")]
    NoOffset,
    #[error("write the year first, as in 2026-01-31, because the order of day and month is ambiguous")]
    Ambiguous,
    #[error("write a date from 1970 on, such as 2026-01-31, or a time such as 2026-01-31T14:30Z")]
    Invalid,
}

impl DateOrTime {
    /// Reads `2026-01-31`, `2026/01/31`, `31 Jan 2026` and the like, or a time of ISO 8601 with its offset.
    ///
    /// # Errors
    /// For anything else, and for a date before 1970.
    pub fn parse(text: &str) -> Result<Self, BadDate> {
        let with_offset = text.replacen(" UTC", "Z", 1);
        if let Ok(pieces) = Pieces::parse(&with_offset)
            && let Some(time) = pieces.time()
        {
            let offset = pieces.to_numeric_offset().ok_or(BadDate::NoOffset)?;
            let local = pieces.date().to_datetime(time);
            let utc = local.checked_sub(SignedDuration::from_secs(offset.seconds().into())).ok();
            let utc = utc.filter(|utc| *utc >= EPOCH).ok_or(BadDate::Invalid)?;
            return Ok(Self { date: utc.date(), time: Some(utc.time()) });
        }

        let mut dates = DATE_FORMATS.iter().filter_map(|format| Date::strptime(format, text).ok());
        match dates.find(|date| *date >= EPOCH.date()) {
            Some(date) => Ok(Self { date, time: None }),
            None if has_time_without_offset(&with_offset) => Err(BadDate::NoOffset),
            None if matches!(text.find(['/', '.', '-']), Some(1 | 2)) => Err(BadDate::Ambiguous),
            None => Err(BadDate::Invalid),
        }
    }

    /// Milliseconds since the Unix epoch. A date without a time means the start of that day in UTC.
    pub fn unix_ms(self) -> u64 {
        let since_epoch = self.date.to_datetime(self.time.unwrap_or_default()).duration_since(EPOCH);
        u64::try_from(since_epoch.as_millis()).unwrap_or(0)
    }
}

fn has_time_without_offset(text: &str) -> bool {
    text.split_once(':').is_some_and(|(_, rest)| !rest.contains(['Z', 'z', '+', '-']))
}

/// The date and time in UTC. `None` after the year 9999.
pub fn utc(unix_ms: u64) -> Option<DateTime> {
    EPOCH.checked_add(std::time::Duration::from_millis(unix_ms)).ok()
}

/// Such as `2026-01-31T23:00:00Z`. Empty after the year 9999.
pub fn rfc3339(unix_ms: u64) -> String {
    utc(unix_ms).map_or_default(|at| format!("{at}Z"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(text: &str) -> Result<String, BadDate> {
        DateOrTime::parse(text).map(|it| rfc3339(it.unix_ms()))
    }

    #[test]
    fn every_unambiguous_spelling_gives_the_same_time() {
        for text in [
            "2026-01-03",
            "2026/01/03",
            "2026/1/3",
            "2026.01.03",
            "3 Jan 2026",
            "03 January 2026",
            "03-JAN-2026",
            "Jan 3, 2026",
            "January 3, 2026",
            "2026-01-03T00:00Z",
            "2026-01-03T01:30:00+01:30",
            "2026-01-02 23:00:00-01",
            "2026-01-03 00:00:00 UTC",
        ] {
            assert_eq!(read(text).as_deref(), Ok("2026-01-03T00:00:00Z"), "{text}");
        }
    }

    #[test]
    fn fractions_and_the_last_day_of_the_year_9999_are_kept() {
        for text in ["2026-01-03T00:00:01.25Z", "9999-12-31T23:59:59Z"] {
            assert_eq!(read(text).as_deref(), Ok(text));
        }
        assert_eq!(rfc3339(u64::MAX), "");
    }

    #[test]
    fn other_spellings_are_rejected_with_their_cause() {
        for (texts, cause) in [
            (&["01/02/2026", "1.2.2026", "01-02-2026", "01/02/26"][..], BadDate::Ambiguous),
            (&["2026-01-31T10:00:00", "2026-01-31 10:00", "2026/01/31 10:00"], BadDate::NoOffset),
            (&["", "31", "20260131", "2026-02-30", "1969-12-31", "3 Jan 26"], BadDate::Invalid),
            (&["2026-02-30T10:00Z", "2026-01-31T25:00+01:00", "2026-13-01T10:00-05:00"], BadDate::Invalid),
            (&["10000-01-01", "9999-12-31T23:59-12:00", "1970-01-01T00:00+01:00"], BadDate::Invalid),
        ] {
            for text in texts {
                assert_eq!(read(text), Err(cause), "{text}");
            }
        }
    }
}
