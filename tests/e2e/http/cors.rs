//! CORS: preflights are handled before authentication and rate limiting, and pages can read every response,
//! including errors.

use crate::support::{Cluster, Response, request, until_decided};

const GATEWAY: &str = "
upstreams: {echo: {endpoints: [\"http://@UPSTREAM@\"]}}
issuers:
  dev: {issuer: quorumgate-dev, audiences: [quorumgate], \
      keys: [{kid: dev, algorithm: HS256, secret: {file: dev.secret}}]}
quotas: {few: {key: tenant, limit: 1/1h}}
routes:
  - name: shop
    match: {path: /shop, methods: [GET, PUT]}
    upstream: echo
    access: {issuers: [dev]}
    quotas: [few]
    cors: {origins: [\"https://shop.example\"], expose: [x-total]}
  - {name: other, match: {path: /other}, upstream: echo, access: public}
";

#[test]
fn the_default_policy_applies_to_all_routes_and_to_404() {
    let rule = "cors: {origins: [\"https://shop.example\"]}\n";
    let cluster = Cluster::start(1, &format!("{rule}{GATEWAY}"));
    let ask = |method: &str, path: &str| -> Response {
        let headers = [("origin", "https://shop.example"), ("access-control-request-method", "GET")];
        request(cluster.nodes[0].http, method, path, &headers, "").expect("the node runs")
    };
    // a page can read the 404, and a route without its own policy has the default
    for (method, path, status) in [
        ("GET", "/nothing", 404),
        ("OPTIONS", "/nothing", 204),
        ("GET", "/other", 200),
        ("OPTIONS", "/other", 204),
        ("GET", "/shop", 401),
    ] {
        let answer = ask(method, path);
        assert_eq!(answer.status, status, "{method} {path}");
        assert_eq!(answer.header("access-control-allow-origin"), Some("https://shop.example"), "{answer:?}");
    }
    assert_eq!(
        ask("GET", "/shop").header("access-control-expose-headers").map(|it| it.contains("x-total")),
        Some(true)
    );
}

#[test]
fn preflights_need_no_token_and_pages_can_read_errors() {
    let cluster = Cluster::start(1, GATEWAY);
    let ask = |method: &str, path: &str, headers: &[(&str, &str)]| -> Response {
        until_decided(|| request(cluster.nodes[0].http, method, path, headers, "").expect("the node runs"))
    };
    let origin = ("origin", "https://shop.example");
    let wants = |method: &'static str| {
        [
            origin,
            ("access-control-request-method", method),
            ("access-control-request-headers", "authorization"),
        ]
    };

    // when a browser sends a preflight, then it is allowed and not charged
    for _ in 0..3 {
        let answer = ask("OPTIONS", "/shop", &wants("PUT"));
        assert_eq!(answer.status, 204, "{answer:?}");
        assert_eq!(answer.header("access-control-allow-origin"), Some("https://shop.example"));
        assert_eq!(answer.header("access-control-allow-methods"), Some("PUT"));
        assert_eq!(answer.header("access-control-allow-headers"), Some("authorization"));
    }

    // but not for a method without a route
    assert_eq!(ask("OPTIONS", "/shop", &wants("DELETE")).header("access-control-allow-origin"), None);

    // when a request is rejected, then the page can read the reason and Retry-After
    let token = format!("Bearer {}", cluster.token("acme", &[]));
    let with_token = [origin, ("authorization", token.as_str())];
    let answers =
        [ask("GET", "/shop", &[origin]), ask("GET", "/shop", &with_token), ask("GET", "/shop", &with_token)];
    assert_eq!(answers.each_ref().map(|answer| answer.status), [401, 200, 429]);
    for answer in &answers {
        assert_eq!(answer.header("access-control-allow-origin"), Some("https://shop.example"), "{answer:?}");
        let readable = answer.header("access-control-expose-headers").unwrap_or_default();
        assert!(readable.contains("retry-after") && readable.contains("x-total"), "{readable}");
        assert!(answer.header("vary").is_some_and(|vary| vary.contains("origin")), "{answer:?}");
    }

    // and other origins and other routes get no CORS headers
    let stranger = ask("GET", "/shop", &[("origin", "https://evil.example")]);
    assert_eq!((stranger.status, stranger.header("access-control-allow-origin")), (401, None));
    let passed_on = ask("OPTIONS", "/other", &wants("GET"));
    assert_eq!((passed_on.status, passed_on.header("access-control-allow-origin")), (200, None));
}
