//! For each kind of failure, the setting that would change it.

use std::collections::BTreeSet;

use crate::faults::FaultKind;
use crate::history::outcomes::Cause;
use crate::plan::Plan;
use crate::run::tally::Unserved;
use crate::setup::BalancerPlan;
use crate::text;

/// Begins with the quotas that have rejected the requests, if any.
pub fn for_requests(unserved: &Unserved, plan: &Plan) -> String {
    let revision = &plan.setup.gateway[0];
    let mut quotas = BTreeSet::from_iter(unserved.quotas.iter().map(String::as_str));
    let is_undecided =
        matches!(&unserved.cause, Cause::Gateway { problem, .. } if problem == "quota-undecided");
    if is_undecided && quotas.is_empty() {
        let routes = unserved.routes.keys().filter_map(|name| revision.route(name));
        quotas.extend(routes.flat_map(|route| &route.charges).map(|charge| charge.quota.as_str()));
    }

    let advice = for_cause(&unserved.cause, plan);
    let names = text::some_of(quotas.iter().map(|name| format!("`{name}`")));
    match quotas.len() {
        0 => advice,
        1 => format!("The quota is {names}. {advice}"),
        _ => format!("The quotas are {names}. {advice}"),
    }
}

fn for_cause(cause: &Cause, plan: &Plan) -> String {
    let balancer = plan.setup.load_balancer.clone().unwrap_or_default();
    let advice = match cause {
        Cause::Gateway { problem, .. } if problem == "stale-view" || problem == "quota-undecided" => {
            return without_leader(problem, plan, &balancer);
        }
        Cause::Gateway { problem, .. } => for_problem(problem),
        Cause::Upstream { .. } => {
            "Add endpoints and a `health_check`, or give the route `stale_if_error` or a `fallback`."
        }
        Cause::ConnectionFailed | Cause::NoNode if drains_too_briefly(plan, &balancer) => {
            "Make `limits.drain_delay` longer than the health check's interval times its failures (try \
             --drain-delay)."
        }
        Cause::ConnectionFailed => {
            "They were in progress when their node or upstream failed. Only a retry by the client or the \
             load balancer helps; `idempotency_keys` makes that safe for a POST."
        }
        Cause::TimedOut if plan.faults.is_empty() => {
            "Simulated clients wait 15 s. Shorten the quota's `wait`, or raise its limit."
        }
        Cause::TimedOut => {
            "Simulated clients wait 15 s. For a silent node, check its health more often (try \
             --check-interval). For a silent upstream, shorten the route's `timeout`."
        }
        Cause::NoNode if balancer.retries == 0 => {
            "Let the load balancer retry a failed connection (try --connect-retries)."
        }
        Cause::NoNode if !balancer.checks.iter().any(|path| path == "/readyz" || path == "/livez") => {
            "No node passes this health check without a quorum. Let the load balancer fall back to \
             `/readyz` (try --health-check twice)."
        }
        Cause::NoNode => {
            "No node was both running and known to be healthy. Run more nodes, in separate zones (try \
             --nodes)."
        }
    };
    advice.to_owned()
}

fn drains_too_briefly(plan: &Plan, balancer: &BalancerPlan) -> bool {
    let drains = plan
        .faults
        .iter()
        .any(|fault| matches!(fault.kind, FaultKind::Stop { .. } | FaultKind::RollingRestart));
    drains && plan.setup.drain_delay_ms < balancer.interval_ms * balancer.fall
}

fn without_leader(problem: &str, plan: &Plan, balancer: &BalancerPlan) -> String {
    let configuration = &plan.setup.gateway[0].document;
    let mut advice = if plan.faults.is_empty() {
        "The leader did not decide in time. Lengthen the quota's `wait`, or raise its `burst`."
    } else if configuration.serve_for().is_zero() {
        "A node that cannot reach a leader fails closed. Add `quorum_loss: {serve_for: 1h, rate_limits: \
         whole}` to keep serving."
    } else if problem == "stale-view" {
        "The outage outlasted `quorum_loss.serve_for` or the route's `serve_stale_for`. Raise that."
    } else if !plan.setup.has_whole_limits() {
        "Without a leader, a node admits only its share of each limit, and nothing with `on_quorum_loss: \
         deny`. Add `rate_limits: whole` to `quorum_loss`. For money, or a period of a day or more, raise \
         the quota's `limit`."
    } else {
        "Without a leader, a node admits only its share of money and of periods of a day or more, and \
         nothing with `on_quorum_loss: deny`. Raise the quota's `limit`, or place the nodes so that no such \
         fault hits a majority."
    }
    .to_owned();

    if !plan.faults.is_empty() && balancer.checks.first().is_some_and(|path| !path.starts_with("/readyz/")) {
        advice += " A load balancer that checks `/readyz/tokens` first avoids an isolated node.";
    }
    advice
}

pub fn for_problem(problem: &str) -> &'static str {
    match problem {
        "over-quota" => "Raise the rate limit's `limit` or `burst`, or change the tenant's plan.",
        "quota-exhausted" => {
            "Raise the calendar quota's `limit`, or give it `up_to` or an `overflow`. --tenants can stand \
             in for credit that the log does not show."
        }
        "quota-reserved" | "reservation-too-large" => {
            "Raise the quota's `limit` or `wait`, or reserve less for each request."
        }
        "concurrency-exceeded" => {
            "Raise the quota's `concurrent` or `wait`. The slots of a dead node are free again after 7 s."
        }
        "slot-expired" => "Give the concurrency limit `on_quorum_loss: local-share`.",
        "idempotency-undecided" => {
            "`idempotency_keys` always needs a quorum. Clients can retry with the same key."
        }
        "upstream-unreachable" | "upstream-broken" | "no-endpoints" => {
            "Add endpoints and a `health_check`. A POST is retried only on a route with `idempotent: true`."
        }
        "upstream-slow" => "Change the route's `timeout`, or add `hedge_after` and more endpoints.",
        "overloaded" => "Raise the upstream's `connections_max`, or shorten the route's `timeout`.",
        "model-not-allowed" => "Add the model to the `models` of the tenant's plan.",
        "unknown-model" => "Add the logged model to `models`, and to the route's `meter`.",
        "no-route" | "method-not-allowed" => "Add a route that matches their host, path and method.",
        "rule-not-met" => "They do not meet a rule of `require`. `quorumgate route explain` shows why.",
        "invalid-value" => "A value or a `when` fails for them, or their cost exceeds its `max`.",
        "address-denied" => "An `ip_restriction` excludes their logged addresses.",
        "" => "The route is configured to respond with this status.",
        "no-token" | "invalid-token" | "insufficient-scope" | "wrong-claim" => {
            "The route's `access` rejects these clients."
        }
        _ => "docs/reference/errors.md explains this response.",
    }
}
