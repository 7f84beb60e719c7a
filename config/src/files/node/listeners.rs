//! The client listeners: `http` and `https`.

use std::net::SocketAddr;
use std::path::PathBuf;

use ipnet::IpNet;

use super::values::{FilePath, parse_socket};
use crate::declare::section;
use crate::diagnostic::Expected;
use crate::host::parse_network;
use crate::http::parse_header_name;
use crate::kind::{Boolean, Kind, Number, Words, list, text, texts};
use crate::reader::{Diagnostics, Fields};
use crate::section::{Partial, section};

section! {
    /// The plaintext client listener, and the trusted proxies in front of all listeners.
    #[derive(Default)]
    pub struct HttpFile {
        /// The listen address for plaintext clients.
        listen: Option<SocketAddr> = text(parse_socket).optional("none"),
        /// Whether `listen` serves routes. With `false`, it responds only to ACME challenges. Required if
        /// `https` requires client certificates, because the clients of this port have none.
        serves_routes: Option<bool> = Boolean.optional("`true`"),
        /// Number of data-plane threads.
        workers: Option<u16> = Number(1..=1_024).optional("one per core"),
        /// Networks of proxies whose `trusted_headers` are trusted. Other peers' forwarding headers are
        /// replaced.
        trusted_proxies: Vec<IpNet> = texts(text(parse_network), 256).or_empty("none"),
        /// The forwarding headers that the trusted proxies set themselves. Any other may be the client's, so
        /// it is removed, or replaced with the gateway's own value.
        trusted_headers: Option<Vec<String>> = texts(text(parse_forwarding_header), 32)
            .optional("`x-forwarded-for` and `x-forwarded-proto`"),
        /// Load balancers that start every connection, on any port, with a PROXY protocol header (version 1
        /// or 2).
        proxy_protocol_from as "proxy_protocol": Vec<IpNet> =
            section::<ProxyProtocol>().then(|proxy_protocol| proxy_protocol.from).or_empty("none"),
    }
}

impl HttpFile {
    /// The headers that every common load balancer overwrites or appends to.
    pub const TRUSTED_HEADERS_DEFAULT: [&str; 2] = ["x-forwarded-for", "x-forwarded-proto"];

    pub fn is_acme_only(&self) -> bool {
        self.serves_routes == Some(false)
    }
}

fn parse_forwarding_header(text: &str) -> Result<String, Expected> {
    let name = parse_header_name(text)?;
    let is_forwarding = name.starts_with("x-forwarded-")
        || matches!(name.as_str(), "forwarded" | "x-real-ip" | "x-script-name");
    if is_forwarding && !name.contains('*') {
        return Ok(name);
    }
    Err("`forwarded`, `x-real-ip`, `x-script-name`, or a whole name such as `x-forwarded-for`".into())
}

section! {
    /// The senders of PROXY protocol headers.
    struct ProxyProtocol {
        /// The networks of these load balancers.
        from: Vec<IpNet> = texts(text(parse_network), 256).required(),
    }
}

section! {
    /// A TLS listener.
    pub struct HttpsFile checked by check_https {
        /// The listen address for TLS clients.
        listen: SocketAddr = text(parse_socket).required(),
        /// Server certificates, selected by SNI. The first one is the fallback.
        certificates: Vec<CertificateFiles> =
            list(section(), 1_000).or_empty("only the certificates that the cluster stores"),
        /// Whether to reject a handshake whose SNI matches no certificate.
        strict as "strict_sni": bool = Boolean.or("false"),
        /// PEM file of the CAs that verify client certificates (mTLS).
        client_ca: Option<PathBuf> = FilePath.optional("client certificates are not requested"),
        /// Whether a client certificate is required. With `optional`, clients without one are served; an
        /// invalid one is still rejected.
        client_certificate: ClientCertificate =
            Words(&[("required", ClientCertificate::Required), ("optional", ClientCertificate::Optional)])
                .or("required"),
        /// The minimum TLS version.
        min_version: TlsVersion =
            Words(&[("tls1.2", TlsVersion::Tls12), ("tls1.3", TlsVersion::Tls13)]).or("tls1.2"),
    }
}

impl HttpsFile {
    pub fn requires_client_certificates(&self) -> bool {
        self.client_ca.is_some() && self.client_certificate == ClientCertificate::Required
    }
}

fn check_https(_: &mut Partial<HttpsFile>, fields: &Fields<'_>, diagnostics: &mut Diagnostics) {
    if let (Some(value), None) = (fields.get("client_certificate"), fields.get("client_ca")) {
        let found = "`client_certificate` without `client_ca`";
        value.report_key(diagnostics, found, "`client_ca`, the CAs that verify client certificates");
    }
}

section! {
    /// A server certificate and its private key.
    pub struct CertificateFiles {
        /// PEM file of a certificate, followed by intermediate certificates.
        certificate: PathBuf = FilePath.required(),
        /// PEM file of its private key.
        key: PathBuf = FilePath.required(),
    }
}

/// Whether a client needs a certificate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClientCertificate {
    Required,
    /// A certificate that is presented must still be valid.
    Optional,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TlsVersion {
    Tls12,
    Tls13,
}
