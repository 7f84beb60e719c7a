//! Lingering close: reads and discards the rest of a request after an early response.
//!
//! Closing a socket with unread bytes resets the connection, and the client may lose the response. So the
//! gateway closes its sending side first, then reads and drops what the client still sends, within limits of
//! time and size (RFC 9112 section 9.6).

use std::future::poll_fn;
use std::mem::MaybeUninit;
use std::pin::Pin;
use std::task::Poll;
use std::time::Duration;

use config::node::Limits;
use tokio::io::{AsyncRead, ReadBuf};
use tokio::time::timeout;

use super::scan::Scan;

/// After this long without a byte, the client has sent everything, or has not noticed that the connection is
/// closed.
const SILENCE_MAX: Duration = Duration::from_secs(5);
const PIECE_BYTES: usize = 8 << 10;

/// A connection whose sending side is closed.
pub(crate) struct Linger<S> {
    stream: S,
    /// Finds the end of the request. `None`: it cannot be found.
    scan: Option<Scan>,
}

impl<S: AsyncRead + Unpin> Linger<S> {
    pub(crate) fn new(stream: S, scan: Option<Scan>) -> Self {
        Self { stream, scan }
    }

    /// Reads until the request is complete, the client closes, or a limit is reached.
    pub(crate) async fn discard_rest(mut self, limits: &Limits) {
        // If the task has used up its tokio budget, reads return `Pending` even if there is data.
        tokio::task::yield_now().await;

        let mut left_bytes = limits.linger_bytes_max;
        let discarding = async {
            while left_bytes > 0 {
                let Ok(Some(count)) = timeout(SILENCE_MAX, self.read()).await else { return };
                left_bytes = left_bytes.saturating_sub(count as u64);
            }
        };
        // By now the client has had time to read the response.
        let _ = timeout(limits.linger_timeout, discarding).await;
    }

    /// Returns the number of bytes read. `None`: there is nothing more to wait for.
    async fn read(&mut self) -> Option<usize> {
        poll_fn(|cx| {
            let mut piece = [MaybeUninit::uninit(); PIECE_BYTES];
            let mut buf = ReadBuf::uninit(&mut piece);
            let Poll::Ready(read) = Pin::new(&mut self.stream).poll_read(cx, &mut buf) else {
                let is_request_complete = self.scan.as_ref().is_some_and(Scan::is_between_requests);
                return if is_request_complete { Poll::Ready(None) } else { Poll::Pending };
            };
            if read.is_err() || buf.filled().is_empty() {
                return Poll::Ready(None);
            }

            // After ambiguous bytes, the end of the request cannot be found.
            if let Some(scan) = &mut self.scan
                && scan.feed(buf.filled()).is_err()
            {
                self.scan = None;
            }
            Poll::Ready(Some(buf.filled().len()))
        })
        .await
    }
}
