//! Keeps a second machine with a member's node file from displacing that member.
//!
//! The second machine exits at startup if it finds the member at an address that it knows. Otherwise, as with
//! an empty disk and another address, the other members reject its join requests.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use config::ids::NodeName;
use state::codec;
use state::ids::RaftId;
use tokio::time::Instant;
use world::HISTORY;
use world::fatal::Fatal;

use crate::context::Context;
use crate::context::raft_node::RaftNode;
use crate::peer::message::control::JoinV1;
use crate::peer::message::kind;
use crate::peer::{CallError, Lane, Target};

const CALL_TIMEOUT: Duration = Duration::from_secs(1);
/// A member that ran beside a second machine keeps its place for this long after it stops, so that it can
/// restart.
const RESTART_GRACE: Duration = Duration::from_secs(30);

#[derive(Debug, thiserror::Error)]
pub(super) enum NameConflict {
    #[error(
        "node {name} is already running at {address}. To add a node, give it its own `name`, certificate \
         and address, and an empty data directory. To move {name}, stop it at {address} first"
    )]
    Running { name: NodeName, address: String },
    #[error(
        "node {name} ran at {address} a moment ago. This machine takes its place unless it returns within \
         {RESTART_GRACE:?}"
    )]
    MayRestart { name: NodeName, address: String },
}

/// Fails if this node's advertised or stored address leads to a node of the same name. Must run before this
/// node listens.
pub(crate) async fn check_at_start(context: &Context) -> Result<(), Fatal> {
    // The leader never gives a non-voter the place of another.
    if context.file.is_non_voter() {
        return Ok(());
    }

    let mut addresses = BTreeSet::from([context.file.cluster.advertise.clone()]);
    if let Some(raft_node) = context.raft_node() {
        let id = raft_node.raft_id.0;
        let stored = raft_node.raft.with_raft_state(move |state| {
            state.membership_state.effective().membership().get_node(&id).cloned()
        });
        addresses.extend(stored.await.ok().flatten().map(|node| node.address));
    }

    for address in addresses {
        let target = Target { name: context.file.name.clone(), address, raft_id: None };
        if context.peers.has_own_name(&target).await {
            return Err(Fatal::Setup(
                NameConflict::Running { name: target.name, address: target.address }.to_string(),
            ));
        }
    }
    Ok(())
}

/// Fails if `join` would take the place of a running member. Followers check too, so that a new leader knows
/// of the conflict.
pub(super) async fn check_join(
    context: &Context,
    raft_node: &RaftNode,
    join: &JoinV1,
) -> Result<(), NameConflict> {
    let mut namesakes = raft_node.trusted_members();
    namesakes.retain(|member| member.name.as_str() == join.name);
    // The oldest Raft ID has the place, and any other is still joining.
    let Some(member) = namesakes.into_iter().next() else { return Ok(()) };

    let has_same_address = member.address == join.address;
    let is_running = runs_as_another_process(context, raft_node, &member, join).await;

    let mut contested_at = raft_node.contested_at.lock();
    contested_at.retain(|_, at| at.elapsed() < RESTART_GRACE);
    if is_running && contested_at.insert(member.name.clone(), Instant::now()).is_none() {
        tracing::warn!(
            node = %member.name,
            second = ?join.address,
            "a second machine has the name of a running member; stop it, or it takes over once the member \
             is down for {RESTART_GRACE:?}"
        );
        tracing::debug!(target: HISTORY, "duplicate nodes rejected");
    }

    let Target { name, address, .. } = member;
    if is_running {
        Err(NameConflict::Running { name, address })
    } else if !has_same_address && contested_at.contains_key(&name) {
        Err(NameConflict::MayRestart { name, address })
    } else {
        Ok(())
    }
}

/// Whether `member` is running, and is not the process that sent `join`.
pub(super) async fn runs_as_another_process(
    context: &Context,
    raft_node: &RaftNode,
    member: &Target,
    join: &JoinV1,
) -> bool {
    let id = join.admitted.map(|(_, id)| RaftId(id));
    let call = |kind| context.peers.call(member, Lane::Control, kind, Bytes::new(), CALL_TIMEOUT);

    if member.raft_id != id {
        return call(kind::STAYS).await.is_ok();
    }
    if member.address == join.address {
        return false;
    }

    // One process can have both addresses, such as an IP address and a DNS name.
    match call(kind::ADVERTISED).await {
        Ok(response) => codec::decode::<String>(&response).is_ok_and(|advertised| advertised != join.address),
        Err(CallError::Timeout | CallError::Overloaded) => {
            id.is_some_and(|id| raft_node.responsive_members(CALL_TIMEOUT).contains(&id.0))
        }
        Err(CallError::Unreachable(_) | CallError::Refused(_)) => false,
    }
}
