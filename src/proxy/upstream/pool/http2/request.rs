//! Sends a request on a stream of an HTTP/2 upstream connection.

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use bytes::Bytes;
use h2::{Reason, SendStream};
use http::{HeaderValue, Method, Request, header};
use http_body::Body;
use message::body::ClientBody;
use message::head::strip_hop_by_hop;
use message::header_set::HeaderSet;
use message::upload::Upload;
use tokio::sync::oneshot;
use tokio::time::timeout;

/// Separates the head from the body, and gives it the headers that HTTP/2 requires.
pub(super) fn split(request: Request<ClientBody>) -> (Request<()>, ClientBody) {
    let (mut head, body) = request.into_parts();

    // The only hop-by-hop header of HTTP/2 is `TE: trailers` (RFC 9113 section 8.2.2).
    if HeaderSet::of(&head.headers).has(HeaderSet::HOP_BY_HOP) {
        let te = head.headers.get(header::TE).filter(|te| *te == "trailers").cloned();
        strip_hop_by_hop(&mut head.headers);
        head.headers.extend(te.map(|te| (header::TE, te)));
    }

    let expects_body = !matches!(head.method, Method::GET | Method::HEAD | Method::DELETE);
    if let Some(length) = body.size_hint().exact()
        && (length > 0 || expects_body)
    {
        head.headers.entry(header::CONTENT_LENGTH).or_insert_with(|| HeaderValue::from(length));
    }
    (Request::from_parts(head, ()), body)
}

/// Sends the body until it ends, the response is no longer needed, or the upstream accepts no data for
/// `idle_timeout`. Stopping early resets the stream, unless its response is still being read.
pub(super) async fn send_body(
    mut body: ClientBody,
    mut to_upstream: SendStream<Bytes>,
    upload: Arc<Upload>,
    cancelled: oneshot::Receiver<!>,
    idle_timeout: Duration,
) {
    // The request sees an error of the stream in its response, and an error of the body in its `RequestEnd`.
    tokio::select! {
        biased;
        _ = cancelled => {}
        _ = send_frames(&mut body, &mut to_upstream, &upload, idle_timeout) => {}
    }
}

async fn send_frames(
    body: &mut ClientBody,
    to_upstream: &mut SendStream<Bytes>,
    upload: &Upload,
    idle_timeout: Duration,
) -> Result<(), h2::Error> {
    loop {
        let next = poll_fn(|cx| match to_upstream.poll_reset(cx) {
            Poll::Ready(reset) => Poll::Ready(Err(reset.map_or_else(|error| error, h2::Error::from))),
            Poll::Pending => Pin::new(&mut *body).poll_frame(cx).map(Ok),
        });
        let frame = match next.await? {
            Some(Ok(frame)) => frame,
            Some(Err(_)) => {
                to_upstream.send_reset(Reason::INTERNAL_ERROR);
                return Ok(());
            }
            None => return to_upstream.send_data(Bytes::new(), true),
        };
        let data = match frame.into_data() {
            Ok(data) => data,
            Err(frame) => return to_upstream.send_trailers(frame.into_trailers().unwrap_or_default()),
        };

        if !data.is_empty() {
            let Ok(opened) = timeout(idle_timeout, open_window(to_upstream)).await else {
                upload.timed_out();
                return Ok(());
            };
            opened?;
        }

        let is_last = body.is_end_stream();
        to_upstream.send_data(data, is_last)?;
        if is_last {
            return Ok(());
        }
    }
}

/// Waits until the upstream's window has room beyond the data that is already queued. h2 buffers the rest of a
/// frame that does not fit.
async fn open_window(to_upstream: &mut SendStream<Bytes>) -> Result<(), h2::Error> {
    // A larger reservation would take the connection's window from other streams while this one waits.
    to_upstream.reserve_capacity(1);
    while to_upstream.capacity() == 0 {
        poll_fn(|cx| to_upstream.poll_capacity(cx)).await.ok_or(Reason::STREAM_CLOSED)??;
    }
    Ok(())
}
