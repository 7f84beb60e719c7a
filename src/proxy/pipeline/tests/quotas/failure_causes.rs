//! A client pays for the failures that it causes, and not for an endpoint that hangs.

use super::*;
use crate::upstream::pool::Traffic;

const MONTHLY: &str = "q: {key: all, limit: 1000, period: month}";
const FIXED: &str = "quotas: [{quota: q, cost: 5}]";
const LATE: &str = "quotas: [{quota: q, cost: {reserve: 8, settle: {header: x-cost}}}]";

const SECOND: Duration = Duration::from_secs(1);
const COSTS_3: &str = "HTTP/1.1 200 OK\r\nx-cost: 3\r\ncontent-length: 2\r\n\r\nhi";
const TIMED_OUT: &str = "HTTP/1.1 504 X\r\ncontent-length: 0\r\n\r\n";
const DEADLINE_EXCEEDED: &str = "HTTP/1.1 200 OK\r\ngrpc-status: 4\r\ncontent-length: 0\r\n\r\n";

const NEEDS_3_S: Script = |_, _| UpstreamAction::RespondAfter(Duration::from_secs(3), COSTS_3);
const HANGS: Script = |_, _| UpstreamAction::RespondAfter(WEEK, COSTS_3);

fn with_headers(headers: &str) -> String {
    GET.replacen("\r\n", &format!("\r\n{headers}\r\n"), 1)
}

fn with_deadline(timeout: &str) -> String {
    with_headers(&format!("content-type: application/grpc+json\r\ngrpc-timeout: {timeout}"))
}

async fn fixture(keys: &str, script: Script) -> Fixture {
    Fixture::public(MONTHLY, &format!("upstream: blue, {keys}"), script).await
}

/// Begins a `POST`, and holds back the last byte of its body.
async fn begin_upload(fixture: &Fixture) -> Client {
    fixture.begin(&POST[..POST.len() - 1]).await
}

#[tokio::test(start_paused = true)]
async fn a_client_pays_for_the_work_that_its_own_deadline_cuts_short() {
    for (keys, cost) in [(FIXED, 5), (LATE, 3)] {
        for (timeout, timeout_ms) in [("1n", 0), ("150m", 150), ("2S", 2_000)] {
            let fixture = fixture(keys, NEEDS_3_S).await;
            for _ in 0..2 {
                let mut client = fixture.client.another().await;
                let sent_at = Instant::now();
                let (head, _) = client.request(&with_deadline(timeout)).await;
                assert!(head.contains("grpc-status: 4\r\n"), "{head}");
                assert!(sent_at.elapsed().as_millis().abs_diff(timeout_ms) < 100, "{keys}, {timeout}");
            }

            let booked = fixture.booked().await;
            let served = fixture.client.seen().len() as u64;
            assert!(booked[0] >= served * cost && booked[1] == 0, "{keys}, {timeout}: {booked:?}");
            assert_eq!(fixture.log().len(), 2, "each request is logged once");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn an_error_that_the_service_sends_at_the_clients_deadline_is_not_refunded() {
    const AT_1_S: [Script; 2] = [
        |_, _| UpstreamAction::RespondAfter(SECOND, TIMED_OUT),
        |_, _| UpstreamAction::RespondAfter(SECOND, DEADLINE_EXCEEDED),
    ];
    for script in AT_1_S {
        for (request, used) in [
            (with_deadline("1050m"), 5),
            (with_deadline("1H\r\ngrpc-timeout: 1S"), 5),
            (with_deadline("+0000001000m"), 5),
            (with_headers("connect-timeout-ms: 1000"), 5),
            (with_deadline("5S"), 0),
            (GET.to_owned(), 0),
        ] {
            let fixture = fixture(FIXED, script).await;
            let _client = fixture.begin(&request).await;
            assert_eq!(fixture.booked().await, [used, 0, 0], "{request}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_client_that_gives_up_does_not_pay_for_an_endpoint_that_hangs() {
    for disconnects in [false, true] {
        let fixture = fixture(FIXED, HANGS).await;
        for _ in 0..6 {
            let client = fixture.begin(&with_deadline(if disconnects { "1H" } else { "4S" })).await;
            sleep(4 * SECOND).await;
            drop(client);
        }

        assert_eq!(fixture.booked().await, [0, 0, 0], "disconnects: {disconnects}");
        let line = if disconnects { "499 client-left q=0+0" } else { "504 upstream-slow q=0+0" };
        assert_eq!(fixture.log(), [line; 6]);
    }
}

#[tokio::test(start_paused = true)]
async fn a_service_that_honours_deadlines_gets_one_request_without_one_if_it_may_hang() {
    // The first request fails at its deadline. Without a deadline, the second one hangs.
    let script: Script = |connection, _| match connection {
        0 => UpstreamAction::RespondAfter(Duration::from_millis(2_010), DEADLINE_EXCEEDED),
        _ => UpstreamAction::RespondAfter(WEEK, OK),
    };
    let fixture = fixture(FIXED, script).await;
    for _ in 0..2 {
        fixture.outcome(&with_deadline("2S")).await;
        sleep(SECOND).await;
    }

    let has_deadline = fixture.client.seen().into_iter().map(|head| head.contains("grpc-timeout"));
    assert_eq!(Vec::from_iter(has_deadline), [true, false]);
    assert_eq!(fixture.booked().await, [0, 0, 0]);
}

#[tokio::test(start_paused = true)]
async fn a_request_that_hangs_alone_does_not_make_others_free() {
    let script: Script = |connection, _| match connection {
        0 => UpstreamAction::RespondAfter(WEEK, OK),
        _ => UpstreamAction::RespondAfter(SECOND, OK),
    };
    let fixture = fixture(FIXED, script).await;
    fixture.outcome(&with_deadline("2S")).await;
    assert_eq!(fixture.outcome(GET).await, "200");

    sleep(SECOND).await;
    assert_eq!(fixture.log(), ["200 q=5+0", "504 upstream-slow q=5+0"]);
}

#[tokio::test(start_paused = true)]
async fn an_abandoned_request_does_not_hold_the_only_connection() {
    let script: Script = |connection, _| match connection {
        0 => UpstreamAction::RespondAfter(WEEK, OK),
        _ => UpstreamAction::Respond(OK),
    };
    let fixture = Fixture::public(MONTHLY, &format!("upstream: single, {FIXED}"), script).await;
    fixture.outcome(&with_deadline("2S")).await;

    assert_eq!(fixture.outcome(GET).await, "200");
}

#[tokio::test(start_paused = true)]
async fn a_hang_is_evidence_only_for_its_own_operation() {
    // The long poll hangs, and the other requests would take 3 s.
    let script: Script = |connection, _| match connection {
        0 => UpstreamAction::RespondAfter(WEEK, OK),
        _ => UpstreamAction::RespondAfter(Duration::from_secs(3), OK),
    };
    for other in [with_deadline("1S").replace("/v1/a", "/v1/send"), with_deadline("1S").replace("GET", "PUT")]
    {
        let fixture = fixture(FIXED, script).await;
        assert_eq!(fixture.outcome(GET).await, "504 upstream-slow");
        fixture.outcome(&other).await;
        assert_eq!(fixture.booked().await, [5, 0, 0], "{other}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_health_page_that_responds_does_not_hide_a_hang() {
    let script: Script = |connection, _| match connection {
        0 => UpstreamAction::RespondAfter(WEEK, OK),
        _ => UpstreamAction::Respond(OK),
    };
    let fixture = fixture(FIXED, script).await;
    fixture.outcome(&with_deadline("2S")).await;
    sleep(5 * SECOND).await;
    assert_eq!(fixture.outcome(&GET.replace("/v1/a", "/v1/health")).await, "200");

    fixture.booked().await;
    assert_eq!(fixture.log(), ["200 q=5+0", "504 upstream-slow q=0+0"]);
}

#[tokio::test(start_paused = true)]
async fn a_late_cost_is_billed_if_the_service_acts_on_a_broken_upload() {
    let rejects: Script = |_, _| UpstreamAction::RespondAfter(SECOND, TIMED_OUT);
    for (script, booked) in [(NEEDS_3_S, [3, 0, 0]), (rejects, [0, 8, 0]), (HANGS, [0, 8, 0])] {
        let fixture = fixture(LATE, script).await;
        drop(begin_upload(&fixture).await);
        assert_eq!((fixture.booked().await, fixture.booked_row().await.waived), (booked, 0));
    }
}

#[tokio::test(start_paused = true)]
async fn with_cancel_a_request_is_settled_as_soon_as_its_client_gives_up() {
    let fixture = fixture(&format!("{FIXED}, on_disconnect: cancel"), HANGS).await;
    fixture.outcome(&with_deadline("2S")).await;
    sleep(SECOND).await;
    assert_eq!(fixture.log(), ["504 upstream-slow q=5+0"]);

    // A patient client shows the hang.
    assert_eq!(fixture.outcome(GET).await, "504 upstream-slow");
    fixture.outcome(&with_deadline("2S")).await;
    assert_eq!(fixture.booked().await, [5, 0, 0]);
}

#[tokio::test(start_paused = true)]
async fn a_slow_upload_is_billed_unless_the_endpoint_hangs() {
    // This service counts its 6 s from the request's head.
    const NEEDS_6_S: Script = |_, _| UpstreamAction::RespondAfter(Duration::from_secs(6), COSTS_3);
    for (keys, script, status, booked) in [
        (FIXED.to_owned(), NEEDS_6_S, "504", [5, 0, 0]),
        (format!("{FIXED}, request_buffering: true"), NEEDS_3_S, "504", [5, 0, 0]),
        (FIXED.to_owned(), HANGS, "504", [0, 0, 0]),
        (LATE.to_owned(), NEEDS_6_S, "200", [3, 0, 0]),
        (format!("{LATE}, request_buffering: true"), NEEDS_3_S, "200", [3, 0, 0]),
    ] {
        let fixture = fixture(&format!("timeout: 4s, {keys}"), script).await;
        let mut client = begin_upload(&fixture).await;
        sleep(3 * SECOND).await;

        let (head, _) = client.request("i").await;
        assert_eq!((&head[9..12], fixture.booked().await), (status, booked), "{keys}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_fixed_cost_is_billed_if_the_upload_never_ends() {
    let fails: Script = |_, _| UpstreamAction::RespondAfter(Duration::from_secs(2), TIMED_OUT);
    for (keys, script, disconnects) in
        [("", NEEDS_3_S, true), ("", HANGS, false), (", timeout: 2s", NEEDS_3_S, false), ("", fails, false)]
    {
        let fixture = fixture(&format!("{FIXED}{keys}"), script).await;
        let mut client = Some(begin_upload(&fixture).await);
        client.take_if(|_| disconnects);
        assert_eq!(fixture.booked().await, [5, 0, 0], "{keys}, disconnects: {disconnects}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_response_that_breaks_while_its_upload_is_stalled_is_not_waived() {
    const ONLY_HEAD: &[&str] = &["HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n", "invalid\r\n"];
    for (is_stalled, waived) in [(true, 0), (false, 8)] {
        let fixture = fixture(LATE, |_, _| UpstreamAction::Pieces(ONLY_HEAD)).await;
        let _client = if is_stalled { begin_upload(&fixture).await } else { fixture.begin(POST).await };

        let row = fixture.booked_row().await;
        assert_eq!((row.lost, row.waived), (8, waived));
    }
}

#[tokio::test(start_paused = true)]
async fn an_error_that_the_client_has_caused_does_not_count_against_the_endpoint() {
    for (request, failures) in [(with_headers("connect-timeout-ms: 1000"), 0), (GET.to_owned(), 1)] {
        let fixture = fixture(FIXED, |_, _| UpstreamAction::RespondAfter(SECOND, TIMED_OUT)).await;
        assert_eq!(fixture.outcome(&request).await, "504");

        let endpoints =
            fixture.client.gateway.pool.endpoints(&fixture.rule().upstreams[0], Traffic::Requests);
        assert_eq!(endpoints.addresses()[0].failure_count(), failures);
    }
}
