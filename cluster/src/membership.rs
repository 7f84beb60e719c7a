//! Cluster membership: bootstrap, join, leave and replace.
//!
//! ```text
//! a new node                          any node ──▶ the leader
//! join (no Raft ID) ────────────────▶ log Admit ─▶ a Raft ID that is never reused
//! writes its identity file, starts its Raft core
//! join (Raft ID) ───────────────────▶ log Begin ─▶ learner ─▶ caught up ─▶ voter ─▶ log End
//!
//! operator ──▶ leave, replace ──────▶ log Begin ─▶ the member drains ─▶ voter change ─▶ log End
//!                                     ─▶ the member is notified and exits
//! ```
//!
//! One operation runs at a time. Its start and end are log entries, so a new leader resumes it (`plan`
//! chooses the next step, `drive` executes it).
//!
//! A cluster is created only by `cluster init` or `cluster.bootstrap`, never because a disk is empty. A node
//! that lost its disk rejoins under its name with a new Raft ID: it is added as a learner, then swapped for
//! the old ID in one joint consensus change. A node that restarts at another address has its address updated
//! first. The Raft ID of a removed node is fenced: it can neither vote nor spend tokens, even if the node is
//! unaware of its removal ([`crate::context::raft_node::RaftNode::is_removed`]).
//!
//! ```text
//! identity      the identity file
//! bootstrap     probes peers before a new cluster
//! create        creates a cluster or a member
//! latency       detects a round trip that is too long for the timeouts
//! join          join requests and responses
//! address       tries a new address
//! duplicate     two machines with one node name
//! operations    leave and replace requests; the leader's report
//! plan          the next step (pure)
//! drive         executes an operation
//! catch_up      learner progress (pure)
//! removal       the side of the removed node
//! non_voters    members that join and leave without an operation
//! introduction  callers that are not in the local membership yet
//! split_brain   detects a second cluster
//! reverted      a disk that was rolled back
//! ```

mod address;
pub(crate) mod bootstrap;
mod catch_up;
pub(crate) mod create;
pub(crate) mod drive;
pub(crate) mod duplicate;
pub(crate) mod identity;
pub(crate) mod introduction;
pub(crate) mod join;
mod latency;
pub(crate) mod non_voters;
pub(crate) mod operations;
mod plan;
mod removal;
pub(crate) mod reverted;
pub(crate) mod split_brain;

use crate::context::raft_node::CommitError;

/// Why a membership RPC failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum MembersRpcError {
    #[error("this node belongs to no cluster yet")]
    NoCluster,
    #[error(transparent)]
    Commit(#[from] CommitError),
    #[error("this message is for the leaving node, not for the leader")]
    NotForLeader,
    #[error("the operation did not start; check the leader's log, then try again")]
    NotStarted,
    #[error("this node has Raft ID {own}, not {requested}")]
    WrongRaftId { own: u64, requested: u64 },
    #[error("node {from} is not the leader, and this node's log has no operation that removes it")]
    RemovalUnconfirmed { from: u64 },
}
