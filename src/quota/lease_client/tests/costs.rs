//! Requests of different costs on one key.

use super::*;

const HOURLY: Limit = Limit { tokens: 1, per_ns: 3_600 * SECOND, burst: 8 };

fn of_cost(cost: u32) -> [Charge; 1] {
    [charge(1, cost, HOURLY, OnQuorumLoss::Deny)]
}

impl Bench {
    /// Replies to batches until no request waits.
    fn settle(&mut self) {
        while self.lease_client.waiting() > 0 {
            if self.asks.is_empty() { self.pass(MS) } else { self.answer(MS) }
        }
    }

    /// The `Retry-After` of a rejected request, rounded to hours.
    fn retry_after_hours(&self, id: WaiterId) -> Option<u64> {
        self.verdicts.iter().find_map(|(resolved, verdict)| match verdict {
            Verdict::Over(violated) if *resolved == id => Some((violated[0].1.as_secs() + 1_800) / 3_600),
            _ => None,
        })
    }
}

#[test]
fn a_cached_rejection_does_not_apply_to_a_cheaper_request_that_the_bucket_can_pay() {
    // given 8 tokens, and a rejected request of cost 10
    let mut bench = Bench::new(HOURLY);
    let costly = bench.admit(&of_cost(10));
    bench.settle();
    assert_eq!(bench.retry_after_hours(costly), Some(2));
    // when a request of cost 1 follows at once
    let cheap = bench.admit(&of_cost(1));
    // then a batch is sent immediately, and the leader admits it
    assert_eq!(bench.asks.len(), 1);
    bench.settle();
    assert_eq!(bench.admitted(), [cheap]);
}

#[test]
fn a_cached_rejection_gives_each_cost_its_own_retry_after_without_a_batch() {
    let mut bench = Bench::new(HOURLY);
    bench.admit(&of_cost(12));
    bench.settle();
    let ids = [9, 12, 20].map(|cost| bench.admit(&of_cost(cost)));
    assert_eq!(ids.map(|id| bench.retry_after_hours(id)), [Some(1), Some(4), Some(12)]);
    assert_eq!(bench.asks, []);
}

#[test]
fn a_cheap_request_is_not_rejected_with_the_costly_ones_ahead_of_it() {
    // given 8 tokens, and a queue of mixed costs
    let mut bench = Bench::new(HOURLY);
    let ids = [10, 1, 11, 2].map(|cost| bench.admit(&of_cost(cost)));
    // when the leader rejects the first
    bench.settle();
    // then only the costly ones are rejected
    assert_eq!(ids.map(|id| bench.retry_after_hours(id)), [Some(2), None, Some(3), None]);
    assert_eq!(bench.admitted(), [ids[1], ids[3]]);
}

#[test]
fn a_costly_request_that_waits_for_a_recall_does_not_block_a_cheap_one_until_its_deadline() {
    // given a cheap request behind a costly one
    let mut bench = Bench::new(HOURLY);
    bench.admit(&of_cost(10));
    let cheap = bench.admit(&of_cost(1));

    // when the leader keeps waiting for a recall on behalf of the costly one
    let mut holds = 0;
    while bench.lease_client.waiting() > 0 {
        let Some(ask) = bench.asks.pop() else {
            bench.pass(MS);
            continue;
        };
        let mut reply = bench.leader.apply(&ask, bench.now).expect("batches come in order");
        for item in reply.items.iter_mut().filter(|item| item.retry_after_ns > 0) {
            item.retry_after_ns = 4 * MS;
            item.hold = true;
            item.limit.burst = 20;
            holds += 1;
        }
        bench.lease_client.on_reply(bench.now, ask.session, ask.seq, Ok(reply));
        bench.collect();
    }

    // then the costly one gives way after a few rounds
    assert_eq!(holds, queues::HOLDS_MAX);
    assert_eq!(bench.admitted(), [cheap]);
}

#[test]
fn a_local_share_pays_a_cheap_request_that_waits_behind_one_that_it_cannot_pay() {
    // given requests that may wait for 10 s, and a leader that never answers
    let limit = limit(8, 8);
    let patient = |cost| {
        let charge = charge(1, cost, limit, OnQuorumLoss::LocalShare);
        let quota = QuotaRule { wait: Some(Duration::from_secs(10)), ..QuotaRule::clone(&charge.quota) };
        [Charge { quota: Arc::new(quota), ..charge }]
    };
    let mut bench = Bench::new(limit);
    bench.lease_client.on_view(bench.now, &[patient(1)[0].key.limit].into(), 4);
    bench.admit(&patient(5));
    let cheap = bench.admit(&patient(1));
    // when the local share of 2 tokens takes over
    bench.pass(6 * SECOND);
    assert_eq!(bench.admitted(), [cheap]);
}
