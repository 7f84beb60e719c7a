//! What `quorumgate check` reports about expressions: errors with their line and column, unsafe settings, and
//! warnings about valid expressions that cannot do what they are meant to.
//!
//! Lints decide by the checked tree of an expression, never by its text.

mod guards;
mod spellings;
mod visitors;

use config::access::CredentialLocation;
use config::diagnostic::{DIAGNOSTICS_MAX, Diagnostic, Position, Severity};
use config::expressions::{ExpressionKey, ExpressionSource, Rules};
use config::gateway::GatewayConfiguration;
use config::reader::nearest;
use config::route::{Charge, Route};
use config::yaml;
use expression::{CallerKind, CompileError, Expression};

use self::visitors::VisitorLint;
use super::{InvalidExpression, Programs};

/// The invalid expressions of `document`, at their positions in its source `text`.
pub fn errors(document: &GatewayConfiguration, programs: &Programs, text: &str) -> Vec<Diagnostic> {
    let in_defaults = programs.errors_in_defaults(document);
    let mut found: Vec<(String, CompileError)> = Vec::new();
    if let Some(defaults) = &document.route_defaults {
        for InvalidExpression { key, error } in in_defaults.clone() {
            found.push((format!("route_defaults.{}", source_path(&defaults.require, key)), error));
        }
    }

    for (index, route) in document.routes.iter().enumerate() {
        let own = programs.errors_in(document, route).into_iter().filter(|it| !in_defaults.contains(it));
        for InvalidExpression { key, mut error } in own {
            let mut expressions = route.expressions();
            if expressions.any(|(own, source)| own.to_string() == key && is_default(document, own, source)) {
                let section = key.split(['.', '[']).next().unwrap_or_default();
                error.help = Some(format!(
                    "this comes from `route_defaults`, so give the route its own, or \
                     `ignore_defaults: [{section}]`"
                ));
            }
            found.push((format!("routes[{index}].{}", source_path(&route.require, key)), error));
        }
        if found.len() > DIAGNOSTICS_MAX {
            break;
        }
    }
    if found.is_empty() {
        return Vec::new();
    }

    let tree = yaml::read_all(text).ok();
    let mut errors = Vec::new();
    for (path, CompileError { offset, message, help }) in found {
        let position = match &tree {
            Some(tree) => yaml::position_in_string(text, tree, &path, offset),
            None => Position::START,
        };
        errors.push(Diagnostic { help, ..Diagnostic::error(position, path, message, "") });
    }
    errors.sort_by_key(|error| (error.line, error.column));
    errors
}

/// A rule with its own response has its source one level below its `key`.
fn source_path(rules: &Rules, key: String) -> String {
    let rule = key.strip_prefix("require.").and_then(|name| rules.get(name));
    if rule.is_some_and(|rule| rule.response().is_some()) { key + ".expression" } else { key }
}

/// Without positions; see [`config::diagnostic::locate`].
pub fn warnings(document: &GatewayConfiguration, programs: &Programs) -> Vec<Diagnostic> {
    let mut warnings = Vec::new();
    if let Some(defaults) = &document.route_defaults {
        for (key, source) in defaults.expressions() {
            let Ok(program) = programs.get(key, source) else { continue };
            let path = format!("route_defaults.{key}");
            warnings.extend(unknown_plan(document, &defaults.charges, key, &program, &path));

            // The routes of the Kubernetes controller inherit it even if no route of the file does.
            if !document.routes.iter().flat_map(Route::expressions).any(|own| own == (key, source)) {
                warnings.extend(spellings::check(document, None, key, &program, &path));
            }
        }
    }

    let visitors = VisitorLint::new(document, programs);
    for (index, route) in document.routes.iter().enumerate() {
        for (key, source) in route.expressions() {
            let Ok(program) = programs.get(key, source) else { continue };
            let path = format!("routes[{index}].{key}");
            let is_own = !is_default(document, key, source);

            if let ExpressionKey::Value(name) = key
                && !document.values_used_by(route).contains(name)
            {
                if is_own {
                    let help =
                        format!("use it as {{value: {name}}} in a quota, or as {{template: \"{{{name}}}\"}}");
                    warnings.push(Diagnostic::warning_at(
                        path,
                        "No quota or template uses this value.",
                        help,
                    ));
                }
                continue;
            }

            if is_own {
                warnings.extend(unknown_plan(document, &route.charges, key, &program, &path));
            }
            warnings.extend(missing_caller(route, key, &program, &path));
            warnings.extend(service_claim_as_list(document, route, &program, &path));
            warnings.extend(hidden_credential(route, &program, &path));
            warnings.extend(guards::check(document, route, key, &program, &path));
            warnings.extend(spellings::check(document, Some(route), key, &program, &path));
            if program.reads().json && matches!(key, ExpressionKey::Rule(_)) && !route.upgrades.is_empty() {
                let sentence = "This rule reads the body, but cannot see the messages of a WebSocket.";
                warnings.push(Diagnostic::warning_at(path, sentence, "give the route `upgrades: []`"));
            }
        }
        warnings.extend(visitors.check(route, &format!("routes[{index}]")));
    }

    // Each severity has its own bound, so that warnings cannot hide an unsafe setting.
    let mut counts = [0; 2];
    warnings.retain(|finding| {
        let count = &mut counts[usize::from(finding.severity == Severity::Unsafe)];
        *count += 1;
        *count <= DIAGNOSTICS_MAX + 1
    });
    warnings
}

fn is_default(document: &GatewayConfiguration, key: ExpressionKey<'_>, source: &ExpressionSource) -> bool {
    let mut defaults = document.route_defaults.iter().flat_map(|defaults| defaults.expressions());
    defaults.any(|default| default == (key, source))
}

/// A plan that is misspelled or has been renamed never matches. That is unsafe if its tenants then pass a rule,
/// skip a quota, or pay another price.
fn unknown_plan(
    document: &GatewayConfiguration,
    charges: &[Charge],
    key: ExpressionKey<'_>,
    program: &Expression,
    path: &str,
) -> Option<Diagnostic> {
    let is_unsafe = |plan: &str| match key {
        ExpressionKey::Rule(_) => program.favors_mismatch_of_plan(plan, Some(true)),
        ExpressionKey::When(_) => program.favors_mismatch_of_plan(plan, Some(false)),
        ExpressionKey::Value(name) => {
            charges.iter().flat_map(|charge| document.values_of(charge)).any(|used| used == name)
        }
    };

    // In `caller.?plan.orValue('free') == 'free'`, the name stands for tenants without a plan. If the
    // plan `free` was renamed, its tenants must still be named.
    let is_left_behind = |name: &str| {
        let mut renamed = document.plans.iter().filter(|plan| plan.original_name().as_str() == name);
        renamed.any(|plan| !program.reads().plans.contains(plan.name.as_str()))
    };
    let means_no_plan = |name: &str| program.has_default(name) && !is_left_behind(name);

    let plans = || document.plans.iter().map(|plan| plan.name.as_str());
    let named = program.reads().plans.iter();
    let unknown = named.filter(|name| !means_no_plan(name) && plans().all(|plan| plan != name.as_str()));
    let name = unknown.rev().max_by_key(|name| is_unsafe(name))?;

    let sentence = format!("No tenant can have the plan {name:?}.");
    let help = nearest(name, plans()).unwrap_or_else(|| "define it under `plans`".to_owned());
    if is_unsafe(name) {
        return Some(Diagnostic::unsafe_at(path, sentence, help));
    }
    Some(Diagnostic::warning_at(path, sentence, help))
}

/// Warns of an expression that fails for a whole kind of the route's callers.
fn missing_caller(
    route: &Route,
    key: ExpressionKey<'_>,
    program: &Expression,
    path: &str,
) -> Option<Diagnostic> {
    // A quota's `when` can keep its values from being computed.
    if matches!(key, ExpressionKey::Value(_)) && route.charges.iter().any(|charge| charge.when.is_some()) {
        return None;
    }

    let is_rule_of_public_route =
        matches!(key, ExpressionKey::Rule(_)) && route.access.credentials().is_none();
    let rejects_visitors = program.fails_for(CallerKind::Anonymous)
        || (is_rule_of_public_route
            && program.reads().caller
            && !program.may_hold_for(CallerKind::Anonymous));

    let (sentence, help) = match route.access.required() {
        None if rejects_visitors => (
            "This expression needs a caller, but the route serves requests without a credential.",
            "require a credential in `access`, test `caller.authenticated` first, or use `ignore_defaults`",
        ),
        Some(access)
            if (access.api_keys || access.issuers.is_empty())
                && program.fails_for(CallerKind::WithoutToken) =>
        {
            (
                "This expression reads a claim, so it rejects API keys, passwords and client certificates.",
                "read `caller.tenant`, `caller.plan` or `caller.scopes`, or test the claim with `has(…)`",
            )
        }
        _ => return None,
    };
    Some(Diagnostic::warning_at(path, sentence, help))
}

/// Warns of `in` with a claim, if only an auth service can supply it.
fn service_claim_as_list(
    document: &GatewayConfiguration,
    route: &Route,
    program: &Expression,
    path: &str,
) -> Option<Diagnostic> {
    let [only] = route.access.credentials()?.issuers.as_slice() else { return None };
    if !document.issuers.iter().any(|issuer| issuer.name == *only && issuer.service.is_some()) {
        return None;
    }

    let claim = program.claim_used_as_list()?;
    let sentence = "The claims of an auth service are strings, so `in` always fails here.";
    Some(Diagnostic::warning_at(path, sentence, format!("write `caller.claims['{claim}'].split(',')`")))
}

fn hidden_credential(route: &Route, program: &Expression, path: &str) -> Option<Diagnostic> {
    let headers = &program.reads().headers;
    let is_read = |location: &CredentialLocation| match location {
        CredentialLocation::Authorization => headers.contains("authorization"),
        CredentialLocation::Header(name) => headers.contains(name),
        CredentialLocation::Cookie(name) => program.names_cookie(name),
        CredentialLocation::Query(name) => program.names_parameter(name),
        CredentialLocation::WebsocketProtocol(_) => false,
    };
    if !route.access.credentials()?.credential_locations().iter().any(is_read) {
        return None;
    }

    let sentence = "Expressions cannot read the route's credential, so it is always missing here.";
    Some(Diagnostic::warning_at(path, sentence, "read `caller.client` or `caller.authenticated`"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_claim_of_an_auth_service_used_as_a_list_gets_a_warning() {
        let service = "service: {upstream: a, path: /}";
        for (issuer, rule, count) in [
            (service, "'admin' in caller.claims['x-groups']", 1),
            (service, "'admin' in caller.claims.groups || request.method == 'GET'", 1),
            (service, "'admin' in caller.claims['x-groups'].split(',')", 0),
            ("issuer: 'https://id.example', audiences: api", "'admin' in caller.claims.groups", 0),
        ] {
            let text = format!(
                "upstreams: {{a: {{endpoints: 'http://a'}}}}\n\
                 issuers: {{own: {{{issuer}}}}}\n\
                 routes: [{{name: r, match: {{path: /}}, upstream: a, access: {{issuers: own}}, \
                 require: {{admin: {rule:?}}}}}]"
            );
            let document = config::gateway::parse(&text).expect("it is valid").value;
            let programs = Programs::compile(document.routes[0].expressions());

            assert_eq!(warnings(&document, &programs).len(), count, "{rule}");
        }
    }
}
