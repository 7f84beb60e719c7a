//! Dispatches a request whose upstream has a route with `cache`: a read may be served from the cache, and a
//! write may purge it.

use std::sync::Arc;

use http::{HeaderMap, StatusCode};
use message::cache_bypass::Bypass;
use message::failure_cause::Cause;
use message::rejection::{Fault, Rejection};
use telemetry::cache::CacheResult;
use telemetry::exchange::{Attempts, Exchange};

use super::dispatch::forward;
use super::{Dispatched, Gateway};
use crate::upstream::Outgoing;
use crate::upstream::cache::{self, Audience, CacheStatus, Lookup};
use crate::upstream::idempotency::IdempotentRequest;

pub(super) async fn dispatch(
    gateway: &Gateway,
    audience: Arc<Audience>,
    mut outgoing: Box<Outgoing>,
    idempotent: Option<Box<IdempotentRequest>>,
    exchange: &mut Exchange,
) -> Result<Dispatched, Rejection> {
    let view = &gateway.services.freshness;
    let write = gateway.cache.begin_write(&audience, &mut outgoing, view, &gateway.detached)?;
    let lookup = gateway.cache.look_up(&audience, &mut outgoing, view).await?;

    // Only a hit needs no large future.
    let (mut dispatched, mut status) = match lookup {
        Some(Lookup::Hit(response)) => (Dispatched::Cached(response), Some(CacheStatus::Hit)),
        other => {
            let result = Box::pin(request(gateway, &audience, outgoing, idempotent, other, exchange)).await;
            if let Some(write) = &write
                && result.as_ref().is_err_and(|rejection| has_unknown_outcome(rejection, &exchange.attempts))
            {
                write.finish_without_response();
            }
            result?
        }
    };
    exchange.cache = status.map(CacheStatus::result);

    let (code, headers) = dispatched.head_mut();
    if let Some(write) = write
        && !write.finish(code, headers).await
    {
        status = Some(CacheStatus::PurgePending);
    }
    if let Some(status) = status {
        status.add_to(headers);
    }
    Ok(dispatched)
}

/// Whether the upstream has failed after it got the request. A failure that the client has caused does not count,
/// or any caller could remove responses with a write that the upstream would deny.
fn has_unknown_outcome(rejection: &Rejection, attempts: &Attempts) -> bool {
    rejection.fault() == Fault::Upstream && attempts.count > 0 && attempts.cause != Some(Cause::Client)
}

/// Sends a request that was not a hit. `lookup` is `None` on a route without `cache`.
async fn request(
    gateway: &Gateway,
    audience: &Arc<Audience>,
    mut outgoing: Box<Outgoing>,
    idempotent: Option<Box<IdempotentRequest>>,
    lookup: Option<Lookup>,
    exchange: &mut Exchange,
) -> Result<(Dispatched, Option<CacheStatus>), Rejection> {
    let bypass = match lookup {
        Some(Lookup::Miss(fill)) => {
            gateway.mirrors.mirror_if_sampled(&mut outgoing);
            exchange.cache = Some(CacheResult::Miss);
            let filled = fill.run(&gateway.pool, &gateway.detached, outgoing, &mut exchange.attempts).await;
            if filled.as_ref().is_err_and(cache::is_served_stale) {
                exchange.cache = Some(CacheResult::Stale);
            }
            return filled.map(|(response, status)| (Dispatched::Cached(Box::new(response)), Some(status)));
        }
        Some(Lookup::Bypass(bypass)) => Some(bypass),
        Some(Lookup::Hit(_)) | None => None,
    };
    exchange.cache = bypass.map(|_| CacheResult::Bypass);

    // A stale response may have been purged too.
    let stale = if bypass == Some(Bypass::NoViewLease) {
        None
    } else {
        gateway.cache.stale_access(&outgoing, audience)
    };
    let dispatched = forward(gateway, outgoing, idempotent, stale, exchange).await?;
    Ok((dispatched, bypass.map(CacheStatus::Bypass)))
}

impl Dispatched {
    fn head_mut(&mut self) -> (StatusCode, &mut HeaderMap) {
        match self {
            Self::Upstream(reply) => (reply.response.status(), reply.response.headers_mut()),
            Self::Cached(response) => (response.status(), response.headers_mut()),
            Self::Recorded(response) => (response.status(), response.headers_mut()),
            Self::Metered(response) => (response.status(), response.headers_mut()),
            Self::Direct(response) => (response.status(), response.headers_mut()),
        }
    }
}
