//! Values for auth services and from the response, ignored credentials, and rules with their own response.

use std::collections::BTreeSet;

use super::callers::{bearer, get, route_of};
use super::*;

fn route_with(keys: &str) -> Arc<RouteRule> {
    route_of(&[&format!("{{name: v1, match: {{path: /v1}}, upstream: blue, {keys}}}")])
}

/// A token with these further claims.
fn token(claims: &str) -> String {
    bearer(claims).trim_start_matches("authorization: Bearer ").trim_end().to_owned()
}

#[tokio::test(start_paused = true)]
async fn a_value_reaches_the_auth_service_and_separates_its_approvals() {
    let headers = "{authorization: {template: 'Bearer {token}'}}";
    let rule = route_with(&format!(
        "access: public, values: {{token: 'request.query.?t.or(request.headers.?t)'}}, \
         headers: {{request: {{set: {headers}}}}}, \
         forward_auth: {{upstream: gate, path: /, cache_for: 1m, headers: {headers}}}"
    ));
    let mut client = Client::connect_to(|_, _| UpstreamAction::Respond(OK), rule).await;

    for headers in ["t: a\r\n", "t: b\r\n", "t: a\r\n", "authorization: Bearer own\r\n"] {
        assert_eq!(client.outcome(&get(headers)).await, "200");
    }

    let tokens = |host: &str| {
        let token =
            |head: &String| Some(head.lines().find_map(|it| it.strip_prefix("authorization: "))?.to_owned());
        Vec::from_iter(client.seen_by(host).iter().map(|head| token(head).unwrap_or_default()))
    };
    assert_eq!(tokens("gate.test"), ["Bearer a", "Bearer b", ""]);
    assert_eq!(tokens("blue.test"), ["Bearer a", "Bearer b", "Bearer a", ""]);
}

#[tokio::test(start_paused = true)]
async fn a_response_value_sets_or_removes_a_header_and_fails_with_502() {
    const TAGGED: &str = "HTTP/1.1 200 OK\r\ncontent-length: 0\r\nx-n: 1\r\nx-gone: a\r\n\r\n";
    let rule = route_with(
        "access: public, values: {n: \"int(response.headers['x-n']) + 1\", none: 'response.headers.?none'}, \
         headers: {response: {remove: x-n, set: {x-next: {template: '{n}'}, x-gone: {template: '{none}'}}, \
         add: {x-all: [a, {template: '{none}'}, {template: '{n}'}]}}}",
    );
    let script = |_, request| UpstreamAction::Respond(if request == 0 { TAGGED } else { OK });
    let mut client = Client::connect_to(script, rule).await;

    let (head, _) = client.request(&get("")).await;
    let own =
        Vec::from_iter(head.lines().filter(|line| line.starts_with("x-") && !line.starts_with("x-request")));
    assert_eq!(BTreeSet::from_iter(own), BTreeSet::from(["x-all: a", "x-all: 2", "x-next: 2"]));

    let (head, body) = client.request(&get("")).await;
    assert!(head.starts_with("http/1.1 502") && body.contains("invalid-response-value"), "{head}{body}");
}

#[tokio::test(start_paused = true)]
async fn an_invalid_cookie_is_removed_and_a_later_credential_is_tried() {
    let rule = route_with(
        "access: {issuers: dev, optional: true, scopes: read, forward_credential: true, \
         identity_headers: {x-user: client}, \
         credential_from: [{cookie: sid, ignore_invalid: true}, authorization]}",
    );
    let mut client = Client::connect_to(|_, _| UpstreamAction::Respond(OK), rule).await;
    let valid = token(r#""sub":"ann","scope":"read""#);
    let forged = format!("{}AAAA", &valid[..valid.len() - 4]);
    let other = bearer(r#""sub":"bob","scope":"read""#);

    for cookie in [forged.as_str(), "garbage", "a; sid=b"] {
        for (header, user) in [("", None), (other.as_str(), Some("bob"))] {
            assert_eq!(client.outcome(&get(&format!("cookie: a=1; sid={cookie}\r\n{header}"))).await, "200");
            let seen = client.seen().pop().expect("a request");
            assert!(seen.contains("cookie: a=1\r\n") && !seen.contains("sid="), "{seen}");
            assert_eq!(seen.lines().find_map(|line| line.strip_prefix("x-user: ")), user);
        }
    }

    let lacks_scope = token(r#""sub":"ann""#);
    for (headers, status) in [
        (format!("cookie: sid={valid}\r\n"), "200"),
        (format!("cookie: sid={lacks_scope}\r\n"), "403"),
        (format!("cookie: sid=x\r\nauthorization: Bearer {forged}\r\n"), "401"),
    ] {
        assert_eq!(&client.request(&get(&headers)).await.0[9..12], status, "{headers}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_rule_with_a_status_comes_before_authentication_unless_it_reads_the_caller() {
    let rule = route_with(
        "access: {issuers: dev}, error_responses: [{statuses: [404], body: Gone, content_type: text/plain}], \
         require: {hidden: {expression: \"caller.client == 'ann'\", status: 404}, \
         office: {expression: has(request.headers.office), status: 503, retry_after: 2m, \
         body: '{{status}} for {{retry_after}} s'}}",
    );
    let mut client = Client::connect_to(|_, _| UpstreamAction::Respond(OK), rule).await;

    let (head, body) = client.request(&get("")).await;
    assert!(head.starts_with("http/1.1 503") && head.contains("retry-after: 120\r\n"), "{head}");
    assert_eq!(body, "503 for 120 s");

    assert_eq!(&client.request(&get("office: 1\r\n")).await.0[9..12], "401");
    let as_client = |name: &str| get(&format!("office: 1\r\n{}", bearer(&format!(r#""sub":"{name}""#))));
    assert_eq!(client.request(&as_client("bob")).await.1, "Gone");
    assert_eq!(client.outcome(&as_client("ann")).await, "200");
}

#[tokio::test(start_paused = true)]
async fn a_rule_with_the_status_401_sends_the_challenge_of_its_route() {
    let challenges = async |keys: &str| {
        let mut client = Client::connect_to(|_, _| UpstreamAction::Respond(OK), route_with(keys)).await;
        let (head, _) = client.request(&get("")).await;
        assert!(head.starts_with("http/1.1 401"), "{head}");
        Vec::from_iter(
            head.lines().filter_map(|line| line.strip_prefix("www-authenticate: ")).map(str::to_owned),
        )
    };
    let rule = "require: {a: {expression: caller.authenticated, status: 401}}";

    for access in ["api_keys: true", "basic_auth: {users: ['ann:{SHA}zNktil/Z2OZYj1TuhevHHchq4k8=']}"] {
        let expected = challenges(&format!("access: {{{access}}}")).await;
        assert!(expected.iter().any(|challenge| challenge.starts_with("basic")), "{expected:?}");
        assert_eq!(challenges(&format!("access: {{{access}, optional: true}}, {rule}")).await, expected);
    }
}
