//! Streams an upstream's response body.

use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use config::upstream::Protocol;
use http_body::{Body, Frame, SizeHint};
use message::body::{BodyError, RequestEnd, cleaned};
use message::failure_cause::{Cause, ClientConduct};
use message::head;
use message::upload::Upload;
use tokio::time::Instant;
use world::capacity::Owner;

use super::cache::CacheWriter;
use super::pool::PooledConnection;
use super::streaming::STREAM_AFTER;

/// An upstream's response body, with an idle timeout. Its connection returns to the pool at the end of the
/// body, and is closed if the body is dropped earlier.
#[derive(Debug)]
pub struct UpstreamBody {
    idle_timeout: Duration,
    /// Set while the reader waits for data, so that a slow client does not count against the upstream.
    idle_at: Option<Instant>,
    /// From the route's `total_timeout`.
    deadline: Option<Instant>,
    /// `None`: the body has ended.
    connection: Option<(Box<PooledConnection>, RequestEnd)>,
    /// Set if the response is being stored for `stale_if_error`.
    cache_writer: Option<Box<CacheWriter>>,
    kind: BodyKind,
    error: Option<BodyError>,
}

/// Whether a response body is a stream.
#[derive(Debug)]
pub(super) enum BodyKind {
    Finite,
    Undecided(Box<PossibleStream>),
    Stream,
}

/// A response that becomes a stream of `owner` if data still arrives after `stream_at`.
#[derive(Debug)]
pub(super) struct PossibleStream {
    owner: Owner,
    stream_at: Instant,
}

impl BodyKind {
    /// For a response of unknown length whose head has just arrived.
    pub(super) fn undecided(owner: &Owner) -> Self {
        Self::Undecided(Box::new(PossibleStream {
            owner: owner.clone(),
            stream_at: Instant::now() + STREAM_AFTER,
        }))
    }
}

impl UpstreamBody {
    pub(super) fn new(
        connection: Box<PooledConnection>,
        idle_timeout: Duration,
        request_end: RequestEnd,
        kind: BodyKind,
    ) -> Self {
        let mut body = Self {
            idle_timeout,
            idle_at: None,
            deadline: None,
            error: None,
            connection: Some((connection, request_end)),
            cache_writer: None,
            kind,
        };
        if body.is_end_stream() {
            body.release();
        }
        body
    }

    /// Aborts the body if it has not ended by then.
    pub(super) fn set_deadline(&mut self, deadline: Instant) {
        self.deadline = Some(deadline);
    }

    /// Stores the body in the stale-if-error cache if it completes.
    pub(super) fn store_in(&mut self, cache_writer: Box<CacheWriter>) {
        if self.is_end_stream() {
            cache_writer.commit();
        } else {
            self.cache_writer = Some(cache_writer);
        }
    }

    /// Whether an HTTP/2 body that has no more frames was cut off by a reset. A reset with
    /// NO_ERROR looks like a normal end. An upstream may also send one after a complete response, to stop a
    /// request body that it no longer needs (RFC 9113 section 8.1). In that case the announced length has
    /// arrived or, if there is none, the request body was still being sent.
    fn is_reset(&self) -> bool {
        let Some((connection, request_end)) = &self.connection else { return false };
        if connection.protocol() != Protocol::Http2 || self.is_end_stream() {
            return false;
        }

        match self.size_hint().exact() {
            Some(left_bytes) => left_bytes > 0,
            None => request_end.result() == Some(Ok(())),
        }
    }

    /// Whether the upload timed out. The upstream then waits for the rest of the request forever.
    fn is_upload_timed_out(&self, cx: &mut Context<'_>) -> bool {
        self.connection.as_ref().is_some_and(|(connection, request_end)| {
            request_end.poll(cx).is_ready() && connection.upload().is_some_and(Upload::is_timed_out)
        })
    }

    /// Frees the request permit of a response that turns out to be a stream.
    fn detect_stream(&mut self) {
        if let BodyKind::Undecided(undecided) = &self.kind
            && Instant::now() >= undecided.stream_at
            && let Some((connection, _)) = &mut self.connection
        {
            // The response has begun, so it continues even if the limit is reached.
            let _ = connection.make_long_lived(&undecided.owner);
            self.kind = BodyKind::Stream;
        }
    }

    /// Counts the incomplete body as a failure of the endpoint, unless the client has caused it.
    ///
    /// The next poll returns the error. A client connection discards what it has buffered at an error, so it
    /// must first write the head and the data that arrived in the same read.
    fn fail<T>(&mut self, error: BodyError, cx: &Context<'_>) -> Poll<T> {
        self.error = Some(error);
        self.cache_writer = None;
        if let Some((mut connection, request_end)) = self.connection.take() {
            let reader = connection.reader.as_deref().copied().unwrap_or_default();
            let client =
                ClientConduct { upload: &request_end, deadline: reader.deadline, stalls: reader.stalls };
            if client.cause_of_error(Instant::now()) == Cause::Upstream {
                connection.report_failure();
            }
        }

        cx.waker().wake_by_ref();
        Poll::Pending
    }

    /// Aborts the body with a timeout that does not count against the endpoint.
    fn time_out_without_blame<T>(&mut self, cx: &Context<'_>) -> Poll<T> {
        self.connection = None;
        self.fail(BodyError::TimedOut, cx)
    }

    /// Copies a frame for the stale-if-error cache, and gives up on a body that is too large for it.
    #[inline]
    fn copy_to_cache(&mut self, frame: &Frame<Bytes>) {
        if let Some(cache_writer) = &mut self.cache_writer
            && let Some(bytes) = frame.data_ref()
            && !cache_writer.append(bytes)
        {
            self.cache_writer = None;
        }
    }

    /// Completes the response. The connection is reused only if the request was sent completely, too.
    fn release(&mut self) {
        if let Some(cache_writer) = self.cache_writer.take() {
            cache_writer.commit();
        }
        if let Some((connection, request_end)) = self.connection.take()
            && request_end.result() == Some(Ok(()))
        {
            connection.release();
        }
    }
}

impl Body for UpstreamBody {
    type Data = Bytes;
    type Error = BodyError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BodyError>>> {
        let Self { connection: Some((connection, _)), idle_at, idle_timeout, deadline, .. } = &mut *self
        else {
            // Without a connection, the body has already ended or failed.
            return Poll::Ready(self.error.map(Err));
        };

        if let Some(reader) = &mut connection.reader {
            reader.stalls.stop(Instant::now);
        }

        let deadline = *deadline;
        let is_overdue = || deadline.is_some_and(|at| at <= Instant::now());
        if is_overdue() {
            // One route's short timeout must not eject an endpoint that other routes use.
            return self.time_out_without_blame(cx);
        }

        let Poll::Ready(next) = Pin::new(&mut **connection).poll_frame(cx) else {
            // No data is available. Wait for the idle timeout or the deadline, whichever comes first.
            let idle_at = *idle_at.get_or_insert_with(|| Instant::now() + *idle_timeout);
            let expiry = connection.poll_until(deadline.map_or(idle_at, |at| at.min(idle_at)), cx);
            if self.is_upload_timed_out(cx) {
                return self.fail(BodyError::UploadStalled, cx);
            }

            ready!(expiry);
            if matches!(self.kind, BodyKind::Stream) || is_overdue() {
                // A healthy endpoint may have nothing to send.
                return self.time_out_without_blame(cx);
            }
            return self.fail(BodyError::TimedOut, cx);
        };

        *idle_at = None;
        match next {
            Some(Ok(frame)) => {
                self.detect_stream();
                self.copy_to_cache(&frame);
                if self.is_end_stream() {
                    self.release();
                } else if let Some((connection, _)) = &mut self.connection {
                    connection.reader.get_or_insert_default().stalls.start(Instant::now());
                }
                Poll::Ready(Some(Ok(cleaned(frame, head::clean_trailers))))
            }
            Some(Err(error)) => self.fail(error, cx),
            None if self.is_reset() => self.fail(BodyError::Aborted, cx),
            None => {
                self.release();
                Poll::Ready(None)
            }
        }
    }

    fn is_end_stream(&self) -> bool {
        match &self.connection {
            Some((connection, _)) => connection.is_end_stream(),
            None => self.error.is_none(),
        }
    }

    fn size_hint(&self) -> SizeHint {
        match &self.connection {
            Some((connection, _)) => connection.size_hint(),
            None if self.error.is_none() => SizeHint::with_exact(0),
            None => SizeHint::default(),
        }
    }
}
