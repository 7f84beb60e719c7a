//! Reads lists of scopes, from flags and from the cells of a file.

use std::collections::BTreeSet;

use api::keys::HashedKey;
use config::gateway::GatewayConfiguration;
use config::redaction::REDACTED;
use router::policy::expressions::Programs;

use super::active_configuration;
use crate::command::client::AdminArgs;

/// These separate scopes in some exports, but a scope may also contain them.
const AMBIGUOUS_SEPARATORS: [char; 2] = [';', '|'];

/// The scopes that the routes of the active configuration name.
#[derive(Default)]
pub(super) struct RouteScopes<'c> {
    required: BTreeSet<&'c str>,
    in_expressions: BTreeSet<String>,
    /// False without a configuration, and for a role that cannot read expressions.
    is_complete: bool,
}

impl<'c> RouteScopes<'c> {
    pub(super) fn of(active: Option<&'c GatewayConfiguration>) -> Self {
        let Some(active) = active else { return Self::default() };
        let rules = active.routes.iter().filter_map(|route| route.access.credentials());
        let required = rules.flat_map(|access| access.scopes.iter().chain(&access.any_scope));
        let in_expressions = Programs::compile(active.expressions()).strings();
        let is_complete = active.expressions().all(|(_, source)| source.as_str() != REDACTED);
        Self { required: required.map(String::as_str).collect(), in_expressions, is_complete }
    }

    fn names(&self, scope: &str) -> bool {
        self.required.contains(scope) || self.in_expressions.contains(scope)
    }
}

/// Reads `a b`, `a,b`, a JSON or Python list, or PostgreSQL's `{a,b}`.
pub(super) fn from_cell(cell: &str) -> Vec<String> {
    let list = if cell.starts_with(['{', '[']) { cell.trim_matches(['{', '}', '[', ']']) } else { cell };
    let items =
        list.split(|char: char| is_separator(char) || char == '"').map(|item| item.trim_matches('\''));
    items.filter(|scope| !scope.is_empty()).map(str::to_owned).collect()
}

/// Whether the item may be a list such as `a;b` or `a|b`. A scope with a query, as in SMART on FHIR, is none.
pub(super) fn may_be_list(item: &str) -> bool {
    item.contains(AMBIGUOUS_SEPARATORS) && !item.contains('?')
}

/// Splits `a;b` and `a|b`, unless a route names the whole item. If that is unknown, the item stays whole,
/// because its parts could grant more. Returns a warning of such items.
pub(super) fn split_lists(keys: &mut [HashedKey], routes: &RouteScopes<'_>) -> Option<String> {
    let is_unnamed_list = |item: &String| may_be_list(item) && !routes.names(item);
    if !routes.is_complete {
        let item = keys.iter().flat_map(|key| &key.scopes).find(|item| is_unnamed_list(item))?;
        return Some(format!(
            "`{item}` is read as one scope, because the cluster has no configuration, or you cannot read all \
             of it. If it is a list, separate its scopes with spaces."
        ));
    }

    for key in keys {
        for item in std::mem::take(&mut key.scopes) {
            if is_unnamed_list(&item) {
                key.scopes
                    .extend(item.split(AMBIGUOUS_SEPARATORS).filter(|it| !it.is_empty()).map(str::to_owned));
            } else {
                key.scopes.push(item);
            }
        }
    }
    None
}

/// Reads the values of a repeated `--scope`. A value with a comma needs the active configuration.
pub async fn from_flags(admin: AdminArgs, flags: &[String]) -> Vec<String> {
    let has_comma = flags.iter().any(|flag| flag.contains(','));
    let active = if has_comma { active_configuration(admin).await } else { None };
    split_flags(flags, &RouteScopes::of(active.as_ref()))
}

/// An empty value is kept for the node to reject, because it usually comes from a shell variable that is not
/// set.
fn split_flags(flags: &[String], routes: &RouteScopes<'_>) -> Vec<String> {
    let mut scopes = Vec::new();
    for flag in flags {
        if flag.chars().all(is_separator) {
            scopes.push(flag.clone());
            continue;
        }

        for word in flag.split_whitespace() {
            let item = word.trim_matches(',');
            // A distinguished name, or a scope with a query, has commas of its own.
            let is_one_scope = item.contains('=') || routes.names(item);
            let parts = item.split(|char| char == ',' && !is_one_scope);
            scopes.extend(parts.filter(|scope| !scope.is_empty()).map(str::to_owned));
        }
    }
    scopes
}

fn is_separator(char: char) -> bool {
    char == ',' || char.is_whitespace()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn configuration(route: &str) -> GatewayConfiguration {
        let yaml = format!("routes: [{{name: a, match: {{path: /}}, respond: {{status: 200}}, {route}}}]");
        config::gateway::parse(&yaml).expect("a valid configuration").value
    }

    /// The scopes of a key, and the warning.
    fn imported_into(active: Option<&GatewayConfiguration>, cell: &str) -> (Vec<String>, Option<String>) {
        let mut keys = [HashedKey {
            name: String::new(),
            sha256: String::new(),
            tenant: None,
            scopes: from_cell(cell),
            expires_at: None,
        }];
        let warning = split_lists(&mut keys, &RouteScopes::of(active));
        (keys[0].scopes.clone(), warning)
    }

    fn imported(cell: &str) -> Vec<String> {
        imported_into(Some(&configuration("access: {api_keys: true, scopes: 'orders|read'}")), cell).0
    }

    fn flags(values: &[&str]) -> Vec<String> {
        let active = configuration("access: {api_keys: true, scopes: ['eu,orders']}");
        let values = Vec::from_iter(values.iter().map(|value| (*value).to_owned()));
        split_flags(&values, &RouteScopes::of(Some(&active)))
    }

    #[test]
    fn a_scope_that_a_route_names_is_not_split() {
        assert_eq!(imported("orders|read a|b"), ["orders|read", "a", "b"]);
        assert_eq!(flags(&["eu,orders", "us,orders"]), ["eu,orders", "us", "orders"]);
    }

    #[test]
    fn a_scope_that_a_hidden_route_may_name_is_not_split() {
        let redacted = configuration("access: {api_keys: true}, require: {hidden: '(redacted)'}");
        for active in [None, Some(&redacted)] {
            let (scopes, warning) = imported_into(active, "a|b c");
            assert_eq!(scopes, ["a|b", "c"]);
            assert!(warning.is_some_and(|warning| warning.starts_with("`a|b` is read as one scope")));
        }
        assert_eq!(imported_into(None, "a,b").1, None);
    }

    #[test]
    fn a_distinguished_name_or_a_query_is_one_scope() {
        let scopes = ["cn=admins,ou=groups", "patient/*.rs?category=a,b"];
        assert_eq!(flags(&scopes), scopes);
        assert_eq!(imported("patient/*.rs?category=a|b"), ["patient/*.rs?category=a|b"]);
    }

    #[test]
    fn every_usual_list_gives_its_scopes() {
        for cell in ["a b", "a, b", "a;b", "a|b", "a\nb", "{a,b}", r#"["a", "b"]"#, "['a', 'b']"] {
            assert_eq!(imported(cell), ["a", "b"], "{cell}");
        }
        assert_eq!(flags(&["a, b", "c,d", ""]), ["a", "b", "c", "d", ""]);
    }
}
