//! Requests that the gateway sends on its own behalf: mirrored requests and forward auth.

use http::Response;
use message::body::BodyError;
use message::rejection::{InvalidDecision, Rejection};
use telemetry::exchange::Attempts;

use super::pool::Pool;
use super::response_body::UpstreamBody;
use super::{Content, Outgoing, forward};

/// Why a subrequest produced no usable response. Only the log shows it.
#[derive(Debug, thiserror::Error)]
pub(super) enum SubrequestError {
    #[error(transparent)]
    Upstream(#[from] Rejection),
    #[error("the upstream switched protocols without an upgrade request")]
    SwitchedProtocols,
    #[error("the auth service {0}")]
    Decision(#[from] InvalidDecision),
    #[error("response body: {0}")]
    Body(#[from] BodyError),
    #[error("timed out")]
    Timeout,
}

pub(super) async fn send(
    pool: &Pool,
    outgoing: Box<Outgoing>,
) -> Result<Response<UpstreamBody>, SubrequestError> {
    match forward(pool, outgoing, &mut Attempts::default()).await?.response.into_parts() {
        (parts, Content::Body(body)) => Ok(Response::from_parts(parts, body)),
        (_, Content::Tunnel(_)) => Err(SubrequestError::SwitchedProtocols),
    }
}
