//! A rate limit is exact across the cluster, however requests are distributed.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use crate::support::{self, Cluster, GATEWAY, refilled};

#[test]
fn five_per_minute_admits_exactly_five_of_thirty_concurrent_requests_on_three_nodes() {
    support::retry_on_stall(|| {
        let cluster = Cluster::start(3, GATEWAY);
        let token = cluster.token("acme", &["orders:read"]);
        let begun = Instant::now();
        let counts = cluster.burst(30, "/orders/1", &token);
        exactly(5, 30, &counts, refilled(begun, Duration::from_secs(12)));
    });
}

#[test]
fn one_in_thirty_seconds_admits_exactly_one_over_two_nodes() {
    support::retry_on_stall(|| {
        let cluster = Cluster::start(2, GATEWAY);
        let token = cluster.token("acme", &[]);
        let begun = Instant::now();
        let counts = cluster.burst(20, "/rare", &token);
        exactly(1, 20, &counts, refilled(begun, Duration::from_secs(30)));
    });
}

/// Asserts that `expected` of `asked` requests are admitted and the rest rejected. A slow machine may admit
/// `refilled` more.
fn exactly(expected: usize, asked: usize, counts: &BTreeMap<u16, usize>, refilled: usize) {
    let admitted = counts.get(&200).copied().unwrap_or(0);
    assert!(counts.keys().all(|status| [200, 429].contains(status)), "{counts:?}");
    support::assert_admitted(admitted, expected..=expected + refilled);
    assert_eq!(*counts, BTreeMap::from([(200, admitted), (429, asked - admitted)]));
}
