//! Canary Ingresses, which add a second backend to the paths of a main Ingress in the same namespace.
//!
//! The header decides first, then the cookie, and then the weight. All other settings are those of the main
//! Ingress, so a canary cannot lift a protection. It cannot add one either, and gets no requests if it tries.

use std::collections::BTreeMap;
use std::sync::Arc;

use config::pattern::Pattern;
use serde_json::{Value, json};

use super::Ingress;
use super::annotations::AnnotationParser;
use super::backend_tls::requests_verification;
use super::catalog::Handling;
use super::snippet::Snippet;
use super::spec::{IngressBackend, PathType};
use crate::backend::Backend;
use crate::builder::Builder;
use crate::object::ObjectKey;
use crate::rule::Rule;

const WEIGHT_TOTAL_MIN: u32 = 100;

/// Which requests a canary gets.
#[derive(Clone, Default)]
pub(super) struct CanaryPolicy {
    /// In order of precedence.
    overrides: Vec<Override>,
    weight: u32,
    weight_total: u32,
}

#[derive(Clone)]
struct Override {
    /// A key of `match`, and its value.
    key: &'static str,
    condition: Value,
    selects_canary: bool,
}

/// The canary of one path.
pub(super) struct Canary {
    pub ingress: Arc<Ingress>,
    pub backend: IngressBackend,
}

impl CanaryPolicy {
    /// An Ingress with only `canary-weight` is a canary without requests, because it was not meant to get all
    /// of them.
    pub fn parse(parser: &mut AnnotationParser<'_>) -> Option<Self> {
        let has_any = parser.has_unread("canary");
        let is_enabled = parser.boolean("canary");
        let policy = Self::parse_conditions(parser);
        match is_enabled {
            Some(true) => Some(policy),
            None if has_any => {
                parser.report(
                    "canary",
                    Handling::Ignore("The Ingress gets no requests without `canary: \"true\"`."),
                );
                Some(Self::default())
            }
            _ => None,
        }
    }

    fn parse_conditions(parser: &mut AnnotationParser<'_>) -> Self {
        let if_invalid = Handling::Ignore("Write a whole number, such as \"10\".");
        let [weight, total] = ["canary-weight", "canary-weight-total"]
            .map(|name| parser.value(name, if_invalid, |it| it.parse::<u32>().ok()));
        let weight_total = total.unwrap_or(0).max(WEIGHT_TOTAL_MIN);

        let if_invalid = Handling::Ignore("Write a name of letters, digits, `-` and `_`.");
        let [header, cookie] =
            ["canary-by-header", "canary-by-cookie"].map(|name| parser.value(name, if_invalid, parse_name));
        let if_invalid = Handling::Ignore("Write one line of text.");
        let value = parser.value("canary-by-header-value", if_invalid, |it| {
            (!it.contains(char::is_control)).then(|| json!(it))
        });
        let if_invalid = Handling::Ignore("Write a regular expression without look-around.");
        let pattern = parser.value("canary-by-header-pattern", if_invalid, |it| {
            Pattern::parse(&format!(".*(?:{it}).*")).ok()
        });

        let mut overrides = Vec::new();
        let mut add = |key, name: &str, own_condition: Option<Value>| {
            let conditions = match own_condition {
                Some(condition) => vec![(condition, true)],
                None => vec![(json!("always"), true), (json!("never"), false)],
            };
            for (condition, selects_canary) in conditions {
                overrides.push(Override { key, condition: json!({name: condition}), selects_canary });
            }
        };
        if let Some(name) = header {
            // nginx reads `x_canary` from the header `x-canary`.
            add(
                "headers",
                &name.to_ascii_lowercase().replace('_', "-"),
                value.or(pattern.map(|it| json!({"regex": it}))),
            );
        }
        if let Some(name) = cookie {
            add("cookies", name, None);
        }
        Self { overrides, weight: weight.unwrap_or(0).min(weight_total), weight_total }
    }

    /// The forms of a rule with one backend, in order of precedence.
    pub fn apply(&self, mut rule: Rule, mut canary: Backend) -> Vec<Rule> {
        if let Some(main) = &rule.backends[0].0 {
            canary.fall_back_to(main);
        }

        let mut rules = Vec::new();
        for Override { key, condition, selects_canary } in &self.overrides {
            rules.push(Rule {
                id: format!("{} ({} by {key})", rule.id, if *selects_canary { "canary" } else { "main" }),
                matches: rule.matches.iter().map(|it| it.with_setting(key, condition.clone())).collect(),
                backends: if *selects_canary {
                    vec![(Some(canary.clone()), 1)]
                } else {
                    rule.backends.clone()
                },
                ..rule.clone()
            });
        }

        if self.weight > 0 {
            rule.backends[0].1 = self.weight_total - self.weight;
            rule.backends.push((Some(canary), self.weight));
        }
        rules.push(rule);
        rules
    }
}

fn parse_name(text: &str) -> Option<&str> {
    let is_plain = text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte));
    (is_plain && text.len() <= 64 && !text.eq_ignore_ascii_case("host")).then_some(text)
}

/// A namespace, and a host with a path and whether it is exact. `None` stands for the default backend.
type Location = (String, String, Option<(String, bool)>);

/// Calls `visit` for each backend on each host.
fn visit_backends(ingress: &mut Ingress, mut visit: impl FnMut(Location, &mut IngressBackend)) {
    let namespace = &ingress.object.key.namespace;
    for (host, paths) in &mut ingress.paths {
        for path in paths {
            let matched = (path.text().to_owned(), path.path_type == PathType::Exact);
            visit((namespace.clone(), host.clone(), Some(matched)), &mut path.backend);
        }
        if let Some(backend) = &mut ingress.spec.default_backend {
            visit((namespace.clone(), host.clone(), None), backend);
        }
    }
}

/// Gives each path of `mains` its oldest canary. Returns a main Ingress of each canary that has one.
pub(super) fn attach(
    canaries: Vec<Ingress>,
    mains: &mut [Ingress],
    builder: &mut Builder<'_>,
) -> BTreeMap<ObjectKey, ObjectKey> {
    let mut attached = BTreeMap::new();
    let mut waiting = by_location(canaries, builder);
    if waiting.is_empty() {
        return attached;
    }

    for main in mains {
        let mut own = BTreeMap::new();
        visit_backends(main, |location, _| own.extend(waiting.remove_entry(&location)));

        own.retain(|_, canary| is_usable(&canary.ingress, main, builder));
        for canary in own.values() {
            warn_of_one_sided_affinity(&canary.ingress, main, builder);
            attached.insert(canary.ingress.object.key.clone(), main.object.key.clone());
        }
        visit_backends(main, |location, backend| {
            if let Some(canary) = own.remove(&location) {
                backend.canary = Some(Arc::new(canary));
            }
        });
    }

    for ((_, host, _), canary) in waiting {
        let message = format!(
            "A path of the canary on {host} gets no requests, because no Ingress of this namespace has the \
             same host and path."
        );
        builder.error(&canary.ingress.object, "NoMainIngress", message);
    }
    attached
}

fn by_location(oldest_first: Vec<Ingress>, builder: &mut Builder<'_>) -> BTreeMap<Location, Canary> {
    let mut canaries = BTreeMap::new();
    for mut ingress in oldest_first {
        let mut backends = Vec::new();
        visit_backends(&mut ingress, |location, backend| backends.push((location, backend.clone())));

        let ingress = Arc::new(ingress);
        for (location, backend) in backends {
            let oldest =
                canaries.entry(location).or_insert_with(|| Canary { ingress: Arc::clone(&ingress), backend });
            if oldest.ingress.object.key != ingress.object.key {
                let message =
                    format!("A path has only one canary, and {} is older.", oldest.ingress.object.key);
                builder.error(&ingress.object, "Shadowed", message);
            }
        }
    }
    canaries
}

fn is_usable(canary: &Ingress, main: &Ingress, builder: &mut Builder<'_>) -> bool {
    // Its annotations have been reported.
    if canary.annotations.is_closed() {
        return false;
    }

    if has_own_protection(canary, main) {
        let message = format!(
            "The canary gets no requests, because they would have only the protections of {}. Give that \
             Ingress the same annotations, or remove them from the canary.",
            main.object.key
        );
        builder.error(&canary.object, "InvalidAnnotation", message);
        return false;
    }
    true
}

/// Whether the canary has a protection that its requests would not get from `main`.
fn has_own_protection(canary: &Ingress, main: &Ingress) -> bool {
    let own = &canary.annotations;
    let theirs = &main.annotations;

    let has_own_snippet = (own.snippet.denies_requests() && own.snippet != theirs.snippet)
        || (own.server_snippet.as_deref().is_some_and(Snippet::denies_requests)
            && own.server_snippet != theirs.server_snippet);
    !own.protections.is_covered_by(&theirs.protections)
        || (own.policy.is_some() && own.policy != theirs.policy)
        || (own.client_auth.is_some() && own.client_auth != theirs.client_auth)
        || (requests_verification(&canary.object) && !requests_verification(&main.object))
        || has_own_snippet
}

fn warn_of_one_sided_affinity(canary: &Ingress, main: &Ingress, builder: &mut Builder<'_>) {
    let own = &canary.annotations;
    let is_split = own.canary.as_ref().is_some_and(|it| (1..it.weight_total).contains(&it.weight));
    if is_split && own.affinity.is_some() && main.annotations.affinity.is_none() {
        let message = format!(
            "Only the canary has sticky sessions, so every browser ends up there, whatever its weight. Add \
             `affinity: cookie` to {}.",
            main.object.key
        );
        builder.warn(&canary.object, "OneSidedAffinity", message);
    }
}
