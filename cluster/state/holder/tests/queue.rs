//! Requests with a long wait, while open reservations hold the rest of a budget.

use super::rig::{Call, Rig};
use crate::holder::RejectionReason;

const TURN_MS: u64 = 30_000;

fn rig() -> Rig {
    let quotas = "company: {key: all, limit: 10000, period: month, wait: 10m},
                  team: {key: tenant, limit: 1000, period: month, wait: 10m},
                  slots: {key: all, concurrent: 100}";
    Rig::new(0, 3, quotas)
}

fn turn(tenant: &str, amount: u64) -> Call {
    let charges = vec![("company", amount), ("team", amount), ("slots", 1)];
    Call { tenant: tenant.to_owned(), charges, used_percent: 1, lasts_ms: TURN_MS }
}

/// Sends one turn of `acme` to each of these nodes, 2 s apart. Only one fits at a time.
fn arrive(rig: &mut Rig, nodes: &[usize]) {
    for node in nodes {
        rig.call(*node, turn("acme", 600));
        rig.run(2_000);
    }
}

fn admitted(rig: &Rig) -> [u64; 3] {
    [0, 1, 2].map(|node| rig.nodes[node].admitted)
}

#[test]
fn requests_are_admitted_in_order_of_arrival_across_nodes() {
    let mut rig = rig();
    let order = [0, 1, 0, 2, 2, 0, 1];
    arrive(&mut rig, &order);
    let mut expected = [0; 3];
    for node in order {
        expected[node] += 1;
        assert_eq!(admitted(&rig), expected, "{:?}", rig.denials);
        rig.run(TURN_MS);
    }
    assert_eq!(rig.cells(), 0);
    assert!(rig.entries < 4 * rig.now_ms / 1_000, "{} log entries", rig.entries);
}

#[test]
fn small_requests_do_not_starve_a_large_one() {
    let mut rig = rig();
    arrive(&mut rig, &[0, 1]);
    (0..3).for_each(|node| rig.call(node, turn("acme", 100)));
    rig.run(5_000);
    assert_eq!(admitted(&rig), [1, 0, 0]);
    rig.run(TURN_MS);
    assert_eq!(admitted(&rig), [2, 2, 1]);
}

#[test]
fn a_queue_holds_nothing_of_a_shared_budget() {
    let mut rig = rig();
    (0..50).for_each(|_| rig.call(0, turn("acme", 600)));
    rig.run(3_000);
    assert_eq!(rig.ledger.row("company", "acme").reserved, 600);
    rig.call(1, turn("globex", 600));
    rig.run(100);
    assert_eq!(admitted(&rig), [1, 1, 0]);
}

#[test]
fn a_node_that_is_down_loses_its_place() {
    let mut rig = rig();
    arrive(&mut rig, &[0, 1, 2]);
    rig.crash(1, 10 * TURN_MS);
    rig.run(TURN_MS);
    assert_eq!(admitted(&rig), [1, 0, 1]);
}

#[test]
fn a_futile_wait_ends_early() {
    let mut rig = rig();
    arrive(&mut rig, &[0, 1, 2]);
    rig.crash(0, 100 * TURN_MS);
    rig.nodes[1].cut_until = u64::MAX;
    rig.run(9_000);
    assert_eq!(rig.denied(RejectionReason::Undecided), 1, "node 1 has no quorum");
    rig.run(120_000);
    assert_eq!(rig.denied(RejectionReason::Reserved), 1, "node 0 will not return its lease");
}
