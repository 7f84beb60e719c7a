//! Budgets with `overdraft: one-request`, and waived losses. The rig checks the bound at each admission.

use super::rig::{Call, Rig};
use crate::holder::RejectionReason;

fn rig(settings: &str) -> Rig {
    let quotas = format!(
        "q: {{key: tenant, limit: 1000, period: month, overdraft: one-request, {settings}}},
         credit: {{key: tenant, limit: 9000, period: never, overdraft: one-request}}"
    );
    Rig::new(0, 3, &quotas)
}

fn turn(amount: u64, used_percent: u64) -> Call {
    Call { charges: vec![("q", amount)], used_percent, lasts_ms: 200, ..Call::new("acme", "q") }
}

fn run_batch(rig: &mut Rig, size: usize, call: &Call) {
    (0..size).for_each(|number| rig.call(number % 3, call.clone()));
    rig.run(20_000);
}

#[test]
fn a_batch_spends_the_whole_budget_and_at_most_one_request_more() {
    for wait in ["wait: 10s", "wait: 10m"] {
        // Each request costs 150.
        for call in [turn(150, 100), turn(300, 50), turn(5_000, 3)] {
            let mut rig = rig(wait);
            run_batch(&mut rig, 100, &call);
            let found = (rig.ledger.row("q", "acme").used, rig.denied(RejectionReason::Exhausted));
            assert_eq!(found, (1_050, 93), "{wait}, {call:?}");
        }
    }
}

#[test]
fn credit_pays_only_when_the_included_amount_is_spent() {
    for (size, expected) in [(10, [1_000, 0]), (13, [1_000, 300])] {
        let mut rig = rig("wait: 10m, overflow: credit");
        run_batch(&mut rig, size, &turn(2_000, 5));
        assert_eq!(["q", "credit"].map(|quota| rig.ledger.row(quota, "acme").used), expected);
    }
}

#[test]
fn the_bound_holds_under_faults_and_the_budget_is_still_used_up() {
    for seed in 0..8 {
        let mut rig = rig(if seed % 2 == 0 { "wait: 2s" } else { "wait: 20s" });
        rig.rng.0 = seed;
        rig.set_network_faults(10);
        for _ in 0..200 {
            let node = rig.rng.pick(&[0, 1, 2]);
            let call = turn(rig.rng.pick(&[1, 1, 30, 100]), rig.rng.pick(&[0, 10, 100]));
            rig.call(node, call);
            rig.run_or_inject_fault(node);
        }

        rig.set_network_faults(0);
        rig.run(30_000);
        run_batch(&mut rig, 12, &turn(99, 100));
        rig.check_rows();
        assert_eq!((rig.ledger.row("q", "acme").remaining, rig.cells()), (Some(0), 0), "seed {seed}");
    }
}

#[test]
fn waived_losses_are_shown_and_only_the_rest_counts_against_the_limit() {
    for on_crash in ["deduct", "forgive"] {
        let mut rig = rig(&format!("wait: 10m, on_crash: {on_crash}"));
        rig.waived_percent = Some(99);
        run_batch(&mut rig, 12, &turn(500, 0));

        let row = rig.ledger.row("q", "acme");
        assert_eq!(
            (row.used, row.lost, row.waived, row.remaining),
            (0, 6_000, 5_940, Some(940)),
            "{on_crash}"
        );
        rig.ledger.through_snapshot();
    }
}

#[test]
fn forgiving_a_crash_does_not_forgive_what_a_client_has_lost() {
    let mut rig = rig("on_crash: forgive");
    rig.waived_percent = Some(0);
    run_batch(&mut rig, 1, &turn(100, 0));

    rig.call(0, turn(5_000, 0));
    rig.run(100);
    rig.crash(0, 100);
    rig.run(3_000);

    let row = rig.ledger.row("q", "acme");
    assert_eq!((row.waived_reservations, row.remaining), (5_000, Some(900)));
}

#[test]
fn credit_pays_before_overage_and_only_the_cap_is_overdrawn() {
    let quotas = "q: {key: tenant, limit: {included: 200, up_to: 500}, period: month, wait: 10m,
                      overdraft: one-request, overflow: credit, overflow_after: included},
                  credit: {key: tenant, limit: 310, period: never, overdraft: one-request}";
    let mut rig = Rig::new(0, 3, quotas);
    rig.waived_percent = Some(100);
    let billed = |rig: &Rig| {
        let row = rig.ledger.row("q", "acme");
        [row.used, rig.ledger.row("credit", "acme").used, row.overage]
    };

    for (size, expected) in [(2, [200, 0, 0]), (3, [200, 300, 0]), (20, [200, 310, 390])] {
        run_batch(&mut rig, size, &turn(2_000, 5));
        assert_eq!(billed(&rig), expected);
    }
}

#[test]
fn closing_an_overdrawn_period_serves_its_queue_from_the_next_one() {
    // given a request that has overdrawn the period, and others that wait for it
    let mut rig = rig("wait: 10m");
    rig.call(0, Call { lasts_ms: 60_000, ..turn(5_000, 30) });
    rig.run(100);
    run_batch(&mut rig, 12, &turn(5_000, 3));
    let closed = rig.ledger.row("q", "acme").id;
    assert_eq!(rig.admitted(), 1);

    // when the period is closed
    rig.ledger.close(None, "q", "acme", None).expect("the period is open");
    rig.run(120_000);

    // then each period has its own overdraft
    let row = rig.ledger.accounts().usage_of(closed).expect("the row is kept");
    assert_eq!((row.used, row.is_final, rig.ledger.row("q", "acme").used), (1_500, true, 1_050));
}
