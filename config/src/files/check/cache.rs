//! Validates a route's `cache`: its key, and the settings that a stored response would defeat.

use crate::access::IdentityPart;
use crate::cache::{Cache, CacheKeyPart, Sharing};
use crate::configuration::PartialConfiguration;
use crate::cost::Cost;
use crate::findings::{Findings, ValuePath};
use crate::route::{Access, Route};
use crate::section::Partial;
use crate::yaml::quote;

pub(super) fn check(configuration: &PartialConfiguration, findings: &mut Findings<'_>) {
    let routes = ValuePath::section("routes");
    for (index, route) in configuration.routes.iter().enumerate() {
        let Some(Some(cache)) = &route.cache else { continue };
        let route_path = routes.index(index);
        let path = route_path.key("cache");

        check_conflicts(route, &path, findings);
        check_key(route, cache, &path.key("key"), findings);
        if cache.sharing() != Sharing::Caller {
            check_caller_facts(configuration, route, cache, &path.key("key"), findings);
        }
    }
}

fn check_conflicts(route: &Partial<Route>, path: &ValuePath<'_>, findings: &mut Findings<'_>) {
    const REPORTS: &str = "a stored response would report a cost that did not occur";
    let has_late_cost = route.charges.iter().flatten().any(|charge| matches!(charge.cost, Cost::Late(_)));
    let conflicts = [
        ("`meter`", matches!(route.meter, Some(Some(_))), REPORTS),
        ("a late cost", has_late_cost, REPORTS),
        (
            "`idempotency_keys`",
            matches!(route.idempotency_keys, Some(Some(_))),
            "give the writes a route of their own with `match.methods`; they still purge this route's cache",
        ),
    ];

    for (other, _, help) in conflicts.into_iter().filter(|(_, is_set, _)| *is_set) {
        findings.key_error(path, format!("`cache` together with {other}"), "only one of them").help =
            Some(help.to_owned());
    }
}

fn check_key(route: &Partial<Route>, cache: &Cache, path: &ValuePath<'_>, findings: &mut Findings<'_>) {
    if cache.key.iter().filter_map(CacheKeyPart::sharing).count() > 1 {
        findings.error(path, "several of `caller`, `tenant` and `all`", "only one of them");
    }

    let needs_identity = cache.sharing() == Sharing::Tenant || cache.claims().next().is_some();
    if needs_identity && route.access == Some(Access::Public) {
        findings.error(path, "a tenant or a claim on a public route", "`caller` or `all`").help =
            Some("a public route has no tenant and no claims".into());
    }

    for name in cache.values() {
        if !route.values.as_ref().is_some_and(|values| values.contains_key(name)) {
            let found = format!("the unknown value {}", quote(name));
            findings.error(path, found, "one of the route's `values`").help =
                Some(format!("add `values: {{{name}: …}}` to the route"));
        }
    }
}

/// The upstream may build its response on whatever it learns about the caller, so a shared response must be
/// keyed by all of that. Headers from templates are always part of the key.
fn check_caller_facts(
    configuration: &PartialConfiguration,
    route: &Partial<Route>,
    cache: &Cache,
    path: &ValuePath<'_>,
    findings: &mut Findings<'_>,
) {
    const EXPECTED: &str = "a key that holds all that the upstream learns about the caller";
    let access = route.access.as_ref().and_then(Access::credentials);
    if access.is_some_and(|access| access.forward_credential) {
        findings.error(path, "a shared response on a route with `forward_credential`", EXPECTED).help =
            Some("use `key: caller`, or remove `forward_credential`".into());
    }

    let mut headers = Vec::new();
    for (name, part) in access.into_iter().flat_map(|access| &access.identity_headers) {
        let is_in_key = match part {
            IdentityPart::Tenant => cache.sharing() == Sharing::Tenant,
            IdentityPart::Claim(claim) => cache.claims().any(|keyed| keyed == claim),
            IdentityPart::Client | IdentityPart::Scopes | IdentityPart::Issuer => false,
        };
        if !is_in_key {
            headers.push(name);
        }
    }

    for issuer in &configuration.issuers {
        let is_accepted =
            access.zip(issuer.name.as_ref()).is_some_and(|(it, name)| it.issuers.contains(name));
        if is_accepted {
            headers.extend(issuer.service.iter().flatten().flat_map(|service| &service.copy_headers));
        }
    }
    headers.extend(route.forward_auth.iter().flatten().flat_map(|service| &service.copy_headers));

    for name in headers.into_iter().filter(|name| cache.headers().all(|keyed| keyed != *name)) {
        let found = format!("a key without the header {}, which names the caller", quote(name));
        findings.error(path, found, EXPECTED).help =
            Some(format!("add `{{header: {name}}}` to the key, or use `key: caller`"));
    }
}
