//! Invalid and abusive connections to the cluster port are logged, and do not affect the cluster.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use rcgen::{BasicConstraints, CertificateParams, IsCa, Issuer, KeyPair, date_time_ymd};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::{ClientConfig, ClientConnection, HandshakeKind, RootCertStore, StreamOwned};

use crate::support::{self, *};

/// Concurrent abusive clients, and the connections that each opens.
const FLOODERS: usize = 8;
const CONNECTIONS_PER_FLOODER: usize = 50;
/// More than the listener's handshake limit.
const SILENT: usize = 2_000;
/// Tolerated growth from caches and the allocator.
const MEMORY_SLACK_KB: u64 = 48 << 10;

const HELLO: u8 = 1;
const REQUEST: u8 = 3;
const ANSWER: u8 = 4;
const PING: u8 = 7;

/// What a connecting peer presents.
struct Credentials {
    chain: Vec<CertificateDer<'static>>,
    key: PrivateKeyDer<'static>,
}

/// A certificate of `issuer` for `names`, valid from 2020 up to, not including, the year `until`.
fn certificate(issuer: &Issuer<'_, KeyPair>, names: &[&str], until: i32) -> Credentials {
    let key = KeyPair::generate().expect("a key");
    let names: Vec<String> = names.iter().map(|name| (*name).to_owned()).collect();
    let mut params = CertificateParams::new(names).expect("DNS names");
    params.not_before = date_time_ymd(2020, 1, 1);
    params.not_after = date_time_ymd(until, 1, 1);
    let certificate = params.signed_by(&key, issuer).expect("signed");
    Credentials {
        chain: vec![certificate.der().clone()],
        key: PrivateKeyDer::from_pem_slice(key.serialize_pem().as_bytes()).expect("a key"),
    }
}

/// The cluster's own CA.
fn cluster_ca(cluster: &Cluster) -> Issuer<'static, KeyPair> {
    let read =
        |file: &str| std::fs::read_to_string(cluster.folder.path().join("pki").join(file)).expect("created");
    let key = KeyPair::from_pem(&read("ca.key")).expect("a key");
    Issuer::from_ca_cert_pem(&read("ca.pem"), key).expect("a CA")
}

/// Another CA with the same name.
fn foreign_ca() -> Issuer<'static, KeyPair> {
    let mut params = CertificateParams::default();
    params.distinguished_name.push(rcgen::DnType::CommonName, "quorumgate cluster CA");
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    Issuer::new(params, KeyPair::generate().expect("a key"))
}

/// A stream that remembers what was written to it.
struct Recorded {
    stream: TcpStream,
    written: Vec<u8>,
}

impl Read for Recorded {
    fn read(&mut self, bytes: &mut [u8]) -> std::io::Result<usize> {
        self.stream.read(bytes)
    }
}

impl Write for Recorded {
    fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
        let count = self.stream.write(bytes)?;
        self.written.extend_from_slice(&bytes[..count]);
        Ok(count)
    }
    fn flush(&mut self) -> std::io::Result<()> {
        self.stream.flush()
    }
}

type Tls = StreamOwned<ClientConnection, Recorded>;

fn frame(kind: u8, body: &[u8]) -> Vec<u8> {
    let mut frame = vec![0xB7, 1, kind, 0];
    frame.extend((body.len() as u32).to_le_bytes());
    let mut crc = crc32fast::Hasher::new();
    crc.update(&frame);
    crc.update(body);
    frame.extend(crc.finalize().to_le_bytes());
    frame.extend(body);
    frame
}

/// The first message of a joining node, on the control lane.
fn hello(name: &str) -> Vec<u8> {
    hello_of_member(name, None)
}

fn hello_of_member(name: &str, raft_id: Option<u64>) -> Vec<u8> {
    let [low, high] = state::PROTOCOL_MAX.to_le_bytes();
    let mut body = vec![1, 1, 0, low, high, 5];
    body.extend([0; 1 + 16]); // No cluster.
    body.push(raft_id.is_some().into());
    body.extend(raft_id.unwrap_or(0).to_le_bytes());
    body.push(name.len() as u8);
    body.extend(name.as_bytes());
    frame(HELLO, &body)
}

/// The node under test, and its baseline.
struct Victim<'a> {
    cluster: &'a Cluster,
    index: usize,
}

impl Victim<'_> {
    fn connect(&self) -> TcpStream {
        let stream = TcpStream::connect(self.cluster.nodes[self.index].peers).expect("it listens");
        for set in [TcpStream::set_read_timeout, TcpStream::set_write_timeout] {
            set(&stream, Some(TIMEOUT)).expect("a timeout");
        }
        stream
    }

    fn config(&self, credentials: &Credentials) -> Arc<ClientConfig> {
        let ca = std::fs::read(self.cluster.folder.path().join("pki/ca.pem")).expect("created");
        let mut roots = RootCertStore::empty();
        roots.add(CertificateDer::from_pem_slice(&ca).expect("a certificate")).expect("a CA");
        let config = crate::support::tls_client()
            .with_root_certificates(roots)
            .with_client_auth_cert(credentials.chain.clone(), credentials.key.clone_key())
            .expect("they belong together");
        Arc::new(config)
    }

    /// The node's verdict on the certificate arrives after the client has finished the handshake.
    fn tls(&self, credentials: &Credentials) -> Tls {
        self.tls_with(self.config(credentials))
    }

    fn tls_with(&self, config: Arc<ClientConfig>) -> Tls {
        let name = ServerName::try_from(self.cluster.nodes[self.index].name.clone()).expect("a name");
        let client = ClientConnection::new(config, name).expect("a connection");
        StreamOwned::new(client, Recorded { stream: self.connect(), written: Vec::new() })
    }

    /// A connection that has completed the peer handshake.
    fn greeted(&self, credentials: &Credentials, name: &str) -> Tls {
        Self::greet(self.tls(credentials), name)
    }

    fn greet(mut tls: Tls, name: &str) -> Tls {
        let start = Instant::now();
        let mut head = [0; 12];
        let greeted = tls.write_all(&hello(name)).and_then(|()| tls.read_exact(&mut head));
        // The node allows two seconds, which began a little earlier.
        assert_timing!(
            greeted.is_ok() || start.elapsed() < Duration::from_secs(1),
            "the hello was late: {greeted:?}"
        );
        greeted.expect("a response");
        assert_eq!(head[2], HELLO, "{name} was let in");
        let mut body = vec![0; head[4].into()];
        tls.read_exact(&mut body).expect("its rest");
        tls
    }

    /// Repeats the attack until the log has the reason, because each kind is logged once per second. Returns
    /// that line.
    fn logs(&self, expected: &str, attack: impl Fn()) -> String {
        let from = self.cluster.log(self.index).len();
        wait_until(&format!("the node logs {expected:?}"), || {
            attack();
            poll(Duration::from_secs(1), || {
                let log = self.cluster.log(self.index);
                log[from..].lines().find(|line| line.contains(expected)).map(str::to_owned)
            })
        })
    }

    fn descriptors(&self) -> usize {
        let folder = format!("/proc/{}/fd", self.cluster.pid(self.index));
        std::fs::read_dir(folder).expect("it runs").count()
    }

    fn memory_kb(&self) -> u64 {
        self.cluster.memory_kib(self.index) as u64
    }
}

/// Sends the bytes, and waits until the node closes or resets the connection.
fn expect_close(mut stream: impl Read + Write, bytes: &[u8]) {
    // The node may close before everything is sent.
    let _ = stream.write_all(bytes).and_then(|()| stream.flush());
    let _ = stream.read_to_end(&mut Vec::new());
}

/// Sends the bytes, then closes the connection cleanly.
fn end_after(mut tls: Tls, bytes: &[u8]) {
    let _ = tls.write_all(bytes);
    tls.conn.send_close_notify();
    let _ = tls.flush();
    let _ = tls.sock.stream.shutdown(std::net::Shutdown::Write);
    let _ = tls.read_to_end(&mut Vec::new());
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs /proc")]
fn abuse_of_the_cluster_port_is_logged_and_harmless() {
    support::retry_on_stall(|| {
        // given three nodes under light load, and their leader's baseline
        let cluster = Cluster::start_with_stable_leader(3, GATEWAY);
        let token = cluster.token("acme", &[]);
        let victim = Victim { cluster: &cluster, index: cluster.leader() };
        let ca = cluster_ca(&cluster);
        let node_9 = certificate(&ca, &["node-9"], 2090);
        // Warm up the TLS buffers and allocator arenas first.
        drop(victim.greeted(&node_9, "node-9"));
        let (terms_before, descriptors_before, memory_before) =
            (cluster.terms(), victim.descriptors(), victim.memory_kb());
        let stop = AtomicBool::new(false);

        let (asked, failed) = std::thread::scope(|scope| {
            let load = scope.spawn(|| cluster.send_load("/many", &token, &stop));
            // The load ends also when an assertion fails.
            let attacks = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| {
                abuse(&victim, &ca, &node_9);
            }));
            stop.store(true, Ordering::SeqCst);
            let ended = load.join().expect("no panic");
            if let Err(panic) = attacks {
                std::panic::resume_unwind(panic);
            }
            ended
        });

        // then no request failed, there was no election, and all resources were released
        assert!(asked > failed.len(), "no request was served");
        assert_none_failed(&failed);
        cluster.assert_no_election(&terms_before);
        let is_back = || {
            victim.descriptors() <= descriptors_before + 4
                && victim.memory_kb() <= memory_before + MEMORY_SLACK_KB
        };
        // The assertions below report what was not released.
        let _ = poll(TIMEOUT, is_back);
        let (descriptors, memory) = (victim.descriptors(), victim.memory_kb());
        println!(
            "{asked} requests; descriptors {descriptors_before} -> {descriptors}, \
         memory {memory_before} -> {memory} kB"
        );
        assert!(descriptors <= descriptors_before + 4, "descriptors {descriptors_before} -> {descriptors}");
        assert!(memory <= memory_before + MEMORY_SLACK_KB, "memory {memory_before} -> {memory} kB");
    });
}

fn abuse(victim: &Victim<'_>, ca: &Issuer<'_, KeyPair>, node_9: &Credentials) {
    let output = |what: &str, line: String| println!("{what}\n    {}", line.trim());

    // when certificates are invalid
    let foreign = certificate(&foreign_ca(), &["node-2"], 2090);
    let line = victim.logs("the peer's certificate is not signed by this cluster's CA", || {
        expect_close(victim.tls(&foreign), &hello("node-2"));
    });
    output("wrong CA", line);
    let expired = certificate(ca, &["node-2"], 2024);
    let line = victim.logs("certificate expired", || expect_close(victim.tls(&expired), &hello("node-2")));
    output("expired certificate", line);
    let line = victim.logs("the peer claims to be node-2, but", || {
        expect_close(victim.tls(node_9), &hello("node-2"));
    });
    assert!(line.contains("node-9"), "{line}");
    output("another node's certificate", line);
    let member = (victim.index + 1) % 3;
    let raft_id = victim.cluster.status(member)["node"]["raft_id"].as_u64();
    let line = victim.logs(&format!("which belongs to node {}", victim.cluster.nodes[member].name), || {
        expect_close(victim.tls(node_9), &hello_of_member("node-9", raft_id));
    });
    output("its own certificate, another node's number", line);
    let nameless = certificate(ca, &[], 2090);
    let line = victim.logs("the peer claims to be node-7, but", || {
        expect_close(victim.tls(&nameless), &hello("node-7"));
    });
    output("certificate without a name", line);

    // when frames are invalid
    let line = victim.logs("the peer does not speak TLS", || {
        expect_close(victim.connect(), b"GET / HTTP/1.1\r\n\r\n");
    });
    output("garbage", line);
    let line = victim.logs("found first byte 0x47, expected 0xb7", || {
        expect_close(victim.tls(node_9), b"GET / HTTP/1.1\r\n\r\n");
    });
    output("garbage inside TLS", line);
    let huge = [0xB7, 1, HELLO, 0, 0xff, 0xff, 0xff, 0xff, 0, 0, 0, 0];
    let line = victim.logs("found a frame of 4294967295 bytes, expected at most 1024", || {
        expect_close(victim.tls(node_9), &huge);
    });
    output("oversized hello", line);
    let line = victim.logs("found a frame of 4294967295 bytes, expected at most 4194304", || {
        expect_close(victim.greeted(node_9, "node-9"), &huge);
    });
    output("oversized frame of a node", line);
    let request = frame(REQUEST, &[0; 40]);
    let line = victim.logs("stream ended 32 bytes short of a whole frame", || {
        end_after(victim.greeted(node_9, "node-9"), &request[..20]);
    });
    output("truncated frame", line);
    let line = victim.logs("received a frame before the hello", || {
        expect_close(victim.tls(node_9), &frame(PING, &[]));
    });
    output("a frame before the hello", line);

    // when a connection is replayed
    let line = victim.logs("received a second hello", || {
        expect_close(victim.greeted(node_9, "node-9"), &hello("node-9"));
    });
    output("the hello twice", line);
    let line = victim.logs("received a frame that only a server sends", || {
        expect_close(victim.greeted(node_9, "node-9"), &frame(ANSWER, &[0; 9]));
    });
    output("an answer to no request", line);
    let config = victim.config(node_9);
    for _ in 0..2 {
        let tls = Victim::greet(victim.tls_with(config.clone()), "node-9");
        assert_eq!(tls.conn.handshake_kind(), Some(HandshakeKind::Full), "a certificate is shown each time");
    }
    let captured = victim.greeted(node_9, "node-9").sock.written;
    let line = victim.logs("decrypt", || expect_close(victim.connect(), &captured));
    output("a captured connection, sent again byte for byte", line);

    // when a peer stalls
    let line = victim.logs("no hello within 2s", || expect_close(victim.tls(node_9), &hello("node-9")[..20]));
    output("stalled inside its hello", line);
    let line = victim.logs("the peer stopped inside a frame for 10s", || {
        expect_close(victim.greeted(node_9, "node-9"), &request[..20]);
    });
    output("stalled inside a frame", line);
    let pings = frame(PING, &[]).repeat(4096);
    let line = victim.logs("the peer read nothing for 5s", || {
        let mut tls = victim.greeted(node_9, "node-9");
        while tls.write_all(&pings).is_ok() {}
    });
    output("sends and never reads", line);
    let line = victim.logs("node node-9 has 8 connections on lane Control already", || {
        let _many: Vec<Tls> = (0..8).map(|_| victim.greeted(node_9, "node-9")).collect();
        expect_close(victim.tls(node_9), &hello("node-9"));
    });
    output("one node, many connections", line);

    // when many peers flood it
    let line = victim.logs("the peer's certificate is not signed by this cluster's CA", || {
        std::thread::scope(|scope| {
            for _ in 0..FLOODERS {
                scope.spawn(|| {
                    (0..CONNECTIONS_PER_FLOODER)
                        .for_each(|_| expect_close(victim.tls(&foreign), &hello("node-2")))
                });
            }
        });
    });
    output("hundreds of handshakes with another CA", line);

    // when thousands connect and stay silent, then a node can still connect
    let line = victim.logs("a newer connection needed its slot", || {
        let _silent: Vec<TcpStream> = (0..SILENT).map(|_| victim.connect()).collect();
        drop(victim.greeted(node_9, "node-9"));
    });
    output("thousands of silent connections", line);
}
