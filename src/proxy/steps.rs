//! The typed results of the pipeline's steps: [`Routed`], [`PreAuthLimited`], [`Authenticated`],
//! [`Validated`], [`Evaluated`], [`Estimated`] and [`Admitted`].
//!
//! Their fields are private, and each can only be built from the previous one. A request therefore reaches an
//! upstream through every step in order, or not at all.

mod authentication;
mod buffering;
mod charging;
mod connection;
mod contract;
mod contract_security;
mod expressions;
mod form_override;
mod llm_meter;

use std::borrow::Cow;
use std::sync::Arc;

use auth::jwks_refresh::JwksRefresh;
use auth::{AccessRule, AuthError, Authenticator, CallerId, Identity, TokenEndpoint, Verification, login};
use bytes::Bytes;
use gateway_io::cpu_pool::CpuPool;
use http::request::Parts;
use http::{HeaderMap, HeaderValue, Response};
use message::body::ClientBody;
use message::credential;
use message::grpc_web::GrpcWebCall;
use message::received::{Arrival, Received};
use message::rejection::{MismatchedSetting, Rejection, RouteMismatch};
use message::variables::Variables;
use quota::QuotaManager;
use quota::accounts::AccountManager;
use router::charging::tenant_cache::TenantCache;
use router::freshness::Freshness;
use router::policy::approved_edits::ApprovedEdits;
use router::policy::decision_headers::AuthResult;
use router::policy::forward_auth::ForwardAuthClient;
use router::policy::ip_restriction;
use router::{FindRoute, Found, MatchInput, PreRoutingAuth, RouteRule};
use state::accounts::ReportItem;
use state::idempotency::{CompletedCall, IdempotencyChange, IdempotencyStatus};
use state::proposal::ProposeError;
use state::view::View;
use tokio::sync::watch;
use world::capacity::Owner;
use world::{BoxFuture, World};

pub use self::authentication::{PendingAuthentication, RouteLogin, SeenCredentials};
use self::charging::Charging;
pub use self::charging::{Charges, ModelCharges, PaidCharges, Receipt};
pub use self::contract::Validated;
pub use self::expressions::Evaluated;
use self::expressions::ExpressionResults;
pub use self::llm_meter::{ClientPresence, Estimated, LlmRequest};

/// The services that the steps consult.
pub struct StepServices {
    pub world: World,
    /// Inspects large bodies off the worker thread.
    pub cpu: CpuPool,
    pub routes: Arc<dyn FindRoute>,
    /// The replicated state, for ACME challenges.
    pub views: watch::Receiver<Arc<View>>,
    /// Whether this node's view of the cluster is recent enough to serve from.
    pub freshness: Arc<Freshness>,
    /// Verifies tokens and API keys, and caches them.
    pub tokens: Authenticator,
    /// Starts and renews browser login sessions.
    pub logins: Arc<TokenEndpoint>,
    /// Refreshes the JWKS when a token has an unknown key id.
    pub new_keys: Arc<JwksRefresh>,
    /// The forward-auth client.
    pub forward_auth: Arc<dyn ForwardAuthClient>,
    /// Suspensions, and exemptions from rate limits.
    pub tenants: Arc<TenantCache>,
    /// Token buckets.
    pub quotas: QuotaManager,
    /// Calendar quotas and concurrency limits.
    pub accounts: AccountManager,
    pub idempotency: IdempotencyStore,
}

/// The cluster's replicated idempotency records.
pub trait ProposeIdempotency: Send + Sync {
    /// Replicates a change on behalf of `owner`, and returns the state of its record.
    fn propose(
        &self,
        owner: &Owner,
        change: IdempotencyChange,
    ) -> BoxFuture<'static, Result<IdempotencyStatus, ProposeError>>;

    /// Stores a report to the quota service and books its costs, both or neither.
    /// [`IdempotencyStatus::Claimed`] means that this attempt has done so.
    fn commit_report(
        &self,
        call: CompletedCall,
        costs: Vec<ReportItem>,
    ) -> BoxFuture<'static, Result<IdempotencyStatus, ProposeError>>;
}

pub type IdempotencyStore = Arc<dyn ProposeIdempotency>;

/// The rejection of an opaque token on a route without token introspection.
const UNACCEPTED_CREDENTIAL: AuthError =
    AuthError::Invalid { reason: "not a token or an API key that the route accepts" };

/// A request with its route.
#[derive(Debug)]
pub struct Routed {
    received: Received,
    rule: Arc<RouteRule>,
    /// The result of verifying the token, if routing needed its claims. Authentication reuses it.
    verification: Option<Box<Verification>>,
    /// The browser login session, if the request has no valid credential of its own.
    session: Option<Box<login::Session>>,
    /// Set by the meter of an LLM API.
    llm: Option<Box<LlmRequest>>,
    /// Set if the route's quotas or templates have expressions.
    results: Option<Box<ExpressionResults>>,
    /// The sources of the verified credentials, if the route's contract has selected others than the first.
    selected_sources: Option<credential::Sources>,
}

impl Routed {
    /// Finds the route.
    ///
    /// # Errors
    /// There is no configuration, no route for the path, method or protocol, or no leader has confirmed the
    /// configuration yet.
    pub async fn find(services: &StepServices, mut received: Received) -> Result<Self, Rejection> {
        let mut verification = None;
        let mut awaited_key_set = None;

        // Usually one pass. If a route matches on claims, the token is verified and the search is repeated.
        let found = loop {
            let found = services.routes.find(&received, verification.as_ref());
            if received.preflight().is_some() && !may_have_cors_policy(&found) {
                // Route the preflight again, as an ordinary OPTIONS request for the upstream.
                received.forward_preflight();
                continue;
            }
            let auth = match found {
                Ok(Found::Route(rule)) => break Ok(rule),
                Err(rejection) => break Err(rejection),
                Ok(Found::NeedsToken(auth)) => auth,
            };

            let PreRoutingAuth { verifiers, places, may_introspect } = &*auth;
            let now = services.world.clock.wall();
            let credential = credential::find(places, received.headers(), received.query());
            let mut token = services.tokens.verify_for_routing(verifiers, places, credential, now);
            if token.needs_introspection() {
                token = if *may_introspect {
                    let credential = credential::find(places, received.headers(), received.query());
                    let client = received.address().into();
                    Box::pin(services.tokens.introspect(verifiers, places, credential, client)).await
                } else {
                    token.with_error(UNACCEPTED_CREDENTIAL)
                };
            }

            // With refreshed keys the token may be valid and match another route. Wait only once per key set:
            // during a canary rollout, the active keys may never become those of this request's revision.
            // A key set is identified by the revision since which it has been in use.
            let key_set = verifiers.since();
            if token.has_unknown_key() && awaited_key_set != Some(key_set) {
                let client = received.address().into();
                let has_new_keys = Box::pin(services.new_keys.wait_for_new_keys(key_set, client)).await;
                if has_new_keys {
                    awaited_key_set = Some(key_set);
                    continue;
                }
            }
            verification = Some(token);
        };

        // A stale view also takes precedence over a 404 or 405.
        let has_configuration = !matches!(found, Err(Rejection::NoConfiguration));
        if has_configuration && !services.freshness.serves() {
            return Err(Rejection::StaleView);
        }
        let rule = found?;

        if rule.edits.needs_variables {
            let variables =
                Variables::of(&rule.route, &received, rule.query_to_show(received.query()).as_deref());
            received.set_variables(variables);
        }
        if received.protocol().is_some_and(|protocol| !rule.route.allows_upgrade(protocol)) {
            return Err(Rejection::from(RouteMismatch {
                why: "the route does not allow an upgrade to this protocol",
                route: rule.route.name.clone(),
                setting: MismatchedSetting::Upgrades { allowed: rule.route.upgrades.clone() },
            }));
        }

        Ok(Self::new(rule, received, verification.map(Box::new)))
    }

    #[inline]
    fn new(rule: Arc<RouteRule>, received: Received, verification: Option<Box<Verification>>) -> Self {
        Self { rule, verification, received, session: None, llm: None, results: None, selected_sources: None }
    }

    pub fn rule(&self) -> &Arc<RouteRule> {
        &self.rule
    }

    pub fn received(&self) -> &Received {
        &self.received
    }

    /// The response to a CORS preflight, if the route has a CORS policy.
    pub fn preflight(&self) -> Option<Response<Bytes>> {
        let cors = self.rule.cors.as_ref()?;
        let is_preflight = self.received.preflight().is_some();
        if is_preflight { Some(cors.preflight(self.received.headers())) } else { None }
    }

    /// The index of the route's credential source that holds the verified credential. `None`: none of them
    /// was used.
    fn verified_source(&self) -> Option<usize> {
        let AccessRule::Credential(rule) = &self.rule.access else { return None };
        // Beside a session, a request may carry a credential that was rejected.
        if self.session.is_some() || self.selected_sources.is_some() {
            return None;
        }

        credential::position(&rule.locations, self.received.headers(), self.received.query())
    }

    /// See [`Received::translate_grpc_web`].
    pub fn translate_grpc_web(&mut self, call: &GrpcWebCall) {
        self.received.translate_grpc_web(call);
    }
}

/// Whether the route that was found has a CORS policy, or the route is not known yet.
fn may_have_cors_policy(found: &Result<Found, Rejection>) -> bool {
    match found {
        Ok(Found::Route(rule)) => rule.cors.is_some(),
        Ok(Found::NeedsToken(_)) => true,
        Err(_) => false,
    }
}

/// A request that passes its IP lists, its body limit and the rate limits that come before authentication. A
/// flood of invalid tokens stops here.
#[derive(Debug)]
pub struct PreAuthLimited {
    routed: Routed,
    charged: Option<Box<PaidCharges>>,
}

impl PreAuthLimited {
    /// Applies the limits that need no identity, and charges such quotas. `body_bytes_max` is the node's body
    /// limit.
    ///
    /// # Errors
    /// The client's address is denied, the body is too large, the API version is retired, a rule with
    /// its own response is not met, a quota is exhausted or undecided, or the node is overloaded.
    #[expect(clippy::manual_async_fn, reason = "to inline its future")]
    pub fn check(
        services: &StepServices,
        mut routed: Routed,
        body_bytes_max: u64,
        receipt: &mut Receipt<'_>,
    ) -> impl Future<Output = Result<Self, Rejection>> {
        // TCP routes are a second caller, which would cost each HTTP request a call.
        #[inline(always)]
        async move {
            ip_restriction::check_route(&routed.rule, &routed.received)?;
            routed.received.limit_body(routed.rule.route.body_limit().unwrap_or(body_bytes_max))?;

            if let Some(lifecycle) = &routed.rule.lifecycle
                && lifecycle.is_past_sunset(services.world.clock.wall())
            {
                return Err(Rejection::VersionGone { version: lifecycle.version.clone() });
            }

            if routed.rule.expressions.is_some() {
                routed.check_early_rules()?;
            }
            if routed.rule.pre_auth_charges.is_empty() {
                return Ok(Self { routed, charged: None });
            }
            if routed.rule.expressions.is_some() {
                routed.evaluate_pre_auth_charges()?;
            }

            let Routed { received, rule, .. } = &routed;
            let phase = routed.pre_auth_charges();
            let charging =
                Charging { services, rule, phase, received, auth: AuthResult::default(), metered: None };
            let charged = charging.charge(receipt).await?;
            Ok(Self { routed, charged })
        }
    }
}

/// A request that may use its route.
#[derive(Debug)]
pub struct Authenticated {
    limited: PreAuthLimited,
    /// `None`: the caller is anonymous.
    identity: Option<Arc<Identity>>,
    /// `None`: no auth service has approved the request.
    approved_edits: Option<Box<ApprovedEdits>>,
}

impl Authenticated {
    pub fn routed(&self) -> &Routed {
        &self.limited.routed
    }

    /// `None`: the caller is anonymous.
    pub fn identity(&self) -> Option<&Arc<Identity>> {
        self.identity.as_ref()
    }

    fn result(&self) -> AuthResult<'_> {
        AuthResult {
            identity: self.identity.as_deref(),
            forward_auth: self.approved_edits.as_deref().map(ApprovedEdits::copied),
        }
    }
}

fn owner_of(identity: Option<&Identity>, routed: &Routed) -> Owner {
    let tenant = identity.and_then(|identity| identity.tenant.as_ref());
    let client = identity.and_then(|identity| identity.client.as_ref());
    Owner::of(tenant, client, &routed.rule.route.name).with_address(routed.received.address())
}

/// A request that has paid or reserved all its charges. Its
/// [`Settlement`](router::charging::settlement::Settlement) holds the reservations.
#[derive(Debug)]
pub struct Admitted {
    authenticated: Authenticated,
    charged: Option<Box<PaidCharges>>,
    /// The index of its upstream in the route. `None`: the route responds directly.
    upstream_index: Option<usize>,
}

impl Admitted {
    /// Chooses the upstream, and charges the remaining quotas.
    ///
    /// # Errors
    /// No upstream serves the request's partition, a quota is exhausted or undecided, or the node is
    /// overloaded.
    #[expect(clippy::manual_async_fn, reason = "to inline its future")]
    pub fn admit(
        services: &StepServices,
        estimated: Estimated,
        receipt: &mut Receipt<'_>,
    ) -> impl Future<Output = Result<Self, Rejection>> {
        #[inline(always)]
        async move {
            let (mut authenticated, metered) = estimated.into_parts();
            let Routed { received, rule, .. } = &authenticated.limited.routed;
            let auth = authenticated.result();
            let upstream_index = rule.upstream_index(received, auth)?;

            let charged = match metered {
                Some(metered) => Box::pin(authenticated.charge_metered(services, metered, receipt)).await?,
                None if rule.charges.is_empty() => None,
                None => {
                    let phase = authenticated.limited.routed.charges();
                    let charging = Charging { services, rule, phase, received, auth, metered: None };
                    charging.charge(receipt).await?
                }
            };
            Ok(Self { authenticated, charged, upstream_index })
        }
    }

    pub fn rule(&self) -> &Arc<RouteRule> {
        &self.authenticated.limited.routed.rule
    }

    /// The enabled feature flags, as a header value. `None`: none is enabled.
    pub fn flags(&self) -> Option<HeaderValue> {
        let flags = self.rule().flags.as_ref()?;
        let headers = self.headers_for_decisions();
        let request = MatchInput { headers: &headers, ..MatchInput::of(self.received()) };
        flags.on(&request, self.authenticated.identity.as_deref())
    }

    /// See [`RouteRule::headers_for_decisions`].
    pub fn headers_for_decisions(&self) -> Cow<'_, HeaderMap> {
        self.rule().headers_for_decisions(self.received(), self.authenticated.result())
    }

    /// `None`: the caller is anonymous.
    pub fn identity(&self) -> Option<&Arc<Identity>> {
        self.authenticated.identity()
    }

    /// `None`: no auth service has approved the request.
    pub fn approved_edits(&self) -> Option<&ApprovedEdits> {
        self.authenticated.approved_edits.as_deref()
    }

    /// Whose share of shared resources the request counts against.
    pub fn owner(&self) -> Owner {
        owner_of(self.authenticated.identity.as_deref(), &self.authenticated.limited.routed)
    }

    pub fn received(&self) -> &Received {
        &self.authenticated.limited.routed.received
    }

    /// Identifies the caller in cache and idempotency keys.
    pub fn caller(&self) -> CallerId {
        CallerId::new(self.authenticated.identity.as_deref(), self.copied_headers(), self.received().host())
    }

    /// The `copy_headers` of the forward auth service's response, sorted by name.
    pub fn copied_headers(&self) -> Vec<(&http::HeaderName, &HeaderValue)> {
        match (&self.rule().forward_auth, self.approved_edits()) {
            (Some(forward_auth), Some(edits)) => forward_auth.result(edits.copied()),
            _ => Vec::new(),
        }
    }

    /// The route's credential sources that hold verified credentials.
    pub fn verified_sources(&self) -> credential::Sources {
        let routed = &self.authenticated.limited.routed;
        routed.selected_sources.unwrap_or_else(|| routed.verified_source().into_iter().collect())
    }

    /// The token of the browser login session. `None`: the request carried its own credential.
    pub fn session_token(&self) -> Option<&str> {
        self.authenticated.limited.routed.session_token()
    }

    pub fn destination(self) -> Destination {
        match self.upstream_index {
            Some(upstream_index) => Destination::Upstream(UpstreamBound { admitted: self, upstream_index }),
            None => Destination::Direct(self),
        }
    }

    /// The request, and for the admission stamp its charges before and after authentication.
    pub(crate) fn into_parts(self) -> (Parts, ClientBody, Arrival, [Option<Box<PaidCharges>>; 2]) {
        let PreAuthLimited { routed, charged: pre_auth_charged } = self.authenticated.limited;
        let (parts, body, arrival) = routed.received.into_parts();
        (parts, body, arrival, [pre_auth_charged, self.charged])
    }
}

/// Where an admitted request goes.
#[derive(Debug)]
pub enum Destination {
    Upstream(UpstreamBound),
    /// The gateway responds itself.
    Direct(Admitted),
}

/// An admitted request and its upstream.
#[derive(Debug)]
pub struct UpstreamBound {
    admitted: Admitted,
    upstream_index: usize,
}

impl UpstreamBound {
    /// The index of the upstream in the route.
    pub fn upstream_index(&self) -> usize {
        self.upstream_index
    }

    pub fn admitted(&self) -> &Admitted {
        &self.admitted
    }

    pub(crate) fn into_parts(self) -> (Admitted, usize) {
        (self.admitted, self.upstream_index)
    }
}
