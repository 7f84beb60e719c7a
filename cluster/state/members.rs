//! Cluster membership: assigned Raft IDs, and the one membership operation that may be in progress.
//!
//! An operation is in the log from start to finish, so a new leader resumes it, and a second one cannot start
//! meanwhile. Raft IDs are never reused, so an unassigned ID below the log index belonged to a removed node.
//! For a node that repeatedly fails to join, only its most recent IDs are kept.
//!
//! Non-voters join and leave without an operation, each in a single entry.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use config::ids::NodeName;
use serde::{Deserialize, Serialize};

use super::digest::Digester;
use super::ids::RaftId;

/// Maximum number of members, including non-voters.
pub const NODES_MAX: usize = 30;
/// Raft IDs that are kept for a node name that has not finished joining. Beyond that, the oldest is dropped.
const WAITING_MAX: usize = 8;
/// Finished operations that are kept. Waiting nodes start the next operation at once, before the client that
/// requested the previous one has polled its result.
pub(crate) const ENDED_MAX: usize = 8;
/// With more voters, each commit would cost more than surviving another failure is worth.
pub const VOTERS_MAX: usize = 5;
/// Non-voters cannot take the places of voters.
pub const NON_VOTERS_MAX: usize = NODES_MAX - VOTERS_MAX;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Member {
    /// The name from the node's configuration.
    pub name: NodeName,
    /// `host:port` for peers.
    pub address: String,
}

/// Members, and joining nodes that have been assigned a Raft ID.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Members {
    pub(super) by_id: BTreeMap<RaftId, Member>,
    /// The IDs in `by_id` whose first join has not finished.
    pub(super) joining: BTreeSet<RaftId>,
    pub(super) operation: Option<Operation>,
    pub(super) finished: Arc<VecDeque<FinishedOperation>>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum MemberChange {
    /// Adds a node or changes its address. It replaces other nodes of the same name.
    Join { id: RaftId, address: String },
    /// Removes a member.
    Leave { id: RaftId },
    /// Removes a member and gives its vote to another.
    Replace { old: RaftId, new: RaftId },
}

impl MemberChange {
    /// The name that operators see. It is part of the digest.
    pub fn kind(&self) -> &'static str {
        match self {
            Self::Join { .. } => "join",
            Self::Leave { .. } => "leave",
            Self::Replace { .. } => "replace",
        }
    }

    /// The node that the change adds or moves to another address.
    pub(crate) fn joins(&self) -> Option<RaftId> {
        match self {
            Self::Join { id, .. } => Some(*id),
            Self::Leave { .. } | Self::Replace { .. } => None,
        }
    }

    /// The member that the change removes by ID.
    pub fn removes(&self) -> Option<RaftId> {
        match self {
            Self::Join { .. } => None,
            Self::Leave { id } | Self::Replace { old: id, .. } => Some(*id),
        }
    }
}

/// A membership operation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Operation {
    /// Log index of the entry that started it.
    pub id: u64,
    pub change: MemberChange,
    /// The node that joins, leaves, or is replaced.
    pub node: NodeName,
    /// Its replacement.
    pub by: Option<NodeName>,
}

/// A finished operation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FinishedOperation {
    pub operation: Operation,
    /// The reason for its failure, or `None` on success.
    pub failed: Option<String>,
}

/// The outcome of starting an operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StartOutcome {
    /// It has started, with this ID.
    Started(u64),
    /// Another operation is in progress.
    Busy,
    /// It names an unassigned Raft ID, or would promote a non-voter.
    Unknown,
}

/// Why a non-voter is not admitted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NonVoterRefusal {
    #[error("a voter has this name: choose another one")]
    NameOfVoter,
    #[error("another non-voter has this name; if it has stopped, it is removed within seconds")]
    NameInUse(RaftId),
    #[error(
        "the cluster is full: it may have {NODES_MAX} members, of which {NON_VOTERS_MAX} may be non-voters"
    )]
    Full,
}

impl Members {
    pub fn get(&self, id: RaftId) -> Option<&Member> {
        self.by_id.get(&id)
    }

    /// The operation in progress.
    pub fn operation(&self) -> Option<&Operation> {
        self.operation.as_ref()
    }

    /// The members that the current operation removes: by ID, or because a joining node has their name.
    pub fn leaving(&self) -> impl Iterator<Item = (RaftId, &Member)> {
        let is_leaving = |id: RaftId, member: &Member| match self.operation.as_ref() {
            None => false,
            Some(Operation { change: MemberChange::Join { id: joined, .. }, node, .. }) => {
                id != *joined && member.name == *node && !self.joining.contains(&id)
            }
            Some(operation) => operation.change.removes() == Some(id),
        };
        self.by_id
            .iter()
            .filter(move |(id, member)| is_leaving(**id, member))
            .map(|(id, member)| (*id, member))
    }

    /// The last `ENDED_MAX` finished operations, oldest first.
    pub fn finished(&self) -> &Arc<VecDeque<FinishedOperation>> {
        &self.finished
    }

    /// Whether `id` is assigned to a node that has not finished joining.
    pub fn is_joining(&self, id: RaftId) -> bool {
        self.joining.contains(&id)
    }

    /// Adds the cluster's first member.
    pub(super) fn insert(&mut self, id: RaftId, member: Member) {
        self.by_id.insert(id, member);
    }

    pub(super) fn admit(&mut self, id: RaftId, member: Member) {
        let name = member.name.clone();
        self.by_id.insert(id, member);
        self.joining.insert(id);
        let joining = self.operation.as_ref().and_then(|operation| operation.change.joins());
        let waits =
            |id: &RaftId| Some(*id) != joining && self.by_id.get(id).is_some_and(|it| it.name == name);
        let waiting: Vec<RaftId> = self.joining.iter().copied().filter(waits).collect();
        for forgotten in &waiting[..waiting.len().saturating_sub(WAITING_MAX)] {
            self.by_id.remove(forgotten);
            self.joining.remove(forgotten);
        }
        self.check();
    }

    pub fn non_voters(&self) -> impl Iterator<Item = (RaftId, &Member)> {
        self.by_id.range(RaftId::non_voter(0)..).map(|(id, member)| (*id, member))
    }

    /// Checks that a non-voter of this name can be admitted now.
    pub fn check_non_voter(&self, name: &NodeName) -> Result<(), NonVoterRefusal> {
        match self.by_id.iter().find(|(_, member)| member.name == *name) {
            Some((id, _)) if id.is_non_voter() => return Err(NonVoterRefusal::NameInUse(*id)),
            Some(_) => return Err(NonVoterRefusal::NameOfVoter),
            None => {}
        }
        let names: BTreeSet<&NodeName> = self.by_id.values().map(|member| &member.name).collect();
        if names.len() >= NODES_MAX || self.non_voters().count() >= NON_VOTERS_MAX {
            return Err(NonVoterRefusal::Full);
        }
        Ok(())
    }

    pub(super) fn admit_non_voter(&mut self, index: u64, member: &Member) -> Option<RaftId> {
        self.check_non_voter(&member.name).ok()?;
        let id = RaftId::non_voter(index);
        self.by_id.insert(id, member.clone());
        Some(id)
    }

    /// Returns false if no non-voter has this ID.
    pub(super) fn remove_non_voter(&mut self, id: RaftId) -> bool {
        id.is_non_voter() && self.by_id.remove(&id).is_some()
    }

    pub(super) fn begin(&mut self, index: u64, change: &MemberChange) -> StartOutcome {
        if self.operation.is_some() {
            return StartOutcome::Busy;
        }
        if let MemberChange::Join { id, .. } | MemberChange::Replace { new: id, .. } = change
            && id.is_non_voter()
        {
            return StartOutcome::Unknown;
        }

        let name = |id: &RaftId| self.by_id.get(id).map(|member| member.name.clone());
        let (node, by) = match change {
            MemberChange::Join { id, .. } | MemberChange::Leave { id } => (name(id), None),
            MemberChange::Replace { old, new } => (name(old), name(new)),
        };
        let Some(node) = node else { return StartOutcome::Unknown };
        if matches!(change, MemberChange::Replace { .. }) && by.is_none() {
            return StartOutcome::Unknown;
        }

        if let MemberChange::Join { id, address } = change
            && let Some(member) = self.by_id.get_mut(id)
        {
            member.address.clone_from(address);
        }
        self.operation = Some(Operation { id: index, change: change.clone(), node, by });
        StartOutcome::Started(index)
    }

    /// Does nothing unless operation `id` is in progress, because two leaders may both finish the same
    /// operation.
    pub(super) fn end(&mut self, id: u64, failed: Option<&str>) {
        let Some(operation) = self.operation.take_if(|operation| operation.id == id) else { return };
        if failed.is_none() {
            match &operation.change {
                MemberChange::Join { id: joined, .. } => {
                    self.by_id.retain(|id, member| id == joined || member.name != operation.node);
                    self.joining.remove(joined);
                }
                MemberChange::Leave { id } | MemberChange::Replace { old: id, .. } => {
                    self.by_id.remove(id);
                }
            }
        }
        self.joining.retain(|id| self.by_id.contains_key(id));
        let ended = Arc::make_mut(&mut self.finished);
        ended.push_back(FinishedOperation { operation, failed: failed.map(str::to_owned) });
        if ended.len() > ENDED_MAX {
            ended.pop_front();
        }
        self.check();
    }

    fn check(&self) {
        debug_assert!(
            self.joining.iter().all(|id| self.by_id.contains_key(id)),
            "every joining node has a Raft ID"
        );
    }

    pub(super) fn digest(&self, digester: &mut Digester) {
        for (id, member) in &self.by_id {
            digester.number(id.0).bytes(member.name.as_str().as_bytes()).bytes(member.address.as_bytes());
        }
        for id in &self.joining {
            digester.number(id.0);
        }
        for operation in self.operation.iter().chain(self.finished.iter().map(|ended| &ended.operation)) {
            digester.number(operation.id).bytes(operation.change.kind().as_bytes());
        }
        digester.number(self.finished.iter().filter(|ended| ended.failed.is_some()).count() as u64);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn members(names: &[(u64, &str)]) -> Members {
        let mut members = Members::default();
        for (id, name) in names {
            let name = NodeName::parse(name).expect("a valid name");
            members.admit(RaftId(*id), Member { name, address: "a:1".to_owned() });
        }
        members
    }

    fn ids(members: &Members) -> Vec<u64> {
        members.by_id.keys().map(|id| id.0).collect()
    }

    #[test]
    fn only_one_operation_runs_at_a_time_and_only_on_known_nodes() {
        // given three members, of which one is about to leave
        let mut members = members(&[(1, "n1"), (10, "n2"), (20, "n3")]);
        let leave = MemberChange::Leave { id: RaftId(10) };
        assert_eq!(members.begin(30, &MemberChange::Leave { id: RaftId(11) }), StartOutcome::Unknown);
        let replace = MemberChange::Replace { old: RaftId(1), new: RaftId(11) };
        assert_eq!(members.begin(30, &replace), StartOutcome::Unknown);
        assert_eq!(members.begin(30, &leave), StartOutcome::Started(30));
        // when another member is to leave, it has to wait
        assert_eq!(members.begin(31, &MemberChange::Leave { id: RaftId(20) }), StartOutcome::Busy);
        // and finishing another operation does not finish this one
        members.end(29, None);
        assert_eq!(members.operation().map(|operation| operation.id), Some(30));
        // then finishing it removes the ID
        members.end(30, None);
        assert_eq!(ids(&members), [1, 20]);
        let ended = members.finished().back().expect("it has ended");
        assert_eq!((ended.operation.node.as_str(), &ended.failed), ("n2", &None));
    }

    #[test]
    fn repeated_admissions_of_a_name_keep_its_newest_ids_and_all_members() {
        // given a member, a joining node of another name, and a join in progress
        let mut members = Members::default();
        let node =
            |name| Member { name: NodeName::parse(name).expect("a valid name"), address: "a:1".to_owned() };
        members.insert(RaftId(1), node("n1"));
        members.admit(RaftId(2), node("n2"));
        members.admit(RaftId(3), node("n1"));
        let join = MemberChange::Join { id: RaftId(3), address: "b:2".to_owned() };
        assert_eq!(members.begin(4, &join), StartOutcome::Started(4));

        // when the member's name is admitted a hundred times
        for id in 100..200 {
            members.admit(RaftId(id), node("n1"));
        }

        // then its newest IDs remain, and no other node has lost its ID
        let last: Vec<u64> = (192..200).collect();
        assert_eq!(ids(&members), [&[1, 2, 3], &last[..]].concat());

        // and after a failed join, that ID is evicted like the others
        members.end(4, Some("it was too slow"));
        members.admit(RaftId(200), node("n1"));
        assert_eq!(ids(&members)[..3], [1, 2, 193]);

        // and a successful join replaces the old member of the same name
        let join = MemberChange::Join { id: RaftId(200), address: "b:2".to_owned() };
        assert_eq!(members.begin(201, &join), StartOutcome::Started(201));
        assert_eq!(members.leaving().map(|(id, _)| id.0).collect::<Vec<_>>(), [1]);
        members.end(201, None);
        assert_eq!(ids(&members), [2, 200]);
        assert!(members.is_joining(RaftId(2)) && !members.is_joining(RaftId(200)));
    }

    fn non_voter(name: &str) -> Member {
        Member { name: NodeName::parse(name).expect("a valid name"), address: "a:1".to_owned() }
    }

    #[test]
    fn non_voters_take_neither_the_names_nor_the_places_of_voters() {
        let mut members = members(&[(1, "n1")]);
        assert_eq!(members.check_non_voter(&non_voter("n1").name), Err(NonVoterRefusal::NameOfVoter));
        let admitted: Vec<RaftId> = (10..50)
            .filter_map(|index| members.admit_non_voter(index, &non_voter(&format!("p{index}"))))
            .collect();
        assert_eq!(admitted.len(), NON_VOTERS_MAX);
        assert_eq!(
            members.check_non_voter(&non_voter("p10").name),
            Err(NonVoterRefusal::NameInUse(admitted[0]))
        );
        assert!(!members.remove_non_voter(RaftId(1)) && members.remove_non_voter(admitted[0]));
        assert_eq!(members.admit_non_voter(50, &non_voter("p10")), Some(RaftId::non_voter(50)));
    }

    #[test]
    fn no_operation_promotes_a_non_voter_and_none_delays_its_admission() {
        let mut members = members(&[(1, "n1"), (2, "n2")]);
        let id = members.admit_non_voter(3, &non_voter("p")).expect("there is room");
        let join = MemberChange::Join { id, address: "a:1".to_owned() };
        assert_eq!(members.begin(4, &join), StartOutcome::Unknown);
        assert_eq!(
            members.begin(5, &MemberChange::Replace { old: RaftId(1), new: id }),
            StartOutcome::Unknown
        );
        assert_eq!(members.begin(6, &MemberChange::Leave { id: RaftId(2) }), StartOutcome::Started(6));
        assert!(members.admit_non_voter(7, &non_voter("q")).is_some());
    }

    #[test]
    fn the_last_results_are_kept() {
        let mut members = members(&[(1, "n1")]);
        for id in 1..=20 {
            let join = MemberChange::Join { id: RaftId(1), address: "a:1".to_owned() };
            assert_eq!(members.begin(id, &join), StartOutcome::Started(id));
            members.end(id, (id == 19).then_some("it was too slow"));
        }
        let kept: Vec<_> =
            members.finished().iter().map(|it| (it.operation.id, it.failed.is_some())).collect();
        assert_eq!((kept.len(), kept[0], kept[6], kept[7]), (8, (13, false), (19, true), (20, false)));
    }

    #[test]
    fn a_failed_join_removes_no_node_and_a_successful_one_replaces_its_namesakes() {
        // given a node that lost its disk twice, and joins with its third ID
        let mut members = members(&[(1, "n1"), (10, "n2"), (20, "n2"), (30, "n2")]);
        let join = MemberChange::Join { id: RaftId(30), address: "b:2".to_owned() };
        // when it fails at first
        assert_eq!(members.begin(40, &join), StartOutcome::Started(40));
        members.end(40, Some("it was too slow"));
        assert_eq!(ids(&members), [1, 10, 20, 30]);
        // and then succeeds
        assert_eq!(members.begin(50, &join), StartOutcome::Started(50));
        members.end(50, None);
        // then it is the only node of its name, at its new address
        assert_eq!(ids(&members), [1, 30]);
        assert_eq!(members.get(RaftId(30)).map(|member| member.address.as_str()), Some("b:2"));
    }
}
