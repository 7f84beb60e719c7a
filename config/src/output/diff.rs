//! Structural diff of two YAML sources of a gateway configuration.

use std::collections::{BTreeMap, BTreeSet};

use serde::Serialize;

use crate::diagnostic::Diagnostic;
use crate::gateway::GatewayConfiguration;
use crate::quota::billing_defaults::BillingKey;
use crate::yaml::{self, Node, Value};
use crate::{export, gateway};

/// A value that was added, removed or changed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Difference {
    /// Such as `routes.checkout.timeout`. List items are identified by their `name`, or else by their index.
    pub path: String,
    /// The old value, as one line of YAML. `None`: it was added.
    pub before: Option<String>,
    /// The new value. `None`: it was removed.
    pub after: Option<String>,
}

/// All differences, in the order of the new source. Comments and layout are ignored. With
/// `route_defaults`, routes are compared by their effective values.
///
/// # Errors
/// If either source is not valid YAML.
pub fn differences(before: &str, after: &str) -> Result<Vec<Difference>, Diagnostic> {
    let mut old = read_normalized(before)?;
    let mut new = read_normalized(after)?;
    if old.get("route_defaults").or(new.get("route_defaults")).is_some() {
        for (tree, text) in [(&mut old, before), (&mut new, after)] {
            if let Some((routes, effective)) = tree.get_mut("routes").zip(effective_routes(text)) {
                *routes = effective;
            }
        }
    }
    let mut found = Vec::new();
    compare("", &old.value, &new.value, &mut found);
    if new.get("listeners").is_some() && found.iter().all(|difference| difference.path != "routes") {
        found.extend(route_order(&old, &new));
    }
    Ok(found)
}

/// The routes of both sources that have changed places. On a listener of the configuration, the first
/// matching route wins.
fn route_order(before: &Node, after: &Node) -> Option<Difference> {
    let old = parts(&before.get("routes")?.value)?;
    let new = parts(&after.get("routes")?.value)?;
    let old_by_name = by_name(&old);
    let new_by_name = by_name(&new);
    let old_order = old.iter().map(|(name, _)| name.as_str()).filter(|name| new_by_name.contains_key(name));
    let new_order = new.iter().map(|(name, _)| name.as_str()).filter(|name| old_by_name.contains_key(name));
    let (before, after): (Vec<&str>, Vec<&str>) = old_order.zip(new_order).filter(|(a, b)| a != b).unzip();
    (!before.is_empty()).then(|| Difference {
        path: "routes".to_owned(),
        before: Some(before.join(", ")),
        after: Some(after.join(", ")),
    })
}

/// The routes with their inherited values. `None` if the configuration is invalid.
fn effective_routes(text: &str) -> Option<Node> {
    let mut configuration = gateway::parse(text).ok()?.value;
    configuration.route_defaults = None;
    read_normalized(&export::to_yaml(&configuration)).ok()?.get("routes").cloned()
}

/// The contracts whose documents differ, which their YAML does not show. Each map has the hashes of one
/// revision, by name.
pub fn contract_differences(
    before: &BTreeMap<String, String>,
    after: &BTreeMap<String, String>,
) -> Vec<Difference> {
    let show = |hash: &str| Some(format!("document {hash:.12}"));
    let difference = |(name, new): (&String, &String)| {
        let old = before.get(name).filter(|old| *old != new)?;
        Some(Difference { path: format!("contracts.{name}"), before: show(old), after: show(new) })
    };
    after.iter().filter_map(difference).collect()
}

/// Corrects the [`differences`] of two revisions by the effective values of `on_crash`, `overflow_after` and
/// `keep_periods`. Their defaults depend on other keys and on the release, so the YAML does not show them.
pub fn add_billing_differences(
    before: &GatewayConfiguration,
    after: &GatewayConfiguration,
    differences: &mut Vec<Difference>,
) {
    for new in after.quotas.iter().filter(|quota| quota.period.is_some()) {
        let Some(old) = before.quota(new.name.as_str()).filter(|old| old.period.is_some()) else { continue };
        let has_both_orders = old.overflow.is_some() && new.overflow.is_some();

        for key in BillingKey::ALL {
            if key == BillingKey::OverflowAfter && !has_both_orders {
                continue;
            }

            let path = format!("quotas.{}.{}", new.name, key.name());
            let before = key.value(old);
            let after = key.value(new);
            if before != after {
                differences.retain(|difference| difference.path != path);
                differences.push(Difference { path, before: Some(before), after: Some(after) });
            } else if key.is_set(old) == key.is_set(new) {
                differences.retain(|difference| difference.path != path);
            }
        }
    }
}

fn read_normalized(text: &str) -> Result<Node, Diagnostic> {
    let mut tree = yaml::read_all(text)?;
    keep_decimals(&mut tree);
    Ok(tree)
}

/// As header values, `1.1` and `1.10` differ.
fn keep_decimals(node: &mut Node) {
    match (&mut node.value, &node.literal) {
        (Value::List(items), _) => items.iter_mut().for_each(keep_decimals),
        (Value::Map(entries), _) => entries.iter_mut().for_each(|(_, value)| keep_decimals(value)),
        (Value::Float(_), Some(literal)) => node.value = Value::Text(literal.to_string()),
        _ => {}
    }
}

fn compare(path: &str, before: &Value, after: &Value, differences: &mut Vec<Difference>) {
    if show(before) == show(after) {
        return;
    }
    let (Some(old), Some(new)) = (parts(before), parts(after)) else {
        let whole =
            || Difference { path: path.to_owned(), before: Some(show(before)), after: Some(show(after)) };
        return differences.extend(item_differences(path, before, after).unwrap_or_else(|| vec![whole()]));
    };

    let old_by_name = by_name(&old);
    let new_by_name = by_name(&new);
    let count_before = differences.len();
    for (name, node) in &new {
        match old_by_name.get(name.as_str()) {
            Some(old) => compare(&join(path, name), &old.value, &node.value, differences),
            None => {
                let added = entries(path, name, &node.value).into_iter();
                differences.extend(added.map(|(path, value)| Difference {
                    path,
                    before: None,
                    after: Some(value),
                }));
            }
        }
    }
    for (name, node) in old.iter().filter(|(name, _)| !new_by_name.contains_key(name.as_str())) {
        let removed = entries(path, name, &node.value).into_iter();
        differences.extend(removed.map(|(path, value)| Difference {
            path,
            before: Some(value),
            after: None,
        }));
    }

    // Two lists that differ in no item differ in their order.
    if differences.len() == count_before && matches!(after, Value::List(_)) {
        let names = |all: &[(String, &Node)]| {
            all.iter().map(|(name, _)| name.as_str()).collect::<Vec<_>>().join(", ")
        };
        let before = Some(names(&old));
        let after = Some(names(&new));
        differences.push(Difference { path: path.to_owned(), before, after });
    }
}

fn join(parent: &str, name: &str) -> String {
    if parent.is_empty() { name.to_owned() } else { format!("{parent}.{name}") }
}

/// The paths and values that show an added or removed part. A top-level section such as `routes` can have
/// thousands of entries, so each is listed separately.
fn entries(parent: &str, name: &str, value: &Value) -> Vec<(String, String)> {
    match parts(value) {
        Some(entries) if parent.is_empty() && !entries.is_empty() => {
            entries.iter().map(|(entry, node)| (join(name, entry), show(&node.value))).collect()
        }
        _ => vec![(join(parent, name), show(value))],
    }
}

/// The items that only one of two lists has, each with its index in that list. `None` unless both values are
/// lists that share some items, in the same order.
fn item_differences(path: &str, before: &Value, after: &Value) -> Option<Vec<Difference>> {
    let (Value::List(old), Value::List(new)) = (before, after) else { return None };
    let [old, new] = [old, new].map(|items| Vec::from_iter(items.iter().map(|item| show(&item.value))));
    let (shared_before, mut removed) = split_shared(&old, &new);
    let (shared_after, mut added) = split_shared(&new, &old);
    if shared_before.is_empty() || shared_before != shared_after {
        return None;
    }

    let indexes = BTreeSet::from_iter(removed.keys().chain(added.keys()).copied());
    let difference = |index: usize| Difference {
        path: format!("{path}[{index}]"),
        before: removed.remove(&index),
        after: added.remove(&index),
    };
    Some(indexes.into_iter().map(difference).collect())
}

/// The items that `other` has too, and the rest by index. A repeated item is shared as often as `other` has it.
fn split_shared<'a>(items: &'a [String], other: &[String]) -> (Vec<&'a String>, BTreeMap<usize, String>) {
    let mut unmatched = BTreeMap::<&String, usize>::new();
    for item in other {
        *unmatched.entry(item).or_default() += 1;
    }

    let mut shared = Vec::new();
    let mut rest = BTreeMap::new();
    for (index, item) in items.iter().enumerate() {
        match unmatched.get_mut(item) {
            Some(count) if *count > 0 => {
                *count -= 1;
                shared.push(item);
            }
            _ => drop(rest.insert(index, item.clone())),
        }
    }
    (shared, rest)
}

/// Indexes `parts` by name. The first of several with one name wins.
fn by_name<'a>(parts: &'a [(String, &'a Node)]) -> BTreeMap<&'a str, &'a Node> {
    parts.iter().rev().map(|(name, node)| (name.as_str(), *node)).collect()
}

/// The entries of a map, or the items of a list in which every item has a `name`.
fn parts(value: &Value) -> Option<Vec<(String, &Node)>> {
    let name = |node: &Node| match &node.value {
        Value::Map(entries) => {
            entries.iter().find(|(key, _)| key.text == "name").map(|(_, name)| plain(&name.value))
        }
        _ => None,
    };
    match value {
        Value::Map(entries) => Some(entries.iter().map(|(key, node)| (key.text.clone(), node)).collect()),
        Value::List(items) => items.iter().map(|item| Some((name(item)?, item))).collect(),
        _ => None,
    }
}

fn plain(value: &Value) -> String {
    match value {
        Value::Text(text) => text.clone(),
        value => show(value),
    }
}

/// The value on one line of YAML.
fn show(value: &Value) -> String {
    match value {
        Value::Null => "null".to_owned(),
        Value::Bool(value) => value.to_string(),
        Value::Integer(value) => value.to_string(),
        Value::Float(value) => value.to_string(),
        Value::Text(text) if is_plain(text) => text.clone(),
        Value::Text(text) => format!("{text:?}"),
        Value::List(items) => {
            let items: Vec<String> = items.iter().map(|item| show(&item.value)).collect();
            format!("[{}]", items.join(", "))
        }
        Value::Map(entries) => {
            let entries: Vec<String> =
                entries.iter().map(|(key, node)| format!("{}: {}", key.text, show(&node.value))).collect();
            format!("{{{}}}", entries.join(", "))
        }
    }
}

/// Whether a string needs no quotes in any YAML context.
fn is_plain(text: &str) -> bool {
    let is_word = !text.is_empty()
        && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_./%".contains(&byte))
        && !text.starts_with(['-', '%']);
    is_word
        && matches!(yaml::scalar(text).value, Value::Text(_))
        && text.parse::<f64>().is_err()
        && text != "null"
}

#[cfg(test)]
mod tests {
    use super::*;

    const BEFORE: &str = "
# The shop.
upstreams: {shop: {endpoints: [\"http://a:1\"]}, old: {endpoints: \"http://b:1\"}}
routes:
  - {name: checkout, match: {path: /checkout}, upstream: shop, timeout: 5s}
  - {name: search, match: {path: /search}, upstream: shop}
";

    fn lines(after: &str) -> Vec<String> {
        lines_between(BEFORE, after)
    }

    fn lines_between(before: &str, after: &str) -> Vec<String> {
        let found = differences(before, after).expect("both are YAML");
        let text = |value: &Option<String>| value.clone().unwrap_or_else(|| "-".to_owned());
        found.iter().map(|it| format!("{}: {} > {}", it.path, text(&it.before), text(&it.after))).collect()
    }

    #[test]
    fn additions_changes_and_removals_are_listed_by_name() {
        let after = "
upstreams:
  shop: {endpoints: [\"http://a:1\", \"http://a:2\"]}
routes:
  - {name: search, match: {path: /search}, upstream: shop, timeout: 1s}
  - {name: beta, match: {path: /beta}, upstream: shop}
  - {name: checkout, match: {path: /checkout}, upstream: shop, timeout: 9s}
";
        assert_eq!(
            lines(after),
            [
                "upstreams.shop.endpoints[1]: - > \"http://a:2\"",
                "upstreams.old: {endpoints: \"http://b:1\"} > -",
                "routes.search.timeout: - > 1s",
                "routes.beta: - > {name: beta, match: {path: /beta}, upstream: shop}",
                "routes.checkout.timeout: 5s > 9s",
            ]
        );
    }

    #[test]
    fn a_list_shows_the_items_that_differ_unless_it_is_reordered_or_replaced() {
        for (after, expected) in [
            ("[a, b, c, d]", &["allow[3]: - > d"][..]),
            ("[a, x, c]", &["allow[1]: b > x"]),
            ("[b, c, c]", &["allow[0]: a > -", "allow[2]: - > c"]),
            ("[c, b, x]", &["allow: [a, b, c] > [c, b, x]"]),
            ("[x]", &["allow: [a, b, c] > [x]"]),
        ] {
            assert_eq!(lines_between("allow: [a, b, c]", &format!("allow: {after}")), expected);
        }
    }

    #[test]
    fn an_added_or_removed_section_lists_each_entry() {
        assert_eq!(
            lines_between("flags: {a: 1, b: 2}", "tcp_routes: [{name: redis, access: public}]\ncors: {}"),
            [
                "tcp_routes.redis: - > {name: redis, access: public}",
                "cors: - > {}",
                "flags.a: 1 > -",
                "flags.b: 2 > -"
            ]
        );
    }

    #[test]
    fn comments_and_layout_are_ignored_but_list_order_is_not() {
        assert_eq!(
            lines(&BEFORE.replace("# The shop.", "# Ours.\n\n").replace("timeout: 5s", "timeout: \"5s\"")),
            [""; 0]
        );
        let mut swapped: Vec<&str> = BEFORE.lines().collect();
        swapped.swap(4, 5);
        assert_eq!(lines(&swapped.join("\n")), ["routes: checkout, search > search, checkout"]);
    }
}
