//! TLS for the listeners of the gateway configuration. Each virtual host names its stored certificates, so
//! the names inside a certificate never attract the clients of another host.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use config::listener::{HostClientCertificates, Listener};
use config::node::{NodeFile, TlsVersion};
use rustls::ServerConfig;
use rustls::client::verify_server_name;
use rustls::pki_types::ServerName;
use rustls::server::{
    ClientHello, NoServerSessionStorage, ParsedCertificate, ResolvesServerCert, ResolvesServerCertUsingSni,
};
use rustls::sign::CertifiedKey;
use tokio::sync::watch;
use world::{Clock, UnixMs};

use super::client_certificates::{ConnectionVerifier, verifier};
use super::handshakes::HandshakeSlots;
use super::key_exchange::ServerConfigs;
use super::stored::StoredKeys;
use super::{ActiveTls, H2, HTTP11, TlsAcceptor, TlsError, server_builder, tickets};

/// What the TLS listeners of the gateway configuration share on one node.
#[derive(Clone)]
pub struct SharedTls {
    keys: Arc<StoredKeys>,
    clock: Arc<dyn Clock>,
    min_version: TlsVersion,
    slots: HandshakeSlots,
    handshake_timeout: Duration,
}

impl SharedTls {
    pub fn new(file: &NodeFile, keys: Arc<StoredKeys>, clock: Arc<dyn Clock>) -> Self {
        Self {
            keys,
            clock,
            min_version: file.https.as_ref().map_or(TlsVersion::Tls12, |https| https.min_version),
            slots: HandshakeSlots::new(file.limits.tls_handshakes_max as usize),
            handshake_timeout: file.limits.tls_handshake_timeout,
        }
    }

    /// Each listener gets its own ticket keys, so that it cannot resume the sessions of another.
    ///
    /// # Errors
    /// If the keys cannot be generated.
    pub fn for_listener(&self) -> Result<ListenerTls, TlsError> {
        let tickets = tickets()?;
        let servers = ServerConfigs::new(|provider| {
            let builder = server_builder(provider, self.min_version, &self.clock)?;
            let mut server =
                builder.with_no_client_auth().with_cert_resolver(Arc::new(ResolvesServerCertUsingSni::new()));
            server.ticketer = tickets.clone();
            server.session_storage = Arc::new(NoServerSessionStorage {});
            server.alpn_protocols = vec![H2.to_vec(), HTTP11.to_vec()];
            Ok(server)
        })?;
        Ok(ListenerTls { shared: self.clone(), servers })
    }
}

/// Returns the names of the certificates for a normalized server name, or for [`Listener::ANY_HOST`].
pub type CertificateNames = Box<dyn Fn(&str) -> Vec<String> + Send + Sync>;

/// Returns the `client_certificates` for a normalized server name, or for [`Listener::ANY_HOST`].
pub type ClientCertificateSettings = Box<dyn Fn(&str) -> Option<HostClientCertificates> + Send + Sync>;

/// The TLS settings of one listener, without certificates.
pub struct ListenerTls {
    shared: SharedTls,
    servers: ServerConfigs,
}

impl ListenerTls {
    /// The acceptor for one connection. During a canary, the certificates depend on the client.
    pub fn acceptor(&self, names: CertificateNames, settings: ClientCertificateSettings) -> TlsAcceptor {
        let SharedTls { keys, clock, slots, handshake_timeout, .. } = self.shared.clone();
        let resolver: Arc<dyn ResolvesServerCert> = Arc::new(VirtualHostResolver { names, keys, clock });
        let active = ActiveTls {
            servers: self.servers.clone().with_resolver(&resolver),
            expires: UnixMs(u64::MAX),
            expiries: BTreeMap::new(),
            files: Arc::default(),
        };
        TlsAcceptor {
            active: watch::channel(Arc::new(active)).1,
            slots,
            handshake_timeout,
            is_http1_only: false,
            client_auth: Some(Arc::new(HostClientAuth { settings, shared: self.shared.clone() })),
        }
    }

    /// For a connection whose client has presented a certificate.
    pub fn connection_verifier(&self) -> ConnectionVerifier {
        ConnectionVerifier::new(Arc::clone(&self.shared.clock))
    }
}

/// Requests a client certificate only for the hosts that have a CA, because browsers prompt for it.
pub(super) struct HostClientAuth {
    settings: ClientCertificateSettings,
    shared: SharedTls,
}

impl std::fmt::Debug for HostClientAuth {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("HostClientAuth")
    }
}

impl HostClientAuth {
    /// The configuration for one handshake. With client certificates, it resumes no session.
    pub(super) fn configure(
        &self,
        usual: Arc<ServerConfig>,
        hello: &ClientHello<'_>,
    ) -> io::Result<Arc<ServerConfig>> {
        let Some(settings) = (self.settings)(&host_of(hello)) else { return Ok(usual) };

        let verifier = verifier(&settings).map_err(io::Error::other)?;
        let builder =
            server_builder(Arc::clone(usual.crypto_provider()), self.shared.min_version, &self.shared.clock);
        let builder = builder.map_err(io::Error::other)?.with_client_cert_verifier(verifier);
        let mut server = builder.with_cert_resolver(Arc::clone(&usual.cert_resolver));
        server.session_storage = Arc::new(NoServerSessionStorage {});
        server.send_tls13_tickets = 0;
        server.alpn_protocols.clone_from(&usual.alpn_protocols);
        Ok(Arc::new(server))
    }
}

fn host_of(hello: &ClientHello<'_>) -> Box<str> {
    hello.server_name().map_or_else(|| Listener::ANY_HOST.into(), super::normalize_server_name)
}

struct VirtualHostResolver {
    names: CertificateNames,
    keys: Arc<StoredKeys>,
    clock: Arc<dyn Clock>,
}

impl std::fmt::Debug for VirtualHostResolver {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("VirtualHostResolver")
    }
}

impl ResolvesServerCert for VirtualHostResolver {
    /// Of the certificates whose signature scheme the client supports, prefers one with the server name, then
    /// a valid one.
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        let host = host_of(&hello);
        let now = self.clock.wall();
        let stored = self.keys.certificates();
        let candidates = (self.names)(&host).into_iter().filter_map(|name| {
            let certificate = stored.get(&name)?;
            let key = self.keys.key_of(certificate)?;
            key.key.choose_scheme(hello.signature_schemes())?;
            Some((key, certificate.is_valid_at(now)))
        });
        candidates.min_by_key(|(key, is_valid)| (!has_name(key, &host), !is_valid)).map(|(key, _)| key)
    }
}

fn has_name(key: &CertifiedKey, host: &str) -> bool {
    let Ok(name) = ServerName::try_from(host) else { return false };
    let leaf = key.end_entity_cert().and_then(ParsedCertificate::try_from);
    leaf.is_ok_and(|leaf| verify_server_name(&leaf, &name).is_ok())
}
