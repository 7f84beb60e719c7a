//! The listener of the quota service.

use std::net::SocketAddr;
use std::path::PathBuf;

use ipnet::IpNet;

use super::values::{FilePath, parse_socket};
use super::{CertificateFiles, ClientCertificate, HttpsFile, TlsVersion};
use crate::declare::section;
use crate::host::parse_network;
use crate::identity::{SecretSource, secret_source};
use crate::kind::{Boolean, Kind, list, text, texts};
use crate::reader::{Diagnostics, Fields};
use crate::section::{Partial, section};

section! {
    /// The listener on which trusted proxies and applications check quotas.
    pub struct QuotaServiceFile checked by check_quota_service {
        /// The listen address. Unless it is a loopback address, `tls.client_ca`, `tokens` or `allow` is
        /// required.
        listen: SocketAddr = text(parse_socket).required(),
        /// TLS and mTLS. Required unless `plaintext: true`.
        tls: Option<QuotaServiceTls> = section().optional("none"),
        /// Disables TLS, for a sidecar or inside a service mesh.
        plaintext: bool = Boolean.or("false"),
        /// Every call must have one of these secrets in its `quorumgate-token` header. Each has at least 32
        /// bytes.
        tokens: Vec<SecretSource> = list(secret_source(), 16).or_empty("calls need no token"),
        /// Only callers in these networks are accepted.
        allow: Vec<IpNet> =
            texts(text(parse_network), 64).at_least(1, "at least one network").or_empty("all"),
    }
}

section! {
    /// PEM files of the quota service.
    pub struct QuotaServiceTls {
        /// PEM file of the server certificate, followed by intermediate certificates.
        certificate: PathBuf = FilePath.required(),
        /// PEM file of its private key.
        key: PathBuf = FilePath.required(),
        /// PEM file of the CAs that verify callers. Every caller then needs a certificate.
        client_ca: Option<PathBuf> = FilePath.optional("client certificates are not requested"),
    }
}

impl QuotaServiceFile {
    /// `None`: the listener is plaintext.
    pub fn https(&self) -> Option<HttpsFile> {
        let QuotaServiceTls { certificate, key, client_ca } = self.tls.clone()?;
        Some(HttpsFile {
            listen: self.listen,
            certificates: vec![CertificateFiles { certificate, key }],
            strict: false,
            client_ca,
            client_certificate: ClientCertificate::Required,
            min_version: TlsVersion::Tls12,
        })
    }
}

fn check_quota_service(
    service: &mut Partial<QuotaServiceFile>,
    fields: &Fields<'_>,
    diagnostics: &mut Diagnostics,
) {
    let has_tls = fields.get("tls").is_some();
    if fields.is_map && has_tls == (service.plaintext == Some(true)) {
        let found =
            if has_tls { "both `tls` and `plaintext`" } else { "neither `tls` nor `plaintext: true`" };
        fields.of.report_key(diagnostics, found, "exactly one of them");
    }

    // An invalid `tls` or `tokens` has been reported.
    let lacks_ca = !has_tls || matches!(&service.tls, Some(Some(tls)) if tls.client_ca.is_none());
    let lacks_tokens = fields.get("tokens").is_none() || service.tokens.as_ref().is_some_and(Vec::is_empty);
    let allows_all = fields.get("allow").is_none()
        || service.allow.iter().flatten().any(|network| network.prefix_len() == 0);
    let is_exposed = service.listen.is_some_and(|listen| !listen.ip().is_loopback());
    if lacks_ca && lacks_tokens && allows_all && is_exposed {
        let expected = "`tls.client_ca`, `tokens` or `allow`, because `listen` is not a loopback address";
        fields.of.report_key(diagnostics, "no authentication of callers", expected).help =
            Some("a caller can spend the quota of any tenant".into());
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    #[test]
    fn a_listener_on_the_network_must_authenticate_its_callers() {
        let tls = "tls: {certificate: a, key: b";
        for (section, error) in [
            ("listen: '127.0.0.1:2', plaintext: true".to_owned(), None),
            ("listen: '0.0.0.0:2', plaintext: true, tokens: [{env: A}]".to_owned(), None),
            ("listen: '0.0.0.0:2', plaintext: true, allow: 10.1.0.0/16".to_owned(), None),
            (
                "listen: '0.0.0.0:2', plaintext: true, allow: 0.0.0.0/0".to_owned(),
                Some("no authentication of callers"),
            ),
            (format!("listen: '0.0.0.0:2', {tls}, client_ca: c}}"), None),
            (format!("listen: '0.0.0.0:2', {tls}}}"), Some("no authentication of callers")),
            (
                "listen: '0.0.0.0:2', plaintext: true, tokens: []".to_owned(),
                Some("no authentication of callers"),
            ),
            ("listen: '127.0.0.1:2'".to_owned(), Some("neither `tls` nor `plaintext: true`")),
            (format!("listen: '127.0.0.1:2', plaintext: true, {tls}}}"), Some("both `tls` and `plaintext`")),
        ] {
            let cluster = "cluster: {listen: '127.0.0.1:1', plaintext: true}";
            let text = format!("name: a\ndata: data\n{cluster}\nquota_service: {{{section}}}");

            let errors = crate::node::parse(&text, Path::new("/")).err().unwrap_or_default();
            let found: Vec<&str> = errors.iter().map(|error| error.found.as_str()).collect();
            assert_eq!(found, Vec::from_iter(error), "{section}");
        }
    }
}
