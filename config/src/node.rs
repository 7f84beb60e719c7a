//! The node file: the local settings that one process needs before it joins its cluster.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::path::{Component, Path, PathBuf};
use std::time::Duration;

use ipnet::IpNet;

use crate::credentials::{Credentials, credentials};
use crate::declare::section;
use crate::diagnostic::{Expected, Parsed, conclude};
use crate::host::{parse_network, split_port};
use crate::identity::{SecretSource, secret_source};
use crate::ids::NodeName;
use crate::kind::{
    Boolean, DurationIn, Kind, Number, Size, Words, any_text, list, map, name, plain_text, text, texts,
    timeout,
};
use crate::reader::{ConfigValue, Diagnostics, Fields};
use crate::section::{Partial, Section, Source, defaults, section};
use crate::shape::{Key, Presence, Shape};
use crate::units::Percentage;
use crate::web_url::WebUrl;
use crate::{alias, variables, yaml};

/// Parses a node file: YAML, or JSON of the same shape. Opens no other file. Relative paths are resolved
/// against `folder`.
///
/// `docs/reference/node-configuration.md` describes each key.
///
/// # Errors
/// The errors in file order, or a single syntax error.
pub fn parse(text: &str, folder: &Path) -> Parsed<NodeFile> {
    let mut tree = yaml::read_with_overlays(text).map_err(|diagnostic| vec![diagnostic])?;
    let mut diagnostics = Diagnostics::default();
    alias::normalize(&mut tree, &keys(), &mut diagnostics);
    let partial = NodeSections::read(&ConfigValue::root_in(&tree, folder), &mut diagnostics);
    variables::check(&tree, &mut diagnostics.list);
    conclude(
        diagnostics.list,
        NodeSections::complete(partial).ok().map(|sections| sections.into_file(folder)),
    )
}

pub(crate) fn keys() -> Vec<Key> {
    NodeSections::keys()
}

/// A complete, validated node file, with relative paths resolved.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeFile {
    pub name: NodeName,
    /// The file's directory. Relative secret files of the gateway configuration are resolved against it too.
    pub folder: PathBuf,
    /// The data directory, used by one process at a time.
    pub data: PathBuf,
    /// The node's availability zone.
    pub zone: Option<String>,
    pub cluster: ClusterFile,
    /// The plaintext client listener.
    pub http: HttpFile,
    /// The TLS client listener.
    pub https: Option<HttpsFile>,
    /// The loopback address of the admin API.
    pub admin: SocketAddr,
    /// The remote admin API listener.
    pub admin_https: Option<HttpsFile>,
    /// The health check listener.
    pub health: Option<HealthFile>,
    pub limits: Limits,
    pub log: LogFile,
    pub access_log: Option<AccessLogFile>,
    pub traces: Option<TracesFile>,
    /// Alert receivers.
    pub alerts: Vec<AlertsFile>,
    pub usage_webhook: Option<UsageWebhookFile>,
    /// Adds the admission time (CLOCK_BOOTTIME, ns) to upstream requests, as `quorumgate-admitted-ns`.
    pub stamp_admissions: bool,
    /// Log entries between snapshots. After a snapshot, the log is purged except for a quarter of this
    /// number.
    pub snapshot_after_entries: u64,
}

section! {
    /// The sections of a node file.
    struct NodeSections checked by check_node {
        /// The name of this node. Its cluster certificate must contain it.
        name: NodeName = name(NodeName::parse).required(),
        /// The data directory. Each node needs its own.
        data: PathBuf = FilePath.required(),
        /// The node's availability zone. Upstream endpoints with the same `zone` are preferred.
        zone: Option<String> = any_text().optional("none"),
        /// Connections to other nodes.
        cluster: ClusterFile = section().required(),
        /// The plaintext client listener. Required unless `https` is set.
        http: HttpFile = section().or_empty("none"),
        /// The TLS client listener.
        https: Option<HttpsFile> = section().optional("none"),
        /// The admin API.
        admin: AdminFile = section().or_else("see below", || Some(defaults())),
        /// A separate listener for load balancer health checks: `/livez`, `/readyz` and `/readyz/tokens`.
        health: Option<HealthFile> = section().optional("served only by the admin API"),
        /// Resource limits and timeouts of this process.
        limits: Limits = section().or_empty("see below"),
        /// The process log, written to standard error.
        log: LogFile = section().or_empty("see below"),
        /// The access log: one line per request, written when its response ends.
        access_log: Option<AccessLogFile> = section().optional("disabled; `log` has a line per request with `quorumgate=debug`"),
        /// OpenTelemetry trace export.
        traces: Option<TracesFile> = section().optional("disabled"),
        /// Alert receivers. The current leader sends the alerts, so configure the same receivers on every
        /// node.
        alerts: Vec<AlertsFile> = list(section(), 16).or_empty("none"),
        /// The receiver of the events of `notify_at` in calendar quotas. The current leader sends them, so configure the
        /// same receiver on every node.
        usage_webhook: Option<UsageWebhookFile> = section().optional("none"),
        /// Settings for benchmarks and tests.
        debug: DebugFile = section().or_else("see below", || Some(defaults())),
    }
}

impl NodeSections {
    fn into_file(self, folder: &Path) -> NodeFile {
        let Self {
            name,
            data,
            zone,
            cluster,
            http,
            https,
            admin,
            health,
            limits,
            log,
            access_log,
            traces,
            alerts,
            usage_webhook,
            debug,
        } = self;
        NodeFile {
            name,
            folder: folder.to_owned(),
            data,
            zone,
            cluster,
            http,
            https,
            admin: admin.listen,
            admin_https: admin.https.map(AdminHttps::into_file),
            health,
            limits,
            log,
            access_log,
            traces,
            alerts,
            usage_webhook,
            stamp_admissions: debug.stamp_admissions,
            snapshot_after_entries: debug.snapshot_after_entries,
        }
    }
}

fn check_node(node: &mut Partial<NodeSections>, fields: &Fields<'_>, diagnostics: &mut Diagnostics) {
    if fields.get("https").is_none()
        && let Some(http) = fields.get_required(diagnostics, "http")
        // Its other keys were already validated.
        && let Some(http) = http.fields(&mut Diagnostics::default(), &["listen"])
    {
        http.get_required(diagnostics, "listen");
    }
    if let (Some(name), Some(cluster)) = (&node.name, &mut node.cluster) {
        cluster.peers.remove(name);
    }
}

section! {
    /// How a node connects to the other nodes.
    pub struct ClusterFile checked by check_cluster {
        /// The listen address for connections from other nodes.
        listen: SocketAddr = text(parse_socket).required(),
        /// The `host:port` at which other nodes reach this one.
        advertise: String = Advertise,
        /// Some or all of the nodes, each with its `host:port`. A new node contacts them to join. Its own entry
        /// is ignored, so all nodes can share one list.
        peers: BTreeMap<NodeName, String> = map(NodeName::parse, text(parse_host_port), 1_000).or_empty("none"),
        /// Mutual TLS (mTLS) between nodes. Required unless `plaintext: true`.
        tls: Option<TlsFiles> = TlsOrPlaintext,
        /// The highest cluster protocol version that this node uses. Set it during an upgrade to keep a
        /// downgrade possible.
        protocol_max: Option<u16> = Number(1..=1_000).optional("the highest that this release supports"),
    }
}

section! {
    /// PEM files for the connections between nodes.
    pub struct TlsFiles {
        /// PEM file of the cluster's CA.
        ca: PathBuf = FilePath.required(),
        /// PEM file of this node's certificate, with the node's name as a DNS name.
        certificate: PathBuf = FilePath.required(),
        /// PEM file of this node's private key.
        key: PathBuf = FilePath.required(),
    }
}

/// The key `advertise`. Without it, other nodes connect to the address in `listen`.
struct Advertise;

impl Source for Advertise {
    type Value = String;

    fn keys(&self, name: &'static str, about: &'static str) -> Vec<Key> {
        let shape = text(parse_host_port).shape();
        vec![Key { name, alias: None, about, presence: Presence::Optional("the address in `listen`"), shape }]
    }

    fn read(&self, name: &'static str, fields: &Fields<'_>, diagnostics: &mut Diagnostics) -> Option<String> {
        if let Some(value) = fields.get(name) {
            return value.parse(diagnostics, parse_host_port);
        }
        let listen = fields.get("listen")?.parse(&mut Diagnostics::default(), parse_socket)?;
        if listen.ip().is_unspecified() || listen.port() == 0 {
            let expected =
                "`advertise: host:port`, because peers cannot connect to a wildcard address or port 0";
            fields.of.report_key(diagnostics, "no address for peers", expected);
            return None;
        }
        Some(listen.to_string())
    }
}

/// The keys `tls` and `plaintext`, of which one is required.
struct TlsOrPlaintext;

impl Source for TlsOrPlaintext {
    type Value = Option<TlsFiles>;

    fn keys(&self, name: &'static str, about: &'static str) -> Vec<Key> {
        let plaintext =
            "Disables TLS between nodes, which must then use loopback addresses. For local testing.";
        let key = |name, about, presence, shape| Key { name, alias: None, about, presence, shape };
        vec![
            key(name, about, Presence::Optional("none"), section::<TlsFiles>().shape()),
            key("plaintext", plaintext, Presence::Default("false"), Shape::Boolean),
        ]
    }

    fn read(
        &self,
        name: &'static str,
        fields: &Fields<'_>,
        diagnostics: &mut Diagnostics,
    ) -> Option<Option<TlsFiles>> {
        let tls = fields.get(name);
        let plaintext = fields.get("plaintext").is_some_and(|value| value.boolean(diagnostics) == Some(true));
        if plaintext == tls.is_some() && fields.is_map {
            let found =
                if plaintext { "both `tls` and `plaintext`" } else { "neither `tls` nor `plaintext: true`" };
            fields.of.report_key(diagnostics, found, "exactly one of them").help =
                Some("`plaintext: true` is for testing on one machine".into());
        }
        match tls {
            Some(value) => section().read(value, diagnostics).map(Some),
            None => plaintext.then_some(None),
        }
    }
}

/// Without TLS, all cluster addresses must be loopback addresses.
fn check_cluster(cluster: &mut Partial<ClusterFile>, fields: &Fields<'_>, diagnostics: &mut Diagnostics) {
    if cluster.tls != Some(None) {
        return;
    }
    let peers = fields.get("peers").and_then(|peers| peers.entries(&mut Diagnostics::default()));
    let mut addresses: Vec<&ConfigValue<'_>> = peers.iter().flatten().collect();
    addresses.extend(fields.get("listen"));
    addresses.extend(fields.get("advertise"));
    for value in addresses {
        let address = value.parse(&mut Diagnostics::default(), parse_host_port);
        if address.is_some_and(|address| !is_loopback(&address)) {
            value.report(diagnostics, "a loopback address, because `cluster.plaintext` is set").help =
                Some("configure `tls` to connect to other machines".to_owned());
        }
    }
}

section! {
    /// The plaintext client listener, and the trusted proxies in front of all listeners.
    #[derive(Default)]
    pub struct HttpFile {
        /// The listen address for plaintext clients. Required unless `https` is set.
        listen: Option<SocketAddr> = text(parse_socket).optional("none"),
        /// Number of data-plane threads.
        workers: Option<u16> = Number(1..=1_024).optional("one per core"),
        /// Networks of proxies whose `X-Forwarded-*` and `Forwarded` headers are trusted. Other clients' are
        /// replaced.
        trusted_proxies: Vec<IpNet> = texts(text(parse_network), 256).or_empty("none"),
        /// Load balancers that start every connection, on any port, with a PROXY protocol header (version 1
        /// or 2).
        proxy_protocol_from as "proxy_protocol": Vec<IpNet> =
            section::<ProxyProtocol>().then(|proxy_protocol| proxy_protocol.from).or_empty("none"),
    }
}

section! {
    /// The senders of PROXY protocol headers.
    struct ProxyProtocol {
        /// The networks of these load balancers.
        from: Vec<IpNet> = texts(text(parse_network), 256).required(),
    }
}

section! {
    /// A TLS listener.
    pub struct HttpsFile checked by check_https {
        /// The listen address for TLS clients.
        listen: SocketAddr = text(parse_socket).required(),
        /// Server certificates, selected by SNI. The first one is the fallback.
        certificates: Vec<CertificateFiles> =
            list(section(), 1_000).at_least(1, "one certificate or more").required(),
        /// Whether to reject a handshake whose SNI matches no certificate.
        strict as "strict_sni" alias "strict": bool = Boolean.or("false"),
        /// PEM file of the CAs that verify client certificates (mTLS).
        client_ca: Option<PathBuf> = FilePath.optional("client certificates are not requested"),
        /// Whether a client certificate is required. With `optional`, clients without one are served; an
        /// invalid one is still rejected.
        client_certificate: ClientCertificate =
            Words(&[("required", ClientCertificate::Required), ("optional", ClientCertificate::Optional)]).or("required"),
        /// The minimum TLS version.
        min_version: TlsVersion = Words(&[("tls1.2", TlsVersion::Tls12), ("tls1.3", TlsVersion::Tls13)]).or("tls1.2"),
    }
}

fn check_https(_: &mut Partial<HttpsFile>, fields: &Fields<'_>, diagnostics: &mut Diagnostics) {
    if let (Some(value), None) = (fields.get("client_certificate"), fields.get("client_ca")) {
        let found = "`client_certificate` without `client_ca`";
        value.report_key(diagnostics, found, "`client_ca`, the CAs that verify client certificates");
    }
}

section! {
    /// A server certificate and its private key.
    pub struct CertificateFiles {
        /// PEM file of a certificate, followed by intermediate certificates.
        certificate: PathBuf = FilePath.required(),
        /// PEM file of its private key.
        key: PathBuf = FilePath.required(),
    }
}

/// Whether a client needs a certificate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClientCertificate {
    Required,
    /// A certificate that is presented must still be valid.
    Optional,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TlsVersion {
    Tls12,
    Tls13,
}

section! {
    /// The admin API.
    struct AdminFile {
        /// A loopback address and port. Every local user has full access through it.
        listen: SocketAddr = text(parse_loopback).or("127.0.0.1:9101"),
        /// A TLS listener for remote operators, who authenticate with a token or a client certificate.
        https: Option<AdminHttps> = section().optional("none"),
    }
}

section! {
    /// The remote admin API listener.
    struct AdminHttps {
        /// The listen address.
        listen: SocketAddr = text(parse_socket).required(),
        /// PEM file of the server certificate, followed by intermediate certificates.
        certificate: PathBuf = FilePath.required(),
        /// PEM file of its private key.
        key: PathBuf = FilePath.required(),
        /// PEM file of the CAs that verify operator certificates. Operators without a certificate need a
        /// token.
        client_ca: Option<PathBuf> = FilePath.optional("client certificates are not requested"),
    }
}

impl AdminHttps {
    fn into_file(self) -> HttpsFile {
        let Self { listen, certificate, key, client_ca } = self;
        HttpsFile {
            listen,
            certificates: vec![CertificateFiles { certificate, key }],
            strict: false,
            client_ca,
            client_certificate: ClientCertificate::Optional,
            min_version: TlsVersion::Tls12,
        }
    }
}

section! {
    /// The health check listener.
    pub struct HealthFile {
        /// The listen address.
        listen: SocketAddr = text(parse_socket).required(),
        /// Whether to serve `/metrics` too. It reveals the names and usage of upstreams, endpoints, routes
        /// and quotas.
        metrics: bool = Boolean.or("false"),
        /// Whether these metrics include series for the busiest tenants. This listener has no authentication.
        tenant_metrics: bool = Boolean.or("false"),
    }
}

section! {
    /// Limits of one process. The defaults are for a machine with a few cores and 1 GiB to spare.
    pub struct Limits {
        /// Maximum concurrent client connections.
        connections_max: u32 = Number(1..=1_000_000).or("10000"),
        /// Maximum size of the request line and headers. Larger requests get 431.
        head_bytes_max as "header_bytes_max" alias "head_bytes_max": usize = Size(8 << 10..=1 << 20).or("16KiB"),
        /// Maximum number of request headers. Requests with more get 431.
        headers_max: usize = Number(1..=1_000).or("100"),
        /// Maximum request body size. Larger requests get 413.
        body_bytes_max: u64 = Size(0..=1 << 40).or("16MiB"),
        /// Timeout for receiving the request line and headers.
        head_timeout as "header_timeout" alias "head_timeout": Duration = timeout().or("10s"),
        /// How long a client may stall while sending a request body or reading a response body.
        body_idle_timeout: Duration = timeout().or("30s"),
        /// Minimum average rate, in bytes per second, at which a client must send request bodies and read
        /// responses, after a grace period of 30 s. `0` disables the check. gRPC calls are exempt.
        body_rate_min: u64 = Size(0..=1 << 20).or("100B"),
        /// After an early response, how long the rest of the request is read and discarded (lingering close).
        linger_timeout: Duration = timeout().or("30s"),
        /// Maximum bytes discarded during a lingering close.
        linger_bytes_max: u64 = Size(0..=1 << 40).or("64MiB"),
        /// Keep-alive timeout: a connection without a request is closed after this time.
        idle_timeout: Duration = timeout().or("60s"),
        /// Maximum concurrent TLS handshakes. Further handshakes wait.
        tls_handshakes_max: u32 = Number(1..=100_000).or("256"),
        /// Timeout for a TLS handshake, including that wait.
        tls_handshake_timeout: Duration = timeout().or("10s"),
        /// How long a node that is shutting down keeps accepting connections while `/readyz` returns 503, so
        /// that load balancers can remove it.
        drain_delay: Duration = DurationIn(Duration::ZERO..=Duration::from_secs(3_600)).or("5s"),
        /// How long in-flight requests may take to finish after `drain_delay`.
        drain_timeout: Duration = timeout().or("30s"),
        /// Maximum requests waiting for quota tokens.
        waiters_max as "quota_waiters_max" alias "waiters_max": u32 = Number(1..=1_000_000).or("10000"),
        /// Maximum quota keys (tenants, clients or addresses) that the node tracks, across all quotas.
        keys_max as "quota_keys_max" alias "keys_max": u32 = Number(1..=100_000_000).or("1000000"),
        /// Maximum verified tokens in the authentication cache.
        tokens_cached_max: u32 = Number(1..=10_000_000).or("100000"),
        /// Maximum concurrent mirrored requests per data-plane thread. Further requests are not mirrored.
        mirrors_max: u32 = Number(1..=100_000).or("64"),
        /// Size of the response cache for routes with `stale_if_error`.
        last_good_bytes_max as "stale_cache_bytes_max" alias "last_good_bytes_max": usize = Size(0..=1 << 40).or("64MiB"),
        /// Maximum request records kept for `quorumgate explain`. `0` disables them.
        records_max: u32 = Number(0..=10_000_000).or("30000"),
        /// Limits of each HTTP/2 client connection.
        http2: Http2Limits = section().or_empty("see below"),
    }
}

impl Default for Limits {
    fn default() -> Self {
        defaults()
    }
}

section! {
    /// Limits of one HTTP/2 connection. Its worst-case memory is `streams_max` × (`stream_window_bytes` +
    /// `send_buffer_bytes_max`).
    pub struct Http2Limits checked by check_windows {
        /// Maximum concurrent streams. Further streams are refused, and the client may retry them.
        streams_max: u32 = Number(1..=10_000).or("100"),
        /// Flow-control window per stream: the body bytes that a client may send before they are read.
        stream_window_bytes: u32 = Size(1 << 10..=WINDOW_BYTES_MAX).or("64KiB"),
        /// Flow-control window per connection. At least `stream_window_bytes` × `streams_max`, so that a few
        /// slow uploads cannot block the other streams.
        connection_window_bytes: u32 = Size(WINDOW_BYTES_MIN..=WINDOW_BYTES_MAX)
            .or_else("`stream_window_bytes` × `streams_max`", || Some(100 * (64 << 10))),
        /// Maximum frame size.
        frame_bytes_max: u32 = Size(16 << 10..=(1 << 24) - 1).or("16KiB"),
        /// Maximum response bytes buffered per stream.
        send_buffer_bytes_max: u32 = Size(1 << 10..=WINDOW_BYTES_MAX).or("64KiB"),
        /// Maximum streams that a client may reset before they are processed (Rapid Reset, CVE-2023-44487).
        /// One more closes the connection.
        resets_pending_max: u32 = Number(1..=10_000).or("20"),
        /// Maximum streams that a client may cause the gateway to reset (CVE-2025-8671). One more closes the
        /// connection.
        resets_local_max: u32 = Number(1..=100_000).or("1024"),
        /// Interval between keep-alive pings.
        ping_interval: Duration = timeout().or("30s"),
        /// Timeout for the response to a ping.
        ping_timeout: Duration = timeout().or("10s"),
    }
}

/// The largest window that HTTP/2 allows.
const WINDOW_BYTES_MAX: u32 = (1 << 31) - 1;
/// The smallest connection window. HTTP/2's initial window is one byte less.
const WINDOW_BYTES_MIN: u32 = 64 << 10;

impl Default for Http2Limits {
    fn default() -> Self {
        defaults()
    }
}

/// The connection window must cover the windows of all streams.
fn check_windows(limits: &mut Partial<Http2Limits>, fields: &Fields<'_>, diagnostics: &mut Diagnostics) {
    let default = Http2Limits::default();
    let streams = limits.streams_max.unwrap_or(default.streams_max);
    let window = limits.stream_window_bytes.unwrap_or(default.stream_window_bytes);
    let all = u64::from(streams) * u64::from(window);
    if all > WINDOW_BYTES_MAX.into() {
        let found = format!("`stream_window_bytes` times `streams_max` of {all} bytes");
        let expected = format!("at most {WINDOW_BYTES_MAX} bytes, the largest HTTP/2 window");
        fields.of.report_key(diagnostics, found, expected);
    }
    let least = u32::try_from(all).unwrap_or(u32::MAX).clamp(WINDOW_BYTES_MIN, WINDOW_BYTES_MAX);
    let given = limits.connection_window_bytes.get_or_insert(least);
    if let Some(value) = fields.get("connection_window_bytes").filter(|_| *given < least) {
        let expected = format!("`stream_window_bytes` times `streams_max`, {least} bytes, or more");
        value.report(diagnostics, expected).help =
            Some("otherwise a few stalled streams block all others".to_owned());
    }
}

section! {
    /// Log level and format.
    pub struct LogFile {
        /// A log level such as `info`, or per-module levels such as `info,quorumgate=debug`.
        filter: String = any_text().or("info"),
        /// Plain text, or one JSON object per line.
        json as "format": bool = Words(&[("text", false), ("json", true)]).or("text"),
    }
}

impl Default for LogFile {
    fn default() -> Self {
        defaults()
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AccessLogFormat {
    /// One JSON object per line.
    Json,
    /// The combined log format of Apache and nginx.
    Combined,
}

section! {
    /// The access log.
    pub struct AccessLogFile {
        /// One JSON object per line, or the combined log format of Apache and nginx.
        format: AccessLogFormat =
            Words(&[("json", AccessLogFormat::Json), ("combined", AccessLogFormat::Combined)]).or("json"),
        /// The log file. It is recreated if it is moved, for example by logrotate.
        file: Option<PathBuf> = FilePath.optional("standard output"),
        /// Whether to log query strings. Values that look like secrets are redacted.
        query: bool = Boolean.or("false"),
        /// Percentage of requests with a status below 400 that are logged. All other requests are always
        /// logged.
        share as "sample_rate" alias "share": Percentage = text(Percentage::parse).or("100%"),
    }
}

section! {
    /// OpenTelemetry trace export.
    pub struct TracesFile {
        /// A collector that accepts OTLP over HTTP with JSON encoding.
        url: WebUrl = text(WebUrl::parse).required(),
        /// PEM file of the CAs that verify the collector's certificate.
        ca: Option<String> = any_text().optional("the system's CAs"),
        /// Credentials for the collector.
        credentials: Option<Credentials> = credentials().optional("none"),
        /// Percentage of requests that are traced. If a client sends `traceparent`, its sampling flag
        /// decides.
        share as "sample_rate" alias "share": Percentage = text(Percentage::parse).or("1%"),
    }
}

section! {
    /// An alert receiver.
    pub struct AlertsFile {
        /// The webhook that receives a POST when alerts fire or resolve.
        url: WebUrl = text(WebUrl::parse).required(),
        /// The payload format: quorumgate's JSON, a Slack message, or the Alertmanager API
        /// (`/api/v2/alerts`).
        form as "format" alias "form": AlertFormat = Words(&[
            ("json", AlertFormat::Json),
            ("slack", AlertFormat::Slack),
            ("alertmanager", AlertFormat::Alertmanager),
        ]).or("json"),
        /// Minimum severity to send.
        at_least as "min_severity" alias "at_least": Severity = Words(&[
            ("info", Severity::Info),
            ("warning", Severity::Warning),
            ("critical", Severity::Critical),
        ]).or("warning"),
        /// The secret that signs each payload (Standard Webhooks). At least 32 bytes.
        secret: Option<SecretSource> = secret_source().optional("unsigned"),
        /// PEM file of the CAs that verify the receiver's certificate.
        ca: Option<String> = any_text().optional("the system's CAs"),
        /// Credentials for the receiver.
        credentials: Option<Credentials> = credentials().optional("none"),
        /// Labels to add to every alert. Use the same on every node.
        labels: BTreeMap<String, String> = map(parse_label_name, any_text(), 16).or_empty("only `cluster`, with the cluster ID"),
    }
}

section! {
    /// The receiver of usage webhooks.
    pub struct UsageWebhookFile {
        /// The URL that receives a POST when a key reaches a threshold of its quota.
        url: WebUrl = text(WebUrl::parse).required(),
        /// The secret that signs each payload (Standard Webhooks). At least 32 bytes.
        secret: Option<SecretSource> = secret_source().optional("unsigned"),
        /// PEM file of the CAs that verify the receiver's certificate.
        ca: Option<String> = any_text().optional("the system's CAs"),
        /// Credentials for the receiver.
        credentials: Option<Credentials> = credentials().optional("none"),
    }
}

/// A Prometheus label name that is not one of an alert's own.
fn parse_label_name(name: &str) -> Result<String, Expected> {
    let is_valid = name.len() <= 64
        && name.starts_with(|first: char| first.is_ascii_alphabetic())
        && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_');
    if is_valid && !["alertname", "severity", "subject"].contains(&name) {
        return Ok(name.to_owned());
    }
    Err("a label name of letters, digits and `_`, other than alertname, severity and subject".into())
}

/// The payload format of an alert receiver.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AlertFormat {
    /// quorumgate's own format.
    Json,
    /// Slack incoming webhooks, and compatible receivers.
    Slack,
    /// The Prometheus Alertmanager API.
    Alertmanager,
}

/// The severity of an alert.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, serde::Serialize, serde::Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Severity {
    /// No action is required.
    Info,
    /// An operator should act today.
    Warning,
    /// Requests are failing, or soon will.
    Critical,
}

section! {
    /// Settings for benchmarks and tests.
    struct DebugFile {
        /// Adds the admission time to each upstream request, as `quorumgate-admitted-ns`.
        stamp_admissions: bool = Boolean.or("false"),
        /// Raft log entries between snapshots.
        snapshot_after_entries: u64 = Number(8..=1_000_000).or("20000"),
    }
}

/// The default of `debug.snapshot_after_entries`: about 20 MB of log at most.
pub const SNAPSHOT_AFTER_ENTRIES_DEFAULT: u64 = 20_000;

/// A file or directory path. A relative path is resolved against the node file's directory.
struct FilePath;

impl Kind for FilePath {
    type Value = PathBuf;

    fn read(&self, value: &ConfigValue<'_>, diagnostics: &mut Diagnostics) -> Option<PathBuf> {
        let path = value.parse(diagnostics, plain_text)?;
        let mut joined = value.folder().to_path_buf();
        joined.extend(Path::new(&path).components().filter(|part| *part != Component::CurDir));
        Some(joined)
    }

    fn shape(&self) -> Shape {
        Shape::Text { rule: "path, relative to this file".to_owned(), pattern: "" }
    }
}

fn parse_socket(text: &str) -> Result<SocketAddr, Expected> {
    text.parse().map_err(|_| {
        let help = match text.strip_prefix(':').unwrap_or(text).parse::<u16>() {
            Ok(port) => Some(format!(
                "write 0.0.0.0:{port} for all IPv4 interfaces, or 127.0.0.1:{port} for this machine only"
            )),
            Err(_) => text.starts_with("localhost:").then(|| "write 127.0.0.1 for localhost".to_owned()),
        };
        Expected { help, ..Expected::from("an address with a port, such as 127.0.0.1:8101 or [::1]:8101") }
    })
}

fn parse_loopback(text: &str) -> Result<SocketAddr, Expected> {
    let address = parse_socket(text)?;
    if address.ip().is_loopback() {
        return Ok(address);
    }
    Err(Expected::from("a loopback address, such as 127.0.0.1:9101")
        .with_help("this listener has no authentication; use `admin.https` or a tunnel for remote access"))
}

fn parse_host_port(text: &str) -> Result<String, Expected> {
    match split_port(text) {
        Some((_, Some(_))) => Ok(text.to_owned()),
        _ => Err("host:port, such as node-2.internal:7101".into()),
    }
}

fn is_loopback(host_port: &str) -> bool {
    split_port(host_port).is_some_and(|(host, _)| {
        host == "localhost" || host.parse::<IpAddr>().is_ok_and(|address| address.is_loopback())
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_snapshot_constant_equals_the_declared_default() {
        assert_eq!(defaults::<DebugFile>().snapshot_after_entries, SNAPSHOT_AFTER_ENTRIES_DEFAULT);
    }
}
