//! The real lease client against a perfect leader, over a network that loses, delays and duplicates messages.

use std::assert_matches;
use std::sync::Arc;
use std::time::Duration;

use config::ids::QuotaName;
use config::quota::{Limit, OnQuorumLoss};
use proptest::prelude::*;
use state::ids::{Key, LimitId, SessionId};
use state::lease::{Granted, LeaseError, LeaseRequest};
use state::perfect_bucket::PerfectBucket;
use world::BootNs;

use super::*;
use crate::rule::{Charge, QuotaRule};
use crate::testing::Leader;

mod closed_loop;
mod costs;
mod express;
mod flood;
mod loss;

const MS: u64 = 1_000_000;
const SECOND: u64 = 1_000_000_000;

fn charge(value: u64, cost: u32, limit: Limit, loss: OnQuorumLoss) -> Charge {
    let name = QuotaName::parse("q").expect("a valid name");
    let rule = QuotaRule {
        name,
        limit_id: LimitId(1),
        wait: None,
        on_quorum_loss: loss,
        limit,
        counts: Default::default(),
    };
    Charge { quota: Arc::new(rule), key: Key { limit: LimitId(1), tenant: 0, value }, cost, is_late: false }
}

fn limit(tokens: u64, burst: u64) -> Limit {
    Limit { tokens, per_ns: SECOND, burst }
}

/// A lease client with an open session, its leader, and its outputs.
struct Bench {
    lease_client: LeaseClient,
    leader: Leader,
    now: BootNs,
    entries: std::collections::BTreeMap<Key, Arc<Entry>>,
    asks: Vec<LeaseRequest>,
    /// Nonces.
    registers: Vec<u128>,
    verdicts: Vec<(WaiterId, Verdict)>,
    wake: Option<BootNs>,
    drained: bool,
}

impl Bench {
    fn new(limit: Limit) -> Self {
        let bounds = Bounds { waiters_max: 100, keys_max: 100 };
        let mut bench = Self {
            lease_client: LeaseClient::new(
                BootNs(SECOND),
                7,
                bounds,
                crate::draws::Draws::shared(bounds.keys_max),
            ),
            leader: Leader::new(limit),
            now: BootNs(SECOND),
            entries: std::collections::BTreeMap::new(),
            asks: Vec::new(),
            registers: Vec::new(),
            verdicts: Vec::new(),
            wake: None,
            drained: false,
        };
        bench.lease_client.on_registered(bench.now, 7, Ok(SessionId(1)));
        bench.collect();
        bench
    }

    fn collect(&mut self) {
        while let Some(output) = self.lease_client.poll_output() {
            match output {
                // The fake leader issues no permit to draw, so requests need leases.
                Output::Report(..) => {}
                Output::Send { request: ask, .. } => self.asks.push(ask),
                Output::Resolve(id, verdict) => self.verdicts.push((id, verdict)),
                Output::WakeAt(at) => self.wake = Some(at),
                Output::Publish(key, entry) => drop(self.entries.insert(key, entry)),
                Output::Withdraw(key) => drop(self.entries.remove(&key)),
                Output::Drained => self.drained = true,
                Output::Register { nonce, .. } => self.registers.push(nonce),
            }
        }
    }

    fn admit(&mut self, charges: &[Charge]) -> WaiterId {
        let id = self.lease_client.admit(self.now, charges.iter().cloned().collect(), Payment::Any, self.now);
        self.collect();
        id
    }

    /// Advances the time, and fires the lease client's timers.
    fn pass(&mut self, ns: u64) {
        let end = self.now.0 + ns;
        while let Some(at) = self.wake.filter(|at| at.0 <= end) {
            self.now = self.now.max(at);
            self.wake = None;
            self.lease_client.on_timer(self.now);
            self.collect();
        }
        self.now = BootNs(end);
    }

    /// Lets the leader apply the next batch. Its reply arrives after `ns`.
    fn answer(&mut self, ns: u64) {
        let ask = self.asks.remove(0);
        let reply = self.leader.apply(&ask, self.now).ok_or(LeaseError::Unreachable);
        self.pass(ns);
        self.lease_client.on_reply(self.now, ask.session, ask.seq, reply);
        self.collect();
    }

    fn admitted(&mut self) -> Vec<WaiterId> {
        let now = self.now;
        let ready = self.verdicts.drain(..).filter_map(|(id, verdict)| match verdict {
            Verdict::Ready(hold, _) => hold.commit(now, |_| {}).is_some().then_some(id),
            _ => None,
        });
        ready.collect()
    }
}

#[test]
fn a_session_that_is_lost_while_it_is_renewed_is_replaced_at_once() {
    // given a renewal in flight, and a request
    let mut bench = Bench::new(limit(1, 2));
    bench.pass(24_001 * MS);
    assert_eq!(bench.registers, [7, 7]);
    bench.admit(&[charge(1, 1, limit(1, 2), OnQuorumLoss::Deny)]);
    let ask = bench.asks.remove(0);
    // when the ledger does not know the session any more
    bench.lease_client.on_reply(bench.now, ask.session, ask.seq, Err(LeaseError::UnknownSession));
    bench.collect();
    // then another one begins
    assert_eq!(bench.registers, [7, 7, 8]);
}

#[test]
fn waiters_are_served_in_order_from_one_batch() {
    // given a bucket of two, and three requests that wait
    let mut bench = Bench::new(limit(1, 2));
    let one = charge(1, 1, limit(1, 2), OnQuorumLoss::Deny);
    let ids: Vec<WaiterId> = (0..3).map(|_| bench.admit(std::slice::from_ref(&one))).collect();
    // when the leader replies
    assert_eq!(bench.asks.len(), 1, "one batch is in flight");
    for _ in 0..4 {
        if !bench.asks.is_empty() {
            bench.answer(MS);
        }
        bench.pass(2 * MS);
    }
    // then the first two have their tokens, and the leader rejects the third
    assert!(bench.verdicts.iter().any(|(id, v)| *id == ids[2] && matches!(v, Verdict::Over(_))));
    assert_eq!(bench.admitted(), ids[..2]);
}

#[test]
fn a_request_that_arrives_after_a_rejection_is_rejected_and_not_undecided() {
    // given an empty bucket, for which the leader has just rejected a request
    let mut bench = Bench::new(limit(1, 1));
    let one = charge(1, 1, limit(1, 1), OnQuorumLoss::Deny);
    bench.admit(std::slice::from_ref(&one));
    bench.answer(MS);
    assert_eq!(bench.admitted().len(), 1);
    bench.admit(std::slice::from_ref(&one));
    while !bench.verdicts.iter().any(|(_, verdict)| matches!(verdict, Verdict::Over(_))) {
        bench.pass(MS);
        if !bench.asks.is_empty() {
            bench.answer(MS);
        }
    }
    // when a request arrives that was in the mailbox at that time
    bench.verdicts.clear();
    let late = bench.admit(std::slice::from_ref(&one));
    // then it is rejected as well, at once
    assert_matches!(bench.verdicts[..], [(id, Verdict::Over(_))] if id == late);
}

#[test]
fn a_key_expires_on_time_even_if_its_last_requests_hit_a_cached_rejection() {
    // given an empty bucket, for which the leader has rejected a request
    let mut bench = Bench::new(limit(1, 1));
    let one = charge(1, 1, limit(1, 1), OnQuorumLoss::Deny);
    for _ in 0..2 {
        bench.admit(std::slice::from_ref(&one));
        while !bench.asks.is_empty() {
            bench.answer(MS);
        }
        bench.admitted();
    }
    let entry = Arc::clone(&bench.entries[&one.key]);
    assert!(entry.cached_retry_after(1, bench.now).is_some());

    // when a last request hits the cached rejection a while later
    bench.pass(400 * MS);
    assert!(entry.cached_retry_after(1, bench.now).is_some());
    entry.missed(1, bench.now);
    let last = bench.now;

    // then the key expires as if that request had arrived before the rejection expired
    while bench.entries.contains_key(&one.key) {
        bench.pass(10 * MS);
        while !bench.asks.is_empty() {
            bench.answer(MS);
        }
        assert!(bench.now.since(last) < 6_500 * MS, "it is kept too long");
    }
}

#[test]
fn a_request_whose_other_key_was_rejected_meanwhile_is_rejected_at_once() {
    // given three requests for both keys, in one batch
    let of = |value, cost| charge(value, cost, limit(3, 3), OnQuorumLoss::Deny);
    let mut bench = Bench::new(limit(3, 3));
    bench.admit(&[of(9, 1)]);
    let ids = [(); 3].map(|()| bench.admit(&[of(1, 2), of(2, 1)]));
    bench.answer(MS);
    bench.verdicts.clear();
    // when the leader has enough of the first key for only one of them, and enough of the second for all
    let ask = bench.asks.remove(0);
    assert_eq!(ask.items.iter().map(|item| item.need).collect::<Vec<_>>(), [6, 3]);
    let mut reply = bench.leader.apply(&ask, bench.now).expect("it is new");
    reply.items[0].retry_after_ns = SECOND;
    bench.lease_client.on_reply(bench.now, ask.session, ask.seq, Ok(reply));
    bench.collect();
    // then the others are rejected now, because no batch is sent before they would time out
    let verdicts: Vec<_> = bench.verdicts.iter().map(|(id, verdict)| (*id, verdict)).collect();
    assert_matches!(verdicts[..], [(_, Verdict::Ready(..)), (_, Verdict::Over(_)), (_, Verdict::Over(_))]);
    assert_eq!(verdicts.iter().map(|(id, _)| *id).collect::<Vec<_>>(), ids);
}

#[test]
fn a_request_gets_all_its_keys_or_none() {
    // given a key with tokens and one whose bucket is spent
    let mut bench = Bench::new(limit(1, 1));
    let keys = [1, 2].map(|value| charge(value, 1, limit(1, 1), OnQuorumLoss::Deny));
    bench.admit(&keys[1..]);
    bench.answer(MS);
    assert_eq!(bench.admitted().len(), 1);
    // when a request wants both
    bench.admit(&keys);
    while !bench.asks.is_empty() && bench.now.0 < 2 * SECOND - 100 * MS {
        bench.answer(MS);
    }
    // then it is rejected, and the other key's token is free
    assert!(bench.verdicts.iter().all(|(_, v)| matches!(v, Verdict::Over(_))), "{:?}", bench.verdicts);
    let held = bench.entries[&keys[0].key].cell.held();
    assert_eq!(held.reserved, 0);
}

#[test]
fn without_any_leader_a_wait_ends_undecided() {
    // given a leader that does not respond
    let mut bench = Bench::new(limit(1, 1));
    bench.admit(&[charge(1, 1, limit(1, 1), OnQuorumLoss::Deny)]);
    // when the longest failover has passed
    bench.pass(2_500 * MS);
    // then the request is undecided, not rejected
    assert_matches!(bench.verdicts[..], [(_, Verdict::Undecided { .. })]);
}

#[test]
fn requests_wait_through_a_slow_failover() {
    // given a leader that stops responding, and requests before and after that is noticed
    let mut bench = Bench::new(limit(1, 2));
    let ids = [1_500, 900].map(|ms| {
        let id = bench.admit(&[charge(1, 1, limit(1, 2), OnQuorumLoss::Deny)]);
        bench.pass(ms * MS);
        id
    });
    // when a successor responds after 2.4 s, then both are admitted
    let ask = bench.asks.split_off(0).pop().expect("a batch is in flight");
    bench.lease_client.on_reply(bench.now, ask.session, ask.seq, Err(LeaseError::NotLeader));
    bench.lease_client.on_leader_change(bench.now);
    bench.collect();
    bench.answer(MS);
    assert_eq!(bench.admitted(), ids);
}

#[test]
fn a_late_reply_is_void_and_its_grant_is_never_spent() {
    // given a batch that the leader applied
    let mut bench = Bench::new(limit(1, 5));
    bench.admit(&[charge(1, 1, limit(1, 5), OnQuorumLoss::Deny)]);
    let ask = bench.asks.remove(0);
    let reply = bench.leader.apply(&ask, bench.now).expect("it is the first");
    // when its reply arrives after the batch has timed out
    bench.pass(2 * SECOND);
    bench.lease_client.on_reply(bench.now, ask.session, ask.seq, Ok(reply));
    bench.collect();
    // then nothing is held
    assert!(bench.entries.values().all(|entry| entry.cell.held().total() == 0));
}

#[test]
fn a_local_share_opens_only_after_a_failover_of_silence() {
    // given a quota with a local share: 10 per second for one gateway
    let mut bench = Bench::new(limit(10, 10));
    let one = charge(1, 1, limit(10, 10), OnQuorumLoss::LocalShare);
    // when no leader responds, and requests arrive before and after the longest failover
    bench.admit(std::slice::from_ref(&one));
    bench.pass(2 * SECOND);
    let before = bench.admitted().len();
    bench.pass(SECOND);
    bench.admit(&[one]);
    // then both are admitted, but only after that time
    assert_eq!((before, bench.admitted().len()), (0, 2));
}

/// A lease client with a lease of some tokens, whose drain has begun.
fn draining() -> Bench {
    let mut bench = Bench::new(limit(1, 9));
    bench.admit(&[charge(1, 1, limit(1, 9), OnQuorumLoss::Deny)]);
    bench.answer(MS);
    let _ = bench.admitted();
    bench.lease_client.drain(bench.now);
    bench.collect();
    bench
}

#[test]
fn a_drained_lease_client_holds_nothing() {
    // given a lease that is being returned
    let mut bench = draining();
    // when the leader responds
    while !bench.asks.is_empty() {
        bench.answer(MS);
    }
    // then its leases are returned, and it reports that
    assert!(bench.drained);
    assert!(bench.entries.values().all(|entry| entry.cell.held().total() == 0));
}

#[test]
fn a_drain_ends_if_the_ledger_has_no_bucket_for_a_lease() {
    for (unknown, full) in [(true, false), (false, true)] {
        // given a lease that is being returned
        let mut bench = draining();
        let ask = bench.asks.remove(0);
        let lid = ask.items[0].lid;
        assert!(lid.is_some());
        // when its quota was removed, or the ledger has no room for its key
        let mut reply = bench.leader.apply(&ask, bench.now).expect("it is the latest batch");
        reply.items[0] = Granted { keep: false, lid, ttl_ns: 0, unknown, full, ..reply.items[0] };
        bench.lease_client.on_reply(bench.now, ask.session, ask.seq, Ok(reply));
        bench.collect();
        // then it is not returned again
        assert!(bench.drained && bench.asks.is_empty(), "{:?}", bench.asks);
    }
}

#[test]
fn requests_beyond_the_waiter_cap_are_rejected() {
    // given as many waiting requests as allowed
    let mut bench = Bench::new(limit(1, 1));
    let one = charge(1, 1, limit(1, 1), OnQuorumLoss::Deny);
    for _ in 0..100 {
        bench.admit(std::slice::from_ref(&one));
    }
    // when one more comes
    bench.admit(&[one]);
    // then it is rejected at once
    assert_matches!(bench.verdicts[..], [(_, Verdict::Overloaded)]);
}

/// What the network does with a batch.
#[derive(Clone, Copy, Debug)]
enum Delivery {
    Delivered,
    LosesAsk,
    LosesReply,
    Late,
    Duplicated,
    NotLeader,
}

fn delivery() -> impl Strategy<Value = Delivery> {
    use Delivery::{Delivered, Duplicated, Late, LosesAsk, LosesReply, NotLeader};
    prop::sample::select(vec![
        Delivered, Delivered, Delivered, Delivered, LosesAsk, LosesReply, Late, Duplicated, NotLeader,
    ])
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 1000,
        failure_persistence: None,
        max_shrink_iters: 30,
        ..ProptestConfig::default()
    })]

    #[test]
    fn no_network_fault_admits_more_than_the_perfect_bucket(
        tokens in 1u64..50, burst in 1u64..20,
        steps in prop::collection::vec((0u64..60, 0usize..4, 1u32..3, delivery()), 1..200),
    ) {
        // given one gateway with a limit, and an unreliable network
        let limit = limit(tokens, burst);
        let mut bench = Bench::new(limit);
        let mut perfect = PerfectBucket::full(limit, 0);
        let mut costs = std::collections::BTreeMap::new();
        let mut late: Vec<(LeaseRequest, Option<state::lease::LeaseResponse>)> = Vec::new();

        for (ms, requests, cost, delivery) in steps {
            bench.pass(ms * MS);

            // when requests come, and batches are sent
            let one = charge(1, cost.min(burst as u32), limit, OnQuorumLoss::Deny);
            for _ in 0..requests {
                costs.insert(bench.admit(std::slice::from_ref(&one)), one.cost);
            }
            prop_assert!(bench.asks.len() <= 1 || bench.asks.windows(2).all(|w| w[0].seq < w[1].seq));
            while bench.asks.len() > 1 {
                late.push((bench.asks.remove(0), None));
            }

            match (delivery, bench.asks.is_empty()) {
                (_, true) => {}
                (Delivery::Delivered, _) => bench.answer(ms / 9 * MS),
                (Delivery::LosesAsk, _) => late.push((bench.asks.remove(0), None)),
                (Delivery::LosesReply, _) => {
                    let ask = bench.asks.remove(0);
                    bench.leader.apply(&ask, bench.now);
                }
                (Delivery::Late, _) => {
                    let ask = bench.asks.remove(0);
                    let reply = bench.leader.apply(&ask, bench.now);
                    late.push((ask, reply));
                }
                (Delivery::Duplicated, _) => {
                    let ask = bench.asks[0].clone();
                    bench.answer(0);
                    prop_assert!(bench.leader.apply(&ask, bench.now).is_none());
                }
                (Delivery::NotLeader, _) => {
                    let ask = bench.asks.remove(0);
                    bench.lease_client.on_reply(bench.now, ask.session, ask.seq, Err(LeaseError::NotLeader));
                    bench.collect();
                }
            }

            if late.len() > 2 {
                let (ask, reply) = late.remove(0);
                let reply = reply.or_else(|| bench.leader.apply(&ask, bench.now));
                let reply = reply.ok_or(LeaseError::Unreachable);
                bench.lease_client.on_reply(bench.now, ask.session, ask.seq, reply);
                bench.collect();
            }

            // then all that was admitted fits one perfect bucket
            let spent: u64 = bench.verdicts.drain(..).map(|(id, verdict)| match verdict {
                Verdict::Ready(hold, _) => {
                    u64::from(u32::from(hold.commit(bench.now, |_| {}).is_some()) * costs[&id])
                }
                _ => 0,
            }).sum();
            let left = perfect.spend(bench.now.0, spent);
            prop_assert!(left >= 0, "over by {} millionths of a token", -left);
        }
    }
}

#[test]
fn a_lease_expires_at_four_fifths_of_its_ttl_from_the_send() {
    // given a batch whose reply takes 40 ms
    let mut bench = Bench::new(limit(1, 3));
    let one = charge(1, 1, limit(1, 3), OnQuorumLoss::Deny);
    let sent = bench.now;
    bench.admit(std::slice::from_ref(&one));
    bench.answer(40 * MS);
    // then the deadline counts from the send
    let end = sent.plus(Duration::from_nanos(crate::testing::TTL_NS / 5 * 4));
    assert_eq!(bench.entries[&one.key].cell.deadline_ns(), end.0);
}
