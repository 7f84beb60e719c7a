//! What the customers saw in a run: the responses by route and by tenant.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::history::event::ResponseClass;
use crate::history::outcomes::{self, Cause, Outcomes, RequestOutcome};
use crate::machine::clock::MS_NS;
use crate::plan::Plan;

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Tally {
    pub total: Responses,
    pub routes: BTreeMap<String, Responses>,
    pub tenants: BTreeMap<String, Responses>,
    /// Why requests were not served, the most frequent cause first.
    pub causes: Vec<(Cause, u64)>,
    pub recovery_ms: Option<u64>,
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
}

impl Tally {
    /// Counts the plan's own clients, and not those that its faults start.
    pub fn of(outcomes: &Outcomes, plan: &Plan) -> Self {
        let customers =
            BTreeSet::from_iter(plan.setup.clients.iter().enumerate().map(|(index, it)| it.address(index)));
        let requests = Vec::from_iter(outcomes.all().filter(|it| customers.contains(&it.from)));
        Self {
            total: Responses::of(&requests),
            routes: grouped(&requests, |it| &it.target.route),
            tenants: grouped(&requests, |it| &it.tenant),
            causes: outcomes::causes(&requests),
            recovery_ms: outcomes.recovery_ms,
        }
    }
}

fn grouped(requests: &[&RequestOutcome], key: fn(&RequestOutcome) -> &str) -> BTreeMap<String, Responses> {
    let mut groups: BTreeMap<&str, Vec<&RequestOutcome>> = BTreeMap::new();
    for request in requests {
        groups.entry(key(request)).or_default().push(request);
    }
    groups.into_iter().map(|(name, group)| (name.to_owned(), Responses::of(&group))).collect()
}

impl Responses {
    fn of(requests: &[&RequestOutcome]) -> Self {
        let p99_ms = outcomes::latency(requests, 99).map(|ns| ns / MS_NS);
        let mut counts = Self { requests: requests.len() as u64, p99_ms, ..Self::default() };
        for request in requests {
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
