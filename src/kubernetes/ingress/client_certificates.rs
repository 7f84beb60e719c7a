//! `auth-tls-*`: client certificates, which nginx requires for all paths of a host.

use auth::tls::client_certificates::verifier;
use config::listener::HostClientCertificates;
use config::pattern::Pattern;
use serde_json::json;

use super::annotations::AnnotationParser;
use super::catalog::Handling;
use super::protections::ProtectionError;
use super::{Ingress, headers};
use crate::budget::{Portion, Resource};
use crate::builder::Builder;
use crate::object::{Kind, ObjectKey};
use crate::rule::Rule;
use crate::validation::json_bytes;

const DEFAULT_DEPTH: u32 = 1;
const DEPTH_MAX: u32 = 6;

#[derive(Clone, PartialEq)]
pub(super) struct ClientAuth {
    secret: String,
    /// Its `ca` is empty until the Secret has been read.
    pub settings: HostClientCertificates,
    passes_certificate: bool,
}

impl ClientAuth {
    /// Without `auth-tls-secret`, the other annotations stay unread, and are reported.
    pub fn parse(parser: &mut AnnotationParser<'_>) -> Option<Self> {
        let secret = parser.string("auth-tls-secret")?.to_owned();
        let passes_certificate = parser.boolean("auth-tls-pass-certificate-to-upstream") == Some(true);
        let depth =
            parser.value("auth-tls-verify-depth", Handling::Ignore("Write a number, such as \"2\"."), |it| {
                it.parse().ok()
            });
        let if_invalid =
            Handling::CloseHosts("Write a regular expression without look-around, such as CN=billing.");
        let subject =
            parser.value("auth-tls-match-cn", if_invalid, |it| Pattern::parse(&format!(".*(?:{it}).*")).ok());

        let required = match parser.string("auth-tls-verify-client") {
            _ if subject.is_some() => true,
            Some("off") => return None,
            Some("optional") => false,
            Some("optional_no_ca") => {
                parser.report(
                    "auth-tls-verify-client",
                    Handling::Ignore("It acts as `optional`, which rejects the certificates of other CAs."),
                );
                false
            }
            _ => true,
        };
        let intermediates_max = depth.unwrap_or(DEFAULT_DEPTH).clamp(DEFAULT_DEPTH, DEPTH_MAX);
        let settings =
            HostClientCertificates { ca: String::new(), crl: None, required, subject, intermediates_max };
        Some(Self { secret, settings, passes_certificate })
    }

    fn read_secret(
        &mut self,
        ingress: &ObjectKey,
        hosts: usize,
        builder: &mut Builder<'_>,
    ) -> Result<(), ProtectionError> {
        let secret = builder.named_by(ingress, Kind::Secret, &self.secret)?;
        let Some(entries) = builder.entries(secret)? else {
            return Ok(());
        };
        let invalid = || ProtectionError::ClientCa(self.secret.clone());
        let [ca, crl] =
            ["ca.crt", "ca.crl"].map(|key| entries.get(key).map(HostClientCertificates::parse_pem));
        self.settings.ca = ca.and_then(Result::ok).ok_or_else(invalid)?;
        self.settings.crl = crl.transpose().map_err(|_| invalid())?;

        let bytes = hosts * json_bytes(&self.settings);
        let regexes = usize::from(self.settings.subject.is_some());
        let amounts =
            [(Resource::Bytes, bytes), (Resource::StringBytes, bytes), (Resource::Regexes, regexes)];
        builder.budget.take(&ingress.namespace, Portion::Half, &amounts)?;
        verifier(&self.settings).map(drop).map_err(|_| invalid())
    }

    /// Sets the headers of ingress-nginx, so that no client can send its own.
    pub fn set_headers(&self, rule: &mut Rule) {
        let edits = headers::edits(rule, "request");
        edits["set"]["ssl-client-verify"] = json!({"template": "{client_certificate_verify}"});
        edits["set"]["ssl-client-subject-dn"] = json!({"template": "{client_certificate_subject}"});
        edits["set"]["ssl-client-issuer-dn"] = json!({"template": "{client_certificate_issuer}"});
        if self.passes_certificate {
            edits["set"]["ssl-client-cert"] = json!({"template": "{client_certificate}"});
        } else {
            headers::remove(edits, "ssl-client-cert");
        }
    }
}

/// Reads the CA of an Ingress, or else closes its hosts. Call it before they are claimed.
pub(super) fn read_ca(ingress: &mut Ingress, builder: &mut Builder<'_>) {
    let Some(client_auth) = &mut ingress.annotations.client_auth else { return };
    if let Err(error) = client_auth.read_secret(&ingress.object.key, ingress.paths.len(), builder) {
        builder.error(&ingress.object, "InvalidCACertificateRef", error);
        ingress.annotations.client_auth = None;
        let handling =
            Handling::CloseHosts("Name a Secret with a valid `ca.crt` that this namespace may use.");
        ingress.annotations.untranslated.insert("its `auth-tls-secret`".to_owned(), handling);
    }
}
