//! The forward-auth client: calls a route's authorization service over the shared connection pool, and caches
//! its approvals.

mod cache;

use std::sync::Arc;

use bytes::Bytes;
use http::request::Parts;
use http::{HeaderMap, Request, Response};
use http_body_util::{BodyExt, Limited};
use message::body::{BodyError, ClientBody};
use message::grpc;
use message::received::Arrival;
use message::rejection::Rejection;
use parking_lot::Mutex;
use router::RouteRule;
use router::policy::forward_auth::{ForwardAuthClient, denial};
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
    /// The request counts against the [`Owner`] in its extensions, or else against its route.
    fn authorize(
        &self,
        rule: Arc<RouteRule>,
        mut head: Parts,
        arrival: Arrival,
    ) -> BoxFuture<'static, Result<HeaderMap, Rejection>> {
        let pool = Arc::clone(&self.pool);
        let cache = Arc::clone(&self.cache);
        Box::pin(async move {
            let Some(forward_auth) = &rule.forward_auth else { return Ok(HeaderMap::new()) };

            let key = forward_auth.cache_key(&rule, &head);
            if let Some(headers) = key.and_then(|key| cache.lock().get(&key, Instant::now())) {
                return Ok(headers);
            }

            let owner = head.extensions.remove().unwrap_or_else(|| Owner::Route(rule.route.name.clone()));
            let login = head.extensions.remove();
            let outgoing = Outgoing::subrequest(
                Arc::clone(&rule),
                Arc::clone(&forward_auth.upstream),
                Traffic::Requests,
                owner.clone(),
                arrival,
                Request::from_parts(head, ClientBody::empty()),
            );
            let result = timeout(forward_auth.settings.timeout, call(&pool, outgoing)).await;

            let response = match result.unwrap_or(Err(SubrequestError::Timeout)) {
                Ok(response) => response,
                Err(why) => {
                    let upstream = &forward_auth.upstream.name;
                    debug!(route = %rule.route.name, %upstream, %why, "forward auth failed");
                    return Err(match why {
                        SubrequestError::Timeout => Rejection::ForwardAuthTimeout,
                        SubrequestError::Grpc => Rejection::ForwardAuthGrpc,
                        _ => Rejection::ProviderDown,
                    });
                }
            };
            if !response.status().is_success() {
                return Err(denial(response, login));
            }

            let headers = response.into_parts().0.headers;
            if let Some(key) = key {
                cache.lock().insert(key, owner, &headers, forward_auth.settings.cache_for, Instant::now());
            }
            Ok(headers)
        })
    }
}

/// Returns the service's decision. A 5xx response is an error, not a denial.
///
/// So is a gRPC response: its HTTP status is 200 even for a denial, which may be in the headers, the message or the trailers.
async fn call(pool: &Pool, outgoing: Box<Outgoing>) -> Result<Response<Bytes>, SubrequestError> {
    let (mut parts, body) = subrequest::send(pool, outgoing).await?.into_parts();
    let is_http_denial = matches!(parts.status.as_u16(), 401 | 403 | 429);
    if grpc::content_type(&parts.headers).is_some() && !is_http_denial {
        return Err(SubrequestError::Grpc);
    }
    if parts.status.is_server_error() {
        return Err(SubrequestError::Status(parts.status));
    }

    let body = Limited::new(body, BODY_BYTES_MAX).collect().await;
    let body = body.map_err(|error| match error.downcast::<BodyError>() {
        Ok(error) => *error,
        // The only error that `Limited` adds.
        Err(_) => BodyError::TooLarge { bytes_max: BODY_BYTES_MAX as u64 },
    })?;

    if parts.status.is_success()
        && (has_grpc_error(&parts.headers) || body.trailers().is_some_and(has_grpc_error))
    {
        return Err(SubrequestError::Grpc);
    }

    parts.headers.remove(http::header::CONTENT_LENGTH);
    Ok(Response::from_parts(parts, body.to_bytes()))
}

fn has_grpc_error(headers: &HeaderMap) -> bool {
    headers.get_all(grpc::GRPC_STATUS).iter().any(|status| status != "0")
}
