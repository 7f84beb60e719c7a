//! TLS and plaintext clients over HTTP/1.1 and HTTP/2: certificate rotation under load, mTLS, and third-party
//! clients.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use http_body_util::{BodyExt, Empty};
use hyper::client::conn::{http1, http2};
use hyper_util::rt::{TokioExecutor, TokioIo};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::{ClientConfig, RootCertStore};

use crate::support::{self, Cluster, Defer, port, quorumgate, wait_until};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_rustls::TlsConnector;

const OPEN: &str = "
upstreams:
  echo: {endpoints: [\"http://@UPSTREAM@\"]}
routes:
  - {name: open, match: {path: /open}, upstream: echo, access: public}
  - {name: moved, match: {path: /moved}, redirect: {status: 308, host: other.test}, access: public}
";

/// One node with a plain port and one for TLS, whose certificate is the node's own.
fn start() -> (Cluster, SocketAddr) {
    let secure = SocketAddr::from(([127, 0, 0, 1], port()));
    let settings = format!(
        "https: {{listen: \"{secure}\", \
         certificates: [{{certificate: pki/node-1.pem, key: pki/node-1.key}}], \
         client_ca: pki/ca.pem, client_certificate: optional}}\nlog: {{filter: \"info,quorumgate=debug\"}}\n"
    );
    (Cluster::start_with(1, OPEN, &settings), secure)
}

fn pem(folder: &Path, name: &str) -> Vec<u8> {
    std::fs::read(folder.join("pki").join(name)).expect("it was written")
}

/// `alpn` is what the client offers. `with_certificate` presents the node's own certificate.
fn tls(folder: &Path, alpn: &str, with_certificate: bool) -> Arc<ClientConfig> {
    let mut roots = RootCertStore::empty();
    roots.add(CertificateDer::from_pem_slice(&pem(folder, "ca.pem")).expect("a CA")).expect("a good CA");
    let builder = crate::support::tls_client().with_root_certificates(roots);
    let mut config = if with_certificate {
        let chain = vec![CertificateDer::from_pem_slice(&pem(folder, "node-1.pem")).expect("a certificate")];
        let key = PrivateKeyDer::from_pem_slice(&pem(folder, "node-1.key")).expect("a key");
        builder.with_client_auth_cert(chain, key).expect("they fit")
    } else {
        builder.with_no_client_auth()
    };
    config.alpn_protocols = vec![alpn.as_bytes().to_vec()];
    Arc::new(config)
}

/// An HTTP/1.1 or HTTP/2 connection.
enum Client {
    One(http1::SendRequest<Empty<Bytes>>),
    Two(http2::SendRequest<Empty<Bytes>>),
}

/// How a client connects: address, HTTP version and TLS.
#[derive(Clone)]
struct Transport {
    name: &'static str,
    to: SocketAddr,
    is_http2: bool,
    tls: Option<Arc<ClientConfig>>,
}

impl Transport {
    /// A connection, and the certificate that it saw.
    async fn connect(&self) -> Result<(Client, Option<Vec<u8>>), String> {
        let stream = tokio::net::TcpStream::connect(self.to).await.map_err(|error| error.to_string())?;
        let Some(tls) = &self.tls else { return Ok((self.http_handshake(stream).await?, None)) };
        let name = ServerName::try_from("node-1").expect("a name");
        let stream = TlsConnector::from(tls.clone()).connect(name, stream).await;
        let stream = stream.map_err(|error| format!("handshake: {error}"))?;
        let seen = stream.get_ref().1.peer_certificates().map(|chain| chain[0].to_vec());
        Ok((self.http_handshake(stream).await?, seen))
    }

    async fn http_handshake(
        &self,
        stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    ) -> Result<Client, String> {
        let reported = |error: hyper::Error| format!("{error:?}");
        if self.is_http2 {
            let (sender, connection) =
                http2::handshake(TokioExecutor::new(), TokioIo::new(stream)).await.map_err(reported)?;
            tokio::spawn(connection);
            return Ok(Client::Two(sender));
        }
        let (sender, connection) = http1::handshake(TokioIo::new(stream)).await.map_err(reported)?;
        tokio::spawn(connection);
        Ok(Client::One(sender))
    }

    async fn ask(&self, client: &mut Client) -> Result<String, String> {
        let scheme = if self.tls.is_some() { "https" } else { "http" };
        let target = if self.is_http2 { format!("{scheme}://node-1/open") } else { "/open".to_owned() };
        let mut request = http::Request::get(target);
        if !self.is_http2 {
            request = request.header("host", "node-1");
        }
        let request = request.body(Empty::new()).expect("well-formed");
        let response = match client {
            Client::One(sender) => sender.send_request(request).await,
            Client::Two(sender) => sender.send_request(request).await,
        };
        let response = response.map_err(|error| format!("{error:?}"))?;
        let status = response.status().as_u16();
        let body = response.into_body().collect().await.map_err(|error| format!("{error:?}"))?.to_bytes();
        let body = String::from_utf8_lossy(&body).into_owned();
        if status == 200 { Ok(body) } else { Err(format!("{status} {body}")) }
    }
}

/// Sends requests over a persistent connection and over new ones, until stopped. Returns the request count,
/// the failures, and the distinct certificates. `begun` counts the transports on which a new connection was
/// served.
fn load(way: &Transport, begun: &AtomicUsize, stop: &AtomicBool) -> (usize, Vec<String>, Vec<Vec<u8>>) {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    let (mut count, mut failed, mut seen) = (0, Vec::new(), Vec::new());

    runtime.block_on(async {
        let (mut old, _) = way.connect().await.expect("the node listens");
        while !stop.load(Ordering::SeqCst) {
            let fresh = async {
                let (mut client, certificate) = way.connect().await?;
                way.ask(&mut client).await.map(|_| certificate)
            };
            for (what, result) in [("old", way.ask(&mut old).await.map(|_| None)), ("new", fresh.await)] {
                count += 1;
                match result {
                    Ok(Some(certificate)) if !seen.contains(&certificate) => seen.push(certificate),
                    Ok(_) => {}
                    Err(error) => failed.push(format!("{what} connection of {}: {error}", way.name)),
                }
            }
            if count == 2 {
                begun.fetch_add(1, Ordering::SeqCst);
            }
            tokio::time::sleep(Duration::from_millis(150)).await;
        }
    });

    (count, failed, seen)
}

#[test]
fn certificates_are_rotated_under_load_without_a_failed_request() {
    // given clients of every kind
    let (cluster, secure) = start();
    let folder = cluster.folder.path();
    let plain = cluster.nodes[0].http;
    let ways = [
        Transport { name: "http/1.1", to: plain, is_http2: false, tls: None },
        Transport { name: "h2", to: plain, is_http2: true, tls: None },
        Transport {
            name: "http/1.1 over TLS",
            to: secure,
            is_http2: false,
            tls: Some(tls(folder, "http/1.1", false)),
        },
        Transport { name: "h2 over TLS", to: secure, is_http2: true, tls: Some(tls(folder, "h2", false)) },
    ];

    let (begun, stop) = (AtomicUsize::new(0), AtomicBool::new(false));
    let swaps = 3;
    let loads = std::thread::scope(|scope| {
        let _end = Defer(|| stop.store(true, Ordering::SeqCst));
        let threads: Vec<_> = ways.iter().map(|way| scope.spawn(|| load(way, &begun, &stop))).collect();
        // Wait until all have seen the first certificate, because the node can reload at any moment.
        wait_until("every client is served", || begun.load(Ordering::SeqCst) >= ways.len());
        for swap in 1..=swaps {
            // when the certificate is renewed, again and again
            let done = quorumgate(folder, &["pki", "--out", "pki", "--renew", "node-1"]);
            assert!(done.status.success(), "{}", String::from_utf8_lossy(&done.stderr));
            let message = "reloaded the listener certificate files";
            wait_until(&format!("certificate {swap} is loaded"), || {
                cluster.log(0).matches(message).count() >= swap
            });

            // and there is an invalid file between two renewals
            let certificate = pem(folder, "node-1.pem");
            std::fs::write(folder.join("pki/node-1.pem"), "half a certif").expect("written");
            let refused = "rejected the new listener certificate files";
            wait_until(&format!("invalid file {swap} is rejected"), || {
                cluster.log(0).matches(refused).count() >= swap
            });
            std::fs::write(folder.join("pki/node-1.pem"), certificate).expect("written");
        }

        std::thread::sleep(Duration::from_millis(200));
        stop.store(true, Ordering::SeqCst);
        threads.into_iter().map(|thread| thread.join().expect("no panic")).collect::<Vec<_>>()
    });

    // then nothing failed, and new connections saw each certificate
    for (way, (count, failed, seen)) in ways.iter().zip(&loads) {
        println!("{}: {count} requests, {} failed, {} certificates", way.name, failed.len(), seen.len());
        assert!(failed.is_empty() && *count > 20, "{failed:?}\n{}", cluster.log(0));
        assert_eq!(seen.len(), if way.tls.is_some() { swaps + 1 } else { 0 }, "{}", way.name);
    }

    // The two files are replaced one after the other, so a reload between them rejects the key.
    let log = cluster.log(0);
    let mut refused = log.lines().filter(|line| line.contains("rejected the new listener certificate files"));
    assert!(refused.any(|line| line.contains("pki/node-1.pem: ")), "{log}");
}

#[test]
fn upstreams_receive_the_scheme_and_the_verified_client_certificate() {
    // given a client with a certificate, and one that forges the header
    let (cluster, secure) = start();
    let folder = cluster.folder.path();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    let ask = |with_certificate| {
        let tls = Some(tls(folder, "h2", with_certificate));
        let way = Transport { name: "h2 over TLS", to: secure, is_http2: true, tls };
        runtime.block_on(async {
            let (mut client, _) = way.connect().await.expect("it is let in");
            way.ask(&mut client).await.expect("it is answered")
        })
    };
    let (known, unknown) = (ask(true), ask(false));

    // then the upstream receives the verified certificate, and never the forged header
    assert!(known.contains("x-forwarded-proto: https"), "{known}");
    assert!(known.contains("quorumgate-client-certificate: sha256="), "{known}");
    assert!(known.contains(";cn=node-1;dns=node-1"), "{known}");
    assert!(!unknown.contains("quorumgate-client-certificate"), "{unknown}");
    let claims = [("quorumgate-client-certificate", "sha256=00")];
    let plain = support::request(cluster.nodes[0].http, "GET", "/open", &claims, "").expect("it is answered");
    assert!(!plain.body.contains("quorumgate-client-certificate"), "{}", plain.body);

    // and a connection to the wrong kind of port is closed and counted
    let mut lost = TcpStream::connect(secure).expect("it listens");
    lost.write_all(b"GET / HTTP/1.1\r\nhost: a\r\n\r\n").expect("open");
    let _ = lost.read_to_end(&mut Vec::new());
    let mut lost = TcpStream::connect(cluster.nodes[0].http).expect("it listens");
    lost.write_all(b"\x16\x03\x01\x02\x00\x01\x00\x01\xfc").expect("open");
    let _ = lost.read_to_end(&mut Vec::new());
    for reason in ["plaintext-on-a-tls-port", "tls-on-a-plain-port"] {
        let line = format!("quorumgate_connections_failed_total{{reason=\"{reason}\"}} 1");
        cluster.wait(0, "/metrics", &line, |answer| answer.body.contains(&line));
    }
}

/// The standard output and standard error of a program.
fn tool(folder: &Path, name: &str, args: &[&str]) -> String {
    let done = Command::new(name).args(args).current_dir(folder).stdin(Stdio::null()).output();
    let done = done.unwrap_or_else(|error| panic!("cannot run {name}: {error}"));
    String::from_utf8_lossy(&[done.stdout, done.stderr].concat()).into_owned()
}

#[test]
#[ignore = "needs curl, openssl and h2load; .ci/run installs them and runs it"]
fn third_party_clients_are_served_over_every_transport() {
    let (cluster, secure) = start();
    let folder = cluster.folder.path();
    let to = format!("node-1:{}:127.0.0.1", secure.port());
    let (at, plain) =
        (format!("https://node-1:{}", secure.port()), format!("http://{}", cluster.nodes[0].http));
    let curl = |args: &[&str]| {
        let basic = ["-sS", "-i", "--max-time", "20", "--cacert", "pki/ca.pem", "--resolve", &to];
        tool(folder, "curl", &[&basic[..], args].concat())
    };

    let open = |base: &str| format!("{base}/open");
    let cases: [(&[&str], &str, &str); 6] = [
        (&["--http2"], &at, "HTTP/2 200"),
        (&["--http1.1"], &at, "HTTP/1.1 200"),
        (&["--http1.1", "--tls-max", "1.2"], &at, "HTTP/1.1 200"),
        (&["--http2-prior-knowledge"], &plain, "HTTP/2 200"),
        (&["--http1.1"], &plain, "HTTP/1.1 200"),
        // It offers an h2c upgrade, which the gateway ignores.
        (&["--http2", "--data", "x=1"], &at, "HTTP/2 200"),
    ];
    for (args, base, expected) in cases {
        let url = open(base);
        let message = curl(&[args, &[url.as_str()]].concat());
        assert!(message.starts_with(expected), "{args:?} {base}: {message}");
        let scheme = base.split(':').next().expect("a scheme");
        assert!(message.contains(&format!("x-forwarded-proto: {scheme}")), "{message}");
    }

    // and a redirect that names no scheme keeps the client's
    let moved = curl(&[&format!("{at}/moved")]);
    assert!(moved.contains("location: https://other.test/moved"), "{moved}");

    let connect = format!("127.0.0.1:{}", secure.port());
    let args =
        ["s_client", "-connect", &connect, "-servername", "node-1", "-CAfile", "pki/ca.pem", "-alpn", "h2"];
    let message = tool(folder, "openssl", &args);
    assert!(
        message.contains("Verify return code: 0 (ok)") && message.contains("ALPN protocol: h2"),
        "{message}"
    );

    let message = tool(folder, "h2load", &["-n", "500", "-c", "5", "-m", "20", &open(&plain)]);
    assert!(message.contains("500 succeeded"), "{message}");
}

#[test]
fn the_expiry_of_the_listener_certificate_is_exported() {
    let (cluster, _) = start();
    let metrics = cluster.admin(0, "/metrics").body;
    let series = "quorumgate_listener_certificate_expires_seconds{listener=\"https\"";
    let line = metrics.lines().find(|line| line.starts_with(series)).expect("a series");
    let (_, seconds) = line.split_once("node-1.pem\"} ").expect("the file's name");
    assert!(seconds.parse::<u64>().expect("a number") > 0, "{line}");
}

#[tokio::test]
async fn named_listeners_have_their_own_routes_and_client_certificates() {
    let [public, shared, partners] = [(); 3].map(|()| support::loopback(port()));
    let settings = format!(
        "https: {{listen: \"{public}\", \
         certificates: [{{certificate: pki/node-1.pem, key: pki/node-1.key}}]}}\n\
         listeners:\n  shared: {{listen: \"{shared}\", tls: true}}\n  \
         partners: {{listen: \"{partners}\", tls: true, client_ca: pki/ca.pem}}\n"
    );
    let gateway = OPEN.replace("path: /open", "path: /open, listeners: [shared, partners]");
    let cluster = Cluster::start_with(1, &gateway, &settings);
    let get = async |to, tls: &Arc<ClientConfig>| {
        let transport = Transport { name: "https", to, is_http2: false, tls: Some(tls.clone()) };
        transport.ask(&mut transport.connect().await?.0).await
    };
    // One client, so that it offers the session tickets of each listener to the next.
    let anonymous = tls(cluster.folder.path(), "http/1.1", false);
    assert!(get(public, &anonymous).await.expect_err("no route").starts_with("404"));
    get(shared, &anonymous).await.expect("served");
    get(partners, &anonymous).await.expect_err("a certificate is required");
    get(partners, &tls(cluster.folder.path(), "http/1.1", true)).await.expect("served");
}
