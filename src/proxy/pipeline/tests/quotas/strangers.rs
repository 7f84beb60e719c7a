//! What a client without a valid credential can spend.

use super::*;

const ANONYMOUS: &str = "GET /v1 HTTP/1.1\r\nhost: api.test\r\nx-project: 7\r\n\r\n";
const WRONG: &str = "GET /v1 HTTP/1.1\r\nhost: api.test\r\nauthorization: Bearer guess\r\n\r\n";
const DENIED: &str = "HTTP/1.1 401 Unauthorized\r\ncontent-length: 0\r\n\r\n";
const OPTIONAL: &str = "access: {issuers: dev, optional: true}";
const FOR_VISITORS: &str = "quotas: [{quota: q, when: '!caller.authenticated'}]";

/// A route with these keys, and the rate limit `q`.
async fn start(key: &str, route: &str, script: Script) -> Fixture {
    let quotas = format!("quotas: {{q: {{key: {key}, limit: {BUCKET}}}}}");
    Fixture::start(
        &format!("{quotas}\nroutes: [{{name: v1, match: {{path: /v1}}, upstream: blue, {route}}}]"),
        script,
    )
    .await
}

/// The statuses of twelve requests, which are two more than the burst.
async fn flood(fixture: &Fixture, request: &str) -> Vec<String> {
    let mut statuses = Vec::new();
    for _ in 0..12 {
        statuses.push(fixture.outcome(request).await[..3].to_owned());
    }
    statuses
}

fn limited(status: &str) -> Vec<&str> {
    [vec![status; 10], vec!["429"; 2]].concat()
}

#[tokio::test(start_paused = true)]
async fn a_stranger_spends_nothing_that_customers_share() {
    for key in ["all", "route", "{header: x-project}", "{value: v}"] {
        let route = "access: {issuers: dev}, values: {v: request.host}, quotas: [q]";
        let fixture = start(key, route, |_, _| UpstreamAction::Respond(OK)).await;

        assert_eq!(flood(&fixture, ANONYMOUS).await, ["401"; 12], "{key}");
        assert_eq!(flood(&fixture, &get_as("acme", "/v1")).await, limited("200"), "{key}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_failed_credential_counts_as_a_visitor() {
    let by_value = "values: {v: 'caller.?client.orValue(request.address)'}, quotas: [q]";
    for (key, charge) in [("address", FOR_VISITORS), ("{value: v}", by_value)] {
        let fixture = start(key, &format!("{OPTIONAL}, {charge}"), |_, _| UpstreamAction::Respond(OK)).await;

        assert_eq!(flood(&fixture, WRONG).await, limited("401"), "{key}");
        assert!(fixture.outcome(ANONYMOUS).await.starts_with("429"), "{key}");
        assert_eq!(fixture.outcome(&get_as("acme", "/v1")).await, "200", "{key}");
    }
}

#[tokio::test(start_paused = true)]
async fn the_auth_service_still_decides_when_visitors_have_used_up_their_limit() {
    let route = format!("{OPTIONAL}, {FOR_VISITORS}, forward_auth: {{upstream: blue, path: /verify}}");
    let fixture = start("address", &route, |_, _| UpstreamAction::Respond(DENIED)).await;
    assert_eq!(flood(&fixture, ANONYMOUS).await, limited("401"));

    // Only the service can tell a customer's session from a guess.
    assert_eq!(flood(&fixture, ANONYMOUS).await, ["429"; 12]);
    assert_eq!(fixture.client.seen().len(), 24);
}

#[tokio::test(start_paused = true)]
async fn a_limit_by_address_without_a_condition_protects_the_auth_service() {
    let route = format!("{OPTIONAL}, quotas: [q], forward_auth: {{upstream: blue, path: /verify}}");
    let fixture = start("address", &route, |_, _| UpstreamAction::Respond(DENIED)).await;

    assert_eq!(flood(&fixture, ANONYMOUS).await, limited("401"));
    assert_eq!(fixture.client.seen().len(), 10);
}

#[tokio::test(start_paused = true)]
async fn a_rule_names_its_scope_in_the_challenge() {
    let route = "access: {issuers: dev, scopes: tools}, require: {a: \"'admin' in caller.scopes\"}";
    let fixture = start("all", route, |_, _| UpstreamAction::Respond(OK)).await;
    let token = bearer(r#""sub":"ann","scope":"other tools""#);

    let request = format!("GET /v1 HTTP/1.1\r\nhost: api.test\r\n{token}\r\n");
    let (head, _) = fixture.client.another().await.request(&request).await;

    let expected = r#"bearer realm="quorumgate", error="insufficient_scope", scope="admin tools""#;
    assert_eq!((&head[9..12], header(&head, "www-authenticate")), ("403", Some(expected)));
}
