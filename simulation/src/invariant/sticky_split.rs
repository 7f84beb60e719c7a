//! Traffic splits are sticky: a tenant or client always reaches the same upstream, through every node and
//! after every fault. When weights change, only those between the old and new branch boundaries move.
//!
//! The gateway hashes each tenant or client to a fixed point between 0 and 1. That point is unknown here, but
//! each branch covers an interval that follows from the weights, and each request reveals which interval its
//! sender is in. If those intervals have no common point, the sender was moved. Source: `router/split.rs`.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use config::action::{Action, Split, SplitBy};

use super::active_revisions::ActiveRevisions;
use super::{Invariant, Verdict};
use crate::history::event::{Event, Request};
use crate::history::recorder::Counts;
use crate::history::request::{RequestNumber, Target};
use crate::machine::clock::TrueNs;
use crate::plan::Plan;
use crate::revision::Revision;

pub struct StickySplit {
    gateway: Vec<Revision>,
    revisions: ActiveRevisions,
    sent: BTreeMap<RequestNumber, Sent>,
    /// By route and tenant or client: the interval that contains its point.
    parts: BTreeMap<(String, String), Part>,
    checked: u64,
}

struct Sent {
    target: Arc<Target>,
    tenant: String,
    client: String,
    at: TrueNs,
}

/// A half-open interval.
#[derive(Clone, Copy, Debug, PartialEq)]
struct Part(f64, f64);

impl Part {
    /// The part that an upstream's branches cover. `None` if it has no branch with a weight. Equal shares
    /// give equal numbers, because quotients are always rounded in the same way.
    fn of(split: &Split, upstream: &str) -> Option<Self> {
        let sum: f64 = split.branches.iter().map(|branch| f64::from(branch.weight)).sum();
        let mut from = 0.0;
        for branch in &split.branches {
            let until = from + f64::from(branch.weight);
            if branch.upstream().is_some_and(|name| name.as_str() == upstream) {
                return (from < until).then_some(Self(from / sum, until / sum));
            }
            from = until;
        }
        None
    }

    /// The intersection.
    fn and(self, other: Self) -> Option<Self> {
        let common = Self(self.0.max(other.0), self.1.min(other.1));
        (common.0 < common.1).then_some(common)
    }
}

impl StickySplit {
    pub fn new(plan: &Plan) -> Self {
        Self {
            gateway: plan.setup.gateway.clone(),
            revisions: ActiveRevisions::new(0),
            sent: BTreeMap::new(),
            parts: BTreeMap::new(),
            checked: 0,
        }
    }

    /// The split that routes a request, and by which name, if all revisions that may be active agree.
    fn split<'a>(&'a self, sent: &'a Sent, until: TrueNs) -> Option<(&'a str, &'a Split, &'a str)> {
        let of = |revision: usize| {
            let route = self.gateway[revision].takes(&sent.target)?;
            let Action::Split(split) = &route.action else { return None };
            if route.access.serve_stale_for() > Duration::ZERO {
                // A node that is cut off follows the weights that it knows.
                return None;
            }
            let by = match split.by {
                SplitBy::Tenant => &sent.tenant,
                SplitBy::Client => &sent.client,
                // Addresses have no name here, and no request comes twice.
                SplitBy::Address | SplitBy::Request => return None,
            };
            Some((route.name.as_str(), split, by.as_str()))
        };
        let mut all = self.revisions.between(sent.at, until).map(of);
        let first = all.next()??;
        all.all(|other| other == Some(first)).then_some(first)
    }
}

impl Invariant for StickySplit {
    fn name(&self) -> &'static str {
        "sticky"
    }

    fn observe(&mut self, at: TrueNs, event: &Event) -> Verdict {
        self.revisions.observe(at, event);

        match event {
            Event::RequestSent(Request { number, route, tenant, client, .. }) => {
                let target = route.clone();
                let tenant = tenant.clone();
                let client = client.clone();
                self.sent.insert(*number, Sent { target, tenant, client, at });
            }
            // A model may have an upstream of its own.
            Event::Scripted { number, script } if script.call().is_some() => drop(self.sent.remove(number)),
            Event::Arrived { number, node, upstream, .. } => {
                let Some(sent) = self.sent.get(number) else { return Ok(()) };
                let Some((route, split, by)) = self.split(sent, at) else { return Ok(()) };

                // The branch that was reached narrows the interval that contains the sender's point.
                let key = (route.to_owned(), by.to_owned());
                let known = self.parts.get(&key).copied().unwrap_or(Part(0.0, 1.0));
                let Some(part) = Part::of(split, upstream).and_then(|part| part.and(known)) else {
                    return Err(format!(
                        "request {number} of {by} for {route} reached {upstream} through node {node}, \
                         expected the branch that covers {:.3} to {:.3} of the hash range, where {by} was \
                         before",
                        known.0, known.1
                    ));
                };

                self.parts.insert(key, part);
                self.checked += 1;
            }
            _ => {}
        }
        Ok(())
    }

    fn counts(&self) -> Counts {
        Counts::from([("requests that stuck to their branch".to_owned(), self.checked)])
    }
}

#[cfg(test)]
mod tests {
    use super::super::testing::{check, reached, sent};
    use super::*;
    use crate::history::request::Token;

    /// Whether a tenant may go to these upstreams, one after the other, each under a revision with these
    /// weights.
    fn may_go(way: &[((u32, u32), &str)]) -> bool {
        let mut plan = Plan::draw(1, Some(3), 9_000, &[]);
        let text = plan.setup.gateway[0].text.clone();
        let revision = |((first, second), _): &((u32, u32), &str)| {
            let branches =
                format!("{{upstream: first, weight: {first}}}, {{upstream: second, weight: {second}}}");
            let split = format!("path: /orders}}, split: {{by: tenant, branches: [{branches}]}},");
            let text = text.replace("path: /orders}, upstream: first,", &split);
            Revision::parse("split", &text).unwrap_or_else(|why| panic!("{why}"))
        };
        plan.setup.gateway = way.iter().map(revision).collect();
        let step = |(revision, (_, upstream)): (usize, &((u32, u32), &str))| {
            let number = revision as u64;
            let begins = [
                Event::RevisionSent { revision },
                Event::RevisionActivated { revision, cluster_revision: number },
            ];
            let requests = [sent(number, Token::Good), reached(number, upstream)];
            begins.into_iter().chain(requests).collect::<Vec<_>>()
        };
        let events: Vec<Event> = way.iter().enumerate().flat_map(step).collect();
        check(&mut StickySplit::new(&plan), &events).is_ok()
    }

    #[test]
    fn a_tenant_keeps_its_branch_while_the_weights_are_unchanged() {
        assert!(may_go(&[((1, 1), "first"), ((1, 1), "first")]));
        assert!(!may_go(&[((1, 1), "first"), ((1, 1), "second")]));
        assert!(!may_go(&[((1, 1), "first"), ((2, 2), "second")]), "these are the same shares");
        assert!(!may_go(&[((1, 0), "second")]), "a branch with weight 0 gets no traffic");
    }

    #[test]
    fn a_growing_branch_loses_no_tenant() {
        assert!(may_go(&[((9, 1), "first"), ((1, 1), "second"), ((9, 1), "first")]));
        assert!(!may_go(&[((9, 1), "second"), ((1, 1), "first")]));
        assert!(!may_go(&[((1, 1), "first"), ((9, 1), "second")]));
    }
}
