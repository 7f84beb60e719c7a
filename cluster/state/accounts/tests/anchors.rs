//! Periods across changes of the billing anchor.

use super::*;

const JANUARY: Minute = FEBRUARY - 31 * DAY;

fn bounds(ledger: &Ledger) -> (Minute, Minute) {
    let period = ledger.row("q", "acme").period().expect("a calendar quota");
    (period.start, period.end)
}

#[test]
fn a_new_anchor_moves_the_end_of_the_period_and_renews_nothing() {
    for (anchor, end) in [
        ("2026-03-20", JANUARY + 19 * DAY),
        ("2030-03-10", FEBRUARY + 9 * DAY),
        ("2027-01-15T08:30:59+01:00", FEBRUARY + 14 * DAY + 450),
    ] {
        let mut ledger = selling(MONTHLY);
        let id = ledger.spend("acme", 70);
        ledger.set(&format!("billing_anchor: '{anchor}'"));
        ledger.skip_to(end - 1);
        assert_eq!((bounds(&ledger), ledger.bill()), ((JANUARY, end), (70, 0)), "{anchor}");
        assert!(!ledger.accounts().is_final(id));
        ledger.skip_to(end);
        assert_eq!((bounds(&ledger).0, ledger.bill()), (end, (0, 0)), "{anchor}");
        assert!(ledger.accounts().is_final(id));
        assert_eq!(ledger.accounts().period_of(id.key, 1), Some(id.period));
    }
}

#[test]
fn the_first_period_of_a_new_tenant_starts_at_its_anchor() {
    let mut ledger = selling(MONTHLY);
    ledger.set("billing_anchor: 2026-03-10");
    assert_eq!(bounds(&ledger), (JANUARY + 9 * DAY, FEBRUARY + 9 * DAY));
}

#[test]
fn periods_neither_overlap_nor_leave_gaps_however_the_anchor_changes() {
    let mut ledger =
        selling("q: {key: tenant, limit: 9999, period: month, keep_periods: 40, time_zone: Europe/Berlin}");
    for step in 1..150 {
        ledger.spend("acme", 1);
        if step % 7 == 0 {
            let time = if step % 2 == 0 { "T23:15Z" } else { "" };
            ledger.set(&format!("billing_anchor: '2026-01-{:02}{time}'", step * 11 % 31 + 1));
        }
        ledger.advance(START + step * 3 * DAY);
    }
    let rows: Vec<_> = ledger.accounts().usage_of_key(ledger.key("q", "acme")).collect();
    assert!(rows.windows(2).all(|pair| pair[0].bounds.end() == Some(pair[1].bounds.start())), "{rows:?}");
    assert_eq!(rows.iter().map(|row| row.used).sum::<u64>(), 149);
}

#[test]
fn an_anchor_that_changed_while_the_calendar_ran_ahead_renews_nothing() {
    let mut ledger = selling(MONTHLY);
    ledger.spend("acme", 70);
    ledger.advance(START + 365 * DAY);
    ledger.set("billing_anchor: 2026-03-10");
    ledger.commit(Some(CalendarChange::SetBack(START)), Vec::new());
    assert_eq!((bounds(&ledger), ledger.bill()), ((JANUARY, FEBRUARY + 9 * DAY), (70, 0)));
}

#[test]
fn a_quota_that_is_removed_and_restored_keeps_the_moved_period() {
    let mut ledger = selling(MONTHLY);
    ledger.spend("acme", 70);
    ledger.set("billing_anchor: 2026-03-10");
    let before = ledger.row("q", "acme");
    ledger.configure("", "");
    ledger.configure(MONTHLY, PLANS);
    assert_eq!(ledger.row("q", "acme"), before);
}

#[test]
fn a_year_with_an_anchor_on_february_29_starts_on_the_last_day_of_february() {
    let mut ledger = selling("q: {key: tenant, limit: 9, period: year}");
    assert_eq!(bounds(&ledger), (JANUARY, JANUARY + 365 * DAY));
    ledger.set("billing_anchor: 2024-02-29");
    let start = FEBRUARY + 27 * DAY;
    ledger.skip_to(start);
    assert_eq!(bounds(&ledger), (start, start + 366 * DAY));
    let id = ledger.spend("acme", 1);
    assert_eq!(id.to_string().parse(), Ok(id));
    ledger.through_snapshot();
}
