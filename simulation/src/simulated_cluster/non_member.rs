//! A non-member with a certificate from the cluster's CA: it never joined, or it has left. It sends nodes the
//! messages of candidates, leaders and members, with made-up Raft IDs and terms.
//!
//! Simulated nodes use plaintext, where a host may claim any name. This one only claims names that its
//! certificate would prove.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cluster::peer::message::control::{ApplyV1, JoinV1, ProbeV1};
use cluster::peer::message::kind;
use cluster::peer::message::log::{EntryV1, LogIdV1, PayloadV1, VoteV1};
use cluster::peer::message::members::MembersV1;
use cluster::peer::message::quota::{LeaseRequestV1, PushV1, RegisterV1};
use cluster::peer::message::raft::{AppendV1, IntroductionV1, SnapshotChunkV1, TransferV1, VoteRequestV1};
use cluster::peer::message::relay::RelayV1;
use cluster::peer::{CallError, Identity, Lane, Peers, Target};
use cluster::tls::Tls;
use config::ids::NodeName;
use state::blob::Blob;
use state::ids::RaftId;
use state::{PROTOCOL_MAX, codec};
use tokio::sync::watch;
use world::World;

use crate::history::event::Event;
use crate::history::recorder::Recorder;
use crate::machine::addresses::{CLUSTER_PORT, HostNumber};
use crate::machine::host::Ended;
use crate::machine::random::Random;
use crate::simulated_cluster::members::Members;

const CALL_TIMEOUT: Duration = Duration::from_millis(300);
/// Calls under one name and Raft ID.
const CALLS: u64 = 12;
/// Larger than any Raft ID of a simulated cluster.
const MADE_UP: u64 = 1 << 40;

pub struct NonMember {
    pub world: World,
    pub recorder: Recorder,
    pub members: Members,
    /// All nodes that ever were members.
    pub ever: Vec<HostNumber>,
    /// Chooses targets and messages.
    pub random: Random,
    /// Between two calls.
    pub every: Duration,
}

/// Calls nodes until its process is killed.
pub async fn call_nodes(mut host: NonMember) -> Ended {
    loop {
        let identity = host.identity();
        let has_left = identity.name.as_str() != "stranger";
        let tls = Tls::plaintext(([127, 0, 0, 1], CLUSTER_PORT).into(), "localhost:1").expect("loopback");
        let tls = watch::channel(tls).1;
        let id = identity.raft_id.map_or(0, |id| id.0);
        let peers = Peers::new(host.world.clone(), tls, Arc::new(move || identity.clone()));
        for _ in 0..host.random.within(1..=CALLS) {
            tokio::time::sleep(host.every).await;
            let node = *host.random.pick(&host.members.all());
            // A new node listens to the peers in its file, and one of them may have left since.
            if !has_left || host.recorder.has_state(node) {
                host.call(&peers, node, id).await;
            }
        }
    }
}

impl NonMember {
    /// A host that never joined, or one that left: with its old certificate and another Raft ID.
    fn identity(&mut self) -> Identity {
        let left: Vec<HostNumber> =
            self.ever.iter().copied().filter(|node| !self.members.contains(*node)).collect();
        let made_up = MADE_UP + self.random.within(0..=9);
        let (name, id) = if left.is_empty() || self.random.one_in(2) {
            ("stranger".to_owned(), if self.random.one_in(2) { made_up } else { self.random.within(1..=400) })
        } else {
            (format!("node-{}", self.random.pick(&left)), made_up)
        };
        let name = NodeName::parse(&name).expect("a valid name");
        Identity { name, cluster: None, raft_id: Some(RaftId(id)), protocol_max: PROTOCOL_MAX }
    }

    async fn call(&mut self, peers: &Peers, node: HostNumber, id: u64) {
        let to = Target {
            name: NodeName::parse(&format!("node-{node}")).expect("a valid name"),
            address: format!("127.0.0.{node}:{CLUSTER_PORT}"),
            raft_id: None,
        };
        let (lane, kind, payload) = self.message(id);
        match peers.call(&to, lane, kind, Bytes::from(payload), CALL_TIMEOUT).await {
            // Any certificate holder may request to join.
            Ok(_) if kind == kind::JOIN => self.recorder.count("non-member join requests", 1),
            Ok(_) => self.recorder.record(Event::NonMemberAccepted {
                host: node,
                id,
                lane: format!("{lane:?}"),
                kind,
            }),
            Err(CallError::Refused(_)) => self.recorder.count("non-member calls rejected", 1),
            Err(_) => self.recorder.count("non-member calls without a response", 1),
        }
    }

    /// Draws a message from the Raft ID `id`, and returns its lane, kind and payload.
    fn message(&mut self, id: u64) -> (Lane, u16, Vec<u8>) {
        let term = match self.random.within(0..=3) {
            0 => u64::MAX,
            1 => 1_000_000,
            _ => self.random.within(1..=40),
        };
        let leader = VoteV1 { term, node: id, committed: true };
        let last = Some(LogIdV1 { term, index: MADE_UP });
        let lane = *self.random.pick(&[Lane::Raft, Lane::Heartbeat]);
        let candidate = VoteRequestV1 { vote: VoteV1 { committed: false, ..leader }, last, transfer: true };
        // Entries of a new log: a node that accepted them would lose its own.
        let entries: Vec<EntryV1> = (0..self.random.within(0..=3))
            .map(|index| EntryV1 { id: LogIdV1 { term, index }, payload: PayloadV1::Blank })
            .collect();

        match self.random.within(0..=14) {
            0..=2 => (lane, kind::VOTE, codec::encode(&candidate)),
            3 => (lane, kind::PRE_VOTE, codec::encode(&candidate)),
            4 | 5 => {
                let append = AppendV1 { vote: leader, prev: None, commit: last, entries };
                (lane, kind::APPEND, codec::encode(&append))
            }
            6 => {
                let bytes = Blob(vec![0; 9]);
                let piece = SnapshotChunkV1 { vote: leader, last, total: 99, offset: 0, bytes };
                (Lane::Snapshot, kind::SNAPSHOT, codec::encode(&piece))
            }
            7 => (lane, kind::TRANSFER, codec::encode(&TransferV1 { from: leader, to: id, last: None })),
            8 => {
                let proof = u128::from(self.random.draw());
                (lane, kind::INTRODUCTION, codec::encode(&IntroductionV1 { proof }))
            }
            9 => {
                let session = self.random.within(1..=9);
                (
                    Lane::Quota,
                    kind::ASK,
                    codec::encode(&LeaseRequestV1 { session, seq: u64::MAX, items: vec![] }),
                )
            }
            10 => (Lane::Quota, kind::REGISTER, codec::encode(&RegisterV1 { node: id, nonce: 1 })),
            11 => {
                let messages = [
                    (Lane::Quota, kind::PUSH, codec::encode(&PushV1::Changed(1))),
                    (
                        Lane::Control,
                        kind::PROBE,
                        codec::encode(&ProbeV1 { node: id, revision: 99, problem: None, applied: 99 }),
                    ),
                ];
                self.random.pick(&messages).clone()
            }
            12 => {
                let apply = ApplyV1 { json: "{}".to_owned(), expected: None, request_id: id.into() };
                let messages = [
                    (Lane::Control, kind::APPLY, codec::encode(&apply)),
                    (Lane::Control, kind::MEMBERS, codec::encode(&MembersV1::Leave("node-1".to_owned()))),
                ];
                self.random.pick(&messages).clone()
            }
            // A connection to the founder, by way of the node that it calls.
            13 => (Lane::Relay, kind::RELAY, codec::encode(&RelayV1 { to: RaftId::BOOTSTRAP.0 })),
            _ => {
                let name = "stranger".to_owned();
                let address = "127.0.0.1:1".to_owned();
                (
                    Lane::Control,
                    kind::JOIN,
                    codec::encode(&JoinV1 { name, address, admitted: None, forward: true }),
                )
            }
        }
    }
}
