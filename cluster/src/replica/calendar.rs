//! The leader's view of the voters' wall clocks, and the rule that a view lease implies a current calendar.

use std::collections::BTreeMap;

use bytes::Bytes;
use state::calendar::{CLOCK_VALID_FOR, MajorityTime, VoterClocks};
use state::codec;
use state::times::ns;
use world::{BootNs, Clock, UnixMs};

use crate::context::Context;
use crate::context::quorum::PROBE_TIMEOUT;
use crate::context::raft_node::RaftNode;
use crate::peer::Lane;
use crate::peer::message::kind;

/// The wall clocks that members have reported recently, by Raft ID.
fn recent_clocks(raft_node: &RaftNode, now: BootNs) -> BTreeMap<u64, UnixMs> {
    let served = raft_node.served.lock();
    let recent = served.iter().filter(|(_, report)| now.since(report.at) <= ns(CLOCK_VALID_FOR));
    recent.filter_map(|(id, report)| Some((*id, report.wall?))).collect()
}

/// Only meaningful on the leader.
pub(super) fn majority_time(raft_node: &RaftNode, now: BootNs) -> Option<MajorityTime> {
    let clocks = recent_clocks(raft_node, now);
    let role = raft_node.role.borrow();
    state::calendar::majority_time(role.membership.membership().get_joint_config(), &clocks)
}

/// On the leader, waits until the calendar is current, unless no quota needs it. Returns the index that a
/// member must apply to have it, at least `read_index`. The caller sets the timeout.
///
/// After downtime, this keeps a node from charging a period that has ended in the meantime. The leader slot
/// writes the calendar.
pub(super) async fn wait_until_current(
    raft_node: &RaftNode,
    clock: &dyn Clock,
    read_index: u64,
) -> Option<u64> {
    let mut applied = raft_node.shared.applied.clone();
    // A new leader may not have applied the configuration that needs the calendar yet.
    applied.wait_for(|applied| *applied >= read_index).await.ok()?;

    loop {
        let reported = raft_node.served_changed.notified();
        let (index, calendar) = {
            let replicated = raft_node.shared.replicated.lock();
            let accounts = replicated.state.accounts();
            if !accounts.needs_calendar() {
                return Some(read_index);
            }
            (replicated.applied_index(), accounts.calendar())
        };
        if majority_time(raft_node, clock.boot()).is_some_and(|time| calendar >= Some(time.reached)) {
            return Some(index);
        }

        tokio::select! {
            biased;
            changed = applied.changed() => changed.ok()?,
            () = reported => {}
        }
    }
}

/// `None` unless this node is the leader.
pub(super) fn serve_clocks(raft_node: &RaftNode, now: BootNs) -> Option<VoterClocks> {
    let majority = majority_time(raft_node, now);
    let clocks = recent_clocks(raft_node, now);
    let role = raft_node.role.borrow();
    let membership = role.membership.membership();
    let voter = |id: u64| Some((membership.get_node(&id)?.name.clone(), clocks.get(&id).copied()));
    role.leading.map(|_| VoterClocks { majority, voters: membership.voter_ids().filter_map(voter).collect() })
}

/// `None` if the leader is unreachable.
pub(super) async fn clocks(context: &Context) -> Option<VoterClocks> {
    let raft_node = context.raft_node()?;
    let Some(leader) = raft_node.leader() else {
        return serve_clocks(&raft_node, context.world.clock.boot());
    };
    let response =
        context.peers.call(&leader, Lane::Control, kind::CLOCKS, Bytes::new(), PROBE_TIMEOUT).await;
    codec::decode(&response.ok()?).ok()?
}
