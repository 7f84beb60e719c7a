//! The `limits` section: resource limits and timeouts of one process.

use std::time::Duration;

use crate::declare::section;
use crate::kind::{DurationIn, Kind, Number, Size, timeout};
use crate::reader::{Diagnostics, Fields};
use crate::section::{Partial, defaults, section};

section! {
    /// Limits of one process. The defaults are for a machine with a few cores and 1 GiB to spare.
    pub struct Limits {
        /// Maximum concurrent client connections.
        connections_max: u32 = Number(1..=1_000_000).or("10000"),
        /// Maximum size of the request line and headers. Larger requests get 431.
        head_bytes_max as "header_bytes_max": usize =
            Size(8 << 10..=1 << 20).or("16KiB"),
        /// Maximum number of request headers. Requests with more get 431.
        headers_max: usize = Number(1..=1_000).or("100"),
        /// Maximum request body size. Larger requests get 413.
        body_bytes_max: u64 = Size(0..=1 << 40).or("16MiB"),
        /// Timeout for receiving the request line and headers.
        head_timeout as "header_timeout": Duration = timeout().or("10s"),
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
        drain_delay: Option<Duration> = DurationIn(Duration::ZERO..=Duration::from_hours(1))
            .optional("three intervals of the checks on `health.listen` and 1 s, from 5 s to 85 s"),
        /// How long in-flight requests may take to finish after `drain_delay`.
        drain_timeout: Duration = timeout().or("30s"),
        /// Maximum requests waiting for quota tokens.
        waiters_max as "quota_waiters_max": u32 = Number(1..=1_000_000).or("10000"),
        /// Maximum quota keys (tenants, clients or addresses) that the node tracks, across all quotas.
        /// The default shrinks in proportion to a memory limit below 1 GiB.
        keys_max as "quota_keys_max": u32 = Number(1..=100_000_000).or("1000000"),
        /// Maximum verified tokens in the authentication cache.
        /// The default shrinks in proportion to a memory limit below 1 GiB.
        tokens_cached_max: u32 = Number(1..=10_000_000).or("100000"),
        /// Maximum concurrent mirrored requests per data-plane thread. Further requests are not mirrored.
        mirrors_max: u32 = Number(1..=100_000).or("64"),
        /// Size of the response cache, for routes with `cache` or `stale_if_error`.
        /// The default shrinks in proportion to a memory limit below 1 GiB.
        cache_bytes_max: usize =
            Size(0..=1 << 40).or("64MiB"),
        /// Maximum request records kept for `quorumgate explain`. `0` disables them.
        /// The default shrinks in proportion to a memory limit below 1 GiB.
        records_max: u32 = Number(0..=10_000_000).or("30000"),
        /// Limits of each HTTP/2 client connection.
        http2: Http2Limits = section().or_empty("see below"),
    }
}

impl Limits {
    /// The default of `drain_delay`: long enough for three health checks to fail, after which common load
    /// balancers have removed a node. `check_interval` is zero if there are no checks.
    ///
    /// With the default `drain_timeout`, the maximum fits the 2 minutes that a leader waits for a leaving node.
    pub fn default_drain_delay(check_interval: Duration) -> Duration {
        (check_interval * 3 + Duration::from_secs(1)).clamp(Duration::from_secs(5), Duration::from_secs(85))
    }
}

impl Default for Limits {
    fn default() -> Self {
        defaults()
    }
}

section! {
    /// Limits of one HTTP/2 connection. Its worst-case memory is `streams_max` × (`stream_window_bytes` +
    /// `send_buffer_bytes_max`), plus the growth of its windows.
    pub struct Http2Limits checked by check_windows {
        /// Maximum concurrent streams. Further streams are refused, and the client may retry them.
        streams_max: u32 = Number(1..=10_000).or("100"),
        /// Initial flow-control window per stream: the body bytes that a client may send before they are read.
        /// The window of a fast upload grows by up to 4 MiB, within a budget of the node.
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
    let total = u64::from(streams) * u64::from(window);
    if total > WINDOW_BYTES_MAX.into() {
        let found = format!("`stream_window_bytes` times `streams_max` of {total} bytes");
        let expected = format!("at most {WINDOW_BYTES_MAX} bytes, the largest HTTP/2 window");
        fields.of.report_key(diagnostics, found, expected);
    }

    let least = u32::try_from(total).unwrap_or(u32::MAX).clamp(WINDOW_BYTES_MIN, WINDOW_BYTES_MAX);
    let given = limits.connection_window_bytes.get_or_insert(least);
    if *given < least
        && let Some(value) = fields.get("connection_window_bytes")
    {
        let expected = format!("`stream_window_bytes` times `streams_max`, {least} bytes, or more");
        value.report(diagnostics, expected).help =
            Some("otherwise a few stalled streams block all others".to_owned());
    }
}
