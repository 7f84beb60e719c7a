//! Authentication and authorization errors. The log has the details; the client never learns which check an
//! invalid token failed, unless the token is of a kind that is not supported.

use std::borrow::Cow;
use std::sync::Arc;

use config::access::CredentialAccess;

use super::login::LoginError;

/// Why a request was not authenticated, or not allowed to use its route.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum AuthError {
    /// The request has no credential in any of the route's locations: 401.
    #[error("no credential")]
    Missing,
    /// `Missing` as the client sees it: 401.
    #[error("no credential")]
    Required {
        /// The credentials that the route accepts, such as "a token or an API key".
        accepted: Box<str>,
    },
    /// `Missing` for a request that may not use a login session: 401.
    #[error(
        "a login session is not accepted from this origin, unless `cors` lists it with `credentials: true`"
    )]
    UnlistedOrigin,
    /// The user is unknown, or the password is not the one that was verified for it: 401.
    #[error("wrong user name or password")]
    WrongPassword,
    /// The password was not verified, because the queue for hashes is full or slow: 503.
    #[error("too many passwords are waiting for verification")]
    TooManyPasswords,
    /// The value is not exactly one token or API key: 401.
    #[error("malformed token: {reason}")]
    Malformed {
        /// For the log.
        reason: &'static str,
    },
    /// The token is invalid: 401.
    #[error("invalid token: {reason}")]
    Invalid {
        /// For the log.
        reason: &'static str,
    },
    /// The token's algorithm or type is not accepted: 401. The client needs another kind of token, so it gets
    /// the reason.
    #[error("unsupported token: {reason}")]
    Unsupported { reason: &'static str },
    /// The token's key is not in the provider's JWKS, as far as this node knows: 401.
    #[error("invalid token: its key is not in the provider's JWKS")]
    UnknownKey,
    /// The token must be introspected first. Never returned to a client.
    #[error("the token has not been introspected")]
    NeedsIntrospection,
    /// The identity provider did not respond, or too many calls to it are in progress: 503.
    #[error("the identity provider is unavailable")]
    ProviderUnavailable,
    /// 401.
    #[error("expired credential")]
    Expired,
    /// 401.
    #[error("revoked credential")]
    Revoked,
    /// 401.
    #[error("paused API key")]
    Paused,
    /// A browser login or a session renewal failed.
    #[error(transparent)]
    Login(#[from] LoginError),
    /// It is valid, but lacks a scope: 403.
    #[error("the route requires {} of the scopes {needed:?}", if *is_one_enough { "one" } else { "all" })]
    InsufficientScope {
        /// The scopes that the route requires, sorted.
        needed: Arc<[Box<str>]>,
        /// Whether one of them is sufficient.
        is_one_enough: bool,
    },
    /// The credential is valid, but a claim does not have a required value: 403.
    #[error("the claim {claim:?} is none of {wanted:?}")]
    WrongClaim {
        claim: Box<str>,
        /// The allowed values.
        wanted: Arc<[Box<str>]>,
    },
    /// The credential is valid, but lacks a claim by which a quota of the route is keyed: 403.
    #[error(
        "a quota of this route is keyed by {}, which the credential lacks",
        claim.as_ref().map_or("tenant".to_owned(), |claim| format!("the claim {claim:?}"))
    )]
    MissingClaim {
        /// The claim's name in the issuer's configuration. `None`: the credential is an API key or a
        /// certificate without a tenant.
        claim: Option<Arc<str>>,
    },
    /// This node lacks what it needs to check the request, such as a key: 503, since the token may be valid.
    #[error("this node cannot use {what}; see `quorumgate status`")]
    Unusable {
        /// For the log.
        what: &'static str,
    },
}

impl AuthError {
    /// The error for a request without a credential. It names only those that the route accepts.
    pub fn required_by(access: &CredentialAccess) -> Self {
        let kinds = [
            (!access.issuers.is_empty()).then_some("a token"),
            access.api_keys.then_some("an API key"),
            access.client_certificates.then_some("a client certificate"),
            access.basic_auth.is_some().then_some("a user name and a password"),
        ];
        let accepted: Vec<&str> = kinds.into_iter().flatten().collect();
        Self::Required { accepted: accepted.join(" or ").into() }
    }

    /// Whether the client is authenticated but not authorized (403), rather than unauthenticated (401).
    pub fn is_forbidden(&self) -> bool {
        matches!(self, Self::InsufficientScope { .. } | Self::WrongClaim { .. } | Self::MissingClaim { .. })
    }

    /// The `error` of a `WWW-Authenticate` header (RFC 6750 section 3.1). None if no token was sent.
    pub fn oauth_error(&self) -> Option<&'static str> {
        match self {
            Self::Missing
            | Self::Login(_)
            | Self::Required { .. }
            | Self::UnlistedOrigin
            | Self::WrongPassword
            | Self::TooManyPasswords => None,
            Self::Malformed { .. }
            | Self::Invalid { .. }
            | Self::Unsupported { .. }
            | Self::UnknownKey
            | Self::Expired
            | Self::Revoked
            | Self::Paused => Some("invalid_token"),
            Self::InsufficientScope { .. } => Some("insufficient_scope"),
            // RFC 6750 has no error for these cases. This one is the closest: another token is needed.
            Self::WrongClaim { .. } | Self::MissingClaim { .. } => Some("invalid_token"),
            Self::Unusable { .. } | Self::NeedsIntrospection | Self::ProviderUnavailable => None,
        }
    }

    /// The detail for the client.
    pub fn client_detail(&self) -> Cow<'static, str> {
        match self {
            Self::Missing => Cow::Borrowed("this route requires a credential"),
            Self::Required { accepted } => Cow::Owned(format!("this route requires {accepted}")),
            Self::UnlistedOrigin | Self::WrongPassword | Self::TooManyPasswords => {
                Cow::Owned(self.to_string())
            }
            Self::Malformed { .. } => Cow::Borrowed("the credential is not a well-formed token or API key"),
            Self::Invalid { .. } | Self::UnknownKey => Cow::Borrowed("the token is not valid here"),
            Self::Unsupported { reason } => Cow::Borrowed(*reason),
            Self::Login(error) => Cow::Owned(error.to_string()),
            Self::Expired => Cow::Borrowed("the token has expired"),
            Self::Revoked => Cow::Borrowed("the token was revoked"),
            Self::Paused => Cow::Borrowed("the API key is paused"),
            Self::InsufficientScope { needed, is_one_enough } => {
                let count = if *is_one_enough { "one" } else { "all" };
                Cow::Owned(format!("this route requires {count} of the scopes: {}", needed.join(" ")))
            }
            Self::WrongClaim { claim, wanted } => Cow::Owned(format!(
                "this route requires the claim `{claim}` to be one of: {}",
                wanted.join(", ")
            )),
            Self::MissingClaim { claim: None } => {
                "this route has a per-tenant quota, but the credential has no tenant".into()
            }
            Self::MissingClaim { claim: Some(claim) } => Cow::Owned(format!(
                "a quota of this route requires the claim `{claim}`, which is missing or invalid in the token"
            )),
            Self::Unusable { .. } => Cow::Borrowed("this node cannot authenticate the request"),
            Self::NeedsIntrospection | Self::ProviderUnavailable => {
                Cow::Borrowed("the authentication service is unavailable")
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_client_does_not_learn_which_check_failed() {
        let rejection = AuthError::Invalid { reason: "the signature does not match" };
        assert!(rejection.to_string().contains("signature"));
        assert!(!rejection.client_detail().contains("signature"));
    }

    #[test]
    fn only_authenticated_clients_are_forbidden() {
        let needed: Arc<[Box<str>]> = Arc::from(["a".into()]);
        assert!(AuthError::InsufficientScope { needed, is_one_enough: false }.is_forbidden());
        assert!(AuthError::MissingClaim { claim: None }.is_forbidden());
        assert!(!AuthError::Expired.is_forbidden());
        assert!(!AuthError::Missing.is_forbidden());
    }
}
