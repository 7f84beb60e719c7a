//! The handle and the actor. The protocol itself is tested in `state::holder`.

use futures_util::FutureExt;
use state::holder::Settlement;
use state::key::{KeyValues, key};
use tokio::task::spawn_blocking;
use tokio::time::sleep;
use world::testing::TestWorld;

use super::testing::TestLedger;
use super::*;

const SECRET: [u8; 16] = [7; 16];

const ONE_USED: Settlement<'_> = Settlement { used: 1, lost: 0, waived: 0, model: None };

struct Fixture {
    ledger: TestLedger,
    manager: AccountManager,
    charge: AccountCharge,
}

impl Fixture {
    /// A quota keyed by tenant, with these further keys.
    async fn new(keys: &str) -> Self {
        let text = format!("{{upstreams: {{}}, routes: [], quotas: {{q: {{key: tenant, {keys}}}}}}}");
        let configuration = config::gateway::parse(&text).expect("a valid configuration").value;
        let quota = &configuration.quotas[0];
        let key = key(&SECRET, quota, &KeyValues { tenant: Some("acme"), ..KeyValues::default() });
        let charge =
            AccountCharge { rule: Arc::new(AccountRule::compile(quota)), key, overflow: None, amount: 1 };
        let ledger = TestLedger::start(TestWorld::new().world(), &configuration, SECRET).await;
        Self { manager: ledger.manager(), ledger, charge }
    }

    async fn reserve(&self) -> Result<AccountReservation, AccountError> {
        self.manager.reserve(None, std::slice::from_ref(&self.charge), &|_| Label::of_tenant("acme")).await
    }

    async fn admit(&self) -> AccountHold {
        self.reserve().await.expect("it fits").admit().remove(0)
    }

    fn booked(&self) -> UsageRow {
        self.ledger.accounts().current_usage(self.charge.key).expect("the quota exists")
    }
}

#[tokio::test(start_paused = true)]
async fn only_a_settled_hold_is_billed_and_exhaustion_lasts_until_the_period_ends() {
    let fixture = Fixture::new("limit: 2, period: hour").await;
    drop(fixture.reserve().await.expect("it fits"));
    drop(fixture.admit().await);
    let hold = fixture.admit().await;
    assert_eq!((hold.status().limit, hold.status().remaining), (Some(2), 0));
    hold.settle(Settlement { model: Some("small"), ..ONE_USED });

    sleep(Duration::from_secs(10)).await;
    let error = fixture.reserve().await.expect_err("the limit is reached");
    assert_eq!(
        (error.reason, error.retry_after),
        (RejectionReason::Exhausted, Some(Duration::from_secs(3590)))
    );
    let row = fixture.booked();
    assert_eq!((row.used, row.lost, row.label.tenant()), (1, 1, Some("acme")));
    assert_eq!(row.models.iter().collect::<Vec<_>>(), [("small", 1)]);
}

#[tokio::test(start_paused = true)]
async fn a_request_that_stops_waiting_holds_no_slot() {
    let fixture = Fixture::new("concurrent: 1").await;
    let first = fixture.admit().await;
    // One request is cancelled while it waits, and one after the slot was handed to it.
    assert!(fixture.reserve().now_or_never().is_none());
    let mut handed_over = Box::pin(fixture.reserve());
    assert!(handed_over.as_mut().now_or_never().is_none());
    drop(first);
    drop(handed_over);

    assert_eq!(fixture.manager.stats().waiting, 0);
    let _second = fixture.admit().await;
    assert_eq!(
        fixture.reserve().await.expect_err("the slot is in use").reason,
        RejectionReason::ConcurrencyExceeded
    );
}

#[tokio::test(start_paused = true)]
async fn a_slot_lasts_while_the_ledger_is_reachable_and_expires_without_it() {
    let fixture = Fixture::new("concurrent: 1").await;
    let hold = fixture.admit().await;
    let mut expired = hold.expired().expect("the quota denies without a quorum");
    assert!(timeout(Duration::from_secs(30), &mut expired).await.is_err());

    fixture.ledger.disconnect();
    timeout(Duration::from_millis(5100), expired).await.expect("the slot expires before the ledger frees it");
    drop(hold);
    assert_eq!(fixture.reserve().await.expect_err("there is no quorum").reason, RejectionReason::Undecided);
}

#[tokio::test(start_paused = true)]
async fn neither_an_actor_restart_nor_a_drain_loses_anything() {
    let mut fixture = Fixture::new("limit: 10000, period: month").await;
    fixture.ledger.disconnect();
    fixture.admit().await.settle(ONE_USED);
    sleep(Duration::from_secs(2)).await;
    fixture.ledger.restart_actor();
    fixture.ledger.reconnect();
    for _ in 0..99 {
        fixture.admit().await.settle(ONE_USED);
    }

    fixture.manager.drain().await;
    let row = fixture.booked();
    assert_eq!((row.used, row.lost, row.reserved, row.remaining), (100, 0, 0, Some(9900)));
    assert_eq!(fixture.reserve().await.expect_err("the node has drained").reason, RejectionReason::Undecided);
}

#[tokio::test(start_paused = true)]
async fn an_abandoned_wait_is_counted_once_with_its_duration() {
    let fixture = Fixture::new("concurrent: 1").await;
    let waits = || fixture.manager.stats().waits[&fixture.charge.rule.name].0;
    let _first = fixture.admit().await;
    let before = waits();

    assert!(timeout(Duration::from_millis(200), fixture.reserve()).await.is_err());

    assert_eq!((waits().count - before.count, waits().sum - before.sum), (1, 200_000));
}

#[tokio::test]
#[expect(clippy::disallowed_methods, reason = "the test needs real threads")]
async fn a_known_key_is_admitted_and_settled_while_the_holder_is_locked() {
    let fixture = Fixture::new("limit: 1000000, period: month").await;
    fixture.admit().await.settle(ONE_USED);
    let manager = fixture.manager.clone();
    let charges = [fixture.charge.clone()];
    let (sender, remaining) = std::sync::mpsc::channel();

    let _locked = fixture.manager.shared.state.lock();
    std::thread::spawn(move || {
        let decision = manager.try_reserve(None, &charges, &|_| Label::of_tenant("acme"));
        let hold = decision.expect("the node can draw").expect("it fits").admit().remove(0);
        let status = hold.status();
        hold.settle(ONE_USED);
        sender.send(status.remaining)
    });

    assert_eq!(remaining.recv_timeout(Duration::from_mins(1)), Ok(999_998));
}

/// Sends requests until a quota is exhausted, and voids every seventh. Returns how many were admitted.
async fn exhaust(manager: AccountManager, tenant: &'static str, charges: Vec<AccountCharge>) -> u64 {
    let mut admitted = 0;
    for is_voided in [false, false, false, false, false, false, true].into_iter().cycle().take(100_000) {
        match manager.reserve(None, &charges, &|_| Label::of_tenant(tenant)).await {
            Ok(reservation) if is_voided => drop(reservation),
            Ok(reservation) => {
                reservation.admit().into_iter().for_each(|hold| hold.settle(ONE_USED));
                admitted += 1;
            }
            Err(error) if error.reason == RejectionReason::Exhausted => break,
            // A wait can time out on a busy machine.
            Err(_) => {}
        }
    }
    admitted
}

#[tokio::test]
#[expect(clippy::disallowed_methods, reason = "the test needs real threads")]
async fn parallel_threads_are_admitted_and_billed_exactly() {
    const TENANTS: [&str; 3] = ["a", "b", "c"];
    let text = "{upstreams: {}, routes: [], quotas: {\
        own: {key: tenant, limit: 10000, period: month}, \
        shared: {key: tenant, limit: 1000000, period: month}}}";
    let configuration = config::gateway::parse(text).expect("a valid configuration").value;
    let charge = |name: &str, tenant: &str| {
        let quota = configuration.quota(name).expect("the quota exists");
        let key = key(&SECRET, quota, &KeyValues { tenant: Some(tenant), ..KeyValues::default() });
        AccountCharge { rule: Arc::new(AccountRule::compile(quota)), key, overflow: None, amount: 1 }
    };
    let shared = charge("shared", "all");
    let ledger = TestLedger::start(TestWorld::new().world(), &configuration, SECRET).await;

    // Each tenant has two threads, which name their charges in opposite orders.
    let mut threads = Vec::new();
    for tenant in TENANTS {
        let own = charge("own", tenant);
        for charges in [vec![own.clone(), shared.clone()], vec![shared.clone(), own]] {
            let manager = ledger.manager();
            let runtime = tokio::runtime::Handle::current();
            threads.push(spawn_blocking(move || runtime.block_on(exhaust(manager, tenant, charges))));
        }
    }
    let mut admitted = 0;
    for thread in threads {
        admitted += thread.await.expect("no thread panics");
    }
    ledger.manager().drain().await;

    let booked = |key: Key| {
        let row = ledger.accounts().current_usage(key).expect("the quota exists");
        (row.used, row.lost, row.reserved)
    };
    assert_eq!(admitted, 30_000);
    assert_eq!(TENANTS.map(|tenant| booked(charge("own", tenant).key)), [(10_000, 0, 0); 3]);
    assert_eq!(booked(shared.key), (30_000, 0, 0));
    let counters = ledger.manager().stats().quotas[&shared.rule.name];
    assert_eq!((counters.admitted, counters.used), (30_000, 30_000));
}

#[tokio::test(start_paused = true)]
async fn a_flush_resolves_only_when_the_ledger_has_the_usage() {
    let fixture = Fixture::new("limit: 1000000, period: month").await;
    let spend = async || {
        let hold = fixture.admit().await;
        let usage = [(hold.account().expect("it is counted"), hold.usage_location())];
        hold.settle(ONE_USED);
        usage
    };

    // It does not wait for the routine report.
    let flushed = timeout(Duration::from_millis(100), fixture.manager.flush(spend().await)).await;
    assert_eq!((flushed, fixture.booked().used), (Ok(true), 1));

    // when one cost is in a report that cannot commit, and another follows it
    fixture.ledger.disconnect();
    let mut first = fixture.manager.flush(spend().await);
    assert!(timeout(Duration::from_secs(1), &mut first).await.is_err());
    let second = fixture.manager.flush(spend().await);

    fixture.ledger.reconnect();
    assert!(second.await);
    assert_eq!(fixture.booked().used, 3);
    assert!(first.await);

    // when the holder restarts before its report
    let dropped = fixture.manager.flush(spend().await);
    fixture.manager.shared.update(|state| state.holder.restart());
    assert!(!dropped.await);
}
