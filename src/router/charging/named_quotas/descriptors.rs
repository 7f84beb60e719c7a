//! Finds the rule for a descriptor of Envoy, as envoyproxy/ratelimit does. Pure.
//!
//! The rules of a domain form a tree. Each entry selects a branch: the one with its value, else the first
//! wildcard that matches, else the one without a value. The search never backtracks.

use std::collections::BTreeMap;

use config::descriptor::{DescriptorRule, EntryMatch};

/// The rules of one domain.
#[derive(Default)]
pub struct DescriptorTree {
    rule: Option<DescriptorRule>,
    by_key: BTreeMap<String, Branches>,
}

#[derive(Default)]
struct Branches {
    by_value: BTreeMap<String, DescriptorTree>,
    /// The keys of `by_value` that have a `*`, in the order of the configuration.
    wildcards: Vec<String>,
    any_value: DescriptorTree,
}

impl DescriptorTree {
    pub(super) fn by_domain(rules: &[DescriptorRule]) -> BTreeMap<String, Self> {
        let mut domains = BTreeMap::<String, Self>::new();
        for rule in rules {
            let mut tree = domains.entry(rule.domain.clone()).or_default();
            for entry in &rule.entries {
                tree = tree.insert(entry);
            }
            tree.rule = Some(rule.clone());
        }
        domains
    }

    fn insert(&mut self, entry: &EntryMatch) -> &mut Self {
        let branches = self.by_key.entry(entry.key.clone()).or_default();
        let Some(value) = &entry.value else { return &mut branches.any_value };
        if value.contains('*') && !branches.by_value.contains_key(value) {
            branches.wildcards.push(value.clone());
        }
        branches.by_value.entry(value.clone()).or_default()
    }

    /// The rule for a descriptor with these keys and values.
    pub fn find<'a>(&self, entries: impl IntoIterator<Item = (&'a str, &'a str)>) -> Option<&DescriptorRule> {
        let mut tree = self;
        for (key, value) in entries {
            let Branches { by_value, wildcards, any_value } = tree.by_key.get(key)?;
            let by_wildcard = || by_value.get(wildcards.iter().find(|pattern| matches(pattern, value))?);
            tree = by_value.get(value).or_else(by_wildcard).unwrap_or(any_value);
        }
        tree.rule.as_ref()
    }
}

/// `pattern` has at least one `*`.
fn matches(pattern: &str, value: &str) -> bool {
    let mut parts = pattern.split('*');
    let prefix = parts.next().unwrap_or_default();
    let suffix = parts.next_back().unwrap_or_default();
    let Some(after_prefix) = value.strip_prefix(prefix) else { return false };
    let Some(mut rest) = after_prefix.strip_suffix(suffix) else { return false };

    // The parts between two wildcards must occur in order.
    for part in parts {
        let Some((_, after_part)) = rest.split_once(part) else { return false };
        rest = after_part;
    }
    true
}

#[cfg(test)]
mod tests {
    use super::*;

    const RULES: &str = "
quotas: {any: &q {key: all, limit: 9/s}, wild: *q, exact: *q, nested: *q, user: {key: tenant, limit: 9/s}}
descriptors:
  - {domain: d, entries: [{key: path}], quota: any}
  - {domain: d, entries: [{key: path, value: /a*/b*/a}], quota: wild}
  - {domain: d, entries: [{key: path, value: /a*}]}
  - {domain: d, entries: [{key: path, value: /a/b/a}], quota: exact}
  - {domain: d, entries: [{key: path}, {key: user}], quota: nested}
";

    #[test]
    fn a_value_beats_a_wildcard_which_beats_a_key_and_all_entries_must_match() {
        let configuration = config::gateway::parse(RULES).expect("it is valid").value;
        let domains = DescriptorTree::by_domain(&configuration.descriptors);
        for (descriptor, quota) in [
            ("path=/x", Some("any")),
            ("path=", Some("any")),
            ("path=/a/b/a", Some("exact")),
            ("path=/a1/b2/a", Some("wild")),
            ("path=/a", None),
            ("path=/x user=u", Some("nested")),
            ("path=/a/b/a user=u", None),
            ("user=u path=/x", None),
            ("path=/x user=u more=m", None),
        ] {
            let rule = domains["d"].find(descriptor.split(' ').filter_map(|entry| entry.split_once('=')));
            assert_eq!(rule.and_then(|rule| Some(rule.quota.as_ref()?.as_str())), quota, "{descriptor}");
        }
    }

    #[test]
    fn a_rule_that_could_not_be_charged_is_invalid() {
        for rule in [
            "entries: [{key: k}], quota: user",
            "entries: [{key: k, counts_as: tenant}], quota: any",
            "entries: [{key: k}], quota: ayn",
            "entries: [{key: k}], quota: any, replaces: any",
            "entries: [{key: path}]",
            "quota: any",
        ] {
            let errors =
                config::gateway::parse(&format!("{RULES}  - {{domain: d, {rule}}}")).expect_err(rule);
            assert!(errors[0].path.starts_with("descriptors[5]"), "{errors:?}");
        }
    }
}
