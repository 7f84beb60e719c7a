//! Why an attempt has produced no content, and what that means for other requests. Pure.

use llm::ProviderError;
use message::rejection::{Fault, Rejection};

use crate::upstream::endpoints::CooldownCause;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum AttemptFailure {
    /// The request itself is at fault.
    Request,
    Status(ProviderError),
    /// An error inside a response with status 200.
    ErrorEvent,
    /// The body has ended or broken before any content.
    Incomplete,
    /// The attempt has timed out. Like the following variants, it has its label.
    Timeout(&'static str),
    Connection(&'static str),
    /// This node could not send the request, for example because the tenant has no connection left.
    Local(&'static str),
}

impl AttemptFailure {
    pub(super) fn of_rejection(rejection: &Rejection) -> Self {
        match rejection.fault() {
            Fault::Client => Self::Request,
            Fault::Gateway => Self::Local(rejection.slug()),
            Fault::Upstream if matches!(rejection, Rejection::UpstreamSlow { .. }) => {
                Self::Timeout(rejection.slug())
            }
            Fault::Upstream => Self::Connection(rejection.slug()),
        }
    }

    pub(super) fn of_status(error: ProviderError, uses_client_key: bool) -> Self {
        match error {
            ProviderError::InvalidRequest => Self::Request,
            // An invalid key must not give a client access to the operator's account at a fallback.
            ProviderError::Account
            | ProviderError::Forbidden
            | ProviderError::UnknownModel
            | ProviderError::NotFound
                if uses_client_key =>
            {
                Self::Request
            }
            ProviderError::RateLimited if uses_client_key => Self::Status(ProviderError::RequestLimited),
            error => Self::Status(error),
        }
    }

    /// Whether a provider that has received the request may charge for it. An error response is free.
    pub(super) fn may_have_cost(self) -> bool {
        matches!(self, Self::Timeout(_) | Self::Connection(_) | Self::Incomplete)
    }

    /// For the access log and the metrics.
    pub(super) fn label(self) -> &'static str {
        match self {
            Self::Status(ProviderError::RateLimited | ProviderError::RequestLimited) => "429",
            Self::Status(ProviderError::Unavailable) => "5xx",
            Self::Status(ProviderError::Account) => "provider-account",
            Self::Status(ProviderError::ForeignContent) => "foreign-content",
            Self::Status(_) | Self::Request => "4xx",
            Self::ErrorEvent => "error-event",
            Self::Incomplete => "incomplete",
            Self::Timeout(label) | Self::Connection(label) | Self::Local(label) => label,
        }
    }

    /// `None`: the failure is specific to this request, and must not move the traffic of other tenants.
    ///
    /// `names_resource`: the client has chosen an ID, or a model name that matches a pattern.
    pub(super) fn cooldown_cause(self, names_resource: bool) -> Option<CooldownCause> {
        match self {
            Self::Request
            | Self::Local(_)
            | Self::Status(
                ProviderError::ForeignContent | ProviderError::NotFound | ProviderError::RequestLimited,
            ) => None,
            Self::Status(ProviderError::Forbidden | ProviderError::UnknownModel) if names_resource => None,
            Self::Status(ProviderError::Account | ProviderError::UnknownModel) => {
                Some(CooldownCause::Account)
            }
            Self::Timeout(_) => Some(CooldownCause::Timeout),
            _ => Some(CooldownCause::Error),
        }
    }
}
