//! How long a request holds its concurrency slot, and what happens when the slot expires.

use super::*;
use crate::pipeline::tests::callers::payment;

const ONE_SLOT: &str = "q: {key: all, concurrent: 1, wait: 1s}";
const ROUTE: &str =
    "upstream: blue, quotas: [q], upgrades: [websocket], timeout: 1m, stream_idle_timeout: 1m";
const REJECTED: &str = "429 concurrency-exceeded";

const STREAM: &str = "HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n2\r\nhi\r\n";
const UPGRADE: &str =
    "GET /v1 HTTP/1.1\r\nhost: api.test\r\nconnection: upgrade\r\nupgrade: websocket\r\n\r\n";
const SWITCHED: &str =
    "HTTP/1.1 101 Switching Protocols\r\nconnection: upgrade\r\nupgrade: websocket\r\n\r\n";

/// Requests that stay open on the first upstream connection: before the head, in the body, and as a tunnel.
const OPEN_REQUESTS: [(&str, Script); 3] =
    [
        (GET, |connection, _| {
            if connection == 0 { UpstreamAction::RespondAfter(WEEK, OK) } else { UpstreamAction::Respond(OK) }
        }),
        (GET, |connection, _| UpstreamAction::Respond(if connection == 0 { STREAM } else { OK })),
        (
            UPGRADE,
            |connection, _| {
                if connection == 0 { UpstreamAction::Echo(SWITCHED) } else { UpstreamAction::Respond(OK) }
            },
        ),
    ];

#[tokio::test(start_paused = true)]
async fn a_slot_is_held_until_the_client_leaves_and_is_reused_after_a_complete_response() {
    for (request, script) in OPEN_REQUESTS {
        let fixture = Fixture::public(ONE_SLOT, ROUTE, script).await;
        let holder = fixture.begin(request).await;
        sleep(A_WHILE).await;
        assert_eq!(fixture.outcome(GET).await, REJECTED);
        drop(holder);
        let left_at = Instant::now();
        assert_eq!(fixture.outcome(GET).await, "200");
        // The upstream of a cancelled request gets time to notice the close. A tunnel is closed by both
        // sides.
        assert!(request == UPGRADE || left_at.elapsed() >= Duration::from_millis(100));
        for _ in 0..3 {
            assert_eq!(fixture.outcome(GET).await, "200");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn an_exchange_ends_when_its_node_loses_the_slot() {
    for ((request, script), expected) in
        OPEN_REQUESTS.into_iter().zip(["503 slot-expired", "200 slot-expired", "101"])
    {
        let fixture = Fixture::public(ONE_SLOT, ROUTE, script).await;
        let mut holder = fixture.begin(&request.replace("\r\n\r\n", "\r\nconnection: close\r\n\r\n")).await;
        fixture.ledger.disconnect();
        let closed = tokio::time::timeout(Duration::from_secs(6), holder.stream.read_to_end(&mut Vec::new()))
            .await
            .is_ok();
        assert!(closed, "{expected}");
        assert_eq!(fixture.log(), [expected]);
    }
}

#[tokio::test(start_paused = true)]
async fn an_idempotent_request_keeps_its_slot_after_its_client_leaves() {
    let script: Script = |_, _| UpstreamAction::RespondAfter(Duration::from_secs(5), OK);
    let fixture = Fixture::public(ONE_SLOT, &format!("{ROUTE}, idempotency_keys: {{}}"), script).await;
    drop(fixture.begin(&payment("api.test", "")).await);
    sleep(Duration::from_secs(2)).await;
    assert_eq!(fixture.outcome(GET).await, REJECTED);
    sleep(A_WHILE).await;
    assert_eq!(fixture.outcome(GET).await, "200");
}

#[tokio::test(start_paused = true)]
async fn a_route_with_a_concurrency_limit_is_not_hedged() {
    for (quota, is_hedged) in [(ONE_SLOT, false), ("q: {key: all, limit: 5, period: day}", true)] {
        let fixture = Fixture::public(quota, "upstream: blue, quotas: [q], hedge_after: 10ms", |_, _| {
            UpstreamAction::HangUp
        })
        .await;
        assert_eq!(fixture.rule().route.hedge_after.is_some(), is_hedged, "{quota}");
    }
}
