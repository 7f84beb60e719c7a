//! Migrates buckets from keys without a [`ClientOrigin`] to keys with one
//! (docs/internals/ledger.md).
//!
//! Before protocol 4, equal client names of all origins share a bucket, and the ledger cannot tell which one
//! spent from it. So the bucket of each origin starts as a copy of the shared one, its *predecessor*. From
//! then on the predecessor grants nothing, or a node that has not yet seen the switch would spend the copied
//! tokens a second time. It is dropped once it is full.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use config::gateway::GatewayConfiguration;
use config::protocol::{Feature, ProtocolVersion};
use config::quota::Quota;

use super::bucket::{Bucket, Lease};
use super::key::{ClientOrigin, is_per_origin, limit_id};
use super::pages::Pages;
use super::rate_shares::ShareGroups;
use crate::ids::{Key, LeaseId, LimitId, SessionId};

/// Holds the copy of a predecessor's leases. The ledger numbers sessions from 1.
pub(super) const NO_SESSION: SessionId = SessionId(0);

/// For each quota that is keyed by client, the offsets of the origins that its routes accept. Derived from
/// the configuration and the protocol, so it is neither stored nor part of the digest.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct ClientKeys(Arc<BTreeMap<LimitId, BTreeSet<u64>>>);

impl ClientKeys {
    pub fn new(document: Option<&GatewayConfiguration>, protocol: u16) -> Self {
        let Some(document) = document else { return Self::default() };
        let has_origins = protocol.supports(Feature::ClientOrigins);
        if !has_origins {
            return Self::default();
        }

        let is_by_client = |quota: &&Quota| quota.key.iter().any(is_per_origin);
        let client_quotas: BTreeMap<_, _> =
            document.quotas.iter().filter(is_by_client).map(|quota| (&quota.name, limit_id(quota))).collect();

        let mut offsets: BTreeMap<LimitId, BTreeSet<u64>> = BTreeMap::new();
        for route in &document.routes {
            let Some(access) = route.access.credentials() else { continue };
            for charge in &route.charges {
                let Some(quota) = client_quotas.get(&charge.quota) else { continue };

                let of_quota = offsets.entry(*quota).or_default();
                for issuer in &access.issuers {
                    of_quota.insert(ClientOrigin::Issuer(issuer.as_str()).offset());
                }
                if access.api_keys {
                    of_quota.insert(ClientOrigin::ApiKey.offset());
                }
                if access.client_certificates {
                    of_quota.insert(ClientOrigin::Certificate.offset());
                }
            }
        }
        Self(Arc::new(offsets))
    }

    /// Whether `key` has no origin, and the bucket of some origin has replaced it.
    pub fn is_superseded(&self, pages: &Pages, key: Key) -> bool {
        self.possible_successors(key).any(|successor| pages.get(&successor).is_some())
    }

    /// A copy of the predecessor of `key`, if it has one. The copy is not advanced.
    ///
    /// Nodes may still spend the predecessor's leases, so in the copy they block the refill until they
    /// expire, and then count as spent.
    ///
    /// - `lid`: the id of the one lease that stands for them.
    pub fn inherit(&self, pages: &Pages, groups: &ShareGroups, key: Key, lid: LeaseId) -> Option<Bucket> {
        let predecessor = self.possible_predecessors(key).find_map(|old| pages.get(&old))?;
        let mut bucket = groups.with_current_expiries(predecessor);

        let out = bucket.out_total();
        let last_expiry = bucket.expiries().max();
        bucket.leases.clear();
        bucket.shares = Box::default();
        if let Some(exp) = last_expiry {
            bucket.leases.push(Lease { session: NO_SESSION, lid, out, exp, booked: 0 });
        }
        Some(bucket)
    }

    /// The keys that result from adding each origin to `key`.
    fn possible_successors(&self, key: Key) -> impl Iterator<Item = Key> {
        self.offsets(key.limit).map(move |offset| Key { value: key.value.wrapping_add(*offset), ..key })
    }

    /// The keys that result from subtracting each origin from `key`, which does not show its own origin.
    fn possible_predecessors(&self, key: Key) -> impl Iterator<Item = Key> {
        self.offsets(key.limit).map(move |offset| Key { value: key.value.wrapping_sub(*offset), ..key })
    }

    fn offsets(&self, quota: LimitId) -> impl Iterator<Item = &u64> {
        self.0.get(&quota).into_iter().flatten()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::Command;
    use crate::ledger::key::{KeyValues, key};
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

    fn set_protocol(cluster: &mut Cluster, protocol: u16) {
        cluster.state.apply(0, 1, &Command::SetProtocol(protocol));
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
        set_protocol(&mut cluster, 4);
        let keys = [FIRST, SECOND, Some(ClientOrigin::ApiKey)].map(|origin| key_of("ci", origin));
        assert_eq!(keys.map(|key| take_all(&mut cluster, session, key)), [70, 70, 70]);
        assert_eq!(take_all(&mut cluster, session, key_of("another", FIRST)), 100);
    }

    #[test]
    fn tokens_that_are_leased_under_the_old_key_are_not_granted_again() {
        let (mut cluster, session) = spent_before_the_switch(2);
        set_protocol(&mut cluster, 4);
        let new = key_of("ci", FIRST);
        let foreseen = cluster.state.shadow(new, cluster.state.cluster_time()).expect("the quota exists");
        assert_eq!((foreseen.central(), foreseen.out_total()), (68, 2));
        assert_eq!(take_all(&mut cluster, session, new), 68);
    }

    #[test]
    fn the_old_key_grants_until_it_is_copied_and_nothing_after_that() {
        // given a node that has not yet seen the switch
        let (mut cluster, session) = spent_before_the_switch(0);
        set_protocol(&mut cluster, 4);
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
        set_protocol(&mut cluster, 4);
        cluster.state = through_snapshot(&cluster.state);
        assert_eq!(take_all(&mut cluster, session, key_of("ci", FIRST)), 70);
    }

    #[test]
    fn entries_of_an_older_protocol_inherit_nothing() {
        let (mut cluster, session) = spent_before_the_switch(0);
        assert_eq!(take_all(&mut cluster, session, key_of("ci", FIRST)), 100);
    }
}
