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
    pub fn new(document: &GatewayConfiguration) -> Self {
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
