//! Streamed responses: their own connection limit, and their idle timeout.

use super::*;

const EVENTS: &str =
    "HTTP/1.1 200 OK\r\ncontent-type: text/event-stream\r\ntransfer-encoding: chunked\r\n\r\n";
const CHUNKED: &str = "HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n";

/// A route to an upstream with these limits.
fn limited(connections_max: u32, long_lived_max: u32) -> Arc<RouteRule> {
    let mut rule = Arc::into_inner(rule(80)).expect("the only reference");
    let upstream = Upstream { connections_max, long_lived_max, ..rule.upstreams[0].as_ref().clone() };
    rule.upstreams = Box::new([Arc::new(upstream)]);
    Arc::new(rule)
}

/// Sends `request` from a new client, and returns the client and the response status.
async fn open(first: &Client, request: &str) -> (Client, String) {
    let mut client = first.another().await;
    client.send(request).await;
    let head = read_head(&mut client.stream).await.expect("a response");
    (client, head["HTTP/1.1 ".len()..][..3].to_owned())
}

#[tokio::test(start_paused = true)]
async fn event_streams_leave_the_connections_to_other_requests() {
    let script: Script = |connection, _| UpstreamAction::Respond(if connection < 5 { EVENTS } else { OK });
    let mut client = Client::connect_to(script, limited(2, 100)).await;
    let mut streams = Vec::new();
    for _ in 0..5 {
        let (stream, status) = open(&client, GET).await;
        assert_eq!(status, "200");
        streams.push(stream);
    }
    assert_eq!(client.request(GET).await.1, "hi");
}

#[tokio::test(start_paused = true)]
async fn streams_beyond_their_limit_leave_a_quarter_of_the_connections_free() {
    // given one stream within the route's share, and three that count against `connections_max`
    let script: Script = |connection, _| UpstreamAction::Respond(if connection < 5 { EVENTS } else { OK });
    let mut client = Client::connect_to(script, limited(4, 2)).await;
    let mut streams = Vec::new();
    // when a fifth is opened, then it is rejected, and other requests still pass
    for expected in ["200", "200", "200", "200", "503"] {
        let (stream, status) = open(&client, GET).await;
        assert_eq!(status, expected);
        streams.push(stream);
    }
    assert_eq!(client.request(GET).await.1, "hi");
}

#[tokio::test(start_paused = true)]
async fn the_response_to_an_unsafe_request_is_not_dropped_at_the_limit() {
    let client = Client::connect_to(|_, _| UpstreamAction::Respond(EVENTS), limited(4, 0)).await;
    let mut streams = Vec::new();
    for _ in 0..4 {
        let (stream, status) = open(&client, POST).await;
        assert_eq!(status, "200");
        streams.push(stream);
    }
}

#[tokio::test(start_paused = true)]
async fn a_response_that_keeps_sending_becomes_a_stream() {
    // given the only connection, busy with a response that sends its first chunk after three seconds
    let script: Script = |connection, _| match connection {
        0 => UpstreamAction::Pieces(&[CHUNKED, "1\r\nx\r\n"]),
        _ => UpstreamAction::Respond(OK),
    };
    let client = Client::connect_to(script, limited(1, 100)).await;
    let (_stream, _) = open(&client, GET).await;
    assert_eq!(open(&client, GET).await.1, "503");
    // when the chunk has arrived, then the connection no longer counts
    sleep(Duration::from_secs(3)).await;
    assert_eq!(open(&client, GET).await.1, "200");
}

#[tokio::test(start_paused = true)]
async fn a_route_overrides_the_idle_timeout_of_its_responses() {
    for (edit, expected_s) in
        [("", 30), (", stream_idle_timeout: 2h", 7_200), (", stream_idle_timeout: 3s", 3)]
    {
        let rule = public_route(&format!("match: {{path: /v1}}, upstream: blue{edit}"));
        let mut client = Client::connect_to(|_, _| UpstreamAction::Respond(EVENTS), rule).await;
        client.send(GET).await;
        read_head(&mut client.stream).await.expect("a response");
        let begin = Instant::now();
        assert!(client.is_closed().await);
        assert_eq!(begin.elapsed().as_secs(), expected_s, "{edit}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_quiet_stream_does_not_count_against_its_endpoint() {
    let quiet_stream: Script = |_, _| UpstreamAction::Respond(EVENTS);
    let stalled_body: Script = |_, _| UpstreamAction::Respond(CHUNKED);
    for (script, failures) in [(quiet_stream, 0), (stalled_body, 1)] {
        let rule = rule(80);
        let upstream = Arc::clone(&rule.upstreams[0]);
        let mut client = Client::connect_to(script, rule).await;
        client.send(GET).await;
        read_head(&mut client.stream).await.expect("a response");
        assert!(client.is_closed().await);
        let endpoints = client.gateway.pool.endpoints(&upstream, crate::upstream::pool::Traffic::Requests);
        assert_eq!(endpoints.addresses()[0].report(BootNs(0)).failures, failures);
    }
}

#[tokio::test(start_paused = true)]
async fn the_total_timeout_covers_head_and_body_and_blames_no_endpoint() {
    let cases: [(Script, &str); 2] = [
        (|_, _| UpstreamAction::RespondAfter(Duration::from_secs(9), OK), "HTTP/1.1 504"),
        (|_, _| UpstreamAction::RespondAfter(Duration::from_secs(2), CHUNKED), "HTTP/1.1 200"),
    ];
    for (script, status) in cases {
        let rule = public_route("match: {path: /v1}, upstream: blue, total_timeout: 3s");
        let upstream = Arc::clone(&rule.upstreams[0]);
        let mut client = Client::connect_to(script, rule).await;
        let begin = Instant::now();
        client.send(GET).await;
        let head = read_head(&mut client.stream).await.expect("a response");
        assert!(head.starts_with(status), "{head}");
        assert!(status.ends_with("504") || client.is_closed().await);
        assert_eq!(begin.elapsed().as_secs(), 3, "{status}");
        let endpoints = client.gateway.pool.endpoints(&upstream, crate::upstream::pool::Traffic::Requests);
        assert_eq!(endpoints.addresses()[0].report(BootNs(0)).failures, 0);
    }
}
