//! A compiled route. Immutable; shared by its requests.

use std::borrow::Cow;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use auth::AccessRule;
use config::access::CredentialLocation;
use config::amount::Unit;
use config::ids::UpstreamName;
use http::{HeaderMap, HeaderName, HeaderValue};
use llm::MeterRule;
use message::edits::RouteEdits;
use message::header_names::Lookalikes;
use message::identity_headers::IdentityHeaders;
use message::named_values::without_parameter;
use message::received::Received;
use message::rejection::{AuthService, Rejection};
use quota::QuotaRule;
use state::ids::Revision;

use crate::charging::charges::ChargePhase;
use crate::charging::usage::UsageRule;
use crate::matching::match_input::MatchInput;
use crate::policy::cache::CacheRule;
use crate::policy::contract_rule::ContractRule;
use crate::policy::cors::CorsRule;
use crate::policy::decision_headers::{AuthResult, DecisionHeaders};
use crate::policy::direct::{Direct, Fallback};
use crate::policy::expressions::RouteExpressions;
use crate::policy::flags::FlagsRule;
use crate::policy::forward_auth::ForwardAuthRule;
use crate::policy::ip_restriction::IpRule;
use crate::policy::lifecycle::LifecycleRule;
use crate::policy::mirror::MirrorRule;
use crate::policy::partition::PartitionRule;
use crate::policy::resource_metadata::ResourceMetadata;
use crate::policy::responses::ResponseRules;
use crate::policy::split::SplitRule;

/// A route, compiled from one revision of the gateway configuration.
pub struct RouteRule {
    pub route: config::route::Route,
    /// Its upstreams: one, or one for each branch, in the configuration's order, and then those of its
    /// models. Empty: see `direct`.
    pub upstreams: Box<[Arc<config::upstream::Upstream>]>,
    /// Chooses one of several upstreams. None: there is at most one.
    pub choice: Option<Choice>,
    /// Copies requests to another upstream.
    pub mirror: Option<Box<MirrorRule>>,
    /// Validates each request.
    pub contract: Option<Box<ContractRule>>,
    /// `require`, `values` and the conditions of its quotas.
    pub expressions: Option<Box<RouteExpressions>>,
    /// Measures the cost of each request.
    pub meter: Option<Box<MeterRule>>,
    /// The feature flags that are sent upstream.
    pub flags: Option<FlagsRule>,
    /// Forward auth.
    pub forward_auth: Option<Box<ForwardAuthRule>>,
    /// The `service` of one of its issuers.
    pub issuer_service: Option<Box<ForwardAuthRule>>,
    /// Replaces this rule for a caller without a credential. `None`: the route is public, or rejects them.
    pub anonymous: Option<Arc<RouteRule>>,
    pub resource_metadata: Option<Box<ResourceMetadata>>,
    pub cors: Option<Box<CorsRule>>,
    /// The top-level IP lists and the route's own. A client must pass all of them.
    pub ip_restrictions: Box<[Arc<IpRule>]>,
    pub responses: ResponseRules,
    /// Deprecation and sunset of its API version.
    pub lifecycle: Option<Box<LifecycleRule>>,
    pub cache: Option<Box<CacheRule>>,
    /// For each of the route's own upstreams, those whose cached responses a write to it purges. Empty: no
    /// route caches any of these services.
    pub purged_upstreams: Box<[Arc<[UpstreamName]>]>,
    /// The request headers that describe the caller to the upstream, and that no cache in front of the gateway
    /// sees. `None`: there are none, and the route has no forward auth.
    pub caller_headers: Option<Box<[HeaderName]>>,
    /// The static response for when no endpoint responds.
    pub fallback: Option<Box<Fallback>>,
    /// The gateway's own response, if there is no upstream.
    pub direct: Option<Direct>,
    /// Set instead of `direct` if the route shows callers their usage.
    pub usage: Option<Arc<UsageRule>>,
    /// The `Host` for the upstream, instead of its endpoint's.
    pub host: Option<HeaderValue>,
    /// The policy for header names with underscores, which an upstream may confuse with other headers.
    pub lookalikes: Lookalikes,
    /// Request and response header edits.
    pub edits: Arc<RouteEdits>,
    /// Headers that pass the caller's identity to the upstream.
    pub identity_headers: IdentityHeaders,
    /// Headers that its decisions read and that the gateway sets.
    pub decision_headers: DecisionHeaders,
    /// The revision that the route was compiled from.
    pub revision: Revision,
    /// See [`Self::newest_revision`].
    pub reused_in: AtomicU64,
    /// Authentication and authorization.
    pub access: AccessRule,
    /// The token buckets that are charged before authentication.
    pub pre_auth_charges: ChargePhase,
    /// The quotas that are charged after authentication.
    pub charges: ChargePhase,
}

impl RouteRule {
    /// A fail-closed route. It still matches its requests, so that no other route does, and rejects them.
    pub fn closed(route: config::route::Route, revision: Revision) -> Self {
        Self {
            route,
            upstreams: Box::default(),
            choice: None,
            mirror: None,
            contract: None,
            expressions: None,
            meter: None,
            flags: None,
            forward_auth: None,
            issuer_service: None,
            anonymous: None,
            resource_metadata: None,
            cors: None,
            ip_restrictions: Box::default(),
            responses: ResponseRules::default(),
            lifecycle: None,
            cache: None,
            purged_upstreams: Box::default(),
            caller_headers: None,
            fallback: None,
            direct: None,
            usage: None,
            host: None,
            lookalikes: Default::default(),
            edits: Default::default(),
            identity_headers: Default::default(),
            decision_headers: Default::default(),
            revision,
            reused_in: AtomicU64::default(),
            access: AccessRule::Closed,
            pre_auth_charges: ChargePhase::default(),
            charges: ChargePhase::default(),
        }
    }

    /// The newest activated revision that has this compiled route. Revisions share the routes that do not
    /// change.
    pub fn newest_revision(&self) -> Revision {
        self.revision.max(Revision(self.reused_in.load(Relaxed)))
    }

    pub(crate) fn activate_in(&self, revision: Revision) {
        self.reused_in.store(revision.0, Relaxed);
        if let Some(anonymous) = &self.anonymous {
            anonymous.activate_in(revision);
        }
    }

    /// Whether this route or another caches the responses of one of its services. Its writes can then purge.
    #[inline]
    pub fn has_cached_upstream(&self) -> bool {
        !self.purged_upstreams.is_empty()
    }

    pub fn auth_service(&self, service: AuthService) -> Option<&ForwardAuthRule> {
        match service {
            AuthService::Issuer => self.issuer_service.as_deref(),
            AuthService::ForwardAuth => self.forward_auth.as_deref(),
        }
    }

    /// In the order in which they are called.
    pub fn auth_services(&self) -> impl Iterator<Item = &ForwardAuthRule> {
        self.issuer_service.as_deref().into_iter().chain(self.forward_auth.as_deref())
    }

    /// Whether an expression, an auth service or a contract could treat another method differently.
    pub fn decides_by_method(&self) -> bool {
        self.expressions.as_deref().is_some_and(RouteExpressions::reads_method)
            || self.auth_services().next().is_some()
            || self.contract.is_some()
    }

    /// The unit of one of the route's enforced token buckets.
    pub fn unit_of(&self, quota: &QuotaRule) -> Unit {
        let mut buckets = self.charges.buckets.iter().chain(&self.pre_auth_charges.buckets);
        buckets
            .find(|rule| rule.quota.limit_id == quota.limit_id)
            .map_or(Unit::Requests, |rule| rule.cost.unit)
    }

    /// A request's query without the credentials that the route reads there.
    pub fn query_to_show<'q>(&self, query: Option<&'q str>) -> Option<Cow<'q, str>> {
        let mut query = Cow::Borrowed(query?);
        if let AccessRule::Credential(access) = &self.access {
            for place in access.locations.iter() {
                let CredentialLocation::Query(name) = place else { continue };
                if let Some(without) = without_parameter(&query, name) {
                    query = Cow::Owned(without);
                }
            }
        }

        if query.is_empty() { None } else { Some(query) }
    }

    /// The headers that the route's decisions read: the request's, with the gateway's values in place of the
    /// client's.
    pub fn headers_for_decisions<'r>(
        &self,
        received: &'r Received,
        auth: AuthResult<'_>,
    ) -> Cow<'r, HeaderMap> {
        self.decision_headers.of(received, &self.identity_headers, auth)
    }

    /// The index of the upstream for a request, or `None` if the gateway responds itself.
    pub fn upstream_index(
        &self,
        received: &Received,
        auth: AuthResult<'_>,
    ) -> Result<Option<usize>, Rejection> {
        let Some(choice) = &self.choice else {
            return Ok(if self.upstreams.is_empty() { None } else { Some(0) });
        };

        let headers = self.headers_for_decisions(received, auth);
        let request = MatchInput { headers: &headers, ..MatchInput::of(received) };
        let identity = auth.identity;
        match choice {
            Choice::Split(split) => {
                if let Some(index) = split.sticky_upstream(&self.upstreams, &request) {
                    return Ok(Some(index));
                }
                let name = self.route.name.as_str();
                let branch = split.branch(name, &request, identity, received.arrival().id);
                split.upstream_index(branch).map(Some).ok_or(Rejection::NoBackend)
            }
            Choice::Partition(partition) => {
                partition.upstream_index(&request, identity).map(Some).ok_or(Rejection::NoPartition)
            }
        }
    }
}

impl std::fmt::Debug for RouteRule {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "RouteRule({}, revision {})", self.route.name, self.revision.0)
    }
}

/// Chooses one of a route's upstreams.
#[derive(Debug)]
pub enum Choice {
    /// By weights.
    Split(SplitRule),
    /// By the partition that it holds.
    Partition(PartitionRule),
}
