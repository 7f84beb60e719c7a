//! Validation of `forward_auth`, of an issuer's `service`, and of optional credentials.

use std::path::Path;

use quorumgate_config::diagnostic::Severity;
use quorumgate_config::{gateway, node};

fn with_service(settings: &str) -> String {
    format!(
        "upstreams: {{a: {{endpoints: \"http://a\"}}}}\n\
         routes: [{{name: r, match: {{path: /}}, upstream: a, access: public, \
         forward_auth: {{upstream: a, {settings}}}}}]"
    )
}

/// The paths of the warnings, or `None` if the settings are rejected.
fn warnings(settings: &str) -> Option<Vec<String>> {
    Some(gateway::parse(&with_service(settings)).ok()?.warnings.into_iter().map(|it| it.path).collect())
}

/// The severities of the findings of a configuration that parses.
fn severities(text: &str) -> Vec<Severity> {
    gateway::parse(text).expect(text).warnings.into_iter().map(|finding| finding.severity).collect()
}

#[test]
fn a_call_that_hides_the_method_or_the_path_from_the_service_is_unsafe() {
    for (settings, count) in [
        ("path: /oauth2/auth", 1),
        ("path: '/sso/oauth2/auth?allowed_groups=a', method: GET", 1),
        ("path: /oauth2/auth, preserve_method: true", 0),
        ("path: /", 1),
        ("path: /, preserve_method: true", 0),
        ("path: /, method: GET", 0),
        ("path: /verify", 0),
        ("path: '{path}'", 0),
        ("path: '/check{path}', preserve_method: true", 0),
        ("path: '/verify?rd={path}'", 1),
        ("path: '/check{uri}'", 1),
    ] {
        let of_issuer = SERVICES.replace("path: /verify", settings);
        for text in [with_service(settings), of_issuer] {
            let found = severities(&text).into_iter().filter(|severity| *severity == Severity::Unsafe);
            assert_eq!(found.count(), count, "{text}");
        }
    }
}

#[test]
fn a_generated_route_keeps_its_call_with_a_warning() {
    let text = with_service("path: /oauth2/auth").replace("name: r", "name: r--0123456789ab");
    assert_eq!(severities(&text), [Severity::Warning]);
}

#[test]
fn a_variable_of_nginx_in_the_path_is_reported_and_a_fixed_method_excludes_the_ext_authz_form() {
    for (settings, count) in [
        ("path: '/check$request_uri'", Some(1)),
        ("path: '{path}', method: GET", None),
        ("path: '{path}', preserve_method: false", None),
    ] {
        assert_eq!(warnings(settings).map(|paths| paths.len()), count, "{settings}");
    }
}

#[test]
fn a_pattern_in_the_claims_of_a_blocking_route_is_unsafe() {
    for (status, severity) in [(403, Severity::Unsafe), (200, Severity::Warning)] {
        let text = format!(
            "issuers: {{id: {{issuer: 'https://id.example', audiences: api}}}}\n\
             routes: [{{name: r, match: {{path: /, claims: {{email: '*@a.test'}}}}, access: {{issuers: id}}, \
             respond: {{status: {status}}}}}]"
        );
        assert_eq!(severities(&text), [severity], "{status}");
    }
}

#[test]
fn a_route_with_a_service_accepts_ambiguous_paths_only_if_it_lists_them() {
    for (settings, count) in [
        ("profile: transparent", 1),
        ("profile: transparent\n    accept: empty-segments", 0),
        ("profile: transparent\n    accept: [encoded-dots, underscores]", 0),
    ] {
        let text = format!("{SERVICES}    {settings}\n");
        let only_issuer = text.replace("    forward_auth:", "    # forward_auth:");
        for text in [text, only_issuer] {
            assert_eq!(severities(&text), vec![Severity::Unsafe; count], "{text}");
        }
    }
}

#[test]
fn trusted_headers_are_forwarding_headers_and_include_the_address() {
    for (headers, count) in [
        ("", Some(0)),
        (", trusted_headers: [X-Forwarded-For, x-forwarded-client-cert]", Some(0)),
        (", trusted_headers: [x-forwarded-proto]", Some(1)),
        (", trusted_headers: [x-user]", None),
        (", trusted_headers: ['x-forwarded-*']", None),
    ] {
        let text = format!(
            "name: a\ndata: data\ncluster: {{listen: '127.0.0.1:7101', plaintext: true}}\n\
             http: {{listen: '127.0.0.1:8101', trusted_proxies: [10.0.0.0/8]{headers}}}"
        );
        let parsed = node::parse(&text, Path::new("/etc")).ok();
        assert_eq!(parsed.map(|parsed| parsed.warnings.len()), count, "{headers}");
    }
}

#[test]
fn a_login_url_has_known_placeholders_in_its_query_only() {
    let is_valid = |url: &str| warnings(&format!("path: /verify, login_url: '{url}'")).is_some();
    for good in ["/login", "/start?rd={path}", "https://id.example/start?a=b&rd={url}"] {
        assert!(is_valid(good), "{good}");
    }
    for bad in ["login", "//id.example", "https://", "/{path}", "/start?rd={uri}", "/start?rd=$request_uri"] {
        assert!(!is_valid(bad), "{bad}");
    }
}

#[test]
fn a_decision_by_a_header_with_a_literal_value_gets_a_warning() {
    for (name, count) in [("x-org", 1), ("x-api-key", 0)] {
        let settings =
            format!("path: /verify, cache_by: [{name}]}}, headers: {{request: {{set: {{{name}: a}}}}");
        assert_eq!(warnings(&settings).map(|paths| paths.len()), Some(count), "{name}");
    }
}

const SERVICES: &str = "
upstreams: {auth: {endpoints: 'http://auth', protocol: http2}}
issuers:
  accounts: {service: {upstream: auth, path: /verify, cache_for: 30s}, tenant_claim: tenant}
quotas: {visitors: {key: address, limit: 5/s}}
routes:
  - name: r
    match: {path: /}
    upstream: auth
    access: {issuers: [accounts], optional: true}
    quotas: [visitors]
    forward_auth: {upstream: auth, protocol: grpc, context: {app: shop}, body_bytes_max: 8MiB}
";

#[test]
fn the_keys_of_auth_services_survive_export() {
    let parsed = gateway::parse(SERVICES).unwrap();
    assert!(parsed.warnings.is_empty(), "{:?}", parsed.warnings);

    let exported = gateway::parse(&quorumgate_config::export::to_yaml(&parsed.value)).unwrap().value;
    assert!(exported == parsed.value);
    assert!(exported.issuers[0].requires_tenant() && !exported.issuers[0].has_published_keys());
}

#[test]
fn settings_that_cannot_work_together_are_errors() {
    for (from, to, path) in [
        ("tenant_claim: tenant", "audiences: a", "issuers.accounts.audiences"),
        ("tenant_claim: tenant", "tenant_claim: a b", "issuers.accounts.tenant_claim"),
        ("path: /verify, ", "", "issuers.accounts.service.path"),
        ("cache_for: 30s", "context: {a: b}", "issuers.accounts.service.context"),
        ("cache_for: 30s", "cache_for: 30s, body_bytes_max: 1KiB", "issuers.accounts.service.cache_for"),
        ("cache_for: 30s", "method: GET, body_bytes_max: 1KiB", "issuers.accounts.service.method"),
        ("routes:", "teams: {auth: {}}\nroutes:", "issuers.accounts.service.upstream"),
        ("{path: /}", "{path: /, claims: {a: b}}", "routes[0].match.claims"),
        (", protocol: http2", "", "routes[0].forward_auth.protocol"),
        ("context: {app: shop}", "path: /", "routes[0].forward_auth.path"),
        ("8MiB", "9MiB", "routes[0].forward_auth.body_bytes_max"),
    ] {
        let errors = gateway::parse(&SERVICES.replace(from, to)).err().unwrap_or_default();
        assert!(errors.iter().any(|error| error.path == path), "{to}: {errors:?}");
    }
}

#[test]
fn a_route_accepts_at_most_one_service() {
    let text = SERVICES.replace("issuers:\n", "issuers:\n  staff: {service: {upstream: auth, path: /}}\n");
    assert!(gateway::parse(&text).is_ok());
    assert!(gateway::parse(&text.replace("[accounts]", "[accounts, staff]")).is_err());
}

#[test]
fn an_optional_route_warns_of_unlimited_callers_and_of_overlooked_sessions() {
    for (from, to) in [("key: address", "key: tenant"), ("cache_for: 30s", "login_url: /login")] {
        let warnings = gateway::parse(&SERVICES.replace(from, to)).unwrap().warnings;
        let paths = Vec::from_iter(warnings.iter().map(|warning| warning.path.as_str()));
        assert_eq!(paths, ["routes[0].access.optional"], "{to}");
    }
}
