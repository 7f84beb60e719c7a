//! `ssl-passthrough`.

use super::*;
use crate::tests::{connect, tls_secret, translate_with};
use crate::{HostSharing, Settings};

fn passed(namespace: &str, url: &str) -> TestIngress {
    ingress(namespace).prefix(url, "web").annotate("ssl-passthrough", "true")
}

fn allowed(base: &str, oldest_first: &[TestIngress]) -> Served {
    let settings =
        Settings { ssl_passthrough: true, host_sharing: HostSharing::Merge, ..Settings::default() };
    Served(translate_with(settings, base, &manifests(oldest_first)))
}

#[test]
fn the_annotation_needs_the_consent_of_the_installation() {
    let served = serve(&[passed("shop", "a.test/")]);
    served.assert_routes(&[("https://a.test/", "500")]);
    assert_eq!(connect(&served.0, "a.test"), "none");
}

#[test]
fn tls_goes_to_the_service_and_plain_http_is_redirected_except_for_acme() {
    let challenge = "a.test/.well-known/acme-challenge/x";
    let all = [
        passed("shop", "a.test/").spec("tls", json!([{"hosts": ["a.test"]}])),
        ingress("shop").prefix(challenge, "cm-acme-http-solver-x"),
        ingress("blog").prefix("*.test/", "web"),
    ];
    let served = allowed("{routes: [], teams: {shop: {hosts: [a.test]}}}", &all);

    served.assert_events(&[]);
    assert_eq!(connect(&served.0, "a.test"), "shop.web.80");
    served.assert_routes(&[
        ("a.test/a", "redirect"),
        (challenge, "shop.cm-acme-http-solver-x"),
        ("https://a.test/", "404"),
        ("https://b.test/", "blog.web"),
    ]);
}

#[test]
fn an_ip_list_applies_to_the_connections() {
    let served = allowed("", &[passed("shop", "a.test/").annotate("allowlist-source-range", "10.0.0.0/8")]);
    assert!(served.0.configuration.tcp_routes[0].ip_restriction.is_some());
}

#[test]
fn no_protection_is_skipped_and_no_other_namespace_loses_its_paths() {
    let admin = || ingress("shop").prefix("a.test/admin", "admin");
    for other in [
        admin().annotate("allowlist-source-range", "10.0.0.0/8"),
        admin().annotate("server-snippet", "location /metrics { deny all; }"),
        ingress("blog").prefix("a.test/admin", "admin"),
    ] {
        for all in [[other.clone(), passed("shop", "a.test/")], [passed("shop", "a.test/"), other]] {
            let served = allowed("", &all);

            assert_eq!(connect(&served.0, "a.test"), "none");
            served.assert_routes(&[("https://a.test/", "500"), ("https://a.test/admin", "admin")]);
        }
    }

    for own in [
        passed("shop", "a.test/").annotate("limit-rps", "1"),
        passed("shop", "a.test/a"),
        passed("shop", "*.test/"),
    ] {
        let served = allowed("", &[own]);
        served.assert_routes(&[("https://a.test/a", "500")]);
        assert_eq!(connect(&served.0, "a.test"), "none");
    }
}

#[test]
fn client_certificates_on_the_ingress_of_a_challenge_also_keep_the_host_terminated() {
    let solver = ingress("shop").prefix("a.test/.well-known/acme-challenge/x", "cm-acme-http-solver-x");
    let all = [passed("shop", "a.test/"), solver.annotate("auth-tls-secret", "ca")];
    let settings = Settings { ssl_passthrough: true, ..Settings::default() };
    let translation = translate_with(settings, "", &(manifests(&all) + &tls_secret("shop", "ca", "a.test")));

    assert_eq!(connect(&translation, "a.test"), "none");
}

#[test]
fn an_unused_path_causes_a_warning() {
    let served = allowed("", &[passed("shop", "a.test/"), ingress("shop").prefix("a.test/api", "api")]);
    served.assert_events(&["i1 warning Shadowed"]);
    assert_eq!(connect(&served.0, "a.test"), "shop.web.80");
}
