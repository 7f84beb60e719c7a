//! Removes the values that can be secrets from a configuration. The result is still a valid configuration,
//! because clients read its plans and quotas.

use std::collections::BTreeMap;

use crate::access::{Access, ForwardAuth, HtpasswdEntry};
use crate::action::NewPath;
use crate::configuration::GatewayConfiguration;
use crate::expressions::{ExpressionSource, NamedExpressions, Rule, Rules};
use crate::headers::{EditValue, HeaderValues, Headers, Templated};
use crate::matching::{Condition, Match};
use crate::route::{Charge, Route};
use crate::template::{HeaderTemplate, TargetTemplate};
use crate::web_url::WebUrl;

/// Stands for a value that the reader may not see.
pub const REDACTED: &str = "(redacted)";

/// A shorter path segment does not look random.
const RANDOM_BYTES_MIN: usize = 15;
/// A longer run of lower-case letters is not a word.
const WORD_BYTES_MAX: usize = 19;

/// Replaces password hashes, the header values, queries and random path segments that are sent to upstreams
/// and auth services, the values that routes match, and expressions, which may compare a header with a secret.
pub fn redact_secrets(configuration: &mut GatewayConfiguration) {
    let mut placeholders = BTreeMap::new();
    for route in &mut configuration.routes {
        redact_credentials(route);
        redact_request_headers(&mut route.headers);
        redact_rewrite(route);
        if let Some(service) = &mut route.forward_auth {
            redact_service(service);
        }
        redact_conditions(&mut route.matches, &mut placeholders);
        redact_expressions(&mut route.require, &mut route.values, &mut route.charges);
    }

    if let Some(defaults) = &mut configuration.route_defaults {
        redact_request_headers(&mut defaults.headers);
        redact_expressions(&mut defaults.require, &mut defaults.values, &mut defaults.charges);
    }

    for issuer in &mut configuration.issuers {
        if let Some(service) = &mut issuer.service {
            redact_service(service);
        }
        let introspection_url = issuer.introspection.iter_mut().map(|introspection| &mut introspection.url);
        issuer.jwks_url.iter_mut().chain(introspection_url).for_each(redact_url);
    }

    let checks = configuration.upstreams.iter_mut().filter_map(|upstream| upstream.health_check.as_mut());
    checks.filter_map(|check| check.path.as_mut()).for_each(redact_target);
}

fn redact_service(service: &mut ForwardAuth) {
    redact_values(&mut service.headers);
    redact_target(&mut service.path);
    service.context.values_mut().for_each(|value| REDACTED.clone_into(value));
}

/// Some APIs take their key in the query, and webhooks in the path.
fn redact_target(target: &mut String) {
    let (path, has_query) = target.split_once('?').map_or((target.as_str(), false), |(path, _)| (path, true));
    let segments = path.split('/').map(|segment| if looks_random(segment) { REDACTED } else { segment });
    let path = Vec::from_iter(segments).join("/");
    *target = if has_query { format!("{path}?{REDACTED}") } else { path };
}

fn redact_url(url: &mut WebUrl) {
    let mut target = url.path.clone();
    redact_target(&mut target);
    if target == url.path {
        return;
    }

    // The placeholder can make a URL too long.
    let origin = url.origin();
    let redacted = WebUrl::parse(&format!("{origin}{target}")).or_else(|_| WebUrl::parse(&origin));
    *url = redacted.expect("the origin is from a valid URL");
}

fn redact_rewrite(route: &mut Route) {
    let Some(path) = route.rewrite.as_mut().and_then(|rewrite| rewrite.path.as_mut()) else { return };
    match path {
        NewPath::Path(target) | NewPath::Prefix(target) => redact_target(target),
        NewPath::Template(template) => {
            let mut target = template.as_str().to_owned();
            redact_target(&mut target);
            // The placeholder can make a template too long, or replace its only capture.
            *path = match TargetTemplate::parse(&target) {
                Ok(template) => NewPath::Template(template),
                Err(_) => NewPath::Path(format!("/{REDACTED}")),
            };
        }
    }
}

/// Whether a path segment is long and does not consist of words, like a token, a UUID or a digest.
pub fn looks_random(segment: &str) -> bool {
    let mut words = segment.split(|char: char| !char.is_ascii_alphanumeric());
    segment.len() >= RANDOM_BYTES_MIN && !words.all(is_word)
}

/// Whether a run of letters and digits reads like `invoices`, `ListBooks`, `README`, `oauth2` or `2026`.
fn is_word(run: &str) -> bool {
    let letters = run.trim_end_matches(|char: char| char.is_ascii_digit());
    if run.len() - letters.len() > 4 || letters.contains(|char: char| char.is_ascii_digit()) {
        return false;
    }

    let is_capital = |char: char| char.is_ascii_uppercase();
    let is_acronym = letters.len() <= 8 && letters.chars().all(is_capital);
    let has_few_capitals = letters.matches(is_capital).count() <= letters.len().div_ceil(5);
    is_acronym || (has_few_capitals && letters.split(is_capital).all(|word| word.len() <= WORD_BYTES_MAX))
}

/// Replaces a route's password hashes, and the headers for its auth service. Returns whether it had any.
pub(crate) fn redact_credentials(route: &mut Route) -> bool {
    let mut is_changed = false;
    if let Access::Credential(access) = &mut route.access
        && let Some(basic_auth) = &mut access.basic_auth
    {
        basic_auth.users = vec![HtpasswdEntry::locked(REDACTED)];
        is_changed = true;
    }
    if let Some(service) = &mut route.forward_auth {
        redact_values(&mut service.headers);
        is_changed |= !service.headers.is_empty();
    }
    is_changed
}

/// Clients see the response headers anyway.
fn redact_request_headers(headers: &mut Headers) {
    redact_values(&mut headers.request.set);
    redact_values(&mut headers.request.add);
}

/// A template for `authorization` stays a template, because a literal is invalid there.
fn redact_values(values: &mut HeaderValues) {
    for (name, value) in values {
        *value = match value.template().and_then(|template| template.names().next()) {
            Some(variable) if name == "authorization" => {
                let template = HeaderTemplate::parse(&format!("{REDACTED} {{{variable}}}"));
                EditValue::Templated(Templated { template: template.expect("the name is from a template") })
            }
            _ => EditValue::Literal(REDACTED.into()),
        };
    }
}

/// Different values get different placeholders, so that no route becomes a duplicate of another.
fn redact_conditions(matches: &mut Match, placeholders: &mut BTreeMap<String, usize>) {
    let Match { headers, query, cookies, .. } = matches;
    for condition in headers.values_mut().chain(query.values_mut()).chain(cookies.values_mut()) {
        if matches!(condition, Condition::Present(_)) {
            continue;
        }
        let next = placeholders.len() + 1;
        let number = placeholders.entry(serde_json::json!(condition).to_string()).or_insert(next);
        *condition = Condition::Equal(format!("(redacted {number})"));
    }
}

fn redact_expressions(rules: &mut Rules, values: &mut NamedExpressions, charges: &mut [Charge]) {
    let conditions = charges.iter_mut().filter_map(|charge| charge.when.as_mut());
    for source in rules.values_mut().map(Rule::expression_mut).chain(values.values_mut()).chain(conditions) {
        *source = ExpressionSource::parse(REDACTED).expect("it is neither empty nor long");
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{export, gateway};

    const TEXT: &str = r#"
upstreams: {a: {endpoints: "http://127.0.0.1:1", health_check: {path: "/up?token=hunter2"}}}
issuers:
  main: {issuer: "https://id.example", audiences: [a], jwks_url: "https://id.example/keys?key=hunter2"}
route_defaults:
  headers: {request: {add: {x-default: hunter2}}}
  require: {cdn: "request.headers['x-cdn'] == 'hunter2'"}
routes:
  - name: first
    match: {path: /, headers: {x-origin: hunter2-a}, query: {key: {regex: "hunter2.*"}}}
    upstream: a
    access: {basic_auth: {users: ["ann:{SHA}hunter2AAAAAAAAAAAAAAAAAAAA="]}}
    headers: {request: {set: {x-secret: hunter2, x-signed: {template: "hunter2 {request_id}"}}}}
  - name: second
    match: {path: /, headers: {x-origin: hunter2-b}, query: {key: {regex: "hunter2.*"}}}
    upstream: a
    access: public
    rewrite: {template: "/geocode?key=hunter2"}
    forward_auth: {upstream: a, path: "/check?key=hunter2", headers: {x-gateway: hunter2}}
  - {name: hook, match: {path: /hook}, upstream: a, access: {issuers: [main]}, rewrite: {path: /services/hunter2AbCd3fGh1jK}}
  - {name: rpc, match: {path: /rpc}, upstream: a, access: public, rewrite: {prefix: /v2/hunter2AbCd3fGh1jK}}
  - name: bot
    match: {path: {template: "/bot/{call}"}}
    upstream: a
    access: public
    rewrite: {template: "/bot1:hunter2AbCd3fGh1jK/{call}"}
"#;

    #[test]
    fn a_redacted_configuration_has_no_secret_and_is_still_valid() {
        let mut configuration = gateway::parse(TEXT).expect("a valid configuration").value;
        redact_secrets(&mut configuration);

        let yaml = export::to_yaml(&configuration);
        assert!(
            !yaml.contains("hunter2") && !configuration.to_canonical_json().contains("hunter2"),
            "{yaml}"
        );
        assert_eq!(gateway::parse(&yaml).expect("it is still valid").value.routes.len(), 5);
        assert!(yaml.contains("/v2/(redacted)") && yaml.contains("/(redacted)/{call}"), "{yaml}");
    }
}
