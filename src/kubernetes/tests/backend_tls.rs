use super::*;

const OWN_CA: &str = "caCertificateRefs: [{group: '', kind: ConfigMap, name: ca}]";

fn cluster() -> TestCluster {
    let mut cluster = TestCluster::new("");
    let pair = rcgen::generate_simple_self_signed(["a.test".to_owned()]).expect("a certificate");
    let data = json!({"ca.crt": pair.cert.pem() + &pair.signing_key.serialize_pem()});
    cluster.apply(&manifest(Kind::ConfigMap, "shop/ca", &format!("data: {data}")));
    cluster.apply(&manifest(Kind::ConfigMap, "shop/broken", "data: {ca.crt: x}"));
    cluster.route("shop/r", "", &rule("/", ""));
    cluster
}

/// The host name is `NAME.test`.
fn put_policy(cluster: &mut TestCluster, name: &str, target: &str, validation: &str) {
    let spec = format!(
        "targetRefs: [{{group: '', kind: Service, name: cart, {target}}}], \
         validation: {{hostname: {name}.test, {validation}}}"
    );
    cluster.put(Kind::BackendTlsPolicy, &format!("shop/{name}"), &spec);
}

fn conditions(translation: &Translation, name: &str) -> [String; 2] {
    ["Accepted", "ResolvedRefs"].map(|r#type| condition(&status(translation, name)["ancestors"][0], r#type))
}

#[test]
fn a_policy_gives_its_service_tls_and_has_a_status_while_a_gateway_uses_it() {
    let mut cluster = cluster();
    put_policy(
        &mut cluster,
        "a",
        "",
        &format!("{OWN_CA}, subjectAltNames: [{{type: URI, uri: 'spiffe://a/b'}}]"),
    );

    let translation = cluster.reconcile();
    let tls = translation.configuration.upstreams[0].tls.as_ref().expect("TLS");
    assert!(tls.verify && tls.ca_pem.as_ref().is_some_and(|pem| !pem.contains("KEY-")));
    assert_eq!(tls.subject_alt_names, ["spiffe://a/b"]);
    assert_eq!(conditions(&translation, "a"), ["True Accepted", "True ResolvedRefs"]);
    assert_eq!(status(&translation, "a")["ancestors"][0]["ancestorRef"]["name"], "web");
    assert_eq!(Vec::from_iter(translation.references.iter().map(ToString::to_string)), ["ConfigMap shop/ca"]);

    cluster.route("shop/r", "", "{}");
    assert_eq!(status(&cluster.reconcile(), "a")["ancestors"], json!([]));
}

#[test]
fn an_invalid_policy_never_falls_back_to_plain_http() {
    let no_ca = "False NoValidCACertificate";
    for (validation, expected) in [
        (OWN_CA.replace("name: ca", "name: absent"), [no_ca, "False InvalidCACertificateRef"]),
        (OWN_CA.replace("name: ca", "name: broken"), [no_ca, "False InvalidCACertificateRef"]),
        (OWN_CA.replace("ConfigMap", "Bundle"), [no_ca, "False InvalidKind"]),
        ("wellKnownCACertificates: Other".to_owned(), ["False Invalid", "True ResolvedRefs"]),
    ] {
        let mut cluster = cluster();
        put_policy(&mut cluster, "a", "", &validation);
        let translation = cluster.translate();
        assert_eq!(conditions(&translation, "a"), expected, "{validation}");
        assert_eq!(outcome(&translation, "h/"), "500", "{validation}");
    }
}

#[test]
fn the_policy_for_the_port_wins_and_then_the_oldest() {
    let mut cluster = cluster();
    for (name, target, accepted, server_name) in [
        ("old", "", "True Accepted", "old.test"),
        ("new", "", "False Conflicted", "old.test"),
        ("typo", "sectionName: htp", "False TargetNotFound", "old.test"),
        ("port", "sectionName: http", "True Accepted", "port.test"),
    ] {
        put_policy(&mut cluster, name, target, "wellKnownCACertificates: System");
        let translation = cluster.translate();
        assert_eq!(conditions(&translation, name)[0], accepted);
        let tls = translation.configuration.upstreams[0].tls.as_ref().expect("TLS");
        assert_eq!(tls.server_name.as_deref(), Some(server_name));
    }
}
