//! Settles what the response head decides, and prepares the body to settle the rest.

use config::cost::OnDisconnect;
use http::{Method, Response};
use message::failure_cause::Cause;
use message::grpc;
use message::rejection::{Fault, Rejection};
use router::RouteRule;
use router::charging::settlement::{Delivery, Settlement};
use telemetry::exchange::Exchange;

use super::Gateway;
use crate::response::ResponseBody;

/// Runs before the route's header edits and compression, so the cost is read from the response as the
/// upstream sent it.
pub(super) fn settle(
    gateway: &Gateway,
    exchange: &mut Exchange,
    response: &mut Response<ResponseBody>,
    rejection: Option<&Rejection>,
) {
    exchange.request_bytes_at_head = exchange.request_end.bytes();

    // A retry may have succeeded after an attempt that has a recorded cause.
    let is_upstream_error = match rejection {
        Some(rejection) => rejection.fault() == Fault::Upstream,
        None => exchange.attempts.cause.is_some() && is_error(response),
    };
    if is_upstream_error && exchange.attempts.handover.is_some() {
        // The exchange is settled once it is known whether the endpoint hangs.
        return;
    }
    exchange.attempts.handover = None;

    let was_sent = exchange.was_sent();
    let is_caused_by_client = is_upstream_error && exchange.attempts.cause == Some(Cause::Client);
    let (Some(settlement), Some(rule)) = (&mut exchange.settlement, &exchange.rule) else { return };

    // A local body was produced by the gateway, not by an upstream.
    let is_local = response.body().is_local();
    let delivery = match rejection {
        Some(_) if !was_sent => Delivery::NotSent,
        Some(rejection) if rejection.fault() == Fault::Client || is_caused_by_client => Delivery::Abandoned,
        // The status of the failure counts, not that of a stale or fallback response that replaces it.
        Some(rejection) => Delivery::Failed(rejection.problem_type().status()),
        // A replay for an `Idempotency-Key`, or the response to `Max-Forwards: 0`.
        None if is_local && !rule.upstreams.is_empty() => Delivery::NotSent,
        None => Delivery::Responded { status: response.status(), headers: response.headers() },
    };
    let refunded = if is_caused_by_client { &[] } else { rule.route.refunded_statuses() };
    settlement.on_head(delivery, refunded);
    if matches!(exchange.method, Method::HEAD | Method::OPTIONS) {
        // If such a response reports no cost, its reservation is refunded, unless the route refunds nothing.
        settlement.expect_no_cost();
    }

    if !is_local && !response.body().is_tunnel() {
        prepare_body(gateway, settlement, rule, response);
    }
}

fn is_error(response: &Response<ResponseBody>) -> bool {
    grpc::equivalent_status(response.headers()).unwrap_or(response.status()).as_u16() >= 400
}

/// Makes an upstream's body read the late cost, stop when its concurrency slot expires, and continue after a
/// disconnect, as far as the settlement needs it.
fn prepare_body(
    gateway: &Gateway,
    settlement: &mut Settlement,
    rule: &RouteRule,
    response: &mut Response<ResponseBody>,
) {
    // The recording of an idempotent request continues without its client in any case.
    let is_recorded = response.body().is_recorded();
    let may_finish = is_recorded || rule.route.on_disconnect == OnDisconnect::Finish;
    let mut outlives_client = may_finish && settlement.has_pending_cost();

    if let Some(expiry) = settlement.slot_expiry() {
        response.body_mut().bind_to_slot(expiry);
        outlives_client |= is_recorded;
    }

    let meter = settlement.take_meter();
    if !response.body().reads_cost() && (meter.is_some() || settlement.has_pending_cost()) {
        ResponseBody::read_cost(response, meter);
    }

    if outlives_client {
        response.body_mut().detach_on_disconnect(&gateway.detached);
    }
}
