//! The request headers that a cache does not compare when it reuses one caller's response or approval. Pure.
//!
//! Any other header may be a credential, or select a tenant. So the list names what is known to be harmless,
//! and a header that it lacks only causes a cache miss.

/// Headers that differ between a caller's requests for the same content.
const INCIDENTAL_HEADERS: &[&str] = &[
    "cache-control",
    "dnt",
    "forwarded",
    "grpc-timeout",
    "if-modified-since",
    "if-none-match",
    "pragma",
    "priority",
    "quorumgate-admitted-ns",
    "quorumgate-charges",
    "referer",
    "upgrade-insecure-requests",
    "user-agent",
    "via",
    "x-forwarded-for",
];

/// The IDs and timestamps that load balancers, CDNs and tracers add to each request. `baggage` is not among
/// them, because it may name a user.
const TRACING_HEADERS: &[&str] = &[
    "b3",
    "cf-ray",
    "correlation-id",
    "elastic-apm-traceparent",
    "fly-request-id",
    "grpc-trace-bin",
    "newrelic",
    "request-id",
    "sentry-trace",
    "traceparent",
    "tracestate",
    "uber-trace-id",
    "x-amz-cf-id",
    "x-amzn-trace-id",
    "x-appgw-trace-id",
    "x-arr-log-id",
    "x-azure-ref",
    "x-cloud-trace-context",
    "x-correlation-id",
    "x-queue-start",
    "x-request-id",
    "x-request-start",
    "x-timer",
    "x-varnish",
    "x-vercel-id",
];

const NOISE_PREFIXES: &[&str] = &["sec-", "x-b3-", "x-datadog-"];

/// Browsers cannot set other headers on a WebSocket, so they send tokens in this one.
const WEBSOCKET_PROTOCOL: &str = "sec-websocket-protocol";

/// - `name`: in lower case.
pub fn is_noise(name: &str) -> bool {
    let has_prefix = NOISE_PREFIXES.iter().any(|prefix| name.starts_with(*prefix));
    INCIDENTAL_HEADERS.contains(&name)
        || TRACING_HEADERS.contains(&name)
        || (has_prefix && name != WEBSOCKET_PROTOCOL)
}
