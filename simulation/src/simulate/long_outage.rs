//! What happens if an outage continues. Bursts, leases and grace periods hide its harm from a short run.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use config::amount::Amount;
use config::quota::{Mode, OnQuorumLoss, Quota};
use config::route::Route;

use super::demand::{self, Demand};
use crate::faults::FaultKind;
use crate::plan::Plan;
use crate::revision::Revision;
use crate::run::tally::{FaultTally, Tally};
use crate::setup::Setup;
use crate::text;

/// A node trusts its state for this long without a leader.
const VIEW_LEASE: Duration = Duration::from_secs(5);

/// `demand` is that of the whole traffic.
pub fn describe(plan: &Plan, tally: &Tally, demand: &Demand) -> Vec<String> {
    let revision = &plan.setup.gateway[0];
    let routes = Vec::from_iter(tally.routes.keys().filter_map(|name| revision.route(name)));
    let mut effects = Vec::from_iter(stale_responses(plan, &routes));

    if let Some(nodes) = tally.faults.iter().filter_map(|fault| serving_nodes(fault, &plan.setup)).min() {
        effects.extend(exhausted_shares(&plan.setup, nodes, demand));
        effects.extend(closed_routes(revision, &routes));
    }
    effects.iter().map(|effect| format!("If the outage continues, {effect}")).collect()
}

/// How many nodes keep getting traffic, if one of them has no quorum.
fn serving_nodes(fault: &FaultTally, setup: &Setup) -> Option<usize> {
    let first_check = setup.load_balancer.as_ref().and_then(|balancer| balancer.checks.first());
    let is_avoided = fault.nodes_with_quorum > 0 && first_check.is_some_and(|path| path == "/readyz/tokens");
    (fault.nodes_without_quorum > 0 && !is_avoided)
        .then_some(fault.nodes_without_quorum + fault.nodes_with_quorum)
}

fn exhausted_shares(setup: &Setup, serving: usize, demand: &Demand) -> Vec<String> {
    let revision = &setup.gateway[0];
    let serve_for = revision.document.serve_for();
    let horizon_s = if serve_for.is_zero() { f64::INFINITY } else { serve_for.as_secs_f64() };

    let mut effects = Vec::new();
    for quota in revision.document.quotas.iter().filter(|it| it.on_quorum_loss == OnQuorumLoss::LocalShare) {
        // A third of a limit lasts as long as the whole limit under three times the demand.
        let factor = setup.share_count(quota, setup.nodes.into()) as f64 / serving as f64;
        let exhausted = Vec::from_iter(demand.in_outage(quota).filter_map(|(bucket, per_s)| {
            let lasts_s = demand::lifetime(revision, bucket, per_s * factor)?;
            (lasts_s < horizon_s).then(|| (lasts_s, bucket.clone()))
        }));
        if factor <= 1.0 || exhausted.is_empty() {
            continue;
        }

        let advice = if Setup::can_be_whole(quota) {
            "Add `rate_limits: whole` to `quorum_loss`."
        } else {
            "Raise its `limit`."
        };
        let victims = demand::victims(exhausted);
        effects.push(format!("a node's share of `{}` runs out for {victims}. {advice}", quota.name));
    }
    effects
}

fn closed_routes(revision: &Revision, routes: &[&Route]) -> Vec<String> {
    let mut by_time: BTreeMap<Duration, BTreeSet<&str>> = BTreeMap::new();
    for route in routes {
        let quotas = route.charges.iter().filter_map(|charge| revision.quota(charge.quota.as_str()));
        let of_quotas = quotas.filter_map(|quota| grace_period(revision, quota));
        if let Some(time) =
            of_quotas.chain(route.access.credentials().map(|access| access.serve_stale_for)).min()
        {
            by_time.entry(time + VIEW_LEASE).or_default().insert(route.name.as_str());
        }
    }

    let effects = by_time.into_iter().map(|(time, names)| {
        let when = demand::show(time.as_secs_f64());
        format!("a node without a quorum returns 503 {when} for every request to {}.", text::some_of(names))
    });
    effects.collect()
}

/// For how long a quota admits requests without a quorum. `None` if that has no end.
fn grace_period(revision: &Revision, quota: &Quota) -> Option<Duration> {
    if quota.mode != Mode::Enforce || matches!(quota.limit.amount(), Some(Amount::Unlimited)) {
        return None;
    }
    if quota.on_quorum_loss == OnQuorumLoss::Deny {
        return Some(Duration::ZERO);
    }

    let serve_for = revision.document.serve_for();
    let accesses = revision.document.routes.iter().filter_map(|route| route.access.credentials());
    (!serve_for.is_zero())
        .then(|| accesses.map(|access| access.serve_stale_for).fold(serve_for, Duration::max))
}

fn stale_responses(plan: &Plan, routes: &[&Route]) -> Option<String> {
    let has_fault = |upstream: &str| {
        let mut kinds = plan.faults.iter().map(|fault| &fault.kind);
        kinds.any(|kind| matches!(kind, FaultKind::Upstream { name, .. } if name == upstream))
    };
    let affected = routes.iter().filter(|route| route.upstreams().any(|name| has_fault(name.as_str())));
    let expiries = Vec::from_iter(affected.filter_map(|route| {
        Some(format!("{} {}", route.name, demand::show(route.stale_if_error?.as_secs_f64())))
    }));

    (!expiries.is_empty()).then(|| {
        format!(
            "`stale_if_error` expires for {}. Unlike here, a URL without a stored response fails at once.",
            text::some_of(&expiries)
        )
    })
}
