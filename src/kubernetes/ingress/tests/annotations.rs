//! The policy annotation, and those of ingress-nginx.

use std::time::Duration;

use super::*;
use crate::ingress::regex_path::{RegexPath, RegexPathError};

pub(super) const BASE: &str = "
routes: []
upstreams: {login: {endpoints: 'http://192.0.2.7'}}
quotas: {rate: {key: address, limit: 5/s}, foreign: {key: all, limit: 5/s}}
teams: {shop: {upstreams: [login], quotas: [rate]}}";

pub(super) fn policy(spec: &str) -> String {
    format!(
        "\n---\n{{apiVersion: quorumgate.dev/v1alpha1, kind: RoutePolicy, metadata: {{namespace: shop, \
         name: p}}, spec: {{{spec}}}}}\n"
    )
}

/// A public `/`, and `/admin` with the annotation.
pub(super) fn siblings(name: &str, value: &str) -> [TestIngress; 2] {
    let admin = ingress("shop").path("ImplementationSpecific", "a.test/admin", "admin");
    [ingress("shop").prefix("a.test/", "web"), admin.annotate(name, value)]
}

#[test]
fn an_annotation_that_may_restrict_access_closes_its_paths_instead_of_leaving_them_to_a_sibling() {
    let names = "auth-url auth-type whitelist-source-range denylist-source-range limit-rps global-rate-limit \
                 configuration-snippet enable-modsecurity custom-headers backend-protocol auth-snippet \
                 auth-signin atuh-url limit_rps force-ssl-redirect whitelist-sourcerange \
                 nginx.org/basic-auth-secret nginx.com/jwt-key ingress.kubernetes.io/auth-url \
                 nginx.ingress.kubernetes.io.auth-url traefik.ingress.kubernetes.io/router.middlewares \
                 quorumgate.dev/polcy quorumgate.io/policy qourumgate.dev/policy \
                 alb.ingress.kubernetes.io/inbound-cidrs";
    for name in names.split_whitespace() {
        let served = serve(&siblings(name, "x"));
        assert_eq!(served.events(), ["i1 error UnsupportedAnnotation"], "{name}");
        assert!(served.0.events[0].message.contains(name));
        served.assert_routes(&[
            ("a.test/admin/x", "500"),
            ("https://a.test/admin.php", "500"),
            ("a.test/", "shop.web"),
        ]);
    }
}

#[test]
fn an_annotation_that_protects_a_whole_server_closes_the_whole_host() {
    for name in ["auth-tls-secrt", "auth-tls-verify-client", "server-snippet", "ssl-passthrough"] {
        let served = serve(&siblings(name, "true"));
        served.assert_routes(&[("a.test/admin", "500"), ("a.test/", "500")]);
        assert_eq!(served.events()[0], "i0 error UnsupportedAnnotation");
    }
}

#[test]
fn a_missing_or_forbidden_policy_gives_500() {
    for (name, reason) in [("", "PolicyNotFound"), ("other", "PolicyNotFound"), ("p", "RefNotPermitted")] {
        let served = serve_with(
            BASE,
            &policy("access: public, quotas: [foreign]"),
            &siblings("quorumgate.dev/policy", name),
        );
        served.assert_routes(&[("a.test/admin", "500"), ("a.test/", "shop.web")]);
        assert!(served.events().contains(&format!("i1 error {reason}")), "{:?}", served.events());
    }
}

#[test]
fn a_public_expression_does_not_bypass_a_restricted_path() {
    let public = ingress("shop").prefix("a.test/app(/|$)(.*)", "web").annotate("rewrite-target", "/$2");
    let restricted = |url| ingress("shop").prefix(url, "admin").annotate("auth-url", "x");
    serve(&[public.clone(), restricted("a.test/app/admin")])
        .assert_routes(&[("a.test/APP/admin", "500"), ("a.test/app/x", "shop.web")]);
    for inexpressible in ["a.test/app/(?!open)", "a.test/app/x|/app/admin"] {
        serve(&[public.clone(), restricted(inexpressible)]).assert_routes(&[("a.test/app/admin", "500")]);
    }
}

#[test]
fn harmless_annotations_give_at_most_a_warning() {
    for name in [
        "hsts",
        "hsts-max-age",
        "limit-req-status-code",
        "proxy-ssl-session-reuse",
        "proxy-body-size",
        "secure-backends",
        "rewrite-taget",
        "ingress.kubernetes.io/rewrite-target",
        "traefik.ingress.kubernetes.io/router.entrypoints",
        "proxy-buffer-size",
        "affinity",
        "proxy-read-timeout",
        "nginx.org/proxy-buffers",
    ] {
        let served = serve(&siblings(name, "x"));
        served.assert_events(&["i1 warning IgnoredAnnotation"]);
        served.assert_routes(&[("a.test/admin", "shop.admin")]);
    }

    for name in [
        "enable-modsecurity",
        "canary",
        "cors-allow-origin",
        "cert-manager.io/issuer",
        "helm.sh/resource-policy",
    ] {
        serve(&siblings(name, "false")).assert_events(&[]);
    }
}

#[test]
fn an_empty_annotation_has_no_effect() {
    for name in ["configuration-snippet", "server-snippet", "auth-signin", "custom-http-errors"] {
        serve(&siblings(name, "\n")).assert_events(&[]);
    }
}

#[test]
fn an_invalid_cookie_attribute_gets_its_default() {
    for name in ["session-cookie-name", "session-cookie-path", "session-cookie-domain"] {
        let sticky = ingress("shop").prefix("a.test/", "web").annotate("affinity", "cookie");
        let served = serve(&[sticky.annotate(name, "a/b")]);
        served.assert_events(&["i0 warning IgnoredAnnotation"]);
        served.assert_routes(&[("a.test/", "shop.web")]);
    }
}

#[test]
fn expressions_and_targets_get_named_groups() {
    for (path, target, expression, rewrite) in [
        ("/api(/|$)(.*)", "/$2", "/(?is)api(?<g1>/|$)(?<g2>.*).*", ("template", "/{g2}")),
        ("/?(.*)", "/x/$1$2", "/(?is)(?<g1>.*).*", ("template", "/x/{g1}")),
        (r"/(?:a)[(|]\((?P<id>b)", "/?id=$1", r"/(?is)(?:a)[(|]\((?<g1>b).*", ("template", "/?id={g1}")),
        ("/old", "/", "/(?is)old.*", ("path", "/")),
    ] {
        let regex = RegexPath::new(path, false).expect(path);
        assert_eq!(regex.expression, expression);
        assert_eq!(regex.rewrite(target), Ok((rewrite.0, rewrite.1.to_owned())));
        assert_eq!(regex.rewrite("/$host"), Err(RegexPathError::Target));
        serve(&[ingress("shop").prefix(path, "web").annotate("rewrite-target", target)]).assert_events(&[]);
    }
}

#[test]
fn a_longer_prefix_wins_over_an_expression_and_a_path_that_equals_its_target_is_not_rewritten() {
    let served = serve(&[
        ingress("shop").prefix("a.test/(.*)", "web").annotate("use-regex", "true"),
        ingress("shop").prefix("a.test/orders", "api").annotate("rewrite-target", "/orders"),
    ]);
    served.assert_routes(&[("a.test/orders/1", "shop.api"), ("a.test/x", "shop.web")]);
    assert_eq!(served.route("a.test/orders/1").expect("a route").rewrite, None);
}

#[test]
fn settings_reach_the_route_and_its_upstream() {
    let annotations = [
        ("proxy-body-size", "8m"),
        ("proxy-read-timeout", "120"),
        ("proxy-connect-timeout", "7"),
        ("backend-protocol", "GRPC"),
        ("upstream-vhost", "inner.test"),
        ("x-forwarded-prefix", "/outer"),
        ("upstream-hash-by", "$http_x_user"),
        ("proxy-next-upstream", "off"),
        ("enable-cors", "true"),
    ];
    let plain = ingress("shop").prefix("a.test/", "web");
    let served = serve(&[annotations.iter().fold(plain, |it, (name, value)| it.annotate(name, value))]);

    served.assert_events(&[]);
    assert_eq!(served.0.configuration.upstreams[0].response_timeout, Duration::from_mins(2));
    let yaml = config::export::to_yaml(&served.0.configuration);
    for expected in
        ["8MiB", "7s", "http2", "inner.test", "/outer", "x-user", "retries_max: 0", "x-requested-with"]
    {
        assert!(yaml.contains(expected), "{expected}: {yaml}");
    }
}

#[test]
fn redirects_need_no_service() {
    let moved = |url, name, target| ingress("shop").prefix(url, "gone").annotate(name, target);
    let served = serve(&[
        moved("a.test/", "permanent-redirect", "https://b.test$request_uri"),
        moved("b.test/", "temporal-redirect", "https://c.test/").annotate("temporal-redirect-code", "307"),
        ingress("shop").prefix("c.test/", "web").annotate("app-root", "/app"),
    ]);
    served.assert_events(&[]);
    served.assert_routes(&[
        ("a.test/x", "301"),
        ("b.test/", "307"),
        ("c.test/", "302"),
        ("c.test/app", "shop.web"),
    ]);
}

#[test]
fn a_restricted_expression_yields_to_another_restricted_path_only_if_it_is_a_prefix() {
    let with_expression = |url| {
        let expression = ingress("shop").prefix(url, "admin").annotate("use-regex", "true");
        let all = [
            expression.annotate("quorumgate.dev/policy", "p"),
            ingress("shop").prefix("a.test/ops", "api").annotate("auth-url", "x"),
            ingress("shop").prefix("a.test/shop", "web"),
        ];
        serve_with(BASE, &policy("access: {api_keys: true}"), &all)
    };
    with_expression("a.test/.*/admin").assert_routes(&[("a.test/shop/admin", "shop.admin")]);
    with_expression("a.test/?(.*)").assert_routes(&[("a.test/ops", "500")]);
}

#[test]
fn an_annotation_may_be_repeated_with_the_prefix_of_another_controller() {
    for (value, expected) in [("5", "shop.web"), ("1", "500")] {
        let plain = ingress("shop").prefix("a.test/", "web").annotate("limit-rps", "5");
        serve(&[plain.annotate("ingress.kubernetes.io/limit-rps", value)])
            .assert_routes(&[("a.test/", expected)]);
    }
}

#[test]
fn upstream_vhost_names_the_service_of_each_path() {
    let site = ingress("shop").prefix("a.test/", "web").prefix("a.test/api", "api");
    for (value, url, expected) in [
        ("$service_name.$namespace.svc:$service_port", "a.test/", Some("web.shop.svc:80")),
        ("${service_name}.${namespace}", "a.test/api", Some("api.shop")),
        ("$host", "a.test/", None),
    ] {
        let served = serve(&[site.clone().annotate("upstream-vhost", value)]);
        served.assert_events(&[]);
        let rewrite = served.route(url).expect("a route").rewrite.as_ref();
        assert_eq!(rewrite.and_then(|it| it.host.as_deref()), expected);
    }
    serve(&[site.annotate("upstream-vhost", "$http_x_host")]).assert_routes(&[("a.test/", "500")]);
}

#[test]
fn auto_http_uses_tls_if_the_client_does() {
    let served = serve(&[ingress("shop").prefix("a.test/", "web").annotate("backend-protocol", "AUTO_HTTP")]);

    served.assert_events(&[]);
    for (url, has_tls) in [("a.test/", false), ("https://a.test/", true)] {
        let name = served.route(url).expect("a route").upstreams().next().expect("it forwards");
        let upstream =
            served.0.configuration.upstreams.iter().find(|it| it.name == *name).expect("an upstream");
        assert_eq!(upstream.tls.is_some(), has_tls, "{url}");
    }
}

#[test]
fn request_buffering_overrides_the_default() {
    let site = |value| [ingress("shop").prefix("a.test/", "web").annotate("proxy-request-buffering", value)];
    for (served, expected) in [
        (serve(&site("on")), true),
        (serve_with("{routes: [], route_defaults: {request_buffering: true}}", "", &site("off")), false),
    ] {
        served.assert_events(&[]);
        assert_eq!(served.route("a.test/").expect("a route").request_buffering, expected);
    }
}
