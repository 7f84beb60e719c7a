//! The authentication step: tokens, API keys, passwords, client certificates, browser login sessions and auth
//! services.

mod anonymous;
mod ignore_invalid;
mod password;
mod service;
mod session;
mod visitor_limits;

use std::sync::Arc;

use auth::{AccessRule, AuthError, Credential, CredentialRule, Identity, PeerCertificate};
use config::access::CredentialLocation;
use http::HeaderValue;
use message::body_buffer::BufferBudget;
use message::credential;
use message::rejection::Rejection;

use self::service::ServiceCalls;
pub use self::session::RouteLogin;
use self::visitor_limits::VisitorLimits;
use super::{Authenticated, PreAuthLimited, Routed, StepServices, UNACCEPTED_CREDENTIAL};

/// The caller's identity, or the reason why its credential was not accepted. `Ok(None)`: the route is public,
/// or allows this request without a credential.
type Identified = Result<Option<Arc<Identity>>, Rejection>;

/// A request whose credential was not accepted, whose tenant is suspended, or whose route has forward auth.
#[derive(Debug)]
pub struct PendingAuthentication {
    limited: PreAuthLimited,
    /// The result of verifying the request's own credential.
    identified: Identified,
}

/// What a request's credentials have turned out to be, even if the request is rejected.
#[derive(Debug, Default)]
pub struct SeenCredentials {
    /// The identity of a credential that the gateway knows.
    pub holder: Option<Arc<Identity>>,
    /// How many `ignore_invalid` has removed.
    pub ignored: u64,
}

impl Authenticated {
    /// Verifies the credential if the route requires one. The node's view of the cluster must be recent
    /// enough to include revocations.
    ///
    /// # Errors
    /// The decision may need another service. Continue with [`PendingAuthentication::complete`].
    pub fn locally(
        services: &StepServices,
        mut limited: PreAuthLimited,
    ) -> Result<Self, Box<PendingAuthentication>> {
        match limited.routed.identify(services) {
            Ok(identity)
                if limited.routed.rule.forward_auth.is_none()
                    && limited.routed.reject_suspended(services, identity.as_deref()).is_ok() =>
            {
                Ok(Self { limited, identity, approved_edits: None })
            }
            identified => Err(Box::new(PendingAuthentication { limited, identified })),
        }
    }

    /// Checks the credential again, after a request may have queued for minutes. A token that has only
    /// expired meanwhile is accepted.
    pub(super) fn reject_if_revoked(&mut self, services: &StepServices) -> Result<(), Rejection> {
        // Only the issuer's service could verify its credential again.
        if self.limited.routed.rule.issuer_service.is_some()
            && let Some(identity) = &self.identity
            && !services.tokens.is_still_valid(identity, services.world.clock.wall())
        {
            return Err(AuthError::Revoked.into());
        }

        let is_api_key = self.identity.as_ref().is_some_and(|identity| identity.key.is_some());
        match self.limited.routed.identify(services) {
            Err(Rejection::Auth(error)) if is_api_key || error == AuthError::Revoked => Err(error.into()),
            _ => self.limited.routed.reject_suspended(services, self.identity.as_deref()),
        }
    }
}

impl PendingAuthentication {
    pub fn routed(&self) -> &Routed {
        &self.limited.routed
    }

    /// Tries each remedy for a failed authentication: a renewed view lease, the login session, the issuer's
    /// service, introspection, new signing keys and anonymous access. Then calls the route's forward auth.
    ///
    /// The cookies of a renewed session and of approvals are added to `cookies`, even if the request is then
    /// rejected. Likewise, `seen` is always filled in.
    ///
    /// # Errors
    /// The view is stale, the credential is rejected, its tenant is suspended, an auth service denies the
    /// request, or the client's address has used up its limit as a visitor.
    pub async fn complete(
        self,
        services: &StepServices,
        buffers: &BufferBudget,
        cookies: &mut Vec<HeaderValue>,
        seen: &mut SeenCredentials,
    ) -> Result<Authenticated, Rejection> {
        let visitor = match self.identified {
            Ok(Some(_)) => VisitorLimits::default(),
            Ok(None) | Err(_) => VisitorLimits::of(self.routed()),
        };

        match self.try_remedies(services, buffers, cookies, seen).await {
            Ok(authenticated) => Ok(authenticated),
            Err(rejection) => Err(visitor.count(services, rejection, seen.holder.as_deref()).await),
        }
    }

    async fn try_remedies(
        self,
        services: &StepServices,
        buffers: &BufferBudget,
        cookies: &mut Vec<HeaderValue>,
        seen: &mut SeenCredentials,
    ) -> Result<Authenticated, Rejection> {
        let SeenCredentials { holder, ignored } = seen;
        let Self { mut limited, mut identified } = self;

        if matches!(identified, Err(Rejection::StaleView))
            && Box::pin(services.freshness.wait_for_renewal()).await
        {
            // The renewed lease vouches for the newest revision, whose route may have other access rules.
            let route = limited.routed.rule.route.clone();
            limited.routed = Box::pin(Routed::find(services, limited.routed.received)).await?;
            // If the route has changed, the request stays rejected with `StaleView`.
            if limited.routed.rule.route == route {
                identified = limited.routed.identify(services);
            }
        }

        let mut calls = ServiceCalls { services, buffers, cookies, edits: None };
        // Each pass discards the credential of a later location, so there are at most eight.
        let mut discarded = None;
        loop {
            (limited.routed, identified) = verify(&mut calls, limited.routed, identified, holder).await?;
            let Err(rejection) = &identified else { break };
            let Some(index) = limited.routed.ignorable_location(rejection).filter(|it| Some(*it) > discarded)
            else {
                break;
            };

            *holder = None;
            limited.routed.discard_credential(index);
            discarded = Some(index);
            *ignored += 1;
            calls.edits = None;
            identified = limited.routed.identify(services);
        }

        if let Err(rejection) = identified {
            // The upstream must not learn of an identity that the gateway has rejected.
            calls.edits = None;
            identified = limited.routed.continue_anonymously(rejection).map(|()| None);
        }

        *holder = match &identified {
            Ok(identity) => identity.clone(),
            Err(rejection) => {
                holder.take().or_else(|| limited.routed.holder_of_rejected(services, rejection))
            }
        };
        let identity = identified.map_err(|rejection| limited.routed.name_credentials(rejection))?;
        limited.routed.reject_suspended(services, identity.as_deref())?;

        calls.forward_auth(&mut limited.routed, identity.as_deref()).await?;
        Ok(Authenticated { limited, identity, approved_edits: calls.edits })
    }
}

/// Tries the remedies for the request's first credential, given the result of verifying it locally.
///
/// # Errors
/// The request cannot continue, whatever other credentials it has.
async fn verify(
    calls: &mut ServiceCalls<'_>,
    mut routed: Routed,
    mut identified: Identified,
    holder: &mut Option<Arc<Identity>>,
) -> Result<(Routed, Identified), Rejection> {
    let services = calls.services;

    // A browser may keep sending an outdated token that the user cannot remove, so fall back to its session.
    if is_missing_or_invalid(&identified) && routed.find_session(services) {
        identified = routed.identify(services);
    }
    if matches!(identified, Err(Rejection::Auth(AuthError::Expired))) && routed.session.is_some() {
        let renewed = Box::pin(routed.renew_session(services, calls.cookies)).await;
        identified = renewed.and_then(|()| routed.identify(services));
    }

    let needs_service = routed.needs_issuer_service(services, &identified);
    let identified = match identified {
        _ if needs_service => match Box::pin(calls.identify(&mut routed)).await {
            Ok(identity) => {
                *holder = Some(Arc::clone(&identity));
                Box::pin(routed.authorize_service_identity(services, identity)).await
            }
            Err(rejection) => Err(rejection),
        },
        Err(Rejection::Auth(AuthError::NeedsIntrospection)) => {
            Box::pin(routed.introspect(services)).await.and_then(|()| routed.identify(services))
        }
        Err(Rejection::Auth(AuthError::WrongPassword)) => {
            let verified = Box::pin(routed.verify_password(services)).await;
            verified.map_err(Rejection::from).and_then(|()| routed.identify(services))
        }
        Err(Rejection::Auth(AuthError::UnknownKey)) => {
            return Box::pin(routed.wait_for_signing_key(services)).await;
        }
        other => other,
    };
    Ok((routed, identified))
}

/// Whether the request has no credential or an invalid one. False for a credential that only lacks
/// permission.
fn is_missing_or_invalid(identified: &Identified) -> bool {
    let Err(Rejection::Auth(error)) = identified else { return false };
    let is_invalid = error.oauth_error() == Some("invalid_token") && !error.is_forbidden();
    is_invalid || *error == AuthError::Missing
}

/// Whether the route accepts the issuer that introspects opaque tokens.
pub(super) fn allows_introspection(rule: &CredentialRule) -> bool {
    rule.verifiers.introspection_issuer().is_some_and(|issuer| rule.issuers.contains(issuer))
}

impl Routed {
    /// Tells a client without a credential which ones the route accepts.
    fn name_credentials(&self, rejection: Rejection) -> Rejection {
        match (rejection, self.rule.route.access.credentials()) {
            (Rejection::Auth(AuthError::Missing), Some(access))
                if access.login && self.is_from_unlisted_origin() =>
            {
                AuthError::UnlistedOrigin.into()
            }
            (Rejection::Auth(AuthError::Missing), Some(access)) => AuthError::required_by(access).into(),
            (other, _) => other,
        }
    }

    /// A suspended tenant can only read its usage.
    pub(super) fn reject_suspended(
        &self,
        services: &StepServices,
        identity: Option<&Identity>,
    ) -> Result<(), Rejection> {
        let tenant = identity.and_then(|identity| identity.tenant.as_ref());
        let is_usage_route = self.rule.usage.is_some();
        match tenant {
            Some(tenant) if !is_usage_route => services.tenants.reject_suspended(tenant),
            _ => Ok(()),
        }
    }

    /// Handles a token with an unknown key id, which the provider may have just published.
    async fn wait_for_signing_key(
        mut self,
        services: &StepServices,
    ) -> Result<(Self, Identified), Rejection> {
        let AccessRule::Credential(token) = &self.rule.access else {
            return Err(AuthError::UnknownKey.into());
        };
        // Only a leader fetches keys. The token may be valid, and a 401 would make its client discard it.
        if services.freshness.has_no_quorum() {
            return Err(Rejection::StaleView);
        }

        let client = self.received.address().into();
        let has_new_keys = services.new_keys.wait_for_new_keys(token.verifiers.since(), client).await;
        if has_new_keys {
            // The keys are part of the route's rule, so the request needs the rule of the new revision.
            let name = self.rule.route.name.clone();
            self = Self::find(services, self.received).await?;
            // The pre-auth quotas were charged for the original route.
            if self.rule.route.name != name {
                return Err(AuthError::UnknownKey.into());
            }
            let identified = self.identify(services);
            if !matches!(identified, Err(Rejection::Auth(AuthError::UnknownKey))) {
                return Ok((self, identified));
            }
        }

        // The key is still unknown. If an issuer's keys cannot be fetched, the error blames the provider.
        let issuers = self.rule.route.access.credentials().map(|access| access.issuers.as_slice());
        let error = services.new_keys.rejection(issuers.unwrap_or_default());
        Ok((self, Err(error.into())))
    }

    /// The request's token or API key.
    fn credential(&self, places: &[CredentialLocation]) -> Result<Credential<'_>, AuthError> {
        credential::find(places, self.received.headers(), self.received.query())
    }

    /// `None` for a trusted proxy, whose certificate does not identify the clients behind it.
    #[inline]
    pub(super) fn client_certificate(&self) -> Option<&PeerCertificate> {
        let caller = &self.received.arrival().caller;
        if caller.is_trusted { None } else { caller.certificate.as_ref() }
    }

    /// Sends the token to its provider's introspection endpoint.
    async fn introspect(&mut self, services: &StepServices) -> Result<(), Rejection> {
        let AccessRule::Credential(rule) = &self.rule.access else { return Ok(()) };
        if !allows_introspection(rule) {
            return Err(UNACCEPTED_CREDENTIAL.into());
        }

        let credential = self.credential(&rule.locations);
        let client = self.received.address().into();
        let introspected =
            services.tokens.introspect(&rule.verifiers, &rule.locations, credential, client).await;
        self.verification = Some(Box::new(introspected));
        Ok(())
    }

    /// Whose credential was rejected, if the gateway knows it.
    fn holder_of_rejected(&self, services: &StepServices, rejection: &Rejection) -> Option<Arc<Identity>> {
        let (AccessRule::Credential(rule), Rejection::Auth(error)) = (&self.rule.access, rejection) else {
            return None;
        };

        if let Some(session) = &self.session {
            let login = self.login()?.login;
            let (identity, _) = session.identity(&rule.verifiers, login, services.world.clock.wall()).ok()?;
            return Some(Arc::new(identity));
        }

        let certificate = self.client_certificate();
        let credential = self.credential(&rule.locations);
        services.tokens.holder_of_rejected(rule, credential, certificate, error, services.world.clock.wall())
    }

    /// Authenticates the request. It uses the session if one was found, and calls no other service.
    fn identify(&mut self, services: &StepServices) -> Identified {
        if matches!(self.rule.access, AccessRule::Public) {
            return Ok(None);
        }
        if !services.freshness.trusts(self.rule.route.access.serve_stale_for()) {
            return Err(Rejection::StaleView);
        }

        // Routing by claims or introspection may have verified the token already.
        let verification = self.verification.take().map(|verification| *verification);
        let now = services.world.clock.wall();
        if let Some(session) = &self.session {
            let RouteLogin { access, login, forwarded, .. } = self.login().ok_or(AuthError::Missing)?;
            return Ok(Some(services.tokens.authenticate_session(access, login, session, forwarded, now)?));
        }

        let certificate = self.client_certificate();
        let credential = |places: &[CredentialLocation]| self.credential(places);
        let identity = match self.identify_user() {
            Some(user) => Some(user?),
            None => {
                services.tokens.authenticate(&self.rule.access, credential, verification, certificate, now)?
            }
        };
        // Only a public route yields `None`. A missing credential is an error, which the caller may waive.
        let Some(identity) = identity else { return Ok(None) };

        if identity.is_id_token {
            return Err(AuthError::Unsupported { reason: "an ID token is not an access token" }.into());
        }
        // The route may have matched on the claims of another credential in the request.
        if let Some((claim, values)) = identity.unmet(&self.rule.route.matches.claims) {
            let wanted = values.iter().map(|value| value.as_str().into()).collect();
            return Err(AuthError::WrongClaim { claim: claim.as_str().into(), wanted }.into());
        }
        Ok(Some(identity))
    }
}
