//! Quotas in shadow mode, through the handle.

use super::*;
use crate::{QuotaStats, WaitTimes};

fn counters(fixture: &Fixture) -> QuotaStats {
    QuotaStats { waits: WaitTimes::default(), ..fixture.quota_manager.stats().quotas[&charge().quota.name] }
}

#[tokio::test(start_paused = true)]
async fn a_shadow_quota_reports_the_requests_beyond_its_burst() {
    let fixture = fixture(SMALL).await;
    let mut rejected = Vec::new();
    for _ in 0..5 {
        rejected.push(fixture.quota_manager.admit_shadow(&[charge()], Instant::now()).await.rejected().len());
    }
    assert_eq!(rejected, [0, 0, 0, 1, 1]);
    assert_eq!(counters(&fixture), QuotaStats { admitted: 3, shadow_rejected: 2, ..QuotaStats::default() });
}

#[tokio::test(start_paused = true)]
async fn each_shadow_quota_is_decided_on_its_own() {
    let fixture = fixture(SMALL).await;
    let [other] = charge_of_key(2);
    let admission =
        fixture.quota_manager.admit_shadow(&[charge(), Charge { cost: 4, ..other }], Instant::now()).await;
    assert_eq!(admission.rejected().as_slice(), [1]);
    assert_eq!(counters(&fixture), QuotaStats { admitted: 1, shadow_rejected: 1, ..QuotaStats::default() });
}

#[tokio::test(start_paused = true)]
async fn without_a_leader_shadow_quotas_neither_delay_requests_nor_crowd_out_enforced_ones() {
    // given a leader that does not respond
    let fixture = fixture(SMALL).await;
    let manager = &fixture.quota_manager;
    fixture.ledger.silent.store(true, SeqCst);
    assert!(manager.admit_shadow(&[charge()], Instant::now()).await.rejected().is_empty());
    tokio::time::sleep(Duration::from_millis(20)).await;
    // when more shadow requests come than there are keys or permits, then none waits
    for value in 2..=200 {
        let admission = manager
            .admit_shadow(&charge_of_key(value), Instant::now())
            .now_or_never()
            .expect("it does not wait");
        assert!(admission.rejected().is_empty());
        tokio::task::yield_now().await;
    }
    // and an enforced quota still has room
    fixture.ledger.silent.store(false, SeqCst);
    manager
        .admit_for(Some(&tenant("acme")), &charge_of_key(500), Instant::now())
        .await
        .expect("the leader is back");
    // and every shadow request is counted
    tokio::time::sleep(Duration::from_secs(5)).await;
    let counters = counters(&fixture);
    assert_eq!((counters.admitted + counters.shadow_undecided, counters.undecided), (201, 0));
}

#[tokio::test(start_paused = true)]
async fn a_request_that_ends_before_its_shadow_decision_is_still_settled() {
    // given a leader that responds only after the request has ended at a cost of 15
    let fixture = fixture(Limit { tokens: 1, per_ns: 3_600_000_000_000, burst: 100 }).await;
    fixture.ledger.silent.store(true, SeqCst);
    let charges = [Charge { cost: 40, is_late: true, ..charge() }];
    fixture.quota_manager.admit_shadow(&charges, Instant::now()).await.settle(|_| Some(15));
    fixture.ledger.silent.store(false, SeqCst);
    // then the bucket is charged that cost
    assert_eq!(fixture.spend_all().await, 85);
}
