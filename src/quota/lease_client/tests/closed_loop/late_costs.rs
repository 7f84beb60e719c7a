//! Streams that reserve their worst case in a token bucket: utilization, and the bound.

use config::quota::Limit;
use state::perfect_bucket::{CLOCK_ERROR_PPM, PerfectBucket};
use state::times::FAILOVER_MAX;

use super::rig::{Conditions, Dice, End, Event, MS, Rig, SECOND, Stream};

const MINUTE: u64 = 60 * SECOND;
const PER_MINUTE: Limit = Limit { tokens: 200_000, per_ns: MINUTE, burst: 200_000 };
const NODES: u64 = 3;

fn any_node(dice: &mut Dice) -> usize {
    usize::try_from(dice.within(0, NODES - 1)).expect("small")
}

/// The admitted streams with the time of their admission, in that order.
fn admitted(rig: &Rig) -> Vec<(u64, Stream)> {
    let admitted = rig.requests.iter().filter(|request| request.end == Some(End::Admitted));
    let mut admitted: Vec<_> =
        admitted.filter_map(|request| Some((request.ended_at, request.stream?))).collect();
    admitted.sort_by_key(|(at, _)| *at);
    admitted
}

fn check_bound(rig: &Rig, limit: Limit) {
    let mut bound = PerfectBucket::full(limit, CLOCK_ERROR_PPM);
    for (at, stream) in admitted(rig) {
        let cost = stream.cost.min(u64::from(stream.reserved));
        assert!(bound.spend(at, cost) >= 0, "{limit:?}: over-admission at {at} ns");
    }
}

/// The percentage of the rate that is used from the third to the tenth minute, if twice the rate is offered.
/// Streams last 20 to 40 s, with 200 to 2000 input tokens and 100 to 1000 output tokens.
///
/// - `reserve`: the reservation for a number of input and of output tokens.
fn utilization(limit: Limit, reserve: impl Fn(u64, u64) -> u64) -> u64 {
    let mut rig = Rig::new(1, Conditions::NEAR, limit, NODES);
    let mut dice = Dice(1);
    let mut at = SECOND;
    while at < 10 * MINUTE {
        let input = dice.within(200, 2_000);
        let output = dice.within(100, 1_000);
        let reserved = u32::try_from(reserve(input, output)).expect("small");
        let duration_ns = dice.within(20 * SECOND, 40 * SECOND);
        rig.stream(at, any_node(&mut dice), Stream { reserved, cost: input + output, duration_ns });
        at += dice.within(0, 1_650 * limit.per_ns / limit.tokens);
    }
    rig.run_to(10 * MINUTE + SECOND);
    check_bound(&rig, limit);
    assert!(rig.requests.iter().all(|request| matches!(request.end, Some(End::Admitted | End::Over))));
    let used: u64 =
        admitted(&rig).iter().filter(|(at, _)| *at >= 2 * MINUTE).map(|(_, stream)| stream.cost).sum();
    used * 100 / (8 * limit.tokens)
}

#[test]
fn reservations_of_twice_the_cost_can_use_90_percent_of_the_rate() {
    let percent = utilization(PER_MINUTE, |input, output| 2 * (input + output));
    assert!(percent >= 90, "{percent} %");
}

#[test]
fn short_responses_within_the_limit_rarely_wait_and_share_the_entries_of_the_ticks() {
    // given five tenants that each send 30 requests per second under 100/s
    let mut rig = Rig::new(1, Conditions::NEAR, Limit { tokens: 100, per_ns: SECOND, burst: 100 }, NODES);
    let mut dice = Dice(7);
    for _ in 0..35 * 150 {
        let at = 3 * SECOND + dice.within(0, 35 * SECOND);
        let stream = Stream { reserved: 1, cost: dice.within(0, 2).min(1), duration_ns: 20 * MS };
        rig.at(
            at,
            Event::Request { node: any_node(&mut dice), key: dice.within(0, 4), stream: Some(stream) },
        );
    }

    // when 30 s have passed after a warm-up
    rig.run_to(8 * SECOND);
    let (warm_up_requests, warm_up_entries) = (rig.requests.len(), rig.entries);
    rig.run_to(38 * SECOND + 100 * MS);

    // then under 1 % have waited
    let requests = &rig.requests[warm_up_requests..];
    let waited = requests.iter().filter(|request| request.ended_at > request.at).count();
    let entries_per_s = (rig.entries - warm_up_entries) / 30;
    assert!(requests.iter().all(|request| request.end == Some(End::Admitted)));
    assert!(
        100 * waited < requests.len() && entries_per_s <= 25,
        "{waited} waits, {entries_per_s} entries/s"
    );
}

#[test]
#[ignore = "simulates two hours of streams; .ci/run runs it"]
fn the_published_utilization_is_current() {
    let manual =
        std::fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/internals/late-costs.md"));
    let manual = manual.expect("the manual is there");
    let by_ratio = [1, 2, 3, 4, 8]
        .map(|ratio| format!("{} %", utilization(PER_MINUTE, |input, output| ratio * (input + output))));
    let mut rows = vec![format!("| rate used, with a burst of one minute | {} |", by_ratio.join(" | "))];
    for (bytes_per_token, max_output, burst_minutes) in [
        (1, 1_024, 1),
        (2, 1_024, 1),
        (1, 1_024, 2),
        (1, 4_096, 1),
        (2, 4_096, 1),
        (1, 4_096, 2),
        (1, 4_096, 3),
    ] {
        let limit = Limit { burst: burst_minutes * PER_MINUTE.tokens, ..PER_MINUTE };
        // Text has about four bytes per token.
        let percent = utilization(limit, |input, _| 4 * input / bytes_per_token + 256 + max_output);
        rows.push(format!("| {bytes_per_token} | {max_output} | {burst_minutes} min | {percent} % |"));
    }
    rows.retain(|row| !manual.lines().any(|line| line == row));
    assert!(rows.is_empty(), "docs/internals/late-costs.md lacks these rows: {rows:#?}");
}

/// Refills so slowly that only a refund can pay for a second large stream.
const PER_DAY: Limit = Limit { tokens: 1_000, per_ns: 1_440 * MINUTE, burst: 1_000 };

#[test]
fn a_stream_of_ten_minutes_is_refunded_despite_a_failover() {
    for seed in 0..12 {
        let mut rig = Rig::new(seed, Conditions::NEAR, PER_DAY, NODES);
        rig.stream(SECOND, 0, Stream { reserved: 900, cost: 100, duration_ns: 10 * MINUTE });
        rig.run_to(MINUTE + seed * 190 * MS);
        rig.kill_leader();
        rig.run_to(rig.now + u64::try_from(FAILOVER_MAX.as_nanos()).expect("short"));
        rig.elect(0);
        for at in [5 * MINUTE, 11 * MINUTE] {
            rig.stream(at, 1, Stream { reserved: 900, cost: 900, duration_ns: SECOND });
        }
        rig.run_to(12 * MINUTE);
        let ends: Vec<_> = rig.requests.iter().filter_map(|request| request.end).collect();
        assert_eq!(ends, [End::Admitted, End::Over, End::Admitted], "seed {seed}");
        assert_eq!(rig.keys(), 0, "seed {seed}");
    }
}

#[test]
fn a_stream_whose_lease_expires_spends_its_reservation() {
    // given an outage that outlasts the node's deadline, with or without the ledger's expiry
    for outage_ms in (5_000..7_000).step_by(250) {
        let mut rig = Rig::new(1, Conditions::NEAR, PER_DAY, NODES);
        rig.stream(SECOND, 0, Stream { reserved: 900, cost: 800, duration_ns: 30 * SECOND });
        rig.run_to(SECOND + 100 * MS);
        rig.kill_leader();
        rig.run_to(rig.now + outage_ms * MS);
        rig.elect(0);
        // then 100 tokens are left
        for (at, reserved) in [(40 * SECOND, 150), (45 * SECOND, 100)] {
            rig.stream(at, 1, Stream { reserved, cost: 100, duration_ns: SECOND });
        }
        rig.run_to(MINUTE);
        let ends: Vec<_> = rig.requests.iter().filter_map(|request| request.end).collect();
        assert_eq!(ends, [End::Admitted, End::Over, End::Admitted], "{outage_ms} ms");
    }
}

#[test]
fn overruns_are_paid_with_a_bounded_number_of_log_entries() {
    // given streams that cost three times their reservation, and twice the rate in reservations, for 90 s
    let mut rig = Rig::new(1, Conditions::NEAR, PER_MINUTE, NODES);
    let mut dice = Dice(1);
    for n in 0..600 {
        let stream = Stream { reserved: 1_000, cost: 3_000, duration_ns: dice.within(SECOND, 3 * SECOND) };
        rig.stream(SECOND + n * 150 * MS, any_node(&mut dice), stream);
    }
    rig.run_to(3 * MINUTE);
    // then the burst and the refill are admitted, and the overruns of the last streams
    let streams = admitted(&rig).len() as u64;
    assert!((440_000..=560_000).contains(&(streams * 3_000)), "{streams} streams");
    assert!(rig.entries < 90 * 100, "{} entries, more than 100 per second", rig.entries);
    assert_eq!(rig.keys(), 0);
}

#[test]
fn the_bound_holds_for_late_costs_under_network_faults_crashes_and_failovers() {
    let mut streams = 0;
    for seed in 0..15 {
        let mut dice = Dice(seed * 7_919);
        let limit = Limit { tokens: 1_000, per_ns: SECOND, burst: dice.within(300, 4_000) };
        let mut rig = Rig::new(seed, Conditions::STORM, limit, NODES);

        // Cheap streams and costly ones alternate, so that refunds are followed by a demand for all of them.
        for n in 0..800 {
            let reserved = dice.within(10, 200);
            let is_cheap = n / 100 % 2 == 0;
            let cost = if is_cheap { dice.within(0, 10) } else { dice.within(reserved, reserved + 20) };
            let reserved = u32::try_from(reserved).expect("small");
            let stream = Stream { reserved, cost, duration_ns: dice.within(MS, 4 * SECOND) };
            rig.stream(SECOND + n * 25 * MS, any_node(&mut dice), stream);
        }

        while rig.now < 22 * SECOND {
            rig.run_to(rig.now + dice.within(50 * MS, 3 * SECOND));
            match dice.within(0, 5) {
                0 | 1 => rig.depose(),
                2 => rig.crash(any_node(&mut dice)),
                _ => {}
            }
        }

        check_bound(&rig, limit);
        streams += admitted(&rig).len();
    }

    assert!(streams > 1_000, "streams are admitted despite the faults: {streams}");
}
