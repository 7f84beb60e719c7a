//! Timeouts of an HTTP/1.1 connection: for the next request to begin, and for its head to be complete.
//!
//! hyper has only one timer for both, so they are tracked here. The first byte of a head ends the idle time.
//! While a response is being written, other deadlines apply. All of this runs in one task, and the clock is
//! only read when that task is about to wait.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use gateway_io::lazy_timer::LazyTimer;
use gateway_io::stream::cork::corked;
use http_body::{Body, Frame, SizeHint};
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::Instant;

/// Which timeout expired.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TimeoutKind {
    /// No request began in time.
    Idle,
    /// The request head was not complete in time.
    Head,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    /// Waits for a request, since this time. `None`: the clock has not been read yet.
    Idle(Option<Instant>),
    /// Reads a request head, since this time. `None`: the clock has not been read yet.
    Head(Option<Instant>),
    /// Handles a request, which has its own deadlines.
    Busy,
}

/// The connection's current activity, and since when.
#[derive(Debug)]
pub(crate) struct Timeouts {
    phase: Mutex<Phase>,
    /// Whether the last write is pending because the client does not read. A response body ends as soon as
    /// hyper has buffered it, and hyper then writes until its buffer is empty or a write is pending.
    is_write_pending: AtomicBool,
    /// Whether hyper has buffered the end of the last response. It writes its buffer, and then shuts the
    /// stream down.
    is_closing: AtomicBool,
    head_timeout: Duration,
    idle_timeout: Duration,
}

impl Timeouts {
    /// For a connection whose first request head has begun.
    pub(crate) fn begun(at: Instant, head_timeout: Duration, idle_timeout: Duration) -> Self {
        let phase = Mutex::new(Phase::Head(Some(at)));
        Self {
            phase,
            is_write_pending: AtomicBool::new(false),
            is_closing: AtomicBool::new(false),
            head_timeout,
            idle_timeout,
        }
    }

    /// Bytes were received.
    fn bytes_received(&self) {
        let mut phase = self.phase.lock();
        if matches!(*phase, Phase::Idle(_)) {
            *phase = Phase::Head(None);
        }
    }

    /// A request head is complete.
    pub(crate) fn head_received(&self) {
        *self.phase.lock() = Phase::Busy;
    }

    /// A response is complete.
    fn response_finished(&self) {
        *self.phase.lock() = Phase::Idle(None);
    }

    /// Whether no request is being handled, and no response is being written.
    pub(crate) fn is_waiting(&self) -> bool {
        !self.is_write_pending.load(Ordering::Relaxed) && *self.phase.lock() != Phase::Busy
    }

    /// Calls `write`, corked if the connection is closing, and records whether it is pending.
    fn track_write<T>(&self, write: impl FnOnce() -> Poll<T>) -> Poll<T> {
        let polled = if self.is_closing.load(Ordering::Relaxed) { corked(write) } else { write() };
        self.is_write_pending.store(polled.is_pending(), Ordering::Relaxed);
        polled
    }

    /// The current deadline. `None` while a request is being handled or its response is being written.
    fn deadline(&self, now: impl Fn() -> Instant) -> Option<(TimeoutKind, Instant)> {
        if self.is_write_pending.load(Ordering::Relaxed) {
            return None;
        }
        match &mut *self.phase.lock() {
            Phase::Idle(since) => {
                Some((TimeoutKind::Idle, *since.get_or_insert_with(&now) + self.idle_timeout))
            }
            Phase::Head(since) => {
                Some((TimeoutKind::Head, *since.get_or_insert_with(&now) + self.head_timeout))
            }
            Phase::Busy => None,
        }
    }

    /// Ready when a timeout has expired.
    pub(crate) fn poll_timeout(&self, timer: &mut LazyTimer, cx: &mut Context<'_>) -> Poll<TimeoutKind> {
        let Some((kind, deadline)) = self.deadline(Instant::now) else { return Poll::Pending };
        timer.poll_until(deadline, cx).map(|()| kind)
    }
}

/// Reports received bytes and pending writes to [`Timeouts`].
pub(crate) struct TrackedStream<S> {
    stream: S,
    timeouts: Arc<Timeouts>,
}

impl<S> TrackedStream<S> {
    pub(crate) fn new(stream: S, timeouts: Arc<Timeouts>) -> Self {
        Self { stream, timeouts }
    }

    pub(crate) fn into_inner(self) -> S {
        self.stream
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for TrackedStream<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buf.filled().len();
        let polled = Pin::new(&mut self.stream).poll_read(cx, buf);
        if buf.filled().len() > before {
            self.timeouts.bytes_received();
        }
        polled
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for TrackedStream<S> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        let Self { stream, timeouts } = &mut *self;
        timeouts.track_write(|| Pin::new(stream).poll_write(cx, buf))
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let Self { stream, timeouts } = &mut *self;
        timeouts.track_write(|| Pin::new(stream).poll_write_vectored(cx, bufs))
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let Self { stream, timeouts } = &mut *self;
        timeouts.track_write(|| Pin::new(stream).poll_flush(cx))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        // TLS writes `close_notify` first.
        corked(|| Pin::new(&mut self.stream).poll_shutdown(cx))
    }
}

/// Reports the end of a response body to [`Timeouts`].
pub(crate) struct TrackedBody<B> {
    body: B,
    timeouts: Arc<Timeouts>,
    is_last: bool,
}

impl<B> TrackedBody<B> {
    /// - `is_last`: whether hyper closes the connection right after this response.
    pub(crate) fn new(body: B, timeouts: Arc<Timeouts>, is_last: bool) -> Self {
        Self { body, timeouts, is_last }
    }
}

impl<B> Drop for TrackedBody<B> {
    fn drop(&mut self) {
        self.timeouts.response_finished();
        self.timeouts.is_closing.store(self.is_last, Ordering::Relaxed);
    }
}

impl<B: Body + Unpin> Body for TrackedBody<B> {
    type Data = B::Data;
    type Error = B::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<B::Data>, B::Error>>> {
        Pin::new(&mut self.body).poll_frame(cx)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HEAD: Duration = Duration::from_secs(5);
    const IDLE: Duration = Duration::from_mins(1);

    #[tokio::test(start_paused = true)]
    async fn the_head_timeout_runs_from_the_first_byte_until_the_head_is_complete() {
        // given an idle connection
        let begin = Instant::now();
        let timeouts = Timeouts::begun(begin, HEAD, IDLE);
        let at = |now: Instant| timeouts.deadline(|| now);
        assert_eq!(at(begin), Some((TimeoutKind::Head, begin + HEAD)));
        timeouts.head_received();
        timeouts.response_finished();
        assert_eq!(at(begin), Some((TimeoutKind::Idle, begin + IDLE)));
        // when a request head begins, and more of it arrives
        let later = begin + Duration::from_secs(30);
        timeouts.bytes_received();
        assert_eq!(at(later), Some((TimeoutKind::Head, later + HEAD)));
        timeouts.bytes_received();
        // then its deadline does not move until it is complete
        assert_eq!(at(later + HEAD), Some((TimeoutKind::Head, later + HEAD)));
        timeouts.head_received();
        timeouts.bytes_received();
        assert_eq!(at(later + HEAD), None);
        timeouts.response_finished();
        assert_eq!(at(later + IDLE), Some((TimeoutKind::Idle, later + IDLE + IDLE)));
    }

    #[tokio::test(start_paused = true)]
    async fn no_timeout_runs_while_a_response_is_being_written() {
        // given a response that hyper has buffered, but the client has not read
        let begin = Instant::now();
        let timeouts = Timeouts::begun(begin, HEAD, IDLE);
        timeouts.head_received();
        timeouts.response_finished();
        let _ = timeouts.track_write(|| Poll::<()>::Pending);
        // when the next head begins meanwhile
        timeouts.bytes_received();
        assert_eq!(timeouts.deadline(|| begin), None);
        // then its time limit starts once the response is sent
        let _ = timeouts.track_write(|| Poll::Ready(()));
        let later = begin + IDLE;
        assert_eq!(timeouts.deadline(|| later), Some((TimeoutKind::Head, later + HEAD)));
    }
}
