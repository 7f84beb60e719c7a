//! Envoy's rate limit service, v3: the unary gRPC call `ShouldRateLimit`. Each descriptor names a quota and its key.
//!
//! A call is served directly on its HTTP/2 stream. Its messages are small and complete in memory, so it needs none of the
//! streaming machinery of a proxied request, and no timer unless it has to wait.

mod messages;
#[cfg(test)]
mod tests;

use std::future::poll_fn;
use std::pin::pin;
use std::sync::{Arc, LazyLock};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::{Buf, Bytes};
use config::amount::Decimal;
use config::response::RateLimitHeaders;
use h2::RecvStream;
use h2::server::SendResponse;
use http::header::{self, HeaderMap, HeaderValue};
use http::{Request, Response, StatusCode};
use prost::Message;
use quota::QuotaStatuses;
use quota::named_key::KeyEntry;
use router::Common;
use router::message::caller::Caller;
use router::message::received::Received;
use router::message::{grpc, head};
use router::named_quotas::{Check, NamedQuotas};
use router::rejection::{CallError, Rejection};
use smallvec::SmallVec;
use telemetry::exchange::{Exchange, ResponseEnd};
use tokio::time::timeout;

use self::messages::{
    Code, Descriptor, DescriptorStatus, Entry, Header, RateLimit, RateLimitRequest, RateLimitResponse,
    TimeUnit,
};
use super::check::{self, MESSAGE_BYTES_MAX};
use super::{authenticate_caller, invalid, own_token};
use crate::pipeline::receive::begin_with;
use crate::pipeline::{Gateway, PendingRequest};
use crate::response::problem::{self, ErrorFormat};
use crate::response::rate_limit::{LIST_NAMES, LimitState};

const PATH: &str = "/envoy.service.ratelimit.v3.RateLimitService/ShouldRateLimit";
const GRPC: HeaderValue = HeaderValue::from_static("application/grpc");
/// The compression flag and the length of a gRPC message.
const PREFIX_BYTES: usize = 5;
const USUAL_RESPONSE_BYTES: usize = 512;

static HEADERS: LazyLock<HeaderMap> = LazyLock::new(|| HeaderMap::from_iter([(header::CONTENT_TYPE, GRPC)]));
static TRAILERS: LazyLock<HeaderMap> =
    LazyLock::new(|| HeaderMap::from_iter([(grpc::GRPC_STATUS, HeaderValue::from_static("0"))]));

/// Whether [`serve`] handles this HTTP/2 request.
pub fn is_call<B>(request: &Request<B>) -> bool {
    request.uri().path() == PATH
}

/// Handles one call, up to its trailers. If the caller resets the stream before the decision, nothing is charged.
pub async fn serve(
    gateway: Arc<Gateway>,
    caller: Arc<Caller>,
    request: Request<RecvStream>,
    mut stream: SendResponse<Bytes>,
) {
    let (parts, mut body) = request.into_parts();
    let PendingRequest { received, mut exchange, .. } =
        begin_with(&gateway, &caller, Request::from_parts(parts, None), |present, parts, body, arrival| {
            authenticate_caller(&caller, own_token(&parts.headers))?;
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
    let sent = match decision {
        None => return,
        Some(Ok(response)) => send(&mut stream, &response),
        Some(Err(rejection)) => {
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
    body: &mut RecvStream,
    exchange: &mut Exchange,
) -> Result<RateLimitResponse, Rejection> {
    let revision = check::revision(gateway, exchange);
    let received = received?;
    let revision = revision?;
    let message = read(body, gateway.limits.body_idle_timeout).await?;
    let with_origin = gateway.services.quotas.keys_have_origin();
    let Call { check, built, descriptors } = Call::of(&revision.named_quotas, message, with_origin)?;
    let mut statuses = QuotaStatuses::new();
    let denial = match check::charge(gateway, &check, built, &received, exchange, &mut statuses).await {
        Err(rejection) if !is_denial(&rejection) => return Err(rejection),
        charged => charged.err(),
    };
    let mut response = describe(gateway, &revision, &check, exchange, &statuses, denial.as_ref());
    // A cost that no bucket admits is denied before the later descriptors are read.
    response.statuses.resize_with(descriptors, || status(Code::Ok, "", None));
    exchange.rejection = denial;
    Ok(response)
}

/// What a message asks for.
struct Call {
    check: Arc<Check>,
    /// The result of adding the descriptors to `check`.
    built: Result<(), Rejection>,
    descriptors: usize,
}

impl Call {
    fn of(quotas: &NamedQuotas, message: Bytes, with_origin: bool) -> Result<Self, Rejection> {
        if let Some(check) = quotas.cache.get(&message, with_origin) {
            return Ok(Self { descriptors: check.names.len(), check, built: Ok(()) });
        }
        let request = decode(message.clone())?;
        let mut check = quotas.check(with_origin);
        let built =
            request.descriptors.iter().try_for_each(|it| add(quotas, &mut check, it, request.hits_addend));
        let check = Arc::new(check);
        if built.is_ok() {
            quotas.cache.insert(&message, &check);
        }
        Ok(Self { check, built, descriptors: request.descriptors.len() })
    }
}

/// An oversized cost is a denial too. The client may control it, and by default Envoy admits a request after an error.
fn is_denial(rejection: &Rejection) -> bool {
    rejection.status() == StatusCode::TOO_MANY_REQUESTS
        || matches!(rejection, Rejection::ReservationTooLarge { .. })
}

/// Reads the request body, which has usually arrived with its head.
async fn read(stream: &mut RecvStream, wait_max: Duration) -> Result<Bytes, Rejection> {
    let mut body = Bytes::new();
    if let Poll::Ready(read) = poll_fn(|cx| Poll::Ready(poll_read(stream, &mut body, cx))).await {
        return read.map(|()| body);
    }
    let read = Box::pin(timeout(wait_max, poll_fn(|cx| poll_read(stream, &mut body, cx)))).await;
    read.map_err(|_| Rejection::BodyTooSlow)?.map(|()| body)
}

fn poll_read(stream: &mut RecvStream, body: &mut Bytes, cx: &mut Context<'_>) -> Poll<Result<(), Rejection>> {
    while let Some(data) = ready!(stream.poll_data(cx)) {
        let data = data.map_err(|_| Rejection::ClientGone)?;
        // Fails only if the stream has ended.
        let _ = stream.flow_control().release_capacity(data.len());
        if body.len() + data.len() > PREFIX_BYTES + MESSAGE_BYTES_MAX {
            return Poll::Ready(Err(Rejection::BodyTooLarge { bytes_max: MESSAGE_BYTES_MAX as u64 }));
        }
        if body.is_empty() {
            *body = data;
        } else if !data.is_empty() {
            *body = [&body[..], &data[..]].concat().into();
        }
    }
    Poll::Ready(Ok(()))
}

fn decode(mut body: Bytes) -> Result<RateLimitRequest, Rejection> {
    match (body.try_get_u8(), body.try_get_u32()) {
        (Ok(0), Ok(length)) if length as usize == body.len() => {
            Ok(RateLimitRequest::decode(body).map_err(CallError::Protobuf)?)
        }
        _ => Err(invalid("The request body must be exactly one uncompressed gRPC message.")),
    }
}

/// `generic_key` and `remote_address` are the keys that Envoy's actions of these names produce.
fn add(
    quotas: &NamedQuotas,
    check: &mut Check,
    descriptor: &Descriptor,
    hits_addend: u32,
) -> Result<(), Rejection> {
    if descriptor.limit.is_some() || descriptor.is_negative_hits {
        return Err(invalid("A descriptor cannot override the limit of its quota, or have negative hits."));
    }
    let mut quota = None;
    let mut key = SmallVec::<[KeyEntry<'_>; 4]>::new();
    for Entry { key: name, value } in &descriptor.entries {
        match name.as_str() {
            "quota" | "generic_key" if quota.is_none() => quota = Some(value),
            "remote_address" => key.push(("address", value)),
            name => key.push((name, value)),
        }
    }
    let quota =
        quota.ok_or_else(|| invalid("Each descriptor needs an entry `quota` with the name of a quota."))?;
    check.add(
        quotas,
        quota,
        &key,
        Decimal::whole(descriptor.hits_addend.unwrap_or(hits_addend.max(1).into())),
    )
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
    let (mut headers, raw_body) = denial.map_or_else(Default::default, |denial| {
        let custom = revision.responses.error_body(denial.problem_type());
        let format = custom.map_or(ErrorFormat::Problem, ErrorFormat::Custom);
        let (head, body) = problem::http_response(exchange.arrival.id, denial, format).into_parts();
        (head.headers, body)
    });
    let limits = check::limits(exchange, statuses, denial);
    let settings = revision.responses.rate_limit_headers;
    // The usual response has only the lists, which need no header map.
    let others = RateLimitHeaders { ratelimit: false, ..settings };
    limits.write(&mut headers, others, || gateway.services.world.clock.wall());
    let header = |key, value: &HeaderValue| Header { key, value: value.as_bytes().to_vec() };
    let texts = headers.iter().filter(|(_, value)| value.to_str().is_ok());
    let mut headers = Vec::with_capacity(headers.len() + LIST_NAMES.len());
    for (name, value) in texts {
        headers.push(header(Bytes::copy_from_slice(name.as_ref()), value));
    }
    if settings.ratelimit
        && let Some(lists) = limits.lists()
    {
        headers.extend(LIST_NAMES.into_iter().zip(&lists).map(|(name, value)| header(name.into(), value)));
    }
    let violated = denial.map(Rejection::quotas).unwrap_or_default();
    let code = |is_over| if is_over { Code::OverLimit } else { Code::Ok };
    let statuses = check
        .names
        .iter()
        .map(|name| status(code(violated.contains(&name)), name.as_str(), limits.state_of(name)));
    RateLimitResponse {
        overall_code: code(denial.is_some()) as i32,
        statuses: statuses.collect(),
        response_headers_to_add: headers,
        raw_body,
    }
}

fn status(code: Code, name: &str, state: Option<LimitState>) -> DescriptorStatus {
    let code = code as i32;
    let Some(state) = state else { return DescriptorStatus { code, ..DescriptorStatus::default() } };
    let saturated = |amount: u64| u32::try_from(amount).unwrap_or(u32::MAX);
    let (amount, unit) = per_time_unit(state.limit, state.window_s);
    DescriptorStatus {
        code,
        current_limit: Some(RateLimit {
            requests_per_unit: saturated(amount),
            unit: unit as i32,
            name: name.into(),
        }),
        limit_remaining: saturated(state.remaining),
        duration_until_reset: state.reset_s.map(|seconds| messages::Duration { seconds }),
    }
}

/// Converts a limit to the shortest of Envoy's units that covers its window.
fn per_time_unit(limit: u64, window_s: Option<u64>) -> (u64, TimeUnit) {
    const HOUR_S: u64 = 3_600;
    const DAY_S: u64 = 24 * HOUR_S;
    let Some(window_s) = window_s else { return (limit, TimeUnit::Unknown) };
    let scaled = |unit_s: u64| limit.saturating_mul(unit_s) / window_s;
    // Daylight saving time changes the length of a calendar period by an hour.
    let is_about = |unit_s: u64| window_s.abs_diff(unit_s) <= HOUR_S;
    match window_s {
        0..=1 => (limit, TimeUnit::Second),
        2..=60 => (scaled(60), TimeUnit::Minute),
        61..=HOUR_S => (scaled(HOUR_S), TimeUnit::Hour),
        _ if is_about(DAY_S) => (limit, TimeUnit::Day),
        _ if is_about(7 * DAY_S) => (limit, TimeUnit::Week),
        _ if window_s < 27 * DAY_S => (scaled(DAY_S), TimeUnit::Day),
        _ => (limit, TimeUnit::Month),
    }
}

/// Returns the length of the body. h2 buffers it if the caller's window is closed, which the limit on streams bounds.
fn send(stream: &mut SendResponse<Bytes>, response: &RateLimitResponse) -> Result<u64, h2::Error> {
    let mut body = Vec::with_capacity(USUAL_RESPONSE_BYTES);
    body.resize(PREFIX_BYTES, 0);
    response.encode(&mut body).expect("a vector grows as needed");
    let length = (body.len() - PREFIX_BYTES) as u32;
    body[1..PREFIX_BYTES].copy_from_slice(&length.to_be_bytes());
    let body_bytes = body.len() as u64;

    let mut head = Response::new(());
    *head.headers_mut() = HEADERS.clone();
    let mut sender = stream.send_response(head, false)?;
    sender.send_data(body.into(), false)?;
    sender.send_trailers(TRAILERS.clone())?;
    Ok(body_bytes)
}
