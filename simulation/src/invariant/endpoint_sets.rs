//! A node that has confirmed a write of an endpoint set sends no new request to an endpoint that the write
//! removed, and neither does any node once the cluster has recovered. No request finds a set missing, because
//! the sets are written before the first revision.
//!
//! Source: `docs/guides/load-balancing.md`.

use std::collections::{BTreeMap, BTreeSet};

use super::{Invariant, Verdict};
use crate::history::endpoint_sets::{EndpointSetEvent, endpoints_of};
use crate::history::event::{Event, RequestEnd};
use crate::history::recorder::Counts;
use crate::history::request::RequestNumber;
use crate::machine::addresses::HostNumber;
use crate::machine::clock::{MS_NS, TrueNs};
use crate::plan::Plan;

/// A node that is ready has applied the whole log within this time.
const SETTLES_WITHIN_NS: TrueNs = 2_000 * MS_NS;

#[derive(Default)]
pub struct EndpointSets {
    /// The nodes that are members throughout, so that a response lists them if they do not confirm.
    members: BTreeSet<HostNumber>,
    /// Those that have not restarted during the current write.
    confirming: BTreeSet<HostNumber>,
    sent: u64,
    accepted: u64,
    /// Generations that a delayed request may write again.
    uncertain: BTreeSet<u64>,
    /// The generation that each node's process has confirmed.
    confirmed: BTreeMap<HostNumber, u64>,
    converged_at: Option<TrueNs>,
    /// The node of each request in flight, and the oldest generation that it may use.
    requests: BTreeMap<RequestNumber, (HostNumber, u64)>,
    count: u64,
}

impl EndpointSets {
    pub fn new(plan: &Plan) -> Self {
        let nodes = plan.setup.nodes;
        let keeps_members = nodes > 1 && plan.members_min() == u64::from(nodes);
        let members = if keeps_members { (1..=nodes).collect() } else { BTreeSet::new() };
        Self { members, ..Self::default() }
    }

    /// The oldest generation that a node may still use.
    fn oldest_generation(&self, at: TrueNs, node: HostNumber) -> u64 {
        let is_settled = self.converged_at.is_some_and(|since| since + SETTLES_WITHIN_NS < at);
        if is_settled { self.accepted } else { self.confirmed.get(&node).copied().unwrap_or(0) }
    }

    fn check(&mut self, number: RequestNumber, endpoint: u16) -> Verdict {
        let Some(&(node, oldest)) = self.requests.get(&number) else { return Ok(()) };
        self.count += 1;
        let mut generations = (oldest..=self.sent).chain(self.uncertain.iter().copied());
        if generations.any(|generation| endpoints_of(generation).contains(&endpoint)) {
            return Ok(());
        }
        Err(format!(
            "node {node} sent request {number} to endpoint {endpoint}, after its set had changed to {:?}",
            endpoints_of(oldest)
        ))
    }
}

impl Invariant for EndpointSets {
    fn name(&self) -> &'static str {
        "endpoints"
    }

    fn observe(&mut self, at: TrueNs, event: &Event) -> Verdict {
        match event {
            Event::EndpointSet(EndpointSetEvent::Sent { generation }) => {
                self.sent = *generation;
                self.confirming.clone_from(&self.members);
            }
            Event::EndpointSet(EndpointSetEvent::ResponseLost) => {
                self.uncertain.insert(self.sent);
            }
            Event::EndpointSet(EndpointSetEvent::Accepted { unconfirmed }) => {
                self.accepted = self.sent;
                let nodes = self.confirming.iter().filter(|node| !unconfirmed.contains(node));
                self.confirmed.extend(nodes.map(|node| (*node, self.sent)));
            }
            Event::EndpointSet(EndpointSetEvent::Reached { number, endpoint }) => {
                return self.check(*number, *endpoint);
            }
            // A new process may not know yet that its last entries are committed.
            Event::ProcessStarted { host, .. } => {
                self.confirming.remove(host);
                self.confirmed.remove(host);
                self.requests.retain(|_, (node, _)| node != host);
            }
            Event::Converged { .. } => self.converged_at = Some(at),
            Event::RequestSent(request) => {
                let oldest = self.oldest_generation(at, request.node);
                if oldest > 0 {
                    self.requests.insert(request.number, (request.node, oldest));
                }
            }
            Event::RequestEnded { number, node, end } => {
                self.requests.remove(number);
                if matches!(end, RequestEnd::Responded { why, .. } if why == "no-endpoints") {
                    return Err(format!("node {node} had no endpoints for request {number}"));
                }
            }
            _ => {}
        }
        Ok(())
    }

    fn counts(&self) -> Counts {
        Counts::from([("requests after an endpoint was removed".to_owned(), self.count)])
    }
}

#[cfg(test)]
mod tests {
    use super::super::testing::{check, sent_openly};
    use super::*;

    #[test]
    fn only_a_node_that_has_not_confirmed_may_use_a_removed_endpoint() {
        for (endpoint, unconfirmed, holds) in [(3, vec![], true), (1, vec![], false), (1, vec![1], true)] {
            let events = [
                Event::EndpointSet(EndpointSetEvent::Sent { generation: 2 }),
                Event::EndpointSet(EndpointSetEvent::Accepted { unconfirmed }),
                sent_openly(1),
                Event::EndpointSet(EndpointSetEvent::Reached { number: 1, endpoint }),
            ];
            let mut invariant = EndpointSets::new(&Plan::draw(1, Some(3), 9_000, &[]));
            assert_eq!(check(&mut invariant, &events).is_ok(), holds, "{events:?}");
        }
    }
}
