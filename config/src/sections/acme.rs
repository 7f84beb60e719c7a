//! Certificates that the cluster orders from a CA with ACME (RFC 8555).

use std::net::IpAddr;

use crate::declare::section;
use crate::diagnostic::Expected;
use crate::host::parse_host;
use crate::identity::{SecretSource, secret_source};
use crate::kind::{Kind, any_text, text, texts};
use crate::section::section;
use crate::web_url::WebUrl;

section! {
    /// The hosts that get certificates, and their CA.
    stored pub struct Acme {
        /// The DNS names that each get a certificate. Port 80 of each name must reach an HTTP listener of the
        /// cluster.
        hosts: Vec<String> = texts(text(parse_dns_name), Acme::HOSTS_MAX).required(),
        /// The directory URL of the CA. Using a CA accepts its terms of service.
        directory: Option<WebUrl> = text(WebUrl::parse).optional("Let's Encrypt"),
        /// PEM file on every voter with the CAs that verify the directory's HTTPS certificate.
        ca: Option<String> = any_text().optional("the system CA bundle"),
        /// The address at which the CA can contact you.
        email: Option<String> = text(parse_email).optional("none"),
        /// External account binding (EAB), for a CA that requires an account with it.
        external_account: Option<ExternalAccount> = section().optional("none"),
    }
}

section! {
    /// The credentials for external account binding.
    stored pub struct ExternalAccount {
        /// The key ID from the CA.
        key_id: String = any_text().required(),
        /// Where each node finds the HMAC key from the CA, in base64url.
        hmac_key: SecretSource = secret_source().required(),
    }
}

impl Acme {
    pub const HOSTS_MAX: usize = 10_000;

    pub fn directory_url(&self) -> &str {
        self.directory.as_ref().map_or("https://acme-v02.api.letsencrypt.org/directory", WebUrl::as_str)
    }
}

fn parse_dns_name(text: &str) -> Result<String, Expected> {
    let help = if text.contains('*') {
        "the HTTP-01 challenge cannot validate a wildcard; list each host, \
         or use `quorumgate certificate add`"
    } else if text.trim_matches(['[', ']']).parse::<IpAddr>().is_ok() {
        "clients send no server name (SNI) for an IP address"
    } else if !text.is_ascii() {
        "write an internationalized name in Punycode (xn--)"
    } else {
        return parse_host(text);
    };
    Err(Expected { help: Some(help.to_owned()), .."a DNS name such as api.example.com".into() })
}

fn parse_email(text: &str) -> Result<String, Expected> {
    let is_plain =
        text.len() <= 254 && text.bytes().all(|byte| byte.is_ascii_graphic() && !b":,<?".contains(&byte));
    match text.split_once('@') {
        Some((user, domain)) if is_plain && !user.is_empty() && !domain.is_empty() => Ok(text.to_owned()),
        _ => Err("one email address, such as ops@example.com".into()),
    }
}

#[cfg(test)]
mod tests {
    use crate::{export, gateway};

    fn file(keys: &str) -> String {
        format!("routes: []\nacme: {{directory: 'https://127.0.0.1:14000/dir', {keys}}}")
    }

    #[test]
    fn acme_is_normalized_and_exported() {
        let keys =
            "hosts: API.example., email: a@b.example, external_account: {key_id: k, hmac_key: {file: eab}}";
        let parsed = gateway::parse(&file(keys)).expect("it is valid").value;
        assert_eq!(parsed.acme.as_ref().expect("it is set").hosts, ["api.example"]);
        assert_eq!(gateway::parse(&export::to_yaml(&parsed)).expect("it is valid").value, parsed);
    }

    #[test]
    fn hosts_that_http_01_cannot_serve_are_rejected() {
        for host in ["*.example.com", "10.0.0.1", "[::1]", "bücher.example", "a.example:443"] {
            assert!(gateway::parse(&file(&format!("hosts: ['{host}']"))).is_err(), "{host}");
        }
    }
}
