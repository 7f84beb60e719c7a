//! Periods that an operator ends early.

use std::assert_matches;

use super::references::PER_CLIENT;
use super::*;
use crate::tenants::{ScheduledChange, TenantsError};

fn close(ledger: &mut Ledger, id: &str, settings: &str) {
    ledger.close(Some(id), "q", "acme", Some(update(settings))).expect("it is accepted");
    ledger.state.check_all();
    ledger.through_snapshot();
}

fn bounds(ledger: &Ledger) -> (Minute, Option<Minute>) {
    let bounds = ledger.row("q", "acme").bounds;
    (bounds.start(), bounds.end())
}

#[test]
fn the_next_period_starts_at_once_and_the_closed_one_keeps_its_terms() {
    let mut ledger = selling(MONTHLY);
    ledger.set("plan: pro");
    let closed = ledger.spend("acme", 1200);

    close(&mut ledger, "upgrade", "limits: {q: unlimited}, billing_anchor: '2027-01-15T08:00Z'");
    assert_eq!((ledger.bill(), ledger.row("q", "acme").limit), ((0, 0), None));
    assert_eq!(bounds(&ledger), (START + 1, Some(START + 31 * DAY)));

    ledger.spend("acme", 1);
    ledger.skip_to(START + 1);
    let row = ledger.stored(closed).expect("it is kept");
    assert_eq!((row.used, row.overage, row.limit, row.is_final), (1000, 200, Some(5000), true));
}

#[test]
fn a_node_that_learns_of_the_closure_late_bills_under_the_old_terms_and_gets_no_lease() {
    let mut ledger = selling(MONTHLY);
    ledger.set("plan: pro");
    let late = ReportItem { needed: 5, needed_min: 5, ..ledger.item("acme", 1001) };
    let id = late.account;

    close(&mut ledger, "a", "plan: free");
    close(&mut ledger, "b", "limits: {q: 7}");
    ledger.report(0, vec![late]);

    let row = ledger.stored(id).expect("it is booked");
    assert_eq!((row.used, row.overage, row.reserved, row.is_final), (1000, 1, 0, false));
}

#[test]
fn a_late_first_report_is_billed_under_the_closed_plan_after_any_number_of_other_reports() {
    for other_reports in 0..4 {
        let row = late_first_row(selling(MONTHLY), other_reports);
        assert_eq!(
            (row.used, row.overage, row.limit),
            (1000, 1, Some(5000)),
            "after {other_reports} reports"
        );
    }
}

/// The row of 1,001 units on the plan `pro`, which are reported after a closure that moves the tenant to `free`.
pub(super) fn late_first_row(mut ledger: Ledger, other_reports: usize) -> UsageRow {
    ledger.set("plan: pro");
    let late = ledger.item("acme", 1001);
    close(&mut ledger, "a", "plan: free");

    (0..other_reports).for_each(|_| ledger.report(0, Vec::new()));
    ledger.report(0, vec![late.clone()]);
    ledger.stored(late.account).expect("it is booked")
}

#[test]
fn a_late_first_report_is_billed_under_the_limit_that_its_api_key_had_at_the_closure() {
    for (before, after, expected) in [(Some(7), Some(3), 7), (Some(7), None, 7), (None, Some(3), 5000)] {
        let row = late_first_row_of_api_key(selling(PER_CLIENT), before, after);
        assert_eq!(row.limit, Some(expected), "from {before:?} to {after:?}");
    }
}

/// The row of an API key whose own limit changes between a closure and its first report.
pub(super) fn late_first_row_of_api_key(
    mut ledger: Ledger,
    before: Option<u64>,
    after: Option<u64>,
) -> UsageRow {
    ledger.set("plan: pro");
    ledger.create_key("ci", "acme");
    ledger.limit_key("ci", "q", before);
    let id = ledger.accounts().current_usage(ledger.client_key("q", "acme", "ci")).expect("a row").id;

    close(&mut ledger, "a", "plan: pro");
    ledger.limit_key("ci", "q", after);
    (0..3).for_each(|_| ledger.report(0, Vec::new()));

    ledger.report(0, vec![ReportItem { used: 1, ..ReportItem::empty(id) }]);
    ledger.stored(id).expect("it is booked")
}

#[test]
fn a_repeated_id_closes_nothing_and_restores_no_settings() {
    let mut ledger = selling(MONTHLY);
    close(&mut ledger, "a", "plan: pro");
    close(&mut ledger, "b", "plan: free");
    ledger.skip_to(FEBRUARY);
    ledger.spend("acme", 3);
    let before = ledger.row("q", "acme");

    close(&mut ledger, "a", "plan: pro");
    assert_eq!(ledger.close(Some("a"), "q", "acme", None), Err(CloseError::Conflict.into()));
    assert_eq!(ledger.row("q", "acme"), before);
}

#[test]
fn an_equal_request_without_an_id_is_a_repetition_for_an_hour() {
    let mut ledger = selling(MONTHLY);
    for (minute, start) in [(0, 1), (0, 1), (60, 1), (61, 62)] {
        ledger.advance(START + minute);
        ledger.close(None, "q", "acme", None).expect("it is accepted");
        assert_eq!(bounds(&ledger), (START + start, Some(FEBRUARY)));
    }
}

#[test]
fn a_rejected_closure_changes_neither_the_period_nor_the_settings() {
    let mut ledger = selling(MONTHLY);
    let stale = TenantUpdate { expected: Some("other".into()), ..update("plan: pro") };
    assert_matches!(ledger.close(None, "q", "acme", Some(stale)), Err(TenantsError::Stale(_)));

    (0..10).for_each(|id| close(&mut ledger, &id.to_string(), "plan: free"));
    assert_eq!(ledger.close(None, "q", "acme", Some(update("plan: pro"))), Err(CloseError::TooOften.into()));
    assert_eq!((bounds(&ledger).0, ledger.row("q", "acme").limit), (START + 10, Some(10)));
}

#[test]
fn a_change_for_the_end_of_the_period_applies_unless_the_closure_overrides_it() {
    for (settings, limit) in [("", 10), ("plan: pro", 5000)] {
        let mut ledger = selling(MONTHLY);
        let period_of = Some(ledger.key("q", "acme").limit);
        let change = ScheduledChange { at: FEBRUARY, period_of, update: update("plan: free") };
        ledger.change(TenantsChange::Schedule(Arc::new(change)));

        close(&mut ledger, "a", settings);
        assert_eq!(ledger.row("q", "acme").limit, Some(limit));
        assert_eq!(ledger.state.tenants().statuses().count(), 0);
    }
}

#[test]
fn periods_neither_overlap_nor_leave_gaps_around_a_regular_end() {
    for settings in ["", "billing_anchor: '2027-01-31T23:59Z'", "billing_anchor: '2027-02-01T00:01Z'"] {
        let mut ledger = selling("q: {key: tenant, limit: 99, period: month, keep_periods: 9}");
        for (id, minute) in [0, 0, 0, 1, 2, 9, 40 * DAY].into_iter().enumerate() {
            ledger.advance(FEBRUARY - 2 + minute);
            ledger.spend("acme", 1);
            close(&mut ledger, &id.to_string(), settings);
            assert_eq!(ledger.bill(), (0, 0));
            ledger.spend("acme", 1);
        }

        let rows: Vec<_> = ledger.accounts().usage_of_key(ledger.key("q", "acme")).collect();
        assert!(rows.windows(2).all(|pair| pair[0].bounds.end() == Some(pair[1].bounds.start())), "{rows:?}");
        assert_eq!(rows.iter().map(|row| row.used).sum::<u64>(), 14);
    }
}

#[test]
fn setting_the_calendar_back_undoes_only_the_closure_of_a_period_that_has_not_begun() {
    for (ahead, used) in [(DAY, 0), (365 * DAY, 70)] {
        let mut ledger = selling(MONTHLY);
        ledger.spend("acme", 70);
        ledger.advance(START + ahead);
        close(&mut ledger, "a", "");
        ledger.grant("top-up", 5);

        ledger.commit(Some(CalendarChange::SetBack(START)), Vec::new());
        let row = ledger.row("q", "acme");
        assert_eq!((row.used, row.granted, row.bounds.end()), (used, 5, Some(FEBRUARY)));
    }
}
