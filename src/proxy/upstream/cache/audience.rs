//! Who sent a request, and for which URL. Every key of the cache is derived from this.

use std::net::IpAddr;
use std::sync::Arc;

use auth::caller_id::hash;
use auth::{CallerId, Identity};
use config::ids::{TenantId, UpstreamName};
use http::header;
use message::head;
use message::variables::Variables;
use router::RouteRule;
use router::rule::Choice;

use super::store::Digest;
use crate::steps::UpstreamBound;

/// What the cache needs to know of a request as its client sent it.
#[derive(Debug)]
pub struct Audience {
    pub(super) rule: Arc<RouteRule>,
    upstream_index: usize,
    caller: CallerId,
    pub(super) identity: Option<Arc<Identity>>,
    pub(super) variables: Option<Arc<Variables>>,
    address: IpAddr,
    /// The upstream may verify a credential that the route ignores. And under forward auth without
    /// `copy_headers`, a logged-in user looks anonymous.
    has_credential: bool,
    /// Of the host, and of the path and query as sent, without a credential.
    url: Digest,
    /// The normalized path.
    pub(super) path: String,
}

impl Audience {
    /// `None`: the request neither uses the cache nor changes it.
    #[inline]
    pub fn of(bound: &UpstreamBound) -> Option<Arc<Self>> {
        let rule = bound.admitted().rule();
        let is_write = || !head::is_safe(bound.admitted().received().method());
        let uses_cache = rule.has_cached_upstream() && (rule.cache.is_some() || is_write());
        if !uses_cache && rule.route.stale_if_error.is_none() {
            return None;
        }
        Some(Self::new(bound))
    }

    #[inline(never)]
    fn new(bound: &UpstreamBound) -> Arc<Self> {
        let admitted = bound.admitted();
        let rule = admitted.rule();
        let received = admitted.received();
        let query = rule.query_to_show(received.query()).unwrap_or_default();

        Arc::new(Self {
            rule: Arc::clone(rule),
            upstream_index: bound.upstream_index(),
            caller: admitted.caller(),
            identity: admitted.identity().cloned(),
            variables: received.variables().cloned(),
            address: received.address(),
            has_credential: received.headers().contains_key(header::AUTHORIZATION)
                || received.headers().contains_key("x-api-key")
                || received.arrival().caller.certificate.is_some()
                || rule.forward_auth.is_some(),
            url: hash(&[received.host().as_bytes(), received.sent_path().as_bytes(), query.as_bytes()]),
            path: received.path().to_owned(),
        })
    }

    pub(super) fn is_verified(&self) -> bool {
        !self.caller.is_anonymous()
    }

    pub(super) fn tenant(&self) -> Option<&TenantId> {
        self.identity.as_ref()?.tenant.as_ref()
    }

    pub(super) fn upstream(&self) -> &UpstreamName {
        &self.rule.upstreams[self.upstream_index].name
    }

    /// The upstreams whose responses this request purges if it is a write.
    pub(super) fn purged_upstreams(&self) -> &[UpstreamName] {
        self.rule.purged_upstreams.get(self.upstream_index).map_or(&[], |names| &names[..])
    }

    pub(super) fn is_partitioned(&self) -> bool {
        matches!(self.rule.choice, Some(Choice::Partition(_)))
    }

    /// This caller alone, on its route and partition.
    pub(super) fn caller(&self) -> Digest {
        let partition = if self.is_partitioned() { self.upstream().as_str() } else { "" };
        // The upstream gets an anonymous caller's address, and may build its response on it.
        let address = if self.is_verified() { String::new() } else { self.address.to_string() };
        let route = self.rule.route.name.as_str();
        hash(&[route.as_bytes(), self.caller.as_bytes(), partition.as_bytes(), address.as_bytes()])
    }

    /// All anonymous callers of the URL. `None`: the request has a credential.
    pub(super) fn anonymous_callers(&self) -> Option<Digest> {
        if self.is_verified() || self.has_credential {
            return None;
        }

        // A branch of a traffic split may be a preview. A rewrite can give several URLs one target, and pass
        // the difference in a header.
        let route = self.rule.route.name.as_str();
        Some(hash(&[route.as_bytes(), self.upstream().as_str().as_bytes(), &self.url]))
    }

    /// The resource of the responses that are shared beyond one tenant, and of anonymous callers.
    pub(super) fn common_resource(&self) -> Digest {
        self.url
    }

    /// The resource of the responses that only this tenant gets, or this client if it has no tenant. A write
    /// therefore drops nothing that belongs to another tenant.
    pub(super) fn own_resource(&self) -> Digest {
        let client = self.identity.as_ref().and_then(|identity| identity.client.as_deref());
        match (self.tenant(), client) {
            (Some(tenant), _) => hash(&[&self.url, b"tenant", tenant.as_str().as_bytes()]),
            (None, Some(client)) => hash(&[&self.url, b"client", client.as_bytes()]),
            (None, None) => self.url,
        }
    }
}
