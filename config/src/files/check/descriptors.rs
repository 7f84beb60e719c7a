//! Validates descriptor rules. By default Envoy admits a request after an error, so a rule that cannot be
//! charged would limit nothing.

use std::collections::BTreeMap;

use super::names::Names;
use super::quotas::kind_of;
use crate::configuration::PartialConfiguration;
use crate::descriptor::EntryMatch;
use crate::findings::{Findings, ValuePath};
use crate::quota::{KeyPart, Quota, QuotaKind};
use crate::section::Partial;

pub(super) fn check(configuration: &PartialConfiguration, names: &Names<'_>, findings: &mut Findings<'_>) {
    let rules = ValuePath::section("descriptors");
    let mut seen = BTreeMap::new();
    for (index, rule) in configuration.descriptors.iter().enumerate() {
        let path = rules.index(index);
        let entries = rule.entries.as_deref().unwrap_or_default();

        let conditions: Vec<_> = entries.iter().map(|entry| (&entry.key, &entry.value)).collect();
        if let Some(other) = seen.insert((&rule.domain, conditions), index)
            && !entries.is_empty()
        {
            findings.error(
                &path,
                format!("the domain and entries of descriptors[{other}]"),
                "only one rule for them",
            );
        }

        let charged = rule.quota.as_ref().and_then(Option::as_ref);
        let replaced = rule.replaces.iter().flatten().map(|name| ("replaces", name));
        for (key, name) in replaced.chain(charged.map(|name| ("quota", name))) {
            if !names.quotas.contains_key(name.as_str()) {
                findings.unknown(&path.key(key), name.as_str(), "a quota", names.quotas.keys().copied());
            } else if key == "replaces" && charged == Some(name) {
                findings.error(&path.key(key), "the rule's own quota", "other quotas");
            }
        }

        if let Some(quota) = charged.and_then(|name| names.quotas.get(name.as_str())) {
            check_quota(quota, entries, &path.key("quota"), findings);
        }
    }
}

fn check_quota(
    quota: &Partial<Quota>,
    entries: &[EntryMatch],
    path: &ValuePath<'_>,
    findings: &mut Findings<'_>,
) {
    let Some(key) = &quota.key else { return };
    let mut counted_parts: Vec<_> = entries.iter().filter_map(|entry| entry.counts_as.clone()).collect();
    counted_parts.sort_unstable();

    if entries.is_empty() {
        findings.error(path, "a quota without valid `entries`", "at least one entry");
    } else if kind_of(quota) == Some(QuotaKind::Concurrency) {
        findings.error(path, "a concurrency limit", "a rate limit or a calendar quota");
    } else if key.iter().any(KeyPart::is_per_origin) {
        findings.error(
            path,
            "a quota that is keyed by client",
            "another key, because a descriptor has no origin",
        );
    } else if counted_parts != *key {
        findings
            .error(path, "a quota with another `key`", "one entry with `counts_as` for each part of its key")
            .help = Some("for `key: tenant`, write an entry such as {key: user, counts_as: tenant}".into());
    }
}
