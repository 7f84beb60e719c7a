//! Late costs and pending admissions, through the handle.

use super::*;

/// It refills too slowly for draws, so requests need leases.
const HOURLY: Limit = Limit { tokens: 1, per_ns: 3_600_000_000_000, burst: 100 };

fn late(cost: u32) -> [Charge; 1] {
    [Charge { cost, is_late: true, ..charge() }]
}

impl Fixture {
    async fn reserve(&self, cost: u32) -> Box<LateCosts> {
        let admission = self.quota_manager.admit(&late(cost)).await.expect("the tokens are there");
        admission.late.expect("a late cost has a guard")
    }

    /// Spends the bucket, and returns how many tokens it had.
    pub(super) async fn spend_all(&self) -> u64 {
        tokio::time::sleep(Duration::from_secs(2)).await;
        let mut tokens = 0;
        while self.quota_manager.admit(&[charge()]).await.is_ok() {
            tokens += 1;
        }
        tokens
    }

    async fn retry_after(&self, cost: u32) -> Duration {
        match self.quota_manager.admit(&late(cost)).await {
            Err(QuotaError::Exceeded { retry_after, .. }) => retry_after,
            other => panic!("expected a rejection, found {other:?}"),
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_settlement_charges_the_cost_or_else_the_reservation() {
    for (cost, left) in [(Some(0), 100), (Some(15), 85), (Some(90), 10), (None, 60)] {
        let fixture = fixture(HOURLY).await;
        fixture.reserve(40).await.settle(|_| cost);
        assert_eq!(fixture.spend_all().await, left, "{cost:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_dropped_guard_spends_the_reservation() {
    let fixture = fixture(HOURLY).await;
    drop(fixture.reserve(40).await);
    assert_eq!(fixture.spend_all().await, 60);
}

#[tokio::test(start_paused = true)]
async fn retry_after_is_short_only_while_a_refund_could_pay() {
    let fixture = fixture(HOURLY).await;
    let open = fixture.reserve(80).await;
    // The first is rejected by the leader, and the second from the cache.
    for _ in 0..2 {
        assert_eq!(fixture.retry_after(50).await, Duration::from_secs(1));
    }
    assert!(fixture.quota_manager.cached_rejection(&late(50)).is_some());
    open.settle(|_| Some(80));
    assert!(fixture.retry_after(50).await > Duration::from_hours(29));
}

#[tokio::test(start_paused = true)]
async fn an_overrun_blocks_the_key_for_at_most_one_burst() {
    // given a bucket that fills in 3 s, and an absurd cost
    let fixture = fixture(SMALL).await;
    fixture.reserve(3).await.settle(|_| Some(u64::MAX));
    // then the next 3 tokens pay the overrun
    tokio::time::sleep(Duration::from_secs(2)).await;
    assert!(fixture.retry_after(1).await >= Duration::from_secs(1));
    tokio::time::sleep(Duration::from_secs(5)).await;
    fixture.reserve(3).await;
}

#[tokio::test(start_paused = true)]
async fn draws_pay_no_late_cost_and_a_pending_admission_only_at_its_commit() {
    let fixture = drawing_fixture().await;
    let manager = &fixture.quota_manager;
    assert!(manager.admit(&late(1)).await.expect("there are tokens").unleased.is_empty());

    let charges = [Charge { key: Key { value: 2, ..charge().key }, ..charge() }];
    let pending = manager.reserve_for(None, &charges, Instant::now()).await.expect("there are tokens");
    assert_eq!(manager.status(&charges[0]).left, 64);
    assert_eq!(pending.commit().expect("the draw is unused").statuses[0].left, 63);
    assert_eq!(manager.cost_max(&charge()), 64);
}

#[tokio::test(start_paused = true)]
async fn a_dropped_pending_admission_spends_nothing() {
    let fixture = fixture(HOURLY).await;
    for is_late in [false, true] {
        let charges = [Charge { cost: 70, is_late, ..charge() }];
        drop(
            fixture
                .quota_manager
                .reserve_for(None, &charges, Instant::now())
                .await
                .expect("the tokens are there"),
        );
    }
    assert_eq!(fixture.quota_manager.stats().quotas[&charge().quota.name].admitted, 0);
    assert_eq!(fixture.spend_all().await, 100);
}

#[tokio::test(start_paused = true)]
async fn a_reservation_is_refunded_if_another_quota_rejects_the_request() {
    let fixture = fixture(HOURLY).await;
    let [reserved] = late(70);
    let [other] = charge_of_key(2);
    let charges = [reserved, Charge { cost: 101, ..other }];
    assert!(fixture.quota_manager.admit(&charges).await.is_err());
    assert_eq!(fixture.spend_all().await, 100);
}

#[tokio::test(start_paused = true)]
async fn an_open_reservation_does_not_delay_the_drain() {
    let fixture = fixture(HOURLY).await;
    let _open = fixture.reserve(40).await;
    let asked = fixture.ledger.asked.load(SeqCst);
    fixture.quota_manager.drain().await;
    assert_eq!(fixture.quota_manager.stats().tokens_held, 0);
    assert!(fixture.ledger.asked.load(SeqCst) <= asked + 2);
}

#[tokio::test(start_paused = true)]
async fn requests_queue_in_order_until_the_tokens_are_really_spent() {
    let fixture = fixture(HOURLY).await;
    let manager = &fixture.quota_manager;
    let admitted = &parking_lot::Mutex::new(Vec::new());
    // Each takes a minute and costs 15. The third would fit at once, and the last never does.
    let turns = (0..).zip([60, 70, 20, 50, 45]).map(|(second, reservation)| async move {
        tokio::time::sleep(Duration::from_secs(second)).await;
        let Ok(admission) = manager.admit_queued(None, &late(reservation), Instant::now()).await else {
            return;
        };
        admitted.lock().push(reservation);
        tokio::time::sleep(Duration::from_mins(1)).await;
        admission.late.expect("a late cost has a guard").settle(|_| Some(15));
    });

    let turns = timeout(Duration::from_mins(5), futures_util::future::join_all(turns));
    turns.await.expect("no request waits for the refill");

    assert_eq!(*admitted.lock(), [60, 70, 20, 50]);
    assert_eq!(manager.stats().quotas[&charge().quota.name].rejected, 1);
}
