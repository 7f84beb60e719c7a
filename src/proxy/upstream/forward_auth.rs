//! The forward-auth client: calls a route's auth services over the shared connection pool, and caches
//! their approvals.

mod cache;
mod store;

use std::sync::Arc;

use bytes::Bytes;
use config::access::{AuthProtocol, ForwardAuth};
use http::{HeaderMap, HeaderName, Response, StatusCode};
use http_body_util::{BodyExt, Limited};
use message::auth_decision::{Approval, AuthDecision};
use message::body::{BodyError, ClientBody};
use message::rejection::{InvalidDecision, Rejection};
use message::{ext_authz, forwarded, grpc};
use parking_lot::Mutex;
use router::policy::forward_auth::{AuthCall, CacheKey, ForwardAuthClient, NewApproval};
use tokio::time::{Instant, timeout};
use tracing::debug;
use world::BoxFuture;
use world::capacity::Owner;

pub(super) use self::cache::ApprovalCache;
use super::pool::{Pool, Traffic};
use super::subrequest::{self, SubrequestError};
use super::{Outgoing, cache_control};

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
            let result = timeout(target.settings.timeout, decide(&pool, outgoing, &target.settings)).await;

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

    fn cached(&self, key: &CacheKey, request: &HeaderMap) -> Option<Approval> {
        self.cache.lock().get(key, request, Instant::now())
    }

    fn store(&self, new: &NewApproval<'_>, owner: Owner) {
        let Some(vary) = cache_control::approval_vary(&new.approval.headers) else { return };
        self.cache.lock().insert(new, &vary, owner, Instant::now());
    }
}

/// Returns the service's decision. A 5xx response is an error, not a denial.
async fn decide(
    pool: &Pool,
    outgoing: Box<Outgoing>,
    settings: &ForwardAuth,
) -> Result<AuthDecision, SubrequestError> {
    let protocol = settings.protocol;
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
        AuthProtocol::Http => http_decision(settings, response, trailers.as_ref())?,
        AuthProtocol::Grpc => ext_authz::decision(response, trailers.as_ref())?,
    })
}

fn http_decision(
    settings: &ForwardAuth,
    response: Response<Bytes>,
    trailers: Option<&HeaderMap>,
) -> Result<AuthDecision, InvalidDecision> {
    // A service that was written for Envoy may deny a request with 202 or 204.
    let is_ext_authz = settings.ext_authz_prefix().is_some();
    let status = response.status();
    if !status.is_success() || (is_ext_authz && status != StatusCode::OK) {
        return Ok(AuthDecision::Denied(Box::new(response)));
    }
    if has_grpc_error(response.headers()) || trailers.is_some_and(has_grpc_error) {
        return Err(InvalidDecision::UnexpectedGrpc);
    }

    // If the service returns `X-Forwarded-User`, the upstream may trust it although `copy_headers` lacks it.
    let headers = response.into_parts().0.headers;
    let mut removed: Vec<HeaderName> =
        headers.keys().filter(|name| forwarded::is_proxy_claim(name)).cloned().collect();
    if is_ext_authz {
        removed.extend(ext_authz::headers_to_remove(&headers));
    }
    Ok(AuthDecision::Approved(Approval::new(headers, removed)))
}

fn has_grpc_error(headers: &HeaderMap) -> bool {
    headers.get_all(grpc::GRPC_STATUS).iter().any(|status| status != "0")
}
