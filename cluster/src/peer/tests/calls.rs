//! RPCs between nodes of one cluster.

use std::assert_matches;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use parking_lot::Mutex;
use state::ids::RaftId;
use tokio::time::{Instant, sleep};
use world::{Listener, Share};

use super::fixture::*;
use crate::peer::frame::{BODY_BYTES_MAX, Frame};
use crate::peer::handshake::HelloV1;
use crate::peer::wire::Wire;
use crate::peer::{CallError, Lane, PAYLOAD_BYTES_MAX, Target};
use crate::tls::Tls;

const SOON: Duration = Duration::from_secs(5);

fn plaintext() -> Tls {
    Tls::plaintext(([127, 0, 0, 1], 0).into(), "localhost:1").expect("loopback")
}

#[tokio::test(start_paused = true)]
async fn two_nodes_of_a_cluster_call_over_mutual_tls_on_every_lane() {
    // given n1 and n2 with certificates of one CA
    let ca = Authority::new();
    let (_listener, to) = n2(ca.tls("n2"));
    let peers = n1(ca.tls("n1"));
    for lane in Lane::ALL {
        // when n1 sends a small and a maximum-size payload
        let small = peers.call(&to, lane, 0, Bytes::from_static(b"hello"), SOON).await;
        let large = Bytes::from(vec![7; PAYLOAD_BYTES_MAX]);
        let echoed = peers.call(&to, lane, 0, large.clone(), SOON).await;
        let refused = peers.call(&to, lane, 13, Bytes::new(), SOON).await;
        // then n2 responds or rejects, and knows the caller by its certificate name
        assert_eq!(small, Ok(Bytes::from_static(b"hello")));
        assert!(echoed == Ok(large), "the largest message comes back");
        assert_eq!(refused, Err(CallError::Refused(format!("n1 may not do that on {lane:?}"))));
    }
    let too_large = Bytes::from(vec![7; PAYLOAD_BYTES_MAX + 1]);
    let error = peers.call(&to, Lane::Control, 0, too_large, SOON).await.expect_err("too large");
    assert!(error.to_string().contains("may have at most"), "{error}");
}

/// An echo server that counts the pings of each connection, in order of connection.
async fn count_pings(mut listener: Box<dyn Listener>, pings: Arc<Mutex<Vec<u32>>>) {
    while let Ok((stream, _)) = listener.accept().await {
        let mut wire = Wire::new(stream);
        let pings = pings.clone();
        tokio::spawn(async move {
            let place = pings.lock().len();
            pings.lock().push(0);

            while let Ok(frame) = wire.next().await {
                let answer = match frame {
                    Frame::Hello(hello) => {
                        let lane = HelloV1::decode(hello).expect("a hello").lane;
                        wire.set_limit(BODY_BYTES_MAX);
                        Frame::Hello(HelloV1::of(&me("n2", Some(1), Some(2))(), lane).encode())
                    }
                    Frame::Request { id, payload, .. } => Frame::Response { id, payload },
                    _ => {
                        pings.lock()[place] += 1;
                        Frame::Pong
                    }
                };
                wire.push(&answer).expect("small");
            }
        });
    }
}

#[tokio::test(start_paused = true)]
async fn traffic_on_one_lane_reduces_pings_on_the_others() {
    // given two lanes to a node
    let listener = world().net.bind(([127, 0, 0, 1], 0).into(), Share::Exclusive).expect("a free port");
    let to = target("n2", listener.local_addr());
    let pings = Arc::<Mutex<Vec<u32>>>::default();
    tokio::spawn(count_pings(listener, pings.clone()));
    let peers = n1(plaintext());
    let call = async |lane| peers.call(&to, lane, 0, Bytes::new(), SOON).await.expect("a response");
    call(Lane::Heartbeat).await;
    call(Lane::Quota).await;
    // when one lane carries continuous RPCs and then goes idle
    for _ in 0..100 {
        sleep(Duration::from_millis(100)).await;
        call(Lane::Heartbeat).await;
    }
    let busy = pings.lock().clone();
    sleep(Duration::from_secs(10)).await;
    let quiet = pings.lock().clone();
    // then the other is pinged occasionally as a keepalive, and later both are pinged to detect a partition
    assert_eq!(busy[0], 0);
    assert!((4..=6).contains(&busy[1]), "{busy:?}");
    assert!(quiet.iter().all(|count| *count >= 18), "{quiet:?}");
}

#[tokio::test(start_paused = true)]
async fn a_slow_call_does_not_delay_the_next_one() {
    let (_listener, to) = n2(plaintext());
    let peers = n1(plaintext());
    let order_on = async |lane| {
        // given a slow call before a fast one
        let started = Instant::now();
        let call = async |ms: u16| {
            peers.call(&to, lane, ms, Bytes::new(), SOON).await.expect("a response");
            started.elapsed()
        };
        // when both are sent at once
        tokio::join!(call(200), call(1))
    };
    // then the fast one does not wait
    for lane in Lane::ALL {
        let (slow, fast) = order_on(lane).await;
        assert!(fast < slow, "{fast:?} before {slow:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_full_lane_fails_fast_without_affecting_others() {
    // given a lane at its limit of RPCs in flight
    let (_listener, to) = n2(plaintext());
    let peers = n1(plaintext());
    let lane = Lane::Snapshot;
    let stuck = join_all(
        (0..lane.calls_max()).map(|_| peers.call(&to, lane, 99, Bytes::new(), Duration::from_millis(500))),
    );
    let others = async {
        tokio::time::sleep(Duration::from_millis(100)).await;
        // when another is sent
        let more = peers.call(&to, lane, 0, Bytes::new(), SOON).await;
        // then it fails at once, and the heartbeat lane is unaffected
        assert_eq!(more, Err(CallError::Overloaded));
        assert_eq!(peers.call(&to, Lane::Heartbeat, 0, Bytes::new(), SOON).await, Ok(Bytes::new()));
    };
    let (stuck, ()) = tokio::join!(stuck, others);
    // and the pending RPCs time out at their deadline
    assert!(stuck.iter().all(|end| *end == Err(CallError::Timeout)));
}

#[tokio::test(start_paused = true)]
async fn rpcs_to_an_old_and_a_new_raft_id_do_not_interfere() {
    // given n2 with its current Raft ID
    let (_listener, to) = n2(plaintext());
    let peers = n1(plaintext());
    let now = Target { raft_id: Some(RaftId(2)), ..to.clone() };
    let before = Target { raft_id: Some(RaftId(9)), ..to };
    let mut ways = Vec::new();
    for _ in 0..5 {
        // when it is called alternately with its current and a previous Raft ID
        ways.push(peers.call(&now, Lane::Raft, 77, Bytes::new(), SOON).await.expect("a response"));
        let error =
            peers.call(&before, Lane::Raft, 0, Bytes::new(), SOON).await.expect_err("not n2 as it is");
        assert_matches!(error, CallError::Refused(_), "{error}");
    }
    // then all RPCs to the current ID use one connection, in order
    assert!(ways.iter().all(|way| *way == ways[0]), "{ways:?}");
}

#[tokio::test(start_paused = true)]
async fn a_restarted_node_is_called_again() {
    // given a connection to n2
    let (listener, to) = n2(plaintext());
    let peers = n1(plaintext());
    peers.call(&to, Lane::Raft, 0, Bytes::new(), SOON).await.expect("a response");
    // when n2 stops
    drop(listener);
    tokio::time::sleep(Duration::from_millis(20)).await;
    let gone = peers.call(&to, Lane::Raft, 0, Bytes::new(), SOON).await.expect_err("gone");
    assert_matches!(gone, CallError::Unreachable(_));
    // and restarts at another address
    let (_listener, to) = n2(plaintext());
    // then calls reach it
    assert_eq!(peers.call(&to, Lane::Raft, 0, Bytes::new(), SOON).await, Ok(Bytes::new()));
}

#[tokio::test(start_paused = true)]
async fn a_peer_other_than_the_target_is_rejected() {
    let (_listener, mut to) = n2(plaintext());
    let peers = n1(plaintext());
    to.raft_id = Some(RaftId(9));
    let other_life = peers.call(&to, Lane::Raft, 0, Bytes::new(), SOON).await.expect_err("another id");
    assert!(other_life.to_string().contains("node n2 has Raft ID 2, expected Raft ID 9"), "{other_life}");
    to.raft_id = None;
    to.name = name("n3");
    let other_node = peers.call(&to, Lane::Raft, 0, Bytes::new(), SOON).await.expect_err("another node");
    assert!(other_node.to_string().contains("belongs to node n2, expected n3"), "{other_node}");
    // A node that calls its own address is refused by its own listener.
    let oneself = crate::peer::Peers::new(world(), fixed(plaintext()), me("n2", Some(1), Some(2)));
    to.name = name("n2");
    let refused = oneself.call(&to, Lane::Raft, 0, Bytes::new(), SOON).await.expect_err("itself");
    assert!(refused.to_string().contains("a peer address points to this node"), "{refused}");
    let foreign = crate::peer::Peers::new(world(), fixed(plaintext()), me("n1", Some(77), Some(1)));
    let refused = foreign.call(&to, Lane::Raft, 0, Bytes::new(), SOON).await.expect_err("another cluster");
    assert!(refused.to_string().contains("belongs to cluster"), "{refused}");
}
