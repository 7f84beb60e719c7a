//! What a node reports while its state is below [`PROTOCOL_MIN`].

use std::fmt;
use std::time::Duration;

use config::ids::NodeName;
use parking_lot::Mutex;
use state::PROTOCOL_MIN;
use state::times::ns;
use world::BootNs;

use crate::peer::handshake::UPGRADE_PATHS;

/// A rejected peer keeps reconnecting, so one that has been silent for this long has stopped or was upgraded.
const OLD_PEER_REMEMBERED_FOR: Duration = Duration::from_secs(10);

/// This node has the data of an old version, and serves no client until a leader has converted it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PendingSwitch {
    /// The protocol of the data.
    pub protocol: u16,
    /// A running peer that is too old to connect to this node.
    pub old_peer: Option<NodeName>,
}

impl fmt::Display for PendingSwitch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "this node serves no requests until the cluster has switched from protocol {} to {PROTOCOL_MIN}. ",
            self.protocol
        )?;
        match &self.old_peer {
            Some(peer) => write!(
                f,
                "Node {peer} does not support that protocol, so a rolling upgrade cannot continue: \
                 {UPGRADE_PATHS}. Until the switch, the previous version can still open this node's data \
                 directory"
            ),
            None => f.write_str(
                "Check that a majority of the voters is running. If the leader runs 0.6.0, it also waits for \
                 every other member, including non-voters: start those that are down, and upgrade those that \
                 are older than 0.6.0. Or upgrade the leader, which then switches at once",
            ),
        }
    }
}

#[derive(Debug, Default)]
pub(crate) struct SwitchStatus {
    old_protocol: Mutex<Option<u16>>,
    /// Of the peers that were rejected recently, one name, so that the message is stable.
    old_peer: Mutex<Option<(NodeName, BootNs)>>,
}

impl SwitchStatus {
    /// `None` if the state needs no switch.
    pub fn set_old_protocol(&self, protocol: Option<u16>) {
        *self.old_protocol.lock() = protocol;
    }

    pub fn observe_old_peer(&self, peer: &NodeName, now: BootNs) {
        if self.recent_old_peer(now).is_none_or(|known| known == *peer) {
            *self.old_peer.lock() = Some((peer.clone(), now));
        }
    }

    pub fn pending(&self, now: BootNs) -> Option<PendingSwitch> {
        let protocol = (*self.old_protocol.lock())?;
        Some(PendingSwitch { protocol, old_peer: self.recent_old_peer(now) })
    }

    fn recent_old_peer(&self, now: BootNs) -> Option<NodeName> {
        let (peer, seen_at) = self.old_peer.lock().clone()?;
        (now.since(seen_at) <= ns(OLD_PEER_REMEMBERED_FOR)).then_some(peer)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_old_peer_is_named_until_it_stops_connecting() {
        let at = |seconds| BootNs(0).plus(Duration::from_secs(seconds));
        let [n2, n3] = ["n2", "n3"].map(|name| NodeName::parse(name).expect("a valid name"));
        let status = SwitchStatus::default();
        status.observe_old_peer(&n2, at(1));
        status.observe_old_peer(&n3, at(2));
        assert_eq!(status.pending(at(2)), None);

        status.set_old_protocol(Some(10));
        let old_peer = |seconds| status.pending(at(seconds)).expect("the state is old").old_peer;
        assert_eq!([old_peer(11), old_peer(12)], [Some(n2), None]);

        status.observe_old_peer(&n3, at(12));
        assert_eq!(old_peer(12), Some(n3));
    }
}
