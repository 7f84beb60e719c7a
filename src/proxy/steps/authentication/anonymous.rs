//! Requests without a credential, on a route with `access.optional` or `contract.allow_anonymous`.

use auth::{AccessRule, AuthError};
use message::credential::{self, Sources};
use message::rejection::Rejection;

use crate::steps::Routed;

/// What a request needs, according to its route and the operation of its contract.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum CredentialNeed {
    Required,
    /// An invalid credential is rejected, so that its client notices.
    Optional,
    /// The operation takes no credential, so an invalid one is ignored.
    Unused,
}

impl Routed {
    pub(super) fn credential_need(&self) -> CredentialNeed {
        if self.rule.anonymous.is_none() {
            return CredentialNeed::Required;
        }
        let Some(contract) = &self.rule.contract else { return CredentialNeed::Optional };

        let is_optional = self.rule.route.access.is_optional();
        match contract.find(&self.received) {
            Ok(Some(call)) if !call.operation.allows_anonymous() => CredentialNeed::Required,
            _ if is_optional => CredentialNeed::Optional,
            Ok(Some(call)) if call.operation.security.iter().all(|it| it.schemes.is_empty()) => {
                CredentialNeed::Unused
            }
            Ok(Some(_)) => CredentialNeed::Optional,
            Ok(None) | Err(_) => CredentialNeed::Required,
        }
    }

    /// Lets a request that failed authentication continue with the route's rule for anonymous callers.
    ///
    /// # Errors
    /// `rejection`, if the request needs a valid credential.
    pub(super) fn continue_anonymously(&mut self, rejection: Rejection) -> Result<(), Rejection> {
        let is_allowed = match self.credential_need() {
            CredentialNeed::Required => false,
            CredentialNeed::Optional => {
                matches!(rejection, Rejection::Auth(AuthError::Missing))
                    || self.has_only_empty_cookies(&rejection)
                    || self.has_only_lapsed_session(&rejection)
            }
            CredentialNeed::Unused => matches!(
                rejection,
                Rejection::Auth(_) | Rejection::ForwardAuthDenied { .. } | Rejection::LoginRequired { .. }
            ),
        };
        match self.rule.anonymous.clone() {
            Some(anonymous) if is_allowed => self.rule = anonymous,
            _ => return Err(rejection),
        }

        self.session = None;
        // No credential was accepted, so none is forwarded to the upstream.
        self.selected_sources = Some(Sources::default());
        Ok(())
    }

    /// Whether a request to an optional route was rejected only for an empty cookie, as a logout leaves it.
    fn has_only_empty_cookies(&self, rejection: &Rejection) -> bool {
        matches!(rejection, Rejection::Auth(AuthError::Malformed { .. }))
            && self.rule.route.access.is_optional()
            && self.has_no_credential()
    }

    /// Whether a request to an optional route has no credential but a login session that cannot be renewed.
    /// Its user cannot correct that, as an API client can.
    fn has_only_lapsed_session(&self, rejection: &Rejection) -> bool {
        let has_lapsed = match rejection {
            Rejection::Auth(error) => !error.is_forbidden(),
            other => matches!(other, Rejection::ProviderDown),
        };

        has_lapsed
            && self.session.is_some()
            && self.rule.route.access.is_optional()
            && self.has_no_credential()
    }

    /// Whether the route's credential locations hold nothing, or only empty cookies.
    fn has_no_credential(&self) -> bool {
        let AccessRule::Credential(access) = &self.rule.access else { return false };
        credential::is_absent(&access.locations, self.received.headers(), self.received.query())
    }
}
