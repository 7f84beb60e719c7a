//! Chooses the next step of a membership operation from the current membership. Pure.
//!
//! Every step is idempotent, and a completed step is not planned again. So the leader replans after each
//! step, and a new leader resumes where the old one stopped.
//!
//! ```text
//! join      add or readdress a learner ─▶ catch up ─▶ promote, replacing voters of the same name
//!           ─▶ remove learners of that name ─▶ wait for their view leases to expire ─▶ end
//! leave     transfer leadership, if needed ─▶ drain ─▶ remove the voter or learner
//!           ─▶ wait for its view lease to expire ─▶ end
//! replace   catch up ─▶ as for leave, with one change that also promotes the new member
//! failed    remove the learner that was added ─▶ end
//! ```

use std::collections::{BTreeMap, BTreeSet};

use state::members::{MemberChange, Operation, VOTERS_MAX};

use crate::raft::types::{Membership, PeerNode};

/// The current membership, and the leader's unreplicated state of the operation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct PlanInput<'a> {
    /// One voter set, or two during joint consensus.
    pub configs: Vec<BTreeSet<u64>>,
    pub nodes: BTreeMap<u64, PeerNode>,
    pub leader: u64,
    /// The learner has caught up.
    pub caught_up: bool,
    /// The leaving member has returned its leases, or is unreachable.
    pub handed_back: bool,
    /// No removed member serves requests: it confirmed that, its view lease expired, or none was removed.
    pub view_ended: bool,
    /// The members that have responded to the leader since the operation began.
    pub responsive: BTreeSet<u64>,
    /// Why the operation failed.
    pub failed: Option<&'a str>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Step {
    /// Finish an interrupted joint consensus change.
    FinishJoint(BTreeSet<u64>),
    /// Add a learner.
    AddLearner(u64, PeerNode),
    /// Change a member's name or address.
    UpdateNode(u64, PeerNode),
    /// Wait until a learner has caught up.
    CatchUp(u64),
    /// Transfer leadership.
    TransferLeadership,
    /// Let the member finish its requests and return its leases.
    Drain(u64),
    /// Replace the voter set.
    SetVoters(BTreeSet<u64>),
    /// Remove these learners.
    RemoveLearners(BTreeSet<u64>),
    /// Wait until the view lease of every removed member has expired.
    AwaitViewEnd,
    /// Nothing is left to do.
    End,
    /// The operation cannot be completed.
    Fail(&'static str),
}

impl<'a> PlanInput<'a> {
    /// The state before the leader has observed any progress.
    pub fn of(membership: &Membership, leader: u64) -> Self {
        let nodes = membership.nodes().map(|(id, node)| (*id, node.clone())).collect();
        let configs = membership.get_joint_config().clone();
        PlanInput {
            configs,
            nodes,
            leader,
            caught_up: false,
            handed_back: false,
            view_ended: false,
            responsive: BTreeSet::new(),
            failed: None,
        }
    }

    fn end(&self) -> Step {
        if self.view_ended { Step::End } else { Step::AwaitViewEnd }
    }

    fn voters(&self) -> BTreeSet<u64> {
        self.configs.last().cloned().unwrap_or_default()
    }
}

/// `None` if there is nothing to do. An interrupted joint consensus change is finished even without an
/// operation.
pub(crate) fn next(operation: Option<&Operation>, input: &PlanInput<'_>) -> Option<Step> {
    if let [_, .., target] = input.configs.as_slice() {
        return Some(Step::FinishJoint(target.clone()));
    }

    let operation = operation?;
    Some(match &operation.change {
        MemberChange::Join { id, .. } if input.failed.is_some() => undo(id.0, input),
        _ if input.failed.is_some() => Step::End,
        MemberChange::Join { id, address } => {
            let node = PeerNode { name: operation.node.as_str().to_owned(), address: address.clone() };
            join(id.0, node, input)
        }
        MemberChange::Leave { id } => remove(id.0, None, input),
        MemberChange::Replace { old, new } => remove(old.0, Some(new.0), input),
    })
}

fn undo(id: u64, input: &PlanInput<'_>) -> Step {
    let is_learner = input.nodes.contains_key(&id) && !input.voters().contains(&id);
    if is_learner { Step::RemoveLearners(BTreeSet::from([id])) } else { Step::End }
}

fn join(id: u64, node: PeerNode, input: &PlanInput<'_>) -> Step {
    match input.nodes.get(&id) {
        None => return Step::AddLearner(id, node),
        Some(held) if *held != node => return Step::UpdateNode(id, node),
        Some(_) => {}
    }

    let voters = input.voters();
    if !voters.contains(&id) && !input.caught_up {
        return Step::CatchUp(id);
    }

    // The other Raft IDs of this name, which a node leaves behind when it loses its disk.
    let namesakes =
        input.nodes.iter().filter(|(other_id, other)| **other_id != id && other.name == node.name);
    let old: BTreeSet<u64> = namesakes.map(|(other_id, _)| *other_id).collect();
    if !voters.contains(&id) && old.iter().any(|old| *old == input.leader || input.responsive.contains(old)) {
        return Step::Fail("a member of the same name is running");
    }

    let mut target: BTreeSet<u64> = voters.difference(&old).copied().collect();
    if target.len() < VOTERS_MAX {
        target.insert(id);
    }
    if target != voters {
        return Step::SetVoters(target);
    }

    if old.is_empty() { input.end() } else { Step::RemoveLearners(old) }
}

fn remove(removed: u64, successor: Option<u64>, input: &PlanInput<'_>) -> Step {
    if !input.nodes.contains_key(&removed) {
        return input.end();
    }

    let voters = input.voters();
    if let Some(successor) = successor {
        if !input.nodes.contains_key(&successor) {
            return Step::Fail("the replacement node is no longer a member");
        }
        if !voters.contains(&successor) && !input.caught_up {
            return Step::CatchUp(successor);
        }
    }

    let mut target = voters.clone();
    target.remove(&removed);
    target.extend(successor);
    if target.is_empty() {
        return Step::Fail("no voter would be left");
    }
    if target.len() > VOTERS_MAX {
        return Step::Fail("there would be more than 5 voters: remove one first");
    }

    if removed == input.leader {
        return Step::TransferLeadership;
    }
    if !input.handed_back {
        return Step::Drain(removed);
    }
    if target == voters { Step::RemoveLearners(BTreeSet::from([removed])) } else { Step::SetVoters(target) }
}

#[cfg(test)]
mod tests {
    use config::ids::NodeName;
    use state::ids::RaftId;

    use super::*;

    fn node(name: &str) -> PeerNode {
        PeerNode { name: name.to_owned(), address: format!("{name}:1") }
    }

    fn now(voters: &[u64], nodes: &[(u64, &str)]) -> PlanInput<'static> {
        let nodes = nodes.iter().map(|(id, name)| (*id, node(name))).collect();
        let configs = vec![voters.iter().copied().collect()];
        let caught_up = false;
        let handed_back = false;
        let view_ended = false;
        PlanInput {
            configs,
            nodes,
            leader: 1,
            caught_up,
            handed_back,
            view_ended,
            responsive: BTreeSet::new(),
            failed: None,
        }
    }

    fn operation(node: &str, change: MemberChange) -> Operation {
        Operation { id: 9, change, node: NodeName::parse(node).expect("a valid name"), by: None }
    }

    fn set(ids: &[u64]) -> BTreeSet<u64> {
        ids.iter().copied().collect()
    }

    /// Executes the steps until the operation ends.
    fn run(operation: &Operation, mut now: PlanInput<'static>) -> (Vec<Step>, PlanInput<'static>) {
        let mut steps = Vec::new();
        loop {
            let step = next(Some(operation), &now).expect("an operation is under way");
            assert!(steps.len() < 20, "it has no end: {steps:?}");

            match step.clone() {
                Step::FinishJoint(target) => {
                    let old: BTreeSet<u64> = now.configs.iter().flatten().copied().collect();
                    now.nodes.retain(|id, _| target.contains(id) || !old.contains(id));
                    now.configs = vec![target];
                }
                Step::SetVoters(target) => now.configs.push(target),
                Step::AddLearner(id, node) | Step::UpdateNode(id, node) => drop(now.nodes.insert(id, node)),
                Step::CatchUp(_) => now.caught_up = true,
                Step::TransferLeadership => now.leader = 2,
                Step::Drain(_) => now.handed_back = true,
                Step::AwaitViewEnd => now.view_ended = true,
                Step::RemoveLearners(ids) => now.nodes.retain(|id, _| !ids.contains(id)),
                Step::Fail(why) => now.failed = Some(why),
                Step::End => {
                    steps.push(step);
                    return (steps, now);
                }
            }
            steps.push(step);
        }
    }

    #[test]
    fn a_joining_node_becomes_a_learner_then_a_voter() {
        let join = MemberChange::Join { id: RaftId(7), address: "n3:1".to_owned() };
        let (steps, after) = run(&operation("n3", join), now(&[1, 2], &[(1, "n1"), (2, "n2")]));
        assert_eq!(steps[..2], [Step::AddLearner(7, node("n3")), Step::CatchUp(7)]);
        assert_eq!(after.configs, [set(&[1, 2, 7])]);
    }

    #[test]
    fn a_node_with_a_new_disk_replaces_its_old_ids_in_one_change() {
        // given five voters, one of which lost its disk, and a learner with an earlier Raft ID of that node
        let members = [(1, "n1"), (2, "n2"), (3, "n3"), (4, "n4"), (5, "n5"), (6, "n2")];
        let join = MemberChange::Join { id: RaftId(7), address: "n2:1".to_owned() };
        // when it joins
        let (steps, after) = run(&operation("n2", join), now(&[1, 2, 3, 4, 5], &members));
        // then there are five voters all the time
        assert!(steps.contains(&Step::SetVoters(set(&[1, 3, 4, 5, 7]))), "{steps:?}");
        assert_eq!(after.configs, [set(&[1, 3, 4, 5, 7])]);
        assert_eq!(after.nodes.keys().copied().collect::<Vec<_>>(), [1, 3, 4, 5, 7]);
    }

    #[test]
    fn a_member_that_returns_while_its_namesake_catches_up_keeps_its_vote() {
        let before =
            PlanInput { responsive: set(&[2]), ..now(&[1, 2, 3], &[(1, "n1"), (2, "n2"), (3, "n3")]) };
        let join = MemberChange::Join { id: RaftId(7), address: "elsewhere:1".to_owned() };
        let (_, after) = run(&operation("n2", join), before.clone());
        assert!(after.failed.is_some());
        assert_eq!((after.configs, after.nodes), (before.configs, before.nodes));
    }

    #[test]
    fn a_sixth_node_waits_as_a_learner_until_it_replaces_a_voter() {
        let members = [(1, "n1"), (2, "n2"), (3, "n3"), (4, "n4"), (5, "n5")];
        let join = MemberChange::Join { id: RaftId(7), address: "n6:1".to_owned() };
        let (_, waiting) = run(&operation("n6", join), now(&[1, 2, 3, 4, 5], &members));
        assert_eq!((waiting.configs.clone(), waiting.nodes.len()), (vec![set(&[1, 2, 3, 4, 5])], 6));
        // when it replaces the leader
        let replace = MemberChange::Replace { old: RaftId(1), new: RaftId(7) };
        let (steps, after) = run(&operation("n1", replace), PlanInput { caught_up: false, ..waiting });
        // then leadership and leases are handed over first, and the voters change in one step
        let expected = [
            Step::CatchUp(7),
            Step::TransferLeadership,
            Step::Drain(1),
            Step::SetVoters(set(&[2, 3, 4, 5, 7])),
        ];
        assert_eq!(steps[..4], expected);
        assert_eq!((after.configs, after.nodes.len()), (vec![set(&[2, 3, 4, 5, 7])], 5));
    }

    #[test]
    fn a_new_leader_resumes_after_any_step() {
        let members = [(1, "n1"), (2, "n2"), (3, "n3")];
        let join = MemberChange::Join { id: RaftId(7), address: "n2:1".to_owned() };
        for change in [join, MemberChange::Leave { id: RaftId(2) }] {
            let operation = operation("n2", change);
            let (steps, whole) = run(&operation, now(&[1, 2, 3], &members));

            // given an operation that was interrupted after each of its steps, losing the leader's
            // unreplicated state
            let mut cut = now(&[1, 2, 3], &members);
            for _ in 0..steps.len() {
                // when the next leader completes it
                let forgotten = PlanInput {
                    caught_up: false,
                    handed_back: false,
                    view_ended: false,
                    leader: 3,
                    ..cut.clone()
                };
                let (_, after) = run(&operation, forgotten);

                // then the members are the same
                assert_eq!((&after.configs, &after.nodes), (&whole.configs, &whole.nodes));

                let Some(step) = next(Some(&operation), &cut) else { break };
                match step {
                    Step::SetVoters(target) => cut.configs.push(target),
                    Step::FinishJoint(target) => cut.configs = vec![target],
                    Step::AddLearner(id, node) => drop(cut.nodes.insert(id, node)),
                    Step::CatchUp(_) => cut.caught_up = true,
                    Step::Drain(_) => cut.handed_back = true,
                    _ => {}
                }
            }
        }
    }

    #[test]
    fn removal_waits_for_the_view_lease_to_expire() {
        // given an unreachable member, or a node with a new disk whose old Raft ID is a voter
        let members = [(1, "n1"), (2, "n2"), (3, "n3")];
        let join = MemberChange::Join { id: RaftId(7), address: "n2:1".to_owned() };
        let learner = [&members[..], &[(7, "n2")]].concat();
        let begun = [
            (MemberChange::Leave { id: RaftId(2) }, now(&[1, 2, 3], &members)),
            (join, now(&[1, 2, 3], &learner)),
        ];
        for (change, now) in begun {
            // when it is removed, or the other takes its place
            let (steps, _) = run(&operation("n2", change), now.clone());
            // then the operation waits for the view lease before it ends
            let [.., Step::SetVoters(_), Step::FinishJoint(_), Step::AwaitViewEnd, Step::End] = steps[..]
            else {
                panic!("{steps:?}")
            };
        }
        // and it does not wait for a member that confirmed that it has drained
        let output = PlanInput { handed_back: true, view_ended: true, ..now(&[1, 2, 3], &members) };
        let (steps, _) = run(&operation("n2", MemberChange::Leave { id: RaftId(2) }), output);
        assert!(!steps.contains(&Step::AwaitViewEnd), "{steps:?}");
    }

    #[test]
    fn a_failed_operation_removes_its_learner_and_keeps_all_voters() {
        let join = MemberChange::Join { id: RaftId(7), address: "n3:1".to_owned() };
        let members = [(1, "n1"), (2, "n2"), (7, "n3")];
        let failed = PlanInput { failed: Some("it was too slow"), ..now(&[1, 2], &members) };
        let (steps, _) = run(&operation("n3", join.clone()), failed);
        assert_eq!(steps, [Step::RemoveLearners(set(&[7])), Step::End]);
        let voter = PlanInput { failed: Some("it moved and was not found"), ..now(&[1, 2, 7], &members) };
        assert_eq!(run(&operation("n3", join), voter).0, [Step::End]);
        let alone = now(&[1], &[(1, "n1")]);
        let (steps, after) = run(&operation("n1", MemberChange::Leave { id: RaftId(1) }), alone);
        assert_eq!((steps.len(), after.configs), (2, vec![set(&[1])]));
    }

    #[test]
    fn a_joint_configuration_is_finished_without_an_operation() {
        let joint = PlanInput { configs: vec![set(&[1, 2, 3]), set(&[1, 3])], ..now(&[], &[(1, "n1")]) };
        assert_eq!(next(None, &joint), Some(Step::FinishJoint(set(&[1, 3]))));
        assert_eq!(next(None, &now(&[1, 3], &[(1, "n1"), (3, "n3")])), None);
    }
}
