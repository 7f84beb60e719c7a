//! `tests/e2e/configuration/import.rs` sends requests through imported configurations.

use super::*;

fn file(text: &str) -> SourceFile {
    SourceFile::parse("in.yaml", text).expect("valid YAML")
}

/// A decK file with one route, and further sections.
fn deck(route: &str, more: &str) -> Result<(Imported, Vec<kong::ImportedKey>), Note> {
    let service = format!("services: [{{name: s, url: 'http://s.test', routes: [{{name: r, {route}}}]}}]");
    kong::import(&SourceFile::parse("in.yaml", &format!("_format_version: '3.0'\n{service}\n{more}"))?)
}

fn with_plugins(plugins: &str, more: &str) -> Imported {
    deck(&format!("paths: [/a], plugins: [{plugins}]"), more).expect("it converts").0
}

fn is_closed(imported: &Imported) -> bool {
    let routes = config::gateway::parse(&imported.text).expect("it is valid").value.routes;
    routes.iter().all(|route| route.upstreams().next().is_none())
        && imported.text.contains("\n    respond: {status: 503}")
}

#[track_caller]
fn assert_has(imported: &Imported, parts: &[&str]) {
    let all =
        imported.warnings.iter().fold(imported.text.clone(), |all, it| all + &it.render("warning") + "\n");
    for part in parts {
        assert!(all.contains(part), "no {part:?} in\n{all}");
    }
}

#[test]
fn a_plugin_that_is_not_fully_converted_closes_its_route() {
    for plugins in [
        "{name: my-auth}",
        "{name: key-auth}, {name: jwt}",
        "{name: key-auth, _config: shared}",
        "{name: key-auth, protocols: [https]}",
        "{name: key-auth}, {name: acl, config: {alow: [a]}}",
        "{name: key-auth}, {name: rate-limiting, consumer_group: g, config: {day: 1}}",
        "{name: key-auth, config: {identity_realms: [{scope: realm, id: a, region: eu}]}}",
        "{name: key-auth, config: {principals: {enabled: true}}}",
        "{name: jwt}",
        "{name: acl, config: {allow: [a]}}",
        "{name: rate-limiting, config: {minute: 5, limit_by: path}}",
        "{name: ip-restriction, config: {deny: [10.0.0.300]}}",
        "{name: request-termination, config: {status_code: 200, trigger: x-stop}}",
        "{name: response-transformer, config: {remove: {json: [password]}}}",
        "{name: response-transformer, config: {add: {headers: ['Cache-Control:public']}}}",
        "{name: request-transformer, config: {add: {headers: ['x-a:$(headers.b)']}}}",
    ] {
        let imported = with_plugins(plugins, "");
        assert!(is_closed(&imported), "{plugins}: {}", imported.text);
        assert_has(&imported, &["in.yaml:2:", "Route \"r\" responds with 503"]);
    }
    assert!(!is_closed(&with_plugins("{name: file-log}, {name: my-auth, enabled: no}", "")));
}

#[test]
fn the_defaults_that_a_dump_spells_out_change_nothing() {
    let spelled_out = "{name: key-auth, enabled: true, cache_key: 'plugins:key-auth', protocols: [grpc, \
        grpcs, http, https], config: {anonymous: null, key_names: [apikey], \
        identity_realms: [{scope: cp, id: null, region: null}], \
        principals: {enabled: false, directory: default, error_on_miss: true}}}";
    assert_eq!(with_plugins(spelled_out, "").text, with_plugins("{name: key-auth}", "").text);

    let methods = "[GET, HEAD, PUT, PATCH, POST, DELETE, OPTIONS, TRACE, CONNECT]";
    assert!(!is_closed(&with_plugins(&format!("{{name: cors, config: {{methods: {methods}}}}}"), "")));
}

#[test]
fn a_group_that_hides_a_variable_costs_one_header_and_not_the_route() {
    let (imported, _) = deck("paths: ['~/a/(?<path>[a-z]+)']", "").expect("it converts");
    assert!(!is_closed(&imported));
    assert_has(&imported, &["x-forwarded-path cannot be derived", "/{stripped}"]);
}

#[test]
fn requests_are_buffered_unless_the_route_streams() {
    for (keys, is_buffered) in [("", true), ("request_buffering: false", false), ("protocols: [grpc]", false)]
    {
        let (imported, _) = deck(&format!("paths: [/a], {keys}"), "").expect("it converts");
        assert_eq!(imported.text.contains("request_buffering: true"), is_buffered, "{keys}");
    }
}

#[test]
fn the_grpc_web_plugin_is_converted_unless_it_transcodes() {
    let import = |config: &str| {
        let route = format!("{{name: r, paths: [/a/], plugins: [{{name: grpc-web, config: {{{config}}}}}]}}");
        let services = format!("services: [{{name: s, url: 'grpc://s.test:50051', routes: [{route}]}}]");
        kong::import(&file(&format!("_format_version: '3.0'\n{services}"))).expect("it converts").0
    };
    let strips =
        |imported: &Imported| imported.text.contains("strip_prefix") || imported.text.contains("rewrite:");

    let imported = import("proto: null, allow_origin_header: 'https://app.example'");
    assert_has(&imported, &["grpc_web: true", "https://app.example"]);
    assert!(!is_closed(&imported) && !strips(&imported), "{}", imported.text);
    assert!(strips(&import("pass_stripped_path: true")));
    assert!(is_closed(&import("proto: users.proto")));
}

#[test]
fn a_match_that_cannot_be_expressed_is_widened_and_closed() {
    for (route, widened) in [
        ("paths: ['~/api(?!/open)']", "{path: /api}"),
        ("paths: ['~/a;v=1']", "{path: /a}"),
        ("paths: ['~/a|/b']", "{path: /}"),
        ("paths: [/a], hosts: ['shop.*']", "{path: /a}"),
        ("paths: [/a], snis: [a.test]", "{path: /a}"),
        ("paths: [/a], plugin: [{name: key-auth}]", "{path: /a}"),
        ("hosts: ['a.test:8443']", "{path: /, hosts: [a.test]}"),
        (r#"expression: 'http.path ^= "/a" && http.method == "GET"'"#, "{path: /a}"),
        (r#"expression: 'http.path ^= "/a" || http.path ^= "/b"'"#, "{path: /}"),
    ] {
        let (imported, _) = deck(route, "").expect(route);
        assert!(is_closed(&imported), "{route}");
        assert_has(&imported, &[widened]);
    }
}

#[test]
fn input_that_could_hide_a_plugin_is_an_error() {
    for more in [
        "Plugins: [{name: key-auth}]",
        "plugins: {name: key-auth}",
        "plugins: [{name: key-auth, route: other}]",
        "plugins: [{name: cors, name: key-auth}]",
        "plugins: [{name: acl, config: {deny: ['${{ env \"DECK_GROUP\" }}']}}]",
        "plugins: [{name: rate-limiting, config: {minute: 010}}]",
    ] {
        let error = deck("paths: [/a]", more).err().expect(more).to_string();
        assert!(error.starts_with("in.yaml:3:"), "{error}");
    }
}

#[test]
fn a_plugin_that_closes_several_routes_is_one_warning() {
    let (imported, _) = deck("paths: [/a, /b, /c]", "plugins: [{name: my-auth}]").expect("it converts");

    let warnings = Vec::from_iter(imported.warnings.iter().filter(|it| it.message.contains("my-auth")));
    assert!(warnings.len() == 1 && warnings[0].message.contains("Routes \"r\", "), "{warnings:?}");
}

#[test]
fn a_limit_by_header_warns_of_requests_without_it() {
    let imported =
        with_plugins("{name: rate-limiting, config: {hour: 5, limit_by: header, header_name: x-c}}", "");
    assert_has(&imported, &["{header: x-c}", "Requests without the header share one limit"]);
}

#[test]
fn a_limit_by_consumer_keeps_its_key_beside_a_plugin_that_may_authenticate() {
    let consumers = "consumers:
- {username: a, keyauth_credentials: [{key: k3y}], plugins: [{name: rate-limiting, config: {minute: 77}}]}
- {username: b, plugins: [{name: rate-limiting, config: {minute: 88}}]}";
    for (limit_by, key) in [("consumer", "{key: tenant, limit: 5"), ("credential", "{key: client, limit: 5")]
    {
        let limit = format!("{{name: rate-limiting, config: {{minute: 5, limit_by: {limit_by}}}}}");
        let imported = with_plugins(&format!("{{name: openid-connect}}, {limit}"), consumers);

        assert!(is_closed(&imported) && !imported.text.contains("key: address"), "{}", imported.text);
        assert_has(&imported, &[key, "minute: 77", "may authenticate", "no credential of its consumer"]);
    }
}

#[test]
fn a_limit_by_consumer_on_a_public_route_says_that_it_counts_by_address() {
    for (limit_by, has_warning) in [("consumer", true), ("credential", true), ("ip", false)] {
        let limit = format!("{{name: rate-limiting, config: {{minute: 5, limit_by: {limit_by}}}}}");
        let imported = with_plugins(&limit, "");

        assert_has(&imported, &["{key: address, limit: 5"]);
        assert_eq!(imported.warnings.iter().any(|it| it.message.contains("counts by address")), has_warning);
    }
}

#[test]
fn services_without_a_name_do_not_share_a_limit_by_service() {
    let source = "_format_version: '3.0'
services: [{url: 'http://a.test', routes: [{paths: [/a]}]}, {url: 'http://b.test', routes: [{paths: [/b]}]}]
plugins: [{name: rate-limiting, config: {minute: 5, limit_by: service}}]";
    let text = kong::import(&file(source)).expect("it converts").0.text;

    assert_eq!(config::gateway::parse(&text).expect("it is valid").value.quotas.len(), 2, "{text}");
}

#[test]
fn a_limit_fails_open_unless_kong_would_fail_without_its_store() {
    for (config, fails_open) in [
        ("policy: redis", true),
        ("policy: local, fault_tolerant: false", true),
        ("policy: redis, fault_tolerant: false", false),
    ] {
        let text = with_plugins(&format!("{{name: rate-limiting, config: {{hour: 5, {config}}}}}"), "").text;
        let imported = config::gateway::parse(&text).expect("it is valid").value;
        assert_eq!(imported.routes_failing_closed().count(), usize::from(!fails_open), "{text}");
        assert_eq!(text.contains("rate_limits: whole"), fails_open, "{text}");
    }
}

#[test]
fn a_limit_warns_of_its_header_names_unless_kong_hides_them() {
    for is_hidden in [false, true] {
        let plugin =
            format!("{{name: rate-limiting, config: {{hour: 5, hide_client_headers: {is_hidden}}}}}");
        let warnings = with_plugins(&plugin, "").warnings;
        assert_eq!(warnings.iter().any(|note| note.message.contains("Remaining-Minute")), !is_hidden);
    }
}

#[test]
fn a_limit_by_address_has_the_windows_of_kong() {
    let global = "plugins: [{name: rate-limiting, config: {hour: 9}}]";
    let imported =
        with_plugins("{name: rate-limiting, config: {second: 10, minute: 10, year: 1200}}", global);
    assert_has(
        &imported,
        &[
            "{key: address, limit: \"10/s\"}",
            "{key: address, limit: 10, period: minute}",
            "{key: address, limit: 1200, period: year}",
        ],
    );
    assert!(!imported.text.contains("hour"), "the route's plugin replaces the global one");
}

#[test]
fn an_acl_selects_issuers_and_no_secret_is_printed() {
    let consumers = "consumers:
- {username: a, jwt_secrets: [{key: ka, secret: hush}], acls: [{group: staff}]}
- {username: b, jwt_secrets: [{key: kb, secret: hush}, {key: kc, secret: hush}]}";
    let limited = "{name: jwt}, {name: rate-limiting, config: {day: 5}}";
    let imported = with_plugins(&format!("{limited}, {{name: acl, config: {{allow: [staff]}}}}"), consumers);
    assert_has(&imported, &["issuers: [a]", "JWT_SECRET_A"]);
    assert!(!is_closed(&imported) && !format!("{imported:?}").contains("hush"));
    assert!(is_closed(&with_plugins(limited, consumers)), "b would get the limit twice");
}

#[test]
fn placeholders_and_the_keys_of_restricted_consumers_are_left_out() {
    let consumers = "consumers:
- {username: a, keyauth_credentials: [{key: $KEY}, {key: '{vault://env/key}'}, {key: 0012}]}
- {username: b, keyauth_credentials: [{key: blocked}], plugins: [{name: request-termination}]}";
    let (_, keys) = deck("paths: [/a]", consumers).expect("it converts");
    assert_eq!(Vec::from_iter(keys.iter().map(|key| key.secret.as_str())), ["0012"]);
}

#[test]
fn a_termination_without_a_message_is_a_maintenance_page() {
    let imported = with_plugins("{name: request-termination}", "");

    assert_has(&imported, &["Service unavailable"]);
}

#[test]
fn of_two_equal_routes_the_restricted_one_wins() {
    let twin = "routes: [{name: twin, service: s, paths: [/a], plugins: [{name: key-auth}]}]";
    assert_has(
        &with_plugins("", twin),
        &["name: twin\n    match: {path: /a}\n    priority: 1", "the same precedence"],
    );
}

#[test]
fn a_file_of_kong_2_is_matched_like_its_router() {
    let text = "_format_version: '1.1'
services:
- url: http://s.test
  routes:
  - {name: open, paths: [/]}
  - {name: staff, hosts: ['*.a.test'], plugins: [{name: key-auth}]}
  - {name: beta, headers: {x: [a, '~*b']}}";
    let (imported, _) = kong::import(&file(text)).expect("it converts");
    let mut routes = config::gateway::parse(&imported.text).expect("it is valid").value.routes;
    routes.sort_by_key(|route| route.priority);
    assert_eq!(Vec::from_iter(routes.iter().map(|route| route.name.as_str())), ["open", "beta", "staff"]);
    assert!(!imported.text.contains("(?:b)"), "{}", imported.text);
}

#[test]
fn a_descriptor_keeps_its_spelling_and_a_misplaced_key_is_an_error() {
    let import = |descriptor: &str| {
        envoy::import(&file(&format!("domain: d\ndescriptors: [{{key: k, {descriptor}}}]")), &[])
    };
    assert_has(&import("value: True").expect("it converts"), &["value: \"True\""]);
    for descriptor in [
        "ratelimit: {unit: day, requests_per_unit: 1}",
        "unit: day",
        "rate_limit: {unit: days, requests_per_unit: 1}",
        "rate_limit: {unit: day, requests_per_unit: -1}",
        "rate_limit: {unit: day, unlimited: true}",
        "descriptors: [{key: a}, {key: a}]",
    ] {
        assert!(import(descriptor).expect_err(descriptor).to_string().starts_with("in.yaml:2:"));
    }
}

const PRICES: &str = include_str!("../../tests/data/import/prices.json");

#[test]
fn prices_are_per_million_and_the_rest_is_named() {
    let imported = litellm::import(&file(PRICES), None, &[], |_| None).expect("it converts");
    assert_has(
        &imported,
        &[
            "per_million: {input: 0.4, output: 10.0, cache_read: 0.04}",
            "{above_input_tokens: 200000, per_million: {input: 0.8, output: 10.0}}",
            "{tier: priority, per_million: {input: 1.0, output: 20.0}}",
            "{web_search: 0.03}",
            "\n  small:",
            "warning: large.input_cost_per_second:",
            "warning: unpriced:",
            "warning: painter:",
        ],
    );
}

#[test]
fn a_model_list_keeps_its_accounts_prices_and_fallbacks() {
    let list = include_str!("../../tests/data/import/litellm.yaml");
    let environment = |name: &str| (name == "SMALL_URL").then(|| "http://small.test/v1".to_owned());
    let imported = litellm::import(&file(list), Some(&file(PRICES)), &[], environment).expect("it converts");
    assert_has(
        &imported,
        &[
            "fallbacks: [deployment-2/smart, cheap]",
            "provider_model: my-deployment",
            "{env: MAIN_KEY}",
            "{input: 0.05, output: 0.2, cache_read: 0.05}",
            "unit: USD",
            "endpoints: \"http://small.test\"",
            "model_list[0].litellm_params.rpm:",
            "The API of bedrock is not supported",
            "router_settings.fallbacks[0].smart[0]:",
        ],
    );
    assert!(!format!("{imported:?}").contains("a-literal-secret"));
    let guarded = file(&format!("{list}guardrails: [{{guardrail_name: pii}}]"));
    assert!(is_closed(&litellm::import(&guarded, None, &[], |_| None).expect("it converts")));
}

#[test]
fn a_restriction_of_litellm_closes_the_route() {
    let list = "model_list: [{model_name: a, litellm_params: {model: openai/a}}]";
    for (settings, expected) in [
        ("general_settings: {allowed_ips: [10.0.0.1]}", true),
        ("litellm_settings: {callbacks: [langfuse, hide_secrets]}", true),
        ("litellm_settings: {callbacks: [langfuse]}", false),
    ] {
        let imported = litellm::import(&file(&format!("{list}\n{settings}")), None, &[], |_| None);
        assert_eq!(is_closed(&imported.expect("it converts")), expected, "{settings}");
    }
}

fn workspace(name: &str) -> SourceFile {
    file(&format!(
        "_format_version: '3.0'
_workspace: {name}
services: [{{name: s, url: 'http://s.test', routes: [{{name: r, paths: [/a]}}]}}]
plugins: [{{name: key-auth}}]
consumers: [{{username: ann, keyauth_credentials: [{{key: a-key-of-more-than-20-bytes}}]}}]"
    ))
}

#[test]
fn a_workspace_requires_a_scope_that_only_its_keys_have() {
    for (converted, scope) in [
        (kong::import(&workspace("shop")), "workspace!shop"),
        (kong::import(&workspace("default")), "workspace!default"),
        (kong::import_isolated(&workspace("null")), "workspace!default"),
    ] {
        let (imported, keys) = converted.expect("it converts");
        assert!(!is_closed(&imported));
        assert_has(&imported, &[&format!("scopes: [{scope:?}]")]);
        assert_eq!(keys[0].scopes, [scope]);
    }
}

#[test]
fn a_file_without_a_workspace_accepts_every_stored_key() {
    let (imported, keys) = kong::import(&workspace("null")).expect("it converts");
    assert!(keys[0].scopes.is_empty() && !imported.text.contains("scopes"));
}

#[test]
fn a_partial_file_opens_no_route_that_a_global_plugin_may_protect() {
    let tags = "_info: {select_tags: [shop]}";
    assert!(is_closed(&with_plugins("", tags)));
    assert!(!is_closed(&with_plugins("{name: key-auth}", tags)));
}

const ANONYMOUS: &str = "{name: key-auth, config: {anonymous: guest}}";

#[test]
fn an_anonymous_consumer_makes_the_credential_optional_and_keeps_its_limit() {
    let plugins = format!("{ANONYMOUS}, {{name: rate-limiting, config: {{second: 50}}}}");
    let own_limit = "[{name: rate-limiting, config: {second: 2, limit_by: ip}}]";
    for (own, tokens, key) in [("[]", 50, Vec::new()), (own_limit, 2, vec![config::quota::KeyPart::Address])]
    {
        let imported = with_plugins(&plugins, &format!("consumers: [{{username: guest, plugins: {own}}}]"));
        assert_has(
            &imported,
            &["optional: true", "!caller.authenticated", "{anonymous}", "invalid credential"],
        );

        let document = config::gateway::parse(&imported.text).expect("it is valid").value;
        let route = document.anonymous_variant(&document.routes[0]);
        let [charge] = &route.charges[..] else { panic!("{}", imported.text) };
        let quota = document.quota(charge.quota.as_str()).expect("it is defined");
        assert_eq!(quota.limit.rate().map(|rate| rate.tokens), Some(tokens));
        assert_eq!(quota.key, key);
    }
}

#[test]
fn an_anonymous_consumer_that_kong_may_reject_opens_no_route() {
    for (acl, consumer) in [
        ("", "{username: guest, plugins: [{name: request-termination}]}"),
        (", {name: acl, config: {allow: [staff]}}", "{username: guest}"),
        ("", "{username: other}"),
    ] {
        let imported = with_plugins(&format!("{ANONYMOUS}{acl}"), &format!("consumers: [{consumer}]"));
        assert!(!imported.text.contains("optional"), "{}", imported.text);
        assert_has(&imported, &["a request without a credential gets 401"]);
    }
}
