use config::gateway::GatewayConfiguration;
use config::ids::{KeyName, PlanName, QuotaName, TenantId};
use config::quota::Limit;
use world::UnixMs;

use crate::PROTOCOL_MAX;
use crate::command::Command;
use crate::ids::Key;
use crate::key_limits::quota_key_of;
use crate::keyring::{ApiKey, KeyHash, KeyLimit, KeyUpdate, KeyringChange};
use crate::snapshot::{self, PartV1};
use crate::tenants::{TenantRecord, TenantsChange};
use crate::tests::draws::rig::Rig;
use crate::tests::fixture::{Cluster, S, SECRET, key_of, limit, set, through_snapshot};

pub(crate) const ALL_NODES: [usize; 3] = [0, 1, 2];

/// A configuration with the quota `q` of `tests::fixture`, and the quota `k` for API keys. All limits are per
/// minute.
#[derive(Clone, Debug)]
pub(crate) struct Settings {
    /// The default of both quotas. `None` removes them.
    pub(crate) default: Option<u64>,
    /// The limit of each plan in both quotas.
    pub(crate) plans: [Option<u64>; 2],
    /// The plan of the tenant `t0`'s entry.
    pub(crate) entry: Option<usize>,
}

impl Settings {
    pub(crate) const NO_QUOTAS: Self = Self { default: None, plans: [None; 2], entry: None };

    pub(crate) fn with_plan(burst: u64) -> Self {
        Self { default: Some(60), plans: [Some(burst), None], entry: None }
    }

    pub(crate) fn document(&self) -> GatewayConfiguration {
        let mut text = String::from("upstreams: {}\nroutes: []\n");
        if let Some(n) = self.default {
            text += &format!("quotas:\n  q: {{key: tenant, limit: {n}/min}}\n");
            text += &format!("  k: {{key: [tenant, client], limit: {n}/min}}\n");
        }

        text += "plans:\n";
        for (plan, burst) in self.plans.into_iter().enumerate() {
            let limits = burst.map_or_default(|n| format!("q: {n}/min, k: {n}/min"));
            text += &format!("  p{plan}: {{limits: {{{limits}}}}}\n");
        }
        if let Some(plan) = self.entry {
            text += &format!("tenants: {{t0: {{plan: p{plan}}}}}\n");
        }
        config::gateway::parse(&text).unwrap_or_else(|errors| panic!("{errors:?}")).value
    }
}

pub(crate) fn tenant(number: usize) -> TenantId {
    TenantId::parse(&format!("t{number}")).expect("a valid name")
}

pub(crate) fn record(number: usize, plan: Option<usize>, own: Option<u64>) -> TenantRecord {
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

pub(crate) fn limit_key(rig: &mut Rig, number: usize, burst: Option<u64>) {
    let limits = [(quota_name("k"), burst.map(|burst| KeyLimit::Rate(per_minute(burst))))].into();
    let update = KeyringChange::Update(api_key(number).name, KeyUpdate { limits, models: None });
    for change in [KeyringChange::Create(api_key(number)), update] {
        rig.cluster.state.apply(1, 1, &Command::Keyring(change));
    }
}

/// The buckets that a request of this tenant's API key is charged to.
pub(crate) fn buckets(rig: &Rig, number: usize) -> [Key; 2] {
    let state = &rig.cluster.state;
    let quota = state.configuration().and_then(|it| it.quota("k")).expect("it is configured");
    let of_key = quota_key_of(&api_key(number), quota, &SECRET);
    [key_of(tenant(number).as_str()), state.ledger().effective_limits().own_bucket(of_key).unwrap_or(of_key)]
}

pub(crate) fn put(rig: &mut Rig, records: Vec<TenantRecord>) {
    rig.cluster.tenants(rig.now, TenantsChange::set(records)).expect("valid records");
}

pub(crate) fn on_a_plan(protocol: u16, tenants: usize, burst: u64) -> Rig {
    let mut rig = Rig::configured(Cluster::with_protocol(protocol), &Settings::with_plan(burst).document());
    put(&mut rig, (0..tenants).map(|number| record(number, Some(0), None)).collect());
    rig
}

#[test]
fn editing_a_plan_writes_nothing_for_its_tenants_and_keeps_what_they_spent() {
    let mut rig = on_a_plan(PROTOCOL_MAX, 200, 120);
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
fn a_removed_quota_is_kept_until_a_slow_own_limit_has_refilled() {
    let mut rig = on_a_plan(PROTOCOL_MAX, 1, 60);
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
    let mut rig = on_a_plan(PROTOCOL_MAX, 1, 120);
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
        let mut rig = on_a_plan(PROTOCOL_MAX, 3, 600);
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
    let mut rig = Rig::configured(Cluster::bootstrapped(), &Settings::with_plan(120).document());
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
