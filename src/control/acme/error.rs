//! Why a step of ACME failed, and what that means for the order and for the other hosts.

use std::time::Duration;

use auth::tls::stored::{InvalidCertificate, SigningRequestError};
use config::printable;
use gateway_io::outbound::OutboundError;
use gateway_io::outbound::credentials::CredentialsError;
use http::StatusCode;
use instant_acme::Problem;
use state::proposal::ProposeError;

const SUMMARY_CHARS_MAX: usize = 500;
/// A CA does not say in a standard way what a rate limit counts. At Let's Encrypt, the limits of an account
/// or an address admit the next request within this time, whereas those of a domain last from 12 minutes to
/// days.
const SHARED_RATE_LIMIT_MAX: Duration = Duration::from_mins(1);

#[derive(Debug, thiserror::Error)]
pub enum AcmeError {
    #[error("cannot reach the CA: {0}")]
    Unreachable(Box<OutboundError>),
    #[error("the CA responded with {status}{}", describe(problem.as_deref()))]
    Status { status: StatusCode, problem: Option<Box<Problem>>, retry_after: Option<Duration> },
    #[error(
        "the CA rejected the order{}; check that port 80 of the host reaches this cluster",
        describe(.0.as_deref())
    )]
    Invalid(Option<Box<Problem>>),
    #[error("the CA has not completed the order yet")]
    Pending { retry_after: Option<Duration> },
    #[error("the CA has deactivated the account, so the cluster creates a new one")]
    AccountDeactivated,
    #[error("the CA offers no HTTP-01 challenge")]
    NoChallenge,
    #[error("the CA's URL {0:?} is not valid, or does not use HTTPS")]
    Url(String),
    #[error("unexpected response from the CA: {0}")]
    Protocol(Box<instant_acme::Error>),
    #[error("the CA's certificate is unusable: {0}")]
    Certificate(#[from] InvalidCertificate),
    #[error("the CA's certificate is for another host, or has expired")]
    WrongCertificate,
    #[error("the CA's response is too large to store")]
    TooLarge,
    #[error(transparent)]
    SigningRequest(#[from] SigningRequestError),
    #[error("acme.external_account: {0}")]
    Secret(#[from] CredentialsError),
    #[error("acme.external_account: the HMAC key is not in base64url")]
    HmacKey,
    #[error(transparent)]
    Commit(#[from] ProposeError),
}

fn describe(problem: Option<&Problem>) -> String {
    let Some(problem) = problem else { return String::new() };
    let details = problem.detail.iter().chain(problem.subproblems.iter().flat_map(|it| &it.detail));
    kind(problem).into_iter().chain(details.map(String::as_str)).flat_map(|part| [": ", part]).collect()
}

/// The error type of RFC 8555 section 6.7, such as `rateLimited`.
pub fn kind(problem: &Problem) -> Option<&str> {
    problem.r#type.as_deref()?.strip_prefix("urn:ietf:params:acme:error:")
}

impl From<instant_acme::Error> for AcmeError {
    fn from(error: instant_acme::Error) -> Self {
        match error {
            // The transport's own errors pass through the library.
            instant_acme::Error::Other(error) => match error.downcast::<Self>() {
                Ok(error) => *error,
                Err(error) => Self::Protocol(Box::new(instant_acme::Error::Other(error))),
            },
            instant_acme::Error::Api(problem) if kind(&problem) != Some("badNonce") => {
                Self::Invalid(Some(Box::new(problem)))
            }
            error => Self::Protocol(Box::new(error)),
        }
    }
}

impl AcmeError {
    /// One line of bounded length, whatever the CA has sent.
    pub fn summary(&self) -> String {
        printable::line(&self.to_string()).chars().take(SUMMARY_CHARS_MAX).collect()
    }

    pub fn retry_after(&self) -> Option<Duration> {
        match self {
            Self::Status { retry_after, .. } | Self::Pending { retry_after } => *retry_after,
            _ => None,
        }
    }

    fn has_kind(&self, name: &str) -> bool {
        matches!(self, Self::Status { problem: Some(problem), .. } if kind(problem) == Some(name))
    }

    /// Whether the account must be replaced.
    pub fn is_account_lost(&self) -> bool {
        self.has_kind("accountDoesNotExist") || matches!(self, Self::AccountDeactivated)
    }

    pub fn is_unauthorized(&self) -> bool {
        self.has_kind("unauthorized")
    }

    pub fn is_brief_rate_limit(&self) -> bool {
        self.is_rate_limit() && self.retry_after().is_some_and(|delay| delay <= SHARED_RATE_LIMIT_MAX)
    }

    fn is_rate_limit(&self) -> bool {
        self.has_kind("rateLimited")
            || matches!(self, Self::Status { status: StatusCode::TOO_MANY_REQUESTS, .. })
    }

    /// Whether the same order can still succeed.
    pub fn is_transient(&self) -> bool {
        match self {
            Self::Status { status, .. } => status.is_server_error() || self.is_rate_limit(),
            Self::Unreachable(_) | Self::Pending { .. } | Self::Protocol(_) | Self::Commit(_) => true,
            _ => false,
        }
    }

    /// Whether an error in one host's order would also fail the others.
    pub fn affects_all_hosts(&self) -> bool {
        match self {
            Self::Status { status: StatusCode::SERVICE_UNAVAILABLE, .. }
            // Without a problem document, it comes from a proxy in front of the CA, which counts all
            // requests.
            | Self::Status { status: StatusCode::TOO_MANY_REQUESTS, problem: None, .. }
            | Self::Unreachable(_)
            | Self::Commit(_) => true,
            _ => self.is_brief_rate_limit() || self.is_account_lost(),
        }
    }
}
