use std::assert_matches;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicUsize};

use config::quota::{Limit, OnQuorumLoss};
use futures_util::FutureExt;
use ractor::ActorProcessingErr;
use state::ids::LimitId;
use tokio::time::Instant;
use world::Clock;
use world::testing::TestWorld;

use super::*;
use crate::draws::test_ledger::TestLedger;
use crate::lease_client::Verdict;
use crate::reservation::Reservation;
use crate::testing::Leader;

mod approvals;
mod late_costs;
mod shadow;

/// A ledger with a latency of 2 ms, which can stop responding.
struct FakeLedger {
    clock: Arc<TestWorld>,
    leader: parking_lot::Mutex<Leader>,
    silent: AtomicBool,
    asked: AtomicUsize,
    /// How long a view is valid.
    view_lease: Duration,
    /// Books draws, independently of `leader`. Without it, the node gets no permit.
    draws: Option<parking_lot::Mutex<TestLedger>>,
    replicas: watch::Sender<Arc<LedgerReplica>>,
    approvals: parking_lot::Mutex<approvals::Script>,
}

struct LedgerHandle(Arc<FakeLedger>);

impl Ledger for LedgerHandle {
    fn register(&self, _: u128) -> BoxFuture<'static, Result<SessionId, LeaseError>> {
        Box::pin(async { Ok(SessionId(1)) })
    }
    fn request_leases(&self, ask: LeaseRequest) -> BoxFuture<'static, Result<LeaseResponse, LeaseError>> {
        let ledger = Arc::clone(&self.0);
        Box::pin(async move {
            ledger.asked.fetch_add(1, SeqCst);
            tokio::time::sleep(Duration::from_millis(2)).await;
            if ledger.silent.load(SeqCst) {
                std::future::pending::<()>().await;
            }
            let now = ledger.clock.boot();
            ledger.leader.lock().apply(&ask, now).ok_or(LeaseError::Unreachable)
        })
    }
    fn report_draws(&self, report: DrawReport, _: ReportPace) -> BoxFuture<'static, Result<(), LeaseError>> {
        self.0.approvals.lock().reports.push(report.clone());
        if let Some(draws) = &self.0.draws {
            self.0.replicas.send_replace(draws.lock().book(report, self.0.clock.boot()));
        }
        Box::pin(std::future::ready(Ok(())))
    }
    fn request_approval(
        &self,
        request: ApprovalRequest,
    ) -> BoxFuture<'static, Result<ApprovalReply, LeaseError>> {
        self.0.approvals.lock().reply_to(request)
    }
    fn cancel_approval(&self, _: SessionId, id: ApprovalId) {
        self.0.approvals.lock().cancelled.push(id);
    }
    fn replicas(&self) -> watch::Receiver<Arc<LedgerReplica>> {
        self.0.replicas.subscribe()
    }
    fn unspent_tokens(&self, key: Key, now: BootNs) -> Option<u64> {
        self.0.leader.lock().unspent(key, now)
    }
    fn view_lease(&self) -> Option<BootNs> {
        Some(self.0.clock.boot().plus(self.0.view_lease))
    }
}

/// A supervisor that outlives its child.
struct Supervisor;

impl Actor for Supervisor {
    type Msg = ();
    type State = ();
    type Arguments = ();
    async fn pre_start(&self, _: ActorRef<()>, (): ()) -> Result<(), ActorProcessingErr> {
        Ok(())
    }
    async fn handle_supervisor_evt(
        &self,
        _: ActorRef<()>,
        _: ractor::SupervisionEvent,
        (): &mut (),
    ) -> Result<(), ActorProcessingErr> {
        Ok(())
    }
}

struct Fixture {
    quota_manager: QuotaManager,
    ledger: Arc<FakeLedger>,
    supervisor: ActorRef<()>,
    actor: ActorCell,
    views: watch::Sender<Arc<View>>,
    _pushes: mpsc::Sender<Push>,
}

async fn fixture(limit: Limit) -> Fixture {
    fixture_with(limit, Some(TestLedger::new(vec![quota(limit)]))).await
}

async fn fixture_with(limit: Limit, draws: Option<TestLedger>) -> Fixture {
    let small = TestWorld::new();
    let world = small.world();
    let leader = parking_lot::Mutex::new(Leader::new(limit));
    let silent = AtomicBool::new(false);
    let asked = AtomicUsize::new(0);
    let view_lease = Duration::from_secs(5);
    let draws = draws.map(parking_lot::Mutex::new);
    let replicas = watch::Sender::default();
    let approvals = parking_lot::Mutex::default();
    let ledger =
        Arc::new(FakeLedger { clock: small, leader, silent, asked, view_lease, draws, replicas, approvals });

    let quotas = vec![quota(limit)];
    let document = config::gateway::GatewayConfiguration { quotas, ..Default::default() };
    let (views, seen) = watch::channel(Arc::new(View {
        configuration: Some(Arc::new(document)),
        limits: limits(limit),
        ..View::default()
    }));

    let (pushes, pushed) = mpsc::channel(4);
    let bounds = Bounds { waiters_max: 64, keys_max: 64 };
    let quota_manager =
        QuotaManager::bounded(world, Arc::new(LedgerHandle(Arc::clone(&ledger))), seen, pushed, bounds);

    let (supervisor, _) = Actor::spawn(None, Supervisor, ()).await.expect("the parent starts");
    let actor = quota_manager.start(supervisor.get_cell()).await.expect("the actor starts");
    Fixture { quota_manager, ledger, supervisor, actor, views, _pushes: pushes }
}

fn quota(limit: Limit) -> config::quota::Quota {
    let quota = serde_json::json!({
        "name": "q", "key": [], "limit": limit, "wait": null, "on_quorum_loss": "deny",
    });
    serde_json::from_value(quota).expect("it is a quota")
}

fn limit_id() -> LimitId {
    state::key::limit_id(&quota(SMALL))
}

fn limits(limit: Limit) -> Arc<EffectiveLimits> {
    Arc::new(EffectiveLimits::of(limit_id(), limit))
}

/// Its burst is too small for draws, so requests need leases.
const SMALL: Limit = Limit { tokens: 1, per_ns: 1_000_000_000, burst: 3 };

fn charge() -> Charge {
    let name = QuotaName::parse("q").expect("a valid name");
    let on_quorum_loss = OnQuorumLoss::Deny;
    let rule = QuotaRule {
        name,
        limit_id: limit_id(),
        wait: None,
        on_quorum_loss,
        limit: SMALL,
        counts: Default::default(),
    };
    Charge {
        quota: Arc::new(rule),
        key: Key { limit: limit_id(), tenant: 0, value: 1 },
        cost: 1,
        is_late: false,
    }
}

#[tokio::test(start_paused = true)]
async fn a_reported_cost_takes_the_bucket_and_at_most_one_burst_of_its_refill() {
    let fixture = fixture(Limit { per_ns: 60 * SMALL.per_ns, ..SMALL }).await;

    fixture.quota_manager.report(None, &Charge { cost: 1_000, ..charge() });

    tokio::time::sleep(Duration::from_secs(150)).await;
    assert_matches!(fixture.quota_manager.admit(&[charge()]).await, Err(QuotaError::Exceeded { .. }));
    tokio::time::sleep(Duration::from_secs(100)).await;
    fixture.quota_manager.admit(&[charge()]).await.expect("the debt is paid");
}

#[tokio::test(start_paused = true)]
async fn the_burst_is_admitted_and_not_one_more() {
    // given a burst of 3 and a rate of 1 per second
    let fixture = fixture(SMALL).await;
    let charges = [charge()];
    // when ten requests arrive at once
    let results =
        futures_util::future::join_all((0..10).map(|_| fixture.quota_manager.admit(&charges))).await;
    // then three are admitted, and the leader rejects the others
    assert_eq!(results.iter().filter(|a| a.is_ok()).count(), 3);
    let rejected = results.iter().filter(|a| matches!(a, Err(QuotaError::Exceeded { .. }))).count();
    assert_eq!(rejected, 7, "{results:?}");
    // and another one is rejected at once, without a batch
    let asked = fixture.ledger.asked.load(SeqCst);
    let again = fixture.quota_manager.admit(&charges).await;
    assert_matches!(again,
        Err(QuotaError::Exceeded { retry_after, .. }) if retry_after <= Duration::from_secs(1));
    assert_eq!(fixture.ledger.asked.load(SeqCst), asked);
    // and the counters agree
    let stats = fixture.quota_manager.stats().quotas[&charges[0].quota.name];
    assert_eq!((stats.admitted, stats.rejected, stats.undecided), (3, 8, 0));
}

/// Its draw has 5 tokens.
const LARGE: Limit = Limit { tokens: 64, per_ns: 1_000_000_000, burst: 64 };

/// A node that may draw under the limit [`LARGE`].
async fn drawing_fixture() -> Fixture {
    let fixture = fixture(LARGE).await;
    tokio::time::sleep(Duration::from_secs(10)).await;
    fixture
}

#[tokio::test(start_paused = true)]
async fn light_traffic_needs_neither_the_leader_nor_the_actor() {
    // given a node that may draw, and a request on two keys
    let fixture = drawing_fixture().await;
    let asked = fixture.ledger.asked.load(SeqCst);
    let charges = [1, 2].map(|value| Charge { key: Key { value, ..charge().key }, ..charge() });
    let admit = || fixture.quota_manager.admit(&charges).now_or_never();
    // then it is admitted at once, and is counted
    let admission = admit().expect("it does not wait").expect("there are two tokens");
    assert_eq!((admission.unleased.as_slice(), admission.statuses[1].limit), (&[0, 1][..], LARGE));
    assert_eq!(admission.statuses[0].left, LARGE.burst - 1);
    let stats = fixture.quota_manager.stats();
    assert_eq!((stats.quotas[&charges[0].quota.name].admitted, stats.cells), (2, 0));
    assert_eq!(fixture.ledger.asked.load(SeqCst), asked);
    // and the first one beyond the draw goes to the actor
    assert!((0..4).all(|_| admit().is_some()));
    assert!(admit().is_none(), "it waits");
    fixture.quota_manager.admit(&charges).await.expect("there is one more");
    assert_eq!(fixture.quota_manager.stats().cells, 2);
}

#[tokio::test(start_paused = true)]
async fn nothing_is_drawn_under_an_old_limit() {
    // given a node that may draw
    let fixture = drawing_fixture().await;
    // when the limit changes, and the actor has not seen that yet
    fixture.views.send_modify(|view| Arc::make_mut(view).limits = limits(Limit { tokens: 65, ..LARGE }));
    // then the request waits for the actor
    assert!(fixture.quota_manager.admit(&[charge()]).now_or_never().is_none());
}

#[tokio::test(start_paused = true)]
async fn requests_that_wait_for_one_key_draw_from_the_other_while_that_lasts() {
    // given eight requests with a late cost, which needs a lease, and a fixed cost on another key
    let fixture = drawing_fixture().await;
    let charges =
        [Charge { is_late: true, ..charge() }, Charge { key: Key { value: 2, ..charge().key }, ..charge() }];

    let results = futures_util::future::join_all((0..8).map(|_| fixture.quota_manager.admit(&charges))).await;

    // then all are admitted, five of them by the draw
    let admissions = results.into_iter().map(|result| result.expect("there are tokens"));
    assert_eq!(admissions.filter(|admission| admission.unleased.as_slice() == [1]).count(), 5);
}

#[tokio::test(start_paused = true)]
async fn a_silent_ledger_leaves_requests_undecided() {
    // given a ledger that does not respond
    let fixture = fixture(SMALL).await;
    fixture.ledger.silent.store(true, SeqCst);
    // when a request comes
    let result = fixture.quota_manager.admit(&[charge()]).await;
    // then it is undecided
    assert_matches!(result, Err(QuotaError::Undecided { quotas, .. }) if quotas.len() == 1);
}

#[tokio::test(start_paused = true)]
async fn tokens_refill_over_time() {
    // given a bucket that was spent, and no permit: with one, the node would reject from its replica, which
    // never sees the fake leader's leases
    let fixture = fixture_with(SMALL, None).await;
    let charges = [charge()];
    while fixture.quota_manager.admit(&charges).await.is_ok() {}
    // when three seconds pass, at one per second
    tokio::time::sleep(Duration::from_secs(3)).await;
    // then at least two and at most three more are admitted
    let mut more = 0;
    while fixture.quota_manager.admit(&charges).await.is_ok() {
        more += 1;
    }
    assert!((2..=3).contains(&more), "{more}");
}

#[tokio::test(start_paused = true)]
async fn a_restarted_actor_spends_nothing_of_its_old_leases() {
    // given a lease
    let fixture = fixture(SMALL).await;
    let charges = [charge()];
    fixture.quota_manager.admit(&charges).await.expect("three tokens are there");
    let old =
        fixture.quota_manager.shared.entries.pin().get(&charges[0].key).cloned().expect("it is published");
    // when the actor is killed and restarted
    fixture.actor.kill();
    tokio::time::sleep(Duration::from_millis(1)).await;
    fixture.quota_manager.start(fixture.supervisor.get_cell()).await.expect("the actor restarts");
    // then the old cell stays empty
    assert_eq!(old.cell.held().total(), 0);
    assert!(fixture.quota_manager.shared.entries.pin().get(&charges[0].key).is_none());
}

#[tokio::test(start_paused = true)]
async fn draining_returns_all_leases() {
    // given a lease
    let fixture = fixture(SMALL).await;
    let charges = [charge()];
    fixture.quota_manager.admit(&charges).await.expect("three tokens are there");
    // when it drains
    let started = Instant::now();
    fixture.quota_manager.drain().await;
    // then nothing is held, and it took a batch, not the longest wait
    assert_eq!(fixture.quota_manager.stats().tokens_held, 0);
    assert!(started.elapsed() < Duration::from_millis(500), "{:?}", started.elapsed());
}

#[tokio::test(start_paused = true)]
async fn cancelled_requests_hold_their_permits_until_the_actor_has_seen_them() {
    // given a quota manager with 64 permits that does not read its mailbox
    let fixture = fixture(SMALL).await;
    let charges = [charge()];
    // when requests of one quota use up its share of 32, and are cancelled
    for _ in 0..32 {
        assert!(fixture.quota_manager.admit(&charges).now_or_never().is_none(), "it waits");
    }
    // then the mailbox takes no more
    let rejected = fixture.quota_manager.admit(&charges).now_or_never();
    assert_matches!(rejected, Some(Err(QuotaError::Overloaded)));
    // and once the quota manager has seen them, their tokens are free again
    tokio::time::sleep(Duration::from_secs(2)).await;
    fixture.quota_manager.admit(&charges).await.expect("the three tokens are unspent");
}

/// An actor that replies late with expired tokens, or never.
struct SlowActor(Option<Duration>);

impl Actor for SlowActor {
    type Msg = Msg;
    type State = ();
    type Arguments = ();
    async fn pre_start(&self, _: ActorRef<Msg>, (): ()) -> Result<(), ActorProcessingErr> {
        Ok(())
    }
    async fn handle(&self, _: ActorRef<Msg>, msg: Msg, (): &mut ()) -> Result<(), ActorProcessingErr> {
        let Some(late) = self.0 else { return std::future::pending().await };
        tokio::time::sleep(late).await;
        if let Msg::Admit(_, _, _, _, reply, _) = msg {
            let mut hold = Reservation::default();
            hold.mark_unleased(0, BootNs(1));
            drop(reply.send(Verdict::Ready(hold, Default::default())));
        }
        Ok(())
    }
}

#[tokio::test(start_paused = true)]
async fn the_wait_is_bounded_however_late_the_actor_is() {
    for late in [None, Some(Duration::from_millis(2_400))] {
        let fixture = fixture(SMALL).await;
        let (slow, _) = Actor::spawn(None, SlowActor(late), ()).await.expect("it starts");
        fixture.quota_manager.shared.actor.store(Some(Arc::new(slow)));
        let started = Instant::now();
        let result = fixture.quota_manager.admit(&[charge()]).await;
        assert_matches!(result, Err(QuotaError::Undecided { .. }));
        assert!(started.elapsed() <= Duration::from_secs(3), "{:?}", started.elapsed());
    }
}

#[tokio::test(start_paused = true)]
async fn waiting_requests_are_undecided_as_soon_as_the_actor_dies() {
    // given a request that waits for a ledger that does not respond
    let fixture = fixture(SMALL).await;
    fixture.ledger.silent.store(true, SeqCst);
    let quota_manager = fixture.quota_manager.clone();
    let waiting = tokio::spawn(async move { quota_manager.admit(&[charge()]).await });
    tokio::time::sleep(Duration::from_millis(1)).await;
    let started = Instant::now();
    // when the actor is killed and restarted
    fixture.actor.kill();
    tokio::time::sleep(Duration::from_millis(1)).await;
    fixture.quota_manager.start(fixture.supervisor.get_cell()).await.expect("the actor restarts");
    // then the request is undecided at once
    let result = waiting.await.expect("no panic");
    assert_matches!(result, Err(QuotaError::Undecided { .. }));
    assert!(started.elapsed() < Duration::from_millis(10), "{:?}", started.elapsed());
}

fn tenant(name: &str) -> TenantId {
    TenantId::parse(name).expect("a tenant")
}

fn charge_of_key(value: u64) -> [Charge; 1] {
    [Charge { key: Key { limit: limit_id(), tenant: 0, value }, ..charge() }]
}

#[tokio::test(start_paused = true)]
async fn one_tenant_cannot_take_all_keys_of_a_node() {
    let fixture = fixture(SMALL).await;
    let greedy = tenant("greedy");
    let mut admitted = 0;
    for value in 1..=100 {
        admitted += usize::from(
            fixture
                .quota_manager
                .admit_for(Some(&greedy), &charge_of_key(value), Instant::now())
                .await
                .is_ok(),
        );
    }
    assert_eq!(admitted, 32);
    assert!(
        fixture
            .quota_manager
            .admit_for(Some(&tenant("acme")), &charge_of_key(500), Instant::now())
            .await
            .is_ok()
    );
    assert!(
        fixture.quota_manager.admit_for(Some(&greedy), &charge_of_key(1), Instant::now()).await.is_ok(),
        "old keys work"
    );
    // Idle keys are released, and with them the share.
    tokio::time::sleep(Duration::from_mins(1)).await;
    assert_eq!(fixture.quota_manager.key_usage(), capacity::Usage::undivided(0, 64));
}

#[tokio::test(start_paused = true)]
async fn one_tenant_cannot_take_all_waiter_permits() {
    let fixture = fixture(SMALL).await;
    let greedy = tenant("greedy");
    let flooded = charge_of_key(1);
    let flood = futures_util::future::join_all(
        (0..200).map(|_| fixture.quota_manager.admit_for(Some(&greedy), &flooded, Instant::now())),
    );
    let other = async {
        fixture.quota_manager.admit_for(Some(&tenant("acme")), &charge_of_key(2), Instant::now()).await
    };
    let (flood, other) = futures_util::future::join(flood, other).await;
    assert!(flood.iter().any(|result| matches!(result, Err(QuotaError::Overloaded))));
    assert!(other.is_ok(), "{other:?}");
    assert_eq!(fixture.quota_manager.waiter_usage().used, 0);
}
