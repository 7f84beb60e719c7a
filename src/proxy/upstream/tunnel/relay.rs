//! Copies bytes between a client and an upstream, for protocol upgrades and TCP routes. The bytes are not
//! inspected.

use std::future::poll_fn;
use std::io;
use std::mem::MaybeUninit;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::OptionFuture;
use gateway_io::stream::read_ahead::ReadAhead;
use parking_lot::Mutex;
use telemetry::exchange::{Exchange, ResponseEnd};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, ReadBuf};
use tokio::time::{Instant, sleep, sleep_until};

/// The most that each direction holds in memory.
const BUFFER_BYTES: usize = 16 << 10;

/// How often a silent tunnel checks for revocation. Data is never forwarded without a check.
const REVOCATION_CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// One of the two connections.
pub struct Side<S> {
    pub stream: S,
    /// What the other side gets first.
    pub early: Bytes,
}

/// How the two connections must be closed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Closing {
    /// What is still in the send buffers must be delivered.
    Orderly,
    /// A transfer may be incomplete.
    Abort,
}

/// Copies bytes until both sides have closed, a connection fails, the idle timeout or a concurrency slot
/// expires, or the client's credential is revoked. A half-close is passed on, and the other direction stays
/// open.
///
/// `exchange` gets the byte counts, also if the future is dropped.
pub async fn relay(
    exchange: &mut Exchange,
    client: Side<impl AsyncRead + AsyncWrite>,
    upstream: Side<impl AsyncRead + AsyncWrite>,
    idle_timeout: Duration,
) -> (ResponseEnd, Closing) {
    let slot_expiry = exchange.settlement.as_ref().and_then(|settlement| settlement.slot_expiry());
    let has_credential = exchange.identity.is_some();
    let open = Open { exchange, meter: Meter::new(Instant::now()) };

    let (from_client, to_client) = tokio::io::split(client.stream);
    // Frees the early bytes once they are read. They can be as large as hyper's buffer.
    let from_client = ReadAhead::new(from_client, client.early);
    let (from_upstream, to_upstream) = tokio::io::split(upstream.stream);
    let from_upstream = upstream.early.chain(from_upstream);
    let meter = &open.meter;
    let is_revoked = || open.exchange.is_revoked();
    let copy_both_ways = async {
        tokio::try_join!(
            copy(from_client, to_upstream, meter, Direction::Up, &is_revoked).map(is_delivered),
            copy(from_upstream, to_client, meter, Direction::Down, &is_revoked).map(is_delivered)
        )
    };

    let end = tokio::select! {
        biased;
        Some(()) = OptionFuture::from(slot_expiry) => ResponseEnd::SlotExpired,
        ended = copy_both_ways => match ended {
            Ok((true, true)) => return (ResponseEnd::Complete, Closing::Orderly),
            Ok(_) => return (ResponseEnd::TunnelBroken, Closing::Orderly),
            Err(_) if is_revoked() => ResponseEnd::Revoked,
            Err(_) => ResponseEnd::TunnelBroken,
        },
        () = meter.idle(idle_timeout) => ResponseEnd::TunnelIdle,
        () = revoked(&is_revoked), if has_credential => ResponseEnd::Revoked,
    };
    (end, Closing::Abort)
}

/// Whether the receiver has taken all bytes of a direction. A broken pipe means that it had finished sending
/// and closed, so the other direction may still deliver what it has sent.
fn is_delivered(copied: io::Result<()>) -> io::Result<bool> {
    match copied {
        Ok(()) => Ok(true),
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Ok(false),
        Err(error) => Err(error),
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
            return match to.shutdown().await {
                // The peer has closed completely. If it has reset the connection, the other direction fails.
                Err(error) if error.kind() == io::ErrorKind::NotConnected => Ok(()),
                result => result,
            };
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
struct Open<'e> {
    exchange: &'e mut Exchange,
    meter: Meter,
}

impl Drop for Open<'_> {
    fn drop(&mut self) {
        let Counts { up_bytes, down_bytes, .. } = *self.meter.0.lock();
        self.exchange.tunnel_request_bytes = up_bytes;
        self.exchange.response_bytes = down_bytes;
    }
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
