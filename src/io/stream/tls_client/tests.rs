//! Tests against a TLS server at the other end of an in-memory pipe.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use config::upstream::ClientFiles;
use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair, date_time_ymd};
use rustls::crypto::aws_lc_rs;
use rustls::server::WebPkiClientVerifier;
use rustls::{RootCertStore, ServerConfig};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio_rustls::TlsAcceptor;
use world::testing::TestWorld;
use world::{BoxFuture, Disk, Domains, ThreadError};

use super::*;

struct Authority {
    pem: String,
    issuer: Issuer<'static, KeyPair>,
}

impl Authority {
    fn new() -> Self {
        let mut params = CertificateParams::default();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.distinguished_name.push(DnType::CommonName, "test CA");
        (params.not_before, params.not_after) = (date_time_ymd(2020, 1, 1), date_time_ymd(2090, 1, 1));
        let key = KeyPair::generate().expect("a key");
        let pem = params.self_signed(&key).expect("a certificate").pem();
        Self { pem, issuer: Issuer::new(params, key) }
    }

    /// A certificate for `name` that is valid until the year `until`, and its key.
    fn signs(&self, name: &str, until: i32) -> (String, String) {
        let mut params = CertificateParams::new(vec![name.to_owned()]).expect("a name");
        params
            .subject_alt_names
            .push(rcgen::SanType::URI(format!("spiffe://{name}/app").try_into().expect("ASCII")));
        (params.not_before, params.not_after) = (date_time_ymd(2020, 1, 1), date_time_ymd(until, 1, 1));
        let key = KeyPair::generate().expect("a key");
        let certificate = params.signed_by(&key, &self.issuer).expect("a certificate");
        (certificate.pem(), key.serialize_pem())
    }
}

/// A server with `(certificate, key)` that offers `alpn`. With `client_ca`, it requires a client certificate
/// from that CA.
fn endpoint(
    (certificate, key): (String, String),
    alpn: &[&str],
    client_ca: Option<&Authority>,
) -> TlsAcceptor {
    let builder = ServerConfig::builder_with_provider(Arc::new(aws_lc_rs::default_provider()))
        .with_safe_default_protocol_versions()
        .expect("versions");
    let builder = match client_ca {
        None => builder.with_no_client_auth(),
        Some(ca) => {
            let mut roots = RootCertStore::empty();
            roots.add_parsable_certificates(certificates(ca.pem.as_bytes()));
            let provider = Arc::new(aws_lc_rs::default_provider());
            let verifier = WebPkiClientVerifier::builder_with_provider(Arc::new(roots), provider);
            builder.with_client_cert_verifier(verifier.build().expect("a verifier"))
        }
    };
    let key = PrivateKeyDer::from_pem_slice(key.as_bytes()).expect("a key");
    let chain = certificates(certificate.as_bytes()).collect();
    let mut config = builder.with_single_cert(chain, key).expect("the key matches");
    config.alpn_protocols = alpn.iter().map(|it| it.as_bytes().to_vec()).collect();
    TlsAcceptor::from(Arc::new(config))
}

/// Connects to the server and returns the word that it sends.
async fn call(tls_client: &TlsClient, host: &str, endpoint: &TlsAcceptor) -> Result<String, String> {
    let (ours, theirs) = tokio::io::duplex(1 << 14);
    let endpoint = endpoint.clone();
    tokio::spawn(async move {
        let Ok(mut stream) = endpoint.accept(theirs).await else { return };
        // The client may have rejected the certificate.
        let _ = stream.write_all(b"word").await;
        let _ = stream.shutdown().await;
    });
    let mut stream = tls_client.connect(Box::new(ours), host).await.map_err(|error| error.to_string())?;
    let mut word = String::new();
    stream.read_to_string(&mut word).await.map_err(|error| error.to_string())?;
    Ok(word)
}

fn tls(server_name: Option<&str>) -> UpstreamTls {
    UpstreamTls {
        ca: Some("ca.pem".into()),
        server_name: server_name.map(str::to_owned),
        ..UpstreamTls::default()
    }
}

fn put(world: &Arc<TestWorld>, file: &str, text: &str) {
    world.write(&Path::new("/keys").join(file), text.as_bytes()).expect("a file in memory");
}

fn tls_client(world: &Arc<TestWorld>, tls: UpstreamTls, protocol: Protocol) -> TlsClient {
    TlsClient::new(world.world(), "/keys".into(), tls, protocol)
}

#[tokio::test(start_paused = true)]
async fn the_client_hello_fits_into_one_packet() {
    let world = TestWorld::new();
    put(&world, "ca.pem", &Authority::new().pem);
    let client = tls_client(&world, tls(None), Protocol::Http2);
    let (ours, mut theirs) = tokio::io::duplex(1 << 14);

    let read_hello = async move { theirs.read(&mut [0; 1 << 14]).await.expect("a ClientHello") };
    let (_, bytes) = tokio::join!(client.connect(Box::new(ours), "shop.test"), read_hello);

    assert!((1..1200).contains(&bytes), "{bytes} bytes");
}

#[tokio::test(start_paused = true)]
async fn the_server_certificate_is_verified_against_ca_name_and_expiry() {
    // given a CA that is trusted, and one that is not
    let ca = Authority::new();
    let other = Authority::new();
    let world = TestWorld::new();
    put(&world, "ca.pem", &ca.pem);
    let by_host = tls_client(&world, tls(None), Protocol::Http1);
    let by_name = tls_client(&world, tls(Some("shop.test")), Protocol::Http1);
    let good = endpoint(ca.signs("shop.test", 2090), &[], None);
    // then a certificate is accepted for its DNS name or IP address
    assert_eq!(call(&by_host, "shop.test", &good).await.as_deref(), Ok("word"));
    assert_eq!(call(&by_name, "10.0.0.1", &good).await.as_deref(), Ok("word"));
    let address = endpoint(ca.signs("10.0.0.1", 2090), &[], None);
    assert_eq!(call(&by_host, "10.0.0.1", &address).await.as_deref(), Ok("word"));
    // but not for another name, from another CA, or after it has expired (the world's clock is in 2027)
    for (bad, words) in [
        (endpoint(ca.signs("other.test", 2090), &[], None), "not valid for shop.test, only for other.test"),
        (endpoint(other.signs("shop.test", 2090), &[], None), "untrusted CA \"CN=test CA\""),
        (endpoint(ca.signs("shop.test", 2026), &[], None), "expired"),
    ] {
        let error = call(&by_host, "shop.test", &bad).await.expect_err("it is rejected");
        assert!(error.contains(words), "{words}: {error}");
    }
}

#[tokio::test(start_paused = true)]
async fn without_a_ca_file_the_system_bundle_is_used() {
    let ca = Authority::new();
    let world = TestWorld::new();
    let tls_client = tls_client(&world, UpstreamTls { ca: None, ..tls(None) }, Protocol::Http1);
    let trusted = endpoint(ca.signs("shop.test", 2090), &[], None);
    let error = call(&tls_client, "shop.test", &trusted).await.expect_err("there is no bundle");
    assert!(error.contains("install ca-certificates"), "{error}");
    put(&world, "/etc/pki/tls/certs/ca-bundle.crt", &ca.pem);
    assert_eq!(call(&tls_client, "shop.test", &trusted).await.as_deref(), Ok("word"));
    let untrusted = endpoint(Authority::new().signs("shop.test", 2090), &[], None);
    assert!(call(&tls_client, "shop.test", &untrusted).await.is_err());
}

#[tokio::test(start_paused = true)]
async fn http2_requires_alpn() {
    let ca = Authority::new();
    let world = TestWorld::new();
    put(&world, "ca.pem", &ca.pem);
    let tls_client = tls_client(&world, tls(None), Protocol::Http2);
    let both = endpoint(ca.signs("shop.test", 2090), &["http/1.1", "h2"], None);
    assert_eq!(call(&tls_client, "shop.test", &both).await.as_deref(), Ok("word"));
    for alpn in [&[][..], &["http/1.1"]] {
        let endpoint = endpoint(ca.signs("shop.test", 2090), alpn, None);
        assert!(call(&tls_client, "shop.test", &endpoint).await.is_err(), "{alpn:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn the_client_certificate_is_presented_for_mtls() {
    let ca = Authority::new();
    let world = TestWorld::new();
    put(&world, "ca.pem", &ca.pem);
    let (certificate, key) = ca.signs("gateway.test", 2090);
    put(&world, "gateway.pem", &certificate);
    put(&world, "gateway.key", &key);
    let client = ClientFiles { certificate: "gateway.pem".into(), key: "gateway.key".into() };
    let with = tls_client(&world, UpstreamTls { client: Some(client), ..tls(None) }, Protocol::Http1);
    let without = tls_client(&world, tls(None), Protocol::Http1);
    let endpoint = endpoint(ca.signs("shop.test", 2090), &[], Some(&ca));
    assert_eq!(call(&with, "shop.test", &endpoint).await.as_deref(), Ok("word"));
    assert!(call(&without, "shop.test", &endpoint).await.is_err());
}

#[tokio::test(start_paused = true)]
async fn renewed_files_are_reloaded_and_deleted_files_are_ignored() {
    let old = Authority::new();
    let new = Authority::new();
    let world = TestWorld::new();
    let tls_client = tls_client(&world, tls(None), Protocol::Http1);
    let endpoint = endpoint(new.signs("shop.test", 2090), &[], None);
    // given a missing, an invalid and then a wrong CA file, each is an error
    let error = call(&tls_client, "shop.test", &endpoint).await.expect_err("there is no file");
    assert!(error.contains("/keys/ca.pem: there is no such file"), "{error}");
    put(&world, "ca.pem", "no certificate");
    let error = call(&tls_client, "shop.test", &endpoint).await.expect_err("there is no certificate");
    assert!(error.contains("no valid PEM certificate"), "{error}");
    put(&world, "ca.pem", &old.pem);
    assert!(call(&tls_client, "shop.test", &endpoint).await.is_err());
    // when the right file replaces it, then it takes effect at the next reload
    put(&world, "ca.pem", &new.pem);
    assert!(call(&tls_client, "shop.test", &endpoint).await.is_err());
    tokio::time::sleep(RELOAD_INTERVAL).await;
    assert_eq!(call(&tls_client, "shop.test", &endpoint).await.as_deref(), Ok("word"));
    // and stays in use when the file is removed
    world.remove(Path::new("/keys/ca.pem")).expect("it is removed");
    tokio::time::sleep(RELOAD_INTERVAL).await;
    assert_eq!(call(&tls_client, "shop.test", &endpoint).await.as_deref(), Ok("word"));
}

#[tokio::test(start_paused = true)]
async fn an_inline_ca_and_alternative_names_decide_unless_verification_is_off() {
    let ca = Authority::new();
    let world = TestWorld::new();
    let good = endpoint(ca.signs("shop.test", 2090), &[], None);
    let untrusted = endpoint(Authority::new().signs("shop.test", 2090), &[], None);

    for (name, server_name, is_accepted) in [
        ("shop.test", "sni.test", true),
        ("spiffe://shop.test/app", "sni.test", true),
        ("spiffe://shop.test/other", "shop.test", false),
        ("other.test", "shop.test", false),
    ] {
        let tls = UpstreamTls {
            ca_pem: Some(ca.pem.clone()),
            subject_alt_names: vec![name.to_owned()],
            ..UpstreamTls::default()
        };
        let tls_client = tls_client(&world, tls, Protocol::Http1);
        assert_eq!(call(&tls_client, server_name, &good).await.is_ok(), is_accepted, "{name}");
        assert!(call(&tls_client, server_name, &untrusted).await.is_err(), "{name}");
    }

    let unverified =
        tls_client(&world, UpstreamTls { verify: false, ..UpstreamTls::default() }, Protocol::Http1);
    assert_eq!(call(&unverified, "10.0.0.1", &untrusted).await.as_deref(), Ok("word"));
}

#[derive(Debug, Default)]
struct OneCertificate(Mutex<Option<Arc<CertifiedKey>>>);

impl CertificateStore for OneCertificate {
    fn find(&self, _: &str) -> Option<Arc<CertifiedKey>> {
        self.0.lock().clone()
    }
}

#[tokio::test(start_paused = true)]
async fn a_stored_client_certificate_is_presented_once_it_exists() {
    let ca = Authority::new();
    let store = Arc::new(OneCertificate::default());
    let tls =
        UpstreamTls { verify: false, stored_certificate: Some("gateway".into()), ..UpstreamTls::default() };
    let tls_client = tls_client(&TestWorld::new(), tls, Protocol::Http1).with_store(Some(store.clone()));
    let endpoint = endpoint(ca.signs("shop.test", 2090), &[], Some(&ca));
    let error = call(&tls_client, "shop.test", &endpoint).await.expect_err("nothing is stored");
    assert!(error.contains("gateway is not stored"), "{error}");

    let (chain, key) = ca.signs("gateway.test", 2090);
    let key = PrivateKeyDer::from_pem_slice(key.as_bytes()).expect("a key");
    let certified =
        CertifiedKey::from_der(certificates(chain.as_bytes()).collect(), key, &aws_lc_rs::default_provider());
    *store.0.lock() = Some(Arc::new(certified.expect("the key matches")));
    assert_eq!(call(&tls_client, "shop.test", &endpoint).await.as_deref(), Ok("word"));
}

/// Blocking work that hangs once `hangs` is set.
struct Hanging {
    rest: Arc<TestWorld>,
    hangs: AtomicBool,
    hung: AtomicUsize,
}

impl Domains for Hanging {
    fn spawn(&self, name: &str, main: BoxFuture<'static, ()>) -> BoxFuture<'static, Result<(), ThreadError>> {
        self.rest.spawn(name, main)
    }
    fn blocking(&self, work: Box<dyn FnOnce() + Send>) -> BoxFuture<'static, ()> {
        if !self.hangs.load(Ordering::Relaxed) {
            return self.rest.blocking(work);
        }
        self.hung.fetch_add(1, Ordering::Relaxed);
        // The work outlives the task that waits for it.
        tokio::spawn(async move {
            tokio::time::sleep(Duration::from_hours(1)).await;
            work();
        });
        Box::pin(std::future::pending())
    }
    fn parallelism(&self) -> u16 {
        1
    }
}

#[tokio::test(start_paused = true)]
async fn a_hung_disk_does_not_block_connections_once_the_files_are_loaded() {
    // given files that were read
    let ca = Authority::new();
    let small = TestWorld::new();
    put(&small, "ca.pem", &ca.pem);
    let domains =
        Arc::new(Hanging { rest: small.clone(), hangs: AtomicBool::new(false), hung: AtomicUsize::new(0) });
    let world = World { domains: domains.clone(), ..small.world() };
    let tls_client = TlsClient::new(world, "/keys".into(), tls(None), Protocol::Http1);
    let endpoint = endpoint(ca.signs("shop.test", 2090), &[], None);
    assert_eq!(call(&tls_client, "shop.test", &endpoint).await.as_deref(), Ok("word"));
    // when the disk hangs from then on
    domains.hangs.store(true, Ordering::Relaxed);
    for waits in [RELOAD_TIMEOUT, Duration::ZERO, Duration::ZERO] {
        tokio::time::sleep(RELOAD_INTERVAL).await;
        // then only the first connection waits briefly, and no second read is started
        for waits in [waits, Duration::ZERO] {
            let begin = Instant::now();
            assert_eq!(call(&tls_client, "shop.test", &endpoint).await.as_deref(), Ok("word"));
            assert!(begin.elapsed() >= waits && begin.elapsed() < waits + Duration::from_millis(50));
        }
    }
    assert_eq!(domains.hung.load(Ordering::Relaxed), 1);
}
