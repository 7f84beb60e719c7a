//! What is billed, lost and refunded, however an exchange ends.

use std::assert_matches;

use super::*;
use crate::pipeline::tests::callers::payment;

const MONTHLY: &str = "q: {key: all, limit: 1000, period: month}";
const FIXED: &str = "quotas: [{quota: q, cost: 5}]";
const LATE: &str = "quotas: [{quota: q, cost: {reserve: 8, settle: {header: x-cost}}}]";

const COSTS_3: &str = "HTTP/1.1 200 OK\r\nx-cost: 3\r\ncontent-length: 2\r\n\r\nhi";
const STREAM_COSTS_3: &[&str] = &[
    "HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n2\r\nhi\r\n",
    "2\r\nho\r\n",
    "0\r\nx-cost: 3\r\n\r\n",
];
const LATE_STREAM_COSTS_3: &[&str] = &["", STREAM_COSTS_3[0], STREAM_COSTS_3[2]];
const SECOND: Duration = Duration::from_secs(1);

#[tokio::test(start_paused = true)]
async fn the_response_decides_what_is_used_and_lost() {
    let cases: [(Script, [u64; 2], [u64; 2]); 9] = [
        (|_, _| UpstreamAction::Respond(COSTS_3), [5, 0], [3, 0]),
        (|_, _| UpstreamAction::Pieces(STREAM_COSTS_3), [5, 0], [3, 0]),
        (
            |_, _| UpstreamAction::Respond("HTTP/1.1 204 No Content\r\nx-cost: 2000\r\n\r\n"),
            [5, 0],
            [2000, 0],
        ),
        (|_, _| UpstreamAction::Respond(OK), [5, 0], [0, 8]),
        (|_, _| UpstreamAction::Respond("HTTP/1.1 204 No Content\r\nx-cost: -1\r\n\r\n"), [5, 0], [0, 8]),
        (
            |_, _| UpstreamAction::Respond("HTTP/1.1 500 Oops\r\nx-cost: 3\r\ncontent-length: 0\r\n\r\n"),
            [0, 0],
            [0, 0],
        ),
        (|_, _| UpstreamAction::RespondAndClose(STREAM_COSTS_3[0]), [5, 0], [0, 8]),
        (|_, _| UpstreamAction::HangUp, [0, 0], [0, 8]),
        (|_, _| UpstreamAction::RespondAfter(WEEK, COSTS_3), [0, 0], [0, 8]),
    ];

    for (number, (script, fixed, late)) in cases.into_iter().enumerate() {
        for (cost, [used, lost]) in [(FIXED, fixed), (LATE, late)] {
            let fixture = Fixture::public(MONTHLY, &format!("upstream: blue, {cost}"), script).await;
            let _client = fixture.begin(POST).await;
            assert_eq!(fixture.booked().await, [used, lost, 0], "case {number}, {cost}");
            let log = fixture.log();
            assert_matches!(&log[..], [line] if line.ends_with(&format!("q={used}+{lost}")));
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_request_that_reaches_no_upstream_is_not_billed() {
    let script: Script = |_, _| UpstreamAction::Respond(OK);
    let unreachable =
        Fixture::public(MONTHLY, &format!("upstream: dead, refund_on: [], {LATE}"), script).await;
    assert_eq!(unreachable.outcome(GET).await, "502 upstream-unreachable");
    assert_eq!(unreachable.booked().await, [0, 0, 0]);

    let split = "split: {by: request, branches: [{upstream: blue, weight: 0}, {status: 500, weight: 1}]}";
    let invalid = Fixture::public(MONTHLY, &format!("{split}, refund_on: [], {FIXED}"), script).await;
    assert_eq!(invalid.outcome(GET).await, "500 no-backend");
    assert_eq!(invalid.booked().await, [0, 0, 0]);

    let replayed =
        Fixture::public(MONTHLY, &format!("upstream: blue, idempotency_keys: {{}}, {FIXED}"), script).await;
    for _ in 0..3 {
        assert_eq!(replayed.outcome(&payment("api.test", "")).await, "200");
    }
    assert_eq!(replayed.booked().await, [5, 0, 0]);

    let route =
        format!("{{name: v1, match: {{path: /v1}}, upstream: blue, access: {{issuers: [dev]}}, {FIXED}}}");
    let protected = Fixture::start(&format!("quotas: {{{MONTHLY}}}\nroutes: [{route}]"), script).await;
    assert_eq!(protected.outcome(GET).await, "401 no-token");
    assert_eq!(protected.booked().await, [0, 0, 0]);

    let direct =
        Fixture::public(MONTHLY, &format!("respond: {{status: 200, body: hi}}, {FIXED}"), script).await;
    assert_eq!(direct.outcome(GET).await, "200");
    assert_eq!(direct.booked().await, [5, 0, 0], "the route's own response is a service");
}

#[tokio::test(start_paused = true)]
async fn a_disconnect_does_not_avoid_a_late_cost() {
    let before_head: Script = |_, _| UpstreamAction::RespondAfter(SECOND, COSTS_3);
    let during_body: Script = |_, _| UpstreamAction::Pieces(STREAM_COSTS_3);
    let before_both: Script = |_, _| UpstreamAction::Pieces(LATE_STREAM_COSTS_3);
    for (script, cancelled) in [(before_head, [0, 8, 0]), (during_body, [8, 0, 0]), (before_both, [0, 8, 0])]
    {
        for (route, expected) in [
            (LATE.to_owned(), [3, 0, 0]),
            (format!("{LATE}, on_disconnect: cancel"), cancelled),
            (FIXED.to_owned(), [5, 0, 0]),
        ] {
            let fixture = Fixture::public(MONTHLY, &format!("upstream: blue, {route}"), script).await;
            drop(fixture.begin(GET).await);
            assert_eq!(fixture.booked().await, expected, "{route}");
            let log = fixture.log();
            assert_matches!(&log[..], [line] if line.contains("client-left"));
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_stream_that_its_client_ends_after_data_is_billed_its_reservation() {
    const WITHOUT_COST: &[&str] = &[STREAM_COSTS_3[0], STREAM_COSTS_3[1], "0\r\n\r\n"];
    let endless: Script = |_, _| UpstreamAction::Respond(STREAM_COSTS_3[0]);
    let without_cost: Script = |_, _| UpstreamAction::Pieces(WITHOUT_COST);
    let with_deadline = GET.replacen("\r\n", "\r\nconnect-timeout-ms: 100\r\n", 1);
    let billed = [8, 0, 0];
    let lost = [0, 8, 0];

    let cases = [
        ("the upstream is silent after a disconnect", GET, "", endless, true, billed),
        ("the upstream is silent for a patient client", GET, "", endless, false, lost),
        ("the upstream omits the cost after a disconnect", GET, "", without_cost, true, lost),
        (
            "the upstream stops at the deadline",
            &with_deadline,
            ", on_disconnect: cancel",
            without_cost,
            false,
            billed,
        ),
    ];
    for (case, request, keys, script, disconnects, expected) in cases {
        let fixture = Fixture::public(MONTHLY, &format!("upstream: blue, {LATE}{keys}"), script).await;
        let client = fixture.begin(request).await;
        if disconnects {
            drop(client);
        }
        sleep(Duration::from_mins(20)).await;
        assert_eq!(fixture.booked().await, expected, "{case}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_stream_that_its_client_makes_fail_after_data_is_billed_its_reservation() {
    const START: &str = STREAM_COSTS_3[0];
    const INVALID: Script = |_, _| UpstreamAction::Pieces(&[START, "0\r\ngrpc-status: 3\r\n\r\n"]);
    const INTERNAL: Script = |_, _| UpstreamAction::Pieces(&[START, "0\r\ngrpc-status: 13\r\n\r\n"]);
    const UNAVAILABLE: Script = |_, _| UpstreamAction::Pieces(&[START, "0\r\ngrpc-status: 14\r\n\r\n"]);
    const WITH_COST: Script =
        |_, _| UpstreamAction::Pieces(&[START, "0\r\ngrpc-status: 3\r\nx-cost: 3\r\n\r\n"]);
    const BROKEN: Script = |_, _| UpstreamAction::Pieces(&[START, "no chunk\r\n"]);
    const SUCCESS: Script = |_, _| UpstreamAction::Pieces(&[START, "0\r\ngrpc-status: 0\r\n\r\n"]);
    let billed = [8, 0, 0];
    let lost = [0, 8, 0];

    for (case, script, if_complete, if_streamed) in [
        ("INVALID_ARGUMENT", INVALID, billed, billed),
        ("INTERNAL", INTERNAL, lost, billed),
        ("a broken body", BROKEN, lost, billed),
        ("UNAVAILABLE", UNAVAILABLE, lost, lost),
        ("OK", SUCCESS, lost, lost),
        ("a reported cost", WITH_COST, [3, 0, 0], [3, 0, 0]),
    ] {
        // A streaming client sends its last byte after the response has begun.
        for (late_bytes, expected) in [(0, if_complete), (1, if_streamed)] {
            let fixture = Fixture::public(MONTHLY, &format!("upstream: blue, {LATE}"), script).await;
            let (early, late) = POST.split_at(POST.len() - late_bytes);
            let mut client = fixture.begin(early).await;
            client.send(late).await;
            assert_eq!(fixture.booked().await, expected, "{case}, {late_bytes} late bytes");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn requests_beyond_the_share_of_detached_ones_are_cancelled() {
    let script: Script = |_, _| UpstreamAction::RespondAfter(SECOND, COSTS_3);
    let fixture = Fixture::public(MONTHLY, &format!("upstream: blue, {LATE}"), script).await;
    for _ in 0..3 {
        drop(fixture.begin(GET).await);
    }
    sleep(Duration::from_millis(1)).await;
    assert_eq!(fixture.log(), ["499 client-left q=0+8"]);
    // A graceful shutdown waits for the other two.
    fixture.client.gateway.detached.finished().await;
    assert_eq!(fixture.log().len(), 3);
    assert_eq!(fixture.booked().await, [6, 8, 0]);
}

#[tokio::test(start_paused = true)]
async fn a_token_bucket_gets_back_what_a_request_did_not_use() {
    let quotas = format!("q: {{key: all, limit: {BUCKET}}}");
    let fixture = Fixture::public(&quotas, &format!("upstream: blue, {LATE}"), |_, _| {
        UpstreamAction::Respond("HTTP/1.1 200 OK\r\nx-cost: 1\r\ncontent-length: 0\r\n\r\n")
    })
    .await;
    // Of 10 tokens, each request needs 8 and uses 1.
    for expected in ["200", "200", "200", "429 over-quota"] {
        assert_eq!(fixture.outcome(GET).await, expected);
    }
}

#[tokio::test(start_paused = true)]
async fn buckets_and_accounts_are_charged_together_or_not_at_all() {
    let configuration = format!(
        "quotas: {{monthly: {{key: all, limit: 20, period: month}}, \
         small: {{key: route, limit: 2, period: month}}, rate: {{key: tenant, limit: {BUCKET}}}}}\n\
         routes:\n\
         - {{name: v1, match: {{path: /v1}}, upstream: blue, access: {{issuers: [dev]}}, \
         quotas: [monthly, rate]}}\n\
         - {{name: v2, match: {{path: /v2}}, upstream: blue, access: {{issuers: [dev]}}, \
         quotas: [monthly, rate, small]}}"
    );
    let fixture = Fixture::start(&configuration, |_, _| UpstreamAction::Respond(OK)).await;
    // Requests that an account rejects spend no tokens, and those that the bucket rejects are not billed.
    for (path, admitted, rejection) in [("/v2", 2, "429 quota-exhausted"), ("/v1", 8, "429 over-quota")] {
        for number in 0..admitted + 3 {
            let expected = if number < admitted { "200" } else { rejection };
            assert_eq!(fixture.outcome(&get_as("acme", path)).await, expected, "{path}, request {number}");
        }
    }
    assert_eq!(fixture.booked().await, [10, 0, 0]);
}

#[tokio::test(start_paused = true)]
async fn a_client_error_or_a_redirect_is_free_unless_it_reports_a_cost() {
    const NOT_FOUND: Script = |_, _| UpstreamAction::Respond("HTTP/1.1 404 X\r\ncontent-length: 2\r\n\r\nno");
    const IN_HEADER: &str = "HTTP/1.1 422 X\r\nx-cost: 2.9999999999999996\r\ncontent-length: 0\r\n\r\n";
    const IN_TRAILER: &str = "HTTP/1.1 400 X\r\ntransfer-encoding: chunked\r\n\r\n0\r\nx-cost: 3.0\r\n\r\n";
    const GRPC_ERROR: &str =
        "HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n0\r\ngrpc-status: 3\r\n\r\n";
    let cases: [(&str, &str, Script, [u64; 2]); 8] = [
        ("GET", "", NOT_FOUND, [0, 0]),
        ("GET", ", refund_on: [429]", NOT_FOUND, [0, 0]),
        ("GET", ", refund_on: []", NOT_FOUND, [0, 8]),
        ("GET", "", |_, _| UpstreamAction::Respond("HTTP/1.1 304 X\r\n\r\n"), [0, 0]),
        ("HEAD", "", |_, _| UpstreamAction::Respond("HTTP/1.1 200 OK\r\n\r\n"), [0, 0]),
        ("GET", "", |_, _| UpstreamAction::Respond(GRPC_ERROR), [0, 0]),
        ("GET", "", |_, _| UpstreamAction::Respond(IN_HEADER), [3, 0]),
        ("GET", "", |_, _| UpstreamAction::Respond(IN_TRAILER), [3, 0]),
    ];

    for (number, (method, keys, script, [used, lost])) in cases.into_iter().enumerate() {
        let fixture = Fixture::public(MONTHLY, &format!("upstream: blue, {LATE}{keys}"), script).await;
        let _client = fixture.begin(&GET.replace("GET", method)).await;
        assert_eq!(fixture.booked().await, [used, lost, 0], "case {number}");
    }

    let mut fixture = Fixture::public(MONTHLY, &format!("upstream: blue, {LATE}"), NOT_FOUND).await;
    let (head, _) = fixture.client.request(GET).await;
    assert!(head.contains(";r=1000;"), "{head}");
}

#[tokio::test(start_paused = true)]
async fn a_loss_is_waived_only_if_the_upstream_fails_before_it_delivers_anything() {
    const SILENT: Script = |_, _| UpstreamAction::RespondAfter(WEEK, COSTS_3);
    const ONLY_HEAD: &str = "HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n";
    let impatient = GET.replacen("\r\n", "\r\ncontent-type: application/grpc\r\ngrpc-timeout: 1S\r\n", 1);
    let cases: [(&str, &str, Script, u64); 9] = [
        (POST, "", |_, _| UpstreamAction::HangUp, 8),
        (POST, "", SILENT, 8),
        (POST, "", |_, _| UpstreamAction::RespondAndClose(ONLY_HEAD), 8),
        (POST, "", |_, _| UpstreamAction::RespondAndClose(STREAM_COSTS_3[0]), 0),
        (POST, "", |_, _| UpstreamAction::Respond(OK), 0),
        (POST, ", refund_on: [502]", SILENT, 0),
        (POST, ", refund_on: []", |_, _| UpstreamAction::RespondAndClose(ONLY_HEAD), 0),
        (&impatient, "", SILENT, 8),
        (&impatient, ", on_disconnect: cancel", SILENT, 0),
    ];
    for (number, (request, keys, script, waived)) in cases.into_iter().enumerate() {
        let fixture = Fixture::public(MONTHLY, &format!("upstream: blue, {LATE}{keys}"), script).await;
        let _client = fixture.begin(request).await;
        let row = fixture.booked_row().await;
        assert_eq!((row.lost, row.waived, row.remaining), (8, waived, Some(992 + waived)), "case {number}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_closed_connection_is_waived_only_after_the_drain_timeout() {
    for (drain_timeout, waived) in [(WEEK, 0), (Duration::ZERO, 8)] {
        let route = format!("upstream: blue, {LATE}, on_disconnect: cancel");
        let fixture =
            Fixture::public(MONTHLY, &route, |_, _| UpstreamAction::RespondAfter(WEEK, COSTS_3)).await;
        let client = fixture.begin(GET).await;

        let deadline = tokio::time::Instant::now() + drain_timeout;
        fixture.client.gateway.observers.drain_deadline.get_or_init(|| deadline);
        drop(client);

        let row = fixture.booked_row().await;
        assert_eq!((row.lost, row.waived), (8, waived));
    }
}

#[tokio::test(start_paused = true)]
async fn an_overdraft_admits_requests_until_the_limit_is_spent() {
    let quota = "q: {key: all, limit: 7, period: month, overdraft: one-request}";
    let script: Script = |_, _| UpstreamAction::Respond(COSTS_3);
    let mut fixture = Fixture::public(quota, &format!("upstream: blue, {LATE}"), script).await;
    for remaining in [4, 1, 0] {
        let (head, _) = fixture.client.request(GET).await;
        assert!(head.contains(" 200 ") && head.contains(&format!(";r={remaining};")), "{head}");
    }

    let (_, problem) = fixture.client.request(GET).await;
    assert!(problem.contains("is exhausted. It resets in"), "{problem}");
    assert_eq!(fixture.booked().await, [9, 0, 0]);
}
