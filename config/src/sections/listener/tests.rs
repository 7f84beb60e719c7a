use super::*;
use crate::gateway::{self, GatewayConfiguration};
use crate::{diff, export};

const WEB: &str = "web: {port: 10001, public_port: 443, tls: true, \
    hosts: {'*.Example.com': {certificates: wide}, '*.eu.example.com': {}, \
    shop.example.com: {certificates: [shop, 'acme:shop.example.com']}}}";

fn file(listeners: &str) -> String {
    format!("routes: []\nlisteners: {{{listeners}}}\n")
}

#[test]
fn listeners_are_merged_stored_and_exported() {
    let text = format!("{}---\n{}", file(WEB), file("any: {port: 80, hosts: {'*': {}}}"));
    let parsed = gateway::parse(&text).expect("it is valid").value;
    assert_eq!(
        ["any", "web"].map(|name| parsed.listener(name).map(Listener::client_port)),
        [Some(80), Some(443)]
    );
    assert_eq!(gateway::parse(&export::to_yaml(&parsed)).expect("it is valid").value, parsed);
    assert_eq!(GatewayConfiguration::from_canonical_json(&parsed.to_canonical_json()).ok(), Some(parsed));
}

#[test]
fn a_host_belongs_to_the_closest_virtual_host_and_inherits_certificates() {
    let parsed = gateway::parse(&file(WEB)).expect("it is valid").value;
    let long = format!("{}example.com", "a.".repeat(300));
    for (host, virtual_host, certificate) in [
        ("shop.example.com", Some("shop.example.com"), Some("shop")),
        ("a.shop.example.com", Some("*.example.com"), Some("wide")),
        ("a.eu.example.com", Some("*.eu.example.com"), Some("wide")),
        (long.as_str(), Some("*.example.com"), Some("wide")),
        ("example.com", None, None),
        ("*", None, None),
    ] {
        assert_eq!(parsed.listeners[0].virtual_host(host), virtual_host);
        assert_eq!(parsed.listeners[0].certificates(host).first().map(String::as_str), certificate);
    }
}

#[test]
fn listeners_that_cannot_work_are_rejected() {
    for (listeners, expected) in [
        ("https: {port: 1}", "a name other than"),
        ("a: {port: 1}, b: {port: 1}", "the port of the listener `a`"),
        ("a: {port: 1, hosts: {a.test: {certificates: a}}}", "on a plaintext listener"),
        ("a: {port: 1, tls: true, hosts: {a.test: {certificates: /a.pem}}}", "certificate list"),
    ] {
        let errors = gateway::parse(&file(listeners)).expect_err(listeners);
        assert!(errors.iter().any(|error| error.summary().contains(expected)), "{errors:?}");
    }
}

#[test]
fn a_new_order_of_routes_is_a_difference_beside_others() {
    let text = |routes: &str| format!("listeners: {{a: {{port: 1}}}}\nroutes: [{routes}]");
    let found = diff::differences(&text("{name: a}, {name: b}"), &text("{name: b}, {name: c}, {name: a}"));
    let paths: Vec<String> = found.expect("both are YAML").into_iter().map(|it| it.path).collect();
    assert_eq!(paths, ["routes.c", "routes"]);
}

#[test]
fn every_failure_can_be_read_from_a_short_report() {
    let listener = |port: u16| Listener {
        name: ListenerName::parse(&format!("{port:064}")).expect("it is a name"),
        port,
        protocol: Default::default(),
        public_port: None,
        tls: false,
        hosts: BTreeMap::new(),
    };
    let failed = || (10_000..11_000).filter(|port| port % 3 != 0).map(listener);
    let failure = |it: Listener| ListenerFailure { name: it.name, port: it.port, reason: "ä".repeat(500) };
    let report = describe_failures(&Vec::from_iter(failed().map(failure))).expect("there are failures");
    assert!(report.len() < 1600 && failed().all(|it| it.failure_in(&report).is_some()), "{report}");
    assert_eq!([10_002, 10_050, 11_000].map(|port| listener(port).failure_in(&report)), [None; 3]);
}
