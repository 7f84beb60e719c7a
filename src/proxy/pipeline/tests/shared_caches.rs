//! Which responses a cache in front of the gateway may share.

use super::callers::{bearer, get, payment, route_of};
use super::*;

const IDENTIFIED: &str = "access: {issuers: [dev], identity_headers: {x-tenant: tenant}}";
const PLAIN: &str = "HTTP/1.1 200 X\r\ncontent-length: 0\r\ncache-control: max-age=60\r\n\r\n";
const PUBLIC: &str = "HTTP/1.1 200 X\r\ncontent-length: 0\r\ncache-control: public, max-age=60\r\nvary: X-Tenant\r\netag: \"1\"\r\n\r\n";
const PRIVATE: &str = "private, max-age=60";

async fn connect(keys: &str, script: Script) -> Client {
    let rule = route_of(&[&format!("{{name: v1, match: {{path: /v1}}, upstream: blue, {keys}}}")]);
    Client::connect_to(script, rule).await
}

fn ann() -> String {
    bearer(r#""tenant":"acme","sub":"ann""#)
}

/// The head of a response without a body.
async fn head(client: &mut Client, request: &str) -> String {
    client.send(request).await;
    read_head(&mut client.stream).await.expect("a response")
}

fn cache_control(head: &str) -> &str {
    head.lines().find_map(|line| line.strip_prefix("cache-control: ")).unwrap_or("none")
}

#[tokio::test(start_paused = true)]
async fn a_lifetime_is_private_for_an_authenticated_caller() {
    let optional = "access: {issuers: [dev], optional: true}";
    let edited = format!("{optional}, headers: {{response: {{set: {{cache-control: max-age=5}}}}}}");
    let shared = format!("{optional}, headers: {{response: {{add: {{cache-control: public}}}}}}");
    for (keys, credential, expected) in [
        ("access: public", ann(), "max-age=60"),
        (optional, String::new(), "max-age=60"),
        (optional, ann(), PRIVATE),
        ("access: public, forward_auth: {upstream: gate, path: /, method: GET}", String::new(), PRIVATE),
        (&edited, ann(), "private, max-age=5"),
        (&shared, ann(), "max-age=60"),
    ] {
        let mut client = connect(keys, |_, _| UpstreamAction::Respond(PLAIN)).await;
        assert_eq!(cache_control(&head(&mut client, &get(&credential)).await), expected, "{keys}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_public_response_is_private_if_it_varies_by_an_identity_header() {
    let hidden = format!("{IDENTIFIED}, headers: {{response: {{remove: [vary]}}}}");
    let added = "access: {issuers: [dev], identity_headers: {x-user: client}}, \
                 headers: {response: {add: {vary: x-user}}}";
    let copied =
        "access: public, forward_auth: {upstream: gate, path: /, method: GET, copy_headers: [x-tenant]}";
    for (keys, expected) in [
        ("access: {issuers: [dev]}", "public, max-age=60"),
        (IDENTIFIED, PRIVATE),
        (&hidden, PRIVATE),
        (added, PRIVATE),
        (copied, PRIVATE),
    ] {
        let mut client = connect(keys, |_, _| UpstreamAction::Respond(PUBLIC)).await;
        assert_eq!(cache_control(&head(&mut client, &get(&ann())).await), expected, "{keys}");
    }
}

#[tokio::test(start_paused = true)]
async fn stored_responses_are_private_too_and_a_tenant_still_shares_them() {
    let script: Script = |connection, request| match (connection, request) {
        (0, 0) => UpstreamAction::Respond(PUBLIC),
        _ => UpstreamAction::HangUp,
    };
    let mut client =
        connect(&format!("{IDENTIFIED}, cache: {{key: tenant}}, stale_if_error: 1h"), script).await;
    let bob = bearer(r#""tenant":"acme","sub":"bob""#);

    let miss = head(&mut client, &get(&ann())).await;
    let hit = head(&mut client, &get(&bob)).await;
    let not_modified = head(&mut client, &get(&format!("{bob}if-none-match: \"1\"\r\n"))).await;
    sleep(Duration::from_secs(61)).await;
    let stale = head(&mut client.another().await, &get(&bob)).await;

    for (head, expected) in
        [(miss, "; stored"), (hit, "; hit"), (not_modified, " 304 "), (stale, "last-good")]
    {
        assert!(head.contains(expected) && cache_control(&head) == PRIVATE, "{head}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_replay_is_private() {
    let keys = format!("{IDENTIFIED}, idempotency_keys: {{}}");
    let mut client = connect(&keys, |_, _| UpstreamAction::Respond(PUBLIC)).await;
    let request = payment("api.test", &ann());

    head(&mut client, &request).await;
    let replay = head(&mut client, &request).await;

    assert!(replay.contains("idempotency-replayed") && cache_control(&replay) == PRIVATE, "{replay}");
}
