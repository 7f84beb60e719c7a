//! Forward auth for other proxies: rebuilds their client's request, and runs it through the pipeline up to
//! its admission.
//!
//! A proxy forwards the request on any 2xx response, so no rejection may have such a status.

use std::ops::ControlFlow::{Break, Continue};
use std::sync::Arc;

use bytes::Bytes;
use http::header::{self, HeaderMap, HeaderName, HeaderValue};
use http::request::Parts;
use http::{Method, Request, Response, Uri};
use message::body::Incoming;
use message::caller::Caller;
use message::head;
use message::received::Received;
use message::rejection::{CallError, Rejection};
use quota::QuotaStatuses;
use router::RouteRule;
use router::policy::direct;
use telemetry::exchange::Exchange;

use super::{TOKEN, authenticate_caller, bill};
use crate::pipeline::admission::{admit, authenticate, inspect, limit};
use crate::pipeline::receive::begin_with;
use crate::pipeline::respond::{ResponseContext, respond};
use crate::pipeline::routing::route;
use crate::pipeline::{Dispatched, Gateway, PendingRequest};
use crate::response::ResponseBody;
use crate::response::problem::{self, ErrorFormat};
use crate::steps::Admitted;

const FORWARD_AUTH_PATH: &str = "/v1/forward-auth";
const EXT_AUTHZ_PREFIX: &str = "/v1/ext-authz";

const METHOD: HeaderName = HeaderName::from_static("x-forwarded-method");
const URI: HeaderName = HeaderName::from_static("x-forwarded-uri");
const HOST: HeaderName = HeaderName::from_static("x-forwarded-host");
const FOR: HeaderName = HeaderName::from_static("x-forwarded-for");
/// The problem document, for nginx, which reads no body.
const PROBLEM: HeaderName = HeaderName::from_static("quorumgate-problem");
/// nginx reads a response head into 4 KiB.
const PROBLEM_BYTES_MAX: usize = 1 << 10;

/// How a proxy describes the request. The path selects it, because a client could add the other convention's
/// headers.
#[derive(Clone, Copy, Debug)]
pub(super) enum Convention {
    /// Traefik, Caddy and nginx: in `X-Forwarded-Method`, `-Host` and `-Uri`.
    Headers,
    /// Envoy: with the request's own method and host, and its target after a prefix.
    Prefix,
}

impl Convention {
    pub(super) fn of(path: &str) -> Option<Self> {
        match path {
            FORWARD_AUTH_PATH => Some(Self::Headers),
            _ if path.starts_with(EXT_AUTHZ_PREFIX) => Some(Self::Prefix),
            _ => None,
        }
    }

    /// Turns the head of the call into that of the client's request.
    fn restore(self, parts: &mut Parts) -> Result<(), CallError> {
        // Without `X-Forwarded-For`, IP lists and quotas would see the proxy's address.
        if !parts.headers.contains_key(FOR) {
            return Err(CallError::ForwardedHeader(FOR));
        }

        let host = match self {
            Self::Headers => {
                let host = forwarded(&parts.headers, HOST, |value| Some(value.clone()))?;
                let method =
                    forwarded(&parts.headers, METHOD, |value| Method::from_bytes(value.as_bytes()).ok())?;
                parts.uri = forwarded(&parts.headers, URI, |value| origin_form(value.as_bytes()))?;
                parts.method = method;
                host
            }
            Self::Prefix => {
                let host = head::requested_host(&parts.uri, &parts.headers);
                let target =
                    parts.uri.path_and_query().and_then(|it| it.as_str().strip_prefix(EXT_AUTHZ_PREFIX));
                let uri = target.and_then(|target| origin_form(target.as_bytes()));
                parts.uri = uri.ok_or(CallError::Invalid("The request's path must follow /v1/ext-authz."))?;
                host.ok_or(CallError::ForwardedHeader(header::HOST))?
            }
        };
        parts.headers.insert(header::HOST, host);

        // Proxies pass the first three on from the client, and the others describe the body of the call.
        let real_ip = HeaderName::from_static("x-real-ip");
        for name in [HOST, real_ip, header::FORWARDED, header::CONTENT_LENGTH, header::TRANSFER_ENCODING] {
            parts.headers.remove(name);
        }
        parts.headers.remove(METHOD);
        parts.headers.remove(URI);
        Ok(())
    }
}

/// The headers such as `X-Forwarded-User`. The proxy forwards them even if the gateway does not trust them.
fn proxy_claims(headers: &HeaderMap) -> HeaderMap {
    let claims = headers.iter().filter(|(name, _)| message::forwarded::is_proxy_claim(name));
    claims.map(|(name, value)| (name.clone(), value.clone())).collect()
}

/// Parses a header that must occur exactly once.
fn forwarded<T>(
    headers: &HeaderMap,
    name: HeaderName,
    parse: impl FnOnce(&HeaderValue) -> Option<T>,
) -> Result<T, CallError> {
    let mut values = headers.get_all(&name).iter();
    let (Some(value), None) = (values.next(), values.next()) else {
        return Err(CallError::ForwardedHeader(name));
    };
    parse(value).ok_or(CallError::ForwardedHeader(name))
}

/// Parses a request target of the form `/path?query`.
fn origin_form(target: &[u8]) -> Option<Uri> {
    // The parser would drop a fragment, which the proxy may forward as a part of the path.
    if !target.starts_with(b"/") || target.contains(&b'#') {
        return None;
    }
    Uri::try_from(target).ok()
}

pub(super) async fn handle(
    gateway: &Gateway,
    caller: &Arc<Caller>,
    request: Request<Option<Incoming>>,
    convention: Convention,
) -> Response<ResponseBody> {
    let (mut parts, _) = request.into_parts();
    let is_head_call = parts.method == Method::HEAD;
    let restored = authenticate_caller(caller, parts.headers.get(TOKEN).map(HeaderValue::as_bytes))
        .and_then(|()| convention.restore(&mut parts));
    let claims = proxy_claims(&parts.headers);
    let request = Request::from_parts(parts, None);
    let PendingRequest { received, mut exchange, .. } =
        begin_with(gateway, caller, request, |present, parts, body, arrival| {
            restored?;
            Received::check_classified(present, parts, body, arrival)
        });

    // Never a gRPC error, even for a gRPC request: the proxy would take its status 200 for an approval.
    let mut context = ResponseContext { quotas: QuotaStatuses::new(), grpc: None };
    let outcome = decide(gateway, received, &claims, &mut exchange, &mut context.quotas).await;
    // The upstream's response goes to the proxy, so no value can read it.
    exchange.retained_request = None;

    // The response to a client's HEAD request has no body. If the proxy has called with another method, it
    // would wait for the body that `Content-Length` announces.
    let lacks_body = exchange.method == Method::HEAD && !is_head_call;
    let needs_problem_header = is_head_call && matches!(convention, Convention::Headers);
    let problem = match &outcome {
        Err(rejection) if needs_problem_header => problem_header(&exchange, rejection),
        _ => None,
    };

    let mut response =
        respond(gateway, exchange, &mut context, outcome.map(Box::new).map(Dispatched::Direct));
    if lacks_body {
        response.headers_mut().remove(header::CONTENT_LENGTH);
    }
    if let Some(problem) = problem {
        response.headers_mut().insert(PROBLEM, problem);
    }
    response
}

/// `None`: the client is meant to get another body, or the document is too large.
fn problem_header(exchange: &Exchange, rejection: &Rejection) -> Option<HeaderValue> {
    let custom = exchange.rule.as_ref().and_then(|rule| rule.responses.error_body(rejection));
    if custom.is_some() || rejection.prepared_response().is_some() {
        return None;
    }

    let document = problem::http_response(exchange.arrival.id, rejection, ErrorFormat::Problem).into_body();
    HeaderValue::from_maybe_shared(document).ok().filter(|value| value.len() <= PROBLEM_BYTES_MAX)
}

async fn decide(
    gateway: &Gateway,
    received: Result<Received, Rejection>,
    claims: &HeaderMap,
    exchange: &mut Exchange,
    quotas: &mut QuotaStatuses,
) -> Result<Response<Bytes>, Rejection> {
    let routed = match route(gateway, received?, exchange).await? {
        Continue(routed) => routed,
        // The proxy would take this 2xx for an approval, although no route allows the request.
        Break(response) if response.status().is_success() && exchange.rule.is_none() => {
            return Err(Rejection::NotSupported { what: "a CORS preflight that matches no route" });
        }
        Break(response) => return Ok(*response),
    };
    check_route(routed.rule())?;

    let limited = limit(gateway, routed, exchange, quotas).await?;
    let authenticated = authenticate(gateway, limited, exchange).await?;
    let estimated = inspect(gateway, authenticated, exchange).await?;
    let admitted = admit(gateway, estimated, exchange, quotas).await?;

    // The proxy passes a direct response on to its client only if the status is not 2xx.
    if admitted.rule().direct.is_some() {
        let response = direct::respond_directly(admitted.rule(), admitted.received())?;
        if !response.status().is_success() {
            return Ok(response);
        }
    }

    // The proxy would forward the header, which may be a secret or a forged identity.
    if let Some(edits) = admitted.approved_edits()
        && (edits.removes_any_of(admitted.received().headers()) || edits.removes_any_of(claims))
    {
        return Err(CallError::NeedsProxying("an auth service that removes a header").into());
    }

    bill(exchange);
    Ok(approval(&admitted))
}

/// Rejects a route whose limits cannot be enforced from a request head.
fn check_route(rule: &RouteRule) -> Result<(), CallError> {
    if rule.meter.is_some() {
        return Err(CallError::NeedsProxying("a `meter`"));
    }
    if rule.contract.is_some() {
        return Err(CallError::NeedsProxying("a `contract`"));
    }
    if rule.auth_services().any(|service| service.settings.body_bytes_max.is_some()) {
        return Err(CallError::NeedsProxying("an auth service that reads the body"));
    }
    if rule.expressions.as_ref().is_some_and(|expressions| expressions.json_bytes_max().is_some()) {
        return Err(CallError::NeedsProxying("an expression that reads `request.json`"));
    }
    if rule.usage.is_some() {
        return Err(CallError::NeedsProxying("`usage`"));
    }
    if let Some(quota) = rule.charges.needing_completion() {
        return Err(CallError::NeedsCompletion(quota.clone()));
    }
    Ok(())
}

/// The response to an admitted request, with the headers that the gateway would add for an upstream.
fn approval(admitted: &Admitted) -> Response<Bytes> {
    let rule = admitted.rule();
    let mut response = Response::new(Bytes::new());
    let headers = response.headers_mut();
    rule.identity_headers.apply(headers, admitted.identity().map(AsRef::as_ref));
    if let Some(edits) = admitted.approved_edits() {
        edits.copy_to(headers);
    }
    head::add_flags(headers, admitted.flags());
    response
}
