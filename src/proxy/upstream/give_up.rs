//! What happens to a request whose client gives up before the response head: it disconnects, its deadline
//! expires, or its upload uses up the route's timeout.
//!
//! The client pays for such a request, unless the endpoint hangs. `endpoints/hang.rs` decides that.

use std::future::poll_fn;
use std::sync::Arc;
use std::time::Duration;

use message::body::RequestEnd;
use message::deadline::Deadline;
use message::failure_cause::Cause;
use telemetry::exchange::{Attempts, Exchange, Handover};
use tokio::runtime::Handle;
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::{Instant, sleep, timeout_at};
use world::Clock;

use super::attempt::AttemptContext;
use super::endpoints::{Address, GiveUp, Operation, Witness};
use super::pool::PooledConnection;
use crate::detached::DetachedRequests;

/// How often a task looks for new evidence. Polling keeps all notifications out of the path of a response.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The client's part in a request.
#[derive(Debug, Default)]
pub struct ClientTerms {
    /// The body as the client sends it, even if the gateway buffers it first.
    pub upload: RequestEnd,
    /// The client's own deadline, if the upstream receives it.
    pub deadline: Option<Deadline>,
    pub follow_up: FollowUp,
}

/// What the gateway does when the client gives up.
#[derive(Debug, Default)]
pub enum FollowUp {
    /// It cancels the request, and settles it at once.
    #[default]
    Cancel,
    /// If the endpoint may hang, it settles the request's fixed cost once that is known.
    CheckForHang(Arc<DetachedRequests>),
    /// It waits for the response, which has a late cost or may purge the cache. The client cannot shorten that wait.
    Finish,
}

/// A request that is waiting for its response head.
pub(super) struct SentRequest {
    pub connection: Box<PooledConnection>,
    pub since: Instant,
    /// Set if it was sent as a witness, without the client's deadline.
    pub claim: Option<Box<WitnessClaim>>,
}

/// Guards the wait for a response head. If it is dropped unfinished, the client has disconnected.
pub(super) struct ResponseWait<'w> {
    pub context: &'w AttemptContext<'w>,
    pub attempts: &'w mut Attempts,
    pub sent: Option<SentRequest>,
}

impl ResponseWait<'_> {
    /// Ends the wait without recording a disconnect.
    #[inline]
    pub(super) fn finish(mut self) -> SentRequest {
        let sent = self.sent.take().expect("only this function and `drop` take the request");
        // Nothing is left to drop, and every request would pay for the call.
        std::mem::forget(self);
        sent
    }
}

impl Drop for ResponseWait<'_> {
    #[inline]
    fn drop(&mut self) {
        if let Some(sent) = self.sent.take()
            && !self.context.is_race_over()
            && !std::thread::panicking()
        {
            self.context.give_up(sent, self.attempts);
        }
    }
}

/// The right to be an endpoint's witness, until it is dropped.
pub(super) struct WitnessClaim {
    address: Arc<Address>,
    operation: Operation,
    witness: Witness,
    _permit: OwnedSemaphorePermit,
}

impl Drop for WitnessClaim {
    fn drop(&mut self) {
        self.address.with_suspect(self.operation, |detector| detector.release_witness(self.witness));
    }
}

impl AttemptContext<'_> {
    /// A service that knows the client's deadline cancels the request then, which shows nothing. So an
    /// endpoint that may hang gets one request at a time without that deadline.
    #[inline]
    pub(super) fn witness_without_deadline(
        &self,
        connection: &PooledConnection,
    ) -> Option<Box<WitnessClaim>> {
        let ClientTerms { deadline: Some(_), follow_up: FollowUp::CheckForHang(_), .. } = self.client else {
            return None;
        };
        self.claim_witness(connection, false)
    }

    /// The client has given up on a request that is still open.
    #[cold]
    pub(super) fn give_up(&self, sent: SentRequest, attempts: &mut Attempts) {
        if !self.record_give_up(&sent, attempts) {
            return;
        }

        let SentRequest { connection, since, claim } = sent;
        let has_deadline = self.client.deadline.is_some();
        let Some(claim) = claim.or_else(|| self.claim_witness(&connection, has_deadline)) else {
            return;
        };
        let uploaded_at = since + self.end.waits().total(Instant::now());
        let deadline = Deadline::after(uploaded_at, self.route_timeout());
        if let Ok(runtime) = Handle::try_current() {
            runtime.spawn(observe_witness(connection, claim, deadline, Arc::clone(self.pool.clock())));
        }
    }

    /// Records the cause of a failure that the client may have caused, or arranges for a later decision.
    /// Returns whether the endpoint needs a witness.
    #[cold]
    pub(super) fn record_give_up(&self, sent: &SentRequest, attempts: &mut Attempts) -> bool {
        let address = sent.connection.address();
        let waited = sent.since.elapsed();
        let give_up = GiveUp { at: self.pool.now(), waited, timeout: self.route_timeout() };
        let operation = Operation::of(self.head.request);
        let has_hung = address.with_suspect(operation, |detector| detector.has_hung(&give_up)) == Some(true);
        attempts.cause = Some(if has_hung { Cause::Upstream } else { Cause::Client });

        // An endpoint need not respond to an incomplete request.
        if self.end.result() != Some(Ok(())) {
            return false;
        }
        sent.connection.on_client_abort(waited);

        let FollowUp::CheckForHang(detached) = &self.client.follow_up else { return false };
        let is_overdue = address.is_overdue(waited);
        address.suspect(operation);
        let may_hang =
            address.with_suspect(operation, |it| it.on_give_up(&give_up, is_overdue)) == Some(true);
        if may_hang && !has_hung {
            let clock = Arc::clone(self.pool.clock());
            let check = HangCheck { address: Arc::clone(address), operation, give_up, clock };
            let detached = Arc::clone(detached);
            let owner = self.owner.clone();
            let hand_over = move |exchange| detached.spawn(&owner, check.end_exchange(exchange));
            attempts.handover = Some(Handover::new(hand_over));
        }
        may_hang
    }

    fn claim_witness(&self, connection: &PooledConnection, has_deadline: bool) -> Option<Box<WitnessClaim>> {
        let address = connection.address();
        let permit = connection.witness_permit()?;
        let operation = Operation::of(self.head.request);
        let witness = Witness { since: self.pool.now(), timeout: self.route_timeout(), has_deadline };
        let is_claimed = address.with_suspect(operation, |detector| detector.claim_witness(witness))?;
        is_claimed.then(|| {
            Box::new(WitnessClaim { address: Arc::clone(address), operation, witness, _permit: permit })
        })
    }
}

/// Keeps a request open until it has shown whether the endpoint hangs, or another response has.
async fn observe_witness(
    mut connection: Box<PooledConnection>,
    claim: Box<WitnessClaim>,
    deadline: Deadline,
    clock: Arc<dyn Clock>,
) {
    let WitnessClaim { address, operation, witness, .. } = &*claim;
    while Instant::now() < deadline.at {
        let head = poll_fn(|cx| connection.poll_head(cx, drop));
        if let Ok(result) = timeout_at(deadline.at.min(Instant::now() + POLL_INTERVAL), head).await {
            // An error may be due to the client's deadline, so it shows nothing.
            if result.is_ok_and(|head| !head.is_error()) {
                address.clear_suspicion(*operation, clock.boot());
            }
            return;
        }
        if address.with_suspect(*operation, |it| it.has_responded_since(witness.since)) != Some(false) {
            return;
        }
    }

    address.with_suspect(*operation, |detector| detector.on_timeout(deadline.timeout, clock.boot()));
}

/// A request whose bill depends on whether its endpoint hangs.
struct HangCheck {
    address: Arc<Address>,
    operation: Operation,
    give_up: GiveUp,
    clock: Arc<dyn Clock>,
}

impl HangCheck {
    /// The exchange is settled when it is dropped. If that happens before the cause is known, the client pays.
    async fn end_exchange(self, mut exchange: Box<Exchange>) {
        while !exchange.is_node_draining() {
            let now = self.clock.boot();
            let cause = self.address.with_suspect(self.operation, |it| it.cause(&self.give_up, now));
            if let Some(cause) = cause.unwrap_or(Some(Cause::Client)) {
                exchange.attempts.cause = Some(cause);
                return;
            }
            sleep(POLL_INTERVAL).await;
        }
    }
}
