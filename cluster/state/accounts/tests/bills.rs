//! Overage, plans and finality in usage rows.

use super::*;

const SOFT: &str = "q: {key: tenant, limit: {included: 100, up_to: 500}, period: month}";

#[test]
fn overage_is_what_exceeds_the_included_amount_and_the_grants() {
    let mut ledger = selling(SOFT);
    ledger.spend("acme", 90);
    assert_eq!(ledger.bill(), (90, 0));
    ledger.spend("acme", 60);
    assert_eq!(ledger.bill(), (100, 50));
    ledger.grant("top-up", 70);
    assert_eq!(ledger.bill(), (150, 0));
    ledger.spend("acme", 30);
    assert_eq!((ledger.bill(), ledger.row("q", "acme").remaining), ((170, 10), Some(390)));
}

#[test]
fn a_downgrade_creates_no_overage_and_the_row_keeps_the_earlier_plan() {
    let mut ledger = selling(SOFT);
    ledger.set("plan: pro");
    ledger.spend("acme", 300);
    ledger.change(TenantsChange::Remove(vec![update("").set.id]));
    assert_eq!(ledger.bill(), (300, 0));
    ledger.spend("acme", 5);
    let row = ledger.row("q", "acme");
    assert_eq!((row.used, row.overage, row.plan, row.included), (300, 5, None, Some(100)));
    let terms = Terms { plan: update("plan: pro").set.plan, limit: 5000, included: Some(1000) };
    assert_eq!(row.earlier_terms, [EarlierTerms { terms, until: START, billed: 300 }]);
}

#[test]
fn a_reset_does_not_change_the_bill() {
    let mut ledger = selling(SOFT);
    ledger.spend("acme", 120);
    ledger.adjust("r", "q", "acme", AdjustmentKind::Reset).expect("a new ID");
    assert_eq!(ledger.bill(), (100, 20));
    ledger.spend("acme", 101);
    assert_eq!(ledger.bill(), (200, 21));
}

#[test]
fn an_overrun_of_a_hard_limit_is_not_overage() {
    let mut ledger = selling(MONTHLY);
    ledger.spend("acme", 10_005);
    assert_eq!(ledger.bill(), (10_005, 0));
}

#[test]
fn a_late_first_report_is_billed_under_the_plan_of_its_period() {
    let mut ledger = selling(SOFT);
    ledger.set("plan: pro");
    let item = ledger.item("acme", 300);
    ledger.advance(FEBRUARY);
    ledger.set("plan: free");
    ledger.set("limits: {q: 7}");
    ledger.report(0, vec![item.clone()]);
    let row = ledger.stored(item.account).expect("it was booked");
    assert_eq!((row.included, row.overage, row.is_final), (Some(1000), 0, true));
}

#[test]
fn a_crash_makes_an_account_with_an_open_request_final() {
    let mut ledger = selling(MONTHLY);
    let item = ReportItem { retained: 9, ..ledger.item("acme", 1) };
    ledger.advance(FEBRUARY);
    ledger.report(0, vec![item.clone()]);
    assert_eq!(ledger.accounts().awaited_nodes(item.account), ledger.nodes);
    ledger.register(0);
    ledger.report(0, vec![item.clone()]);
    let row = ledger.stored(item.account).expect("it was booked");
    assert_eq!((row.used, row.lost, row.is_final), (1, 9, true));
}

#[test]
fn a_restore_marks_only_the_periods_that_may_lack_usage() {
    let mut ledger = selling("q: {key: tenant, limit: 50, period: day, keep_periods: 9}");
    let before = ledger.spend("acme", 1);
    ledger.skip_to(START + DAY);
    let during = ledger.spend("acme", 1);
    let member = ledger.state.members().get(ledger.nodes[0]).expect("a member").clone();
    ledger.state.reset_membership(2, ledger.nodes[0], member);
    ledger.advance(START + DAY + 30);
    ledger.register(0);
    ledger.skip_to(START + 2 * DAY);
    let after = ledger.spend("acme", 1);
    ledger.through_snapshot();
    assert_eq!(
        [before, during, after].map(|id| ledger.stored(id).expect("it is kept").has_gap),
        [false, true, false]
    );
}

#[test]
fn row_ids_never_change() {
    assert_eq!(selling(MONTHLY).spend("acme", 1).row_id(), "9368eb4080786d5842f7e07254eb450f");
}

#[test]
fn the_overage_of_a_dry_run_is_never_mixed_with_real_overage() {
    let shadow = SOFT.replace("month", "month, mode: shadow");
    let mut ledger = selling(&shadow);
    ledger.spend("acme", 100);
    for (quota, used, expected) in
        [(&*shadow, 30, (30, true)), (SOFT, 5, (5, false)), (&*shadow, 9, (5, false))]
    {
        ledger.configure(quota, "");
        ledger.spend("acme", used);
        let row = ledger.row("q", "acme");
        assert_eq!((row.overage, row.is_shadow_overage), expected);
    }
}

#[test]
fn a_late_first_report_is_billed_under_the_limit_that_its_api_key_had() {
    for (before, after, expected) in [(Some(7), Some(7), 7), (Some(7), None, 7), (None, Some(3), 5000)] {
        let mut ledger = selling("q: {key: [tenant, client], limit: 99, period: month}");
        ledger.set("plan: pro");
        ledger.create_key("ci", "acme");
        ledger.limit_key("ci", "q", before);
        let id = ledger.accounts().current_usage(ledger.client_key("q", "acme", "ci")).expect("a row").id;

        ledger.advance(FEBRUARY);
        ledger.set("plan: free");
        ledger.limit_key("ci", "q", after);
        ledger.report(0, vec![ReportItem { used: 1, ..ReportItem::empty(id) }]);

        let row = ledger.stored(id).expect("it is booked");
        assert_eq!((row.limit, row.plan), (Some(expected), update("plan: pro").set.plan));
    }
}

#[test]
fn a_place_in_the_queue_keeps_no_bill_open() {
    assert!(is_final_with_a_place_in_the_queue(selling(MONTHLY)));
}

pub(super) fn is_final_with_a_place_in_the_queue(mut ledger: Ledger) -> bool {
    let queued = ReportItem { prefetch: ReportItem::QUEUED | 1, ..ledger.item("acme", 1) };
    let id = queued.account;
    ledger.report(0, vec![queued]);

    ledger.skip_to(FEBRUARY);
    ledger.report(0, vec![ReportItem::empty(id)]);
    ledger.accounts().is_final(id)
}
