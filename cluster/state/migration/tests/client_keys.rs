//! Before protocol 4, the key of a client includes no origin.

use config::gateway::GatewayConfiguration;

use super::upgrade;
use crate::ids::{Key, SessionId};
use crate::key::{ClientOrigin, KeyValues, key};
use crate::tests::fixture::{Cluster, S, SECRET, item, through_snapshot};

const TEXT: &str = r#"
upstreams: {api: {endpoints: ["http://api.example"]}}
issuers:
  first: {issuer: "https://first.example", audiences: [api]}
  second: {issuer: "https://second.example", audiences: [api]}
quotas: {apps: {key: client, limit: 100/1d}}
routes:
  - {name: api, match: {path: /}, upstream: api, access: {issuers: [first, second], api_keys: true}, quotas: [apps]}
"#;
const FIRST: Option<ClientOrigin<'static>> = Some(ClientOrigin::Issuer("first"));
const SECOND: Option<ClientOrigin<'static>> = Some(ClientOrigin::Issuer("second"));
const TTL_NS: u64 = 6 * S;

fn document() -> GatewayConfiguration {
    config::gateway::parse(TEXT).unwrap_or_else(|errors| panic!("{errors:?}")).value
}

fn key_of(client: &str, origin: Option<ClientOrigin<'_>>) -> Key {
    let values = KeyValues { client: Some(client), ..KeyValues::default() };
    let quota = &document().quotas[0];
    let by_name = key(&SECRET, quota, &values);
    origin.map_or(by_name, |origin| origin.qualify(by_name, quota))
}

/// A cluster of protocol 3 in which the client `ci` has spent 30 of 100 tokens, and its node holds `held`
/// more.
fn spent_before_the_switch(held: u64) -> (Cluster, SessionId) {
    let mut cluster = Cluster::with_protocol(3);
    cluster.document(0, &document()).expect("a valid configuration");
    let session = cluster.session(1);
    let old = key_of("ci", None);
    let lid = cluster.one(0, session, item(old, None, 0, 0, 30 + held, TTL_NS)).lid;
    cluster.one(0, session, item(old, lid, held, 30, 0, TTL_NS));
    (cluster, session)
}

/// Takes all tokens of a key.
fn take_all(cluster: &mut Cluster, session: SessionId, key: Key) -> u64 {
    cluster.one(S, session, item(key, None, 0, 0, 1_000, TTL_NS)).grant
}

#[test]
fn each_origin_keeps_what_the_shared_bucket_has_spent_and_then_counts_alone() {
    let (mut cluster, session) = spent_before_the_switch(0);
    upgrade(&mut cluster.state);
    let keys = [FIRST, SECOND, Some(ClientOrigin::ApiKey)].map(|origin| key_of("ci", origin));
    assert_eq!(keys.map(|key| take_all(&mut cluster, session, key)), [70, 70, 70]);
    assert_eq!(take_all(&mut cluster, session, key_of("another", FIRST)), 100);
}

#[test]
fn tokens_that_are_leased_under_the_old_key_are_not_granted_again() {
    let (mut cluster, session) = spent_before_the_switch(2);
    upgrade(&mut cluster.state);
    let new = key_of("ci", FIRST);
    let foreseen = cluster.state.shadow(new, cluster.state.cluster_time()).expect("the quota exists");
    assert_eq!((foreseen.central(), foreseen.out_total()), (68, 2));
    assert_eq!(take_all(&mut cluster, session, new), 68);
}

#[test]
fn the_old_key_grants_until_it_is_copied_and_nothing_after_that() {
    // given a node that has not yet seen the switch
    let (mut cluster, session) = spent_before_the_switch(0);
    upgrade(&mut cluster.state);
    let lagging = cluster.session(2);
    let old = key_of("ci", None);
    assert_eq!(cluster.one(S, lagging, item(old, None, 0, 0, 5, TTL_NS)).grant, 5);
    // when another node uses the new key
    assert_eq!(take_all(&mut cluster, session, key_of("ci", FIRST)), 65);
    // then the old key is unknown, which leaves requests undecided and does not reject them
    let outcome = cluster.one(S, lagging, item(old, None, 0, 0, 5, TTL_NS));
    assert_eq!((outcome.grant, outcome.unknown, outcome.full), (0, true, false));
    assert_eq!(cluster.state.shadow(old, cluster.state.cluster_time()), None);
}

#[test]
fn a_state_from_a_snapshot_inherits_like_the_original() {
    let (mut cluster, session) = spent_before_the_switch(0);
    upgrade(&mut cluster.state);
    cluster.state = through_snapshot(&cluster.state);
    assert_eq!(take_all(&mut cluster, session, key_of("ci", FIRST)), 70);
}

#[test]
pub(super) fn entries_of_an_older_protocol_inherit_nothing() {
    let (mut cluster, session) = spent_before_the_switch(0);
    assert_eq!(take_all(&mut cluster, session, key_of("ci", FIRST)), 100);
}
