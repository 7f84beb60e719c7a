//! Certificates by virtual host.

mod client_certificates;

use std::net::TcpStream;
use std::sync::Arc;

use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair};
use rustls::pki_types::CertificateDer;
use rustls::{ClientConfig, ClientConnection, HandshakeKind, RootCertStore, StreamOwned};

use super::{connect, gateway, get};
use crate::support::{Cluster, ok, port};

struct Ca(CertifiedIssuer<'static, KeyPair>);

impl Ca {
    fn new() -> Self {
        let mut params = CertificateParams::default();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.distinguished_name.push(DnType::CommonName, "CA");
        Self(CertifiedIssuer::self_signed(params, KeyPair::generate().expect("a key")).expect("a CA"))
    }

    /// Issues a certificate, and stores it only for listeners.
    fn store(&self, cluster: &Cluster, name: &str, host: &str) -> CertificateDer<'static> {
        let key = KeyPair::generate().expect("a key");
        let params = CertificateParams::new([host.to_owned()]).expect("a host");
        let certificate = params.signed_by(&key, &self.0).expect("it is signed");
        std::fs::write(cluster.folder.path().join("new.pem"), certificate.pem() + &key.serialize_pem())
            .expect("written");
        ok(&cluster.run(&[
            "certificate",
            "add",
            name,
            "--certificate",
            "new.pem",
            "--key",
            "new.pem",
            "--listeners-only",
        ]));
        certificate.der().clone()
    }

    /// A client without sessions.
    fn client(&self) -> Arc<ClientConfig> {
        let mut roots = RootCertStore::empty();
        roots.add(self.0.der().clone()).expect("a CA");
        Arc::new(crate::support::tls_client().with_root_certificates(roots).with_no_client_auth())
    }

    fn served(&self, port: u16, host: &'static str) -> Option<CertificateDer<'static>> {
        handshake(&self.client(), port, host)?.conn.peer_certificates()?.first().cloned()
    }
}

/// Sends no SNI if `host` is an IP address.
fn handshake(
    client: &Arc<ClientConfig>,
    port: u16,
    host: &'static str,
) -> Option<StreamOwned<ClientConnection, TcpStream>> {
    let mut connection =
        ClientConnection::new(client.clone(), host.try_into().expect("a name")).expect("a client");
    let mut stream = connect(port);
    connection.complete_io(&mut stream).ok()?;
    Some(StreamOwned::new(connection, stream))
}

#[test]
fn each_virtual_host_has_its_certificates_and_a_renewal_needs_no_revision() {
    // given a node without `https`
    let web = port();
    let cluster = Cluster::start(1, &gateway(&[]));
    let ca = Ca::new();
    let [any, other, wide, shop] =
        [("any", "127.0.0.1"), ("other", "b.test"), ("wide", "*.a.test"), ("shop", "*.a.test")]
            .map(|(name, host)| ca.store(&cluster, name, host));

    // when a listener names certificates
    let keys = "tls: true, hosts: {'*': {certificates: [any, other]}, '*.a.test': {certificates: wide}, \
                blog.a.test: {}, \
                shop.a.test: {certificates: shop}}";
    ok(&cluster.apply(&gateway(&[("web", web, keys)])));

    // then the virtual host selects among them
    for (host, expected) in
        [("127.0.0.1", any), ("b.test", other), ("blog.a.test", wide), ("Shop.A.test", shop)]
    {
        assert!(ca.served(web, host) == Some(expected), "{host}");
    }
    let mut shared = handshake(&ca.client(), web, "www.a.test").expect("a handshake");
    let renewed = ca.store(&cluster, "wide", "*.a.test");
    assert!(ca.served(web, "www.a.test") == Some(renewed));

    // and only hosts with the same certificates share a connection, unless it has no SNI
    for (host, expected) in [("blog.a.test:443", "web"), ("shop.a.test", "421"), ("www.a.test", "web")] {
        assert_eq!(get(&mut shared, host).as_deref(), Some(expected), "{host}");
    }
    let mut unnamed = handshake(&ca.client(), web, "127.0.0.1").expect("a handshake");
    assert_eq!(get(&mut unnamed, "shop.a.test").as_deref(), Some("web"));

    // and a removal is in effect at once, with a warning
    let removed = format!("{:?}", cluster.run(&["certificate", "remove", "shop"]));
    assert!(removed.contains("still name the certificate"), "{removed}");
    assert!(ca.served(web, "shop.a.test").is_none());
}

#[test]
fn neither_a_certificate_nor_a_session_reaches_another_listener() {
    // given a stored certificate
    let [https, first, second, foreign] = [port(), port(), port(), port()];
    let cluster =
        Cluster::start_with(1, &gateway(&[]), &format!("https: {{listen: \"127.0.0.1:{https}\"}}\n"));
    let ca = Ca::new();
    ca.store(&cluster, "wide", "*.a.test");
    assert!(ca.served(https, "shop.a.test").is_none());

    // when two listeners name it, then no other listener serves it
    let keys = "tls: true, hosts: {shop.a.test: {certificates: wide}}";
    let misspelled = keys.replace("wide", "wdie");
    let applied = cluster.apply(&gateway(&[
        ("first", first, keys),
        ("second", second, keys),
        ("foreign", foreign, &misspelled),
    ]));
    assert!(format!("{applied:?}").contains("which is not stored"), "{applied:?}");
    for (port, host) in [(https, "shop.a.test"), (foreign, "shop.a.test"), (first, "blog.a.test")] {
        assert!(ca.served(port, host).is_none(), "{host}:{port}");
    }

    // and a session is resumed only on its own listener
    let client = ca.client();
    let is_resumed = |port| {
        let mut stream = handshake(&client, port, "shop.a.test").expect("a handshake");
        assert_eq!(get(&mut stream, "unknown.test").as_deref(), Some("404"));
        stream.conn.handshake_kind() == Some(HandshakeKind::Resumed)
    };
    assert_eq!([first, first, second].map(is_resumed), [false, true, false]);
}
