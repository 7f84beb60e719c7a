//! IP lists, body limits per route, and the CORS headers of rejections.

use super::*;

async fn client_of(keys: &str) -> Client {
    let rule = public_route(&format!("match: {{path: /v1}}, upstream: blue, {keys}"));
    Client::connect_to(|_, _| UpstreamAction::RespondAfter(Duration::from_secs(1), OK), rule).await
}

#[tokio::test(start_paused = true)]
async fn an_excluded_client_gets_403_before_any_quota_is_charged() {
    // given a client at 192.0.2.9, and a quota that would give 503 because it has no ledger
    for lists in ["{allow: 10.0.0.0/8}", "{deny: 192.0.2.0/24}"] {
        let mut client = client_of(&format!("quotas: [some], ip_restriction: {lists}")).await;
        let (head, body) = client.request(GET).await;
        assert!(head.starts_with("http/1.1 403") && body.contains("address-denied"), "{head}{body}");
        assert!(client.seen().is_empty());
    }
    let (head, _) = client_of("ip_restriction: {allow: 192.0.2.0/24}").await.request(GET).await;
    assert!(head.starts_with("http/1.1 200"), "{head}");
}

#[tokio::test(start_paused = true)]
async fn a_route_can_raise_or_lower_the_body_limit() {
    // given a node limit of ten bytes
    for (limit, bytes, status) in [(20, 20, 200), (20, 21, 413), (5, 5, 200), (5, 6, 413)] {
        let body = "x".repeat(bytes);
        for framed in [
            format!("content-length: {bytes}\r\n\r\n{body}"),
            format!("transfer-encoding: chunked\r\n\r\n{bytes:x}\r\n{body}\r\n0\r\n\r\n"),
        ] {
            let mut client = client_of(&format!("body_bytes_max: {limit}B")).await;
            let (head, _) = client.request(&format!("POST /v1 HTTP/1.1\r\nhost: api.test\r\n{framed}")).await;
            assert!(head.starts_with(&format!("http/1.1 {status}")), "{limit} {framed:?}: {head}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_page_can_read_a_rejection_that_precedes_routing() {
    for (start, status, is_readable) in [
        ("POST /v1 HTTP/1.1\r\ncontent-length: 11", 413, true),
        ("GET /v1/a%00b HTTP/1.1", 400, true),
        ("GET /%761 HTTP/1.1\r\nexpect: nothing", 417, true),
        ("GET /other/a%00b HTTP/1.1", 400, false),
        ("GET /other HTTP/1.1", 404, false),
    ] {
        let mut client = client_of("cors: {origins: 'https://shop.example'}").await;
        let request = format!("{start}\r\nhost: API.test:80\r\norigin: https://shop.example\r\n\r\n");
        let (head, _) = client.request(&request).await;
        assert!(head.starts_with(&format!("http/1.1 {status}")), "{start}: {head}");
        assert_eq!(head.contains("access-control-allow-origin: https://shop.example"), is_readable, "{head}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_port_without_routes_rejects_a_request_that_a_route_matches() {
    let rule = public_route("match: {path: /v1}, upstream: blue");
    let port = PortSettings { is_acme_only: true, ..PortSettings::default() };
    let mut client = Client::connect_at(|_, _| UpstreamAction::Respond(OK), rule, port).await;

    let (head, _) = client.request(GET).await;

    assert!(head.starts_with("http/1.1 421") && client.seen().is_empty(), "{head}");
}
