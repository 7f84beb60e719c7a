//! Encodes the body of a gRPC response as gRPC-Web, as it streams.

use std::pin::Pin;
use std::task::{Context, Poll, ready};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use http::{HeaderMap, HeaderValue};
use http_body::{Body, Frame};

use super::Encoding;
use crate::body::BodyError;
use crate::grpc::{GRPC_MESSAGE, GRPC_STATUS};
use crate::grpc_framing::MessageScanner;

/// The first byte of the frame with the trailers. That of a message is 0 or 1.
const TRAILERS_FLAG: u8 = 0x80;
const UNAVAILABLE: HeaderValue = HeaderValue::from_static("14");

/// Never ends cleanly without a status, because some clients would take that for success.
#[derive(Debug)]
pub struct GrpcWebBody<B> {
    /// `None`: the body has ended.
    source: Option<B>,
    encoding: Encoding,
    messages: MessageScanner,
    /// Whether the headers have the status, and no message has followed.
    is_trailers_only: bool,
}

impl<B> GrpcWebBody<B> {
    /// `headers` are those of the response.
    pub fn new(source: B, encoding: Encoding, headers: &HeaderMap) -> Self {
        let is_trailers_only = headers.contains_key(GRPC_STATUS);
        Self { source: Some(source), encoding, messages: MessageScanner::default(), is_trailers_only }
    }

    pub fn source_mut(&mut self) -> Option<&mut B> {
        self.source.as_mut()
    }

    fn forward(&mut self, data: Bytes) -> Result<Bytes, BodyError> {
        self.is_trailers_only &= data.is_empty();
        if self.messages.scan(&data).is_none() {
            self.source = None;
            return Err(BodyError::Broken);
        }
        Ok(data)
    }

    /// `trailers` is empty if the source has failed, or has ended without any.
    fn finish(&mut self, mut trailers: HeaderMap) -> Option<Result<Bytes, BodyError>> {
        self.source = None;
        // The client would read the frame as a part of the message.
        if !self.messages.is_between_messages() {
            return Some(Err(BodyError::Broken));
        }

        if !trailers.contains_key(GRPC_STATUS) {
            // A frame would hide the status in the headers.
            if self.is_trailers_only {
                return None;
            }
            trailers.insert(GRPC_STATUS, UNAVAILABLE);
            trailers.insert(GRPC_MESSAGE, HeaderValue::from_static("The response was interrupted"));
        }
        Some(Ok(trailers_frame(&trailers)))
    }

    /// Pads each chunk, so that the end of a message does not wait for the next one.
    fn encode(&self, data: Bytes) -> Frame<Bytes> {
        Frame::data(match self.encoding {
            Encoding::Binary => data,
            Encoding::Base64 => STANDARD.encode(data).into(),
        })
    }
}

/// The upstream connection's limit on headers bounds its size.
fn trailers_frame(trailers: &HeaderMap) -> Bytes {
    let lines =
        trailers.iter().flat_map(|(name, value)| [name.as_ref(), &b":"[..], value.as_bytes(), b"\r\n"]);
    let lines = lines.collect::<Vec<&[u8]>>().concat();
    [&[TRAILERS_FLAG][..], &(lines.len() as u32).to_be_bytes(), &lines].concat().into()
}

impl<B: Body<Data = Bytes, Error = BodyError> + Unpin> Body for GrpcWebBody<B> {
    type Data = Bytes;
    type Error = BodyError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BodyError>>> {
        let Some(source) = &mut self.source else { return Poll::Ready(None) };
        let next = match ready!(Pin::new(source).poll_frame(cx)) {
            Some(Ok(frame)) => match frame.into_data() {
                Ok(data) => Some(self.forward(data)),
                Err(frame) => self.finish(frame.into_trailers().unwrap_or_default()),
            },
            Some(Err(_)) | None => self.finish(HeaderMap::new()),
        };
        Poll::Ready(next).map_ok(|data| self.encode(data))
    }

    fn is_end_stream(&self) -> bool {
        self.source.as_ref().is_none_or(|source| self.is_trailers_only && source.is_end_stream())
    }
}
