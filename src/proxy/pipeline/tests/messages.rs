//! Which parts of a message are forwarded, and when.

use std::sync::LazyLock;

use super::*;

#[tokio::test(start_paused = true)]
async fn server_sent_events_are_not_buffered() {
    // given an upstream that sends an event every three seconds
    fn script(_: usize, _: usize) -> UpstreamAction {
        UpstreamAction::Pieces(&[
            "HTTP/1.1 200 OK\r\ncontent-type: text/event-stream\r\ntransfer-encoding: chunked\r\n\r\n",
            "9\r\ndata: 1\n\n\r\n",
            "9\r\ndata: 2\n\n\r\n",
            "0\r\n\r\n",
        ])
    }
    let mut client = Client::connect(script).await;
    let begin = Instant::now();
    client.send(GET).await;
    let head = read_head(&mut client.stream).await.expect("a head");
    assert!(head.contains("text/event-stream"), "{head}");
    // then each event arrives without delay
    for second in [3, 6] {
        let mut event = [0; 14];
        client.stream.read_exact(&mut event).await.expect("an event");
        assert_eq!(begin.elapsed().as_secs(), second);
        assert!(event.starts_with(b"9\r\ndata: "), "{event:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_client_gets_100_continue_once_its_body_is_needed() {
    let head = "POST /v1 HTTP/1.1\r\nhost: h\r\nexpect: 100-continue\r\ncontent-length: 2\r\n\r\n";
    let mut client = Client::connect(|_, _| UpstreamAction::RespondAfter(Duration::from_secs(1), OK)).await;
    client.send(head).await;
    let first = read_head(&mut client.stream).await.expect("a response");
    assert_eq!(first, "HTTP/1.1 100 Continue\r\n\r\n");
    let (answer, _) = client.request("hi").await;
    assert!(answer.starts_with("http/1.1 200"), "{answer}");
    assert!(!client.seen()[0].contains("expect"), "{}", client.seen()[0]);
    // and a rejected request gets its response at once, and its connection is not kept for a body that may
    // never come
    for (head, status) in [
        (head.replace("/v1", "/other"), "404"),
        (head.replace("100-continue", "200-ok"), "417"),
        (head.replace("content-length: 2", "content-length: 99"), "413"),
    ] {
        let mut client = Client::connect(|_, _| UpstreamAction::Respond(OK)).await;
        let (answer, _) = client.request(&head).await;
        assert!(answer.starts_with(&format!("http/1.1 {status}")), "{answer}");
        assert!(client.is_closed().await && client.seen().is_empty());
    }
}

#[tokio::test(start_paused = true)]
async fn a_pipelined_head_does_not_time_out_a_response_in_progress() {
    // given a response that is larger than the buffers on the way to the client
    static LONG: LazyLock<String> =
        LazyLock::new(|| format!("HTTP/1.1 200 OK\r\ncontent-length: 70000\r\n\r\n{}", "x".repeat(70_000)));
    let mut client = Client::connect(|_, _| UpstreamAction::Respond(&LONG)).await;
    // when the client starts its next request and reads slowly
    client.send(GET).await;
    sleep(Duration::from_millis(100)).await;
    client.send("GET /v1/b HTT").await;
    sleep(Duration::from_secs(6)).await;
    // then it gets the whole response, and may finish its request
    assert_eq!(client.read_response().await.1, "x".repeat(70_000));
    sleep(Duration::from_secs(4)).await;
    assert_eq!(client.request("P/1.1\r\nhost: api.test\r\n\r\n").await.1.len(), 70_000);
    // and the timeout of an unfinished head starts only then
    client.send("GET").await;
    let begin = Instant::now();
    let head = read_head(&mut client.stream).await.expect("a response");
    assert!(head.starts_with("HTTP/1.1 408") && begin.elapsed().as_secs() == 5, "{head}");
}

#[tokio::test(start_paused = true)]
async fn a_body_that_trickles_is_a_408() {
    // given a client that never pauses for long, but stays below the minimum rate
    let mut client = Client::connect(|_, _| UpstreamAction::RespondAfter(WEEK, OK)).await;
    let begin = Instant::now();
    client.send("POST /v1 HTTP/1.1\r\nhost: api.test\r\ncontent-length: 10\r\n\r\n").await;
    for _ in 0..4 {
        sleep(Duration::from_secs(6)).await;
        client.send("x").await;
    }
    let (head, _) = client.read_response().await;
    // then it eventually times out
    assert!(head.starts_with("http/1.1 408"), "{head}");
    assert_eq!(begin.elapsed().as_secs(), 30);
}

#[tokio::test(start_paused = true)]
async fn trace_context_and_via_are_forwarded() {
    fn script(_: usize, _: usize) -> UpstreamAction {
        UpstreamAction::Respond("HTTP/1.0 200 OK\r\ncontent-length: 2\r\nproxy-authenticate: Basic\r\n\r\nhi")
    }
    let mut client = Client::connect(script).await;
    let parent = "00-0c5e77a1d2b34f60918a2b3c4d5e6f7c-b1e2d3c4f5a69781-01";
    let fields = format!("traceparent: {parent}\r\ntracestate: a=1\r\nvia: 1.0 a\r\n\r\n");
    let (head, _) = client.request(&GET.replace("\r\n\r\n", &format!("\r\n{fields}"))).await;
    assert!(head.contains("via: 1.0 quorumgate\r\n") && !head.contains("proxy-authenticate"), "{head}");
    client.request(GET).await;
    let seen = client.seen();
    assert!(seen[0].contains(&format!("traceparent: {parent}\r\ntracestate: a=1\r\n")), "{}", seen[0]);
    let via: Vec<_> = seen[0].lines().filter(|line| line.starts_with("via:")).collect();
    assert_eq!(via, ["via: 1.0 a", "via: 1.1 quorumgate"]);
    assert!(!seen[1].contains("traceparent"), "{}", seen[1]);
}

#[tokio::test(start_paused = true)]
async fn header_edits_cannot_be_bypassed_with_trailers() {
    let edits = "headers: {request: {remove: [x-secret], set: {x-b: \"2\"}}}";
    let rule = public_route(&format!("match: {{path: /v1}}, upstream: blue, {edits}"));
    let mut client =
        Client::connect_to(|_, _| UpstreamAction::RespondAfter(Duration::from_secs(1), OK), rule).await;
    // when a client sends trailers that the route would remove from the head
    let head =
        "POST /v1 HTTP/1.1\r\nhost: h\r\ntrailer: x-secret, x-b, x-sum\r\ntransfer-encoding: chunked\r\n\r\n";
    let body = "2\r\nhi\r\n0\r\nx-secret: 1\r\nx-b: 1\r\nx-sum: 7\r\n\r\n";
    client.request(&format!("{head}{body}")).await;
    sleep(Duration::from_millis(10)).await;
    // then only the others reach the upstream, which logs the body as if it were the next head
    assert_eq!(client.seen()[1], "2\r\nhi\r\n0\r\nx-sum: 7\r\n\r\n");
}
