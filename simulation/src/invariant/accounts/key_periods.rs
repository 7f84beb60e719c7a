//! `periods`: a key's period ends at the next occurrence of its current billing anchor, and the next one
//! starts then. A change of the anchor starts no period, and moves the start of none that has usage. A row
//! keeps its ID, which no other row has.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use api::usage::UsageRow;
use config::quota::Quota;

use super::account::Account;
use super::books::Books;
use super::disruptions::{Interval, NEVER};
use super::history::History;
use super::{Coverage, Finding, period};

/// The start of each period of a tenant's key, and its calendar steps. Where the history allows several, the
/// key's `rows` decide.
pub fn of(
    history: &History,
    quota: &Quota,
    tenant: &str,
    rows: &[&UsageRow],
) -> Vec<(i64, RangeInclusive<usize>)> {
    let without_calendar = [(0, history.setup.start.as_second() / 60)];
    let steps =
        if history.calendar.steps.is_empty() { &without_calendar[..] } else { &history.calendar.steps };
    let starts = |during, minute| {
        history.anchors(tenant, during).into_iter().map(move |anchor| period::start(quota, anchor, minute))
    };
    let starts_row =
        |minute: &i64| rows.iter().any(|row| period::parse(row.period_start.as_deref()) == *minute);
    let ends_row = |minute: &i64| rows.iter().any(|row| period::parse(row.period_end.as_deref()) == *minute);

    let mut periods: Vec<(i64, RangeInclusive<usize>)> = Vec::new();
    for (step, &(at, minute)) in steps.iter().enumerate() {
        // Each possible anchor either starts a new period with this step, or continues the old one. A new
        // period starts if a row confirms it, or if no anchor continues the old one.
        let (new, old): (Vec<i64>, Vec<i64>) =
            starts(Interval::at(at), minute).partition(|start| step == 0 || *start > steps[step - 1].1);
        let confirmed = new.iter().find(|start| starts_row(start) || ends_row(start));
        let undisputed = if old.is_empty() { new.first() } else { None };
        if let Some(start) = confirmed.or(undisputed) {
            periods.push((*start, step..=step));
        }

        let has_rows = periods.iter().any(|(start, _)| starts_row(start));
        let (start, own_steps) = periods.last_mut().expect("the first step starts a period");
        *own_steps = *own_steps.start()..=step;

        // The period of a tenant without usage also starts by its new anchor.
        if !has_rows {
            let until = steps.get(step + 1).map_or(NEVER, |(next, _)| *next);
            *start = starts(Interval { from: at, until }, minute).find(starts_row).unwrap_or(*start);
        }
    }
    periods
}

pub(super) fn check(books: &Books<'_>, coverage: &mut Coverage) -> Result<(), Finding> {
    check_rows(books)?;
    check_bounds(books, coverage)
}

/// Each row belongs to a period of its key, and keeps an ID of its own.
fn check_rows(books: &Books<'_>) -> Result<(), Finding> {
    let mut owners = BTreeMap::new();
    for (account @ (bucket, start), rows) in &books.rows {
        let from = period::timestamp(*start);
        if !books.keys[bucket].has_period(*start) {
            return Err((
                rows[0].0,
                format!("{bucket} has usage in a period from {from}, but no period starts then"),
            ));
        }

        for (at, row) in rows {
            if row.id != rows[0].1.id || *owners.entry(&row.id).or_insert(account) != account {
                return Err((
                    *at,
                    format!("the row of {bucket} from {from} has no stable ID of its own: {}", row.id),
                ));
            }
        }
    }
    Ok(())
}

/// The start and the end of each row follow from an anchor that its tenant may have had.
fn check_bounds(books: &Books<'_>, coverage: &mut Coverage) -> Result<(), Finding> {
    for (account, (at, row)) in books.billed_accounts() {
        let key = account.key;
        let Some((_, minute)) = books.history.calendar.steps.get(*account.steps().end()) else { continue };

        let anchors = books.history.anchors(key.tenant(), account.last_moment(*at));
        let end = period::parse(row.period_end.as_deref());
        if !anchors.iter().any(|anchor| period::end(key.quota, *anchor, *minute) == end) {
            let expected = period::timestamp(period::end(key.quota, anchors[0], *minute));
            return Err((*at, format!("{account} ends at {}, expected {expected}", period::timestamp(end))));
        }

        let start = period::parse(row.period_start.as_deref());
        if !may_start_at(&account, start) {
            return Err((
                *at,
                format!("{account} has the start of an anchor that was set after it had usage"),
            ));
        }
        count(&account, start, end, coverage);
    }
    Ok(())
}

/// Whether an anchor from before the account's first booked request gives this start.
fn may_start_at(account: &Account<'_>, start: i64) -> bool {
    let history = account.key.history;
    let billed = account.certain().filter(|entry| entry.is_reported && entry.booking.used.min > 0);
    let reports = billed.map(|entry| (entry.finished, entry.finished + history.disruptions.report_ns));
    let booked = reports
        .filter(|(from, until)| history.disruptions.is_healthy(*from, *until))
        .map(|(_, until)| until)
        .min();
    let anchors = history
        .anchors(account.key.tenant(), Interval { from: account.began(), until: booked.unwrap_or(NEVER) });
    anchors.into_iter().any(|anchor| period::start(account.key.quota, anchor, start) == start)
}

fn count(account: &Account<'_>, start: i64, end: i64, coverage: &mut Coverage) {
    let key = account.key;
    let zone = period::zone(key.quota);
    let has_ended = account.ended() < NEVER;
    let offset = |minute| zone.to_offset(period::timestamp(minute));
    coverage.count(
        "periods that ended after a daylight saving change",
        has_ended && offset(start) != offset(end - 1),
    );
    coverage
        .count("periods that ended at a daylight saving change", has_ended && offset(end - 1) != offset(end));

    if !period::has_anchor(key.quota) {
        return;
    }

    let anchors = key.history.anchors(key.tenant(), account.lifetime());
    coverage.count("periods whose anchor changed", anchors.len() > 1);

    let has_february =
        [start, end].iter().any(|minute| zone.to_datetime(period::timestamp(*minute)).month() == 2);
    if let [Some(anchor)] = anchors[..] {
        let day = anchor.day();
        coverage.count(
            &format!("periods across February with an anchor on day {day}"),
            has_ended && has_february && day > 28,
        );
    }
}
