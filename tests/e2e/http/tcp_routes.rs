//! TCP routes and TLS passthrough. `tests/third_party/tcp_routes.py` has the cases with other programs.

use std::io::{ErrorKind, Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::Arc;
use std::time::Duration;

use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::{ClientConnection, RootCertStore, StreamOwned};
use serde_json::Value;
use socket2::SockRef;

use crate::support::{Cluster, TIMEOUT, loopback, ok, port, read_head, wait_until};

/// One node whose listener `db` forwards to a server of the test.
struct Forwarding {
    cluster: Cluster,
    server: TcpListener,
    port: u16,
    https: u16,
    gateway: String,
}

impl Forwarding {
    /// `route` has further keys of the route `db`, and `upstream` those of its upstream. Each starts with a
    /// comma.
    fn start(route: &str, upstream: &str) -> Self {
        let [server, port, https] = [port(), port(), port()];
        let gateway = format!(
            "listeners: {{db: {{port: {port}, protocol: tcp}}}}
upstreams: {{db: {{endpoints: ['127.0.0.1:{server}'], protocol: tcp{upstream}}}}}
quotas:
  two: {{key: all, concurrent: 2}}
  once: {{key: address, limit: 1/h}}
routes: [{{name: web, match: {{path: /}}, access: public, respond: {{status: 200}}}}]
tcp_routes:
  - {{name: login, match: {{listeners: https, hosts: '*.id.test'}}, upstream: db, access: public}}
  - {{name: db, match: {{listeners: db}}, upstream: db, access: public{route}}}
"
        );
        let settings = format!(
            "https: {{listen: '127.0.0.1:{https}', certificates: [{{certificate: pki/node-1.pem, key: pki/node-1.key}}]}}
limits: {{drain_delay: 0s, drain_timeout: 2s}}
access_log: {{file: access.log}}\n"
        );
        let server = TcpListener::bind(loopback(server)).expect("the port is free");
        server.set_nonblocking(true).expect("it is open");
        Self { cluster: Cluster::start_with(1, &gateway, &settings), server, port, https, gateway }
    }

    fn accept(&self) -> TcpStream {
        let (stream, _) = wait_until("the gateway connects", || self.server.accept());
        stream.set_nonblocking(false).expect("it is open");
        stream.set_read_timeout(Some(TIMEOUT)).expect("it is open");
        stream
    }

    /// The client's and the server's end of a new connection.
    fn pair(&self) -> (TcpStream, TcpStream) {
        (connect(self.port), self.accept())
    }

    fn assert_rejects(&self) {
        // The reset may arrive before `connect` returns.
        if let Ok(mut client) = TcpStream::connect(loopback(self.port)) {
            assert_reset(&mut client);
        }
        assert!(self.server.accept().is_err(), "the upstream was dialled");
    }

    /// Waits for the first line of a TCP connection with this reason.
    fn logged(&self, reason: Option<&str>) -> Value {
        wait_until("the access log has the connection", || {
            let text =
                std::fs::read_to_string(self.cluster.folder.path().join("access.log")).unwrap_or_default();
            let mut lines = text.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok());
            lines
                .find(|line| line["protocol"] == "tcp" && line["reason"].as_str() == reason)
                .ok_or(text.clone())
        })
    }

    fn tls_client(&self, name: &'static str) -> ClientConnection {
        let ca = std::fs::read(self.cluster.folder.path().join("pki/ca.pem")).expect("it was written");
        let mut roots = RootCertStore::empty();
        roots.add(CertificateDer::from_pem_slice(&ca).expect("a certificate")).expect("a CA");
        let config = crate::support::tls_client().with_root_certificates(roots).with_no_client_auth();
        ClientConnection::new(Arc::new(config), ServerName::try_from(name).expect("a name")).expect("valid")
    }
}

fn connect(port: u16) -> TcpStream {
    let stream = TcpStream::connect(loopback(port)).expect("the node listens");
    stream.set_read_timeout(Some(TIMEOUT)).expect("it is open");
    stream
}

#[track_caller]
fn assert_passes(from: &mut TcpStream, to: &mut TcpStream, bytes: &[u8]) {
    from.write_all(bytes).expect("it is open");
    let mut received = vec![0; bytes.len()];
    to.read_exact(&mut received).expect("the bytes arrive");
    assert_eq!(received, bytes);
}

#[track_caller]
fn assert_reset(stream: &mut TcpStream) {
    assert_eq!(
        stream.read_to_end(&mut Vec::new()).map_err(|error| error.kind()),
        Err(ErrorKind::ConnectionReset)
    );
}

fn reset(stream: TcpStream) {
    SockRef::from(&stream).set_linger(Some(Duration::ZERO)).expect("it is open");
}

#[test]
fn a_server_may_speak_first_and_respond_after_a_half_close() {
    let forwarding = Forwarding::start("", "");
    let (mut client, mut server) = forwarding.pair();
    assert_passes(&mut server, &mut client, b"220 ready\r\n");
    assert_passes(&mut client, &mut server, b"dump");
    let metrics = forwarding.cluster.admin(0, "/metrics").body;
    assert!(metrics.contains("quorumgate_tcp_connections{route=\"db\"} 1"), "{metrics}");

    // when the client closes its half, and the server then sends more than the socket buffers hold
    client.shutdown(Shutdown::Write).expect("it is open");
    assert_eq!(server.read(&mut [0]).expect("an orderly close"), 0);
    let sending = std::thread::spawn(move || server.write_all(&vec![7; 20 << 20]));

    // then all of it arrives, and the connection is recorded, but not as a request
    assert_eq!(client.read_to_end(&mut Vec::new()).expect("an orderly close"), 20 << 20);
    sending.join().expect("no panic").expect("everything is sent");
    let line = forwarding.logged(None);
    assert_eq!((&line["request_bytes"], &line["response_bytes"]), (&4.into(), &((20 << 20) + 11).into()));
    let metrics = forwarding.cluster.admin(0, "/metrics").body;
    assert!(
        metrics.contains("quorumgate_tcp_connections_closed_total{route=\"db\",reason=\"\"} 1"),
        "{metrics}"
    );
    assert!(!metrics.contains("http_route=\"db\""), "{metrics}");
    let traffic = &forwarding.cluster.admin(0, "/v1/routes/db").json()["traffic"];
    assert_eq!(
        (&traffic["requests"], &traffic["p99_us"], &traffic["tcp_listeners"][0]),
        (&1.into(), &0.into(), &"db".into())
    );
}

#[test]
fn a_cut_connection_never_looks_complete() {
    let mut forwarding = Forwarding::start("", "");
    let open = |forwarding: &Forwarding| {
        let (mut client, mut server) = forwarding.pair();
        assert_passes(&mut client, &mut server, b"half");
        (client, server)
    };

    let (client, mut server) = open(&forwarding);
    reset(client);
    assert_reset(&mut server);

    let (mut client, server) = open(&forwarding);
    reset(server);
    assert_reset(&mut client);
    forwarding.logged(Some("tunnel-broken"));
    let metrics = forwarding.cluster.admin(0, "/metrics").body;
    let failures = metrics.lines().find(|line| line.starts_with("quorumgate_endpoint_failures_total{"));
    assert!(failures.is_some_and(|line| line.ends_with(" 0")), "{failures:?}");

    let (mut client, mut server) = open(&forwarding);
    forwarding.cluster.kill(0);
    assert_reset(&mut client);
    assert_reset(&mut server);
}

#[test]
fn an_idle_connection_is_closed_and_a_stopping_node_logs_the_ones_that_it_cuts() {
    let mut forwarding = Forwarding::start("", ", tunnel_idle_timeout: 200ms");
    let (mut client, _server) = forwarding.pair();
    assert_reset(&mut client);
    forwarding.logged(Some("tunnel-idle"));

    forwarding.cluster.activate(&forwarding.gateway.replace("200ms", "1h"));
    let (mut client, mut server) = forwarding.pair();
    assert_passes(&mut client, &mut server, b"open");
    assert!(forwarding.cluster.terminate(0).success());
    assert_reset(&mut client);
    assert_eq!(forwarding.logged(Some("drain-timeout"))["request_bytes"], 4);
}

#[test]
fn a_concurrency_limit_counts_open_connections_and_explain_names_it() {
    let forwarding = Forwarding::start(", quotas: [two]", "");
    let [first, _second] = [forwarding.pair(), forwarding.pair()];

    forwarding.assert_rejects();
    let id = forwarding.logged(Some("concurrency-exceeded"))["id"].as_str().expect("an ID").to_owned();
    let explained = ok(&forwarding.cluster.run(&["explain", &id]));
    assert!(explained.contains("TCP connection rejected") && explained.contains("quotas.two"), "{explained}");

    drop(first);
    forwarding.logged(None);
    let (mut client, mut server) = forwarding.pair();
    assert_passes(&mut client, &mut server, b"third");
}

#[test]
fn a_rate_limit_counts_new_connections() {
    let forwarding = Forwarding::start(", quotas: [once]", "");
    drop(forwarding.pair());

    forwarding.assert_rejects();
    assert_eq!(forwarding.logged(Some("over-quota"))["status"], 429);
}

#[test]
fn a_failed_connect_is_retried_at_another_endpoint() {
    let forwarding = Forwarding::start("", ", balance: round-robin");
    let closed = format!("endpoints: ['127.0.0.1:{}', ", port());
    forwarding.cluster.activate(&forwarding.gateway.replace("endpoints: [", &closed));

    for _ in 0..4 {
        let (mut client, mut server) = forwarding.pair();
        assert_passes(&mut client, &mut server, b"hello");
    }
    assert_eq!(forwarding.logged(None)["attempts"], 2);
}

#[test]
fn a_split_follows_its_weights_and_a_status_branch_closes_its_connections() {
    let forwarding = Forwarding::start("", ", balance: {hash: address}");
    let activate = |forwarded: u32, closed: u32| {
        let branches = format!("[{{upstream: db, weight: {forwarded}}}, {{status: 500, weight: {closed}}}]");
        let split = format!("{{listeners: db}}, split: {{by: request, branches: {branches}}}");
        forwarding.cluster.activate(&forwarding.gateway.replace("{listeners: db}, upstream: db", &split));
    };

    activate(0, 1);
    forwarding.assert_rejects();
    forwarding.logged(Some("no-backend"));

    activate(1, 0);
    let (mut client, mut server) = forwarding.pair();
    assert_passes(&mut client, &mut server, b"hello");
}

#[test]
fn a_revision_closes_only_the_connections_that_it_no_longer_allows() {
    let forwarding = Forwarding::start("", "");
    let (mut client, mut server) = forwarding.pair();
    let mut passthrough = connect(forwarding.https);
    forwarding.tls_client("a.id.test").write_tls(&mut passthrough).expect("it is open");
    let _backend = forwarding.accept();

    // when one route is renamed and the other is removed
    let kept = forwarding.gateway.lines().filter(|line| !line.contains("name: login"));
    let renamed = Vec::from_iter(kept).join("\n").replace("name: db,", "name: renamed,");
    forwarding.cluster.activate(&renamed);
    assert_reset(&mut passthrough);
    assert_eq!(forwarding.logged(Some("drain-timeout"))["route"], "login");
    assert_passes(&mut client, &mut server, b"still open");

    // when the top-level IP lists exclude the client
    forwarding.cluster.activate(&format!("{renamed}\nip_restriction: {{deny: 127.0.0.0/8}}"));
    forwarding.assert_rejects();
    forwarding.logged(Some("address-denied"));
    assert_reset(&mut client);
}

#[test]
fn a_passthrough_shares_its_port_with_https() {
    let forwarding = Forwarding::start("", ", proxy_protocol: true");
    let mut hello = Vec::new();
    forwarding.tls_client("A.id.test").write_tls(&mut hello).expect("a ClientHello");

    // The upstream gets a PROXY header, and exactly the client's bytes.
    let mut client = connect(forwarding.https);
    client.write_all(&hello).expect("it is open");
    let mut server = forwarding.accept();
    let mut received = vec![0; 28 + hello.len()];
    server.read_exact(&mut received).expect("the bytes arrive");
    let ports = [client.local_addr().expect("it is open").port(), forwarding.https].map(u16::to_be_bytes);
    let header =
        [b"\r\n\r\n\0\r\nQUIT\n\x21\x11\0\x0c\x7f\0\0\x01\x7f\0\0\x01", ports.as_flattened()].concat();
    assert_eq!(received, [header, hello].concat());

    // The gateway serves other names, but no request for the host of the passthrough.
    for (host, status) in [("node-1", "HTTP/1.1 200"), ("a.id.test", "HTTP/1.1 421")] {
        let mut stream = StreamOwned::new(forwarding.tls_client("node-1"), connect(forwarding.https));
        stream.write_all(format!("GET / HTTP/1.1\r\nhost: {host}\r\n\r\n").as_bytes()).expect("it is open");
        let head = read_head(std::io::BufReader::new(stream)).expect("a response");
        assert!(head.starts_with(status), "{head}");
    }
}

#[test]
fn a_tcp_listener_closes_a_connection_for_another_name() {
    let forwarding = Forwarding::start("", "");
    forwarding
        .cluster
        .activate(&forwarding.gateway.replace("{listeners: db}", "{listeners: db, hosts: db.test}"));

    let mut client = connect(forwarding.port);
    forwarding.tls_client("other.test").write_tls(&mut client).expect("it is open");

    assert_reset(&mut client);
    assert_eq!(forwarding.logged(Some("no-route"))["host"], "other.test");
    assert!(forwarding.server.accept().is_err());
}
