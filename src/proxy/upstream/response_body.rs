//! Streams an upstream's response body.

use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use config::upstream::Protocol;
use http_body::{Body, Frame, SizeHint};
use message::body::{BodyError, RequestEnd, cleaned};
use message::head;
use message::upload::Upload;
use tokio::time::Instant;
use world::capacity::Owner;

use super::pool::PooledConnection;
use super::stale_cache::CacheWriter;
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
    lease: Option<(Box<PooledConnection>, RequestEnd)>,
    /// Set if the response is being stored for `stale_if_error`.
    cache_writer: Option<Box<CacheWriter>>,
    kind: BodyKind,
    error: Option<BodyError>,
}

/// Whether a response body is a stream.
#[derive(Debug)]
pub(super) enum BodyKind {
    Finite,
    /// It becomes a stream of this owner if data still arrives after this instant.
    Undecided(Box<(Owner, Instant)>),
    Stream,
}

impl BodyKind {
    /// For a response of unknown length whose head has just arrived.
    pub(super) fn undecided(owner: &Owner) -> Self {
        Self::Undecided(Box::new((owner.clone(), Instant::now() + STREAM_AFTER)))
    }
}

impl UpstreamBody {
    pub(super) fn new(
        lease: Box<PooledConnection>,
        idle_timeout: Duration,
        request_end: RequestEnd,
        kind: BodyKind,
    ) -> Self {
        let mut body = Self {
            idle_timeout,
            idle_at: None,
            deadline: None,
            error: None,
            lease: Some((lease, request_end)),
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

    /// Whether an HTTP/2 body that has no more frames was cut off by a reset. hyper reports a reset with
    /// NO_ERROR or CANCEL as a normal end. An upstream may also send one after a complete response, to stop a
    /// request body that it no longer needs (RFC 9113 section 8.1). In that case the announced length has
    /// arrived or, if there is none, the request body was still being sent.
    fn is_reset(&self) -> bool {
        let is_http2 = self.lease.as_ref().is_some_and(|(lease, _)| lease.protocol().0 == Protocol::Http2);
        if !is_http2 || self.is_end_stream() {
            return false;
        }
        match self.size_hint().exact() {
            Some(left_bytes) => left_bytes > 0,
            None => self.lease.as_ref().is_some_and(|(_, end)| end.result() == Some(Ok(()))),
        }
    }

    /// Whether the upload timed out. The upstream then waits for the rest of the request forever.
    fn is_upload_timed_out(&self, cx: &mut Context<'_>) -> bool {
        self.lease.as_ref().is_some_and(|(lease, request_end)| {
            request_end.poll(cx).is_ready() && lease.upload().is_some_and(Upload::is_timed_out)
        })
    }

    /// Frees the request permit of a response that turns out to be a stream.
    fn detect_stream(&mut self) {
        if let BodyKind::Undecided(undecided) = &self.kind
            && Instant::now() >= undecided.1
            && let Some((lease, _)) = &mut self.lease
        {
            // The response has begun, so it continues even if the limit is reached.
            let _ = lease.make_long_lived(&undecided.0);
            self.kind = BodyKind::Stream;
        }
    }

    /// Counts the incomplete body as a failure of the endpoint.
    ///
    /// The next poll returns the error. A client connection discards what it has buffered at an error, so it must first write the
    /// head and the data that arrived in the same read.
    fn fail<T>(&mut self, error: BodyError, cx: &Context<'_>) -> Poll<T> {
        self.error = Some(error);
        self.cache_writer = None;
        if let Some((mut lease, _)) = self.lease.take() {
            lease.failed();
        }
        cx.waker().wake_by_ref();
        Poll::Pending
    }

    /// Completes the response. The connection is reused only if the request was sent completely, too.
    fn release(&mut self) {
        if let Some(cache_writer) = self.cache_writer.take() {
            cache_writer.commit();
        }
        if let Some((lease, request_end)) = self.lease.take()
            && request_end.result() == Some(Ok(()))
        {
            lease.release();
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
        let Self { lease: Some((lease, _)), idle_at, idle_timeout, deadline, .. } = &mut *self else {
            return Poll::Ready(self.error.map(Err));
        };
        let deadline = *deadline;
        let is_overdue = || deadline.is_some_and(|at| at <= Instant::now());
        if is_overdue() {
            // One route's short timeout must not eject an endpoint that other routes use.
            self.lease = None;
            return self.fail(BodyError::TimedOut, cx);
        }
        let Poll::Ready(next) = Pin::new(&mut **lease).poll_frame(cx) else {
            let idle_at = *idle_at.get_or_insert_with(|| Instant::now() + *idle_timeout);
            let expiry = lease.poll_until(deadline.map_or(idle_at, |at| at.min(idle_at)), cx);
            if self.is_upload_timed_out(cx) {
                return self.fail(BodyError::Broken, cx);
            }
            ready!(expiry);
            if matches!(self.kind, BodyKind::Stream) || is_overdue() {
                // A healthy endpoint may have nothing to send.
                self.lease = None;
            }
            return self.fail(BodyError::TimedOut, cx);
        };
        *idle_at = None;
        match next {
            Some(Ok(frame)) => {
                self.detect_stream();
                if let Some((cache_writer, bytes)) = self.cache_writer.as_mut().zip(frame.data_ref())
                    && !cache_writer.append(bytes)
                {
                    self.cache_writer = None;
                }
                if self.is_end_stream() {
                    self.release();
                }
                Poll::Ready(Some(Ok(cleaned(frame, head::clean_trailers))))
            }
            Some(Err(error)) => self.fail(error, cx),
            None if self.is_reset() => self.fail(BodyError::Broken, cx),
            None => {
                self.release();
                Poll::Ready(None)
            }
        }
    }

    fn is_end_stream(&self) -> bool {
        self.lease.as_ref().map_or(self.error.is_none(), |(lease, _)| lease.is_end_stream())
    }

    fn size_hint(&self) -> SizeHint {
        match &self.lease {
            Some((lease, _)) => lease.size_hint(),
            None if self.error.is_none() => SizeHint::with_exact(0),
            None => SizeHint::default(),
        }
    }
}
