//! Graceful shutdown: on SIGTERM a node transfers leadership, returns its leases and exits with code 0, even
//! while it is leaving the cluster.

use std::time::{Duration, Instant};

use rustix::process::Signal;

use crate::support::{self, Cluster, GATEWAY, check_speed, gateway_with_stock, until_decided, wait_until};

#[test]
fn sigterm_makes_a_leader_transfer_leadership_and_return_its_leases() {
    support::retry_on_stall(|| {
        // given a cluster in which the leader holds a lease with more tokens than were spent
        let mut cluster = Cluster::start(3, &gateway_with_stock());
        let token = cluster.token("acme", &[]);
        let leader = cluster.leader();
        let full = Instant::now();
        let spent = cluster.hold_some_stock(leader, &token);

        // when it gets SIGTERM
        let ended = cluster.terminate(leader);

        // then it exits with code 0, and another node leads
        let log = cluster.log(leader);
        assert_eq!(ended.code(), Some(0), "{log}");
        let heir = cluster.leader();
        assert_ne!(heir, leader);

        // and exactly the unspent tokens are available to the others
        let survivor = (0..3).find(|node| *node != leader).expect("two are left");
        let left = cluster.rest_of_stock(survivor, &token);
        let most = 100 + support::refilled(full, Duration::from_mins(1));
        support::assert_admitted(spent + left, 100..=most);

        // and no step of the shutdown timed out
        check_speed!(!log.contains("timed out"), "{log}");
    });
}

fn stop_a_leaving_node_that_cannot_be_removed(told_first: bool) {
    // given a follower with a request in flight
    let patient = GATEWAY.replace("response_timeout: 1s", "response_timeout: 60s");
    let mut cluster = Cluster::start(3, &patient);
    let token = cluster.token("acme", &[]);
    let leaver = (cluster.leader() + 1) % 3;
    let others = [(leaver + 1) % 3, (leaver + 2) % 3];
    let (http, bearer) = (cluster.nodes[leaver].http, format!("Bearer {token}"));
    let served = cluster.upstream.served();
    let at_hand = std::thread::spawn(move || {
        let send = || support::request(http, "GET", "/many/slow", &[("authorization", &bearer)], "");
        until_decided(|| format!("{:?}", send()))
    });
    wait_until("the request reaches the upstream", || cluster.upstream.served() != served);

    // when it is told to stop and to leave, and the other nodes die before it has finished
    if told_first {
        cluster.signal(leaver, Signal::TERM);
    }
    let followed = cluster.cluster(leaver, &["leave", "--timeout", "2s"]);
    println!("{}", String::from_utf8_lossy(&followed.stderr));
    support::assert_had_leader(&followed);
    cluster.wait(leaver, "/readyz", "leaving", |answer| answer.body.contains("leaving the cluster"));
    wait_until("the node is stopping", || cluster.log(leaver).contains("stopping"));
    others.into_iter().for_each(|other| cluster.kill(other));
    cluster.signal(leaver, Signal::TERM);
    cluster.upstream.release_slow_requests();

    // then it exits normally without waiting for them
    let ended = cluster.wait_for_exit(leaver, |_| ());
    assert_eq!(ended.code(), Some(0), "{}", cluster.log(leaver));
    assert!(cluster.log(leaver).contains("stopped before the removal completed"), "{}", cluster.log(leaver));
    drop(at_hand.join().expect("no panic"));
}

#[test]
fn a_leaving_node_exits_on_sigterm() {
    support::retry_on_stall(|| stop_a_leaving_node_that_cannot_be_removed(false));
}

#[test]
fn a_stopping_node_does_not_wait_to_be_removed() {
    support::retry_on_stall(|| stop_a_leaving_node_that_cannot_be_removed(true));
}
