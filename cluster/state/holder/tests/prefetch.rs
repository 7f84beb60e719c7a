//! Busy keys whose balance comes from grants, or that have no draws.

use super::faults::seeds;
use super::rig::{Call, Rig};
use super::scenarios::send;
use crate::accounts::{AccountCommand, AdjustmentKind};
use crate::holder::RejectionReason;

const MILLION: u64 = 1_000_000;
const CREDIT: &str = "q: {key: tenant, limit: 0, period: never}";
const MONTHLY: &str = "q: {key: tenant, limit: 1000000, period: month}";

fn with_overflow(month: &str, credit: &str) -> String {
    format!(
        "q: {{key: tenant, period: month, overflow: credit, {month}}},
         credit: {{key: tenant, limit: 0, period: never, {credit}}}"
    )
}

fn granted(quotas: &str, quota: &str, amount: u64) -> Rig {
    let mut rig = Rig::new(0, 3, quotas);
    rig.ledger.adjust("order", quota, "acme", AdjustmentKind::Grant(amount)).expect("a new ID");
    rig.run(600);
    rig
}

fn costing(quota: &'static str, amount: u64) -> Call {
    Call { charges: vec![(quota, amount)], ..Call::new("acme", quota) }
}

/// Sends `call` to random nodes at random times.
fn send_at_random(rig: &mut Rig, call: &Call, per_s: u64, seconds: u64) {
    for _ in 0..1_000 * seconds {
        if rig.rng.below(1_000) < per_s {
            let node = rig.rng.pick(&[0, 1, 2]);
            rig.call(node, call.clone());
        }
        rig.run(1);
    }
}

/// Sends 50 requests per second to one node, for 4 s.
fn keep_busy(rig: &mut Rig, node: usize, quota: &'static str) {
    for _ in 0..200 {
        rig.call(node, costing(quota, 1));
        rig.run(20);
    }
}

/// The waits, the uses of the holder's lock and the log entries of 20 s of steady traffic.
fn steady_costs(mut rig: Rig, call: &Call, per_s: u64) -> [u64; 3] {
    send_at_random(&mut rig, call, per_s, 20);
    rig.waited = 0;
    rig.fast_path_misses = 0;
    rig.entries = 0;

    send_at_random(&mut rig, call, per_s, 20);

    assert!(rig.denials.is_empty(), "{:?}", rig.denials);
    [rig.waited, rig.fast_path_misses, rig.entries]
}

#[test]
fn every_use_of_credit_costs_as_little_as_a_monthly_quota() {
    let fixed = costing("q", 1);
    let late = Call { used_percent: 30, lasts_ms: 200, ..costing("q", 20_000) };
    let two_quotas = Call { charges: vec![("q", 1), ("other", 1)], ..costing("q", 1) };
    let with_other = with_overflow("limit: 0", "") + ", other: {key: tenant, limit: 1000000, period: day}";
    let cases = [
        (CREDIT, "q", MILLION, &fixed),
        ("q: {key: tenant, unit: USD, limit: 0, period: never}", "q", 10_000 * MILLION, &late),
        ("q: {key: tenant, limit: 0, period: month}", "q", MILLION, &fixed),
        ("q: {key: tenant, limit: 1000, period: month}", "q", MILLION, &fixed),
        ("q: {key: tenant, limit: 1000000, period: year}", "q", 1, &fixed),
        (&with_overflow("limit: 20", ""), "credit", MILLION, &fixed),
        (&with_overflow("limit: 30000, overdraft: one-request", ""), "credit", 10_000 * MILLION, &late),
        (&with_other, "credit", MILLION, &two_quotas),
    ];

    for per_s in [6, 100] {
        let [_, _, monthly_entries] = steady_costs(Rig::new(0, 3, MONTHLY), &fixed, per_s);
        for (quotas, quota, amount, call) in cases {
            let [waited, misses, entries] = steady_costs(granted(quotas, quota, amount), call, per_s);

            let case =
                format!("{per_s}/s, {quotas}: {misses} misses, {entries} of {monthly_entries} entries");
            assert_eq!(waited, 0, "{case}");
            assert!(misses <= 2 && entries <= monthly_entries * 6 / 5, "{case}");
        }
    }
}

#[test]
fn a_busy_customer_gets_exactly_its_credit_and_rarely_waits() {
    let cases = [(CREDIT, "q", 0), (&with_overflow("limit: 20", ""), "credit", 20)];
    for (quotas, quota, month) in cases {
        let mut rig = granted(quotas, quota, 10_000);

        send(&mut rig, month + 10_010, 5);

        assert_eq!((rig.admitted(), rig.ledger.row(quota, "acme").used), (month + 10_000, 10_000));
        assert_eq!(Vec::from_iter(rig.denials), [(RejectionReason::Exhausted, 10)]);
        assert!(rig.waited < 200, "{quotas}: {} waited", rig.waited);
    }
}

#[test]
fn a_request_gets_the_last_unit_that_another_node_has_prefetched() {
    for wait in ["", "wait: 0s", "wait: 20s"] {
        // Without a month, the request leases from the credit. With one, it needs a pledge.
        for month in [0, 10] {
            let mut rig = granted(&with_overflow(&format!("limit: {month}, {wait}"), ""), "credit", 10_200);
            keep_busy(&mut rig, 0, "credit");
            rig.run(1_500);
            assert_eq!(rig.ledger.row("credit", "acme").reserved, 39);

            rig.call(1, costing("q", month + 10_000));
            rig.run(200);

            assert_eq!((rig.nodes[1].admitted, rig.denials.len()), (1, 0), "month of {month}, {wait}");
        }
    }
}

#[test]
fn a_crash_loses_a_small_part_of_the_grants_and_of_the_remaining_balance() {
    // The node prefetches up to 116 for its demand.
    for (grant, spent_before, lost_max) in [(MILLION, 0, 116), (10_000, 0, 39), (MILLION, MILLION - 840, 20)]
    {
        for on_crash in ["deduct", "forgive"] {
            let quotas = format!("q: {{key: tenant, limit: 0, period: never, on_crash: {on_crash}}}");
            let mut rig = granted(&quotas, "q", grant);
            rig.call(1, costing("q", spent_before));
            rig.run(2_000);
            keep_busy(&mut rig, 0, "q");
            rig.run(1_500);

            rig.crash(0, 100);
            rig.run(2_000);

            let row = rig.ledger.row("q", "acme");
            assert!((lost_max / 2..=lost_max).contains(&row.lost), "{row:?}");
            let deducted = if on_crash == "deduct" { row.lost } else { 0 };
            assert_eq!(row.remaining, Some(grant - spent_before - 200 - deducted));
        }
    }
}

#[test]
fn a_reset_does_not_increase_the_prefetch() {
    let mut rig = Rig::new(0, 3, "q: {key: tenant, limit: 10000, period: month}");
    rig.call(1, costing("q", 9_000));
    rig.run(2_000);
    rig.ledger.adjust("ticket", "q", "acme", AdjustmentKind::Reset).expect("a new ID");

    keep_busy(&mut rig, 0, "q");
    rig.run(1_500);

    assert_eq!(rig.ledger.row("q", "acme").reserved, 39);
}

#[test]
fn an_idle_key_returns_its_prefetch() {
    let mut rig = granted(CREDIT, "q", MILLION);
    keep_busy(&mut rig, 0, "q");

    for (idle_ms, reserved) in [(7_000, 16), (6_000, 0)] {
        rig.run(idle_ms);
        assert_eq!(rig.ledger.row("q", "acme").reserved, reserved);
    }
    assert_eq!(rig.cells(), 0);
}

#[test]
fn a_void_after_a_recall_removes_the_prefetch_too() {
    let mut rig = granted(CREDIT, "q", MILLION);
    keep_busy(&mut rig, 0, "q");
    let id = rig.ledger.row("q", "acme").id;

    rig.ledger.commit(None, vec![AccountCommand::Recall(id)]);
    rig.run(600);
    rig.ledger.commit(None, vec![AccountCommand::Void(id.key.limit, "order".into())]);

    let row = rig.ledger.row("q", "acme");
    assert_eq!((row.used, row.remaining), (200, Some(0)));
    rig.ledger.through_snapshot();
}

#[test]
fn all_bounds_hold_with_prefetched_credit_under_faults() {
    const MONTH: u64 = 300;
    const GRANT: u64 = 3_000;

    for seed in seeds() {
        println!("seed {seed}");
        let wait = if seed % 2 == 0 { "2s" } else { "20s" };
        let on_crash = if seed % 4 < 2 { "on_crash: deduct" } else { "" };
        let quotas = with_overflow(&format!("limit: {MONTH}, wait: {wait}, on_crash: deduct"), on_crash);
        let mut rig = granted(&quotas, "credit", GRANT);
        rig.extra_capacity = 10 * GRANT;
        rig.rng.0 = seed;
        rig.set_network_faults(5);

        for step in 0..1_500 {
            let node = rig.rng.pick(&[0, 1, 2]);
            let mut call = costing(rig.rng.pick(&["q", "credit"]), rig.rng.pick(&[1, 1, 1, 2, 20]));
            call.used_percent = rig.rng.pick(&[0, 50, 100, 100]);
            call.lasts_ms = rig.rng.below(300);
            rig.call(node, call);
            if step % 3 == 0 {
                rig.run_or_inject_fault(node);
            }

            let exposure: u64 = rig.truth.values().map(|truth| truth.exposure).sum();
            let credit = rig.ledger.row("credit", "acme");
            assert!(exposure <= MONTH + GRANT + credit.waived, "{exposure} were admitted: {credit:?}");
        }

        rig.set_network_faults(0);
        rig.run(40_000);
        rig.check_rows();
        assert_eq!((rig.ledger.row("credit", "acme").reserved, rig.cells()), (0, 0));
    }
}
