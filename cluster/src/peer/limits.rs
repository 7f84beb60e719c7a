//! Limits on incoming peer connections, during the handshake and per node. No I/O.
//!
//! Unauthenticated clients can fill all handshake slots at any time, so a new connection evicts the oldest
//! pending handshake: a real node needs only milliseconds. After the handshake the limits apply per node and
//! lane, so that no node, or holder of its certificate, can starve the others. Non-voters choose their own
//! names, so they are counted apart from voters, and have a common limit too.

use std::collections::BTreeMap;
use std::sync::Arc;

use config::ids::NodeName;
use parking_lot::Mutex;
use tokio::sync::oneshot;

use super::{Caller, Lane};

/// Concurrent handshakes. Fewer if the limit on open files is low.
pub(super) const HANDSHAKES_MAX: usize = 256;
/// Established connections, over all nodes.
pub(super) const CONNECTIONS_MAX: usize = 512;
/// The part of them that non-voters may have.
const NON_VOTER_CONNECTIONS_MAX: usize = CONNECTIONS_MAX * 3 / 4;
/// Connections per node and lane: the active one, its replacement, and half-open ones left by a network
/// partition.
pub(super) const LANE_CONNECTIONS_MAX: usize = 8;
/// Relayed connections per node: enough for all lanes to a few other members.
pub(super) const RELAYED_MAX: usize = 4 * LANE_CONNECTIONS_MAX;

/// The file descriptors that a process with a limit of `descriptors_max` sets aside for peer connections.
/// Each other member needs ten: five lanes in both directions.
pub fn descriptors_reserved(descriptors_max: u64) -> u64 {
    handshakes_max(descriptors_max) + (descriptors_max / 8).min(2 * CONNECTIONS_MAX as u64)
}

fn handshakes_max(descriptors_max: u64) -> u64 {
    (descriptors_max / 16).clamp(1, HANDSHAKES_MAX as u64)
}

/// All slots of one listener. Cheap to clone.
#[derive(Clone, Debug)]
pub(super) struct Limits(Arc<Mutex<Taken>>);

#[derive(Debug, Default)]
struct Taken {
    handshakes_max: usize,
    /// Oldest first. Dropping the sender evicts the connection.
    handshakes: BTreeMap<u64, oneshot::Sender<()>>,
    next: u64,
    connections: BTreeMap<ConnectionKey, usize>,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct ConnectionKey {
    is_non_voter: bool,
    node: NodeName,
    lane: Lane,
}

/// Released on drop.
#[derive(Debug)]
pub(super) struct HandshakeSlot {
    limits: Limits,
    number: u64,
    displaced: oneshot::Receiver<()>,
}

/// Released on drop.
#[derive(Debug)]
pub(super) struct ConnectionSlot {
    limits: Limits,
    key: ConnectionKey,
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum TooMany {
    #[error("node {0} has {2} connections on lane {1:?} already")]
    OfNode(NodeName, Lane, usize),
    #[error("this node already has {CONNECTIONS_MAX} peer connections")]
    OfAll,
    #[error("this node already has {NON_VOTER_CONNECTIONS_MAX} connections of non-voters")]
    NonVoters,
}

impl Limits {
    /// `descriptors_max` is the process's limit on open files, if any.
    pub(super) fn new(descriptors_max: Option<u64>) -> Self {
        let handshakes_max = handshakes_max(descriptors_max.unwrap_or(u64::MAX)) as usize;
        Self(Arc::new(Mutex::new(Taken { handshakes_max, ..Taken::default() })))
    }

    /// Evicts the oldest handshake if all slots are taken.
    pub(super) fn begin_handshake(&self) -> HandshakeSlot {
        let (keep, displaced) = oneshot::channel();
        let mut taken = self.0.lock();
        while taken.handshakes.len() >= taken.handshakes_max {
            taken.handshakes.pop_first();
        }
        let number = taken.next;
        taken.next += 1;
        taken.handshakes.insert(number, keep);
        HandshakeSlot { limits: self.clone(), number, displaced }
    }

    pub(super) fn connection(&self, caller: &Caller, lane: Lane) -> Result<ConnectionSlot, TooMany> {
        let node = &caller.name;
        let mut taken = self.0.lock();
        if taken.connections.values().sum::<usize>() >= CONNECTIONS_MAX {
            return Err(TooMany::OfAll);
        }
        let of_non_voters =
            taken.connections.iter().filter(|(key, _)| key.is_non_voter).map(|(_, held)| held);
        if caller.is_non_voter && of_non_voters.sum::<usize>() >= NON_VOTER_CONNECTIONS_MAX {
            return Err(TooMany::NonVoters);
        }
        let most = if lane == Lane::Relay { RELAYED_MAX } else { LANE_CONNECTIONS_MAX };
        let key = ConnectionKey { is_non_voter: caller.is_non_voter, node: node.clone(), lane };
        let held = taken.connections.entry(key.clone()).or_default();
        if *held >= most {
            return Err(TooMany::OfNode(node.clone(), lane, most));
        }
        *held += 1;
        Ok(ConnectionSlot { limits: self.clone(), key })
    }
}

impl HandshakeSlot {
    /// Completes when a newer connection has taken the slot.
    pub(super) async fn displaced(&mut self) {
        // Nothing is ever sent; the signal is the drop of the sender.
        let _ = (&mut self.displaced).await;
    }
}

impl Drop for HandshakeSlot {
    fn drop(&mut self) {
        self.limits.0.lock().handshakes.remove(&self.number);
    }
}

impl Drop for ConnectionSlot {
    fn drop(&mut self) {
        let mut taken = self.limits.0.lock();
        let held = taken.connections.get_mut(&self.key).expect("a connection is counted until it is dropped");
        *held -= 1;
        if *held == 0 {
            taken.connections.remove(&self.key);
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    fn caller(name: &str, is_non_voter: bool) -> Caller {
        let name = NodeName::parse(name).expect("valid");
        Caller {
            name,
            raft_id: None,
            address: ([127, 0, 0, 1], 1).into(),
            protocol: state::PROTOCOL_MAX,
            is_non_voter,
        }
    }

    #[test]
    fn non_voters_leave_room_for_voters() {
        let limits = Limits::new(None);
        let names = (0..CONNECTIONS_MAX).map(|n| format!("n{}", n / LANE_CONNECTIONS_MAX));
        let slots: Vec<ConnectionSlot> =
            names.filter_map(|name| limits.connection(&caller(&name, true), Lane::Control).ok()).collect();
        assert_eq!(slots.len(), NON_VOTER_CONNECTIONS_MAX);
        limits
            .connection(&caller("n0", false), Lane::Control)
            .expect("a slot for the voter of the same name");
    }

    #[test]
    fn a_new_connection_evicts_the_oldest_handshake() {
        // given a listener whose handshake slots are all taken, one of them released and taken again
        let limits = Limits::new(None);
        let mut slots: Vec<HandshakeSlot> = (0..HANDSHAKES_MAX).map(|_| limits.begin_handshake()).collect();
        drop(slots.remove(1));
        slots.push(limits.begin_handshake());
        let displaced = |one: &mut HandshakeSlot| one.displaced().now_or_never().is_some();
        assert!(!slots.iter_mut().any(displaced));
        // when another connection arrives, then only the oldest is evicted
        let mut newest = limits.begin_handshake();
        assert_eq!(slots.iter_mut().map(displaced).collect::<Vec<_>>(), {
            let mut oldest = vec![false; HANDSHAKES_MAX];
            oldest[0] = true;
            oldest
        });
        assert!(!displaced(&mut newest));
        // and all slots are released
        drop((slots, newest));
        assert!(limits.0.lock().handshakes.is_empty());
    }

    #[test]
    fn connection_limits_apply_per_node_and_lane() {
        // given a node at its connection limit on one lane
        let limits = Limits::new(None);
        let slot = |node: &str, lane| limits.connection(&caller(node, false), lane);
        let mut slots: Vec<ConnectionSlot> =
            (0..LANE_CONNECTIONS_MAX).map(|_| slot("n1", Lane::Raft).expect("a slot")).collect();
        // then it is rejected on that lane, but other lanes and nodes are unaffected
        let message = slot("n1", Lane::Raft).expect_err("too many").to_string();
        assert_eq!(message, "node n1 has 8 connections on lane Raft already");
        slot("n1", Lane::Quota).expect("a slot");
        slot("n2", Lane::Raft).expect("a slot");
        // and a released slot can be reused
        slots.pop();
        slots.push(slot("n1", Lane::Raft).expect("a slot"));
        // and the total is limited
        let others = (0..CONNECTIONS_MAX - LANE_CONNECTIONS_MAX).map(|n| slot(&format!("m{n}"), Lane::Raft));
        slots.extend(others.map(|slot| slot.expect("a slot")));
        assert_eq!(slot("n2", Lane::Raft).expect_err("too many"), TooMany::OfAll);
        drop(slots);
        assert!(limits.0.lock().connections.is_empty());
    }
}
