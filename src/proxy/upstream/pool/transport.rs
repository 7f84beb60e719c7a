//! What a request is sent on: an HTTP/1.1 connection or an HTTP/2 stream. It is also the response's body.

use std::io::{self, ErrorKind};
use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::Bytes;
use gateway_io::lazy_timer::LazyTimer;
use gateway_io::stream::advice::Server;
use gateway_io::stream::stall::is_write_timeout;
use http::response::Parts;
use http_body::{Body, Frame, SizeHint};
use message::body::{BodyError, ClientBody};
use message::head::to_http2;
use message::rejection::UpstreamLimit;
use message::upload::Upload;
use tokio::time::Instant;

use super::http2::{Http2Error, Http2Response, Http2Stream};
use crate::upstream::http1::{Http1Client, Http1Error, RequestHead};
use crate::upstream::response_head::ResponseHead;

#[derive(Debug)]
pub(super) struct Http1Connection {
    pub client: Http1Client,
    /// When it reaches `connection_age_max`. Replacing old connections picks up DNS changes.
    pub retires_at: Instant,
    /// Serves the response timeouts of all its requests.
    pub timer: LazyTimer,
}

#[derive(Debug)]
pub(super) enum Transport {
    Http1(Box<Http1Connection>),
    Http2(Box<Http2Stream>),
    /// The connection has become a tunnel, or has never carried HTTP.
    Upgraded,
}

/// A connection or stream that is ready for a request.
pub(super) struct Acquired {
    pub transport: Transport,
    /// Whether the connection served another request before.
    pub is_reused: bool,
}

impl From<Http2Stream> for Acquired {
    fn from(stream: Http2Stream) -> Self {
        Self { is_reused: stream.reused, transport: Transport::Http2(Box::new(stream)) }
    }
}

/// Why there is no response head.
#[derive(Debug)]
pub struct SendError {
    pub why: String,
    /// The request's body, if nothing was written.
    pub unsent: Option<ClientBody>,
    /// The endpoint has closed the connection, or reports that it did not process the request.
    pub is_closed: bool,
    /// The setting that made the gateway give up.
    pub limit: Option<UpstreamLimit>,
}

impl Transport {
    /// Begins an exchange. `None`: HTTP/2 needs a host that is a valid URI authority.
    pub(super) fn start(&mut self, head: &RequestHead<'_>, body: ClientBody, is_tls: bool) -> Option<()> {
        match self {
            Self::Http1(connection) => connection.client.start(head, body),
            Self::Http2(stream) => {
                let mut request = head.request.clone().map(|()| body);
                if let Some((proxy_headers, arrival)) = head.proxy_headers {
                    proxy_headers.clone().insert(arrival, request.headers_mut());
                }
                to_http2(&mut request, head.host?, is_tls)?;
                stream.start(request);
            }
            Self::Upgraded => {}
        }
        Some(())
    }

    /// `on_interim` gets the 1xx responses of an HTTP/1.1 upstream.
    pub(super) fn poll_head(
        &mut self,
        cx: &mut Context<'_>,
        on_interim: impl FnMut(Parts),
    ) -> Poll<Result<ResponseHead, SendError>> {
        match self {
            Self::Http1(connection) => connection.client.poll_head(cx, on_interim).map_err(SendError::from),
            Self::Http2(stream) => stream.poll_head(cx).map_ok(ResponseHead::new).map_err(SendError::from),
            Self::Upgraded => Poll::Ready(Err(Http1Error::Closed.into())),
        }
    }

    pub(super) fn poll_until(&mut self, deadline: Instant, cx: &mut Context<'_>) -> Poll<()> {
        match self {
            Self::Http1(connection) => connection.timer.poll_until(deadline, cx),
            Self::Http2(stream) => stream.timer.poll_until(deadline, cx),
            Self::Upgraded => Poll::Ready(()),
        }
    }

    pub(super) fn upload(&self) -> Option<&Upload> {
        if let Self::Http2(stream) = self { Some(&stream.upload) } else { None }
    }
}

impl Body for Transport {
    type Data = Bytes;
    type Error = BodyError;

    fn poll_frame(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BodyError>>> {
        match self.get_mut() {
            Self::Http1(connection) => {
                connection.client.poll_frame(cx).map_err(|_| BodyError::Aborted).map(Result::transpose)
            }
            Self::Http2(stream) => match &mut stream.body {
                Some(body) => body.poll_frame(cx),
                None => Poll::Ready(None),
            },
            Self::Upgraded => Poll::Ready(None),
        }
    }

    fn is_end_stream(&self) -> bool {
        match self {
            Self::Http1(connection) => connection.client.is_end_stream(),
            Self::Http2(stream) => stream.body.as_ref().is_none_or(Http2Response::is_end_stream),
            Self::Upgraded => true,
        }
    }

    fn size_hint(&self) -> SizeHint {
        match self {
            Self::Http1(connection) => connection.client.size_hint(),
            Self::Http2(stream) => stream.body.as_ref().map_or_default(Http2Response::size_hint),
            Self::Upgraded => SizeHint::default(),
        }
    }
}

impl From<Http1Error> for SendError {
    fn from(error: Http1Error) -> Self {
        let is_closed = match &error {
            Http1Error::Io(io) => is_disconnect(io),
            other => matches!(other, Http1Error::Closed),
        };
        let limit = match &error {
            Http1Error::TooManyHeaders => Some(UpstreamLimit::ResponseHeadersMax),
            Http1Error::Io(io) if is_write_timeout(io) => Some(UpstreamLimit::BodyIdleTimeout),
            _ => None,
        };
        Self { why: explain_http1(&error), unsent: None, is_closed, limit }
    }
}

impl From<Http2Error> for SendError {
    fn from(error: Http2Error) -> Self {
        let failed = |why, is_closed| Self { why, unsent: None, is_closed, limit: None };
        match error {
            Http2Error::Unsent(error, body) => {
                Self { unsent: Some(body), ..failed(explain_http2(&error), true) }
            }
            Http2Error::Broken(error) => failed(explain_http2(&error), is_reset(&error)),
            Http2Error::Unresponsive => {
                failed("no response to an HTTP/2 ping within `ping_timeout`".to_owned(), false)
            }
        }
    }
}

/// The error with its advice.
fn explain_http1(error: &Http1Error) -> String {
    const CLOSED: &str = "Read the server's log. If every request fails, check whether the port requires \
        https://, a client certificate or `protocol: http2`";
    const NOT_HTTP1: &str = "The server does not use HTTP/1.1 on this port. Check whether it requires \
        https:// or `protocol: http2`";

    match error {
        Http1Error::Closed => format!("{error}. {CLOSED}"),
        Http1Error::Io(io) if is_disconnect(io) => format!("{error}. {CLOSED}"),
        Http1Error::Io(io) => Server::Upstream.explain_late_tls(io).unwrap_or_else(|| error.to_string()),
        Http1Error::Syntax(httparse::Error::Version) => format!("{error}. {NOT_HTTP1}"),
        _ => error.to_string(),
    }
}

/// The error with its advice. The HTTP/2 library does not pass on the cause of a failed connection.
pub(super) fn explain_http2(error: &h2::Error) -> String {
    format!(
        "http2 error: {error}. Read the server's log. If every request fails, check that the port serves HTTP/2, \
         and whether it requires https:// or a client certificate"
    )
}

/// Whether the endpoint had closed the connection, or reports that it did not process the request.
fn is_reset(error: &h2::Error) -> bool {
    // GOAWAY names the last stream that was processed. Later streams fail with it as their error.
    let is_unprocessed = error.reason() == Some(h2::Reason::REFUSED_STREAM) || error.is_go_away();
    (is_unprocessed && error.is_remote()) || error.get_io().is_some_and(is_disconnect)
}

fn is_disconnect(error: &io::Error) -> bool {
    let kinds = [
        ErrorKind::ConnectionReset,
        ErrorKind::BrokenPipe,
        ErrorKind::UnexpectedEof,
        ErrorKind::ConnectionAborted,
    ];
    kinds.contains(&error.kind())
}
