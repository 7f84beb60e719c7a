//! Lets requests wait while open reservations hold the tokens of a rate limit (docs/internals/late-costs.md).
//!
//! Each key has one queue per node. Only its first request tries again, so a long queue costs the leader no more than a short one.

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
    /// As [`QuotaManager::admit_for`], but waits while the refunds of open reservations could pay for the request.
    ///
    /// # Errors
    /// [`QuotaError`]; nothing was spent.
    pub fn admit_queued<'a>(
        &'a self,
        tenant: Option<&'a TenantId>,
        charges: &'a [Charge],
    ) -> BoxFuture<'a, Result<Admission, QuotaError>> {
        Box::pin(
            async move { self.queue(tenant, charges).await.inspect_err(|error| self.count_error(error)) },
        )
    }

    /// A [cached rejection](QuotaManager::cached_rejection) that no refund can end.
    pub fn lasting_rejection(&self, charges: &[Charge]) -> Option<QuotaError> {
        let error = self.find_cached_rejection(charges, |_| {})?;
        self.held_up(&error, charges).is_none().then_some(error).inspect(|error| self.count_error(error))
    }

    async fn queue(&self, tenant: Option<&TenantId>, charges: &[Charge]) -> Result<Admission, QuotaError> {
        let arrival = Instant::now();
        let deadline = |charge: &Charge| arrival + charge.quota.wait.unwrap_or(Quota::QUEUE_WAIT_MAX);
        let queues = &self.shared.queues;
        let mut blocked = charges.iter().find(|charge| queues.has(charge.key));
        loop {
            let permit = blocked
                .map(|charge| self.shared.waiters.try_acquire(tenant, charge).ok_or(QuotaError::Overloaded));
            let permit = permit.transpose()?;
            let place = blocked.map(|charge| queues.join(charge.key));
            let _turn = match blocked.zip(place.as_ref()) {
                Some((charge, place)) => timeout_at(deadline(charge), place.turn.lock()).await.ok(),
                None => None,
            };
            // Each attempt takes a permit of its own.
            drop(permit);
            while blocked.map(|charge| charge.key) == place.as_ref().map(|place| place.key) {
                let error = match self.attempt(tenant, charges).await {
                    Ok(admission) => return Ok(admission),
                    Err(error) => error,
                };
                let next = self.held_up(&error, charges).filter(|charge| Instant::now() < deadline(charge));
                if blocked.replace(next.ok_or(error)?).is_some() {
                    sleep(RETRY_INTERVAL).await;
                }
            }
        }
    }

    /// Counts no rejection.
    async fn attempt(&self, tenant: Option<&TenantId>, charges: &[Charge]) -> Result<Admission, QuotaError> {
        match self.try_fast_path(charges, |_| {}) {
            Some(decision) => decision,
            None => self.wait(tenant, charges).await,
        }
    }

    /// A charge that `error` has rejected, if all of those lack only tokens that are leased and not spent.
    fn held_up<'c>(&self, error: &QuotaError, charges: &'c [Charge]) -> Option<&'c Charge> {
        let QuotaError::Exceeded { violated, .. } = error else { return None };
        let now = self.shared.world.clock.boot();
        let mut held_up = None;
        for violation in violated {
            let charge =
                charges.iter().find(|it| it.is_late && it.key.limit == violation.status.quota.limit_id)?;
            if self.shared.ledger.unspent_tokens(charge.key, now)? < charge.cost.into() {
                return None;
            }
            held_up = held_up.or(Some(charge));
        }
        held_up
    }
}
