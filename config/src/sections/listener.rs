//! The `listeners` of the gateway configuration, which every node opens and closes without a restart.

mod client_certificates;
mod failures;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

pub use self::client_certificates::HostClientCertificates;
pub use self::failures::{ListenerFailure, describe_failures};
use crate::declare::section;
use crate::diagnostic::Expected;
use crate::host::parse_host;
use crate::ids::{BadName, ListenerName};
use crate::kind::{Boolean, Kind, Number, Words, map, name, texts};
use crate::reader::{Diagnostics, Fields};
use crate::section::{OwnName, Partial, section};

section! {
    /// A client listener on every node. It serves only the routes that name it.
    stored pub struct Listener checked by check_listener {
        /// The name that routes use in `match.listeners`.
        name: ListenerName = OwnName(ListenerName::parse),
        /// The port, on the IP address of each node's `http.listen`, or else `https.listen`.
        port: u16 = Number(1..=u16::MAX).required(),
        /// `tcp` serves only `tcp_routes`, and has no `public_port`, `tls` or `hosts`.
        protocol: ListenerProtocol =
            Words(&[("http", ListenerProtocol::Http), ("tcp", ListenerProtocol::Tcp)]).or("http"),
        /// The port that clients connect to, for redirects and `X-Forwarded-Port`.
        public_port: Option<u16> = Number(1..=u16::MAX).optional("`port`"),
        /// Whether it serves HTTPS.
        tls: bool = Boolean.or("false"),
        /// Its virtual hosts: names, wildcards or `*`. A request belongs to the closest one.
        hosts: BTreeMap<String, VirtualHost> =
            map(parse_virtual_host, section(), Listener::HOSTS_MAX).or_empty("any host"),
    }
}

/// What a listener expects from its clients.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum ListenerProtocol {
    /// HTTP, or with `tls` HTTPS and TLS passthrough.
    #[default]
    Http,
    /// Any protocol over TCP.
    Tcp,
}

section! {
    /// One host of a listener.
    stored pub struct VirtualHost {
        /// Names of stored certificates.
        certificates: Vec<String> = texts(name(parse_certificate_reference), VirtualHost::CERTIFICATES_MAX)
            .or_empty("those of the next wider host"),
        /// Requests client certificates for this host. The listener needs `tls`.
        client_certificates: Option<Box<HostClientCertificates>> =
            section::<HostClientCertificates>().boxed().optional("none are requested"),
    }
}

impl VirtualHost {
    pub const CERTIFICATES_MAX: usize = 64;
}

impl Listener {
    pub const COUNT_MAX: usize = 1_000;
    pub const HOSTS_MAX: usize = 10_000;
    /// The virtual host of the requests that belong to no other.
    pub const ANY_HOST: &str = "*";

    /// The port that clients connect to.
    pub fn client_port(&self) -> u16 {
        self.public_port.unwrap_or(self.port)
    }

    /// The closest virtual host of a normalized host. `None` if the listener does not serve the host.
    pub fn virtual_host(&self, host: &str) -> Option<&str> {
        if self.hosts.is_empty() {
            return Some(Self::ANY_HOST);
        }
        self.covering(host).next().map(|(name, _)| name.as_str())
    }

    /// The names of the certificates for a normalized host, or for [`Self::ANY_HOST`].
    pub fn certificates(&self, host: &str) -> &[String] {
        let mut lists = self.covering(host).map(|(_, host)| host.certificates.as_slice());
        lists.find(|names| !names.is_empty()).unwrap_or_default()
    }

    /// The name of the closest virtual host of a normalized host.
    pub fn virtual_host_name(&self, host: &str) -> Option<&str> {
        Some(self.covering(host).next()?.0.as_str())
    }

    /// What the closest virtual host of a normalized host requires of its clients.
    pub fn client_certificates(&self, host: &str) -> Option<&HostClientCertificates> {
        self.covering(host).next()?.1.client_certificates.as_deref()
    }

    /// The certificates of all virtual hosts, with repetitions.
    pub fn certificate_names(&self) -> impl Iterator<Item = &String> {
        self.hosts.values().flat_map(|host| &host.certificates)
    }

    /// The virtual hosts that match `host`, closest first.
    fn covering<'a>(&'a self, host: &str) -> impl Iterator<Item = (&'a String, &'a VirtualHost)> {
        let wildcards = host.match_indices('.').filter_map(move |(dot, _)| {
            // On the stack, because this runs for every request. No virtual host has a longer name.
            let mut buffer = [b'*'; 253];
            let wildcard = buffer.get_mut(..=host.len() - dot)?;
            wildcard[1..].copy_from_slice(&host.as_bytes()[dot..]);
            self.hosts.get_key_value(str::from_utf8(wildcard).ok()?)
        });
        let any = std::iter::once_with(|| self.hosts.get_key_value(Self::ANY_HOST)).flatten();
        self.hosts.get_key_value(host).into_iter().chain(wildcards).chain(any)
    }
}

fn check_listener(listener: &mut Partial<Listener>, fields: &Fields<'_>, diagnostics: &mut Diagnostics) {
    if listener.protocol == Some(ListenerProtocol::Tcp) {
        for value in ["public_port", "tls", "hosts"].into_iter().filter_map(|key| fields.get(key)) {
            let key = value.key();
            value
                .report_key(diagnostics, format!("`{key}` with `protocol: tcp`"), format!("no `{key}`"))
                .help =
                Some("to pass TLS through by server name, set `match.hosts` in `tcp_routes`".to_owned());
        }
        // The checks across sections then report no follow-up errors.
        listener.tls = None;
        listener.hosts = None;
    }

    let has_mtls = listener.hosts.iter().flatten().any(|(_, host)| host.client_certificates.is_some());
    if has_mtls && listener.tls != Some(true) {
        fields.of.report_key(diagnostics, "`client_certificates` without TLS", "`tls: true`");
    }
}

fn parse_virtual_host(text: &str) -> Result<String, Expected> {
    if text == Listener::ANY_HOST { Ok(text.to_owned()) } else { parse_host(text) }
}

/// Enough for the namespace and the name of a Kubernetes Secret, with a prefix.
pub const CERTIFICATE_NAME_BYTES_MAX: usize = 400;

/// Whether an operator may store a certificate under this name.
pub fn is_certificate_name(name: &str) -> bool {
    let is_plain = name.bytes().all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-' | b'_' | b'.'));
    is_plain && name.len() <= CERTIFICATE_NAME_BYTES_MAX && name.starts_with(char::is_alphanumeric)
}

fn parse_certificate_reference(text: &str) -> Result<String, BadName> {
    if is_certificate_name(text.trim_prefix("acme:")) {
        return Ok(text.to_owned());
    }
    Err(BadName { found: text.to_owned(), expected: "a name from `quorumgate certificate list`" })
}
