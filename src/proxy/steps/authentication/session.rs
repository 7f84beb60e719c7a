//! Authentication by a browser login session, and its renewal.

use std::sync::Arc;

use auth::login::{CookieCipher, Login, LoginError, Session};
use auth::{AccessRule, AuthError, CredentialRule, Verifiers};
use config::access::SessionToken;
use http::header::{self, HeaderValue};
use message::cross_origin;
use message::received::Received;
use message::rejection::Rejection;

use crate::steps::{Routed, StepServices};

impl StepServices {
    /// Builds a session from a provider's tokens with `build`. If the provider has just rotated its keys,
    /// waits for them.
    ///
    /// # Errors
    /// If the ID token is invalid. The reason is logged.
    pub async fn validate_session(
        &self,
        verifiers: &Verifiers,
        login: &Login,
        received: &Received,
        build: impl Fn(&Verifiers) -> Result<Session, AuthError>,
    ) -> Result<Session, Rejection> {
        let mut session = build(verifiers);
        if session == Err(AuthError::UnknownKey)
            && self.new_keys.wait_for_new_keys(verifiers.since(), received.address().into()).await
        {
            let cohort = self.routes.cohort(received);
            let common = self.routes.common(cohort.as_ref()).ok_or(Rejection::NoConfiguration)?;
            session = build(&common.verifiers);
        }

        session.map_err(|error| match error {
            AuthError::Unusable { .. } | AuthError::Login(_) => error.into(),
            error => {
                tracing::warn!(login = %login.id, %error, "the provider's ID token failed validation");
                LoginError::InvalidIdToken.into()
            }
        })
    }
}

/// A route's browser login.
pub struct RouteLogin<'r> {
    pub access: &'r CredentialRule,
    pub login: &'r Arc<Login>,
    /// Applies until the cookie key is first rotated.
    pub initial_cipher: CookieCipher,
    /// The token that the upstream may receive.
    pub forwarded: SessionToken,
}

impl Routed {
    /// `None`: the route has no login, or this node cannot use it.
    pub fn login(&self) -> Option<RouteLogin<'_>> {
        let AccessRule::Credential(access) = &self.rule.access else { return None };
        let rule = access.login.as_ref()?;
        let settings = self.rule.route.access.credentials()?;

        let mut logins = access.verifiers.logins();
        let login = logins.find(|it| it.id.issuer == rule.issuer && it.id.client == settings.login_client)?;
        Some(RouteLogin {
            access,
            login,
            initial_cipher: rule.cookie_cipher,
            forwarded: settings.session_token,
        })
    }

    /// Whether the request would let a page of another origin act as the logged-in user, although the route's
    /// `cors` does not allow that.
    pub(super) fn is_from_unlisted_origin(&self) -> bool {
        if !cross_origin::is_unsafe_from_other_origin(&self.received) {
            return false;
        }

        match (&self.rule.cors, self.received.headers().get(header::ORIGIN)) {
            (Some(cors), Some(origin)) => !cors.allows_credentials(origin),
            _ => true,
        }
    }

    /// Looks for a login session that the request may use, and returns whether there is one.
    pub(super) fn find_session(&mut self, services: &StepServices) -> bool {
        let Some(RouteLogin { login, initial_cipher, .. }) = self.login() else { return false };
        if self.is_from_unlisted_origin() {
            return false;
        }

        let cipher = services.tokens.cookie_cipher(initial_cipher);
        self.session = Session::find(cipher, &login.id, |name| self.received.cookie(name)).map(Box::new);
        self.session.is_some()
    }

    /// Renews the session at its provider, and adds the new session cookies to `cookies`.
    pub(super) async fn renew_session(
        &mut self,
        services: &StepServices,
        cookies: &mut Vec<HeaderValue>,
    ) -> Result<(), Rejection> {
        let Some(RouteLogin { access, login, initial_cipher, .. }) = self.login() else { return Ok(()) };
        let Some(session) = self.session.as_deref() else { return Ok(()) };

        // Read the cookie key before the wait. Otherwise a session that is renewed during a key rotation
        // would get the new key, and outlive the rotation.
        let cipher = services.tokens.cookie_cipher(initial_cipher);
        let tokens = services.logins.renew_session(login, session, self.received.address()).await?;
        let renew = |verifiers: &Verifiers| session.renewed(verifiers, login, &tokens);
        let mut renewed = services.validate_session(&access.verifiers, login, &self.received, renew).await?;

        let new_cookies =
            renewed.cookies(cipher, &login.id, &self.received.visit(), services.world.rng.as_ref())?;
        cookies.extend(
            new_cookies.into_iter().filter_map(|cookie| HeaderValue::try_from(cookie.into_bytes()).ok()),
        );
        self.session = Some(Box::new(renewed));
        Ok(())
    }

    /// The session's token for the upstream. `None`: the request carried its own credential.
    pub(in crate::steps) fn session_token(&self) -> Option<&str> {
        self.session.as_ref()?.token(self.login()?.forwarded)
    }
}
