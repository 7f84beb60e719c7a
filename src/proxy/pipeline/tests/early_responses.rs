//! Responses that are sent before the request body is complete.

use super::*;

const LARGE: usize = 300_000;

impl Client {
    /// Uploads a body slowly without reading the response, then reads until the connection closes.
    async fn upload(&mut self, head: &str, pieces: usize, every: Duration) -> String {
        self.send(&format!("{head}\r\nhost: api.test\r\ntransfer-encoding: chunked\r\n\r\n")).await;
        let piece = format!("{:x}\r\n{}\r\n", LARGE / pieces, "x".repeat(LARGE / pieces));
        for _ in 0..pieces {
            sleep(every).await;
            self.send(&piece).await;
        }
        self.send("0\r\n\r\n").await;
        let mut answer = String::new();
        self.stream.read_to_string(&mut answer).await.expect("a clean close");
        answer.to_ascii_lowercase()
    }
}

#[tokio::test(start_paused = true)]
async fn a_rejection_reaches_a_client_that_sends_its_whole_body_before_reading() {
    let own = public_route("match: {path: /v1}, respond: {status: 200, body: hello}");
    let guarded = route_with_access("match: {path: /v1}, upstream: blue", "{issuers: [dev]}");
    let counted = public_route("match: {path: /v1}, upstream: blue, quotas: [some]");

    // given a body that is sent at once, and one that takes ten seconds
    for (pieces, every) in [(1, Duration::ZERO), (10, Duration::from_secs(1))] {
        for (rule, head, status) in [
            (rule(80), "POST /other HTTP/1.1", "404"),
            (rule(80), "POST /v1 HTTP/1.1", "413"),
            (rule(80), "POST /v1/../a HTTP/1.1", "400"),
            (rule(80), "POST /v1 HTTP/1.1\r\nbad header: 1", "400"),
            (guarded.clone(), "POST /v1 HTTP/1.1", "401"),
            (counted.clone(), "POST /v1 HTTP/1.1", "503"),
            (own.clone(), "POST /v1 HTTP/1.1", "200"),
        ] {
            let mut client = Client::connect_to(|_, _| UpstreamAction::RespondAfter(WEEK, OK), rule).await;
            let answer = client.upload(head, pieces, every).await;

            // then the client gets the response, which announces the close
            assert!(answer.starts_with(&format!("http/1.1 {status}")), "{head}: {answer}");
            assert!(status == "400" || answer.contains("connection: close\r\n"), "{head}: {answer}");

            // and the connection closes as soon as the request is complete
            sleep(Duration::from_millis(10)).await;
            assert_eq!(client.telemetry.summary().connections, 0, "{head}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn lingering_is_bounded_in_time_and_bytes() {
    let refused = "POST /other HTTP/1.1\r\nhost: api.test\r\ncontent-length: 99999999\r\n\r\n";
    let connections = async |client: &Client| {
        sleep(Duration::from_millis(10)).await;
        client.telemetry.summary().connections
    };

    // given a client that stalls, one that never finishes, and one that exceeds the linger limit
    let mut client = Client::connect(|_, _| UpstreamAction::Respond(OK)).await;
    client.request(refused).await;
    sleep(Duration::from_secs(4)).await;
    assert_eq!(connections(&client).await, 1);
    sleep(Duration::from_secs(1)).await;
    assert_eq!(connections(&client).await, 0);

    let mut client = Client::connect(|_, _| UpstreamAction::Respond(OK)).await;
    client.request(refused).await;
    let begin = Instant::now();
    while client.stream.write_all(b"x").await.is_ok() {
        sleep(Duration::from_millis(500)).await;
    }
    assert_eq!(begin.elapsed().as_secs(), 20);

    let mut client = Client::connect(|_, _| UpstreamAction::Respond(OK)).await;
    client.request(refused).await;
    let mut sent = 0;
    let piece = [b'x'; 1 << 10];
    while client.stream.write_all(&piece).await.is_ok() {
        sent += piece.len();
    }
    assert!((1 << 20..2 << 20).contains(&sent), "{sent}");
}

#[tokio::test(start_paused = true)]
async fn an_upstream_may_respond_before_it_has_read_the_body() {
    const FULL: &str = "HTTP/1.1 413 Payload Too Large\r\ncontent-length: 4\r\n\r\nfull";
    // given an upstream that keeps reading, and one that closes at once
    for script in
        [(|_, _| UpstreamAction::Respond(FULL)) as Script, |_, _| UpstreamAction::RespondAndClose(FULL)]
    {
        let mut client = Client::connect(script).await;
        client.send("POST /v1 HTTP/1.1\r\nhost: api.test\r\ntransfer-encoding: chunked\r\n\r\n").await;
        for _ in 0..5 {
            sleep(Duration::from_secs(1)).await;
            client.send("1\r\nx\r\n").await;
        }
        client.send("0\r\n\r\n").await;
        // then the client gets the response
        let mut answer = String::new();
        client.stream.read_to_string(&mut answer).await.expect("a clean close");
        assert!(answer.starts_with("HTTP/1.1 413") && answer.ends_with("full"), "{answer}");
    }
}
