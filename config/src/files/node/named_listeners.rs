//! `listeners`: client listeners in addition to `http` and `https`. Routes match on their names.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::PathBuf;

use super::values::{FilePath, parse_socket};
use super::{ClientCertificate, HttpsFile, NodeFile};
use crate::declare::section;
use crate::diagnostic::Expected;
use crate::ids::ListenerName;
use crate::kind::{Boolean, Kind, text};
use crate::reader::{Diagnostics, Fields};
use crate::section::Partial;

/// The listener name of requests that the quota service authorizes for another proxy.
pub const QUOTA_SERVICE_LISTENER: &str = ListenerName::BUILT_IN[2];

section! {
    /// A named client listener.
    pub struct ListenerFile checked by check_listener {
        /// The listen address.
        listen: SocketAddr = text(parse_socket).required(),
        /// Whether it serves HTTPS, with the certificates and settings of `https`.
        tls: bool = Boolean.or("false"),
        /// PEM file of CAs. Every client of this listener needs a certificate from one of them.
        client_ca: Option<PathBuf> = FilePath.optional("as in `https`"),
    }
}

fn check_listener(listener: &mut Partial<ListenerFile>, fields: &Fields<'_>, diagnostics: &mut Diagnostics) {
    if listener.tls != Some(true)
        && let Some(value) = fields.get("client_ca")
    {
        value.report_key(diagnostics, "`client_ca` on a plaintext listener", "`tls: true`");
    }
}

pub(super) fn parse_name(name: &str) -> Result<ListenerName, Expected> {
    if ListenerName::BUILT_IN.contains(&name) {
        return Err(
            "a name other than `http`, `https` and `quota-service`, which have their own sections".into()
        );
    }
    Ok(ListenerName::parse(name)?)
}

/// Rejects a TLS listener without `https`, and two listeners on one port. `taken` has the addresses of the
/// built-in listeners.
pub(super) fn check(
    listeners: &BTreeMap<ListenerName, ListenerFile>,
    mut taken: Vec<SocketAddr>,
    node: &Fields<'_>,
    diagnostics: &mut Diagnostics,
) {
    let Some(section) = node.get("listeners") else { return };
    for (name, listener) in listeners {
        if listener.tls && node.get("https").is_none() {
            let found = format!("the TLS listener `{name}` without `https`");
            section.report_key(
                diagnostics,
                found,
                "an `https` section, whose certificates all TLS listeners use",
            );
        }

        // Workers share ports with SO_REUSEPORT, so the kernel could spread one port's clients over both
        // listeners.
        if let Some(other) = taken.iter().find(|other| is_same_port(**other, listener.listen)) {
            let found = format!("the listener `{name}` on the same port as {other}");
            section.report_key(diagnostics, found, "a port or an IP address of its own");
        }
        taken.push(listener.listen);
    }
}

fn is_same_port(a: SocketAddr, b: SocketAddr) -> bool {
    let covers = |outer: SocketAddr, inner: SocketAddr| {
        outer.ip().is_unspecified() && (outer.is_ipv6() || inner.is_ipv4())
    };
    a.port() != 0 && a.port() == b.port() && (a.ip() == b.ip() || covers(a, b) || covers(b, a))
}

impl NodeFile {
    /// The names that `match.listeners` can match on this node.
    pub fn listener_names(&self) -> impl Iterator<Item = &str> {
        let has_http = self.http.listen.is_some() && !self.http.is_acme_only();
        let is_configured = [has_http, self.https.is_some(), self.quota_service.is_some()];
        let built_in = ListenerName::BUILT_IN
            .into_iter()
            .zip(is_configured)
            .filter_map(|(name, exists)| exists.then_some(name));
        built_in.chain(self.listeners.keys().map(ListenerName::as_str))
    }

    /// The TLS settings of the named listeners that have their own `client_ca`.
    pub fn mutual_tls_listeners(&self) -> impl Iterator<Item = (&ListenerName, HttpsFile)> {
        self.listeners.iter().filter_map(|(name, listener)| {
            let settings = HttpsFile {
                listen: listener.listen,
                client_ca: Some(listener.client_ca.clone()?),
                client_certificate: ClientCertificate::Required,
                ..self.https.clone()?
            };
            Some((name, settings))
        })
    }
}

#[cfg(test)]
mod tests {
    use crate::diagnostic::Parsed;
    use crate::node::{NodeFile, parse};

    fn node(listeners: &str) -> Parsed<NodeFile> {
        let text = format!(
            "{{name: a, data: d, http: {{listen: '0.0.0.0:80'}}, \
             cluster: {{listen: '127.0.0.1:2', plaintext: true}}, listeners: {{{listeners}}}}}"
        );
        parse(&text, "/".as_ref())
    }

    #[test]
    fn listeners_may_share_a_port_number_on_different_addresses() {
        let file = node("a: {listen: '10.0.0.1:81'}, b: {listen: '10.0.0.2:81'}").expect("valid").value;
        assert_eq!(file.listener_names().collect::<Vec<_>>(), ["http", "a", "b"]);
    }

    #[test]
    fn listeners_that_cannot_work_are_rejected() {
        for (listeners, expected) in [
            ("https: {listen: '10.0.0.1:81'}", "a name other than"),
            ("a: {listen: '10.0.0.1:80'}", "the same port as 0.0.0.0:80"),
            ("a: {listen: '10.0.0.1:81'}, b: {listen: '[::]:81'}", "the same port as 10.0.0.1:81"),
            ("a: {listen: '10.0.0.1:81', tls: true}", "without `https`"),
            ("a: {listen: '10.0.0.1:81', client_ca: ca.pem}", "on a plaintext listener"),
        ] {
            let errors = node(listeners).expect_err(listeners);
            assert!(errors[0].summary().contains(expected), "{errors:?}");
        }
    }
}
