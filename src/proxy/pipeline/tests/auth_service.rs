//! An auth service as an issuer, optional credentials, and services that read the body.

use std::assert_matches;

use auth::jwt::mint::sign;

use super::callers::{bearer, get, route_in, secret};
use super::*;

const ANN: &str = "HTTP/1.1 200 OK\r\nx-tenant: acme\r\nx-user: ann\r\nx-groups: dev,ops\r\nx-shard: 7\r\n\
                   content-length: 0\r\n\r\n";
const DENIED: &str = "HTTP/1.1 401 Unauthorized\r\ncontent-length: 0\r\n\r\n";
const KEY: &str = "authorization: Token k1\r\n";

/// A route that accepts JWTs and the service at `gate.test`, with further keys that each begin with a comma.
fn accepting(service: &str, access: &str, route: &str) -> Arc<RouteRule> {
    route_in(&format!(
        "upstreams: {{blue: {{endpoints: 'http://blue.test'}}, gate: {{endpoints: 'http://gate.test'}}}}\n\
         issuers: {{dev: {{issuer: i, audiences: [a], \
         keys: [{{kid: k, algorithm: HS256, secret: {{file: s}}}}]}}, \
         own: {{service: {{upstream: gate, path: /verify{service}}}, \
         tenant_claim: x-tenant, client_claim: x-user}}}}\n\
         quotas: {{per-tenant: {{key: tenant, limit: 9/s}}}}\n\
         routes: [{{name: v1, match: {{path: /v1}}, upstream: blue{route}, \
         access: {{issuers: [dev, own], identity_headers: {{x-org: tenant}}{access}}}}}]"
    ))
}

/// A client of a route whose service takes every caller for ann.
async fn as_ann(rule: Arc<RouteRule>) -> Client {
    Client::connect_to(|_, _| UpstreamAction::Respond(ANN), rule).await
}

#[tokio::test(start_paused = true)]
async fn the_service_names_the_caller() {
    let mut client = as_ann(accepting(", copy_headers: x-shard", ", claims: {x-groups: ops}", "")).await;
    assert_eq!(client.outcome(&get(&format!("{KEY}x-org: forged\r\nx-shard: forged\r\n"))).await, "200");

    assert!(client.seen_by("gate.test")[0].contains(KEY));
    let sent = client.seen_by("blue.test").remove(0);
    assert!(sent.contains("x-org: acme") && sent.contains("x-shard: 7"), "{sent}");
    assert!(!sent.contains("forged") && !sent.contains(KEY), "{sent}");
}

#[tokio::test(start_paused = true)]
async fn a_caller_with_a_jwt_cannot_supply_the_services_headers() {
    let mut client = as_ann(accepting(", copy_headers: x-shard", "", "")).await;
    let headers = bearer(r#""sub":"bob""#) + "x-shard: forged\r\n";
    assert_eq!(client.outcome(&get(&headers)).await, "200");

    let seen = client.seen();
    assert_matches!(&seen[..], [sent] if !sent.contains("forged"));
}

#[tokio::test(start_paused = true)]
async fn the_requirements_of_the_route_apply_to_an_approval() {
    for access in [", scopes: admin", ", claims: {x-groups: admin}"] {
        let mut client = as_ann(accepting("", access, "")).await;
        let forged = format!("{KEY}scope: admin\r\nx-groups: admin\r\n");
        assert_eq!(client.outcome(&get(&forged)).await, "403", "{access}");
    }
}

#[tokio::test(start_paused = true)]
async fn an_approval_without_a_tenant_gives_503_and_is_not_cached() {
    let script: Script =
        |connection, request| UpstreamAction::Respond(if connection + request == 0 { OK } else { ANN });
    let mut client = Client::connect_to(script, accepting(", cache_for: 1m", "", "")).await;
    let request = get(&format!("{KEY}x-tenant: acme\r\n"));
    assert_eq!(client.outcome(&request).await, "503");
    assert_eq!(client.outcome(&request).await, "200");
}

#[tokio::test(start_paused = true)]
async fn only_a_credential_that_the_route_does_not_recognize_reaches_the_service() {
    let token = |claims: &str| sign(&secret(), r#"{"alg":"HS256","kid":"k"}"#, claims).expect("a token");
    let wrong_audience = token(r#"{"iss":"i","aud":"other","exp":9999999999}"#);
    let mut client = as_ann(accepting("", ", api_keys: true", "")).await;
    for (authorization, status) in [
        (format!("Bearer {}", token(r#"{"iss":"i","aud":"a","exp":1}"#)), "401"),
        (format!("Bearer {wrong_audience}"), "401"),
        (format!("Token {wrong_audience}"), "401"),
        ("Bearer qg_deleted".to_owned(), "401"),
        ("Bearer one\r\nauthorization: Bearer two".to_owned(), "401"),
        (format!("Bearer {}", token(r#"{"iss":"elsewhere"}"#)), "200"),
        ("Bearer opaque".to_owned(), "200"),
        ("Basic YW5uOnB3".to_owned(), "200"),
    ] {
        assert_eq!(
            client.outcome(&get(&format!("authorization: {authorization}\r\n"))).await,
            status,
            "{authorization}"
        );
    }
    assert_eq!(client.seen_by("gate.test").len(), 3);
}

#[tokio::test(start_paused = true)]
async fn a_cached_identity_is_reused_only_for_the_same_credential() {
    let mut client = as_ann(accepting(", cache_for: 1m, cache_by: authorization", "", "")).await;
    for (headers, calls) in [
        (KEY, 1),
        (KEY, 1),
        ("authorization: Token k2\r\n", 2),
        // `cache_by` lacks the credentials of these.
        ("authorization: Token k1\r\ncookie: sid=1\r\n", 3),
        ("cookie: consent=1\r\nx-session: 1\r\n", 4),
        ("cookie: consent=1\r\nx-session: 2\r\n", 5),
        ("", 6),
    ] {
        assert_eq!(client.outcome(&get(headers)).await, "200");
        assert_eq!(client.seen_by("gate.test").len(), calls, "{headers}");
    }
}

#[tokio::test(start_paused = true)]
async fn an_optional_route_serves_a_request_without_a_credential_anonymously() {
    // The quota has no ledger here, so it would reject any request that it applies to.
    let rule = accepting("", ", optional: true", ", quotas: per-tenant");
    let script: Script = |connection, _| UpstreamAction::Respond(if connection == 0 { OK } else { DENIED });
    let mut client = Client::connect_to(script, rule).await;

    assert_eq!(client.outcome(&get("x-org: forged\r\n")).await, "200");
    let seen = client.seen();
    assert_matches!(&seen[..], [sent] if !sent.contains("x-org"));

    // but an invalid credential is rejected, by the service or by the gateway
    assert_eq!(client.outcome(&get(KEY)).await, "401");
    assert_eq!(client.outcome(&get("authorization: Bearer qg_deleted\r\n")).await, "401");
}

#[tokio::test(start_paused = true)]
async fn an_empty_cookie_is_anonymous_only_on_an_optional_route() {
    for (optional, headers, status) in [
        (true, "cookie: sid=\r\n", "200"),
        (true, "cookie: sid=; sid=1\r\n", "401"),
        (true, "cookie: sid=\r\nx-key: qg_deleted\r\n", "401"),
        (false, "cookie: sid=\r\n", "401"),
    ] {
        let access = format!(", optional: {optional}, credential_from: [{{cookie: sid}}, {{header: x-key}}]");
        let mut client = as_ann(accepting("", &access, "")).await;

        assert_eq!(client.outcome(&get(headers)).await, status, "{optional} {headers}");
        assert!(client.seen_by("gate.test").is_empty(), "{optional} {headers}");
    }
}

fn post(rest: &str) -> String {
    format!("POST /v1 HTTP/1.1\r\nhost: api.test\r\n{rest}")
}

#[tokio::test(start_paused = true)]
async fn the_services_timeout_starts_when_the_body_is_complete() {
    let mut client = as_ann(accepting(", body_bytes_max: 4, timeout: 1s", "", "")).await;
    client.send(&post("content-encoding: gzip\r\ntransfer-encoding: chunked\r\n\r\n2\r\nab\r\n")).await;
    sleep(Duration::from_secs(2)).await;
    assert!(client.seen().is_empty());

    assert_eq!(client.outcome("2\r\ncd\r\n0\r\n\r\n").await, "200");
    for host in ["gate.test", "blue.test"] {
        let sent = client.seen_by(host).remove(0);
        assert!(
            sent.starts_with("POST ") && sent.contains("content-length: 4") && sent.contains("gzip"),
            "{sent}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn a_request_that_the_service_cannot_see_in_full_is_rejected() {
    for (request, status) in [
        (post("content-length: 5\r\n\r\nabcde"), "413"),
        (post("transfer-encoding: chunked\r\n\r\n5\r\nabcde\r\n0\r\n\r\n"), "413"),
        (post("content-type: application/connect+proto\r\ncontent-length: 0\r\n\r\n"), "501"),
        (get("connection: upgrade\r\nupgrade: websocket\r\n"), "501"),
    ] {
        let mut client = as_ann(accepting(", body_bytes_max: 4", "", ", upgrades: websocket")).await;
        assert_eq!(client.outcome(&request).await, status, "{request}");
        assert!(client.seen().is_empty(), "{request}");
    }
}
