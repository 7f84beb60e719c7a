//! Reads and discards the rest of an upload after an early response.
//!
//! RFC 9113 section 8.1 lets a server reset such a stream at once. But curl 7.88 and httpx then report the
//! reset instead of the response, and Java's HttpClient waits forever for its window to open.

use std::future::poll_fn;
use std::net::{IpAddr, Ipv4Addr};
use std::task::{Context, Poll};
use std::time::Duration;

use config::node::Limits;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use http::{HeaderMap, StatusCode, header};
use message::grpc;
use message::http2_body::UnreadBody;
use tokio::time::timeout;
use world::BoxFuture;

/// A browser shows the response only when its upload is complete or reset, and gRPC clients handle a reset too.
const BRIEF_LINGER: Duration = Duration::from_secs(1);
/// After this long without data, the client has stopped its upload, and may be waiting for the reset.
const SILENCE_MAX: Duration = Duration::from_secs(2);
/// Discarded uploads need no credential, so they all count as this one address in the budget for windows.
const DISCARDED_UPLOADS: IpAddr = IpAddr::V4(Ipv4Addr::UNSPECIFIED);

/// What the sender of a request body needs after an early response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Uploader {
    /// A browser or a gRPC client.
    HandlesReset,
    /// curl, unless it waits for `100 Continue`.
    Curl,
    /// It gets the response at once, and may continue its upload.
    Other,
}

impl Uploader {
    pub(super) fn of(headers: &HeaderMap) -> Self {
        let agent = headers.get(header::USER_AGENT).map_or(&[][..], |agent| agent.as_bytes());
        if agent.starts_with(b"Mozilla/") || grpc::content_type(headers).is_some() {
            return Self::HandlesReset;
        }

        // Programs with libcurl often name it after their own name.
        let is_curl = memchr::memmem::find(agent, b"curl/").is_some();
        if is_curl && !headers.contains_key(header::EXPECT) { Self::Curl } else { Self::Other }
    }
}

/// A request body that the pipeline may leave unread, and how much of it is then discarded.
pub(crate) struct Discard {
    body: UnreadBody,
    time_max: Duration,
    bytes_max: u64,
    /// curl 7.88 stops reading after a complete 2xx response, so it would never see its window open again.
    precedes_response_end: bool,
}

impl Discard {
    /// `None`: the body was read, or the stream is reset as soon as its response is complete.
    pub(super) fn new(
        mut body: UnreadBody,
        uploader: Uploader,
        status: StatusCode,
        limits: &Limits,
    ) -> Option<Self> {
        if body.is_complete() {
            return None;
        }

        let time_max = match uploader {
            Uploader::HandlesReset if status.is_success() => return None,
            Uploader::HandlesReset => limits.linger_timeout.min(BRIEF_LINGER),
            Uploader::Curl | Uploader::Other => limits.linger_timeout,
        };
        let precedes_response_end = uploader == Uploader::Curl && status.is_success();
        Some(Self { body, time_max, bytes_max: limits.linger_bytes_max, precedes_response_end })
    }

    /// Runs `discard` now, if the end of the response must wait for it.
    pub(super) async fn before_response_end(discard: &mut Option<Self>) {
        if let Some(discard) = discard.take_if(|discard| discard.precedes_response_end) {
            // After an error, the response cannot be sent either. Boxed, because few streams get here.
            let _ = Box::pin(discard.run()).await;
        }
    }

    /// Reads until the client completes or resets the request, or a limit is reached.
    async fn run(self) -> Result<(), h2::Error> {
        let Self { body, time_max, bytes_max: mut left_bytes, .. } = self;
        let discarding = async {
            let Ok(Some(mut stream)) = timeout(SILENCE_MAX, body.stream()).await else { return Ok(()) };
            stream.set_owner(DISCARDED_UPLOADS.into());
            while left_bytes > 0
                && let Ok(Some(data)) = timeout(SILENCE_MAX, poll_fn(|cx| stream.poll_data(cx))).await
            {
                left_bytes = left_bytes.saturating_sub(data?.len() as u64);
            }
            Ok(())
        };
        timeout(time_max, discarding).await.unwrap_or(Ok(()))
    }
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
    pub(super) fn add(&mut self, discard: Discard, limits: &Limits) {
        if self.streams.len() < limits.http2.streams_max.div_ceil(2) as usize {
            self.streams.push(Box::pin(discard.run()));
        }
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
