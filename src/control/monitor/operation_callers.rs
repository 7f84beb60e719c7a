//! Cluster-wide lookup of the tenants that recently called some operations of a contract.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::sync::Arc;

use api::contracts::{Caller, Callers, OperationChange};
use config::ids::ContractName;

use super::Monitor;
use super::fan_out::MonitorQuery;

const RECENT_MS: u64 = 24 * 3_600_000;
/// With [`Callers::LEN_MAX`], it keeps a response within one peer message.
const OPERATIONS_PER_QUERY: usize = 250;

impl Monitor {
    /// Fills in the callers of each changed operation. Returns the nodes that did not respond.
    pub async fn add_callers(&self, changes: &mut [OperationChange]) -> BTreeSet<String> {
        let mut unreachable = BTreeSet::new();
        for changes in changes.chunks_mut(OPERATIONS_PER_QUERY) {
            let operations: Vec<_> =
                changes.iter().map(|it| (it.contract.clone(), it.operation.clone())).collect();
            let local = self.local_callers(&operations);
            for (node, response) in self.fan_out(&MonitorQuery::OperationCallers(operations), local).await {
                match response {
                    Ok(callers) => {
                        changes.iter_mut().zip(callers).for_each(|(it, more)| merge(&mut it.callers, more))
                    }
                    Err(_) => drop(unreachable.insert(node)),
                }
            }
        }
        unreachable
    }

    /// The callers of each of `operations`, which are pairs of contract and `operationId`.
    pub(super) fn local_callers(&self, operations: &[(String, String)]) -> Vec<Callers> {
        let since = self.node.world.clock.wall().0.saturating_sub(RECENT_MS);
        let wanted: BTreeSet<(&str, &str)> =
            operations.iter().map(|(contract, id)| (&**contract, &**id)).collect();
        let counts = self
            .node
            .telemetry
            .operations(&|name, id, calls| calls.last.0 >= since && wanted.contains(&(name.as_str(), id)));
        let of_operation = |(contract, id): &(String, String)| {
            let key =
                ContractName::parse(contract).ok().map(|name| (name, Some(Arc::<str>::from(id.as_str()))));
            let stats = key.and_then(|key| counts.by_operation.get(&key));
            let callers = stats.into_iter().flat_map(|stats| &stats.callers).map(|(tenant, calls)| Caller {
                tenant: tenant.as_ref().map(ToString::to_string),
                requests: calls.requests,
                last_ms: calls.last.0,
            });
            let mut callers = Callers { tenants: callers.collect(), has_more: false };
            keep_busiest(&mut callers);
            callers
        };
        operations.iter().map(of_operation).collect()
    }
}

fn merge(sum: &mut Callers, other: Callers) {
    sum.has_more |= other.has_more;
    for caller in other.tenants {
        match sum.tenants.iter_mut().find(|known| known.tenant == caller.tenant) {
            Some(known) => {
                known.requests += caller.requests;
                known.last_ms = known.last_ms.max(caller.last_ms);
            }
            None => sum.tenants.push(caller),
        }
    }
    keep_busiest(sum);
}

fn keep_busiest(callers: &mut Callers) {
    callers.tenants.sort_by_key(|caller| Reverse(caller.requests));
    callers.has_more |= callers.tenants.len() > Callers::LEN_MAX;
    callers.tenants.truncate(Callers::LEN_MAX);
}
