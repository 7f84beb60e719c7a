//! Draws in the ledger. Unless a test sets another limit, it is `60/min`, of which each of three nodes may
//! draw 5 tokens.

mod properties;
pub(crate) mod rig;

use config::gateway::GatewayConfiguration;
use config::quota::Limit;

use self::rig::{EXPIRY, Rig};
use super::fixture::{Cluster, S, document, key_of, limit, through_snapshot};
use crate::draws::DrawReport;
use crate::ids::SessionId;
use crate::rate_shares::{ShareBatch, ShareItem};

pub(super) const LIMIT: Limit = Limit { tokens: 60, per_ns: 60 * S, burst: 60 };

#[test]
fn a_report_is_booked_exactly_once() {
    let mut rig = Rig::new(LIMIT);
    let first = rig.next_report(0, &[(key_of("a"), 3), (key_of("b"), 1)]);

    rig.commit(vec![first.clone(), first.clone()]);
    rig.report(0, &[(key_of("a"), 2)]);
    rig.commit(vec![first]);

    assert_eq!([rig.level(key_of("a")), rig.level(key_of("b"))], [55, 59]);
}

#[test]
fn a_report_of_an_unknown_session_has_no_effect() {
    let mut rig = Rig::new(LIMIT);

    rig.commit(vec![DrawReport { session: SessionId(99), ..rig.next_report(0, &[(key_of("a"), 3)]) }]);

    assert_eq!((rig.level(key_of("a")), rig.bucket(key_of("a")).set_aside), (60, 15));
}

#[test]
fn each_node_releases_its_draw_by_a_report_that_has_seen_the_constraint() {
    let mut rig = Rig::new(LIMIT);
    let key = key_of("a");
    assert_eq!(rig.drain(key), 45);
    let closed_earlier = rig.next_report(0, &[]);

    rig.constrain(key);
    rig.commit(vec![closed_earlier]);
    assert_eq!((rig.draw_limit(key), rig.drain(key)), (0, 0));

    rig.report(0, &[(key, 2)]);
    assert_eq!(rig.drain(key), 3);
    rig.renew(&[1, 2]);
    assert_eq!(rig.drain(key), 10);
}

#[test]
fn a_release_does_not_count_for_the_next_constraint() {
    // given a constraint that all nodes have released, and that was lifted
    let mut rig = Rig::new(LIMIT);
    let key = key_of("a");
    rig.constrain(key);
    rig.run_until(3 * S, &[0, 1, 2]);
    rig.sweep();
    assert_eq!(rig.draw_limit(key), 5);

    rig.constrain(key);

    assert_eq!(rig.drain(key), 45);
}

#[test]
fn a_last_report_ends_the_permit_at_no_cost_and_no_duplicate_revives_it() {
    let mut rig = Rig::new(LIMIT);
    let earlier = rig.next_report(2, &[]);
    rig.commit(vec![earlier.clone()]);

    rig.commit(vec![DrawReport { is_last: true, ..rig.next_report(2, &[(key_of("a"), 4)]) }]);
    rig.commit(vec![earlier]);

    assert_eq!((rig.level(key_of("a")), rig.bucket(key_of("a")).set_aside), (56, 10));
    rig.run_until(EXPIRY, &[0, 1]);
    assert_eq!(rig.level(key_of("new")), 60);
}

#[test]
fn an_expired_permit_costs_existing_and_new_keys_one_draw_unless_it_was_released() {
    let mut rig = Rig::new(LIMIT);
    let keys = ["existing", "released", "new"].map(key_of);
    rig.drain(keys[0]);
    rig.drain(keys[1]);
    rig.constrain(keys[1]);
    rig.renew(&[2]);

    rig.run_until(EXPIRY, &[0, 1]);

    assert_eq!(keys.map(|key| rig.level(key)), [15 + 7 - 5, 15 + 7, 60 - 5]);
    rig.run_until(EXPIRY + 5 * S, &[0, 1]);
    assert_eq!(rig.level(keys[2]), 60);
}

#[test]
fn a_report_after_the_expiry_begins_a_new_permit_and_is_not_charged_again() {
    let mut rig = Rig::new(LIMIT);
    let late = rig.next_report(2, &[(key_of("a"), 4)]);
    rig.run_until(EXPIRY, &[0, 1]);

    rig.commit(vec![late]);

    assert_eq!((rig.level(key_of("a")), rig.bucket(key_of("a")).set_aside), (55, 15));
}

#[test]
fn after_a_gap_in_the_log_only_the_nodes_that_stay_silent_are_charged() {
    let mut rig = Rig::new(LIMIT);

    rig.now = 20 * S;
    rig.renew(&[0]);
    assert_eq!(rig.level(key_of("a")), 60);

    rig.run_until(23 * S, &[0, 1]);
    assert_eq!(rig.level(key_of("a")), 55);
}

#[test]
fn draws_above_the_level_leave_no_debt() {
    let mut rig = Rig::new(LIMIT);
    rig.configure(&document(limit(1, 3), &[]));

    rig.report(0, &[(key_of("a"), 5), (key_of("b"), u64::MAX), (key_of("b"), u64::MAX)]);
    assert_eq!([rig.level(key_of("a")), rig.level(key_of("b"))], [0, 0]);

    rig.run_until(EXPIRY, &[0]);
    assert_eq!(rig.level(key_of("a")), 0);
}

/// The level of a key when its share of a quarter of 320/s expires, after the burst was lowered to 10.
pub(super) fn level_when_a_share_expires_after_a_downgrade(cluster: Cluster) -> i64 {
    let mut rig = Rig::configured(cluster, &document(limit(320, 320), &[]));
    let items = vec![ShareItem { key: key_of("a"), spent: 0, parts: 8 }];
    rig.cluster.batch_with_shares(0, rig.sessions[0], vec![], Some(ShareBatch { ttl_ns: 5 * S, items }));
    rig.configure(&document(limit(1, 10), &[]));
    rig.run_until(5 * S, &[0, 1, 2]);
    rig.level(key_of("a"))
}

#[test]
fn a_share_that_expires_after_a_downgrade_leaves_no_debt() {
    assert_eq!(level_when_a_share_expires_after_a_downgrade(Cluster::bootstrapped()), 0);
}

#[test]
fn a_share_has_at_most_one_second_of_its_rate_and_leaves_the_set_aside() {
    let mut rig = Rig::new(limit(128, 320));
    let keys = ["full", "drained"].map(key_of);
    rig.drain(keys[1]);

    let items = keys.map(|key| ShareItem { key, spent: 0, parts: 8 }).to_vec();
    rig.cluster.batch_with_shares(0, rig.sessions[0], vec![], Some(ShareBatch { ttl_ns: S, items }));

    assert_eq!(keys.map(|key| rig.level(key)), [320 - 32, 3 * 26]);
}

#[test]
fn reports_and_expired_permits_are_charged_while_their_quota_is_removed() {
    let mut rig = Rig::new(LIMIT);
    rig.drain(key_of("a"));
    rig.configure(&GatewayConfiguration::default());
    assert_eq!(rig.draw_limit(key_of("new")), 0);

    rig.report(0, &[(key_of("a"), 4)]);
    rig.run_until(EXPIRY, &[0, 1]);
    rig.sweep();
    rig.configure(&document(LIMIT, &[]));

    assert_eq!([rig.level(key_of("a")), rig.level(key_of("new"))], [15 - 4 + 7 - 5, 60 - 5]);
}

#[test]
fn draws_are_booked_beyond_the_cap_on_keys_and_then_no_new_key_is_drawn() {
    // given a quota with room for two keys
    let mut rig = Rig::new(LIMIT);
    rig.cluster.shrink_ledger(8);
    let keys = ["a", "b", "c", "d"].map(key_of);

    rig.report(0, &keys.map(|key| (key, 2)));

    assert_eq!(keys.map(|key| rig.level(key)), [58; 4]);
    assert_eq!([rig.draw_limit(keys[3]), rig.draw_limit(key_of("new"))], [5, 0]);
}

#[test]
fn an_old_table_is_kept_until_every_bucket_has_paid_for_the_permit_that_used_it() {
    // given a node that has not seen its draw shrink from 5 to 1
    let mut rig = Rig::new(LIMIT);
    rig.configure(&document(limit(1, 20), &[]));
    rig.run_until(EXPIRY - S, &[0, 1]);
    rig.report(0, &[(key_of("a"), 1)]);
    rig.report(1, &[(key_of("a"), 1)]);
    rig.sweep();
    assert_eq!(rig.bucket(key_of("a")).set_aside, 5 + 1 + 1);

    // when its permit expires, then the charge is the same at every position of the sweep
    rig.run_until(EXPIRY, &[0, 1]);
    for _ in 0..400 {
        assert_eq!([rig.level(key_of("a")), rig.level(key_of("new"))], [19 - 5, 20 - 5]);
        rig.renew(&[0, 1]);
    }
    assert_eq!(rig.cluster.state.ledger.tables.0.len(), 1);
}

#[test]
fn silent_nodes_leave_nothing_behind() {
    let mut rig = Rig::new(LIMIT);
    rig.drain(key_of("a"));
    rig.constrain(key_of("a"));

    rig.run_until(600 * S, &[]);
    rig.sweep();

    let ledger = rig.cluster.state.ledger();
    assert_eq!((ledger.buckets(), ledger.tables.0.len(), ledger.permits()), (0, 1, &Default::default()));
}

#[test]
fn a_snapshot_with_permits_constraints_and_losses_continues_like_the_original() {
    // given an expired permit that only some buckets have paid for, and a constraint that one node has
    // released
    let mut rig = Rig::configured(Cluster::bootstrapped(), &document(LIMIT, &[("own", limit(2, 120))]));
    rig.drain(key_of("behind"));
    rig.run_until(EXPIRY, &[0, 1]);
    rig.constrain(key_of("own"));
    rig.renew(&[0]);

    let mut restored = rig.clone();
    restored.cluster.state = through_snapshot(&rig.cluster.state);

    assert_eq!(restored.bucket(key_of("own")).set_aside, 10);
    for rig in [&mut rig, &mut restored] {
        rig.constrain(key_of("new"));
        rig.run_until(2 * EXPIRY, &[0, 2]);
        rig.sweep();
    }
    assert_eq!(restored.cluster.state.digest(), rig.cluster.state.digest());
}

#[test]
fn an_expired_permit_costs_a_tenant_the_draw_of_the_limit_that_it_no_longer_has() {
    // given a silent node that may have drawn 5 tokens, and a default limit that is too slow for draws
    let daily = Limit { per_ns: 86_400 * S, ..LIMIT };
    let mut rig = Rig::configured(Cluster::bootstrapped(), &document(daily, &[("a", LIMIT)]));

    rig.configure(&document(daily, &[]));
    rig.run_until(EXPIRY, &[0, 1]);

    assert_eq!([rig.level(key_of("a")), rig.level(key_of("b"))], [55, 60]);
    rig.now += 86_400 * S;
    rig.sweep();
    assert_eq!(rig.cluster.state.ledger.default_buckets.all().len(), 1);
}

#[test]
fn a_report_cannot_sync_a_table_that_does_not_exist_yet() {
    let mut rig = Rig::new(LIMIT);
    let mut report = rig.next_report(2, &[]);
    report.synced.table.0 = u64::MAX;
    rig.constrain(key_of("other"));

    rig.commit(vec![report]);
    rig.run_until(EXPIRY, &[0, 1]);

    assert_eq!(rig.level(key_of("a")), 55);
}
