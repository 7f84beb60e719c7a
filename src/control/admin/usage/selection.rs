//! Which periods a usage query selects, and where its next page starts. Pure.

use std::fmt;
use std::str::FromStr;

use config::period::{BillingAnchor, Period, PeriodKind, TimeZone};
use state::accounts::{AccountId, Minute};

const HALF_A_DAY: Minute = 12 * 60;

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum BadQuery {
    #[error(
        "{0:?} is not a period. Use `current`, `previous`, `all`, `never`, or a name such as 2026-01, 2026-01-31 or \
         2026-01-31T14:00Z."
    )]
    Period(String),
    #[error("`after` must be the `next` of the previous page.")]
    Cursor,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Periods {
    Current,
    Previous,
    All,
    /// Those whose name starts with this.
    Named(String),
}

impl FromStr for Periods {
    type Err = BadQuery;

    fn from_str(text: &str) -> Result<Self, BadQuery> {
        match text {
            "current" => Ok(Self::Current),
            "previous" => Ok(Self::Previous),
            "all" => Ok(Self::All),
            name if name == "never" || is_period_name(name) => Ok(Self::Named(name.to_owned())),
            _ => Err(BadQuery::Period(text.to_owned())),
        }
    }
}

fn is_period_name(name: &str) -> bool {
    let is_date = |date: &str| BillingAnchor::parse(date).is_ok();
    let is_below = |digits: &str, end: &str| {
        digits.len() == 2 && digits.bytes().all(|it| it.is_ascii_digit()) && digits < end
    };
    match name.split_once('T') {
        None => is_date(name) || is_date(&format!("{name}-01")),
        Some((date, time)) => {
            let time = time.strip_suffix('Z').and_then(|time| time.split_once(':'));
            is_date(date) && time.is_some_and(|(hour, minute)| is_below(hour, "24") && is_below(minute, "60"))
        }
    }
}

impl Periods {
    pub fn include(&self, period: Period, zone: &TimeZone, now: Minute) -> bool {
        match self {
            Self::Current => period.contains(now),
            Self::Previous => period.end <= now && now < end_of_next(period, zone),
            Self::All => true,
            Self::Named(name) => period.to_string().starts_with(name),
        }
    }
}

/// The end of the period that follows `period` under its own billing anchor. The tenant may have another anchor by now, and
/// a monthly export must still see each period exactly once.
fn end_of_next(period: Period, zone: &TimeZone) -> Minute {
    if !period.kind.uses_time_zone() {
        return period.kind.at(period.end, zone, None).end;
    }
    // Noon is on the right date even if the quota's time zone has changed.
    let noon = period.end.saturating_add(HALF_A_DAY);
    // One of two consecutive months has 31 days, so one of these dates has the anchor's day.
    let dates = [period, PeriodKind::Day.at(noon, zone, None)];
    let anchors = dates.iter().filter_map(|date| BillingAnchor::parse(&date.to_string()).ok());
    period.kind.at(noon, zone, anchors.max_by_key(|anchor| anchor.day())).end
}

/// The position after a row.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Cursor {
    pub last: AccountId,
    /// The calendar at the first page. `current` and `previous` keep their meaning if a period ends between two pages.
    pub now: Minute,
}

impl fmt::Display for Cursor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:08x}{}", self.now, self.last)
    }
}

impl FromStr for Cursor {
    type Err = BadQuery;

    fn from_str(text: &str) -> Result<Self, BadQuery> {
        let parse = || {
            let (now, last) = text.split_at_checked(8)?;
            Some(Self { now: Minute::from_str_radix(now, 16).ok()?, last: last.parse().ok()? })
        };
        parse().ok_or(BadQuery::Cursor)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Noon in UTC, on a day of 2026 that is counted from 0.
    fn day(number: u32) -> Minute {
        (20_454 + number) * 24 * 60 + HALF_A_DAY
    }

    #[test]
    fn a_period_is_the_previous_one_until_its_successor_ends() {
        let zone = TimeZone::parse("Europe/Berlin").expect("a zone");
        for (kind, anchor) in [
            (PeriodKind::Minute, "2026-01-01"),
            (PeriodKind::Day, "2026-01-01"),
            (PeriodKind::Week, "2026-01-01"),
            (PeriodKind::Month, "2026-01-01"),
            (PeriodKind::Month, "2026-01-30"),
            (PeriodKind::Month, "2026-01-31"),
        ] {
            let at = |minute| kind.at(minute, &zone, BillingAnchor::parse(anchor).ok());
            for period in (0..365).map(|number| at(day(number))) {
                let next = at(period.end);
                let times = [period.end - 1, period.end, next.end - 1, next.end];
                let selected = |periods: Periods| times.map(|now| periods.include(period, &zone, now));
                assert_eq!(selected(Periods::Previous), [false, true, true, false], "{kind} {period}");
                assert_eq!(selected(Periods::Current), [true, false, false, false], "{kind} {period}");
            }
        }
    }

    #[test]
    fn a_name_selects_the_periods_that_start_within_it() {
        let zone = TimeZone::default();
        let hour = PeriodKind::Hour.at(day(30), &zone, None);
        let selects = |name: &str| name.parse::<Periods>().map(|periods| periods.include(hour, &zone, 0));
        for name in ["2026-01", "2026-01-31", "2026-01-31T12:00Z", "all"] {
            assert_eq!(selects(name), Ok(true), "{name}");
        }
        assert_eq!([selects("2026-02"), selects("never")], [Ok(false), Ok(false)]);
        for name in ["", "last", "2026", "2026-1", "2026-02-30", "2026-01-31T24:00Z", "2026-01-31T12"] {
            assert_eq!(selects(name), Err(BadQuery::Period(name.to_owned())));
        }
    }

    #[test]
    fn a_cursor_survives_its_string_form() {
        let cursor = Cursor { last: "1f".repeat(32).parse().expect("an ID"), now: day(3) };
        assert_eq!(cursor.to_string().parse(), Ok(cursor));
        assert_eq!("ü".repeat(36).parse::<Cursor>(), Err(BadQuery::Cursor));
    }
}
