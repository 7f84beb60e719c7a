//! What the first caller of an idempotent request gets, and what is stored for its retries.

use std::sync::LazyLock;

use super::callers::{Store, payment, route_of};
use super::*;

const EVENTS: &[&str] =
    &["HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n4\r\none \r\n", "3\r\ntwo\r\n", "0\r\n\r\n"];

async fn client_of(store: &Store, script: Script) -> Client {
    let route = "{name: v1, match: {path: /v1}, upstream: blue, access: public, idempotency_keys: {}}";
    store.client(script, route_of(&[route])).await
}

async fn read_until(client: &mut Client, end: &str) {
    let mut received = Vec::new();
    while !received.ends_with(end.as_bytes()) {
        received.push(client.stream.read_u8().await.expect("more of the response"));
    }
}

#[tokio::test(start_paused = true)]
async fn the_first_caller_gets_a_slow_response_as_it_arrives_and_a_retry_gets_all_of_it() {
    let mut client = client_of(&Store::at_protocol(12), |_, _| UpstreamAction::Pieces(EVENTS)).await;
    let begun = Instant::now();
    client.send(&payment("api.test", "")).await;
    read_until(&mut client, "one ").await;
    assert!(begun.elapsed() < Duration::from_secs(3), "before the upstream sends its second piece");
    assert_eq!(client.another().await.outcome(&payment("api.test", "")).await, "409");
    read_until(&mut client, "two\r\n0\r\n\r\n").await;
    assert_eq!(client.request(&payment("api.test", "")).await.1, "one two");
    assert_eq!(client.seen().len(), 1);
}

#[tokio::test(start_paused = true)]
async fn the_recording_continues_when_the_client_disconnects_during_the_response() {
    let mut client = client_of(&Store::at_protocol(12), |_, _| UpstreamAction::Pieces(EVENTS)).await;
    client.send(&payment("api.test", "")).await;
    read_until(&mut client, "one ").await;
    client.abort();
    sleep(Duration::from_secs(7)).await;
    assert_eq!(client.another().await.request(&payment("api.test", "")).await.1, "one two");
}

#[tokio::test(start_paused = true)]
async fn a_response_that_is_too_large_to_store_reaches_the_first_caller() {
    const BYTES: usize = 3 << 19;
    static LARGE: LazyLock<String> =
        LazyLock::new(|| format!("HTTP/1.1 200 OK\r\ncontent-length: {BYTES}\r\n\r\n{}", "x".repeat(BYTES)));
    let mut client = client_of(&Store::at_protocol(12), |_, _| UpstreamAction::Respond(LARGE.as_str())).await;
    assert_eq!(client.request(&payment("api.test", "")).await.1.len(), BYTES);
    let (head, body) = client.request(&payment("api.test", "")).await;
    assert!(head.starts_with("http/1.1 409") && body.contains("answer-not-kept"), "{head}{body}");
    assert_eq!(client.seen().len(), 1);
}

#[tokio::test(start_paused = true)]
async fn a_truncated_response_is_neither_replayed_nor_requested_again() {
    let script: Script =
        |_, _| UpstreamAction::RespondAndClose("HTTP/1.1 200 OK\r\ncontent-length: 9\r\n\r\nhi");
    let mut client = client_of(&Store::at_protocol(12), script).await;
    client.send(&payment("api.test", "")).await;
    let mut received = String::new();
    // The connection is aborted.
    let _ = client.stream.read_to_string(&mut received).await;
    assert_eq!(client.another().await.outcome(&payment("api.test", "")).await, "409");
    assert_eq!(client.seen().len(), 1);
}

#[tokio::test(start_paused = true)]
async fn a_request_that_the_upstream_did_not_process_can_be_retried() {
    fn then_ok(first: &'static str, connection: usize, request: usize) -> UpstreamAction {
        UpstreamAction::Respond(if connection + request == 0 { first } else { OK })
    }
    let cases: [(Script, [&str; 3]); 3] = [
        (
            |c, r| then_ok("HTTP/1.1 429 Later\r\ncontent-length: 2\r\n\r\nno", c, r),
            ["429", "200", "200 replayed"],
        ),
        (
            |c, r| then_ok("HTTP/1.1 503 Later\r\nretry-after: 1\r\ncontent-length: 0\r\n\r\n", c, r),
            ["503", "200", "200 replayed"],
        ),
        (
            |c, r| then_ok("HTTP/1.1 503 Failed\r\ncontent-length: 0\r\n\r\n", c, r),
            ["503", "503 replayed", "503 replayed"],
        ),
    ];

    for protocol in [11, 12] {
        for (script, outcomes) in cases {
            let mut client = client_of(&Store::at_protocol(protocol), script).await;
            for expected in outcomes {
                assert_eq!(client.outcome(&payment("api.test", "")).await, expected, "protocol {protocol}");
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_quoted_key_is_the_same_as_a_bare_one() {
    for protocol in [11, 12] {
        let mut client = client_of(&Store::at_protocol(protocol), |_, _| UpstreamAction::Respond(OK)).await;
        let bare = payment("api.test", "");
        assert_eq!(client.outcome(&bare.replace("key: 1", "key: \"1\"")).await, "200");
        assert_eq!(client.outcome(&bare).await, "200 replayed", "protocol {protocol}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_retry_with_another_credential_in_its_query_or_authentication_is_no_different_request() {
    let mut client = client_of(&Store::at_protocol(12), |_, _| UpstreamAction::Respond(OK)).await;
    let with_query = |query: &str| payment("api.test", "").replace("/v1", &format!("/v1?{query}"));

    assert_eq!(client.outcome(&with_query("access_token=a&eur=7")).await, "200");
    assert_eq!(client.outcome(&with_query("access_token=a&eur=7")).await, "200 replayed");
    assert_eq!(client.outcome(&with_query("access_token=b&eur=7")).await, "409");
    assert_eq!(client.outcome(&with_query("access_token=a&eur=8")).await, "422");

    let other_caller = with_query("access_token=a&eur=7").replace("host:", "authentication: bob\r\nhost:");
    assert_eq!(client.outcome(&other_caller).await, "409");
    assert_eq!(client.seen().len(), 1);
}
