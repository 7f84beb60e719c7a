//! This node as a Raft member: the Raft core with its log and state, and what is known about the other
//! members.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use config::ids::NodeName;
use parking_lot::Mutex;
use state::PROTOCOL_MIN;
use state::command::{Command, Outcome};
use state::ids::RaftId;
use state::lease::LeaseError;
use tokio::sync::{Notify, mpsc, oneshot, watch};
use tokio::time::{Instant, sleep, timeout};
use world::BootNs;

use super::introductions::Introductions;
use super::serving::MemberReport;
use super::silence::Silence;
use super::slot_requests::SlotRequest;
use crate::pauses::Pauses;
use crate::peer::Target;
use crate::peer::message::raft::LeaderV1;
use crate::raft::log::Log;
use crate::raft::machine::{Raft, Shared, needs_switch};
use crate::raft::network::target;
use crate::raft::serve::Service;
use crate::raft::transfers::Transfers;
use crate::raft::types::{Local, StoredMembership, WatchReceiver, WriteError};

const PROPOSE_TIMEOUT: Duration = Duration::from_secs(5);
const PROPOSE_RETRY: Duration = Duration::from_millis(50);
/// Retry interval of a leadership transfer.
const TRANSFER_RETRY: Duration = Duration::from_millis(200);
/// A voter that responded to the leader within this time is preferred as its successor.
const RESPONSIVE_WITHIN: Duration = Duration::from_secs(1);

/// Why a log entry is not known to be committed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum CommitError {
    #[error(transparent)]
    Rejected(Box<WriteError>),
    #[error("not committed within {0:?}; check that a majority of the voters is running")]
    Timeout(Duration),
    #[error("the cluster has not switched to protocol {PROTOCOL_MIN} yet")]
    BeforeSwitch,
}

pub(crate) struct RaftNode {
    pub raft_id: RaftId,
    pub cluster_id: u128,
    pub raft: Raft,
    pub log: Log,
    pub shared: Shared,
    pub service: Service,
    pub role: watch::Receiver<Role>,
    pub slot_requests: mpsc::Sender<SlotRequest>,
    /// The last probe of each member. Only filled on the leader.
    pub served: Mutex<BTreeMap<u64, MemberReport>>,
    pub served_changed: Notify,
    /// Progress of the current membership operation. Only set on the leader.
    pub progress: Mutex<Option<Progress>>,
    /// The ID of an operation whose learner is gone, and has a successor of the same name. Only set on the
    /// leader.
    pub abandoned_operation: Mutex<Option<u64>>,
    /// Only filled on the leader.
    pub silence: Mutex<Silence>,
    pub transfers: Transfers,
    pub pauses: Pauses,
    /// When a probe last triggered a heartbeat. Only set on the leader.
    pub probe_heartbeat_at: Mutex<Option<Instant>>,
    pub received_appends: watch::Sender<ReceivedAppends>,
    /// The leader that this node has lost contact with, if any.
    pub lost_leader: Mutex<Option<LeaderV1>>,
    /// The lost leader that this node is about to succeed, and the time until which other voters defer to it.
    pub candidacy: Mutex<Option<(LeaderV1, Instant)>>,
    /// Whether a leader has reached this process at the member's stored address.
    pub is_reached: AtomicBool,
    /// When each member was last found running while another machine requested its place.
    pub contested_at: Mutex<BTreeMap<NodeName, Instant>>,
    pub introductions: Mutex<Introductions>,
    /// Held while the other members are queried about a caller.
    pub introducing: tokio::sync::Mutex<()>,
}

/// This node's Raft role.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Role {
    /// The current term, if this node is the leader.
    pub leading: Option<u64>,
    /// When `leading` got its value.
    pub since: BootNs,
    pub leader: Option<u64>,
    pub term: u64,
    /// The last membership in the log, committed or not.
    pub membership: Arc<StoredMembership>,
}

/// The appends and heartbeats that have reached this node, each of which shows that its sender is alive.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct ReceivedAppends {
    /// Wraps around.
    pub count: u32,
    /// The Raft ID of the last sender.
    pub last_from: u64,
}

impl ReceivedAppends {
    pub fn record(&mut self, from: RaftId) {
        *self = Self { count: self.count.wrapping_add(1), last_from: from.0 };
    }
}

/// Progress of a membership operation.
#[derive(Clone, Debug)]
pub(crate) struct Progress {
    /// The operation's ID.
    pub id: u64,
    pub step: &'static str,
    /// When this leader learned of it.
    pub since: Instant,
    /// The learner's last log index, and the index that it must reach.
    pub entries: Option<(u64, u64)>,
}

impl RaftNode {
    /// The RPC target of a member. `None` for an unknown ID and for this node.
    pub fn member(&self, id: u64) -> Option<Target> {
        let role = self.role.borrow();
        let node = role.membership.membership().get_node(&id)?;
        if id == self.raft_id.0 { None } else { target(id, node) }
    }

    /// The RPC target of the leader. `None` if it is unknown or this node, and while Raft is suspended.
    ///
    /// Also `None` until a leader has reached this process. Until then it may be a clone of the member, and
    /// would take over the member's leases.
    pub fn leader(&self) -> Option<Target> {
        if !self.is_reached.load(Ordering::Relaxed) || self.is_suspended() {
            return None;
        }
        let leader = self.role.borrow().leader?;
        self.member(leader)
    }

    pub fn is_leader(&self) -> bool {
        self.role.borrow().leading.is_some() && !self.is_suspended()
    }

    /// Whether a disk fault keeps this node out of Raft. `role` is then out of date, as on a partitioned
    /// node.
    pub fn is_suspended(&self) -> bool {
        self.log.health().is_suspended()
    }

    /// Whether the applied state is below [`PROTOCOL_MIN`], as an old or an empty one is. Once this is false,
    /// it stays false.
    pub fn needs_switch(&self) -> bool {
        needs_switch(&self.shared.replicated.lock().state)
    }

    /// When this node learned that it leads the current term. `None` if it does not lead.
    pub fn elected_at(&self) -> Option<BootNs> {
        // The published role may still be that of an earlier term.
        let metrics = self.raft.server_metrics();
        let term = metrics.borrow_watched().vote.leader_id.term;
        let role = self.role.borrow();
        (role.leading == Some(term)).then_some(role.since)
    }

    /// Whether the membership has a node with this ID and name.
    pub fn is_member(&self, id: RaftId, name: &NodeName) -> bool {
        let role = self.role.borrow();
        role.membership.membership().get_node(&id.0).is_some_and(|node| name.as_str() == node.name)
    }

    /// Whether this node has not received any membership yet.
    pub fn has_no_membership(&self) -> bool {
        self.role.borrow().membership.membership().nodes().next().is_none()
    }

    /// Whether the node with this Raft ID, which may be this one, was removed from the cluster.
    ///
    /// A Raft ID is the log index at which it was assigned, and is never reused. So an ID that the applied
    /// log has passed, and that no member has, belonged to a removed node. During a removal, the node counts
    /// as removed once the applied membership excludes it.
    pub fn is_removed(&self, id: RaftId) -> bool {
        let replicated = self.shared.replicated.lock();
        let members = replicated.state.members();
        if replicated.state.cluster_id().is_none() || id.assigned_at() > replicated.applied_index() {
            return false;
        }
        let membership = replicated.membership.membership();
        let is_out = membership.get_joint_config().len() == 1 && membership.get_node(&id.0).is_none();
        let is_leaving = members.operation().and_then(|operation| operation.change.removes()) == Some(id);
        members.get(id).is_none() || (is_leaving && is_out)
    }

    /// The last index of this node's log, and each member's match index. Only meaningful on the leader.
    pub fn matched(&self) -> (u64, BTreeMap<u64, Option<u64>>) {
        let metrics = self.raft.metrics();
        let now = metrics.borrow_watched();
        let last = now.last_log_index.unwrap_or(0);
        let all = now.replication.iter().flatten().map(|(id, at)| (*id, at.map(|at| at.index)));
        (last, all.collect())
    }

    /// Members that responded to this leader within `within`.
    pub fn responsive_members(&self, within: Duration) -> BTreeSet<u64> {
        crate::raft::heard(&self.raft.metrics().borrow_watched(), within)
    }

    /// Time since each other member last responded to this leader, or `None` if it has not in this term.
    pub fn silence_by_member(&self) -> BTreeMap<u64, Option<Duration>> {
        crate::raft::silent(&self.raft.metrics().borrow_watched())
    }

    /// Sends a request to this node's own leader slot.
    pub async fn call_slot<T>(
        &self,
        question: impl FnOnce(oneshot::Sender<Result<T, LeaseError>>) -> SlotRequest,
    ) -> Result<T, LeaseError> {
        if self.is_suspended() {
            return Err(LeaseError::NotLeader);
        }
        let (reply, answer) = oneshot::channel();
        self.slot_requests.try_send(question(reply)).map_err(|e| match e {
            mpsc::error::TrySendError::Full(_) => LeaseError::Overloaded,
            mpsc::error::TrySendError::Closed(_) => LeaseError::Unreachable,
        })?;
        answer.await.unwrap_or(Err(LeaseError::NotLeader))
    }

    /// Commits a command that needs no timestamp. Fails unless this node is the leader.
    pub async fn propose(&self, command: Command) -> Result<Outcome, CommitError> {
        // A new leader is about to commit the switch. An entry before it would be applied by the old rules.
        let end = Instant::now() + PROPOSE_TIMEOUT;
        while self.needs_switch() {
            if !self.is_leader() || Instant::now() >= end {
                return Err(CommitError::BeforeSwitch);
            }
            sleep(PROPOSE_RETRY).await;
        }
        self.propose_before_switch(command).await
    }

    /// Like [`Self::propose`], for the commands that bring a state to [`PROTOCOL_MIN`].
    pub async fn propose_before_switch(&self, command: Command) -> Result<Outcome, CommitError> {
        let end = Instant::now() + PROPOSE_TIMEOUT;
        loop {
            // A new leader rejects writes until a majority has responded to it, which takes a few
            // milliseconds.
            let error = match timeout(PROPOSE_TIMEOUT, self.raft.client_write(Local(command.clone()))).await {
                Ok(Ok(response)) => return Ok(response.data.0),
                Ok(Err(error)) if !self.is_leader() => return Err(CommitError::Rejected(error.into())),
                Ok(Err(error)) => CommitError::Rejected(error.into()),
                Err(_) => return Err(CommitError::Timeout(PROPOSE_TIMEOUT)),
            };
            if Instant::now() >= end {
                return Err(error);
            }
            sleep(PROPOSE_RETRY).await;
        }
    }

    /// Transfers leadership to the responsive candidate with the longest log. Returns false if none took
    /// over.
    pub async fn transfer_leadership(&self, within: Duration, candidates: &BTreeSet<u64>) -> bool {
        if !self.is_leader() {
            return true;
        }
        let Some(next) = self.successor(candidates) else { return false };

        tracing::info!(to = next, "transferring leadership");
        let mut role = self.role.clone();
        let transfer = async {
            loop {
                if let Err(error) = self.raft.trigger().transfer_leader(next).await {
                    tracing::warn!(%error, "leadership transfer failed");
                }
                // openraft sends the request once. It may be lost with its connection, or arrive before the
                // last log entries.
                if let Ok(resigned) =
                    timeout(TRANSFER_RETRY, role.wait_for(|role| role.leading.is_none())).await
                {
                    return resigned.is_ok();
                }
            }
        };
        timeout(within, transfer).await.unwrap_or(false)
    }

    fn successor(&self, candidates: &BTreeSet<u64>) -> Option<u64> {
        let running = self.responsive_members(RESPONSIVE_WITHIN);
        let (_, matched) = self.matched();
        let others = matched.iter().filter(|(id, _)| candidates.contains(id));
        others.max_by_key(|(id, at)| (running.contains(id), **at)).map(|(id, _)| *id)
    }

    pub fn other_voters(&self) -> BTreeSet<u64> {
        self.role.borrow().membership.membership().voter_ids().filter(|id| *id != self.raft_id.0).collect()
    }

    /// All members: Raft ID and name.
    pub fn members(&self) -> Vec<(u64, String)> {
        let role = self.role.borrow();
        role.membership.membership().nodes().map(|(id, node)| (*id, node.name.clone())).collect()
    }

    /// The RPC targets of the other members that vote, or may come to. Only they are trusted with questions
    /// of membership.
    pub fn trusted_members(&self) -> Vec<Target> {
        let ids = self.members().into_iter().map(|(id, _)| id);
        ids.filter_map(|id| self.member(id)).filter(|target| !target.is_non_voter()).collect()
    }

    /// Like [`Self::members`], plus those that the current operation removes: their view leases may be valid
    /// until it ends.
    pub fn members_and_leaving(&self) -> BTreeMap<u64, String> {
        let mut all: BTreeMap<u64, String> = {
            let replicated = self.shared.replicated.lock();
            let leaving = replicated.state.members().leaving();
            leaving.map(|(id, member)| (id.0, member.name.as_str().to_owned())).collect()
        };
        all.extend(self.members());
        all
    }
}
