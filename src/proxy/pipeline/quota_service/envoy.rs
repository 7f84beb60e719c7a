//! Envoy's rate limit service, v3: the unary gRPC call `ShouldRateLimit`. A descriptor matches a rule, or
//! names a quota and its key.

mod descriptors;
mod matched;
mod messages;
mod status;
#[cfg(test)]
mod tests;

use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;

use bytes::Bytes;
use config::response::RateLimitHeaders;
use h2::server::SendResponse;
use http::{HeaderMap, HeaderValue, Request, Response, StatusCode};
use message::caller::Caller;
use message::head;
use message::http2_body::RequestStream;
use message::received::Received;
use message::rejection::Rejection;
use quota::QuotaStatuses;
use router::Common;
use router::charging::named_quotas::{Check, Purpose};
use telemetry::exchange::{Exchange, ResponseEnd};

use self::descriptors::Call;
use self::messages::{Code, DescriptorStatus, Header, RateLimitResponse};
use self::status::status;
use super::check::Acknowledgement;
use super::grpc::{GRPC, read, send};
use super::{authenticate_caller, caller_token, check};
use crate::pipeline::receive::begin_with;
use crate::pipeline::{Gateway, PendingRequest};
use crate::response::problem::{self, ErrorFormat};
use crate::response::rate_limit::{LIST_NAMES, Limits};

const PATH: &str = "/envoy.service.ratelimit.v3.RateLimitService/ShouldRateLimit";

/// Whether [`serve`] handles this HTTP/2 request.
pub fn is_call<B>(request: &Request<B>) -> bool {
    request.uri().path() == PATH
}

/// Handles one call, up to its trailers. If the caller resets the stream before the decision, nothing is
/// charged.
pub async fn serve(
    gateway: Arc<Gateway>,
    caller: Arc<Caller>,
    request: Request<RequestStream>,
    mut stream: SendResponse<Bytes>,
) {
    let (parts, mut body) = request.into_parts();
    let PendingRequest { received, mut exchange, .. } =
        begin_with(&gateway, &caller, Request::from_parts(parts, None), |present, parts, body, arrival| {
            authenticate_caller(&caller, caller_token(&parts.headers))?;
            Ok(Received::unrouted(present, parts, body, arrival))
        });

    let decision = {
        let mut decision = pin!(decide(&gateway, received, &mut body, &mut exchange));
        poll_fn(|cx| match decision.as_mut().poll(cx) {
            Poll::Ready(decision) => Poll::Ready(Some(decision)),
            Poll::Pending => stream.poll_reset(cx).map(|_| None),
        })
        .await
    };
    // Without a decision, the caller has reset the stream.
    let Some(decision) = decision else { return };

    let sent = match decision {
        Ok(response) => send(&mut stream, &response),
        Err(rejection) => {
            let (mut head, _) = problem::grpc_response(exchange.arrival.id, GRPC, &rejection).into_parts();
            head::strip_hop_by_hop(&mut head.headers);
            exchange.rejection = Some(rejection);
            stream.send_response(Response::from_parts(head, ()), true).map(|_| 0)
        }
    };

    exchange.status = exchange.rejection.as_ref().map_or(StatusCode::OK, Rejection::status).as_u16();
    exchange.head_after = exchange.admitted_after.unwrap_or_else(|| exchange.arrival.at.elapsed());
    if let Ok(bytes) = sent {
        exchange.ended(ResponseEnd::Complete, bytes);
    }
}

/// A denial is a response, and is recorded in `exchange`. Any other rejection becomes a gRPC error.
async fn decide(
    gateway: &Gateway,
    received: Result<Received, Rejection>,
    body: &mut RequestStream,
    exchange: &mut Exchange,
) -> Result<RateLimitResponse, Rejection> {
    // This comes first, so that a rejected call is attributed to the quota service too.
    let revision = check::revision(gateway, exchange);
    let received = received?;
    let revision = revision?;

    let message = read(body, gateway.limits.body_idle_timeout).await?;
    let Call { check, built } = Call::of(&revision.named_quotas, message)?;

    let mut statuses = QuotaStatuses::new();
    let charged = match check::validate(&check, built, exchange) {
        Ok(()) => {
            check::charge(gateway, &check, Acknowledgement::Immediate, &received, exchange, &mut statuses)
                .await
        }
        Err(rejection) => Err(rejection),
    };
    let denial = match charged {
        Ok(()) => None,
        Err(rejection) if is_denial(&rejection) => Some(rejection),
        Err(rejection) => {
            // Envoy ignores the response to a report.
            if check.purpose == Purpose::Report && revision.named_quotas.should_warn_of_unbilled_cost() {
                tracing::warn!(
                    id = %exchange.arrival.id,
                    reason = %rejection,
                    "a cost that Envoy reported is not billed"
                );
            }
            return Err(rejection);
        }
    };
    if denial.is_some() && check.may_be_report && revision.named_quotas.should_warn_of_unbilled_cost() {
        tracing::warn!(
            id = %exchange.arrival.id,
            "a cost from Envoy was denied and is not billed. If its descriptor has apply_on_stream_done, add \
             the entry `mode: report`; otherwise `mode: check` turns this warning off"
        );
    }

    if let Some(settlement) = &mut exchange.settlement {
        // Collects the decisions of the shadow quotas.
        settlement.finish();
    }
    let response = describe(gateway, &revision, &check, exchange, &statuses, denial.as_ref());
    exchange.rejection = denial;
    Ok(response)
}

/// A suspension and an oversized cost are denials too, because by default Envoy admits a request after an
/// error.
fn is_denial(rejection: &Rejection) -> bool {
    matches!(rejection.status(), StatusCode::TOO_MANY_REQUESTS | StatusCode::FORBIDDEN)
        || matches!(rejection, Rejection::ReservationTooLarge { .. })
}

/// The decision, with the headers and the error body that a route would send to the client.
fn describe(
    gateway: &Gateway,
    revision: &Common,
    check: &Check,
    exchange: &Exchange,
    statuses: &QuotaStatuses,
    denial: Option<&Rejection>,
) -> RateLimitResponse {
    let (error_headers, raw_body) = match denial {
        Some(denial) => {
            let custom = revision.responses.error_body(denial);
            let format = custom.map_or(ErrorFormat::Problem, ErrorFormat::Custom);
            let (head, body) = problem::http_response(exchange.arrival.id, denial, format).into_parts();
            (head.headers, body)
        }
        None => (HeaderMap::new(), Bytes::new()),
    };

    let limits = check::limits(exchange, statuses, denial);
    let settings = revision.responses.rate_limit_headers;
    RateLimitResponse {
        overall_code: code(denial.is_some()) as i32,
        response_headers_to_add: client_headers(gateway, error_headers, &limits, settings),
        statuses: descriptor_statuses(check, exchange, &limits, denial),
        raw_body,
    }
}

/// The headers that Envoy adds to its client's response: `headers`, and the rate limit headers.
fn client_headers(
    gateway: &Gateway,
    mut headers: HeaderMap,
    limits: &Limits<'_>,
    settings: RateLimitHeaders,
) -> Vec<Header> {
    // The usual response has only the lists `RateLimit` and `RateLimit-Policy`. They are added separately
    // below, so that the header map can stay empty.
    let others = RateLimitHeaders { ratelimit: false, ..settings };
    limits.write(&mut headers, others, || gateway.services.world.clock.wall());

    let header = |key, value: &HeaderValue| Header { key, value: value.as_bytes().to_vec() };
    let mut encoded = Vec::with_capacity(headers.len() + LIST_NAMES.len());
    for (name, value) in &headers {
        if value.to_str().is_ok() {
            encoded.push(header(Bytes::copy_from_slice(name.as_ref()), value));
        }
    }

    if settings.ratelimit
        && let Some(lists) = limits.lists()
    {
        encoded.extend(LIST_NAMES.into_iter().zip(&lists).map(|(name, value)| header(name.into(), value)));
    }
    encoded
}

/// One status per descriptor, in the order of the request.
fn descriptor_statuses(
    check: &Check,
    exchange: &Exchange,
    limits: &Limits<'_>,
    denial: Option<&Rejection>,
) -> Vec<DescriptorStatus> {
    let violated = denial.map_or_default(Rejection::quotas);

    let statuses = check.descriptors.iter().map(|index| {
        let Some(entry) = index.and_then(|index| check.entries.get(index)) else {
            return status(Code::Ok, None);
        };

        // A suspension names no quota, so it applies to every descriptor that has one.
        let is_over = denial.is_some() && (violated.is_empty() || violated.contains(&&entry.quota));
        let state = check::state_of(check, entry, exchange, limits);
        let status = status(code(is_over), state);
        DescriptorStatus { shadow_over_limit: exchange.shadow_rejections().contains(&entry.quota), ..status }
    });
    statuses.collect()
}

fn code(is_over_limit: bool) -> Code {
    if is_over_limit { Code::OverLimit } else { Code::Ok }
}
