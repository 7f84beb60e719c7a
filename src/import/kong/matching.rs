//! A route's conditions other than the path, and Kong's precedence.
//!
//! A condition that cannot be expressed is dropped, and closes the route. The route then matches more than it
//! did, never less.

use serde_json::{Value, json};

use super::Draft;
use crate::output::{self, distinct, non_empty};
use crate::source::{Item, Result};

/// The order of Kong's default router: the greater rank wins, by the first field that differs.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Rank {
    pub is_expression: bool,
    /// How many kinds of condition the route has.
    pub conditions: usize,
    /// Before version 3, Kong then prefers a route with hosts, headers, paths and methods, in that order.
    pub legacy_kinds: [bool; 4],
    pub has_only_plain_hosts: bool,
    pub headers: usize,
    pub is_regex: bool,
    pub regex_priority: i64,
    pub prefix_bytes: usize,
    /// Kong decides ties by IDs, which a file need not have. The more restricted route is the safe choice.
    pub restrictions: usize,
    /// Negative for a route that repeats an earlier one.
    pub repetition: i32,
}

/// Sets the route's `match` without its path, and returns the part of the rank that all its paths share.
///
/// - `is_legacy`: the file is for a version of Kong before 3.0.
pub(super) fn add_conditions(route: &Item<'_>, is_legacy: bool, draft: &mut Draft) -> Result<Rank> {
    let hosts = route.get("hosts").texts()?;
    let headers = route.get("headers").entries()?;
    let names = host_names(route, &hosts, draft);
    let header_conditions = header_conditions(&headers, is_legacy)?;
    let methods = route.get("methods").texts()?;

    let conditions = [
        ("hosts", json!(non_empty(distinct(names)))),
        ("methods", json!(non_empty(distinct(methods)))),
        ("headers", header_conditions),
    ];
    for (key, value) in conditions {
        if value.is_null() {
            continue;
        }

        // Each condition is validated alone, with a placeholder path, so that only invalid ones are dropped.
        match validate(&route.get(key), &json!({"path": "/", key: value})) {
            Ok(()) => draft.route["match"][key] = value,
            Err(reason) => draft.blockers.push(reason),
        }
    }

    let rank = shared_rank(route, &hosts, headers.len(), is_legacy);
    if rank.conditions == 0 && !rank.is_expression {
        draft.block(route, "The route has no condition.");
    }
    Ok(rank)
}

/// The fields of the rank that are the same for all paths of a route.
fn shared_rank(route: &Item<'_>, hosts: &[&str], header_count: usize, is_legacy: bool) -> Rank {
    let kinds = ["hosts", "methods", "headers", "paths", "snis", "sources", "destinations"];
    let legacy_precedence = ["hosts", "headers", "paths", "methods"];

    Rank {
        is_expression: route.get("expression").is_set(),
        conditions: kinds.iter().filter(|key| route.get(key).is_set()).count(),
        legacy_kinds: legacy_precedence.map(|key| is_legacy && route.get(key).is_set()),
        has_only_plain_hosts: !hosts.is_empty() && !hosts.iter().any(|host| host.contains('*')),
        headers: header_count,
        ..Rank::default()
    }
}

/// The hosts in lower case and without their ports.
fn host_names(route: &Item<'_>, hosts: &[&str], draft: &mut Draft) -> Vec<String> {
    let mut names = Vec::new();
    for host in hosts {
        match host.rsplit_once(':') {
            // `a.example` also matches `a.example:8000`.
            Some((name, _)) if hosts.contains(&name) => {}
            Some((name, port)) if port.parse::<u16>().is_ok() => {
                draft.block(
                    &route.get("hosts"),
                    "A route cannot match the port of a host. Match a listener instead.",
                );
                names.push(name.to_ascii_lowercase());
            }
            _ => names.push(host.to_ascii_lowercase()),
        }
    }
    names
}

fn header_conditions(headers: &[(&str, Item<'_>)], is_legacy: bool) -> Result<Value> {
    let mut conditions = Value::Null;
    for (name, values) in headers {
        let values = values.texts()?;
        // Among several values, Kong 2 reads `~*` literally.
        let may_be_regex = !is_legacy || values.len() == 1;
        let pattern = |value: &str| match value.strip_prefix("~*") {
            Some(expression) if may_be_regex => format!(".*(?:{expression}).*"),
            _ => regex::escape(value),
        };

        let patterns: Vec<_> = values.into_iter().map(pattern).collect();
        conditions[name.to_ascii_lowercase().replace('_', "-")] =
            json!({"regex": format!("(?i){}", patterns.join("|"))});
    }
    Ok(conditions)
}

pub(super) fn validate(source: &Item<'_>, conditions: &Value) -> Result<()> {
    let route = json!({"name": "a", "match": conditions, "access": "public", "respond": {"status": 503}});
    output::validate(source, json!({"routes": [route]}))
}

/// Whether a request may have the hosts and methods of both matches.
pub(super) fn may_overlap(a: &Value, b: &Value) -> bool {
    let is_wildcard = |value: &Value| value.as_str().is_some_and(|host| host.contains('*'));
    ["hosts", "methods"].iter().all(|key| match (a[key].as_array(), b[key].as_array()) {
        (Some(a), Some(b)) => a.iter().chain(b).any(is_wildcard) || a.iter().any(|value| b.contains(value)),
        _ => true,
    })
}
