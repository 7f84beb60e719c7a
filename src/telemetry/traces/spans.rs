//! Encodes a finished trace as OTLP/JSON spans that follow OpenTelemetry's semantic conventions for HTTP.
//! Pure.

use std::time::Duration;

use config::amount::Decimal;
use config::ids::{RouteName, TenantId, UpstreamName};
use http::uri::Authority;
use http::{Method, Version};
use serde_json::{Value, json};

use super::trace::{Attempt, StepKind, Trace, truncate};
use crate::exchange::{Exchange, ResponseEnd};
use crate::model_calls::{self, ModelCall};

/// Span kinds and the error status code, from OTLP's `trace.proto`.
const INTERNAL: u8 = 1;
const SERVER: u8 = 2;
const CLIENT: u8 = 3;
const ERROR: u8 = 2;

/// The conventions replace any other method with `_OTHER`, so that clients cannot create span names.
const KNOWN_METHODS: [&str; 10] =
    ["CONNECT", "DELETE", "GET", "HEAD", "OPTIONS", "PATCH", "POST", "PUT", "QUERY", "TRACE"];

/// One that is `None` is left out.
type Attribute = (&'static str, Option<Value>);

/// A span without its IDs and times.
struct Span {
    name: String,
    kind: u8,
    attributes: Vec<Attribute>,
    /// `error.type`, if the span's status is an error.
    error: Option<String>,
}

/// Encodes the spans of one trace.
struct SpanEncoder<'t> {
    trace: &'t Trace,
    /// The Unix time at which the trace started.
    started_ns: u128,
}

impl SpanEncoder<'_> {
    /// `started` and `ended` count from the start of the trace.
    fn encode(&self, span: Span, id: u64, parent: Option<u64>, started: Duration, ended: Duration) -> Value {
        let Self { trace, started_ns } = *self;
        let Span { name, kind, attributes: mut all, error } = span;
        let is_error = error.is_some();
        all.push(("error.type", error.map(Value::from)));

        let mut span = json!({
            "traceId": format!("{:032x}", trace.id),
            "spanId": format!("{id:016x}"),
            "name": name,
            "kind": kind,
            "startTimeUnixNano": (started_ns + started.as_nanos()).to_string(),
            "endTimeUnixNano": (started_ns + ended.as_nanos()).to_string(),
            "attributes": attributes(all),
        });
        if let Some(parent) = parent {
            span["parentSpanId"] = format!("{parent:016x}").into();
        }
        if is_error {
            span["status"] = json!({ "code": ERROR });
        }
        span
    }
}

/// The server span, followed by its children. `ended_ns` is the current Unix time.
pub fn encode(trace: &Trace, exchange: &Exchange, ended_ns: u128) -> Vec<Value> {
    let elapsed = trace.started.elapsed();
    let encoder = SpanEncoder { trace, started_ns: ended_ns.saturating_sub(elapsed.as_nanos()) };

    let server = trace.server_span();
    let mut spans =
        vec![encoder.encode(server_span(trace, exchange), server, trace.parent, Duration::ZERO, elapsed)];

    let mut attempts = 0;
    for step in &trace.steps {
        let mut ended = step.ended;
        let span = match &step.kind {
            StepKind::Internal(name) => {
                Span { name: (*name).to_owned(), kind: INTERNAL, attributes: Vec::new(), error: None }
            }
            StepKind::Attempt(attempt) => {
                attempts += 1;
                let path = exchange.without_imported_keys(&attempt.path);
                let mut span = client_span(attempt, &path, exchange.upstream(), attempts - 1);
                // Earlier attempts of a metered request were never sent.
                if attempts == exchange.attempts.count
                    && let Some(call) = ModelCall::of(exchange)
                {
                    describe_model_call(&mut span, &call);
                    // The model generates until the response body ends.
                    ended = None;
                }
                span
            }
        };
        spans.push(encoder.encode(span, step.span, Some(server), step.started, ended.unwrap_or(elapsed)));
    }
    spans
}

fn server_span(trace: &Trace, exchange: &Exchange) -> Span {
    let (mut name, mut attributes) = method(&exchange.method);
    let route = exchange.rule.as_ref().map(|rule| rule.route.matches.path.text());
    if let Some(route) = route {
        name = format!("{name} {route}");
    }

    let peer = exchange.arrival.caller.peer;
    let client = exchange.identity.as_ref().and_then(|identity| identity.client.as_deref());
    attributes.extend([
        ("http.response.status_code", exchange.has_response().then(|| exchange.status.into())),
        ("http.route", route.map(Value::from)),
        ("network.peer.address", Some(peer.ip().to_canonical().to_string().into())),
        ("network.peer.port", Some(peer.port().into())),
        ("quorumgate.request_id", Some(exchange.arrival.id.to_string().into())),
        ("quorumgate.route", exchange.route().map(RouteName::as_str).map(Value::from)),
        ("quorumgate.reason", exchange.reason().map(Value::from)),
        ("quorumgate.tenant", exchange.tenant().map(TenantId::as_str).map(Value::from)),
        ("quorumgate.client", client.map(Value::from)),
    ]);

    if let Some(request) = &trace.request {
        let host = request.host.as_ref();
        attributes.extend([
            ("url.scheme", Some(request.scheme.as_str().into())),
            ("url.path", Some(exchange.without_imported_keys(&request.path).into())),
            ("client.address", Some(request.client.to_string().into())),
            ("server.address", host.map(address)),
            ("server.port", host.map(|host| host.port_u16().unwrap_or(request.scheme.port()).into())),
            ("network.protocol.version", Some(protocol_version(request.version).into())),
            (
                "user_agent.original",
                request.user_agent.as_ref().map(|it| exchange.without_imported_keys(it).into()),
            ),
        ]);
    }

    // For a server, a 4xx is the client's error.
    let has_failed = exchange.status >= 500 || exchange.end == ResponseEnd::UpstreamCut;
    let error = if has_failed {
        Some(exchange.reason().map_or_else(|| exchange.status.to_string(), str::to_owned))
    } else {
        None
    };
    Span { name, kind: SERVER, attributes, error }
}

/// `path` is that of the attempt, after redaction.
fn client_span(attempt: &Attempt, path: &str, upstream: Option<&UpstreamName>, resends: u32) -> Span {
    let (name, mut attributes) = method(&attempt.method);
    let peer = attempt.endpoint.parse::<Authority>().ok();
    let server = attempt.host.as_ref().or(peer.as_ref());
    let port = peer.as_ref().and_then(Authority::port_u16).map(Value::from);
    let authority = server.map_or(&*attempt.endpoint, Authority::as_str);
    attributes.extend([
        ("url.full", Some(format!("{}://{authority}{path}", attempt.scheme.as_str()).into())),
        ("server.address", server.map(address)),
        ("server.port", port.clone()),
        ("network.peer.address", peer.as_ref().map(address)),
        ("network.peer.port", port),
        ("http.request.resend_count", (resends > 0).then(|| resends.into())),
        ("http.response.status_code", attempt.result.and_then(Result::ok).map(Value::from)),
        ("quorumgate.upstream", upstream.map(UpstreamName::as_str).map(Value::from)),
    ]);
    let error = match attempt.result {
        Some(Ok(status)) => (status >= 400).then(|| status.to_string()),
        Some(Err(reason)) => Some(reason.to_owned()),
        None => None,
    };
    Span { name, kind: CLIENT, attributes, error }
}

/// Makes a client span an inference span of the conventions for generative AI.
fn describe_model_call(span: &mut Span, call: &ModelCall<'_>) {
    let operation = model_calls::operation(call.api);
    span.name = format!("{operation} {}", call.model);
    span.attributes.extend([
        ("gen_ai.operation.name", Some(operation.into())),
        ("gen_ai.provider.name", Some(model_calls::provider(call.api).into())),
        ("gen_ai.request.model", Some(call.model.to_string().into())),
    ]);
    if call.has_usage() {
        let measurement = call.measurement;
        let cost = measurement.cost.money.map(Decimal::from_billionths);
        span.attributes.extend([
            ("gen_ai.usage.input_tokens", Some(measurement.input_tokens.into())),
            ("gen_ai.usage.cache_read.input_tokens", Some(measurement.cached_tokens.into())),
            ("gen_ai.usage.output_tokens", Some(measurement.output_tokens.into())),
            ("quorumgate.cost", cost.map(|cost| cost.to_string().into())),
        ]);
    }
}

/// The start of the span's name, and the attributes for the method.
fn method(method: &Method) -> (String, Vec<Attribute>) {
    let method = method.as_str();
    if KNOWN_METHODS.contains(&method) {
        return (method.to_owned(), vec![("http.request.method", Some(method.into()))]);
    }
    let original = ("http.request.method_original", Some(truncate(method).into()));
    ("HTTP".to_owned(), vec![("http.request.method", Some("_OTHER".into())), original])
}

/// The host, without the brackets of an IPv6 address.
fn address(authority: &Authority) -> Value {
    authority.host().trim_matches(['[', ']']).into()
}

fn protocol_version(version: Version) -> &'static str {
    match version {
        Version::HTTP_10 => "1.0",
        Version::HTTP_2 => "2",
        _ => "1.1",
    }
}

/// A list of OTLP `KeyValue`s.
pub fn attributes(all: impl IntoIterator<Item = Attribute>) -> Value {
    let known = all.into_iter().filter_map(|(key, value)| {
        let value = match value? {
            Value::Number(number) => json!({ "intValue": number.to_string() }),
            other => json!({ "stringValue": other }),
        };
        Some(json!({ "key": key, "value": value }))
    });
    known.collect()
}

#[cfg(test)]
mod tests {
    use config::action::Scheme;

    use super::*;

    fn attempt() -> Attempt {
        Attempt {
            method: Method::GET,
            scheme: Scheme::Https,
            endpoint: "[fd00::1]:443".into(),
            host: Some(Authority::from_static("shop.test")),
            path: "/orders/7".to_owned(),
            result: Some(Ok(200)),
        }
    }

    fn value(span: &Span, key: &str) -> Value {
        span.attributes
            .iter()
            .find(|(name, _)| *name == key)
            .and_then(|(_, it)| it.clone())
            .unwrap_or_default()
    }

    #[test]
    fn a_client_span_names_the_server_and_its_address_separately() {
        let span = client_span(&attempt(), "/orders/7", None, 1);
        assert_eq!(span.name, "GET");
        assert_eq!(value(&span, "url.full"), "https://shop.test/orders/7");
        assert_eq!(value(&span, "server.address"), "shop.test");
        assert_eq!(value(&span, "server.port"), 443);
        assert_eq!(value(&span, "network.peer.address"), "fd00::1");
        assert_eq!(value(&span, "http.request.resend_count"), 1);
    }

    #[test]
    fn an_attempt_is_an_error_from_400_on_but_not_if_it_was_cancelled() {
        for (result, error) in [
            (Some(Ok(302)), None),
            (Some(Ok(404)), Some("404")),
            (Some(Err("timeout")), Some("timeout")),
            (None, None),
        ] {
            assert_eq!(client_span(&Attempt { result, ..attempt() }, "/", None, 0).error.as_deref(), error);
        }
    }

    #[test]
    fn a_path_is_exported_without_its_secret() {
        assert_eq!(truncate(&format!("/v1/qg_{}/orders", "a2".repeat(20))), "/v1/.../orders");
    }

    #[test]
    fn an_unknown_method_does_not_name_a_span() {
        let span =
            client_span(&Attempt { method: "PURGE".parse().expect("a method"), ..attempt() }, "/", None, 0);
        assert_eq!(span.name, "HTTP");
        assert_eq!(value(&span, "http.request.method"), "_OTHER");
        assert_eq!(value(&span, "http.request.method_original"), "PURGE");
    }
}
