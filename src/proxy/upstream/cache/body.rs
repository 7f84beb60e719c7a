//! The body of a response that the cache has served, or has begun to read.

use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use http::HeaderMap;
use http_body::{Body, Frame, SizeHint};
use http_body_util::BodyExt;
use message::body::BodyError;
use tokio::time::{Instant, timeout_at};

use super::freshness::NotStored;
use super::store::Reservation;
use crate::upstream::response_body::UpstreamBody;
use crate::upstream::streaming::STREAM_AFTER;

/// The largest body that is stored.
const BODY_BYTES_MAX: usize = 1 << 20;
/// A body of known length that takes longer is passed on, so that its client does not wait without a
/// response.
const READ_TIMEOUT: Duration = Duration::from_secs(10);

/// The bytes that are in memory, followed by whatever the cache has not read.
#[derive(Debug, Default)]
pub struct CachedBody {
    ready: Bytes,
    rest: Option<Box<Rest>>,
}

#[derive(Debug)]
struct Rest {
    body: UpstreamBody,
    trailers: Option<HeaderMap>,
    /// Covers `ready` until the client has taken it.
    reservation: Option<Reservation>,
}

/// The result of [`read`].
pub(super) enum ReadBody {
    Complete(Bytes),
    Abandoned(CachedBody, NotStored),
}

/// Reads a body at the upstream's pace, so that a slow client delays no other request.
pub(super) async fn read(
    mut body: UpstreamBody,
    mut reservation: Reservation,
) -> Result<ReadBody, BodyError> {
    let length = body.size_hint().exact().map(|length| usize::try_from(length).unwrap_or(usize::MAX));
    let deadline = Instant::now() + if length.is_some() { READ_TIMEOUT } else { STREAM_AFTER };
    let mut bytes = Vec::new();
    let mut trailers = None;

    let reason = loop {
        let needed = length.unwrap_or(bytes.len());
        if needed > BODY_BYTES_MAX {
            break NotStored::TooLarge;
        }
        if !reservation.grow_to(needed) {
            break NotStored::CacheFull;
        }
        bytes.reserve_exact(needed.saturating_sub(bytes.len()));

        let Ok(frame) = timeout_at(deadline, body.frame()).await else { break NotStored::Stream };
        // A boxed slice has no spare capacity, which the store would not count.
        let Some(frame) = frame else { return Ok(ReadBody::Complete(bytes.into_boxed_slice().into())) };
        match frame?.into_data() {
            Ok(data) => bytes.extend_from_slice(&data),
            Err(frame) => {
                trailers = frame.into_trailers().ok();
                break NotStored::Trailers;
            }
        }
    };

    let rest = Rest { body, trailers, reservation: Some(reservation) };
    Ok(ReadBody::Abandoned(CachedBody { ready: bytes.into(), rest: Some(Box::new(rest)) }, reason))
}

impl From<Bytes> for CachedBody {
    fn from(ready: Bytes) -> Self {
        Self { ready, rest: None }
    }
}

impl From<UpstreamBody> for CachedBody {
    fn from(body: UpstreamBody) -> Self {
        Self { ready: Bytes::new(), rest: Some(Box::new(Rest { body, trailers: None, reservation: None })) }
    }
}

impl Body for CachedBody {
    type Data = Bytes;
    type Error = BodyError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BodyError>>> {
        if !self.ready.is_empty() {
            return Poll::Ready(Some(Ok(Frame::data(std::mem::take(&mut self.ready)))));
        }
        let Some(rest) = &mut self.rest else { return Poll::Ready(None) };

        rest.reservation = None;
        match rest.trailers.take() {
            Some(trailers) => Poll::Ready(Some(Ok(Frame::trailers(trailers)))),
            None => Pin::new(&mut rest.body).poll_frame(cx),
        }
    }

    fn is_end_stream(&self) -> bool {
        self.ready.is_empty()
            && self.rest.as_ref().is_none_or(|rest| rest.trailers.is_none() && rest.body.is_end_stream())
    }

    fn size_hint(&self) -> SizeHint {
        let rest = match &self.rest {
            None => Some(0),
            // HTTP/1.1 sends trailers only after a body of unknown length.
            Some(rest) if rest.trailers.is_some() => None,
            Some(rest) => rest.body.size_hint().exact(),
        };
        rest.map_or_default(|rest| SizeHint::with_exact(rest + self.ready.len() as u64))
    }
}
