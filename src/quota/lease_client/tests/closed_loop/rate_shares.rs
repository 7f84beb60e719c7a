//! Busy tenants below their limits: what they cost the log, and what happens when they need their whole
//! limit.

use config::quota::Limit;
use state::perfect_bucket::{CLOCK_ERROR_PPM, PerfectBucket};

use super::per_second;
use super::rig::{Conditions, Dice, End, MS, Rig, SECOND};

const USUAL: Limit = per_second(300, 600);

/// Sends `per_s` requests per second for the usual key, in turn to the first `nodes` nodes.
fn offer(rig: &mut Rig, per_s: u64, nodes: u64, seconds: u64) {
    for n in 0..per_s * seconds {
        rig.request(rig.now + n * SECOND / per_s, (n % nodes) as usize);
    }
    rig.run_to(rig.now + seconds * SECOND);
}

/// Three nodes that each hold a share of the usual key.
fn shared(seed: u64, conditions: Conditions) -> Rig {
    let mut rig = Rig::new(seed, conditions, USUAL, 3);
    rig.run_to(10 * SECOND);
    offer(&mut rig, 30, 3, 15);
    assert_eq!(rig.shares(), 3);
    rig
}

fn failures(rig: &mut Rig) -> usize {
    rig.run_to(rig.now + 3 * SECOND);
    rig.requests.iter().filter(|request| request.end != Some(End::Admitted)).count()
}

/// Log entries in ten steady seconds, when tenants use a tenth of their limit at random times and nodes.
fn steady_entries(tenants: u64, limit: Limit, nodes: u64) -> u64 {
    let mut rig = Rig::new(1, Conditions::NEAR, limit, 3);
    let mut dice = Dice(1);
    rig.run_to(10 * SECOND);
    let per_s = tenants * limit.tokens / 10;
    let mut entries = Vec::new();
    // Infrequent requests take longer to show their demand.
    let warm_up_s = (1_500 / limit.tokens).max(20) as usize;
    for _ in 0..warm_up_s + 10 {
        let before = rig.entries;
        for n in 0..per_s {
            rig.request_for(
                rig.now + n * SECOND / per_s,
                dice.within(0, nodes - 1) as usize,
                dice.within(1, tenants),
            );
        }
        rig.run_to(rig.now + SECOND);
        entries.push(rig.entries - before);
    }
    assert_eq!(failures(&mut rig), 0);
    entries[warm_up_s..].iter().sum()
}

#[test]
fn hundreds_of_tenants_at_a_tenth_of_their_limit_cost_only_renewals() {
    let entries = [3, 1].map(|nodes| steady_entries(500, per_second(200, 200), nodes));
    assert!(entries.iter().all(|entries| *entries <= 40), "{entries:?}");
}

#[test]
fn tenants_with_a_small_limit_cost_twenty_reports_per_second_and_few_leases() {
    let entries = [per_second(50, 50), per_second(30, 60)].map(|limit| steady_entries(100, limit, 3));
    assert!(entries.iter().all(|entries| *entries <= 250), "{entries:?}");
}

#[test]
fn a_small_limit_is_available_at_one_node_without_a_rejection() {
    for conditions in [Conditions::NEAR, Conditions::FAR, Conditions::SLOW, Conditions::apart(40)] {
        for is_burst in [false, true] {
            let mut rig = Rig::new(1, conditions, per_second(50, 50), 3);
            offer(&mut rig, 15, 3, 30);
            assert_eq!(rig.shares(), 3, "{conditions:?}");
            if is_burst {
                (0..49).for_each(|_| rig.request(rig.now, 0));
            } else {
                offer(&mut rig, 49, 1, 20);
            }
            assert_eq!(failures(&mut rig), 0, "{conditions:?}");
        }
    }
}

#[test]
fn ten_times_the_requests_add_no_entries() {
    let entries = [200, 2_000].map(|rate| steady_entries(100, per_second(rate, 2 * rate), 3));
    assert!(entries.iter().all(|entries| *entries <= 25), "{entries:?}");
}

#[test]
fn a_tenant_gets_its_whole_rate_at_one_node_without_a_rejection() {
    for conditions in [Conditions::NEAR, Conditions::FAR, Conditions::SLOW, Conditions::apart(40)] {
        let mut rig = shared(1, conditions);
        offer(&mut rig, 297, 1, 20);
        assert_eq!((rig.shares(), failures(&mut rig)), (0, 0), "{conditions:?}");
    }
}

#[test]
fn a_tenant_gets_its_whole_burst_at_one_node_without_a_rejection() {
    for conditions in [Conditions::NEAR, Conditions::FAR, Conditions::SLOW, Conditions::apart(40)] {
        let mut rig = shared(1, conditions);
        (0..595).for_each(|_| rig.request(rig.now, 0));
        assert_eq!(failures(&mut rig), 0, "{conditions:?}");
    }
}

#[test]
fn the_remaining_count_falls_with_each_request_of_a_burst() {
    let mut rig = shared(1, Conditions::NEAR);
    let remaining = (0..110).map(|_| {
        assert_eq!(rig.get(0), End::Admitted);
        rig.remaining(0)
    });
    assert_eq!(Vec::from_iter(remaining), Vec::from_iter((490..600).rev()));
}

#[test]
fn a_share_outlasts_a_pause_but_not_half_a_minute() {
    let mut rig = Rig::new(1, Conditions::NEAR, USUAL, 3);
    rig.run_to(10 * SECOND);
    offer(&mut rig, 30, 1, 5);

    rig.run_to(rig.now + 25 * SECOND);
    assert_eq!(rig.shares(), 1);

    rig.run_to(rig.now + 10 * SECOND);
    assert_eq!(rig.shares(), 0);
}

#[test]
fn shares_last_through_a_failover_but_not_without_a_leader() {
    let mut rig = shared(1, Conditions::NEAR);
    rig.kill_leader();
    let waits = rig.waits;
    offer(&mut rig, 30, 3, 3);
    assert_eq!(rig.waits, waits);

    offer(&mut rig, 30, 3, 7);
    assert!(failures(&mut rig) > 0);
}

#[test]
fn a_large_share_makes_room_when_the_traffic_spreads() {
    let mut rig = Rig::new(1, Conditions::NEAR, USUAL, 3);
    offer(&mut rig, 75, 1, 10);
    assert_eq!(rig.shares(), 1);

    offer(&mut rig, 75, 3, 20);

    assert_eq!((rig.shares(), failures(&mut rig)), (3, 0));
}

#[test]
fn a_share_is_granted_at_once_although_a_lease_holds_much_of_the_burst() {
    for per_s in 20..=30 {
        let mut rig = Rig::new(per_s, Conditions::NEAR, per_second(100, 100), 3);
        rig.run_to(10 * SECOND);
        offer(&mut rig, per_s, 1, 4);
        assert_eq!(rig.shares(), 1, "{per_s}/s");
    }
}

#[test]
fn calm_and_overload_in_turn_keep_the_bound_under_faults() {
    let mut shares = 0;
    for seed in 0..20 {
        let mut rig = Rig::new(seed, Conditions::STORM, per_second(100, 100), 3);
        let mut dice = Dice(seed);
        for _ in 0..6 {
            offer(&mut rig, 15, 3, dice.within(8, 20));
            shares += rig.shares();
            match dice.within(0, 2) {
                0 => rig.depose(),
                1 => rig.crash(0),
                _ => rig.run_to(rig.now + dice.within(0, 500 * MS)),
            }
            offer(&mut rig, 900, dice.within(1, 3), 2);
        }
        let mut perfect = PerfectBucket::full(per_second(100, 100), CLOCK_ERROR_PPM);
        assert!(rig.admissions.iter().all(|(at, _)| perfect.spend(*at, 1) >= 0), "seed {seed}");
    }
    assert!(shares > 100, "{shares}");
}
