//! The body of a response from an HTTP/2 upstream.

use std::task::{Context, Poll, ready};

use bytes::Bytes;
use h2::Reason;
use http::HeaderMap;
use http::header::CONTENT_LENGTH;
use http_body::{Frame, SizeHint};
use message::body::BodyError;
use message::flow_control::StreamReader;
use world::capacity::Owner;

pub(crate) struct Http2Response {
    reader: StreamReader<Owner>,
    /// The rest of the announced length.
    left_bytes: Option<u64>,
}

impl Http2Response {
    pub(super) fn new(reader: StreamReader<Owner>, headers: &HeaderMap) -> Self {
        // h2 has checked that all values are the same number.
        let length = headers.get(CONTENT_LENGTH).and_then(|length| length.to_str().ok()?.parse().ok());
        let left_bytes = length.or_else(|| reader.is_end_stream().then_some(0));
        Self { reader, left_bytes }
    }

    /// Lets the stream's window grow within `owner`'s share of the budget.
    pub(crate) fn allow_growth(&mut self, owner: &Owner) {
        self.reader.set_owner(owner.clone());
    }

    /// A reset with NO_ERROR ends the body, because it may follow a complete early response (RFC 9113
    /// section 8.1).
    pub(crate) fn poll_frame(
        &mut self,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BodyError>>> {
        let next = match ready!(self.reader.poll_data(cx)) {
            Some(Ok(data)) => {
                self.left_bytes = self.left_bytes.map(|left| left.saturating_sub(data.len() as u64));
                Ok(Some(Frame::data(data)))
            }
            Some(Err(error)) => Err(error),
            None => ready!(self.reader.poll_trailers(cx)).map(|trailers| trailers.map(Frame::trailers)),
        };
        Poll::Ready(match next {
            Ok(frame) => frame.map(Ok),
            Err(error) if error.reason() == Some(Reason::NO_ERROR) => None,
            Err(error) if error.is_reset() && error.is_remote() => Some(Err(BodyError::Aborted)),
            Err(_) => Some(Err(BodyError::Broken)),
        })
    }

    pub(crate) fn is_end_stream(&self) -> bool {
        self.reader.is_end_stream()
    }

    pub(crate) fn size_hint(&self) -> SizeHint {
        self.left_bytes.map_or_default(SizeHint::with_exact)
    }
}
