//! The peer handshake: exchanges node identities and negotiates the protocol version. Pure.
//!
//! The caller sends its hello first. The server validates it and responds with its own hello or a rejection.
//! Layout of a hello, little-endian:
//!
//! ```text
//! version u8 = 1 | protocol min u16 | protocol max u16 | lane u8
//! has cluster u8 | cluster u128 | has Raft ID u8 | Raft ID u64 | name length u8 | name
//! ```
//!
//! A field that is absent (`has … = 0`) is written as zeros.

use bytes::{Buf, BufMut, Bytes, BytesMut};
use config::ids::NodeName;
use state::PROTOCOL_MIN;
use state::ids::RaftId;

use super::{Identity, Lane, Target};
use crate::tls::NameError;

/// How to upgrade a cluster whose nodes do not support [`PROTOCOL_MIN`].
pub(crate) const UPGRADE_PATHS: &str = "stop all nodes and upgrade them together, or first upgrade every \
    node to 0.6.0, without `cluster.protocol_max`, and let the cluster switch to protocol 11";

const HELLO_VERSION: u8 = 1;

/// The identity that a node presents in the handshake.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct HelloV1 {
    /// Oldest and newest supported protocol version.
    pub protocol: (u16, u16),
    pub lane: Lane,
    pub cluster: Option<u128>,
    pub raft_id: Option<RaftId>,
    pub name: NodeName,
}

/// Why a handshake is rejected.
#[derive(Clone, Debug, PartialEq, thiserror::Error)]
pub(crate) enum HandshakeError {
    #[error("malformed hello: {0}")]
    Malformed(&'static str),
    /// The peer does not support [`PROTOCOL_MIN`]. Both nodes log the message, so it names the older one.
    #[error(
        "node {name} supports protocols only up to {protocol_max}, and cannot run beside a version that \
         needs {PROTOCOL_MIN}: {UPGRADE_PATHS}"
    )]
    TooOld { name: NodeName, protocol_max: u16 },
    /// No protocol version in common.
    #[error(
"the peer supports protocols {} to {}, this node {} to {}: upgrade the older node, or remove its \
         `cluster.protocol_max`",
        theirs.0,
        theirs.1,
        ours.0,
        ours.1
    )]
    Protocol {
        /// The peer's oldest and newest version.
        theirs: (u16, u16),
        ours: (u16, u16),
    },
    /// The nodes belong to different clusters.
    #[error(
        "the peer belongs to cluster {theirs:032x}, this node to {ours:032x}: if one of them was recovered \
         from the other, start the node of the old cluster with an empty data directory"
    )]
    Cluster { theirs: u128, ours: u128 },
    /// Another node listens on the address.
    #[error("the address belongs to node {found}, expected {wanted}: correct the peer's address")]
    Name { found: NodeName, wanted: NodeName },
    /// The node has a new Raft ID, or lost its disk.
    #[error(
        "node {name} has {}, expected Raft ID {wanted}: it lost its data or joined again",
        found.map_or("no Raft ID".to_owned(), |found| format!("Raft ID {found}"))
    )]
    RaftId { name: NodeName, found: Option<u64>, wanted: u64 },
    /// A connection from this node to itself, or two nodes with the same name. Its message is part of the
    /// protocol: see `probe::has_own_name`.
    #[error(
        "the peer has this node's name, {0}: a peer address points to this node, or two nodes share a name"
    )]
    SameNode(NodeName),
    /// The certificate belongs to another node.
    #[error("the peer claims to be {name}, but its certificate does not match: {reason}")]
    NotCertified { name: NodeName, reason: Box<NameError> },
    #[error("the peer responded on lane {0:?}")]
    Lane(Lane),
}

impl HelloV1 {
    pub fn of(me: &Identity, lane: Lane) -> Self {
        Self {
            protocol: (PROTOCOL_MIN, me.protocol_max),
            lane,
            cluster: me.cluster,
            raft_id: me.raft_id,
            name: me.name.clone(),
        }
    }

    pub fn encode(&self) -> Bytes {
        let mut out = BytesMut::with_capacity(96);
        out.put_u8(HELLO_VERSION);
        out.put_u16_le(self.protocol.0);
        out.put_u16_le(self.protocol.1);
        out.put_u8(self.lane.code());
        out.put_u8(self.cluster.is_some().into());
        out.put_u128_le(self.cluster.unwrap_or(0));
        out.put_u8(self.raft_id.is_some().into());
        out.put_u64_le(self.raft_id.map_or(0, |id| id.0));
        let name = self.name.as_str().as_bytes();
        out.put_u8(u8::try_from(name.len()).expect("a name has at most 64 bytes"));
        out.put_slice(name);
        out.freeze()
    }

    pub fn decode(mut bytes: Bytes) -> Result<Self, HandshakeError> {
        let short = |_| HandshakeError::Malformed("truncated");
        if bytes.try_get_u8().map_err(short)? != HELLO_VERSION {
            return Err(HandshakeError::Malformed("unknown version"));
        }

        let protocol = (bytes.try_get_u16_le().map_err(short)?, bytes.try_get_u16_le().map_err(short)?);
        let lane = Lane::from_code(bytes.try_get_u8().map_err(short)?)
            .ok_or(HandshakeError::Malformed("unknown lane"))?;
        let has_cluster = flag(bytes.try_get_u8().map_err(short)?)?;
        let cluster = bytes.try_get_u128_le().map_err(short)?;
        let has_raft_id = flag(bytes.try_get_u8().map_err(short)?)?;
        let raft_id = bytes.try_get_u64_le().map_err(short)?;

        let len = usize::from(bytes.try_get_u8().map_err(short)?);
        if bytes.len() != len {
            return Err(HandshakeError::Malformed("wrong name length"));
        }
        let name = std::str::from_utf8(&bytes)
            .ok()
            .and_then(|name| NodeName::parse(name).ok())
            .ok_or(HandshakeError::Malformed("invalid node name"))?;

        Ok(Self {
            protocol,
            lane,
            cluster: has_cluster.then_some(cluster),
            raft_id: has_raft_id.then_some(RaftId(raft_id)),
            name,
        })
    }

    /// Validates the caller's hello on the server, and returns the negotiated protocol version. `certified`
    /// checks a name against the caller's certificate.
    pub fn check_caller(
        &self,
        me: &Identity,
        certified: impl Fn(&NodeName) -> Result<(), NameError>,
    ) -> Result<u16, HandshakeError> {
        // First, so that an unauthenticated caller learns nothing else.
        certified(&self.name).map_err(|reason| HandshakeError::NotCertified {
            name: self.name.clone(),
            reason: reason.into(),
        })?;
        self.check_common(me)
    }

    /// Validates the server's hello on the caller, and returns the negotiated protocol version.
    pub fn check_server(
        &self,
        me: &Identity,
        target: &Target,
        lane: Lane,
        certified: impl Fn(&NodeName) -> Result<(), NameError>,
    ) -> Result<u16, HandshakeError> {
        certified(&self.name).map_err(|reason| HandshakeError::NotCertified {
            name: self.name.clone(),
            reason: reason.into(),
        })?;
        let protocol = self.check_common(me)?;

        if self.name != target.name {
            return Err(HandshakeError::Name { found: self.name.clone(), wanted: target.name.clone() });
        }
        if let Some(wanted) = target.raft_id
            && self.raft_id != Some(wanted)
        {
            let found = self.raft_id.map(|id| id.0);
            return Err(HandshakeError::RaftId { name: self.name.clone(), found, wanted: wanted.0 });
        }
        if self.lane != lane { Err(HandshakeError::Lane(self.lane)) } else { Ok(protocol) }
    }

    fn check_common(&self, me: &Identity) -> Result<u16, HandshakeError> {
        if self.protocol.1 < PROTOCOL_MIN {
            return Err(HandshakeError::TooOld { name: self.name.clone(), protocol_max: self.protocol.1 });
        }

        let theirs = self.protocol;
        let ours = (PROTOCOL_MIN, me.protocol_max);
        let protocol = common(ours, theirs).ok_or(HandshakeError::Protocol { theirs, ours })?;

        if self.name == me.name || (self.raft_id.is_some() && self.raft_id == me.raft_id) {
            // Two clusters may assign the same Raft ID. That case is reported as a cluster mismatch below.
            if self.cluster == me.cluster || self.name == me.name {
                return Err(HandshakeError::SameNode(self.name.clone()));
            }
        }
        match (self.cluster, me.cluster) {
            (Some(theirs), Some(ours)) if theirs != ours => Err(HandshakeError::Cluster { theirs, ours }),
            _ => Ok(protocol),
        }
    }
}

/// The newest version in both (oldest, newest) ranges. Symmetric in its arguments.
fn common(ours: (u16, u16), theirs: (u16, u16)) -> Option<u16> {
    let newest = ours.1.min(theirs.1);
    (newest >= ours.0.max(theirs.0)).then_some(newest)
}

fn flag(byte: u8) -> Result<bool, HandshakeError> {
    match byte {
        0 => Ok(false),
        1 => Ok(true),
        _ => Err(HandshakeError::Malformed("a flag is neither 0 nor 1")),
    }
}

#[cfg(test)]
mod tests {
    use state::PROTOCOL_MAX;

    use super::*;

    fn name(text: &str) -> NodeName {
        NodeName::parse(text).expect("valid")
    }

    fn identity(text: &str, cluster: Option<u128>, raft_id: Option<u64>) -> Identity {
        Identity { name: name(text), cluster, raft_id: raft_id.map(RaftId), protocol_max: PROTOCOL_MAX }
    }

    fn target(text: &str, raft_id: Option<u64>) -> Target {
        Target { name: name(text), address: "h:1".into(), raft_id: raft_id.map(RaftId) }
    }

    fn anyone(_: &NodeName) -> Result<(), NameError> {
        Ok(())
    }

    #[test]
    fn the_layout_never_changes() {
        let hello =
            HelloV1 { protocol: (2, 4), ..HelloV1::of(&identity("n1", Some(0x0a), Some(7)), Lane::Quota) };
        let mut golden = vec![1, 2, 0, 4, 0, 4, 1, 0x0a];
        golden.extend([0; 15]);
        golden.extend([1, 7, 0, 0, 0, 0, 0, 0, 0, 2, b'n', b'1']);
        assert_eq!(hello.encode()[..], golden);
        assert_eq!(HelloV1::decode(hello.encode()), Ok(hello));
    }

    #[test]
    fn a_joining_node_without_a_cluster_is_accepted() {
        let hello = HelloV1::of(&identity("n4", None, None), Lane::Control);
        assert_eq!(HelloV1::decode(hello.encode()), Ok(hello.clone()));
        assert_eq!(hello.check_caller(&identity("n1", Some(1), Some(1)), anyone), Ok(PROTOCOL_MAX));
    }

    #[test]
    fn each_mismatch_has_its_own_error() {
        let me = identity("n1", Some(1), Some(1));
        let other_cluster = HelloV1::of(&identity("n2", Some(2), Some(1)), Lane::Raft);
        assert_eq!(
            other_cluster.check_caller(&me, anyone),
            Err(HandshakeError::Cluster { theirs: 2, ours: 1 })
        );

        let twin = HelloV1::of(&identity("n1", Some(1), Some(3)), Lane::Raft);
        assert_eq!(twin.check_caller(&me, anyone), Err(HandshakeError::SameNode(name("n1"))));
        let released = "the peer has this node's name, n1: a peer address points to this node, or two nodes \
                        share a name";
        assert_eq!(
            HandshakeError::SameNode(name("n1")).to_string(),
            released,
            "other releases compare this message"
        );

        let mut newer = HelloV1::of(&identity("n2", Some(1), Some(2)), Lane::Raft);
        newer.protocol = (99, 100);
        assert_eq!(
            newer.check_caller(&me, anyone),
            Err(HandshakeError::Protocol { theirs: (99, 100), ours: (PROTOCOL_MIN, PROTOCOL_MAX) })
        );

        let liar = HelloV1::of(&identity("n2", Some(1), Some(2)), Lane::Raft);
        let wrong_name = || NameError::NotDnsName(name("n2"));
        let refused = liar.check_caller(&me, |_| Err(wrong_name())).expect_err("the name is not certified");
        assert_eq!(refused, HandshakeError::NotCertified { name: name("n2"), reason: wrong_name().into() });
    }

    #[test]
    fn only_the_previous_release_is_accepted_and_older_ones_are_told_how_to_upgrade() {
        let me = identity("n1", Some(1), Some(1));
        let mut hello = HelloV1::of(&identity("n2", Some(1), Some(2)), Lane::Raft);
        for protocol in [(1, 1), (1, 3), (2, 10)] {
            hello.protocol = protocol;
            let too_old = HandshakeError::TooOld { name: name("n2"), protocol_max: protocol.1 };
            let message = too_old.to_string();
            assert!(message.contains("stop all nodes") && message.contains("to 0.6.0"), "{message}");
            assert_eq!(hello.check_caller(&me, anyone), Err(too_old.clone()));
            assert_eq!(hello.check_server(&me, &target("n2", None), Lane::Raft, anyone), Err(too_old));
        }

        hello.protocol = (2, 11);
        assert_eq!(hello.check_caller(&me, anyone), Ok(11));
    }

    #[test]
    fn only_overlapping_protocol_ranges_are_compatible() {
        // given builds that each support their own version and the previous one
        let v1 = (1, 1);
        let v2 = (1, 2);
        let v3 = (2, 3);
        // then adjacent builds use the older one's newest version, and the third is incompatible with the
        // first
        assert_eq!([common(v1, v2), common(v2, v1)], [Some(1); 2]);
        assert_eq!([common(v2, v3), common(v3, v2)], [Some(2); 2]);
        assert_eq!([common(v1, v3), common(v3, v1)], [None; 2]);
        // and an inverted range is empty
        assert_eq!(common((1, 3), (3, 1)), None);
        let mut next = HelloV1::of(&identity("n2", Some(1), Some(2)), Lane::Raft);
        next.protocol = (PROTOCOL_MAX, PROTOCOL_MAX + 1);
        assert_eq!(next.check_caller(&identity("n1", Some(1), Some(1)), anyone), Ok(PROTOCOL_MAX));
        next.protocol = (PROTOCOL_MAX + 1, PROTOCOL_MAX + 2);
        let message = next.check_caller(&identity("n1", Some(1), Some(1)), anyone).expect_err("too new");
        assert!(message.to_string().contains("upgrade the older"), "{message}");
    }

    #[test]
    fn a_caller_rejects_a_server_other_than_its_target() {
        let me = identity("n1", Some(1), Some(1));
        let n2 = HelloV1::of(&identity("n2", Some(1), Some(2)), Lane::Raft);
        let check = |hello: &HelloV1, target: &Target| hello.check_server(&me, target, Lane::Raft, anyone);
        assert_eq!(check(&n2, &target("n2", Some(2))), Ok(PROTOCOL_MAX));
        assert_eq!(check(&n2, &target("n2", None)), Ok(PROTOCOL_MAX));
        assert_eq!(
            check(&n2, &target("n3", None)),
            Err(HandshakeError::Name { found: name("n2"), wanted: name("n3") })
        );
        let wanted_9 = HandshakeError::RaftId { name: name("n2"), found: Some(2), wanted: 9 };
        assert_eq!(check(&n2, &target("n2", Some(9))), Err(wanted_9));
        // and a node that lost its disk is not accepted as the target
        let empty = HelloV1::of(&identity("n2", None, None), Lane::Raft);
        let lost = HandshakeError::RaftId { name: name("n2"), found: None, wanted: 2 };
        assert_eq!(check(&empty, &target("n2", Some(2))), Err(lost));
    }

    proptest::proptest! {
        #[test]
        fn the_newest_common_protocol_is_negotiated(a: (u16, u16), b: (u16, u16)) {
            let speaks = |range: (u16, u16), v: u16| range.0 <= v && v <= range.1;
            let found = common(a, b);
            proptest::prop_assert_eq!(found, common(b, a));
            match found {
                Some(v) => {
                    proptest::prop_assert!(speaks(a, v) && speaks(b, v));
                    proptest::prop_assert!(v == u16::MAX || !(speaks(a, v + 1) && speaks(b, v + 1)));
                }
                None => {
                    let bounds = [a.0, a.1, b.0, b.1];
                    proptest::prop_assert!(!bounds.iter().any(|v| speaks(a, *v) && speaks(b, *v)));
                }
            }
        }

        #[test]
        fn no_bytes_make_it_panic(
            mut bytes in proptest::collection::vec(proptest::num::u8::ANY, 0..120),
            well: bool,
        ) {
            if well && !bytes.is_empty() { bytes[0] = HELLO_VERSION; }
            let _ = HelloV1::decode(Bytes::from(bytes));
        }
    }
}
