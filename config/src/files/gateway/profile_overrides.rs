//! Records the values of a file that override the transparent profile with a strict default, such as
//! `upgrades: []`.
//!
//! The stored configuration cannot tell such a value from an omitted key, so the key is added to
//! `ignore_defaults` of the route, or to `ignore_profile` of the upstream. A configuration without a
//! transparent route is left unchanged.

use std::collections::BTreeSet;

use crate::configuration::PartialConfiguration;
use crate::findings::{Findings, ValuePath};
use crate::profile::{Profile, ProfileKey};
use crate::route_defaults::DefaultKey;

/// The keys that `route_defaults` sets to an empty list. Inheritance discards them.
pub(super) fn empty_defaults(configuration: &PartialConfiguration) -> Vec<DefaultKey> {
    let Some(defaults) = &configuration.route_defaults else { return Vec::new() };
    let lists = [
        (DefaultKey::Accept, defaults.accept.as_ref().map(Vec::is_empty)),
        (DefaultKey::Upgrades, defaults.upgrades.as_ref().map(Vec::is_empty)),
    ];
    lists.into_iter().filter(|(_, is_empty)| *is_empty == Some(true)).map(|(key, _)| key).collect()
}

/// Warns of an LLM route that names the transparent profile itself. Call it before the routes inherit a
/// profile.
pub(super) fn check_llm_routes(configuration: &PartialConfiguration, findings: &mut Findings<'_>) {
    for (index, route) in configuration.routes.iter().enumerate() {
        if route.profile == Some(Profile::Transparent)
            && route.meter.iter().flatten().any(|meter| meter.is_llm())
        {
            findings.warning(
                &ValuePath::section("routes").index(index).key("profile"),
                "A route with an LLM `meter` is always strict, with timeouts of 10 minutes.",
                "remove `profile`, and set `timeout`, \
                 `body_bytes_max` or the upstream's `connections_max` as needed",
            );
        }
    }
}

/// Call it once the routes have inherited their profile.
pub(super) fn record(configuration: &mut PartialConfiguration, empty_defaults: &[DefaultKey]) {
    let mut accepted_by_default =
        configuration.route_defaults.iter().flat_map(|defaults| defaults.accept.iter().flatten());
    let defaults_replace_accept =
        empty_defaults.contains(&DefaultKey::Accept) || accepted_by_default.any(|form| form.is_in_profile());

    let mut upstreams = BTreeSet::new();
    for route in configuration.routes.iter_mut().filter(|route| route.profile == Some(Profile::Transparent)) {
        upstreams.extend(route.action.iter().flat_map(|action| action.upstreams()).cloned());
        for (key, is_empty) in [
            (DefaultKey::Accept, route.accept.as_ref().map(Vec::is_empty)),
            (DefaultKey::Upgrades, route.upgrades.as_ref().map(Vec::is_empty)),
        ] {
            if is_empty.unwrap_or(empty_defaults.contains(&key)) {
                add(route.ignore_defaults.get_or_insert_default(), key);
            }
        }

        // `accept: other-case` must not bring back the forms that the defaults have turned off.
        if defaults_replace_accept
            && route.accept.as_ref().is_some_and(|own| !own.iter().any(|form| form.is_in_profile()))
        {
            add(route.ignore_defaults.get_or_insert_default(), DefaultKey::Accept);
        }
    }

    for upstream in &mut configuration.upstreams {
        if !upstream.name.as_ref().is_some_and(|name| upstreams.contains(name)) {
            continue;
        }
        for (_, key) in ProfileKey::WORDS {
            if key.is_spelled_out(upstream) {
                add(upstream.ignore_profile.get_or_insert_default(), key);
            }
        }
    }
}

fn add<K: PartialEq>(keys: &mut Vec<K>, key: K) {
    if !keys.contains(&key) {
        keys.push(key);
    }
}
