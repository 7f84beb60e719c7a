//! Creates a single-node cluster, and initializes the storage of a new member.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use config::ids::NodeName;
use state::command::{Command, Member, Outcome};
use state::ids::RaftId;
use state::secret::SecretKey;
use tokio::time::timeout;
use world::HISTORY;
use world::fatal::Fatal;

use super::bootstrap::{self, BootstrapError, BootstrapOptions};
use super::{identity, reverted};
use crate::blocking::blocking;
use crate::context::Context;
use crate::context::raft_node::RaftNode;
use crate::peer::message::control::IdentityV1;
use crate::raft::offline;

const ELECTION_TIMEOUT: Duration = Duration::from_secs(10);

/// Creates a cluster of this node alone, or finishes an interrupted attempt. Returns the peers whose state
/// could not be verified.
pub(crate) async fn create_cluster(
    context: &Arc<Context>,
    options: BootstrapOptions,
) -> Result<Vec<NodeName>, BootstrapError> {
    let _guard = context.membership.lock().await;

    let existing = context.raft_node();
    if let Some(raft_node) = &existing {
        let is_bootstrapped = raft_node.shared.replicated.lock().state.cluster_id().is_some();
        if raft_node.raft_id != RaftId::BOOTSTRAP || is_bootstrapped || raft_node.members().len() > 1 {
            return Err(BootstrapError::AlreadyMember { cluster_id: raft_node.cluster_id });
        }
    }

    if context.lifecycle.was_reverted.load(Ordering::Relaxed) {
        return Err(BootstrapError::Reverted);
    }
    let nearby_data = context.lifecycle.nearby_data.lock().clone();
    if let Some(dir) = nearby_data
        && !options.force
    {
        return Err(BootstrapError::NearbyData { dir });
    }

    let unverified = bootstrap::check_peers(context, options).await?;
    if !unverified.is_empty() {
        let peers = unverified.iter().map(NodeName::as_str).collect::<Vec<_>>().join(", ");
        tracing::warn!(
            peers,
            "creating a cluster although these peers did not confirm that they belong to none"
        );
    }

    let raft_node = match existing {
        Some(raft_node) => raft_node,
        None => {
            tracing::debug!(target: HISTORY, "creates a cluster");
            become_member(context, context.random(), RaftId::BOOTSTRAP)
                .await
                .map_err(BootstrapError::Fatal)?
        }
    };
    commit_first_entries(context, &raft_node).await?;
    Ok(unverified)
}

fn not_committed(reason: impl ToString) -> BootstrapError {
    BootstrapError::NotCommitted { reason: reason.to_string() }
}

async fn commit_first_entries(context: &Context, raft_node: &RaftNode) -> Result<(), BootstrapError> {
    let initialized = raft_node.raft.is_initialized().await.map_err(not_committed)?;
    if !initialized {
        let members = BTreeMap::from([(RaftId::BOOTSTRAP.0, context.myself())]);
        raft_node.raft.initialize(members).await.map_err(not_committed)?;
    }

    let mut role = raft_node.role.clone();
    let elected = timeout(ELECTION_TIMEOUT, role.wait_for(|role| role.leading.is_some())).await;
    elected
        .map_err(|_| not_committed("this node did not become the leader in time"))?
        .map_err(not_committed)?;

    let command = Command::Bootstrap {
        cluster_id: raft_node.cluster_id,
        secret: SecretKey::new(context.random().to_le_bytes()),
        founder: Member { name: context.file.name.clone(), address: context.file.cluster.advertise.clone() },
    };
    let Outcome::Bootstrapped(_) = raft_node.propose_before_switch(command).await.map_err(not_committed)?
    else {
        // The log already held the entry, but it had not been applied since the restart.
        return Err(BootstrapError::AlreadyMember { cluster_id: raft_node.cluster_id });
    };

    // Nodes that join must support this protocol.
    let switch = Command::SetProtocol(context.protocol_target());
    raft_node.propose_before_switch(switch).await.map_err(not_committed)?;

    tracing::info!(cluster = format!("{:032x}", raft_node.cluster_id), "cluster created");
    Ok(())
}

/// Creates an empty log, writes the identity file, and starts the Raft core. The order matters: an identity
/// without a log means that the log was lost. A failure is fatal.
pub(super) async fn become_member(
    context: &Arc<Context>,
    cluster_id: u128,
    raft_id: RaftId,
) -> Result<Arc<RaftNode>, Fatal> {
    let name = context.file.name.as_str().to_owned();
    let identity = IdentityV1 { cluster_id, raft_id: raft_id.0, name, removed: false };

    let started = async {
        let world = context.world.clone();
        let discarded = blocking(&context.world, move || reverted::discard(&world)).await;
        discarded.map_err(|error| context.signal.storage("deleting the reverted data", &error))?;

        let world = context.world.clone();
        let created = blocking(&context.world, move || offline::create(&world)).await;
        created.map_err(|error| context.signal.storage("creating the log", &error))?;

        let written = identity::write(&context.world, &identity).await;
        written.map_err(|error| context.signal.storage("writing the identity file", &error))?;

        context.start_raft_node(&identity).await
    };
    started.await.inspect_err(|fatal| context.signal.raise(fatal.clone()))
}
