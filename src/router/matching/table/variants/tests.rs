use std::collections::BTreeMap;
use std::net::IpAddr;

use config::path_normalization;
use http::HeaderMap;

use super::*;

const SECTIONS: &str = "
upstreams: {u: {endpoint_set: pods}, same-pods: {endpoint_set: pods}, other: {endpoints: 'http://other'}, \
    alias: {endpoints: 'http://other'}}
quotas: {q: {key: all, limit: 5/s}, by-route: {key: route, limit: 5/s}}
routes:
";

/// Each route is `MATCH; OTHER KEYS`. By default, it is public and has the upstream `u`.
fn table(lines: &[&str]) -> Table<Route> {
    let mut text = SECTIONS.to_owned();
    for (index, line) in lines.iter().enumerate() {
        let (matches, rest) = line.split_once("; ").unwrap_or((line, ""));
        let rest = rest.replace("KEY", "access: {api_keys: true}").replace("BLOCK", "respond: {status: 403}");
        let access = if rest.contains("access") { "" } else { "access: public, " };
        let action =
            if rest.contains("status") || rest.starts_with("upstream") { "" } else { "upstream: u, " };
        text += &format!("- {{name: r{index}, match: {{path: {matches}}}, {access}{action}{rest}}}\n");
    }
    let document = config::gateway::parse(&text).expect(&text).value;
    Table::new(document.routes.iter().map(|route| (route, route.clone())))
        .with_variants(&document, |route| route)
}

/// For a POST from 127.0.0.1: `400`, `unchanged`, or the name of the route that takes it over.
fn outcome(table: &Table<Route>, target: &str) -> String {
    let (path, query) = target.split_once('?').unwrap_or((target, ""));
    let headers = HeaderMap::new();
    let spelled = path_normalization::read(path).expect(path);
    let normalized = spelled.as_ref().map_or(path, |it| it.normalized.as_str());
    let get = MatchInput::get("h", normalized, &headers, IpAddr::from([127, 0, 0, 1]));
    let request = MatchInput { method: "POST", query: Some(query), ..get };
    match table.explain_ambiguity(&request, spelled.as_deref(), &BTreeMap::new(), |route| route) {
        Ok(None) => "unchanged".to_owned(),
        Ok(Some(entry)) => entry.name().to_string(),
        Err(_) => "400".to_owned(),
    }
}

/// Paths are separated by spaces. A guarded one is rejected, or taken over by the protected route.
#[track_caller]
fn assert_paths(lines: &[&str], guarded: &str, unchanged: &str) {
    let table = table(lines);
    for path in guarded.split_whitespace() {
        assert_ne!(outcome(&table, path), "unchanged", "{path} with {lines:?}");
    }
    for path in unchanged.split_whitespace() {
        assert_eq!(outcome(&table, path), "unchanged", "{path} with {lines:?}");
    }
}

#[test]
fn the_protected_route_serves_a_missing_slash_and_a_variant_that_avoids_only_a_limit() {
    for (lines, path, expected) in [
        (&["/", "{exact: /a/}; KEY"][..], "/a", "r1"),
        (&["/", "/a; quotas: [q]"], "/A/caf%C3%A9", "r1"),
        (&["/", "{exact: /a}; body_bytes_max: 1KiB"], "/a/", "r1"),
        (&["/", "{exact: /a}; KEY"], "/a/", "400"),
        (&["/", "/a; KEY"], "/A", "400"),
        (&["/; KEY", "/a; quotas: [q]"], "/A", "400"),
        (&["/", "/a; quotas: [q], strip_prefix: true"], "/A/x", "400"),
        (&["/", "/a; quotas: [q]", "{exact: /a/b}; KEY"], "/A/b/", "400"),
    ] {
        assert_eq!(outcome(&table(lines), path), expected, "{path} with {lines:?}");
    }
}

#[test]
fn a_variant_of_every_kind_of_protected_path_is_guarded() {
    for (path, rejected, served) in [
        (
            "/admin",
            "/Admin /ADMIN/Users/ /%41dmin /Admin;v=1/x",
            "/ /admin/Users /Administration /Docs/Admin",
        ),
        ("/api/Users", "/api/users /API/USERS/7", "/api/Users/7 /api/orders"),
        ("/caf%C3%A9", "/caf%C3%89", "/caf%C3%A9 /Cafe"),
        ("{exact: /metrics}", "/metrics/ /Metrics /Metrics/ /metrics/;a", "/metrics /metrics/x"),
        ("{exact: /login/}", "/login /LOGIN /LOGIN/", "/login/ /login/x"),
        ("{template: '/users/{id}/keys'}", "/users/7/Keys /users/7/keys/", "/users/Ann/keys /Users/7"),
        ("{template: '/files/{rest*}'}", "/Files/a", "/Files /files/"),
        ("{regex: '/v[0-9]+/(getKeys|admin)'}", "/V1/admin /v1/getkeys /v1/admin/", "/v1/getKeys /V1/x"),
        ("{regex: '/log(?:[0-9]+)?$'}", "/LOG /Log12", "/Logo"),
        ("{regex: '/fx/[A-Z]{3}'}", "/FX/EUR", "/fx/new"),
        ("{regex: '/fx/[a-z]{3}'}", "/fx/EUR", "/fx/EURO"),
    ] {
        assert_paths(&["/", &format!("{path}; KEY, priority: 1")], rejected, served);
    }
}

#[test]
fn variants_combine_with_the_other_readings_of_a_path() {
    let routes = [
        "/; profile: transparent",
        "{exact: /a/b}; KEY",
        "/app; profile: transparent, strip_prefix: true",
        "/app/admin; KEY",
    ];
    assert_paths(&routes, "/A%2Fb /a//B /a/b// /a/b%2F //x/A/b /app//x/Admin", "/A%2Fc /app//x/Y //");
}

#[test]
fn a_path_that_is_cut_early_is_served_if_the_other_route_is_equivalent() {
    for (difference, expected) in [
        ("timeout: 5s", "unchanged"),
        ("KEY", "400"),
        ("quotas: [q]", "400"),
        ("upstream: other", "400"),
        ("strip_prefix: true", "400"),
        ("headers: {request: {remove: [x-debug]}}", "400"),
        ("headers: {response: {remove: [x-debug]}}", "400"),
        ("cors: {origins: ['https://app.example']}", "400"),
    ] {
        let table = table(&[
            "/; profile: transparent",
            "/app; profile: transparent, strip_prefix: true",
            &format!("/docs; {difference}, profile: transparent"),
            &format!("/app/docs; {difference}, profile: transparent"),
        ]);
        for path in ["//x/docs", "/;%2Fx/docs%2Fa", "/app//x/docs"] {
            assert_eq!(outcome(&table, path), expected, "{path} with {difference}");
        }
        assert_eq!(outcome(&table, "/docs%2Fa"), "400", "{difference}");
    }
}

#[test]
fn a_path_that_is_cut_early_is_rejected_if_a_shared_setting_depends_on_the_match() {
    for (shared, expected) in [
        ("quotas: [q]", "unchanged"),
        ("quotas: [by-route]", "400"),
        ("headers: {request: {set: {x-a: {template: '{host}'}}}}", "unchanged"),
        ("headers: {request: {set: {x-a: {template: '{route}'}}}}", "400"),
        (r#"require: {open: "request.path != '/docs'"}"#, "400"),
        ("forward_auth: {upstream: other, path: /}", "400"),
    ] {
        let table = table(&[
            &format!("/; {shared}, profile: transparent"),
            &format!("/docs; {shared}, profile: transparent"),
        ]);

        assert_eq!(outcome(&table, "//x/docs"), expected, "{shared}");
    }
}

#[test]
fn a_variant_is_guarded_only_if_its_route_lacks_the_protection() {
    for (protection, weaker) in [
        ("KEY", "forward_auth: {upstream: other, path: /}"),
        ("access: {api_keys: true, scopes: admin}", "KEY"),
        ("forward_auth: {upstream: other, path: /staff}", "forward_auth: {upstream: other, path: /}"),
        ("ip_restriction: {allow: 10.0.0.0/8}", "ip_restriction: {deny: 192.0.2.7}"),
        ("quotas: [{quota: q, cost: 2}]", "quotas: [q]"),
        ("body_bytes_max: 1KiB", "body_bytes_max: 1MiB"),
        ("BLOCK", "KEY"),
    ] {
        let protected = format!("/admin; {protection}");
        assert_paths(&["/", &protected], "/Admin", "");
        assert_paths(&[&format!("/; {weaker}"), &protected], "/Admin", "");
        assert_paths(&[&format!("/; {protection}"), &protected, "/open"], "", "/Admin /Open");
    }
}

#[test]
fn only_a_route_for_the_same_request_and_service_counts() {
    for other in [
        "/admin; upstream: other, KEY",
        "/admin, hosts: elsewhere.test; KEY",
        "/admin, methods: DELETE; KEY",
        "/admin, headers: {x-a: b}; KEY",
        "/admin; ip_restriction: {allow: 127.0.0.0/8}",
        "/admin; timeout: 1s",
    ] {
        assert_paths(&["/", "/keys; KEY", other], "/Keys", "/Admin");
    }
    assert_paths(&["/", "/admin; upstream: same-pods, KEY"], "/Admin", "");
    assert_paths(&["/; upstream: other", "/admin; upstream: alias, KEY"], "/Admin", "");
    assert_paths(&["/", "/admin; KEY", "/Admin; redirect: {status: 301, path: /admin}"], "/ADMIN", "/Admin");
}

#[test]
fn public_exceptions_are_served() {
    for root in ["/; KEY", "/; BLOCK"] {
        assert_paths(&[root, "/Docs", "{exact: /a/}", "{exact: /b}"], "", "/Docs/X/ /a/ /b");
    }
    assert_paths(&["/", "/admin; KEY", "{exact: /admin/login}"], "/Admin/login/", "/Admin/login");
    assert_paths(&["/a; KEY", "/A", "{exact: /b/}; KEY", "{exact: /b}"], "", "/A/x /b");
}

#[test]
fn a_route_for_all_capitals_or_all_directories_does_not_claim_other_paths() {
    for path in ["{regex: '/.*[A-Z].*'}", "{regex: '/.+/'}", "{template: '/{name}/'}"] {
        assert_paths(&["/", &format!("{path}; BLOCK, priority: 1")], "", "/robots.txt");
    }
}

#[test]
fn each_accept_value_allows_only_its_own_variant() {
    assert_paths(&["/; accept: other-case", "{exact: /a}; KEY"], "/a/", "/A /A/");
    assert_paths(&["/; accept: trailing-slash", "{exact: /a}; KEY"], "/A", "/a/ /A/");
}

#[test]
fn equally_protected_routes_need_no_second_lookup() {
    let table = table(&["/; upstream: other", "/A; KEY", "/b; KEY, timeout: 1s"]);
    assert!(table.entries.iter().all(|entry| !entry.exposure.rivals.exist));
}

#[test]
fn a_parameter_does_not_open_an_exception() {
    for (lines, path, expected) in [
        (&["/; KEY", "{exact: /free}"][..], "/free;x", "r0"),
        (&["/; KEY", "/free"], "/free;x/a", "r0"),
        (&["/; quotas: [q]", "/free"], "/free;x", "r0"),
        (&["{template: '/users/{id}'}; KEY", "{exact: /users/me}"], "/users/me;x", "r0"),
        (&["/; BLOCK", "/free"], "/free;x", "400"),
        (&["/; KEY", "/login; quotas: [q]"], "/login;x", "400"),
        (&["/; KEY", "/free; headers: {request: {remove: [x-admin]}}"], "/free;x", "400"),
        (&["/; KEY", "/a; upstream: other", "/a/free"], "/a/free;x", "r0"),
    ] {
        assert_eq!(outcome(&table(lines), path), expected, "{path} with {lines:?}");
    }
}

#[test]
fn a_session_id_in_the_path_passes_on_an_ordinary_route() {
    for lines in [
        &["/shop"][..],
        &["/", "/shop", "/admin; KEY"],
        &["/", "/shop; KEY"],
        &["/; quotas: [q]", "/shop; KEY"],
        &["/; quotas: [q]", "/shop; quotas: [by-route]"],
        &["/; upstream: other, KEY", "/shop"],
        &["/; KEY", "/shop; strip_prefix: true"],
        &["/; KEY", "{regex: '/shop(;jsessionid=[^/]*|/.*)?'}; priority: 1"],
    ] {
        assert_paths(lines, "", "/shop;jsessionid=1 /shop/cart;jsessionid=1");
    }
}

#[test]
fn a_method_override_does_not_avoid_the_route_of_its_method() {
    const DELETE: &str = "/orders, methods: DELETE; KEY";
    for (lines, target, expected) in [
        (&["/", DELETE][..], "/orders/7?_method=DELETE", "r1"),
        (&["/", DELETE], "/ORDERS/7?_method=DELETE", "r1"),
        (&["/", DELETE], "/orders/7?_method=PATCH", "unchanged"),
        (&["/", DELETE], "/about?_method=DELETE", "unchanged"),
        (&["/", DELETE], "/orders/7?_method=PATCH&_method=DELETE", "400"),
        (&["/; profile: transparent", DELETE], "/orders%2F7?_method=DELETE", "400"),
        (&["/; quotas: [q]", DELETE], "/orders/7?_method=DELETE", "400"),
        (&["/; KEY", "/orders, methods: POST"], "/orders?_method=GET", "r0"),
        (&["/; KEY", "/orders, methods: DELETE"], "/orders?_method=DELETE", "unchanged"),
        (&["/", "/orders, methods: GET; BLOCK"], "/orders?_method=HEAD", "400"),
    ] {
        assert_eq!(outcome(&table(lines), target), expected, "{target} with {lines:?}");
    }
}

#[test]
fn a_method_override_must_name_a_method_that_the_routes_send_to_the_upstream() {
    let routes = ["/a, methods: [POST, PUT]", "/a, methods: PATCH", "/a, methods: GET; upstream: other"];
    assert_paths(&routes, "/a?_method=DELETE /a?_method=GET", "/a /a?_method=PUT /a?_method=PATCH");
}

#[test]
fn routes_that_approve_for_the_quota_service_share_their_upstream() {
    let routes = [
        "/; respond: {status: 200}",
        "/admin; respond: {status: 204}, KEY",
        "/admin/login; respond: {status: 200}",
        "/orders, methods: DELETE; respond: {status: 200}, KEY",
    ];
    assert_paths(&routes, "/Admin /admin/login;x /orders?_method=DELETE", "/About /admin/login /orders");
}

#[test]
fn a_redirect_to_https_guards_the_variants_of_its_path() {
    let redirect = "/admin, scheme: http; redirect: {status: 308, scheme: https}";
    assert_paths(&[redirect, "/admin, scheme: https; KEY", "/"], "/Admin /ADMIN/users", "/About /admin");
}
