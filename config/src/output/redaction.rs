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

/// Stands for a value that the reader may not see.
pub const REDACTED: &str = "(redacted)";

/// Replaces password hashes, the header values and queries that are sent to upstreams and auth services, the
/// values that routes match, and expressions, which may compare a header with a secret.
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

    for service in configuration.issuers.iter_mut().filter_map(|issuer| issuer.service.as_mut()) {
        redact_service(service);
    }

    let checks = configuration.upstreams.iter_mut().filter_map(|upstream| upstream.health_check.as_mut());
    checks.filter_map(|check| check.path.as_mut()).for_each(redact_query);
}

fn redact_service(service: &mut ForwardAuth) {
    redact_values(&mut service.headers);
    redact_query(&mut service.path);
    service.context.values_mut().for_each(|value| REDACTED.clone_into(value));
}

/// Some APIs take their key in the query.
fn redact_query(target: &mut String) {
    if let Some((path, _)) = target.split_once('?') {
        *target = format!("{path}?{REDACTED}");
    }
}

fn redact_rewrite(route: &mut Route) {
    let Some(path) = route.rewrite.as_mut().and_then(|rewrite| rewrite.path.as_mut()) else { return };
    let NewPath::Template(template) = &*path else { return };

    let mut target = template.as_str().to_owned();
    redact_query(&mut target);
    // The placeholder can make a template too long.
    *path = match TargetTemplate::parse(&target) {
        Ok(template) => NewPath::Template(template),
        Err(_) => NewPath::Path("/redacted".to_owned()),
    };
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
        assert_eq!(gateway::parse(&yaml).expect("it is still valid").value.routes.len(), 2);
    }
}
