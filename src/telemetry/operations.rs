//! Calls and contract violations by OpenAPI operation and tenant, since the node started. Pure; the time is
//! an argument.

use std::collections::BTreeMap;
use std::sync::Arc;

use config::contract::Mode;
use config::ids::{ContractName, TenantId};
use world::UnixMs;

/// Operations per thread. Further ones are counted without their ID.
const OPERATIONS_MAX: usize = 10_000;
/// Pairs of operation and tenant per thread. Beyond it, the half that called least recently is evicted.
const CALLERS_MAX: usize = 100_000;

/// What the validation step found for one request.
#[derive(Debug)]
pub struct Validation {
    pub contract: ContractName,
    /// The `operationId`. `None`: the request matches no operation.
    pub operation: Option<Arc<str>>,
    pub violation: Option<Violation>,
}

#[derive(Debug)]
pub struct Violation {
    /// The problem type that `mode: enforce` responds with.
    pub reason: &'static str,
    pub detail: String,
    pub mode: Mode,
}

/// The calls of one tenant to one operation.
#[derive(Clone, Copy, Debug, Default)]
pub struct Calls {
    pub requests: u64,
    pub violations: u64,
    pub last: UnixMs,
}

impl Calls {
    fn add(&mut self, other: Self) {
        self.requests += other.requests;
        self.violations += other.violations;
        self.last = self.last.max(other.last);
    }
}

#[derive(Debug, Default)]
pub struct OperationStats {
    /// Responses by the first digit of their status.
    pub classes: BTreeMap<u16, u64>,
    /// By reason, and whether the contract was enforced.
    pub violations: BTreeMap<(&'static str, bool), u64>,
    /// `None` counts the requests without a tenant.
    pub callers: BTreeMap<Option<TenantId>, Calls>,
}

/// The counts of one thread, or the sum of several.
#[derive(Debug, Default)]
pub struct OperationCounts {
    pub by_operation: BTreeMap<(ContractName, Option<Arc<str>>), OperationStats>,
    callers: usize,
}

impl OperationCounts {
    pub(super) fn record(
        &mut self,
        validation: &Validation,
        tenant: Option<&TenantId>,
        status: u16,
        now: UnixMs,
    ) {
        if self.callers >= CALLERS_MAX {
            self.evict();
        }
        let mut key = (validation.contract.clone(), validation.operation.clone());
        if self.by_operation.len() >= OPERATIONS_MAX && !self.by_operation.contains_key(&key) {
            key.1 = None;
        }
        let stats = self.by_operation.entry(key).or_default();
        *stats.classes.entry(status / 100).or_default() += 1;
        if let Some(violation) = &validation.violation {
            *stats.violations.entry((violation.reason, violation.mode == Mode::Enforce)).or_default() += 1;
        }
        let calls = stats.callers.entry(tenant.cloned()).or_default();
        self.callers += usize::from(calls.requests == 0);
        calls.add(Calls { requests: 1, violations: validation.violation.is_some().into(), last: now });
    }

    fn evict(&mut self) {
        let all = self.by_operation.values().flat_map(|stats| stats.callers.values());
        let mut times: Vec<UnixMs> = all.map(|calls| calls.last).collect();
        let median = *times.select_nth_unstable(CALLERS_MAX / 2).1;
        self.callers = 0;
        for stats in self.by_operation.values_mut() {
            stats.callers.retain(|_, calls| calls.last > median);
            self.callers += stats.callers.len();
        }
    }

    /// Adds the counts of `other`, with only the callers that `is_wanted` selects. The thread of `other`
    /// waits meanwhile.
    pub(super) fn add(&mut self, other: &Self, is_wanted: &dyn Fn(&ContractName, &str, &Calls) -> bool) {
        for (key, stats) in &other.by_operation {
            let sum = self.by_operation.entry(key.clone()).or_default();
            stats.classes.iter().for_each(|(class, count)| *sum.classes.entry(*class).or_default() += count);
            stats
                .violations
                .iter()
                .for_each(|(kind, count)| *sum.violations.entry(*kind).or_default() += count);
            let id = key.1.as_deref().unwrap_or_default();
            for (tenant, calls) in stats.callers.iter().filter(|(_, calls)| is_wanted(&key.0, id, calls)) {
                sum.callers.entry(tenant.clone()).or_default().add(*calls);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_table_keeps_the_recent_callers_and_all_totals() {
        let mut counts = OperationCounts::default();
        let contract = ContractName::parse("api").expect("a name");
        let tenant = |number: usize| TenantId::parse(&format!("t{number}")).ok();
        let validation = Validation { contract, operation: Some("list".into()), violation: None };
        for number in 0..=CALLERS_MAX {
            counts.record(&validation, tenant(number).as_ref(), 200, UnixMs(number as u64));
        }
        let stats = counts.by_operation.values().next().expect("one operation");
        assert_eq!((stats.classes[&2], stats.callers.len()), (CALLERS_MAX as u64 + 1, CALLERS_MAX / 2));
        assert!(
            stats.callers.contains_key(&tenant(CALLERS_MAX - 1)) && !stats.callers.contains_key(&tenant(0))
        );
    }
}
