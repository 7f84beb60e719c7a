//! Parsing arbitrary input never panics. It yields a value, or errors with positions.

use std::path::Path;

use proptest::prelude::*;
use quorumgate_config::diagnostic::{Diagnostic, render};
use quorumgate_config::gateway::GatewayConfiguration;
use quorumgate_config::{gateway, node};

const EXAMPLES: [&str; 5] = [
    include_str!("../examples/three/gateway.yaml"),
    include_str!("../examples/three/node-1.yaml"),
    include_str!("../examples/single.yaml"),
    // Every key of a match.
    r#"upstreams: {u: {endpoints: "http://a"}}
routes:
- {name: a, upstream: u, access: public, priority: -3, match: {path: {template: "/{a}/b/{c*}"}, hosts: ["*.h"], methods: [GET]}}
- {name: b, upstream: u, access: public, match: {path: {regex: "/v[0-9]+(/.*)?"}, headers: {x-a: "1", b: {regex: "a|b"}}}}
- {name: c, upstream: u, access: public, match: {path: {exact: /c}, query: {a: {present: true}}, sources: [10.0.0.0/8, "::/0"]}}
- {name: d, upstream: u, access: public, strip_prefix: true, match: {path: {prefix: /c}, cookies: {s: {present: false}}}}
"#,
    // Every action.
    r#"upstreams: {u: {endpoints: "http://a"}, v: {endpoints: "http://b"}}
routes:
- {name: a, access: public, match: {path: /a}, redirect: {status: 308, scheme: https, host: b.c, port: 8443, prefix: /b}}
- {name: b, access: public, match: {path: {template: "/b/{x}/{y*}"}}, redirect: {status: 301, template: "/{y*}/{x}"}}
- {name: c, access: public, match: {path: /c}, respond: {status: 200, body: "a b", content_type: text/html}, headers: {response: {add: {a: b}}}}
- {name: d, access: public, match: {path: /d}, split: {by: address, branches: [{upstream: u, weight: 1}, {upstream: v, weight: 0}], override: {cookie: c}}}
- {name: e, access: public, match: {path: /e}, upstream: u, rewrite: {path: /f, host: "g.h:1"}, headers: {request: {set: {a: b}, remove: [c]}}}
"#,
];

/// Fragments that tend to break YAML parsers.
const FRAGMENTS: [&str; 20] = [
    "", " ", "\n", "\t", ":", "- ", "{", "}", "[", "]", "\"", "'", "&a ", "*a", "!!int ", "|\n", "# ",
    "<<: ", "\u{feff}", "0",
];

fn read_both(text: &str) {
    let assert_positions = |diagnostics: &[Diagnostic]| {
        assert!(!diagnostics.is_empty(), "a rejected file has an error");
        assert!(
            diagnostics.iter().all(|diagnostic| diagnostic.line >= 1 && diagnostic.column >= 1),
            "{diagnostics:?}"
        );
        render("f", text, diagnostics)
    };
    match gateway::parse(text) {
        Ok(checked) => {
            let json = checked.value.to_canonical_json();
            assert_eq!(GatewayConfiguration::from_canonical_json(&json).as_ref(), Ok(&checked.value));
        }
        Err(diagnostics) => drop(assert_positions(&diagnostics)),
    }
    if let Err(diagnostics) = node::parse(text, Path::new("/etc")) {
        assert_positions(&diagnostics);
    }
}

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::with_cases(256) })]

    #[test]
    fn arbitrary_text_does_not_panic(text in "(?s).{0,200}") {
        read_both(&text);
    }

    #[test]
    fn yaml_fragments_do_not_panic(parts in proptest::collection::vec(0..FRAGMENTS.len(), 0..40)) {
        let text: String = parts.into_iter().map(|part| FRAGMENTS[part]).collect();
        read_both(&text);
    }

    #[test]
    fn mutated_examples_do_not_panic(
        which in 0..EXAMPLES.len(),
        edits in proptest::collection::vec(
            (any::<prop::sample::Index>(), 0..12_usize, 0..FRAGMENTS.len()),
            1..4,
        ),
    ) {
        let mut chars: Vec<char> = EXAMPLES[which].chars().collect();
        for (at, removed, fragment) in edits {
            let at = at.index(chars.len());
            let end = (at + removed).min(chars.len() - 1).max(at);
            chars.splice(at..end, FRAGMENTS[fragment].chars());
        }
        read_both(&chars.into_iter().collect::<String>());
    }
}
