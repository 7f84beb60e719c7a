//! Copies and references must give every key the same limit and the same level.

use config::gateway::GatewayConfiguration;
use proptest::prelude::*;

use crate::PROTOCOL_MAX;
use crate::command::Command;
use crate::plan_references::tests::{
    ALL_NODES, Settings, buckets, limit_key, on_a_plan, put, record, tenant,
};
use crate::tenants::TenantsChange;
use crate::tests::draws::rig::{EXPIRY, Rig};
use crate::tests::fixture::{Cluster, S, key_of, through_snapshot};

#[test]
fn the_switch_keeps_every_level_and_the_sweep_then_drops_the_copies() {
    let mut rig = on_a_plan(10, 20, 120);
    rig.drain(key_of("t1"));
    let left = rig.level(key_of("t1"));
    assert_eq!(rig.cluster.state.ledger().default_buckets.all().len(), 42);

    rig.cluster.state.apply(1, 1, &Command::SetProtocol(11));
    through_snapshot(&rig.cluster.state);
    rig.renew(&ALL_NODES);
    rig.sweep();

    assert_eq!([rig.level(key_of("t1")), rig.level(key_of("t2"))], [left, 120]);
    assert_eq!(rig.cluster.state.ledger().default_buckets.all().len(), 4);
}

#[test]
fn an_expired_permit_costs_a_tenant_the_draw_of_the_plan_that_it_has_left() {
    let levels = [10, PROTOCOL_MAX].map(|protocol| {
        let mut rig = on_a_plan(protocol, 2, 600);
        put(&mut rig, vec![record(0, Some(1), None)]);
        rig.run_until(EXPIRY, &[0, 1]);
        ["t0", "t1", "other"].map(|tenant| rig.level(key_of(tenant)))
    });

    assert_eq!(levels[0], levels[1]);
    let [left, stayed, other] = levels[1];
    assert!(left < other && stayed < 600, "{levels:?}");
}

#[test]
fn a_larger_earlier_limit_of_the_new_plan_does_not_hide_the_draw_of_the_old_plan() {
    let settings = |first| Settings { default: Some(60), plans: [Some(first), Some(300)], entry: None };

    let levels = [10, PROTOCOL_MAX].map(|protocol| {
        // given a plan that was lowered from 600 to 60, and a report that confirms this on its way
        let mut rig = Rig::configured(Cluster::with_protocol(protocol), &settings(600).document());
        put(&mut rig, vec![record(0, Some(1), None), record(1, Some(0), None)]);
        rig.renew(&ALL_NODES);
        rig.configure(&settings(60).document());
        let delayed = rig.next_report(2, &[]);

        // when a tenant with 300 joins that plan before the report arrives, and the node crashes
        put(&mut rig, vec![record(0, Some(0), None)]);
        rig.commit(vec![delayed]);
        rig.run_until(EXPIRY, &[0, 1]);
        ["t0", "t1"].map(|tenant| rig.level(key_of(tenant)))
    });

    // then the tenant loses the draw of its old plan
    assert_eq!(levels[0], levels[1]);
    let [joined, stayed] = levels[1];
    assert!(joined < stayed, "{levels:?}");
}

#[test]
fn an_added_quota_charges_an_expired_permit_to_own_limits_that_the_backfill_has_not_reached() {
    // given more tenants with their own limit than the entries before the expiry visit
    let [copying, mut rig] = [10, PROTOCOL_MAX].map(|protocol| {
        let mut rig = Rig::configured(Cluster::with_protocol(protocol), &Settings::NO_QUOTAS.document());
        for first in [0, 250, 500, 750] {
            put(&mut rig, (first..first + 250).map(|number| record(number, None, Some(600))).collect());
        }
        rig.configure(&Settings::with_plan(60).document());
        rig.run_until(EXPIRY, &[0, 1]);
        rig
    });
    let levels =
        |rig: &Rig| Vec::from_iter((0..1000).map(|number| rig.level(key_of(tenant(number).as_str()))));

    assert!(rig.cluster.state.ledger().default_buckets.backfill.is_some());
    assert!(levels(&copying).iter().all(|level| (60..600).contains(level)));
    assert_eq!(levels(&rig), levels(&copying));

    rig.cluster.state = through_snapshot(&rig.cluster.state);
    while rig.cluster.state.ledger().default_buckets.backfill.is_some() {
        rig.renew(&[0, 1]);
    }
    assert_eq!(levels(&rig), levels(&copying));
}

const TENANTS: usize = 3;

#[derive(Clone, Debug)]
enum Step {
    Configure(Settings),
    /// Removes the quotas, and restores them after this many seconds.
    RollBack(u64),
    Put(usize, Option<usize>, Option<u64>),
    Remove(usize),
    LimitKey(usize, Option<u64>),
    Drain(usize),
    Wait,
    Snapshot,
}

fn step() -> impl Strategy<Value = Step> {
    let burst = || proptest::option::weighted(0.7, proptest::sample::select(vec![60, 120, 600]));
    let plan = || proptest::option::of(0..2_usize);
    prop_oneof![
        (burst(), burst(), plan(), 60..62_u64).prop_map(|(p0, p1, entry, default)| {
            Step::Configure(Settings { default: Some(default), plans: [p0, p1], entry })
        }),
        (0..3_u64).prop_map(Step::RollBack),
        (0..TENANTS, plan(), burst()).prop_map(|(tenant, plan, own)| Step::Put(tenant, plan, own)),
        (0..TENANTS).prop_map(Step::Remove),
        (0..TENANTS, burst()).prop_map(|(tenant, burst)| Step::LimitKey(tenant, burst)),
        (0..TENANTS).prop_map(Step::Drain),
        Just(Step::Wait),
        Just(Step::Snapshot),
    ]
}

fn take(rig: &mut Rig, step: &Step) {
    match step {
        Step::Configure(settings) => rig.configure(&settings.document()),
        Step::RollBack(seconds) => {
            let active = rig.cluster.state.configuration().cloned().expect("it is configured");
            let mut without =
                GatewayConfiguration { quotas: Vec::new(), ..GatewayConfiguration::clone(&active) };
            without.plans.iter_mut().for_each(|plan| plan.limits.clear());
            rig.configure(&without);
            rig.run_until(rig.now + seconds * S, &ALL_NODES);
            rig.configure(&active);
        }
        Step::Put(number, plan, own) => put(rig, vec![record(*number, *plan, *own)]),
        Step::Remove(number) => {
            let change = TenantsChange::Remove(vec![tenant(*number)]);
            rig.cluster.tenants(rig.now, change).expect("removal cannot fail");
        }
        Step::LimitKey(number, burst) => limit_key(rig, *number, *burst),
        Step::Drain(number) => {
            rig.renew(&ALL_NODES);
            for bucket in buckets(rig, *number) {
                rig.drain(bucket);
            }
        }
        Step::Wait => rig.run_until(rig.now + 2 * S, &ALL_NODES),
        Step::Snapshot => rig.cluster.state = through_snapshot(&rig.cluster.state),
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn references_give_the_same_limits_and_levels_as_copies(
        steps in proptest::collection::vec(step(), 1..24),
        switch_at in 0..12_usize,
    ) {
        let mut copying = on_a_plan(10, 0, 120);
        let mut referring = copying.clone();

        for (position, step) in steps.iter().enumerate() {
            if position == switch_at {
                referring.cluster.state.apply(1, 1, &Command::SetProtocol(11));
            }
            take(&mut copying, step);
            take(&mut referring, step);

            for bucket in (0..TENANTS).flat_map(|number| buckets(&copying, number)) {
                let seen = |rig: &Rig| (*rig.bucket(bucket).limit(), rig.level(bucket));
                prop_assert_eq!(seen(&referring), seen(&copying), "after step {}", position);
            }
        }
    }
}
