//! Lets requests wait while open reservations hold the tokens of a rate limit (docs/internals/late-costs.md).
//!
//! Each key has one queue per node. Only its first request tries again, so a long queue costs the leader no
//! more than a short one.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use config::ids::TenantId;
use config::quota::Quota;
use state::ids::Key;
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep, timeout_at};
use world::BoxFuture;

use super::QuotaManager;
use crate::rule::{Admission, Charge, QuotaError};

const RETRY_INTERVAL: Duration = Duration::from_millis(200);

/// The requests of a queue get this lock in order of arrival.
type Turn = Arc<Mutex<()>>;

#[derive(Default)]
pub(super) struct Queues {
    /// With the length of each queue.
    by_key: parking_lot::Mutex<BTreeMap<Key, (usize, Turn)>>,
}

/// Dropping it leaves the queue.
struct Place<'q> {
    queues: &'q Queues,
    key: Key,
    turn: Turn,
}

impl Queues {
    fn join(&self, key: Key) -> Place<'_> {
        let mut by_key = self.by_key.lock();
        let (len, turn) = by_key.entry(key).or_default();
        *len += 1;
        Place { queues: self, key, turn: Arc::clone(turn) }
    }

    fn has(&self, key: Key) -> bool {
        self.by_key.lock().contains_key(&key)
    }
}

impl Drop for Place<'_> {
    fn drop(&mut self) {
        let mut by_key = self.queues.by_key.lock();
        match by_key.get_mut(&self.key) {
            Some((len @ 2.., _)) => *len -= 1,
            _ => drop(by_key.remove(&self.key)),
        }
    }
}

impl QuotaManager {
    /// As [`QuotaManager::admit_for`], but waits while the refunds of open reservations could pay for the
    /// request.
    ///
    /// # Errors
    /// [`QuotaError`]; nothing was spent.
    pub fn admit_queued<'a>(
        &'a self,
        tenant: Option<&'a TenantId>,
        charges: &'a [Charge],
        received: Instant,
    ) -> BoxFuture<'a, Result<Admission, QuotaError>> {
        Box::pin(async move {
            self.queue(tenant, charges, received).await.inspect_err(|error| self.count_error(error))
        })
    }

    /// A [cached rejection](QuotaManager::cached_rejection) that no refund can end.
    pub fn lasting_rejection(&self, charges: &[Charge]) -> Option<QuotaError> {
        let error = self.find_cached_rejection(charges, |_| {})?;
        if self.charge_awaiting_refunds(&error, charges).is_some() {
            return None;
        }

        self.count_error(&error);
        Some(error)
    }

    /// Retries a request while refunds could pay for it. The outer loop waits for the request's turn in a
    /// key's queue, and the inner loop retries at the head of that queue.
    async fn queue(
        &self,
        tenant: Option<&TenantId>,
        charges: &[Charge],
        received: Instant,
    ) -> Result<Admission, QuotaError> {
        let arrival = Instant::now();
        let deadline = |charge: &Charge| arrival + charge.quota.wait.unwrap_or(Quota::QUEUE_WAIT_MAX);
        let queues = &self.shared.queues;

        // A new request joins an existing queue before its first attempt, so that it overtakes no other.
        let mut blocked = charges.iter().find(|charge| queues.has(charge.key));
        loop {
            let permit;
            // Both guards last until the request is decided, or moves to the queue of another key.
            let place;
            let _turn;
            if let Some(charge) = blocked {
                permit = self.shared.waiters.try_acquire(tenant, charge).ok_or(QuotaError::Overloaded)?;
                place = queues.join(charge.key);
                // A request that times out here still makes one attempt.
                _turn = timeout_at(deadline(charge), place.turn.lock()).await.ok();
                // Each attempt takes a permit of its own.
                drop(permit);
            }

            loop {
                let error = match self.attempt(tenant, charges, received).await {
                    Ok(admission) => return Ok(admission),
                    Err(error) => error,
                };
                let Some(charge) = self.charge_awaiting_refunds(&error, charges) else { return Err(error) };
                if Instant::now() >= deadline(charge) {
                    return Err(error);
                }
                drop(error);

                // A request that is in no queue yet joins one at once.
                let Some(previous) = blocked.replace(charge) else { break };
                sleep(RETRY_INTERVAL).await;
                if charge.key != previous.key {
                    break;
                }
            }
        }
    }

    /// Like [`QuotaManager::admit_for`], but counts no rejection, because the request may try again.
    async fn attempt(
        &self,
        tenant: Option<&TenantId>,
        charges: &[Charge],
        received: Instant,
    ) -> Result<Admission, QuotaError> {
        match self.try_fast_path(charges, None, |_| {}) {
            Some(decision) => decision,
            None => self.wait(tenant, charges, received).await,
        }
    }

    /// The first charge that `error` has rejected, if refunds could pay for every rejected charge: each has a
    /// late cost, and lacks only tokens that are leased but not spent.
    fn charge_awaiting_refunds<'c>(&self, error: &QuotaError, charges: &'c [Charge]) -> Option<&'c Charge> {
        let QuotaError::Exceeded { violated, .. } = error else { return None };
        let now = self.shared.world.clock.boot();

        let mut first = None;
        for violation in violated {
            let limit_id = violation.status.quota.limit_id;
            let charge = charges.iter().find(|charge| charge.is_late && charge.key.limit == limit_id)?;
            let unspent = self.shared.ledger.unspent_tokens(charge.key, now)?;
            if unspent < u64::from(charge.cost) {
                return None;
            }
            first = first.or(Some(charge));
        }
        first
    }
}
