//! Upstream settings: endpoints, load balancing, retries, outlier detection, health checks, timeouts and TLS.

mod credential;
mod endpoint_source;
mod endpoint_url;
mod sticky_cookie;
mod tcp;
mod tls;

use std::net::SocketAddr;
use std::time::Duration;

use serde::{Deserialize, Serialize};

pub use self::credential::UpstreamCredential;
pub(crate) use self::endpoint_source::check_endpoint_sources;
use self::endpoint_source::{alternative, parse_address};
use self::endpoint_url::parse_endpoint;
pub use self::sticky_cookie::{SameSite, StickyCookie};
pub use self::tls::{ClientFiles, UpstreamTls};
use crate::access::parse_target;
use crate::declare::{choice, section};
use crate::host::parse_host_header;
use crate::http::{parse_cookie_name, parse_header_name};
use crate::ids::{EndpointSetName, UpstreamName};
use crate::kind::{Boolean, DurationIn, Kind, Number, Words, any_text, name, short_or, text, texts, timeout};
use crate::profile::ProfileKey;
use crate::reader::{Diagnostics, Expected, Fields};
use crate::section::{OwnName, Partial, Section, one_key, section};
use crate::units::Percentage;

section! {
    /// A set of endpoints that serve the same thing.
    stored pub struct Upstream checked by check_upstream {
        /// The upstream's name in routes, logs and metrics.
        name: UpstreamName = OwnName(UpstreamName::parse),
        /// Endpoint URLs such as `http://10.0.0.1:8080`, either all `http` or all `https`. A host name
        /// expands to all of its addresses. `host:port` means `http`, unless the upstream uses TLS. With
        /// `protocol: tcp`, an endpoint has no scheme.
        endpoints: Vec<Endpoint> =
            alternative(texts(endpoint(), 1_000).at_least(1, "at least one endpoint").or_empty("")),
        /// The name of an endpoint set, whose addresses change without a revision.
        endpoint_set: Option<EndpointSetName> =
            alternative(name(EndpointSetName::parse).optional("")),
        /// An address such as `10.96.0.7:80` that replaces the endpoint set while a node has no quorum,
        /// because the set cannot change then. Requires `endpoint_set`.
        quorum_loss_endpoint: Option<SocketAddr> =
            text(parse_address).optional("the set's last addresses"),
        /// The load balancing algorithm.
        balance: Balance = balance().or("least-requests"),
        /// Consistent hashing with bounded loads: the maximum load of an endpoint, in percent of the average.
        /// Excess requests and retries go to other endpoints, so it suits caches but not sessions. Requires
        /// `balance.hash`.
        hash_balance_factor: Option<u32> =
            Number(101..=10_000).optional("none; a key stays with its endpoint"),
        /// Cookie affinity (sticky sessions). `balance` chooses the first endpoint, and cannot be `hash`.
        sticky_cookie: Option<Box<StickyCookie>> =
            section::<StickyCookie>().boxed().optional("none"),
        /// How often host names are resolved again.
        resolve_every as "dns_refresh_interval": Duration =
            DurationIn(POLL_INTERVALS).or("5s"),
        /// Maximum retries of a retryable request, on other endpoints.
        retries_max: u32 = Number(0..=5).or("2"),
        /// Maximum retries as a percentage of requests.
        retries_share as "retry_budget": Percentage = text(Percentage::parse).or("20%"),
        /// Outlier detection: consecutive failures (5xx, timeouts, broken connections) after which an
        /// endpoint is ejected. `0` disables it. With session affinity, the failures must affect three
        /// visitors, unless this is below the default.
        eject_after: u32 = Number(0..=1_000).or("5"),
        /// Duration of the first ejection. It doubles with each further one, up to 5 min.
        eject_for: Duration = timeout().or("5s"),
        /// Maximum percentage of endpoints that are ejected at once. One endpoint remains, unless a backup
        /// can take over.
        eject_share: Percentage = text(Percentage::parse).or("50%"),
        /// Active health checks.
        health_check: Option<HealthCheck> = section().optional("passive outlier detection only"),
        /// Endpoints that receive no new requests, written as in `endpoints`.
        drained: Vec<Endpoint> = texts(text(parse_endpoint), 1_000).or_empty("none"),
        /// Timeout for establishing a connection, including the TLS handshake.
        connect_timeout: Duration = timeout().or("1s").always_stored(),
        /// Timeout from the last byte of the request to the response headers.
        response_timeout: Duration = timeout().or("10s").always_stored(),
        /// How long the upstream may stall while sending a response body or reading a request body.
        body_idle_timeout: Duration = timeout().or("30s").always_stored(),
        /// An idle pooled connection is closed after this time.
        idle_timeout: Duration = timeout().or("60s").always_stored(),
        /// Idle timeout of an upgraded connection, such as a WebSocket, or of a TCP route's connection. With
        /// `protocol: tcp`, the default is `1h`.
        tunnel_idle_timeout: Duration = timeout().or("5m"),
        /// A connection is not reused after this age, so that DNS changes take effect.
        connection_age_max: Duration = DurationIn(CONNECTION_AGES).or("5m"),
        /// Whether to adapt the concurrency limit to the upstream's latency. Excess requests get 503, lowest
        /// `importance` first.
        adaptive_concurrency: bool = Boolean.or("false"),
        /// Maximum connections per data-plane thread, apart from `long_lived_max`. Mirrored requests have a
        /// separate pool of the same size.
        connections_max: u32 = Number(1..=65_536).or("256").always_stored(),
        /// Maximum WebSockets, streamed HTTP/1.1 responses and connections of TCP routes per data-plane thread,
        /// in addition to `connections_max`. One tenant gets at most half. With `0`, which needs HTTP, they
        /// count against `connections_max`.
        long_lived_max: u32 = Number(0..=1_000_000).or("20000"),
        /// A header that gives the upstream the remaining timeout in milliseconds. `grpc-timeout` uses gRPC's
        /// format.
        deadline_header: Option<String> = text(parse_header_name).optional("none"),
        /// The HTTP version of all endpoints. `http2` uses prior knowledge without TLS, and ALPN with TLS.
        /// `tcp` is for `tcp_routes`, and allows none of the keys for HTTP or TLS.
        protocol: Protocol =
            Words(&[("http1", Protocol::Http1), ("http2", Protocol::Http2), ("tcp", Protocol::Tcp)]).or("http1"),
        /// Whether each connection begins with a PROXY protocol header of version 2, which has the client's
        /// address. Health checks send one too. Requires `protocol: tcp`.
        proxy_protocol: bool = Boolean.or("false"),
        /// Maximum concurrent streams per connection, or the upstream's own limit if that is lower. Requires
        /// `protocol: http2`.
        streams_max: u32 = Number(1..=1_000).or("100"),
        /// An HTTP/2 connection with open streams is pinged after this long without a frame. By default, gRPC
        /// servers close connections that ping more often than every 5 min.
        ping_interval: Duration = DurationIn(POLL_INTERVALS).or("5m"),
        /// An HTTP/2 connection is closed if a ping is not acknowledged within this time.
        ping_timeout: Duration = timeout().or("20s"),
        /// Whether to forward the client's `Host` instead of the endpoint's. A route's `rewrite.host` takes
        /// precedence.
        preserve_host: bool = Boolean.or("false"),
        /// The keys that keep their strict default on transparent routes. Spelling out a default, as in
        /// `preserve_host: false`, adds its key here.
        ignore_profile: Vec<ProfileKey> =
            texts(Words(&ProfileKey::WORDS), ProfileKey::WORDS.len()).or_empty("none"),
        /// Maximum number of headers in an HTTP/1.1 response. With more, the client gets 502. A higher limit
        /// costs CPU time for every response.
        response_headers_max: u32 = Number(1..=1_000).or("160"),
        /// An API key that the gateway sends with each request, in place of the client's credential.
        credential: Option<UpstreamCredential> = section().optional("none"),
        /// TLS settings for `https` endpoints.
        tls: Option<UpstreamTls> =
            section::<UpstreamTls>().optional("`https` endpoints are verified against the system CA bundle"),
    }
}

section! {
    /// An active health check.
    stored pub struct HealthCheck checked by check_health_check {
        /// The path to GET.
        path: Option<String> = text(parse_target).optional("only checks that a connection opens"),
        /// The `Host` header of the check. It does not change the TLS server name.
        host: Option<String> = text(parse_host_header).optional("the endpoint's"),
        /// The port to check, with the upstream's `protocol` and `tls`.
        port: Option<u16> = Number(1..=65_535).optional("the endpoint's"),
        /// The expected status.
        status: Option<u16> = Number(200..=599).optional("any 2xx"),
        /// A string that the first 64 KiB of the response body must contain.
        contains: Option<String> = any_text().optional("any"),
        /// Instead of `path`: the service to check with the gRPC health protocol, or `server` for the whole
        /// server. Requires `protocol: http2`.
        grpc: Option<String> = text(parse_grpc_service).optional("none"),
        /// Time between checks.
        interval: Duration = DurationIn(POLL_INTERVALS).or("5s"),
        /// Timeout of one check.
        timeout: Duration = timeout().or("1s"),
        /// Consecutive failed checks after which an endpoint is unhealthy and receives no requests.
        unhealthy_after: u32 = Number(1..=100).or("3"),
        /// Consecutive successful checks after which it is healthy again.
        healthy_after: u32 = Number(1..=100).or("2"),
    }
}

/// A load balancing algorithm.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Balance {
    /// The endpoint with the fewest in-flight requests relative to its weight. Ties rotate.
    #[default]
    LeastRequests,
    RoundRobin,
    /// The endpoint with the lowest expected latency.
    Latency,
    /// Consistent hashing: requests with the same key go to the same endpoint.
    Hash(HashBy),
}

choice! {
    /// The hash key of `balance: {hash: …}`.
    #[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
    #[serde(rename_all = "kebab-case")]
    pub enum HashBy {
        /// The client's address.
        Address,
        /// The authenticated client, or else the client's address.
        Client,
        /// Hashes the value of this header.
        Header(String) = "header": text(parse_header_name),
        /// Hashes the value of this cookie.
        Cookie(String) = "cookie": text(parse_cookie_name),
    }
}

choice! {
    /// The long form of `balance`.
    #[derive(Clone, PartialEq)]
    enum BalanceBy {
        /// Consistent hashing (session affinity) by `address`, `client`, `{header: …}` or `{cookie: …}`.
        Hash(HashBy) = "hash": short_or(
            Words(&[("address", HashWord::Address), ("client", HashWord::Client)]).then(HashWord::by),
            one_key(),
        ),
    }
}

#[derive(Clone, Copy, PartialEq)]
enum HashWord {
    Address,
    Client,
}

impl HashWord {
    fn by(self) -> HashBy {
        match self {
            Self::Address => HashBy::Address,
            Self::Client => HashBy::Client,
        }
    }
}

fn balance() -> impl Kind<Value = Balance> {
    let words = Words(&[("least-requests", 0_u8), ("round-robin", 1), ("latency", 2)]);
    let short = words.then(|word| match word {
        0 => Balance::LeastRequests,
        1 => Balance::RoundRobin,
        _ => Balance::Latency,
    });
    short_or(short, one_key::<BalanceBy>().then(|BalanceBy::Hash(by)| Balance::Hash(by)))
}

/// One address of an upstream.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Endpoint {
    /// A host name or an IP address, without brackets.
    pub host: String,
    /// Not 0.
    pub port: u16,
    /// Relative load balancing weight.
    #[serde(default = "one", skip_serializing_if = "is_one")]
    pub weight: u32,
    /// A backup endpoint receives requests only while no other endpoint is available.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_standby: bool,
    /// The endpoint's availability zone.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub zone: Option<String>,
}

fn one() -> u32 {
    1
}

fn is_one(weight: &u32) -> bool {
    *weight == 1
}

impl Endpoint {
    /// Parses a URL such as `http://10.0.0.1:8080`.
    ///
    /// # Errors
    /// A description of the expected format.
    pub fn parse(text: &str) -> Result<Self, Expected> {
        parse_endpoint(text)
    }

    /// An endpoint with default settings. `host` is a name or an IP address, without brackets.
    pub fn new(host: impl Into<String>, port: u16) -> Self {
        Self { host: host.into(), port, weight: 1, is_standby: false, zone: None }
    }

    /// Whether `host` is a DNS SRV name, such as `_web._tcp.shop.internal`.
    pub fn is_service(host: &str) -> bool {
        host.starts_with('_') && host.contains("._tcp.")
    }
}

section! {
    /// The long form of an endpoint.
    struct LongEndpoint {
        /// The endpoint's URL.
        url: Endpoint = text(parse_endpoint).required(),
        /// Relative load balancing weight.
        weight: u32 = Number(1..=1_000).or("1"),
        /// Whether the endpoint receives requests only while no other endpoint is available.
        backup: bool = Boolean.or("false"),
        /// The endpoint's availability zone. With `balance: least-requests`, nodes in other zones send it
        /// fewer requests.
        zone: Option<String> = any_text().optional("none"),
    }
}

/// `http://10.0.0.1:8080`, or `{url: …, weight: 3}`.
fn endpoint() -> impl Kind<Value = Endpoint> {
    let long = section::<LongEndpoint>().then(|LongEndpoint { url, weight, backup, zone }| Endpoint {
        weight,
        is_standby: backup,
        zone,
        ..url
    });
    short_or(text(parse_endpoint), long)
}

/// The protocol of an upstream.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Protocol {
    /// HTTP/1.1: one request per connection at a time.
    #[default]
    Http1,
    /// HTTP/2, without an upgrade from HTTP/1.1.
    Http2,
    /// The bytes of a TCP route's clients.
    Tcp,
}

/// Bounds of the DNS refresh, health check and ping intervals.
const POLL_INTERVALS: std::ops::RangeInclusive<Duration> =
    Duration::from_secs(1)..=Duration::from_secs(3_600);

const CONNECTION_AGES: std::ops::RangeInclusive<Duration> =
    Duration::from_secs(1)..=Duration::from_secs(366 * 86_400);

impl Upstream {
    /// An upstream with default settings.
    pub fn of(name: UpstreamName, endpoints: Vec<Endpoint>) -> Self {
        type PartialUpstream = Partial<Upstream>;
        let partial =
            PartialUpstream { name: Some(name), endpoints: Some(endpoints), ..PartialUpstream::default() };
        Self::complete(partial).expect("all other keys have a default")
    }

    /// Whether requests with the same hash key or sticky cookie must stay with one endpoint for as long as it
    /// is in service.
    pub fn has_affinity(&self) -> bool {
        self.sticky_cookie.is_some()
            || (matches!(self.balance, Balance::Hash(_)) && self.hash_balance_factor.is_none())
    }

    /// Whether an endpoint is ejected only if it fails for several visitors, because an ejection ends its
    /// sessions. An `eject_after` below the default puts fast ejection first.
    #[inline]
    pub fn ejection_needs_several_visitors(&self) -> bool {
        self.has_affinity() && self.eject_after >= 5
    }
}

/// A full name such as `shop.v1.Catalogue`.
fn parse_grpc_service(text: &str) -> Result<String, Expected> {
    let is_plain = |b: u8| b.is_ascii_alphanumeric() || matches!(b, b'.' | b'_');
    if (1..=100).contains(&text.len()) && text.bytes().all(is_plain) {
        return Ok(text.to_owned());
    }
    Err("a service such as shop.v1.Catalogue, or `server`".into())
}

fn check_health_check(check: &mut Partial<HealthCheck>, fields: &Fields<'_>, diagnostics: &mut Diagnostics) {
    let has_request = fields.get("path").or(fields.get("grpc")).is_some();
    if !has_request && let Some(value) = fields.get("host") {
        value.report_key(diagnostics, "a `host` but no request", "`path` or `grpc` to be set");
    }

    let (found, expected) = match (&check.grpc, fields.get("path")) {
        (Some(Some(_)), _) => ("an HTTP check together with `grpc`", "exactly one of them"),
        (_, None) => ("an expected response but no request", "`path` to be set"),
        _ => return,
    };
    for value in ["path", "status", "contains"].into_iter().filter_map(|key| fields.get(key)) {
        value.report_key(diagnostics, found, expected);
    }
}

fn check_upstream(upstream: &mut Partial<Upstream>, fields: &Fields<'_>, diagnostics: &mut Diagnostics) {
    endpoint_source::check_keys(fields, diagnostics);

    if upstream.protocol == Some(Protocol::Tcp) {
        check_hashing(upstream, fields, diagnostics);
        check_drained(upstream, fields, diagnostics);
        return tcp::check(upstream, fields, diagnostics);
    }
    if let Some(value) = fields.get("proxy_protocol") {
        value.report_key(diagnostics, "`proxy_protocol` with HTTP", "`protocol: tcp`");
    }

    let is_http1 = fields.get("protocol").is_none() || upstream.protocol == Some(Protocol::Http1);
    let checks_grpc = upstream.health_check.iter().flatten().any(|check| check.grpc.is_some());
    if is_http1
        && checks_grpc
        && let Some(value) = fields.get("health_check")
    {
        value.report_key(diagnostics, "a `grpc` check over HTTP/1.1", "`protocol: http2`");
    }

    check_srv_server_name(upstream, fields, diagnostics);
    check_hashing(upstream, fields, diagnostics);

    for key in ["streams_max", "ping_interval", "ping_timeout"] {
        if is_http1 && let Some(value) = fields.get(key) {
            value.report_key(diagnostics, format!("`{key}` with HTTP/1.1"), "`protocol: http2`");
        }
    }

    check_drained(upstream, fields, diagnostics);
    if let Some(value) = fields.get("endpoints") {
        endpoint_url::check_scheme(upstream, value, fields.get("tls").is_some(), diagnostics);
    }
}

fn check_srv_server_name(upstream: &Partial<Upstream>, fields: &Fields<'_>, diagnostics: &mut Diagnostics) {
    let has_service =
        upstream.endpoints.iter().flatten().any(|endpoint| Endpoint::is_service(&endpoint.host));
    let has_no_name = upstream.tls.iter().flatten().any(|tls| tls.server_name.is_none());
    if has_service
        && has_no_name
        && let Some(value) = fields.get("tls")
    {
        value.report_key(
            diagnostics,
            "no server name to verify",
            "`server_name`, because `endpoints` has a DNS SRV name",
        );
    }
}

fn check_hashing(upstream: &Partial<Upstream>, fields: &Fields<'_>, diagnostics: &mut Diagnostics) {
    let has_no_hash = fields.get("balance").is_none()
        || upstream.balance.as_ref().is_some_and(|balance| !matches!(balance, Balance::Hash(_)));
    if has_no_hash && let Some(value) = fields.get("hash_balance_factor") {
        value.report_key(diagnostics, "`hash_balance_factor` without hashing", "`balance: {hash: …}`");
    }
    if let (Some(value), Some(Balance::Hash(_))) = (fields.get("sticky_cookie"), &upstream.balance) {
        value.report_key(diagnostics, "`sticky_cookie` together with `balance.hash`", "only one of them");
    }
}

fn check_drained(upstream: &Partial<Upstream>, fields: &Fields<'_>, diagnostics: &mut Diagnostics) {
    let address = |endpoint: &Endpoint| (endpoint.host.clone(), endpoint.port);
    let known: Vec<_> = upstream.endpoints.iter().flatten().map(address).collect();
    let unknown = upstream.drained.iter().flatten().find(|endpoint| !known.contains(&address(endpoint)));
    if let Some((unknown, value)) = unknown.zip(fields.get("drained")) {
        let found = format!("the unknown endpoint {}:{}", unknown.host, unknown.port);
        value.report_key(diagnostics, found, "one of `endpoints`");
    }
}

#[cfg(test)]
mod tests {
    use crate::gateway::{self, GatewayConfiguration};

    pub(super) fn parse(upstream: &str) -> Result<GatewayConfiguration, String> {
        let route = "{name: r, match: {path: /}, upstream: u, access: public}";
        let parsed = gateway::parse(&format!("upstreams: {{u: {{{upstream}}}}}\nroutes: [{route}]\n"));
        parsed.map(|checked| checked.value).map_err(|diagnostics| format!("{diagnostics:?}"))
    }

    #[test]
    fn a_balance_factor_needs_hashing_and_a_check_host_needs_a_request() {
        let is_valid = |keys: &str| {
            let text = format!("upstreams: {{a: {{endpoints: \"http://a\", {keys}}}}}\nroutes: []");
            crate::gateway::parse(&text).is_ok()
        };
        assert!(is_valid("balance: {hash: client}, hash_balance_factor: 125"));
        assert!(!is_valid("hash_balance_factor: 125"));
        assert!(is_valid("health_check: {path: /up, host: a.example, port: 81}"));
        assert!(!is_valid("health_check: {host: a.example}"));
    }
}
