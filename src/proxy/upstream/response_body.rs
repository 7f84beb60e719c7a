//! Streams an upstream's response body.

use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use config::upstream::Protocol;
use gateway_io::stream::rate::Credit;
use http_body::{Body, Frame, SizeHint};
use router::message::body::{BodyError, ReadTimeout, RequestEnd, cleaned};
use router::message::head;
use router::message::upload::Upload;
use tokio::time::Instant;
use world::capacity::Owner;

use super::pool::PooledConnection;
use super::stale_cache::CacheWriter;
use super::streaming::STREAM_AFTER;

/// An upstream's response body, with an idle timeout. Its connection returns to the pool at the end of the
/// body, and is closed if the body is dropped earlier.
#[derive(Debug)]
pub struct UpstreamBody {
    incoming: hyper::body::Incoming,
    silence: ReadTimeout,
    lease: Option<(Box<PooledConnection>, RequestEnd)>,
    /// Set if the response is being stored for `stale_if_error`.
    cache_writer: Option<Box<CacheWriter>>,
    kind: BodyKind,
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
        incoming: hyper::body::Incoming,
        idle_timeout: Duration,
        lease: Box<PooledConnection>,
        request_end: RequestEnd,
        kind: BodyKind,
    ) -> Self {
        let silence = ReadTimeout::new(idle_timeout, Credit::unlimited());
        let mut body =
            Self { incoming, silence, lease: Some((lease, request_end)), cache_writer: None, kind };
        if body.incoming.is_end_stream() {
            body.release();
        }
        body
    }

    /// Stores the body in the stale-if-error cache if it completes.
    pub(super) fn store_in(&mut self, cache_writer: Box<CacheWriter>) {
        if self.incoming.is_end_stream() {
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
        if !is_http2 || self.incoming.is_end_stream() {
            return false;
        }
        match self.incoming.size_hint().exact() {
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
    fn fail(&mut self) {
        self.cache_writer = None;
        if let Some((mut lease, _)) = self.lease.take() {
            lease.failed();
        }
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
        let Poll::Ready(next) = Pin::new(&mut self.incoming).poll_frame(cx) else {
            if self.is_upload_timed_out(cx) {
                self.fail();
                return Poll::Ready(Some(Err(BodyError::Broken)));
            }
            ready!(self.silence.poll(cx));
            if matches!(self.kind, BodyKind::Stream) {
                // A healthy endpoint may have nothing to send.
                self.lease = None;
            }
            self.fail();
            return Poll::Ready(Some(Err(BodyError::TimedOut)));
        };
        self.silence.on_frame(0);
        match next {
            Some(Ok(frame)) => {
                self.detect_stream();
                if let Some((cache_writer, bytes)) = self.cache_writer.as_mut().zip(frame.data_ref())
                    && !cache_writer.append(bytes)
                {
                    self.cache_writer = None;
                }
                if self.incoming.is_end_stream() {
                    self.release();
                }
                Poll::Ready(Some(Ok(cleaned(frame, head::clean_trailers))))
            }
            Some(Err(_)) => {
                self.fail();
                Poll::Ready(Some(Err(BodyError::Broken)))
            }
            None if self.is_reset() => {
                self.fail();
                Poll::Ready(Some(Err(BodyError::Broken)))
            }
            None => {
                self.release();
                Poll::Ready(None)
            }
        }
    }

    fn is_end_stream(&self) -> bool {
        self.incoming.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.incoming.size_hint()
    }
}
