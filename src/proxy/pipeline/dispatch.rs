//! The last step: produces the response to an admitted request, from the route itself or from an upstream.
//!
//! The cache, idempotency keys, mirroring, stale responses and the route's fallback wrap the upstream call
//! here.

use std::sync::Arc;

use message::content_coding::AcceptedCoding;
use message::interim::Interim;
use message::max_forwards;
use message::rejection::Rejection;
use router::policy::direct;
use telemetry::exchange::Exchange;

use super::client_terms::client_terms;
use super::{Dispatched, Gateway, cache, llm_fallback};
use crate::steps::{Admitted, Destination};
use crate::upstream::cache::{Audience, StaleAccess};
use crate::upstream::idempotency::{IdempotentRequest, IdempotentResponse};
use crate::upstream::{self, Outgoing};

pub(super) async fn dispatch(
    gateway: &Gateway,
    admitted: Admitted,
    exchange: &mut Exchange,
    interim: Option<Arc<Interim>>,
) -> Result<Dispatched, Rejection> {
    if let Some(settings) = &admitted.rule().responses.compression {
        exchange.accepted_coding = AcceptedCoding::of(settings, admitted.received().headers());
    }

    if admitted.is_for_llm() {
        let result = Box::pin(llm_fallback::dispatch(gateway, admitted, exchange)).await;
        return result.map_err(|rejection| fall_back(exchange, rejection));
    }

    // The block drops its locals before the wait for the response, which keeps them out of this future.
    let (mut outgoing, idempotent, audience) = {
        // The gateway itself responds to OPTIONS with `Max-Forwards: 0`.
        let is_last_hop = max_forwards::is_exhausted(admitted.received());
        let options = if is_last_hop { Some(direct::options(admitted.rule())) } else { None };
        let bound = match (admitted.destination(), options) {
            (Destination::Direct(admitted), _) => return respond_directly(gateway, &admitted),
            (Destination::Upstream(_), Some(options)) => return Ok(Dispatched::Direct(Box::new(options))),
            (Destination::Upstream(bound), None) => bound,
        };
        exchange.upstream_index = Some(bound.upstream_index());

        let world = &gateway.services.world;
        let idempotent = IdempotentRequest::of(bound.admitted())?;
        let audience = Audience::of(&bound);
        let client = client_terms(gateway, bound.admitted(), exchange);
        let outgoing = Outgoing::new(world, gateway.stamp_admissions, bound, interim, client)?;
        (outgoing, idempotent, audience)
    };

    let result = match audience {
        Some(audience) if exchange.rule.as_ref().is_some_and(|rule| rule.has_cached_upstream()) => {
            Box::pin(cache::dispatch(gateway, audience, outgoing, idempotent, exchange)).await
        }
        // Without the future of `forward`, which would cost a plain request over 100 instructions.
        None if idempotent.is_none() => {
            gateway.mirrors.mirror_if_sampled(&mut outgoing);
            upstream::forward(&gateway.pool, outgoing, &mut exchange.attempts).await.map(Dispatched::Upstream)
        }
        audience => {
            let stale = audience.and_then(|audience| gateway.cache.stale_access(&outgoing, &audience));
            forward(gateway, outgoing, idempotent, stale, exchange).await
        }
    };
    result.map_err(|rejection| fall_back(exchange, rejection))
}

/// Sends a request that the cache does not serve.
pub(super) async fn forward(
    gateway: &Gateway,
    mut outgoing: Box<Outgoing>,
    idempotent: Option<Box<IdempotentRequest>>,
    stale: Option<Box<StaleAccess>>,
    exchange: &mut Exchange,
) -> Result<Dispatched, Rejection> {
    match idempotent {
        None => {
            gateway.mirrors.mirror_if_sampled(&mut outgoing);
            let reply = upstream::forward(&gateway.pool, outgoing, &mut exchange.attempts).await;
            let reply = match stale {
                Some(stale) => stale.store_or_serve_stale(reply),
                None => reply,
            };
            reply.map(Dispatched::Upstream)
        }
        Some(idempotent) => {
            let forward =
                idempotent.forward(&gateway.pool, &gateway.services, outgoing, &mut exchange.attempts);
            Box::pin(forward).await.map(|response| match response {
                IdempotentResponse::First(response) => {
                    if let Some(stale) = stale {
                        stale.invalidate_by(&response);
                    }
                    Dispatched::Recorded(Box::new(response))
                }
                IdempotentResponse::Replayed(response) => {
                    if let Some(stale) = stale {
                        stale.invalidate_by(&response);
                    }
                    Dispatched::Direct(Box::new(response))
                }
            })
        }
    }
}

/// The response of a route without an upstream.
fn respond_directly(gateway: &Gateway, admitted: &Admitted) -> Result<Dispatched, Rejection> {
    let response = match &admitted.rule().usage {
        Some(usage) => super::usage::respond(&gateway.services, usage, admitted)?,
        None => direct::respond_directly(admitted.rule(), admitted.received())?,
    };
    Ok(Dispatched::Direct(Box::new(response)))
}

/// Replaces an upstream failure with the route's `fallback` response, if it has one.
pub(super) fn fall_back(exchange: &Exchange, rejection: Rejection) -> Rejection {
    match exchange.rule.as_ref().and_then(|rule| rule.fallback.as_ref()) {
        Some(fallback) => fallback.instead_of(rejection),
        None => rejection,
    }
}
