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
        fixture.draws.lock().reset(TestLedger::SESSION);
        let first = fixture.close();
        fixture.book(&first);
        fixture.draws.lock().permit_until(BootNs(2));
        fixture
    }

    fn take(&self, costs: &[(Key, u32)]) -> bool {
        let draws =
            Vec::from_iter(costs.iter().map(|&(key, cost)| Draw { key, cost, lease: OwnLease::default() }));
        self.draws.lock().take_each(&draws, NOW).is_some()
    }

    fn close(&mut self) -> DrawReport {
        self.seq += 1;
        self.draws.lock().close_report(self.seq, NOW)
    }

    fn book(&mut self, report: &DrawReport) {
        let mut draws = self.draws.lock();
        draws.set_replica(self.ledger.book(report.clone(), NOW));
        draws.booked(report);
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
    assert_eq!(fixture.draws.lock().remaining(key, OwnLease::default(), NOW).map(Remaining::left), Some(84));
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
    assert_eq!([1, 2].map(|now| fixture.draws.lock().can_take(key("a", 1), 1, BootNs(now))), [true, false]);
}

#[test]
fn a_constraint_is_synced_only_by_the_report_with_the_last_earlier_draw() {
    // given more drawn keys than fit into a report, of which the last becomes constrained
    let mut fixture = Fixture::new(10_000);
    assert!((0..600).all(|value| fixture.take(&[(key("a", value), 1)])));
    let change = DrawsChange { reports: Vec::new(), constrained: vec![key("a", 599)] };
    fixture.draws.lock().set_replica(fixture.ledger.apply(change, NOW));
    assert!(!fixture.take(&[(key("a", 599), 1)]));

    // when one partial report is followed by a flush
    let reports = [(); 3].map(|()| {
        let report = fixture.close();
        fixture.book(&report);
        fixture.draws.lock().flush();
        (report.draws.len(), report.synced.constraint)
    });

    assert_eq!(reports, [(0, 0), (512, 0), (88, 1)]);
}

#[test]
fn a_flood_of_keys_leaves_room_for_other_quotas_and_is_released_once_booked() {
    let mut fixture = Fixture::new(100);

    assert_eq!((0..200).filter(|value| fixture.take(&[(key("a", *value), 1)])).count(), 50);
    assert!(fixture.take(&[(key("b", 1), 1)]));

    fixture.draws.lock().flush();
    let report = fixture.close();
    fixture.book(&report);
    fixture.close();
    assert!(fixture.draws.lock().keys.is_empty());
}
