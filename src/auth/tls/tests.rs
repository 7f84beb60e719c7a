//! Handshakes over in-memory streams, with certificates of a test CA.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use config::node::{CertificateFiles, ClientCertificate, HttpsFile, TlsVersion};
use rcgen::{CertificateParams, DnType, KeyPair, SanType};
use rustls::crypto::{CryptoProvider, aws_lc_rs as provider};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::{ClientConfig, RootCertStore};
use state::certificates::{CertificateChange, StoredCertificate};
use state::command::{Command, Member};
use state::secret::SecretKey;
use state::view::View;
use tokio_rustls::TlsConnector;

use super::files::CertificateStore;
use super::stored::{self, StoredKeys};
use super::{HandshakeError, TlsAcceptor, parse_client_certificate};

const HANDSHAKE: Duration = Duration::from_secs(5);

/// A directory with certificates for these names.
fn folder(names: &[&str]) -> tempfile::TempDir {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let write = |name: &str, pem: String| std::fs::write(dir.path().join(name), pem).expect("written");
    let mut params = CertificateParams::default();
    params.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
    let ca_key = KeyPair::generate().expect("a key");
    write("ca.pem", params.self_signed(&ca_key).expect("a certificate").pem());
    let ca = rcgen::Issuer::new(params, ca_key);
    for name in names {
        let key = KeyPair::generate().expect("a key");
        let mut params = CertificateParams::new([(*name).to_owned()]).expect("a DNS name");
        params.distinguished_name.push(DnType::CommonName, *name);
        write(&format!("{name}.pem"), params.signed_by(&key, &ca).expect("a certificate").pem());
        write(&format!("{name}.key"), key.serialize_pem());
    }
    dir
}

fn file(dir: &Path, names: &[&str]) -> HttpsFile {
    let certificates = names.iter().map(|name| CertificateFiles {
        certificate: dir.join(format!("{name}.pem")),
        key: dir.join(format!("{name}.key")),
    });
    HttpsFile {
        listen: ([127, 0, 0, 1], 0).into(),
        certificates: certificates.collect(),
        strict: false,
        client_ca: None,
        client_certificate: ClientCertificate::Required,
        min_version: TlsVersion::Tls12,
    }
}

fn listening(file: &HttpsFile) -> TlsAcceptor {
    CertificateStore::read(&gateway_io::os::real(), file).expect("good files").acceptor(2, HANDSHAKE)
}

fn client(dir: &Path, identity: Option<&str>) -> ClientConfig {
    client_with(provider::default_provider(), dir, identity)
}

fn client_with(provider: CryptoProvider, dir: &Path, identity: Option<&str>) -> ClientConfig {
    let read = |name: String| std::fs::read(dir.join(name)).expect("written");
    let certificate =
        |name: &str| CertificateDer::from_pem_slice(&read(format!("{name}.pem"))).expect("a certificate");
    let mut roots = RootCertStore::empty();
    roots.add(certificate("ca")).expect("a good CA");
    let builder =
        ClientConfig::builder_with_provider(Arc::new(provider)).with_safe_default_protocol_versions();
    let builder = builder.expect("both versions").with_root_certificates(roots);
    match identity {
        None => builder.with_no_client_auth(),
        Some(name) => {
            let key = PrivateKeyDer::from_pem_slice(&read(format!("{name}.key"))).expect("a key");
            builder.with_client_auth_cert(vec![certificate(name)], key).expect("they fit")
        }
    }
}

/// The results of the listener and of the client.
async fn shake(
    listening: &TlsAcceptor,
    client: ClientConfig,
    name: &str,
) -> (Result<(bool, Option<String>), HandshakeError>, Result<(), String>) {
    let (ours, theirs) = tokio::io::duplex(1 << 16);
    let name = ServerName::try_from(name.to_owned()).expect("a name");

    let connect = async {
        let mut stream =
            TlsConnector::from(Arc::new(client)).connect(name, ours).await.map_err(|e| e.to_string())?;
        // In TLS 1.3, the client's handshake ends before the server has verified its certificate.
        tokio::io::AsyncReadExt::read(&mut stream, &mut [0]).await.map(drop).map_err(|e| e.to_string())
    };
    let accept = async {
        let secured = listening.handshake(Box::new(theirs)).await?;
        let certificate = secured.certificate.map(|peer| peer.description.to_str().expect("text").to_owned());
        let mut stream = secured.stream;
        tokio::io::AsyncWriteExt::shutdown(&mut stream).await.map_err(HandshakeError::Handshake)?;
        Ok((secured.is_http2, certificate))
    };

    tokio::join!(accept, connect)
}

#[tokio::test(start_paused = true)]
async fn sni_selects_the_certificate() {
    // given two certificates, and a client that trusts both but checks the name
    let dir = folder(&["a.test", "b.test"]);
    let dir = dir.path();
    let mut both = file(dir, &["a.test", "b.test"]);
    let lenient = listening(&both);
    both.strict = true;
    let strict = listening(&both);
    for name in ["a.test", "b.test", "B.TEST"] {
        assert_eq!(shake(&lenient, client(dir, None), name).await.1, Ok(()), "{name}");
        assert_eq!(shake(&strict, client(dir, None), name).await.1, Ok(()), "{name}");
    }
    // then other names get the first one, or are rejected
    let outcome = shake(&lenient, client(dir, None), "c.test").await.1.expect_err("not its name");
    assert!(outcome.contains("not valid for name"), "{outcome}");
    let outcome = shake(&strict, client(dir, None), "c.test").await.1.expect_err("an unknown name");
    assert!(outcome.contains("AccessDenied") || outcome.contains("UnrecognisedName"), "{outcome}");
}

#[tokio::test(start_paused = true)]
async fn the_key_exchange_is_the_first_that_the_client_lists() {
    use provider::kx_group::{SECP256R1, SECP384R1, X25519, X25519MLKEM768};
    let dir = folder(&["a.test"]);
    let acceptor = listening(&file(dir.path(), &["a.test"]));

    for first in [X25519, SECP256R1, SECP384R1, X25519MLKEM768] {
        let mut kx_groups = vec![SECP384R1, X25519MLKEM768, X25519, SECP256R1];
        kx_groups.sort_by_key(|group| group.name() != first.name());
        let client =
            client_with(CryptoProvider { kx_groups, ..provider::default_provider() }, dir.path(), None);

        let (ours, theirs) = tokio::io::duplex(1 << 16);
        let connect =
            TlsConnector::from(Arc::new(client)).connect("a.test".try_into().expect("a name"), ours);
        let (_accepted, connected) = tokio::join!(acceptor.handshake(Box::new(theirs)), connect);

        let stream = connected.expect("a handshake");
        let group = stream.get_ref().1.negotiated_key_exchange_group().expect("a group");
        assert_eq!(group.name(), first.name());
    }
}

#[test]
fn keys_for_acme_are_on_p256() {
    let key = stored::generate_key().expect("a key");
    let pair = KeyPair::try_from(key.0.as_slice()).expect("PKCS #8");
    assert_eq!(pair.algorithm(), &rcgen::PKCS_ECDSA_P256_SHA256);
}

#[tokio::test(start_paused = true)]
async fn certificate_and_key_files_may_have_a_byte_order_mark() {
    let dir = folder(&["a.test"]);
    let dir = dir.path();
    for name in ["a.test.pem", "a.test.key"] {
        let text = std::fs::read_to_string(dir.join(name)).expect("readable");
        std::fs::write(dir.join(name), format!("\u{feff}{}", text.replace('\n', "\r\n"))).expect("written");
    }
    let acceptor = listening(&file(dir, &["a.test"]));
    assert_eq!(shake(&acceptor, client(dir, None), "a.test").await.1, Ok(()));
}

#[tokio::test(start_paused = true)]
async fn alpn_selects_http2_if_the_client_offers_it() {
    let dir = folder(&["a.test"]);
    let dir = dir.path();
    let listening = listening(&file(dir, &["a.test"]));
    for (offers, expected) in [(vec!["h2", "http/1.1"], true), (vec!["http/1.1"], false), (vec![], false)] {
        let mut client = client(dir, None);
        client.alpn_protocols = offers.iter().map(|offer| offer.as_bytes().to_vec()).collect();
        let (is_http2, certificate) = shake(&listening, client, "a.test").await.0.expect("shaken");
        assert_eq!((is_http2, certificate), (expected, None), "{offers:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn mtls_accepts_only_certificates_of_the_configured_ca() {
    // given a listener that requires client certificates
    let dir = folder(&["a.test", "caller"]);
    let foreign = folder(&["a.test", "caller"]);
    let mut mtls = file(dir.path(), &["a.test"]);
    mtls.client_ca = Some(dir.path().join("ca.pem"));
    let required = listening(&mtls);
    mtls.client_certificate = ClientCertificate::Optional;
    let optional = listening(&mtls);
    let outcome =
        async |listening, identity| shake(listening, client(dir.path(), identity), "a.test").await.0;

    // then the certificate is described
    for listening in [&required, &optional] {
        let (_, certificate) = outcome(listening, Some("caller")).await.expect("accepted");
        let certificate = certificate.expect("a client certificate");
        assert!(
            certificate.starts_with("sha256=") && certificate.ends_with(";cn=caller;dns=caller"),
            "{certificate}"
        );
        assert_eq!(certificate.len(), "sha256=;cn=caller;dns=caller".len() + 64);
    }
    assert!(outcome(&required, None).await.is_err());
    assert_eq!(outcome(&optional, None).await.expect("it is optional").1, None);

    // and a certificate of another CA is rejected
    let mut untrusted = client(dir.path(), None);
    untrusted.client_auth_cert_resolver = client(foreign.path(), Some("caller")).client_auth_cert_resolver;
    for listening in [&required, &optional] {
        assert!(shake(listening, untrusted.clone(), "a.test").await.0.is_err());
    }
}

#[test]
fn an_email_address_takes_precedence_as_the_operator_name() {
    let known = |names: &[SanType]| {
        let mut params = CertificateParams::default();
        params.distinguished_name.push(DnType::CommonName, "Anna");
        params.subject_alt_names = names.to_vec();
        let key = KeyPair::generate().expect("a key");
        let certificate = params.self_signed(&key).expect("a certificate");
        let parsed =
            parse_client_certificate(std::slice::from_ref(certificate.der())).expect("it can be read");
        let client = parsed.identity.as_ref().and_then(|identity| identity.client.as_deref());
        (parsed.operator().map(str::to_owned), client.map(str::to_owned))
    };
    let dns = SanType::DnsName("anna.example".try_into().expect("a name"));
    let email = SanType::Rfc822Name("anna@example.com".try_into().expect("an address"));
    let both = |operator: &str, client: &str| (Some(operator.to_owned()), Some(client.to_owned()));
    assert_eq!(known(&[]), both("Anna", "Anna"));
    assert_eq!(known(std::slice::from_ref(&dns)), both("anna.example", "anna.example"));
    assert_eq!(known(std::slice::from_ref(&email)), both("anna@example.com", "Anna"));
    assert_eq!(known(&[dns, email]), both("anna@example.com", "anna.example"));
}

#[tokio::test(start_paused = true)]
async fn silent_plaintext_and_oversized_hellos_fail_the_handshake() {
    let dir = folder(&["a.test"]);
    let listening = listening(&file(dir.path(), &["a.test"]));
    // given two slots, and three clients that send nothing
    let begin = tokio::time::Instant::now();
    let pipes: Vec<_> = (0..3).map(|_| tokio::io::duplex(64)).collect();
    let (clients, streams): (Vec<_>, Vec<_>) = pipes.into_iter().unzip();
    let handshakes = streams.into_iter().map(|stream| listening.handshake(Box::new(stream)));
    for late in futures_util::future::join_all(handshakes).await {
        assert!(matches!(late, Err(HandshakeError::TimedOut)));
    }
    assert_eq!(begin.elapsed(), HANDSHAKE);
    drop(clients);
    let (mut client, stream) = tokio::io::duplex(64);
    tokio::io::AsyncWriteExt::write_all(&mut client, b"GET / HTTP/1.1\r\n").await.expect("open");
    assert!(matches!(listening.handshake(Box::new(stream)).await, Err(HandshakeError::Plaintext)));
    // and a ClientHello has a maximum size: these records announce almost 64 KiB
    let (mut client, stream) = tokio::io::duplex(1 << 16);
    let records = [&[22, 3, 1, 16, 4, 1, 0, 255, 0][..], &[0; 4096]].concat();
    let more = [&[22, 3, 1, 16, 0][..], &[0; 4096]].concat().repeat(4);
    tokio::io::AsyncWriteExt::write_all(&mut client, &[records, more].concat()).await.expect("it fits");
    assert!(matches!(listening.handshake(Box::new(stream)).await, Err(HandshakeError::Handshake(_))));
}

#[tokio::test(start_paused = true)]
async fn stalled_handshakes_do_not_lock_out_other_clients() {
    let dir = folder(&["a.test"]);
    let listening = listening(&file(dir.path(), &["a.test"]));
    // given more clients than slots: some send nothing, some nothing after their ClientHello
    let name = ServerName::try_from("a.test").expect("a name");
    let hello = rustls::ClientConnection::new(Arc::new(client(dir.path(), None)), name);
    let mut bytes = Vec::new();
    hello.expect("a client").write_tls(&mut bytes).expect("a hello");
    let mut clients = Vec::new();
    let mut handshakes = Vec::new();
    for sent in [&bytes[..], &bytes[..], &[], &[], &[], &bytes[..1], &bytes[..bytes.len() - 1]] {
        let (mut client, stream) = tokio::io::duplex(1 << 16);
        tokio::io::AsyncWriteExt::write_all(&mut client, sent).await.expect("it fits");
        clients.push(client);
        let listening = listening.clone();
        handshakes.push(tokio::spawn(async move { listening.handshake(Box::new(stream)).await.err() }));
    }
    tokio::time::sleep(Duration::from_millis(1)).await;

    // when others connect, then each waits at most a second for the slot of a stalled client
    let begin = tokio::time::Instant::now();
    for _ in 0..3 {
        assert_eq!(shake(&listening, client(dir.path(), None), "a.test").await.1, Ok(()));
    }
    assert!(begin.elapsed() <= Duration::from_secs(1), "{:?}", begin.elapsed());

    let mut slugs = Vec::new();
    for handshakes in handshakes {
        slugs.push(handshakes.await.expect("no panic").expect("it failed").slug());
    }
    assert_eq!(slugs.iter().filter(|slug| **slug == "tls-handshake-displaced").count(), 1, "{slugs:?}");
    assert_eq!(slugs.iter().filter(|slug| **slug == "tls-handshake-late").count(), 6, "{slugs:?}");
}

#[test]
fn an_error_names_the_invalid_file() {
    let dir = folder(&["a.test", "b.test"]);
    let dir = dir.path();
    let outcome = |file: &HttpsFile| match CertificateStore::read(&gateway_io::os::real(), file) {
        Ok(_) => panic!("the files were accepted"),
        Err(error) => error.to_string(),
    };
    let mut mixed = file(dir, &["a.test"]);
    mixed.certificates[0].key = dir.join("b.test.key");
    assert!(
        outcome(&mixed).contains("b.test.key: ")
            && outcome(&mixed).contains("does not match the certificate"),
        "{}",
        outcome(&mixed)
    );
    mixed.certificates[0].key = dir.join("none.key");
    assert!(outcome(&mixed).ends_with("none.key: there is no such file"));
    let mut foreign = file(dir, &["a.test"]);
    foreign.client_ca = Some(dir.join("a.test.key"));
    assert!(outcome(&foreign).contains("a.test.key: found no certificate"), "{}", outcome(&foreign));
}

#[tokio::test(start_paused = true)]
async fn a_valid_stored_certificate_precedes_a_file_with_an_equally_specific_name() {
    // given certificates of two CAs, so that a client can tell which one it gets
    let on_node = folder(&["a.shop.test", "b.shop.test", "c.shop.test"]);
    let in_cluster = folder(&["a.shop.test", "b.shop.test", "*.shop.test", "other.test"]);
    let mut state = state::State::default();
    let founder =
        Member { name: config::ids::NodeName::parse("n1").expect("a name"), address: String::new() };
    state.apply(1, 1, &Command::Bootstrap { cluster_id: 1, secret: SecretKey::new([1; 16]), founder });

    for name in ["a.shop.test", "b.shop.test", "*.shop.test", "other.test"] {
        let read = |extension| {
            std::fs::read_to_string(in_cluster.path().join(format!("{name}.{extension}"))).expect("written")
        };
        let key = stored::parse_key(&read("key")).expect("a key");
        let mut certificate = stored::parse(name.to_owned(), &read("pem"), key).expect("a certificate");
        match name {
            "b.shop.test" => certificate.not_after = certificate.not_before,
            "other.test" => certificate.hosts = vec![StoredCertificate::ANY_HOST.to_owned()],
            _ => {}
        }
        state.apply(2, 1, &Command::Certificates(CertificateChange::Put(certificate.into())));
    }
    let view = View { certificates: state.certificates().clone(), ..View::default() };
    let keys = StoredKeys::new(tokio::sync::watch::channel(Arc::new(view)).1);

    // when a listener has both sets, then each name gets the certificate of the expected CA
    for strict in [false, true] {
        let files =
            HttpsFile { strict, ..file(on_node.path(), &["a.shop.test", "b.shop.test", "c.shop.test"]) };
        let store = CertificateStore::read(&gateway_io::os::real(), &files).expect("good files");
        store.serve_stored(keys.clone());
        let acceptor = store.acceptor(2, HANDSHAKE);
        for (name, ca) in [
            ("a.shop.test", &in_cluster),
            ("b.shop.test", &on_node),
            ("c.shop.test", &on_node),
            ("d.shop.test", &in_cluster),
        ] {
            assert_eq!(shake(&acceptor, client(ca.path(), None), name).await.1, Ok(()), "{name}");
        }
        assert_eq!(shake(&acceptor, client(in_cluster.path(), None), "other.test").await.1.is_err(), strict);
    }
}

#[tokio::test(start_paused = true)]
async fn a_paced_handshake_continues_only_if_its_client_is_still_connected() {
    let dir = folder(&["a.test"]);
    let acceptor = listening(&file(dir.path(), &["a.test"]));
    let connector = TlsConnector::from(Arc::new(client(dir.path(), None)));
    let delay = Duration::from_secs(2);
    for wait_max in [delay / 2, delay * 2] {
        let (ours, theirs) = tokio::io::duplex(1 << 16);
        let connect = connector.connect(ServerName::try_from("a.test").expect("a name"), ours);
        let accept = acceptor.paced_handshake(Box::new(theirs), || Some(Box::pin(tokio::time::sleep(delay))));

        let (accepted, _connected) = tokio::join!(accept, tokio::time::timeout(wait_max, connect));

        assert_eq!(accepted.is_ok(), wait_max > delay);
        if let Err(HandshakeError::Handshake(error)) = accepted {
            // Writing a ServerHello would have failed with `BrokenPipe`.
            assert_eq!(error.kind(), std::io::ErrorKind::UnexpectedEof);
        }
    }
}
