//! Validates the `listeners` of the gateway configuration. Only a node can detect a collision with its node
//! file.

use std::collections::BTreeMap;

use crate::configuration::PartialConfiguration;
use crate::findings::{Findings, ValuePath};
use crate::ids::ListenerName;

pub(super) fn check(configuration: &PartialConfiguration, findings: &mut Findings<'_>) {
    let section = ValuePath::section("listeners");
    let mut ports = BTreeMap::new();
    for listener in &configuration.listeners {
        let Some(name) = &listener.name else { continue };
        let path = section.key(name.as_str());

        if ListenerName::BUILT_IN.contains(&name.as_str()) {
            let expected =
                "a name other than `http`, `https` and `quota-service`, which the node file configures";
            findings.key_error(&path, format!("`{name}`"), expected);
        }

        if let Some(other) = listener.port.and_then(|port| ports.insert(port, name)) {
            findings.error(
                &path.key("port"),
                format!("the port of the listener `{other}`"),
                "a port of its own",
            );
        }

        let has_certificates = listener.hosts.iter().flatten().any(|(_, host)| !host.certificates.is_empty());
        let is_tls = listener.tls == Some(true);
        if has_certificates && !is_tls {
            findings.key_error(&path.key("hosts"), "`certificates` on a plaintext listener", "`tls: true`");
        } else if is_tls && !has_certificates {
            findings.warning(
                &path.key("tls"),
                "No host of this listener has a certificate, so every TLS handshake fails.",
                "name a stored certificate: hosts: {\"*\": {certificates: [NAME]}}",
            );
        }
    }
}
