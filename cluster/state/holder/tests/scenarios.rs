//! What customers see, with at most one fault.

use super::rig::{Call, Rig};
use crate::holder::{Bounds, RejectionReason};

fn monthly(limit: &str) -> String {
    format!("q: {{key: tenant, limit: {limit}, period: month}}")
}

/// Sends `calls` requests of one tenant to all nodes in turn, and waits until they are booked.
pub(super) fn send(rig: &mut Rig, calls: u64, pause_ms: u64) {
    for call in 0..calls as usize {
        rig.call(call % rig.nodes.len(), Call::new("acme", "q"));
        rig.run(pause_ms);
    }
    rig.run(3_000);
}

fn slot_call(lasts_ms: u64) -> Call {
    Call { lasts_ms, ..Call::new("acme", "q") }
}

#[test]
fn a_customer_gets_exactly_its_limit_at_any_speed() {
    for (limit, pause_ms) in
        [(0, 1), (1, 0), (1, 1_500), (50, 0), (50, 3), (50, 1_500), (1_000, 0), (10_000, 1)]
    {
        let mut rig = Rig::new(limit, 3, &monthly(&limit.to_string()));
        send(&mut rig, limit + 10, pause_ms);
        let row = rig.ledger.row("q", "acme");
        let found = (rig.admitted(), row.used, row.lost, rig.denied(RejectionReason::Exhausted));
        assert_eq!(found, (limit, limit, 0, 10), "every {pause_ms} ms");
    }
}

#[test]
fn rejections_cost_no_log_entry_and_plan_changes_apply_at_once() {
    let mut rig = Rig::new(0, 3, &monthly("20"));
    send(&mut rig, 20, 10);
    let entries = rig.entries;
    send(&mut rig, 100, 10);
    assert_eq!((rig.entries, rig.admitted()), (entries, 20));

    // A downgrade followed by an upgrade gives nothing extra.
    for (limit, admitted) in [("5", 20), ("20", 20), ("25", 25), ("unlimited", 35), ("30", 35)] {
        rig.ledger.configure(&monthly(limit), "");
        rig.run(600);
        send(&mut rig, 10, 10);
        assert_eq!((rig.admitted(), rig.ledger.row("q", "acme").used), (admitted, admitted), "limit {limit}");
    }
}

#[test]
fn infrequent_tenants_and_hot_ones_rarely_wait() {
    let mut rig = Rig::new(0, 3, &monthly("10000"));
    let entries = rig.entries;
    for tenant in 0..1_000 {
        rig.call(tenant % 3, Call::new(&format!("t{tenant}"), "q"));
        rig.run(5);
    }
    rig.run(5_000);
    assert_eq!((rig.admitted(), rig.waited, rig.cells()), (1_000, 0, 0));
    assert!(rig.entries - entries <= 25, "{} entries", rig.entries - entries);
    assert_eq!(rig.ledger.accounts().usage(None).map(|row| row.used).sum::<u64>(), 1_000);

    let mut rig = Rig::new(0, 3, &monthly("100000"));
    send(&mut rig, 3_000, 2);
    assert!(rig.waited <= 30 && rig.entries <= 100, "{} waited, {} entries", rig.waited, rig.entries);
}

#[test]
fn a_crash_loses_at_most_a_draw_and_a_lease_and_a_clean_restart_nothing() {
    let mut rig = Rig::new(0, 3, &monthly("10000"));
    send(&mut rig, 300, 2);
    rig.restart(0);
    rig.run(3_000);
    assert_eq!(rig.ledger.row("q", "acme").remaining, Some(9_700));

    for _ in 0..100 {
        rig.call(1, Call::new("acme", "q"));
        rig.run(5);
    }
    rig.crash(1, 500);
    rig.run(3_000);
    let row = rig.ledger.row("q", "acme");
    assert!((4..=3 + 39 + 20).contains(&row.lost) && row.used + row.lost >= 400, "{row:?}");
    assert_eq!(rig.ledger.row("q", "idle").lost, 3);
}

#[test]
fn parallel_reservations_cannot_overspend() {
    let mut rig = Rig::new(0, 3, &monthly("5000"));
    let stream =
        Call { charges: vec![("q", 1_000)], used_percent: 90, lasts_ms: 10_000, ..Call::new("acme", "q") };
    (0..50).for_each(|call| rig.call(call % 3, stream.clone()));
    rig.run(15_000);
    assert_eq!(
        (rig.admitted(), rig.denied(RejectionReason::Reserved), rig.ledger.row("q", "acme").used),
        (5, 45, 4_500)
    );
}

#[test]
fn a_shadow_quota_counts_the_excess_as_overage() {
    let mut rig = Rig::new(0, 3, "q: {key: tenant, limit: 50, period: month, mode: shadow}");
    send(&mut rig, 80, 1);
    let row = rig.ledger.row("q", "acme");
    assert_eq!((rig.admitted(), row.used, row.overage), (80, 50, 30));

    // It does not delay requests while there is no quorum.
    rig.nodes[0].cut_until = u64::MAX;
    rig.run(6_000);
    rig.call(0, Call::new("acme", "q"));
    assert_eq!(rig.admitted(), 81);
}

#[test]
fn a_shadow_concurrency_limit_does_not_queue_requests() {
    let mut rig = Rig::new(0, 3, "q: {key: tenant, concurrent: 2, mode: shadow}");
    (0..3).for_each(|_| rig.call(0, slot_call(5_000)));
    rig.run(500);
    rig.call(0, slot_call(5_000));
    assert_eq!(rig.admitted(), 4);
    rig.run(7_000);
    assert_eq!(rig.ledger.row("q", "acme").overage, 2);
}

#[test]
fn a_stream_is_billed_to_the_period_that_admitted_it_and_delays_its_finality() {
    let mut rig = Rig::new(0, 3, "q: {key: tenant, limit: 10, period: minute}");
    let id = rig.ledger.row("q", "acme").id;
    rig.call(1, slot_call(70_000));
    rig.run(65_000);
    assert_eq!(rig.ledger.accounts().awaited_nodes(id), [rig.ledger.nodes[1]]);
    rig.run(8_000);
    let row = rig.ledger.accounts().usage_of(id).expect("the quota exists");
    assert_eq!((row.used, row.is_final, rig.ledger.row("q", "acme").used), (1, true, 0));
}

#[test]
fn the_slots_of_a_killed_node_return_within_7_s() {
    let mut rig = Rig::new(0, 5, "q: {key: tenant, concurrent: 20, wait: 0s}");
    (0..20).for_each(|_| rig.call(0, slot_call(60_000)));
    rig.run(1_000);
    rig.call(1, slot_call(60_000));
    rig.run(1_000);
    assert_eq!((rig.admitted(), rig.denied(RejectionReason::ConcurrencyExceeded)), (20, 1));

    rig.crash(0, 60_000);
    rig.run(6_500);
    (0..21).for_each(|call| rig.call(1 + call % 4, slot_call(60_000)));
    rig.run(400);
    assert_eq!(rig.slots_in_use(rig.ledger.key("q", "acme")), 20);
}

#[test]
fn a_busy_node_shares_the_slots() {
    for slots in [1, 6] {
        let mut rig = Rig::new(0, 3, &format!("q: {{key: tenant, concurrent: {slots}}}"));
        // Node 0 takes all slots first, and always has a queue.
        for step in 0..600 {
            (0..if step < 100 { 1 } else { 3 }).for_each(|node| rig.call(node, slot_call(100)));
            rig.run(10);
        }
        let admitted: Vec<u64> = rig.nodes.iter().map(|node| node.admitted).collect();
        assert!(admitted.iter().all(|admitted| *admitted >= 10 * slots), "{admitted:?}");
    }
}

#[test]
fn waiting_requests_are_bounded_and_time_out_without_a_quorum() {
    let mut rig = Rig::new(0, 1, &monthly("50"));
    rig.bounds = Bounds { keys_max: 10, waiters_max: 10 };
    rig.restart(0);
    rig.run(3_000);
    rig.nodes[0].cut_until = u64::MAX;
    send(&mut rig, 8, 0);
    assert_eq!((rig.denied(RejectionReason::Overloaded), rig.denied(RejectionReason::Undecided)), (3, 5));
}

#[test]
fn a_stop_without_a_quorum_loses_nothing_even_if_it_needs_several_reports() {
    // given the usage of more tenants than one report holds, on a node that is cut off
    let mut rig = Rig::new(0, 3, &monthly("100000"));
    let tenants: Vec<String> = (0..1_300).map(|number| format!("tenant-{number}")).collect();
    rig.nodes[0].cut_until = rig.now_ms + 3_000;
    tenants.iter().for_each(|tenant| rig.call(0, Call::new(tenant, "q")));
    // when it stops twice before it reaches the ledger again
    for _ in 0..2 {
        rig.run(1_200);
        rig.stop(0, 100);
    }
    rig.run(5_000);
    // then every request is billed once, and no tenant has lost anything
    for row in tenants.iter().map(|tenant| rig.ledger.row("q", tenant)) {
        assert_eq!((row.used, row.lost, row.reserved), (1, 0, 0), "{row:?}");
    }
    assert_eq!(rig.ledger.row("q", "idle").lost, 0);
}

#[test]
fn a_slow_replica_does_not_blame_a_tenant_that_is_far_below_its_limit() {
    // given a replica that takes 2 s to show each report, and a pending report of the same account
    let mut rig = Rig::new(0, 3, "q: {key: tenant, concurrent: 50}");
    rig.nodes[0].lags_until = rig.now_ms + 2_000;
    rig.call(0, slot_call(60_000));
    rig.run(10);
    rig.call(0, slot_call(1));
    while rig.admitted() == 0 {
        rig.run(1);
    }
    rig.nodes[0].lags_until = rig.now_ms + 2_000;
    // when the request gives up, its own report is recent
    rig.run(1_000);
    assert_eq!(Vec::from_iter(rig.denials), [(RejectionReason::Undecided, 1)]);
}

/// One node whose reports take 200 ms.
fn distant_node(quotas: &str) -> Rig {
    let mut rig = Rig::new(0, 1, quotas);
    rig.delay_ms = 100;
    rig
}

#[test]
fn a_request_does_not_wait_for_the_reports_of_other_accounts() {
    let mut rig = distant_node(&monthly("10"));
    for tenant in ["a", "b", "c"] {
        rig.call(0, Call::new(tenant, "q"));
        rig.run(20);
    }
    rig.run(190);
    assert_eq!(rig.admitted(), 3);
}

#[test]
fn a_lost_report_is_booked_although_its_successor_arrives_first() {
    // given usage whose report is lost
    let mut rig = distant_node(&monthly("10"));
    rig.call(0, Call::new("a", "q"));
    rig.run(300);
    rig.nodes[0].cut_until = rig.now_ms + 10;
    rig.call(0, Call::new("b", "q"));
    rig.run(20);
    // when the next report reaches the ledger
    rig.call(0, Call::new("c", "q"));
    rig.run(3_000);
    // then everything is booked once
    assert_eq!(["a", "b", "c"].map(|tenant| rig.ledger.row("q", tenant).used), [1; 3]);
}

#[test]
fn a_holder_is_not_synced_while_a_pending_report_withholds_a_draw() {
    // given two nodes with a draw of 1 each, and a lease that constrains the account
    let mut rig = Rig::new(0, 2, &monthly("1000"));
    rig.delay_ms = 100;
    let call =
        |tenant, amount| Call { charges: vec![("q", amount)], lasts_ms: 9_000, ..Call::new(tenant, "q") };
    rig.call(1, call("a", 996));
    rig.run(150);
    // and a node that does not know that yet, and draws while the account is in its pending report
    rig.call(0, call("a", 2));
    rig.call(0, call("a", 1));
    rig.run(70);
    // when that node has seen the constraint, and reports another account
    rig.call(0, call("b", 2));
    rig.run(110);
    // then the ledger still sets its draw aside
    let accounts = rig.ledger.accounts();
    let holder = accounts.holder_on(rig.ledger.nodes[0]).expect("it has registered");
    assert_eq!(rig.ledger.row("q", "b").reserved, 2);
    assert!(holder.synced_version < accounts.constrained_version());
}
