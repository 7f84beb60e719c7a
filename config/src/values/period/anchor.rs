//! Billing anchors: when a tenant's months and years start.

use std::fmt;

use jiff::ToSpan;
use jiff::civil::{Date, date};
use serde::{Deserialize, Serialize};

use super::PeriodKind;
use crate::amount::serialized_as_string;
use crate::date::{BadDate, DateOrTime};
use crate::diagnostic::Expected;

const LEAP_YEAR: i16 = 2000;
const LEAP_YEAR_DAYS: u32 = 366;

/// A date or time at which one of a tenant's periods starts. Serialized as `2026-01-31` or
/// `2026-01-31T14:30Z`.
///
/// A time recurs in UTC and ignores the quota's time zone, as the billing cycle of a Stripe subscription
/// does.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct BillingAnchor {
    pub(super) date: Date,
    pub(super) minute_of_day: Option<u16>,
}

impl BillingAnchor {
    /// Drops the seconds of a time, because periods start at whole minutes.
    ///
    /// # Errors
    /// A description of the format, unless `text` is a date, or a time with an offset from UTC.
    pub fn parse(text: &str) -> Result<Self, Expected> {
        let DateOrTime { date, time } = DateOrTime::parse(text).map_err(|cause| Expected {
            expected: "a date such as 2026-01-31".to_owned(),
            help: (cause != BadDate::Invalid).then(|| cause.to_string()),
        })?;
        let minute_of_day = time.map(|time| i16::from(time.hour()) * 60 + i16::from(time.minute()));
        Ok(Self { date, minute_of_day: minute_of_day.map(i16::unsigned_abs) })
    }

    /// The day of the month, 1 to 31. In a shorter month, the period starts on the last day.
    pub fn day(self) -> u8 {
        self.date.day().unsigned_abs()
    }

    pub fn has_time(self) -> bool {
        self.minute_of_day.is_some()
    }

    /// The anchor without the parts that periods of this kind ignore.
    pub fn cycle(self, kind: PeriodKind) -> Cycle {
        let month = match kind {
            PeriodKind::Month => 1,
            PeriodKind::Year => self.date.month(),
            _ => return Cycle::default(),
        };
        let day = date(LEAP_YEAR, month, self.date.day()).day_of_year().unsigned_abs() - 1;
        Cycle(u32::from(day) + LEAP_YEAR_DAYS * self.minute_of_day.map_or(0, |minute| u32::from(minute) + 1))
    }
}

impl fmt::Display for BillingAnchor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.minute_of_day {
            Some(minute) => write!(f, "{}T{:02}:{:02}Z", self.date, minute / 60, minute % 60),
            None => self.date.fmt(f),
        }
    }
}

serialized_as_string!(BillingAnchor: Expected);

/// Where periods start within a month or year. For a date, it is the day counted from 0. Clusters store this
/// number.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Cycle(pub u32);

impl Cycle {
    /// The cycles of all anchors without a time, in order.
    pub fn of_dates(kind: PeriodKind) -> impl Iterator<Item = Self> {
        let count = match kind {
            PeriodKind::Month => 31,
            PeriodKind::Year => LEAP_YEAR_DAYS,
            _ => 1,
        };
        (0..count).map(Self)
    }

    /// One of the anchors that have this cycle.
    pub fn anchor(self) -> BillingAnchor {
        BillingAnchor {
            date: date(LEAP_YEAR, 1, 1).saturating_add(i64::from(self.0 % LEAP_YEAR_DAYS).days()),
            minute_of_day: (self.0 / LEAP_YEAR_DAYS).checked_sub(1).map(|minute| minute as u16),
        }
    }
}
