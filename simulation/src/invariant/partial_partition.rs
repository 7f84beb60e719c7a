//! Partial partitions: if only the link between two nodes fails, every node still accepts valid tokens,
//! because a node that has lost the leader reaches it through a third node.
//!
//! Checked until another kind of fault hits the cluster, or a second link fails at the same time. A view lease
//! outlasts the detection of a dead connection.

use super::{Invariant, Verdict};
use crate::faults::Fault;
use crate::history::event::{Event, RequestEnd};
use crate::machine::clock::TrueNs;
use crate::plan::Plan;

/// The problem type of a node that cannot tell whether its gateway configuration is the newest.
const STALE: &str = "stale-view";
/// The faults that only affect the link between two nodes.
const SINGLE_LINK: [&str; 2] = ["part", "black-hole"];

pub struct PartialPartition {
    is_checked: bool,
    is_cut: bool,
}

impl PartialPartition {
    pub fn new(plan: &Plan) -> Self {
        Self { is_checked: plan.setup.nodes >= 3, is_cut: false }
    }
}

impl Invariant for PartialPartition {
    fn name(&self) -> &'static str {
        "reach"
    }

    fn observe(&mut self, _: TrueNs, event: &Event) -> Verdict {
        match event {
            Event::FaultBegan(sentence) if !sentence.parse().is_ok_and(|it: Fault| it.kind.is_external()) => {
                let is_single_link = sentence.split(' ').any(|word| SINGLE_LINK.contains(&word));
                self.is_checked &= is_single_link && !self.is_cut;
                self.is_cut = true;
            }
            Event::FaultEnded(name) if SINGLE_LINK.contains(&name.as_str()) => self.is_cut = false,
            // A rolling restart hits several nodes.
            Event::ProcessEnded { .. } => self.is_checked = false,
            Event::RequestEnded { number, node, end: RequestEnd::Responded { why, .. } }
                if self.is_checked && why == STALE =>
            {
                return Err(format!(
                    "node {node} rejected request {number} with {STALE}, although it reaches all nodes but \
                     one"
                ));
            }
            _ => {}
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::super::testing::check;
    use super::*;

    #[test]
    fn a_stale_view_is_detected_while_only_one_link_is_cut() {
        let plan = Plan::draw(1, Some(3), 9_000, &["part"]);
        let fault = |sentence: &str| Event::FaultBegan(sentence.to_owned());
        let stale = Event::RequestEnded {
            number: 1,
            node: 2,
            end: RequestEnd::Responded { status: 503, echo: None, why: STALE.to_owned() },
        };
        let check = |events: &[Event]| check(&mut PartialPartition::new(&plan), events);
        let one = fault("at 1s part node-1 node-2 for 8s");
        assert!(check(&[one.clone(), stale.clone()]).is_err());
        let external = fault("at 2s provider fails for 1s");
        assert!(check(&[external, one.clone(), stale.clone()]).is_err());
        let other = fault("at 2s part node-2 node-3 for 8s");
        assert_eq!(check(&[one.clone(), other.clone(), stale.clone()]), Ok(()));
        assert!(check(&[one, Event::FaultEnded("part".to_owned()), other, stale.clone()]).is_err());
        assert_eq!(check(&[fault("at 1s kill leader for 2s"), stale.clone()]), Ok(()));
        let two = Plan::draw(1, Some(2), 9_000, &["part"]);
        assert_eq!(super::super::testing::check(&mut PartialPartition::new(&two), &[stale]), Ok(()));
    }
}
