//! Reads and discards the rest of a rejected upload, before its stream is reset.
//!
//! RFC 9113 section 8.1 lets a server reset such a stream at once, but curl 7.88 then reports the reset
//! instead of the response, and so do clients that send the whole body before they read.

use std::task::{Context, Poll};
use std::time::Duration;

use config::node::Limits;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use http::StatusCode;
use message::http2_body::UnreadBody;
use tokio::time::timeout;
use world::BoxFuture;

/// Shorter than over HTTP/1.1, because a browser shows the response only when its upload is complete or
/// reset.
const LINGER_MAX: Duration = Duration::from_secs(1);

/// Whether a stream lingers after this response. curl 7.88 continues to send after a 2xx response, and
/// hangs unless the reset follows at once.
pub(super) fn follows(status: StatusCode) -> bool {
    !status.is_success()
}

/// The streams of one connection whose responses are complete and whose requests are not.
#[derive(Default)]
pub(super) struct Lingering {
    streams: FuturesUnordered<BoxFuture<'static, Result<(), h2::Error>>>,
    /// The streams that h2 has reset because their requests were malformed.
    malformed: u32,
}

impl Lingering {
    /// Resets the stream at once if half of the connection's streams linger, so that others find room.
    pub(super) fn add(&mut self, body: UnreadBody, limits: &Limits) {
        if self.streams.len() >= limits.http2.streams_max.div_ceil(2) as usize {
            return;
        }

        let discarding =
            timeout(limits.linger_timeout.min(LINGER_MAX), discard(body, limits.linger_bytes_max));
        self.streams.push(Box::pin(async { discarding.await.unwrap_or(Ok(())) }));
    }

    /// Ready if the client should move to a new connection. curl 7.88 stops an upload by ending it short of
    /// its `Content-Length`, and after `resets_local_max` such requests h2 would abort all streams.
    pub(super) fn poll_retire(&mut self, limits: &Limits, cx: &mut Context<'_>) -> Poll<()> {
        while !self.streams.is_empty()
            && let Poll::Ready(Some(result)) = self.streams.poll_next_unpin(cx)
        {
            self.malformed += u32::from(result.is_err_and(|error| error.is_library()));
        }

        if self.malformed > limits.http2.resets_local_max / 2 { Poll::Ready(()) } else { Poll::Pending }
    }
}

/// Reads until the client completes or resets the request, or has sent `bytes_max`.
async fn discard(body: UnreadBody, bytes_max: u64) -> Result<(), h2::Error> {
    let Ok(mut stream) = body.await else { return Ok(()) };

    let mut left_bytes = bytes_max;
    while left_bytes > 0
        && let Some(data) = stream.data().await.transpose()?
    {
        left_bytes = left_bytes.saturating_sub(data.len() as u64);
        stream.flow_control().release_capacity(data.len())?;
    }
    Ok(())
}
