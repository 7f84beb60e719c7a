//! The authentication step: tokens, API keys, client certificates, browser login sessions and forward auth.

mod session;

use std::sync::Arc;

use auth::{AccessRule, AuthError, Credential, Identity};
use config::access::CredentialLocation;
use http::HeaderValue;
use message::credential;
use message::rejection::Rejection;

pub use self::session::RouteLogin;
use super::{Authenticated, PreAuthLimited, Routed, StepServices, UNACCEPTED_CREDENTIAL, owner_of};

/// A request whose credential was not accepted, whose tenant is suspended, or whose route has forward auth.
#[derive(Debug)]
pub struct PendingAuthentication {
    limited: PreAuthLimited,
    /// The result of verifying the request's own credential.
    who: Result<Option<Arc<Identity>>, Rejection>,
}

impl Authenticated {
    /// Verifies the credential if the route requires one. The node's view of the cluster must be recent enough to include
    /// revocations.
    ///
    /// # Errors
    /// The decision may need another service.
    pub fn locally(
        checks: &StepServices,
        mut limited: PreAuthLimited,
    ) -> Result<Self, Box<PendingAuthentication>> {
        match limited.routed.identify(checks) {
            Ok(identity)
                if limited.routed.rule.forward_auth.is_none()
                    && limited.routed.reject_suspended(checks, identity.as_deref()).is_ok() =>
            {
                Ok(Self { limited, identity, forward_auth_headers: None })
            }
            who => Err(Box::new(PendingAuthentication { limited, who })),
        }
    }

    /// Checks the credential again, after a request may have queued for minutes. A token that has only expired meanwhile is accepted.
    pub(super) fn reject_if_revoked(&mut self, checks: &StepServices) -> Result<(), Rejection> {
        let is_api_key = self.identity.as_ref().is_some_and(|identity| identity.key.is_some());
        match self.limited.routed.identify(checks) {
            Err(Rejection::Auth(error)) if is_api_key || error == AuthError::Revoked => Err(error.into()),
            _ => self.limited.routed.reject_suspended(checks, self.identity.as_deref()),
        }
    }
}

impl PendingAuthentication {
    pub fn routed(&self) -> &Routed {
        &self.limited.routed
    }

    /// Tries the session, introspection and new keys, and then calls the route's forward-auth service.
    ///
    /// The cookies of a renewed session are added to `cookies`, even if the request is then rejected. Likewise, `holder` is
    /// set to the identity of a known credential.
    ///
    /// # Errors
    /// The view is stale, the credential is rejected, its tenant is suspended, or forward auth denies the request.
    pub async fn complete(
        self,
        checks: &StepServices,
        cookies: &mut Vec<HeaderValue>,
        holder: &mut Option<Arc<Identity>>,
    ) -> Result<Authenticated, Rejection> {
        let Self { mut limited, mut who } = self;
        if matches!(who, Err(Rejection::StaleView)) && Box::pin(checks.freshness.wait_for_renewal()).await {
            // The renewed lease vouches for the newest revision, whose route may have other access rules.
            let route = limited.routed.rule.route.clone();
            limited.routed = Box::pin(Routed::find(checks, limited.routed.received)).await?;
            if limited.routed.rule.route == route {
                who = limited.routed.identify(checks);
            }
        }
        // A browser may keep sending an outdated token that the user cannot remove, so fall back to its
        // session.
        let is_unauthenticated = matches!(&who, Err(Rejection::Auth(why)) if why.oauth_error() == Some("invalid_token") && !why.is_forbidden()
            || *why == AuthError::Missing);
        if is_unauthenticated && limited.routed.find_session(checks) {
            who = limited.routed.identify(checks);
        }
        if matches!(who, Err(Rejection::Auth(AuthError::Expired))) && limited.routed.session.is_some() {
            Box::pin(limited.routed.renew_session(checks, cookies)).await?;
            who = limited.routed.identify(checks);
        }
        let who = match who {
            Err(Rejection::Auth(AuthError::NeedsIntrospection)) => {
                Box::pin(limited.routed.introspect(checks)).await?;
                limited.routed.identify(checks)
            }
            Err(Rejection::Auth(AuthError::UnknownKey)) => {
                limited.routed = Box::pin(limited.routed.find_key(checks)).await?;
                limited.routed.identify(checks)
            }
            who => who,
        };
        let who = who.or_else(|rejection| limited.routed.continue_anonymously(rejection).map(|()| None));
        *holder = match &who {
            Ok(identity) => identity.clone(),
            Err(rejection) => limited.routed.holder_of_rejected(checks, rejection),
        };
        let identity = who?;
        limited.routed.reject_suspended(checks, identity.as_deref())?;
        let Routed { rule, received, .. } = &limited.routed;
        let permitted = match &rule.forward_auth {
            None => None,
            Some(forward_auth) => {
                let verified = limited.routed.verified_source();
                let mut question = forward_auth.request(rule, received, identity.as_deref(), verified);
                question.extensions.insert(owner_of(identity.as_deref(), rule));
                let arrival = received.arrival().clone();
                Some(Box::new(checks.forward_auth.authorize(Arc::clone(rule), question, arrival).await?))
            }
        };
        Ok(Authenticated { limited, identity, forward_auth_headers: permitted })
    }
}

impl Routed {
    /// A suspended tenant can only read its usage.
    pub(super) fn reject_suspended(
        &self,
        checks: &StepServices,
        identity: Option<&Identity>,
    ) -> Result<(), Rejection> {
        let tenant =
            identity.and_then(|identity| identity.tenant.as_ref()).filter(|_| self.rule.usage.is_none());
        tenant.map_or(Ok(()), |tenant| checks.tenants.reject_suspended(tenant))
    }

    /// Handles a token with an unknown key id, which the provider may have just published.
    async fn find_key(mut self, checks: &StepServices) -> Result<Self, Rejection> {
        let AccessRule::Token(token) = &self.rule.access else { return Ok(self) };
        // Only a leader fetches keys. The token may be valid, and a 401 would make its client discard it.
        if checks.freshness.has_no_quorum() {
            return Err(Rejection::StaleView);
        }
        if checks.new_keys.wait_for_new_keys(token.verifiers.since(), self.received.address().into()).await {
            let name = self.rule.route.name.clone();
            self = Self::find(checks, self.received).await?;
            // The pre-auth quotas were charged for the original route.
            if self.rule.route.name != name {
                return Err(AuthError::UnknownKey.into());
            }
            if !matches!(self.identify(checks), Err(Rejection::Auth(AuthError::UnknownKey))) {
                return Ok(self);
            }
        }
        let issuers = self.rule.route.access.token().map(|access| access.issuers.as_slice());
        Err(checks.new_keys.rejection(issuers.unwrap_or_default()).into())
    }

    /// The request's token or API key.
    fn credential(&self, places: &[CredentialLocation]) -> Result<Credential<'_>, AuthError> {
        credential::find(places, self.received.headers(), self.received.query())
    }

    /// Sends the token to its provider's introspection endpoint.
    async fn introspect(&mut self, checks: &StepServices) -> Result<(), Rejection> {
        if let AccessRule::Token(rule) = &self.rule.access {
            if !rule.verifiers.introspection_issuer().is_some_and(|issuer| rule.issuers.contains(issuer)) {
                return Err(UNACCEPTED_CREDENTIAL.into());
            }
            let credential = self.credential(&rule.locations);
            let client = self.received.address().into();
            let introspected =
                checks.tokens.introspect(&rule.verifiers, &rule.locations, credential, client).await;
            self.verification = Some(Box::new(introspected));
        }
        Ok(())
    }

    /// Whose credential was rejected, if the gateway knows it.
    fn holder_of_rejected(&self, checks: &StepServices, rejection: &Rejection) -> Option<Arc<Identity>> {
        let (AccessRule::Token(rule), Rejection::Auth(error)) = (&self.rule.access, rejection) else {
            return None;
        };
        if let Some(session) = &self.session {
            let login = self.login()?.login;
            let (identity, _) = session.identity(&rule.verifiers, login, checks.world.clock.wall()).ok()?;
            return Some(Arc::new(identity));
        }
        let caller = &self.received.arrival().caller;
        let certificate = caller.certificate.as_ref().filter(|_| !caller.is_trusted);
        let credential = self.credential(&rule.locations);
        checks.tokens.holder_of_rejected(rule, credential, certificate, error, checks.world.clock.wall())
    }

    /// Authenticates the request. `None`: the route is public.
    fn identify(&mut self, checks: &StepServices) -> Result<Option<Arc<Identity>>, Rejection> {
        if matches!(self.rule.access, AccessRule::Public) {
            return Ok(None);
        }
        if !checks.freshness.trusts(self.rule.route.access.serve_stale_for()) {
            return Err(Rejection::StaleView);
        }
        let looked = self.verification.take().map(|verification| *verification);
        let now = checks.world.clock.wall();
        if let Some(session) = &self.session {
            let RouteLogin { access, login, forwarded, .. } = self.login().ok_or(AuthError::Missing)?;
            return Ok(Some(checks.tokens.authenticate_session(access, login, session, forwarded, now)?));
        }
        // A trusted proxy's certificate does not identify the clients behind it.
        let caller = &self.received.arrival().caller;
        let certificate = caller.certificate.as_ref().filter(|_| !caller.is_trusted);
        let credential = |places: &[CredentialLocation]| self.credential(places);
        let who = checks.tokens.authenticate(&self.rule.access, credential, looked, certificate, now)?;
        if who.as_ref().is_some_and(|who| who.is_id_token) {
            return Err(AuthError::Unsupported { reason: "an ID token is not an access token" }.into());
        }
        // The route may have matched on the claims of another credential in the request.
        let unmet = who.as_ref().and_then(|who| who.unmet(&self.rule.route.matches.claims));
        match unmet {
            Some((claim, texts)) => {
                let wanted = texts.iter().map(|text| text.as_str().into()).collect();
                Err(AuthError::WrongClaim { claim: claim.as_str().into(), wanted }.into())
            }
            None => Ok(who),
        }
    }
}
