//! Discards an invalid credential at a location with `ignore_invalid`.
//!
//! It is removed from the request itself, so no auth service, expression, mirror or upstream sees it.

use auth::{AccessRule, AuthError};
use http::StatusCode;
use message::credential;
use message::rejection::{AuthService, Rejection};

use crate::steps::Routed;

impl Routed {
    /// The index of the location whose credential caused `rejection`, if the route ignores that.
    pub(super) fn ignorable_location(&self, rejection: &Rejection) -> Option<usize> {
        let AccessRule::Credential(access) = &self.rule.access else { return None };
        let sources = &self.rule.route.access.credentials()?.credential_from;
        if !is_invalid_credential(rejection) || !sources.iter().any(|source| source.ignore_invalid) {
            return None;
        }

        let index = credential::position(&access.locations, self.received.headers(), self.received.query())?;
        sources.get(index)?.ignore_invalid.then_some(index)
    }

    /// Removes the credential at a location, and forgets what was learned from it.
    pub(super) fn discard_credential(&mut self, index: usize) {
        let AccessRule::Credential(access) = &self.rule.access else { return };
        self.received.remove_credential(&access.locations[index]);
        self.verification = None;
        // A later location takes precedence over a login session.
        self.session = None;
    }
}

/// False for a credential that only lacks permission, and for one that could not be verified.
fn is_invalid_credential(rejection: &Rejection) -> bool {
    match rejection {
        Rejection::Auth(AuthError::WrongPassword) => true,
        Rejection::Auth(error) => error.oauth_error() == Some("invalid_token") && !error.is_forbidden(),
        Rejection::ForwardAuthDenied { service: AuthService::Issuer, answer } => {
            answer.status() == StatusCode::UNAUTHORIZED || answer.status().is_redirection()
        }
        // The issuer's service has returned 401, and has a `login_url`.
        Rejection::LoginRequired { .. } => true,
        _ => false,
    }
}
