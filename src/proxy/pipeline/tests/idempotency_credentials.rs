//! A retry with renewed credentials is not executed again, and other credentials get no replay.

use super::callers::{Store, bearer, payment, route_of};
use super::*;

const UUID: &str = "0b0f6f0e-6f4e-4c5b-9d57-3f0c8f1b7a21";
const PUBLIC: &str = "access: public";
const TOKENS: &str = "access: {issuers: [dev]}";

async fn client_of(store: &Store, access: &str, script: Script) -> Client {
    let route =
        format!("{{name: v1, match: {{path: /v1}}, upstream: blue, idempotency_keys: {{}}, {access}}}");
    store.client(script, route_of(&[route.as_str()])).await
}

fn always_ok(_: usize, _: usize) -> UpstreamAction {
    UpstreamAction::Respond(OK)
}

fn payment_with(key: &str, headers: &str) -> String {
    payment("api.test", headers).replace("idempotency-key: 1", &format!("idempotency-key: {key}"))
}

/// Sends a payment with each of these headers, and compares its outcome.
async fn assert_outcomes(client: &mut Client, key: &str, attempts: &[(&str, &str)]) {
    for (headers, expected) in attempts {
        assert_eq!(client.outcome(&payment_with(key, headers)).await, *expected, "{key} {headers}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_long_key_with_other_unverified_credentials_is_neither_executed_nor_replayed() {
    for name in ["authorization", "x-auth-token", "x_auth_token", "cookie", "x-session-id"] {
        let mut client = client_of(&Store::at_protocol(12), PUBLIC, always_ok).await;
        let first = payment_with(UUID, &format!("{name}: a=first\r\n"));
        let renewed = first.replace("first", "renewed");
        assert_eq!(client.outcome(&first).await, "200");

        for retry in [renewed.clone(), renewed.replace("/v1", "/v1?other"), payment_with(UUID, "")] {
            let (head, body) = client.request(&retry).await;
            assert!(head.starts_with("http/1.1 409") && body.contains("outcome-unknown"), "{retry}{head}");
        }
        assert_eq!(client.outcome(&first).await, "200 replayed");
        assert_eq!(client.outcome(&first.replace("/v1", "/v1?other")).await, "422");
        assert_eq!(client.seen().len(), 1);
    }
}

#[tokio::test(start_paused = true)]
async fn a_short_key_is_scoped_by_the_credentials_that_identify_a_caller() {
    let mut client = client_of(&Store::at_protocol(12), PUBLIC, always_ok).await;
    let attempts = [
        ("x-auth-token: ann\r\n", "200"),
        ("x-auth-token: bob\r\n", "200"),
        ("x-auth-token: ann\r\nx-retry-count: 1\r\nx-signature: 2\r\n", "200 replayed"),
        ("x-auth-token: ann\r\nx-captcha-token: 2\r\n", "409"),
        ("x-auth-token: ann\r\ncookie: _ga=2\r\n", "409"),
    ];
    assert_outcomes(&mut client, "checkout-1", &attempts).await;
}

#[tokio::test(start_paused = true)]
async fn a_verified_caller_gets_the_replay_unless_a_token_for_the_upstream_differs() {
    let ann = bearer(r#""sub":"ann""#);
    let renewed = bearer(r#""sub":"ann","jti":"2""#) + "cookie: lb=2\r\nx-csrf-token: 2\r\n";
    let for_other_user = ann.clone() + "x-auth-token: carol\r\n";
    let bob = bearer(r#""sub":"bob""#);

    for key in ["1", UUID] {
        let mut client = client_of(&Store::at_protocol(12), TOKENS, always_ok).await;
        let attempts =
            [(&*ann, "200"), (&*renewed, "200 replayed"), (&*for_other_user, "409"), (&*bob, "200")];
        assert_outcomes(&mut client, key, &attempts).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_renewed_token_that_names_no_holder_does_not_execute_a_long_key_again() {
    let first = bearer(r#""jti":"1""#);
    let renewed = bearer(r#""jti":"2""#);
    let mut client = client_of(&Store::at_protocol(12), TOKENS, always_ok).await;
    assert_outcomes(&mut client, UUID, &[(&*first, "200"), (&*renewed, "409"), (&*first, "200 replayed")])
        .await;
    assert_outcomes(&mut client, "1", &[(&*first, "200"), (&*renewed, "200")]).await;
}

/// The first connection is the forward auth service's. It alternates between two tokens for one tenant.
fn issues_tokens(connection: usize, request: usize) -> UpstreamAction {
    UpstreamAction::Respond(match (connection, request % 2) {
        (0, 0) => {
            "HTTP/1.1 204 No Content\r\nx-tenant: acme\r\n\
             authorization: Bearer 1\r\nx-correlation-id: 1\r\n\r\n"
        }
        (0, _) => {
            "HTTP/1.1 204 No Content\r\nx-tenant: acme\r\n\
             authorization: Bearer 2\r\nx-correlation-id: 2\r\n\r\n"
        }
        _ => OK,
    })
}

#[tokio::test(start_paused = true)]
async fn a_new_token_from_forward_auth_does_not_change_the_caller() {
    let access = "access: public, \
        forward_auth: {upstream: gate, path: /, copy_headers: [x-tenant, authorization, x-correlation-id]}";
    let ann = "cookie: sid=ann\r\n";
    let mut client = client_of(&Store::at_protocol(12), access, issues_tokens).await;

    assert_outcomes(&mut client, "1", &[(ann, "200"), (ann, "200 replayed"), ("cookie: sid=bob\r\n", "409")])
        .await;
    // Only the service knows that this header is a credential.
    assert_outcomes(&mut client, "2", &[("x-who: ann\r\n", "200"), ("x-who: bob\r\n", "409")]).await;
    assert_eq!(client.seen_by("blue.test").len(), 2);
}

#[tokio::test(start_paused = true)]
async fn a_request_with_an_expired_token_can_be_retried_with_a_new_one() {
    let script: Script = |connection, request| {
        let expired = "HTTP/1.1 401 Expired\r\ncontent-length: 0\r\n\r\n";
        UpstreamAction::Respond(if connection + request == 0 { expired } else { OK })
    };
    let renewed = "authorization: Bearer renewed\r\n";
    let mut client = client_of(&Store::at_protocol(12), PUBLIC, script).await;
    let attempts = [("authorization: Bearer old\r\n", "401"), (renewed, "200"), (renewed, "200 replayed")];
    assert_outcomes(&mut client, UUID, &attempts).await;
}

#[tokio::test(start_paused = true)]
async fn a_record_of_protocol_11_is_looked_up_after_the_switch() {
    let token = bearer(r#""sub":"ann""#);
    for (access, first, retry, expected) in [
        (TOKENS, &*token, &*token, "200 replayed"),
        (
            PUBLIC,
            "authorization: a\r\ncookie: a=1\r\n",
            "authorization: a\r\ncookie: a=1\r\n",
            "200 replayed",
        ),
        (PUBLIC, "cookie: a=1\r\n", "cookie: a=2\r\n", "409"),
        // The record does not have this header, so it may be another caller's.
        (PUBLIC, "x-auth-token: ann\r\n", "x-auth-token: bob\r\n", "409"),
    ] {
        let store = Store::at_protocol(11);
        let mut client = client_of(&store, access, always_ok).await;
        assert_outcomes(&mut client, UUID, &[(first, "200"), (retry, expected)]).await;

        store.switch_to(12);
        assert_outcomes(&mut client, UUID, &[(retry, expected)]).await;
        assert_eq!(client.seen().len(), 1);
    }
}

#[tokio::test(start_paused = true)]
async fn a_response_from_before_the_switch_goes_to_no_other_credential() {
    let token = bearer(r#""sub":"ann""#);
    for (access, verified) in [(PUBLIC, ""), (TOKENS, &*token)] {
        let ann = format!("{verified}x-auth-token: ann\r\n");
        let bob = format!("{verified}x-auth-token: bob\r\n");
        let others = [(&*bob, "409"), (verified, "409")];
        let store = Store::at_protocol(11);
        let mut client = client_of(&store, access, always_ok).await;

        assert_outcomes(&mut client, UUID, &[(&*ann, "200")]).await;
        assert_outcomes(&mut client, UUID, &others).await;
        store.switch_to(12);
        assert_outcomes(&mut client, UUID, &others).await;
        assert_eq!(client.seen().len(), 1);
    }
}
