//! The leader's two ways to raise the cluster protocol.
//!
//! **To [`PROTOCOL_MIN`], at once.** Nodes that were stopped at an older protocol have logs of different
//! lengths, so none may convert its own. Raft chooses the log, and the leader appends the entry that converts
//! it. Absent members need not agree, because no node can connect without supporting that protocol.
//!
//! Until a node has applied that entry, it only takes part in Raft and sends probes. It publishes no view of
//! its state, gets no view lease, proposes nothing else and writes no snapshot. So the previous version can
//! still open its data directory.
//!
//! **To a later protocol, once all members support it.** Until then, each can be downgraded.

use std::time::Duration;

use state::PROTOCOL_MIN;
use state::command::Command;
use state::times::ns;
use tokio::time::sleep;
use world::BootNs;

use crate::context::Context;
use crate::context::raft_node::RaftNode;
use crate::context::serving::MemberReport;

/// A member's reported protocol version is trusted for this long after its last probe.
const REPORT_VALID_FOR: Duration = Duration::from_secs(2);
const RETRY_INTERVAL: Duration = Duration::from_millis(10);

/// Returns true once the state has at least [`PROTOCOL_MIN`], and false if this node stops leading `term`
/// before that.
pub(super) async fn reach_minimum(context: &Context, raft_node: &RaftNode, term: u64) -> bool {
    while raft_node.needs_switch() {
        if raft_node.role.borrow().leading != Some(term) {
            return false;
        }

        // A bootstrap holds this lock, and sets the protocol itself unless it is interrupted.
        let is_due = context.membership.try_lock().is_ok() && is_old_after_whole_log(raft_node);
        if is_due && raft_node.propose_before_switch(Command::SetProtocol(PROTOCOL_MIN)).await.is_ok() {
            tracing::info!(protocol = PROTOCOL_MIN, "converted the data of an older version");
        } else {
            sleep(RETRY_INTERVAL).await;
        }
    }
    true
}

/// An entry that is not applied yet may be the switch of an earlier leader, or of an earlier attempt.
fn is_old_after_whole_log(raft_node: &RaftNode) -> bool {
    let last_index = raft_node.log.last_index().unwrap_or(0);
    let replicated = raft_node.shared.replicated.lock();
    replicated.applied_index() >= last_index && replicated.old_protocol().is_some()
}

/// Upgrades the cluster's protocol once all members support a newer one. A silent member is assumed to return
/// with the oldest supported version.
pub(super) async fn upgrade(raft_node: &RaftNode, protocol_max: u16, now: BootNs) {
    let in_use = raft_node.shared.replicated.lock().state.protocol();
    if !(PROTOCOL_MIN..protocol_max).contains(&in_use) {
        return;
    }

    let members = raft_node.members_and_leaving();
    let supported = {
        let served = raft_node.served.lock();
        let is_recent = |report: &&MemberReport| now.since(report.at) <= ns(REPORT_VALID_FOR);
        members
            .keys()
            .map(|id| served.get(id).filter(is_recent).map_or(PROTOCOL_MIN, |report| report.protocol))
            .min()
    };
    let supported = supported.map(|protocol| protocol.min(protocol_max));

    if let Some(protocol) = supported.filter(|protocol| *protocol > in_use)
        && raft_node.propose(Command::SetProtocol(protocol)).await.is_ok()
    {
        tracing::info!(protocol, "all members support a newer protocol; the cluster now uses it");
    }
}
