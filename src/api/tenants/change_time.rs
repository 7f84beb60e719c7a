//! The `at` parameter of a scheduled change.

use std::str::FromStr;

use config::date::DateOrTime;
use state::accounts::Minute;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ChangeTime {
    PeriodEnd,
    /// Seconds are dropped, as in a billing anchor, so the end of a subscription's period matches the end of
    /// the quota's.
    At(Minute),
}

#[derive(Debug, thiserror::Error)]
#[error(
    "Cannot schedule a change for {0:?}. Use `period-end`, or a time with its offset from UTC, such as \
     2026-02-01T00:00Z."
)]
pub struct BadChangeTime(String);

impl FromStr for ChangeTime {
    type Err = BadChangeTime;

    fn from_str(text: &str) -> Result<Self, BadChangeTime> {
        if text == "period-end" {
            return Ok(Self::PeriodEnd);
        }
        let time = DateOrTime::parse(text).ok().filter(|at| at.time.is_some());
        let minute = time.and_then(|at| Minute::try_from(at.unix_ms() / 60_000).ok());
        minute.map(Self::At).ok_or_else(|| BadChangeTime(text.to_owned()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_time_needs_an_offset_but_no_seconds() {
        for text in ["2027-01-15T08:00Z", "2027-01-15T08:00:59.5Z", "2027-01-15T09:00+01:00"] {
            assert_eq!(text.parse().ok(), Some(ChangeTime::At(30_000_000)), "{text}");
        }
        for text in [
            "",
            "tomorrow",
            "2027-01-15",
            "2027-01-15T08:00:00",
            "2027-02-30T08:00Z",
            "1960-01-01T00:00Z",
            "9999-12-31T23:59-12:00",
        ] {
            assert!(text.parse::<ChangeTime>().is_err(), "{text}");
        }
    }
}
