//! Certificates that are added at run time. `.ci/extended acme` tests ACME and three nodes.

use std::net::TcpStream;
use std::sync::Arc;

use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use rustls::{ClientConnection, RootCertStore};

use crate::support::{Cluster, GATEWAY, assert_fails, loopback, ok, port, quorumgate};

fn is_verified(ca: &str, port: u16, host: &'static str) -> bool {
    let mut roots = RootCertStore::empty();
    roots.add(CertificateDer::from_pem_slice(ca.as_bytes()).expect("PEM")).expect("a CA");
    let config = crate::support::tls_client().with_root_certificates(roots).with_no_client_auth();
    let mut client =
        ClientConnection::new(Arc::new(config), host.try_into().expect("a name")).expect("a client");
    client.complete_io(&mut TcpStream::connect(loopback(port)).expect("the node listens")).is_ok()
}

#[test]
fn an_added_certificate_is_served_at_once_is_restored_from_a_backup_and_never_shows_its_key() {
    // given an HTTPS listener without a certificate file
    let https = port();
    let settings = format!("https: {{listen: \"127.0.0.1:{https}\"}}\nlog: {{filter: debug}}\n");
    let mut cluster = Cluster::start_with(1, GATEWAY, &settings);
    let folder = cluster.folder.path().to_owned();
    ok(&quorumgate(&folder, &["pki", "--out", "tls", "a.test", "b.test"]));
    let read = |file: &str| std::fs::read_to_string(folder.join(file)).expect("it was written");
    let is_served = || is_verified(&read("tls/ca.pem"), https, "a.test");
    assert!(!is_served());

    // when a file with a certificate and its key is added, twice
    std::fs::write(folder.join("both.pem"), read("tls/a.test.key") + &read("tls/a.test.pem"))
        .expect("written");
    let add =
        |name, key| cluster.run(&["certificate", "add", name, "--certificate", "both.pem", "--key", key]);
    assert_fails(&add("shop", "tls/b.test.key"), "does not match");
    assert_fails(&add("acme:a.test", "both.pem"), "The name of a certificate");
    assert_eq!(ok(&add("shop", "both.pem")), ok(&add("shop", "both.pem")));

    // then it is served and audited, and its key is shown nowhere
    assert!(is_served());
    let list = ok(&cluster.run(&["certificate", "list"]));
    assert!(list.starts_with("shop  a.test") && list.lines().count() == 1, "{list}");
    let shown =
        ["/v1/audit", "/v1/certificates", "/v1/overview", "/metrics"].map(|path| cluster.admin(0, path).body);
    assert!(shown[0].contains("PUT /v1/certificates/shop"));
    let shown = shown.concat() + &cluster.log(0);
    assert!(read("tls/a.test.key").lines().all(|line| !shown.contains(line)));

    // when it is removed after a backup
    ok(&cluster.cluster(0, &["backup", "a.backup"]));
    ok(&cluster.run(&["certificate", "remove", "shop"]));
    assert!(!is_served());
    assert_fails(&cluster.run(&["certificate", "remove", "shop"]), "There is no certificate");

    // then a restore brings it back
    cluster.kill(0);
    std::fs::remove_dir_all(folder.join("data")).expect("removed");
    ok(&quorumgate(&folder, &["cluster", "restore", "a.backup", "--config", "node-1.yaml"]));
    cluster.start_node(0);
    cluster.wait_until_ready();
    assert!(is_served());
}

#[test]
fn a_chain_without_its_intermediate_replaces_a_working_one_only_by_force() {
    // given a certificate of an intermediate CA
    let key = || KeyPair::generate().expect("a key");
    let ca = |name: &str| {
        let mut params = CertificateParams::default();
        params.distinguished_name.push(DnType::CommonName, name);
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params
    };
    let root = CertifiedIssuer::self_signed(ca("root"), key()).expect("signed");
    let middle = CertifiedIssuer::signed_by(ca("middle"), key(), &root).expect("signed");
    let leaf = CertificateParams::new(["a.test".to_owned()]).expect("a name");
    let leaf = CertifiedIssuer::signed_by(leaf, key(), &middle).expect("signed");

    let https = port();
    let cluster = Cluster::start_with(1, GATEWAY, &format!("https: {{listen: \"127.0.0.1:{https}\"}}\n"));
    let add = |arguments: &[&str], intermediates: &str| {
        let pem = leaf.key().serialize_pem() + &leaf.pem() + intermediates;
        std::fs::write(cluster.folder.path().join("a.pem"), pem).expect("written");
        cluster
            .run(&[&["certificate", "add", "--certificate", "a.pem", "--key", "a.pem"], arguments].concat())
    };

    // when it is added alone while a wildcard serves its host, then it is rejected
    let wildcard = CertificateParams::new(["*.test".to_owned()]).expect("a name");
    let wildcard = CertifiedIssuer::signed_by(wildcard, key(), &middle).expect("signed");
    let pem = wildcard.key().serialize_pem() + &wildcard.pem() + &middle.pem();
    std::fs::write(cluster.folder.path().join("all.pem"), pem).expect("written");
    ok(&cluster.run(&["certificate", "add", "all", "--certificate", "all.pem", "--key", "all.pem"]));
    assert_fails(&add(&["shop"], ""), "Certificate all is still served");
    ok(&add(&["shop"], &middle.pem()));

    // when it is added alone, under any name, then the working chain stays
    for name in ["shop", "renewed"] {
        assert_fails(&add(&[name], ""), "lacks the intermediate certificate \"CN=middle\"");
    }
    assert!(is_verified(&root.pem(), https, "a.test"));

    // when that is forced, then the list shows which certificate clients get
    ok(&add(&["renewed", "--force"], ""));
    assert!(!is_verified(&root.pem(), https, "a.test"));
    let list = ok(&cluster.run(&["certificate", "list"]));
    assert!(list.ends_with("issuer \"CN=middle\"  not served\n  clients of a.test get renewed"), "{list}");
}

#[test]
fn a_renewal_leaves_the_host_of_a_route_without_a_certificate_only_by_force() {
    // given routes on the node's listener, and on one of the configuration
    let [https, web] = [port(), port()];
    let route = "respond: {status: 204}, access: public";
    let gateway = format!(
        "listeners: {{web: {{port: {web}, tls: true, hosts: {{'*': {{certificates: [named]}}}}}}}}\n\
         routes:\n\
         - {{name: shop, match: {{path: /, hosts: [a.test, www.a.test, '*.b.test']}}, {route}}}\n\
         - {{name: web, match: {{path: /, hosts: [c.test], listeners: [web]}}, {route}}}\n"
    );
    let cluster = Cluster::start_with(1, &gateway, &format!("https: {{listen: \"127.0.0.1:{https}\"}}\n"));
    let add = |arguments: &str, hosts: &str| {
        let made = rcgen::generate_simple_self_signed(Vec::from_iter(hosts.split(' ').map(str::to_owned)));
        let made = made.expect("a certificate");
        let pem = made.signing_key.serialize_pem() + &made.cert.pem();
        std::fs::write(cluster.folder.path().join("a.pem"), pem).expect("written");
        let command = format!("certificate add --certificate a.pem --key a.pem {arguments}");
        cluster.run(&Vec::from_iter(command.split(' ')))
    };
    ok(&add("site", "a.test www.a.test x.b.test unused.test"));
    ok(&add("named --listeners-only", "c.test d.test"));
    let list = || ok(&cluster.run(&["certificate", "list"]));
    let stored = list();

    // when a renewal drops a host that a route names, then nothing changes
    for (arguments, hosts, dropped) in [
        ("site", "a.test x.b.test", "www.a.test"),
        ("site", "a.test *.a.test", "x.b.test"),
        ("site --listeners-only", "a.test www.a.test x.b.test", "a.test, www.a.test, x.b.test"),
        ("named --listeners-only", "d.test", "c.test"),
    ] {
        assert_fails(&add(arguments, hosts), &format!("would not be served for {dropped}, which"));
    }
    assert_eq!(list(), stored);

    // but it may drop a host that no route names, or that a wildcard or another certificate has
    ok(&add("named --listeners-only", "c.test"));
    let widened = add("site", "a.test *.a.test x.b.test");
    ok(&widened);
    assert!(format!("{widened:?}").contains("was also served for unused.test. The new"), "{widened:?}");
    ok(&add("wide", "*.b.test"));
    ok(&add("site", "a.test *.a.test"));

    // and any host by force
    assert_fails(&add("site", "a.test"), "--force");
    ok(&add("site --force", "a.test"));
}
