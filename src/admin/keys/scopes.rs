//! Validates the scopes of an API key, and finds those that have no effect. Pure.

use std::collections::BTreeSet;

use config::access::{CredentialAccess, parse_scope};
use config::gateway::GatewayConfiguration;
use config::reader::nearest;
use router::policy::expressions::Programs;
use state::view::View;

use crate::known_tenants::end;

/// These two keep a key's Raft log entry small.
const SCOPES_MAX: usize = 64;
const SCOPES_BYTES_MAX: usize = 4 << 10;
/// An import can have thousands of scopes.
const WARNINGS_MAX: usize = 10;

#[derive(Debug, thiserror::Error)]
pub(crate) enum InvalidScopes {
    #[error(
        "A key may have at most {SCOPES_MAX} scopes with {SCOPES_BYTES_MAX} bytes in total. This one has \
         {count} with {bytes} bytes."
    )]
    TooMany { count: usize, bytes: usize },
    #[error("The scope {scope:?} is not valid: expected {expected}.")]
    Syntax { scope: String, expected: String },
}

/// Validates, sorts and deduplicates.
pub(crate) fn normalize_scopes(mut scopes: Vec<String>) -> Result<Vec<String>, InvalidScopes> {
    let bytes: usize = scopes.iter().map(String::len).sum();
    if scopes.len() > SCOPES_MAX || bytes > SCOPES_BYTES_MAX {
        return Err(InvalidScopes::TooMany { count: scopes.len(), bytes });
    }
    for scope in &scopes {
        parse_scope(scope).map_err(|error| InvalidScopes::Syntax {
            scope: scope.clone(),
            expected: error.expected.to_string(),
        })?;
    }
    scopes.sort_unstable();
    scopes.dedup();
    Ok(scopes)
}

/// A warning for each scope that no route names. An upstream or a contract may still use it.
pub(crate) fn warnings<'s>(view: &View, scopes: impl IntoIterator<Item = &'s String>) -> Vec<String> {
    let scopes: BTreeSet<&str> = scopes.into_iter().map(String::as_str).collect();
    if scopes.is_empty() {
        return Vec::new();
    }
    let Some(active) = &view.configuration else { return Vec::new() };

    let rules = active.routes.iter().filter_map(|route| route.access.credentials());
    let required = rules.flat_map(|access| access.scopes.iter().chain(&access.any_scope));
    let named: BTreeSet<&str> = required.map(String::as_str).collect();
    let in_expressions = Programs::compile(active.expressions()).strings();

    let warning = |scope: &str| {
        let hint = if scope.contains(',') {
            Some("send each scope as a separate item.".to_owned())
        } else {
            nearest(scope, named.iter().copied())
        };
        format!("No route names the scope {scope:?}{}", end(hint))
    };
    let unused =
        scopes.into_iter().filter(|scope| !named.contains(scope) && !in_expressions.contains(*scope));
    unused.take(WARNINGS_MAX).map(warning).collect()
}

/// A warning if the routes that accept API keys all require a scope that a key with `scopes` lacks.
pub(crate) fn no_route(active: &GatewayConfiguration, scopes: &[String]) -> Option<String> {
    let routes = active.routes.iter().filter_map(|route| Some((route, route.access.credentials()?)));
    let mut for_keys = routes.filter(|(_, access)| access.api_keys);

    let (route, access) = for_keys.next()?;
    let missing = missing_scope(access, scopes)?;
    if for_keys.any(|(_, access)| missing_scope(access, scopes).is_none()) {
        return None;
    }
    Some(format!(
        "The key gets 403 on every route that accepts API keys. For example, route {} needs the scope \
         {missing:?}. Add scopes with `quorumgate key set NAME --scope SCOPE`.",
        route.name
    ))
}

fn missing_scope<'a>(access: &'a CredentialAccess, scopes: &[String]) -> Option<&'a String> {
    let lacks_alternatives = !access.any_scope.iter().any(|scope| scopes.contains(scope));
    let alternative = if lacks_alternatives { access.any_scope.first() } else { None };
    access.scopes.iter().find(|scope| !scopes.contains(scope)).or(alternative)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_gets_a_warning_only_if_its_scopes_open_no_route() {
        let text = "routes:
          - {name: a, match: {path: /a}, respond: {status: 204}, access: {api_keys: true, scopes: [x, y]}}
          - {name: b, match: {path: /b}, respond: {status: 204}, access: {api_keys: true, any_scope: [p, q]}}
          - {name: c, match: {path: /c}, respond: {status: 204}, access: public}";
        let active = config::gateway::parse(text).expect("a valid configuration").value;
        let warning =
            |scopes: &str| no_route(&active, &Vec::from_iter(scopes.split_whitespace().map(String::from)));

        assert!(warning("x").is_some_and(|text| text.contains(r#"route a needs the scope "y""#)));
        assert_eq!(["", "x y", "q"].map(|scopes| warning(scopes).is_some()), [true, false, false]);
        assert_eq!(no_route(&GatewayConfiguration::default(), &[]), None);
    }
}
