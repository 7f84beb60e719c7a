use config::gateway::GatewayConfiguration;

use super::*;
use crate::PROTOCOL_MAX;
use crate::ids::SessionId;
use crate::layouts::header_key::{MERGED_MAX, value_key};
use crate::ledger::key::limit_id;
use crate::tests::draws::rig::{EXPIRY, Rig};
use crate::tests::fixture::{Cluster, S, item, stamped, through_snapshot};

const QUOTAS: usize = 6;
const BUCKETS_MAX: u64 = 256;
pub(crate) const HOUR: u64 = 3600 * S;

pub(crate) struct Fixture {
    pub(crate) cluster: Cluster,
    pub(crate) session: SessionId,
    configuration: GatewayConfiguration,
}

impl Fixture {
    /// Several quotas by header, each with this limit.
    pub(crate) fn new(protocol: u16, limit: &str) -> Self {
        let quota = |number| format!("q{number}: {{key: {{header: x-customer}}, limit: {limit}}}");
        let quotas = (0..QUOTAS).map(quota).collect::<Vec<_>>().join(", ");
        let text = format!("{{upstreams: {{}}, routes: [], quotas: {{{quotas}}}}}");
        let configuration = config::gateway::parse(&text).expect("a valid configuration").value;

        let mut cluster = Cluster::with_protocol(protocol);
        cluster.document(0, &configuration).expect("a valid configuration");
        Self { session: cluster.session(1), cluster, configuration }
    }

    /// Shrinks the empty ledger to one page and [`BUCKETS_MAX`] buckets.
    fn small(mut self) -> Self {
        self.cluster.shrink_ledger(BUCKETS_MAX);
        self
    }

    pub(crate) fn slot(&self, quota: usize, slot: u64) -> Key {
        Key { limit: limit_id(&self.configuration.quotas[quota]), tenant: 0, value: slot }
    }

    /// One of the values of a slot.
    pub(crate) fn value(&self, quota: usize, slot: u64, number: u64) -> Key {
        value_key(self.slot(quota, slot + 2 * number * Key::SHARED_SLOTS))
    }

    /// Leases up to `tokens` at time 0, and returns how many were granted.
    pub(crate) fn lease(&mut self, key: Key, tokens: u64, ttl_ns: u64) -> u64 {
        self.cluster.one(0, self.session, item(key, None, 0, 0, tokens, ttl_ns)).grant
    }

    pub(crate) fn spend(&mut self, key: Key, tokens: u64) -> u64 {
        self.lease(key, tokens, 0)
    }

    pub(crate) fn level(&self, key: Key, at: u64) -> i64 {
        self.cluster.state.shadow(key, ClusterTime(at)).expect("the key has a limit").central()
    }

    /// Spends one token of each of 200 values in the slots 0 to 9. Returns how many got it.
    fn flood(&mut self) -> u64 {
        (100..300).map(|number| self.spend(self.value(0, number % 10, number), 1)).sum()
    }

    fn has_bucket(&self, key: Key) -> bool {
        self.cluster.state.ledger.pages.get(&key).is_some()
    }
}

#[test]
fn a_slot_grants_until_one_of_its_values_has_a_bucket() {
    for number in [0, 7, Key::SHARED_SLOTS - 1] {
        // given a node that has not yet seen the switch
        let mut fixture = Fixture::new(PROTOCOL_MAX, "100/1d");
        let slot = fixture.slot(0, number);
        assert_eq!(fixture.spend(slot, 5), 5);

        // when another node uses the new key
        assert_eq!(fixture.spend(fixture.value(0, number, 0), 1000), 95);
        fixture.cluster.state = through_snapshot(&fixture.cluster.state);

        // then only that slot is unknown, which leaves its requests undecided
        let outcome = fixture.cluster.one(0, fixture.session, item(slot, None, 0, 0, 5, S));
        assert_eq!((outcome.grant, outcome.unknown), (0, true));
        assert_eq!(fixture.spend(fixture.slot(0, 6), 5), 5);
    }
}

#[test]
fn a_new_customer_gets_its_burst_during_a_flood() {
    let mut fixture = Fixture::new(PROTOCOL_MAX, "100/1d").small();

    assert_eq!(fixture.flood(), 200);

    assert_eq!(fixture.spend(fixture.value(0, 50, 0), 1000), 100);
    let usage = fixture.cluster.state.bucket_usage();
    let top = usage.top.expect("a quota has buckets");
    assert!(usage.used <= BUCKETS_MAX / 4);
    assert!(top.owner == "quota q0" && top.used * 10 >= top.limit * 9, "the alert fires: {top:?}");
}

#[test]
fn an_evicted_value_gets_no_second_burst() {
    // given two values with one merged bucket, of which one has also inherited from its slot
    let mut fixture = Fixture::new(PROTOCOL_MAX, "100/1d").small();
    let values = [fixture.value(0, 50, 0), fixture.value(0, 50 + MERGED_MAX, 0)];
    fixture.spend(fixture.slot(0, 50), 10);
    fixture.spend(values[0], 60);
    fixture.spend(values[1], 5);

    // when a flood evicts both
    for _ in 0..5 {
        fixture.flood();
    }
    assert_eq!(values.map(|key| fixture.has_bucket(key)), [false, false]);

    // then they have the lower level, and the slot stays closed
    assert_eq!(fixture.spend(fixture.slot(0, 50), 1), 0);
    assert_eq!(values.map(|key| fixture.level(key, 0)), [30, 30]);
}

#[test]
fn a_flood_evicts_no_lease_and_no_key_of_another_quota_and_leaves_nothing_behind() {
    let mut fixture = Fixture::new(PROTOCOL_MAX, "100/1d").small();
    let kept = [fixture.value(0, 0, 0), fixture.value(1, 0, 0)];
    fixture.lease(kept[0], 1, HOUR);
    fixture.spend(kept[1], 1);

    fixture.flood();
    assert_eq!(kept.map(|key| fixture.has_bucket(key)), [true, true]);

    for _ in 0..BUCKETS_MAX {
        fixture.cluster.apply(stamped(48 * HOUR));
    }
    assert_eq!(fixture.cluster.state.ledger().buckets(), 0);
}

#[test]
fn floods_on_several_quotas_leave_room_for_the_others() {
    // given floods whose buckets cannot be evicted, on all quotas but the first
    let mut fixture = Fixture::new(PROTOCOL_MAX, "100/1d").small();
    for number in 0..BUCKETS_MAX / 4 {
        for quota in 1..QUOTAS {
            fixture.lease(fixture.value(quota, number, 0), 1, HOUR);
        }
    }

    // then that quota has room for header values, and other keys for a quota's whole cap
    assert!(fixture.cluster.state.ledger().buckets() < BUCKETS_MAX / 2);
    assert_eq!(fixture.spend(fixture.value(0, 0, 0), 1), 1);
    for number in 0..BUCKETS_MAX / 4 {
        assert_eq!(fixture.spend(fixture.slot(1, u64::MAX - number), 1), 1);
    }
}

#[test]
fn a_value_pays_for_an_expired_permit_even_if_its_merged_bucket_has_not() {
    // given a value that a crashed node had released, so that it has more tokens than a new key
    let fixture = Fixture::new(PROTOCOL_MAX, "{rate: 1/s, burst: 6}").small();
    let [released, drawn] = [0, 1].map(|number| fixture.value(0, 50, number));
    let mut rig = Rig::configured(fixture.cluster.clone(), &fixture.configuration);
    rig.constrain(released);
    rig.renew(&[0, 1, 2]);
    rig.run_until(2 * S, &[0, 1]);
    rig.cluster.one(rig.now, rig.sessions[0], item(released, None, 0, 0, 6, HOUR));
    rig.run_until(EXPIRY, &[0, 1]);
    rig.cluster.one(rig.now, rig.sessions[0], item(released, None, 0, 0, 0, 0));
    assert_eq!([rig.level(released), rig.level(drawn)], [6, 5]);

    // when a flood evicts it
    let flood: Vec<_> = (0..100).map(|number| (fixture.value(0, 60, number), 1)).collect();
    rig.report(0, &flood);
    assert!(rig.cluster.state.ledger.pages.get(&released).is_none());

    assert_eq!(rig.level(drawn), 5);
}
