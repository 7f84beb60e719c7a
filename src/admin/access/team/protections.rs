//! Keeps a team from removing or bypassing the protections that an owner has set.
//!
//! The configuration does not record who wrote a setting. But a team cannot have written what it has no grant
//! for, so two things are known to be an owner's: a route's reference to a foreign quota, issuer, contract or
//! forward auth, and an upstream's credential.

use std::collections::{BTreeMap, BTreeSet};

use config::access::Access;
use config::ids::{RouteName, UpstreamName};
use config::route::{Match, Protections, Route, has_rules_of};
use router::policy::expressions::with_effective_upgrades;

use super::references::{credential, destinations};
use super::{Scope, Split, Violation};

/// Fails if the route is locked: it has a protection that the team neither owns nor was granted.
pub fn check_unlocked(scope: &Scope, route: &Route) -> Result<(), Violation> {
    let grants = &scope.grants;
    let quotas =
        scope.own_charges(route).map(|it| ("quotas", it.quota.as_str(), grants.quotas.contains(&it.quota)));
    let issuers = route.access.credentials().into_iter().flat_map(|access| &access.issuers);
    let issuers = issuers.map(|name| ("issuers", name.as_str(), grants.issuers.contains(name)));
    let contract =
        route.contract.iter().map(|it| ("contracts", it.name.as_str(), grants.contracts.contains(&it.name)));
    let forward_auth = route.forward_auth.iter().map(|it| &it.upstream);
    let forward_auth = forward_auth.map(|name| ("upstreams", name.as_str(), grants.upstreams.contains(name)));
    let mut protections = quotas.chain(issuers).chain(contract).chain(forward_auth);
    match protections.find(|(_, name, is_granted)| !is_granted && !scope.owns(name)) {
        Some((section, name, _)) => Err(Violation::LockedRoute {
            team: scope.team(),
            route: route.name.clone(),
            section,
            name: name.to_owned(),
        }),
        None => Ok(()),
    }
}

/// The route that `new` replaces, if both match the same requests.
pub fn predecessor<'a>(before: &'a [Route], new: &Route) -> Option<&'a Route> {
    before
        .iter()
        .find(|old| old.name == new.name && old.matches == new.matches && old.priority == new.priority)
}

/// A new or modified route must charge the default quotas, unless an owner has exempted its requests.
pub fn check_default_quotas(scope: &Scope, before: &Split, changed: &[&Route]) -> Result<(), Violation> {
    let Split { routes: before, foreign, .. } = before;
    for charge in &scope.default_charges {
        if scope.owns(charge.quota.as_str()) || scope.grants.quotas.contains(&charge.quota) {
            continue;
        }

        let was_exempt =
            |new: &Route| predecessor(before, new).is_some_and(|old| !old.charges.contains(charge));
        if let Some(route) =
            changed.iter().find(|route| !route.charges.contains(charge) && !was_exempt(route))
        {
            return Err(Violation::DropsDefaultQuota {
                team: scope.team(),
                route: route.name.clone(),
                quota: charge.quota.clone(),
            });
        }

        // Anonymous callers skip a quota that is keyed by identity.
        let becomes_optional = |new: &Route| {
            new.access.is_optional() && predecessor(before, new).is_none_or(|old| !old.access.is_optional())
        };
        if foreign.needs_identity(charge.quota.as_str())
            && let Some(route) = changed.iter().find(|route| becomes_optional(route) && !was_exempt(route))
        {
            return Err(Violation::SkipsDefaultQuota {
                team: scope.team(),
                route: route.name.clone(),
                quota: charge.quota.clone(),
            });
        }

        // A refund would undo the charge.
        let changes_refunds = |new: &Route| {
            let old = predecessor(before, new);
            new.refund_on.as_ref().is_some_and(|statuses| !statuses.is_empty())
                && old.is_none_or(|old| old.refund_on != new.refund_on)
        };
        if let Some(route) = changed.iter().find(|route| changes_refunds(route) && !was_exempt(route)) {
            return Err(Violation::RefundsDefaultQuota {
                team: scope.team(),
                route: route.name.clone(),
                quota: charge.quota.clone(),
            });
        }
    }
    Ok(())
}

/// Validation keeps an issuer off the upstreams of the teams in `teams`. This covers a team that only has
/// operators, or that was created after the issuer.
pub fn check_issuer_upstreams(before: &Split, after: &Split) -> Result<(), Violation> {
    for issuer in &before.foreign.issuers {
        let Some(service) = &issuer.service else { continue };
        let [old, new] =
            [before, after].map(|split| split.upstreams.iter().find(|it| it.name == service.upstream));
        if old != new {
            return Err(Violation::IssuerUpstream {
                upstream: service.upstream.clone(),
                issuer: issuer.name.clone(),
            });
        }
    }
    Ok(())
}

/// A route that sends an owner's credential must keep the protections of every route whose requests it could
/// take over.
pub fn check_credentials(scope: &Scope, before: &Split, after: &Split) -> Result<(), Violation> {
    let granted = before.upstreams.iter().filter(|upstream| scope.grants.upstreams.contains(&upstream.name));
    let granted: BTreeSet<String> =
        granted.filter_map(credential).chain(scope.grants.files.iter().cloned()).collect();
    let credentials: BTreeMap<String, &UpstreamName> = before
        .upstreams
        .iter()
        .filter_map(|upstream| Some((credential(upstream)?, &upstream.name)))
        .collect();
    for (source, upstream) in credentials.iter().filter(|(source, _)| !granted.contains(*source)) {
        if let Some((route, key)) = find_weakened(&senders(before, source), &senders(after, source)) {
            return Err(Violation::ExposesCredential {
                team: scope.team(),
                route: route.clone(),
                upstream: (*upstream).clone(),
                key,
            });
        }
    }
    Ok(())
}

type Routes<'a> = BTreeMap<&'a RouteName, &'a Route>;

/// The routes that reach one of the team's upstreams with this credential.
fn senders<'a>(split: &'a Split, source: &str) -> Routes<'a> {
    let upstreams = split.upstreams.iter().filter(|upstream| credential(upstream).as_deref() == Some(source));
    let upstreams: BTreeSet<&UpstreamName> = upstreams.map(|upstream| &upstream.name).collect();
    let routes = split.routes.iter().chain(&split.foreign.routes);
    let senders =
        routes.filter(|route| destinations(route, &split.foreign).any(|name| upstreams.contains(name)));
    senders.map(|route| (&route.name, route)).collect()
}

/// A route of `after`, and the key in which it falls short of `before`.
fn find_weakened<'a>(before: &Routes<'_>, after: &Routes<'a>) -> Option<(&'a RouteName, &'static str)> {
    if before.is_empty() {
        return after.keys().next().map(|name| (*name, "access"));
    }
    let is_in_place = |route: &Route, others: &Routes<'_>| {
        others
            .get(&route.name)
            .is_some_and(|other| other.matches == route.matches && other.priority == route.priority)
    };
    let vacated: Vec<&Route> = before.values().copied().filter(|old| !is_in_place(old, after)).collect();
    after.iter().find_map(|(name, new)| {
        let key = if is_in_place(new, before) {
            vacated.iter().chain(before.get(name)).find_map(|old| weakened_key(old, new))
        } else {
            before.values().find_map(|old| weakened_key(old, new))
        };
        Some((*name, key?))
    })
}

/// The access log is the owner's record of all traffic. A route may keep an exemption that it has.
pub fn check_access_log(before: &Split, changed: &[&Route]) -> Result<(), Violation> {
    let was_exempt = |new: &Route| predecessor(&before.routes, new).is_some_and(|old| !old.access_log);
    match changed.iter().find(|route| !route.access_log && !was_exempt(route)) {
        Some(route) => Err(Violation::LeavesAccessLog { route: route.name.clone() }),
        None => Ok(()),
    }
}

/// The first key in which `new` may admit more than `old`, charge less, or send other requests.
fn weakened_key(old: &Route, new: &Route) -> Option<&'static str> {
    let old = with_effective_upgrades(old);
    let new = with_effective_upgrades(new);
    let Protections {
        access,
        ip_restriction,
        forward_auth,
        require,
        matches,
        contract,
        body_limit,
        upgrades,
        accepts,
        rewrite,
        strip_prefix,
        charges,
        meter,
        refunded_statuses,
        on_disconnect,
        request_headers,
        values,
        mirror,
        hedge_after,
        idempotent,
        // Both routes reach the upstream.
        is_blocking: _,
    } = old.protections();
    let new = new.protections();

    // Without authentication and a quota, the path may be all that limits the use of the credential.
    let may_move = access.required().is_some() && !charges.is_empty();
    let path = if may_move { &matches.path } else { &new.matches.path };
    let kept = [
        ("access", *access == Access::Public || access == new.access),
        ("quotas", charges.iter().all(|charge| new.charges.contains(charge))),
        ("meter", meter == new.meter),
        ("refund_on", refunded_statuses == new.refunded_statuses),
        ("on_disconnect", on_disconnect == new.on_disconnect),
        ("ip_restriction", ip_restriction.is_none() || ip_restriction == new.ip_restriction),
        ("forward_auth", forward_auth == new.forward_auth),
        ("require", has_rules_of(new.require, require)),
        ("values", values.iter().all(|(name, source)| new.values.get(name) == Some(source))),
        ("contract", contract == new.contract),
        ("body_bytes_max", body_limit == Some(u64::MAX) || body_limit == new.body_limit),
        ("upgrades", upgrades.includes(new.upgrades)),
        ("accept", accepts.into_iter().zip(new.accepts).all(|(before, now)| before || !now)),
        ("match", *matches == Match { path: path.clone(), ..new.matches.clone() }),
        ("rewrite", rewrite == new.rewrite),
        ("strip_prefix", strip_prefix == new.strip_prefix),
        ("headers.request", request_headers == new.request_headers),
        ("mirror", mirror == new.mirror),
        ("hedge_after", hedge_after == new.hedge_after),
        ("idempotent", idempotent == new.idempotent),
    ];
    kept.into_iter().find(|(_, is_kept)| !is_kept).map(|(key, _)| key)
}
