//! Which requests may reuse the approval of an auth service.

use super::callers::{behind_a_proxy, get, route_in, route_of};
use super::*;

macro_rules! approval {
    ($headers:literal) => {
        |_, _| {
            UpstreamAction::Respond(concat!("HTTP/1.1 200 OK\r\ncontent-length: 0\r\n", $headers, "\r\n\r\n"))
        }
    };
}

/// The number of calls after each of these requests with one credential. It is the same for an issuer's
/// service and for `forward_auth`.
async fn calls(script: Script, requests: &[&str]) -> Vec<usize> {
    let service = "{upstream: gate, path: /verify, cache_for: 1m, cache_by: authorization}";
    let mut results = Vec::new();
    for access in ["{issuers: own}".to_owned(), format!("public, forward_auth: {service}")] {
        let rule = route_in(&format!(
            "upstreams: {{blue: {{endpoints: 'http://blue.test'}}, \
             gate: {{endpoints: 'http://gate.test'}}}}\n\
             issuers: {{own: {{service: {service}}}}}\n\
             routes: [{{name: v1, match: {{path: /v1}}, upstream: blue, upgrades: websocket, \
             access: {access}}}]"
        ));
        let mut client = Client::connect_at(script, rule, behind_a_proxy()).await;

        let mut counts = Vec::new();
        for headers in requests {
            assert_eq!(client.outcome(&get(&format!("authorization: Token k1\r\n{headers}"))).await, "200");
            counts.push(client.seen_by("gate.test").len());
        }
        results.push(counts);
    }
    assert_eq!(results[0], results[1]);
    results.remove(0)
}

#[tokio::test(start_paused = true)]
async fn any_header_that_the_service_may_read_separates_approvals() {
    let requests = [
        "x-org: acme\r\n",
        "x-org: globex\r\n",
        "x-org: acme\r\n",
        "x-org: acme\r\nx-org: globex\r\n",
        "x-org: \r\n",
        "",
        "sec-websocket-protocol: bearer, ann\r\n",
        "sec-websocket-protocol: bearer, bob\r\n",
    ];
    assert_eq!(calls(approval!("x-a: 1"), &requests).await, [1, 2, 2, 3, 4, 5, 6, 7]);
}

#[tokio::test(start_paused = true)]
async fn noise_separates_approvals_only_if_vary_names_it() {
    let requests = [
        "user-agent: a\r\n",
        "user-agent: b\r\n",
        "user-agent: a\r\nx-amzn-trace-id: 1\r\nsec-fetch-mode: cors\r\ngrpc-timeout: 1S\r\n",
        "",
    ];
    assert_eq!(calls(approval!("x-a: 1"), &requests).await, [1, 1, 1, 1]);
    assert_eq!(calls(approval!("vary: Origin, User-Agent"), &requests).await, [1, 2, 2, 3]);
}

#[tokio::test(start_paused = true)]
async fn a_request_without_the_credential_reuses_no_approval() {
    for (settings, credential) in [
        ("", "x-api-key: k1"),
        (", cache_by: cookie", "authorization: Bearer t1"),
        (", cache_by: user-agent", "user-agent: monitor"),
        // The client's value reaches the service beside the request ID.
        ("}, headers: {request: {add: {x-key: {template: '{request_id}'}}}", "x-key: k1"),
    ] {
        let rule = route_of(&[&format!(
            "{{name: v1, match: {{path: /v1}}, upstream: blue, access: public, \
             forward_auth: {{upstream: gate, path: /verify, cache_for: 1m{settings}}}}}"
        )]);
        let mut client = Client::connect_to(approval!("x-a: 1"), rule).await;

        client.request(&get(&format!("{credential}\r\n"))).await;
        client.request(&get("")).await;
        assert_eq!(client.seen_by("gate.test").len(), 2, "{credential}");
    }
}

#[tokio::test(start_paused = true)]
async fn only_no_store_and_an_unusable_vary_prevent_caching() {
    assert_eq!(calls(approval!("cache-control: private, No-Store"), &["", ""]).await, [1, 2]);
    assert_eq!(calls(approval!("vary: *"), &["", ""]).await, [1, 2]);
    assert_eq!(calls(approval!("cache-control: no-cache, private, max-age=0"), &["", ""]).await, [1, 1]);
}

#[tokio::test(start_paused = true)]
async fn an_approval_covers_no_upgrade_and_no_other_user_or_address_behind_a_proxy() {
    let requests = [
        "",
        "connection: upgrade\r\nupgrade: websocket\r\n",
        "x-forwarded-user: ann\r\n",
        "x-forwarded-user: bob\r\n",
        "x-forwarded-for: 203.0.113.9\r\n",
    ];
    assert_eq!(calls(approval!("x-a: 1"), &requests).await, [1, 2, 3, 4, 5]);
}
