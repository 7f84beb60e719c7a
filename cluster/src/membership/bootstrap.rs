//! The check that precedes the creation of a cluster: no peer may belong to one, or be creating one.
//!
//! A node takes its membership lock before it probes its peers, and reports `Bootstrapping` while it holds
//! the lock. So of two nodes that bootstrap concurrently, at least one sees the other. The node with the
//! greater name then gives up, and the other one probes again.

use std::path::PathBuf;
use std::time::Duration;

use config::ids::NodeName;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use tokio::time::{Instant, sleep};
use world::fatal::Fatal;

use crate::context::Context;
use crate::peer::Target;
use crate::peer::message::bootstrap::BootstrapStateV1;
use crate::peer::probe::PeerState;

/// How long peers are probed again while the result may still change.
const RETRY_FOR: Duration = Duration::from_secs(3);
const RETRY_INTERVAL: Duration = Duration::from_millis(100);
const PEERS_JOIN_WITHIN: Duration = Duration::from_secs(30);

/// Which peers prevent the creation of a cluster. One that belongs to a cluster, or is creating one, always
/// does.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct BootstrapOptions {
    /// Proceed although a peer may be running and does not report its state, and despite
    /// [`BootstrapError::NearbyData`].
    pub force: bool,
    /// Do not proceed while a peer is not running.
    pub require_peers: bool,
}

/// Why no cluster was created.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BootstrapError {
    /// This node is a member.
    #[error("this node already belongs to cluster {cluster_id:032x}")]
    AlreadyMember { cluster_id: u128 },
    /// This node was a member, and its data is still on disk.
    #[error(
        "this node's data directory was reverted to an earlier copy, so it waits to rejoin its cluster. If \
         the other nodes have lost their majority, run `quorumgate cluster recover` on the node with the \
         newest data"
    )]
    Reverted,
    /// The node file probably names the wrong directory.
    #[error(
        "this node's data directory is empty, but {} holds the data of a cluster. To keep that cluster, set \
         `data` to that directory and restart the node. To create an empty cluster beside it, run \
         `quorumgate cluster init --force`, which also ignores peers that do not respond",
        dir.display()
    )]
    NearbyData { dir: PathBuf },
    /// A peer is a member.
    #[error(
        "peer {peer} already belongs to cluster {cluster_id:032x}. A node with an empty data directory \
         joins the cluster of its `cluster.peers` automatically; `quorumgate cluster join` waits for that"
    )]
    PeerIsMember { peer: NodeName, cluster_id: u128 },
    /// A peer is about to be a member.
    #[error(
        "peer {peer} is creating or joining a cluster right now. This node will join that cluster \
         automatically"
    )]
    PeerIsBootstrapping { peer: NodeName },
    /// A peer may be a member.
    #[error(
        "cannot determine whether peer {peer} belongs to a cluster: {reason}. Fix that and try again, or \
         use `--force` if you are sure that no cluster exists"
    )]
    PeerUnknown {
        peer: NodeName,
        /// Why the probe failed.
        reason: String,
    },
    /// See [`BootstrapOptions::require_peers`].
    #[error("peer {peer} is not running")]
    PeerNotRunning { peer: NodeName },
    /// The disk failed, and the node exits.
    #[error("{0}")]
    Fatal(Fatal),
    /// The first log entries were not committed.
    #[error("the first log entry was not committed: {reason}. Check this node's log, then try again")]
    NotCommitted {
        /// The Raft error.
        reason: String,
    },
    /// The replica is stopping or overloaded.
    #[error("the node is stopping or overloaded. Check its log, then try again")]
    Unavailable,
}

/// This node's state, for a peer's probe.
pub(crate) fn state(context: &Context) -> BootstrapStateV1 {
    match context.raft_node() {
        Some(raft_node) => BootstrapStateV1::Member(raft_node.cluster_id),
        None if context.membership.try_lock().is_err() => BootstrapStateV1::Bootstrapping,
        None => BootstrapStateV1::Empty,
    }
}

/// Probes the peers, and returns those whose state could not be verified. The caller holds the membership
/// lock.
pub(super) async fn check_peers(
    context: &Context,
    options: BootstrapOptions,
) -> Result<Vec<NodeName>, BootstrapError> {
    let deadline = Instant::now() + RETRY_FOR;
    loop {
        let states = probe_peers(context).await;
        let checked = evaluate(&states, options);
        if checked.is_ok() {
            cap_protocol(context, &states);
        }

        let may_change = match &checked {
            Err(BootstrapError::PeerIsBootstrapping { peer }) => *peer > context.file.name,
            Err(BootstrapError::PeerUnknown { .. }) => true,
            _ => false,
        };
        if !may_change || Instant::now() >= deadline {
            return checked;
        }
        sleep(RETRY_INTERVAL).await;
    }
}

/// Keeps the new cluster at a protocol that all waiting peers speak, until they have had time to join.
fn cap_protocol(context: &Context, states: &[(NodeName, PeerState)]) {
    let protocols = states.iter().filter_map(|(_, state)| match state {
        PeerState::Empty { protocol_max } => Some(*protocol_max),
        _ => None,
    });
    let until = context.world.clock.boot().plus(PEERS_JOIN_WITHIN);
    *context.lifecycle.protocol_cap.lock() = protocols.min().map(|protocol| (protocol, until));
}

/// The states of the peers, sorted by name. Stops at the first member.
async fn probe_peers(context: &Context) -> Vec<(NodeName, PeerState)> {
    let configured = &context.file.cluster.peers;
    let others = configured.iter().filter(|(name, _)| **name != context.file.name);
    let mut probes: FuturesUnordered<_> = others
        .map(|(name, address)| async move {
            let target = Target { name: name.clone(), address: address.clone(), raft_id: None };
            let state = context.peers.probe(&target).await;
            (target.name, state)
        })
        .collect();

    let mut states = Vec::new();
    while let Some((name, state)) = probes.next().await {
        if matches!(state, PeerState::Member { .. }) {
            return vec![(name, state)];
        }
        states.push((name, state));
    }

    // A cluster keeps calling a member that has lost its disk, even if that member's configuration lists no
    // peers.
    let callers = context.lifecycle.foreign_nodes.list(context.world.clock.boot()).into_iter();
    let callers = callers.filter(|caller| !configured.contains_key(&caller.name));
    states.extend(callers.map(|caller| (caller.name, PeerState::Member { cluster_id: caller.cluster_id })));

    states.sort_by(|(one, _), (other, _)| one.cmp(other));
    states
}

/// Returns the peers whose state could not be verified, or the most severe obstacle.
fn evaluate(
    states: &[(NodeName, PeerState)],
    options: BootstrapOptions,
) -> Result<Vec<NodeName>, BootstrapError> {
    let obstacles = states.iter().filter_map(|(peer, state)| {
        let peer = peer.clone();
        match state {
            &PeerState::Member { cluster_id } => Some((0, BootstrapError::PeerIsMember { peer, cluster_id })),
            PeerState::Bootstrapping => Some((1, BootstrapError::PeerIsBootstrapping { peer })),
            PeerState::Unknown { reason } if !options.force => {
                Some((2, BootstrapError::PeerUnknown { peer, reason: reason.clone() }))
            }
            PeerState::NotRunning if options.require_peers => {
                Some((3, BootstrapError::PeerNotRunning { peer }))
            }
            PeerState::Unknown { .. } | PeerState::NotRunning | PeerState::Empty { .. } => None,
        }
    });
    if let Some((_, obstacle)) = obstacles.min_by_key(|(rank, _)| *rank) {
        return Err(obstacle);
    }

    let unverified = states.iter().filter(|(_, state)| !matches!(state, PeerState::Empty { .. }));
    Ok(unverified.map(|(peer, _)| peer.clone()).collect())
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    const EMPTY: PeerState = PeerState::Empty { protocol_max: 4 };
    const FORCE: BootstrapOptions = BootstrapOptions { force: true, require_peers: false };

    fn name(text: &str) -> NodeName {
        NodeName::parse(text).expect("a valid name")
    }

    fn peers(first: PeerState, second: PeerState) -> [(NodeName, PeerState); 2] {
        [(name("n2"), first), (name("n3"), second)]
    }

    fn silent() -> PeerState {
        PeerState::Unknown { reason: "silent".to_owned() }
    }

    #[test]
    fn force_does_not_override_a_peer_that_has_a_cluster_or_is_creating_one() {
        let member = peers(silent(), PeerState::Member { cluster_id: 7 });
        let is_member = BootstrapError::PeerIsMember { peer: name("n3"), cluster_id: 7 };
        assert_eq!(evaluate(&member, BootstrapOptions::default()), Err(is_member.clone()));
        assert_eq!(evaluate(&member, FORCE), Err(is_member));
        let concurrent = peers(PeerState::Bootstrapping, PeerState::Bootstrapping);
        assert_eq!(
            evaluate(&concurrent, FORCE),
            Err(BootstrapError::PeerIsBootstrapping { peer: name("n2") })
        );
    }

    #[test]
    fn a_peer_in_an_unknown_state_needs_force() {
        let states = peers(EMPTY, silent());
        let refused = evaluate(&states, BootstrapOptions::default());
        assert_matches!(refused, Err(BootstrapError::PeerUnknown { .. }));
        assert_eq!(evaluate(&states, FORCE), Ok(vec![name("n3")]));
    }

    #[test]
    fn a_peer_that_is_not_running_is_reported_unless_peers_are_required() {
        let states = peers(PeerState::NotRunning, EMPTY);
        assert_eq!(evaluate(&states, BootstrapOptions::default()), Ok(vec![name("n2")]));
        let required = BootstrapOptions { require_peers: true, ..BootstrapOptions::default() };
        assert_eq!(evaluate(&states, required), Err(BootstrapError::PeerNotRunning { peer: name("n2") }));
    }
}
