//! The limits that real APIs publish: waits, remaining counts, log entries, and what a crash costs.

use config::quota::Limit;
use state::perfect_bucket::PerfectBucket;

use super::rig::{Conditions, Dice, End, MS, Rig, SECOND};

pub const fn per(tokens: u64, seconds: u64) -> Limit {
    Limit { tokens, per_ns: seconds * SECOND, burst: tokens }
}

pub fn started(limit: Limit, nodes: u64) -> Rig {
    let mut rig = Rig::new(1, Conditions::NEAR, limit, nodes);
    rig.run_to(3 * SECOND);
    rig
}

/// Sends requests one after another, and returns how many were admitted, over their quota and undecided.
fn burst(rig: &mut Rig, count: usize, node_of: impl Fn(usize) -> usize) -> [usize; 3] {
    let ends: Vec<End> = (0..count).map(|n| rig.get(node_of(n))).collect();
    [End::Admitted, End::Over, End::Undecided].map(|end| ends.iter().filter(|it| **it == end).count())
}

#[derive(Debug)]
struct Cost {
    waits_permille: usize,
    error_p99: u64,
    entries_per_s: u64,
}

/// Twenty seconds of 300 requests per second at random times, from tenants that each use 30 % of the limit.
fn cost(limit: Limit, nodes: u64, is_sticky: bool) -> Cost {
    let mut rig = started(limit, nodes);
    let mut dice = Dice(nodes);
    let tenants = 1_000 * limit.per_ns / SECOND / limit.tokens;
    for n in 0..6_000 {
        let tenant = dice.within(0, tenants - 1);
        let node = if is_sticky { tenant % nodes } else { n % nodes };
        rig.request_for(rig.now + dice.within(0, 20 * SECOND), node as usize, tenant);
    }
    let entries = rig.entries;
    rig.run_to(rig.now + 20 * SECOND + 100 * MS);

    let mut ideal: Vec<_> = (0..tenants).map(|_| PerfectBucket::full(limit, 0)).collect();
    let mut errors = Vec::new();
    for request in &rig.requests {
        assert_eq!(request.end, Some(End::Admitted), "{limit:?}: {request:?}");
        let left = ideal[request.key as usize].spend(request.at, 1) / 1_000_000;
        errors.push(request.remaining.abs_diff(left as u64));
    }
    errors.sort_unstable();
    Cost {
        waits_permille: rig.requests.iter().filter(|request| request.ended_at > request.at).count() / 6,
        error_p99: errors[errors.len() * 99 / 100],
        entries_per_s: (rig.entries - entries) / 20,
    }
}

const CLUSTERS: [(u64, bool); 4] = [(3, false), (3, true), (5, false), (5, true)];

#[test]
fn limits_per_minute_or_hour_need_no_wait_and_few_entries() {
    for limit in [per(60, 60), per(100, 60), per(1_000, 3_600), per(5_000, 3_600)] {
        let costs = CLUSTERS.map(|(nodes, is_sticky)| cost(limit, nodes, is_sticky));
        let is_cheap =
            |cost: &Cost| cost.waits_permille <= 2 && cost.error_p99 <= 3 && cost.entries_per_s <= 12;
        assert!(costs.iter().all(is_cheap), "{limit:?}: {costs:?}");
    }
}

#[test]
fn ten_per_second_rarely_waits() {
    for (nodes, is_sticky) in CLUSTERS {
        let cost = cost(per(10, 1), nodes, is_sticky);
        let waits_max = if is_sticky { 200 } else { 50 };
        assert!(cost.waits_permille <= waits_max && cost.error_p99 <= 3, "{nodes}, {is_sticky}: {cost:?}");
    }
}

#[test]
fn a_hundred_per_second_shows_a_nearly_full_bucket() {
    let costs = CLUSTERS.map(|(nodes, is_sticky)| cost(per(100, 1), nodes, is_sticky));
    assert!(costs.iter().all(|cost| cost.waits_permille <= 20 && cost.error_p99 <= 8), "{costs:?}");
}

#[test]
fn a_limit_without_draws_takes_one_entry_per_request_and_counts_exactly() {
    let mut idle = started(per(5, 60), 3);
    let mut rig = started(per(5, 60), 3);
    for n in 0..5 {
        rig.request(rig.now + 150 * MS + n * 1_300 * MS, n as usize % 3);
    }

    rig.run_to(12 * SECOND);
    idle.run_to(12 * SECOND);

    assert_eq!(Vec::from_iter(rig.requests.iter().map(|request| request.remaining)), [4, 3, 2, 1, 0]);
    assert_eq!(rig.entries - idle.entries, 5);
}

#[test]
fn the_first_burst_is_whole_and_counts_down_at_one_node() {
    let mut rig = started(per(1_000, 3_600), 3);

    assert_eq!(burst(&mut rig, 1_001, |_| 0), [1_000, 1, 0]);

    let counts = Vec::from_iter(rig.requests[..1_000].iter().map(|request| request.remaining));
    assert_eq!(counts, Vec::from_iter((0..1_000).rev()));
}

#[test]
fn other_nodes_soon_show_what_one_node_has_spent() {
    let mut rig = started(per(1_000, 3_600), 3);
    burst(&mut rig, 200, |_| 0);

    rig.run_to(rig.now + 200 * MS);

    assert!([0, 1, 2].iter().all(|node| (800..=801).contains(&rig.remaining(*node))));
}

#[test]
fn a_graceful_stop_costs_nothing() {
    let mut rig = started(per(60, 3_600), 3);
    assert_eq!(rig.get(2), End::Admitted);

    rig.drain(2);
    rig.run_to(rig.now + 50 * MS);
    rig.kill(2);
    rig.run_to(rig.now + 10 * SECOND);

    assert_eq!(burst(&mut rig, 60, |n| n % 2), [59, 1, 0]);
}

#[test]
fn a_loss_of_the_quorum_costs_nothing() {
    let mut rig = started(per(60, 3_600), 3);

    rig.kill_leader();
    rig.run_to(rig.now + 20 * SECOND);
    rig.elect(0);
    rig.run_to(rig.now + 5 * SECOND);

    assert_eq!(burst(&mut rig, 61, |n| n % 3), [60, 1, 0]);
}

#[test]
fn a_crash_costs_one_draw_and_causes_503_only_until_the_permit_expires() {
    for (after_ms, ends) in [(0, [59, 0, 1]), (500, [59, 0, 1]), (4_000, [59, 0, 1]), (8_000, [59, 1, 0])] {
        let mut rig = started(per(60, 3_600), 3);
        rig.kill(2);
        rig.run_to(rig.now + after_ms * MS);

        assert_eq!(burst(&mut rig, 60, |_| 0), ends, "{after_ms} ms");

        rig.run_to(rig.now + 70 * SECOND);
        assert_eq!(burst(&mut rig, 2, |_| 0), [1, 1, 0], "{after_ms} ms");
    }
}

#[test]
fn a_node_in_a_crash_loop_does_not_empty_the_buckets() {
    let mut rig = started(per(1_000, 3_600), 3);

    for _ in 0..100 {
        rig.crash(2);
        rig.run_to(rig.now + 4 * SECOND);
    }
    assert!(rig.remaining(0) >= 980, "{}", rig.remaining(0));

    rig.run_to(rig.now + 190 * SECOND);
    assert_eq!((rig.get(2), rig.drawn), (End::Admitted, 1));
}

#[test]
fn a_crash_leaves_no_doubt_under_a_limit_that_leases_only_for_waiting_requests() {
    let mut rig = started(per(5, 3_600), 3);
    assert_eq!(burst(&mut rig, 2, |_| 2), [2, 0, 0]);

    rig.kill(2);
    rig.run_to(rig.now + 10 * SECOND);

    assert_eq!(burst(&mut rig, 4, |_| 0), [3, 1, 0]);
}

#[test]
fn a_tenant_that_was_over_its_limit_before_a_crash_still_gets_429() {
    // The node holds a lease at only some instants.
    for crash_ms in (8_000..8_100).step_by(7) {
        let mut rig = Rig::new(crash_ms, Conditions::FAR, per(100, 1), 3);
        for n in 0..4_200 {
            let at = 3 * SECOND + n * SECOND / 300;
            let nodes = if at < crash_ms * MS { 3 } else { 2 };
            rig.request(at, n as usize % nodes);
        }

        rig.run_to(crash_ms * MS);
        rig.kill(2);
        rig.run_to(18 * SECOND);

        let undecided = rig.requests.iter().filter(|request| request.end == Some(End::Undecided));
        assert_eq!(undecided.count(), 0, "{crash_ms} ms");
    }
}

#[test]
fn a_key_is_drawn_from_again_once_it_has_refilled() {
    let mut rig = started(per(100, 60), 3);
    burst(&mut rig, 110, |n| n % 3);
    rig.run_to(rig.now + 40 * SECOND);
    rig.get(0);
    rig.run_to(rig.now + 100 * MS);

    let waits = rig.waits;
    assert_eq!((burst(&mut rig, 9, |n| n % 3), rig.waits), ([9, 0, 0], waits));
}
