//! Templates for `authorization` and auth services, rules with a response, choices of quotas, and
//! `ignore_invalid`.

use quorumgate_config::export::to_yaml;
use quorumgate_config::gateway::{GatewayConfiguration, parse};
use quorumgate_config::redaction::redact_secrets;

const TOKEN: &str = "{authorization: {template: 'Bearer {v}'}}";

/// One route with the value `v` and these keys.
fn source(keys: &str) -> String {
    let access = if keys.contains("access:") { "" } else { "access: public, " };
    let upstream = if keys.starts_with("upstream:") { "" } else { "upstream: a, " };
    format!(
        "upstreams: {{a: {{endpoints: 'http://a'}}, keyed: {{endpoints: 'http://b', credential: {{env: K}}}}}}\n\
         quotas: {{p: {{key: all, limit: 9/s}}, q: {{key: all, limit: 9/s}}, r: {{key: all, limit: 9/s}}, \
         usd: {{key: all, limit: 9, period: month, unit: USD}}}}\n\
         routes: [{{name: r, match: {{path: /a}}, values: {{v: request.host}}, {access}{upstream}{keys}}}]"
    )
}

#[test]
fn each_setting_survives_replication_export_and_redaction() {
    for keys in [
        format!("headers: {{request: {{set: {TOKEN}}}}}"),
        format!("forward_auth: {{upstream: a, path: /, headers: {TOKEN}}}"),
        "headers: {response: {add: {set-cookie: [a=1, {template: 'b={v}'}]}}}".into(),
        "rewrite_cookies: {secure: true}".into(),
        "strip_prefix: true, restore_prefix: true".into(),
        "access_log: false".into(),
        "require: {open: {expression: 'false', status: 503, body: Later, retry_after: 1h}}".into(),
        "require: {joined: \"request.host == ['a'].join()\"}".into(),
        "access: {api_keys: true, optional: true, \
         credential_from: [authorization, {cookie: sid, ignore_invalid: true}]}"
            .into(),
        "quotas: [{by: {value: v}, quotas: {a: q, b: p, c: q}, default: p, cost: 2, when: 'true'}, r]".into(),
    ] {
        let mut configuration = parse(&source(&keys)).expect(&keys).value;

        for _ in ["as written", "redacted"] {
            let stored = GatewayConfiguration::from_canonical_json(&configuration.to_canonical_json());
            assert_eq!(stored.as_ref(), Ok(&configuration), "{keys}");
            let yaml = to_yaml(&configuration);
            assert_eq!(parse(&yaml).expect(&yaml).value, configuration, "{yaml}");
            redact_secrets(&mut configuration);
        }
    }
}

#[test]
fn a_choice_takes_one_of_the_eight_places_and_one_of_the_sixteen_expressions() {
    let names = Vec::from_iter((0..64).map(|index| format!("c{index}")));
    let quotas = Vec::from_iter(names.iter().map(|name| format!("{name}: {{key: all, limit: 1/s}}")));
    let classes = Vec::from_iter(names.iter().map(|name| format!("{name}: {name}")));
    let keys = format!("quotas: [{{by: {{value: v}}, quotas: {{{}}}, when: 'true'}}, p]", classes.join(", "));
    let text = source(&keys).replace("quotas: {p:", &format!("quotas: {{{}, p:", quotas.join(", ")));

    assert_eq!(parse(&text).expect("valid").value.routes[0].charges.len(), 65);
}

#[test]
fn settings_that_cannot_work_are_errors_at_their_key() {
    let sets_token = format!("headers: {{request: {{set: {TOKEN}}}}}");
    let choice = "{by: {value: v}, quotas: {a: p, b: q}}";
    for (keys, expected) in [
        ("headers: {request: {set: {authorization: secret}}}".to_owned(), "use its `credential`"),
        (format!("headers: {{request: {{add: {TOKEN}}}}}"), "other than `authorization`"),
        (format!("headers: {{response: {{set: {TOKEN}}}}}"), "other than `authorization`"),
        (format!("upstream: keyed, {sets_token}"), "the `credential` of upstream"),
        (format!("access: {{api_keys: true, forward_credential: true}}, {sets_token}"), "forward_credential"),
        ("forward_auth: {upstream: a, path: /, headers: {authorization: secret}}".into(), "a literal"),
        ("forward_auth: {upstream: a, path: /, headers: {x: {template: '{w}'}}}".into(), "unknown variable"),
        ("headers: {response: {set: {x: [a, b]}}}".into(), "response.set.x"),
        ("restore_prefix: true".into(), "only with `strip_prefix: true`"),
        ("require: {a: {expression: 'true', status: 302}}".into(), "400 to 599"),
        ("require: {a: {expression: ! caller.authenticated, status: 404}}".into(), "a YAML tag"),
        ("respond: {status: 200, body: !str 80}, require: {a: ! caller.authenticated}".into(), "a YAML tag"),
        ("access: {api_keys: true, credential_from: [{cookie: a, ignore_invalid: true}]}".into(), "optional"),
        ("quotas: [{by: {value: v}, quotas: {a: p, b: usd}, cost: 1}]".into(), "the same unit"),
        ("quotas: [{by: {value: w}, quotas: {a: p}}]".into(), "needs the value `w`"),
        ("quotas: [{quota: p, default: q}]".into(), "only with `by`"),
        (format!("quotas: [{choice}, q]"), "routes[0].quotas[1]"),
    ] {
        let errors = parse(&source(&keys)).expect_err(&keys);
        assert!(format!("{errors:?}").contains(expected), "{keys}: {errors:#?}");
    }
}
