//! Simulated clusters: real lease clients, real lenders and the real replicated state, in one thread on
//! simulated time. These tests measure utilization, and check that the cluster never admits more than one
//! perfect bucket.

mod busy_tenants;
mod late_costs;
mod ordinary_limits;
mod over_limit;
mod rate_shares;
mod rig;
mod voters;

use config::quota::Limit;
use state::perfect_bucket::{CLOCK_ERROR_PPM, PerfectBucket};
use state::times::FAILOVER_MAX;

use rig::{Conditions, Dice, End, MS, Request, Rig, SECOND};

const fn per_second(tokens: u64, burst: u64) -> Limit {
    Limit { tokens, per_ns: SECOND, burst }
}

const FIVE_A_MINUTE: Limit = Limit { tokens: 5, per_ns: 60 * SECOND, burst: 5 };

/// How requests are distributed over the nodes.
#[derive(Clone, Copy, Debug)]
enum Spread {
    RoundRobin,
    /// All to one, which changes after this many ms.
    Hopping(u64),
    /// 90 % to the first, 5 % to the second, 5 % to the third.
    Skewed,
    /// Uniformly at random.
    Even,
    /// At random, but only for 0.4 s of every 1.6 s, so the bucket is full when a burst begins.
    Bursts,
}

impl Spread {
    /// The node for request `n`. `None` during a pause.
    fn node(self, n: u64, at: u64, nodes: u64, dice: &mut Dice) -> Option<usize> {
        let node = match self {
            Self::RoundRobin => n % nodes,
            Self::Hopping(ms) => at / (ms * MS) % nodes,
            Self::Skewed => match dice.within(0, 99) {
                0..90 => 0,
                90..95 => 1,
                _ => 2 % nodes,
            },
            Self::Bursts if at % (1_600 * MS) >= 400 * MS => return None,
            Self::Even | Self::Bursts => dice.within(0, nodes - 1),
        };
        Some(usize::try_from(node).expect("small"))
    }
}

/// The load on a cluster, and its conditions.
#[derive(Clone, Copy, Debug)]
struct Load {
    limit: Limit,
    nodes: u64,
    spread: Spread,
    /// Requests per 1000 s. They come at regular times, give or take a quarter of the gap.
    per_ks: u64,
    seconds: u64,
    conditions: Conditions,
    seed: u64,
}

impl Load {
    fn run(self) -> Results {
        let mut rig = Rig::new(self.seed, self.conditions, self.limit, self.nodes);
        self.offer(&mut rig);
        rig.run_to(self.seconds * SECOND + SECOND);
        self.check_bound(&rig)
    }

    fn offer(self, rig: &mut Rig) {
        let mut dice = Dice(self.seed);
        let gap = 1_000 * SECOND / self.per_ks;
        let mut due = SECOND / 2;
        for n in 0.. {
            let at = due + dice.within(0, gap / 2);
            if at >= self.seconds * SECOND {
                break;
            }
            if let Some(node) = self.spread.node(n, at, self.nodes, &mut dice) {
                rig.request(at, node);
            }
            due += gap;
        }
    }

    /// Checks the quota bound, which must hold in every run.
    fn check_bound(self, rig: &Rig) -> Results {
        let mut bound = PerfectBucket::full(self.limit, CLOCK_ERROR_PPM);
        for (at, _) in &rig.admissions {
            assert!(bound.spend(*at, 1) >= 0, "{self:?}: over-admission at {at} ns");
        }
        let mut perfect = PerfectBucket::full(self.limit, 0);
        let admits = |request: &&Request| perfect.admit(request.at, 1);
        let perfect = rig.requests.iter().filter(admits).map(|request| (request.at, request.node)).collect();
        let per_ks = |count: u64| count * 1_000 / (self.seconds + 1);
        Results {
            requests: rig.requests.clone(),
            nodes: self.nodes,
            perfect,
            entries_per_ks: per_ks(rig.entries),
            messages_per_ks: per_ks(rig.messages),
        }
    }
}

#[derive(Debug)]
struct Results {
    requests: Vec<Request>,
    nodes: u64,
    /// When and where a perfect bucket would have admitted.
    perfect: Vec<(u64, usize)>,
    entries_per_ks: u64,
    messages_per_ks: u64,
}

impl Results {
    fn count(&self, end: End) -> u64 {
        self.requests.iter().filter(|request| request.end == Some(end)).count() as u64
    }

    /// Admitted of what a perfect bucket admits, in thousandths, of requests later than `from`.
    fn permille(&self, from: u64) -> u64 {
        let admitted =
            self.requests.iter().filter(|r| r.at >= from && r.end == Some(End::Admitted)).count() as u64;
        let perfect = self.perfect.iter().filter(|(at, _)| *at >= from).count() as u64;
        admitted * 1_000 / perfect.max(1)
    }

    /// The fewest admissions of any node in ten seconds from 0, 10, 20 s on; and the fewest with a perfect
    /// bucket.
    fn fewest_per_node(&self) -> (u64, u64) {
        let fewest_per_node = |admitted: &[(u64, usize)], last: u64| {
            let mut counts = std::collections::BTreeMap::new();
            for window in 0..last {
                (0..self.nodes).for_each(|node| _ = counts.insert((window, node as usize), 0u64));
            }
            for (at, node) in admitted {
                counts.entry((at / (10 * SECOND), *node)).and_modify(|count| *count += 1);
            }
            counts.into_values().min().unwrap_or(0)
        };
        let last = self.requests.iter().map(|request| request.at).max().unwrap_or(0).div_ceil(SECOND) / 10;
        let admitted = self.requests.iter().filter(|r| r.end == Some(End::Admitted));
        let admitted: Vec<(u64, usize)> = admitted.map(|r| (r.at, r.node)).collect();
        (fewest_per_node(&admitted, last), fewest_per_node(&self.perfect, last))
    }
}

#[test]
fn three_per_second_on_five_nodes_is_fully_used_and_no_node_starves() {
    for seed in 0..6 {
        for spread in [Spread::RoundRobin, Spread::Hopping(130)] {
            // given 3 a second with a burst of 3, and some ten times as much offered for a minute
            let conditions = Conditions::in_turn(seed);
            let load = Load {
                limit: per_second(3, 3),
                nodes: 5,
                spread,
                per_ks: 29_000,
                seconds: 60,
                conditions,
                seed,
            };
            let results = load.run();

            // then 99 % of what a perfect bucket admits is admitted, and each node admits in any ten seconds
            assert!(results.permille(0) >= 990, "{load:?}: {} permille", results.permille(0));
            let (fewest_per_node, perfect) = results.fewest_per_node();
            assert!(
                fewest_per_node >= 1 && perfect >= 1,
                "{load:?}: {fewest_per_node} of one node in ten seconds, {perfect}"
            );
            assert_eq!(results.count(End::Undecided) + results.count(End::Overloaded), 0, "{load:?}");
        }
    }
}

#[test]
fn three_per_second_with_one_busy_node_is_fully_used() {
    for seed in 0..6 {
        for per_ks in [2_500, 10_000, 100_000] {
            // given 3 a second with a burst of 3, and nine of ten requests at one node
            let conditions = Conditions::in_turn(seed);
            let spread = Spread::Skewed;
            let load =
                Load { limit: per_second(3, 3), nodes: 5, spread, per_ks, seconds: 30, conditions, seed };
            let results = load.run();
            // then 98 % of it is used once two seconds have passed
            assert!(
                results.permille(2 * SECOND) >= 980,
                "{load:?}: {} permille",
                results.permille(2 * SECOND)
            );
        }
    }
}

#[test]
fn a_client_that_moves_between_nodes_gets_the_whole_burst() {
    for seed in 0..20 {
        for (limit, nodes) in
            [(FIVE_A_MINUTE, 5), (FIVE_A_MINUTE, 4), (per_second(1, 10), 5), (per_second(3, 3), 5)]
        {
            for pause in [0, 30 * MS, 300 * MS, 2_000 * MS] {
                // given a full bucket, and nodes near to or far from each other that have measured how long
                // the leader takes
                let conditions = Conditions::in_turn(seed);
                let mut dice = Dice(seed);
                let mut rig = Rig::new(seed, conditions, limit, nodes);
                for n in 0..40 {
                    rig.request(SECOND + n * 50 * MS, usize::try_from(n % nodes).expect("small"));
                }
                rig.run_to(70 * SECOND + seed * MS);

                // when its burst is requested, one request at a time, at any of the nodes
                let ends: Vec<(usize, End)> = (0..limit.burst)
                    .map(|_| {
                        rig.run_to(rig.now + pause);
                        let node = usize::try_from(dice.within(0, nodes - 1)).expect("small");
                        (node, rig.get(node))
                    })
                    .collect();

                // then all of it is admitted
                let all = ends.iter().all(|(_, end)| *end == End::Admitted);
                let last = rig.requests.last();
                let apart = pause / MS;
                assert!(
                    all,
                    "seed {seed}, {limit:?}, {nodes} nodes, {conditions:?}, {apart} ms: {ends:?}, {last:?}"
                );
            }
        }
    }
}

#[test]
fn a_client_below_its_limit_is_never_rejected_on_any_node() {
    for seed in 0..8 {
        for (limit, per_ks) in
            [(per_second(3, 3), 2_000), (per_second(10, 10), 7_000), (per_second(1, 5), 700)]
        {
            for spread in [Spread::RoundRobin, Spread::Hopping(100), Spread::Skewed] {
                // given requests at regular times, two thirds of the rate
                let conditions = Conditions::in_turn(seed);
                let load = Load { limit, nodes: 5, spread, per_ks, seconds: 60, conditions, seed };
                let results = load.run();
                // then each of them is admitted
                assert_eq!(results.count(End::Admitted), results.requests.len() as u64, "{load:?}");
            }
        }
    }
}

#[test]
fn light_traffic_adds_no_log_entry_and_never_waits() {
    for seed in 0..8 {
        for spread in [Spread::RoundRobin, Spread::Even, Spread::Hopping(3_000)] {
            // given a limit of 100 a second, and one request every two seconds
            let limit = per_second(100, 200);
            let conditions = Conditions::in_turn(seed);
            let load = Load { limit, nodes: 3, spread, per_ks: 500, seconds: 120, conditions, seed };
            let results = load.run();
            // then each is admitted at once, and the log has only the periodic reports and session renewals
            let waited = results.requests.iter().filter(|request| request.ended_at != request.at);
            assert_eq!(results.count(End::Admitted), results.requests.len() as u64, "{load:?}");
            assert!(waited.count() <= 3, "{load:?}");
            assert!(results.entries_per_ks <= 2_250, "{load:?}: {} entries", results.entries_per_ks);
        }
    }
}

#[test]
fn a_busy_tenant_stops_drawing_though_draws_would_do() {
    for seed in 0..3 {
        // given a limit so high that one draw exceeds the tenant's demand
        let limit = per_second(100_000, 500_000);
        let conditions = Conditions::in_turn(seed);
        let spread = Spread::Hopping(60_000);
        let load = Load { limit, nodes: 3, spread, per_ks: 700_000, seconds: 10, conditions, seed };
        let mut rig = Rig::new(seed, conditions, limit, load.nodes);
        load.offer(&mut rig);
        rig.run_to(4 * SECOND);
        let first_seconds = rig.waits + rig.drawn;
        rig.run_to(load.seconds * SECOND + SECOND);
        // then after its first seconds, no request needs the lease client or the lock of the draws
        assert_eq!(load.check_bound(&rig).count(End::Admitted), rig.requests.len() as u64, "{load:?}");
        assert_eq!(rig.waits + rig.drawn, first_seconds, "{load:?}");
    }
}

#[test]
fn a_whole_burst_at_one_node_is_admitted_at_once() {
    for seed in 0..12 {
        for (burst, nodes) in [(20, 3), (100, 3), (100, 5)] {
            // given a tenant that has been idle for a while
            let mut rig = Rig::new(seed, Conditions::in_turn(seed), per_second(100, 100), nodes);
            rig.run_to(90 * SECOND + seed * 37 * MS);
            // when it sends many requests at once to one node
            (0..burst).for_each(|_| rig.request(91 * SECOND, 0));
            rig.run_to(95 * SECOND);
            // then none of them is rejected
            let admitted = rig.requests.iter().filter(|request| request.end == Some(End::Admitted)).count();
            assert_eq!(admitted, burst, "seed {seed}, {nodes} nodes");
        }
    }
}

#[test]
fn a_limit_with_draws_is_fully_used_and_never_exceeded() {
    for seed in 0..9 {
        for (limit, per_ks) in [(per_second(100, 100), 500_000), (per_second(60, 64), 90_000)] {
            for spread in [Spread::RoundRobin, Spread::Hopping(400), Spread::Skewed, Spread::Hopping(60_000)]
            {
                let conditions = Conditions::in_turn(seed);
                let load = Load { limit, nodes: 3, spread, per_ks, seconds: 20, conditions, seed };
                let permille = load.run().permille(2 * SECOND);
                assert!(permille >= 970, "{load:?}: {permille} permille");
            }
        }
    }
}

#[test]
fn at_a_thousand_times_the_limit_only_admitted_requests_cost_entries_and_messages() {
    for seed in 0..3 {
        for limit in [per_second(1, 1), per_second(3, 3), per_second(10, 10)] {
            let conditions = Conditions::in_turn(seed);
            let spread = Spread::RoundRobin;
            let nodes = 5;
            let seconds = 20;
            // given a tenant at a thousand times its limit, on all nodes
            let per_ks = limit.tokens * 1_000 * 1_000;
            let far_over = Load { limit, nodes, spread, per_ks, seconds, conditions, seed }.run();
            // then every request is decided
            assert_eq!(far_over.count(End::Undecided), 0, "seed {seed}, {limit:?}");
            // and a token costs its grant and its report, besides each node's registration and the periodic
            // reports
            let per_ks = |count: u64| count * 1_000 / (seconds + 1);
            let most = per_ks(far_over.count(End::Admitted) * 21 / 10 + 2 * nodes + 2 * seconds);
            let Results { entries_per_ks, messages_per_ks, .. } = far_over;
            assert!(entries_per_ks <= most, "seed {seed}, {limit:?}: {entries_per_ks}, {most}");
            // and a few messages of each node that competes for it
            let most = per_ks(far_over.count(End::Admitted) * nodes * 15);
            assert!(messages_per_ks <= most, "seed {seed}, {limit:?}: {messages_per_ks}, {most}");
        }
    }
}

#[test]
fn a_tenant_with_five_seconds_of_burst_rides_through_a_failover() {
    for seed in 0..8 {
        // given a tenant that sends a fifth of its limit a second, and five seconds' worth of burst, at one
        // node
        let limit = per_second(10, 10);
        let load = Load {
            limit,
            nodes: 5,
            spread: Spread::Hopping(60_000),
            per_ks: 2_000,
            seconds: 20,
            conditions: Conditions::NEAR,
            seed,
        };
        let mut rig = Rig::new(seed, load.conditions, limit, load.nodes);
        load.offer(&mut rig);
        rig.run_to(10 * SECOND + seed * 37 * MS);

        // when the leader dies for as long as a failover takes
        rig.kill_leader();
        let gone = u64::try_from(FAILOVER_MAX.as_nanos()).expect("short");
        rig.run_to(rig.now + gone);
        rig.elect(0);
        rig.run_to(load.seconds * SECOND + SECOND);

        // then at most two of five are undecided: a lease leaves half of so small a bucket for the other
        // nodes
        let results = load.check_bound(&rig);
        let missed: Vec<_> = results.requests.iter().filter(|r| r.end != Some(End::Admitted)).collect();
        assert!(missed.len() <= 2, "seed {seed}: {missed:?}");
    }
}

#[test]
fn high_latency_between_nodes_leaves_no_request_undecided() {
    for one_way in [100, 150] {
        for (per_ks, limit) in [(30_000, per_second(100, 100)), (2_000, per_second(10, 10))] {
            // given nodes this many ms apart, and a tenant well below its limit
            let conditions = Conditions::apart(one_way);
            let load = Load {
                limit,
                nodes: 3,
                spread: Spread::Even,
                per_ks,
                seconds: 30,
                conditions,
                seed: one_way,
            };

            // then all of its requests are admitted, however long the leader's replies take
            let mut rig = Rig::new(load.seed, conditions, limit, load.nodes);
            load.offer(&mut rig);
            // The last ones may wait for two replies.
            rig.run_to((load.seconds + 3) * SECOND);
            let results = load.check_bound(&rig);
            let missed: Vec<_> = results.requests.iter().filter(|r| r.end != Some(End::Admitted)).collect();
            assert!(missed.is_empty(), "{load:?}: {missed:?}");
        }
    }
}

#[test]
fn a_saturated_limit_is_used_to_99_percent_however_the_load_is_spread() {
    // Up to 0.2 s of the rate is still in leases when a run stops, so each run measures at least 20 s.
    for (limit, per_ks, seconds) in
        [(per_second(100, 100), 500_000, 22), (per_second(1_000, 1_000), 5_000_000, 24)]
    {
        for nodes in [3, 5] {
            for spread in [Spread::Even, Spread::Skewed, Spread::Hopping(100)] {
                // when five times the rate is offered, and the burst is used up
                let load =
                    Load { limit, nodes, spread, per_ks, seconds, conditions: Conditions::IDLE, seed: 1 };
                // then at least 99 % of what a perfect bucket admits is admitted
                let permille = load.run().permille(2 * SECOND);
                assert!(permille >= 990, "{load:?}: {permille} permille");
            }
        }
    }
}

#[test]
fn five_per_minute_round_robin_matches_the_perfect_bucket() {
    for nodes in [3, 5] {
        // given 5 per minute, and one request per second, round robin, for ten minutes
        let limit = FIVE_A_MINUTE;
        let spread = Spread::RoundRobin;
        let conditions = Conditions::IDLE;
        let results = Load { limit, nodes, spread, per_ks: 1_000, seconds: 600, conditions, seed: 1 }.run();
        // then as many are admitted as by a perfect bucket
        assert_eq!(results.count(End::Admitted), results.perfect.len() as u64, "{nodes} nodes");
    }
}

#[test]
fn a_hundred_times_the_load_makes_no_more_entries() {
    // given 100 a second on five nodes, when 5 and 500 times as much is offered
    let limit = per_second(100, 100);
    let spread = Spread::Even;
    let conditions = Conditions::IDLE;
    let entries = [(500_000, 6), (50_000_000, 3)].map(|(per_ks, seconds)| {
        Load { limit, nodes: 5, spread, per_ks, seconds, conditions, seed: 1 }.run().entries_per_ks
    });
    // then the log grows no faster
    assert!(entries[1] <= entries[0] * 5 / 4 && entries[1] < 250_000, "{entries:?} entries in 1000 s");
}

#[test]
fn the_bound_holds_under_network_faults_clock_drift_and_failovers() {
    let limits = [
        per_second(100, 100),
        per_second(1_000, 1_000),
        per_second(1_000, 10),
        per_second(10, 1),
        per_second(5, 20),
        FIVE_A_MINUTE,
    ];
    let spreads = [Spread::Even, Spread::Skewed, Spread::Hopping(100), Spread::Bursts];

    let mut admitted = 0;
    for seed in 0..80 {
        let mut dice = Dice(seed * 7_919);
        let limit = limits[usize::try_from(dice.roll() % 6).expect("small")];
        let spread = spreads[usize::try_from(dice.roll() % 4).expect("small")];
        let nodes = dice.within(3, 5);
        let seconds = dice.within(5, 15);
        let per_s = (limit.tokens * SECOND / limit.per_ns * dice.within(1, 5)).clamp(2, 2_500);
        let conditions = Conditions::STORM;
        let load = Load { limit, nodes, spread, per_ks: per_s * 1_000, seconds, conditions, seed };
        let mut rig = Rig::new(seed, conditions, limit, nodes);
        load.offer(&mut rig);

        // when leaders are deposed and gateways crash, each about once per second
        while rig.now < seconds * SECOND {
            rig.run_to(rig.now + dice.within(50 * MS, 900 * MS));
            match dice.within(0, 2) {
                0 => rig.depose(),
                1 => rig.crash(usize::try_from(dice.within(0, nodes - 1)).expect("small")),
                _ => {}
            }
        }

        // then the cluster never exceeds the bound
        load.check_bound(&rig);
        admitted += rig.admissions.len();
    }

    assert!(admitted > 20_000, "requests are admitted despite the faults: {admitted}");
}
