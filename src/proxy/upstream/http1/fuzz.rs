//! Fuzz target: this client and hyper's read the same response, in pieces of any size.
//!
//! They must agree on the interim responses, the head, the body, the trailers, and on whether it is all
//! valid. A connection may count as reusable only if hyper, too, finds the next response exactly where this
//! client has stopped. An earlier response on the connection must make no difference.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::io;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::Bytes;
use futures_util::FutureExt;
use http::response::Parts;
use http::{HeaderMap, Method, Request, StatusCode, Version};
use http_body::Frame;
use http_body_util::BodyExt;
use hyper::client::conn::http1::{Builder, SendRequest};
use hyper::ext::ReasonPhrase;
use hyper_util::rt::TokioIo;
use message::body::ClientBody;
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::{Http1Client, Http1Error, RequestHead};
use crate::upstream::response_head::ResponseHead;

const HEADERS_MAX: usize = 12;
/// Below the size limits, which the two clients count a little differently.
const INPUT_BYTES_MAX: usize = 8 << 10;
const NEXT_RESPONSE: &[u8] = b"HTTP/1.1 299 Next\r\ncontent-length: 0\r\n\r\n";

/// A server that sends the next response after each write, and closes after the last one.
pub(super) struct Script {
    pub responses: VecDeque<Bytes>,
    pub unread: Arc<Mutex<Bytes>>,
    pub piece_bytes: usize,
}

impl Script {
    pub fn new(responses: &[&[u8]], piece_bytes: usize) -> Self {
        let responses = responses.iter().copied().map(Bytes::copy_from_slice).collect();
        Self { responses, unread: Arc::default(), piece_bytes }
    }
}

impl AsyncRead for Script {
    fn poll_read(self: Pin<&mut Self>, _: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let mut unread = self.unread.lock();
        if unread.is_empty() && !self.responses.is_empty() {
            return Poll::Pending;
        }
        let count = unread.len().min(buf.remaining()).min(self.piece_bytes);
        buf.put_slice(&unread.split_to(count));
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Script {
    fn poll_write(mut self: Pin<&mut Self>, _: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        let response = self.responses.pop_front().unwrap_or_default();
        *self.unread.lock() = response;
        Poll::Ready(Ok(buf.len()))
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }
}

/// A complete response, as the gateway would pass it on.
#[derive(Debug, PartialEq)]
pub(super) struct Reading {
    pub interim: Vec<StatusCode>,
    pub status: (Version, StatusCode, Option<ReasonPhrase>),
    pub headers: Result<HeaderMap, &'static str>,
    pub body: Vec<u8>,
    pub trailers: HeaderMap,
}

impl Reading {
    fn new(interim: Vec<StatusCode>, mut head: ResponseHead) -> Self {
        let status = (head.parts.version, head.parts.status, head.parts.extensions.remove());
        let normalized = head.normalize_length();
        head.prepare_for_client();
        let headers = normalized.map(|()| head.parts.headers);
        Self { interim, status, headers, body: Vec::new(), trailers: HeaderMap::new() }
    }

    fn add(&mut self, frame: Frame<Bytes>) {
        self.body.extend(frame.data_ref().into_iter().flatten());
        self.trailers.extend(frame.into_trailers().unwrap_or_default());
    }
}

fn request(method: &Method) -> Request<()> {
    Request::builder().method(method).body(()).expect("a valid request")
}

pub(super) async fn read(client: &mut Http1Client, method: &Method) -> Result<Reading, Http1Error> {
    client.start(
        &RequestHead { request: &request(method), host: None, proxy_headers: None },
        ClientBody::empty(),
    );
    let mut interim = Vec::new();
    let head = poll_fn(|cx| client.poll_head(cx, |parts: Parts| interim.push(parts.status))).await?;
    let mut reading = Reading::new(interim, head);
    while let Some(frame) = poll_fn(|cx| client.poll_frame(cx)).await? {
        reading.add(frame);
    }
    Ok(reading)
}

async fn read_by_hyper(sender: &mut SendRequest<ClientBody>, method: &Method) -> hyper::Result<Reading> {
    let mut request = request(method).map(|()| ClientBody::empty());
    let interim = Arc::new(Mutex::new(Vec::new()));
    let collected = Arc::clone(&interim);
    hyper::ext::on_informational(&mut request, move |response| collected.lock().push(response.status()));
    sender.ready().await?;
    let (parts, mut body) = sender.send_request(request).await?.into_parts();
    let mut reading = Reading::new(interim.lock().clone(), ResponseHead::new(parts));
    while let Some(frame) = body.frame().await {
        reading.add(frame?);
    }
    Ok(reading)
}

/// What hyper reads as the last of these responses on one connection.
fn last_by_hyper(responses: &[&[u8]], method: &Method) -> Option<Reading> {
    let stream = TokioIo::new(Script::new(responses, usize::MAX));
    let (mut sender, connection) =
        Builder::new().max_headers(HEADERS_MAX).handshake(stream).now_or_never()?.ok()?;
    let mut connection = pin!(connection.fuse());
    let mut reading = pin!(async {
        let mut last = None;
        for _ in responses {
            last = Some(read_by_hyper(&mut sender, method).await.ok()?);
        }
        last
    });
    let poll_both = |_| {
        connection.as_mut().now_or_never();
        reading.as_mut().now_or_never()
    };
    (0..INPUT_BYTES_MAX)
        .find_map(poll_both)
        .expect("hyper waits for more of a response that this client found complete")
}

/// The first byte selects the method and the size of the pieces.
pub fn check(input: &[u8]) {
    if input.len() > INPUT_BYTES_MAX {
        return;
    }
    let Some((&selector, response)) = input.split_first() else { return };

    let method = if selector & 1 == 0 { Method::GET } else { Method::HEAD };
    let script = Script::new(&[response], if selector < 2 { usize::MAX } else { usize::from(selector / 2) });
    let unread = Arc::clone(&script.unread);
    let mut client = Http1Client::new(Box::new(script), HEADERS_MAX);
    let ours = read(&mut client, &method).now_or_never().expect("the script never waits");

    // hyper ends the trailers at an empty line with a bare LF, but reads on to the next CR LF. This client
    // rejects that.
    if matches!(ours, Err(Http1Error::Malformed("a trailer does not end in CR LF"))) {
        return;
    }
    assert_eq!(ours.as_ref().ok(), last_by_hyper(&[response], &method).as_ref(), "{ours:?}");

    for earlier in RESPONSES {
        let mut used = Http1Client::new(Box::new(Script::new(&[response], usize::MAX)), HEADERS_MAX);
        let _ = used.head.parse(&mut earlier.into());
        let again = read(&mut used, &method).now_or_never().expect("the script never waits");
        assert_eq!(again.as_ref().ok(), ours.as_ref().ok(), "after {earlier:?}");
        assert!(ours.is_err() || used.keeps_alive == client.keeps_alive, "after {earlier:?}");
    }

    if ours.is_ok() && client.finish() {
        let consumed = &response[..response.len() - unread.lock().len()];
        let next = last_by_hyper(&[consumed, NEXT_RESPONSE], &method);
        assert_eq!(next.map(|next| next.status.1.as_u16()), Some(299), "the connection is not reusable");
    }
}

const RESPONSES: [&str; 11] = [
    "HTTP/1.1 200 OK\r\nDate: today\r\nContent-Length: 2\r\nConnection: keep-alive\r\nX-Id: 7\r\n\r\nok",
    "HTTP/1.1 200 OK\r\nconnection: clone\r\ncontent-length: 02\r\n\r\nok",
    "HTTP/1.1 200 OK\r\nContent-Length: 2\r\nConnection: keep-alive\r\nKeep-Alive: timeout=5\r\n\
     Empty:\r\n\r\nok",
    "HTTP/1.1 200 Fine\r\ncontent-length: 02, 2\r\ncontent-length: 2\r\nconnection: a, close\r\na: b\r\n\r\n\
     ok",
    "HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n2 ;a=b\r\nok\r\n00A\r\n0123456789\r\n0\r\n\
     sum: 1\r\n\r\n",
    "HTTP/1.1 200 OK\r\ntransfer-encoding: gzip, chunked\r\ncontent-length: 9\r\n\r\n0\r\n\r\n",
    "HTTP/1.1 100 Continue\r\n\r\nHTTP/1.1 103 Early Hints\r\nlink: </a>\r\n\r\nHTTP/1.1 204\r\n\
     content-length: 1\r\n\r\nx",
    "HTTP/1.1 304 Not Modified\ncontent-length: 18446744073709551615\nset-cookie: a=b\n\n",
    "HTTP/1.1 101 Switching Protocols\r\nconnection: upgrade\r\nupgrade: websocket\r\n\r\nframe",
    "HTTP/1.0 500 Oops\r\ntrailer: a\r\n\r\nup to the close",
    "HTTP/1.0 200 OK\r\ntransfer-encoding: chunked\r\n\r\n0\r\n\r\n",
];

pub fn seeds() -> Vec<Vec<u8>> {
    let variants = |response: &str| [0, 1, 2, 14].map(|selector| [&[selector], response.as_bytes()].concat());
    RESPONSES.into_iter().flat_map(variants).collect()
}

#[test]
fn the_seeds_and_their_truncations_pass() {
    for seed in seeds() {
        (0..=seed.len()).for_each(|len| check(&seed[..len]));
    }
}

#[test]
fn a_response_that_differs_from_the_last_in_one_byte_passes() {
    for response in &RESPONSES[..2] {
        for at in 1..=response.len() {
            for byte in *b"01s \t\r\n\0\x7f\xff" {
                let mut input = [&[0], response.as_bytes()].concat();
                input[at] = byte;
                check(&input);
            }
        }
    }
}
