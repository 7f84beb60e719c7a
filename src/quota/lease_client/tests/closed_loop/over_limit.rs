//! Tenants at and over their limit: how many requests wait, what the log costs, and what is served.

use std::assert_matches;
use std::collections::BTreeMap;

use config::quota::Limit;
use state::perfect_bucket::{CLOCK_ERROR_PPM, PerfectBucket};

use super::ordinary_limits::{per, started};
use super::rig::{Conditions, Dice, End, MS, Request, Rig, SECOND};
use super::{Spread, per_second};
use crate::entry::over_limit::recovery_level;

const STICKY: Spread = Spread::Hopping(u32::MAX as u64);
const CLUSTERS: [(u64, Spread); 6] = [
    (3, Spread::RoundRobin),
    (3, STICKY),
    (3, Spread::Hopping(2_000)),
    (5, Spread::RoundRobin),
    (5, STICKY),
    (5, Spread::Hopping(2_000)),
];

/// In percent, except for the entries and the latency.
#[derive(Debug)]
struct Figures {
    /// Of what a perfect bucket serves.
    served: f64,
    waited: f64,
    rejections_waited: f64,
    entries_per_s: u64,
    /// The latency of the requests that a perfect bucket serves.
    p99_ns: u64,
}

struct Run {
    rig: Rig,
    limit: Limit,
    cluster: (u64, Spread),
    dice: Dice,
    sent: u64,
}

impl Run {
    fn new(limit: Limit, cluster: (u64, Spread)) -> Self {
        Self { rig: started(limit, cluster.0), limit, cluster, dice: Dice(cluster.0), sent: 0 }
    }

    fn token_ns(&self) -> u64 {
        self.limit.per_ns / self.limit.tokens
    }

    fn next_node(&mut self, at: u64) -> usize {
        let (nodes, spread) = self.cluster;
        self.sent += 1;
        spread.node(self.sent, at, nodes, &mut self.dice).unwrap()
    }

    fn send(&mut self, at: u64, tenant: u64) {
        let node = self.next_node(at);
        self.rig.request_for(at, node, tenant);
    }

    fn send_bursts(&mut self, tenants: u64) {
        (0..tenants * self.limit.burst).for_each(|n| self.send(self.rig.now, n / self.limit.burst));
    }

    /// Each tenant sends `percent` of its rate, at random times.
    fn send_at_random(&mut self, tenants: u64, percent: u64, for_ns: u64) {
        let count = tenants * percent * (for_ns / self.token_ns()) / 100;
        let mut times = Vec::from_iter((0..count).map(|_| self.rig.now + self.dice.within(0, for_ns)));
        times.sort_unstable();
        for at in times {
            let tenant = self.dice.within(0, tenants - 1);
            self.send(at, tenant);
        }
    }

    /// Each tenant spends its burst, and then sends `percent` of its rate.
    fn steady(&mut self, tenants: u64, percent: u64, for_ns: u64) -> Figures {
        self.send_bursts(tenants);
        self.send_at_random(tenants, percent, 3 * SECOND + for_ns);
        self.rig.run_to(self.rig.now + 3 * SECOND);
        self.measure(for_ns)
    }

    /// Runs for a time, and checks the bound.
    fn measure(&mut self, for_ns: u64) -> Figures {
        let from = self.rig.now;
        let entries_before = self.rig.entries;
        self.rig.run_to(from + for_ns);
        let entries_per_s = (self.rig.entries - entries_before) * SECOND / for_ns;
        self.rig.run_to(self.rig.now + SECOND);

        let is_admitted = |request: &Request| request.end == Some(End::Admitted);
        let mut admitted = Vec::from_iter(self.rig.requests.iter().copied().filter(is_admitted));
        admitted.sort_by_key(|request| request.ended_at);
        let mut bounds = BTreeMap::new();
        for request in admitted {
            let bound = bounds.entry(request.key).or_insert(PerfectBucket::full(self.limit, CLOCK_ERROR_PPM));
            assert!(bound.spend(request.ended_at, 1) >= 0, "over-admission: {request:?}");
        }

        let mut buckets = BTreeMap::new();
        let mut perfect_latencies = Vec::new();
        for request in &self.rig.requests {
            assert_matches!(request.end, Some(End::Admitted | End::Over));
            let bucket = buckets.entry(request.key).or_insert(PerfectBucket::full(self.limit, 0));
            if bucket.admit(request.at, 1) && request.at >= from {
                perfect_latencies.push(request.ended_at - request.at);
            }
        }
        perfect_latencies.sort_unstable();
        let perfect = perfect_latencies.len();

        let count = |filter: &dyn Fn(&Request) -> bool| {
            self.rig.requests.iter().filter(|request| request.at >= from && filter(request)).count()
        };
        let percent = |part: usize, whole: usize| (1_000 * part / whole.max(1)) as f64 / 10.0;
        let waited = |request: &Request| request.ended_at > request.at;
        Figures {
            served: percent(count(&is_admitted), perfect),
            waited: percent(count(&waited), count(&|_| true)),
            rejections_waited: percent(
                count(&|it| waited(it) && !is_admitted(it)),
                count(&|it| !is_admitted(it)),
            ),
            entries_per_s,
            p99_ns: perfect_latencies.get(perfect * 99 / 100).copied().unwrap_or(0),
        }
    }

    fn rejected_since(&self, from: u64) -> usize {
        self.rig.requests.iter().filter(|it| it.at >= from && it.end != Some(End::Admitted)).count()
    }
}

/// Runs every case on every cluster, and prints its figures.
fn check<C: Copy + std::fmt::Debug>(
    limits: &[Limit],
    cases: &[C],
    run: impl Fn(&mut Run, C) -> Figures,
    is_good: impl Fn(&Figures) -> bool,
) {
    let mut failures = 0;
    for &limit in limits {
        for &case in cases {
            for cluster in CLUSTERS {
                let figures = run(&mut Run::new(limit, cluster), case);
                let verdict = if is_good(&figures) { "ok" } else { "FAILED" };
                println!(
                    "{verdict} {}, burst {}, {case:?}, {cluster:?}: {figures:?}",
                    limit.tokens, limit.burst
                );
                failures += usize::from(!is_good(&figures));
            }
        }
    }
    assert_eq!(failures, 0);
}

#[test]
fn excess_requests_under_a_limit_per_second_rarely_wait() {
    check(
        &[per(10, 1), per(100, 1)],
        &[200, 2_000],
        |run, percent| run.steady(1, percent, 1_000 * run.token_ns()),
        |it| it.served >= 98.0 && it.waited <= 10.0 && it.rejections_waited <= 2.0 && it.entries_per_s <= 35,
    );
}

#[test]
fn rejections_under_a_limit_per_minute_or_hour_rarely_wait() {
    check(
        &[per(60, 60), per(5_000, 3_600)],
        &[200, 2_000],
        |run, percent| run.steady(1, percent, 300 * run.token_ns()),
        |it| it.served >= 98.0 && it.rejections_waited <= 10.0,
    );
}

#[test]
fn limits_with_small_and_large_bursts_are_used_to_96_percent() {
    check(
        &[(5, 5), (10, 4), (10, 10), (10, 600), (10, 3_000), (100, 20), (100, 100), (1_000, 100)]
            .map(|(tokens, burst)| per_second(tokens, burst)),
        &[90, 120, 300],
        |run, percent| run.steady(1, percent, (600 * run.token_ns()).max(5 * SECOND)),
        |it| it.served >= 96.0,
    );
}

#[test]
fn volleys_get_the_whole_limit() {
    let volleys = |run: &mut Run, every_ms: u64| {
        for volley in 0..30 {
            for n in 0..2 * run.limit.burst {
                run.send(run.rig.now + volley * every_ms * MS + n * 20 * MS / run.limit.burst, 0);
            }
        }
        run.measure(30 * every_ms * MS)
    };
    check(&[per(10, 1), per(100, 1)], &[450, 650, 800], volleys, |it| it.served >= 98.0);
}

#[test]
fn many_tenants_at_their_limit_cause_at_most_a_hundred_entries_per_second() {
    let cases =
        [(100, per(10, 1), 90), (50, per(10, 1), 200), (300, per(60, 60), 200), (5, per(100, 1), 200)];
    for (tenants, limit, percent) in cases {
        let figures = Run::new(limit, (3, Spread::Even)).steady(tenants, percent, 10 * SECOND);
        println!("{tenants} at {percent} % of {limit:?}: {figures:?}");
        assert!(figures.entries_per_s <= 102 && figures.served >= 98.0);
    }
}

#[test]
fn under_the_cap_on_entries_a_request_within_its_limit_waits_for_one_commit() {
    for (tenants, limit, percent) in [(100, per(10, 1), 90), (300, per(60, 60), 200)] {
        let mut run = Run::new(limit, (3, Spread::Even));
        run.rig = Rig::new(1, Conditions::IDLE, limit, 3);
        run.rig.run_to(3 * SECOND);
        if percent > 100 {
            run.send_at_random(tenants, 3_000, 3 * SECOND);
            run.rig.run_to(6 * SECOND);
        }
        run.send_at_random(tenants, percent, 19 * SECOND);
        run.rig.run_to(run.rig.now + 4 * SECOND);

        let figures = run.measure(15 * SECOND);

        assert!(figures.p99_ns <= 16 * MS && figures.entries_per_s <= 101, "{limit:?}: {figures:?}");
    }
}

#[test]
fn a_client_that_invents_keys_cannot_drive_the_log() {
    let mut run = Run::new(per(5, 60), (3, Spread::RoundRobin));
    (0..5_000).for_each(|n| run.send(run.rig.now + n * MS, n));

    let figures = run.measure(5 * SECOND);

    assert!(figures.entries_per_s <= 105 && figures.served == 100.0, "{figures:?}");
}

#[test]
fn a_client_that_stays_one_token_or_100_ms_within_its_limit_gets_no_429() {
    for limit in [per(10, 1), per(100, 1), per(60, 60)] {
        for cluster in CLUSTERS {
            // given a client that takes nearly every token of a slightly smaller bucket
            let mut run = Run::new(limit, cluster);
            let margin = (100 * MS / run.token_ns()).max(1);
            let mut own = PerfectBucket::full(Limit { burst: limit.burst - margin, ..limit }, 0);
            let mut at = run.rig.now;
            for n in 0..1_000 {
                if n >= limit.burst {
                    at += run.dice.within(0, run.token_ns() * 5 / 3);
                }
                if own.admit(at, 1) {
                    run.send(at, 0);
                }
            }

            run.rig.run_to(at + SECOND);

            assert_eq!(run.rejected_since(0), 0, "{limit:?}, {cluster:?}");
        }
    }
}

#[test]
fn a_client_that_obeys_retry_after_is_served() {
    for limit in [per(10, 1), per(100, 1), per(600, 60), per(60, 60), per(5, 60), per(1, 30)] {
        for cluster in CLUSTERS {
            let mut run = Run::new(limit, cluster);
            for volleys in 3..10 {
                // given a client that has ignored some 429s
                for _ in 0..volleys {
                    run.send_bursts(1);
                    run.rig.run_to(run.rig.now + 130 * MS);
                }
                let last = *run.rig.requests.last().unwrap();
                assert_eq!(last.end, Some(End::Over), "{limit:?}, {cluster:?}");

                // when it waits for the last Retry-After, then it is served
                run.rig.run_to(last.ended_at + (last.retry_after.as_nanos() as u64).next_multiple_of(SECOND));
                let node = run.next_node(run.rig.now);
                assert_eq!(run.rig.get(node), End::Admitted, "{limit:?}, {cluster:?}");
            }
        }
    }
}

#[test]
fn a_tenant_that_slows_down_to_its_limit_soon_gets_no_more_429s() {
    for limit in [per(10, 1), per(100, 1)] {
        for cluster in CLUSTERS {
            let mut run = Run::new(limit, cluster);
            run.send_at_random(1, 300, 5 * SECOND);
            let slowed = run.rig.now + 5 * SECOND;
            (1..=10 * limit.tokens).for_each(|n| run.send(slowed + n * run.token_ns(), 0));

            run.rig.run_to(slowed + 11 * SECOND);

            // Each 429 leaves a token, and those end the state. How soon depends on where they are left.
            let recovery_level = recovery_level(&limit, cluster.0).unwrap();
            assert!(run.rejected_since(slowed) as u64 <= recovery_level, "{limit:?}, {cluster:?}");
            assert_eq!(run.rejected_since(slowed + 3 * SECOND), 0, "{limit:?}, {cluster:?}");
        }
    }
}

#[test]
fn nodes_get_equal_parts_even_if_their_batches_miss_the_tick() {
    for conditions in [Conditions::NEAR, Conditions::FAR, Conditions::SLOW] {
        for limit in [per(10, 1), per(100, 1)] {
            let mut run = Run::new(limit, (3, Spread::Even));
            run.rig = Rig::new(1, conditions, limit, 3);
            run.rig.run_to(3 * SECOND);

            run.steady(1, 1_000, 20 * SECOND);

            let admissions = &run.rig.admissions;
            let by_node = [0, 1, 2].map(|node| admissions.iter().filter(|(_, at)| *at == node).count());
            assert!(by_node.iter().all(|count| count * 4 > admissions.len()), "{conditions:?}: {by_node:?}");
        }
    }
}

#[test]
fn without_a_leader_a_key_is_soon_undecided_instead_of_over_its_limit() {
    let mut run = Run::new(per(100, 1), (3, Spread::RoundRobin));
    run.send_at_random(1, 200, 6 * SECOND);
    run.rig.run_to(run.rig.now + 4 * SECOND);

    run.rig.kill_leader();
    let refilled = run.rig.now + 300 * MS;
    run.rig.run_to(refilled + 6 * SECOND);

    let later = Vec::from_iter(run.rig.requests.iter().filter(|it| it.at > refilled));
    // Only requests beyond the refill get 429.
    let undecided = later.iter().filter(|it| it.end == Some(End::Undecided)).count();
    assert!(undecided >= 170, "{undecided} of {}", later.len());
}

#[test]
fn a_burst_gets_every_token_of_a_slow_bucket_although_batches_time_out() {
    let limit = Limit { tokens: 40, per_ns: 30 * 86_400 * SECOND, burst: 40 };
    let misses_tokens = |seed: &u64| {
        // given nodes that expect fast replies, and then run short of CPU
        let mut rig = Rig::new(*seed, Conditions::NEAR, limit, 3);
        for number in 0..60 {
            rig.request_for(SECOND + number as u64 * 20 * MS, number % 3, 100 + number as u64 % 2);
        }
        rig.run_to(3 * SECOND);
        rig.conditions = Conditions::STARVED;
        rig.admissions.clear();

        // when a tenant sends more than its 40 requests
        let mut dice = Dice(*seed);
        for number in 0..46 {
            rig.request(rig.now + dice.within(0, seed * MS), number % 3);
        }
        rig.run_to(8 * SECOND);
        rig.admissions.len() != 40
    };
    assert_eq!(Vec::from_iter((0..500).filter(misses_tokens)), [0; 0]);
}
