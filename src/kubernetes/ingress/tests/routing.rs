//! Classes, paths, hosts, TLS and statuses.

use super::*;
use crate::tests::tls_secret;
use crate::{ActiveIngressHosts, Objects, Observed, Settings, Translator, read_manifests};

fn serve_observing(observed: &Observed, oldest_first: &[TestIngress]) -> Served {
    let objects = Objects::from_iter(read_manifests(&manifests(oldest_first), "").expect("valid manifests"));
    Served(Translator::new(Default::default(), Settings::default()).translate(&objects, observed))
}

#[test]
fn the_class_comes_from_the_field_then_the_annotation_then_the_only_default() {
    let without_class = |url| ingress("shop").prefix(url, "web").spec("ingressClassName", Value::Null);
    let annotated = |url| without_class(url).annotate("kubernetes.io/ingress.class", "ours");
    let all = [
        without_class("a.test/"),
        annotated("b.test/"),
        annotated("c.test/").spec("ingressClassName", "nginx".into()),
    ];
    serve(&all).assert_routes(&[("a.test/", "404"), ("b.test/", "shop.web"), ("c.test/", "404")]);

    let default = class("ours", CONTROLLER_NAME, true);
    serve_with("", &default, &all).assert_routes(&[("a.test/", "shop.web"), ("c.test/", "404")]);
    serve_with("", &(default + &class("nginx", "k8s.io/ingress-nginx", true)), &all)
        .assert_routes(&[("a.test/", "404")]);
}

#[test]
fn an_exact_path_wins_then_the_longest_prefix_of_whole_segments() {
    let served = serve(&[
        ingress("shop").path("ImplementationSpecific", "a.test/", "web").prefix("a.test/v1/", "api"),
        ingress("shop")
            .path("Exact", "a.test/v1", "admin")
            .prefix("a.test/v1/x", "admin")
            .prefix("a.test/v1-x", "api"),
    ]);
    served.assert_events(&[]);
    served.assert_routes(&[
        ("a.test/v1", "shop.admin"),
        ("a.test/v1/", "shop.api"),
        ("a.test/v11", "shop.web"),
        ("a.test/v1/x/y", "shop.admin"),
        ("a.test/v1-x", "shop.api"),
    ]);
}

#[test]
fn a_wildcard_matches_one_label_and_yields_to_an_exact_host() {
    serve(&[ingress("shop").prefix("*.a.test/", "web").prefix("api.a.test/v1", "api")]).assert_routes(&[
        ("x.a.test/", "shop.web"),
        ("x.y.a.test/", "404"),
        ("a.test/", "404"),
        ("api.a.test/v1", "shop.api"),
        ("api.a.test/", "404"),
    ]);
}

#[test]
fn a_default_backend_gets_no_requests_for_the_hosts_of_other_ingresses() {
    let with_rules = ingress("shop").prefix("a.test/api", "api").spec("defaultBackend", backend("web"));
    let without_rules = ingress("blog").spec("defaultBackend", backend("web"));
    let all = [without_rules, with_rules, ingress("shop").prefix("b.test/api", "api")];
    serve(&all[1..]).assert_routes(&[("c.test/", "404")]);
    serve(&all).assert_routes(&[
        ("a.test/api", "shop.api"),
        ("a.test/", "shop.web"),
        ("b.test/", "404"),
        ("https://b.test/", "404"),
        ("c.test/", "blog.web"),
    ]);
}

#[test]
fn another_namespace_gets_neither_a_path_nor_the_certificate_of_a_host() {
    let owner = ingress("shop").prefix("a.test/", "web").prefix("*.a.test/", "web");
    let intruders = [
        ingress("blog").prefix("a.test/pay", "web").tls("a.test"),
        ingress("blog").prefix("/pay", "web").tls("a.test"),
        ingress("blog").prefix("x.a.test/pay", "web"),
        ingress("blog").prefix("a.test/.well-known/acme-challenge/t", SERVICES[3]),
    ];
    for intruder in intruders {
        let served = serve_with("", &tls_secret("blog", "tls", "a.test"), &[owner.clone(), intruder]);
        served.assert_events(&["i1 error HostConflict"]);
        served.assert_routes(
            &["a.test/pay", "x.a.test/pay", "a.test/.well-known/acme-challenge/t"]
                .map(|url| (url, "shop.web")),
        );
        assert_eq!(served.certificate_owner("a.test"), None);
    }
}

#[test]
fn editing_an_older_ingress_takes_no_host_until_its_owner_releases_it() {
    let owner = ingress("shop").prefix("a.test/", "web");
    let active = serve(&[ingress("blog").prefix("b.test/", "web"), owner.clone()]).0.configuration;
    let observed = Observed { ingress_hosts: ActiveIngressHosts::of(&active), ..Observed::default() };
    for url in ["a.test/", "*.test/"] {
        let edited = ingress("blog").prefix(url, "web");
        serve_observing(&observed, &[edited.clone(), owner.clone()])
            .assert_routes(&[("a.test/", "shop.web")]);
        serve_observing(&observed, &[edited]).assert_routes(&[("a.test/", "blog.web")]);
    }
}

#[test]
fn teams_override_age_and_can_share_a_host() {
    let both = [ingress("blog").prefix("a.test/blog", "web"), ingress("shop").prefix("a.test/", "web")];
    for (teams, blog, root) in [
        ("shop: {hosts: [a.test]}", "shop.web", "shop.web"),
        ("shop: {hosts: [a.test]}, blog: {hosts: [a.test]}", "blog.web", "shop.web"),
        ("shop: {hosts: ['*.test']}, blog: {hosts: ['*.test']}", "blog.web", "404"),
    ] {
        let base = format!("routes: []\nteams: {{{teams}}}");
        serve_with(&base, "", &both).assert_routes(&[("a.test/blog", blog), ("a.test/", root)]);
    }
}

#[test]
fn namespaces_can_each_have_a_copy_of_a_wildcard_certificate() {
    let secrets = tls_secret("shop", "tls", "*.a.test") + &tls_secret("blog", "tls", "*.a.test");
    let both =
        ["shop", "blog"].map(|name| ingress(name).prefix(&format!("{name}.a.test/"), "web").tls("*.a.test"));
    let served = serve_with("", &secrets, &both);
    served.assert_events(&[]);
    assert_eq!(served.certificate_owner("shop.a.test"), Some("shop"));
    assert_eq!(served.certificate_owner("blog.a.test"), Some("blog"));
}

#[test]
fn tls_redirects_all_paths_of_its_host_unless_an_ingress_opts_out() {
    let all = [
        ingress("shop").prefix("a.test/api", "api"),
        ingress("shop").prefix("a.test/", "web").tls("a.test"),
        ingress("shop").prefix("a.test/plain", "admin").annotate("ssl-redirect", "false"),
        ingress("shop").prefix("b.test/", "web").annotate("force-ssl-redirect", "true"),
    ];
    let served = serve_with("", &tls_secret("shop", "tls", "a.test"), &all);
    served.assert_events(&[]);
    served.assert_routes(&[
        ("a.test/", "redirect"),
        ("a.test/api", "redirect"),
        ("https://a.test/api", "shop.api"),
        ("a.test/plain", "shop.admin"),
        ("b.test/", "redirect"),
    ]);
    // A load balancer that terminates TLS causes no loop.
    assert_eq!(served.route_on(false, Scheme::Https, "b.test/"), served.route("https://b.test/"));
}

#[test]
fn the_solver_of_cert_manager_works_before_the_secret_exists() {
    let challenge = "a.test/.well-known/acme-challenge/token";
    let with_solver = |ingress: TestIngress| ingress.path("ImplementationSpecific", challenge, SERVICES[3]);
    let application =
        ingress("shop").prefix("a.test/(.*)", "web").tls("a.test").annotate("rewrite-target", "/app/$1");
    let separate = with_solver(ingress("shop")).annotate("whitelist-source-range", "0.0.0.0/0,::/0");
    for served in [serve(&[application.clone(), separate]), serve(&[with_solver(application)])] {
        served.assert_events(&["i0 error InvalidCertificateRef"]);
        served.assert_routes(&[(challenge, "shop.cm-acme-http-solver-x"), ("a.test/", "redirect")]);
        assert_eq!(served.route(challenge).expect("a route").rewrite, None);
    }
}

#[test]
fn a_missing_service_fails_only_its_own_path() {
    let served = serve(&[ingress("shop").prefix("a.test/", "web").prefix("a.test/gone", "gone")]);
    served.assert_events(&["i0 error BackendNotFound"]);
    served.assert_routes(&[("a.test/", "shop.web"), ("a.test/gone", "500")]);
}

#[test]
fn tls_hosts_cannot_multiply_the_paths_without_bound() {
    let hosts: Vec<String> = (0..600).map(|index| format!("{index}.test")).collect();
    let served = serve(&[ingress("shop")
        .prefix("/a", "web")
        .prefix("/b", "web")
        .spec("tls", json!([{"hosts": hosts}]))]);
    served.assert_routes(&[("7.test/a", "500")]);
    assert_eq!(served.0.configuration.routes.len(), 2);
}

#[test]
fn an_ingress_gets_the_address_once_it_is_served_and_loses_it_with_its_class() {
    // given the Service that the first Ingress causes
    assert!(serve(&[]).0.services.is_empty());
    let good = ingress("shop").prefix("a.test/", "web");
    let first = serve(std::slice::from_ref(&good)).0;
    assert!(first.statuses.is_empty());
    let status = |ip| json!({"loadBalancer": {"ingress": [{"ip": ip}]}});
    let mut service = first.services[0].manifest.clone();
    service["status"] = status("192.0.2.1");
    let service = format!("\n---\n{service}\n");
    let having = |ip, mut ingress: TestIngress| {
        ingress.0["status"] = status(ip);
        ingress
    };
    let closed = ingress("shop").prefix("b.test/", "web").annotate("auth-url", "http://login");
    let foreign = good.clone().spec("ingressClassName", "nginx".into());

    // when
    let all = [
        good,
        having("192.0.2.1", foreign.clone()),
        having("192.0.2.2", foreign),
        closed.clone(),
        having("192.0.2.1", closed),
    ];
    let statuses = serve_with("", &service, &all).0.statuses;

    // then
    let written: Vec<(&str, Value)> =
        statuses.iter().map(|it| (it.object.key.name.as_str(), it.status.clone())).collect();
    assert_eq!(written, [("i0", status("192.0.2.1")), ("i1", json!({"loadBalancer": {"ingress": []}}))]);
    assert_eq!(serve_with("", &service, &[]).0.services.len(), 1);
}

#[test]
fn a_misspelled_tls_host_gets_a_warning() {
    serve(&[ingress("shop").prefix("shop.test/", "web").tls("shpo.test")])
        .assert_events(&["i0 warning UnusedTlsHost"]);
}

#[test]
fn a_restricted_invalid_expression_does_not_close_unrelated_paths() {
    let invalid = ingress("shop")
        .prefix("a.test/api/(?!x)", "api")
        .annotate("use-regex", "true")
        .annotate("auth-url", "x");
    serve(&[ingress("shop").prefix("a.test/", "web"), invalid])
        .assert_routes(&[("a.test/API/users", "500"), ("a.test/web", "shop.web")]);
}

#[test]
fn a_tls_host_below_a_wider_rule_keeps_the_paths_of_the_other_ingresses() {
    for (own, wider) in [("*.a.test", "*.a.test"), ("", ""), ("", "*.a.test")] {
        let all = [
            ingress("shop").prefix(&format!("{own}/"), "web").tls("x.a.test"),
            ingress("shop").prefix(&format!("{wider}/admin"), "web").annotate("auth-url", "x"),
            ingress("shop").prefix(&format!("{wider}/api"), "api"),
        ];
        let served = serve_with("", &tls_secret("shop", "tls", "x.a.test"), &all);
        served.assert_events(&["i1 error UnsupportedAnnotation"]);
        served.assert_routes(&[("https://x.a.test/admin", "500"), ("https://x.a.test/api", "shop.api")]);
        assert_eq!(served.certificate_owner("x.a.test"), Some("shop"));
    }
}

#[test]
fn a_tls_host_below_a_wider_rule_keeps_its_paths_during_a_renewal() {
    let application = ingress("shop").prefix("*.a.test/", "web").tls("x.a.test");
    serve(&[application.prefix("x.a.test/.well-known/acme-challenge/t", SERVICES[3])])
        .assert_routes(&[("https://x.a.test/", "shop.web")]);
}

#[test]
fn a_host_that_tls_omits_gets_a_certificate_that_is_valid_for_it() {
    let hosts =
        ingress("shop").prefix("a.b.test/", "web").prefix("www.b.test/", "web").prefix("c.test/", "web");
    let served = serve_with("", &tls_secret("shop", "tls", "*.b.test"), &[hosts.tls("a.b.test")]);
    served.assert_routes(&[("www.b.test/", "redirect"), ("c.test/", "shop.web")]);
    assert_eq!(served.certificate_owner("www.b.test"), Some("shop"));
}

#[test]
fn a_class_with_parameters_exposes_nothing() {
    let class = class("ours", CONTROLLER_NAME, false)
        .replace(r#""controller":"#, r#""parameters":{"name":"internal"},"controller":"#);
    serve_with("", &class, &[ingress("shop").prefix("a.test/", "web")]).assert_routes(&[("a.test/", "500")]);
}

#[test]
fn a_port_that_a_node_cannot_open_is_an_error_of_each_ingress() {
    let all = [ingress("shop").prefix("a.test/", "web")];
    let listener = serve(&all).0.configuration.listeners[0].name.to_string();
    let observed =
        Observed { failed_listeners: [(listener, "in use".to_owned())].into(), ..Observed::default() };
    serve_observing(&observed, &all).assert_events(&["i0 error PortUnavailable"]);
}

#[test]
fn a_tls_host_with_its_own_rule_gets_no_paths_of_a_wildcard() {
    let protected = ingress("shop").prefix("x.a.test/", "web").annotate("auth-url", "x");
    serve(&[ingress("shop").prefix("*.a.test/api", "web").tls("x.a.test"), protected])
        .assert_routes(&[("https://x.a.test/api", "500")]);
}

#[test]
fn tls_without_a_secret_is_an_error_unless_a_wider_host_has_a_certificate() {
    let all = [
        ingress("shop").prefix("x.a.test/", "web").spec("tls", json!([{"hosts": ["x.a.test"]}])),
        ingress("blog").spec("defaultBackend", backend("web")).spec("tls", json!([{"secretName": "tls"}])),
    ];
    serve(&all[..1]).assert_events(&["i0 error InvalidCertificateRef"]);
    serve_with("", &tls_secret("blog", "tls", "*.a.test"), &all).assert_events(&[]);
}
