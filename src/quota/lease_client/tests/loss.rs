//! Tests of the local share during quorum loss.

use std::assert_matches;

use config::quorum_loss::{OutagePolicy, RateLimits};
use config::quota::Quota;
use state::key::{KeyValues, key, limit_id};
use state::outage::Outage;
use state::tenants::Tenants;

use super::*;
use crate::draws::test_ledger::TestLedger;

mod delayed;

const SHARED: OnQuorumLoss = OnQuorumLoss::LocalShare;
/// One per minute with burst 10. A fifth of that is one token per five minutes with burst 2.
const SLOW: Limit = Limit { tokens: 1, per_ns: 60 * SECOND, burst: 10 };

impl Bench {
    /// A gateway of five that has run for long enough to have a full local share.
    fn of_five(limit: Limit) -> Self {
        let mut bench = Self::new(limit);
        let quotas = [LimitId(1)].into();
        bench.lease_client.on_view(bench.now, &quotas, 5);
        bench.collect();
        bench.run_healthy(900);
        bench
    }

    /// A new process on a gateway of five, with `rate_limits: whole` and no quorum.
    fn alone_with_whole_limits() -> Self {
        let mut bench = Self::new(SLOW);
        bench.lease_client.on_view(bench.now, &[LimitId(1)].into(), 5);
        let rate_limits = RateLimits::Whole;
        let policy =
            OutagePolicy { grace: Duration::from_hours(1), has_setting: true, fails_open: true, rate_limits };
        let outage = Outage {
            age: Some(Duration::ZERO),
            is_leaderless: true,
            has_view_lease: false,
            nodes: 5,
            policy,
        };
        bench.lease_client.set_outage_rate_limits(rate_limits);
        bench.lease_client.set_outage(bench.now, Some(outage));
        bench
    }

    /// Sends 12 requests at once, and advances the time by a second. Returns how many were admitted, and the
    /// `Retry-After` in seconds of the others, which must be over their limit.
    fn exceed(&mut self, charge: &Charge) -> (usize, u64) {
        for _ in 0..12 {
            self.admit(std::slice::from_ref(charge));
        }
        self.pass(SECOND);

        let mut admitted = 0;
        let mut retry_after_s = 0;
        for verdict in self.seen() {
            match verdict {
                Verdict::Ready(..) => admitted += 1,
                Verdict::Over(rejected) => {
                    retry_after_s = rejected[0].1.as_secs() + u64::from(rejected[0].1.subsec_nanos() > 0)
                }
                other => panic!("{other:?}"),
            }
        }
        (admitted, retry_after_s)
    }

    /// Advances the time while the leader replies to everything.
    fn run_healthy(&mut self, seconds: u64) {
        let end = self.now.0 + seconds * SECOND;
        while self.now.0 < end {
            while !self.asks.is_empty() {
                self.answer(MS);
            }
            let next = self.wake.map_or(end, |at| at.0.min(end));
            self.pass(next.saturating_sub(self.now.0));
        }
    }

    /// Lets the leader recover, and reply to the newest batch.
    fn heal(&mut self) {
        while self.asks.len() > 1 {
            self.asks.remove(0);
        }
        if self.asks.is_empty() {
            self.pass(3 * SECOND);
        }
        self.run_healthy(1);
    }

    /// Verdicts since the last call.
    fn seen(&mut self) -> Vec<Verdict> {
        self.verdicts.drain(..).map(|(_, verdict)| verdict).collect()
    }
}

fn is_ready(verdicts: &[Verdict]) -> bool {
    matches!(verdicts, [Verdict::Ready(..)])
}

#[test]
fn an_idle_gateway_tries_the_leader_before_it_uses_its_share() {
    // given a gateway with a healthy leader and no traffic for minutes
    let mut bench = Bench::of_five(SLOW);
    // when a request comes
    bench.admit(&[charge(1, 1, SLOW, SHARED)]);
    // then it waits for the leader's reply
    assert!(bench.seen().is_empty());
    bench.answer(MS);
    assert!(is_ready(&bench.seen()));
    let counts = &bench.entries.values().next().expect("the key is held").counts;
    assert_eq!(counts.read().paid_by_local_share, 0);
}

#[test]
fn a_flapping_leader_refills_no_share() {
    // given a full share of two, and three outages separated by a reply, a lost session and an idle period
    let mut bench = Bench::of_five(SLOW);
    let one = charge(1, 1, SLOW, SHARED);
    let mut admitted = Vec::new();
    for round in 0..3 {
        // when the leader does not respond for longer than a failover and any lease
        bench.admit(std::slice::from_ref(&one));
        bench.pass(5 * SECOND);

        // then the share gives what it has
        for _ in 0..9 {
            bench.admit(std::slice::from_ref(&one));
        }
        admitted.push(bench.seen().iter().filter(|verdict| matches!(verdict, Verdict::Ready(..))).count());

        if round == 0 {
            let ask = bench.asks.pop().expect("it keeps sending batches");
            bench.lease_client.on_reply(bench.now, ask.session, ask.seq, Err(LeaseError::UnknownSession));
            bench.lease_client.on_registered(bench.now, 8, Ok(SessionId(2)));
            bench.collect();
        }
        bench.heal();
        bench.run_healthy(20);
    }

    // and that is two, once: a token of it takes five minutes
    assert_eq!(admitted, [2, 0, 0]);
}

#[test]
fn a_tenants_share_follows_its_own_limit_without_a_leader() {
    // given a quota with burst 50, a burst of 10 for acme, and a gateway that is cut off before it ever
    // serves acme
    let text = "
upstreams: {a: {endpoints: [\"http://a.example\"]}}
quotas: {q: {key: tenant, limit: {rate: 10/min, burst: 50}}}
tenants: {acme: {limits: {q: {rate: 10/min, burst: 10}}}}
routes: [{name: a, match: {path: /}, upstream: a, access: public}]
";
    let document = config::gateway::parse(text).unwrap_or_else(|errors| panic!("{errors:?}")).value;
    let quota = &document.quotas[0];
    let secret = [7; 16];
    let limits = EffectiveLimits::compile(&document, &Tenants::default(), &secret).expect("valid limits");
    let key = |tenant| key(&secret, quota, &KeyValues { tenant: Some(tenant), ..KeyValues::default() });
    let general = quota.limit.rate().expect("a rate limit");

    let mut bench = Bench::of_five(general);
    bench.lease_client.set_limits(bench.now, Arc::new(limits));
    bench.admit(&[charge(1, 1, general, SHARED)]);
    bench.pass(5 * SECOND);
    let _ = bench.seen();

    for (tenant, share) in [("acme", 2), ("globex", 10)] {
        // when more requests come than any share holds
        let one = Charge { key: key(tenant), ..charge(1, 1, general, SHARED) };
        for _ in 0..20 {
            bench.admit(std::slice::from_ref(&one));
        }

        // then each tenant has a fifth of its own burst
        let admitted = bench.seen().iter().filter(|verdict| matches!(verdict, Verdict::Ready(..))).count();
        assert_eq!(admitted, share, "{tenant}");
    }
}

#[test]
fn an_empty_share_responds_at_once_with_a_retry_time() {
    // given a gateway that is cut off and has spent its share
    let mut bench = Bench::of_five(SLOW);
    let one = charge(1, 1, SLOW, SHARED);
    bench.admit(std::slice::from_ref(&one));
    bench.pass(5 * SECOND);
    bench.admit(std::slice::from_ref(&one));
    bench.admit(std::slice::from_ref(&one));
    let _ = bench.seen();
    // when another request comes
    bench.admit(&[one]);
    // then it is undecided without a wait, and the next token comes within five minutes
    let seen = bench.seen();
    let [Verdict::Undecided { indexes, retry_after: Some(wait) }] = &seen[..] else { panic!("{seen:?}") };
    assert_eq!(indexes[..], [0]);
    assert!((Duration::from_secs(200)..=Duration::from_secs(300)).contains(wait), "{wait:?}");
}

#[test]
fn the_share_pays_the_requests_that_wait_when_it_opens() {
    let mut bench = Bench::of_five(SLOW);
    let one = charge(1, 1, SLOW, SHARED);
    bench.admit(std::slice::from_ref(&one));
    bench.pass(2400 * MS);
    bench.admit(&[one]);
    assert!(bench.seen().is_empty());

    bench.pass(150 * MS);

    assert_matches!(bench.seen()[..], [Verdict::Ready(..), Verdict::Ready(..)]);
}

#[test]
fn a_whole_limit_pays_only_in_an_outage() {
    let policy =
        OutagePolicy { grace: Duration::from_hours(1), has_setting: true, ..OutagePolicy::default() };
    let outage =
        Outage { age: Some(Duration::ZERO), is_leaderless: true, has_view_lease: true, nodes: 5, policy };
    for outage in [None, Some(outage)] {
        // given a request that has waited for a silent ledger for longer than a failover
        let mut bench = Bench::of_five(SLOW);
        bench.lease_client.set_outage_rate_limits(RateLimits::Whole);
        bench.admit(&[charge(1, 1, SLOW, SHARED)]);
        bench.pass(2550 * MS);
        assert!(bench.seen().is_empty());

        bench.lease_client.set_outage(bench.now, outage);
        bench.pass(SECOND);

        assert_eq!(is_ready(&bench.seen()), outage.is_some());
    }
}

#[test]
fn a_later_request_still_waits_when_the_outage_of_hung_disks_begins() {
    // given a ledger that has been silent for 2 s
    let mut bench = Bench::of_five(SLOW);
    bench.lease_client.set_outage_rate_limits(RateLimits::Whole);
    bench.admit(&[charge(1, 1, SLOW, SHARED)]);
    bench.pass(2 * SECOND);

    // when another request arrives, then only the first has timed out after 3.5 s
    bench.admit(&[charge(1, 1, SLOW, SHARED)]);
    bench.pass(1_500 * MS);
    assert_matches!(bench.seen()[..], [Verdict::Undecided { .. }]);

    // and the local share pays for the second
    let policy =
        OutagePolicy { grace: Duration::from_hours(1), has_setting: true, ..OutagePolicy::default() };
    let outage =
        Outage { age: Some(Duration::ZERO), is_leaderless: true, has_view_lease: true, nodes: 5, policy };
    bench.lease_client.set_outage(bench.now, Some(outage));
    bench.pass(SECOND);
    assert!(is_ready(&bench.seen()));
}

#[test]
fn with_quorum_loss_a_new_process_has_a_full_share_only_if_it_has_had_a_quorum() {
    for (has_had_quorum, has_setting, is_admitted) in
        [(true, true, true), (false, true, false), (true, false, false)]
    {
        let mut bench = Bench::new(SLOW);
        bench.lease_client.view_until = BootNs(has_had_quorum.into());
        let policy = OutagePolicy {
            grace: Duration::from_hours(1),
            has_setting,
            fails_open: true,
            rate_limits: RateLimits::Share,
        };
        let outage = Outage {
            age: Some(Duration::ZERO),
            is_leaderless: true,
            has_view_lease: false,
            nodes: 1,
            policy,
        };
        bench.lease_client.set_outage(bench.now, Some(outage));

        bench.admit(&[charge(1, 1, SLOW, SHARED)]);
        bench.pass(SECOND);

        assert_eq!(is_ready(&bench.seen()), is_admitted);
    }
}

#[test]
fn a_share_is_not_charged_for_what_another_quota_leaves_undecided() {
    // given two quotas, one of which has no local share, and no leader
    let mut bench = Bench::of_five(SLOW);
    let both = [charge(1, 1, SLOW, SHARED), charge(2, 1, SLOW, OnQuorumLoss::Deny)];
    bench.admit(&both);
    bench.pass(5 * SECOND);
    let _ = bench.seen();
    // when requests come for both
    for _ in 0..5 {
        bench.admit(&both);
    }
    bench.pass(5 * SECOND);
    // then none is admitted and none rejected
    let seen = bench.seen();
    assert_eq!(seen.len(), 5);
    assert!(seen.iter().all(|verdict| matches!(verdict, Verdict::Undecided { .. })), "{seen:?}");
    // and the share is whole
    for _ in 0..2 {
        bench.admit(&both[..1]);
        assert!(is_ready(&bench.seen()));
    }
}

#[test]
fn a_whole_limit_has_the_whole_burst_and_rate_and_rejects_beyond_them() {
    let mut bench = Bench::alone_with_whole_limits();
    let one = charge(1, 1, SLOW, SHARED);
    assert_eq!(bench.exceed(&one), (10, 60));

    bench.pass(199 * SECOND);

    assert_eq!(bench.exceed(&one), (3, 40));
}

#[test]
fn a_whole_limit_continues_from_the_level_of_the_replica() {
    // given a replica in which 7 of 10 tokens were spent 90 s ago
    let mut bench = Bench::alone_with_whole_limits();
    let quota = Quota::new(QuotaName::parse("q").expect("a valid name"), Vec::new(), SLOW);
    let key = Key { limit: limit_id(&quota), tenant: 0, value: 1 };
    let mut ledger = TestLedger::new(vec![quota]);
    for (seq, draws) in [(1, Vec::new()), (2, vec![(key, 7)])] {
        let synced = bench.lease_client.replica.ledger().draw_version();
        let report = DrawReport {
            session: TestLedger::SESSION,
            seq,
            synced,
            is_last: false,
            draws,
            approvals: Default::default(),
        };
        bench.lease_client.replica = ledger.book(report, bench.now);
    }
    bench.pass(90 * SECOND);
    // then 4 tokens are left, and half of the next
    assert_eq!(bench.exceed(&Charge { key, ..charge(1, 1, SLOW, SHARED) }), (4, 30));
}

#[test]
fn a_whole_limit_is_charged_the_actual_cost_of_a_reservation() {
    for (cost, admitted, retry_after_s) in [(2, 8, 59), (12, 0, 179)] {
        let mut bench = Bench::alone_with_whole_limits();
        bench.admit(&[Charge { is_late: true, ..charge(1, 9, SLOW, SHARED) }]);
        bench.pass(SECOND);
        let Some(Verdict::Ready(reservation, _)) = bench.seen().pop() else { panic!("it was not admitted") };

        for late in reservation.commit(bench.now, |_| {}).expect("a local share does not expire") {
            late.settle(Some(cost));
        }

        assert_eq!(bench.exceed(&charge(1, 1, SLOW, SHARED)), (admitted, retry_after_s));
    }
}

#[test]
fn the_remaining_count_falls_with_what_a_local_share_pays() {
    for (rate_limits, expected) in [(RateLimits::Share, [1, 0]), (RateLimits::Whole, [9, 8])] {
        let mut bench = Bench::alone_with_whole_limits();
        bench.lease_client.set_outage_rate_limits(rate_limits);
        bench.pass(900 * SECOND);
        let one = charge(1, 1, SLOW, SHARED);

        for left in expected {
            bench.admit(std::slice::from_ref(&one));
            bench.pass(500 * MS);
            let status = bench.entries[&one.key].status(&one, &bench.lease_client.draws, bench.now);
            assert_eq!(status.left, left, "{rate_limits:?}");
        }
    }
}
