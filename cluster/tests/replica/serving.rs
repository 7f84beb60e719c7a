//! A change is active when the gateways serve it, not when their replicas publish it.

use std::time::Duration;

use quorumgate_cluster::replica::Replica;
use state::ids::Revision;
use state::view::Serving;

use crate::loopback;
use crate::replica::{LONG, document, nodes, until, wait_for};

/// Acts as a gateway that activates every configuration at once.
pub async fn serve_all(replica: Replica) {
    let mut views = replica.views();
    loop {
        let revision = views.borrow_and_update().revision;
        replica.set_serving(Serving::new(revision, None));
        if views.changed().await.is_err() {
            return;
        }
    }
}

#[tokio::test]
async fn a_change_returns_once_the_gateway_serves_it() {
    // given a single node whose gateway is still activating the first configuration
    let nodes = nodes(&["n1"]);
    let replica = Replica::start(loopback::world(nodes[0].dir.path()), nodes[0].file.clone()).await;
    let replica = replica.expect("the node starts").replica;
    replica.bootstrap_default().await.expect("an empty disk can bootstrap");
    wait_for("a view that is known to be fresh", || replica.view_lease().is_some()).await;
    let asked = replica.clone();
    let mut change = tokio::spawn(async move { asked.apply_configuration(document(), None, None).await });
    until(&replica, "the document", |view| view.revision == Revision(1)).await;

    // then the apply does not return, although the replica has published it
    let early = tokio::time::timeout(Duration::from_millis(700), &mut change).await;
    assert!(early.is_err(), "{early:?}");

    // when the gateway activates all but one part
    replica.set_serving(Serving::new(Revision(1), Some("a secret is missing")));

    // then the result names the node and the reason
    let applied = tokio::time::timeout(LONG, change).await.expect("in time").expect("no panic");
    let applied = applied.expect("one node is a majority");
    assert_eq!(applied.unconfirmed, Vec::<String>::new());
    assert_eq!(applied.incomplete, [("n1".to_owned(), "a secret is missing".to_owned())]);

    // and so does the membership report
    let report = replica.members().await.expect("it leads");
    let message = report.serving.iter().map(|it| (it.revision, it.problem.as_deref())).collect::<Vec<_>>();
    assert_eq!(message, [(1, Some("a secret is missing"))]);
    replica.stop().await;
}

#[tokio::test]
async fn a_lagging_gateway_loses_its_view_lease() {
    // given a single node whose gateway never activates the first configuration
    let nodes = nodes(&["n1"]);
    let world = loopback::world(nodes[0].dir.path());
    let replica = Replica::start(world.clone(), nodes[0].file.clone()).await;
    let replica = replica.expect("the node starts").replica;
    replica.bootstrap_default().await.expect("an empty disk can bootstrap");
    wait_for("a view that is known to be fresh", || replica.view_lease().is_some()).await;
    // when it is applied
    let applied = replica.apply_configuration(document(), None, None).await.expect("one node is a majority");
    // then the result reports that, and comes after the gateway's view lease has expired
    assert_eq!(applied.unconfirmed, ["n1"]);
    assert!(replica.view_lease().expect("it was confirmed once") <= world.clock.boot());
    replica.stop().await;
}
