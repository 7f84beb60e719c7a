//! What the customers saw in a run: the responses by route and by tenant.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use serde::{Deserialize, Serialize};

use crate::faults::{Fault, FaultKind};
use crate::history::event::ResponseClass;
use crate::history::observations::{Observations, Service};
use crate::history::outcomes::{self, Cause, Outcomes, RequestOutcome};
use crate::machine::clock::{MS_NS, TrueNs};
use crate::plan::Plan;

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Tally {
    pub total: Responses,
    pub routes: BTreeMap<String, Responses>,
    pub tenants: BTreeMap<String, Responses>,
    /// Why requests were not served, the most frequent cause first.
    pub unserved: Vec<Unserved>,
    pub recovery_ms: Option<u64>,
    /// One for each fault of the plan.
    pub faults: Vec<FaultTally>,
    /// When requests used each service, from the start of the traffic.
    pub uses_ms: Vec<(Service, Vec<u64>)>,
}

/// The requests that one cause has failed.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Unserved {
    pub cause: Cause,
    pub count: u64,
    /// How many of them each route has.
    pub routes: BTreeMap<String, u64>,
    /// The quotas that the responses named.
    pub quotas: BTreeSet<String>,
    /// By the second of the traffic in which they were sent, or in which their connection broke.
    pub per_second: BTreeMap<u64, u64>,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct FaultTally {
    /// The requests that were in progress during the fault.
    pub requests: usize,
    /// The nodes that responded without a quorum in the second half of the fault.
    pub nodes_without_quorum: usize,
    /// The other nodes that responded then.
    pub nodes_with_quorum: usize,
}

#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub struct Responses {
    pub requests: u64,
    pub served: u64,
    /// 429.
    pub limited: u64,
    /// Any other 4xx.
    pub rejected: u64,
    /// 5xx.
    pub failed: u64,
    /// No response.
    pub lost: u64,
    /// Of the served requests.
    pub p99_ms: Option<u64>,
    /// Those that were sent during a fault, or that failed during one.
    pub requests_during_fault: u64,
    pub served_during_fault: u64,
}

impl Tally {
    /// Counts the plan's own clients, and not those that its faults start.
    pub fn of(outcomes: &Outcomes, observations: Observations, plan: &Plan) -> Self {
        let customers =
            BTreeSet::from_iter(plan.setup.clients.iter().enumerate().map(|(index, it)| it.address(index)));
        let requests = Vec::from_iter(outcomes.all().filter(|it| customers.contains(&it.from)));

        let begun = outcomes.begun.unwrap_or(0);
        let in_true_time = |ms: Range<u64>| begun + ms.start * MS_NS..begun + ms.end * MS_NS;
        let windows = Vec::from_iter(plan.faults.iter().map(|fault| in_true_time(fault.window_ms())));
        let in_traffic_ms = |times: Vec<TrueNs>| {
            Vec::from_iter(times.iter().filter_map(|at| Some(at.checked_sub(begun)? / MS_NS)))
        };

        let causes = outcomes::causes(&requests).into_iter();
        let unserved =
            causes.map(|(cause, _)| Unserved::of(cause, &requests, &observations, begun)).collect();
        let faults = plan.faults.iter().zip(&windows);
        Self {
            total: Responses::of(&requests, &windows),
            routes: grouped(&requests, &windows, |it| &it.target.route),
            tenants: grouped(&requests, &windows, |it| &it.tenant),
            unserved,
            recovery_ms: outcomes.recovery_ms,
            faults: faults.map(|(fault, window)| FaultTally::of(fault, window, &requests)).collect(),
            uses_ms: observations.uses.into_iter().map(|(it, times)| (it, in_traffic_ms(times))).collect(),
        }
    }
}

impl Unserved {
    fn of(cause: Cause, requests: &[&RequestOutcome], observations: &Observations, begun: TrueNs) -> Self {
        let mut routes: BTreeMap<String, u64> = BTreeMap::new();
        let mut per_second: BTreeMap<u64, u64> = BTreeMap::new();
        for request in requests.iter().filter(|it| it.result.as_ref().err() == Some(&cause)) {
            *routes.entry(request.target.route.clone()).or_default() += 1;
            let at = if cause == Cause::ConnectionFailed { request.ended } else { request.sent };
            *per_second.entry(at.saturating_sub(begun) / MS_NS / 1_000).or_default() += 1;
        }

        let quotas = match &cause {
            Cause::Gateway { problem, .. } => observations.quotas.get(problem).cloned().unwrap_or_default(),
            _ => BTreeSet::new(),
        };
        Self { cause, count: per_second.values().sum(), routes, quotas, per_second }
    }
}

impl FaultTally {
    fn of(fault: &Fault, window: &Range<TrueNs>, requests: &[&RequestOutcome]) -> Self {
        let has_met = |request: &RequestOutcome| match &fault.kind {
            // These last beyond their window, and affect one tenant.
            FaultKind::Tenant { tenant, .. }
            | FaultKind::QuotaGrant { tenant, .. }
            | FaultKind::QuotaReset { tenant, .. }
            | FaultKind::QuotaVoid { tenant, .. } => {
                request.tenant == *tenant && request.sent >= window.start
            }
            // Even a brief fault can cause an election.
            _ => {
                request.sent < window.end.max(window.start + Fault::EFFECT_MS * MS_NS)
                    && request.ended >= window.start
            }
        };
        let is_sent =
            |request: &RequestOutcome| request.node.is_some() || request.class == ResponseClass::None;

        let second_half = window.start.midpoint(window.end)..window.end;
        let mut lacks_quorum = BTreeMap::new();
        for request in requests {
            if let Some(node) = request.node
                && request.class != ResponseClass::None
                && second_half.contains(&request.sent)
            {
                *lacks_quorum.entry(node).or_insert(false) |= request.lacked_quorum;
            }
        }

        let nodes_without_quorum = lacks_quorum.values().filter(|lacks| **lacks).count();
        Self {
            requests: requests.iter().filter(|request| is_sent(request) && has_met(request)).count(),
            nodes_without_quorum,
            nodes_with_quorum: lacks_quorum.len() - nodes_without_quorum,
        }
    }
}

fn grouped(
    requests: &[&RequestOutcome],
    faults: &[Range<TrueNs>],
    key: fn(&RequestOutcome) -> &str,
) -> BTreeMap<String, Responses> {
    let mut groups: BTreeMap<&str, Vec<&RequestOutcome>> = BTreeMap::new();
    for request in requests {
        groups.entry(key(request)).or_default().push(request);
    }
    groups.into_iter().map(|(name, group)| (name.to_owned(), Responses::of(&group, faults))).collect()
}

impl Responses {
    pub fn unserved(&self) -> u64 {
        self.requests - self.served
    }

    fn of(requests: &[&RequestOutcome], faults: &[Range<TrueNs>]) -> Self {
        let p99_ms = outcomes::latency(requests, 99).map(|ns| ns / MS_NS);
        let mut counts = Self { requests: requests.len() as u64, p99_ms, ..Self::default() };
        for request in requests {
            let is_served = request.result.is_ok();
            let is_in_fault = |at: TrueNs| faults.iter().any(|fault| fault.contains(&at));
            if is_in_fault(request.sent) || (!is_served && is_in_fault(request.ended)) {
                counts.requests_during_fault += 1;
                counts.served_during_fault += u64::from(is_served);
            }

            match (request.class, &request.result) {
                (ResponseClass::Served, _) => counts.served += 1,
                (ResponseClass::OverQuota, _) => counts.limited += 1,
                (ResponseClass::None, _) => counts.lost += 1,
                (_, Err(Cause::Gateway { status: ..500, .. } | Cause::Upstream { status: ..500 })) => {
                    counts.rejected += 1
                }
                _ => counts.failed += 1,
            }
        }
        counts
    }
}
