//! What a client sees when endpoints fail: retries, hedging, fallbacks and stale responses.

use config::action::Respond;
use config::upstream::{Balance, HashBy};
use router::policy::direct::Fallback;

use super::callers::behind_a_proxy;
use super::*;
use crate::upstream::pool::Traffic;

const FAILED: &str = "HTTP/1.1 500 Sorry\r\ncontent-length: 2\r\n\r\nno";

/// The usual route with two endpoints. Each connection goes to the next one.
fn two(change: impl FnOnce(&mut RouteRule)) -> Arc<RouteRule> {
    let mut rule = Arc::into_inner(rule(80)).expect("the only reference");
    let endpoints = vec![Endpoint::new("one.test", 80), Endpoint::new("two.test", 80)];
    rule.upstreams = Box::new([Arc::new(Upstream { endpoints, ..Upstream::clone(&rule.upstreams[0]) })]);
    change(&mut rule);
    Arc::new(rule)
}

/// The response status, and the number of requests that the endpoints received.
async fn outcome(script: Script, rule: Arc<RouteRule>, request: &str) -> (String, usize) {
    let mut client = Client::connect_to(script, rule).await;
    let (head, _) = client.request(request).await;
    (head["http/1.1 ".len()..][..3].to_owned(), client.seen().len())
}

#[tokio::test(start_paused = true)]
async fn a_safe_request_is_tried_elsewhere_and_no_other_is_sent_twice() {
    let first_fails: Script = |connection, _| {
        if connection == 0 { UpstreamAction::Respond(FAILED) } else { UpstreamAction::Respond(OK) }
    };
    let first_hangs_up: Script =
        |connection, _| if connection == 0 { UpstreamAction::HangUp } else { UpstreamAction::Respond(OK) };
    for script in [first_fails, first_hangs_up] {
        assert_eq!(outcome(script, two(|_| {}), GET).await, ("200".into(), 2));
    }
    assert_eq!(outcome(first_fails, two(|_| {}), POST).await, ("500".into(), 1));
    assert_eq!(outcome(first_hangs_up, two(|_| {}), POST).await, ("502".into(), 1));
    // unless the route is marked `idempotent`
    let harmless = || two(|rule| rule.route.idempotent = true);
    assert_eq!(outcome(first_fails, harmless(), POST).await, ("200".into(), 2));
}

#[tokio::test(start_paused = true)]
async fn an_unrepeatable_request_avoids_long_idle_connections() {
    let mut client = Client::connect(|_, _| UpstreamAction::Respond(OK)).await;
    for (idle_ms, request, connections) in [(0, GET, 1), (900, POST, 1), (1_100, GET, 1), (1_100, POST, 2)] {
        sleep(Duration::from_millis(idle_ms)).await;
        assert!(client.request(request).await.0.starts_with("http/1.1 200"));
        assert_eq!(
            client.net.connections.load(Ordering::Relaxed),
            connections,
            "{request} after {idle_ms} ms"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn a_connection_with_ntlm_or_negotiate_is_not_reused() {
    let mut client = Client::connect(|_, _| UpstreamAction::Respond(OK)).await;
    for (scheme, connections) in [("Bearer", 1), ("NTLM", 1), ("Negotiate", 2), ("Bearer", 3), ("Bearer", 3)]
    {
        client.request(&GET.replace("\r\n\r\n", &format!("\r\nauthorization: {scheme} YII\r\n\r\n"))).await;
        assert_eq!(client.net.connections.load(Ordering::Relaxed), connections, "{scheme}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_client_that_abandons_a_long_poll_is_counted_but_not_against_the_endpoint() {
    let rule = rule(80);
    let holds: Script = |_, _| UpstreamAction::RespondAfter(Duration::from_mins(1), OK);
    let first = Client::connect_to(holds, rule.clone()).await;
    for _ in 0..10 {
        let mut client = first.another().await;
        client.stream.write_all(GET.as_bytes()).await.expect("it listens");
        sleep(Duration::from_secs(2)).await;
        drop(client);
        sleep(Duration::from_millis(10)).await;
    }
    let endpoints = first.gateway.pool.endpoints(&rule.upstreams[0], Traffic::Requests);
    assert_eq!(endpoints.addresses()[0].report(first.gateway.pool.now()).failures, 0);
    let summary = first.telemetry.summary();
    assert_eq!((summary.received, summary.answered_4xx), (10, 10));
}

#[tokio::test(start_paused = true)]
async fn if_every_retry_fails_the_client_gets_the_first_response() {
    let script: Script = |connection, _| match connection {
        0 => UpstreamAction::Respond("HTTP/1.1 503 First\r\ncontent-length: 0\r\n\r\n"),
        _ => UpstreamAction::Respond(FAILED),
    };
    assert_eq!(outcome(script, two(|_| {}), GET).await, ("503".into(), 2));
    // and a single endpoint is not retried
    assert_eq!(outcome(|_, _| UpstreamAction::Respond(FAILED), rule(80), GET).await, ("500".into(), 1));
}

#[tokio::test(start_paused = true)]
async fn a_slow_request_times_out_once() {
    let slow: Script = |_, _| UpstreamAction::RespondAfter(Duration::from_mins(1), OK);
    let begun = Instant::now();
    assert_eq!(outcome(slow, two(|_| {}), GET).await, ("504".into(), 1));
    assert_eq!(begun.elapsed().as_secs(), 10);
}

#[tokio::test(start_paused = true)]
async fn a_timeout_is_retried_if_another_endpoint_has_served_the_path() {
    let second_hangs: Script = |connection, _| match connection {
        1 => UpstreamAction::RespondAfter(Duration::from_mins(1), OK),
        _ => UpstreamAction::Respond(OK),
    };
    let mut client = Client::connect_to(second_hangs, two(|_| {})).await;
    for _ in 0..2 {
        assert!(client.request(GET).await.0.starts_with("http/1.1 200"));
    }
    assert_eq!(client.seen().len(), 3);
}

#[tokio::test(start_paused = true)]
async fn a_request_with_affinity_is_not_retried_elsewhere_unless_loads_are_bounded() {
    let first_fails: Script =
        |connection, _| UpstreamAction::Respond(if connection == 0 { FAILED } else { OK });
    for (hash_balance_factor, status, requests) in [(None, "500", 1), (Some(150), "200", 2)] {
        let rule = two(|rule| {
            let balance = Balance::Hash(HashBy::Address);
            let upstream = Upstream::clone(&rule.upstreams[0]);
            rule.upstreams[0] = Arc::new(Upstream { balance, hash_balance_factor, ..upstream });
        });
        assert_eq!(outcome(first_fails, rule, GET).await, (status.into(), requests));
    }
}

#[tokio::test(start_paused = true)]
async fn a_session_moves_only_once_its_endpoint_has_failed_several_visitors() {
    let rule = two(|rule| {
        let balance = Balance::Hash(HashBy::Header("x-room".into()));
        rule.upstreams[0] = Arc::new(Upstream { balance, ..Upstream::clone(&rule.upstreams[0]) });
    });
    let mut client = Client::connect_at(|_, _| UpstreamAction::Respond(FAILED), rule, behind_a_proxy()).await;
    for visitor in [1, 1, 1, 1, 1, 1, 2, 3, 1] {
        let headers = format!("\r\nx-room: a\r\nx-forwarded-for: 203.0.113.{visitor}\r\n\r\n");
        client.request(&GET.replace("\r\n\r\n", &headers)).await;
    }

    let reached_one: Vec<bool> = client.seen().iter().map(|it| it.contains("host: one.test")).collect();
    assert_eq!(reached_one.iter().position(|it| *it != reached_one[0]), Some(8));
}

#[tokio::test(start_paused = true)]
async fn a_hedged_request_does_not_wait_for_a_silent_endpoint() {
    let script: Script = |connection, _| match connection {
        0 => UpstreamAction::RespondAfter(Duration::from_mins(1), OK),
        _ => UpstreamAction::Respond(OK),
    };
    let hedged = two(|rule| rule.route.hedge_after = Some(Duration::from_millis(50)));
    let begun = Instant::now();
    assert_eq!(outcome(script, hedged, GET).await, ("200".into(), 2));
    assert_eq!(begun.elapsed().as_millis(), 50);
}

#[tokio::test(start_paused = true)]
async fn a_fallback_replaces_an_upstream_failure() {
    let respond = Respond { status: 203, body: "later".into(), content_type: None };
    let rule = two(|rule| rule.fallback = Some(Box::new(Fallback::compile(&respond).expect("valid"))));
    let mut client = Client::connect_to(|_, _| UpstreamAction::HangUp, rule.clone()).await;
    let (head, body) = client.request(GET).await;
    assert!(head.starts_with("http/1.1 203") && body == "later", "{head}");
    // it is counted as an upstream failure
    assert_eq!(client.telemetry.summary().upstream_failed, 1);
    // and an endpoint's own error response is forwarded
    assert_eq!(outcome(|_, _| UpstreamAction::Respond(FAILED), rule, GET).await.0, "500");
}

#[tokio::test(start_paused = true)]
async fn a_stale_response_replaces_an_upstream_failure() {
    const GOOD: &str = "HTTP/1.1 200 OK\r\ncontent-type: text/css\r\ncontent-length: 4\r\n\r\ngood";
    let script: Script = |connection, request| match (connection, request) {
        (0, 0) => UpstreamAction::Respond(GOOD),
        (0, 1) => UpstreamAction::Respond(FAILED),
        _ => UpstreamAction::HangUp,
    };
    let rule = two(|rule| {
        rule.upstreams[0] = Arc::new(Upstream { retries_max: 0, ..Upstream::clone(&rule.upstreams[0]) });
        rule.route.stale_if_error = Some(Duration::from_mins(1));
    });
    let mut client = Client::connect_to(script, rule).await;

    for age in [None, Some("age: 5"), Some("age: 10")] {
        let (head, body) = client.request(GET).await;
        assert!(head.starts_with("http/1.1 200") && body == "good", "{head}");
        assert!(head.contains("content-type: text/css"), "{head}");
        match age {
            None => assert!(!head.contains("cache-status"), "{head}"),
            Some(age) => assert!(head.contains(age) && head.contains("fwd=stale"), "{head}"),
        }
        sleep(Duration::from_secs(5)).await;
    }

    // there is no stale response for an uncached or different request, nor after it has expired
    let other = GET.replace("\r\n\r\n", "\r\naccept-language: de\r\n\r\n");
    assert!(client.request(&other).await.0.starts_with("http/1.1 502"));
    sleep(Duration::from_secs(50)).await;
    let mut later = client.another().await;
    assert!(later.request(GET).await.0.starts_with("http/1.1 502"));
}

#[tokio::test(start_paused = true)]
async fn the_deadline_is_propagated_to_the_upstream() {
    let rule = two(|rule| {
        let upstream = Upstream::clone(&rule.upstreams[0]);
        rule.upstreams[0] = Arc::new(Upstream { deadline_header: Some("x-timeout-ms".into()), ..upstream });
        rule.route.timeout = Some(Duration::from_secs(12));
    });
    let script: Script = |connection, _| match connection {
        0 => UpstreamAction::RespondAfter(Duration::from_secs(3), FAILED),
        _ => UpstreamAction::Respond(OK),
    };
    let mut client = Client::connect_to(script, rule).await;
    assert!(client.request(GET).await.0.starts_with("http/1.1 200"));
    let message: Vec<_> = client.seen().iter().map(|it| it.contains("x-timeout-ms: 12000")).collect();
    assert_eq!(message, [true, false]);
    assert!(client.seen()[1].contains("x-timeout-ms: 9000"), "{}", client.seen()[1]);
}
