//! Converts the files of envoyproxy/ratelimit into quotas and descriptor rules.
//!
//! Its counters restart with each minute, hour or day, as calendar quotas do. A descriptor's values become
//! claims of the quota's key, because the quota service trusts its callers.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Value, json};

use crate::names::UniqueNames;
use crate::output::{self, non_empty};
use crate::source::{Item, Result};
use crate::{Imported, Note, SourceFile};

const KEYS: &str = "key value rate_limit descriptors shadow_mode share_threshold";
const UNCONVERTED_KEYS: &str = "detailed_metric value_to_metric quota_mode metadata";

/// Each file has one domain. Files with the same domain are merged.
///
/// # Errors
/// If envoyproxy/ratelimit would reject the files, or they exceed a limit of the gateway configuration.
pub fn import(first: &SourceFile, others: &[SourceFile]) -> Result<Imported> {
    let mut converter = Converter { quotas: json!({}), ..Converter::default() };
    for file in std::iter::once(first).chain(others) {
        converter.add_domain(&file.root())?;
    }

    let Converter { quotas, rules, named, mut warnings, .. } = converter;
    let mut sections = Vec::new();
    for Rule { domain, mut section, replaces } in rules {
        let mut replaced = Vec::new();
        for name in replaces.iter().map(|item| item.get("name")) {
            match named.get(&(domain, name.required_text()?)) {
                Some(quotas) => replaced.extend(quotas),
                None => warnings.push(name.note("No limit has this name, so nothing is replaced.")),
            }
        }
        section["replaces"] = json!(non_empty(output::distinct(replaced)));
        sections.push(section);
    }

    output::finish(&first.root(), &json!({"quotas": quotas, "descriptors": sections}), warnings)
}

#[derive(Default)]
struct Converter<'a> {
    quotas: Value,
    names: UniqueNames,
    rules: Vec<Rule<'a>>,
    /// The quotas of each domain and `rate_limit.name`.
    named: BTreeMap<(&'a str, &'a str), Vec<String>>,
    seen: BTreeSet<(&'a str, Vec<Level<'a>>)>,
    warnings: Vec<Note>,
}

struct Rule<'a> {
    domain: &'a str,
    section: Value,
    replaces: Vec<Item<'a>>,
}

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Level<'a> {
    key: &'a str,
    value: Option<&'a str>,
    /// Whether each value has its own counter.
    is_counted: bool,
}

impl<'a> Converter<'a> {
    fn add_domain(&mut self, root: &Item<'a>) -> Result<()> {
        root.reject_others("domain descriptors")?;
        let domain = root.get("domain").required_text()?;
        if !domain.is_ascii() {
            self.warnings.push(
                root.get("domain").note("The domain is not ASCII. Check that Envoy spells it the same way."),
            );
        }

        let descriptors = root.get("descriptors").items()?;
        if descriptors.is_empty() {
            self.warnings.push(root.note("The domain has no descriptors, so it admits every request."));
            self.rules.push(Rule { domain, section: json!({"domain": domain}), replaces: Vec::new() });
        }
        descriptors.iter().try_for_each(|descriptor| self.add(domain, &[], descriptor))?;
        Ok(())
    }

    fn add(&mut self, domain: &'a str, parents: &[Level<'a>], descriptor: &Item<'a>) -> Result<()> {
        descriptor.reject_others(&format!("{KEYS} {UNCONVERTED_KEYS}"))?;
        self.warnings.extend(descriptor.unconverted(KEYS)?);

        let key = descriptor.get("key").required_text()?;
        let value = descriptor.get("value").text()?;
        let is_shared = descriptor.get("share_threshold").flag_or(false)?;
        let is_counted = !is_shared && value.is_none_or(|value| value.contains('*'));
        let levels = [parents, &[Level { key, value, is_counted }]].concat();
        if !self.seen.insert((domain, levels.clone())) {
            return Err(descriptor.note("Another descriptor has the same key and value."));
        }

        let children = descriptor.get("descriptors").items()?;
        if children.is_empty() || !descriptor.get("rate_limit").is_null() {
            self.add_rule(domain, &levels, descriptor)?;
        }
        children.iter().try_for_each(|child| self.add(domain, &levels, child))
    }

    fn add_rule(&mut self, domain: &'a str, levels: &[Level<'a>], descriptor: &Item<'a>) -> Result<()> {
        let limit = descriptor.get("rate_limit");
        limit.reject_others("unit requests_per_unit unlimited name replaces")?;
        let quota = self.quota(&limit)?;

        let mut claims = UniqueNames::default();
        let mut key = Vec::new();
        let mut section = json!({"domain": domain});
        for level in levels {
            let part = if level.is_counted && quota.is_some() {
                Some(json!({"claim": claims.take(&format!("envoy-{}", level.key))}))
            } else {
                None
            };
            output::push(
                &mut section["entries"],
                json!({"key": level.key, "value": level.value, "counts_as": part}),
            );
            key.extend(part);
        }

        if let Some(mut quota) = quota {
            let given_name = limit.get("name").text()?;
            let words: Vec<_> = levels.iter().map(|level| level.value.unwrap_or(level.key)).collect();
            let name = self.names.take(given_name.unwrap_or(&format!("{domain}-{}", words.join("-"))));
            quota["key"] = if key.is_empty() { json!("all") } else { json!(key) };
            quota["mode"] = json!(descriptor.get("shadow_mode").flag_or(false)?.then_some("shadow"));
            output::validate(&limit, json!({"quotas": {&name: quota}}))?;

            self.quotas[&name] = quota;
            section["quota"] = json!(name);
            if let Some(given_name) = given_name {
                self.named.entry((domain, given_name)).or_default().push(name);
            }
        }

        let replaces = limit.get("replaces").items()?;
        self.rules.push(Rule { domain, section, replaces });
        Ok(())
    }

    /// `None`: unlimited.
    fn quota(&mut self, limit: &Item<'_>) -> Result<Option<Value>> {
        let unit = limit.get("unit");
        if limit.is_null() || limit.get("unlimited").flag_or(false)? {
            if unit.is_set() {
                return Err(unit.expected("no unit together with `unlimited`"));
            }
            return Ok(None);
        }

        let requests = limit.get("requests_per_unit");
        let count = match requests.integer(0..=u32::MAX.into())? {
            Some(count) => count,
            None => {
                self.warnings.push(requests.note("This is missing, so the limit is 0."));
                0
            }
        };

        let period = unit.required_text()?.to_ascii_lowercase();
        Ok(Some(match period.as_str() {
            // A token bucket cannot be empty for good.
            "second" if count == 0 => json!({"limit": 0, "period": "minute"}),
            "second" => json!({"limit": format!("{count}/s")}),
            "minute" | "hour" | "day" => json!({"limit": count, "period": period}),
            "week" | "month" | "year" => {
                self.warnings
                    .push(unit.note(format!("The counter now restarts with each calendar {period} in UTC.")));
                json!({"limit": count, "period": period})
            }
            _ => return Err(unit.expected("second, minute, hour, day, week, month or year")),
        }))
    }
}
