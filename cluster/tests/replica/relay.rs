//! Two nodes that cannot reach each other, and a third one that both can.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use quorumgate_cluster::replica::Replica;
use state::ids::Revision;
use world::{BoxFuture, Listener, Net, Share, Stream, World};

use super::{Node, document, nodes, session, token, until, wait_for};
use crate::loopback;

/// A network on which one port cannot be reached.
struct Cut {
    whole: Arc<dyn Net>,
    port: u16,
}

impl Net for Cut {
    fn connect<'a>(&'a self, host: &'a str, port: u16) -> BoxFuture<'a, io::Result<Box<dyn Stream>>> {
        if port == self.port {
            return Box::pin(std::future::ready(Err(io::ErrorKind::HostUnreachable.into())));
        }
        self.whole.connect(host, port)
    }
    fn bind(&self, address: SocketAddr, share: Share) -> io::Result<Box<dyn Listener>> {
        self.whole.bind(address, share)
    }
}

async fn start_without(node: &Node, other: &Node) -> Replica {
    let whole = loopback::world(node.dir.path());
    let cut = Cut { whole: whole.net.clone(), port: other.file.cluster.listen.port() };
    node.start_in(World { net: Arc::new(cut), ..whole }).await.replica
}

#[tokio::test]
async fn a_node_that_cannot_reach_the_leader_participates_through_a_relay() {
    // given a leader and a node that have never reached each other
    let nodes = nodes(&["n1", "n2", "n3"]);
    let leader = start_without(&nodes[0], &nodes[2]).await;
    let between = nodes[1].start().await.replica;
    let far = start_without(&nodes[2], &nodes[0]).await;
    leader.bootstrap_default().await.expect("an empty disk can bootstrap");

    // when the node requests to join, then it becomes a voter
    for replica in [&leader, &between, &far] {
        until(replica, "three voters", |view| view.members.iter().filter(|m| m.voter).count() == 3).await;
    }

    // and it sees a configuration as soon as the others do
    let applied = leader.apply_configuration(document(), None, None).await.expect("a majority runs");
    assert_eq!((applied.revision, applied.unconfirmed), (Revision(1), vec![]));
    assert_eq!(far.view().revision, Revision(1));

    // and its gateway gets tokens, and its view lease is renewed
    let session = session(&far, 7).await;
    assert!(token(&far, session, &mut 0).await.items[0].grant >= 1);
    for _ in 0..3 {
        let lease = far.view_lease();
        wait_for("a view that is known to be fresh", || far.view_lease() > lease).await;
    }
    for replica in [far, between, leader] {
        replica.stop().await;
    }
}
