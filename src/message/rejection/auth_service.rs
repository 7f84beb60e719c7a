//! Failures of the services that a route calls for authentication and authorization.

use auth::InvalidClaims;

/// Which of a route's two auth services is meant.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AuthService {
    /// The `service` of one of its issuers.
    Issuer,
    ForwardAuth,
}

/// Why a service has neither approved nor denied a request. Each message continues "The service …".
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum InvalidDecision {
    #[error("sent no valid response, so it may be down, overloaded or speak another `protocol`")]
    NoResponse,
    #[error("responded with status {0}")]
    ServerError(u16),
    #[error("responded in gRPC instead of with an HTTP status, so it needs `protocol: grpc`")]
    UnexpectedGrpc,
    #[error("did not respond in gRPC")]
    NotGrpc,
    #[error("failed the call with gRPC status {0}")]
    CallFailed(u8),
    #[error("did not return exactly one uncompressed CheckResponse")]
    Undecodable,
    #[error("returned an `error_response`")]
    ErrorResponse,
    #[error("returned a `denied_response`, but left `status.code` at OK")]
    Contradictory,
    #[error("returned an edit of the query, which the gateway does not support")]
    EditsQuery,
    #[error("returned an invalid header, or a pseudo-header such as `:path`")]
    Header,
    #[error(transparent)]
    Claims(InvalidClaims),
}
