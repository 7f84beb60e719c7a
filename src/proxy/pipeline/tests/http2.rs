//! HTTP/2 upstreams.

use bytes::Bytes;
use config::node::MemoryLimit;
use config::upstream::Protocol;
use h2::Reason;
use h2::server::SendResponse;
use http::{Request, Response};
use message::flow_control::WindowBudget;

use super::*;

mod grpc_web;

/// Of a request body that the upstream does not read.
const WINDOW_BYTES: u32 = 4;
const DOWNLOAD_BYTES: usize = 4 << 20;

/// What the upstream does with a request, given the index of its connection and of the request on it.
type Script = fn(connection: usize, request: usize) -> Act;

#[derive(Clone, Copy)]
enum Act {
    SayAfter(Duration, &'static str),
    /// Sends the start of a longer body, with or without `Content-Length`, then resets the stream.
    Break(Option<usize>, Reason),
    /// Refuses the stream without processing it.
    Refuse,
    /// Responds, then sends GOAWAY.
    Goodbye,
    /// Sends trailers after the body.
    RequestRecord,
    /// Responds at once and sends one byte per second. Reads nothing of the request except a reset.
    Speak,
    /// The same, but reads the request body.
    Converse,
    /// Echoes the body of a gRPC call, and then sends this status, or else resets the stream.
    EchoGrpc(Option<u16>),
    /// Neither reads nor responds.
    Ignore,
    /// Sends [`DOWNLOAD_BYTES`] as fast as its window allows. After the first eighth, frames have at most this size.
    Download(usize),
    /// Keeps the connection open, but responds to nothing, not even to pings.
    Freeze,
    HangUp,
}

const BREAK: Act = Act::Break(Some(10), Reason::INTERNAL_ERROR);
const SAY: Act = Act::SayAfter(Duration::ZERO, "hi");

#[derive(Default)]
struct Seen {
    connections: AtomicUsize,
    /// The most that the window of a download has allowed at once.
    window_bytes_max: AtomicUsize,
    /// Requests, and how their bodies ended.
    requests: Mutex<Vec<String>>,
    bodies: Mutex<Vec<Result<String, Option<Reason>>>>,
}

struct Http2Net {
    script: Script,
    /// The upstream's limit on concurrent streams.
    streams_max: u32,
    seen: Arc<Seen>,
}

impl Net for Http2Net {
    fn connect<'a>(&'a self, _: &'a str, _: u16) -> BoxFuture<'a, io::Result<Box<dyn Stream>>> {
        let (ours, theirs) = tokio::io::duplex(1 << 16);
        let number = self.seen.connections.fetch_add(1, Ordering::Relaxed);
        tokio::spawn(serve(theirs, self.script, self.streams_max, number, self.seen.clone()));
        let stream: Box<dyn Stream> = Box::new(ours);
        Box::pin(std::future::ready(Ok(stream)))
    }

    fn bind(&self, _: SocketAddr, _: Share) -> io::Result<Box<dyn Listener>> {
        Err(io::ErrorKind::Unsupported.into())
    }
}

async fn serve(stream: DuplexStream, script: Script, streams_max: u32, connection: usize, seen: Arc<Seen>) {
    let mut builder = h2::server::Builder::new();
    builder.max_concurrent_streams(streams_max).initial_window_size(WINDOW_BYTES);
    let Ok(mut http2) = builder.handshake(stream).await else { return };

    let mut ignored = Vec::new();
    for number in 0.. {
        let Some(Ok((request, mut respond))) = http2.accept().await else { return };
        let line = format!("{} {} {:?}", request.method(), request.uri(), request.headers());
        seen.requests.lock().push(line);

        match script(connection, number) {
            Act::SayAfter(wait, text) => {
                tokio::spawn(say(request, respond, wait, text, seen.clone()));
            }
            Act::Break(length, reason) => {
                let mut head = Response::builder();
                if let Some(length) = length {
                    head = head.header("content-length", length);
                }
                let head = head.body(()).expect("a head");
                let mut body = respond.send_response(head, false).expect("it is open");
                body.send_data("begin".into(), false).expect("it is open");
                tokio::spawn(async move {
                    sleep(Duration::from_millis(10)).await;
                    body.send_reset(reason);
                });
            }
            Act::RequestRecord => {
                tokio::spawn(record(request, respond, seen.clone()));
            }
            act @ (Act::Speak | Act::Converse) => {
                let body = respond.send_response(Response::new(()), false).expect("it is open");
                tokio::spawn(speak(request, body, matches!(act, Act::Converse), seen.clone()));
            }
            Act::EchoGrpc(status) => {
                tokio::spawn(grpc_web::echo(request, respond, status));
            }
            Act::Ignore => ignored.push((request, respond)),
            Act::Download(frame_bytes) => {
                tokio::spawn(download(respond, frame_bytes, seen.clone()));
            }
            Act::Freeze => std::future::pending().await,
            Act::Refuse => respond.send_reset(Reason::REFUSED_STREAM),
            Act::Goodbye => {
                tokio::spawn(say(request, respond, Duration::ZERO, "hi", seen.clone()));
                http2.graceful_shutdown();
            }
            Act::HangUp => return,
        }
    }
}

async fn say(
    request: Request<h2::RecvStream>,
    mut respond: SendResponse<Bytes>,
    wait: Duration,
    text: &'static str,
    seen: Arc<Seen>,
) {
    let mut incoming = request.into_body();
    let mut body = Vec::new();
    let ended = loop {
        match incoming.data().await {
            None => break Ok(String::from_utf8_lossy(&body).into_owned()),
            Some(Ok(data)) => {
                body.extend_from_slice(&data);
                // A body that has ended needs no window.
                let _ = incoming.flow_control().release_capacity(data.len());
            }
            Some(Err(error)) => break Err(error.reason()),
        }
    };
    seen.bodies.lock().push(ended);

    sleep(wait).await;
    let head = Response::builder().header("content-length", text.len()).body(()).expect("a head");
    // The gateway may have disconnected.
    if let Ok(mut body) = respond.send_response(head, false) {
        let _ = body.send_data(text.into(), true);
    }
}

async fn download(mut respond: SendResponse<Bytes>, frame_bytes: usize, seen: Arc<Seen>) {
    let head = Response::builder().header("content-length", DOWNLOAD_BYTES).body(()).expect("a head");
    let mut body = respond.send_response(head, false).expect("it is open");

    let mut left_bytes = DOWNLOAD_BYTES;
    body.reserve_capacity(left_bytes);
    while left_bytes > 0 {
        std::future::poll_fn(|cx| body.poll_capacity(cx)).await.expect("it is open").expect("no error");
        let room = body.capacity();
        seen.window_bytes_max.fetch_max(room, Ordering::Relaxed);
        let piece_bytes = if left_bytes > DOWNLOAD_BYTES / 8 * 7 { 16 << 10 } else { frame_bytes };
        for piece in vec![b'x'; room].chunks(piece_bytes) {
            left_bytes -= piece.len();
            body.send_data(Bytes::copy_from_slice(piece), left_bytes == 0).expect("it is open");
        }
    }
}

async fn speak(
    request: Request<h2::RecvStream>,
    mut body: h2::SendStream<Bytes>,
    listens: bool,
    seen: Arc<Seen>,
) {
    let mut incoming = request.into_body();
    loop {
        tokio::select! {
            biased;
            reason = std::future::poll_fn(|cx| body.poll_reset(cx)) => {
                seen.bodies.lock().push(Err(reason.ok()));
                return;
            }
            Some(Ok(data)) = incoming.data(), if listens => {
                seen.bodies.lock().push(Ok(String::from_utf8_lossy(&data).into_owned()));
            }
            () = sleep(Duration::from_secs(1)) => {
                // The reset is seen next.
                let _ = body.send_data("x".into(), false);
            }
        }
    }
}

/// Echoes the request's trailers, and adds headers that are forbidden in trailers.
async fn record(request: Request<h2::RecvStream>, mut respond: SendResponse<Bytes>, seen: Arc<Seen>) {
    let mut incoming = request.into_body();
    while let Some(Ok(_)) = incoming.data().await {}
    let mut trailers = incoming.trailers().await.ok().flatten().unwrap_or_default();
    seen.requests.lock().push(format!("{trailers:?}"));
    trailers.insert("grpc-status", http::HeaderValue::from_static("0"));
    trailers.insert("set-cookie", http::HeaderValue::from_static("a=b"));
    let head = Response::builder().header("trailer", "x-sum, grpc-status, set-cookie").body(());
    let mut body = respond.send_response(head.expect("a head"), false).expect("it is open");
    body.send_data("hi".into(), false).expect("it is open");
    body.send_trailers(trailers).expect("it is open");
}

impl Client {
    /// A client of a gateway whose upstream may have `connections_max` connections of two requests each.
    async fn of_http2(script: Script, streams_max: u32, connections_max: u32) -> (Self, Arc<Seen>) {
        let rule = Arc::into_inner(rule(80)).expect("the only reference");
        Self::of_http2_route(script, streams_max, connections_max, rule).await
    }

    async fn of_http2_route(
        script: Script,
        streams_max: u32,
        connections_max: u32,
        rule: RouteRule,
    ) -> (Self, Arc<Seen>) {
        let seen = Arc::new(Seen::default());
        let net = Arc::new(Http2Net { script, streams_max, seen: seen.clone() });
        let upstream = Upstream {
            protocol: Protocol::Http2,
            streams_max: 2,
            connections_max,
            ..rule.upstreams[0].as_ref().clone()
        };
        let rule = RouteRule { upstreams: Box::new([Arc::new(upstream)]), ..rule };
        let telemetry = Telemetry::new();
        let gateway = gateway(net, Arc::new(rule), &telemetry);
        let unused_net = TestNet {
            script: |_, _| super::UpstreamAction::HangUp,
            connections: AtomicUsize::new(0),
            seen: Arc::default(),
        };
        (Self::of(gateway, Arc::new(unused_net), telemetry, Default::default()).await, seen)
    }
}

fn count(seen: &Seen) -> (usize, usize) {
    (seen.connections.load(Ordering::Relaxed), seen.requests.lock().len())
}

#[tokio::test(start_paused = true)]
async fn an_http1_request_is_translated_to_http2_and_back() {
    let (mut client, seen) = Client::of_http2(|_, _| SAY, 100, 2).await;
    let fields = "connection: x-a, keep-alive\r\nx-a: 1\r\nte: gzip\r\nx-b: 2\r\n\r\n";
    let (head, body) = client.request(&GET.replace("\r\n\r\n", &format!("\r\n{fields}"))).await;
    assert!(head.starts_with("http/1.1 200") && body == "hi", "{head}");
    let (head, body) = client.request(POST).await;
    assert!(head.starts_with("http/1.1 200") && body == "hi", "{head}");
    let requests = seen.requests.lock().clone();
    assert!(requests[0].starts_with("GET http://echo.test/a?b=c "), "{}", requests[0]);
    assert!(requests[0].contains("\"x-b\": \"2\"") && !requests[0].contains("\"host\""), "{}", requests[0]);
    assert!(!requests[0].contains("x-a") && !requests[0].contains("\"te\""), "{}", requests[0]);
    assert_eq!(seen.bodies.lock()[1], Ok("hi".to_owned()));
    assert_eq!(count(&seen), (1, 2));
}

#[tokio::test(start_paused = true)]
async fn requests_share_connections_and_no_more_are_opened_than_needed() {
    // given a slow upstream, five concurrent clients, and two streams per connection
    let (mut first, seen) =
        Client::of_http2(|_, _| Act::SayAfter(Duration::from_secs(1), "hi"), 100, 3).await;
    let mut others = Vec::new();
    for _ in 0..4 {
        others.push(first.another().await);
    }

    let begin = Instant::now();
    first.send(GET).await;
    for other in &mut others {
        other.send(GET).await;
    }

    // when they get their responses, then it is concurrently, over three connections
    first.read_response().await;
    for other in &mut others {
        other.read_response().await;
    }
    assert_eq!((begin.elapsed().as_secs(), count(&seen)), (1, (3, 5)));

    // and later requests reuse those until their idle timeout
    for _ in 0..3 {
        first.request(GET).await;
    }
    assert_eq!(count(&seen), (3, 8));

    drop(others);
    let mut late = first.another().await;
    sleep(Duration::from_secs(62)).await;
    late = late.another().await;
    late.request(GET).await;
    assert_eq!(count(&seen), (4, 9));
}

#[tokio::test(start_paused = true)]
async fn the_upstreams_stream_limit_is_respected() {
    // given an upstream that allows one stream, and a gateway that would use two
    let (mut first, seen) = Client::of_http2(|_, _| Act::SayAfter(Duration::from_secs(1), "hi"), 1, 1).await;
    let mut second = first.another().await;
    let begin = Instant::now();
    first.send(GET).await;
    second.send(GET).await;
    let (one, _) = first.read_response().await;
    let (other, _) = second.read_response().await;
    // then the second request waits for the first instead of being refused
    assert!(one.starts_with("http/1.1 200") && other.starts_with("http/1.1 200"), "{one}{other}");
    assert_eq!((begin.elapsed().as_secs(), count(&seen)), (2, (1, 2)));
}

#[tokio::test(start_paused = true)]
async fn a_refused_stream_is_retried_unless_it_is_a_post() {
    fn refuses(connection: usize, request: usize) -> Act {
        if (connection, request) == (0, 1) { Act::Refuse } else { SAY }
    }
    fn hangs_up(connection: usize, request: usize) -> Act {
        if (connection, request) == (0, 1) { Act::HangUp } else { SAY }
    }
    // given a `connections_max` that allows a second connection, and one that only allows a replacement
    for (script, connections_max, connections) in
        [(refuses as Script, 2, 2), (refuses, 1, 1), (hangs_up, 2, 2), (hangs_up, 1, 2)]
    {
        for (second, status, sent) in [(GET, "200", (connections, 3)), (POST, "502", (1, 2))] {
            let (mut client, seen) = Client::of_http2(script, 100, connections_max).await;
            client.request(GET).await;
            let (head, _) = client.request(second).await;
            assert!(head.starts_with(&format!("http/1.1 {status}")), "{head}");
            assert_eq!(count(&seen), sent);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_connection_is_not_reused_after_goaway() {
    let (mut client, seen) =
        Client::of_http2(|_, request| if request == 1 { Act::Goodbye } else { SAY }, 100, 2).await;
    for request in [GET, POST, POST, GET] {
        let (head, _) = client.request(request).await;
        assert!(head.starts_with("http/1.1 200"), "{head}");
        sleep(Duration::from_millis(10)).await;
    }
    assert_eq!(count(&seen), (2, 4));
}

#[tokio::test(start_paused = true)]
async fn an_aborted_body_is_not_forwarded_as_complete() {
    // given an upstream that aborts a response, and then a client that aborts a request
    let (mut client, seen) =
        Client::of_http2(|_, request| if request == 0 { BREAK } else { SAY }, 100, 2).await;
    client.send(GET).await;
    let head = read_head(&mut client.stream).await.expect("a head");
    assert!(head.contains("content-length: 10"), "{head}");
    let mut body = Vec::new();
    client.stream.read_to_end(&mut body).await.expect("it is closed");
    assert_eq!(body, b"begin");
    let mut client = client.another().await;
    client.send("POST /v1 HTTP/1.1\r\nhost: h\r\ntransfer-encoding: chunked\r\n\r\n2\r\nhi\r\n").await;
    sleep(Duration::from_millis(10)).await;
    drop(client);
    sleep(Duration::from_millis(10)).await;
    // then the stream was reset, not ended
    assert!(seen.bodies.lock()[0].as_ref().is_err_and(Option::is_some), "{:?}", seen.bodies.lock());
}

#[tokio::test(start_paused = true)]
async fn a_reset_with_no_error_does_not_complete_a_body() {
    let scripts: [Script; 4] = [
        |_, _| Act::Break(Some(10), Reason::NO_ERROR),
        |_, _| Act::Break(Some(10), Reason::CANCEL),
        |_, _| Act::Break(None, Reason::NO_ERROR),
        |_, _| Act::Break(None, Reason::CANCEL),
    ];
    for script in scripts {
        let (mut client, _) = Client::of_http2(script, 100, 2).await;
        client.send(GET).await;
        read_head(&mut client.stream).await.expect("a head");
        let mut body = Vec::new();
        client.stream.read_to_end(&mut body).await.expect("it is closed");
        // then it has neither its length nor its last chunk
        let body = String::from_utf8(body).expect("text");
        assert!(body == "begin" || body == "5\r\nbegin\r\n", "{body:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_slow_http2_upstream_is_a_504() {
    let (mut client, seen) = Client::of_http2(|_, _| Act::SayAfter(WEEK, "hi"), 100, 2).await;
    let begin = Instant::now();
    let (head, _) = client.request(GET).await;
    assert!(head.starts_with("http/1.1 504"), "{head}");
    assert_eq!((begin.elapsed().as_secs(), count(&seen)), (10, (1, 1)));
}

#[tokio::test(start_paused = true)]
async fn a_connection_that_stops_responding_gets_no_new_requests() {
    let (mut client, seen) =
        Client::of_http2(|connection, _| if connection == 0 { Act::Ignore } else { SAY }, 100, 2).await;
    for status in ["504", "200", "200"] {
        let (head, _) = client.request(GET).await;
        assert!(head.starts_with(&format!("http/1.1 {status}")), "{head}");
    }
    assert_eq!(count(&seen), (2, 3));
}

#[tokio::test(start_paused = true)]
async fn trailers_pass_both_ways_without_forbidden_headers() {
    let (mut client, seen) = Client::of_http2(|_, _| Act::RequestRecord, 100, 2).await;
    let head = "POST /v1 HTTP/1.1\r\nhost: h\r\nte: trailers\r\nconnection: te\r\ntrailer: x-sum\r\n";
    let body = "transfer-encoding: chunked\r\n\r\n2\r\nhi\r\n0\r\nx-sum: 7\r\ncache-control: x\r\n\r\n";
    client.send(&format!("{head}{body}")).await;
    let head = read_head(&mut client.stream).await.expect("a head");
    assert!(head.contains("transfer-encoding: chunked") && head.contains("trailer: "), "{head}");
    let body = read_head(&mut client.stream).await.expect("a body and a trailer");
    assert!(body.starts_with("2\r\nhi\r\n0\r\n"), "{body}");
    assert!(body.contains("x-sum: 7\r\n") && body.contains("grpc-status: 0\r\n"), "{body}");
    assert!(!body.contains("set-cookie"), "{body}");
    let requests = seen.requests.lock().clone();
    assert!(requests[0].contains("\"te\": \"trailers\""), "{}", requests[0]);
    assert_eq!(requests[1], "{\"x-sum\": \"7\"}");
}

#[tokio::test(start_paused = true)]
async fn a_grpc_call_gets_grpc_errors_and_its_own_timeout() {
    let (mut client, seen) = Client::of_http2(|_, _| Act::SayAfter(WEEK, "hi"), 100, 2).await;
    let call = |path: &str, timeout: &str| {
        let fields =
            format!("content-type: application/grpc\r\ngrpc-timeout: {timeout}\r\ncontent-length: 0");
        format!("POST {path} HTTP/1.1\r\nhost: h\r\n{fields}\r\n\r\n")
    };

    // given calls without a route, with a shorter timeout than the upstream's, and with a longer one
    for (path, timeout, code, after_ms) in
        [("/other", "1S", "12", 0), ("/v1", "1500m", "4", 1_500), ("/v1", "1H", "4", 10_000)]
    {
        let begin = Instant::now();
        let (head, body) = client.request(&call(path, timeout)).await;

        // then each gets a gRPC status, on time
        assert!(head.starts_with("http/1.1 200") && body.is_empty(), "{head}{body}");
        assert!(
            head.contains(&format!("grpc-status: {code}\r\n")) && head.contains("grpc-message: "),
            "{head}"
        );
        assert_eq!(begin.elapsed().as_millis(), after_ms);
    }

    // and the metrics count the real status
    let summary = client.telemetry.summary();
    assert_eq!((summary.answered_2xx, summary.answered_4xx, summary.upstream_failed), (0, 1, 2));
    assert_eq!(count(&seen).1, 2);
}

#[tokio::test(start_paused = true)]
async fn an_http2_upstream_supports_no_upgrade() {
    let (mut client, seen) = Client::of_http2(|_, _| SAY, 100, 2).await;
    // given an HTTP/1.1 client, whose upgrade may be ignored
    let offer = GET.replace("\r\n\r\n", "\r\nconnection: upgrade\r\nupgrade: websocket\r\n\r\n");
    let (head, _) = client.request(&offer).await;
    assert!(head.starts_with("http/1.1 200"), "{head}");
    // and an extended CONNECT, which cannot be served without a tunnel
    let client = client.another().await;
    let (mut sender, connection) = h2::client::handshake(client.stream).await.expect("HTTP/2");
    tokio::spawn(connection);
    let request =
        Request::connect("http://api.test/v1/a").extension(h2::ext::Protocol::from_static("websocket"));
    let (answer, _) = sender.send_request(request.body(()).expect("a head"), false).expect("open");
    assert_eq!(answer.await.expect("a response").status().as_u16(), 501);
    assert_eq!(count(&seen), (1, 1));
}

/// A request with an unfinished body, of which the upstream accepts only the first chunk.
const LONG_POST: &str =
    "POST /v1 HTTP/1.1\r\nhost: h\r\ntransfer-encoding: chunked\r\n\r\n4\r\nabcd\r\n2\r\nef\r\n";

#[tokio::test(start_paused = true)]
async fn a_client_disconnect_cancels_a_blocked_upload() {
    // given an upstream that allows one stream, and responds without reading the body
    let (mut client, seen) =
        Client::of_http2(|_, request| if request == 0 { Act::Speak } else { SAY }, 1, 1).await;
    let mut next = client.another().await;
    client.send(LONG_POST).await;
    read_head(&mut client.stream).await.expect("a head");
    // when the client disconnects
    let begin = Instant::now();
    drop(client);
    // then it was reset, and the next request is served over the same connection
    let (head, _) = next.request(GET).await;
    assert!(head.starts_with("http/1.1 200") && begin.elapsed().as_secs() < 3, "{head}");
    assert_eq!(seen.bodies.lock()[0], Err(Some(Reason::CANCEL)));
    assert_eq!(count(&seen), (1, 2));
}

#[tokio::test(start_paused = true)]
async fn a_blocked_upload_times_out() {
    // given an upstream that never responds
    let (mut client, _) = Client::of_http2(|_, _| Act::Ignore, 100, 1).await;
    let begin = Instant::now();
    let (head, _) = client.request(LONG_POST).await;
    assert!(head.starts_with("http/1.1 504") && begin.elapsed().as_secs() == 10, "{head}");
    // and one that keeps streaming its response
    let (mut client, seen) = Client::of_http2(|_, _| Act::Speak, 100, 1).await;
    let begin = Instant::now();
    client.send(LONG_POST).await;
    let mut answer = String::new();
    client.stream.read_to_string(&mut answer).await.expect("it is closed");
    assert!(answer.starts_with("HTTP/1.1 200") && !answer.ends_with("0\r\n\r\n"), "{answer}");
    assert_eq!(begin.elapsed().as_secs(), 10);
    sleep(Duration::from_millis(10)).await;
    assert_eq!(*seen.bodies.lock(), [Err(Some(Reason::CANCEL))]);
}

#[tokio::test(start_paused = true)]
async fn waiting_for_a_stream_times_out_with_or_without_a_body() {
    // given an upstream whose only stream is busy
    let (mut first, seen) = Client::of_http2(|_, _| Act::Speak, 1, 1).await;
    let mut second = first.another().await;
    first.send(GET).await;
    read_head(&mut first.stream).await.expect("a head");
    let begin = Instant::now();
    let (head, _) = second.request(LONG_POST).await;
    assert!(head.starts_with("http/1.1 504") && begin.elapsed().as_secs() == 10, "{head}");
    assert_eq!(count(&seen), (1, 1));
}

#[tokio::test(start_paused = true)]
async fn a_grpc_client_may_be_idle_while_the_response_streams() {
    let head = "POST /v1 HTTP/1.1\r\nhost: h\r\ntransfer-encoding: chunked\r\n";
    for (kind, goes_on) in [("application/grpc", true), ("text/plain", false)] {
        // given a silent client, and an upstream that streams
        let (mut client, seen) = Client::of_http2(|_, _| Act::Converse, 100, 1).await;
        client.send(&format!("{head}content-type: {kind}\r\n\r\n")).await;
        read_head(&mut client.stream).await.expect("a head");
        // when that lasts longer than the body's idle timeout
        sleep(Duration::from_secs(20)).await;
        // then a gRPC call continues, and any other request fails
        assert_eq!(seen.bodies.lock().is_empty(), goes_on, "{kind}");
        if goes_on {
            client.send("2\r\nhi\r\n").await;
            sleep(Duration::from_secs(1)).await;
            assert_eq!(*seen.bodies.lock(), [Ok("hi".to_owned())]);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_grpc_content_type_does_not_lift_the_minimum_rate_for_an_http1_upstream() {
    let mut client = Client::connect(|_, _| super::UpstreamAction::RespondAfter(WEEK, OK)).await;
    let begin = Instant::now();
    let fields = "content-type: application/grpc\r\ntransfer-encoding: chunked";
    client.send(&format!("POST /v1 HTTP/1.1\r\nhost: h\r\n{fields}\r\n\r\n")).await;
    for _ in 0..4 {
        sleep(Duration::from_secs(6)).await;
        client.send("1\r\na\r\n").await;
    }
    client.read_response().await;
    assert_eq!(begin.elapsed().as_secs(), 30);
}

#[tokio::test(start_paused = true)]
async fn the_nodes_body_limit_applies_to_each_grpc_message() {
    // given a node whose limit is 10 bytes
    let small_messages = "\0\0\0\0\x0a0123456789".repeat(5);
    for (kind, body, passes) in [
        ("application/grpc", small_messages.as_str(), true),
        ("application/grpc", "\0\0\0\0\x0b0123456789a", false),
        ("application/grpc", "no messages at all", false),
        ("text/plain", small_messages.as_str(), false),
    ] {
        let (mut client, _) = Client::of_http2(|_, _| SAY, 100, 1).await;
        let head =
            format!("POST /v1 HTTP/1.1\r\nhost: h\r\ntransfer-encoding: chunked\r\ncontent-type: {kind}");
        let (head, text) =
            client.request(&format!("{head}\r\n\r\n{:x}\r\n{body}\r\n0\r\n\r\n", body.len())).await;
        assert_eq!(text == "hi", passes, "{kind} {body:?}: {head}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_stream_that_the_body_limit_cuts_is_not_blamed_on_the_upstream() {
    let (mut client, _) = Client::of_http2(|_, _| Act::Converse, 100, 1).await;
    let fields = "content-type: application/grpc\r\ntransfer-encoding: chunked";
    client.send(&format!("POST /v1 HTTP/1.1\r\nhost: h\r\n{fields}\r\n\r\n")).await;
    read_head(&mut client.stream).await.expect("a head");

    client.send("5\r\n\0\0\0\0\x0b\r\n").await;
    sleep(Duration::from_secs(2)).await;
    assert!(
        client.telemetry.tally().responses.keys().any(|labels| labels.rejection == Some("body-too-large"))
    );
}

#[tokio::test(start_paused = true)]
async fn the_window_of_a_large_response_grows_unless_the_budget_is_empty() {
    for (memory_bytes, grows) in [(None, true), (Some(0), false)] {
        let (mut client, seen) = Client::of_http2(|_, _| Act::Download(16 << 10), 100, 1).await;
        client.gateway.pool.share_window_budget(WindowBudget::new(MemoryLimit { bytes: memory_bytes }));

        let (_, body) = client.request(GET).await;

        assert_eq!(body.len(), DOWNLOAD_BYTES);
        assert_eq!(seen.window_bytes_max.load(Ordering::Relaxed) > 64 << 10, grows);
    }
}

#[tokio::test(start_paused = true)]
async fn small_frames_in_a_grown_window_do_not_close_the_upstream_connection() {
    let (mut client, _) = Client::of_http2(|_, _| Act::Download(64), 100, 1).await;

    // when the client reads nothing for a while
    client.send(GET).await;
    sleep(Duration::from_secs(1)).await;
    let (_, body) = client.read_response().await;

    assert_eq!(body.len(), DOWNLOAD_BYTES);
}

#[tokio::test(start_paused = true)]
async fn a_request_fails_at_the_ping_timeout_only_if_its_upstream_ignores_pings() {
    let cases: [(Script, &str, u64); 2] =
        [(|_, _| Act::Freeze, "502", 3), (|_, _| Act::SayAfter(Duration::from_secs(9), "hi"), "200", 9)];
    for (script, status, after_s) in cases {
        let rule = Arc::into_inner(rule(80)).expect("the only reference");
        let upstream = Upstream {
            ping_interval: Duration::from_secs(2),
            ping_timeout: Duration::from_secs(1),
            ..rule.upstreams[0].as_ref().clone()
        };
        let rule = RouteRule { upstreams: Box::new([Arc::new(upstream)]), ..rule };
        let (mut client, _) = Client::of_http2_route(script, 100, 1, rule).await;
        let begin = Instant::now();

        let (head, _) = client.request(POST).await;

        assert!(head.starts_with(&format!("http/1.1 {status}")), "{head}");
        assert_eq!(begin.elapsed().as_secs(), after_s);
    }
}
