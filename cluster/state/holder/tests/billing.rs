//! Soft limits, overflow into credit, and finality by key.

use super::rig::{Call, Rig};
use super::scenarios::send;
use crate::accounts::AdjustmentKind;
use crate::holder::RejectionReason;

fn with_credit(limit: u64, credit: u64) -> Rig {
    let mut rig = Rig::new(
        0,
        3,
        &format!(
            "q: {{key: tenant, limit: {limit}, period: month, overflow: credit}}, \
         credit: {{key: tenant, limit: 0, period: never}}"
        ),
    );
    rig.ledger.adjust("order", "credit", "acme", AdjustmentKind::Grant(credit)).expect("a new ID");
    rig.run(1_000);
    rig
}

fn used(rig: &Rig) -> [u64; 2] {
    ["q", "credit"].map(|quota| rig.ledger.row(quota, "acme").used)
}

#[test]
fn a_soft_limit_admits_exactly_up_to_its_bound() {
    let mut rig = Rig::new(0, 3, "q: {key: tenant, limit: {included: 100, up_to: 400}, period: month}");
    send(&mut rig, 410, 1);
    let row = rig.ledger.row("q", "acme");
    assert_eq!((rig.admitted(), row.used, row.overage), (400, 100, 300));
}

#[test]
fn credit_pays_only_after_the_last_included_unit() {
    for (calls, pause_ms, from_credit) in [(400, 0, 0), (420, 0, 20), (420, 3, 20), (470, 1, 50)] {
        let mut rig = with_credit(400, 50);
        send(&mut rig, calls, pause_ms);
        assert_eq!(used(&rig), [400, from_credit]);
        assert_eq!(rig.denied(RejectionReason::Exhausted), calls - 400 - from_credit);
    }
}

#[test]
fn a_dead_node_does_not_keep_a_customer_from_its_credit() {
    let mut rig = with_credit(400, 50);
    rig.crash(2, 999_000);
    for call in 0..420 {
        rig.call(call % 2, Call::new("acme", "q"));
        rig.run(if call < 390 { 5 } else { 1_000 });
    }
    rig.run(3_000);

    // The month pays first, also the unit that is set aside for the dead node.
    assert_eq!((rig.admitted(), used(&rig)), (420, [400, 20]));
}

#[test]
fn an_open_request_delays_only_its_own_bill() {
    for settings in ["limit: 1000", "limit: unlimited", "limit: 0, mode: shadow"] {
        let mut rig = Rig::new(0, 3, &format!("q: {{key: tenant, {settings}, period: minute}}"));
        let ids = ["slow", "acme"].map(|tenant| rig.ledger.row("q", tenant).id);
        rig.call(0, Call { lasts_ms: 90_000, ..Call::new("slow", "q") });
        rig.call(0, Call::new("acme", "q"));
        for (duration_ms, expected) in [(61_000, [(0, false), (1, true)]), (32_000, [(1, true); 2])] {
            rig.run(duration_ms);
            let rows = ids.map(|id| rig.ledger.accounts().usage_of(id).expect("the quota exists"));
            assert_eq!(rows.map(|row| (row.used + row.overage, row.is_final)), expected, "{settings}");
        }
    }
}

#[test]
fn only_the_first_rejection_with_a_remainder_is_reported() {
    let mut rig = Rig::new(0, 3, "q: {key: tenant, limit: 10, period: month, notify_at: [100%]}");
    let mut entries = Vec::new();
    for (call, due) in [0, 0, 0, 1, 1, 1].into_iter().enumerate() {
        rig.call(call % 3, Call { charges: vec![("q", 3)], ..Call::new("acme", "q") });
        rig.run(3_000);
        assert_eq!(rig.ledger.accounts().pending_notices(None).count(), due);
        entries.push(rig.entries);
    }
    assert_eq!(entries[3], entries[5]);
}

#[test]
fn overage_that_is_unreported_when_a_soft_limit_ends_is_billed() {
    let mut rig = Rig::new(0, 3, "q: {key: tenant, limit: {included: 2, up_to: unlimited}, period: month}");
    (0..30).for_each(|call| rig.call(call % 3, Call::new("acme", "q")));
    rig.call(0, Call { lasts_ms: 5_000, ..Call::new("acme", "q") });

    rig.ledger.configure("q: {key: tenant, limit: 2, period: month}", "");
    rig.run(8_000);

    let row = rig.ledger.row("q", "acme");
    assert_eq!((rig.admitted(), row.used, row.overage), (31, 2, 29));
}

#[test]
fn a_downgrade_leaves_the_whole_grant_although_usage_is_unreported() {
    for limit in ["unlimited", "100000"] {
        let mut rig = Rig::new(0, 3, &format!("q: {{key: tenant, limit: {limit}, period: month}}"));
        rig.ledger.adjust("top-up", "q", "acme", AdjustmentKind::Grant(5)).expect("a new ID");
        rig.run(1_000);
        (0..30).for_each(|call| rig.call(call % 3, Call::new("acme", "q")));

        rig.ledger.configure("q: {key: tenant, limit: 2, period: month}", "");
        rig.publish(None);
        rig.run(10);
        send(&mut rig, 5, 20);
        assert_eq!(rig.admitted(), 35, "{limit}");

        send(&mut rig, 3, 20);
        assert_eq!(rig.denied(RejectionReason::Exhausted), 3, "{limit}");
    }
}
