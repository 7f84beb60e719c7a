//! `configuration-snippet`, `server-snippet` and `auth-snippet`.

use super::annotations::siblings;
use super::*;
use crate::tests::translate_with;
use crate::{HostSharing, Settings};

fn site(name: &str, snippet: &str) -> TestIngress {
    ingress("shop").prefix("a.test/", "web").annotate(name, snippet)
}

#[track_caller]
fn route_of(ingress: TestIngress) -> Route {
    let served = serve(&[ingress]);
    served.assert_events(&[]);
    served.route("a.test/").expect("a route").clone()
}

#[test]
fn response_headers_are_set_added_and_removed() {
    let snippet = r#"
        # it's a comment; deny all;
        more_set_headers "Content-Security-Policy: default-src 'self';
            img-src *" 'Server:' "X-Request-Id: $req_id";
        more_set_headers "Report-To: {\"url\": \"${scheme}://$host/#r\"}";
        add_header Vary Origin; add_header vary Cookie always;
        add_header X-Frame-Options DENY always;
        add_header NEL '{"max_age": 1}';
        add_header X-Empty "";"#;
    let edits = route_of(site("configuration-snippet", snippet)).headers.response;

    let always = json!({
        "content-security-policy": "default-src 'self'; img-src *",
        "report-to": {"template": r#"{{"url": "{scheme}://{host}/#r"}}"#},
        "x-frame-options": "DENY",
    });
    assert_eq!(json!(edits.always), always);
    assert_eq!(json!(edits.add), json!({"vary": "Origin, Cookie", "nel": r#"{"max_age": 1}"#}));
    assert_eq!(edits.remove, ["server"]);
}

#[test]
fn request_headers_join_those_that_every_ingress_sets() {
    let snippet = r#"
        proxy_set_header Upgrade $http_upgrade;
        proxy_set_header Connection "upgrade";
        proxy_set_header X-Forwarded-For $proxy_add_x_forwarded_for;
        proxy_set_header X-Real-IP "";
        proxy_set_header Host inner.test;
        proxy_set_header X-Service ${service_name}.$namespace;"#;
    let route = route_of(site("configuration-snippet", snippet).annotate("x-forwarded-prefix", "/p"));

    let set = json!({
        "x-forwarded-prefix": "/p",
        "x-forwarded-scheme": {"template": "{scheme}"},
        "x-scheme": {"template": "{scheme}"},
        "x-service": "web.shop",
    });
    assert_eq!(json!(route.headers.request.set), set);
    assert_eq!(route.headers.request.remove, ["x-real-ip"]);
    assert_eq!(route.rewrite.and_then(|it| it.host).as_deref(), Some("inner.test"));
}

#[test]
fn any_other_statement_fails_closed_and_is_named() {
    for (statement, named) in [
        ("deny all;", "`deny`"),
        ("add_header X-A a#b; deny all;", "`deny`"),
        (r#"add_header X-A "a\\"; deny all; #";"#, "`deny`"),
        (r#"if ($host = "a") { return 403; }"#, "a block"),
        ("} location /x {", "brace"),
        ("return 403", "`;`"),
        ("add_header X-A 'a;", "quote"),
        ("add_header X-A a\ndeny all;", "arguments of `add_header`"),
        ("return 99;", "arguments of `return`"),
        ("return 200 $host;", "response body"),
        ("more_set_headers -s 404 'X-A: a';", "`-s`"),
        ("more_set_headers 'X-Secret-*:';", "`x-secret-*`"),
        ("proxy_set_header X-User $hostname;", "`$hostname`"),
        ("proxy_set_header Quorumgate-Tenant a;", "`quorumgate-tenant`"),
        ("add_header Set-Cookie a=1; add_header Set-Cookie b=2;", "second Set-Cookie"),
    ] {
        let served = serve(&siblings("configuration-snippet", &format!("add_header X-B b;\n{statement}")));

        served.assert_routes(&[("a.test/admin", "500"), ("a.test/", "shop.web")]);
        assert!(served.0.events[0].message.contains(named), "{statement}: {:?}", served.0.events);
    }
}

#[test]
fn the_first_return_protects_what_it_protects_in_nginx() {
    let served = serve(&siblings("configuration-snippet", "return 403 'No entry'; return 200;"));
    served.assert_events(&[]);
    served.assert_routes(&[("a.test/admin/x", "403"), ("a.test/admin.php", "403"), ("a.test/", "shop.web")]);
}

#[test]
fn a_header_that_would_make_errors_cacheable_causes_a_warning() {
    for (arguments, warns) in [("max-age=600", true), ("max-age=600 always", false), ("no-store", false)] {
        serve(&[site("configuration-snippet", &format!("add_header Cache-Control {arguments};"))])
            .assert_events(warns.then_some("i0 warning IgnoredAnnotation").as_slice());
    }
}

#[test]
fn a_snippet_overrides_no_default_header_and_chooses_no_key_of_a_default_quota() {
    let base = "{routes: [], quotas: {q: {key: {header: x-org}, limit: 9/s}}, \
                route_defaults: {quotas: [q], headers: {response: {always: {x-a: a}}}}}";
    let with = |snippet| serve_with(base, "", &[site("configuration-snippet", snippet)]);

    let served = with("more_set_headers 'X-A: b';");
    served.assert_events(&["i0 warning HeaderNotPermitted"]);
    assert_eq!(json!(served.route("a.test/").expect("a route").headers.response.always), json!({"x-a": "a"}));
    with("proxy_set_header X-Org $remote_addr;").assert_routes(&[("a.test/", "500")]);
}

#[test]
fn a_server_snippet_applies_to_all_paths_of_its_host() {
    let served = serve(&siblings("server-snippet", "more_set_headers 'X-A: a';"));
    served.assert_events(&[]);
    assert!(served.route("a.test/").expect("a route").headers.response.always.contains_key("x-a"));

    let served = serve(&[
        ingress("shop").prefix("a.test/api", "api").prefix("b.test/", "web"),
        ingress("shop").prefix("a.test/old", "web").annotate("server-snippet", "return 308 https://b.test;"),
        ingress("shop").prefix("a.test/late", "web").annotate("server-snippet", "add_header X-A a;"),
    ]);
    served.assert_events(&["i2 warning IgnoredAnnotation"]);
    served.assert_routes(&[("a.test/api", "308"), ("a.test/other", "308"), ("b.test/", "shop.web")]);
}

#[test]
fn a_server_snippet_cannot_redirect_the_host_of_another_namespace() {
    let all = [
        ingress("shop").prefix("a.test/", "web"),
        ingress("blog").prefix("a.test/blog", "web").annotate("server-snippet", "return https://b.test;"),
    ];
    let settings = Settings { host_sharing: HostSharing::Merge, ..Settings::default() };
    Served(translate_with(settings, "", &manifests(&all))).assert_routes(&[("a.test/", "500")]);
}

#[test]
fn an_auth_snippet_is_accepted_only_if_the_service_gets_its_headers() {
    let protected = |snippet| site("auth-snippet", snippet).annotate("auth-url", "http://api.shop.svc/auth");

    let snippet = "proxy_set_header X-Forwarded-Host $http_host; proxy_set_header Host $http_host;
        proxy_set_header X-Forwarded-Method $request_method; proxy_set_header Allowed-Groups 'ops team';";
    let settings = route_of(protected(snippet)).forward_auth.expect("forward auth");
    assert_eq!(json!(settings.headers), json!({"allowed-groups": "ops team"}));
    assert_eq!(settings.host.as_deref(), Some("a.test"));

    for snippet in [
        "return 200;",
        "proxy_set_header X-Forwarded-Host admin.test;",
        "proxy_set_header X-Original-URI /admin$request_uri;",
        "proxy_set_header allowed_groups ops;",
        "proxy_set_header X-User $cookie_user;",
    ] {
        serve(&[protected(snippet)]).assert_routes(&[("a.test/", "500")]);
    }
}
