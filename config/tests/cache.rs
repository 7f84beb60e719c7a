//! What `check` reports about a route's `cache`.

use quorumgate_config::diagnostic::render;
use quorumgate_config::gateway;

/// The errors or warnings of a route with these keys.
fn report(keys: &str) -> String {
    let text = format!(
        "upstreams: {{u: {{endpoints: 'http://u'}}}}\n\
         routes: [{{name: r, match: {{path: /}}, upstream: u, {keys}}}]"
    );
    render("f", "", &gateway::parse(&text).map_or_else(|errors| errors, |checked| checked.warnings))
}

#[test]
fn a_shared_key_must_hold_all_that_the_upstream_learns_about_the_caller() {
    let identity = |part| format!("access: {{api_keys: true, identity_headers: {{x-a: {part}}}}}");
    let service = "access: public, forward_auth: {upstream: u, path: /auth, copy_headers: [x-a]}";
    for (keys, unsafe_key, safe_key) in [
        ("access: {api_keys: true, forward_credential: true}", "tenant", "caller"),
        (&identity("tenant"), "all", "tenant"),
        (&identity("client"), "tenant", "[tenant, {header: X-A}]"),
        (service, "all", "[all, {header: x-a}]"),
    ] {
        let errors =
            |key| report(&format!("{keys}, cache: {{key: {key}}}")).contains("error: routes[0].cache.key");
        assert_eq!([unsafe_key, safe_key].map(errors), [true, false], "{keys}");
    }
}

#[test]
fn invalid_keys_and_combinations_are_reported() {
    for (keys, expected) in [
        ("cache: {key: [caller, all]}", "several of"),
        ("cache: {key: tenant}", "on a public route"),
        ("cache: {key: tennant}", "`caller`, `tenant`, `all`"),
        ("cache: {key: [all, {value: v}]}", "the unknown value"),
        ("cache: {keep_for: 8d}", "keep_for"),
        ("cache: {}, idempotency_keys: {}", "together with `idempotency_keys`"),
        (
            "cache: {key: all}, headers: {request: {set: {x-ip: {template: '{client_address}'}}}}",
            "Only requests with the same `x-ip` share",
        ),
    ] {
        let found = report(&format!("access: public, {keys}"));
        assert!(found.contains(expected), "{keys}: {found}");
    }
    assert_eq!(report("access: public, cache: {key: all, keep_for: 30s}"), "");
}

#[test]
fn a_late_cost_excludes_a_cache() {
    let text = "
upstreams: {u: {endpoints: 'http://u'}}
quotas: {q: {key: all, limit: 100/s}}
routes:
  - {name: r, match: {path: /}, upstream: u, access: public, cache: {}, quotas: [{quota: q, cost: {reserve: 2, settle: {header: x-cost}}}]}";

    let errors = render("f", "", &gateway::parse(text).expect_err("a conflict"));

    assert!(errors.contains("`cache` together with a late cost"), "{errors}");
}

#[test]
fn on_disconnect_has_an_effect_on_a_cached_upstream() {
    assert_eq!(report("access: public, cache: {}, on_disconnect: cancel"), "");
    assert!(report("access: public, on_disconnect: cancel").contains("has no effect"));
}
