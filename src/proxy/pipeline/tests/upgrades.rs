//! HTTP/1.1 protocol upgrades.

use super::*;

const HANDSHAKE: &str = "GET /v1/chat HTTP/1.1\r\nhost: api.test\r\nconnection: keep-alive, Upgrade\r\n\
                         upgrade: h2c, websocket\r\nsec-websocket-key: eA==\r\n\r\n";
const SWITCHED: &str = "HTTP/1.1 101 Switching Protocols\r\nconnection: Upgrade\r\nupgrade: websocket\r\n\
                        sec-websocket-accept: eQ==\r\n\r\n";

impl Client {
    /// Sends `first`, and returns the response head.
    async fn switch(&mut self, first: &str) -> String {
        self.send(first).await;
        read_head(&mut self.stream).await.expect("a response").to_ascii_lowercase()
    }

    async fn receives(&mut self, expected: &str) {
        let mut received = vec![0; expected.len()];
        self.stream.read_exact(&mut received).await.expect("the tunnel is open");
        assert_eq!(String::from_utf8(received).expect("text"), expected);
    }

    pub(crate) fn open_tunnels(&self) -> u64 {
        let tally = self.telemetry.tally();
        tally.tunnels_opened - tally.tunnels_closed
    }
}

#[tokio::test(start_paused = true)]
async fn bytes_go_both_ways_after_both_sides_have_agreed() {
    // given a client that sends data right after its handshake
    let mut client = Client::connect(|_, _| UpstreamAction::Echo(SWITCHED)).await;
    let head = client.switch(&format!("{HANDSHAKE}early")).await;

    // when the upstream accepts, then the client gets a 101 with the gateway's own hop-by-hop headers
    assert!(head.starts_with("http/1.1 101") && head.contains("sec-websocket-accept: eq==\r\n"), "{head}");
    assert!(head.contains("connection: upgrade\r\n") && head.contains("upgrade: websocket\r\n"), "{head}");
    assert!(head.contains("x-request-id: ") && !head.contains("content-length"), "{head}");
    let seen = client.seen().remove(0);
    assert!(seen.contains("connection: upgrade\r\n") && seen.contains("upgrade: websocket\r\n"), "{seen}");

    // and data flows both ways, including the early data
    client.receives("early").await;
    client.send("ping").await;
    client.receives("ping").await;
    assert_eq!(client.open_tunnels(), 1);

    // and a half-close is passed on, while the other direction stays open
    client.send("last").await;
    client.stream.shutdown().await.expect("the gateway listens");
    client.receives("last").await;
    assert!(client.is_closed().await);
    sleep(Duration::from_millis(10)).await;
    assert_eq!(client.open_tunnels(), 0);
    assert_eq!(client.telemetry.tally().tunnel_up_bytes, 13);
    assert_eq!(client.telemetry.tally().tunnel_down_bytes, 13);
    let summary = client.telemetry.summary();
    assert_eq!((summary.received, summary.admitted, summary.connections), (1, 1, 0));
}

#[tokio::test(start_paused = true)]
async fn malformed_data_before_an_upgrade_reaches_no_tunnel() {
    // given a client that sends invalid HTTP/1.1 before the upgrade is confirmed
    let mut client = Client::connect(|_, _| UpstreamAction::Echo(SWITCHED)).await;
    let head = client.switch(&format!("{HANDSHAKE}ear\nly")).await;
    // when the upstream accepts, then the connection is closed without further data
    assert!(head.starts_with("http/1.1 101"), "{head}");
    assert!(client.is_closed().await);
    assert_eq!(client.telemetry.tally().tunnel_up_bytes, 0);
}

#[tokio::test(start_paused = true)]
async fn early_data_in_a_large_buffer_reaches_the_tunnel() {
    // given pipelined requests that grow the read buffer, and then a handshake with 30 kB of early data
    let mut client = Client::connect(|_, _| UpstreamAction::Echo(SWITCHED)).await;
    let padded = format!("GET /other HTTP/1.1\r\nhost: api.test\r\nx: {}\r\n\r\n", "x".repeat(7_000));
    client.send(&format!("{}{HANDSHAKE}{}", padded.repeat(4), "x".repeat(30_000))).await;
    for _ in 0..4 {
        client.read_response().await;
    }
    // when the upstream accepts, then all of it is echoed
    let head = read_head(&mut client.stream).await.expect("a response");
    assert!(head.starts_with("HTTP/1.1 101"), "{head}");
    client.receives(&"x".repeat(30_000)).await;
}

#[tokio::test(start_paused = true)]
async fn an_upgrade_that_no_route_permits_stays_a_request() {
    for (edit, handshake) in [
        ("", HANDSHAKE.to_owned()),
        (", upgrades: [chat]", HANDSHAKE.to_owned()),
        (", upgrades: [websocket]", HANDSHAKE.replace("keep-alive, Upgrade", "keep-alive")),
    ] {
        let rule = public_route(&format!("match: {{path: /v1}}, upstream: blue{edit}"));
        let mut client = Client::connect_to(|_, _| UpstreamAction::Respond(OK), rule).await;
        // when it is sent twice on one connection
        for _ in 0..2 {
            let (head, _) = client.request(&handshake).await;
            // then the upstream sees requests without the upgrade
            assert!(head.starts_with("http/1.1 200"), "{head}");
            let seen = client.seen().pop().expect("the upstream got a request");
            assert!(!seen.contains("upgrade") && !seen.contains("connection: "), "{seen}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_declined_upgrade_is_an_ordinary_response() {
    // given an upstream that declines the upgrade
    let mut client = Client::connect(|_, _| UpstreamAction::Respond(OK)).await;
    for (path, status) in [("/v1/chat", "200"), ("/other", "404"), ("/v1/chat", "200")] {
        let (head, _) = client.request(&HANDSHAKE.replace("/v1/chat", path)).await;
        assert!(head.starts_with(&format!("http/1.1 {status}")), "{head}");
    }
    // and the upstream connection is reused too
    assert_eq!(client.net.connections.load(Ordering::Relaxed), 1);
}

#[tokio::test(start_paused = true)]
async fn an_upstream_may_switch_only_to_the_requested_protocol() {
    fn chats(_: usize, _: usize) -> UpstreamAction {
        UpstreamAction::Echo(
            "HTTP/1.1 101 Switching Protocols\r\nconnection: upgrade\r\nupgrade: chat\r\n\r\n",
        )
    }
    for (script, first) in [(chats as Script, HANDSHAKE), (|_, _| UpstreamAction::Echo(SWITCHED), GET)] {
        let mut client = Client::connect(script).await;
        let (head, body) = client.request(first).await;
        assert!(head.starts_with("http/1.1 502") && body.contains("upstream-broken"), "{head}{body}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_silent_tunnel_is_closed_on_time() {
    let mut client = Client::connect(|_, _| UpstreamAction::Echo(SWITCHED)).await;
    client.switch(HANDSHAKE).await;
    // given occasional traffic
    for _ in 0..3 {
        sleep(Duration::from_secs(290)).await;
        client.send("ping").await;
        client.receives("ping").await;
    }
    // when the traffic stops, then the tunnel closes after exactly its idle timeout
    let begin = Instant::now();
    assert!(client.is_closed().await);
    assert_eq!(begin.elapsed().as_secs(), 300);
}

#[tokio::test(start_paused = true)]
async fn a_tunnel_survives_a_drain_until_its_timeout() {
    // given a tunnel
    let mut client = Client::connect(|_, _| UpstreamAction::Echo(SWITCHED)).await;
    client.switch(HANDSHAKE).await;
    // when the node drains
    client.drain();
    sleep(Duration::from_secs(4)).await;
    // then the tunnel stays open, and so does its connection
    client.send("ping").await;
    client.receives("ping").await;
    assert_eq!(client.telemetry.summary().connections, 1);
    // until the drain timeout, when it is closed and counted
    client.abort();
    assert!(client.is_closed().await);
    sleep(Duration::from_millis(10)).await;
    assert_eq!(client.open_tunnels(), 0);
    assert_eq!(client.telemetry.tally().tunnels_opened, 1);
    assert_eq!(client.telemetry.tally().tunnel_up_bytes, 4);
}

#[tokio::test(start_paused = true)]
async fn tunnels_do_not_count_against_connections_max() {
    // given an upstream with `connections_max: 2`, when more tunnels are requested, then all are opened
    let client = Client::connect(|_, _| UpstreamAction::Echo(SWITCHED)).await;
    let mut tunnels = Vec::new();
    for _ in 0..4 {
        let mut tunnel = client.another().await;
        let head = tunnel.switch(HANDSHAKE).await;
        assert!(head.starts_with("http/1.1 101"), "{head}");
        tunnels.push(tunnel);
    }
}

#[tokio::test(start_paused = true)]
async fn a_route_overrides_the_idle_timeout_of_its_tunnels() {
    let rule =
        public_route("match: {path: /v1}, upstream: blue, upgrades: [websocket], stream_idle_timeout: 2h");
    let mut client = Client::connect_to(|_, _| UpstreamAction::Echo(SWITCHED), rule).await;
    client.switch(HANDSHAKE).await;
    let begin = Instant::now();
    assert!(client.is_closed().await);
    assert_eq!(begin.elapsed().as_secs(), 7_200);
}
