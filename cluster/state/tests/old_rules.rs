//! The rules by which the entries of old logs replay in the ledger and the history, and the switch from them.
//! No snapshot is written before protocol 11.

use config::gateway::GatewayConfiguration;
use config::ids::TenantId;
use config::quota::Limit;

use super::apply::{central, history_after_key_refreshes};
use super::draws::level_when_a_share_expires_after_a_downgrade;
use super::fixture::*;
use super::limit_changes::{Rig, levels_after_a_rollback, monthly};
use super::{draws, rate_shares};
use crate::command::Command;
use crate::ids::ClusterTime;
use crate::records::tenants::TenantsChange;

const PROTOCOL_1: u16 = 1;
/// Has allowances, and a changed limit keeps the level.
const PROTOCOL_3: u16 = 3;
/// A changed limit keeps what was spent.
const PROTOCOL_4: u16 = 4;
/// The last protocol with allowances.
const PROTOCOL_8: u16 = 8;
/// The protocol to which every older state switches.
const PROTOCOL_11: u16 = 11;

const TTL: u64 = 3 * S;

fn with_limit(protocol: u16, limit: Limit) -> Rig {
    Rig::configured(Cluster::with_protocol(protocol), limit)
}

#[test]
fn before_protocol_4_a_change_keeps_the_level_up_to_the_new_burst() {
    // given a bucket with 4 of 10
    let mut cluster = Cluster::with_protocol(PROTOCOL_3).limited(10, 10);
    let session = cluster.session(1);
    let lid = cluster.one(0, session, item(key_of("a"), None, 0, 0, 6, TTL)).lid;
    cluster.one(0, session, item(key_of("a"), lid, 0, 6, 0, TTL));
    // when the burst becomes 100
    cluster.document(0, &document(limit(10, 100), &[])).expect("a valid configuration");
    // then existing and new keys keep their level, and gain ten per second minus the node's allowance
    assert_eq!(
        [central(&cluster, "a", 0), central(&cluster, "new", 0), central(&cluster, "new", S)],
        [4, 10, 19]
    );
    // and a lower burst only cuts
    cluster.document(0, &document(limit(10, 5), &[])).expect("a valid configuration");
    assert_eq!([central(&cluster, "a", 0), central(&cluster, "new", 0)], [4, 5]);
}

#[test]
fn before_protocol_4_a_tenant_that_enters_and_leaves_a_plan_gains_nothing() {
    let mut cluster = Cluster::with_protocol(PROTOCOL_3).limited(1, 10);
    let gold = document(limit(1, 10), &[("a", limit(1, 100))]);
    let plain = document(limit(1, 10), &[]);
    // when a tenant without a bucket gets 100, nothing happens at once
    cluster.document(0, &gold).expect("a valid configuration");
    assert_eq!([central(&cluster, "a", 0), central(&cluster, "a", 5 * S)], [10, 15]);
    // and when it leaves, its level is capped, others are unaffected, and its default bucket is dropped
    cluster.document(5 * S, &plain).expect("a valid configuration");
    assert_eq!([central(&cluster, "a", 5 * S), central(&cluster, "b", 5 * S)], [10, 10]);
    cluster.sweep(6 * S, 1);
    assert_eq!(cluster.state.ledger().default_buckets.all().len(), 1);
}

#[test]
fn before_protocol_4_a_record_changes_the_limit_of_its_tenant_alone_and_adds_nothing() {
    let mut cluster = Cluster::with_protocol(PROTOCOL_3).limited(1, 10);
    let gone = || TenantsChange::Remove(vec![TenantId::parse("a").expect("a tenant")]);
    // when a tenant gets 100, nothing happens at once, and time before counts at the old rate
    assert!(cluster.tenants(5 * S, set("a", limit(2, 100))).is_ok());
    assert_eq!([central(&cluster, "a", 5 * S), central(&cluster, "a", 10 * S)], [10, 20]);
    assert_eq!([central(&cluster, "b", 5 * S), central(&cluster, "b", 10 * S)], [10, 10]);
    // then a new configuration does not affect it, even one that lists the same tenant
    let other = document(limit(1, 20), &[("a", limit(1, 1))]);
    cluster.document(10 * S, &other).expect("a valid configuration");
    assert_eq!([central(&cluster, "a", 20 * S), central(&cluster, "b", 20 * S)], [40, 20]);
    // and without its record, the configuration's limit applies
    assert!(cluster.tenants(20 * S, gone()).is_ok());
    assert_eq!(central(&cluster, "a", 20 * S), 1);
    cluster.document(20 * S, &document(limit(1, 20), &[])).expect("a valid configuration");
    assert_eq!([central(&cluster, "a", 20 * S), central(&cluster, "a", 60 * S)], [1, 20]);
}

#[test]
fn before_protocol_4_a_removed_quota_is_kept_only_while_a_lease_lives() {
    // given all 10 tokens in a lease
    let mut cluster = Cluster::with_protocol(PROTOCOL_3).limited(10, 10);
    let session = cluster.session(1);
    cluster.one(0, session, item(key_of("a"), None, 0, 0, 10, TTL));

    // when the quota is removed and put back
    let none = GatewayConfiguration::default();
    cluster.document(S, &none).expect("a valid configuration");
    let unknown = cluster.one(S, session, item(key_of("a"), None, 0, 0, 10, TTL));
    assert!(unknown.unknown && !unknown.keep);
    assert_eq!(cluster.state.shadow(key_of("a"), ClusterTime(S)), None);
    cluster.sweep(S, 1);
    cluster.document(2 * S, &document(limit(10, 10), &[])).expect("a valid configuration");

    // then its tokens are still leased
    assert_eq!(central(&cluster, "a", 2 * S), 0);

    // and after the lease has expired and the sweep has passed, the quota starts afresh
    cluster.document(3 * S, &none).expect("a valid configuration");
    cluster.sweep(10 * S, 3);
    assert_eq!(
        (cluster.state.ledger().buckets(), cluster.state.ledger().default_buckets.all().len()),
        (0, 0)
    );
    cluster.document(10 * S, &document(limit(10, 20), &[])).expect("a valid configuration");
    assert_eq!(central(&cluster, "a", 10 * S), 20);
}

#[test]
fn before_protocol_4_key_refreshes_evict_other_revisions() {
    assert_eq!(history_after_key_refreshes(Cluster::with_protocol(PROTOCOL_3)), Vec::from_iter(41..=72));
}

#[test]
fn neither_the_number_of_nodes_nor_the_rate_adds_tokens() {
    // given an empty bucket, of whose burst of 3200 each of two nodes has an allowance of 100
    let fast = Limit { tokens: 100, per_ns: S, burst: 3_200 };
    let mut rig = with_limit(PROTOCOL_4, fast);
    rig.cluster.session(2);
    assert_eq!(rig.spend(0, "a", 9_999), 3_000);
    // when a node joins, the sessions end, or the limit becomes too slow for allowances
    rig.cluster.session(3);
    assert_eq!([rig.left(0, "a"), rig.left(0, "new")], [0, 2_900]);
    let mut slow = rig.cluster.clone();
    slow.document(0, &document(monthly(3_200), &[])).expect("a valid configuration");
    rig.cluster.state.ledger.sessions = Default::default();
    rig.cluster.apply(stamped(0));
    // then the ledger has room for the whole burst, and no token more
    for state in [&rig.cluster.state, &slow.state] {
        let shadow = |tenant| state.shadow(key_of(tenant), ClusterTime(0)).expect("the quota exists");
        assert_eq!(shadow("a").limit().burst, 3_200);
        assert_eq!([shadow("a").central(), shadow("new").central()], [0, 2_900]);
    }
}

#[test]
fn allowances_are_not_charged_to_a_key_when_its_limit_is_lowered() {
    let mut rig = with_limit(PROTOCOL_4, limit(1_000, 10_000));
    rig.spend(0, "a", 7);
    rig.set_limit(0, monthly(100));
    assert_eq!([rig.left(0, "a"), rig.left(0, "new")], [93, 100]);
}

#[test]
fn a_raise_counts_even_if_the_allowances_take_all_of_it() {
    // A burst of 63 leaves the ledger 62, and so does one of 64.
    let mut rig = with_limit(PROTOCOL_4, limit(10, 63));
    rig.spend(0, "a", 62);
    rig.set_limit(0, limit(10, 64));
    assert_eq!(rig.left(0, "a"), 1);
}

#[test]
fn each_change_keeps_the_rule_of_its_protocol_also_through_a_snapshot() {
    // given a raise under protocol 3, which the bucket has not gone through yet
    let mut rig = with_limit(PROTOCOL_3, monthly(10));
    rig.spend(0, "a", 6);
    rig.set_limit(0, monthly(100));
    // when the cluster switches to protocol 11, and raises the limit again
    rig.cluster.state.apply(99, 1, &Command::SetProtocol(PROTOCOL_11));
    assert_eq!([rig.left(0, "a"), rig.left(0, "new")], [4, 10]);
    rig.set_limit(0, monthly(300));
    rig.cluster.state = through_snapshot(&rig.cluster.state);
    // then only the second raise has added tokens
    assert_eq!([rig.left(0, "a"), rig.left(0, "new")], [204, 210]);
}

#[test]
fn protocol_1_reserves_no_allowances() {
    let mut rig = with_limit(PROTOCOL_1, limit(100, 320));
    assert_eq!(rig.left(0, "a"), 320);
    rig.cluster.state.apply(99, 1, &Command::SetProtocol(PROTOCOL_3));
    assert_eq!(rig.left(0, "a"), 310);
}

#[test]
fn before_protocol_9_a_share_that_expires_after_a_downgrade_is_debt() {
    assert_eq!(level_when_a_share_expires_after_a_downgrade(Cluster::with_protocol(PROTOCOL_8)), 10 - 80);
}

#[test]
fn before_protocol_9_a_share_has_its_part_of_the_burst_and_the_allowance_stays_withheld() {
    // given 128/s with a burst of 320, of which the allowance leaves 127/s and 310, and a share of 32/s and 80
    let (mut cluster, session) = rate_shares::share(Cluster::with_protocol(PROTOCOL_8));
    assert_eq!(cluster.one(0, session, item(key_of("a"), None, 0, 0, 999, 0)).grant, 230);
    assert_eq!(central(&cluster, "a", S), 95);

    rate_shares::send(&mut cluster, S, session, Some((30, 0)));

    assert_eq!([central(&cluster, "a", S), central(&cluster, "a", 2 * S)], [95 + 50, 95 + 50 + 127]);
}

#[test]
fn a_share_from_before_the_switch_returns_its_whole_burst() {
    let (mut cluster, session) = rate_shares::share(Cluster::with_protocol(PROTOCOL_8));

    cluster.state.apply(99, 1, &Command::SetProtocol(PROTOCOL_11));
    cluster.state = through_snapshot(&cluster.state);
    rate_shares::send(&mut cluster, 0, session, Some((30, 0)));

    assert_eq!(central(&cluster, "a", 0), 230 + 50);
}

#[test]
fn the_tokens_of_the_allowances_refill_from_the_first_stamp_after_the_switch() {
    let mut rig =
        draws::rig::Rig::configured(Cluster::with_protocol(PROTOCOL_8), &document(draws::LIMIT, &[]));
    let key = key_of("a");
    assert_eq!((rig.draw_limit(key), rig.bucket(key).set_aside), (0, 0));

    rig.cluster.state.apply(0, 1, &Command::SetProtocol(PROTOCOL_11));
    rig.cluster.state = through_snapshot(&rig.cluster.state);
    rig.now = 10 * S;
    rig.renew(&[0, 1, 2]);

    assert_eq!((rig.level(key), rig.draw_limit(key)), (57, 5));
    rig.run_until(13 * S, &[0, 1, 2]);
    assert_eq!(rig.level(key), 60);
}

/// Nodes of two releases must reach the same state, so protocol 11 keeps this defect.
#[test]
fn in_protocol_11_a_removed_quota_loses_the_own_limits_of_the_configuration() {
    // The limit falls to 30, so only 30 stay spent, of which 2 are refilled.
    assert_eq!(levels_after_a_rollback(Cluster::with_protocol(PROTOCOL_11)), [372, 400]);
}
