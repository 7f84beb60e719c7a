//! The body of a client's HTTP/2 request.
//!
//! h2 resets a stream once its response is sent and its last handle is dropped. A body that is dropped before
//! its end therefore hands the stream back to the connection, which decides when that happens.

use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use gateway_io::stream::client_address::ClientAddress;
use http::header::{CONTENT_LENGTH, EXPECT, HeaderMap};
use http_body::{Frame, SizeHint};
use tokio::sync::oneshot::{self, error::TryRecvError};

use super::body::BodyError;
use super::flow_control::StreamReader;
use super::interim::Interim;
use super::received::plain_length;

/// The receiving half of a client's stream.
pub type RequestStream = StreamReader<ClientAddress>;

/// The part of a body that its reader leaves.
#[derive(Debug)]
pub struct UnreadBody {
    receiver: oneshot::Receiver<RequestStream>,
    /// Set once it was taken from `receiver`.
    stream: Option<RequestStream>,
}

impl UnreadBody {
    /// Whether the body has been read to its end.
    pub fn is_complete(&mut self) -> bool {
        match self.receiver.try_recv() {
            Ok(stream) => self.stream = Some(stream),
            Err(TryRecvError::Closed) => return self.stream.is_none(),
            Err(TryRecvError::Empty) => {}
        }
        false
    }

    /// Waits until the body is dropped. `None`: it was read to its end.
    pub async fn stream(self) -> Option<RequestStream> {
        match self.stream {
            Some(stream) => Some(stream),
            None => self.receiver.await.ok(),
        }
    }
}

/// Reads the DATA frames and trailers of one stream.
#[derive(Debug)]
pub struct Http2Body {
    /// `None` only while the body is being dropped.
    open: Option<OpenStream>,
    /// The rest of the announced `Content-Length`.
    left_bytes: Option<u64>,
    /// Used to send `100 Continue`, if the client waits for it.
    pending_continue: Option<Arc<Interim>>,
}

#[derive(Debug)]
struct OpenStream {
    stream: RequestStream,
    to_connection: oneshot::Sender<RequestStream>,
}

impl Http2Body {
    /// The body of a request with these headers.
    pub fn new(stream: RequestStream, headers: &HeaderMap, interim: &Arc<Interim>) -> (Self, UnreadBody) {
        // h2 checks that the body has this length.
        let left_bytes = headers.get(CONTENT_LENGTH).and_then(|length| plain_length(length.as_bytes()));
        // Other expectations were rejected.
        let pending_continue = headers.contains_key(EXPECT).then(|| interim.share_with_body());

        let (to_connection, receiver) = oneshot::channel();
        let open = Some(OpenStream { stream, to_connection });
        (Self { open, left_bytes, pending_continue }, UnreadBody { receiver, stream: None })
    }

    pub(crate) fn poll_frame(
        &mut self,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BodyError>>> {
        let Some(OpenStream { stream, .. }) = &mut self.open else { return Poll::Ready(None) };

        // `100 Continue` is sent only once the body is needed.
        if let Some(interim) = self.pending_continue.take() {
            interim.send_continue();
        }

        let frame = match ready!(stream.poll_data(cx)) {
            Some(Ok(data)) => {
                self.left_bytes = self.left_bytes.map(|left| left.saturating_sub(data.len() as u64));
                Ok(Frame::data(data))
            }
            Some(Err(_)) => Err(BodyError::Broken),
            None => match ready!(stream.poll_trailers(cx)) {
                Ok(Some(trailers)) => Ok(Frame::trailers(trailers)),
                Ok(None) => return Poll::Ready(None),
                Err(_) => Err(BodyError::Broken),
            },
        };
        Poll::Ready(Some(frame))
    }

    pub(crate) fn is_end_stream(&self) -> bool {
        self.open.as_ref().is_none_or(|open| open.stream.is_end_stream())
    }

    pub(crate) fn size_hint(&self) -> SizeHint {
        match self.left_bytes {
            Some(left_bytes) => SizeHint::with_exact(left_bytes),
            None if self.is_end_stream() => SizeHint::with_exact(0),
            None => SizeHint::default(),
        }
    }
}

impl Drop for Http2Body {
    fn drop(&mut self) {
        if let Some(OpenStream { stream, to_connection }) = self.open.take()
            && !stream.is_end_stream()
        {
            // Fails if the connection has already given up the stream.
            let _ = to_connection.send(stream);
        }
    }
}
