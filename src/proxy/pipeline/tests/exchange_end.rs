//! The end of an exchange: what listeners and end hooks see, and when.

use http_body_util::BodyExt;
use message::caller::Caller;
use telemetry::exchange::{Exchange, ExchangeObserver, Observers};

use super::*;
use crate::pipeline::{PendingRequest, begin, handle};

const BEGUN: &str = "HTTP/1.1 200 OK\r\ncontent-length: 9\r\n\r\nhi";

#[tokio::test(start_paused = true)]
async fn a_response_that_its_upstream_cuts_short_is_no_success() {
    // given an upstream that announces nine bytes, and closes after two
    let mut client = Client::connect(|_, _| UpstreamAction::RespondAndClose(BEGUN)).await;
    // when a client reads the response
    client.send(GET).await;
    let mut came = Vec::new();
    // The connection is aborted, which is the only way to signal the failure.
    let _ = client.stream.read_to_end(&mut came).await;
    assert!(came.ends_with(b"\r\n\r\nhi"), "{}", String::from_utf8_lossy(&came));
    // then it is counted as a failure of the upstream
    let summary = client.telemetry.summary();
    assert_eq!((summary.answered_2xx, summary.upstream_failed), (1, 1));
    assert!(client.telemetry.tally().responses.keys().any(|labels| labels.rejection == Some("upstream-cut")));
}

#[tokio::test(start_paused = true)]
async fn a_disconnect_during_the_response_is_counted_as_client_left() {
    // given a response whose second half takes three seconds
    const HALVES: &[&str] = &[BEGUN, "hi again"];
    let mut client = Client::connect(|_, _| UpstreamAction::Pieces(HALVES)).await;
    client.send(GET).await;
    let mut first = [0; 64];
    assert!(client.stream.read(&mut first).await.is_ok_and(|read| read > 0));
    // then it is not counted while it streams
    assert_eq!(client.telemetry.summary().answered_2xx, 0);
    // when the client leaves
    let telemetry = client.telemetry.clone();
    drop(client);
    tokio::time::sleep(Duration::from_secs(1)).await;
    // then it is counted as a disconnect, not as an upstream failure
    let summary = telemetry.summary();
    assert_eq!((summary.answered_2xx, summary.upstream_failed), (1, 0));
    assert!(telemetry.tally().responses.keys().any(|labels| labels.rejection == Some("client-left")));
}

/// A listener that logs each exchange.
#[derive(Default)]
struct Notes(Mutex<Vec<String>>);

impl ExchangeObserver for Notes {
    fn ended(&self, exchange: &Exchange) {
        let endpoint = exchange.attempts.endpoint.as_deref();
        let endpoint = endpoint.and_then(|endpoint| endpoint.split(':').next_back()).unwrap_or("0");
        let Exchange { method, status, attempts, request_end, response_bytes, .. } = exchange;
        let count = attempts.count;
        let sent = request_end.bytes();
        let body = exchange.request_body();
        let reason = exchange.reason().unwrap_or("-");
        let line = format!(
            "{method} :{endpoint} x{count} {status} {reason}, {sent} bytes {body}, {response_bytes} back"
        );
        self.0.lock().push(line);
    }
}

#[tokio::test(start_paused = true)]
async fn an_exchange_records_its_endpoint_attempts_and_byte_counts() {
    // given an upstream that closes its first connection when the second request comes
    let script: Script = |connection, request| match (connection, request) {
        (0, 1) => UpstreamAction::HangUp,
        _ => UpstreamAction::Respond(OK),
    };
    let net = Arc::new(TestNet { script, connections: AtomicUsize::new(0), seen: Arc::default() });
    let telemetry = Telemetry::new();
    let notes = Arc::new(Notes::default());
    let mut gateway =
        Arc::into_inner(gateway(net.clone(), rule(80), &telemetry)).expect("the only reference");
    gateway.observers = Arc::new(Observers {
        drain_deadline: Default::default(),
        listeners: vec![notes.clone()],
        traces: None,
        is_credential_valid: Box::new(|_| true),
        is_key_secret: Box::new(|_| false),
        keyring_changed_at: Arc::default(),
    });
    let mut client = Client::of(Arc::new(gateway), net, telemetry, PortSettings::default()).await;

    // when a client sends two requests, one with a body, and one whose body is too large
    client.request(GET).await;
    client.request(GET).await;
    client.request("POST /v1 HTTP/1.1\r\nhost: h\r\ncontent-length: 5\r\n\r\nhello").await;
    client.request("POST /v1 HTTP/1.1\r\nhost: h\r\ncontent-length: 11\r\n\r\n").await;

    // then each is reported once, with its outcome
    let reported = notes.0.lock().clone();
    assert_eq!(
        reported[..3],
        [
            "GET :80 x1 200 -, 0 bytes whole, 2 back",
            "GET :80 x2 200 -, 0 bytes whole, 2 back",
            "POST :80 x1 200 -, 5 bytes whole, 2 back",
        ]
    );
    assert!(reported[3].starts_with("POST :0 x0 413 body-too-large, 0 bytes not-read, "), "{}", reported[3]);
    assert_eq!(reported.len(), 4);
}

/// An exchange whose hook appends how it ended to `log`.
fn begin_with_hook(client: &Client, request: http::request::Builder, log: &Arc<Notes>) -> PendingRequest {
    let caller = Arc::new(Caller::plain(([192, 0, 2, 9], 4000).into()));
    let request = request.header("host", "api.test").body(None).expect("a valid request");
    let mut begun = begin(&client.gateway, &caller, request);
    let log = Arc::clone(log);
    begun.exchange.on_end(move |exchange| {
        let Exchange { status, end, response_bytes, tunnel_request_bytes, .. } = exchange;
        log.0.lock().push(format!("{status} {end:?}, {tunnel_request_bytes} up, {response_bytes} down"));
    });
    begun
}

#[tokio::test(start_paused = true)]
async fn an_end_hook_runs_once_however_the_body_ends() {
    let cases: [(Script, bool, &str); 3] = [
        (|_, _| UpstreamAction::Respond(OK), true, "200 Complete, 0 up, 2 down"),
        (|_, _| UpstreamAction::RespondAndClose(BEGUN), true, "200 UpstreamCut, 0 up, 2 down"),
        (|_, _| UpstreamAction::Respond(BEGUN), false, "200 ClientLeft, 0 up, 0 down"),
    ];
    for (script, is_read, expected) in cases {
        // given a response whose head has arrived
        let client = Client::connect(script).await;
        let log = Arc::default();
        let begun = begin_with_hook(&client, http::Request::get("/v1"), &log);
        let mut body = handle(&client.gateway, begun, None).await.into_body();
        assert!(log.0.lock().is_empty());
        // when its body is read to the end, or dropped
        while is_read && body.frame().await.is_some_and(|frame| frame.is_ok()) {}
        assert_eq!(log.0.lock().len(), usize::from(is_read));
        drop(body);
        // then the hook has run once
        assert_eq!(*log.0.lock(), [expected]);
    }
}

#[tokio::test(start_paused = true)]
async fn an_end_hook_runs_when_the_client_leaves_before_the_response() {
    let client = Client::connect(|_, _| UpstreamAction::RespondAfter(WEEK, OK)).await;
    let log = Arc::default();
    let begun = begin_with_hook(&client, http::Request::get("/v1"), &log);
    let response = tokio::time::timeout(Duration::from_secs(1), handle(&client.gateway, begun, None)).await;
    assert!(response.is_err());
    assert_eq!(*log.0.lock(), ["499 ClientLeft, 0 up, 0 down"]);
}

#[tokio::test(start_paused = true)]
async fn an_end_hook_waits_until_a_tunnel_closes() {
    // given an accepted upgrade
    const SWITCHED: &str =
        "HTTP/1.1 101 Switching Protocols\r\nconnection: upgrade\r\nupgrade: websocket\r\n\r\n";
    let client = Client::connect(|_, _| UpstreamAction::Echo(SWITCHED)).await;
    let log = Arc::default();
    let request = http::Request::get("/v1").header("connection", "upgrade").header("upgrade", "websocket");
    let mut body = handle(&client.gateway, begin_with_hook(&client, request, &log), None).await.into_body();
    let tunnel = body.take_tunnel().expect("a tunnel");
    drop(body);
    assert!(log.0.lock().is_empty());
    // when the client sends four bytes, which are echoed, and closes
    let (mut ours, theirs) = tokio::io::duplex(64);
    ours.write_all(b"ping").await.expect("the pipe is open");
    ours.shutdown().await.expect("the pipe is open");
    tunnel.run(&client.gateway.recorder, theirs, bytes::Bytes::new()).await;
    // then the hook has run once
    assert_eq!(*log.0.lock(), ["101 Complete, 4 up, 4 down"]);
}

#[tokio::test(start_paused = true)]
async fn the_future_of_a_request_stays_small() {
    // Every request moves this future, and every HTTP/2 stream allocates it.
    let client = Client::connect(|_, _| UpstreamAction::Respond(OK)).await;
    let begun = begin_with_hook(&client, http::Request::get("/v1"), &Arc::default());
    let bytes = size_of_val(&handle(&client.gateway, begun, None));
    assert!(bytes <= 4096, "{bytes} bytes: box the rare paths");
}
