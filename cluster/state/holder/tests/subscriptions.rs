//! Closed periods and credit before overage, with random traffic and faults.

use super::faults::seeds;
use super::rig::{Call, Rig};
use super::scenarios::send;
use crate::accounts::{AdjustmentKind, UsageRow};

const MINUTE_MS: u64 = 5_000;
const NODES: usize = 3;

fn rig(seed: u64, quotas: &str) -> Rig {
    let mut rig = Rig::new(seed, NODES, quotas);
    rig.minute_ms = MINUTE_MS;
    rig.loss_percent = rig.rng.pick(&[0, 2, 20]);
    rig.late_percent = rig.rng.pick(&[0, 2, 20]);
    rig.delay_ms = rig.rng.pick(&[1, 30, 200]);
    rig
}

/// Sends a request, and sometimes injects a fault or closes the period.
fn step(rig: &mut Rig, closures: &mut u64) {
    let node = rig.rng.below(NODES as u64) as usize;
    let amount = rig.rng.pick(&[1, 1, 1, 40]);
    let lasts_ms = rig.rng.pick(&[1, 1, 500, 8_000]);
    rig.call(node, Call { charges: vec![("q", amount)], lasts_ms, ..Call::new("acme", "q") });

    let duration_ms = 200 + rig.rng.below(8_000);
    match rig.rng.below(300) {
        0 => rig.crash(node, duration_ms),
        1 => rig.restart(node),
        2 => rig.nodes[node].cut_until = rig.now_ms + duration_ms,
        3 | 4 => rig.nodes[node].lags_until = rig.now_ms + duration_ms,
        5..=8 if *closures < 10 => {
            rig.ledger.close(Some(&closures.to_string()), "q", "acme", None).expect("a new ID");
            *closures += 1;
            assert_eq!(rig.ledger.row("q", "acme").used, 0, "the next period starts at 0");
        }
        9..=12 if *closures > 0 => {
            let before = rig.ledger.row("q", "acme");
            let id = rig.rng.below(*closures).to_string();
            rig.ledger.close(Some(&id), "q", "acme", None).expect("a repetition");
            assert_eq!(rig.ledger.row("q", "acme"), before, "a repetition changes nothing");
        }
        _ => {}
    }

    let pause_ms = rig.rng.below(90);
    rig.run(pause_ms);
}

/// Runs until the tenant has cancelled and all is quiet. Returns its rows, which are then final and exact.
fn run(rig: &mut Rig) -> Vec<UsageRow> {
    let mut closures = 0;
    for number in 0..600 {
        step(rig, &mut closures);
        if number % 20 == 0 {
            rig.check_rows();
        }
    }

    rig.loss_percent = 0;
    rig.late_percent = 0;
    rig.delay_ms = 1;
    rig.run(11 * MINUTE_MS);
    rig.ledger.close(Some("cancellation"), "q", "acme", None).expect("a new ID");
    rig.run(2 * MINUTE_MS);
    rig.check_rows();
    rig.ledger.through_snapshot();
    assert_eq!(rig.cells(), 0);

    let mut rows = Vec::new();
    for (id, truth) in &rig.truth {
        let row = rig.ledger.accounts().usage_of(*id).expect("the quota exists");
        let billed = row.used + row.overage + row.paid_by_credit;
        let unreported = rig.unreported.get(id).copied().unwrap_or(0);
        assert!(row.is_final && (billed..=billed + unreported).contains(&truth.cost), "{row:?} {truth:?}");
        rows.push(row);
    }
    assert!(rows.windows(2).all(|pair| pair[0].bounds.has_ended_by(pair[1].bounds.start())), "{rows:?}");
    rows
}

#[test]
fn all_bounds_hold_across_closed_periods() {
    for seed in seeds() {
        println!("seed {seed}");
        let settings = ["period: month", "period: month, wait: 12s", "period: hour"][seed as usize % 3];
        let mut rig = rig(seed, &format!("q: {{key: tenant, limit: 600, {settings}}}"));
        run(&mut rig);

        // The next period can be used to the last unit.
        let before = rig.admitted();
        send(&mut rig, 605, 1);
        assert_eq!(rig.admitted() - before, 600);
    }
}

#[test]
fn a_grant_is_spent_once_across_closed_periods_and_its_rest_is_kept() {
    const GRANT: u64 = 20_000;
    for seed in seeds() {
        println!("seed {seed}");
        let mut rig = rig(seed, "q: {key: tenant, limit: 300, period: month, on_crash: deduct}");
        rig.ledger.adjust("order", "q", "acme", AdjustmentKind::Grant(GRANT)).expect("a new ID");
        let rows = run(&mut rig);

        let mut spent = 0;
        for row in &rows {
            assert_eq!(row.granted, (row.used + row.lost).saturating_sub(300), "{row:?}");
            spent += row.granted;
        }
        let kept = rig.ledger.row("q", "acme").granted;
        assert!(spent > 0 && kept > 0, "{spent} were spent, and {kept} kept");
        assert_eq!(rig.ledger.accounts().usage(None).map(|row| row.granted).sum::<u64>(), GRANT);
    }
}

#[test]
fn nodes_admit_exactly_the_grant_after_a_downgrade() {
    let quotas = |limit: u64| format!("q: {{key: tenant, limit: {limit}, period: month}}");
    let mut rig = Rig::new(0, NODES, &quotas(10_000));
    send(&mut rig, 700, 1);
    rig.run(15_000);
    rig.ledger.adjust("order", "q", "acme", AdjustmentKind::Grant(50)).expect("a new ID");

    rig.ledger.configure(&quotas(400), "");
    rig.run(1_000);
    send(&mut rig, 60, 1);
    assert_eq!(rig.admitted(), 750);
}

#[test]
fn all_bounds_hold_with_credit_before_overage() {
    let quotas = "q: {key: tenant, limit: {included: 200, up_to: 99999}, \
        period: month, overflow: credit, overflow_after: included},
                  credit: {key: tenant, limit: 0, period: never}";
    for seed in seeds() {
        println!("seed {seed}");
        let mut rig = rig(seed, quotas);
        let credit = rig.rng.pick(&[500, 50_000]);
        rig.ledger.adjust("order", "credit", "acme", AdjustmentKind::Grant(credit)).expect("a new ID");
        let rows = run(&mut rig);

        let paid: u64 = rows.iter().map(|row| row.paid_by_credit).sum();
        let overage: u64 = rows.iter().map(|row| row.overage).sum();
        assert_eq!(rig.ledger.row("credit", "acme").used, paid);
        assert_eq!(paid, credit.min(paid + overage), "overage begins when the credit is spent");
        assert!(rows.iter().all(|row| row.paid_by_credit == 0 || row.used == 200), "{rows:?}");
    }
}
