//! Scheduled changes, suspensions and renamed quotas.

use super::*;
use crate::tenants::{ScheduledChange, Suspension};

fn with_scheduled_downgrade() -> Ledger {
    let mut ledger = selling(MONTHLY);
    ledger.set("plan: pro");
    let period_of = Some(ledger.spend("acme", 300).key.limit);
    ledger.change(TenantsChange::Schedule(Arc::new(ScheduledChange {
        at: FEBRUARY,
        period_of,
        update: update("plan: free"),
    })));
    ledger
}

fn limit_at(ledger: &mut Ledger, minute: Minute) -> Option<u64> {
    ledger.advance(minute);
    ledger.through_snapshot();
    ledger.row("q", "acme").limit
}

#[test]
fn a_scheduled_plan_starts_with_the_next_period_even_if_the_anchor_moves() {
    let mut ledger = with_scheduled_downgrade();
    ledger.set("billing_anchor: 2026-03-10");
    let id = ledger.row("q", "acme").id;
    let end = FEBRUARY + 9 * DAY;
    assert_eq!([end - 1, end].map(|minute| limit_at(&mut ledger, minute)), [Some(5000), Some(10)]);
    assert_eq!(ledger.stored(id).map(|row| (row.limit, row.earlier_terms)), Some((Some(5000), Vec::new())));
}

fn plans_on_bill(ledger: &Ledger, id: AccountId) -> Vec<String> {
    let row = ledger.accounts().usage_of(id).expect("a row");
    let earlier = row.earlier_terms.into_iter().map(|earlier| earlier.terms.plan);
    earlier.chain([row.plan]).flatten().map(|plan| plan.to_string()).collect()
}

#[test]
fn renaming_plans_changes_no_record_and_no_terms() {
    for [free, pro] in [["hobby", "team"], ["pro", "free"]] {
        let mut ledger = with_scheduled_downgrade();
        let january = ledger.row("q", "acme").id;
        let tenants = Arc::clone(ledger.state.tenants());
        let renamed = format!(
            "plans: {{{free}: {{renamed_from: free, limits: {{q: 10}}}},
                      {pro}: {{renamed_from: pro, limits: {{q: {{included: 1000, up_to: 5000}}}}}}}}"
        );

        ledger.configure(MONTHLY, &renamed);

        assert!(Arc::ptr_eq(&tenants, ledger.state.tenants()));
        assert_eq!((ledger.row("q", "acme").limit, ledger.bill()), (Some(5000), (300, 0)));
        assert_eq!(limit_at(&mut ledger, FEBRUARY), Some(10));
        let february = ledger.row("q", "acme").id;
        assert_eq!([january, february].map(|id| plans_on_bill(&ledger, id)), [[pro], [free]]);

        ledger.configure(MONTHLY, PLANS);
        assert_eq!([january, february].map(|id| plans_on_bill(&ledger, id)), [["pro"], ["free"]]);
    }
}

#[test]
fn a_bill_keeps_the_last_name_of_a_removed_plan() {
    let mut ledger = selling(MONTHLY);
    ledger.set("plan: pro");
    let id = ledger.spend("acme", 300);
    ledger.configure(MONTHLY, &PLANS.replace("pro: {", "team: {renamed_from: pro, "));
    ledger.set("plan: free");

    ledger.configure(MONTHLY, "plans: {free: {limits: {q: 10}}}");

    ledger.through_snapshot();
    assert_eq!(plans_on_bill(&ledger, id), ["team", "free"]);
}

#[test]
fn an_entry_gets_the_plan_that_has_its_name_now() {
    let quotas = format!("{MONTHLY}, rate: {{key: tenant, limit: 1/s}}");
    let mut ledger = started(1, &quotas);
    let [small, large] = ["limits: {q: 10, rate: 10/s}", "limits: {q: 20, rate: 20/s}"];
    let entry = "tenants: {acme: {plan: a}}";
    ledger.configure(&quotas, &format!("plans: {{a: {{{small}}}, b: {{{large}}}}}, {entry}"));

    let swapped = format!("plans: {{a: {{renamed_from: b, {large}}}, b: {{renamed_from: a, {small}}}}}");
    ledger.configure(&quotas, &format!("{swapped}, {entry}"));

    assert_eq!(ledger.row("q", "acme").limit, Some(20));
    ledger.state.check_all();
    ledger.through_snapshot();
}

#[test]
fn a_cancelled_change_is_not_applied() {
    let mut ledger = with_scheduled_downgrade();
    ledger.change(TenantsChange::Unschedule(update("").set.id));
    assert_eq!(limit_at(&mut ledger, FEBRUARY), Some(5000));
}

#[test]
fn setting_the_calendar_back_undoes_a_change_that_came_early() {
    let mut ledger = with_scheduled_downgrade();
    assert_eq!(limit_at(&mut ledger, START + 365 * DAY), Some(10));
    ledger.commit(Some(CalendarChange::SetBack(START)), Vec::new());
    assert_eq!([START, FEBRUARY].map(|minute| limit_at(&mut ledger, minute)), [Some(5000), Some(10)]);
}

#[test]
fn only_resuming_ends_a_suspension() {
    let mut ledger = selling(MONTHLY);
    let record = update("plan: pro").set;
    let id = record.id.clone();
    ledger.change(TenantsChange::Suspend(id.clone(), Suspension { reason: None }));
    ledger.change(TenantsChange::set(vec![record]));
    ledger.change(TenantsChange::Remove(vec![id.clone()]));
    assert!(ledger.state.tenants().suspension(&id).is_some());
    ledger.change(TenantsChange::Resume(id));
    assert_eq!(ledger.state.tenants().statuses().count(), 0);
}

#[test]
fn a_rename_and_its_rollback_keep_usage_grants_and_own_limits() {
    let mut ledger = selling(MONTHLY);
    ledger.set("limits: {q: 77}");
    ledger.grant("a", 5);
    ledger.spend("acme", 3);
    for (name, quota) in
        [("new", "new: {key: tenant, limit: 1, period: month, renamed_from: q}"), ("q", MONTHLY)]
    {
        ledger.configure(quota, "");
        ledger.set("");
        assert_eq!(ledger.row(name, "acme").remaining, Some(79));
    }
}

#[test]
fn adding_renamed_from_too_late_recovers_the_own_limit_and_the_grants() {
    let mut ledger = selling(MONTHLY);
    ledger.set("limits: {q: 77}");
    let key = ledger.grant("a", 5).account.key;
    ledger.configure("new: {key: tenant, limit: 1, period: month}", "");
    ledger.configure("new: {key: tenant, limit: 1, period: month, renamed_from: q}", "");
    assert_eq!(ledger.accounts().current_usage(key).and_then(|row| row.remaining), Some(82));
}
