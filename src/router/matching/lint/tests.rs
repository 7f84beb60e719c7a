use std::assert_matches;

use config::diagnostic::DIAGNOSTICS_MAX;
use config::path::Path;
use config::suppression::Suppressions;

use super::*;

/// Routes named `r0`, `r1` and so on, each from `MATCH; OTHER KEYS`. By default, a route is public and has the
/// upstream `u`. The upstream `alias` has the same endpoint, and `other` does not.
fn source(lines: &[&str]) -> String {
    let mut text = "upstreams: {u: {endpoints: 'http://u'}, alias: {endpoints: 'http://u'}, \
        other: {endpoints: 'http://other'}}\nroutes:\n"
        .to_owned();
    for (index, line) in lines.iter().enumerate() {
        let (matches, rest) = line.split_once("; ").unwrap_or((line, ""));
        let rest = rest.replace("KEY", "access: {api_keys: true}").replace("BLOCK", "respond: {status: 403}");
        let access = if rest.contains("access") { "" } else { "access: public, " };
        let has_action = rest.contains("status") || rest.starts_with("upstream");
        let action = if has_action { "" } else { "upstream: u, " };
        text += &format!("- {{name: r{index}, match: {{path: {matches}}}, {access}{action}{rest}}}\n");
    }
    text
}

fn routes(lines: &[&str]) -> GatewayConfiguration {
    let text = source(lines);
    config::gateway::parse(&text).expect(&text).value
}

fn lint(configuration: &GatewayConfiguration) -> Vec<Diagnostic> {
    findings(configuration, &Programs::compile(configuration.expressions()), &|_| false)
}

/// Asserts that there is one finding, about the first route, and returns it.
#[track_caller]
fn assert_finds(lines: &[&str], parts: &[&str]) -> Diagnostic {
    let found = lint(&routes(lines));
    let [finding] = found.as_slice() else { panic!("{lines:?}: {found:#?}") };
    assert!(finding.path.starts_with("routes[0].match"), "{lines:?}: {finding}");
    assert!(parts.iter().all(|part| finding.found.contains(part)), "no {parts:?} in {finding}");
    finding.clone()
}

/// Like [`assert_finds`], and returns the help.
#[track_caller]
fn assert_warns(lines: &[&str], parts: &[&str]) -> String {
    let finding = assert_finds(lines, parts);
    assert_eq!(finding.severity, Severity::Warning, "{lines:?}: {finding}");
    finding.help.expect("a fix")
}

/// Like [`assert_finds`], and returns the help.
#[track_caller]
fn assert_unsafe(lines: &[&str], parts: &[&str]) -> String {
    let finding = assert_finds(lines, parts);
    assert_eq!(finding.severity, Severity::Unsafe, "{lines:?}: {finding}");
    finding.help.expect("a fix")
}

#[track_caller]
fn assert_clean(lines: &[&str]) {
    assert_eq!(lint(&routes(lines)), [], "{lines:?}");
}

/// Asserts that each priority that the help suggests removes the finding.
#[track_caller]
fn assert_priorities_help(lines: &[&str], help: &str) {
    assert!(help.contains("give route \"r0\""), "{help}");
    for advice in help.split("give route \"r").skip(1) {
        let (index, rest) = advice.split_once("\" `priority: ").expect(help);
        let mut configuration = routes(lines);
        configuration.routes[index.parse::<usize>().expect(help)].priority = rest[..1].parse().expect(help);
        assert_eq!(lint(&configuration), [], "{lines:?} after {advice}");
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
        let finding = assert_finds(lines, &["never gets a request", example]);
        assert_eq!(finding.severity == Severity::Unsafe, lines[0].starts_with("{regex: '/v"), "{finding}");
        assert_priorities_help(lines, &finding.help.expect("a fix"));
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
        assert_priorities_help(&lines, &assert_unsafe(&lines, &["can be bypassed", example]));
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
        let finding = assert_finds(&[&line(""), "/"], &["whole path", "/a/x`"]);
        assert_eq!(finding.severity == Severity::Unsafe, keys != "priority: 1", "{finding}");
        let help = finding.help.expect("a fix");
        for end in [suffix, "$"] {
            assert!(help.contains(&format!("`{end}`")), "{help}");
            assert_clean(&[&line(end), "/"]);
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
        assert_unsafe(&[protected, open], &[example, "requires no credential"]);
        assert_clean(&[protected, open, fix]);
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
        assert_unsafe(&[&protected, &open], &["can be bypassed", &format!("any.example{path}`")]);
        assert_clean(&[&protected, &open, &format!("{path}; BLOCK")]);
    }

    let narrow = "{regex: '/p/(?<page>home|about)'}; rewrite: {template: '/{page}.php'}";
    assert_clean(&["/admin.php; KEY", narrow]);
}

#[test]
fn a_fixed_rewrite_to_a_protected_path_is_reported_unless_it_is_an_exception() {
    for open in [
        "/old; rewrite: {path: /admin.php}",
        "{exact: /old}; rewrite: {path: /admin.php}",
        "{template: '/old/{id}'}; rewrite: {template: '/admin.php?id={id}'}",
    ] {
        assert_unsafe(&["/admin.php; KEY", open], &["can be bypassed", "any.example/old"]);
    }

    for lines in [
        ["/admin; KEY", "/login; rewrite: {path: /admin/login}"],
        ["/admin; KEY, rewrite: {path: /index.php}", "/shop; rewrite: {path: /index.php}"],
    ] {
        assert_clean(&lines);
    }
}

#[test]
fn a_finding_names_every_missing_protection() {
    let lines = ["/admin; KEY, ip_restriction: {allow: 10.0.0.0/8}", "/v1; strip_prefix: true"];
    assert_unsafe(&lines, &["has no `ip_restriction` and requires no credential"]);
}

#[test]
fn address_lists_are_compared_by_what_they_admit() {
    let protected =
        "/, hosts: a.test; ip_restriction: {allow: [10.0.0.0/9, 10.128.0.0/9], deny: 10.9.0.0/16}";
    // A route with `sources` gets a finding of its own, because other clients fall through to the protected one.
    let unsafe_beside = |other: &str| {
        let mut found = lint(&routes(&[protected, other]));
        found.retain(|finding| finding.path.starts_with("routes[0]") && finding.severity == Severity::Unsafe);
        found
    };

    for open in [
        "/api; ip_restriction: {deny: 192.0.2.7/32}",
        "/api; ip_restriction: {allow: 10.0.0.0/8}",
        "/api; ip_restriction: {allow: 10.0.0.0/7, deny: 10.9.0.0/16}",
        "/api; ip_restriction: {deny: 0.0.0.0/0}",
        "/api, sources: 192.0.2.0/24",
    ] {
        let found = unsafe_beside(open);
        assert_matches!(&found[..], [only] if only.found.contains("admits other addresses"));
    }
    for closed in [
        "/api; ip_restriction: {allow: 10.1.0.0/16}",
        "/api; ip_restriction: {allow: 10.0.0.0/8, deny: 10.8.0.0/15}",
        "/api, sources: 10.1.0.0/16",
    ] {
        assert_eq!(unsafe_beside(closed), [], "{closed}");
    }
}

#[test]
fn an_unrelated_protection_does_not_silence_a_finding() {
    let open = "/v1; strip_prefix: true, forward_auth: {upstream: u, path: /user}";
    assert_unsafe(&["/admin; forward_auth: {upstream: u, path: /staff}", open], &["another `forward_auth`"]);
    assert_unsafe(&["/admin; KEY, forward_auth: {upstream: u, path: /user}", open], &["no credential"]);

    let open = "/v1; strip_prefix: true, ip_restriction: {deny: 192.0.2.7}";
    assert_unsafe(&["/admin, listeners: [internal]", open], &["serves other listeners"]);
}

#[test]
fn a_detour_from_another_listener_is_reported() {
    let internal = "/admin, listeners: [internal]";
    for open in ["/v1; strip_prefix: true", "/v1, listeners: [https]; strip_prefix: true"] {
        assert_unsafe(&[internal, open], &["/v1/admin`", "serves other listeners"]);
        assert_clean(&[internal, open, "/v1/admin; BLOCK"]);
    }
    for other in ["/v1; KEY, strip_prefix: true", "/v1, listeners: [internal]; strip_prefix: true"] {
        assert_clean(&[internal, other]);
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
        &["/admin; KEY", "/old; rewrite: {path: /}", "/v1; rewrite: {prefix: /public}"],
        &["/a", "{exact: /a}", "{template: '/a/{id}'}"],
        &["/a", "/a, methods: [GET, POST]", "/a, scheme: http"],
        &["/a", "/a, headers: {x: {present: false}}"],
        &["/a, headers: {x: {regex: 'a|b'}}", "/, headers: {x: a}; priority: 1"],
        &["/a, sources: 10.0.0.0/8", "/, sources: 10.0.0.0/16; priority: 1"],
        &["/, scheme: http; priority: 1, redirect: {status: 308, scheme: https}", "/a; KEY"],
        &["/; redirect: {status: 302, path: /app}", "/app"],
    ] {
        assert_clean(lines);
    }
}

#[test]
fn a_request_that_fails_a_condition_must_not_reach_the_same_service() {
    let office = "ip_restriction: {allow: 10.0.0.0/8}";
    for (restricted, open, part, fixed) in [
        ("/admin, sources: 10.0.0.0/8", "/", "outside these networks", &*format!("/admin; {office}")),
        (
            "/a/b, sources: 10.0.0.0/8",
            "/a, hosts: '*.test', methods: PUT",
            "outside",
            &*format!("/a/b; {office}"),
        ),
        ("/, hosts: a.test, sources: 10.0.0.0/8", "/", "outside", &*format!("/, hosts: a.test; {office}")),
        ("/admin, scheme: https; KEY", "/, hosts: a.test", "http://a.test/admin`", "/admin; KEY"),
        ("/admin, scheme: http; KEY", "/", "https://any.example/admin`", "/admin; KEY"),
        ("/admin, hosts: a.test; KEY", "/", "http://any.example/admin`", "/admin; KEY"),
        ("/admin, hosts: a.test; KEY", "/, hosts: [a.test, b.test]", "http://b.test/admin`", "/admin; KEY"),
        ("/admin, claims: {role: admin}; KEY", "/", "only some tokens", "/admin; KEY"),
    ] {
        assert_unsafe(&[restricted, open], &[part]);
        assert_clean(&[fixed, open]);
    }
}

#[test]
fn a_path_of_one_listener_must_not_be_served_on_the_others() {
    let internal = "/admin, listeners: [internal]";
    for wider in ["/", "/, listeners: [https]", "/, listeners: [internal, https]", "/; upstream: alias"] {
        assert_unsafe(&[internal, wider], &["of other listeners"]);
        assert_clean(&[internal, wider, "/admin; BLOCK"]);
        assert_clean(&[internal, wider, "/admin"]);
    }
    assert_clean(&[internal, "/, listeners: [internal]"]);
    assert_clean(&[internal, "/; upstream: other"]);
    assert_warns(&["/api, listeners: [https]", "/, listeners: [internal]"], &["of other listeners"]);
}

#[test]
fn a_deliberate_or_impossible_fall_through_is_not_reported() {
    let admin = "/app/admin, hosts: a.test, sources: 10.0.0.0/8";
    for others in [
        &["/app/other"][..],
        &["/, hosts: b.test"],
        &["/; ip_restriction: {allow: 10.1.0.0/16}"],
        &["/", "/app; BLOCK"],
        &["/", "/app/admin, hosts: a.test"],
    ] {
        assert_clean(&[&[admin][..], others].concat());
    }
    assert_clean(&["/, hosts: staging.test; KEY", "/"]);
    assert_clean(&["/shop, claims: {plan: gold}; KEY", "/shop"]);
}

#[test]
fn a_request_that_gains_nothing_is_only_a_warning() {
    for lines in [
        ["{regex: '/v[0-9]+/admin/.*'}; KEY", "/; upstream: other"],
        ["{regex: '/v[0-9]+/admin/.*'}; KEY", "/; rewrite: {prefix: /public}"],
        ["/, hosts: staff.test; KEY", "/api; upstream: other"],
        ["/, hosts: staff.test; KEY, rewrite: {host: staff}", "/api; rewrite: {host: api}"],
        ["/, hosts: staff.test; respond: {status: 503}", "/api, methods: GET"],
        ["/; BLOCK, priority: -1", "/"],
        ["/api, sources: 10.0.0.0/8", "/; upstream: other"],
        ["/api, sources: 10.0.0.0/8", "/; KEY"],
    ] {
        assert_warns(&lines, &[]);
    }
}

#[test]
fn a_redirect_to_https_needs_precedence() {
    let redirect = "/, scheme: http; redirect: {status: 308, scheme: https}";
    for open in ["/api", "/, methods: POST", "/, hosts: a.test", "/api, listeners: [http, https]"] {
        assert_unsafe(&[redirect, open], &["\"r1\" is more specific"]);
        assert_clean(&[&format!("{redirect}, priority: 1"), open]);
    }
    assert_unsafe(&[redirect, "/; priority: 1"], &["still serves plain HTTP"]);
    assert_unsafe(&[&redirect.replace("scheme: http;", "listeners: http;"), "/api"], &["plain HTTP"]);

    for exception in [
        "/",
        "/api, scheme: https",
        "/api, listeners: https",
        "/health; priority: 1",
        "/.well-known/acme-challenge",
        "{regex: '/a.*'}, scheme: https",
    ] {
        assert_clean(&[redirect, exception]);
    }
}

#[test]
fn a_detour_is_found_behind_a_redirect_an_alias_and_the_root() {
    let redirect = "/, scheme: http; priority: 9, redirect: {status: 308, scheme: https}";
    let stripped = "/v1; strip_prefix: true";
    assert_unsafe(&["/admin; KEY", stripped, redirect], &["https://any.example/v1/admin`"]);
    assert_unsafe(&["/admin; KEY", "/v1; upstream: alias, strip_prefix: true"], &["/v1/admin`"]);
    assert_unsafe(&["/admin, sources: 10.0.0.0/8", stripped], &["serves other networks"]);
    assert_unsafe(&["/admin; KEY", stripped, "{exact: /v1/admin}; BLOCK"], &["/v1/admin/`"]);
    assert_unsafe(&["/; KEY", stripped], &["/v1/`"]);
    assert_clean(&["/; KEY", "/v1; rewrite: {prefix: /public}", "/health; rewrite: {path: /}"]);
}

#[test]
fn two_prefixes_of_one_service_need_the_same_protection() {
    let paid = "/paid; KEY, strip_prefix: true";
    let help = assert_unsafe(&[paid, "/free; strip_prefix: true"], &["any.example/free/`"]);
    assert!(help.contains("`rewrite: {prefix: /public}`"), "{help}");
    assert_unsafe(&["/paid; KEY, rewrite: {prefix: /v2}", "/free; rewrite: {prefix: /v2}"], &["/free`"]);
    assert_unsafe(&["/a; access: {api_keys: true, scopes: admin}, strip_prefix: true", paid], &["scopes"]);

    for other in [
        "/free; rewrite: {prefix: /public}",
        "/free; KEY, strip_prefix: true",
        "/paid, methods: GET; strip_prefix: true",
        "/office; ip_restriction: {allow: 10.0.0.0/8}, strip_prefix: true",
    ] {
        assert_clean(&[paid, other]);
    }
}

#[test]
fn a_blocked_path_must_not_be_reached_through_a_rewrite() {
    let blocked = "/metrics; BLOCK";
    let stripped = "/v1; strip_prefix: true";
    assert_unsafe(&[blocked, "/", stripped], &["any.example/v1/metrics`"]);
    assert_clean(&[blocked, "/", stripped, "/v1/metrics; BLOCK"]);

    for lines in [
        [blocked, "/; upstream: other", stripped],
        [blocked, "/", "/stats; rewrite: {prefix: /metrics}"],
        ["/v2/beta; BLOCK", "/v2; strip_prefix: true", stripped],
        [
            "{regex: '/.*[.]php$'}; BLOCK, priority: 1",
            "/",
            "{regex: '/p/(?<a>[a-z]+)'}; rewrite: {template: '/{a}.php'}",
        ],
    ] {
        assert_clean(&lines);
    }
}

#[test]
fn the_path_to_which_a_protected_route_rewrites_must_not_be_open() {
    let protected = "/staff; KEY, rewrite: {prefix: /internal}";
    assert_unsafe(&[protected, "/"], &["any.example/internal`"]);
    assert_clean(&[protected, "/", "/internal; BLOCK"]);
    assert_clean(&[protected, "/", "/internal"]);
}

#[test]
fn a_protection_in_foreign_syntax_is_unsafe_if_another_route_serves_its_requests() {
    for (written, fixed, advice) in [
        ("'/users/:id'; KEY", "{template: '/users/{id}'}; KEY", "{template: \"/users/{id}\"}"),
        ("'/(a|b)'; KEY", "{regex: '/(a|b).*'}; KEY, priority: 1", "`priority: 1`"),
        ("{regex: '/a/*$'}; KEY, priority: 1", "{regex: '/a/.*'}; KEY, priority: 1", "`/.*`"),
        ("/a, methods: DELTE; KEY", "/a, methods: DELETE; KEY", "`DELETE`"),
        ("/a, hosts: _; KEY", "/a; KEY", "omit `hosts`"),
        ("/a, sources: 0.0.0.0; BLOCK", "/a; BLOCK", "0.0.0.0/0"),
        ("/a, headers: {x-request-id: a}; BLOCK", "/a, headers: {x-id: a}; BLOCK", "another header"),
        ("/a, headers: {x: '*bot*'}; BLOCK", "/a, headers: {x: {regex: '.*bot.*'}}; BLOCK", "\".*bot.*\""),
        ("/a, query: {x: '~*^bot'}; BLOCK", "/a, query: {x: {regex: 'bot.*'}}; BLOCK", "{regex: "),
    ] {
        for open in ["/", "/, hosts: shop.test"] {
            let help = assert_unsafe(&[written, open], &[]);
            assert!(help.contains(advice), "{written}: {help}");
            assert_clean(&[fixed, open]);
        }
        assert_clean(&[written]);
    }

    assert_clean(&["'/users/:id'", "/"]);
    assert_clean(&["'/users/:id'; KEY", "/users; KEY", "/"]);
    assert_clean(&["'/users/:id'; KEY", "/; upstream: other"]);
}

#[test]
fn a_route_of_the_quota_service_can_be_bypassed_too() {
    let admin = "{regex: '/v[0-9]+/admin/.*'}; KEY, respond: {status: 200}";
    assert_unsafe(&[admin, "/; respond: {status: 200}"], &["requires no credential"]);
    assert_warns(&[admin, "/; respond: {status: 200, body: hello}"], &["never gets a request"]);
}

#[test]
fn one_suppression_accepts_one_hole_and_the_warning_of_the_parser() {
    let holes = ["{regex: '/v[0-9]+/admin/.*'}; KEY", "'/users/:id'; KEY", "/admin, hosts: _; KEY"];
    for lines in holes.into_iter().flat_map(|protected| [[protected, "/"], ["/", protected]]) {
        let checked = config::gateway::parse(&source(&lines)).expect("it is valid");
        let labeled = Suppressions::read("", &checked.value.routes).apply(lint(&checked.value));
        let (_, id) = labeled[0].found.split_once("[ID ").expect("an ID");
        let suppressions = Suppressions::read(&format!("# suppress-warning: {id}"), &checked.value.routes);

        assert_eq!(
            findings(&checked.value, &no_programs(), &|it| suppressions.contains(it)),
            [],
            "{lines:?}"
        );
        let mut of_route = checked.warnings.iter().filter(|it| it.path.starts_with("routes"));
        assert!(of_route.all(|it| suppressions.contains(it)), "{lines:?}");
    }
}

#[test]
fn no_warning_hides_an_unsafe_setting() {
    // given a route whose first finding is a warning
    assert_unsafe(&["/, hosts: staff.test; KEY", "/a; upstream: other", "/b"], &["staff.test/b`"]);

    // given more dead routes than are reported, and then a hole
    let dead = (0..2 * DIAGNOSTICS_MAX).map(|number| format!("/dead/{number}"));
    let rest = ["/dead; priority: 1", "/admin; KEY", "/v1; strip_prefix: true"].map(String::from);
    let lines = Vec::from_iter(dead.chain(rest));
    let found = lint(&routes(&Vec::from_iter(lines.iter().map(String::as_str))));
    assert_eq!(found[0].severity, Severity::Unsafe, "{}", found[0]);
    assert_eq!(found.len(), 1 + DIAGNOSTICS_MAX + 1);
}

#[test]
fn ten_thousand_routes_take_a_few_steps_each() {
    // given 1,000 protected hosts, each with nine public paths
    let mut configuration = routes(&["/; KEY", "/p"]);
    let route = |number: usize| {
        let mut route = configuration.routes[(number % 10).min(1)].clone();
        route.matches.hosts = vec![format!("h{}.test", number / 10)];
        if route.access.credentials().is_none() {
            route.matches.path = Path::Prefix(format!("/p{}", number % 10));
        }
        route
    };
    configuration.routes = (0..10_000).map(route).collect();
    // when the last host gets a dead route, then it is found within 50 steps per route
    configuration.routes[9_999].priority = -1;
    let found = Analysis::new(&configuration, &no_programs(), &|_| false, 50 * 10_000).run();
    assert_eq!(found.iter().map(|it| it.path.as_str()).collect::<Vec<_>>(), ["routes[9999].match"]);
}

#[test]
fn an_incomplete_analysis_is_unsafe_if_the_routes_differ_in_their_protections() {
    for (second, severity) in [
        ("/b", Severity::Warning),
        ("/b; KEY", Severity::Unsafe),
        ("/b, sources: 10.0.0.0/8", Severity::Unsafe),
    ] {
        let found = Analysis::new(&routes(&["/a", second]), &no_programs(), &|_| false, 1).run();
        let labeled = Suppressions::default().apply(found);
        let [only] = labeled.as_slice() else { panic!("{labeled:?}") };
        assert!(only.found.contains("only some were checked"), "{only}");
        assert_eq!(only.severity, severity, "{second}");
        assert_eq!(only.found.contains("[ID "), severity == Severity::Unsafe, "{only}");
    }
}

fn no_programs() -> Programs {
    Programs::compile(std::iter::empty())
}

#[test]
fn a_rule_on_the_path_does_not_cover_the_path_after_a_rewrite() {
    let both = |rule: &str| {
        let rule = format!("require: {{r: \"{rule}\"}}");
        [format!("/; {rule}"), format!("/v1; strip_prefix: true, {rule}")]
    };

    for rule in
        ["!request.path.startsWith('/admin')", "!request.path.matches('^/admin(/|$)') || caller.plan == 'a'"]
    {
        let [root, stripped] = both(rule);
        let help = assert_unsafe(&[&root, &stripped], &["before it rewrites the path", "/v1/admin"]);
        assert!(help.contains("covers /v1/admin"), "{help}");
        assert_clean(&[&root, &stripped, "/v1/admin; BLOCK"]);
    }

    for rule in ["!request.path.contains('/admin')", "!(request.path in ['/admin', '/v1/admin'])"] {
        let [root, stripped] = both(rule);
        assert_clean(&[&root, &stripped]);
    }
}

#[test]
fn a_bypass_of_a_generated_route_is_only_a_warning() {
    let text = source(&["/admin; KEY", "/v1; strip_prefix: true"]).replace("r0", "r0--0123456789ab");
    let found = lint(&config::gateway::parse(&text).expect(&text).value);

    assert_eq!(Vec::from_iter(found.iter().map(|finding| finding.severity)), [Severity::Warning]);
}
