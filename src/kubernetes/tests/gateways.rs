use super::*;
use crate::ObjectKey;

fn https(secret: &str) -> String {
    format!("{{name: https, port: 443, protocol: HTTPS, tls: {{certificateRefs: [{{{secret}}}]}}}}")
}

fn ports(translation: &Translation) -> Vec<u16> {
    translation.configuration.listeners.iter().map(|listener| listener.port).collect()
}

fn with_ports(last: u16) -> TestCluster {
    let translator =
        Translator::new(Default::default(), Settings { ports: 10_000..=last, ..Settings::default() });
    TestCluster { translator, ..TestCluster::new("") }
}

#[test]
fn an_invalid_listener_has_the_reason_of_the_api_and_is_not_programmed() {
    let mut cluster = TestCluster::new("");
    cluster.apply(&tls_secret("shop", "tls", "a.test"));
    cluster.apply(&manifest(
        Kind::Secret,
        "infra/broken",
        "type: kubernetes.io/tls, data: {tls.crt: YQ==, tls.key: '?'}",
    ));

    for (listener, r#type, expected) in [
        ("{name: a, port: 80, protocol: UDP}", "Accepted", "False UnsupportedProtocol"),
        ("{name: a, port: 80, protocol: TCP}", "Accepted", "False ProtocolConflict"),
        ("{name: a, port: 81, protocol: TCP, hostname: a.test}", "Accepted", "False UnsupportedValue"),
        ("{name: a, port: 81, protocol: TLS, tls: {mode: Terminate}}", "Accepted", "False UnsupportedValue"),
        ("{name: a, port: 80, protocol: HTTP}", "Conflicted", "True HostnameConflict"),
        ("{name: a, port: 80, protocol: HTTPS}", "Conflicted", "True ProtocolConflict"),
        ("{name: a, port: 81, protocol: HTTP, tls: {}}", "Accepted", "False UnsupportedValue"),
        (
            "{name: a, port: 81, protocol: HTTP, allowedRoutes: {kinds: [{kind: Other}]}}",
            "ResolvedRefs",
            "False InvalidRouteKinds",
        ),
        (&https("name: absent"), "ResolvedRefs", "False InvalidCertificateRef"),
        (&https("name: broken"), "ResolvedRefs", "False InvalidCertificateRef"),
        (&https("name: tls, namespace: shop"), "ResolvedRefs", "False RefNotPermitted"),
    ] {
        cluster.gateway("infra/web", &format!("{listener}, {OPEN_LISTENER}"));
        let translation = cluster.translate();

        let entry = &status(&translation, "web")["listeners"][0];
        assert_eq!(condition(entry, r#type), expected);
        assert_eq!(condition(entry, "Programmed"), "False Invalid");
        assert!(translation.certificates.is_empty() && !translation.events.is_empty());
    }
}

#[test]
fn an_unsupported_restriction_closes_the_gateway_but_keeps_its_service() {
    let mut cluster = TestCluster::new("");
    cluster.apply(&tls_secret("infra", "tls", "a.test"));
    cluster.reconcile();

    for (fields, reason) in [
        ("tls: {frontend: {default: {validation: {caCertificateRefs: []}}}}", "ListenersNotValid"),
        (
            "tls: {frontend: {default: {}, perPort: [{port: 443, tls: {validation: {}}}]}}",
            "ListenersNotValid",
        ),
        ("tls: {backend: {clientCertificateRef: {name: tls}}}", "Invalid"),
        ("tsl: {}", "Invalid"),
        ("infrastructure: {parametersRef: {name: a}}", "InvalidParameters"),
        ("addresses: [{type: Hostname, value: a.test}]", "UnsupportedAddress"),
    ] {
        cluster.put(
            Kind::Gateway,
            "infra/web",
            &format!("gatewayClassName: ours, listeners: [{}], {fields}", https("name: tls")),
        );
        let translation = cluster.translate();

        assert_eq!(condition(status(&translation, "web"), "Accepted"), format!("False {reason}"));
        assert!(ports(&translation).is_empty() && translation.stale_services.is_empty(), "{fields}");
    }
}

#[test]
fn a_renewal_needs_no_revision_and_an_expired_certificate_stays_only_if_it_is_stored() {
    let mut cluster = TestCluster::new("");
    cluster.gateway("infra/web", &https("name: tls"));
    cluster.apply(&tls_secret("infra", "tls", "a.test"));
    let before = cluster.reconcile();
    cluster.apply(&tls_secret("infra", "tls", "a.test"));
    let renewed = cluster.reconcile();
    assert_eq!(renewed.configuration, before.configuration);
    assert_ne!(renewed.certificates, before.certificates);
    assert!(!format!("{renewed:?}{:?}", cluster.objects).contains("PRIVATE KEY"));

    cluster.observed.now = UnixMs(NOW.0 * 50);
    assert_eq!(cluster.translate().certificates["k8s_infra_tls"], None);
    cluster.observed.certificates.clear();
    assert!(cluster.translate().certificates.is_empty());
}

#[test]
fn a_listener_keeps_the_port_of_the_active_configuration_or_of_its_service() {
    let mut cluster = TestCluster::new("");
    let name = cluster.translate().configuration.listeners[0].name.to_string();
    cluster.observed.listeners.insert(name, 10_007);
    assert_eq!(ports(&cluster.reconcile()), [10_007]);
    cluster.observed = Observed::default();
    assert_eq!(ports(&cluster.translate()), [10_007]);
}

#[test]
fn a_port_is_free_only_some_time_after_its_service_is_gone() {
    let mut cluster = with_ports(10_003);
    cluster.reconcile();
    cluster.objects.remove(&ObjectKey::new(Kind::Gateway, "infra", "web"));
    cluster.gateway("shop/next", OPEN_LISTENER);
    let stale = cluster.reconcile().stale_services.remove(0);
    let ports_after_an_hour = |cluster: &mut TestCluster| {
        cluster.observed.now.0 += 3_600_000;
        ports(&cluster.reconcile()).len()
    };
    assert_eq!([(); 2].map(|()| ports_after_an_hour(&mut cluster)), [0, 0]);
    cluster.objects.remove(&ObjectKey::new(Kind::Service, "quorumgate", &stale));
    assert_eq!([(); 2].map(|()| ports_after_an_hour(&mut cluster)), [0, 1]);
}

#[test]
fn a_namespace_cannot_use_up_the_ports_by_replacing_its_listeners() {
    let mut cluster = with_ports(10_019);
    for port in 1..30 {
        cluster.gateway("infra/web", &format!("{{name: a, port: {port}, protocol: HTTP}}"));
        cluster.reconcile();
    }
    cluster.gateway("shop/other", OPEN_LISTENER);
    let translation = cluster.translate();
    assert_eq!(condition(&status(&translation, "web")["listeners"][0], "Accepted"), "False PortUnavailable");
    assert_eq!(condition(status(&translation, "other"), "Accepted"), "True Accepted");
}

#[test]
fn infrastructure_reaches_the_service_except_for_reserved_keys() {
    let mut cluster = TestCluster::new("");
    let fields =
        "infrastructure: {labels: {a: b, app.kubernetes.io/name: c}}, addresses: [{value: 192.0.2.7}]";
    cluster.put(
        Kind::Gateway,
        "infra/web",
        &format!("gatewayClassName: ours, listeners: [{OPEN_LISTENER}], {fields}"),
    );
    let service = cluster.reconcile().services.remove(0).manifest;
    let labels = &service["metadata"]["labels"];
    assert!(labels["a"] == "b" && labels["app.kubernetes.io/name"].is_null());
    assert_eq!(service["spec"]["loadBalancerIP"], "192.0.2.7");
    assert_eq!(condition(status(&cluster.translate(), "web"), "Programmed"), "False AddressNotUsable");
    cluster.gateway("infra/web", OPEN_LISTENER);
    assert!(!cluster.translate().services[0].is_current);
}

#[test]
fn an_invalid_renewal_keeps_the_stored_certificate() {
    let mut cluster = TestCluster::new("");
    cluster.gateway("infra/web", &https("name: tls"));
    cluster.apply(&tls_secret("infra", "tls", "a.test"));
    let before = cluster.reconcile();
    cluster.apply(&tls_secret("infra", "tls", "a.test").replace("PRIVATE KEY", "OTHER"));
    let after = cluster.translate();
    assert_eq!(after.configuration, before.configuration);
    assert_eq!(after.certificates["k8s_infra_tls"], None);
    assert_eq!(reasons(&after), ["InvalidCertificateRef"]);
}

#[test]
fn a_certificate_for_another_host_gets_a_warning() {
    let mut cluster = TestCluster::new("");
    cluster.gateway("infra/web", &https("name: tls").replace("port:", "hostname: a.b.test, port:"));
    for (name, is_wrong) in [("a.b.test", false), ("*.b.test", false), ("*.test", true), ("b.test", true)] {
        cluster.apply(&tls_secret("infra", "tls", name));
        assert_eq!(
            reasons(&cluster.translate()),
            is_wrong.then_some("CertificateHostMismatch").as_slice(),
            "{name}"
        );
    }
}

#[test]
fn an_invalid_edit_keeps_the_address_in_the_status() {
    let mut cluster = TestCluster::new("");
    cluster.reconcile();
    for listeners in ["", "{name: a, port: 80, protocol: UDP}"] {
        cluster.gateway("infra/web", listeners);
        assert_eq!(status(&cluster.translate(), "web")["addresses"][0]["value"], "192.0.2.1");
    }
}

#[test]
fn a_gateway_gets_a_warning_if_cert_manager_cannot_use_its_host() {
    for (hosts, expected) in [("b.test", &["HostnameReserved"][..]), ("a.test", &[])] {
        let teams = format!("shop: {{hosts: [a.test]}}, infra: {{hosts: [{hosts}]}}");
        let mut cluster = TestCluster::new(&format!("{{routes: [], teams: {{{teams}}}}}"));
        cluster.apply(&tls_secret("infra", "tls", "a.test"));
        let listener = https("name: tls").replace("port:", "hostname: a.test, port:");
        cluster.gateway("infra/shared, annotations: {cert-manager.io/cluster-issuer: acme}", &listener);
        assert_eq!(reasons(&cluster.translate()), expected);
    }
}

#[test]
fn without_access_to_namespaces_a_selector_by_label_admits_no_route() {
    let mut cluster = TestCluster::new("");
    cluster.configure(Settings { is_namespaced: true, ..Settings::default() });
    cluster.route("shop/r", "", &rule("/", ""));
    for (key, expected) in [("tier", "404"), ("kubernetes.io/metadata.name", "shop.r.0")] {
        let selector = format!(
            "Selector, selector: {{matchExpressions: [{{key: {key}, operator: NotIn, values: [a]}}]}}"
        );
        cluster.gateway("infra/web", &OPEN_LISTENER.replace("All", &selector));
        assert_eq!(outcome(&cluster.translate(), "h/"), expected);
    }
}
