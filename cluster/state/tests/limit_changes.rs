//! Tests of limit changes and removed quotas.

use config::gateway::GatewayConfiguration;
use config::ids::{PlanName, TenantId};
use config::quota::{KeyPart, Limit, Plan};
use proptest::prelude::*;

use super::fixture::*;
use crate::ids::{ClusterTime, SessionId};
use crate::ledger::rules::{Rule, without};
use crate::perfect_bucket::PerfectBucket;
use crate::records::tenants::{TenantRecord, TenantsChange};

const TTL: u64 = 3 * S;
const DAY: u64 = 86_400 * S;

pub(super) fn monthly(tokens: u64) -> Limit {
    Limit { tokens, per_ns: 30 * DAY, burst: tokens }
}

/// A cluster with one node and the quota of [`document`].
pub(super) struct Rig {
    pub cluster: Cluster,
    session: SessionId,
}

impl Rig {
    fn new(limit: Limit) -> Self {
        Self::configured(Cluster::bootstrapped(), limit)
    }

    pub fn configured(mut cluster: Cluster, limit: Limit) -> Self {
        cluster.document(0, &document(limit, &[])).expect("a valid configuration");
        let session = cluster.session(1);
        Self { cluster, session }
    }

    fn apply(&mut self, at: u64, document: &GatewayConfiguration) {
        self.cluster.document(at, document).expect("a valid configuration");
    }

    pub fn set_limit(&mut self, at: u64, limit: Limit) {
        self.apply(at, &document(limit, &[]));
    }

    fn remove_quota(&mut self, at: u64) {
        self.apply(at, &GatewayConfiguration::default());
    }

    /// Takes up to `tokens`, reports them as spent, and returns how many there were.
    pub fn spend(&mut self, at: u64, tenant: &str, tokens: u64) -> u64 {
        let lent = self.cluster.one(at, self.session, item(key_of(tenant), None, 0, 0, tokens, TTL));
        self.cluster.one(at, self.session, item(key_of(tenant), lent.lid, 0, lent.grant, 0, TTL));
        lent.grant
    }

    pub fn left(&self, at: u64, tenant: &str) -> i64 {
        self.cluster.state.shadow(key_of(tenant), ClusterTime(at)).expect("the quota exists").central()
    }
}

#[test]
fn a_raise_adds_the_difference_to_known_and_new_keys() {
    let raised = || {
        let mut rig = Rig::new(monthly(10));
        rig.spend(0, "a", 6);
        rig.set_limit(0, monthly(100));
        [rig.left(0, "a"), rig.left(0, "new")]
    };
    assert_eq!(raised(), [94, 100]);
    assert_eq!(without(Rule::RaiseAddsDifference, raised), [100, 100]);
}

#[test]
fn a_lowering_keeps_what_was_spent_up_to_the_new_burst() {
    let lowered = || {
        let mut rig = Rig::new(monthly(1_000));
        rig.spend(0, "light", 4);
        rig.spend(0, "heavy", 600);
        rig.set_limit(0, monthly(10));
        ["light", "heavy", "new"].map(|tenant| rig.left(0, tenant))
    };
    assert_eq!(lowered(), [6, 0, 10]);
    assert_eq!(without(Rule::LoweringKeepsSpent, lowered), [10, 10, 10]);
}

#[test]
fn a_rollback_returns_what_the_lowering_took_and_repeating_it_adds_nothing() {
    let mut rig = Rig::new(monthly(1_000));
    rig.spend(0, "light", 4);
    rig.spend(0, "heavy", 600);
    for round in 0..3 {
        rig.set_limit(2 * round * S, monthly(10));
        rig.set_limit((2 * round + 1) * S, monthly(1_000));
        // Only 10 of the 600 fit into the lower burst.
        assert_eq!(["light", "heavy", "new"].map(|tenant| rig.left(0, tenant)), [996, 990, 1_000]);
    }
}

#[test]
fn a_new_customer_has_the_whole_plan_and_follows_its_changes() {
    let with_plan = |tokens| {
        let mut document = document(monthly(5), &[]);
        let limits = [(document.quotas[0].name.clone(), monthly(tokens).into())].into();
        document.plans = vec![Plan {
            name: PlanName::parse("paid").expect("a plan"),
            limits,
            models: None,
            renamed_from: None,
        }];
        document
    };
    let mut rig = Rig::new(monthly(5));
    rig.apply(0, &with_plan(1_000));
    let id = TenantId::parse("a").expect("a tenant");
    let record = TenantRecord::new(id.clone(), PlanName::parse("paid").ok(), Vec::new());
    let subscribe = TenantsChange::Set(vec![record]);
    rig.cluster.tenants(S, subscribe.clone()).expect("a valid record");
    assert_eq!([rig.left(S, "a"), rig.left(S, "b")], [1_000, 5]);

    rig.spend(S, "a", 3);
    rig.apply(S, &with_plan(2_000));
    assert_eq!(rig.left(S, "a"), 1_997);

    // The plan, and then the record, is removed and restored.
    rig.set_limit(S, monthly(5));
    assert_eq!(rig.left(S, "a"), 2);
    rig.apply(S, &with_plan(2_000));
    rig.cluster.tenants(S, TenantsChange::Remove(vec![id])).expect("a valid change");
    rig.cluster.sweep(9 * S, 2);
    rig.cluster.tenants(9 * S, subscribe).expect("a valid record");
    assert_eq!(rig.left(9 * S, "a"), 1_997);
}

#[test]
fn leased_tokens_are_debt_after_a_lowering_until_returned_or_covered_by_a_raise() {
    // given 500 of 1000 spent, and 20 more in a lease
    let mut rig = Rig::new(monthly(1_000));
    rig.spend(0, "a", 500);
    let lid = rig.cluster.one(0, rig.session, item(key_of("a"), None, 0, 0, 20, TTL)).lid;
    // when the burst becomes 10
    rig.set_limit(0, monthly(10));
    assert_eq!(rig.left(0, "a"), -20);
    // then the unspent ones pay the debt back, and the spent ones stay spent through further changes
    assert_eq!(rig.cluster.one(0, rig.session, item(key_of("a"), lid, 0, 5, 0, TTL)).left, -5);
    rig.set_limit(0, monthly(8));
    assert_eq!(rig.left(0, "a"), -5);
    rig.set_limit(0, monthly(100));
    assert_eq!(rig.left(0, "a"), 87);
}

#[test]
fn a_removed_quota_comes_back_as_if_it_had_stayed() {
    // given 20 of 30 spent by one tenant, and 200 of 300 by one with its own limit
    let mut rig = Rig::new(monthly(30));
    rig.cluster.tenants(0, set("paid", monthly(300))).expect("a valid record");
    rig.spend(0, "a", 20);
    rig.spend(0, "paid", 200);
    // when the quota is absent for two days, and the node restarts from a snapshot meanwhile
    rig.remove_quota(0);
    assert_eq!(rig.cluster.state.shadow(key_of("a"), ClusterTime(0)), None);
    rig.cluster.sweep(DAY, 3);
    rig.cluster.state = through_snapshot(&rig.cluster.state);
    rig.set_limit(2 * DAY, monthly(40));
    // then they have two days of refill, and the difference to the last limit
    assert_eq!(["a", "paid", "new"].map(|tenant| rig.left(2 * DAY, tenant)), [22, 120, 40]);
}

#[test]
fn a_removed_quota_keeps_the_own_limits_that_the_configuration_has_lost_with_it() {
    assert_eq!(levels_after_a_rollback(Cluster::bootstrapped()), [220, 400]);
}

/// Two entries of the configuration have a limit of 300, and one has spent 200. Returns their levels
/// when the quota returns after two days, with limits of 400.
pub(super) fn levels_after_a_rollback(cluster: Cluster) -> [i64; 2] {
    let with_own = |own| document(monthly(30), &[("idle", monthly(own)), ("paid", monthly(own))]);
    let mut rig = Rig::configured(cluster, monthly(30));
    rig.apply(0, &with_own(300));
    rig.spend(0, "paid", 200);

    rig.remove_quota(0);
    rig.cluster.sweep(DAY, 3);
    rig.cluster.state = through_snapshot(&rig.cluster.state);
    rig.apply(2 * DAY, &with_own(400));
    ["paid", "idle"].map(|tenant| rig.left(2 * DAY, tenant))
}

#[test]
fn a_quota_whose_key_is_changed_and_changed_back_keeps_what_was_spent() {
    let mut rig = Rig::new(monthly(30));
    rig.spend(0, "a", 20);
    let mut other = document(monthly(30), &[]);
    other.quotas[0].key.push(KeyPart::Client);
    rig.apply(0, &other);
    rig.cluster.sweep(8 * S, 3);
    rig.set_limit(8 * S, monthly(30));
    assert_eq!(rig.left(8 * S, "a"), 10);
}

#[test]
fn a_lease_that_its_node_forgot_while_the_quota_was_removed_does_not_come_back() {
    let restored = || {
        let mut rig = Rig::new(monthly(30));
        rig.cluster.one(0, rig.session, item(key_of("a"), None, 0, 0, 5, TTL));
        rig.remove_quota(S);
        rig.set_limit(2 * S, monthly(30));
        rig.spend(2 * S, "a", 30)
    };
    assert_eq!(restored(), 25);
    assert_eq!(without(Rule::RestoredLeasesExpire, restored), 30);
}

#[test]
fn a_removed_quota_leaves_nothing_behind_once_it_has_refilled() {
    let mut rig = Rig::new(monthly(30));
    rig.apply(0, &document(monthly(30), &[("paid", monthly(300))]));
    rig.spend(0, "paid", 300);
    rig.remove_quota(0);
    rig.cluster.sweep(29 * DAY, 2);
    assert_eq!(rig.cluster.state.ledger().buckets(), 1);
    // A quota that returns before the sweep has passed still starts afresh.
    rig.cluster.apply(stamped(31 * DAY));
    let mut early = through_snapshot(&rig.cluster.state);
    rig.cluster.sweep(31 * DAY, 3);
    let ledger = rig.cluster.state.ledger();
    assert_eq!((ledger.buckets(), ledger.default_buckets.all().len(), ledger.tables.0.len()), (0, 0, 1));
    assert_eq!(ledger.tables.newest().removed.ids().count(), 0);
    std::mem::swap(&mut rig.cluster.state, &mut early);
    rig.set_limit(31 * DAY, monthly(500));
    assert_eq!([rig.left(31 * DAY, "paid"), rig.left(31 * DAY, "new")], [500, 500]);
}

#[derive(Clone, Debug)]
enum Step {
    WaitSeconds(u64),
    Spend(u64),
    /// The default burst, and that of the tenant's limit in the configuration.
    Configure(u64, Option<u64>),
    /// The burst in the tenant's record.
    Record(Option<u64>),
    RemoveQuota,
    Sweep,
    Snapshot,
}

fn step() -> impl Strategy<Value = Step> {
    let burst = || 1..100_u64;
    prop_oneof![
        3 => (0..9_u64).prop_map(Step::WaitSeconds),
        4 => (1..20_u64).prop_map(Step::Spend),
        3 => (burst(), proptest::option::of(burst())).prop_map(|(all, own)| Step::Configure(all, own)),
        2 => proptest::option::of(burst()).prop_map(Step::Record),
        1 => Just(Step::RemoveQuota),
        1 => Just(Step::Sweep),
        1 => Just(Step::Snapshot),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(32))]

    /// The match is exact because no node draws, and leases are settled at once.
    #[test]
    fn a_tenant_gets_exactly_what_a_perfect_bucket_has_through_any_changes(
        steps in proptest::collection::vec(step(), 1..30),
    ) {
        const MILLION: i128 = 1_000_000;
        let sized = |burst: u64| Limit { tokens: 1 + burst % 3, per_ns: 4 * S, burst };
        let mut rig = Rig::new(sized(10));
        let mut perfect = PerfectBucket::full(sized(10), 0);
        let mut burst = 10;
        let mut is_active = true;
        let mut default = 10;
        let mut in_entry = None;
        let mut recorded = None;
        // The limit that the tenant's entry had when the quota was removed, if it was effective.
        let mut kept = None;
        let mut now = 0;

        for step in steps {
            match step {
                Step::WaitSeconds(seconds) => now += seconds * S,
                Step::Spend(tokens) if is_active => {
                    rig.session = rig.cluster.session(1);
                    let spent = rig.spend(now, "a", tokens);
                    perfect.spend(now, spent);
                }
                Step::Spend(_) => {}
                Step::Configure(all, own) => {
                    let tenants: Vec<_> = own.iter().map(|own| ("a", sized(*own))).collect();
                    rig.apply(now, &document(sized(all), &tenants));
                    is_active = true;
                    default = all;
                    in_entry = own;
                    kept = None;
                }
                Step::Record(own) => {
                    let remove = || TenantsChange::Remove(vec![TenantId::parse("a").expect("a tenant")]);
                    let change = own.map_or_else(remove, |own| set("a", sized(own)));
                    rig.cluster.tenants(now, change).expect("a valid change");
                    recorded = own;
                }
                Step::RemoveQuota => {
                    rig.remove_quota(now);
                    if is_active && recorded.is_none() {
                        kept = in_entry;
                    }
                    is_active = false;
                    in_entry = None;
                }
                Step::Sweep => rig.cluster.sweep(now, 1),
                Step::Snapshot => rig.cluster.state = through_snapshot(&rig.cluster.state),
            }
            rig.cluster.apply(stamped(now));

            // The bucket follows the record even while the quota is removed.
            let new = kept.or(recorded).or(in_entry).unwrap_or(default);
            let difference = (i128::from(new) - i128::from(burst)) * MILLION;
            let left = perfect.left(now);
            perfect.adjust(now, difference.max(-left));
            perfect.change(now, sized(new), new);
            burst = new;

            if is_active {
                prop_assert_eq!(i128::from(rig.left(now, "a")), perfect.left(now) / MILLION);
            }
        }
    }
}
