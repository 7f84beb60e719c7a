//! The client side of a connection. The same for all its requests.

use std::fmt::NumBuffer;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use config::action::Scheme;
use config::ids::ListenerName;
use config::node::{HttpFile, QUOTA_SERVICE_LISTENER};
use http::{HeaderName, HeaderValue};
use ipnet::IpNet;

use auth::PeerCertificate;
use auth::service_tokens::ServiceTokens;
use auth::tls::client_certificates::ConnectionVerifier;

use crate::unlisted_headers::UnlistedHeaderLog;

/// Which peers are proxies, as configured in the node file.
#[derive(Debug, Default)]
pub struct Proxies {
    trusted: Vec<IpNet>,
    announcing: Vec<IpNet>,
    /// `None`: [`HttpFile::TRUSTED_HEADERS_DEFAULT`].
    trusted_headers: Option<Vec<String>>,
    pub(crate) unlisted_headers: UnlistedHeaderLog,
}

impl Proxies {
    pub fn new(file: &HttpFile) -> Self {
        Self {
            trusted: file.trusted_proxies.clone(),
            announcing: file.proxy_protocol_from.clone(),
            trusted_headers: file.trusted_headers.clone(),
            unlisted_headers: UnlistedHeaderLog::default(),
        }
    }

    /// Whether forwarding headers of this peer are trusted.
    pub fn is_trusted(&self, address: IpAddr) -> bool {
        is_in(&self.trusted, address)
    }

    /// Whether the node file has `trusted_proxies`.
    pub(crate) fn has_trusted(&self) -> bool {
        !self.trusted.is_empty()
    }

    /// Whether the trusted proxies set this header themselves.
    fn sets_header(&self, name: &str) -> bool {
        match &self.trusted_headers {
            Some(names) => names.iter().any(|listed| listed == name),
            None => HttpFile::TRUSTED_HEADERS_DEFAULT.contains(&name),
        }
    }

    /// Whether connections of this peer begin with a PROXY header.
    pub fn sends_proxy_protocol(&self, address: IpAddr) -> bool {
        is_in(&self.announcing, address)
    }
}

fn is_in(networks: &[IpNet], address: IpAddr) -> bool {
    let address = address.to_canonical();
    networks.iter().any(|network| network.contains(&address))
}

/// What ties a connection to its listener of the gateway configuration.
#[derive(Debug)]
pub struct ConfiguredConnection {
    /// The port of the listener's socket.
    pub port: u16,
    /// The normalized server name (SNI) of the TLS handshake.
    pub server_name: Option<Box<str>>,
    /// Set if the client has presented a certificate.
    pub verifier: Option<Box<ConnectionVerifier>>,
    /// Set for good when the listener is removed, even if a later one has the same name and port.
    pub is_removed: Arc<AtomicBool>,
}

/// The client side of one connection.
#[derive(Debug)]
pub struct Caller {
    /// The socket's peer address, or the one from a PROXY header.
    pub peer: SocketAddr,
    pub scheme: Scheme,
    /// The IP address that its listener is bound to, which may be `0.0.0.0`.
    pub listen_address: Option<IpAddr>,
    /// Set if it connected to one of the `listeners` of the node file or the gateway configuration.
    pub named_listener: Option<ListenerName>,
    /// The port that clients connect to. Set only on a listener of the gateway configuration.
    pub public_port: Option<u16>,
    /// Set if a listener of the gateway configuration accepted the connection.
    pub configured: Option<ConfiguredConnection>,
    /// The verified client certificate.
    pub certificate: Option<PeerCertificate>,
    /// Which other hops are trusted.
    pub proxies: Arc<Proxies>,
    /// Whether the peer is a trusted proxy, or a caller of the quota service.
    pub is_trusted: bool,
    /// The peer's IP address as a header value.
    pub address_field: HeaderValue,
    /// The port that it connected to, as a header value.
    pub port_field: HeaderValue,
    /// Set if it connected to the quota service: the tokens that its calls need.
    pub quota_service: Option<Arc<ServiceTokens>>,
    /// Whether its listener serves no routes.
    pub is_acme_only: bool,
    /// Set when its HTTP/1.1 connection is closed because it does not read a response.
    pub has_stopped_reading: AtomicBool,
}

impl Caller {
    /// A peer that connected to `port`.
    pub fn new(peer: SocketAddr, scheme: Scheme, port: u16, proxies: Arc<Proxies>) -> Self {
        let address = peer.ip().to_canonical();
        let field = HeaderValue::try_from(text_of(address));
        Self {
            peer,
            scheme,
            listen_address: None,
            named_listener: None,
            public_port: None,
            configured: None,
            certificate: None,
            is_trusted: proxies.is_trusted(address),
            proxies,
            address_field: field.expect("an address is a field value"),
            port_field: HeaderValue::from(port),
            quota_service: None,
            is_acme_only: false,
            has_stopped_reading: AtomicBool::new(false),
        }
    }

    /// Whether the peer is trusted to have set this forwarding header itself.
    pub(crate) fn is_trusted_with(&self, name: &HeaderName) -> bool {
        // Every call of the quota service describes its request with these, whatever the node file lists.
        let describes_call =
            self.quota_service.is_some() && HttpFile::TRUSTED_HEADERS_DEFAULT.contains(&name.as_str());
        self.is_trusted && (describes_call || self.proxies.sets_header(name.as_str()))
    }

    /// The name of the listener that it connected to.
    pub fn listener(&self) -> &str {
        match &self.named_listener {
            Some(name) => name.as_str(),
            None if self.quota_service.is_some() => QUOTA_SERVICE_LISTENER,
            None => self.scheme.as_str(),
        }
    }

    /// A plaintext peer of which only the address is known.
    pub fn plain(peer: SocketAddr) -> Self {
        Self::new(peer, Scheme::Http, Scheme::Http.port(), Arc::default())
    }
}

/// The same as `to_string`, which takes several times as long for IPv4.
pub fn text_of(address: IpAddr) -> String {
    let IpAddr::V4(address) = address else { return address.to_string() };
    let mut text = String::with_capacity("255.255.255.255.".len());
    for octet in address.octets() {
        text.push_str(octet.format_into(&mut NumBuffer::new()));
        text.push('.');
    }
    text.pop();
    text
}
