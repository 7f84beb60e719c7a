//! A client certificate (mTLS) as a credential. It was verified during the connection's TLS handshake.

use std::sync::Arc;

use config::ids::TenantId;
use http::HeaderValue;
use world::UnixMs;

use super::identity::Identity;
use super::tls::client_certificates::ClientChain;

/// The attributes of a verified client certificate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PeerCertificate {
    /// The header value for upstreams.
    pub description: HeaderValue,
    /// Its SHA-256, to which tokens may be bound (RFC 8705).
    pub thumbprint: [u8; 32],
    /// `None`: the certificate has no usable name, or is from the CA of a virtual host.
    pub identity: Option<Arc<Identity>>,
    /// Its first email address.
    pub email: Option<Box<str>>,
    /// Its `notAfter`. A connection may outlive it, but cannot use it as a credential from then on.
    pub expires: UnixMs,
    pub chain: Arc<ClientChain>,
}

impl PeerCertificate {
    /// The name of an operator: the email address, or else the client name.
    pub fn operator(&self) -> Option<&str> {
        self.email.as_deref().or_else(|| self.identity.as_ref()?.client.as_deref())
    }
}

/// The identity of a certificate's holder.
///
/// - `organisation`: becomes the tenant, if it is a valid tenant ID.
/// - `issued`: its `notBefore`.
pub fn identity(name: &str, organisation: Option<&str>, issued: UnixMs) -> Arc<Identity> {
    let tenant = organisation.and_then(|text| TenantId::parse(text).ok());
    Arc::new(Identity {
        tenant,
        client: Some(name.into()),
        certificate_issued: Some(issued),
        ..Identity::default()
    })
}
