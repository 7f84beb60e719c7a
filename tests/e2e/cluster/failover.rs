//! Failover is invisible to tenants below their limits: their requests wait for the new leader.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst};
use std::time::Duration;

use rustix::process::Signal;

use crate::support::{self, Cluster, Defer, GATEWAY, assert_none_failed, wait_until};

/// Each sends about 4 requests per second, against a limit of 100.
const TENANTS: usize = 12;

#[test]
fn tenants_below_their_limit_are_served_when_the_leader_is_killed_or_paused() {
    support::retry_on_stall(|| {
        let mut cluster = Cluster::start(3, GATEWAY);
        let tokens: Vec<String> =
            (0..TENANTS).map(|number| cluster.token(&format!("tenant-{number}"), &[])).collect();
        let killed = cluster.leader();
        assert_none_failed(&lose(&cluster, killed, Signal::KILL, &tokens));
        cluster.kill(killed);
        cluster.start_node(killed);
        cluster.wait_until_ready();
        let stopped = cluster.leader();
        assert_none_failed(&lose(&cluster, stopped, Signal::STOP, &tokens));
    });
}

/// Signals the leader while all tenants send requests to the other two nodes, and continues past the
/// election. Returns every response other than 200.
fn lose(cluster: &Cluster, leader: usize, signal: Signal, tokens: &[String]) -> Vec<String> {
    let others: Vec<usize> = (0..cluster.nodes.len()).filter(|node| *node != leader).collect();
    let (stop, served) = (AtomicBool::new(false), AtomicUsize::new(0));
    let ask = |node: usize, token: &str| {
        let mut failed = Vec::new();
        while !stop.load(SeqCst) {
            let answer = cluster.get(node, "/many/1", Some(token));
            if answer.status == 200 {
                served.fetch_add(1, SeqCst);
            } else {
                failed.push(format!("{}: {} {}", cluster.nodes[node].name, answer.status, answer.body));
            }
            std::thread::sleep(Duration::from_millis(250));
        }
        failed
    };

    let a_few_more = || {
        let enough = served.load(SeqCst) + 4 * tokens.len();
        wait_until("more requests are served", || served.load(SeqCst) >= enough);
    };

    std::thread::scope(|scope| {
        let _end = Defer(|| stop.store(true, SeqCst));
        let ask = &ask;
        let clients: Vec<_> = tokens
            .iter()
            .zip(others.iter().cycle())
            .map(|(token, node)| scope.spawn(move || ask(*node, token)))
            .collect();

        a_few_more();
        cluster.signal(leader, signal);
        wait_until("another node leads", || {
            others.iter().any(|node| cluster.status(*node)["role"] == "leader")
        });
        a_few_more();

        stop.store(true, SeqCst);
        clients.into_iter().flat_map(|client| client.join().expect("no panic")).collect()
    })
}
