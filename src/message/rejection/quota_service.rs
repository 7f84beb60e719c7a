//! Errors in calls to the quota service.

use config::amount::BadAmount;
use config::ids::QuotaName;
use http::HeaderName;
use quota::named_key::KeyError;

use super::{ProblemType, Rejection};

/// The longest `detail`. A message may quote the caller's input, and gRPC sends it in a header.
const DETAIL_CHARS_MAX: usize = 300;

/// Why the quota service could not decide on a call. Nothing was charged, except with
/// [`CallError::Unconfirmed`].
#[derive(Debug, thiserror::Error)]
pub enum CallError {
    #[error("The call has no valid `quorumgate-token` header, or its address is not allowed.")]
    CallerDenied,
    #[error("Quota {0:?} is not in the gateway configuration.")]
    UnknownQuota(String),
    #[error("Invalid key for quota \"{quota}\": {error}")]
    Key { quota: QuotaName, error: KeyError },
    #[error("Invalid cost for quota \"{quota}\": {error}.")]
    Cost { quota: QuotaName, error: BadAmount },
    #[error("Quota \"{0}\" is named more than once with the same key.")]
    RepeatedQuota(QuotaName),
    #[error("A call must name 1 to {0} quotas.")]
    QuotaCount(usize),
    #[error("Invalid JSON body: {0}.")]
    Json(#[from] serde_json::Error),
    #[error("Invalid gRPC message: {0}.")]
    Protobuf(#[from] prost::DecodeError),
    #[error("The proxy must send exactly one valid {0} header.")]
    ForwardedHeader(HeaderName),
    /// A complete sentence.
    #[error("{0}")]
    Invalid(&'static str),
    #[error("Quota \"{0}\" needs the end of the request, which the quota service never sees.")]
    NeedsCompletion(QuotaName),
    #[error("The route has {0}, which works only if the gateway proxies the request.")]
    NeedsProxying(&'static str),
    #[error("The cluster has not confirmed the report in time. It is billed unless this node crashes first.")]
    Unconfirmed,
}

impl CallError {
    pub(super) fn problem_type(&self) -> ProblemType {
        match self {
            Self::CallerDenied => ProblemType::CallerDenied,
            Self::UnknownQuota(_) => ProblemType::UnknownQuota,
            Self::Key { .. } => ProblemType::InvalidQuotaKey,
            Self::NeedsCompletion(_) | Self::NeedsProxying(_) => ProblemType::NeedsProxying,
            Self::Unconfirmed => ProblemType::ReportUnconfirmed,
            _ => ProblemType::InvalidCheck,
        }
    }

    pub(super) fn detail(&self) -> String {
        self.to_string().chars().take(DETAIL_CHARS_MAX).collect()
    }
}

impl From<CallError> for Rejection {
    fn from(error: CallError) -> Self {
        Self::QuotaService(Box::new(error))
    }
}
