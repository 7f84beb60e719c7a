//! Encodes a request and writes it. The framing always comes from the body, never from a header that may
//! disagree with it.

use std::fmt::NumBuffer;
use std::io::{self, ErrorKind, IoSlice, Write as _};
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::{Buf, Bytes};
use http::Request;
use http::header::{self, HeaderMap, HeaderName, HeaderValue};
use http_body::{Body, Frame};
use message::body::ClientBody;
use message::head::is_connection_auth;
use message::header_values;
use message::proxy_headers::ProxyHeaders;
use message::received::Arrival;
use tokio::io::AsyncWrite;
use world::Stream;

use super::Http1Error;

/// Data is copied behind the bytes before it up to this size, which saves a write.
const COPY_BYTES_MAX: usize = 4 << 10;

/// A request head for one attempt. It borrows the request, so a retry needs no copy.
#[derive(Clone, Copy)]
pub struct RequestHead<'r> {
    /// With a target in origin form.
    pub request: &'r Request<()>,
    /// Replaces the request's `Host`.
    pub host: Option<&'r HeaderValue>,
    pub proxy_headers: Option<(&'r ProxyHeaders, &'r Arrival)>,
}

#[derive(Default)]
pub(super) struct RequestWriter {
    /// Written first: the head, chunk lines and small data.
    prefix: Vec<u8>,
    data: Bytes,
    /// Written last: the end of a chunk.
    suffix: &'static [u8],
    /// `None`: all of it is encoded.
    body: Option<(ClientBody, Framing)>,
    is_unflushed: bool,
    is_aborted: bool,
}

enum Framing {
    /// The bytes that are left.
    Length(u64),
    /// The names in `Trailer`. No other trailers are sent.
    Chunked(Vec<HeaderName>),
}

impl RequestWriter {
    /// Encodes the head. Returns whether the request leaves the connection fit for others.
    pub fn start(&mut self, head: &RequestHead<'_>, body: ClientBody) -> bool {
        let RequestHead { request, host, proxy_headers } = *head;
        let out = &mut self.prefix;

        out.extend_from_slice(request.method().as_str().as_bytes());
        out.push(b' ');
        out.extend_from_slice(request.uri().path().as_bytes());
        if let Some(query) = request.uri().query() {
            out.push(b'?');
            out.extend_from_slice(query.as_bytes());
        }
        out.extend_from_slice(b" HTTP/1.1\r\n");

        if let Some(host) = host {
            encode_header(out, "host", host.as_bytes());
        }
        let mut has_framing_header = false;
        let mut is_reusable = true;
        for (name, value) in request.headers() {
            match *name {
                header::HOST if host.is_some() => {}
                header::CONTENT_LENGTH | header::TRANSFER_ENCODING => has_framing_header = true,
                _ => {
                    // NTLM and Negotiate authenticate the connection, so no other caller may use it.
                    is_reusable &= !(name == header::AUTHORIZATION && is_connection_auth(value));
                    encode_header(out, name.as_str(), value.as_bytes());
                }
            }
        }
        if let Some((proxy_headers, arrival)) = proxy_headers {
            proxy_headers.encode(arrival, out);
        }

        let length = body.size_hint().exact();
        match length {
            // A request without a body gets `Content-Length: 0` only if it had a framing header.
            Some(0) if !has_framing_header => {}
            Some(length) => {
                encode_header(out, "content-length", length.format_into(&mut NumBuffer::new()).as_bytes())
            }
            None => encode_header(out, "transfer-encoding", b"chunked"),
        }
        out.extend_from_slice(b"\r\n");

        if !body.is_empty() {
            let framing = match length {
                Some(length) => Framing::Length(length),
                None => Framing::Chunked(announced_trailers(request.headers())),
            };
            self.body = Some((body, framing));
        }
        self.is_unflushed = true;
        is_reusable
    }

    /// Whether the whole request was written.
    pub fn is_complete(&self) -> bool {
        self.body.is_none() && !self.is_unflushed && !self.is_aborted
    }

    /// Ready once the request is written, or the server has closed the connection: it may have responded
    /// without reading the rest.
    pub fn poll_write(
        &mut self,
        stream: &mut Box<dyn Stream>,
        cx: &mut Context<'_>,
    ) -> Poll<Result<(), Http1Error>> {
        let Err(error) = ready!(self.poll_write_all(stream, cx)) else { return Poll::Ready(Ok(())) };
        *self = Self { is_aborted: true, ..Self::default() };
        Poll::Ready(match error {
            Http1Error::Io(io) if matches!(io.kind(), ErrorKind::BrokenPipe | ErrorKind::ConnectionReset) => {
                Ok(())
            }
            error => Err(error),
        })
    }

    fn poll_write_all(
        &mut self,
        stream: &mut Box<dyn Stream>,
        cx: &mut Context<'_>,
    ) -> Poll<Result<(), Http1Error>> {
        loop {
            let encoded = self.poll_encode_body(cx)?;
            ready!(self.poll_flush(stream, cx))?;
            ready!(encoded);
            if self.body.is_none() {
                return Poll::Ready(Ok(()));
            }
        }
    }

    /// Ready when the body has ended, or enough of it waits to be written.
    fn poll_encode_body(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Http1Error>> {
        while let Some((body, framing)) = &mut self.body
            && self.data.is_empty()
            && self.suffix.is_empty()
            && self.prefix.len() < COPY_BYTES_MAX
        {
            let frame = ready!(Pin::new(body).poll_frame(cx)).transpose().map_err(Http1Error::RequestBody)?;
            self.is_unflushed = true;

            // `Some(Ok)` is data, `Some(Err)` is trailers, and `None` is the end of the body.
            match (frame.map(Frame::into_data), framing) {
                (Some(Ok(data)), _) if data.is_empty() => {}
                (Some(Ok(data)), Framing::Length(left)) => {
                    *left = left.checked_sub(data.len() as u64).ok_or(Http1Error::RequestLength)?;
                    self.push(data, b"");
                }
                (Some(Ok(data)), Framing::Chunked(_)) => {
                    write!(self.prefix, "{:X}\r\n", data.len())?;
                    self.push(data, b"\r\n");
                }
                // Only a chunked body can carry trailers.
                (Some(Err(_)), Framing::Length(_)) => {}
                (Some(Err(trailers)), Framing::Chunked(announced)) => {
                    self.prefix.extend_from_slice(b"0\r\n");
                    for (name, value) in trailers.trailers_ref().into_iter().flatten() {
                        if announced.contains(name) {
                            encode_header(&mut self.prefix, name.as_str(), value.as_bytes());
                        }
                    }
                    self.prefix.extend_from_slice(b"\r\n");
                    // The body is still polled to its end, so that it counts as complete.
                    self.body = self.body.take().map(|(body, _)| (body, Framing::Length(0)));
                }
                (None, Framing::Chunked(_)) => {
                    self.prefix.extend_from_slice(b"0\r\n\r\n");
                    self.body = None;
                }
                (None, Framing::Length(0)) => self.body = None,
                (None, Framing::Length(_)) => return Poll::Ready(Err(Http1Error::RequestLength)),
            }
        }
        Poll::Ready(Ok(()))
    }

    fn push(&mut self, data: Bytes, suffix: &'static [u8]) {
        if self.prefix.len() + data.len() <= COPY_BYTES_MAX {
            self.prefix.extend_from_slice(&data);
            self.prefix.extend_from_slice(suffix);
        } else {
            self.data = data;
            self.suffix = suffix;
        }
    }

    fn poll_flush(&mut self, stream: &mut Box<dyn Stream>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut stream = Pin::new(stream);
        loop {
            let count = ready!(match [&self.prefix[..], &self.data, self.suffix] {
                [[], [], []] => break,
                [only, [], []] => stream.as_mut().poll_write(cx, only),
                all => stream.as_mut().poll_write_vectored(cx, &all.map(IoSlice::new)),
            })?;
            if count == 0 {
                return Poll::Ready(Err(ErrorKind::WriteZero.into()));
            }
            let of_prefix = count.min(self.prefix.len());
            self.prefix.drain(..of_prefix);
            if count > of_prefix {
                (&mut self.data).chain(&mut self.suffix).advance(count - of_prefix);
            }
        }
        // An empty `Bytes` still keeps the client's read buffer alive.
        self.data = Bytes::new();
        ready!(stream.poll_flush(cx))?;
        self.is_unflushed = false;
        Poll::Ready(Ok(()))
    }
}

#[inline]
fn encode_header(out: &mut Vec<u8>, name: &str, value: &[u8]) {
    out.extend_from_slice(name.as_bytes());
    out.extend_from_slice(b": ");
    out.extend_from_slice(value);
    out.extend_from_slice(b"\r\n");
}

fn announced_trailers(headers: &HeaderMap) -> Vec<HeaderName> {
    let names = headers.get_all(header::TRAILER).iter().flat_map(header_values::items);
    names.filter_map(|name| name.parse().ok()).collect()
}
