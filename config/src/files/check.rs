//! Validation across the sections of a gateway configuration. The same rules apply to files and to
//! configurations received from other nodes.

mod actions;
mod auth_services;
mod authorization;
mod cache;
mod charges;
mod contracts;
mod costs;
mod descriptors;
mod expressions;
mod fallbacks;
mod listeners;
mod meters;
mod names;
mod ordered_routes;
mod overflow;
pub(crate) mod passthrough;
mod quotas;
mod reservations;
mod resource_metadata;
mod routes;
mod tcp_routes;
mod templates;

use std::collections::BTreeMap;
use std::net::IpAddr;

use crate::configuration::PartialConfiguration;
use crate::diagnostic::Severity;
use crate::findings::{Findings, ValuePath};
use crate::identity::{Algorithm, Issuer, Key, KeyMaterial};
use crate::section::Partial;
use crate::web_url::WebUrl;
use names::{Names, texts};

/// Validates a configuration as a whole. Values that failed to parse are skipped.
pub(crate) fn check(configuration: &PartialConfiguration, findings: &mut Findings<'_>) {
    let names = Names::of(configuration);
    check_issuers(configuration, findings);
    listeners::check(configuration, findings);
    quotas::check(configuration, findings);
    overflow::check(configuration, &names, findings);
    check_plans_and_tenants(configuration, &names, findings);
    descriptors::check(configuration, &names, findings);
    costs::check(configuration, findings);
    routes::check(configuration, &names, findings);
    tcp_routes::check(configuration, &names, findings);
    auth_services::check(configuration, &names, findings);
    ordered_routes::check(configuration, &names, findings);
    authorization::check(configuration, &names, findings);
    templates::check(configuration, findings);
    expressions::check(configuration, &names, findings);
    cache::check(configuration, findings);
    contracts::check(configuration, findings);
    meters::check(configuration, &names, findings);
    fallbacks::check(configuration, &names, findings);
    reservations::check(configuration, &names, findings);
}

fn check_issuers(configuration: &PartialConfiguration, findings: &mut Findings<'_>) {
    let issuers = ValuePath::section("issuers");
    let introspecting =
        configuration.issuers.iter().filter(|issuer| matches!(issuer.introspection, Some(Some(_))));
    for name in introspecting.skip(1).filter_map(|issuer| issuer.name.as_ref()) {
        let path = issuers.key(name.as_str());
        let expected =
            "at most one issuer with introspection, because an opaque token does not identify its issuer";
        findings.key_error(&path.key("introspection"), "another `introspection`", expected);
    }

    for issuer in &configuration.issuers {
        let Some(name) = &issuer.name else { continue };
        let path = issuers.key(name.as_str());

        let is_incomplete = issuer.issuer.is_none() || issuer.audiences.as_ref().is_none_or(Vec::is_empty);
        // The YAML reader reports the missing key itself.
        if is_incomplete && !matches!(issuer.service, Some(Some(_))) && !findings.has_file() {
            findings.error(&path, "an incomplete issuer", "`issuer` and `audiences`, or `service`");
        }

        if issuer.keys.as_ref().is_none_or(Vec::is_empty) {
            check_provider(issuer, &path, findings);
        }
        if let Some(keys) = &issuer.keys {
            check_static_keys(keys, &path.key("keys"), findings);
        }
    }
}

fn check_static_keys(keys: &[Key], path: &ValuePath<'_>, findings: &mut Findings<'_>) {
    let symmetric = keys.iter().filter(|key| key.algorithm.is_symmetric()).count();
    let is_mixed = symmetric != 0 && symmetric != keys.len();
    let materials_fit_algorithms = keys.iter().all(|key| {
        matches!(key.material, KeyMaterial::Secret { .. }) == matches!(key.algorithm, Algorithm::HS256)
    });
    if is_mixed || !materials_fit_algorithms {
        // Reachable only for a configuration from another node: the YAML reader drops such a key.
        findings.error(path, "inconsistent keys", "only HS256 keys with secrets, or only public keys");
    }

    // An issuer's only key verifies all of its tokens, so it needs no `kid`.
    if keys.len() == 1 {
        return;
    }
    for (index, _) in keys.iter().enumerate().filter(|(_, key)| key.kid.is_none()) {
        let expected = "the `kid` from the header of the issuer's tokens";
        let diagnostic = findings.error(&path.index(index), "a key without `kid`", expected);
        diagnostic.severity = Severity::Warning;
        diagnostic.help =
            Some("this key verifies only tokens without a `kid`, and most tokens have one".into());
    }
}

/// Warns if keys are fetched over plaintext HTTP, where they could be replaced in transit.
fn check_provider(issuer: &Partial<Issuer>, path: &ValuePath<'_>, findings: &mut Findings<'_>) {
    let (key, url) = match &issuer.jwks_url {
        Some(Some(url)) => ("jwks_url", Some(url.clone())),
        _ => ("issuer", issuer.issuer.as_deref().and_then(|text| WebUrl::parse(text).ok())),
    };
    let is_loopback =
        |host: &str| host == "localhost" || host.parse().is_ok_and(|it: IpAddr| it.is_loopback());
    if let Some(url) = url.filter(|url| !url.is_secure && !is_loopback(&url.host)) {
        let diagnostic = findings.error(&path.key(key), url.as_str(), "https for keys that verify tokens");
        diagnostic.severity = Severity::Warning;
        diagnostic.help =
            Some("an attacker on the network path could replace the keys and forge tokens".into());
    }
}

/// Two plans with the same original name would have the same tenants.
fn check_plan_renames(configuration: &PartialConfiguration, findings: &mut Findings<'_>) {
    let plans = ValuePath::section("plans");
    let mut originals = BTreeMap::new();
    for plan in &configuration.plans {
        let Some(name) = &plan.name else { continue };
        let old = plan.renamed_from.as_ref().and_then(Option::as_ref);
        let original = old.unwrap_or(name);
        if old == Some(name) {
            let path = plans.key(name.as_str());
            findings.error(&path.key("renamed_from"), "the plan's own name", "its previous name");
        } else if let Some(other) = originals.insert(original, name).filter(|other| *other != name) {
            let path = plans.key(if old.is_some() { name } else { other }.as_str());
            let found = format!("`{other}` and `{name}`, which would share the tenants of `{original}`");
            findings.error(&path.key("renamed_from"), found, "only one of them").help =
                Some("a renamed plan replaces the old one; give an additional plan a new name".into());
        }
    }
}

fn check_plans_and_tenants(
    configuration: &PartialConfiguration,
    names: &Names<'_>,
    findings: &mut Findings<'_>,
) {
    let plans = ValuePath::section("plans");
    for plan in &configuration.plans {
        let Some(name) = &plan.name else { continue };
        let plan_path = plans.key(name.as_str());
        for (quota, limit) in plan.limits.iter().flatten() {
            quotas::check_override(names, quota, *limit, &plan_path.key("limits"), findings);
        }
        if let Some(Some(models)) = &plan.models {
            meters::check_model_names(names, models, &plan_path.key("models"), findings);
        }
    }
    check_plan_renames(configuration, findings);

    let tenants = ValuePath::section("tenants");
    for tenant in &configuration.tenants {
        let Some(id) = &tenant.id else { continue };
        let path = tenants.key(id.as_str());
        if let Some(Some(plan)) = &tenant.plan
            && !names.plans.contains(plan.as_str())
        {
            findings.unknown(&path.key("plan"), plan.as_str(), "a plan", texts(&names.plans));
        }
        for (quota, limit) in tenant.limits.iter().flatten() {
            quotas::check_override(names, quota, *limit, &path.key("limits"), findings);
        }
    }
}
