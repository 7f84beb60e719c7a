//! Routes on listeners of the configuration behave as the Gateway API specifies, on a real node.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use crate::support::{Cluster, Response, loopback, port, request};

/// A node with the listeners `web` (public port 80) and `alt` (8080), and a route on both for each
/// `MATCH; OTHER KEYS`.
fn start(routes: &[&str]) -> (Cluster, [SocketAddr; 2]) {
    let [web, alt] = [port(), port()];
    let mut text = format!(
        "
listeners: {{web: {{port: {web}, public_port: 80}}, alt: {{port: {alt}, public_port: 8080}}}}
upstreams: {{echo: {{endpoints: 'http://@UPSTREAM@', preserve_host: true}}}}
route_defaults: {{accept: [encoded-slashes, empty-segments, underscores]}}
routes:
"
    );
    for (index, route) in routes.iter().enumerate() {
        let (matches, rest) = route.split_once("; ").expect("two parts");
        text += &format!(
            "- {{name: r{index}, access: public, match: {{listeners: [web, alt], {matches}}}, {rest}}}\n"
        );
    }
    (Cluster::start_with_http(1, &text, ", trusted_proxies: [127.0.0.1]", ""), [web, alt].map(loopback))
}

fn get(to: SocketAddr, path: &str, headers: &[(&str, &str)]) -> Response {
    request(to, "GET", path, headers, "").expect("the listener is open")
}

/// The request head that the upstream received.
fn echoed(response: &Response) -> String {
    format!("{}\r\n", response.json()["head"].as_str().expect("an echo"))
}

#[test]
fn a_redirect_is_absolute_and_has_the_public_port_of_its_own_listener() {
    let (_cluster, [web, alt]) = start(&[
        "path: /same; redirect: {status: 307}",
        "path: /host; redirect: {status: 302, host: b.test}",
        "path: /scheme; redirect: {status: 302, scheme: https}",
        "path: /port; redirect: {status: 302, port: 80}",
        "path: /strip/; redirect: {status: 302, prefix: /}",
    ]);
    for (listener, path, location) in [
        (web, "/same?a=b", "http://127.0.0.1/same?a=b"),
        (alt, "/same", "http://127.0.0.1:8080/same"),
        (web, "/host", "http://b.test/host"),
        (alt, "/host", "http://b.test:8080/host"),
        (alt, "/scheme", "https://127.0.0.1/scheme"),
        (alt, "/port", "http://127.0.0.1/port"),
        (web, "/strip/a", "http://127.0.0.1/a"),
    ] {
        assert_eq!(get(listener, path, &[]).header("location"), Some(location));
    }
    let offloaded = get(web, "/host", &[("x-forwarded-proto", "https")]);
    assert_eq!(offloaded.header("location"), Some("https://b.test/host"));
}

#[test]
fn the_upstream_receives_the_request_with_only_the_routes_changes() {
    let (cluster, [web, _]) = start(&[
        "path: /old/; upstream: echo, rewrite: {prefix: /new/}",
        "path: /strip; upstream: echo, rewrite: {prefix: /}",
        "path: /edit; upstream: echo, headers: {request: {set: {Authorization: own}, add: {X-A: two}, \
         remove: [X-B]}}",
        "path: /, hosts: 127.0.0.1, methods: PUT; upstream: echo",
    ]);

    for (sent, received) in [
        ("/old", "/new"),
        ("/old/", "/new/"),
        ("/old/a?b", "/new/a?b"),
        ("/old/a%2Fb//c", "/new/a%2Fb//c"),
        ("/strip", "/"),
        ("/strip/", "/"),
        ("/strip/a", "/a"),
    ] {
        let body = echoed(&get(web, sent, &[]));
        assert!(body.starts_with(&format!("GET {received} ")), "{sent}: {body}");
    }

    let headers =
        [("authorization", "Bearer abc"), ("cookie", "a=b"), ("x-a", "one"), ("x-b", "1"), ("x_b", "2")];
    let plain = echoed(&request(web, "PUT", "/", &headers, "").expect("the listener is open"));
    for (name, value) in headers.into_iter().chain([("host", web.to_string().as_str())]) {
        assert!(plain.contains(&format!("\n{name}: {value}\r")), "{name}: {plain}");
    }

    let edited = echoed(&get(web, "/edit", &headers));
    assert!(["authorization: own", "x-a: one\r\nx-a: two"].iter().all(|it| edited.contains(it)), "{edited}");
    assert!(!["Bearer", "x-b", "x_b"].iter().any(|it| edited.contains(it)), "{edited}");

    assert_eq!(get(web, "/", &[]).status, 404);
    assert_eq!(cluster.get(0, "/old", None).status, 404);
}

#[test]
fn an_invalid_backend_gives_500_or_unavailable_for_its_share() {
    let (_cluster, [web, _]) = start(&[
        "path: /half; split: {by: request, branches: [{status: 500, weight: 1000000}, \
         {upstream: echo, weight: 1000000}]}",
        "path: /branch; split: {by: request, branches: [{upstream: echo, weight: 0}, \
         {status: 500, weight: 1}]}",
        "path: /rule; respond: {status: 500}",
    ]);
    let statuses = BTreeSet::from_iter((0..40).map(|_| get(web, "/half", &[]).status));
    assert_eq!(statuses, BTreeSet::from([200, 500]));
    for path in ["/branch", "/rule"] {
        assert_eq!(get(web, path, &[]).status, 500);
        let call = request(web, "POST", path, &[("content-type", "application/grpc")], "")
            .expect("the listener is open");
        assert_eq!((call.status, call.header("grpc-status")), (200, Some("14")), "{path}");
    }
}
