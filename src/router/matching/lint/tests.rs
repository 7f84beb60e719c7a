use super::*;

/// Routes named `r0`, `r1` and so on, each from `MATCH; OTHER KEYS`. By default, a route is public and has an
/// upstream.
fn routes(lines: &[&str]) -> Vec<Route> {
    let mut text = "upstreams: {u: {endpoints: \"http://u\"}}\nroutes:\n".to_owned();
    for (index, line) in lines.iter().enumerate() {
        let (matches, rest) = line.split_once("; ").unwrap_or((line, ""));
        let rest = rest.replace("KEY", "access: {api_keys: true}").replace("BLOCK", "respond: {status: 403}");
        let access = if rest.contains("access") { "" } else { "access: public, " };
        let action = if rest.contains("status") { "" } else { "upstream: u, " };
        text += &format!("- {{name: r{index}, match: {{path: {matches}}}, {access}{action}{rest}}}\n");
    }
    config::gateway::parse(&text).expect(&text).value.routes
}

/// Asserts that there is one warning, about the first route, and returns its help.
#[track_caller]
fn assert_warns(lines: &[&str], parts: &[&str]) -> String {
    let found = warnings(&[], &routes(lines));
    let [warning] = found.as_slice() else { panic!("{lines:?}: {found:#?}") };
    assert_eq!(warning.path, "routes[0].match", "{lines:?}");
    assert!(parts.iter().all(|part| warning.found.contains(part)), "no {parts:?} in {warning}");
    warning.help.clone().expect("a fix")
}

/// Asserts that each priority that the help suggests removes the warning.
#[track_caller]
fn assert_priorities_help(lines: &[&str], help: &str) {
    assert!(help.contains("give route \"r0\""), "{help}");
    for advice in help.split("give route \"r").skip(1) {
        let (index, rest) = advice.split_once("\" `priority: ").expect(help);
        let mut routes = routes(lines);
        routes[index.parse::<usize>().expect(help)].priority = rest[..1].parse().expect(help);
        assert_eq!(warnings(&[], &routes), [], "{lines:?} after {advice}");
    }
}

#[test]
fn a_route_that_never_wins_is_reported_with_an_example_and_a_fix() {
    for (lines, example) in [
        (&["{regex: '/v[0-9]+/admin/.*'}; KEY", "/"][..], "`GET http://any.example/v1/admin/x`"),
        (&["/a/b", "/a; priority: 3"], "its priority is higher"),
        (
            &["{template: '/a/{id}'}, methods: PUT", "{regex: '/a/.*'}; priority: 1"],
            "PUT http://any.example/a/x",
        ),
        (&["{regex: '/(a|b)/x'}", "/a", "/b"], "/a/x`"),
        (&["/a, hosts: a.test", "/, hosts: '*.test'; priority: 1"], "http://a.test/a"),
        (
            &["/a, query: {v: '2'}, cookies: {c: {regex: 'on|yes'}}", "/; priority: 1"],
            "/a?v=2` with `cookie: c=on`",
        ),
        (&["/a, sources: 10.1.0.0/16", "/, sources: 10.0.0.0/8; priority: 1"], "from 10.1.0.1"),
        (&["/a, claims: {plan: gold}; KEY", "/; KEY, priority: 1"], "the claim `plan=gold`"),
    ] {
        assert_priorities_help(lines, &assert_warns(lines, &["never gets a request", example]));
    }
}

#[test]
fn a_bypass_is_reported_with_an_example_and_a_fix() {
    for (lines, example) in [
        (["/, hosts: staff.test; ip_restriction: {allow: 10.0.0.0/8}", "/api"], "http://staff.test/api`"),
        (
            ["/, hosts: staff.test; forward_auth: {upstream: u, path: /}", "/api, hosts: '*.test'"],
            "`forward_auth`",
        ),
        (["{regex: '/v[0-9]+/admin/.*'}; KEY", "/v27"], "/v27/admin/x`"),
        (["{regex: '/v[0-9]+/admin/.*'}; KEY", "/, hosts: shop.test"], "http://shop.test/v1/admin/x`"),
        (["{regex: '/.*[.]php$'}; BLOCK", "/blog"], "/blog/x.php`"),
        (["/admin; KEY", "{template: '/{user}/files'}"], "/admin/files`"),
        (["/admin; KEY", "/, headers: {x-stage: beta}; priority: 5"], "/admin` with `x-stage: beta`"),
        (["/admin; KEY", "{regex: '/.*[.]css'}; priority: 1"], "/admin/x.css`"),
        (["/admin; KEY", "/, hosts: a.test; priority: 1"], "http://a.test/admin`"),
        (["/, methods: DELETE; KEY", "/api"], "DELETE http://any.example/api`"),
        (["/, sources: 192.0.2.7; BLOCK", "/api"], "from 192.0.2.7"),
        (["/, hosts: a.test; access: {api_keys: true, scopes: admin}", "/api; KEY"], "same scopes"),
        (["/, hosts: a.test; access: {api_keys: true, claims: {a: b}}", "/api; KEY"], "same claims"),
    ] {
        assert_priorities_help(&lines, &assert_warns(&lines, &["can be bypassed", example]));
    }
}

#[test]
fn a_regex_that_never_wins_on_one_host_is_reported() {
    let lines = ["{regex: '/user-[0-9]+'}", "/, hosts: shop.test"];
    assert_priorities_help(&lines, &assert_warns(&lines, &["wider route", "http://shop.test/user-1`"]));
}

#[test]
fn a_regex_that_misses_the_paths_below_it_is_reported() {
    for (regex, keys, suffix) in [
        ("/(a|b)/", "priority: 1", ".*"),
        ("/(a|b)", "priority: 1, BLOCK", "(/.*)?"),
        ("/a(/|$)", "priority: 1, KEY", ".*"),
    ] {
        let line = |end: &str| format!("{{regex: '{regex}{end}'}}; {keys}");
        let help = assert_warns(&[&line(""), "/"], &["whole path", "/a/x`"]);
        for end in [suffix, "$"] {
            assert!(help.contains(&format!("`{end}`")), "{help}");
            assert_eq!(warnings(&[], &routes(&[&line(end), "/"])), []);
        }
    }
}

#[test]
fn a_detour_to_a_protected_path_is_reported_until_it_is_closed() {
    for (protected, open, example, fix) in [
        ("/admin; KEY", "/v1; strip_prefix: true", "/v1/admin`", "/v1/admin; BLOCK"),
        (
            "/admin; KEY",
            "{regex: '/v1(/|$)(?<a>.*)'}; rewrite: {template: '/{a}'}",
            "/v1/admin`",
            "/v1/admin; BLOCK",
        ),
        (
            "/api/admin; KEY",
            "{template: '/v1/{a*}'}; rewrite: {template: '/api/{a*}'}",
            "/v1/admin`",
            "/v1/admin; BLOCK",
        ),
        ("/api/admin; KEY", "/v1; rewrite: {prefix: /api}", "/v1/admin`", "/v1/admin; BLOCK"),
        (
            "/admin, scheme: https; KEY",
            "/",
            "http://any.example/admin`",
            "/, scheme: http; redirect: {status: 308, scheme: https}",
        ),
    ] {
        assert_warns(&[protected, open], &[example, "requires no credential"]);
        assert_eq!(warnings(&[], &routes(&[protected, open, fix])), []);
    }
}

#[test]
fn a_template_that_builds_a_protected_path_is_reported_until_it_is_closed() {
    for (protected, matches, template, path) in [
        ("/admin.php", "template: '/{page}'", "/{page}.php", "/admin"),
        ("/admin.php", "template: '/p/{page}/view'", "/{page}.php?a=b", "/p/admin/view"),
        ("/admin.php", "regex: '/p/(?<page>[a-z]+)[.]html'", "/{page}.php", "/p/admin.html"),
        ("/app/do-admin", "template: '/p/{a}/{b}'", "/{b}/do-{a}", "/p/admin/app"),
        ("/admin", "template: '/p/{page*}'", "/{page*}.php", "/p/admin/x"),
    ] {
        let protected = format!("{protected}; KEY");
        let open = format!("{{{matches}}}; rewrite: {{template: '{template}'}}");
        assert_warns(&[&protected, &open], &["can be bypassed", &format!("any.example{path}`")]);
        assert_eq!(warnings(&[], &routes(&[&protected, &open, &format!("{path}; BLOCK")])), []);
    }

    let narrow = "{regex: '/p/(?<page>home|about)'}; rewrite: {template: '/{page}.php'}";
    assert_eq!(warnings(&[], &routes(&["/admin.php; KEY", narrow])), []);
}

#[test]
fn a_fixed_rewrite_to_a_protected_path_is_reported_unless_it_is_an_exception() {
    for open in [
        "/old; rewrite: {path: /admin.php}",
        "{exact: /old}; rewrite: {path: /admin.php}",
        "{template: '/old/{id}'}; rewrite: {template: '/admin.php?id={id}'}",
    ] {
        assert_warns(&["/admin.php; KEY", open], &["can be bypassed", "any.example/old"]);
    }

    for lines in [
        ["/admin; KEY", "/login; rewrite: {path: /admin/login}"],
        ["/admin; KEY, rewrite: {path: /index.php}", "/shop; rewrite: {path: /index.php}"],
    ] {
        assert_eq!(warnings(&[], &routes(&lines)), [], "{lines:?}");
    }
}

#[test]
fn a_warning_names_every_missing_protection() {
    let lines = ["/admin; KEY, ip_restriction: {allow: 10.0.0.0/8}", "/v1; strip_prefix: true"];
    assert_warns(&lines, &["has no `ip_restriction` and requires no credential"]);
}

#[test]
fn address_lists_are_compared_by_what_they_admit() {
    let protected =
        "/, hosts: a.test; ip_restriction: {allow: [10.0.0.0/9, 10.128.0.0/9], deny: 10.9.0.0/16}";
    for open in [
        "/api; ip_restriction: {deny: 192.0.2.7/32}",
        "/api; ip_restriction: {allow: 10.0.0.0/8}",
        "/api; ip_restriction: {allow: 10.0.0.0/7, deny: 10.9.0.0/16}",
        "/api; ip_restriction: {deny: 0.0.0.0/0}",
        "/api, sources: 192.0.2.0/24",
    ] {
        assert_warns(&[protected, open], &["admits other addresses"]);
    }
    for closed in [
        "/api; ip_restriction: {allow: 10.1.0.0/16}",
        "/api; ip_restriction: {allow: 10.0.0.0/8, deny: 10.8.0.0/15}",
        "/api, sources: 10.1.0.0/16",
    ] {
        assert_eq!(warnings(&[], &routes(&[protected, closed])), [], "{closed}");
    }
}

#[test]
fn an_unrelated_protection_does_not_silence_a_warning() {
    let open = "/v1; strip_prefix: true, forward_auth: {upstream: u, path: /user}";
    assert_warns(&["/admin; forward_auth: {upstream: u, path: /staff}", open], &["another `forward_auth`"]);
    assert_warns(&["/admin; KEY, forward_auth: {upstream: u, path: /user}", open], &["no credential"]);

    let open = "/v1; strip_prefix: true, ip_restriction: {deny: 192.0.2.7}";
    assert_warns(&["/admin, listeners: [internal]", open], &["serves other listeners"]);
}

#[test]
fn a_detour_from_another_listener_is_reported() {
    let internal = "/admin, listeners: [internal]";
    for open in ["/v1; strip_prefix: true", "/v1, listeners: [https]; strip_prefix: true"] {
        assert_warns(&[internal, open], &["/v1/admin`", "serves other listeners"]);
        assert_eq!(warnings(&[], &routes(&[internal, open, "/v1/admin; BLOCK"])), []);
    }
    for other in ["/v1; KEY, strip_prefix: true", "/v1, listeners: [internal]; strip_prefix: true"] {
        assert_eq!(warnings(&[], &routes(&[internal, other])), []);
    }
}

#[test]
fn a_redirect_to_itself_is_reported() {
    let help = assert_warns(&["/; redirect: {status: 308, scheme: https}"], &["forever"]);
    assert!(help.contains("`scheme: http`"), "{help}");
    assert_warns(&["/docs; redirect: {status: 301, path: /docs/}"], &["forever"]);
    assert_warns(&["/, hosts: '*.a.test'; redirect: {status: 301, host: www.a.test}"], &["forever"]);
}

#[test]
fn exceptions_and_partial_overlaps_are_not_reported() {
    for lines in [
        &["/admin; KEY", "/admin/login", "/"][..],
        &["/; BLOCK", "/api", "/, hosts: a.test"],
        &["/api; KEY", "/api, methods: GET", "/, methods: OPTIONS; priority: 1"],
        &["{template: '/users/{id}'}; KEY", "/users/signup"],
        &["/, hosts: a.test; KEY", "/api, hosts: b.test", "/open, hosts: [a.test, b.test]"],
        &["/, hosts: a.test; KEY", "/robots.txt; respond: {status: 200}", "/api; KEY"],
        &["{regex: '/v[1-3]/.*'}", "/v1", "/v3"],
        &["{regex: '/a/.+'}", "{template: '/a/{id}'}"],
        &["/paid; KEY, strip_prefix: true", "/free; strip_prefix: true"],
        &["/admin; KEY", "/old; rewrite: {path: /}", "/v1; rewrite: {prefix: /public}"],
        &["/a", "{exact: /a}", "{template: '/a/{id}'}"],
        &["/a", "/a, methods: [GET, POST]", "/a, scheme: http"],
        &["/a", "/a, headers: {x: {present: false}}"],
        &["/a, headers: {x: {regex: 'a|b'}}", "/, headers: {x: a}; priority: 1"],
        &["/a, sources: 10.0.0.0/8", "/, sources: 10.0.0.0/16; priority: 1"],
        &["/, scheme: http; priority: 1, redirect: {status: 308, scheme: https}", "/a; KEY"],
        &["/; redirect: {status: 302, path: /app}", "/app"],
    ] {
        assert_eq!(warnings(&[], &routes(lines)), [], "{lines:?}");
    }
}

#[test]
fn ten_thousand_routes_take_a_few_steps_each() {
    // given 1,000 protected hosts, each with nine public paths
    let kinds = routes(&["/; KEY", "/p"]);
    let route = |number: usize| {
        let mut route = kinds[(number % 10).min(1)].clone();
        route.matches.hosts = vec![format!("h{}.test", number / 10)];
        if route.access.credentials().is_none() {
            route.matches.path = Path::Prefix(format!("/p{}", number % 10));
        }
        route
    };
    let mut all: Vec<Route> = (0..10_000).map(route).collect();
    // when the last host gets a dead route, then it is found within 50 steps per route
    all[9_999].priority = -1;
    let found = Analysis::new(&[], &all, 50 * all.len()).run();
    assert_eq!(found.iter().map(|it| it.path.as_str()).collect::<Vec<_>>(), ["routes[9999].match"]);
}

#[test]
fn an_incomplete_analysis_is_reported() {
    let found = Analysis::new(&[], &routes(&["/a", "/b"]), 1).run();
    assert!(matches!(found.as_slice(), [only] if only.found.contains("only some were checked")), "{found:?}");
}
