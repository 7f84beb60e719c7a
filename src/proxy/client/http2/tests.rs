//! HTTP/2 from the client's side: through hyper's client, and frame by frame for what no well-behaved client
//! does.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use http_body_util::{BodyExt, Full};
use hyper::client::conn::http2::SendRequest;
use hyper_util::rt::{TokioExecutor, TokioIo};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::{Instant, sleep, timeout};

use super::streams::Running;
use crate::pipeline::tests::{Client, OK, Script, UpstreamAction};

/// A client with an open connection.
struct Http2 {
    sender: SendRequest<Full<Bytes>>,
    client: Client,
    ended: tokio::task::JoinHandle<hyper::Result<()>>,
}

impl Http2 {
    async fn connect(script: Script) -> Self {
        let mut client = Client::connect(script).await;
        let stream = std::mem::replace(&mut client.stream, tokio::io::duplex(1).0);
        let handshake =
            hyper::client::conn::http2::handshake(TokioExecutor::new(), TokioIo::new(stream)).await;
        let (sender, connection) = handshake.expect("the gateway speaks HTTP/2");
        Self { sender, client, ended: tokio::spawn(connection) }
    }

    async fn ask(
        &self,
        request: http::request::Builder,
        body: &'static str,
    ) -> (http::response::Parts, String) {
        let request = request.body(Full::from(body)).expect("well-formed");
        let response = self.sender.clone().send_request(request).await.expect("a response");
        let (parts, body) = response.into_parts();
        let bytes = body.collect().await.expect("a whole body").to_bytes();
        (parts, String::from_utf8(bytes.to_vec()).expect("text"))
    }
}

fn get() -> http::request::Builder {
    http::Request::get("http://api.test/v1/a?b=c")
}

fn post() -> http::request::Builder {
    http::Request::post("http://api.test/v1/a")
}

#[tokio::test(start_paused = true)]
async fn streams_are_proxied_concurrently() {
    // given a slow upstream
    let client = Http2::connect(|_, _| UpstreamAction::RespondAfter(Duration::from_secs(1), OK)).await;
    let begin = Instant::now();
    // when two streams send requests concurrently
    let with_cookies = get().header("cookie", "a=1").header("cookie", "b=2");
    let (one, two) = tokio::join!(client.ask(with_cookies, ""), client.ask(post(), "hi"));
    // then both get responses one second later, over one connection
    for (parts, body) in [one, two] {
        assert_eq!((parts.status.as_u16(), body.as_str()), (200, "hi"));
        assert!(parts.headers.contains_key("x-request-id") && !parts.headers.contains_key("keep-alive"));
    }
    assert_eq!(begin.elapsed().as_secs(), 1);
    let seen = client.client.seen();
    let one = seen.iter().find(|head| head.starts_with("GET /a?b=c HTTP/1.1\r\n")).expect("the GET");
    for line in ["host: echo.test", "x-forwarded-host: api.test", "cookie: a=1; b=2"] {
        assert!(one.lines().any(|found| found == line), "{line} is missing in {one}");
    }
    assert_eq!(client.client.telemetry.summary().connections, 1);
}

#[tokio::test(start_paused = true)]
async fn a_rejected_upload_closes_only_its_stream() {
    let client = Http2::connect(|_, _| UpstreamAction::Respond(OK)).await;
    // given bodies above the limit of ten bytes, with and without a content-length
    for request in [post(), post().header("content-length", "11")] {
        let (parts, body) = client.ask(request, "hello world").await;
        assert_eq!(parts.status.as_u16(), 413, "{body}");
        assert!(!parts.headers.contains_key("connection"));
    }
    // then the connection stays open
    assert_eq!(client.ask(get(), "").await.0.status.as_u16(), 200);
    // and it also stays open if `:authority` and `Host` differ
    let (parts, body) = client.ask(get().header("host", "other.test"), "").await;
    assert!(parts.status.as_u16() == 400 && body.contains("different hosts"), "{body}");
    let fields = (0..101).fold(get(), |request, number| request.header(format!("x-{number}"), "1"));
    let (parts, body) = client.ask(fields, "").await;
    assert!(parts.status.as_u16() == 431 && body.contains("too-many-fields"), "{body}");
    assert!(parts.headers.contains_key("x-request-id"));
    assert_eq!(client.client.telemetry.summary().answered_4xx, 4);
    let long = get().header("x-long", "x".repeat(9 << 10));
    assert_eq!(client.ask(long, "").await.0.status.as_u16(), 431);
    assert_eq!(client.ask(get(), "").await.0.status.as_u16(), 200);
}

#[tokio::test(start_paused = true)]
async fn a_drain_lets_open_streams_finish() {
    // given a stream with a request in progress
    let mut client = Http2::connect(|_, _| UpstreamAction::RespondAfter(Duration::from_secs(1), OK)).await;
    let begin = Instant::now();
    let drain = async {
        sleep(Duration::from_millis(100)).await;
        client.client.drain();
    };
    // when the connection is drained
    let ((parts, body), ()) = tokio::join!(client.ask(get(), ""), drain);
    // then the stream gets its response, and the connection closes normally
    assert_eq!((parts.status.as_u16(), body.as_str()), (200, "hi"));
    (&mut client.ended).await.expect("no panic").expect("closed cleanly");
    assert_eq!(begin.elapsed().as_secs(), 1);
}

#[tokio::test(start_paused = true)]
async fn an_idle_connection_gets_goaway_after_the_idle_timeout() {
    let mut client = Http2::connect(|_, _| UpstreamAction::RespondAfter(Duration::from_secs(2), OK)).await;
    let begin = Instant::now();
    sleep(Duration::from_secs(59)).await;
    client.ask(get(), "").await;
    (&mut client.ended).await.expect("no panic").expect("closed cleanly");
    assert_eq!(begin.elapsed().as_secs(), 61 + 60);
}

/// A client that writes raw frames.
struct Raw(Client);

const DATA: u8 = 0;
const HEADERS: u8 = 1;
const RST_STREAM: u8 = 3;
const SETTINGS: u8 = 4;
const GOAWAY: u8 = 7;
const WINDOW_UPDATE: u8 = 8;
const END_STREAM: u8 = 1;
const END_HEADERS: u8 = 4;
const NO_ERROR: [u8; 4] = [0; 4];
const CANCEL: [u8; 4] = [0, 0, 0, 8];
const ENHANCE_YOUR_CALM: [u8; 4] = [0, 0, 0, 11];

fn frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    let length = u32::try_from(payload.len()).expect("short").to_be_bytes();
    [&length[1..], &[kind, flags], &stream.to_be_bytes(), payload].concat()
}

/// The HEADERS frame of a GET or a POST.
fn head(stream: u32, method: u8, flags: u8) -> Vec<u8> {
    let fields = [&[method, 0x86, 0x44, 5], b"/v1/a".as_slice(), &[0x41, 8], b"api.test"].concat();
    frame(HEADERS, END_HEADERS | flags, stream, &fields)
}

const METHOD_GET: u8 = 0x82;
const METHOD_POST: u8 = 0x83;

impl Raw {
    async fn connect(script: Script, settings: &[u8]) -> Self {
        let mut client = Client::connect(script).await;
        let preface =
            [b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n".as_slice(), &frame(SETTINGS, 0, 0, settings)].concat();
        client.stream.write_all(&preface).await.expect("open");
        Self(client)
    }

    async fn send(&mut self, bytes: &[u8]) {
        self.0.stream.write_all(bytes).await.expect("open");
    }

    /// Returns stream and payload of the next frame of `kind`, and skips others. `None`: the connection has
    /// closed.
    async fn next(&mut self, kind: u8) -> Option<(u32, Vec<u8>)> {
        loop {
            let mut head = [0; 9];
            self.0.stream.read_exact(&mut head).await.ok()?;
            let mut payload = vec![0; usize::from(head[1]) << 8 | usize::from(head[2])];
            self.0.stream.read_exact(&mut payload).await.ok()?;
            if head[3] == kind {
                let stream = u32::from_be_bytes(head[5..].try_into().expect("four bytes"));
                return Some((stream, payload));
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn rapid_resets_close_the_connection() {
    // given a client that resets each of its streams immediately (CVE-2023-44487)
    let mut client = Raw::connect(|_, _| UpstreamAction::Respond(OK), &[]).await;
    let rapid: Vec<u8> = (0..100)
        .flat_map(|n| {
            [head(2 * n + 1, METHOD_GET, END_STREAM), frame(RST_STREAM, 0, 2 * n + 1, &CANCEL)].concat()
        })
        .collect();
    // when it does this too often
    client.send(&rapid).await;
    // then the connection is closed with ENHANCE_YOUR_CALM
    let (_, payload) = client.next(GOAWAY).await.expect("a GOAWAY frame");
    assert_eq!(payload[4..8], ENHANCE_YOUR_CALM);
    assert_eq!(client.next(DATA).await, None);
}

#[tokio::test(start_paused = true)]
async fn provoked_server_resets_close_the_connection() {
    // given a client that makes the gateway reset its streams (CVE-2025-8671), by growing a window beyond its
    // maximum
    let mut client = Raw::connect(|_, _| UpstreamAction::RespondAfter(Duration::from_secs(5), OK), &[]).await;
    let mut ended = false;
    let mut number = 1;
    while !ended {
        assert!(number < 2 * 2048, "the connection is still open");
        let too_large = frame(WINDOW_UPDATE, 0, number, &[0x7f, 0xff, 0xff, 0xff]);
        let made = [head(number, METHOD_GET, END_STREAM), too_large].concat();
        ended = client.0.stream.write_all(&made).await.is_err();
        number += 2;
        let word = timeout(Duration::from_millis(1), client.next(GOAWAY)).await;
        ended |= word.is_ok();
    }
    assert!(number > 2 * 1000, "{number}");
}

#[tokio::test(start_paused = true)]
async fn a_stream_whose_response_is_not_read_is_reset() {
    // given a client whose window for responses is closed
    let mut client = Raw::connect(|_, _| UpstreamAction::Respond(OK), &[0, 4, 0, 0, 0, 0]).await;
    let begin = Instant::now();
    client.send(&head(1, METHOD_GET, END_STREAM)).await;
    client.next(HEADERS).await.expect("the response head");
    // then its stream is reset, and later the connection is closed
    let (stream, _) = client.next(RST_STREAM).await.expect("it is reset");
    assert_eq!((stream, begin.elapsed().as_secs()), (1, 7));
    assert!(client.next(GOAWAY).await.is_some());
}

#[tokio::test(start_paused = true)]
async fn a_stream_whose_response_is_only_partly_read_is_reset() {
    // given responses with a known length, with an unknown length, and with trailers
    const CHUNKED: &str = "HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n6\r\nabcdef\r\n0\r\n\r\n";
    const TRAILED: &str = "HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\ntrailer: x-sum\r\n\r\n\
                           6\r\nabcdef\r\n0\r\nx-sum: 1\r\n\r\n";
    let scripts: [Script; 3] = [
        |_, _| UpstreamAction::Respond(OK),
        |_, _| UpstreamAction::Respond(CHUNKED),
        |_, _| UpstreamAction::Respond(TRAILED),
    ];
    for script in scripts {
        // and a client whose window is one byte
        let mut client = Raw::connect(script, &[0, 4, 0, 0, 0, 1]).await;
        let begin = Instant::now();
        client.send(&head(1, METHOD_GET, END_STREAM)).await;
        let (_, first) = client.next(DATA).await.expect("what the window has room for");
        assert_eq!(first.len(), 1);
        // then the rest is not buffered forever
        let (stream, _) = client.next(RST_STREAM).await.expect("it is reset");
        assert_eq!((stream, begin.elapsed().as_secs()), (1, 7));
    }
}

#[tokio::test(start_paused = true)]
async fn a_missing_body_times_out_and_a_silent_connection_is_closed() {
    // given a client that announces a body, and then sends nothing, not even pongs
    let mut client = Raw::connect(|_, _| UpstreamAction::RespondAfter(Duration::from_secs(9), OK), &[]).await;
    let begin = Instant::now();
    client.send(&head(1, METHOD_POST, 0)).await;
    // then the stream gets its response in time
    let (stream, _) = client.next(HEADERS).await.expect("408");
    assert_eq!((stream, begin.elapsed().as_secs()), (1, 7));
    assert_eq!(client.0.telemetry.summary().answered_4xx, 1);
    // and the connection is closed after a ping without a response
    while client.next(GOAWAY).await.is_some() {}
    assert_eq!(begin.elapsed().as_secs(), 40);
}

/// A client that has received 413 while its request on stream 1 is incomplete.
async fn with_rejected_upload() -> Raw {
    let mut client = Raw::connect(|_, _| UpstreamAction::RespondAfter(Duration::from_secs(9), OK), &[]).await;
    client.send(&[head(1, METHOD_POST, 0), frame(DATA, 0, 1, b"hello world")].concat()).await;
    let (_, problem) = client.next(DATA).await.expect("a response body");
    assert!(String::from_utf8_lossy(&problem).contains("413"));
    client
}

#[tokio::test(start_paused = true)]
async fn an_upload_that_completes_soon_after_its_response_is_not_reset() {
    let mut client = with_rejected_upload().await;

    sleep(Duration::from_millis(500)).await;
    client.send(&frame(DATA, END_STREAM, 1, b"the rest")).await;

    // The connection closes without a reset.
    assert_eq!(client.next(RST_STREAM).await, None);
}

#[tokio::test(start_paused = true)]
async fn a_rejected_upload_is_reset_when_it_pauses_or_at_the_linger_timeout() {
    for (pieces, reset_after_s) in [(3, 5), (19, 20)] {
        let mut client = with_rejected_upload().await;
        let responded_at = Instant::now();

        for _ in 0..pieces {
            sleep(Duration::from_secs(1)).await;
            client.send(&frame(DATA, 0, 1, b"more")).await;
        }

        assert_eq!(client.next(RST_STREAM).await, Some((1, NO_ERROR.to_vec())));
        assert_eq!(responded_at.elapsed(), Duration::from_secs(reset_after_s));
    }
}

#[tokio::test(start_paused = true)]
async fn the_window_of_an_upload_starts_as_configured_and_grows_when_it_is_read() {
    let mut client = Raw::connect(|_, _| UpstreamAction::Respond(OK), &[]).await;
    let (_, settings) = client.next(SETTINGS).await.expect("the gateway's settings");
    assert!(settings.chunks(6).any(|setting| setting == [0, 4, 0, 1, 0, 0]), "{settings:?}");
    client.send(&[frame(SETTINGS, 1, 0, &[]), post_with(1, CONTENT_LENGTH, "999999")].concat()).await;
    client.next(DATA).await.expect("413");

    client.send(&frame(DATA, 0, 1, &[0; 16 << 10]).repeat(2)).await;

    let increment = (32_u32 << 10) + (512 << 10);
    assert_eq!(client.next(WINDOW_UPDATE).await, Some((1, increment.to_be_bytes().to_vec())));
}

/// The HEADERS frame of a POST with one more header, whose name has this index in the static table.
fn post_with(stream: u32, name: u8, value: &str) -> Vec<u8> {
    let length = u8::try_from(value.len()).expect("short");
    let fields = [&head(stream, METHOD_POST, 0)[9..], &[0x0f, name - 15, length], value.as_bytes()].concat();
    frame(HEADERS, END_HEADERS, stream, &fields)
}

const CONTENT_LENGTH: u8 = 28;
const CONTENT_TYPE: u8 = 31;
const USER_AGENT: u8 = 58;

#[tokio::test(start_paused = true)]
async fn a_browsers_upload_is_reset_one_second_after_its_rejection() {
    let mut client = Raw::connect(|_, _| UpstreamAction::RespondAfter(Duration::from_secs(9), OK), &[]).await;
    client.send(&[post_with(1, USER_AGENT, "Mozilla/5.0"), frame(DATA, 0, 1, b"hello world")].concat()).await;
    client.next(DATA).await.expect("413");
    let responded_at = Instant::now();

    sleep(Duration::from_millis(500)).await;
    client.send(&frame(DATA, 0, 1, b"more")).await;

    assert_eq!(client.next(RST_STREAM).await, Some((1, NO_ERROR.to_vec())));
    assert_eq!(responded_at.elapsed(), Duration::from_secs(1));
}

#[tokio::test(start_paused = true)]
async fn a_rejected_upload_is_discarded_up_to_the_linger_limit() {
    // given a client that sends as fast as flow control allows, and does not read the response
    let client = Client::connect(|_, _| UpstreamAction::RespondAfter(Duration::from_secs(9), OK)).await;
    let (mut sender, connection) = h2::client::handshake(client.stream).await.expect("a handshake");
    tokio::spawn(connection);
    let request = post().header("content-length", "99999999").body(()).expect("well-formed");
    let (response, mut upload) = sender.send_request(request, false).expect("a stream");
    let begin = Instant::now();

    let mut sent = 0;
    upload.reserve_capacity(16 << 10);
    while let Some(Ok(room)) = std::future::poll_fn(|cx| upload.poll_capacity(cx)).await {
        upload.send_data(vec![0; room].into(), false).expect("open");
        upload.reserve_capacity(16 << 10);
        sent += room;
    }

    // then the stream is reset after 1 MiB and at most one window, without a wait
    assert!((1 << 20..6 << 20).contains(&sent), "{sent}");
    assert_eq!(begin.elapsed(), Duration::ZERO);
    assert_eq!(response.await.expect("a response").status(), 413);
}

#[tokio::test(start_paused = true)]
async fn a_browsers_or_grpc_upload_is_reset_at_once_after_an_early_success() {
    for request in [post_with(1, USER_AGENT, "Mozilla/5.0"), post_with(1, CONTENT_TYPE, "application/grpc")] {
        let mut client = Raw::connect(|_, _| UpstreamAction::Respond(OK), &[]).await;
        let begin = Instant::now();

        client.send(&[request, frame(DATA, 0, 1, &[0, 0])].concat()).await;

        assert_eq!(client.next(RST_STREAM).await, Some((1, NO_ERROR.to_vec())));
        assert!(begin.elapsed() < Duration::from_secs(1));
    }
}

#[tokio::test(start_paused = true)]
async fn an_early_success_ends_only_after_an_upload_from_curl() {
    const EMPTY: &str = "HTTP/1.1 202 Accepted\r\ncontent-length: 0\r\n\r\n";
    let cases: [(Script, u8); 2] =
        [(|_, _| UpstreamAction::Respond(OK), DATA), (|_, _| UpstreamAction::Respond(EMPTY), HEADERS)];
    for (script, last_frame) in cases {
        let mut client = Raw::connect(script, &[]).await;
        client.send(&[post_with(1, USER_AGENT, "curl/7.88.1"), frame(DATA, 0, 1, b"hi")].concat()).await;
        assert!(timeout(Duration::from_secs(1), client.next(last_frame)).await.is_err());
        let begin = Instant::now();

        client.send(&frame(DATA, END_STREAM, 1, b"hi")).await;

        client.next(last_frame).await.expect("the end of the response");
        assert_eq!(begin.elapsed(), Duration::ZERO);
        assert_eq!(client.next(RST_STREAM).await, None);
    }
}

#[tokio::test(start_paused = true)]
async fn any_other_upload_gets_an_early_success_at_once_and_can_finish() {
    let mut client = Raw::connect(|_, _| UpstreamAction::Respond(OK), &[]).await;
    let begin = Instant::now();
    client.send(&[post_with(1, CONTENT_LENGTH, "4"), frame(DATA, 0, 1, b"hi")].concat()).await;
    assert_eq!(client.next(DATA).await, Some((1, b"hi".to_vec())));
    assert!(begin.elapsed() < Duration::from_secs(1));

    sleep(Duration::from_secs(1)).await;
    client.send(&frame(DATA, END_STREAM, 1, b"hi")).await;

    assert_eq!(client.next(RST_STREAM).await, None);
}

/// The HEADERS frame of a POST that announces 99 bytes, which is above the limit.
fn large_post(stream: u32) -> Vec<u8> {
    post_with(stream, CONTENT_LENGTH, "99")
}

#[tokio::test(start_paused = true)]
async fn rejected_uploads_hold_at_most_half_of_the_streams() {
    let mut client = Raw::connect(|_, _| UpstreamAction::Respond(OK), &[]).await;
    let begin = Instant::now();

    client.send(&(0..100).flat_map(|n| large_post(2 * n + 1)).collect::<Vec<u8>>()).await;

    let mut reset_after_s = Vec::new();
    while client.next(RST_STREAM).await.is_some() {
        reset_after_s.push(begin.elapsed().as_secs());
    }
    assert_eq!(reset_after_s, [[0; 50], [2; 50]].concat());
}

#[tokio::test(start_paused = true)]
async fn uploads_that_end_short_after_their_rejection_do_not_abort_other_streams() {
    // given a slow request, beside rejected uploads that the client ends as curl 7.88 does
    let mut client = Raw::connect(|_, _| UpstreamAction::RespondAfter(Duration::from_secs(2), OK), &[]).await;
    client.send(&head(1, METHOD_GET, END_STREAM)).await;
    for stream in (3..).step_by(2).take(513) {
        let reopened = frame(WINDOW_UPDATE, 0, 0, &[0, 0, 4, 0]);
        client.send(&[reopened, large_post(stream)].concat()).await;
        client.next(DATA).await.expect("413");
        client.send(&frame(DATA, END_STREAM, stream, &[])).await;
    }

    // then the client is asked to reconnect, at half of `resets_local_max`
    let begin = Instant::now();
    let (_, payload) = client.next(GOAWAY).await.expect("a GOAWAY frame");
    assert_eq!((&payload[4..8], begin.elapsed()), (NO_ERROR.as_slice(), Duration::ZERO));
    // and the slow request completes
    assert_eq!(client.next(DATA).await, Some((1, b"hi".to_vec())));
}

#[tokio::test(start_paused = true)]
async fn a_panic_affects_one_stream_and_all_are_dropped_with_the_connection() {
    // given three streams, one of which panics
    let mut running = Running::default();
    let ended = Arc::new(AtomicUsize::new(0));
    for number in 0..3_u64 {
        let ended = ended.clone();
        running.add(async move {
            sleep(Duration::from_millis(number)).await;
            assert_ne!(number, 1, "the second stream panics");
            ended.fetch_add(1, Ordering::Relaxed);
            None
        });
    }

    std::future::poll_fn(|cx| {
        running.poll(cx, drop);
        if running.is_empty() { std::task::Poll::Ready(()) } else { std::task::Poll::Pending }
    })
    .await;

    // then the others finish
    assert_eq!(ended.load(Ordering::Relaxed), 2);

    // and a stream that was never polled is dropped with the connection
    let kept = Arc::new(());
    let held = kept.clone();
    running.add(async move {
        drop(held);
        None
    });
    drop(running);
    assert_eq!(Arc::strong_count(&kept), 1);
}

/// A connection to a lagging worker, on which the streams 1, 3, 5 and 7 wait.
async fn with_backlog() -> Raw {
    let mut client = Raw::connect(|_, _| UpstreamAction::Respond(OK), &[]).await;
    client.0.gateway.pacer.grant_each(0);
    client.send(&[1, 3, 5, 7].map(|stream| head(stream, METHOD_GET, END_STREAM)).concat()).await;
    sleep(Duration::from_millis(1)).await;
    client
}

/// Lets one stream start, and returns the stream that gets a response.
async fn next_turn(client: &mut Raw) -> u32 {
    client.0.gateway.pacer.grant_each(1);
    client.next(HEADERS).await.expect("a response").0
}

#[tokio::test(start_paused = true)]
async fn a_stream_that_is_reset_while_it_waits_is_never_started() {
    let mut client = with_backlog().await;

    client.send(&[1, 5].map(|stream| frame(RST_STREAM, 0, stream, &CANCEL)).concat()).await;

    assert_eq!(next_turn(&mut client).await, 3);
    assert_eq!(client.0.gateway.recorder.received_total(), 1);
    assert_eq!(next_turn(&mut client).await, 7);
    assert_eq!(client.0.gateway.recorder.received_total(), 2);
}

#[tokio::test(start_paused = true)]
async fn a_long_backlog_starts_its_newest_stream_first_but_starves_none() {
    let mut client = with_backlog().await;
    assert_eq!(next_turn(&mut client).await, 1);

    sleep(Duration::from_secs(1)).await;
    assert_eq!(next_turn(&mut client).await, 7);

    sleep(Duration::from_secs(4)).await;
    assert_eq!(next_turn(&mut client).await, 3);
}
