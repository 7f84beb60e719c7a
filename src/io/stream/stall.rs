//! Write timeouts: a peer that stops reading, or reads very slowly, cannot keep its connection open
//! indefinitely.

use std::future::Future;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Instant, Sleep};

use super::rate::Credit;

#[derive(Debug, thiserror::Error)]
#[error("the peer stopped reading")]
struct Stalled;

/// Whether a [`WriteTimeout`] has returned this error, as opposed to the operating system.
pub fn is_write_timeout(error: &io::Error) -> bool {
    error.get_ref().is_some_and(|source| source.is::<Stalled>())
}

/// Writes fail with `TimedOut` if the peer reads nothing for `timeout`, or reads too slowly.
pub struct WriteTimeout<S> {
    stream: S,
    timeout: Duration,
    timer: Option<Pin<Box<Sleep>>>,
    credit: Credit,
    /// When the pending write started.
    since: Option<Instant>,
}

impl<S> WriteTimeout<S> {
    /// Limits how long each write to `stream` may be pending.
    pub fn new(stream: S, timeout: Duration) -> Self {
        Self { stream, timeout, timer: None, credit: Credit::unlimited(), since: None }
    }

    /// Sets the minimum rate at which the peer must read while writes are pending. 0 disables it.
    pub fn with_min_rate(self, bytes_per_s: u64) -> Self {
        Self { credit: Credit::new(bytes_per_s), ..self }
    }

    /// `bytes` extracts the number of bytes written from a successful result.
    #[inline]
    fn check_deadline<T>(
        &mut self,
        cx: &mut Context<'_>,
        polled: Poll<io::Result<T>>,
        bytes: impl Fn(&T) -> usize,
    ) -> Poll<io::Result<T>> {
        if let Poll::Ready(done) = &polled {
            let waited = self.since.take().map_or(Duration::ZERO, |since| since.elapsed());
            self.credit.record_transfer(waited, done.as_ref().map_or(0, bytes) as u64);
            return polled;
        }
        self.poll_timeout(cx).map(Err)
    }

    #[cold]
    fn poll_timeout(&mut self, cx: &mut Context<'_>) -> Poll<io::Error> {
        let timeout = self.credit.remaining(self.timeout);
        let timer = self.timer.get_or_insert_with(|| Box::pin(tokio::time::sleep(timeout)));
        if self.since.is_none() {
            let now = Instant::now();
            self.since = Some(now);
            timer.as_mut().reset(now + timeout);
        }
        timer.as_mut().poll(cx).map(|()| io::Error::new(io::ErrorKind::TimedOut, Stalled))
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for WriteTimeout<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(cx, buf)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for WriteTimeout<S> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        let polled = Pin::new(&mut self.stream).poll_write(cx, buf);
        self.check_deadline(cx, polled, |bytes| *bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let polled = Pin::new(&mut self.stream).poll_write_vectored(cx, bufs);
        self.check_deadline(cx, polled, |bytes| *bytes)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let polled = Pin::new(&mut self.stream).poll_flush(cx);
        self.check_deadline(cx, polled, |()| 0)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let polled = Pin::new(&mut self.stream).poll_shutdown(cx);
        self.check_deadline(cx, polled, |()| 0)
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::AsyncWriteExt;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_write_times_out_if_the_peer_stops_reading() {
        // given a peer that reads four bytes and no more
        let (ours, _theirs) = tokio::io::duplex(4);
        let mut ours = WriteTimeout::new(ours, Duration::from_secs(5));
        let begin = Instant::now();
        // when more is written
        let error = ours.write_all(b"12345").await.expect_err("the peer does not read");
        // then the write fails at its deadline
        assert_eq!(error.kind(), io::ErrorKind::TimedOut);
        assert_eq!(begin.elapsed().as_secs(), 5);
    }

    #[tokio::test(start_paused = true)]
    async fn a_write_times_out_if_the_peer_reads_too_slowly() {
        use tokio::io::AsyncReadExt;
        for (bytes, survives) in [(1, false), (2_900, true)] {
            // given a peer that reads some bytes every 29 seconds
            let (ours, mut theirs) = tokio::io::duplex(4);
            let mut ours = WriteTimeout::new(ours, Duration::from_secs(30)).with_min_rate(100);
            tokio::spawn(async move {
                let mut piece = vec![0; bytes];
                loop {
                    tokio::time::sleep(Duration::from_secs(29)).await;
                    theirs.read_exact(&mut piece).await.expect("more comes");
                }
            });
            // when a large buffer is written, then the write times out unless the peer maintains the rate
            let begin = Instant::now();
            let all = vec![0; 29_000];
            let written = tokio::time::timeout(Duration::from_secs(280), ours.write_all(&all)).await;
            assert_eq!(written.is_err(), survives, "{written:?}");
            assert_eq!(begin.elapsed().as_secs(), if survives { 280 } else { 30 });
        }
    }
}
