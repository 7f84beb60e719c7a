//! Which periods a usage query selects, and where its next page starts. Pure.

use std::fmt;
use std::ops::Range;
use std::str::FromStr;

use api::usage::time_of;
use config::date::DateOrTime;
use config::period::{BillingAnchor, Period, PeriodKind, TimeZone};
use state::accounts::{AccountId, Accounts, Minute};

pub const DAY: Minute = 24 * 60;
const HALF_A_DAY: Minute = DAY / 2;
/// How many periods back the successor of a period is searched for. Only repeated changes of an anchor need
/// more than one.
const SUCCESSORS_MAX: u32 = 32;

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum BadQuery {
    #[error(
        "{0:?} is not a period. Use `current`, `previous`, `all`, `never`, or a name such as 2026-01, \
         2026-01-31 or 2026-01-31T14:00Z."
    )]
    Period(String),
    #[error("`after` must be the `next` of the previous page.")]
    Cursor,
    #[error("`sort=usage` returns one page of one quota. Add `quota`, and leave out `after`.")]
    Sort,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Periods {
    Current,
    Previous,
    All,
    /// The only period of prepaid credit.
    Never,
    /// Those whose [`Period::id`] is in this range.
    Named(Range<u32>),
}

impl FromStr for Periods {
    type Err = BadQuery;

    fn from_str(text: &str) -> Result<Self, BadQuery> {
        match text {
            "current" => Ok(Self::Current),
            "previous" => Ok(Self::Previous),
            "all" => Ok(Self::All),
            "never" => Ok(Self::Never),
            name => names_within(name).map(Self::Named).ok_or_else(|| BadQuery::Period(text.to_owned())),
        }
    }
}

/// The [`Period::id`]s within a year, a month, a date or a minute.
fn names_within(name: &str) -> Option<Range<u32>> {
    let (kind, first) = match name.len() {
        4 => (PeriodKind::Year, format!("{name}-01-01T00:00Z")),
        7 => (PeriodKind::Month, format!("{name}-01T00:00Z")),
        10 => (PeriodKind::Day, format!("{name}T00:00Z")),
        _ => (PeriodKind::Minute, name.to_owned()),
    };

    let minute = Minute::try_from(DateOrTime::parse(&first).ok()?.unix_ms() / 60_000).ok()?;
    let period = kind.at(minute, &TimeZone::default(), None);

    // The parser also accepts other spellings, such as a space in place of the `T`.
    if !period.to_string().starts_with(name) {
        return None;
    }
    Some(period.start..period.end)
}

impl Periods {
    /// Whether the selected rows can all be final.
    pub fn can_be_complete(&self) -> bool {
        matches!(self, Self::Previous | Self::Named(_))
    }

    /// A month is the previous one for a regular month after its end, even if a change of the billing anchor
    /// has made its successor shorter or longer. So a monthly export sees each period exactly once.
    ///
    /// - `scheduled_end`: see [`scheduled_end_of_next`].
    pub fn include(
        &self,
        period: Period,
        zone: &TimeZone,
        now: Minute,
        scheduled_end: impl FnOnce() -> Option<Minute>,
    ) -> bool {
        match self {
            Self::Current => period.contains(now),
            Self::Previous => {
                let Some(age) = now.checked_sub(period.end) else { return false };

                // No regular successor is this long, so older periods need no calendar arithmetic.
                let length_max = if period.kind == PeriodKind::Year { 368 * DAY } else { 33 * DAY };
                if age >= length_max {
                    return false;
                }

                if period.kind.uses_anchor()
                    && let Some(end) = scheduled_end()
                {
                    return now < end;
                }
                now < end_of_next(period, zone)
            }
            Self::All => true,
            Self::Never => period.kind == PeriodKind::Never,
            Self::Named(names) => period.kind != PeriodKind::Never && names.contains(&period.id),
        }
    }
}

/// When the period after an account's was due to end, before any change of the billing anchor moved that.
/// `None` if the tenant's periods have no such successor, as in stored usage where a new anchor restarted a period.
pub fn scheduled_end_of_next(accounts: &Accounts, id: AccountId) -> Option<Minute> {
    let end = accounts.bounds(id).end()?;

    let mut newest_first = (0..SUCCESSORS_MAX).map_while(|back| accounts.period_of(id.key, back));
    let successor = newest_first.find(|period| period.start() <= end)?;
    if successor.start() != end {
        return None;
    }
    successor.end()
}

/// A closed month is a previous one for a whole month, although its successor is usually shorter. Otherwise,
/// a monthly export would miss it.
pub fn closed_is_previous_until(period: Period) -> Minute {
    let anchor = BillingAnchor::parse(&time_of(period.end)).ok();
    let regular = period.kind.at(period.end, &TimeZone::default(), anchor);
    period.end + (regular.end - regular.start)
}

/// The end of the period that follows `period`, under the billing anchor that its dates imply.
fn end_of_next(period: Period, zone: &TimeZone) -> Minute {
    if !period.kind.uses_time_zone() {
        return period.kind.at(period.end, zone, None).end;
    }

    // Noon is on the right date even if the quota's time zone has changed.
    let noon = period.end.saturating_add(HALF_A_DAY);

    // A short month moves an anchor on the 31st to an earlier day. One of two consecutive months has 31 days,
    // so the period's start or its end has the anchor's real day.
    let dates = [period, PeriodKind::Day.at(noon, zone, None)];
    let anchors = dates.iter().filter_map(|date| BillingAnchor::parse(&date.to_string()).ok());
    period.kind.at(noon, zone, anchors.max_by_key(|anchor| anchor.day())).end
}

/// The position after a row.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Cursor {
    pub last: AccountId,
    /// The calendar at the first page. `current` and `previous` keep their meaning if a period ends between
    /// two pages.
    pub now: Minute,
    /// An earlier page of past periods was not complete.
    pub is_incomplete: bool,
}

impl fmt::Display for Cursor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:08x}{}{}", self.now, self.last, if self.is_incomplete { "i" } else { "" })
    }
}

impl FromStr for Cursor {
    type Err = BadQuery;

    fn from_str(text: &str) -> Result<Self, BadQuery> {
        let parse = || {
            let marked = text.strip_suffix('i');
            let (now, last) = marked.unwrap_or(text).split_at_checked(8)?;
            Some(Self {
                now: Minute::from_str_radix(now, 16).ok()?,
                last: last.parse().ok()?,
                is_incomplete: marked.is_some(),
            })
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
            (PeriodKind::Year, "2024-03-31"),
        ] {
            let at = |minute| kind.at(minute, &zone, BillingAnchor::parse(anchor).ok());
            for period in (0..365).map(|number| at(day(number))) {
                let next = at(period.end);
                let times = [period.end - 1, period.end, next.end - 1, next.end];
                let selected =
                    |periods: Periods| times.map(|now| periods.include(period, &zone, now, || None));
                assert_eq!(selected(Periods::Previous), [false, true, true, false], "{kind} {period}");
                assert_eq!(selected(Periods::Current), [true, false, false, false], "{kind} {period}");
            }
        }
    }

    #[test]
    fn a_closed_period_is_a_previous_one_for_a_regular_period() {
        for (kind, days) in [(PeriodKind::Day, 1), (PeriodKind::Month, 31), (PeriodKind::Year, 365)] {
            let closed = Period { end: day(14), ..kind.at(day(14), &TimeZone::default(), None) };
            assert_eq!(closed_is_previous_until(closed), day(14 + days), "{kind}");
        }
    }

    #[test]
    fn a_name_selects_the_periods_that_start_within_it() {
        let zone = TimeZone::default();
        let hour = PeriodKind::Hour.at(day(30), &zone, None);
        let selects =
            |name: &str| name.parse::<Periods>().map(|periods| periods.include(hour, &zone, 0, || None));
        for name in ["2026", "2026-01", "2026-01-31", "2026-01-31T12:00Z", "all"] {
            assert_eq!(selects(name), Ok(true), "{name}");
        }
        assert_eq!([selects("2026-02"), selects("never")], [Ok(false), Ok(false)]);
        for name in [
            "",
            "last",
            "2026/01/31",
            "2026-01-31 12:00Z",
            "2026-1",
            "2026-02-30",
            "2026-01-31T24:00Z",
            "2026-01-31T12",
        ] {
            assert_eq!(selects(name), Err(BadQuery::Period(name.to_owned())));
        }
    }

    #[test]
    fn a_cursor_survives_its_string_form() {
        for (digits, is_incomplete) in [(64, false), (64, true), (65, false), (65, true)] {
            let cursor =
                Cursor { last: "8".repeat(digits).parse().expect("an ID"), now: day(3), is_incomplete };
            assert_eq!(cursor.to_string().parse(), Ok(cursor));
        }
        assert_eq!("ü".repeat(36).parse::<Cursor>(), Err(BadQuery::Cursor));
    }
}
