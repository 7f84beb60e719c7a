//! The forward-auth client: calls a route's auth services over the shared connection pool, and caches
//! their approvals.

mod cache;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use config::access::AuthProtocol;
use http::{HeaderMap, Response};
use http_body_util::{BodyExt, Limited};
use message::auth_decision::{Approval, AuthDecision};
use message::body::{BodyError, ClientBody};
use message::rejection::{InvalidDecision, Rejection};
use message::{ext_authz, grpc};
use parking_lot::Mutex;
use router::policy::forward_auth::{AuthCall, ForwardAuthClient};
use tokio::time::{Instant, timeout};
use tracing::debug;
use world::BoxFuture;
use world::capacity::Owner;

pub(super) use self::cache::ApprovalCache;
use super::Outgoing;
use super::pool::{Pool, Traffic};
use super::subrequest::{self, SubrequestError};

/// The largest response body that is accepted from the service.
const BODY_BYTES_MAX: usize = 64 << 10;

/// Cached approvals per worker thread.
const CACHED_MAX: usize = 10_000;

/// The forward-auth client of one worker thread.
pub struct CachingForwardAuth {
    pool: Arc<Pool>,
    pub(super) cache: Arc<Mutex<ApprovalCache>>,
}

impl CachingForwardAuth {
    pub fn new(pool: Arc<Pool>) -> Self {
        Self { pool, cache: Arc::new(Mutex::new(ApprovalCache::new(CACHED_MAX))) }
    }
}

impl ForwardAuthClient for CachingForwardAuth {
    fn call(&self, call: AuthCall) -> BoxFuture<'static, Result<AuthDecision, Rejection>> {
        let pool = Arc::clone(&self.pool);
        Box::pin(async move {
            let AuthCall { rule, service, request, owner, arrival } = call;
            let Some(target) = rule.auth_service(service) else {
                return Err(Rejection::Internal { why: "the route lacks its auth service" });
            };

            let mut outgoing = Outgoing::subrequest(
                Arc::clone(&rule),
                Arc::clone(&target.upstream),
                Traffic::Requests,
                owner,
                arrival,
                request.map(ClientBody::from_bytes),
            );
            outgoing.auth_service = Some(service);
            let result =
                timeout(target.settings.timeout, decide(&pool, outgoing, target.settings.protocol)).await;

            result.unwrap_or(Err(SubrequestError::Timeout)).map_err(|why| {
                debug!(
                    route = %rule.route.name,
                    upstream = %target.upstream.name,
                    %why,
                    "forward auth failed"
                );
                match why {
                    SubrequestError::Timeout => Rejection::ForwardAuthTimeout { service },
                    SubrequestError::Decision(why) => Rejection::ForwardAuthInvalid { service, why },
                    _ => Rejection::ForwardAuthInvalid { service, why: InvalidDecision::NoResponse },
                }
            })
        })
    }

    fn cached(&self, key: &[u8; 32]) -> Option<Approval> {
        self.cache.lock().get(key, Instant::now())
    }

    fn store(&self, key: [u8; 32], owner: Owner, approval: &Approval, lifetime: Duration) {
        self.cache.lock().insert(key, owner, approval, lifetime, Instant::now());
    }
}

/// Returns the service's decision. A 5xx response is an error, not a denial.
async fn decide(
    pool: &Pool,
    outgoing: Box<Outgoing>,
    protocol: AuthProtocol,
) -> Result<AuthDecision, SubrequestError> {
    let (mut parts, body) = subrequest::send(pool, outgoing).await?.into_parts();
    // A gRPC response has the HTTP status 200 even for a denial.
    let is_http_denial = matches!(parts.status.as_u16(), 401 | 403 | 429);
    if protocol == AuthProtocol::Http && grpc::content_type(&parts.headers).is_some() && !is_http_denial {
        return Err(InvalidDecision::UnexpectedGrpc.into());
    }
    if parts.status.is_server_error() {
        return Err(InvalidDecision::ServerError(parts.status.as_u16()).into());
    }

    let body = Limited::new(body, BODY_BYTES_MAX).collect().await;
    let body = body.map_err(|error| match error.downcast::<BodyError>() {
        Ok(error) => *error,
        // The only error that `Limited` adds.
        Err(_) => BodyError::TooLarge { bytes_max: BODY_BYTES_MAX as u64 },
    })?;
    let trailers = body.trailers().cloned();
    parts.headers.remove(http::header::CONTENT_LENGTH);
    let response = Response::from_parts(parts, body.to_bytes());

    Ok(match protocol {
        AuthProtocol::Http => http_decision(response, trailers.as_ref())?,
        AuthProtocol::Grpc => ext_authz::decision(response, trailers.as_ref())?,
    })
}

fn http_decision(
    response: Response<Bytes>,
    trailers: Option<&HeaderMap>,
) -> Result<AuthDecision, InvalidDecision> {
    if !response.status().is_success() {
        return Ok(AuthDecision::Denied(Box::new(response)));
    }
    if has_grpc_error(response.headers()) || trailers.is_some_and(has_grpc_error) {
        return Err(InvalidDecision::UnexpectedGrpc);
    }
    Ok(AuthDecision::Approved(Approval { headers: response.into_parts().0.headers, removed: Vec::new() }))
}

fn has_grpc_error(headers: &HeaderMap) -> bool {
    headers.get_all(grpc::GRPC_STATUS).iter().any(|status| status != "0")
}
