//! Writes a gateway configuration as YAML that [`crate::gateway::parse`] reads back.
//!
//! The writer walks the canonical JSON along the declarations of the keys, so a new key of an existing kind
//! needs no code here. Published keys, secret fingerprints and the rules of time zones are left out, because
//! nodes fill them in.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::Deserialize;
use serde_json::{Map, Value, json};

use crate::amount::Unit;
use crate::configuration::{self, GatewayConfiguration};
use crate::cost::Cost;
use crate::expressions::Rule;
use crate::gateway::describe_provider;
use crate::period::PeriodKind;
use crate::printable;
use crate::quota::{LimitValue, OnQuorumLoss};
use crate::route::Route;
use crate::route_defaults::DefaultKey;
use crate::section::Section;
use crate::shape::{Key, Presence, Shape};
use crate::units::{parse_duration, show_duration, show_size};
use crate::upstream::{Endpoint, Protocol, Upstream};

/// The keys whose default depends on `quorum_loss` or on an upstream's `protocol`.
const INHERITED_KEYS: [&str; 3] = ["serve_stale_for", "on_quorum_loss", "tunnel_idle_timeout"];

/// The configuration as a YAML file, without the values that equal their defaults.
pub fn to_yaml(configuration: &GatewayConfiguration) -> String {
    let mut canonical = json!(without_implied_values(configuration));
    omit_quorum_loss_defaults(&mut canonical, configuration.serve_for());
    write_tcp_idle_timeouts(&mut canonical, configuration);

    let mut yaml = String::new();
    for key in configuration::keys() {
        let value = &canonical[key.name];
        // Only some configurations may omit their routes.
        if key.name != "routes" && is_omitted(value, &key) {
            continue;
        }

        let items = value.as_array().map_or(&[][..], Vec::as_slice);
        match &key.shape {
            Shape::Map { value: section, .. } if !items.is_empty() => {
                yaml += &format!("{}:\n", key.name);
                for item in items {
                    let name = item.get("name").unwrap_or(&item["id"]).as_str().unwrap_or_default();
                    let lines = entries(item, section);
                    let separator = if lines.is_empty() { " {}" } else { "\n    " };
                    yaml += &format!("  {}:{separator}{}\n", string(name), lines.join("\n    "));
                }
            }
            Shape::List { item: section, .. } if !items.is_empty() => {
                yaml += &format!("{}:\n", key.name);
                for item in items {
                    yaml += &format!("  - {}\n", entries(item, section).join("\n    "));
                }
            }
            Shape::Map { .. } => yaml += &format!("{}: {{}}\n", key.name),
            shape => yaml += &format!("{}: {}\n", key.name, flow(value, shape)),
        }
    }
    yaml
}

/// The effective values of the keys that `route` can inherit, by key, each as one line of YAML.
pub fn inheritable_settings(route: &Route) -> BTreeMap<&'static str, String> {
    let lines = entries(&json!(route), &Shape::Section(Route::keys()));
    let value = |key: &str| lines.iter().find_map(|line| line.strip_prefix(key)?.strip_prefix(": "));
    DefaultKey::WORDS.into_iter().filter_map(|(key, _)| Some((key, value(key)?.to_owned()))).collect()
}

/// A rule as the value that a file would have.
pub fn rule_value(rule: &Rule) -> Value {
    let mut value = json!(rule);
    if let Some(retry_after) = rule.response().and_then(|response| response.retry_after) {
        value["retry_after"] = show_duration(retry_after).into();
    }
    value
}

/// The value of one key of `route`, as one line of YAML without secrets. `None`: the key is absent, or has
/// its default.
pub fn route_setting(route: &Route, key: &str) -> Option<String> {
    let mut keys = Route::keys();
    keys.retain(|declared| declared.name == key);

    let mut canonical = json!(route);
    if let Some(users) = canonical.pointer_mut("/access/Token/basic_auth/users") {
        *users = json!(["(redacted)"]);
    }
    if let Some(Value::Object(headers)) = canonical.pointer_mut("/permission/headers") {
        headers.values_mut().for_each(|value| *value = json!("(redacted)"));
    }

    let line = entries(&canonical, &Shape::Section(keys)).pop()?;
    Some(line.split_once(": ")?.1.to_owned())
}

/// Omits the inherited values, the costs and the billing defaults that parsing fills in.
fn without_implied_values(configuration: &GatewayConfiguration) -> GatewayConfiguration {
    let mut copy = configuration.clone();
    copy.omit_billing_defaults();
    if let Some(defaults) = &configuration.route_defaults {
        let sends_headers =
            !defaults.headers.request.set.is_empty() || !defaults.headers.request.add.is_empty();
        let upstreams = Vec::from_iter(configuration.upstreams.iter().map(Section::partial));
        for (route, original) in copy.routes.iter_mut().zip(&configuration.routes) {
            defaults.remove_from(route);
            // A file must spell out the request headers that a provider gets.
            if sends_headers && describe_provider(&original.partial(), &upstreams).is_some() {
                route.headers.request = original.headers.request.clone();
            }
        }
    }
    for charge in copy.routes.iter_mut().flat_map(|route| &mut route.charges) {
        let unit = configuration.quota(charge.quota.as_str()).map(|quota| quota.unit);
        if charge.cost == Cost::ONE && unit == Some(Unit::Requests) {
            charge.cost = Cost::default();
        }
    }
    copy
}

/// Omits the values of [`INHERITED_KEYS`] that routes and quotas would get anyway.
fn omit_quorum_loss_defaults(canonical: &mut Value, serve_for: Duration) {
    let on_quorum_loss = if serve_for.is_zero() { OnQuorumLoss::Deny } else { OnQuorumLoss::LocalShare };
    for (section, pointer, default) in [
        ("routes", "/access/Token/serve_stale_for", json!(serve_for)),
        ("quotas", "/on_quorum_loss", json!(on_quorum_loss)),
    ] {
        let items = canonical[section].as_array_mut().into_iter().flatten();
        // Credit that only inherits a local share causes a warning.
        let items = items.filter(|item| serve_for.is_zero() || item["period"] != json!(PeriodKind::Never));
        for value in items.filter_map(|item| item.pointer_mut(pointer)).filter(|value| **value == default) {
            *value = Value::Null;
        }
    }
}

/// The canonical form omits the `tunnel_idle_timeout` of HTTP, but a file omits that of its protocol.
fn write_tcp_idle_timeouts(canonical: &mut Value, configuration: &GatewayConfiguration) {
    let items = canonical["upstreams"].as_array_mut().into_iter().flatten();
    for (item, upstream) in items.zip(&configuration.upstreams) {
        if upstream.protocol == Protocol::Tcp {
            let timeout = upstream.tunnel_idle_timeout;
            item["tunnel_idle_timeout"] =
                if timeout == Upstream::TCP_IDLE_TIMEOUT { Value::Null } else { json!(timeout) };
        }
    }
}

fn is_omitted(value: &Value, key: &Key) -> bool {
    let is_empty = match value {
        // For these two, an empty list differs from the default.
        Value::Array(items) => items.is_empty() && !matches!(key.name, "refund_on" | "models"),
        Value::Object(map) => map.is_empty() && matches!(key.shape, Shape::Map { .. }),
        _ => false,
    };
    value.is_null() || (is_empty && !matches!(key.presence, Presence::Required))
}

/// `key: value` for each key of a section, in the order of their declaration.
fn entries(section: &Value, shape: &Shape) -> Vec<String> {
    let (Value::Object(canonical), Shape::Section(keys)) = (section, shape) else { return Vec::new() };
    let fields = file_fields(canonical);
    let entry = |key: &Key| {
        let value = fields.get(key.name).filter(|value| !is_omitted(value, key))?;
        let written = flow(value, &key.shape);
        let is_same =
            |text: &str| text == written || parse_duration(text).is_ok_and(|it| show_duration(it) == written);
        let is_default = matches!(key.presence, Presence::Default(default) if is_same(default));
        (!is_default || INHERITED_KEYS.contains(&key.name)).then(|| format!("{}: {written}", key.name))
    };
    keys.iter().filter_map(entry).collect()
}

/// The fields of a section under the keys that a file uses. Lists every field whose canonical form has
/// another structure.
fn file_fields(canonical: &Map<String, Value>) -> Map<String, Value> {
    let mut fields = Map::new();
    for (name, value) in canonical {
        let has = |inner: &str| value.get(inner).is_some();
        let (name, value) = match name.as_str() {
            "share" if canonical.contains_key("within") => ("target", value.clone()),
            "access" => ("access", value.get("Token").cloned().unwrap_or_else(|| json!("public"))),
            "key" if *value == json!([]) => ("key", json!("all")),
            "limit" if value.is_string() && !canonical.contains_key("period") => {
                ("concurrent", value.clone())
            }
            "time_zone" if has("rule") => ("time_zone", value["name"].clone()),
            "material" if has("Secret") => ("secret", value["Secret"]["source"].clone()),
            "material" if has("PublicPem") => ("public_key", json!({"pem": value["PublicPem"]})),
            "material" => ("public_key", json!({"file": value["PublicFile"]})),
            "endpoints" | "drained" => (name.as_str(), endpoints(value, canonical)),
            // The new path of a rewrite or redirect, and the client certificate of an upstream.
            "path" | "client" if ["path", "prefix", "certificate"].into_iter().any(has) => {
                fields.extend(value.as_object().cloned().unwrap_or_default());
                continue;
            }
            // Only a match has `methods`, and its template stays below `path`.
            "path" if has("template") && !canonical.contains_key("methods") => {
                ("template", value["template"].clone())
            }
            name => (key_name(name), value.clone()),
        };
        fields.insert(snake_case(name), value);
    }
    fields
}

/// The key that a file uses for a field of the canonical JSON.
fn key_name(field: &str) -> &str {
    match field {
        "charges" => "quotas",
        "last_good_for" | "stale_for" => "stale_if_error",
        "matches" => "match",
        "objectives" => "slo",
        "otherwise" => "default",
        "permission" => "forward_auth",
        "resolve_every" => "dns_refresh_interval",
        "retries_share" => "retry_budget",
        "share" => "percentage",
        "tell_upstream" => "identity_headers",
        "within" => "threshold",
        field => field,
    }
}

fn endpoints(canonical: &Value, upstream: &Map<String, Value>) -> Value {
    let scheme = if upstream.get("protocol") == Some(&json!(Protocol::Tcp)) {
        ""
    } else if upstream.contains_key("tls") {
        "https://"
    } else {
        "http://"
    };
    let write = |Endpoint { host, port, weight, is_standby, zone }| {
        let url = match host {
            host if Endpoint::is_service(&host) => format!("{scheme}{host}"),
            host if host.contains(':') => format!("{scheme}[{host}]:{port}"),
            host => format!("{scheme}{host}:{port}"),
        };
        if weight == 1 && !is_standby && zone.is_none() {
            return json!(url);
        }
        json!({"url": url, "weight": weight, "backup": is_standby, "zone": zone})
    };
    Vec::<Endpoint>::deserialize(canonical).unwrap_or_default().into_iter().map(write).collect()
}

/// A value on one line.
fn flow(value: &Value, shape: &Shape) -> String {
    match (value, shape) {
        (_, Shape::Named("limit", _)) => {
            LimitValue::deserialize(value).map_or_default(|limit| limit.to_string())
        }
        (_, Shape::Named(_, shape)) => flow(value, shape),
        (_, Shape::Either(forms)) => match forms.iter().find(|form| accepts(form, value)) {
            Some(form) => flow(value, form),
            None => value.to_string(),
        },
        (_, Shape::Duration(..)) => show_duration(Duration::deserialize(value).unwrap_or_default()),
        (Value::Number(bytes), Shape::Size(..)) => show_size(bytes.as_u64().unwrap_or_default()),
        (Value::String(number), Shape::Decimal) => number.clone(),
        (Value::Object(_), Shape::Section(_)) => format!("{{{}}}", entries(value, shape).join(", ")),
        (Value::Object(map), Shape::Map { value: shape, .. }) => {
            let entry =
                |(name, value): (&String, &Value)| format!("{}: {}", string(name), flow(value, shape));
            format!("{{{}}}", map.iter().map(entry).collect::<Vec<_>>().join(", "))
        }
        (Value::Array(items), Shape::List { item: shape, .. }) => {
            format!("[{}]", items.iter().map(|item| flow(item, shape)).collect::<Vec<_>>().join(", "))
        }
        (Value::Number(number), Shape::Text { rule, .. }) => {
            let number = number.as_u64().unwrap_or_default();
            if rule.starts_with("a date") { instant(number) } else { percent(number) }
        }
        // An enum variant such as `Tenant`, which the pattern lists in lower case.
        (Value::String(text), Shape::Text { pattern, .. })
            if pattern.split(['^', '(', '|', ')', '$']).any(|word| word == text.to_ascii_lowercase()) =>
        {
            string(&text.to_ascii_lowercase())
        }
        (Value::String(text), _) => string(text),
        _ => value.to_string(),
    }
}

/// Whether a value has this form, of the several that a key accepts.
fn accepts(form: &Shape, value: &Value) -> bool {
    match form {
        Shape::Named(_, form) => accepts(form, value),
        Shape::Either(forms) => forms.iter().any(|form| accepts(form, value)),
        Shape::Section(_) | Shape::Map { .. } | Shape::Duration(..) => value.is_object(),
        Shape::List { .. } => value.is_array(),
        _ => !value.is_object() && !value.is_array(),
    }
}

/// Quotes a string unless YAML reads it as the same string without quotes.
fn string(text: &str) -> String {
    let is_word = text.starts_with(|c: char| c.is_ascii_lowercase() || c == '/')
        && text.chars().all(|c| c.is_ascii_lowercase() || c.is_ascii_digit() || "-_./".contains(c));
    let is_keyword = ["true", "false", "null", "yes", "no", "on", "off", "y", "n"].contains(&text);
    if is_word && !is_keyword && text.parse::<f64>().is_err() {
        return text.to_owned();
    }
    printable::line(&json!(text).to_string()).into_owned()
}

fn snake_case(name: &str) -> String {
    let mut converted = String::new();
    for c in name.chars() {
        if c.is_ascii_uppercase() && !converted.is_empty() {
            converted.push('_');
        }
        converted.push(c.to_ascii_lowercase());
    }
    converted
}

fn percent(millionths: u64) -> String {
    let number = format!("{}.{:04}", millionths / 10_000, millionths % 10_000);
    format!("{}%", number.trim_end_matches('0').trim_end_matches('.'))
}

fn instant(unix_s: u64) -> String {
    string(&crate::date::rfc3339(unix_s * 1_000))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::gateway::parse;

    fn assert_round_trip(configuration: &GatewayConfiguration) {
        let yaml = to_yaml(configuration);
        let read = parse(&yaml).unwrap_or_else(|errors| panic!("{errors:#?}\n{yaml}"));
        assert!(read.value == *configuration, "another configuration:\n{yaml}");
    }

    #[test]
    fn every_key_of_the_first_release_round_trips() {
        assert_round_trip(&parse(include_str!("../../tests/canonical/every_key.yaml")).expect("valid").value);
        assert_round_trip(&GatewayConfiguration::default());
    }

    #[test]
    fn values_with_another_canonical_form_round_trip() {
        let text = r#"
upstreams:
  a:
    endpoints: [{url: "http://a:1", weight: 3, zone: eu}, {url: "http://b:1", backup: true}, "http://_w._tcp.c"]
    drained: ["http://a:1"]
    balance: {hash: {cookie: sid}}
    retry_budget: 100%
    health_check: {}
  "1": {endpoints: "http://d:1", balance: {hash: client}}
  "true": {endpoints: "http://e:1", balance: round-robin}
issuers:
  main:
    issuer: https://id.example
    audiences: web
    login: {client_id: web, client_secret: {env: SECRET}}
    introspection: {url: "https://id.example/i", client_id: web, client_secret: {file: s}}
quotas: {q: {key: [tenant, {claim: org}, {header: x-a}], limit: 5/s}}
teams: {pay: {upstreams: a, endpoint_networks: 10.0.0.0/8, trial_max: 10m}, shop: {}}
cors: {origins: "*"}
routes:
  - name: a
    match: {path: /a, headers: {key: "Tenant", path: {present: true}}}
    upstream: a
    access:
      issuers: main
      credential_from: [authorization, {websocket_protocol: bearer}, {query: t}]
      identity_headers: {x-tenant: tenant, x-org: {claim: org}}
    forward_auth: {upstream: "1", path: /check, copy_headers: x-user}
    idempotency_keys: {}
    slo: {availability: 99.95%}
    fallback: {status: 503, body: "a\n\u001b\u009b\u2028 # b"}
"#;

        assert_round_trip(&parse(text).expect("valid").value);
    }
}
