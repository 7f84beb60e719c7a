use config::upstream::Protocol;

use super::*;
use crate::tests::tls_secret;

fn https() -> TestIngress {
    ingress("shop").prefix("a.test/", "web").annotate("backend-protocol", "HTTPS")
}

#[test]
fn an_opaque_secret_provides_a_certificate() {
    let secret = tls_secret("shop", "tls", "a.test").replace("kubernetes.io/tls", "Opaque");
    let served = serve_with("", &secret, &[ingress("shop").prefix("a.test/", "web").tls("a.test")]);
    served.assert_events(&[]);
    assert_eq!(served.certificate_owner("a.test"), Some("shop"));
}

#[test]
fn a_tls_backend_is_not_verified_by_default_and_a_solver_stays_plain() {
    for (value, protocol) in [("https", Protocol::Http1), ("GRPCS", Protocol::Http2)] {
        let with_solver = https().prefix("a.test/.well-known/acme-challenge/t", "cm-acme-http-solver-x");
        let served = serve(&[with_solver.annotate("backend-protocol", value)]);
        served.assert_events(&[]);

        let [solver, web] = &served.0.configuration.upstreams[..] else { panic!("two upstreams") };
        assert_eq!(solver.tls, None);
        assert_eq!(web.protocol, protocol);
        assert!(web.tls.as_ref().is_some_and(|tls| !tls.verify));
    }
}

#[test]
fn a_requested_verification_that_cannot_happen_closes_the_paths() {
    let secret = tls_secret("shop", "tls", "a.test");
    let verified = |value| https().annotate("proxy-ssl-verify", value);
    let with_ca = |value| verified(value).annotate("proxy-ssl-secret", "shop/tls");
    for (ingress, expected) in [
        (verified("on"), "500"),
        (with_ca("true"), "500"),
        (with_ca("on").annotate("backend-protocol", "HTTP"), "500"),
        (https().annotate("secure-verify-ca-secret", "tls"), "500"),
        (verified("off"), "shop.web"),
        (verified("false"), "shop.web"),
        (with_ca("on").annotate("backend-protocol", "AUTO_HTTP"), "shop.web"),
    ] {
        let served = serve_with("", &secret, &[ingress]);

        served.assert_routes(&[("a.test/", expected), ("https://a.test/", expected)]);
        let has_advice =
            served.0.events.iter().any(|it| it.is_error && it.message.contains("proxy-ssl-secret"));
        assert_eq!(has_advice, expected == "500", "{:?}", served.0.events);
    }
}

#[test]
fn a_backend_tls_policy_provides_the_requested_verification() {
    let policy = "\n---\n{apiVersion: gateway.networking.k8s.io/v1, kind: BackendTLSPolicy, \
                  metadata: {namespace: shop, name: p}, spec: {targetRefs: [{group: '', kind: Service, \
                  name: web}], validation: {hostname: web.test, wellKnownCACertificates: System}}}\n";

    let served = serve_with("", policy, &[https().annotate("proxy-ssl-verify", "on")]);

    served.assert_events(&[]);
    assert!(served.0.configuration.upstreams[0].tls.as_ref().is_some_and(|tls| tls.verify));
}

#[test]
fn a_secret_of_the_same_namespace_provides_the_ca_and_the_client_certificate() {
    let secrets = tls_secret("shop", "tls", "a.test") + &tls_secret("blog", "tls", "a.test");
    let with = |secret| {
        serve_with(
            "",
            &secrets,
            &[https().annotate("proxy-ssl-verify", "on").annotate("proxy-ssl-secret", secret)],
        )
    };

    let served = with("shop/tls");
    served.assert_events(&[]);
    let tls = served.0.configuration.upstreams[0].tls.as_ref().expect("TLS");
    assert!(tls.verify && tls.ca_pem.is_some());
    assert_eq!(tls.server_name.as_deref(), Some("web.shop.svc"));
    assert!(served.0.certificates.contains_key(tls.stored_certificate.as_ref().expect("a certificate")));

    for secret in ["blog/tls", "shop/../../blog/secrets/tls"] {
        let served = with(secret);
        served.assert_routes(&[("a.test/", "500")]);
        assert!(served.0.references.is_empty(), "{secret}");
    }
}

#[test]
fn a_reference_grant_shares_one_secret_with_one_namespace() {
    let with_user = r#"stringData: {"auth":"ann:{SHA}zNktil/Z2OZYj1TuhevHHchq4k8=","#;
    let secret = tls_secret("blog", "tls", "a.test").replace("stringData: {", with_user);
    for user in [
        https().annotate("auth-type", "basic").annotate("auth-secret", "blog/tls"),
        https().annotate("auth-tls-secret", "blog/tls"),
        https().annotate("proxy-ssl-verify", "on").annotate("proxy-ssl-secret", "blog/tls"),
    ] {
        for (from, name, expected) in [("shop", "tls", "shop.web"), ("shop", "x", "500"), ("x", "tls", "500")]
        {
            let grant = json!({
                "apiVersion": "gateway.networking.k8s.io/v1beta1",
                "kind": "ReferenceGrant",
                "metadata": {"namespace": "blog", "name": "g"},
                "spec": {
                    "from": [{"group": "networking.k8s.io", "kind": "Ingress", "namespace": from}],
                    "to": [{"group": "", "kind": "Secret", "name": name}],
                },
            });
            let served = serve_with("", &format!("{secret}\n---\n{grant}\n"), std::slice::from_ref(&user));

            served.assert_routes(&[("https://a.test/", expected)]);
            assert_eq!(served.0.references.is_empty(), expected == "500");
        }
    }
}
