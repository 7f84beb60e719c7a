//! Quotas per minute and per hour, which have large draws.

use super::rig::{Call, Rig};
use super::scenarios::send;
use crate::holder::RejectionReason;

fn quota(limit: u64, period: &str) -> String {
    format!("q: {{key: tenant, limit: {limit}, period: {period}}}")
}

#[test]
fn tenants_well_within_their_limit_rarely_wait() {
    const TENANTS: u64 = 30;
    for (limit, period) in [(60, "minute"), (100, "minute"), (60, "hour")] {
        for (nodes, is_sticky) in [(3, false), (3, true), (5, false), (5, true)] {
            let mut rig = Rig::new(0, nodes, &quota(limit, period));
            let entries = rig.entries;

            // 30 % of the limit in one minute.
            let calls = TENANTS * limit * 3 / 10;
            for call in 0..calls {
                let tenant = rig.rng.below(TENANTS);
                let node = if is_sticky { tenant } else { call };
                rig.call(node as usize % nodes, Call::new(&format!("t{tenant}"), "q"));
                let pause_ms = rig.rng.below(2 * 60_000 / calls);
                rig.run(pause_ms);
            }
            rig.run(100);

            assert_eq!(rig.admitted(), calls);
            assert!(rig.waited <= calls / 100, "{} of {calls} waited", rig.waited);
            assert!(rig.entries - entries <= 70 * nodes as u64, "{} entries", rig.entries - entries);
        }
    }
}

#[test]
fn a_tenant_gets_exactly_its_limit_at_any_speed() {
    for limit in [1, 10, 19, 60, 99, 100] {
        for (nodes, pause_ms) in [(3, 0), (3, 400), (5, 3), (5, 400), (9, 3)] {
            let mut rig = Rig::new(0, nodes, &quota(limit, "minute"));
            send(&mut rig, limit + 10, pause_ms);
            assert_eq!((rig.admitted(), rig.denied(RejectionReason::Exhausted)), (limit, 10));
        }
    }
}

#[test]
fn a_crash_costs_one_draw_in_its_own_period() {
    let mut rig = Rig::new(0, 3, &quota(100, "minute"));
    rig.crash(0, 500);
    rig.run(3_000);
    send(&mut rig, 110, 10);
    assert_eq!((rig.admitted(), rig.ledger.row("q", "acme").lost), (95, 5));

    rig.run(60_000);
    send(&mut rig, 110, 10);
    assert_eq!(rig.admitted(), 195);
}

#[test]
fn a_node_that_has_just_failed_causes_no_429_and_holds_nothing_in_later_periods() {
    let mut rig = Rig::new(0, 3, &quota(60, "minute"));
    rig.crash(2, 600_000);

    // Two of every three requests reach a node.
    for admitted in [57, 117, 177] {
        send(&mut rig, 90, 10);
        assert_eq!(rig.admitted(), admitted);
        assert_eq!(rig.denials, [(RejectionReason::Undecided, 3)].into());
        rig.run(60_000);
    }
}

#[test]
fn the_draw_of_a_node_that_stays_down_counts_as_spent() {
    let mut rig = Rig::new(0, 3, &quota(60, "hour"));
    rig.crash(2, 600_000);
    send(&mut rig, 90, 10);
    rig.run(5_000);
    let waited = rig.waited;

    rig.call(0, Call::new("acme", "q"));
    assert_eq!((rig.waited, rig.denied(RejectionReason::Undecided)), (waited, 3));
    assert_eq!(rig.denied(RejectionReason::Exhausted), 1);
}

#[test]
fn a_limit_is_exhausted_after_one_node_has_restarted_and_another_stays_down() {
    // Under this limit, 2 are set aside for one node, but 5 for two.
    let mut rig = Rig::new(0, 3, &quota(59, "hour"));
    rig.crash(0, 500);
    rig.run(3_000);
    rig.crash(2, 600_000);
    send(&mut rig, 90, 10);
    rig.run(5_000);
    rig.denials.clear();

    rig.call(0, Call::new("acme", "q"));
    assert_eq!(rig.denials, [(RejectionReason::Exhausted, 1)].into());
}

#[test]
fn a_limit_without_draws_counts_down_at_any_node() {
    for (nodes, pause_ms) in [(3, 200), (5, 30), (3, 1_500)] {
        let mut rig = Rig::new(0, nodes, &quota(10, "hour"));
        send(&mut rig, 10, pause_ms);
        assert_eq!(rig.remaining_counts, [9, 8, 7, 6, 5, 4, 3, 2, 1, 0]);
    }
}
