//! What a changed configuration does to the traffic, beyond what one simulated minute shows.
//!
//! A tenant that sends 90 requests per minute passes its first minute under a new limit of `60/min`, because the bucket starts full. A
//! monthly quota takes longer still. So the demand is also compared with each lowered limit, before the traffic is reduced.

use std::collections::{BTreeMap, BTreeSet};

use config::amount::{Amount, Decimal};
use config::cost::Cost;
use config::period::PeriodKind;
use config::quota::{Mode, Quota};
use config::route::Route;

use super::access_log::Costs;
use super::traffic::rerouted;
use crate::history::request::Token;
use crate::revision::Revision;
use crate::revision::access::credential_sent;
use crate::revision::bucket::{Bucket, Requester, charged_keys};
use crate::setup::client::ClientPlan;
use crate::text;

const DAY_S: f64 = 86_400.0;

/// The names of the routes whose requests match no route after the change.
pub fn lost_routes(clients: &[ClientPlan], before: &Revision, after: &Revision) -> Option<String> {
    let lost = BTreeSet::from_iter(
        clients.iter().filter(|it| rerouted(it, before, after).is_none()).map(|it| &it.route),
    );
    (!lost.is_empty()).then(|| text::some_of(lost))
}

/// One sentence for each quota that would run out sooner, and for the changes whose effect is unknown.
pub fn describe(clients: &[ClientPlan], costs: &Costs, before: &Revision, after: &Revision) -> Vec<String> {
    let moved = Vec::from_iter(clients.iter().map(|client| rerouted(client, before, after)));
    let mut findings = unknown_effects(
        clients.iter().zip(&moved).filter_map(|(old, new)| Some((old, new.as_ref()?))),
        costs,
        before,
        after,
    );

    let lasted_s = lifetimes(clients.iter().map(Some), costs, before);
    let mut sooner: BTreeMap<String, Vec<(f64, Bucket)>> = BTreeMap::new();
    for (bucket, lasts_s) in lifetimes(moved.iter().map(Option::as_ref), costs, after) {
        let renamed = after
            .quota(&bucket.quota)
            .map(|it| Bucket { quota: it.original_name().to_string(), ..bucket.clone() });
        let lasted_s = lasted_s.get(&bucket).or_else(|| lasted_s.get(&renamed?));
        if lasted_s.is_none_or(|lasted_s| lasts_s < *lasted_s) {
            sooner.entry(bucket.quota.clone()).or_default().push((lasts_s, bucket));
        }
    }

    for (quota, mut buckets) in sooner {
        buckets.sort_by(|a, b| a.0.total_cmp(&b.0));
        findings.push(format!("If this traffic continues, `{quota}` limits {}.", victims(buckets)));
    }
    findings
}

/// Such as "acme after 2 min, globex after 5 h". `buckets` has the shortest lifetime first.
fn victims(mut buckets: Vec<(f64, Bucket)>) -> String {
    let (first_s, first) = &buckets[0];
    if first.key.is_empty() {
        return format!("all clients {}", show(*first_s));
    }
    if first.tenant().is_none() {
        return format!("{}, the first {}", text::count(buckets.len(), "key"), show(*first_s));
    }

    let mut seen = BTreeSet::new();
    buckets.retain(|(_, bucket)| seen.insert(bucket.tenant().map(str::to_owned)));
    Vec::from_iter(
        buckets.iter().map(|(lasts_s, it)| format!("{} {}", it.tenant().unwrap_or_default(), show(*lasts_s))),
    )
    .join(", ")
}

/// Warnings about changes that depend on what the simulator does not know: real credentials, and costs that the log lacks.
fn unknown_effects<'c>(
    clients: impl Iterator<Item = (&'c ClientPlan, &'c ClientPlan)>,
    costs: &Costs,
    before: &Revision,
    after: &Revision,
) -> Vec<String> {
    let mut routes = BTreeSet::new();
    let mut quotas = BTreeSet::new();
    for (old, new) in clients {
        let Some(route) = after.route(&new.route) else { continue };
        let credential = credential_sent(std::slice::from_ref(before), &old.route, Token::Good);
        let scopes = |route: &Route| route.access.token().map(|it| (it.scopes.clone(), it.any_scope.clone()));
        let has_other_scopes =
            route.access.token().is_some() && before.route(&old.route).and_then(scopes) != scopes(route);
        if has_other_scopes || !after.admits(route, Token::Good, credential.as_ref()) {
            routes.insert(route.name.as_str());
        }

        for charge in &route.charges {
            let Some(quota) = after.quota(charge.quota.as_str()) else { continue };
            let name = quota.name.as_str();
            let is_changed = before.limit_value(name, &new.tenant) != after.limit_value(name, &new.tenant);
            if is_changed && mean_cost(&charge.cost, quota, &new.tenant, costs).is_none() {
                quotas.insert(name);
            }
        }
    }

    let warnings = [
        ("The `access` of these routes changes. Check that real clients have the new credentials", routes),
        ("Without `billed` amounts in an access log, it is unknown whom these quotas would limit", quotas),
    ];
    warnings
        .iter()
        .filter(|(_, names)| !names.is_empty())
        .map(|(what, names)| format!("{what}: {}", text::some_of(names)))
        .collect()
}

fn mean_cost(cost: &Cost, quota: &Quota, tenant: &str, costs: &Costs) -> Option<f64> {
    match cost {
        Cost::Fixed(amount) => Some(number(*amount)),
        _ => costs
            .mean(quota.name.as_str(), tenant)
            .or_else(|| costs.mean(quota.original_name().as_str(), tenant)),
    }
}

/// After how many seconds these clients exhaust each key, if they ever do.
fn lifetimes<'c>(
    clients: impl Iterator<Item = Option<&'c ClientPlan>>,
    costs: &Costs,
    revision: &Revision,
) -> BTreeMap<Bucket, f64> {
    let mut per_s: BTreeMap<Bucket, f64> = BTreeMap::new();
    for (index, client) in clients.enumerate() {
        let Some((client, route)) = client.and_then(|it| Some((it, revision.route(&it.route)?))) else {
            continue;
        };
        let requester = Requester::of_client(client, index, std::slice::from_ref(revision));
        for (bucket, quota, cost) in charged_keys(revision, route, &requester) {
            if quota.mode == Mode::Enforce
                && let Some(cost) = mean_cost(cost, quota, &client.tenant, costs)
            {
                *per_s.entry(bucket).or_default() +=
                    cost * client.rate.tokens as f64 * 1e9 / client.rate.per_ns as f64;
            }
        }
    }
    per_s
        .into_iter()
        .filter_map(|(bucket, per_s)| lifetime(revision, &bucket, per_s).map(|it| (bucket, it)))
        .collect()
}

fn lifetime(revision: &Revision, bucket: &Bucket, demand_per_s: f64) -> Option<f64> {
    let limit = revision.limit_value(&bucket.quota, bucket.tenant().unwrap_or_default())?;
    if let Some(limit) = limit.rate() {
        let drain_per_s = demand_per_s - limit.tokens as f64 * 1e9 / limit.per_ns as f64;
        return (drain_per_s > 1e-9).then(|| limit.burst as f64 / drain_per_s);
    }

    let amount = match limit.amount()? {
        Amount::Finite(amount) => amount,
        Amount::Soft(soft) => soft.up_to?,
        Amount::Unlimited => return None,
    };
    let period_s = match revision.quota(&bucket.quota)?.period? {
        PeriodKind::Minute => 60.0,
        PeriodKind::Hour => 3_600.0,
        PeriodKind::Day => DAY_S,
        PeriodKind::Week => 7.0 * DAY_S,
        PeriodKind::Month => 31.0 * DAY_S,
        PeriodKind::Year => 366.0 * DAY_S,
        PeriodKind::Never => f64::INFINITY,
    };
    Some(number(amount) / demand_per_s).filter(|lasts_s| *lasts_s < period_s)
}

fn number(amount: Decimal) -> f64 {
    amount.to_string().parse().expect("a decimal is a number")
}

fn show(seconds: f64) -> String {
    if seconds < 1.0 {
        return "at once".to_owned();
    }
    let units = [(DAY_S, "days"), (3_600.0, "h"), (60.0, "min")];
    let (length, unit) = units.into_iter().find(|(length, _)| seconds >= 2.0 * length).unwrap_or((1.0, "s"));
    format!("after {:.0} {unit}", seconds / length)
}
