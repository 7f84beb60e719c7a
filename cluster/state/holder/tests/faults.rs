//! Random traffic with crashes, partitions, lagging replicas, and lost, late and duplicated messages.

use super::rig::{Call, Rig};
use crate::accounts::AdjustmentKind;

/// `ACCOUNT_SEEDS` overrides it.
const SEEDS: u64 = 4;
/// Calendar minutes are shortened, so that a run has several periods.
const MINUTE_MS: u64 = 15_000;
const TINY: u64 = 7;
/// It backs the quota `tiny`.
const CREDIT: u64 = 9_000;

pub(super) fn seeds() -> std::ops::Range<u64> {
    0..std::env::var("ACCOUNT_SEEDS").map_or(SEEDS, |seeds| seeds.parse().expect("a number"))
}

fn quotas(main_limit: u64) -> String {
    format!(
        "tiny: {{key: tenant, limit: {TINY}, period: minute, keep_periods: 50, notify_at: [100%], \
         overflow: credit, on_crash: deduct}},
         main: {{key: tenant, limit: {main_limit}, period: minute, keep_periods: 50}},
         credit: {{key: tenant, limit: {CREDIT}, period: never, on_crash: deduct}},
         queued: {{key: tenant, limit: 1000, period: minute, keep_periods: 50, wait: 12s}},
         window: {{key: [tenant, address], limit: 20, period: minute}},
         slots: {{key: tenant, concurrent: 3}}"
    )
}

fn random_call(rig: &mut Rig) -> Call {
    let rng = &mut rig.rng;
    let mut call = Call::new(rng.pick(&["a", "a", "b"]), "main");

    match rng.below(12) {
        0 => call.charges.push(("tiny", 1)),
        // Large reservations take an account from plenty to nothing in one step, while draws are in use.
        1 | 2 => {
            call.charges[0].1 = rng.pick(&[10, 30, 50, 100]) - rng.below(2);
            call.used_percent = rng.pick(&[0, 50, 100, 100, 100]);
            call.lasts_ms = rng.pick(&[1, 1, 500, 6_000]);
        }
        3 => {
            call.charges = vec![("credit", 1 + rng.below(400)), ("slots", 1)];
            call.used_percent = rng.below(120);
            call.lasts_ms = rng.below(4_000);
        }
        4 => {
            call.charges = vec![("slots", 1)];
            call.lasts_ms = rng.below(12_000);
        }
        5 => {
            call.charges.push(("queued", 1 + rng.below(600)));
            call.used_percent = rng.below(10);
            call.lasts_ms = rng.below(4_000);
        }
        6 | 7 => {
            call.charges = vec![("window", 1)];
            call.lasts_ms = rng.pick(&[1, 6_000]);
        }
        _ => {}
    }

    call
}

fn inject_fault(rig: &mut Rig, main_limit: u64) {
    let node = rig.rng.below(rig.nodes.len() as u64) as usize;
    let duration_ms = 200 + rig.rng.below(10_000);
    match rig.rng.below(9) {
        0 | 1 => rig.crash(node, duration_ms),
        2 => rig.restart(node),
        3 => rig.nodes[node].cut_until = rig.now_ms + duration_ms,
        4 => rig.nodes[node].lags_until = rig.now_ms + duration_ms,
        5 => rig.ledger.configure(&quotas(rig.rng.pick(&[main_limit / 2, main_limit - 1, main_limit])), ""),
        6 | 7 => rig.stop(node, duration_ms),
        _ => {
            let kind = rig.rng.pick(&[AdjustmentKind::Grant(20), AdjustmentKind::Reset]);
            let quota = rig.rng.pick(&["main", "credit"]);
            rig.ledger.adjust(&rig.now_ms.to_string(), quota, "a", kind).expect("a new ID");
        }
    }
}

/// Asserts that a tenant's credit covers its own requests, and all that `tiny` has admitted beyond its limit.
fn check_credit(rig: &Rig, tenant: &str) {
    let exposure_beyond = |quota: &str, limit: u64| -> u64 {
        let key = rig.ledger.key(quota, tenant);
        let periods = rig.truth.iter().filter(|(id, _)| id.key == key);
        periods.map(|(_, truth)| truth.exposure.saturating_sub(limit)).sum()
    };

    let exposure = exposure_beyond("credit", 0) + exposure_beyond("tiny", TINY);
    let row = rig.ledger.row("credit", tenant);
    assert!(exposure <= CREDIT + row.granted, "{exposure} were admitted: {row:?}");
}

fn run(seed: u64) {
    let nodes = if seed.is_multiple_of(3) { 5 } else { 3 };
    // 100 per node is the smallest limit with which every node has a base draw, and one more crashed holder
    // does not.
    let main_limit = if seed % 4 == 3 { 100 } else { 100 * nodes as u64 };
    let mut rig = Rig::new(seed, nodes, &quotas(main_limit));
    rig.minute_ms = MINUTE_MS;
    rig.loss_percent = rig.rng.pick(&[0, 2, 20]);
    rig.late_percent = rig.rng.pick(&[0, 2, 20]);
    rig.delay_ms = rig.rng.pick(&[1, 30, 200]);
    for step in 0..1_000 {
        let node = rig.rng.below(nodes as u64) as usize;
        let call = random_call(&mut rig);
        rig.call(node, call);
        if rig.rng.below(70) == 0 {
            inject_fault(&mut rig, main_limit);
        }
        let pause_ms = rig.rng.below(90);
        rig.run(pause_ms);
        if step % 50 == 0 {
            rig.check_rows();
            check_credit(&rig, "a");
        }
    }

    // Once all is quiet, the bills are exact but for what crashed processes had not reported, and no node
    // holds anything.
    (rig.loss_percent, rig.late_percent) = (0, 0);
    rig.delay_ms = 1;
    rig.run(3 * MINUTE_MS);
    rig.check_rows();
    assert_eq!(rig.cells(), 0);
    assert_eq!(rig.ledger.accounts().fixed_window_capacity().used, 0);
    let window = rig.ledger.key("window", "a").limit;
    for (id, truth) in rig.truth.iter().filter(|(id, _)| id.key.limit != window) {
        let row = rig.ledger.accounts().usage_of(*id).expect("the quota exists");
        let unreported = rig.unreported.get(id).copied().unwrap_or(0);
        assert!(row.used + row.paid_by_credit + unreported >= truth.cost, "{row:?} {truth:?}");
        assert_eq!((row.reserved, row.is_final), (0, id.period.end().is_some()), "{row:?}");
    }
    assert_eq!(rig.ledger.row("slots", "a").remaining, Some(3));
    rig.ledger.through_snapshot();

    // A new period can be used to the last unit.
    rig.ledger.configure(&quotas(main_limit), "");
    rig.run(MINUTE_MS - rig.now_ms % MINUTE_MS + 1_000);
    let before = rig.admitted();
    (0..main_limit as usize + 5).for_each(|call| rig.call(call % nodes, Call::new("a", "main")));
    rig.run(3_000);
    assert_eq!(rig.admitted() - before, main_limit);
}

#[test]
fn all_bounds_hold_under_faults() {
    for seed in seeds() {
        println!("seed {seed}");
        run(seed);
    }
}
