//! Tunnels for WebSocket and other protocol upgrades: copies bytes in both directions until both sides have
//! closed.
//!
//! The bytes are not inspected. The client's connection keeps counting against the connection limit.
//! The upstream connection counts against `long_lived_max`.

pub mod relay;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use config::ids::{RouteName, UpstreamName};
use telemetry::Recorder;
use telemetry::exchange::{Exchange, ResponseEnd};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::time::Instant;
use tracing::debug;
use world::Stream;

use self::relay::{Side, relay};
use super::pool::PooledConnection;

/// An upstream connection that has switched protocols.
pub struct SwitchedConnection {
    pub(super) stream: Box<dyn Stream>,
    /// What the upstream sent right after its handshake.
    pub(super) early: Bytes,
    /// Held until the tunnel closes.
    pub(super) connection: Box<PooledConnection>,
    pub(super) idle_timeout: Duration,
}

impl std::fmt::Debug for SwitchedConnection {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.connection.fmt(f)
    }
}

/// A tunnel that is waiting for the client's side. It owns the exchange, which ends when the tunnel is
/// dropped.
pub struct Tunnel {
    upstream: SwitchedConnection,
    exchange: Box<Exchange>,
}

impl std::fmt::Debug for Tunnel {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("Tunnel").field(&self.exchange.arrival.id).finish()
    }
}

impl Tunnel {
    pub fn new(upstream: SwitchedConnection, mut exchange: Box<Exchange>) -> Self {
        exchange.switch_protocols();
        Self { upstream, exchange }
    }

    /// Runs the [`relay`] until the tunnel closes. `early` is what the client sent right after its handshake.
    pub async fn run(self, recorder: &Arc<Recorder>, client: impl AsyncRead + AsyncWrite, early: Bytes) {
        let Self {
            upstream:
                SwitchedConnection { stream, early: upstream_early, connection: _connection, idle_timeout },
            mut exchange,
        } = self;

        let opened = Instant::now();
        recorder.tunnel_opened();
        let recorder = Arc::clone(recorder);
        exchange.on_end(move |exchange| record_close(&recorder, exchange, opened));

        let client = Side { stream: client, early };
        let upstream = Side { stream, early: upstream_early };
        let (end, _) = relay(&mut exchange, client, upstream, idle_timeout).await;
        exchange.end = end;
        if matches!(end, ResponseEnd::TunnelIdle | ResponseEnd::Revoked | ResponseEnd::SlotExpired) {
            exchange.report_abort();
        }
    }
}

fn record_close(recorder: &Recorder, exchange: &Exchange, opened: Instant) {
    let up_bytes = exchange.tunnel_request_bytes;
    let down_bytes = exchange.response_bytes;
    recorder.tunnel_closed(up_bytes, down_bytes);

    let end = match exchange.end {
        ResponseEnd::Complete => "closed",
        ResponseEnd::Revoked => "revoked",
        ResponseEnd::SlotExpired => "slot-expired",
        ResponseEnd::TunnelIdle => "idle",
        ResponseEnd::TunnelBroken | ResponseEnd::UpstreamCut => "broken",
        ResponseEnd::ClientLeft
        | ResponseEnd::HeadTooLarge
        | ResponseEnd::HeadTimeout
        | ResponseEnd::Drained
        | ResponseEnd::Evicted => "cut",
    };
    debug!(
        id = %exchange.arrival.id,
        peer = %exchange.arrival.caller.peer,
        route = exchange.route().map(RouteName::as_str),
        upstream = exchange.upstream().map(UpstreamName::as_str),
        lasted_ms = opened.elapsed().as_millis() as u64,
        up_bytes,
        down_bytes,
        end,
        "tunnel closed"
    );
}
