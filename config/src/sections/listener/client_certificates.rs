//! The client certificates (mTLS) that a virtual host requests.

use crate::declare::section;
use crate::diagnostic::Expected;
use crate::kind::{Boolean, Kind, Number, text};
use crate::pattern::Pattern;

section! {
    /// Client certificates (mTLS) for one host. They admit a client to the host, and are no credential for a
    /// route's `access`.
    stored pub struct HostClientCertificates {
        /// The CA certificates, as PEM text.
        ca: String = text(HostClientCertificates::parse_pem).required(),
        /// Certificate revocation lists, as PEM text.
        crl: Option<String> = text(HostClientCertificates::parse_pem).optional("none"),
        /// Whether a request without a certificate gets 403.
        required: bool = Boolean.or("true"),
        /// A regular expression for the whole subject, such as `CN=billing,O=Example`.
        subject: Option<Pattern> = text(Pattern::parse).optional("any"),
        /// The maximum number of intermediate certificates.
        intermediates_max: u32 = Number(0..=6).or("6"),
    }
}

impl HostClientCertificates {
    /// Each handshake parses the CAs.
    const PEM_BYTES_MAX: usize = 64 << 10;

    /// # Errors
    /// A description of valid values.
    pub fn parse_pem(text: &str) -> Result<String, Expected> {
        if text.len() <= Self::PEM_BYTES_MAX && text.contains("-----BEGIN ") && !text.contains("PRIVATE KEY")
        {
            return Ok(text.to_owned());
        }
        Err("PEM text of at most 64 KiB, without a private key".into())
    }
}
