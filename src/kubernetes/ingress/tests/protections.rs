//! The annotations that restrict access.

use config::upstream::Upstream;

use super::annotations::{BASE, policy, siblings};
use super::*;
use crate::input::{HostSharing, Settings};
use crate::tests::translate_with;

const HASH: &str = "{SHA}zNktil/Z2OZYj1TuhevHHchq4k8=";

fn object(kind: &str, namespace: &str, data: &Value) -> String {
    let key = if kind == "Secret" { "stringData" } else { "data" };
    format!(
        "\n---\n{}\n",
        json!({
            "apiVersion": "v1",
            "kind": kind,
            "metadata": {"namespace": namespace, "name": "s"},
            key: data,
        })
    )
}

fn htpasswd(namespace: &str) -> String {
    object("Secret", namespace, &json!({"auth": format!("# operators\r\nann:{HASH}:Ann\r\n\n")}))
}

fn site() -> TestIngress {
    ingress("shop").prefix("a.test/", "web")
}

fn with_password(secret: &str) -> TestIngress {
    site().annotate("auth-type", "basic").annotate("auth-secret", secret)
}

impl Served {
    #[track_caller]
    fn root(&self) -> &Route {
        self.assert_routes(&[("a.test/", "shop.web")]);
        self.route("a.test/").expect("a route")
    }

    fn auth_upstream(&self) -> Option<&Upstream> {
        let name = &self.route("a.test/")?.forward_auth.as_ref()?.upstream;
        self.0.configuration.upstreams.iter().find(|upstream| upstream.name == *name)
    }
}

#[test]
fn basic_auth_accepts_only_the_users_of_its_secret() {
    let map = object("Secret", "shop", &json!({"ann": HASH, "bob": "unhashed"}));
    for (secret, kind, events) in
        [(htpasswd("shop"), "auth-file", &[][..]), (map, "auth-map", &["i0 warning UnsupportedPasswordHash"])]
    {
        let served = serve_with(
            "",
            &secret,
            &[with_password("shop/s").annotate("auth-secret-type", kind).annotate("auth-realm", "Ops")],
        );

        served.assert_events(events);
        let access = served.root().access.credentials().expect("it is not public");
        assert!(access.has_only_passwords());
        assert_eq!(json!(access.basic_auth), json!({"users": [format!("ann:{HASH}")], "realm": "Ops"}));
    }
}

#[test]
fn a_foreign_missing_or_unusable_secret_fails_closed_and_is_not_quoted() {
    let secrets =
        htpasswd("blog") + &object("Secret", "shop", &json!({"auth": "ann:hunter2", "ca.crt": "hunter2"}));
    for name in ["blog/s", "missing", "s"] {
        for ingresses in [&[with_password(name)][..], &siblings("auth-tls-secret", name)] {
            let served = serve_with("", &secrets, ingresses);
            served.assert_routes(&[("https://a.test/", "500")]);
            assert!(!format!("{:?}", served.0.events).contains("hunter2"));
        }
    }
}

#[test]
fn source_ranges_become_ip_lists() {
    for (name, list) in [("whitelist-source-range", "allow"), ("denylist-source-range", "deny")] {
        let served = serve(&[site().annotate(name, "192.0.2.7, 10.1.2.3/16,")]);
        assert_eq!(json!(served.root().ip_restriction), json!({list: ["10.1.0.0/16", "192.0.2.7/32"]}));
    }
}

#[test]
fn the_paths_of_an_ingress_share_limits_that_no_other_ingress_charges() {
    let limited = |it: TestIngress| {
        it.annotate("limit-rps", "2").annotate("limit-rpm", "30").annotate("limit-connections", "4")
    };
    let served =
        serve(&[limited(site().prefix("b.test/", "api")), limited(ingress("blog").prefix("c.test/", "web"))]);

    served.assert_events(&[]);
    let [a, b, c] = ["a.test/", "b.test/", "c.test/"].map(|url| &served.route(url).expect("a route").charges);
    assert!(a.len() == 3 && a == b && c.iter().all(|charge| !a.contains(charge)));
    let rates = a.iter().filter_map(|it| served.0.configuration.quota(it.quota.as_str())?.limit.rate());
    assert_eq!(Vec::from_iter(rates.map(|rate| rate.burst)), [151, 11]);
}

#[test]
fn each_exemption_lifts_only_its_own_protection() {
    let range = |has_client| if has_client { "192.0.2.0/24" } else { "10.0.0.0/8" };
    for (skips_auth, skips_limit) in [(false, false), (false, true), (true, false), (true, true)] {
        let ingress = with_password("s")
            .annotate("satisfy", "any")
            .annotate("allowlist-source-range", range(skips_auth))
            .annotate("limit-rps", "1")
            .annotate("limit-whitelist", range(skips_limit));
        let served = serve_with("", &htpasswd("shop"), &[ingress]);

        let route = served.root();
        assert_eq!(
            (route.access.credentials().is_none(), route.charges.is_empty()),
            (skips_auth, skips_limit)
        );
        assert_eq!(route.ip_restriction, None);
    }
}

#[test]
fn a_policy_adds_to_the_annotations_and_never_replaces_one() {
    let ingress = [with_password("s").annotate("limit-rps", "1").annotate("quorumgate.dev/policy", "p")];
    let with_policy = |spec| serve_with(BASE, &(policy(spec) + &htpasswd("shop")), &ingress);

    let served = with_policy("access: public, quotas: [rate]");
    assert!(served.root().access.credentials().is_some() && served.root().charges.len() == 2);
    with_policy("access: {api_keys: true}").assert_routes(&[("a.test/", "500")]);
}

#[test]
fn external_auth_gets_its_login_and_its_headers() {
    let ingress = site()
        .annotate("auth-url", "http://api.shop.svc.cluster.local/auth?group=a")
        .annotate("auth-signin", "https://$host/start?rd=$escaped_request_uri")
        .annotate("auth-response-headers", "X-User, Authorization")
        .annotate("auth-proxy-set-headers", "shop/s");
    let headers = object("ConfigMap", "shop", &json!({"X-App": "wiki", "X-Forwarded-Host": "$http_host"}));
    let served = serve_with("", &headers, &[ingress]);

    served.assert_events(&[]);
    let settings = served.root().forward_auth.as_ref().expect("forward auth");
    assert_eq!(
        (settings.path.as_str(), settings.login_url.as_deref()),
        ("/auth?group=a", Some("/start?rd={path}"))
    );
    assert_eq!(settings.copy_headers, ["authorization", "x-user"]);
    assert_eq!(json!(settings.headers), json!({"x-app": "wiki"}));
    let set = served.auth_upstream().and_then(|it| it.endpoint_set.as_ref()).expect("an endpoint set");
    assert!(served.0.endpoint_sets.sets.contains_key(set.as_str()));
}

#[test]
fn auth_url_reaches_only_what_its_namespace_may_use() {
    let grant = "\n---\n{apiVersion: gateway.networking.k8s.io/v1beta1, kind: ReferenceGrant, \
                 metadata: {namespace: blog, name: g}, spec: {from: [{group: networking.k8s.io, \
                 kind: Ingress, namespace: shop}], to: [{group: '', kind: Service, name: api}]}}\n";
    let team =
        "{routes: [], teams: {shop: {endpoint_hosts: [id.test, localhost], endpoint_networks: [0.0.0.0/0]}}}";
    for (base, url, expected) in [
        ("", "https://$host/oauth2/auth", Some("shop.admin.80")),
        ("", "http://api.shop/auth", Some("shop.api.80")),
        ("", "http://api.blog.svc/auth", Some("blog.api.80")),
        ("", "https://id.test/auth", Some("shop.id.test")),
        (team, "http://id.test/auth", Some("shop.id.test")),
        (team, "http://192.0.2.7/auth", Some("shop.192.0.2.7")),
        ("", "https://$host/auth", None),
        ("", "http://admin.blog.svc.cluster.local./", None),
        ("", "http://admin.blog/", None),
        ("", "http://id.test/auth", None),
        ("", "https://192.0.2.7/", None),
        ("", "https://id.test/$request_uri", None),
        (team, "https://other.test/", None),
        (team, "http://127.0.0.1:9901/", None),
        (team, "http://[::ffff:127.0.0.1]:9901/", None),
        (team, "http://localhost:9901/", None),
    ] {
        let all = [
            site().annotate("auth-url", url),
            ingress("shop").prefix("a.test/oauth2", "admin"),
            ingress("blog").prefix("id.test/", "web"),
        ];
        let served = serve_with(base, grant, &all);

        let upstream = served.auth_upstream().and_then(|it| it.name.as_str().split("--").next());
        assert_eq!(upstream, expected, "{url}: {:?}", served.0.events);
        served.assert_routes(&[("a.test/", if expected.is_some() { "shop.web" } else { "500" })]);
    }
}

#[test]
fn client_certificates_protect_every_path_and_alias_of_the_host() {
    let ca = rcgen::generate_simple_self_signed([]).expect("a certificate").cert.pem();
    let with_ca = |url| ingress("shop").prefix(url, "admin").annotate("auth-tls-secret", "shop/s");
    let all = [
        site().annotate("server-alias", "b.test"),
        with_ca("a.test/admin"),
        with_ca("a.test/ops").annotate("auth-tls-match-cn", "CN=ops"),
    ];
    let served = serve_with("", &object("Secret", "shop", &json!({"ca.crt": ca})), &all);

    served.assert_routes(&[
        ("a.test/", "redirect"),
        ("https://a.test/", "shop.web"),
        ("https://a.test/ops", "500"),
    ]);
    let listener = served.0.configuration.listeners.iter().find(|it| it.tls).expect("a listener");
    for host in ["a.test", "b.test"] {
        assert!(listener.client_certificates(host).is_some_and(|it| it.required && it.ca == ca));
        assert_eq!(served.route_on(false, Scheme::Https, &format!("{host}/")), None);
    }
    let edits = &served.route("https://a.test/").expect("a route").headers.request;
    assert!(edits.set.contains_key("ssl-client-subject-dn") && edits.remove == ["ssl-client-cert"]);
}

#[test]
fn the_site_does_not_answer_auth_url_in_place_of_a_missing_ingress() {
    let admin =
        ingress("shop").prefix("a.test/admin", "admin").annotate("auth-url", "https://$host/oauth2/auth");
    for public in [
        site(),
        ingress("shop").prefix("a.test/(.*)", "web").annotate("rewrite-target", "/$1"),
        ingress("shop").prefix("a.test/docs", "web").spec("defaultBackend", backend("web")),
    ] {
        let all = [admin.clone(), public, ingress("shop").prefix("a.test/oauth2", "api")];
        serve(&all).assert_routes(&[("a.test/admin", "shop.admin")]);

        let served = serve(&all[..2]);
        served.assert_routes(&[("a.test/admin", "500"), ("a.test/", "shop.web")]);
        assert!(served.0.events.iter().any(|it| it.message.contains("has a path for `auth-url`")));
    }
}

#[test]
fn on_a_merged_host_no_other_namespace_can_take_over_auth_url() {
    let reserved = "{routes: [], teams: {shop: {hosts: [a.test]}, blog: {hosts: [a.test]}}}";
    for (base, owner, host, claimed, expected) in [
        ("", "shop", "a.test", "/news", "shop.web"),
        ("", "shop", "a.test", "/oauth2/auth", "500"),
        (reserved, "shop", "a.test", "/oauth2/auth", "shop.web"),
        ("", "sso", "id.test", "/news", "shop.web"),
        ("", "sso", "id.test", "/oauth2/auth", "500"),
        ("", "sso", "id.test", "/OAuth2/au", "500"),
        ("", "sso", "id.test", "/x?oauth2/auth", "500"),
    ] {
        let all = [
            ingress("blog").prefix(&format!("{host}{claimed}"), "web").annotate("use-regex", "true"),
            ingress(owner).prefix(&format!("{host}/oauth2"), "api"),
            site().annotate("auth-url", &format!("https://{host}/oauth2/auth")),
        ];
        let settings = Settings { host_sharing: HostSharing::Merge, ..Settings::default() };
        let served = Served(translate_with(settings, base, &manifests(&all)));

        served.assert_routes(&[("a.test/", expected)]);
        let has_advice = served.0.events.iter().any(|it| it.message.contains("each trusted namespace"));
        assert_eq!(has_advice, expected == "500", "{host}{claimed}");
    }
}

#[test]
fn a_public_site_on_another_host_that_answers_auth_url_causes_a_warning() {
    for (host, path, service, warns) in
        [("www.test", "/", "api", true), ("www.test", "/api", "api", false), ("auth.test", "/", "api", false)]
    {
        let served = serve(&[
            site().annotate("auth-url", &format!("https://{host}/api/verify")),
            ingress("shop").prefix(&format!("{host}{path}"), service),
        ]);

        served.assert_routes(&[("a.test/", "shop.web")]);
        let has_warning = served.0.events.iter().any(|it| it.reason == "SuspiciousAuthUrl");
        assert_eq!(has_warning, warns, "{host}{path} {service}");
    }
}

#[test]
fn the_pages_of_the_protected_service_approve_no_request() {
    let other = || ingress("shop").prefix("auth.test/", "web");
    let by_number = json!({"service": {"name": "web", "port": {"number": 80}}});
    let by_default = ingress("shop").prefix("auth.test/docs", "api").spec("defaultBackend", by_number);
    for (url, other, expected) in [
        ("https://auth.test/verify", other(), "500"),
        ("https://auth.test/verify", other().annotate("whitelist-source-range", "10.0.0.0/8"), "500"),
        ("https://auth.test/verify", by_default, "500"),
        ("http://web.shop.svc", other(), "500"),
        ("http://web.shop.svc/verify", other(), "shop.web"),
        ("https://auth.test/verify", ingress("shop").prefix("auth.test/verify", "web"), "shop.web"),
    ] {
        let served = serve(&[site().annotate("auth-url", url), other]);

        served.assert_routes(&[("a.test/", expected)]);
        served.assert_events((expected == "500").then_some("i0 error InvalidAnnotation").as_slice());
    }
}

#[test]
fn auth_url_gets_a_get_unless_it_names_oauth2_proxy_or_a_method() {
    for (path, method, expected) in [
        ("/verify", "", Some("GET")),
        ("/oauth2/auth?allowed_groups=a", "", None),
        ("/oauth2/auth", "POST", Some("POST")),
    ] {
        let url = format!("http://api.shop.svc{path}");
        let served = serve(&[site().annotate("auth-url", &url).annotate("auth-method", method)]);

        let service = served.root().forward_auth.as_ref().expect("forward auth");
        assert_eq!((!service.sends_client_method()).then(|| service.effective_method()), expected, "{path}");
    }
}

#[test]
fn a_protected_pattern_without_use_regex_is_not_left_to_a_public_path_of_its_service() {
    let listed = |it: TestIngress| it.annotate("whitelist-source-range", "10.0.0.0/8");
    let admin = |path: &str| listed(ingress("shop").prefix(&format!("a.test{path}"), "web"));
    for path in ["/admin/*", "/admin/**", "/admin/.*", "/admin(/|$)(.*)", "/admin/:id", "/admin/{id}", "/*/7"]
    {
        let served = serve(&[site(), admin(path)]);
        served.assert_routes(&[("a.test/admin/7", "500"), ("a.test/shop", "shop.web")]);
        served.assert_events(&["i1 error LiteralPath"]);
    }

    // The path is a name, the requests reach another Service, or a plain path protects them.
    for all in [
        [site(), admin("/odata/$metadata")],
        [ingress("shop").prefix("a.test/", "api"), admin("/admin/*")],
        [site(), admin("/admin/*").prefix("a.test/admin", "web")],
    ] {
        serve(&all).assert_events(&["i1 warning LiteralPath"]);
    }
}

#[test]
fn a_later_server_snippet_that_denies_all_requests_closes_its_paths() {
    let older = site().annotate("server-snippet", "add_header X-A b;");
    let later = ingress("shop").prefix("a.test/admin", "admin").annotate("server-snippet", "return 403;");

    serve(&[older, later]).assert_routes(&[("a.test/admin", "500"), ("a.test/", "shop.web")]);
}

#[test]
fn a_snippet_can_pass_on_the_password_but_not_a_forged_scheme() {
    let snippet = "proxy_set_header Authorization $http_authorization;
        proxy_set_header X-Forwarded-Proto $http_x_forwarded_proto;";
    let served =
        serve_with("", &htpasswd("shop"), &[with_password("s").annotate("configuration-snippet", snippet)]);

    served.assert_events(&["i0 warning IgnoredAnnotation"]);
    assert!(served.root().access.credentials().is_some_and(|access| access.forward_credential));
}
