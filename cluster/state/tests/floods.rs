//! Floods of new keys: bounded memory, isolation between tenants, and complete cleanup.

use std::assert_matches;
use std::time::Duration;

use config::gateway::GatewayConfiguration;
use config::quota::KeyPart;

use super::fixture::*;
use crate::command::*;
use crate::ids::*;

/// Items per entry. A real leader uses fewer.
const BATCH: u64 = 4096;

/// A cluster with one quota of 10/s, B = 2, by tenant and client, in a ledger of `buckets_max`.
fn cluster(buckets_max: u64) -> (Cluster, SessionId) {
    let mut cluster = Cluster::bootstrapped();
    cluster.resize_ledger(crate::ledger::pages::PAGES, buckets_max);
    let quotas = vec![quota("q", &[KeyPart::Tenant, KeyPart::Client], 10, 2)];
    let document = GatewayConfiguration { quotas, ..GatewayConfiguration::default() };
    cluster.document(0, &document).expect("a valid configuration");
    let session = cluster.session(1);
    (cluster, session)
}

fn minted(tenant: &str, client: u64) -> Key {
    let clients = client.to_string();
    let values =
        crate::ledger::key::KeyValues { tenant: Some(tenant), client: Some(&clients), ..Default::default() };
    crate::ledger::key::key(&SECRET, &quota("q", &[KeyPart::Tenant, KeyPart::Client], 10, 2), &values)
}

/// Leases one token for at most a second.
fn spend(key: Key) -> Item {
    item(key, None, 0, 0, 1, S)
}

#[test]
fn a_tenant_at_its_cap_gets_no_new_key_while_others_do() {
    // given a ledger of 64 buckets: 16 per quota, 4 per tenant
    let (mut cluster, session) = cluster(64);
    // when one tenant mints ten
    let flood = cluster.batch(S, session, (0..10).map(|n| spend(minted("acme", n))).collect());
    // then it gets four, and the others are rejected without any booking
    let full: Vec<bool> = flood.iter().map(|outcome| outcome.full).collect();
    assert_eq!(full, [[false; 4].as_slice(), &[true; 6]].concat());
    assert!(flood[4..].iter().all(|o| o.grant == 0 && !o.keep && !o.unknown && o.lid.is_none()));
    assert!(cluster.state.shadow(minted("acme", 9), ClusterTime(S)).is_none(), "the leader predicts it");
    // and its existing keys still work, as do other tenants' new keys, up to the quota's cap
    let held = item(minted("acme", 0), flood[0].lid, 1, 0, 1, S);
    assert_eq!(cluster.one(S, session, held).grant, 1);
    for tenant in ["b", "c", "d"] {
        let got = cluster.batch(S, session, (0..4).map(|n| spend(minted(tenant, n))).collect());
        assert!(got.iter().all(|outcome| outcome.grant == 1), "{got:?}");
    }
    assert!(cluster.one(S, session, spend(minted("e", 0))).full);
    // and once keys are full again, there is room
    cluster.sweep(10 * S, 2);
    assert_eq!(cluster.state.ledger().buckets(), 0);
    assert_eq!(cluster.one(10 * S, session, spend(minted("acme", 9))).grant, 1);
}

#[test]
fn a_flood_of_200_000_keys_uses_bounded_memory_and_leaves_nothing_behind() {
    // given a key that has spent its burst, and 25 full batches of new keys per second
    let (mut cluster, session) = cluster(1 << 22);
    let old = minted("globex", 0);
    let before = cluster.one(S, session, item(old, None, 0, 0, 2, 3600 * S));
    assert_eq!(before.grant, 2);
    let apply = |cluster: &mut Cluster, at: u64, seq: u64, items: Vec<Item>| {
        let batches =
            if items.is_empty() { vec![] } else { vec![Batch { session, seq, items, shares: None }] };
        let entry = Command::Stamped(Stamped { batches, ..stamped(at) });
        match cluster.state.apply(100 + seq, 1, &entry) {
            Outcome::Stamped(outcome) => outcome,
            other => panic!("unexpected {other:?}"),
        }
    };

    let mut at = S;
    let mut most = 0;
    let every = Duration::from_millis(40).as_nanos() as u64;
    let entries = 200_000 / BATCH;
    for entry in 0..entries {
        at += every;
        // Each key leases one token, which expires as spent before the next entry.
        let items = (0..BATCH).map(|n| item(minted("acme", entry * BATCH + n), None, 0, 0, 1, MS)).collect();
        let outcome = apply(&mut cluster, at, 10 + entry, items);
        assert_matches!(&outcome.batches[0],
            BatchOutcome::Applied(items, _) if items.iter().all(|i| i.grant == 1));
        most = most.max(cluster.state.ledger().buckets());
    }

    // then the ledger holds the keys that arrive during one refill (100 ms) and during one sweep pass. A pass
    // admits half as many keys as exist, which doubles the total.
    let while_one_fills = BATCH * (S / 10) / every;
    assert!(most <= 3 * while_one_fills, "{most} buckets at once, {while_one_fills} keys arrive per refill");

    // and the old key's lease is intact
    let held = item(old, before.lid, 2, 0, 0, 3600 * S);
    assert!(apply(&mut cluster, at, 1_000, vec![held]).batches.len() == 1);
    cluster.state.check_all();

    // and afterwards, empty entries sweep away everything except that key
    let mut small = 0;
    at += 2 * S;
    while cluster.state.ledger().buckets() > 1 {
        small += 1;
        apply(&mut cluster, at, 1_000 + small, Vec::new());
        assert!(small <= most / 8 + 2 * 4096, "the sweep is stuck at {}", cluster.state.ledger().buckets());
    }
    cluster.state.check_all();
    assert!(cluster.state.shadow(old, ClusterTime(at)).is_some_and(|bucket| bucket.out_total() == 2));
}
