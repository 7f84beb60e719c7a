//! What a node does with the leader's replies to requests for approvals.

use std::collections::VecDeque;

use state::approvals::{ApprovalReport, LeaderDistance, Shortage};
use state::ids::Revision;
use state::times::{APPROVAL_TIMEOUT, ns};
use tokio::time::sleep;

use super::*;

const ROUND_TRIP: Duration = Duration::from_millis(1);

/// The leader's side of approvals.
#[derive(Default)]
pub struct Script {
    /// Without one, the leader does not respond.
    replies: VecDeque<ApprovalReply>,
    requests: Vec<ApprovalRequest>,
    pub cancelled: Vec<ApprovalId>,
    pub reports: Vec<DrawReport>,
}

impl Script {
    pub fn reply_to(
        &mut self,
        request: ApprovalRequest,
    ) -> BoxFuture<'static, Result<ApprovalReply, LeaseError>> {
        self.requests.push(request);
        let Some(reply) = self.replies.pop_front() else { return Box::pin(std::future::pending()) };
        Box::pin(sleep(ROUND_TRIP).map(|()| Ok(reply)))
    }
}

impl Fixture {
    /// A node under the limit [`SMALL`], of which the leader approves one token.
    async fn with_approvals() -> Self {
        let fixture = fixture(SMALL).await;
        fixture.begin_handover();
        sleep(Duration::from_secs(10)).await;
        fixture.script().reports.clear();
        fixture
    }

    fn begin_handover(&self) {
        let ledger = self.ledger.draws.as_ref().expect("it has a ledger");
        self.ledger.replicas.send_replace(ledger.lock().begin_handover(self.ledger.clock.boot()));
    }

    fn script(&self) -> parking_lot::MutexGuard<'_, Script> {
        self.ledger.approvals.lock()
    }

    fn table(&self) -> Revision {
        self.ledger.replicas.borrow().oldest_valid_table()
    }

    fn will_approve(&self, left: u64) {
        let reply = ApprovalReply::Approved { table: self.table(), left: [(charge().key, left)].into() };
        self.script().replies.push_back(reply);
    }

    fn will_reject(&self, retry_after: Duration) {
        let shortages = [(
            charge().key,
            Shortage { available: 0, retry_after_ns: ns(retry_after), is_recently_rejected: false },
        )]
        .into();
        let reply = ApprovalReply::Rejected { table: self.table(), shortages };
        self.script().replies.push_back(reply);
    }

    fn batches(&self) -> usize {
        self.ledger.asked.load(SeqCst)
    }
}

#[tokio::test(start_paused = true)]
async fn an_approved_token_is_spent_without_the_actor_and_reported_soon() {
    let fixture = Fixture::with_approvals().await;
    fixture.will_approve(1);

    let admission = fixture.quota_manager.admit(&[charge()]).await.expect("it is approved");
    sleep(Duration::from_millis(100)).await;

    assert_eq!((admission.unleased.as_slice(), admission.statuses[0].left), (&[0][..], 1));
    assert_eq!((fixture.batches(), fixture.quota_manager.stats().cells), (0, 0));
    let script = fixture.script();
    let report = script.reports.iter().find(|report| !report.draws.is_empty()).expect("it is reported");
    assert_eq!(report.draws, [(charge().key, 1)]);
    assert_eq!(
        report.approvals,
        ApprovalReport { last: ApprovalId(1), open: Vec::new(), leader: Some(LeaderDistance::Near) }
    );
    assert_eq!(script.cancelled, []);
}

#[tokio::test(start_paused = true)]
async fn an_approval_stays_open_until_it_is_dropped_and_is_then_cancelled() {
    let fixture = Fixture::with_approvals().await;
    fixture.will_approve(1);
    let charges = [charge()];

    let pending =
        fixture.quota_manager.reserve_for(None, &charges, Instant::now()).await.expect("it is approved");
    sleep(Duration::from_secs(2)).await;
    let open = || fixture.script().reports.last().expect("it reports every second").approvals.open.clone();
    assert_eq!(open(), [(ApprovalId(1), charge().key)]);

    drop(pending);
    assert_eq!(fixture.script().cancelled, [ApprovalId(1)]);
    sleep(Duration::from_secs(2)).await;
    assert_eq!(open(), []);
}

#[tokio::test(start_paused = true)]
async fn a_handover_voids_an_approval_in_transit() {
    let fixture = Fixture::with_approvals().await;
    fixture.will_approve(1);
    let charges = [charge()];
    let mut request = Box::pin(fixture.quota_manager.admit(&charges));
    assert!((&mut request).now_or_never().is_none());

    fixture.begin_handover();
    let admission = request.await.expect("it gets a lease");

    assert!(admission.unleased.is_empty());
    assert_eq!(fixture.script().cancelled, [ApprovalId(1)]);
}

#[tokio::test(start_paused = true)]
async fn a_rejection_needs_no_batch_and_is_counted_once() {
    let fixture = Fixture::with_approvals().await;
    let wait = Duration::from_millis(700);
    fixture.will_reject(wait);

    let result = fixture.quota_manager.admit(&[charge()]).await;

    assert_matches!(result, Err(QuotaError::Exceeded { retry_after, .. }) if retry_after == wait);
    assert_eq!((fixture.batches(), fixture.script().cancelled.len()), (0, 0));
    assert_eq!(fixture.quota_manager.stats().quotas[&charge().quota.name].rejected, 1);
}

#[tokio::test(start_paused = true)]
async fn a_request_waits_once_for_a_token_that_is_about_to_be_refilled() {
    let fixture = Fixture::with_approvals().await;
    let soon = Duration::from_millis(10);
    let admit = async || fixture.quota_manager.admit(&[charge()]).await;

    fixture.will_reject(soon);
    fixture.will_approve(0);
    assert_matches!(admit().await, Ok(_));
    sleep(Duration::from_secs(1)).await;

    fixture.will_reject(soon);
    fixture.will_reject(soon);
    assert_matches!(admit().await, Err(QuotaError::Exceeded { .. }));
    sleep(soon).await;

    // The next request tells the leader of that 429.
    fixture.will_approve(0);
    assert_matches!(admit().await, Ok(_));
    let told =
        Vec::from_iter(fixture.script().requests.iter().map(|request| request.recently_rejected.len()));
    assert_eq!(told, [0, 0, 0, 0, 1]);
    assert_eq!(fixture.batches(), 0);
}

#[tokio::test(start_paused = true)]
async fn after_a_timeout_no_request_waits_for_an_approval_until_the_next_report() {
    let fixture = Fixture::with_approvals().await;
    let on_key = |value| [Charge { key: Key { value, ..charge().key }, ..charge() }];
    let start = Instant::now();

    fixture.quota_manager.admit(&on_key(1)).await.expect("it gets a lease");
    assert!(start.elapsed() < APPROVAL_TIMEOUT * 5 / 4);
    fixture.quota_manager.admit(&on_key(2)).await.expect("it gets a lease");

    assert_eq!(fixture.script().requests.len(), 1);
    assert_eq!(fixture.script().cancelled, [ApprovalId(1)]);
}

#[tokio::test(start_paused = true)]
async fn a_tenant_that_floods_requests_for_approvals_leaves_room_for_another() {
    let fixture = Fixture::with_approvals().await;
    let tenants = ["flood", "quiet"].map(|id| TenantId::parse(id).expect("a valid ID"));
    let charges =
        Vec::from_iter((1..=25).map(|value| [Charge { key: Key { value, ..charge().key }, ..charge() }]));
    let admit =
        |tenant, charges| Box::pin(fixture.quota_manager.admit_for(Some(tenant), charges, Instant::now()));

    let mut flood = Vec::from_iter(charges[1..].iter().map(|charges| admit(&tenants[0], &charges[..])));
    for request in &mut flood {
        assert!(request.now_or_never().is_none());
    }
    assert_eq!(fixture.script().requests.len(), 16);

    fixture.will_approve(1);
    let admission = admit(&tenants[1], &charges[0][..]).await.expect("it is approved");
    assert_eq!(admission.unleased.as_slice(), [0]);
}

#[tokio::test(start_paused = true)]
async fn late_and_large_costs_are_leased() {
    let fixture = Fixture::with_approvals().await;
    let other = Key { value: 2, ..charge().key };

    for charge in [Charge { is_late: true, ..charge() }, Charge { cost: 2, key: other, ..charge() }] {
        fixture.quota_manager.admit(&[charge]).await.expect("it gets a lease");
    }

    assert_eq!(fixture.script().requests, []);
}
