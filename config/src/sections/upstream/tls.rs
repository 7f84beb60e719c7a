//! TLS to an upstream: how its endpoints are verified, and which certificate the gateway presents.

use serde::{Deserialize, Serialize};

use crate::declare::section;
use crate::host::split_port;
use crate::kind::{Boolean, Kind, any_text, text, texts};
use crate::listener::is_certificate_name;
use crate::reader::{Diagnostics, Expected, Fields};
use crate::section::{Partial, Source, defaults};
use crate::shape::{Key, Presence};

section! {
    /// TLS to an upstream. Each node reads the files itself, relative to the directory of its node file.
    stored pub struct UpstreamTls checked by check_tls {
        /// PEM file of the CAs that verify the endpoints' certificates.
        ca: Option<String> = any_text().optional("the system CA bundle"),
        /// Instead of `ca`: the certificates of the CAs themselves, in PEM.
        ca_pem: Option<String> = text(parse_ca_pem).optional("none"),
        /// Whether to verify the endpoints' certificates. With `false`, traffic is encrypted, but an attacker
        /// on the network can pose as an endpoint.
        verify: bool = Boolean.or("true"),
        /// DNS names or URIs, such as SPIFFE IDs. An endpoint's certificate must have one of them, and
        /// `server_name` is only sent as SNI.
        subject_alt_names: Vec<String> = texts(any_text(), 16).or_empty("`server_name`"),
        /// The name to send as SNI and to verify in the endpoints' certificates.
        server_name: Option<String> = text(parse_server_name).optional("the host of the endpoint"),
        /// PEM file of the client certificate that the gateway presents to endpoints (mTLS).
        client: Option<ClientFiles> = CertificateAndKey,
        /// Instead of `certificate` and `key`: the name of a certificate that the cluster stores.
        stored_certificate: Option<String> = text(parse_certificate_name).optional("none"),
    }
}

impl UpstreamTls {
    pub const CA_PEM_BYTES_MAX: usize = 64 << 10;
}

impl Default for UpstreamTls {
    fn default() -> Self {
        defaults()
    }
}

fn check_tls(tls: &mut Partial<UpstreamTls>, fields: &Fields<'_>, diagnostics: &mut Diagnostics) {
    for (key, other) in [("ca_pem", "ca"), ("stored_certificate", "certificate")] {
        if let (Some(value), Some(_)) = (fields.get(key), fields.get(other)) {
            value.report_key(diagnostics, format!("`{key}` together with `{other}`"), "only one of them");
        }
    }

    if tls.verify == Some(false) {
        for key in ["ca", "ca_pem", "subject_alt_names"] {
            if let Some(value) = fields.get(key) {
                value.report_key(
                    diagnostics,
                    format!("`{key}` together with `verify: false`"),
                    "only one of them",
                );
            }
        }
    }
}

/// Every operator can read the configuration, so it must not hold a private key.
fn parse_ca_pem(text: &str) -> Result<String, Expected> {
    let has_only_certificates = text.contains("-----BEGIN CERTIFICATE-----") && !text.contains("PRIVATE KEY");
    if has_only_certificates && text.len() <= UpstreamTls::CA_PEM_BYTES_MAX {
        return Ok(text.to_owned());
    }
    Err("at most 64 KiB of certificates in PEM, without a private key".into())
}

fn parse_certificate_name(text: &str) -> Result<String, Expected> {
    if is_certificate_name(text) {
        return Ok(text.to_owned());
    }
    Err("a name that was given to `quorumgate certificate add`".into())
}

/// PEM files of the client certificate that the gateway presents to an upstream.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClientFiles {
    /// The certificate, then intermediates.
    pub certificate: String,
    /// Its private key.
    pub key: String,
}

/// The keys `certificate` and `key`, which must be set together.
struct CertificateAndKey;

impl Source for CertificateAndKey {
    type Value = Option<ClientFiles>;

    fn keys(&self, _: &'static str, about: &'static str) -> Vec<Key> {
        let key = |name, about| Key {
            name,
            about,
            presence: Presence::Optional("none"),
            shape: any_text().shape(),
        };
        vec![key("certificate", about), key("key", "PEM file of the private key of `certificate`.")]
    }

    fn read(
        &self,
        _: &'static str,
        fields: &Fields<'_>,
        diagnostics: &mut Diagnostics,
    ) -> Option<Self::Value> {
        let certificate = fields.get("certificate");
        let key = fields.get("key");
        if let (Some(alone), None) | (None, Some(alone)) = (certificate, key) {
            alone.report_key(diagnostics, "only one of `certificate` and `key`", "both or neither");
        }
        let certificate = any_text().read(certificate?, diagnostics);
        let key = any_text().read(key?, diagnostics);
        Some(Some(ClientFiles { certificate: certificate?, key: key? }))
    }

    fn absent(&self) -> Option<Self::Value> {
        Some(None)
    }
}

/// A host name or an IP address, as in a certificate.
fn parse_server_name(text: &str) -> Result<String, Expected> {
    let is_address = text.parse::<std::net::IpAddr>().is_ok();
    match split_port(text) {
        Some((_, None)) => Ok(text.to_ascii_lowercase()),
        _ if is_address => Ok(text.to_owned()),
        _ => Err("a name without a port, such as shop.internal".into()),
    }
}

#[cfg(test)]
mod tests {
    use crate::upstream::tests::parse;

    const CA: &str = r#"ca_pem: "-----BEGIN CERTIFICATE-----\nAA==\n-----END CERTIFICATE-----\n""#;

    #[test]
    fn tls_settings_survive_an_export_and_must_not_contradict_each_other() {
        let with = |keys: &str| parse(&format!("endpoint_set: pods, tls: {{{keys}}}"));
        for valid in [CA, "verify: false", "stored_certificate: a", "subject_alt_names: ['spiffe://a/b']"] {
            let configuration = with(valid).expect(valid);
            let exported = crate::gateway::parse(&crate::export::to_yaml(&configuration)).expect(valid);
            assert_eq!(exported.value, configuration);
        }
        for invalid in [&format!("{CA}, ca: a.pem"), "verify: false, ca: a.pem", "ca_pem: a.pem"] {
            assert!(with(invalid).is_err(), "{invalid}");
        }
    }
}
