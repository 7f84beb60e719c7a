//! A renamed key means the same under its current name and under its alias.

use std::path::Path;

use quorumgate_config::alias::spell_for_protocol;
use quorumgate_config::diff::differences;
use quorumgate_config::export::to_yaml;
use quorumgate_config::gateway::GatewayConfiguration;
use quorumgate_config::ids::UpstreamName;
use quorumgate_config::{edit, gateway, node, reference, schema};

/// Every renamed key, as `<current|old>`. Some names that the operator chose look like keys.
const GATEWAY: &str = r#"# Größe: forward_auth and permission in a comment.
upstreams:
  shop:
    endpoints: ["http://a:1", {url: "http://b:1", <backup|standby>: true}]
    <retry_budget|retries_share>: 30%
    "<dns_refresh_interval|resolve_every>": 9s
  permission: {endpoints: "http://c:1"}
issuers:
  main:
    issuer: main
    audiences: web
    introspection: {url: "https://id.example/i", client_id: web, client_secret: {file: s}, <stale_if_error|stale_for>: 1m}
flags: {share: {<percentage|share>: 5%}}
---
routes:
  - name: a
    match: {path: /a, headers: {objectives: x, slo: z}}
    partition: {by: tenant, upstreams: {otherwise: shop, default: shop}, <default|otherwise>: shop}
    access: &access {issuers: main, <identity_headers|tell_upstream>: {x-tenant: tenant}}
    <forward_auth|permission>: {upstream: permission, path: /check}
    mirror: {upstream: permission, <percentage|share>: 1%}
    <stale_if_error|last_good_for>: 10m
    flags: share
    <slo|objectives>: {latency: {<threshold|within>: 200ms, <target|share>: 99%}}
  - {name: b, match: {path: /b}, upstream: shop, access: *access}
"#;

const NODE: &str = r#"name: a
data: d
cluster: {listen: "127.0.0.1:7", plaintext: true}
https: {listen: "[::]:443", certificates: [{certificate: a, key: b}], <strict_sni|strict>: true}
access_log: {<sample_rate|share>: 5%}
traces: {url: "http://a/v1/traces", <sample_rate|share>: 7%}
alerts: [{url: "http://a/", <format|form>: slack, <min_severity|at_least>: critical}]
limits:
  <header_bytes_max|head_bytes_max>: 32KiB
  <header_timeout|head_timeout>: 3s
  <cache_bytes_max|stale_cache_bytes_max>: 1MiB
  <quota_keys_max|keys_max>: 5
  <quota_waiters_max|waiters_max>: 6
"#;

const CURRENT: usize = 0;
const OLD: usize = 1;

fn spell(template: &str, choice: usize) -> String {
    let parts = template.split(['<', '>']).map(|part| match part.split_once('|') {
        Some((current, old)) => [current, old][choice],
        None => part,
    });
    parts.collect()
}

fn parse(text: &str) -> GatewayConfiguration {
    gateway::parse(text).unwrap_or_else(|errors| panic!("{errors:#?}\n{text}")).value
}

#[test]
fn the_fixtures_use_every_alias() {
    for (template, keys) in [(GATEWAY, reference::gateway()), (NODE, reference::node())] {
        let aliases =
            keys.iter().filter_map(|key| Some((key.path.rsplit('.').next()?, key.aliases.first()?)));
        let aliases: Vec<String> = aliases.map(|(current, old)| format!("<{current}|{old}>")).collect();
        assert_eq!(aliases.len(), template.matches('|').count());
        assert!(aliases.iter().all(|alias| template.contains(alias)), "{aliases:?}");
    }
}

#[test]
fn both_spellings_are_stored_alike_under_the_old_names() {
    let json = parse(&spell(GATEWAY, CURRENT)).to_canonical_json();
    assert_eq!(json, parse(&spell(GATEWAY, OLD)).to_canonical_json());
    for key in reference::gateway() {
        // `standby` is stored as `is_standby`.
        assert!(key.aliases.iter().all(|old| json.contains(&format!("{old}\":"))), "{}: {json}", key.path);
    }
}

#[test]
fn both_spellings_give_the_same_node_file() {
    let parse = |choice| node::parse(&spell(NODE, choice), Path::new("/etc")).expect("valid");
    assert_eq!(parse(CURRENT), parse(OLD));
    assert_eq!(parse(OLD).value.limits.head_timeout.as_secs(), 3);
}

#[test]
fn a_key_that_was_renamed_twice_has_both_old_names() {
    let oldest = spell(NODE, CURRENT).replace("cache_bytes_max", "last_good_bytes_max");
    assert_eq!(node::parse(&oldest, Path::new("/etc")).expect("valid").value.limits.cache_bytes_max, 1 << 20);
}

#[test]
fn both_names_together_are_one_error() {
    let text = spell(GATEWAY, CURRENT).replace("    flags: share\n", "    last_good_for: 1m\n");
    let errors = gateway::parse(&text).expect_err("both names");
    let [error] = &errors[..] else { panic!("{errors:#?}") };
    assert_eq!(
        error.to_string(),
        "error: routes[0].stale_if_error: found both `stale_if_error` and its alias `last_good_for`, \
         expected only one of them"
    );
    assert_eq!((error.line, error.column), (23, 5));

    let text = spell(NODE, OLD).replace("form: slack", "form: slack, format: json");
    let errors = node::parse(&text, Path::new("/etc")).expect_err("both names");
    assert_eq!(errors.iter().map(|error| error.path.as_str()).collect::<Vec<_>>(), ["alerts[0].format"]);
}

#[test]
fn an_error_below_an_alias_has_its_position() {
    let text = spell(GATEWAY, OLD).replace("{upstream: permission, path", "{upstream: missing, path");
    let errors = gateway::parse(&text).expect_err("no such upstream");
    let places: Vec<_> = errors.iter().map(|error| (error.path.as_str(), error.line, error.column)).collect();
    assert_eq!(places, [("routes[0].forward_auth.upstream", 20, 28)]);
}

#[test]
fn a_diff_ignores_the_spelling() {
    let old = spell(GATEWAY, OLD);
    let current = spell(GATEWAY, CURRENT);
    assert_eq!(differences(&old, &current), Ok(Vec::new()));
    let changes = differences(&old, &current.replace("10m", "5m")).expect("valid");
    assert_eq!(changes.iter().map(|it| it.path.as_str()).collect::<Vec<_>>(), ["routes.a.stale_if_error"]);
}

#[test]
fn protocol_checks_and_edits_treat_both_spellings_alike() {
    let shop = UpstreamName::parse("shop").expect("a name");
    for choice in [CURRENT, OLD] {
        let text = spell(GATEWAY, choice);
        assert_eq!(parse(&text).keys_newer_than(2), ["slo"]);
        assert_eq!(parse(&text).keys_newer_than(3), [""; 0]);
        let drained = edit::drain(&text, &shop, &["http://a:1".to_owned()]).expect("editable");
        assert_eq!(edit::drain(&drained, &shop, &[]), Some(text));
    }
}

#[test]
fn a_stored_revision_is_exported_with_the_current_names() {
    let configuration = parse(&spell(GATEWAY, OLD));
    let yaml = to_yaml(&configuration);
    assert!(yaml.contains("forward_auth: ") && !yaml.contains("tell_upstream"), "{yaml}");
    assert_eq!(parse(&yaml), configuration);
    let respelled = spell_for_protocol(&yaml, 3).expect("generated YAML can be respelled");
    assert!(respelled.contains("tell_upstream: ") && !respelled.contains("forward_auth"), "{respelled}");
}

#[test]
fn the_source_gets_the_old_names_while_older_nodes_may_be_members() {
    for newline in ["\n", "\r\n"] {
        let current = spell(GATEWAY, CURRENT).replace('\n', newline);
        let old = spell(GATEWAY, OLD).replace('\n', newline);
        assert_eq!(spell_for_protocol(&current, 3).as_deref(), Some(old.as_str()));
        assert_eq!(spell_for_protocol(&old, 3).as_deref(), Some(old.as_str()));
        assert_eq!(spell_for_protocol(&current, 4).as_deref(), Some(current.as_str()));
    }
}

#[test]
fn a_source_is_not_respelled_if_that_would_change_its_meaning() {
    // The anchor is a section in one place, and a map of header names in another.
    let text = r#"upstreams: {u: {endpoints: "http://a"}}
flags: {f: &shared {percentage: 5%}}
routes: [{name: r, match: {path: /, headers: *shared}, upstream: u, access: public, flags: f}]
"#;
    parse(text);
    assert_eq!(spell_for_protocol(text, 3), None);
}

#[test]
fn the_schemas_accept_either_name_but_not_both() {
    let is_valid = |schema, text: &str| {
        let value = serde_saphyr::from_str(&text.replace("---\n", "")).expect("YAML");
        jsonschema::is_valid(&schema, &value)
    };
    for choice in [CURRENT, OLD] {
        assert!(is_valid(schema::gateway(), &spell(GATEWAY, choice)));
        assert!(is_valid(schema::node(), &spell(NODE, choice)));
    }
    let current = spell(GATEWAY, CURRENT);
    assert!(!is_valid(schema::gateway(), &current.replace("flags: share", "last_good_for: 1m")));
    assert!(!is_valid(schema::gateway(), &current.replace("threshold: 200ms, ", "")), "it is required");
}
