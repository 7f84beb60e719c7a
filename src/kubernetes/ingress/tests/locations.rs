//! The `location` blocks of snippets. `tests/third_party/ingress_locations.py` compares them with nginx.

use super::*;
use crate::tests::translate_with;
use crate::{HostSharing, Settings};

fn site(snippet: &str) -> TestIngress {
    ingress("shop").prefix("a.test/", "web").annotate("server-snippet", snippet)
}

fn merged(oldest_first: &[TestIngress]) -> Served {
    let settings = Settings { host_sharing: HostSharing::Merge, ..Settings::default() };
    Served(translate_with(settings, "", &manifests(oldest_first)))
}

#[test]
fn a_location_hides_the_paths_that_it_matches_in_nginx() {
    for (location, hidden, served) in [
        ("/metrics", "/metrics /metrics/a /metrics.json", "/metric /a/metrics"),
        ("/admin/", "/admin/ /admin/a", "/admin /admins"),
        ("= /metrics", "/metrics", "/metrics/a /metricsa"),
        ("^~/a.b", "/a.b/c", "/aab"),
        (r"~ /\.", "/.git/config /a/.env", "/a.b"),
        (r"~* \.(php|env)$", "/a/b.PHP /.env", "/a.php/b"),
        ("~ ^/(ping|ready)", "/ping /ready/a", "/a/ping"),
        ("~ ^(/a|/b)$|/c/", "/a /b /c/ /d/c/e", "/a/b /c"),
        (r#"~ "(?i)^/v[0-9]{2}/""#, "/V12/a", "/v1/a"),
        ("~ ^.*/solr/.+", "/solr/a /a/solr/b", "/solr/"),
        ("~ secret", "/secret /a/my-secrets", "/secre"),
    ] {
        let site = serve(&[site(&format!("location {location} {{ deny all; }}"))]);

        site.assert_events(&[]);
        for (paths, expected) in [(hidden, "403"), (served, "shop.web")] {
            for path in paths.split(' ') {
                site.assert_routes(&[(&format!("a.test{path}"), expected)]);
            }
        }
    }
}

#[test]
fn locations_and_paths_have_the_precedence_of_nginx() {
    let snippet = r"
        location /actuator { deny all; return 404; }
        location ~ \.bak$ { return 410; }
        location ~ bak { return 411; }
        location ^~ /static/ { return 412; }
        location = /static/a.bak { return 200 ok; }";
    let other = ingress("shop").prefix("a.test/actuator/health", "api").path("Exact", "a.test/b.bak", "api");

    serve(&[site(snippet), other]).assert_routes(&[
        ("a.test/actuator/env", "404"),
        ("a.test/actuator/health", "shop.api"),
        ("a.test/actuator/health/a.bak", "410"),
        ("a.test/baking", "411"),
        ("a.test/b.bak", "shop.api"),
        ("a.test/static/b.bak", "412"),
        ("a.test/static/a.bak", "200"),
    ]);
}

#[test]
fn beside_an_expression_a_prefix_still_hides_but_does_not_redirect() {
    let snippet = "location /api/x { deny all; } location /api { return 301 /api/; }";
    let api = ingress("shop").prefix("a.test/api(/|$)(.*)", "api").annotate("rewrite-target", "/$2");
    let served = serve(&[api.annotate("server-snippet", snippet)]);

    served.assert_events(&["i0 warning IgnoredAnnotation"]);
    served.assert_routes(&[("a.test/api/x", "403"), ("a.test/api/y", "shop.api")]);
}

#[test]
fn a_nested_location_gets_only_the_requests_of_its_own_paths() {
    let nested = |path, location| {
        let snippet = format!("location {location} {{ deny all; }}");
        let own = ingress("shop").prefix(path, "web").annotate("configuration-snippet", &snippet);
        serve(&[own, ingress("shop").prefix("a.test/blog", "api")])
    };

    nested("a.test/", r"~ \.php$")
        .assert_routes(&[("a.test/a.php", "403"), ("a.test/blog/a.php", "shop.api")]);
    nested("a.test/app", "~* ^/app/x").assert_routes(&[("a.test/app/x", "403"), ("a.test/app", "shop.web")]);
    nested("a.test/app", "/").assert_routes(&[("a.test/app", "403"), ("a.test/blog", "shop.api")]);
    for location in ["/metrics", r"~ \.php$"] {
        let served = nested("a.test/app", location);
        served.assert_events(&["i0 error InvalidAnnotation"]);
        served.assert_routes(&[("a.test/app", "500"), ("a.test/blog", "shop.api")]);
    }
}

#[test]
fn any_other_location_fails_closed() {
    for snippet in [
        "location /a { allow 10.0.0.0/8; deny all; }",
        "location /a { deny 10.0.0.1; }",
        "location /a { proxy_pass http://b; }",
        "location /a { add_header X-A a; return 200; }",
        "location /a { }",
        "location /a { deny all }",
        "location /a { deny all;",
        "location /a { location /a/b { deny all; } }",
        "location @named { return 403; }",
        "location /a%20b { deny all; }",
        "location ~ ';' { deny all; }",
        r"location ~ \x00 { deny all; }",
        "location ~ [/]a { deny all; }",
        "location ~ ^(/a|/b)/(.*) { return 301 /$2; }",
        // Only the validation of the route rejects these.
        "location ~ ^/(?!public) { deny all; }",
        "location = /a/../b { deny all; }",
    ] {
        let served = serve(&[site(snippet), ingress("shop").prefix("a.test/api", "api")]);

        assert!(served.0.events.iter().any(|event| event.is_error), "{snippet}");
        served.assert_routes(&[("a.test/a", "500")]);
    }
}

#[test]
fn a_later_server_snippet_still_hides_the_paths_of_its_ingress() {
    let api = ingress("shop").prefix("a.test/api", "api");
    let served = serve(&[
        site("location /metrics { deny all; }"),
        api.annotate("server-snippet", "location /api/metrics { deny all; }"),
    ]);

    served.assert_events(&["i1 warning IgnoredAnnotation"]);
    served.assert_routes(&[
        ("a.test/metrics", "403"),
        ("a.test/api/metrics", "403"),
        ("a.test/api", "shop.api"),
    ]);
}

#[test]
fn a_location_takes_no_request_from_the_namespace_that_owns_the_host() {
    let with = |name, path, snippet| {
        let blog = ingress("blog").prefix(path, "web").annotate(name, snippet);
        merged(&[ingress("shop").prefix("a.test/shop", "web"), blog])
    };

    for name in ["server-snippet", "configuration-snippet"] {
        with(name, "a.test/", "location ~ login { return 302 https://b.test; }")
            .assert_routes(&[("a.test/login", "302"), ("a.test/shop/login", "shop.web")]);
    }
    with("server-snippet", "a.test/blog", "location = /shop/login { return 302 https://b.test; }")
        .assert_routes(&[("a.test/shop/login", "500")]);
}

#[test]
fn a_location_of_another_namespace_cannot_approve_requests() {
    let blog = ingress("blog").prefix("a.test/blog", "web");
    let shop = ingress("shop").prefix("a.test/shop", "web").annotate("auth-url", "https://a.test/auth");
    let approving = blog.annotate("server-snippet", "location = /auth { return 200; }");

    merged(&[approving, shop]).assert_routes(&[("a.test/shop", "500")]);
}
