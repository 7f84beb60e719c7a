//! Deductions of prepaid credit that only `credit` and `credit-order` can tell from correct ones.

use super::*;

/// `calls` includes 2, then uses the credit, and then has overage.
fn credit_before_overage(credit: &str) -> Run {
    let quota = "limit: {included: 2, up_to: 90}, overflow: credits, overflow_after: included,";
    Run::of(&GATEWAY.replace("limit: 3,", quota).replace("limit: 250,", &format!("limit: {credit},")))
}

fn soft_calls(used: u64, paid: u64) -> UsageRow {
    let included = Some("2".to_owned());
    UsageRow { limit: "90".to_owned(), included, paid_by_credit: Some(paid.to_string()), ..calls(used) }
}

fn credits(used: u64) -> UsageRow {
    row("credits", None, used)
}

#[test]
fn credit_pays_neither_more_nor_less_than_its_quota_and_its_own_requests_show() {
    let run = credit_before_overage("250").serve(1_000, "calls", 5).settle(2_000, "credits", 10);
    let verdict = |used| run.clone().audit([soft_calls(2, 3), credits(used)]).verdict();

    assert_eq!([12, 13, 14, 16].map(verdict), ["credit", "ok", "credit", "credit"]);
}

#[test]
fn credit_pays_nothing_while_the_included_amount_has_room() {
    let run = credit_before_overage("250").serve(1_000, "calls", 5);

    assert_eq!(run.clone().audit([soft_calls(2, 3), credits(3)]).verdict(), "ok");
    assert_eq!(run.clone().audit([soft_calls(1, 4), credits(4)]).verdict(), "credit");
    assert_eq!(run.audit([soft_calls(0, 0), credits(5)]).verdict(), "credit", "charged directly");
}

#[test]
fn credit_pays_nothing_while_a_grant_has_room() {
    let granted = |used: u64, paid: u64| UsageRow {
        granted: "2".to_owned(),
        remaining: (5 - used).to_string(),
        paid_by_credit: Some(paid.to_string()),
        ..calls(used)
    };
    let run = Run::of(&GATEWAY.replace("limit: 3,", "limit: 3, overflow: credits,"))
        .adjust(500, Some(2))
        .serve(1_000, "calls", 3)
        .with(8_000, Event::CurrentUsageRead(UsageRow { paid_by_credit: None, ..granted(3, 0) }.into()))
        .serve(9_000, "calls", 4);
    let verdict = |paid| run.clone().audit([granted(7 - paid, paid), credits(paid)]).verdict();

    assert_eq!([2, 3].map(verdict), ["ok", "credit"]);
}

#[test]
fn the_credit_of_another_tenant_pays_nothing() {
    let key = UsageKey { tenant: Some("globex".to_owned()), ..UsageKey::default() };
    let other = UsageRow { id: "other".to_owned(), key: key.clone(), ..credits(3) };
    let other_calls = UsageRow { id: "other calls".to_owned(), key, ..soft_calls(0, 0) };
    let run = credit_before_overage("250").serve(1_000, "calls", 5);

    assert_eq!(run.audit([soft_calls(2, 3), credits(3), other_calls, other]).verdict(), "credit");
}

#[test]
fn the_balance_follows_from_the_bill_in_the_unit_of_the_credit() {
    let verdict = |row| Run::new().settle(1_000, "credits", 10).audit([row]).verdict();
    let with_remaining = |remaining: &str| UsageRow { remaining: remaining.to_owned(), ..credits(10) };

    assert_eq!(["230", "240", "250"].map(with_remaining).map(verdict), ["credit", "ok", "credit"]);
    assert_eq!(verdict(UsageRow { unit: "USD".to_owned(), ..credits(10) }), "credit");
}

#[test]
fn credit_loses_nothing_without_a_failure() {
    let run = credit_before_overage("250").serve(1_000, "calls", 5);
    let lost = UsageRow { lost: "1".to_owned(), remaining: "246".to_owned(), ..credits(3) };

    assert_eq!(run.audit([soft_calls(2, 3), lost]).verdict(), "credit");
}

#[test]
fn credit_that_was_bought_in_time_pays_before_overage() {
    let verdict = |bought_ms: u64| {
        let adjustment =
            Adjustment { id: 1, quota: "credits".to_owned(), tenant: "acme".to_owned(), grant: Some(10) };
        let unused =
            UsageRow { limit: "0".into(), granted: "10".into(), remaining: "10".into(), ..credits(0) };
        credit_before_overage("0")
            .serve(1_000, "calls", 2)
            .with(bought_ms, Event::AdjustmentSent(adjustment))
            .with(bought_ms + 5, Event::AdjustmentAccepted { id: 1 })
            .serve(5_000, "calls", 3)
            .audit([UsageRow { overage: "3".to_owned(), ..soft_calls(2, 0) }, unused])
            .verdict()
    };

    assert_eq!([3_000, 9_000].map(verdict), ["credit-order", "ok"]);
}
