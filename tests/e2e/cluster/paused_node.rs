//! A node that is paused for ten seconds does not spend its expired leases when it resumes.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use rustix::process::Signal;

use crate::support::{self, Cluster, GATEWAY, check_speed, wait_until};

#[test]
fn a_paused_follower_does_not_spend_expired_leases() {
    support::retry_on_stall(|| {
        let statuses = pause(|leader| (leader + 1) % 3);

        // and there was always a leader, so requests were decided; a stall of this machine may leave one
        // undecided
        let undecided: usize = statuses.range(500..).map(|(_, count)| count).sum();
        assert!(statuses.range(500..).all(|(status, _)| *status == 503), "{statuses:?}");
        check_speed!(undecided * 100 <= statuses.values().sum::<usize>(), "{statuses:?}");
    });
}

#[test]
fn a_paused_leader_does_not_grant_the_tokens_that_its_successor_grants() {
    support::retry_on_stall(|| {
        // Without a leader, requests beyond the leased tokens get 503 (quota-undecided) and no other error.
        let statuses = pause(|leader| leader);
        assert!(statuses.keys().all(|status| [200, 429, 503].contains(status)), "{statuses:?}");
    });
}

/// Pauses one node for ten seconds under load, resumes it, and checks the bound. Returns the status counts of
/// the other nodes during the pause.
fn pause(whom: impl Fn(usize) -> usize) -> BTreeMap<u16, usize> {
    // given a cluster under load, in which every node holds leases of one bucket of 100/s, B = 100
    let cluster = Cluster::start(3, GATEWAY);
    let token = cluster.token("acme", &[]);
    let start = Instant::now();
    let send = |node: usize, count: usize| -> Vec<u16> {
        (0..count).map(|_| cluster.get(node, "/many/1", Some(&token)).status).collect()
    };
    let mut all = BTreeMap::<u16, usize>::new();
    let mut count =
        |statuses: &[u16]| statuses.iter().for_each(|status| *all.entry(*status).or_default() += 1);
    (0..3).for_each(|node| count(&send(node, 20)));

    // when one is paused for ten seconds and then resumes
    let paused = whom(cluster.leader());
    cluster.signal(paused, Signal::STOP);
    let mut meanwhile = BTreeMap::new();
    let until = Instant::now() + Duration::from_secs(10);
    while Instant::now() < until {
        for node in (0..3).filter(|node| *node != paused) {
            let statuses = send(node, 5);
            count(&statuses);
            for status in statuses {
                *meanwhile.entry(status).or_default() += 1;
            }
        }
        std::thread::sleep(Duration::from_millis(20));
    }
    wait_until("another node serves during the pause", || {
        let statuses = send((paused + 1) % 3, 1);
        count(&statuses);
        statuses == [200]
    });
    cluster.signal(paused, Signal::CONT);
    for _ in 0..20 {
        (0..3).for_each(|node| count(&send(node, 10)));
    }

    // then the cluster stayed within the bound, with high utilization
    let bound = 100.0 + 100.0 * 1.001 * start.elapsed().as_secs_f64();
    let admitted = all.get(&200).copied().unwrap_or(0);
    println!("admitted {admitted}, bound {bound:.0}, of {all:?}, meanwhile {meanwhile:?}");
    for node in 0..3 {
        cluster
            .log(node)
            .lines()
            .filter(|line| line.contains("quota-undecided"))
            .for_each(|line| println!("{line}"));
    }
    assert!(admitted as f64 <= bound, "admitted {admitted}, bound {bound}");
    let expected = bound.min(all.values().sum::<usize>() as f64);
    check_speed!(admitted as f64 >= expected / 2.0, "the cluster served only {admitted} of {expected}");

    // and the paused node serves again
    wait_until("the resumed node serves", || send(paused, 1) == [200]);
    meanwhile
}
