//! Tests of requests that have waited for something else before they reach a local share.

use super::*;

const FAST: Limit = Limit { tokens: 100, per_ns: SECOND, burst: 100 };

impl Bench {
    fn cut_off() -> Self {
        // Requests for another key show that the ledger is silent.
        let mut bench = Self::alone_with_whole_limits();
        bench.pass(10 * SECOND);
        bench.exceed(&charge(2, 1, SLOW, SHARED));
        bench
    }

    fn admits_delayed(&mut self, limit: Limit, cost: u32, delay_ms: u64) -> bool {
        let charges = [charge(1, cost, limit, SHARED)].into_iter().collect();
        self.lease_client.admit(self.now, charges, Payment::Any, BootNs(self.now.0 - delay_ms * MS));
        self.collect();

        let verdicts = self.seen();
        assert_eq!(verdicts.len(), 1, "a node that is cut off decides at once");
        is_ready(&verdicts)
    }
}

/// How many requests are admitted if they reach a share of `100/s` at once, after these delays.
fn admitted(delays_ms: impl IntoIterator<Item = u64>) -> usize {
    let mut bench = Bench::cut_off();
    delays_ms.into_iter().filter(|delay_ms| bench.admits_delayed(FAST, 1, *delay_ms)).count()
}

#[test]
fn steady_requests_are_no_burst_in_any_order() {
    // 90 per second for 2.5 s
    let steady = || (0..225).map(|number| number * 11);

    assert_eq!(admitted(steady()), 225);
    assert_eq!(admitted(steady().rev()), 225);
}

#[test]
fn a_burst_that_overtakes_delayed_requests_does_not_take_their_tokens() {
    assert_eq!(admitted([0; 101].into_iter().chain([2_000; 100])), 200);
}

#[test]
fn a_real_burst_gets_only_the_refill_of_its_delay_and_of_one_failover() {
    assert_eq!([0, 1_000, 9_000].map(|delay_ms| admitted([delay_ms; 400])), [100, 200, 350]);
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 300, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn no_delays_admit_more_than_the_bound_of_a_share(
        tokens in 1u64..30, burst in 3u64..20,
        steps in prop::collection::vec(
            (prop_oneof![4 => 0u64..300, 1 => 0u64..9_000], 0u64..4_000, 1u32..4, 1usize..40),
            1..25,
        ),
    ) {
        // given batches of requests, with pauses in which the key can be forgotten
        let limit = Limit { tokens, per_ns: SECOND, burst };
        let mut bench = Bench::cut_off();
        let mut admissions = Vec::new();
        for (pause_ms, delay_ms, cost, count) in steps {
            bench.pass(pause_ms * MS);
            let mut tokens = 0;
            for _ in 0..count {
                if bench.admits_delayed(limit, cost, delay_ms) {
                    tokens += u64::from(cost);
                }
            }
            admissions.push((bench.now.0 - delay_ms * MS, bench.now.0, tokens));
        }

        // then any interval has at most B + r·(t + 2.5 s), and B + r·t of the requests that were received in it
        let bound = |time_ns: u64| burst + tokens * time_ns / SECOND;
        for (first, &(received, from, _)) in admissions.iter().enumerate() {
            for (last, &(_, until, _)) in admissions.iter().enumerate().skip(first) {
                let all: u64 = admissions[first..=last].iter().map(|(.., cost)| cost).sum();
                prop_assert!(all <= bound(until - from + 2_500 * MS));

                let new = admissions[..=last].iter().filter(|(at, ..)| *at >= received);
                prop_assert!(new.map(|(.., cost)| cost).sum::<u64>() <= bound(until - received));
            }
        }
    }
}
