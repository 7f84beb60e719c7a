//! Batches that are sent while the regular one is in flight.

use std::assert_matches;

use super::*;

fn request(value: u64) -> [Charge; 1] {
    [charge(value, 1, limit(1, 4), OnQuorumLoss::Deny)]
}

/// A lease client whose batch for key 1 has been in flight for 20 ms.
fn busy() -> Bench {
    let mut bench = Bench::new(limit(1, 4));
    bench.admit(&request(1));
    bench.pass(20 * MS);
    bench
}

/// The keys of each batch in flight.
fn in_flight(bench: &Bench) -> Vec<Vec<u64>> {
    bench.asks.iter().map(|ask| ask.keys().map(|key| key.value).collect()).collect()
}

#[test]
fn an_infrequent_caller_does_not_wait_for_the_batch_in_flight() {
    let mut bench = busy();

    for value in 1..=4 {
        bench.admit(&request(value));
    }
    bench.pass(10 * MS);

    assert_eq!(in_flight(&bench), [vec![1], vec![2], vec![3, 4]]);
}

#[test]
fn a_key_is_in_at_most_one_batch_in_flight() {
    // given an express batch for key 2, and another request for that key
    let mut bench = busy();
    bench.admit(&request(2));
    bench.admit(&request(2));
    // when the regular batch gets its reply, then the next one omits the key
    bench.answer(20 * MS);
    assert_eq!(in_flight(&bench).concat().iter().filter(|value| **value == 2).count(), 1);
}

#[test]
fn an_earlier_recall_does_not_return_the_lease_of_an_express_batch() {
    // given a recall of an unknown key, which then gets a lease before the regular batch has its reply
    let mut bench = busy();
    let key = request(2)[0].key;
    bench.lease_client.on_pushed(bench.now, Push::Recall(key));
    bench.admit(&request(2));
    bench.asks.swap(0, 1);
    bench.answer(MS);

    // when a recall of another key forces the next regular batch, and a recall of this key the one after it
    let mut reported_leases = Vec::new();
    for recalled in [request(1)[0].key, key] {
        bench.lease_client.on_pushed(bench.now, Push::Recall(recalled));
        bench.answer(MS);
        bench.pass(20 * MS);

        assert!(in_flight(&bench).concat().contains(&recalled.value), "{recalled:?} is not reported");
        let items = bench.asks.iter().flat_map(|batch| &batch.items);
        reported_leases.extend(items.filter(|item| item.key == key).map(|item| item.lid));
    }

    // then the key is reported, and always with its lease
    reported_leases.dedup();
    assert_matches!(reported_leases[..], [Some(_)]);
}

#[test]
fn one_stall_doubles_the_batch_timeout_only_once() {
    let mut bench = busy();
    let before = bench.lease_client.session.cycle;
    bench.admit(&request(2));
    bench.pass(before.batch_timeout().as_nanos() as u64 + MS);
    assert_eq!(bench.lease_client.session.cycle.get(), before.get() * 2);
}

#[test]
fn a_regular_batch_waits_only_for_an_express_batch_whose_key_has_become_busy() {
    for (requests, batches) in [(1, 2), (2, 1)] {
        // given an express batch for key 2, and a recall for the next regular batch
        let mut bench = busy();
        for _ in 0..requests {
            bench.admit(&request(2));
        }
        bench.lease_client.on_pushed(bench.now, Push::Recall(request(1)[0].key));
        bench.answer(MS);
        assert_eq!(in_flight(&bench).len(), batches);
    }
}

/// A lease client in a cluster of this size, whose leader responds within 5 ms. Key 1 is in flight.
fn near(gateways: usize) -> Bench {
    let mut bench = Bench::new(limit(1, 4));
    bench.lease_client.on_view(bench.now, &[LimitId(1)].into(), gateways);
    (0..20).for_each(|_| bench.lease_client.session.cycle.answered(Duration::from_millis(5)));
    bench.admit(&request(1));
    bench
}

#[test]
fn with_a_near_leader_waiting_requests_follow_the_batch_in_flight_in_at_most_three_early_batches() {
    let mut bench = near(3);

    for value in 2..=10 {
        bench.admit(&request(value));
        bench.pass(MS);
    }

    assert_eq!(in_flight(&bench), [vec![1], vec![2], vec![3], vec![4, 5, 6, 7]]);
}

#[test]
fn a_large_cluster_sends_no_early_batches_that_would_fill_the_queue_of_the_leader() {
    for (gateways, batches) in [(6, 4), (7, 3), (10, 2), (11, 1)] {
        let mut bench = near(gateways);
        for value in 2..=8 {
            bench.admit(&request(value));
            bench.pass(MS);
        }
        assert_eq!(in_flight(&bench).len(), batches, "{gateways} gateways");
    }
}

#[test]
fn with_a_near_leader_a_recall_does_not_wait_for_the_batch_in_flight() {
    // given a lease of key 1, and a batch for key 2
    let mut bench = near(3);
    bench.answer(MS);
    bench.admit(&request(2));

    bench.lease_client.on_pushed(bench.now, Push::Recall(request(1)[0].key));
    bench.collect();

    assert_eq!(in_flight(&bench), [vec![2], vec![1]]);
}

#[test]
fn a_token_that_a_served_request_still_holds_does_not_count_for_the_next_request() {
    // given a second request that arrives while the key is in flight
    let mut bench = near(3);
    bench.asks[0].items[0].want = 1;
    bench.admit(&request(1));

    // when the reply serves the first request, which has not committed its token yet
    bench.answer(2 * MS);

    let item = &bench.asks[0].items[0];
    assert_eq!((item.held, item.need, item.min), (1, 2, 1));
}
