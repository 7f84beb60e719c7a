//! A revocation covers client certificates, and response streams that were opened before it.

use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::Arc;

use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};

use crate::support::{self, Cluster, GATEWAY, TIMEOUT, ok};

/// Reads until the text has arrived or the connection ends, and returns all that was read.
fn read_until(stream: &mut TcpStream, text: &str) -> String {
    stream.set_read_timeout(Some(TIMEOUT)).expect("a timeout can be set");
    let mut received = Vec::new();
    let mut byte = [0];
    while !received.ends_with(text.as_bytes()) {
        match stream.read(&mut byte) {
            Ok(1) => received.push(byte[0]),
            Err(error) if error.kind() == std::io::ErrorKind::WouldBlock => {
                panic!("the stream is still open")
            }
            _ => break,
        }
    }
    String::from_utf8_lossy(&received).into_owned()
}

#[test]
fn no_event_passes_after_a_revocation_and_a_silent_stream_is_closed() {
    // given open event streams of two tenants
    let upstream = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let address = upstream.local_addr().expect("an address");
    let gateway = GATEWAY.replace("@UPSTREAM@\"]}", "@UPSTREAM@\"], body_idle_timeout: 10min}");
    let gateway = gateway.replace("@UPSTREAM@", &address.to_string()).replace(", quotas: [plenty]", "");
    let cluster = Cluster::start(1, &gateway);
    let open_stream = |tenant: &str| {
        let token = cluster.token(tenant, &[]);
        let mut client = TcpStream::connect(cluster.nodes[0].http).expect("the node runs");
        write!(client, "GET /many HTTP/1.1\r\nhost: a\r\nauthorization: Bearer {token}\r\n\r\n")
            .expect("sent");
        let (mut server, _) = upstream.accept().expect("the gateway connects");
        read_until(&mut server, "\r\n\r\n");
        write!(server, "HTTP/1.1 200 OK\r\ncontent-type: text/event-stream\r\n\r\ndata: before\n\n")
            .expect("sent");
        assert!(read_until(&mut client, "before").ends_with("before"));
        (client, server)
    };

    let mut silent = open_stream("acme");
    let mut spared = open_stream("other");
    let mut active = open_stream("acme");

    // when one tenant is revoked, then only its streams are closed
    ok(&cluster.run(&["revoke", "--tenant", "acme"]));
    // The gateway may have closed the connection already.
    let _ = write!(active.1, "data: after\n\n");
    assert!(!read_until(&mut active.0, "after").contains("after"));
    assert!(!read_until(&mut silent.0, "data").contains("data"));
    write!(spared.1, "data: after\n\n").expect("sent");
    assert!(read_until(&mut spared.0, "after").ends_with("after"));
}

/// The status line of a request with the node's own certificate as the client certificate.
fn status_with_certificate(cluster: &Cluster, port: std::net::SocketAddr) -> String {
    let file = |name: &str| cluster.folder.path().join("pki").join(name);
    let mut roots = rustls::RootCertStore::empty();
    roots.add(CertificateDer::from_pem_file(file("ca.pem")).expect("a CA")).expect("a valid CA");
    let chain = vec![CertificateDer::from_pem_file(file("node-1.pem")).expect("a certificate")];
    let key = PrivateKeyDer::from_pem_file(file("node-1.key")).expect("a key");
    let config = crate::support::tls_client().with_root_certificates(roots).with_client_auth_cert(chain, key);
    let name = "node-1".try_into().expect("a server name");
    let connection = rustls::ClientConnection::new(Arc::new(config.expect("a matching key")), name);
    let mut stream =
        rustls::StreamOwned::new(connection.expect("a client"), TcpStream::connect(port).expect("open"));
    write!(stream, "GET /mtls HTTP/1.1\r\nhost: node-1\r\n\r\n").expect("sent");
    let mut line = [0; 12];
    stream.read_exact(&mut line).expect("a response");
    String::from_utf8_lossy(&line).into_owned()
}

#[test]
fn a_revoked_subject_cannot_use_its_client_certificate() {
    let port = support::loopback(support::port());
    let settings = format!(
        "https: {{listen: \"{port}\", certificates: [{{certificate: pki/node-1.pem, key: pki/node-1.key}}], \
         client_ca: pki/ca.pem, client_certificate: optional}}\n"
    );
    let gateway = "upstreams: {echo: {endpoints: [\"http://@UPSTREAM@\"]}}\n\
                   routes: [{name: mtls, match: {path: /mtls}, upstream: echo, \
                   access: {client_certificates: true}}]\n";
    let cluster = Cluster::start_with(1, gateway, &settings);
    ok(&cluster.run(&["revoke", "--subject", "another"]));
    assert_eq!(status_with_certificate(&cluster, port), "HTTP/1.1 200");
    ok(&cluster.run(&["revoke", "--subject", "node-1"]));
    assert_eq!(status_with_certificate(&cluster, port), "HTTP/1.1 401");
    ok(&cluster.run(&["revoke", "--subject", "node-1", "--undo"]));
    assert_eq!(status_with_certificate(&cluster, port), "HTTP/1.1 200");
}
