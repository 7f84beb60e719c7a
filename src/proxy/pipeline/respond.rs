//! After the pipeline: builds the client's response, compresses it, and adds the rate limit headers, the
//! route's headers, cookies, CORS and deprecation headers.

use std::sync::Arc;

use bytes::Bytes;
use http::{HeaderMap, HeaderValue, Response, header};
use message::rejection::Rejection;
use message::request_id::X_REQUEST_ID;
use message::variables::Variables;
use quota::QuotaStatuses;
use router::RouteRule;
use router::policy::sticky_cookie;
use telemetry::exchange::Exchange;

use super::settle::settle;
use super::{Dispatched, Gateway};
use crate::response::problem::ErrorFormat;
use crate::response::{self, ResponseBody, problem, rate_limit, shared_caches};
use crate::upstream::cache;

/// What the response needs to know about its request, besides the exchange.
pub(super) struct ResponseContext {
    /// The state of the charged token buckets.
    pub(super) quotas: QuotaStatuses,
    /// The content type, if the request is a gRPC call.
    pub(super) grpc: Option<HeaderValue>,
}

/// Builds the response, whose body owns the exchange until it ends.
pub(super) fn respond(
    gateway: &Gateway,
    mut exchange: Box<Exchange>,
    context: &mut ResponseContext,
    outcome: Result<Dispatched, Rejection>,
) -> Response<ResponseBody> {
    let id = exchange.arrival.id;
    let (mut response, mut rejection) = match outcome {
        Ok(Dispatched::Upstream(reply)) => (response::reply(id, reply), None),
        Ok(Dispatched::Cached(cached)) => (response::cached(id, *cached), None),
        Ok(Dispatched::Recorded(recorded)) => (response::recorded(id, *recorded), None),
        Ok(Dispatched::Metered(response)) => (*response, None),
        Ok(Dispatched::Direct(direct)) => (response::direct(id, &exchange.method, *direct), None),
        Err(rejection) => (reject(gateway, &exchange, context, &rejection), Some(rejection)),
    };

    // A failure replaces the response, so this precedes the settlement.
    if exchange.retained_request.is_some()
        && is_regular_response(rejection.as_ref())
        && let Err(failure) = add_response_values(&mut exchange, &response)
    {
        response = reject(gateway, &exchange, context, &failure);
        rejection = Some(failure);
    }

    if exchange.settlement.is_some() {
        settle(gateway, &mut exchange, &mut response, rejection.as_ref());
    }

    if let Some(rule) = &exchange.rule {
        let now = || gateway.services.world.clock.wall();
        let mut limits = rate_limit::Limits::default();
        limits.add_all(rule, &context.quotas, exchange.settlement.as_deref(), rejection.as_ref());
        limits.write(response.headers_mut(), rule.responses.rate_limit_headers, now);

        if exchange.identity.is_some() || rule.caller_headers.is_some() {
            edit_headers_for_caller(rule, &exchange, rejection.as_ref(), &mut response);
        } else {
            edit_headers(rule, exchange.variables.as_deref(), rejection.as_ref(), response.headers_mut());
        }

        // Rejections are not compressed, so that they stay cheap. A stale or fallback response is, because it
        // replaces the upstream's response.
        if let Some(settings) = &rule.responses.compression
            && matches!(rejection, None | Some(Rejection::Fallback { .. }))
        {
            gateway.compressors.compress(settings, &exchange, &mut response);
        }
    } else if !response.status().is_success()
        && let Some(common) = gateway.services.routes.common(exchange.cohort.as_ref())
    {
        // Without a route, only errors and login redirects get the default headers. The quota service's
        // decisions need no security headers.
        common.response_edits.apply(response.headers_mut(), None);
    }

    set_cookies(response.headers_mut(), &mut exchange.cookies);
    super::cors::add_headers(gateway, &exchange, rejection.as_ref(), response.headers_mut());
    if let Some(lifecycle) = exchange.rule.as_ref().and_then(|rule| rule.lifecycle.as_ref()) {
        lifecycle.mark(response.headers_mut());
    }

    // A rejected gRPC call is sent with status 200, but recorded with the status of its rejection.
    exchange.status = rejection.as_ref().map_or(response.status(), Rejection::status).as_u16();
    exchange.head_after = exchange.arrival.at.elapsed();
    exchange.rejection = rejection;
    if exchange.grpc_web.is_some() {
        super::grpc_web::translate_response(&mut response, exchange);
    } else {
        response.body_mut().set_exchange(exchange);
    }
    response
}

fn reject(
    gateway: &Gateway,
    exchange: &Exchange,
    context: &ResponseContext,
    rejection: &Rejection,
) -> Response<ResponseBody> {
    let id = exchange.arrival.id;
    match context.grpc.clone() {
        Some(content_type) => problem::grpc_response(id, content_type, rejection),
        None => response::direct(id, &exchange.method, error_response(gateway, exchange, rejection)),
    }
}

/// Whether the client gets an upstream's or the route's response, and not an error of the gateway.
fn is_regular_response(rejection: Option<&Rejection>) -> bool {
    rejection.is_none_or(cache::is_served_stale)
}

/// Adds the route's values that read the response to the variables of `exchange`.
fn add_response_values(exchange: &mut Exchange, response: &Response<ResponseBody>) -> Result<(), Rejection> {
    let expressions = exchange.rule.as_ref().and_then(|rule| rule.expressions.as_deref());
    let (Some(expressions), Some(request)) = (expressions, exchange.retained_request.take()) else {
        return Ok(());
    };

    let values = expressions.response_values(&request, response.status(), response.headers())?;
    let known = exchange.variables.take().map_or_default(Arc::unwrap_or_clone);
    exchange.variables = Some(Arc::new(known.with_header_values(values)));
    Ok(())
}

/// Applies the route's edits, and keeps a response that is meant for one caller out of shared caches.
#[inline(never)]
fn edit_headers_for_caller(
    rule: &RouteRule,
    exchange: &Exchange,
    rejection: Option<&Rejection>,
    response: &mut Response<ResponseBody>,
) {
    let status = response.status();
    let headers = response.headers_mut();
    let names = rule.caller_headers.as_deref().unwrap_or_default();

    // An edit that hides the upstream's `Vary` does not change what the response depends on.
    let upstream_varies = shared_caches::varies_by(headers, names);
    edit_headers(rule, exchange.variables.as_deref(), rejection, headers);
    if !upstream_varies && !shared_caches::has_cache_headers(headers) {
        return;
    }

    // An approval does not show whether the service has recognized the caller.
    let is_authenticated = exchange.identity.is_some() || rule.forward_auth.is_some();
    if upstream_varies || shared_caches::varies_by(headers, names) {
        shared_caches::make_private(headers);
    } else if is_authenticated {
        shared_caches::make_private_unless_shared(status, headers);
    }
}

#[inline(always)]
fn edit_headers(
    rule: &RouteRule,
    variables: Option<&Variables>,
    rejection: Option<&Rejection>,
    headers: &mut HeaderMap,
) {
    if is_regular_response(rejection) {
        let is_own_cookie = |cookie: &HeaderValue| sticky_cookie::is_sticky(&rule.upstreams, cookie);
        rule.edits.apply_to_response(headers, variables, is_own_cookie);
    } else {
        rule.edits.rejection.apply(headers, variables);
    }

    if let Some(id) = variables.and_then(|variables| variables.kept_request_id.clone()) {
        headers.insert(X_REQUEST_ID, id);
    }
}

/// The response to a rejected HTTP request, with the custom body of its route, or the top-level one if no
/// route matched.
fn error_response(gateway: &Gateway, exchange: &Exchange, rejection: &Rejection) -> Response<Bytes> {
    let common =
        if exchange.rule.is_none() { gateway.services.routes.common(exchange.cohort.as_ref()) } else { None };
    let custom_body = match (&exchange.rule, &common) {
        (Some(rule), _) => rule.responses.error_body(rejection),
        (None, Some(common)) => common.responses.error_body(rejection),
        (None, None) => None,
    };

    let is_metered = exchange.rule.as_ref().is_some_and(|rule| rule.route.meter.is_some());
    let format = match custom_body {
        Some(body) => ErrorFormat::Custom(body),
        None if is_metered => ErrorFormat::ProblemWithErrorObject,
        None => ErrorFormat::Problem,
    };

    let mut response = problem::http_response(exchange.arrival.id, rejection, format);
    if let Some(challenge) = &exchange.challenge
        && (matches!(rejection, Rejection::Auth(_)) || rejection.is_rule_with_401())
    {
        challenge.extend(response.status(), response.headers_mut());
    }
    if let Some(rule) = &exchange.rule {
        response::password_challenge::add(&rule.route.access, rejection, response.headers_mut());
    }
    response
}

fn set_cookies(headers: &mut HeaderMap, cookies: &mut Vec<HeaderValue>) {
    if cookies.is_empty() {
        return;
    }

    // The cookies belong to this client, so no cache may store the response, whatever the upstream allowed.
    shared_caches::forbid_storing(headers);

    for cookie in cookies.drain(..) {
        headers.append(header::SET_COOKIE, cookie);
    }
}
