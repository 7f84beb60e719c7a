//! An auth service decides on the request that the upstream will read.

use super::callers::{behind_a_proxy, get, route_of};
use super::*;

const FORBIDDEN: &str = "HTTP/1.1 403 Forbidden\r\ncontent-length: 0\r\n\r\n";

/// A route whose service is at `gate.test`. The further keys of `route` each begin with a comma.
fn guarded(service: &str, route: &str) -> Arc<RouteRule> {
    route_of(&[&format!(
        "{{name: v1, match: {{path: /v1}}, upstream: blue, access: public{route}, \
         forward_auth: {{upstream: gate, {service}}}}}"
    )])
}

async fn approving(rule: Arc<RouteRule>) -> Client {
    Client::connect_to(|_, _| UpstreamAction::Respond(OK), rule).await
}

fn get_target(target: &str) -> String {
    get("").replace("/v1", target)
}

fn header_of<'r>(request: &'r str, name: &str) -> Option<&'r str> {
    request.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(": "))
}

#[tokio::test(start_paused = true)]
async fn the_service_gets_the_normalized_path_and_the_upstream_the_original() {
    for (sent, normalized) in [
        ("/v1/admin?a=%61", "/v1/admin?a=%61"),
        ("/v1/%61dmin?a=%61", "/v1/admin?a=%61"),
        ("/v1/jobs%3acancel/%40ann", "/v1/jobs%3Acancel/%40ann"),
        ("/v1/caf%c3%a9%20%3f%23%3b", "/v1/caf%C3%A9%20%3F%23%3B"),
        ("/v1/%2561dmin", "/v1/%2561dmin"),
    ] {
        let mut client = approving(guarded("path: /verify, original_request_headers: true", "")).await;
        assert_eq!(client.outcome(&get_target(sent)).await, "200");

        let [call, forwarded] = &client.seen()[..] else { panic!("{:?}", client.seen()) };
        assert_eq!(header_of(call, "x-forwarded-uri"), Some(normalized));
        assert_eq!(header_of(call, "x-original-uri"), Some(normalized));
        assert_eq!(header_of(call, "x-auth-request-redirect"), Some(sent));
        assert_eq!(header_of(call, "quorumgate-raw-uri"), (sent != normalized).then_some(sent));
        assert!(forwarded.starts_with(&format!("GET {sent} ")), "{forwarded}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_path_with_parameters_needs_an_approval_with_and_without_them() {
    let cases: [(Script, &str); 3] = [
        (|_, _| UpstreamAction::Respond(OK), "200"),
        (|_, request| UpstreamAction::Respond(if request == 0 { FORBIDDEN } else { OK }), "403"),
        (|_, request| UpstreamAction::Respond(if request == 1 { FORBIDDEN } else { OK }), "403"),
    ];
    for (script, status) in cases {
        let mut client = Client::connect_to(script, guarded("path: /verify", "")).await;
        assert_eq!(client.outcome(&get_target("/v1/%61dmin;v=1/users")).await, status);

        let calls = client.seen_by("gate.test");
        let targets = Vec::from_iter(calls.iter().filter_map(|call| header_of(call, "x-forwarded-uri")));
        assert_eq!(targets, ["/v1/admin/users", "/v1/admin;v=1/users"][..calls.len()]);
    }
}

#[tokio::test(start_paused = true)]
async fn the_ext_authz_form_has_the_clients_method_host_and_target() {
    for (service, target, host) in [
        ("path: '{path}'", "/v1/orders?a=b", "api.test"),
        ("path: '/check{path}'", "/check/v1/orders?a=b", "api.test"),
        ("path: '/check/{path}', host: login.test", "/check/v1/orders?a=b", "login.test"),
    ] {
        let mut client = approving(guarded(service, "")).await;
        let request = "DELETE /v1/%6frders?a=b HTTP/1.1\r\nhost: api.test\r\nx-envoy-internal: true\r\n\r\n";
        assert_eq!(client.outcome(request).await, "200");

        let call = client.seen().remove(0);
        assert!(call.starts_with(&format!("DELETE {target} ")) && !call.contains("x-envoy"), "{call}");
        assert_eq!((header_of(&call, "host"), call.matches("\nhost: ").count()), (Some(host), 1));
    }
}

#[tokio::test(start_paused = true)]
async fn only_status_200_approves_in_the_ext_authz_form() {
    let script: Script = |_, _| UpstreamAction::Respond("HTTP/1.1 202 Accepted\r\ncontent-length: 0\r\n\r\n");
    for (service, forwarded) in [("path: '{path}'", 0), ("path: /verify", 1)] {
        let mut client = Client::connect_to(script, guarded(service, "")).await;
        assert_eq!(client.outcome(&get("")).await, "202");
        assert_eq!(client.seen_by("blue.test").len(), forwarded, "{service}");
    }
}

#[tokio::test(start_paused = true)]
async fn the_service_learns_exactly_the_upgrade_that_the_upstream_gets() {
    for (headers, expected) in [
        ("connection: upgrade\r\nupgrade: h2c, WebSocket\r\n", Some("websocket")),
        ("connection: upgrade\r\nupgrade: chat\r\n", None),
        ("upgrade: websocket\r\n", None),
        ("x-forwarded-upgrade: websocket\r\n", None),
    ] {
        for (service, name) in [("path: /verify", "x-forwarded-upgrade"), ("path: '{path}'", "upgrade")] {
            let rule = guarded(service, ", upgrades: websocket");
            let script: Script = |_, _| UpstreamAction::Respond(OK);
            let mut client = Client::connect_at(script, rule, behind_a_proxy()).await;
            client.request(&get(headers)).await;

            let [call, forwarded] = &client.seen()[..] else { panic!("{:?}", client.seen()) };
            assert_eq!(header_of(call, name), expected, "{headers}");
            assert_eq!(header_of(forwarded, "upgrade").is_some(), expected.is_some(), "{headers}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn trusted_headers_decides_which_forwarding_headers_pass_a_proxy() {
    const CERTIFICATE: &str = "x-forwarded-client-cert";
    const USER: &str = "x-forwarded-user";
    type Names = &'static [&'static str];
    let cases: [(&str, Option<Names>, Names, Names); 4] = [
        ("path: /verify", None, &[], &[]),
        ("path: '{path}'", None, &[], &[]),
        ("path: /verify", Some(&["x-forwarded-for", USER]), &[USER], &[USER]),
        ("path: '{path}'", Some(&["x-forwarded-for", CERTIFICATE]), &[CERTIFICATE], &[CERTIFICATE]),
    ];
    for (service, listed, at_service, at_upstream) in cases {
        let file = HttpFile {
            trusted_proxies: vec!["192.0.2.0/24".parse().expect("a network")],
            trusted_headers: listed.map(|names| names.iter().map(ToString::to_string).collect()),
            ..HttpFile::default()
        };
        let port = PortSettings { proxies: Arc::new(Proxies::new(&file)), ..PortSettings::default() };
        let script: Script = |_, _| UpstreamAction::Respond(OK);
        let mut client = Client::connect_at(script, guarded(service, ""), port).await;
        client
            .request(&get(&format!("x-forwarded-for: 203.0.113.9\r\n{CERTIFICATE}: a\r\n{USER}: b\r\n")))
            .await;

        let [call, forwarded] = &client.seen()[..] else { panic!("{:?}", client.seen()) };
        for (request, expected) in [(call, at_service), (forwarded, at_upstream)] {
            let passed =
                Vec::from_iter([CERTIFICATE, USER].into_iter().filter(|name| request.contains(name)));
            assert_eq!(passed, expected, "{listed:?}");
            assert!(request.contains("x-forwarded-for: 203.0.113.9, "), "{request}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn an_approval_removes_the_clients_headers_that_it_overrides_or_names() {
    const APPROVAL: &str = "HTTP/1.1 200 OK\r\nx-forwarded-user: ann\r\nx-forwarded-for: ::1\r\n\
                            x-envoy-auth-headers-to-remove: host, x-secret\r\ncontent-length: 0\r\n\r\n";
    for (service, keeps_secret) in [("path: /verify", true), ("path: '{path}'", false)] {
        let script: Script = |_, _| UpstreamAction::Respond(APPROVAL);
        let mut client = Client::connect_at(script, guarded(service, ""), behind_a_proxy()).await;
        client
            .request(&get("x-forwarded-for: 203.0.113.9\r\nx-forwarded-user: root\r\nx-secret: 1\r\n"))
            .await;

        let forwarded = client.seen_by("blue.test").remove(0);
        assert!(!forwarded.contains("x-forwarded-user") && forwarded.contains("203.0.113.9"), "{forwarded}");
        assert_eq!(forwarded.contains("x-secret"), keeps_secret, "{service}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_method_override_needs_an_approval_for_both_methods() {
    let cases: [(Script, &str); 2] = [
        (|_, _| UpstreamAction::Respond(OK), "200"),
        (|_, request| UpstreamAction::Respond(if request == 1 { FORBIDDEN } else { OK }), "403"),
    ];
    for (script, status) in cases {
        let rule = guarded("path: '{path}', original_request_headers: true", "");
        let mut client = Client::connect_to(script, rule).await;
        assert_eq!(client.outcome(&get("x-http-method-override: delete\r\n")).await, status);

        let calls = client.seen();
        for (call, method) in [(&calls[0], "GET"), (&calls[1], "DELETE")] {
            assert!(call.starts_with(method), "{call}");
            assert_eq!(header_of(call, "x-forwarded-method"), Some(method));
            assert_eq!(header_of(call, "x-original-method"), Some(method));
        }
    }
}
