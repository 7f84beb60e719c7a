//! Reads lists of scopes, from flags and from the cells of a file.

use std::collections::BTreeSet;

use api::keys::HashedKey;
use config::gateway::GatewayConfiguration;

/// These separate scopes in some exports, but a scope may also contain them.
const AMBIGUOUS_SEPARATORS: [char; 2] = [';', '|'];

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

/// Splits `a;b` and `a|b`, unless a route names the whole item.
pub(super) fn split_lists(keys: &mut [HashedKey], active: &GatewayConfiguration) {
    let rules = active.routes.iter().filter_map(|route| route.access.credentials());
    let named = BTreeSet::from_iter(rules.flat_map(|access| access.scopes.iter().chain(&access.any_scope)));
    let expressions = String::from_iter(active.expressions().map(|(_, source)| source.as_str()));

    for key in keys {
        for item in std::mem::take(&mut key.scopes) {
            if may_be_list(&item) && !named.contains(&item) && !expressions.contains(&item) {
                key.scopes
                    .extend(item.split(AMBIGUOUS_SEPARATORS).filter(|it| !it.is_empty()).map(str::to_owned));
            } else {
                key.scopes.push(item);
            }
        }
    }
}

/// Reads the values of a repeated `--scope`. An empty value is kept for the node to reject, because it
/// usually comes from a shell variable that is not set.
pub fn from_flags(flags: &[String]) -> Vec<String> {
    let mut scopes = Vec::new();
    for flag in flags {
        if flag.chars().all(is_separator) {
            scopes.push(flag.clone());
        } else {
            scopes.extend(flag.split(is_separator).filter(|scope| !scope.is_empty()).map(str::to_owned));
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

    fn imported(cell: &str) -> Vec<String> {
        let yaml = "routes: [{name: a, match: {path: /}, respond: {status: 200}, access: {api_keys: true, scopes: 'orders|read'}}]";
        let active = config::gateway::parse(yaml).expect("a valid configuration").value;
        let mut keys = [HashedKey {
            name: String::new(),
            sha256: String::new(),
            tenant: None,
            scopes: from_cell(cell),
            expires_at: None,
        }];
        split_lists(&mut keys, &active);
        keys[0].scopes.clone()
    }

    #[test]
    fn a_scope_that_a_route_names_is_not_split() {
        assert_eq!(imported("orders|read a|b"), ["orders|read", "a", "b"]);
    }

    #[test]
    fn every_usual_list_gives_its_scopes() {
        for cell in ["a b", "a, b", "a;b", "a|b", "a\nb", "{a,b}", r#"["a", "b"]"#, "['a', 'b']"] {
            assert_eq!(imported(cell), ["a", "b"], "{cell}");
        }
        assert_eq!(imported("patient/*.rs?category=a|b"), ["patient/*.rs?category=a|b"]);
        assert_eq!(from_flags(&["a, b", "c", ""].map(str::to_owned)), ["a", "b", "c", ""]);
    }
}
