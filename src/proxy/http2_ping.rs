//! Detects a dead HTTP/2 connection, of a client or to an upstream, with pings.

use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use h2::{Ping, PingPong};
use tokio::time::{Instant, Sleep};

/// Pings a peer that has been silent for `interval`.
pub(crate) struct Pings {
    pings: PingPong,
    last_active: Instant,
    awaits_pong: bool,
    timer: Pin<Box<Sleep>>,
    interval: Duration,
    timeout: Duration,
}

impl Pings {
    pub(crate) fn new(pings: PingPong, interval: Duration, timeout: Duration) -> Self {
        let timer = Box::pin(tokio::time::sleep(interval));
        Self { pings, last_active: Instant::now(), awaits_pong: false, timer, interval, timeout }
    }

    /// Ready if the peer is silent for too long.
    ///
    /// - `is_active`: whether the peer has shown any activity since the last call. That counts like a pong,
    ///   because a ping or its pong may be queued behind other data.
    pub(crate) fn poll_unresponsive(&mut self, is_active: bool, cx: &mut Context<'_>) -> Poll<()> {
        if self.awaits_pong && self.pings.poll_pong(cx).is_ready() {
            self.awaits_pong = false;
        }
        if is_active {
            self.last_active = Instant::now();
        }

        loop {
            ready!(self.timer.as_mut().poll(cx));
            let now = Instant::now();
            let ping_at = self.last_active + self.interval;
            if now < ping_at {
                self.timer.as_mut().reset(ping_at);
            } else if now < ping_at + self.timeout {
                // Fails if a ping is already in flight, which is enough.
                self.awaits_pong |= self.pings.send_ping(Ping::opaque()).is_ok();
                self.timer.as_mut().reset(ping_at + self.timeout);
            } else {
                return Poll::Ready(());
            }
        }
    }
}
