//! Finds the plaintext listeners through which a client avoids the certificate that `https` requires.
//!
//! A route without `match.listeners` serves every listener of the node file.

use crate::findings::{Findings, ValuePath};
use crate::node::{HttpsFile, NodeFile};
use crate::yaml::Node;

const SENTENCE: &str =
    "`https` requires client certificates, but this port serves the same routes without one.";

pub(super) fn check(tree: &Node, file: &NodeFile, findings: &mut Findings<'_>) {
    if !file.https.as_ref().is_some_and(HttpsFile::requires_client_certificates) {
        return;
    }

    if file.http.listen.is_some() && file.http.serves_routes.is_none() {
        findings.unsafe_setting(
            &ValuePath::section("http").key("listen"),
            SENTENCE,
            "add `serves_routes: false` to `http`, which then responds only to ACME challenges; or add \
             `serves_routes: true`, and `listeners: [https]` to the `match` of each route that needs a certificate",
        );
    }

    let listeners = ValuePath::section("listeners");
    for name in file.listeners.keys() {
        let states_tls = tree.get("listeners").and_then(|all| all.get(name.as_str())?.get("tls")).is_some();
        if !states_tls {
            findings.unsafe_setting(
                &listeners.key(name.as_str()),
                SENTENCE,
                "add `tls: true`; or add `tls: false`, and `listeners: [https]` to the `match` of each route \
                 that needs a certificate",
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::diagnostic::Severity;

    #[test]
    fn a_plaintext_port_beside_required_certificates_must_be_stated() {
        let http = "http: {listen: '0.0.0.0:80'}";
        for (https, others, expected) in [
            (", client_ca: ca.pem", http, Some("http.listen")),
            (", client_ca: ca.pem", "http: {listen: '0.0.0.0:80', serves_routes: false}", None),
            (", client_ca: ca.pem", "http: {listen: '0.0.0.0:80', serves_routes: true}", None),
            (", client_ca: ca.pem", "http: {workers: 2}", None),
            (", client_ca: ca.pem, client_certificate: optional", http, None),
            ("", http, None),
            (", client_ca: ca.pem", "listeners: {a: {listen: '0.0.0.0:81'}}", Some("listeners.a")),
            (", client_ca: ca.pem", "listeners: {a: {listen: '0.0.0.0:81', tls: false}}", None),
            (", client_ca: ca.pem", "listeners: {a: {listen: '0.0.0.0:81', tls: true}}", None),
        ] {
            let text = format!(
                "{{name: a, data: d, cluster: {{listen: '127.0.0.1:2', plaintext: true}}, \
                 https: {{listen: '0.0.0.0:443'{https}}}, {others}}}"
            );

            let findings = crate::node::parse(&text, "/".as_ref()).expect(&text).warnings;

            let found = findings.iter().find(|finding| finding.severity == Severity::Unsafe);
            assert_eq!(found.map(|finding| finding.path.as_str()), expected, "{text}");
        }
    }
}
