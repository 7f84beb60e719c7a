//! Why the gateway responded instead of the upstream.
//!
//! The `Display` text is for logs. Clients see the [`ProblemType`] and [`Rejection::detail`].

mod account;
mod auth_service;
mod contract;
mod expression;
mod meter;
mod problem_type;
mod quota_service;
#[cfg(test)]
mod reference;
mod setting;

use std::borrow::Cow;
use std::sync::Arc;
use std::time::Duration;

use auth::AuthError;
use auth::login::LoginError;
use bytes::Bytes;
use config::ids::{QuotaName, UpstreamName, VersionName};
use gateway_io::outbound::credentials::CredentialsError;
use http::{Method, Response, StatusCode};
use quota::{QuotaError, QuotaRule, Violation};

pub use self::account::{AccountRejection, AccountViolation};
pub use self::auth_service::{AuthService, InvalidDecision};
pub use self::contract::{ContractViolation, InputError};
pub use self::expression::{ExpressionRejection, RuleResponse};
pub use self::meter::{AllowedModels, MeterError, excerpt};
pub use self::problem_type::{GrpcCode, ProblemType};
pub use self::quota_service::CallError;
pub use self::setting::{AddressList, MismatchedSetting, RouteMismatch, UpstreamLimit};

/// Whose fault a rejection is. Determines the log level.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Fault {
    Client,
    /// An upstream, an identity provider, a forward-auth service or a caller of the quota service.
    Upstream,
    /// The gateway or its cluster.
    Gateway,
}

/// Why a request with an `Idempotency-Key` was not sent to the upstream.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum IdempotencyConflict {
    #[error("a request with this Idempotency-Key is still in progress")]
    InProgress,
    #[error("this Idempotency-Key was already used for a different request")]
    KeyReused,
    #[error(
        "a request with this Idempotency-Key was sent to the upstream, but its outcome is unknown or \
         belongs to other credentials"
    )]
    OutcomeUnknown,
    #[error("the request was already executed, but its response was too large to store")]
    ResponseNotStored,
    #[error("the cluster could not check the Idempotency-Key in time, so the request was not sent")]
    Undecided,
    #[error("the cluster has not confirmed the report in time; repeat it with the same Idempotency-Key")]
    ReportUndecided,
    #[error("the caller's share of the idempotency store is used up, so the request was not sent")]
    TooManyKeys,
}

impl From<IdempotencyConflict> for Rejection {
    fn from(repeated: IdempotencyConflict) -> Self {
        Self::Idempotency(repeated)
    }
}

/// Why the gateway responded instead of the upstream. docs/reference/errors.md describes each case for
/// clients.
#[derive(Debug, thiserror::Error)]
pub enum Rejection {
    /// The request is invalid or ambiguous. The client sees `why`.
    #[error("malformed request: {why}")]
    Malformed { why: &'static str },
    #[error("more than {fields_max} request headers")]
    TooManyHeaders { fields_max: usize },
    #[error("request body larger than {bytes_max} bytes")]
    BodyTooLarge { bytes_max: u64 },
    #[error("timed out reading the request body")]
    BodyTooSlow,
    /// The client never reads the response.
    #[error("client disconnected while sending the request body")]
    ClientGone,
    /// The client sees `what`.
    #[error("not supported: {what}")]
    NotSupported { what: &'static str },
    #[error("unsupported Expect header")]
    ExpectationFailed,

    #[error("no gateway configuration has been applied yet")]
    NoConfiguration,
    /// The request needs a part of the configuration that this node cannot use.
    #[error("this node cannot use {what}; see its status for the reason")]
    IncompleteConfiguration { what: &'static str },
    /// The node may have missed a revocation or a configuration change.
    #[error("this node's view of the cluster is stale")]
    StaleView,

    #[error("no route for {method} {path}")]
    NoRoute { method: Method, path: String },
    #[error("{}", .0.why)]
    RouteMismatch(Box<RouteMismatch>),
    #[error("{why}")]
    Misdirected { why: &'static str },
    #[error("{why}")]
    ClientCertificate { why: &'static str, virtual_host: Box<str>, is_required: bool },
    /// Routes match the host and path, but not the method. `allowed` is sorted and has no duplicates.
    #[error("method {method} not allowed (allowed: {})", allowed.join(", "))]
    MethodNotAllowed { method: Method, allowed: Vec<String> },
    #[error("API version {version} has been retired")]
    VersionGone { version: VersionName },
    #[error("no upstream of the route serves the request's partition")]
    NoPartition,
    #[error("the route has no valid backend for this request")]
    NoBackend,

    #[error("{list}")]
    AddressDenied { list: Arc<AddressList> },
    /// One of the request's [unverified clients](crate::received::Received::unverified_clients) is excluded.
    #[error(
        "a proxy reports a client address that is not allowed, and `trusted_proxies` does not cover that report"
    )]
    UnlistedProxy,
    /// The credential is missing, invalid or insufficient.
    #[error(transparent)]
    Auth(AuthError),
    /// The client sees the operator's `reason`.
    #[error("the tenant is suspended: {}", reason.as_deref().unwrap_or("no reason was given"))]
    TenantSuspended { reason: Option<Arc<str>> },
    /// The client gets the forward-auth service's response.
    #[error("denied by forward auth with status {}", answer.status())]
    ForwardAuthDenied { service: AuthService, answer: Box<Response<Bytes>> },
    #[error("redirected to login")]
    LoginRequired { answer: Box<Response<Bytes>> },
    #[error("the identity provider is unavailable")]
    ProviderDown,
    #[error("the forward-auth service did not respond in time")]
    ForwardAuthTimeout { service: AuthService },
    #[error("the forward-auth service {why}")]
    ForwardAuthInvalid { service: AuthService, why: InvalidDecision },
    /// The provider and the gateway's login settings do not match.
    #[error(transparent)]
    LoginFailed(LoginError),

    #[error(transparent)]
    Contract(Box<ContractViolation>),
    #[error("{0}")]
    Expression(Box<ExpressionRejection>),
    /// The route's meter cannot bound the cost of the request, or the caller may not use its model.
    #[error(transparent)]
    Meter(Box<MeterError>),

    /// The leader has confirmed that at least one quota is exhausted.
    #[error(
        "quota {} exhausted, retry in {retry_after:.1?}",
        names(violated.iter().map(|violation| &violation.status.quota))
    )]
    OverQuota { violated: Vec<Violation>, retry_after: Duration },
    /// No leader decided in time whether the quotas allow the request.
    #[error("quota undecided: {}", names(quotas))]
    QuotaUndecided { quotas: Vec<Arc<QuotaRule>>, retry_after: Duration },
    /// The request needs a new bucket, and the ledger has no room for one. This is not a 5xx, which would
    /// make load balancers eject a healthy node.
    #[error("quota {} has reached its maximum number of keys", quota.name)]
    TooManyKeys { quota: Arc<QuotaRule>, retry_after: Duration },
    /// A calendar quota or a concurrency limit did not admit the request.
    #[error("{0}")]
    Account(Box<AccountRejection>),
    /// The worst-case cost of the request is more than a token bucket can ever admit.
    #[error(
        "The request may cost {reservation}, but quota \"{}\" admits at most {reservation_max} at once.",
        quota.name
    )]
    ReservationTooLarge { quota: Arc<QuotaRule>, reservation: u64, reservation_max: u64 },
    /// The node lost contact with the leader while the request held a concurrency slot.
    #[error("the request's concurrency slot expired")]
    SlotExpired,
    #[error(transparent)]
    QuotaService(Box<CallError>),
    /// A capacity limit is reached. Only the log shows `what`.
    #[error("overloaded: {what}")]
    Overloaded { what: &'static str },
    #[error("overloaded: too many quota keys or requests waiting for quotas")]
    QuotasFull,
    /// Like `Overloaded`, for a limit of the request's upstream.
    #[error("overloaded: {what}")]
    UpstreamFull { what: &'static str, limit: UpstreamLimit },

    /// The request was not sent, because this node cannot read the upstream's credential.
    #[error("upstream {upstream}: no credential: {why}")]
    UpstreamCredential { upstream: UpstreamName, why: Arc<CredentialsError> },
    #[error("upstream {upstream}: the endpoint set {set} is empty or does not exist")]
    NoEndpoints { upstream: UpstreamName, set: config::ids::EndpointSetName },
    #[error("upstream {upstream}: no connection: {why}")]
    UpstreamUnreachable { upstream: UpstreamName, why: String, limit: Option<UpstreamLimit> },
    /// The connection failed, or the response was not valid HTTP.
    #[error("upstream {upstream}: no valid response: {why}")]
    UpstreamBroken { upstream: UpstreamName, why: String, limit: Option<UpstreamLimit> },
    /// The response head did not arrive in time.
    #[error("upstream {upstream}: no response within {waited:?}")]
    UpstreamSlow { upstream: UpstreamName, waited: Duration },

    #[error(transparent)]
    Idempotency(IdempotencyConflict),
    /// The upstream failed, and the client gets a stale response or the route's fallback instead.
    #[error("{why}; sent a stale or fallback response")]
    Fallback { answer: Box<Response<Bytes>>, why: Box<Rejection> },

    /// A bug in the gateway.
    #[error("internal error: {why}")]
    Internal { why: &'static str },
}

fn names<'a>(quotas: impl IntoIterator<Item = &'a Arc<QuotaRule>>) -> String {
    quotas.into_iter().map(|quota| quota.name.as_str()).collect::<Vec<_>>().join(", ")
}

impl From<AuthError> for Rejection {
    fn from(rejection: AuthError) -> Self {
        match rejection {
            AuthError::TooManyPasswords => {
                Self::Overloaded { what: "too many passwords are waiting for verification" }
            }
            AuthError::Unusable { what } => Self::IncompleteConfiguration { what },
            AuthError::ProviderUnavailable | AuthError::Login(LoginError::Unavailable) => Self::ProviderDown,
            AuthError::Login(error) if error.is_misconfiguration() => Self::LoginFailed(error),
            rejection => Self::Auth(rejection),
        }
    }
}

impl From<LoginError> for Rejection {
    fn from(error: LoginError) -> Self {
        AuthError::from(error).into()
    }
}

impl From<MeterError> for Rejection {
    fn from(error: MeterError) -> Self {
        Self::Meter(Box::new(error))
    }
}

impl From<QuotaError> for Rejection {
    fn from(refused: QuotaError) -> Self {
        match refused {
            QuotaError::Exceeded { violated, retry_after } => Self::OverQuota { violated, retry_after },
            QuotaError::Undecided { quotas, retry_after } => Self::QuotaUndecided { quotas, retry_after },
            QuotaError::KeysFull { quota, retry_after } => Self::TooManyKeys { quota, retry_after },
            QuotaError::Overloaded => Self::QuotasFull,
        }
    }
}

impl Rejection {
    pub fn fault(&self) -> Fault {
        match self {
            Self::Malformed { .. }
            | Self::TooManyHeaders { .. }
            | Self::BodyTooLarge { .. }
            | Self::BodyTooSlow
            | Self::ClientGone
            | Self::NotSupported { .. }
            | Self::ExpectationFailed
            | Self::NoRoute { .. }
            | Self::RouteMismatch(_)
            | Self::Misdirected { .. }
            | Self::ClientCertificate { .. }
            | Self::MethodNotAllowed { .. }
            | Self::VersionGone { .. }
            | Self::NoPartition
            | Self::AddressDenied { .. }
            | Self::UnlistedProxy
            | Self::Auth(_)
            | Self::TenantSuspended { .. }
            | Self::ForwardAuthDenied { .. }
            | Self::LoginRequired { .. }
            | Self::Idempotency(_)
            | Self::Contract(_)
            | Self::Meter(_)
            | Self::OverQuota { .. }
            | Self::ReservationTooLarge { .. }
            | Self::TooManyKeys { .. } => Fault::Client,
            Self::Account(rejection) => rejection.fault(),
            Self::Expression(rejection) => rejection.fault(),
            Self::UpstreamUnreachable { .. }
            | Self::NoEndpoints { .. }
            | Self::UpstreamBroken { .. }
            | Self::UpstreamSlow { .. }
            | Self::NoBackend
            | Self::ProviderDown
            | Self::ForwardAuthTimeout { .. }
            | Self::ForwardAuthInvalid { .. }
            | Self::LoginFailed(_)
            | Self::QuotaService(_)
            | Self::Fallback { .. } => Fault::Upstream,
            Self::NoConfiguration
            | Self::IncompleteConfiguration { .. }
            | Self::UpstreamCredential { .. }
            | Self::StaleView
            | Self::QuotaUndecided { .. }
            | Self::SlotExpired
            | Self::Overloaded { .. }
            | Self::QuotasFull
            | Self::UpstreamFull { .. }
            | Self::Internal { .. } => Fault::Gateway,
        }
    }

    /// A stable name for metrics, logs and the problem `type`.
    pub fn slug(&self) -> &'static str {
        self.problem_type().slug()
    }

    pub fn problem_type(&self) -> ProblemType {
        match self {
            Self::Malformed { .. } => ProblemType::Malformed,
            Self::TooManyHeaders { .. } => ProblemType::TooManyFields,
            Self::BodyTooLarge { .. } => ProblemType::BodyTooLarge,
            Self::BodyTooSlow => ProblemType::BodyTooSlow,
            Self::ClientGone => ProblemType::ClientGone,
            Self::NotSupported { .. } => ProblemType::NotSupported,
            Self::ExpectationFailed => ProblemType::ExpectationFailed,
            Self::NoConfiguration => ProblemType::NoConfiguration,
            Self::IncompleteConfiguration { .. } | Self::UpstreamCredential { .. } => {
                ProblemType::IncompleteConfiguration
            }
            Self::StaleView => ProblemType::StaleView,
            Self::NoRoute { .. } => ProblemType::NoRoute,
            Self::RouteMismatch(mismatch) => mismatch.problem_type(),
            Self::ClientCertificate { .. } => ProblemType::ClientCertificate,
            Self::Misdirected { .. } => ProblemType::MisdirectedRequest,
            Self::MethodNotAllowed { .. } => ProblemType::MethodNotAllowed,
            Self::VersionGone { .. } => ProblemType::VersionGone,
            Self::NoPartition => ProblemType::NoPartition,
            Self::NoBackend => ProblemType::NoBackend,
            Self::AddressDenied { .. } | Self::UnlistedProxy => ProblemType::AddressDenied,
            Self::Auth(AuthError::Missing | AuthError::Required { .. } | AuthError::UnlistedOrigin) => {
                ProblemType::NoToken
            }
            Self::Auth(AuthError::InsufficientScope { .. }) => ProblemType::InsufficientScope,
            Self::Auth(AuthError::WrongClaim { .. }) => ProblemType::WrongClaim,
            Self::Auth(AuthError::MissingClaim { .. }) => ProblemType::MissingClaim,
            Self::Auth(_) => ProblemType::InvalidToken,
            Self::TenantSuspended { .. } => ProblemType::TenantSuspended,
            Self::ForwardAuthDenied { .. } => ProblemType::NotPermitted,
            Self::LoginRequired { .. } => ProblemType::LogIn,
            Self::ProviderDown | Self::ForwardAuthTimeout { .. } | Self::ForwardAuthInvalid { .. } => {
                ProblemType::ProviderDown
            }
            Self::LoginFailed(_) => ProblemType::LoginFailed,
            Self::Contract(violation) => violation.problem_type(),
            Self::Expression(rejection) => rejection.problem_type(),
            Self::Meter(error) => match **error {
                MeterError::UnmeteredEndpoint { .. } => ProblemType::UnmeteredEndpoint,
                MeterError::UnknownModel { .. } | MeterError::WrongApi { .. } => ProblemType::UnknownModel,
                MeterError::ModelNotAllowed { .. } => ProblemType::ModelNotAllowed,
                _ => ProblemType::InvalidLlmRequest,
            },
            Self::OverQuota { .. } => ProblemType::OverQuota,
            Self::QuotaUndecided { .. } => ProblemType::QuotaUndecided,
            Self::TooManyKeys { .. } => ProblemType::TooManyKeys,
            Self::Account(rejection) => rejection.problem_type(),
            Self::ReservationTooLarge { .. } => ProblemType::ReservationTooLarge,
            Self::SlotExpired => ProblemType::SlotExpired,
            Self::QuotaService(error) => error.problem_type(),
            Self::Overloaded { .. } | Self::QuotasFull | Self::UpstreamFull { .. } => ProblemType::Overloaded,
            Self::NoEndpoints { .. } => ProblemType::NoEndpoints,
            Self::UpstreamUnreachable { .. } => ProblemType::UpstreamUnreachable,
            Self::UpstreamBroken { .. } => ProblemType::UpstreamBroken,
            Self::UpstreamSlow { .. } => ProblemType::UpstreamSlow,
            Self::Idempotency(IdempotencyConflict::InProgress) => ProblemType::RequestInProgress,
            Self::Idempotency(IdempotencyConflict::KeyReused) => ProblemType::IdempotencyKeyReused,
            Self::Idempotency(IdempotencyConflict::OutcomeUnknown) => ProblemType::OutcomeUnknown,
            Self::Idempotency(IdempotencyConflict::ResponseNotStored) => ProblemType::ResponseNotStored,
            Self::Idempotency(IdempotencyConflict::Undecided | IdempotencyConflict::ReportUndecided) => {
                ProblemType::IdempotencyUndecided
            }
            Self::Idempotency(IdempotencyConflict::TooManyKeys) => ProblemType::TooManyIdempotencyKeys,
            Self::Fallback { why, .. } => why.problem_type(),
            Self::Internal { .. } => ProblemType::Internal,
        }
    }

    /// The quotas that have rejected the request, or that could not be checked. Empty for other errors.
    pub fn quotas(&self) -> Vec<&QuotaName> {
        match self {
            Self::OverQuota { violated, .. } => {
                violated.iter().map(|violation| &violation.status.quota.name).collect()
            }
            Self::QuotaUndecided { quotas, .. } => quotas.iter().map(|quota| &quota.name).collect(),
            Self::TooManyKeys { quota, .. } | Self::ReservationTooLarge { quota, .. } => vec![&quota.name],
            Self::Account(rejection) => {
                rejection.violations.iter().map(|violation| &violation.rule.name).collect()
            }
            _ => Vec::new(),
        }
    }

    /// Whether the client has reached the limit of a quota of any kind.
    pub fn is_over_limit(&self) -> bool {
        match self {
            Self::Account(rejection) => rejection.is_over_limit(),
            rejection => matches!(rejection, Self::OverQuota { .. }),
        }
    }

    /// The response that an HTTP client gets instead of a problem document.
    pub fn prepared_response(&self) -> Option<&Response<Bytes>> {
        match self {
            Self::ForwardAuthDenied { answer, .. }
            | Self::LoginRequired { answer }
            | Self::Fallback { answer, .. } => Some(answer),
            _ => None,
        }
    }

    pub fn status(&self) -> StatusCode {
        match (self.prepared_response(), self.rule_response()) {
            (Some(response), _) => response.status(),
            (None, Some((_, response))) => response.status,
            (None, None) => self.problem_type().status(),
        }
    }

    /// What the client may learn about this occurrence: never an address, an internal name or a library's
    /// error text.
    pub fn detail(&self) -> Option<Cow<'static, str>> {
        Some(match self {
            Self::RouteMismatch(mismatch) => mismatch.why.into(),
            Self::Contract(violation) => violation.client_detail().into(),
            Self::Expression(rejection) => rejection.client_detail().into(),
            Self::Malformed { why } | Self::ClientCertificate { why, .. } => (*why).into(),
            Self::NotSupported { what } => (*what).into(),
            Self::TooManyHeaders { fields_max } => format!("the limit is {fields_max} headers").into(),
            Self::BodyTooLarge { bytes_max } => format!("the limit is {bytes_max} bytes").into(),
            Self::VersionGone { .. }
            | Self::Idempotency(_)
            | Self::LoginFailed(_)
            | Self::Account(_)
            | Self::ReservationTooLarge { .. } => self.to_string().into(),
            Self::TenantSuspended { reason } => reason.as_deref()?.to_owned().into(),
            Self::Auth(rejection) => rejection.client_detail(),
            Self::QuotaService(error) => error.detail().into(),
            Self::Meter(error) => error.client_detail().into(),
            _ => return None,
        })
    }
}
