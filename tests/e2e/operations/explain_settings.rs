//! `explain` names the setting behind each rejection, aborted response and dropped header. Clients are not
//! told.

use std::io::{Read, Write};
use std::net::TcpStream;

use crate::support::{Behavior, Cluster, TIMEOUT, Upstream, ok, wait_until};

const GATEWAY: &str = r#"
upstreams:
  app: {endpoints: "@APP@", response_timeout: 60s, response_headers_max: 3}
  hasty: {endpoints: "@APP@", response_timeout: 100ms, retries_max: 0}
  quiet: {endpoints: "@APP@", response_timeout: 60s, body_idle_timeout: 200ms, tunnel_idle_timeout: 300ms}
routes:
  - {name: app, match: {path: /}, upstream: app, access: public}
  - {name: hasty, match: {path: /hasty}, upstream: hasty, access: public}
  - {name: quiet, match: {path: /quiet}, upstream: quiet, access: public, upgrades: [websocket]}
  - {name: own, match: {path: /own}, upstream: app, access: public, timeout: 150ms, body_bytes_max: 1KiB}
  - {name: total, match: {path: /total}, upstream: app, access: public, total_timeout: 1s}
  - {name: idle, match: {path: /idle}, upstream: app, access: public, stream_idle_timeout: 250ms}
  - {name: keyed, match: {path: /keyed}, upstream: app, access: {api_keys: true}}
  - {name: office, match: {path: /office}, upstream: app, access: public, ip_restriction: {allow: [10.0.0.0/8]}}
  - {name: web, match: {path: /web}, upstream: app, access: public, cors: {origins: ["https://a.example"]}}
  - {name: open, match: {path: /open}, upstream: hasty, access: public, profile: transparent}
  - {name: small, match: {path: /small}, upstream: app, access: public, body_bytes_max: 1KiB}
  - {name: sso, match: {path: /sso}, upstream: app, access: public, forward_auth: {upstream: app, path: /hang, timeout: 50ms}}
"#;
const WEBSOCKET: &str = "connection: upgrade\r\nupgrade: websocket\r\n";

fn start(limits: &str) -> Cluster {
    let write = |bytes: &'static str| {
        Behavior::Stream(Box::new(move |mut stream| stream.write_all(bytes.as_bytes())))
    };
    let app = Upstream::scripted(move |_, request| {
        match request.split([' ', '?']).nth(1).and_then(|path| path.rsplit('/').next()) {
            Some("hang") => Behavior::Hang,
            Some("half") => write("HTTP/1.1 200 OK\r\ncontent-length: 9\r\n\r\nhalf"),
            Some("tunnel") => {
                write("HTTP/1.1 101 Switching\r\nconnection: upgrade\r\nupgrade: websocket\r\n\r\n")
            }
            Some("headers") => Behavior::Respond("200 OK\r\na: 1\r\nb: 2\r\nc: 3", String::new()),
            Some("large") => Behavior::Respond("200 OK", "x".repeat(32 << 20)),
            Some("bad") => Behavior::Respond("400 Bad Request", String::new()),
            _ => Behavior::Respond("200 OK", String::new()),
        }
    });
    Cluster::start_with(
        1,
        &GATEWAY.replace("@APP@", &app.address.to_string()),
        &format!("limits: {{{limits}}}\n"),
    )
}

fn send(cluster: &Cluster, request: &str, headers: &str) -> TcpStream {
    let mut stream = TcpStream::connect(cluster.nodes[0].http).expect("the node listens");
    stream.set_read_timeout(Some(TIMEOUT)).expect("a socket");
    let head = format!("{request} HTTP/1.1\r\nhost: api\r\nconnection: close\r\n{headers}\r\n");
    stream.write_all(head.as_bytes()).expect("the head is sent");
    stream
}

/// Returns the response and its request ID.
fn receive(mut stream: TcpStream) -> (String, String) {
    let mut bytes = Vec::new();
    // An aborted response may end with a reset.
    let _ = stream.read_to_end(&mut bytes);
    let response = String::from_utf8_lossy(&bytes).into_owned();
    let id = response.lines().find_map(|line| line.strip_prefix("x-request-id: ")).expect("an ID").to_owned();
    (response, id)
}

fn wait_for_output(cluster: &Cluster, args: &[&str], expected: &str) -> String {
    wait_until(expected, || {
        let output = String::from_utf8_lossy(&cluster.run(args).stdout).into_owned();
        if output.contains(expected) { Ok(output) } else { Err(output) }
    })
}

#[test]
fn a_failure_names_its_setting_to_the_operator_only() {
    let cluster = start("");
    for (request, headers, key, value) in [
        ("GET /hasty/hang", "", "upstreams.hasty.response_timeout", "100ms"),
        ("GET /open/hang", "", "upstreams.hasty.response_timeout", "100ms"),
        ("GET /own/hang", "", "routes.own.timeout", "150ms"),
        ("POST /hang", "content-type: application/grpc\r\ngrpc-timeout: 70m\r\n", "grpc-timeout", "70ms"),
        ("GET /sso", "", "routes.sso.forward_auth.timeout", "50ms"),
        ("GET /quiet/half", "", "upstreams.quiet.body_idle_timeout", "200ms"),
        ("GET /idle/half", "", "routes.idle.stream_idle_timeout", "250ms"),
        ("GET /total/half", "", "routes.total.total_timeout", "1s"),
        ("GET /quiet/tunnel", WEBSOCKET, "upstreams.quiet.tunnel_idle_timeout", "300ms"),
        ("PUT /own", "content-length: 2000\r\n", "routes.own.body_bytes_max", "1KiB"),
        ("PUT /file", "content-length: 20000000\r\n", "limits.body_bytes_max", "16MiB (node file)"),
        ("GET /headers", "", "upstreams.app.response_headers_max", "3"),
        ("GET /a%2Fb", "", "routes.app.accept", "[]"),
        ("GET /keyed", "", "routes.keyed.access", "{api_keys: true"),
        ("GET /office", "", "routes.office.ip_restriction.allow", "[10.0.0.0/8]"),
        ("GET /chat", WEBSOCKET, "routes.app.upgrades", "[]"),
        ("GET /legacy", "x_user: ann\r\n", "routes.app.accept", "[]"),
        ("GET /legacy", "script_name: /x\r\n", "routes.app.headers.request.set", "[]"),
        ("GET /proxied", "x-forwarded-for: 10.0.0.1\r\n", "http.trusted_proxies", "[]"),
        ("GET /web", "origin: https://b.example\r\n", "routes.web.cors.origins", "[https://a.example]"),
        ("GET /bad", "", "upstreams.app.preserve_host", "false"),
    ] {
        let (response, id) = receive(send(&cluster, request, headers));
        let explanation = wait_for_output(&cluster, &["explain", &id], &format!("{key}: {value}"));

        assert!(explanation.starts_with(request) && !explanation.contains("health"), "{explanation}");
        assert!(!response.contains(key), "{response}");
    }
}

#[test]
fn a_client_that_exceeds_a_limit_of_the_node_is_listed_without_its_request_id() {
    let cluster = start("headers_max: 10, header_timeout: 2s, body_idle_timeout: 300ms");
    for (request, headers, setting) in [
        ("GET /cookies", format!("cookie: {}\r\n", "c".repeat(20_000)), "limits.header_bytes_max: 16KiB"),
        ("GET /many", "a: b\r\n".repeat(11), "limits.headers_max: 10"),
        ("GET /unfinished", "a: b".to_owned(), "limits.header_timeout: 2s"),
        ("PUT /stalled", "content-length: 9\r\n".to_owned(), "limits.body_idle_timeout: 300ms"),
        ("GET /large", String::new(), "limits.body_idle_timeout: 300ms"),
    ] {
        let _open = send(&cluster, request, &headers);
        let list = wait_for_output(&cluster, &["explain"], request);
        assert!(list.split("\n\n").any(|entry| entry.contains(request) && entry.contains(setting)), "{list}");
    }
}

#[test]
fn records_have_no_query_no_secret_segment_and_no_path_of_a_success() {
    let gateway = "upstreams: {}\n\
                   routes: [{name: share, match: {path: /share}, respond: {status: 200}, access: public}]";
    let cluster = Cluster::start(1, gateway);
    for (request, expected) in [
        ("GET /hooks/hidden7Xq2Lm9Rt4Vb/send?page=hidden", "GET /hooks/.../send"),
        ("GET /share/hidden", "GET request"),
    ] {
        let (_, id) = receive(send(&cluster, request, ""));
        wait_for_output(&cluster, &["explain", &id], expected);
        let record = ok(&cluster.run(&["explain", &id, "--output", "json"]));
        assert!(!record.contains("hidden"), "{record}");
    }
}

#[test]
fn a_body_limit_that_aborts_a_response_is_not_a_failure_of_the_endpoint() {
    // given a response that has begun
    let cluster = start("");
    let mut stream = send(&cluster, "PUT /small/half", "transfer-encoding: chunked\r\n");
    stream.write_all(b"1\r\nx\r\n").expect("a chunk is sent");
    stream.peek(&mut [0]).expect("the response begins");

    // when the request body exceeds its limit
    stream.write_all(format!("800\r\n{}\r\n", "x".repeat(0x800)).as_bytes()).expect("a chunk is sent");
    let (_, id) = receive(stream);

    wait_for_output(&cluster, &["explain", &id], "routes.small.body_bytes_max: 1KiB");
    let upstreams = cluster.admin(0, "/v1/upstreams").body;
    assert!(upstreams.contains(r#""failures":0"#) && !upstreams.contains(r#""failures":1"#), "{upstreams}");
}
