//! Header templates, `always`, cookie rewriting and kept request IDs.

use config::node::HttpFile;
use message::caller::Proxies;

use super::callers::{get, route_of};
use super::*;

fn route_with(keys: &str) -> Arc<RouteRule> {
    let matches = "{path: {regex: '/v1/?(?<item>.*)'}}";
    route_of(&[&format!("{{name: v1, match: {matches}, upstream: blue, {keys}}}")])
}

fn values<'a>(head: &'a str, name: &str) -> Vec<&'a str> {
    head.lines().filter_map(|line| line.strip_prefix(name)?.strip_prefix(": ")).collect()
}

#[tokio::test(start_paused = true)]
async fn templates_are_filled_from_the_request_before_its_rewrite() {
    let rule = route_with(
        "access: public, rewrite: {template: '/item?id={item}'}, headers: {request: {set: {\
         x-a: {template: '{client_address} {scheme}://{host}{path} {{{route}}}'}, \
         x-b: {template: '{request_uri}'}}}, response: {add: {x-c: {template: 'item={item}'}}}}",
    );
    let mut client = Client::connect_to(|_, _| UpstreamAction::Respond(OK), rule).await;
    let (head, _) =
        client.request("GET /v1/%61,%22?q=1 HTTP/1.1\r\nhost: API.test:80\r\nx-a: own\r\n\r\n").await;
    let seen = client.seen().remove(0);
    assert!(seen.starts_with("GET /item?id=a%2C%22&q=1 "), "{seen}");
    assert_eq!(values(&seen, "x-a"), ["192.0.2.9 http://api.test/v1/a%2C%22 {v1}"]);
    assert_eq!(values(&seen, "x-b"), ["/v1/%61,%22?q=1"]);
    assert_eq!(values(&head, "x-c"), ["item=a%2c%22"]);
}

#[tokio::test(start_paused = true)]
async fn errors_get_only_the_headers_of_always_and_no_credential() {
    let headers = "headers: {response: {always: {x-a: {template: '{request_uri}'}}, set: {x-b: b}}}";
    for (keys, status, target) in [
        ("access: {issuers: dev, credential_from: [{query: token}]}", "401", "/v1"),
        ("access: public, ip_restriction: {allow: 10.0.0.0/8}", "403", "/v1?token=t"),
        ("access: public", "502", "/v1?token=t"),
        ("access: public, fallback: {status: 200, body: later}", "200", "/v1?token=t"),
    ] {
        let mut client =
            Client::connect_to(|_, _| UpstreamAction::HangUp, route_with(&format!("{keys}, {headers}")))
                .await;
        let (head, _) = client.request(&get("").replace("/v1", "/v1?token=t")).await;
        assert_eq!(
            (&head[9..12], values(&head, "x-a"), values(&head, "x-b")),
            (status, vec![target], vec![])
        );
    }
}

#[tokio::test(start_paused = true)]
async fn a_stale_response_is_edited_like_a_fresh_one() {
    let id = "{x-id: {template: '{request_id}'}}";
    let rule = route_with(&format!(
        "access: public, stale_if_error: 1m, headers: {{request: {{set: {id}}}, response: {{add: {id}}}}}"
    ));
    let script = |connection, request| match (connection, request) {
        (0, 0) => UpstreamAction::Respond(OK),
        _ => UpstreamAction::HangUp,
    };
    let mut client = Client::connect_to(script, rule).await;
    for _ in 0..2 {
        let (head, body) = client.request(&get("")).await;
        assert_eq!((values(&head, "x-id"), body.as_str()), (values(&head, "x-request-id"), "hi"));
    }
}

#[tokio::test(start_paused = true)]
async fn only_the_cookies_of_the_upstream_are_rewritten() {
    const COOKIE: &str = "HTTP/1.1 200 OK\r\ncontent-length: 0\r\nset-cookie: a=1; path=/\r\n\r\n";
    let rule = route_with(
        "access: public, rewrite_cookies: {path: {/: /v1}}, \
         headers: {response: {add: {set-cookie: 'b=1; path=/'}}}",
    );
    let mut client = Client::connect_to(|_, _| UpstreamAction::Respond(COOKIE), rule).await;
    let (head, _) = client.request(&get("")).await;
    assert_eq!(values(&head, "set-cookie"), ["a=1; path=/v1", "b=1; path=/"]);
}

#[tokio::test(start_paused = true)]
async fn the_sticky_cookie_keeps_its_configured_path() {
    const COOKIE: &str = "HTTP/1.1 200 OK\r\ncontent-length: 0\r\nset-cookie: sid=1; path=/\r\n\r\n";
    let rule = route_of(&[
        "{name: v1, match: {path: /v1}, upstream: sticky, access: public, rewrite_cookies: {path: {/: /v1}}}",
    ]);
    let mut client = Client::connect_to(|_, _| UpstreamAction::Respond(COOKIE), rule).await;
    let (head, _) = client.request(&get("")).await;
    let cookies = values(&head, "set-cookie");
    assert_eq!(cookies[0], "sid=1; path=/v1");
    assert!(cookies[1].ends_with("; path=/v1; httponly"), "{head}");
}

#[tokio::test(start_paused = true)]
async fn only_a_well_formed_request_id_of_a_trusted_proxy_is_kept() {
    for (keeps, trusted, sent, is_kept) in [
        (true, "192.0.2.0/24", "lb-7", true),
        (false, "192.0.2.0/24", "lb-7", false),
        (true, "10.0.0.0/8", "lb-7", false),
        (true, "192.0.2.0/24", "lb-7, \"x\"", false),
        (true, "192.0.2.0/24", "lb-7\r\nx-request-id: lb-8", false),
    ] {
        let rule = route_with(&format!(
            "access: public, keep_request_id: {keeps}, forward_auth: {{upstream: gate, path: /check}}"
        ));
        let file =
            HttpFile { trusted_proxies: vec![trusted.parse().expect("a network")], ..HttpFile::default() };
        let port = PortSettings { proxies: Arc::new(Proxies::new(&file)), ..PortSettings::default() };
        let mut client = Client::connect_at(|_, _| UpstreamAction::Respond(OK), rule, port).await;
        let (head, _) = client.request(&get(&format!("x-request-id: {sent}\r\n"))).await;
        let id = values(&head, "x-request-id")[0];
        assert_eq!(id.starts_with("lb-"), is_kept, "{keeps} {trusted} {sent}");
        assert_eq!(values(&client.seen().concat(), "x-request-id"), [id, id], "forward auth and upstream");
    }
}

#[tokio::test(start_paused = true)]
async fn forward_auth_gets_no_replaced_value_except_a_credential() {
    for (edits, name, expected) in [
        ("set: {x-org: {template: '{item}'}}", "x-org", "globex"),
        ("set: {x_org: {template: '{item}'}}", "x-org", "globex"),
        ("add: {x-org: {template: '{item}'}}", "x-org", "acme,globex"),
        ("remove: [x-org], add: {x-org: {template: '{item}'}}", "x-org", "globex"),
        ("remove: [x-org]", "x-org", "acme"),
        ("set: {x-org: globex}", "x-org", ""),
        ("set: {x-org: acme}", "x-org", "acme"),
        ("set: {x-api-key: internal}", "x-api-key", "acme"),
    ] {
        let rule = route_with(&format!(
            "access: public, forward_auth: {{upstream: gate, path: /check}}, \
             headers: {{request: {{{edits}}}}}"
        ));
        let mut client = Client::connect_to(|_, _| UpstreamAction::Respond(OK), rule).await;
        client.request(&format!("GET /v1/globex HTTP/1.1\r\nhost: api.test\r\n{name}: acme\r\n\r\n")).await;
        assert_eq!(values(&client.seen()[0], name).join(","), expected, "{edits}");
    }
}

#[tokio::test(start_paused = true)]
async fn approvals_cached_by_a_replaced_header_are_not_shared_between_callers() {
    let rule = route_with(
        "access: public, forward_auth: {upstream: gate, path: /check, cache_for: 1m, cache_by: [x-org]}, \
         headers: {request: {set: {x-org: {template: '{route}'}, x-trace: {template: '{request_id}'}}}}",
    );
    let mut client = Client::connect_to(|_, _| UpstreamAction::Respond(OK), rule).await;
    for user in ["ann", "ann", "bob"] {
        client.request(&get(&format!("cookie: sid={user}\r\n"))).await;
    }
    assert_eq!(client.seen().iter().filter(|it| it.starts_with("GET /check")).count(), 2);
}

#[tokio::test(start_paused = true)]
async fn no_route_passes_a_header_that_another_route_computes_from_its_caller() {
    let open = "{name: v1, match: {path: /v1}, upstream: again, access: public}";
    let from_value = "{template: '{v}'}";
    let from_certificate = "{template: '{client_certificate_subject}'}";
    for (value, operation, name, template, is_forwarded) in [
        ("caller.tenant", "set", "x-who", from_value, false),
        ("caller.tenant", "add", "x-who", from_value, false),
        ("request.headers['x-user']", "set", "x-who", from_value, false),
        ("request.headers['quorumgate-client-certificate']", "set", "x-who", from_value, false),
        ("request.path", "set", "x-who", from_certificate, false),
        ("request.path", "set", "x-who", from_value, true),
        ("caller.tenant", "set", "x-api-key", from_value, true),
    ] {
        let computing = format!(
            "{{name: api, match: {{path: /api}}, upstream: blue, values: {{v: {value:?}}}, \
             access: {{issuers: [dev], identity_headers: {{x-user: client}}}}, \
             headers: {{request: {{{operation}: {{{name}: {template}}}}}}}}}"
        );
        let rule = route_of(&[&computing, open]);
        let mut client = Client::connect_to(|_, _| UpstreamAction::Respond(OK), rule).await;

        client.request(&get(&format!("{name}: own\r\n"))).await;

        assert_eq!(values(&client.seen()[0], name) == ["own"], is_forwarded, "{computing}");
    }
}

#[tokio::test(start_paused = true)]
async fn an_auth_service_gets_a_computed_header_only_from_the_route() {
    let computing = "{name: api, match: {path: /api}, upstream: blue, access: {issuers: [dev]}, \
        values: {v: caller.tenant}, forward_auth: {upstream: gate, path: /, headers: {x-who: {template: '{v}'}}}}";
    for (keys, expected) in [("", ""), (", headers: {x-who: visitor}", "visitor")] {
        let open = format!(
            "{{name: v1, match: {{path: /v1}}, upstream: blue, access: public, \
             forward_auth: {{upstream: gate, path: /{keys}}}}}"
        );
        let rule = route_of(&[computing, &open]);
        let mut client = Client::connect_to(|_, _| UpstreamAction::Respond(OK), rule).await;

        client.request(&get("x-who: forged\r\n")).await;

        assert_eq!(values(&client.seen_by("gate.test")[0], "x-who").concat(), expected);
    }
}

#[tokio::test(start_paused = true)]
async fn response_edits_cannot_be_bypassed_with_trailers() {
    const TRAILING: &str = "HTTP/1.1 200 OK\r\ntrailer: x-debug, x-b, x-sum\r\ntransfer-encoding: chunked\r\n\r\n\
                            2\r\nhi\r\n0\r\nx-debug: secret\r\nx-b: secret\r\nx-sum: 7\r\n\r\n";
    let rule = route_with("access: public, headers: {response: {remove: [x-debug], set: {x-b: b}}}");
    let mut client = Client::connect_to(|_, _| UpstreamAction::Respond(TRAILING), rule).await;

    client.send(&get("te: trailers\r\nconnection: te, close\r\n")).await;
    let mut response = String::new();
    client.stream.read_to_string(&mut response).await.expect("the connection is closed");

    assert!(response.ends_with("\r\n0\r\nx-sum: 7\r\n\r\n"), "{response}");
}
