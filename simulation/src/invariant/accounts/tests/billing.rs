//! Soft limits, credit, voids and changes of tenants.

use super::*;
use crate::faults::{Fault, FaultKind};

impl Run {
    /// Replaces a part of [`GATEWAY`], and adds a plan.
    fn replacing(old: &str, new: &str) -> Self {
        Self::of(&(GATEWAY.replace(old, new) + "plans: {small: {limits: {calls: {included: 1, up_to: 2}}}}"))
    }

    fn change(self, ms: u64, change: &str) -> Self {
        let fault: Fault = format!("at 0s tenant acme {change}").parse().expect("a valid fault");
        let FaultKind::Tenant { tenant, change } = fault.kind else { unreachable!("it is a tenant fault") };
        self.with(ms, Event::TenantChangeSent { id: ms, tenant, change })
            .with(ms + 5, Event::TenantChangeAccepted { id: ms, may_recur: false })
    }

    fn void(self, ms: u64, amount: u64) -> Self {
        self.with(ms, Event::VoidSent { id: 1 })
            .with(ms + 5, Event::VoidAccepted { id: 1, amount: amount.to_string() })
    }
}

fn soft() -> Run {
    Run::replacing("limit: 3,", "limit: {included: 2, up_to: 3},")
}

fn on_small_plan(row: UsageRow) -> UsageRow {
    UsageRow { plan: Some("small".to_owned()), limit: "2".to_owned(), included: Some("1".to_owned()), ..row }
}

#[test]
fn overage_is_what_exceeded_the_included_amount() {
    let run = soft().serve(1_000, "calls", 3);
    let bill = |overage: u64| UsageRow {
        included: Some("2".to_owned()),
        overage: overage.to_string(),
        ..calls(3 - overage)
    };
    assert_eq!(
        [0, 1, 2].map(|overage| run.clone().audit([bill(overage)]).verdict()),
        ["overage", "ok", "overage"]
    );
    let downgraded =
        |overage| run.clone().change(9_000, "plan small").audit([on_small_plan(bill(overage))]).verdict();
    assert_eq!([1, 2].map(downgraded), ["ok", "overage"]);
    assert_eq!(run.serve(2_000, "calls", 1).verdict(), "budget");
    let hard = Run::new().serve(1_000, "calls", 3);
    assert_eq!(hard.audit([UsageRow { included: None, ..bill(1) }]).verdict(), "overage");
}

#[test]
fn overage_outlasts_its_soft_limit_even_if_it_was_not_reported_yet() {
    let run = soft().serve(8_900, "calls", 3).change(9_000, "limit calls 2");
    let bill =
        |overage: u64| UsageRow { limit: "2".to_owned(), overage: overage.to_string(), ..calls(3 - overage) };
    assert_eq!([0, 1].map(|overage| run.clone().audit([bill(overage)]).verdict()), ["overage", "ok"]);
}

#[test]
fn a_downgrade_takes_no_grant_for_unreported_usage() {
    let run = Run::replacing("limit: 3,", "limit: 4,")
        .adjust(5_000, Some(5))
        .serve(8_900, "calls", 3)
        .change(9_000, "plan small");
    let verdict = |remaining: u64| {
        let row = UsageRow { granted: "5".to_owned(), remaining: remaining.to_string(), ..calls(3) };
        run.clone().audit([on_small_plan(row)]).verdict()
    };
    assert_eq!([4, 5].map(verdict), ["paid-grants", "ok"]);
}

#[test]
fn a_grant_may_pay_for_overage_but_a_reset_may_not() {
    let bill = |overage: u64, granted: u64| UsageRow {
        included: Some("2".to_owned()),
        overage: overage.to_string(),
        granted: granted.to_string(),
        remaining: granted.to_string(),
        ..calls(3 - overage)
    };
    let run = soft().serve(1_000, "calls", 3).with(8_000, Event::CurrentUsageRead(bill(1, 0).into()));

    let verdict = |(grant, overage)| run.clone().adjust(9_000, grant).audit([bill(overage, 3)]).verdict();
    assert_eq!([(Some(3), 0), (None, 1), (None, 0)].map(verdict), ["ok", "ok", "bill-history"]);
}

#[test]
fn credit_pays_once_and_only_for_what_does_not_fit() {
    let run = (1..=5).fold(Run::replacing("limit: 3,", "limit: 3, overflow: credits,"), |run, second| {
        run.serve(second * 1_000, "calls", 1)
    });
    let verdict = |(own, credit)| run.clone().audit([calls(own), row("credits", None, credit)]).verdict();
    assert_eq!([(3, 2), (2, 3), (3, 1), (4, 1)].map(verdict), ["ok", "overflow", "overflow", "overflow"]);
    assert_eq!(run.reject(9_000, "calls", EXHAUSTED).verdict(), "full-use");
}

#[test]
fn credit_backs_open_requests_and_pays_only_once_the_quota_is_spent() {
    let run = Run::replacing("limit: 3,", "limit: 3, overflow: credits,").serve(1_000, "calls", 5);
    let verdict = |paid: u64| {
        let own = UsageRow { paid_by_credit: Some(paid.to_string()), ..calls(5 - paid) };
        run.clone().audit([own, row("credits", None, paid)]).verdict()
    };

    assert_eq!([2, 3].map(verdict), ["ok", "overflow"]);
    assert_eq!(run.reject(1_001, "calls", RESERVED).verdict(), "full-use");
}

#[test]
fn a_prefetch_of_credit_justifies_no_rejection() {
    let run = Run::replacing("limit: 250,", "limit: 1000,");
    let run = (0..9).fold(run, |run, _| run.settle(1_000, "credits", 100));

    assert_eq!(run.clone().verdict(), "ok");
    assert_eq!(run.reject(9_000, "credits", RESERVED).verdict(), "full-use");
}

#[test]
fn a_failed_node_neither_consumes_nor_locks_credit() {
    let run = Run::replacing("250, period: never, on_crash: deduct", "250, period: never")
        .settle(1_000, "credits", 1)
        .with(1_100, Event::ProcessKilled { host: 1 });

    let lost = |waived: &str| {
        let credit = UsageRow { lost: "100".into(), waived: Some(waived.into()), ..row("credits", None, 0) };
        run.clone().audit([credit]).verdict()
    };
    assert_eq!(["100", "0"].map(lost), ["ok", "forgiveness"]);

    let run = run.new_minute(10_000, minute(SECOND_DAY)).new_minute(70_000, minute(SECOND_DAY) + 1);
    let reserved_at = |ms: u64| {
        let credit = UsageRow { reserved: Some("100".into()), ..row("credits", None, 0) };
        run.clone().with(ms, Event::CurrentUsageRead(credit.into())).verdict()
    };
    assert_eq!([60_000, 80_000].map(reserved_at), ["ok", "forgiveness"]);
}

#[test]
fn a_void_removes_what_is_left() {
    let run = Run::new().adjust(500, Some(5)).serve(1_000, "calls", 5);
    assert_eq!([2, 3, 4].map(|amount| run.clone().void(9_000, amount).verdict()), ["voids", "ok", "voids"]);
    let voided = run.void(9_000, 3);
    assert_eq!(voided.clone().void(9_500, 0).verdict(), "voids");
    assert_eq!(voided.clone().reject(9_500, "calls", EXHAUSTED).verdict(), "ok");
    assert_eq!(voided.serve(9_500, "calls", 1).verdict(), "budget");
}

#[test]
fn a_scheduled_plan_applies_from_the_next_period_unless_it_is_cancelled() {
    let run = soft().change(1_000, "schedule small").new_minute(5_000, minute(SECOND_DAY));
    let next = || on_small_plan(row("calls", Some(SECOND_DAY), 0));
    assert_eq!(run.clone().audit([next()]).verdict(), "ok");
    assert_eq!(run.clone().audit([on_small_plan(calls(0))]).verdict(), "terms");
    assert_eq!(run.clone().change(2_000, "unschedule").audit([next()]).verdict(), "terms");
    assert_eq!([3_000, 6_000].map(|ms| run.clone().serve(ms, "calls", 3).verdict()), ["ok", "budget"]);
}

#[test]
fn a_new_anchor_moves_only_the_end_of_the_period() {
    let run = Run::replacing("period: day, time_zone: Europe/Berlin", "period: month")
        .serve(1_000, "calls", 3)
        .change(9_000, "anchor 2026-01-20");
    let verdict = |days: [&str; 2]| {
        let [period_start, period_end] = days.map(|day| Some(format!("2026-{day}T00:00:00Z")));
        run.clone().audit([UsageRow { period_start, period_end, ..calls(3) }]).verdict()
    };
    assert_eq!(
        [["03-01", "04-20"], ["03-01", "04-01"], ["03-20", "04-20"]].map(verdict),
        ["ok", "periods", "periods"]
    );
    assert_eq!(run.serve(10_000, "calls", 1).verdict(), "budget");
}

#[test]
fn a_tenant_is_rejected_exactly_while_it_is_suspended() {
    let run = Run::new().change(1_000, "suspend").change(3_000, "resume");
    assert_eq!(run.clone().serve(500, "calls", 3).reject(2_000, "calls", EXHAUSTED).verdict(), "suspended");
    assert_eq!([2_000, 4_000].map(|ms| run.clone().serve(ms, "calls", 1).verdict()), ["suspended", "ok"]);
    assert_eq!(
        [2_000, 4_000].map(|ms| run.clone().reject(ms, "calls", SUSPENDED).verdict()),
        ["ok", "suspended"]
    );
}

#[test]
fn only_its_own_requests_keep_a_row_from_becoming_final() {
    let run = Run::new()
        .new_minute(5_000, minute(SECOND_DAY))
        .serve(500, "calls", 1)
        .with(15_000, Event::UsagePending(calls(1).into()));
    let verdict = |route| run.clone().serve_during(1_000, 20_000, route, None).verdict();
    assert_eq!(["calls", "soft"].map(verdict), ["ok", "final"]);
}

#[test]
fn a_closed_period_bills_exactly_the_requests_before_the_closure_under_the_old_plan() {
    const END: &str = "2026-03-29T22:00:00Z";
    let closed_at = |end: &str| Event::PeriodClosed { id: 3_000, quota: "calls".into(), end: end.into() };
    let run = Run::replacing("period: day, time_zone: Europe/Berlin", "period: month")
        .serve(1_000, "calls", 2)
        .change(3_000, "subscribe small")
        .with(3_005, closed_at(END))
        .serve(4_000, "calls", 1);
    let closed = |used| row("calls", Some("2026-03-01T00:00:00Z"), used);
    let next =
        |used| UsageRow { period_end: Some("2026-04-01T00:00:00Z".into()), ..row("calls", Some(END), used) };

    assert_eq!(run.clone().audit([closed(2), next(1)]).verdict(), "ok");
    for rows in [
        [closed(3), next(0)],
        [closed(1), next(2)],
        [closed(2), next(3)],
        [on_small_plan(closed(2)), next(1)],
    ] {
        assert_eq!(run.clone().audit(rows).verdict(), "closed-periods");
    }
    assert_eq!(run.with(5_000, closed_at("2026-03-29T22:01:00Z")).verdict(), "closed-periods");
}

#[test]
fn a_downgrade_leaves_exactly_the_unspent_grant() {
    let run = Run::replacing("limit: 3,", "limit: 4,")
        .serve(1_000, "calls", 3)
        .adjust(5_000, Some(5))
        .change(9_000, "plan small");
    let verdict = |run: &Run, remaining: u64| {
        let row = UsageRow { granted: "5".to_owned(), remaining: remaining.to_string(), ..calls(3) };
        run.clone().audit([on_small_plan(row)]).verdict()
    };
    assert_eq!([4, 5, 6].map(|remaining| verdict(&run, remaining)), ["paid-grants", "ok", "paid-grants"]);

    let rejected_after = |spent| run.clone().serve(15_000, "calls", spent).reject(20_000, "calls", EXHAUSTED);
    assert_eq!([4, 5].map(|spent| rejected_after(spent).verdict()), ["paid-grants", "ok"]);

    // The previous protocol lets a downgrade take it.
    let mut upgraded = run;
    upgraded.plan.faults.push("at 1s upgrade node-1".parse().expect("a valid fault"));
    let switched_at = |ms| verdict(&upgraded.clone().with(ms, Event::ProtocolSwitched { protocol: 12 }), 4);
    assert_eq!([8_000, 10_000].map(switched_at), ["paid-grants", "ok"]);
}

#[test]
fn a_closure_moves_the_unspent_grant_once() {
    const END: &str = "2026-03-29T22:00:00Z";
    let run = Run::replacing("period: day, time_zone: Europe/Berlin", "period: month")
        .adjust(500, Some(5))
        .serve(1_000, "calls", 3)
        .change(9_000, "subscribe small")
        .with(9_005, Event::PeriodClosed { id: 9_000, quota: "calls".into(), end: END.into() });
    let verdict = |[kept, moved]: [u64; 2]| {
        let closed = row("calls", Some("2026-03-01T00:00:00Z"), 3);
        let next = UsageRow { period_end: Some("2026-04-01T00:00:00Z".into()), ..row("calls", Some(END), 0) };
        let closed = UsageRow { granted: kept.to_string(), is_final: true, ..closed };
        run.clone().audit([closed, UsageRow { granted: moved.to_string(), ..next }]).verdict()
    };

    assert_eq!(verdict([0, 5]), "ok");
    assert_eq!([[5, 0], [0, 4], [0, 6]].map(verdict), ["paid-grants"; 3]);
}

#[test]
fn credit_that_comes_first_leaves_no_overage() {
    let quota = "limit: {included: 2, up_to: 9}, overflow: credits, overflow_after: included,";
    let run = Run::replacing("limit: 3,", quota).serve(1_000, "calls", 5);
    let verdict = |[overage, paid, spent]: [u64; 3]| {
        let own =
            UsageRow { overage: overage.to_string(), paid_by_credit: Some(paid.to_string()), ..calls(2) };
        run.clone().audit([own, row("credits", None, spent)]).verdict()
    };

    assert_eq!(verdict([0, 3, 3]), "ok");
    assert_eq!([[1, 2, 2], [0, 3, 2], [3, 3, 3]].map(verdict), ["credit-order"; 3]);
}

#[test]
fn a_scheduled_plan_may_wait_for_its_part_but_the_bill_lists_no_other_plan() {
    let backlog = |remains| Event::ScheduleBacklog { host: 1, minute: minute(SECOND_DAY), remains };
    let run = soft()
        .change(1_000, "schedule small")
        .with(5_000, backlog(true))
        .new_minute(5_000, minute(SECOND_DAY))
        .with(7_000, backlog(false));
    let next = on_small_plan(row("calls", Some(SECOND_DAY), 0));
    let mixed = UsageRow { earlier_terms: vec![api::usage::ReplacedTerms::default()], ..next.clone() };

    assert_eq!([next, mixed].map(|row| run.clone().audit([row]).verdict()), ["ok", "terms"]);
    assert_eq!(run.serve(6_000, "calls", 3).verdict(), "ok");
}
