//! Calls the auth services of a route: its issuer's, which names the caller, and then its `forward_auth`.

use std::sync::Arc;

use auth::{AccessRule, AuthError, Identity};
use bytes::Bytes;
use config::access::AuthProtocol;
use http::header::{self, HeaderMap, HeaderValue};
use http::request::Parts;
use message::auth_decision::{Approval, AuthDecision};
use message::body_buffer::BufferBudget;
use message::rejection::{AuthService, InvalidDecision, Rejection};
use message::variables::{TemplateValues, Variables};
use message::{header_values, paths, readings};
use router::policy::approved_edits::ApprovedEdits;
use router::policy::decision_headers::AuthResult;
use router::policy::forward_auth::{AuthCall, CacheKey, ForwardAuthRule, NewApproval};
use world::capacity::Owner;

use super::anonymous::CredentialNeed;
use super::{Identified, allows_introspection};
use crate::steps::buffering::{Buffered, OVERLOADED, is_rpc_stream, read_whole};
use crate::steps::{Routed, StepServices, owner_of};

impl Routed {
    /// Whether the issuer's service must identify the caller, because no other kind of credential on the
    /// route recognizes the request's. It never gets a second opinion on one that was rejected.
    pub(super) fn needs_issuer_service(&self, services: &StepServices, identified: &Identified) -> bool {
        let (AccessRule::Credential(access), Err(Rejection::Auth(error))) = (&self.rule.access, identified)
        else {
            return false;
        };
        if self.rule.issuer_service.is_none() || self.session.is_some() {
            return false;
        }

        match error {
            // The service may read a credential that the route does not locate, such as a session cookie.
            AuthError::Missing => self.credential_need() == CredentialNeed::Required,
            // Introspection does not distinguish an unknown token from a revoked one.
            AuthError::NeedsIntrospection if allows_introspection(access) => false,
            AuthError::NeedsIntrospection
            | AuthError::Invalid { .. }
            | AuthError::Malformed { .. }
            | AuthError::Unsupported { .. }
            | AuthError::UnknownKey
            | AuthError::WrongPassword => {
                self.credential(&access.locations).is_ok_and(|it| !services.tokens.recognizes(access, &it))
            }
            _ => false,
        }
    }

    /// Applies revocations and the route's requirements to an identity from the issuer's service.
    pub(super) async fn authorize_service_identity(
        &mut self,
        services: &StepServices,
        identity: Arc<Identity>,
    ) -> Identified {
        // The view lease may have expired during the call.
        let stale_for = self.rule.route.access.serve_stale_for();
        if !services.freshness.trusts(stale_for) && !services.freshness.wait_for_renewal().await {
            return Err(Rejection::StaleView);
        }

        let AccessRule::Credential(access) = &self.rule.access else { return Err(NO_SERVICE) };
        services.tokens.authorize(access, &identity, services.world.clock.wall())?;
        Ok(Some(identity))
    }

    /// Whether the client may wait for a response before it finishes what it sends.
    fn is_stream(&self) -> bool {
        let headers = self.received.headers();
        let mut offers = headers.get_all(header::UPGRADE).iter().flat_map(header_values::items);
        self.received.protocol().is_some()
            || is_rpc_stream(headers)
            || offers.any(|offer| self.rule.route.allows_upgrade(offer))
    }
}

const NO_SERVICE: Rejection = Rejection::Internal { why: "the route has no issuer with a service" };

/// The calls of one request, and what their approvals have changed so far.
pub(super) struct ServiceCalls<'r> {
    pub services: &'r StepServices,
    pub buffers: &'r BufferBudget,
    /// For the client's response.
    pub cookies: &'r mut Vec<HeaderValue>,
    pub edits: Option<Box<ApprovedEdits>>,
}

struct Obtained {
    approval: Approval,
    /// Set if the approval should be cached: its key, and the headers that the service has received.
    miss: Option<Box<(CacheKey, HeaderMap)>>,
}

impl ServiceCalls<'_> {
    /// The caller according to the issuer's service. Revocations and the route's requirements remain to
    /// check.
    pub(super) async fn identify(&mut self, routed: &mut Routed) -> Result<Arc<Identity>, Rejection> {
        let rule = Arc::clone(&routed.rule);
        let (AccessRule::Credential(access), Some(service)) = (&rule.access, &rule.issuer_service) else {
            return Err(NO_SERVICE);
        };
        let issuer = service.issuer.as_ref().ok_or(NO_SERVICE)?;

        let obtained = self.obtain(routed, service, None).await?;
        let mut identity =
            access.verifiers.service_identity(issuer, &obtained.approval.headers).map_err(|why| {
                Rejection::ForwardAuthInvalid {
                    service: AuthService::Issuer,
                    why: InvalidDecision::Claims(why),
                }
            })?;
        if identity.client.is_none() {
            identity.pseudonym = Some(Box::new(service.pseudonym(&rule, &routed.received)));
        }

        self.accept(service, obtained, owner_of(Some(&identity), routed));
        Ok(Arc::new(identity))
    }

    /// Applies the route's `forward_auth`, if it has one.
    pub(super) async fn forward_auth(
        &mut self,
        routed: &mut Routed,
        identity: Option<&Identity>,
    ) -> Result<(), Rejection> {
        let rule = Arc::clone(&routed.rule);
        let Some(service) = &rule.forward_auth else { return Ok(()) };

        let obtained = self.obtain(routed, service, identity).await?;
        self.accept(service, obtained, owner_of(identity, routed));
        Ok(())
    }

    /// Gets an approval from the cache or from the service.
    async fn obtain(
        &self,
        routed: &mut Routed,
        service: &ForwardAuthRule,
        identity: Option<&Identity>,
    ) -> Result<Obtained, Rejection> {
        let overrides = routed.received.method_overrides();
        if overrides.len() > 1 {
            return Err(Rejection::Malformed { why: readings::SEVERAL_OVERRIDES });
        }

        let owner = owner_of(identity, routed);
        let body = match service.settings.body_bytes_max {
            Some(bytes_max) => self.read_body(routed, owner.clone(), bytes_max).await?,
            None => Bytes::new(),
        };

        let variables = self.variables(routed, service, identity)?;
        let verified = routed.verified_source();
        let whole_path = paths::normalize_encoding(routed.received.sent_path());
        let path = paths::without_parameters(&whole_path);
        let head = service.request(&routed.rule, &routed.received, identity, verified, &path, &variables);
        let key = service.cache_key(&routed.rule, &routed.received, &head);
        let obtained = match key.and_then(|key| self.services.forward_auth.cached(&key, &head.headers)) {
            Some(approval) => Obtained { approval, miss: None },
            None => {
                let miss = key.map(|key| Box::new((key, head.headers.clone())));
                let approval = self.call(routed, service, head, body.clone(), owner.clone()).await?;
                Obtained { approval, miss }
            }
        };

        // A servlet container reads `/users/ann;x` as `/users/ann`, and other servers as another user. Likewise,
        // only some servers honor a method override. The service has to approve each reading.
        let with_parameters = (whole_path != path).then_some(&whole_path);
        let other_method = overrides.first();
        let mut others = Vec::from_iter(with_parameters.map(|path| (path, None)));
        if other_method.is_some() {
            others.extend([&path].into_iter().chain(with_parameters).map(|path| (path, other_method)));
        }
        for (path, method) in others {
            let mut head =
                service.request(&routed.rule, &routed.received, identity, verified, path, &variables);
            if let Some(method) = method {
                service.override_method(&mut head, method);
            }
            Box::pin(self.call(routed, service, head, body.clone(), owner.clone())).await?;
        }
        Ok(obtained)
    }

    /// What the templates in the service's `headers` need.
    fn variables(
        &self,
        routed: &mut Routed,
        service: &ForwardAuthRule,
        identity: Option<&Identity>,
    ) -> Result<Variables, Rejection> {
        if !service.has_templates() {
            return Ok(Variables::default());
        }

        let values = match service.role() {
            AuthService::Issuer => TemplateValues::new(),
            AuthService::ForwardAuth => {
                let forward_auth = self.edits.as_deref().map(ApprovedEdits::copied);
                routed.evaluate_forward_auth_values(self.services, AuthResult { identity, forward_auth })?
            }
        };
        Ok(service.variables(&routed.rule, &routed.received, values))
    }

    /// Sends one request to the service. A denial is an error.
    async fn call(
        &self,
        routed: &mut Routed,
        service: &ForwardAuthRule,
        head: Parts,
        body: Bytes,
        owner: Owner,
    ) -> Result<Approval, Rejection> {
        let request = match service.settings.protocol {
            AuthProtocol::Http => service.http_request(head, body)?,
            AuthProtocol::Grpc => {
                let has_body = !body.is_empty();
                let mut request =
                    service.grpc_request(&routed.received, head, body, self.services.world.clock.wall());
                // The message has a copy of the body, which counts against the budget too.
                if has_body {
                    let message = self.buffers.adopt(owner.clone(), std::mem::take(request.body_mut()));
                    *request.body_mut() = message.map_err(|_| OVERLOADED)?.finish(Vec::new());
                }
                request
            }
        };

        let arrival = routed.received.arrival().clone();
        let call =
            AuthCall { rule: Arc::clone(&routed.rule), service: service.role(), request, owner, arrival };
        match self.services.forward_auth.call(call).await? {
            AuthDecision::Approved(approval) => Ok(approval),
            AuthDecision::Denied(response) => Err(service.denial(&routed.rule, &routed.received, response)),
        }
    }

    /// The whole body. The service must never approve a request of which it has seen only a part.
    async fn read_body(&self, routed: &mut Routed, owner: Owner, bytes_max: u64) -> Result<Bytes, Rejection> {
        if routed.is_stream() {
            return Err(Rejection::NotSupported {
                what: "the auth service needs the whole body, so upgrades and gRPC calls are rejected",
            });
        }
        match read_whole(&mut routed.received, owner, bytes_max, self.buffers).await? {
            Buffered::Whole(body) => Ok(body),
            Buffered::OverLimit(rejection) => Err(rejection),
        }
    }

    /// Caches an approval within the share of `owner`, and records its effects.
    fn accept(&mut self, service: &ForwardAuthRule, obtained: Obtained, owner: Owner) {
        let Obtained { approval, miss } = obtained;
        if let Some((key, request)) = miss.as_deref() {
            let new = NewApproval { service, key, request, approval: &approval };
            self.services.forward_auth.store(&new, owner);
        }

        self.cookies.extend(approval.headers.get_all(header::SET_COOKIE).iter().cloned());
        self.edits.get_or_insert_default().add(&service.copied, approval);
    }
}
