//! `request_buffering`.

use super::*;

const CHUNKED: &str = "transfer-encoding: chunked\r\n\r\n3\r\na=1\r\n";

/// Sends the start of a POST, and lets the gateway process it.
async fn begin_upload(body_bytes_max: u64, start: &str) -> Client {
    let mut rule = Arc::into_inner(rule(80)).expect("the only reference");
    rule.route.request_buffering = true;
    rule.route.body_bytes_max = Some(body_bytes_max);
    let mut client = Client::connect_to(|_, _| UpstreamAction::Respond(OK), Arc::new(rule)).await;
    client.send(&format!("POST /v1 HTTP/1.1\r\nhost: api.test\r\n{start}")).await;
    sleep(Duration::from_secs(1)).await;
    client
}

#[tokio::test(start_paused = true)]
async fn the_upstream_is_contacted_once_the_body_is_complete_and_gets_its_length() {
    for (start, rest) in [(CHUNKED, "4\r\n&b=2\r\n0\r\n\r\n"), ("content-length: 7\r\n\r\na=1", "&b=2")] {
        let mut client = begin_upload(7, start).await;
        assert_eq!(client.net.connections.load(Ordering::Relaxed), 0);

        assert_eq!(client.request(rest).await.1, "hi");
        let seen = &client.seen()[0];
        assert!(seen.contains("content-length: 7\r") && !seen.contains("chunked"), "{seen}");
        assert_eq!(client.gateway.metered_bodies.usage().used, 0);
    }
}

#[tokio::test(start_paused = true)]
async fn an_anonymous_upload_is_charged_to_its_address() {
    let client = begin_upload(7, CHUNKED).await;
    let owner = client.gateway.metered_bodies.usage().top.expect("the body is buffered").owner;
    assert!(owner.starts_with("address "), "{owner}");
}

#[tokio::test(start_paused = true)]
async fn no_part_of_a_rejected_body_reaches_the_upstream() {
    for (rest, status) in [("5\r\n&b=22\r\n", "413"), ("zz\r\n", "400"), ("", "408")] {
        let mut client = begin_upload(7, CHUNKED).await;
        let (head, _) = client.request(rest).await;
        assert!(head.starts_with(&format!("http/1.1 {status}")), "{head}");
        assert_eq!(client.net.connections.load(Ordering::Relaxed), 0);
    }
}

#[tokio::test(start_paused = true)]
async fn grpc_calls_and_bodies_beyond_the_buffer_are_streamed() {
    for start in
        [&format!("content-type: application/grpc\r\n{CHUNKED}"), "content-length: 100000000\r\n\r\na"]
    {
        assert_eq!(begin_upload(1 << 30, start).await.seen().len(), 1, "{start}");
    }
}
