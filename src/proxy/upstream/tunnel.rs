//! Tunnels for WebSocket and other protocol upgrades: copies bytes in both directions until both sides have
//! closed.
//!
//! The bytes are not inspected. The client's connection keeps counting against the connection limit.
//! The upstream connection counts against `long_lived_max`.

use std::future::poll_fn;
use std::io;
use std::mem::MaybeUninit;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use config::ids::{RouteName, UpstreamName};
use futures_util::future::OptionFuture;
use gateway_io::stream::read_ahead::ReadAhead;
use parking_lot::Mutex;
use telemetry::Recorder;
use telemetry::exchange::{Exchange, ResponseEnd};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, ReadBuf};
use tokio::time::{Instant, sleep, sleep_until};
use tracing::debug;
use world::Stream;

use super::pool::PooledConnection;

/// The most that each direction holds in memory.
const BUFFER_BYTES: usize = 16 << 10;

/// How often a silent tunnel checks for revocation. Data is never forwarded without a check.
const REVOCATION_CHECK_INTERVAL: Duration = Duration::from_secs(5);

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

    /// Copies bytes until both sides have closed, a connection fails, the idle timeout or a concurrency slot
    /// expires, or the client's credential is revoked. A half-close is passed on, and the other direction
    /// stays open.
    ///
    /// `early` is what the client sent right after its handshake.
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
        let slot_expiry = exchange.settlement.as_ref().and_then(|settlement| settlement.slot_expiry());
        let mut open = Open { exchange, meter: Meter::new(opened) };

        let (from_client, to_client) = tokio::io::split(client);
        // Frees the early bytes once they are read. They can be as large as hyper's buffer.
        let from_client = ReadAhead::new(from_client, early);
        let (from_upstream, to_upstream) = tokio::io::split(stream);
        let meter = &open.meter;
        let is_revoked = || open.exchange.is_revoked();
        let copy_both_ways = async {
            tokio::try_join!(
                copy(from_client, to_upstream, meter, Direction::Up, &is_revoked),
                copy(upstream_early.chain(from_upstream), to_client, meter, Direction::Down, &is_revoked)
            )
        };

        let end = tokio::select! {
            biased;
            Some(()) = OptionFuture::from(slot_expiry) => ResponseEnd::SlotExpired,
            ended = copy_both_ways => match ended {
                Ok(_) => ResponseEnd::Complete,
                Err(_) if is_revoked() => ResponseEnd::Revoked,
                Err(_) => ResponseEnd::TunnelBroken,
            },
            () = meter.idle(idle_timeout) => ResponseEnd::TunnelIdle,
            () = revoked(&is_revoked) => ResponseEnd::Revoked,
        };
        open.exchange.end = end;
        if matches!(end, ResponseEnd::TunnelIdle | ResponseEnd::Revoked | ResponseEnd::SlotExpired) {
            open.exchange.report_abort();
        }
    }
}

async fn revoked(is_revoked: &impl Fn() -> bool) {
    while !is_revoked() {
        sleep(REVOCATION_CHECK_INTERVAL).await;
    }
}

/// Copies one direction until its end.
async fn copy(
    from: impl AsyncRead,
    to: impl AsyncWrite,
    meter: &Meter,
    direction: Direction,
    is_revoked: &impl Fn() -> bool,
) -> io::Result<()> {
    let mut from = std::pin::pin!(from);
    let mut to = std::pin::pin!(to);
    loop {
        let data = poll_fn(|cx| poll_data(from.as_mut(), cx)).await?;
        if data.is_empty() {
            return to.shutdown().await;
        }
        if is_revoked() {
            return Err(io::ErrorKind::PermissionDenied.into());
        }

        meter.record(direction, data.len());
        to.write_all(&data).await?;
        to.flush().await?;
    }
}

/// Reads through the stack, so that a quiet tunnel holds no buffer.
fn poll_data(from: Pin<&mut impl AsyncRead>, cx: &mut Context<'_>) -> Poll<io::Result<Vec<u8>>> {
    let mut buffer = [MaybeUninit::uninit(); BUFFER_BYTES];
    let mut buffer = ReadBuf::uninit(&mut buffer);
    from.poll_read(cx, &mut buffer).map_ok(|()| buffer.filled().to_vec())
}

#[derive(Clone, Copy, Debug)]
enum Direction {
    /// From the client.
    Up,
    /// From the upstream.
    Down,
}

/// Byte counts, and the time of the last activity.
#[derive(Debug)]
struct Meter(Mutex<Counts>);

#[derive(Clone, Copy, Debug)]
struct Counts {
    up_bytes: u64,
    down_bytes: u64,
    last: Instant,
}

impl Meter {
    fn new(now: Instant) -> Self {
        Self(Mutex::new(Counts { up_bytes: 0, down_bytes: 0, last: now }))
    }

    fn record(&self, direction: Direction, count: usize) {
        let mut counts = self.0.lock();
        let bytes = match direction {
            Direction::Up => &mut counts.up_bytes,
            Direction::Down => &mut counts.down_bytes,
        };
        *bytes += count as u64;
        counts.last = Instant::now();
    }

    /// Completes once neither side has sent anything for `timeout`.
    async fn idle(&self, timeout: Duration) {
        loop {
            let due = self.0.lock().last + timeout;
            if Instant::now() >= due {
                return;
            }
            sleep_until(due).await;
        }
    }
}

/// A running tunnel. Copies its byte counts into the exchange before that ends, also when the tunnel is
/// cancelled.
struct Open {
    exchange: Box<Exchange>,
    meter: Meter,
}

impl Drop for Open {
    fn drop(&mut self) {
        let Counts { up_bytes, down_bytes, .. } = *self.meter.0.lock();
        self.exchange.tunnel_request_bytes = up_bytes;
        self.exchange.response_bytes = down_bytes;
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
        ResponseEnd::ClientLeft | ResponseEnd::HeadTooLarge | ResponseEnd::HeadTimeout => "cut",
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

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use super::*;

    #[tokio::test]
    async fn no_data_is_forwarded_after_a_revocation() {
        // given a credential that is revoked after the first piece
        let checks = AtomicUsize::new(0);
        let is_revoked = || checks.fetch_add(1, Ordering::Relaxed) > 0;
        let meter = Meter::new(Instant::now());
        let mut forwarded = Vec::new();
        let pieces = b"before".as_slice().chain(b"after".as_slice());
        assert!(copy(pieces, &mut forwarded, &meter, Direction::Up, &is_revoked).await.is_err());
        assert_eq!(forwarded, b"before");
    }
}
