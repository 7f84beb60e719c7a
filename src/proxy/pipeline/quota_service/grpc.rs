//! Unary gRPC calls, served directly on their HTTP/2 stream. Their messages are small and complete in memory,
//! so they need none of the streaming machinery of a proxied request, and no timer unless they have to wait.

use std::future::poll_fn;
use std::sync::LazyLock;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use h2::server::SendResponse;
use http::Response;
use http::header::{self, HeaderMap, HeaderValue};
use message::grpc;
use message::grpc_framing::{self, PREFIX_BYTES};
use message::http2_body::RequestStream;
use message::rejection::{CallError, Rejection};
use prost::Message;
use tokio::time::timeout;

use super::invalid;

pub(super) const GRPC: HeaderValue = HeaderValue::from_static("application/grpc");
/// Descriptors can repeat the 60 KiB of headers that Envoy accepts. An error would let such a request pass
/// without a limit.
const MESSAGE_BYTES_MAX: usize = 512 << 10;

static HEADERS: LazyLock<HeaderMap> = LazyLock::new(|| HeaderMap::from_iter([(header::CONTENT_TYPE, GRPC)]));
static TRAILERS: LazyLock<HeaderMap> =
    LazyLock::new(|| HeaderMap::from_iter([(grpc::GRPC_STATUS, HeaderValue::from_static("0"))]));

/// Reads the request body, which has usually arrived with its head.
pub(super) async fn read(stream: &mut RequestStream, wait_max: Duration) -> Result<Bytes, Rejection> {
    let mut body = Bytes::new();

    // Poll once without a timer.
    if let Poll::Ready(read) = poll_fn(|cx| Poll::Ready(poll_read(stream, &mut body, cx))).await {
        return read.map(|()| body);
    }

    let read = Box::pin(timeout(wait_max, poll_fn(|cx| poll_read(stream, &mut body, cx)))).await;
    match read {
        Ok(read) => read.map(|()| body),
        Err(_elapsed) => Err(Rejection::BodyTooSlow),
    }
}

fn poll_read(
    stream: &mut RequestStream,
    body: &mut Bytes,
    cx: &mut Context<'_>,
) -> Poll<Result<(), Rejection>> {
    while let Some(data) = ready!(stream.poll_data(cx)) {
        let data = data.map_err(|_| Rejection::ClientGone)?;
        if body.len() + data.len() > PREFIX_BYTES + MESSAGE_BYTES_MAX {
            return Poll::Ready(Err(Rejection::BodyTooLarge { bytes_max: MESSAGE_BYTES_MAX as u64 }));
        }

        if body.is_empty() {
            *body = data;
        } else if !data.is_empty() {
            let mut joined = bytes::BytesMut::from(std::mem::take(body));
            joined.extend_from_slice(&data);
            *body = joined.freeze();
        }
    }
    Poll::Ready(Ok(()))
}

pub(super) fn decode<M: Message + Default>(body: Bytes) -> Result<M, Rejection> {
    let Some(message) = grpc_framing::only_message(body) else {
        return Err(invalid("The request body must be exactly one uncompressed gRPC message."));
    };
    Ok(M::decode(message).map_err(CallError::Protobuf)?)
}

/// Sends a response, and returns the length of its body. If the caller's flow-control window is closed, h2
/// buffers the body. The limit on streams bounds that memory.
pub(super) fn send(stream: &mut SendResponse<Bytes>, response: &impl Message) -> Result<u64, h2::Error> {
    let body = grpc_framing::frame(response);
    let body_bytes = body.len() as u64;

    let mut head = Response::new(());
    *head.headers_mut() = HEADERS.clone();
    let mut sender = stream.send_response(head, false)?;
    sender.send_data(body.into(), false)?;
    sender.send_trailers(TRAILERS.clone())?;
    Ok(body_bytes)
}

/// Sends an error without a message.
pub(super) fn send_status(stream: &mut SendResponse<Bytes>, code: u16) -> Result<(), h2::Error> {
    let mut head = Response::new(());
    *head.headers_mut() = HEADERS.clone();
    head.headers_mut().insert(grpc::GRPC_STATUS, code.into());
    stream.send_response(head, true).map(drop)
}
