use std::thread;

use config::ids::QuotaName;
use config::quota::Quota;
use state::draws::DrawsChange;
use state::key::limit_id;

use super::test_ledger::TestLedger;
use super::*;

/// Its draw has 8 tokens.
const LIMIT: Limit = Limit { tokens: 100, per_ns: 60_000_000_000, burst: 100 };
const NOW: BootNs = BootNs(1);

fn quota(name: &str) -> Quota {
    Quota::new(QuotaName::parse(name).expect("a valid name"), Vec::new(), LIMIT)
}

fn key(name: &str, value: u64) -> Key {
    Key { limit: limit_id(&quota(name)), tenant: 0, value }
}

fn take(draws: &Draws, costs: &[(Key, u32)]) -> bool {
    let wanted = Vec::from_iter(costs.iter().map(|&(key, cost)| Draw {
        key,
        cost,
        lease: OwnLease::default(),
        approval: None,
    }));
    draws.lock_for(&wanted).take_each(NOW).is_some()
}

/// A node with a permit, in a cluster with the quotas `a` and `b`.
struct Fixture {
    ledger: TestLedger,
    draws: SharedDraws,
    seq: u64,
}

impl Fixture {
    fn new(keys_max: usize) -> Self {
        let mut fixture = Self {
            ledger: TestLedger::new(vec![quota("a"), quota("b")]),
            draws: Draws::shared(keys_max),
            seq: 0,
        };
        fixture.draws.reset(TestLedger::SESSION);
        let first = fixture.close();
        fixture.book(&first);
        fixture.draws.update(|shard| shard.permit_until(BootNs(2)));
        fixture
    }

    fn take(&self, costs: &[(Key, u32)]) -> bool {
        take(&self.draws, costs)
    }

    fn close(&mut self) -> DrawReport {
        self.seq += 1;
        self.draws.close_report(self.seq, NOW)
    }

    fn book(&mut self, report: &DrawReport) {
        let replica = self.ledger.book(report.clone(), NOW);
        self.draws.update(|shard| {
            shard.set_replica(Arc::clone(&replica));
            shard.booked();
        });
    }
}

#[test]
fn a_draw_is_available_again_only_when_the_replica_has_booked_it() {
    let mut fixture = Fixture::new(100);
    let key = key("a", 1);
    assert_eq!([9, 5, 4, 3].map(|cost| fixture.take(&[(key, cost)])), [false, true, false, true]);

    let report = fixture.close();
    assert!(!fixture.take(&[(key, 1)]));

    fixture.book(&report);
    assert!(fixture.take(&[(key, 8)]));
    assert_eq!(
        fixture.draws.lock(key).remaining(key, OwnLease::default(), NOW).map(Remaining::left),
        Some(84)
    );
}

#[test]
fn a_request_draws_from_all_its_keys_or_from_none() {
    let fixture = Fixture::new(100);
    assert!(!fixture.take(&[(key("a", 1), 8), (key("b", 1), 9)]));
    assert!(fixture.take(&[(key("a", 1), 8), (key("b", 1), 8)]));
}

#[test]
fn nothing_is_drawn_after_the_deadline() {
    let fixture = Fixture::new(100);
    let key = key("a", 1);
    assert_eq!([1, 2].map(|now| fixture.draws.lock(key).can_take(key, 1, BootNs(now))), [true, false]);
}

#[test]
fn a_constraint_is_synced_only_by_the_report_with_the_last_earlier_draw() {
    // given more drawn keys than fit into a report, of which the last becomes constrained
    let mut fixture = Fixture::new(10_000);
    assert!((0..600).all(|value| fixture.take(&[(key("a", value), 1)])));
    let change = DrawsChange { reports: Vec::new(), constrained: vec![key("a", 599)] };
    let replica = fixture.ledger.apply(change, NOW);
    fixture.draws.update(|shard| shard.set_replica(Arc::clone(&replica)));
    assert!(!fixture.take(&[(key("a", 599), 1)]));

    // when one partial report is followed by a flush
    let reports = [(); 3].map(|()| {
        let report = fixture.close();
        fixture.book(&report);
        fixture.draws.flush();
        (report.draws.len(), report.synced.constraint)
    });

    assert_eq!(reports, [(0, 0), (512, 0), (88, 1)]);
}

#[test]
fn a_flood_of_keys_leaves_room_for_other_quotas_and_is_released_once_booked() {
    let mut fixture = Fixture::new(100);

    assert_eq!((0..200).filter(|value| fixture.take(&[(key("a", *value), 1)])).count(), 50);
    assert!(fixture.take(&[(key("b", 1), 1)]));

    fixture.draws.flush();
    let report = fixture.close();
    fixture.book(&report);
    fixture.close();
    assert!(fixture.draws.usage(|_| true, NOW).is_empty());
    assert_eq!((200..400).filter(|value| fixture.take(&[(key("a", *value), 1)])).count(), 50);
}

/// Runs `work` on four numbered threads, and adds up the results.
fn sum_of_threads(work: impl Fn(u64) -> usize + Sync) -> usize {
    let work = &work;
    thread::scope(|scope| {
        let threads = [0, 1, 2, 3].map(|number| scope.spawn(move || work(number)));
        threads.into_iter().map(|thread| thread.join().expect("no panic")).sum()
    })
}

#[test]
fn threads_that_name_keys_in_opposite_orders_spend_exactly_their_draws() {
    let draws = Fixture::new(10_000).draws;

    let admitted = sum_of_threads(|number| {
        let names = if number < 2 { ["a", "b"] } else { ["b", "a"] };
        (0..2_000_u64).filter(|round| take(&draws, &names.map(|name| (key(name, round / 4), 1)))).count()
    });

    assert_eq!(admitted, 500 * 8);
}

#[test]
fn threads_share_one_bound_on_keys() {
    let draws = Fixture::new(1_000).draws;

    let admitted = sum_of_threads(|number| {
        (0..500_u64).filter(|value| take(&draws, &[(key("a", number * 500 + value), 1)])).count()
    });

    assert_eq!(admitted, 500);
}

#[test]
fn reports_that_are_closed_while_threads_draw_have_each_token_once() {
    let mut fixture = Fixture::new(10_000);
    let draws = Arc::clone(&fixture.draws);
    let requests =
        |_: u64| (0..4_000_u64).filter(|round| take(&draws, &[(key("a", round % 200), 1)])).count();

    let mut reported = 0_u64;
    let admitted = thread::scope(|scope| {
        let workers = scope.spawn(|| sum_of_threads(requests));
        let mut is_finished = false;
        while !is_finished {
            is_finished = workers.is_finished();
            fixture.draws.flush();
            let report = fixture.close();
            reported += report.draws.iter().map(|(_, tokens)| *tokens).sum::<u64>();
            fixture.book(&report);
        }
        workers.join().expect("no panic")
    });

    assert!(admitted >= 200 * 8);
    assert_eq!(reported, admitted as u64);
}

#[test]
fn a_locked_shard_does_not_block_the_keys_of_another() {
    let draws = Fixture::new(100).draws;
    let locked = key("a", 0);
    let mut others = (1..100).map(|value| key("a", value));
    let other = others.find(|other| draws.index_of(*other) != draws.index_of(locked)).expect("another shard");

    let _shard = draws.lock(locked);

    assert_eq!(sum_of_threads(|_| usize::from(take(&draws, &[(other, 1)]))), 4);
}
