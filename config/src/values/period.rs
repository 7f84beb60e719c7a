//! The periods of calendar quotas, as a pure function of the time, the time zone and the billing anchor.
//!
//! Instants are whole minutes since the Unix epoch.

mod anchor;
#[cfg(test)]
mod tests;
mod time_zone;

use std::fmt;

use jiff::civil::{Date, DateTime, Time};
use jiff::tz::{AmbiguousOffset, Offset};
use jiff::{Timestamp, ToSpan};
use serde::{Deserialize, Serialize};

pub use self::anchor::{BillingAnchor, Cycle};
pub use self::time_zone::TimeZone;

/// 9999-01-01. Later instants count as this one, so that every period's end is a valid date.
const MINUTE_MAX: u32 = 4_222_846_080;

/// How often the usage of a calendar quota starts again at 0.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum PeriodKind {
    Minute,
    /// An hour of UTC, in every time zone.
    Hour,
    Day,
    /// From Monday.
    Week,
    /// From the 1st, or from the day of the billing anchor.
    Month,
    /// From January 1, or from the month and day of the billing anchor.
    Year,
    /// One period without an end, for prepaid credit.
    Never,
}

impl PeriodKind {
    /// The YAML spelling of each variant.
    pub const WORDS: [(&str, Self); 7] = [
        ("minute", Self::Minute),
        ("hour", Self::Hour),
        ("day", Self::Day),
        ("week", Self::Week),
        ("month", Self::Month),
        ("year", Self::Year),
        ("never", Self::Never),
    ];

    pub fn as_str(self) -> &'static str {
        Self::WORDS[self as usize].0
    }

    /// Whether the periods start at local midnight.
    pub fn uses_time_zone(self) -> bool {
        matches!(self, Self::Day | Self::Week | Self::Month | Self::Year)
    }

    pub fn uses_anchor(self) -> bool {
        matches!(self, Self::Month | Self::Year)
    }

    /// The period that contains `minute`. Only months and years use the anchor.
    pub fn at(self, minute: u32, zone: &TimeZone, anchor: Option<BillingAnchor>) -> Period {
        let minute = minute.min(MINUTE_MAX);
        let fixed = |start, length| Period { kind: self, id: start, start, end: start + length };
        match self {
            Self::Minute => fixed(minute, 1),
            Self::Hour => fixed(minute - minute % 60, 60),
            Self::Never => fixed(0, u32::MAX),
            Self::Day | Self::Week | Self::Month | Self::Year => {
                if self.uses_anchor()
                    && let Some(time) = anchor.and_then(|anchor| anchor.minute_of_day)
                {
                    return self.in_utc(minute, anchor, time.into());
                }

                let (first, next) = self.dates_around(local_date(minute, zone), anchor);
                Period {
                    kind: self,
                    id: utc_midnight(first),
                    start: start_of(first, zone),
                    end: start_of(next, zone),
                }
            }
        }
    }

    /// The period that contains `minute`, if periods start at `minute_of_day` in UTC.
    fn in_utc(self, minute: u32, anchor: Option<BillingAnchor>, minute_of_day: u32) -> Period {
        let date = Offset::UTC.to_datetime(timestamp(minute.saturating_sub(minute_of_day))).date();
        let (first, next) = self.dates_around(date, anchor);
        let id = utc_midnight(first);
        Period { kind: self, id, start: id + minute_of_day, end: utc_midnight(next) + minute_of_day }
    }

    /// The first date of the period that contains `date`, and that of the next period.
    fn dates_around(self, date: Date, anchor: Option<BillingAnchor>) -> (Date, Date) {
        match self {
            Self::Week => {
                let monday = date.saturating_sub(date.weekday().to_monday_zero_offset().days());
                (monday, monday.saturating_add(7.days()))
            }
            Self::Month | Self::Year => {
                let day = anchor.map_or(1, |anchor| anchor.date.day());
                let to_anchor_month =
                    i32::from(anchor.map_or(1, |anchor| anchor.date.month()) - date.month());
                let start = |periods_ahead: i32| {
                    let months_ahead =
                        if self == Self::Year { 12 * periods_ahead + to_anchor_month } else { periods_ahead };
                    let month = date.first_of_month().saturating_add(months_ahead.months());
                    month.saturating_add((day.min(month.days_in_month()) - 1).days())
                };
                if start(0) <= date { (start(0), start(1)) } else { (start(-1), start(0)) }
            }
            _ => (date, date.saturating_add(1.days())),
        }
    }
}

impl fmt::Display for PeriodKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

/// One period of a calendar quota. It is displayed as its name: `2026-01-31`, `2026-01-31T14:00Z` or `never`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Period {
    pub kind: PeriodKind,
    /// The name as a number: the first local date (or the start of an hour or minute), in minutes since
    /// 1970-01-01. Unlike `start`, it does not depend on the time zone's rule.
    pub id: u32,
    /// The first minute.
    pub start: u32,
    /// The first minute of the next period; `u32::MAX` for [`PeriodKind::Never`].
    pub end: u32,
}

impl Period {
    pub fn contains(&self, minute: u32) -> bool {
        (self.start..self.end).contains(&minute)
    }

    /// The name of the period with this [`Period::id`].
    pub fn name_of(kind: PeriodKind, id: u32) -> String {
        let start = Offset::UTC.to_datetime(timestamp(id));
        match kind {
            PeriodKind::Never => "never".to_owned(),
            PeriodKind::Minute | PeriodKind::Hour => {
                format!("{}T{:02}:{:02}Z", start.date(), start.hour(), start.minute())
            }
            PeriodKind::Day | PeriodKind::Week | PeriodKind::Month | PeriodKind::Year => {
                start.date().to_string()
            }
        }
    }
}

impl fmt::Display for Period {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&Self::name_of(self.kind, self.id))
    }
}

fn timestamp(minute: u32) -> Timestamp {
    Timestamp::from_second(i64::from(minute) * 60).unwrap_or(Timestamp::MAX)
}

/// Rounds up to a whole minute. Instants before 1970 give 0.
fn to_minute(local: DateTime, offset: Offset) -> u32 {
    let second = offset.to_timestamp(local).unwrap_or(Timestamp::MAX).as_second();
    u32::try_from(second.max(0).unsigned_abs().div_ceil(60)).unwrap_or(u32::MAX)
}

fn utc_midnight(date: Date) -> u32 {
    to_minute(date.to_datetime(Time::midnight()), Offset::UTC)
}

/// The latest date that has started, even if the clocks have since been set back across midnight.
fn local_date(minute: u32, zone: &TimeZone) -> Date {
    let date = zone.offsets.to_datetime(timestamp(minute)).date();
    let next = date.saturating_add(1.days());
    if start_of(next, zone) <= minute { next } else { date }
}

/// The first minute of a local date: its first midnight, or the transition that skips midnight.
fn start_of(date: Date, zone: &TimeZone) -> u32 {
    let midnight = date.to_datetime(Time::midnight());
    match zone.offsets.to_ambiguous_timestamp(midnight).offset() {
        AmbiguousOffset::Unambiguous { offset } | AmbiguousOffset::Fold { before: offset, .. } => {
            to_minute(midnight, offset)
        }
        AmbiguousOffset::Gap { before, after } => {
            let skipped = to_minute(midnight, after)..to_minute(midnight, before);
            let end = skipped.end;
            skipped
                .into_iter()
                .find(|minute| zone.offsets.to_offset(timestamp(*minute)) == after)
                .unwrap_or(end)
        }
    }
}
