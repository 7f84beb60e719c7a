//! Credit that backs reservations, and what a failed node costs a key.

use super::faults::seeds;
use super::rig::{Call, Rig};
use super::scenarios::send;
use crate::holder::RejectionReason;

const MONTH: u64 = 1_000;
const CREDIT: u64 = 9_000;
const DEDUCT: &str = "on_crash: deduct";
const FORGIVE: &str = "on_crash: forgive";

fn quotas(month: &str, credit: &str) -> String {
    format!(
        "q: {{key: tenant, limit: {MONTH}, period: month, overflow: credit, {month}}},
         credit: {{key: tenant, limit: {CREDIT}, period: never, {credit}}}"
    )
}

fn rig(quotas: &str) -> Rig {
    let mut rig = Rig::new(0, 3, quotas);
    rig.extra_capacity = 10 * CREDIT;
    rig
}

fn call(amount: u64, used_percent: u64, lasts_ms: u64) -> Call {
    Call { charges: vec![("q", amount)], used_percent, lasts_ms, ..Call::new("acme", "q") }
}

fn used(rig: &Rig) -> [u64; 2] {
    ["q", "credit"].map(|quota| rig.ledger.row(quota, "acme").used)
}

/// What the credit has left, and how much of that is reserved.
fn credit(rig: &Rig) -> (u64, u64) {
    rig.ledger.state.check_all();
    rig.ledger.through_snapshot();
    let row = rig.ledger.row("credit", "acme");
    (row.remaining.expect("it has a limit"), row.reserved)
}

#[test]
fn requests_beyond_the_month_run_in_parallel_and_the_month_pays_first() {
    for settings in ["", "wait: 10m", "overdraft: one-request", "wait: 10m, overdraft: one-request"] {
        for (used_percent, expected) in [(1, [96, 0]), (25, [MONTH, 1_400])] {
            let mut rig = rig(&quotas(settings, ""));
            for number in 0..8 {
                rig.call(number % 3, call(1_200, used_percent, 5_000 - 500 * number as u64));
                rig.run(50);
            }
            assert_eq!((rig.admitted(), credit(&rig)), (8, (CREDIT, 8_600)), "{settings}");

            rig.run(8_000);
            assert_eq!((used(&rig), credit(&rig).1), (expected, 0), "{settings}");
        }
    }
}

#[test]
fn a_burst_spends_the_last_unit_of_the_month_and_then_of_the_credit() {
    for (calls, pause_ms, from_credit) in [(400, 0, 0), (420, 0, 20), (420, 3, 20), (470, 0, 50)] {
        let mut rig = rig(&quotas("", "").replace("1000", "400").replace("9000", "50"));
        send(&mut rig, calls, pause_ms);

        assert_eq!(used(&rig), [400, from_credit]);
        assert_eq!(rig.denied(RejectionReason::Exhausted), calls - 400 - from_credit);
    }
}

#[test]
fn credit_bears_only_the_deducted_loss_that_exceeds_the_month() {
    for (waived_percent, from_credit) in [(100, 0), (75, 0), (50, 1_000), (0, 3_000)] {
        let mut rig = rig(&quotas("", ""));
        rig.waived_percent = Some(waived_percent);
        rig.call(0, call(4_000, 0, 100));
        rig.run(3_000);

        assert_eq!((used(&rig), credit(&rig)), ([0, 0], (CREDIT - from_credit, 0)));
    }
}

#[test]
fn a_crash_or_a_stop_without_a_quorum_costs_credit_only_with_deduct() {
    for fail in [Rig::crash, Rig::stop] {
        for (month, settings, lost) in [(DEDUCT, "", 0), ("", "", 0), (DEDUCT, DEDUCT, 3_000)] {
            let mut rig = rig(&quotas(month, settings));
            rig.call(0, call(4_000, 1, 60_000));
            rig.run(1_000);
            fail(&mut rig, 0, 100);
            rig.run(3_000);

            assert_eq!(credit(&rig), (CREDIT - lost, 0), "{month}, {settings}");
            assert_eq!(rig.ledger.row("q", "acme").lost, MONTH);
        }
    }
}

#[test]
fn what_a_dead_node_holds_is_free_after_a_missed_minute_unless_it_is_deducted() {
    for (month, settings, expected) in [("", "", [100, 0]), (DEDUCT, "", [0, 100]), (DEDUCT, DEDUCT, [0, 0])]
    {
        let mut rig = rig(&quotas(month, settings));
        rig.call(2, call(MONTH + CREDIT, 1, 60_000));
        rig.run(1_000);
        rig.crash(2, 999_000);
        rig.run(110_000);
        assert_eq!(credit(&rig), (CREDIT, CREDIT));

        rig.run(10_000);
        rig.call(0, call(100, 100, 1));
        rig.run(5_000);
        assert_eq!(used(&rig), expected, "{month}, {settings}");
        rig.ledger.through_snapshot();
    }
}

#[test]
fn a_partitioned_node_holds_its_lease_again_when_it_returns_and_its_cost_is_billed() {
    let mut rig = rig(&quotas(FORGIVE, ""));
    rig.call(2, call(800, 50, 150_000));
    rig.run(1_000);
    rig.nodes[2].cut_until = 130_000;

    for (duration_ms, expected) in [(125_000, (0, 0)), (15_000, (800, 0)), (15_000, (0, 400))] {
        rig.run(duration_ms);
        let row = rig.ledger.row("q", "acme");
        assert_eq!((row.reserved, row.used), expected);
    }
}

#[test]
fn a_step_of_the_clocks_makes_no_node_absent() {
    let mut rig = rig(&quotas(FORGIVE, ""));
    rig.call(0, call(800, 50, 150_000));
    rig.run(50_000);

    let minute = rig.ledger.accounts().calendar().expect("it is known");
    rig.ledger.now_ns = rig.now_ms * 1_000_000;
    rig.ledger.advance(minute + 5);
    rig.ledger.advance(minute + 6);

    assert_eq!(rig.ledger.row("q", "acme").reserved, 800);
}

#[test]
fn a_pledge_pays_after_its_period_has_ended_and_overflow_was_removed() {
    let mut rig = rig(&quotas("", ""));
    rig.call(0, call(4_000, 50, 70_000));
    rig.run(1_000);
    let closed = rig.ledger.row("q", "acme").id;

    rig.ledger.close(None, "q", "acme", None).expect("the period is open");
    rig.ledger.configure(&quotas("", "").replace("overflow: credit,", ""), "");
    rig.run(75_000);

    let row = rig.ledger.accounts().usage_of(closed).expect("the row is kept");
    assert_eq!((row.used, row.paid_by_credit, row.is_final), (MONTH, 1_000, true));
    assert_eq!(credit(&rig), (CREDIT - 1_000, 0));
}

#[test]
fn all_bounds_hold_with_pledges_under_faults() {
    for seed in seeds() {
        println!("seed {seed}");
        let wait = if seed % 2 == 0 { "wait: 2s" } else { "wait: 20s" };
        let month = format!("{wait}, {}", if seed % 3 < 2 { DEDUCT } else { FORGIVE });
        let mut rig = rig(&quotas(&month, if seed % 4 < 2 { DEDUCT } else { "" }).replace("9000", "500"));
        rig.rng.0 = seed;
        rig.set_network_faults(10);

        for _ in 0..300 {
            let node = rig.rng.pick(&[0, 1, 2]);
            let call =
                call(rig.rng.pick(&[1, 30, 300]), rig.rng.pick(&[0, 1, 1, 10, 100]), rig.rng.below(4_000));
            rig.call(node, call);
            rig.run_or_inject_fault(node);

            let exposure: u64 = rig.truth.values().map(|truth| truth.exposure).sum();
            let rows = ["q", "credit"].map(|quota| rig.ledger.row(quota, "acme"));
            let waived = rows[1].waived + if rows[0].quota.forgives_crashes() { rows[0].waived } else { 0 };
            assert!(exposure <= MONTH + 500 + waived, "{exposure} were admitted: {rows:?}");
            assert!(rows[0].used <= MONTH && rows[1].used <= 500, "{rows:?}");
        }

        rig.set_network_faults(0);
        rig.run(40_000);
        rig.check_rows();
        assert_eq!((credit(&rig).1, rig.cells()), (0, 0));

        let cost: u64 = rig.truth.values().map(|truth| truth.cost).sum();
        let billed: u64 = used(&rig).iter().sum();
        assert!(
            (billed..=billed + rig.unreported.values().sum::<u64>()).contains(&cost),
            "{billed} of {cost}"
        );
    }
}
