//! Fuzz target for the configuration reader. `tests/fuzz` runs it under libFuzzer.
//!
//! The input is read as a gateway configuration, as a node file and as canonical JSON.

use std::path::Path;

use crate::diagnostic::{Diagnostic, Parsed, Severity, render};
use crate::diff::differences;
use crate::gateway::{self, GatewayConfiguration};
use crate::node;

/// Checks that every diagnostic has a position and can be rendered, and that an accepted configuration
/// survives the round trip through canonical JSON, which is how it reaches other nodes.
///
/// # Panics
/// If a property does not hold.
pub fn check(input: &[u8]) {
    let Ok(text) = std::str::from_utf8(input) else { return };
    check_diagnostics(text, node::parse(text, Path::new("/etc")));
    if let Some(configuration) = check_diagnostics(text, gateway::parse(text)) {
        check_round_trip(&configuration);
        assert_eq!(differences(text, text), Ok(Vec::new()));
    }
    if let Ok(configuration) = GatewayConfiguration::from_canonical_json(text) {
        check_round_trip(&configuration);
    }
}

/// The example files and test fixtures.
pub fn seeds() -> Vec<Vec<u8>> {
    let files = [
        include_str!("../../../examples/routing.yaml"),
        include_str!("../../../examples/single.yaml"),
        include_str!("../../../examples/three/gateway.yaml"),
        include_str!("../../../examples/three/node-1.yaml"),
        include_str!("../../../tests/canonical/every_key.json"),
        include_str!("../../../tests/canonical/every_key.yaml"),
        include_str!("../../../tests/examples/actions.yaml"),
        include_str!("../../../tests/examples/routes.yaml"),
        include_str!("../../../tests/examples/later_keys.yaml"),
        include_str!("../../../tests/examples/node.yaml"),
        "upstreams: {a: &a {endpoints: \"http://a\"}, b: *a}\n--- # routes.yaml\nroutes: []\n",
    ];
    files.into_iter().map(Vec::from).collect()
}

fn check_diagnostics<T>(text: &str, parsed: Parsed<T>) -> Option<T> {
    let check_all = |diagnostics: &[Diagnostic], is_error: bool| {
        for diagnostic in diagnostics {
            assert_eq!(diagnostic.severity == Severity::Error, is_error, "{diagnostic:?}");
            // An excerpt would show the URL of a receiver, which can be a secret.
            let omits_position = !is_error && diagnostic.path == "alerts";
            assert!(omits_position || (diagnostic.line >= 1 && diagnostic.column >= 1), "{diagnostic:?}");
        }
        assert!(render("file", text, diagnostics).lines().count() >= diagnostics.len());
    };
    match parsed {
        Ok(checked) => {
            check_all(&checked.warnings, false);
            Some(checked.value)
        }
        Err(errors) => {
            assert!(!errors.is_empty(), "a file is rejected without an error");
            check_all(&errors, true);
            None
        }
    }
}

fn check_round_trip(configuration: &GatewayConfiguration) {
    let json = configuration.to_canonical_json();
    let replicated = GatewayConfiguration::from_canonical_json(&json);
    assert_eq!(replicated.as_ref(), Ok(configuration));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_properties_hold_for_the_seeds() {
        seeds().iter().for_each(|seed| check(seed));
    }

    #[test]
    fn a_warning_about_an_alert_url_needs_no_position() {
        let text = include_str!("../../../tests/examples/node.yaml").replace("format: slack", "format: json");
        let file = node::parse(&text, Path::new("/etc")).expect("it is valid");
        assert!(file.warnings.iter().any(|warning| warning.path == "alerts" && warning.line == 0));
        check(text.as_bytes());
    }
}
