//! Forward auth.

use config::access::{AuthProtocol, ForwardAuth};
use router::policy::forward_auth::ForwardAuthRule;

use super::*;

/// The usual route, with a forward-auth service on port 81.
fn with_forward_auth() -> Arc<RouteRule> {
    let mut rule = Arc::into_inner(rule(80)).expect("the only reference");
    let upstream = Upstream {
        name: UpstreamName::parse("auth").expect("a valid name"),
        endpoints: vec![Endpoint::new("auth.test", 81)],
        ..Upstream::clone(&rule.upstreams[0])
    };
    let forward_auth = ForwardAuth {
        upstream: upstream.name.clone(),
        protocol: AuthProtocol::Http,
        context: Default::default(),
        body_bytes_max: None,
        path: "/verify?a=b".into(),
        preserve_method: false,
        login_url: None,
        method: "GET".into(),
        host: None,
        headers: Default::default(),
        original_request_headers: false,
        copy_headers: vec!["remote-user".into()],
        timeout: Duration::from_secs(2),
        cache_for: Duration::ZERO,
        cache_by: vec![],
    };

    rule.forward_auth =
        Some(Box::new(ForwardAuthRule::compile(&forward_auth, Arc::new(upstream)).expect("a valid rule")));
    Arc::new(rule)
}

const POST: &str = "POST /v1/a?c=d HTTP/1.1\r\nhost: api.test\r\ncookie: sid=1\r\nremote-user: forged\r\n\
                    remote_user: forged\r\nproxy: forged\r\ncontent-length: 2\r\n\r\nhi";

#[tokio::test(start_paused = true)]
async fn an_approved_request_is_forwarded_with_the_copied_headers() {
    // the first connection is the service's
    let script: Script = |connection, _| match connection {
        0 => UpstreamAction::Respond(
            "HTTP/1.1 204 No Content\r\nremote-user: ann\r\nx-other: 1\r\nset-cookie: sid=2\r\n\r\n",
        ),
        _ => UpstreamAction::Respond(OK),
    };
    let mut client = Client::connect_to(script, with_forward_auth()).await;

    let (head, _) = client.request(POST).await;
    assert!(head.starts_with("http/1.1 200") && head.contains("set-cookie: sid=2"), "{head}");

    let seen = client.seen();
    let [request, sent] = seen.as_slice() else { panic!("{seen:?}") };
    assert!(
        request.starts_with("GET /verify?a=b HTTP/1.1") && request.contains("host: auth.test"),
        "{request}"
    );
    for line in [
        "x-forwarded-method: POST",
        "x-forwarded-uri: /v1/a?c=d",
        "x-forwarded-host: api.test",
        "cookie: sid=1",
    ] {
        assert!(request.contains(line), "{line} in {request}");
    }
    for claim in ["content-length", "x-original-url", "proxy: ", "10.0.0.1", "x-forwarded-method: GET"] {
        assert!(!request.contains(claim), "{claim} in {request}");
    }

    assert!(
        sent.contains("remote-user: ann") && !sent.contains("forged") && !sent.contains("x-other"),
        "{sent}"
    );
}

#[tokio::test(start_paused = true)]
async fn an_approval_is_cached_per_caller_and_target_until_it_expires() {
    // given approvals that are cached for a minute
    let mut rule = Arc::into_inner(with_forward_auth()).expect("the only reference");
    let service = rule.forward_auth.take().expect("it has one");
    let forward_auth = ForwardAuth { cache_for: Duration::from_mins(1), ..service.settings.clone() };
    rule.forward_auth =
        Some(Box::new(ForwardAuthRule::compile(&forward_auth, service.upstream).expect("a valid rule")));
    let mut client = Client::connect_to(|_, _| UpstreamAction::Respond(OK), Arc::new(rule)).await;
    let auth_calls =
        |client: &Client| client.seen().iter().filter(|it| it.starts_with("GET /verify")).count();
    let request = |path: &str, who: &str| {
        format!(
            "GET /v1/{path} HTTP/1.1\r\nhost: api.test\r\nauthorization: {who}\r\nx-other: {path}\r\n\r\n"
        )
    };

    // when the same caller repeats a request, then the service is called once
    for _ in 0..3 {
        client.request(&request("a", "ann")).await;
    }
    assert_eq!(auth_calls(&client), 1);

    // but it is called again for another path, for another caller, and after expiry
    client.request(&request("b", "ann")).await;
    client.request(&request("a", "bob")).await;
    assert_eq!(auth_calls(&client), 3);
    sleep(Duration::from_secs(59)).await;
    client.request(&request("a", "bob")).await;
    sleep(Duration::from_secs(2)).await;
    client.request(&request("a", "bob")).await;
    assert_eq!(auth_calls(&client), 4);
}

#[tokio::test(start_paused = true)]
async fn a_denied_request_gets_the_services_response() {
    let script: Script = |_, _| {
        UpstreamAction::Respond(
            "HTTP/1.1 302 Found\r\nlocation: https://login.test/\r\ncontent-length: 2\r\n\r\nno",
        )
    };
    let mut client = Client::connect_to(script, with_forward_auth()).await;
    let (head, body) = client.request(GET).await;
    assert!(head.starts_with("http/1.1 302") && head.contains("location: https://login.test/"), "{head}");
    assert_eq!((body.as_str(), client.seen().len()), ("no", 1));
}

#[tokio::test(start_paused = true)]
async fn forward_auth_fails_closed() {
    let scripts: [Script; 3] = [
        |_, _| UpstreamAction::Respond("HTTP/1.1 500 No\r\ncontent-length: 0\r\n\r\n"),
        |_, _| UpstreamAction::RespondAfter(Duration::from_secs(3), OK),
        |_, _| UpstreamAction::HangUp,
    ];
    for script in scripts {
        let mut client = Client::connect_to(script, with_forward_auth()).await;
        let (head, body) = client.request(GET).await;
        assert!(head.starts_with("http/1.1 503") && body.contains("provider-down"), "{head} {body}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_grpc_response_with_status_200_is_no_approval() {
    const DENIED: &str =
        "HTTP/1.1 200 OK\r\ncontent-type: application/grpc\r\ngrpc-status: 7\r\ncontent-length: 0\r\n\r\n";
    const IN_MESSAGE: &str =
        "HTTP/1.1 200 OK\r\ncontent-type: application/grpc-web+proto\r\ncontent-length: 2\r\n\r\nno";
    const UNTYPED: &str = "HTTP/1.1 200 OK\r\ngrpc-status: 16\r\ncontent-length: 0\r\n\r\n";
    const IN_TRAILERS: &str =
        "HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n0\r\ngrpc-status: 7\r\n\r\n";
    let scripts: [Script; 4] = [
        |_, _| UpstreamAction::Respond(DENIED),
        |_, _| UpstreamAction::Respond(IN_MESSAGE),
        |_, _| UpstreamAction::Respond(UNTYPED),
        |_, _| UpstreamAction::Respond(IN_TRAILERS),
    ];
    for script in scripts {
        let mut client = Client::connect_to(script, with_forward_auth()).await;
        let (head, body) = client.request(GET).await;
        assert!(head.starts_with("http/1.1 503") && body.contains("provider-down"), "{head} {body}");
        assert_eq!(client.seen().len(), 1, "only the service is called");
    }
}

fn with_settings(settings: &str) -> Arc<RouteRule> {
    public_route(&format!(
        "match: {{path: /v1}}, upstream: blue, forward_auth: {{upstream: green, path: /verify, {settings}}}"
    ))
}

#[tokio::test(start_paused = true)]
async fn the_service_can_get_the_clients_method_without_its_body() {
    let script: Script =
        |_, _| UpstreamAction::Respond("HTTP/1.1 403 Forbidden\r\ncontent-length: 0\r\n\r\n");
    let mut client = Client::connect_to(script, with_settings("preserve_method: true")).await;
    let (head, _) = client.request(POST).await;
    assert!(head.starts_with("http/1.1 403"), "{head}");
    let seen = client.seen().remove(0);
    assert!(seen.starts_with("POST /verify HTTP/1.1") && !seen.contains("content-length: 2"), "{seen}");
}

#[tokio::test(start_paused = true)]
async fn only_a_navigation_without_a_session_is_redirected_to_the_login() {
    let no_session: Script = |_, _| {
        UpstreamAction::Respond("HTTP/1.1 401 Unauthorized\r\nset-cookie: sid=\r\ncontent-length: 0\r\n\r\n")
    };
    let forbidden: Script =
        |_, _| UpstreamAction::Respond("HTTP/1.1 403 Forbidden\r\ncontent-length: 0\r\n\r\n");
    let rule = with_settings("login_url: '/start?rd={path}&from={url}'");
    let page = "GET /v1/a?b=c&d=%20 HTTP/1.1\r\nhost: api.test:81\r\naccept: text/html\r\n\r\n";
    let mut client = Client::connect_to(no_session, rule.clone()).await;
    let (head, _) = client.request(page).await;
    let target = "/v1/a%3fb%3dc%26d%3d%2520";
    let location = format!("location: /start?rd={target}&from=http%3a//api.test%3a81{target}\r\n");
    assert!(head.starts_with("http/1.1 302") && head.contains(&location), "{head}");
    assert!(head.contains("set-cookie: sid="), "{head}");
    // but an API client gets the 401, and a user who lacks a permission is not sent to log in again
    let (head, _) = client.request(GET).await;
    assert!(head.starts_with("http/1.1 401"), "{head}");
    let (head, _) = Client::connect_to(forbidden, rule).await.request(page).await;
    assert!(head.starts_with("http/1.1 403"), "{head}");
}
