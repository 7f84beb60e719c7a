//! The streams of one HTTP/2 connection. They run inside the connection's task and end with it.
//!
//! A stream that panics is reset, and the others continue. A stream is also reset if the client does not read
//! the response in time: it may keep its flow-control window closed, and writes then wait without an error.

use std::future::{Future, poll_fn};
use std::panic::AssertUnwindSafe;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use gateway_io::stream::stall::WriteTimeout;
use h2::server::SendResponse;
use h2::{Reason, SendStream};
use http::header::{self, HeaderMap, HeaderValue};
use http::{Method, Request, Response};
use http_body::Body;
use message::body::Incoming;
use message::caller::Caller;
use message::head;
use message::header_set::HeaderSet;
use message::http2_body::{Http2Body, RequestStream};
use message::interim::Interim;
use telemetry::settings::Stall;
use tokio::time::timeout;
use tracing::{debug, error};
use world::BoxFuture;
use world::fatal::panic_message;
use world::hooks::panic_point;

use super::extended::Extended;
use super::linger::{Discard, Uploader};
use crate::pipeline::{self, Gateway, quota_service};
use crate::response::ResponseBody;

/// The active streams. Each returns its request body if that should be discarded.
#[derive(Default)]
pub(crate) struct Running(FuturesUnordered<BoxFuture<'static, Option<Discard>>>);

impl Running {
    /// h2 resets a stream that is dropped before it has ended.
    pub(crate) fn add(&mut self, stream: impl Future<Output = Option<Discard>> + Send + 'static) {
        let stream = AssertUnwindSafe(stream).catch_unwind().map(|ended| {
            ended.unwrap_or_else(|panic| {
                error!(panic = panic_message(&*panic), "stream panicked and was reset");
                None
            })
        });
        self.0.push(Box::pin(stream));
    }

    /// Polls all streams that are ready.
    pub(crate) fn poll(&mut self, cx: &mut Context<'_>, mut discard: impl FnMut(Discard)) {
        while let Poll::Ready(Some(unread)) = self.0.poll_next_unpin(cx) {
            if let Some(unread) = unread {
                discard(unread);
            }
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

/// Handles one stream, up to the end of its response or tunnel. Returns the rest of the request body if the
/// stream should [linger](super::linger).
pub(crate) async fn serve<const IS_QUOTA_SERVICE: bool>(
    gateway: Arc<Gateway>,
    caller: Arc<Caller>,
    request: Request<RequestStream>,
    mut respond: SendResponse<Bytes>,
) -> Option<Discard> {
    panic_point("stream");

    // Convert the request to the form that the pipeline also gets from hyper.
    let (mut parts, stream) = request.into_parts();
    join_cookies(&mut parts.headers);
    if let Some(protocol) = parts.extensions.remove::<h2::ext::Protocol>() {
        parts.extensions.insert(hyper::ext::Protocol::from(protocol.as_str()));
    }
    let interim = Arc::new(Interim::default());
    let mut body = None;
    let mut unread = None;
    let mut from_client = None;
    if parts.method == Method::CONNECT {
        // After the head comes the tunnel, not a body.
        from_client = Some(stream);
    } else if !stream.is_end_stream() {
        let (http2_body, rest) = Http2Body::new(stream, &parts.headers, &interim);
        body = Some(Incoming::Http2(http2_body));
        unread = Some((rest, Uploader::of(&parts.headers)));
    }
    let request = Request::from_parts(parts, body);

    let response = if IS_QUOTA_SERVICE {
        let mut responding = Box::pin(quota_service::handle(&gateway, &caller, request));
        poll_fn(|cx| poll_response(responding.as_mut(), &interim, &mut respond, cx)).await
    } else {
        let begun = pipeline::begin(&gateway, &caller, request);
        let mut responding = pin!(pipeline::handle(&gateway, begun, Some(interim.clone())));
        poll_fn(|cx| poll_response(responding.as_mut(), &interim, &mut respond, cx)).await
    };
    let mut response = response?;
    let limits = &gateway.limits;
    let mut discard =
        unread.and_then(|(rest, uploader)| Discard::new(rest, uploader, response.status(), limits));

    // Send the response head.
    let tunnel = response.body_mut().take_tunnel();
    let (mut parts, body) = response.into_parts();
    finish_head(&gateway, &mut parts.headers);
    let has_ended = tunnel.is_none() && body.is_end_stream();
    if !has_ended
        && tunnel.is_none()
        && let Some(length) = body.size_hint().exact()
    {
        parts.headers.entry(header::CONTENT_LENGTH).or_insert_with(|| HeaderValue::from(length));
    }
    if has_ended {
        Discard::before_response_end(&mut discard).await;
    }
    let to_client = match respond.send_response(Response::from_parts(parts, ()), has_ended) {
        Ok(to_client) => to_client,
        Err(error) => {
            debug!(%error, "stream was reset before its response");
            respond.send_reset(Reason::INTERNAL_ERROR);
            return None;
        }
    };

    // Run the tunnel, or send the body.
    match (tunnel, from_client) {
        (Some(tunnel), Some(from_client)) => {
            let client = WriteTimeout::new(Extended::new(to_client, from_client), limits.body_idle_timeout);
            tunnel.run(&gateway.recorder, client.with_min_rate(limits.body_rate_min), Bytes::new()).await;
        }
        _ if has_ended => {}
        _ => {
            let write_timeout = limits.body_idle_timeout;
            ResponseSender { to_client, write_timeout, discard: &mut discard }.send(body).await;
        }
    }
    discard
}

/// Polls for the final response, and sends the interim responses that precede it. `None`: the client has
/// reset the stream and expects no response.
#[inline]
fn poll_response<F: Future>(
    responding: Pin<&mut F>,
    interim: &Interim,
    respond: &mut SendResponse<Bytes>,
    cx: &mut Context<'_>,
) -> Poll<Option<F::Output>> {
    let response = interim.poll_response(responding, cx, |response| {
        // The client does not depend on interim responses.
        let _ = respond.send_informational(response);
    });
    if let Poll::Ready(response) = response {
        return Poll::Ready(Some(response));
    }
    respond.poll_reset(cx).map(|_| None)
}

/// Turns response headers into those of HTTP/2.
fn finish_head(gateway: &Gateway, headers: &mut HeaderMap) {
    // `connection: close` of an early response is not needed: the stream ends anyway.
    if HeaderSet::of(headers).has(HeaderSet::HOP_BY_HOP) {
        head::strip_hop_by_hop(headers);
    }

    headers.entry(header::DATE).or_insert_with(|| {
        let now = SystemTime::UNIX_EPOCH + Duration::from_millis(gateway.services.world.clock.wall().0);
        HeaderValue::try_from(httpdate::fmt_http_date(now)).expect("a date is a valid header value")
    });
}

/// HTTP/2 may split `Cookie` into several headers. HTTP/1.1 allows only one (RFC 9113 section 8.2.3).
fn join_cookies(headers: &mut HeaderMap) {
    let has_several = headers.get_all(header::COOKIE).iter().nth(1).is_some();
    if !has_several {
        return;
    }

    let cookies: Vec<&[u8]> = headers.get_all(header::COOKIE).iter().map(HeaderValue::as_bytes).collect();
    // Joined valid values are always valid.
    if let Ok(joined) = HeaderValue::from_bytes(&cookies.join(b"; ".as_slice())) {
        headers.insert(header::COOKIE, joined);
    }
}

/// A client must read this much within `write_timeout`. Small pieces let a slow client show progress.
const PIECE_BYTES: usize = 16 << 10;

/// A response whose head was sent.
struct ResponseSender<'d> {
    to_client: SendStream<Bytes>,
    /// The time limit for each [`PIECE_BYTES`].
    write_timeout: Duration,
    discard: &'d mut Option<Discard>,
}

/// The stream was reset by either side.
struct Reset;

impl From<h2::Error> for Reset {
    fn from(_: h2::Error) -> Self {
        Self
    }
}

impl ResponseSender<'_> {
    async fn send(mut self, body: ResponseBody) {
        // On an error the stream is already reset.
        let _ = self.send_all(body).await;
    }

    async fn send_all(&mut self, mut body: ResponseBody) -> Result<(), Reset> {
        loop {
            let next = poll_fn(|cx| {
                if self.to_client.poll_reset(cx).is_ready() {
                    return Poll::Ready(Err(Reset));
                }
                Pin::new(&mut body).poll_frame(cx).map(Ok)
            });
            let next = next.await?;

            let is_last = match &next {
                Some(Ok(frame)) => frame.is_trailers() || body.is_end_stream(),
                Some(Err(_)) => false,
                None => true,
            };
            if is_last {
                Discard::before_response_end(self.discard).await;
            }

            let frame = match next {
                Some(Ok(frame)) => frame,
                Some(Err(_)) => {
                    self.to_client.send_reset(Reason::INTERNAL_ERROR);
                    return Err(Reset);
                }
                None => return Ok(self.to_client.send_data(Bytes::new(), true)?),
            };

            match frame.into_data() {
                Ok(data) => {
                    self.send_data(data, is_last, &mut body).await?;
                    if is_last {
                        return Ok(());
                    }
                }
                Err(frame) => {
                    let trailers = frame.into_trailers().unwrap_or_default();
                    return Ok(self.to_client.send_trailers(trailers)?);
                }
            }
        }
    }

    /// Sends only as much as the client's window allows, so that a slow client is noticed here.
    async fn send_data(
        &mut self,
        mut data: Bytes,
        is_last: bool,
        body: &mut ResponseBody,
    ) -> Result<(), Reset> {
        if data.is_empty() {
            return Ok(self.to_client.send_data(data, is_last)?);
        }

        while !data.is_empty() {
            let piece = data.split_to(PIECE_BYTES.min(data.len()));
            let is_last = is_last && data.is_empty();
            let Ok(sent) = timeout(self.write_timeout, self.send_piece(piece, is_last)).await else {
                debug!("stream reset: the client did not read the response in time");
                body.record_stall(Stall::Http2Client);
                self.to_client.send_reset(Reason::CANCEL);
                return Err(Reset);
            };
            sent?;
        }
        Ok(())
    }

    /// Sends `piece` in as many parts as the client's flow-control window requires.
    async fn send_piece(&mut self, mut piece: Bytes, is_last: bool) -> Result<(), Reset> {
        let mut is_copied = false;
        while !piece.is_empty() {
            self.to_client.reserve_capacity(piece.len());
            while self.to_client.capacity() == 0 {
                if !is_copied {
                    // The piece may be a slice of a large read buffer, which it would keep in memory while it
                    // waits.
                    piece = Bytes::copy_from_slice(&piece);
                    is_copied = true;
                }
                poll_fn(|cx| self.to_client.poll_capacity(cx)).await.ok_or(Reset)??;
            }

            let room = self.to_client.capacity().min(piece.len());
            let sendable = piece.split_to(room);
            self.to_client.send_data(sendable, is_last && piece.is_empty())?;
        }
        Ok(())
    }
}
