//! Rate shares in the ledger. The limit is 128/s with a burst of 320, and no node draws.

use config::gateway::GatewayConfiguration;

use super::fixture::{Cluster, S, document, item, key_of, limit, through_snapshot};
use crate::ids::{ClusterTime, SessionId};
use crate::rate_shares::{ShareBatch, ShareItem, ShareOutcome};

const TTL: u64 = 5 * S;

/// `item` has `spent` and `parts`.
pub(super) fn send(
    cluster: &mut Cluster,
    at: u64,
    session: SessionId,
    item: Option<(u64, u8)>,
) -> ShareOutcome {
    let items = item.into_iter().map(|(spent, parts)| ShareItem { key: key_of("a"), spent, parts }).collect();
    cluster.batch_with_shares(at, session, vec![], Some(ShareBatch { ttl_ns: TTL, items })).1.unwrap()
}

/// The session holds a quarter: 32/s, and the 32 tokens of one second.
fn shared() -> (Cluster, SessionId) {
    share(Cluster::bootstrapped())
}

/// Sets the limit, and gives a new session a quarter of it.
pub(super) fn share(cluster: Cluster) -> (Cluster, SessionId) {
    let mut cluster = cluster.limited(128, 320);
    let session = cluster.session(1);
    assert!(send(&mut cluster, 0, session, Some((0, 8))).grants[0].is_some());
    (cluster, session)
}

fn level(cluster: &Cluster, at: u64) -> i64 {
    cluster.state.shadow(key_of("a"), ClusterTime(at)).unwrap().central()
}

#[test]
fn a_share_takes_its_tokens_and_its_rate_until_it_is_returned() {
    let (mut cluster, session) = shared();
    assert_eq!(cluster.one(0, session, item(key_of("a"), None, 0, 0, 999, 0)).grant, 288);
    assert_eq!(level(&cluster, S), 96);

    send(&mut cluster, S, session, Some((30, 0)));

    assert_eq!([level(&cluster, S), level(&cluster, 2 * S)], [96 + 2, 96 + 2 + 128]);
}

#[test]
fn a_renewal_extends_a_share_without_naming_it() {
    let (mut cluster, session) = shared();

    let renewal = send(&mut cluster, 4 * S, session, None);

    assert_eq!(renewal.group.since, ClusterTime(0));
    assert_eq!([level(&cluster, 9 * S), level(&cluster, 9 * S + S / 8)], [288, 288 + 16]);
    through_snapshot(&cluster.state);
}

#[test]
fn a_late_renewal_begins_another_group_and_the_bucket_refills_from_the_old_expiry() {
    let (mut cluster, session) = shared();
    send(&mut cluster, S, session, None);

    let renewal = send(&mut cluster, 6 * S + S / 8, session, None);

    assert_eq!(renewal.group.since, ClusterTime(6 * S + S / 8));
    assert_eq!(level(&cluster, 6 * S + S / 8), 288 + 16);
}

#[test]
fn expired_shares_leave_nothing_behind() {
    let (mut cluster, _) = shared();

    cluster.sweep(20 * S, 2);

    assert_eq!((cluster.state.ledger.buckets(), cluster.state.ledger.share_groups.0.len()), (0, 0));
}

#[test]
fn shares_have_at_most_half_of_a_key() {
    let (mut cluster, _) = shared();
    let other = cluster.session(2);

    let granted = [9, 8].map(|parts| send(&mut cluster, 0, other, Some((0, parts))).grants[0].is_some());

    assert_eq!(granted, [false, true]);
}

#[test]
fn a_share_above_a_lowered_limit_stops_the_refill_and_what_it_spent_is_debt() {
    let (mut cluster, session) = shared();
    cluster.document(0, &document(limit(10, 20), &[])).unwrap();
    assert_eq!(level(&cluster, S), 20 - 32);

    send(&mut cluster, S, session, Some((30, 0)));

    assert_eq!([level(&cluster, S), level(&cluster, 3 * S)], [-10, 10]);
}

#[test]
fn a_share_of_a_removed_quota_can_be_returned() {
    let (mut cluster, session) = shared();
    cluster.document(0, &GatewayConfiguration::default()).unwrap();

    assert_eq!(send(&mut cluster, 0, session, Some((30, 8))).grants, [None]);

    cluster.document(0, &document(limit(128, 320), &[])).unwrap();
    assert_eq!(level(&cluster, 0), 290);
}
