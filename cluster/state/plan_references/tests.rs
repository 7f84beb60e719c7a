use config::gateway::GatewayConfiguration;
use config::ids::{KeyName, PlanName, QuotaName, TenantId};
use config::quota::Limit;
use proptest::prelude::*;
use world::UnixMs;

use crate::command::Command;
use crate::ids::Key;
use crate::key_limits::quota_key_of;
use crate::keyring::{ApiKey, KeyHash, KeyLimit, KeyUpdate, KeyringChange};
use crate::snapshot::{self, PartV1};
use crate::tenants::{TenantRecord, TenantsChange};
use crate::tests::draws::rig::{EXPIRY, Rig};
use crate::tests::fixture::{Cluster, S, SECRET, key_of, limit, set, through_snapshot};

const ALL_NODES: [usize; 3] = [0, 1, 2];

/// A configuration with the quota `q` of `tests::fixture`, and the quota `k` for API keys. All limits are per
/// minute.
#[derive(Clone, Debug)]
struct Settings {
    /// The default of both quotas. `None` removes them.
    default: Option<u64>,
    /// The limit of each plan in both quotas.
    plans: [Option<u64>; 2],
    /// The plan of the tenant `t0`'s entry.
    entry: Option<usize>,
}

impl Settings {
    const NO_QUOTAS: Self = Self { default: None, plans: [None; 2], entry: None };

    fn with_plan(burst: u64) -> Self {
        Self { default: Some(60), plans: [Some(burst), None], entry: None }
    }

    fn document(&self) -> GatewayConfiguration {
        let mut text = String::from("upstreams: {}\nroutes: []\n");
        if let Some(n) = self.default {
            text += &format!("quotas:\n  q: {{key: tenant, limit: {n}/min}}\n");
            text += &format!("  k: {{key: [tenant, client], limit: {n}/min}}\n");
        }

        text += "plans:\n";
        for (plan, burst) in self.plans.into_iter().enumerate() {
            let limits = burst.map(|n| format!("q: {n}/min, k: {n}/min")).unwrap_or_default();
            text += &format!("  p{plan}: {{limits: {{{limits}}}}}\n");
        }
        if let Some(plan) = self.entry {
            text += &format!("tenants: {{t0: {{plan: p{plan}}}}}\n");
        }
        config::gateway::parse(&text).unwrap_or_else(|errors| panic!("{errors:?}")).value
    }
}

fn tenant(number: usize) -> TenantId {
    TenantId::parse(&format!("t{number}")).expect("a valid name")
}

fn record(number: usize, plan: Option<usize>, own: Option<u64>) -> TenantRecord {
    let plan = plan.map(|plan| PlanName::parse(&format!("p{plan}")).expect("a valid name"));
    let limits = ["k", "q"].into_iter().filter_map(|name| Some((quota_name(name), per_minute(own?))));
    TenantRecord::new(tenant(number), plan, limits.collect())
}

fn quota_name(name: &str) -> QuotaName {
    QuotaName::parse(name).expect("a valid name")
}

fn per_minute(burst: u64) -> Limit {
    Limit { tokens: burst, per_ns: 60 * S, burst }
}

/// The only API key of a tenant.
fn api_key(number: usize) -> ApiKey {
    ApiKey {
        name: KeyName::parse(&format!("key{number}")).expect("a valid name"),
        tenant: Some(tenant(number)),
        scopes: Vec::new(),
        created: UnixMs(1),
        expires: None,
        hash: KeyHash([number as u8; 32]),
        replaced: None,
        last_used: None,
    }
}

fn limit_key(rig: &mut Rig, number: usize, burst: Option<u64>) {
    let limits = [(quota_name("k"), burst.map(|burst| KeyLimit::Rate(per_minute(burst))))].into();
    let update = KeyringChange::Update(api_key(number).name, KeyUpdate { limits, models: None });
    for change in [KeyringChange::Create(api_key(number)), update] {
        rig.cluster.state.apply(1, 1, &Command::Keyring(change));
    }
}

/// The buckets that a request of this tenant's API key is charged to.
fn buckets(rig: &Rig, number: usize) -> [Key; 2] {
    let state = &rig.cluster.state;
    let quota = state.configuration().and_then(|it| it.quota("k")).expect("it is configured");
    let of_key = quota_key_of(&api_key(number), quota, &SECRET);
    [key_of(tenant(number).as_str()), state.ledger().effective_limits().own_bucket(of_key).unwrap_or(of_key)]
}

fn put(rig: &mut Rig, records: Vec<TenantRecord>) {
    rig.cluster.tenants(rig.now, TenantsChange::set(records)).expect("valid records");
}

fn on_a_plan(protocol: u16, tenants: usize, burst: u64) -> Rig {
    let mut rig = Rig::configured(Cluster::with_protocol(protocol), &Settings::with_plan(burst).document());
    put(&mut rig, (0..tenants).map(|number| record(number, Some(0), None)).collect());
    rig
}

#[test]
fn editing_a_plan_writes_nothing_for_its_tenants_and_keeps_what_they_spent() {
    let mut rig = on_a_plan(11, 200, 120);
    rig.drain(key_of("t1"));
    let left = rig.level(key_of("t1"));
    let before = rig.cluster.state.ledger().effective_limits().clone();

    rig.configure(&Settings::with_plan(180).document());

    assert!(left < 60);
    assert_eq!(["t1", "t2", "other"].map(|tenant| rig.level(key_of(tenant))), [left + 60, 180, 60]);
    let ledger = rig.cluster.state.ledger();
    assert_eq!(ledger.effective_limits().tenants.iter().count(), 2, "the plan has one limit per quota");
    assert_eq!(ledger.default_buckets.all().len(), 4, "each quota has its own and the plan's");
    let changes = ledger.effective_limits().changes(&before);
    assert!(changes.keys().any(|keys| keys.contains(&key_of("t1"))), "nodes drop cached rejections");
}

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
    let levels = [10, 11].map(|protocol| {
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

    let levels = [10, 11].map(|protocol| {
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
    let [copying, mut rig] = [10, 11].map(|protocol| {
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

#[test]
fn a_removed_quota_is_kept_until_a_slow_own_limit_has_refilled() {
    let mut rig = on_a_plan(11, 1, 60);
    rig.cluster.tenants(0, set("slow", limit(1, 3600))).expect("a valid record");
    rig.drain(key_of("slow"));
    let left = rig.level(key_of("slow"));

    rig.configure(&Settings::NO_QUOTAS.document());
    rig.run_until(200 * S, &ALL_NODES);
    rig.cluster.state = through_snapshot(&rig.cluster.state);
    rig.configure(&Settings::with_plan(60).document());

    assert_eq!(rig.level(key_of("slow")), left + 200);
}

#[test]
fn a_change_of_a_tenant_or_its_plan_changes_the_limit_of_its_api_key() {
    let mut rig = on_a_plan(11, 1, 120);
    limit_key(&mut rig, 0, Some(300));
    let [_, bucket] = buckets(&rig, 0);
    assert_eq!(rig.level(bucket), 120);

    rig.configure(&Settings::with_plan(180).document());
    assert_eq!(rig.level(bucket), 180);

    let before = rig.cluster.state.ledger().effective_limits().clone();
    put(&mut rig, vec![record(0, None, Some(600))]);
    assert_eq!(rig.level(bucket), 300);
    let changes = rig.cluster.state.ledger().effective_limits().changes(&before);
    assert!(changes.keys().any(|keys| keys.contains(&bucket)), "nodes drop cached rejections");
}

#[test]
fn the_limits_of_api_keys_follow_their_changes_while_the_quota_is_removed_or_forgotten() {
    for seconds in [1, 200] {
        let mut rig = on_a_plan(11, 3, 600);
        limit_key(&mut rig, 0, Some(120));
        limit_key(&mut rig, 1, Some(120));
        let listed = rig.cluster.state.ledger().effective_limits().clone();

        rig.configure(&Settings::NO_QUOTAS.document());
        let removal = rig.cluster.state.ledger().effective_limits().tenants.differences(&listed.tenants);
        rig.run_until(seconds * S, &ALL_NODES);
        limit_key(&mut rig, 1, None);
        limit_key(&mut rig, 2, Some(180));
        rig.sweep();
        rig.cluster.state = through_snapshot(&rig.cluster.state);
        rig.configure(&Settings::with_plan(600).document());

        assert_eq!(removal.len(), 2, "only the plan's limits are removed");
        assert_eq!([0, 1, 2].map(|number| rig.level(buckets(&rig, number)[1])), [120, 600, 180]);
    }
}

#[test]
fn a_snapshot_has_the_limit_of_each_api_key_only_once() {
    let mut rig = Rig::configured(Cluster::with_protocol(11), &Settings::with_plan(120).document());
    for number in 0..20 {
        limit_key(&mut rig, number, Some(60));
    }
    rig.configure(&Settings::with_plan(180).document());

    let limits_in = |part| match part {
        PartV1::Tenants(limits) => limits.len(),
        PartV1::Changes(limits) => limits.len(),
        _ => 0,
    };
    let written: usize = snapshot::parts(&rig.cluster.state).map(limits_in).sum();

    assert!(rig.cluster.state.ledger().tables.0.len() > 20, "the permits keep every table");
    assert_eq!(written, 20 + 2 * 2, "each version of the plan has one limit per quota");
    through_snapshot(&rig.cluster.state);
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
