//! Client certificates by virtual host.

use std::sync::Arc;

use rcgen::{CertificateParams, DistinguishedName, DnType, KeyPair};
use rustls::{ClientConfig, RootCertStore};

use super::{Ca, get, handshake};
use crate::support::{Cluster, assert_fails, port};

/// All hosts share one server certificate. `open.a.test` requests no client certificate.
fn gateway(port: u16, ca_pem: &str) -> String {
    let text = "
upstreams: {echo: {endpoints: 'http://@UPSTREAM@'}}
listeners:
  web:
    port: @PORT@
    tls: true
    hosts:
      '*.a.test': {certificates: wide}
      mtls.a.test: {client_certificates: {ca: @CA@, subject: 'CN=billing,.*'}}
      tenants.a.test: {client_certificates: {ca: @CA@}}
routes:
  - name: echo
    match: {path: /, listeners: web, hosts: [open.a.test, mtls.a.test]}
    access: public
    upstream: echo
    headers: \
        {request: {set: {x-client: {template: '{client_certificate_verify} {client_certificate_subject}'}}}}
  - {name: tenants, match: {path: /, listeners: web, hosts: tenants.a.test}, \
     access: {client_certificates: true}, upstream: echo}
";
    text.replace("@PORT@", &port.to_string()).replace("@CA@", &format!("{ca_pem:?}"))
}

fn client(server_ca: &Ca, issuer: &Ca, name: &str) -> Arc<ClientConfig> {
    let key = KeyPair::generate().expect("a key");
    let mut params = CertificateParams::default();
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::OrganizationName, "acme");
    params.distinguished_name.push(DnType::CommonName, name);
    let chain = vec![params.signed_by(&key, &issuer.0).expect("it is signed").der().clone()];

    let mut roots = RootCertStore::empty();
    roots.add(server_ca.0.der().clone()).expect("a CA");
    let key = key.serialize_der().try_into().expect("a key");
    Arc::new(
        crate::support::tls_client()
            .with_root_certificates(roots)
            .with_client_auth_cert(chain, key)
            .expect("a client"),
    )
}

#[test]
fn a_host_admits_only_the_clients_of_its_current_ca() {
    let web = port();
    let cluster = Cluster::start(1, &super::gateway(&[]));
    let [ca, other] = [Ca::new(), Ca::new()];
    ca.store(&cluster, "wide", "*.a.test");
    assert_fails(&cluster.apply(&gateway(web, "-----BEGIN CERTIFICATE-----")), "client_certificates");
    cluster.activate(&gateway(web, &ca.0.pem()));
    let billing = client(&ca, &ca, "billing");

    for (client, server_name, host, expected) in [
        (&billing, "mtls.a.test", "mtls.a.test", "x-client: SUCCESS CN=billing,O=acme"),
        (&billing, "open.a.test", "open.a.test", "x-client: NONE"),
        (&billing, "mtls.a.test", "open.a.test", "421"),
        (&billing, "tenants.a.test", "tenants.a.test", "401"),
        (&ca.client(), "mtls.a.test", "mtls.a.test", "403"),
        (&ca.client(), "open.a.test", "mtls.a.test", "421"),
        (&client(&ca, &ca, "billing,O=x"), "mtls.a.test", "mtls.a.test", "403"),
        (&client(&ca, &other, "billing"), "mtls.a.test", "mtls.a.test", "closed"),
    ] {
        let response = handshake(client, web, server_name).and_then(|mut stream| get(&mut stream, host));
        let response = response.unwrap_or_else(|| "closed".to_owned());
        let is_forwarded = expected.starts_with("x-client") && response.contains(expected);
        assert!(response == expected || is_forwarded, "{server_name} {host}: {response}");
    }

    // An open connection survives the addition of a CA, but not the removal of its own.
    let mut open = handshake(&billing, web, "mtls.a.test").expect("a handshake");
    assert!(get(&mut open, "mtls.a.test").is_some_and(|body| body.contains("SUCCESS")));
    cluster.activate(&gateway(web, &(other.0.pem() + &ca.0.pem())));
    assert!(get(&mut open, "mtls.a.test").is_some_and(|body| body.contains("SUCCESS")));
    cluster.activate(&gateway(web, &other.0.pem()));
    assert_eq!(get(&mut open, "mtls.a.test").as_deref(), Some("403"));
}
