//! Requests the leader's approval for the few tokens that a request lacks (docs/internals/approvals.md).
//!
//! The request sends this itself, because a detour through the actor would cost two more thread switches.

use std::collections::BTreeMap;
use std::time::Duration;

use config::ids::TenantId;
use smallvec::SmallVec;
use state::approvals::{ApprovalId, ApprovalReply, ApprovalRequest, Shortage, TokensByKey};
use state::draws::ReportPace;
use state::ids::{Key, Revision, SessionId};
use state::replica::OwnLease;
use state::times::{APPROVAL_TIMEOUT, REFILL_WAIT_MAX};
use tokio::time::{sleep, timeout};
use world::{BootNs, HISTORY};

use super::actor::Msg;
use super::{QuotaManager, exceeded, limit_in};
use crate::draws::{Approval, Draw};
use crate::rejection::LeaderRejection;
use crate::rule::{Charge, QuotaError, QuotaStatus, Violation};

/// The most requests of one node that wait for an approval. Further ones wait for leases, which are batched.
pub(super) const REQUESTS_MAX: usize = 32;

/// A request for an approval. Dropping it before the approval is spent makes that void.
#[derive(Debug)]
struct OpenRequest<'a> {
    manager: &'a QuotaManager,
    session: SessionId,
    id: ApprovalId,
    keys: SmallVec<Key, 3>,
    /// The leader has responded without an approval.
    is_declined: bool,
}

impl Drop for OpenRequest<'_> {
    fn drop(&mut self) {
        let shared = &self.manager.shared;
        let mut is_unspent = false;
        for key in &self.keys {
            is_unspent |= shared.draws.lock(*key).withdraw_request(self.id, *key);
        }

        // Until the leader knows, it would reject other requests for these tokens.
        if is_unspent && !self.is_declined {
            tracing::debug!(target: HISTORY, "approvals of tokens cancelled");
            shared.ledger.cancel_approval(self.session, self.id);
        }
    }
}

/// Approved costs, which the request spends like draws.
#[derive(Debug)]
pub(super) struct ApprovedCosts<'a> {
    request: OpenRequest<'a>,
    table: Revision,
    left: TokensByKey,
}

impl ApprovedCosts<'_> {
    /// `None` if the request did not lack this key.
    pub fn of(&self, key: Key) -> Option<Approval> {
        Some(Approval { id: self.request.id, table: self.table, left: *self.left.get(&key)? })
    }
}

impl QuotaManager {
    /// Requests an approval of the charges that this node cannot pay. `None` if the request needs a lease.
    ///
    /// # Errors
    /// The leader has rejected the request. The caller counts that.
    pub(super) async fn request_approval(
        &self,
        tenant: Option<&TenantId>,
        charges: &[Charge],
    ) -> Result<Option<ApprovedCosts<'_>>, QuotaError> {
        let mut has_waited = false;
        loop {
            let Some((mut request, reply)) = self.send_approval_request(tenant, charges).await else {
                return Ok(None);
            };
            let (table, shortages) = match reply {
                ApprovalReply::Approved { table, left } => {
                    tracing::debug!(target: HISTORY, "tokens approved");
                    return Ok(Some(ApprovedCosts { request, table, left }));
                }
                ApprovalReply::Rejected { table, shortages } => (table, shortages),
                ApprovalReply::NeedsLease => {
                    request.is_declined = true;
                    return Ok(None);
                }
            };
            request.is_declined = true;
            drop(request);

            match refill_wait(charges, &shortages) {
                Some(wait) if !has_waited => sleep(wait).await,
                _ => return self.reject_by_leader(tenant, charges, table, &shortages).map_or(Ok(None), Err),
            }
            has_waited = true;
        }
    }

    /// `None` if no request was sent, or the leader did not respond in time.
    async fn send_approval_request(
        &self,
        tenant: Option<&TenantId>,
        charges: &[Charge],
    ) -> Option<(OpenRequest<'_>, ApprovalReply)> {
        let now = self.shared.world.clock.boot();
        if !self.shared.draws.approval_gate.is_open(now) || now >= self.limits_valid_until()? {
            return None;
        }
        let _permit = self.shared.approval_requests.try_acquire(tenant, charges.first()?)?;
        let (request, message) = self.open_request(charges, now)?;

        let reply = timeout(APPROVAL_TIMEOUT, self.shared.ledger.request_approval(message)).await;
        if let Ok(Ok(reply)) = reply {
            return Some((request, reply));
        }

        // The next report measures the round trip again.
        tracing::debug!(target: HISTORY, "requests for approvals failed");
        self.shared.draws.approval_gate.close();
        if self.shared.draws.hasten(ReportPace::Regular) {
            self.notify(Msg::DrawsDue);
        }
        None
    }

    /// `None` unless an approval could pay all that the request lacks.
    fn open_request(&self, charges: &[Charge], now: BootNs) -> Option<(OpenRequest<'_>, ApprovalRequest)> {
        let lacking = self.lacking_costs(charges, now)?;
        let mut message = self.shared.draws.lock_for(&lacking).request_approval(now)?;

        let keys: SmallVec<Key, 3> = lacking.iter().map(|draw| draw.key).collect();
        let entries = self.shared.entries.pin();
        for key in &keys {
            if entries.get(key).is_some_and(|entry| !entry.over_limit.waits_for_refill(&entry.limit(), now)) {
                message.recently_rejected.push(*key);
            }
        }

        let request =
            OpenRequest { manager: self, session: message.session, id: message.id, keys, is_declined: false };
        Some((request, message))
    }

    /// The charges that no lease, rate share or draw can pay. `None` if only a lease may pay one of them.
    fn lacking_costs(&self, charges: &[Charge], now: BootNs) -> Option<SmallVec<Draw, 3>> {
        let entries = self.shared.entries.pin();
        let mut lacking = SmallVec::new();
        for charge in charges {
            let Charge { key, cost, .. } = *charge;
            let entry = entries.get(&key);

            // A new request must not take tokens ahead of those that already wait.
            if entry.is_some_and(|entry| entry.has_waiters()) {
                return None;
            }
            if entry.is_some_and(|entry| entry.lacking(cost, now) == 0) {
                continue;
            }
            if !entry.map_or(!charge.is_late, |entry| entry.may_pay_unleased(charge)) {
                return None;
            }

            let has_rate_share = entry.is_some_and(|entry| entry.rate_share.has(cost, now));
            if !has_rate_share && !self.shared.draws.lock(key).can_take(key, cost, now) {
                lacking.push(Draw { key, cost, lease: OwnLease::default(), approval: None });
            }
        }
        Some(lacking)
    }

    /// Turns the leader's shortages into a rejection, and caches them. `None` if the limits may have changed since.
    fn reject_by_leader(
        &self,
        tenant: Option<&TenantId>,
        charges: &[Charge],
        table: Revision,
        shortages: &BTreeMap<Key, Shortage>,
    ) -> Option<QuotaError> {
        let now = self.shared.world.clock.boot();
        let mut violated = Vec::new();
        for charge in charges {
            let Some(shortage) = shortages.get(&charge.key) else { continue };
            let retry_after = Duration::from_nanos(shortage.retry_after_ns);

            // The actor switches the replica before it drops the rejections of a changed limit. So under this
            // lock, no outdated rejection can be cached after that.
            let draws = self.shared.draws.lock(charge.key);
            if !draws.is_current(table) {
                return None;
            }
            if let Some(entry) = self.shared.entries.pin().get(&charge.key) {
                let tokens = charge.cost.into();
                let rejection = LeaderRejection {
                    tokens,
                    available: shortage.available,
                    retry_at: now.plus(retry_after),
                };
                // The approvals behind the shortage may become void. Once they are booked, the replica rejects.
                entry.cache_rejection(rejection, now.plus(retry_after.min(ReportPace::Regular.interval())));
                if entry.record_rejection(charge, now) {
                    self.wake(charge.key);
                }
            } else if let Some(permit) = self.shared.waiters.try_acquire(tenant, charge) {
                self.notify(Msg::Rejected(tenant.cloned(), charge.clone(), permit));
            }
            drop(draws);

            let limit = limit_in(&self.shared.views.borrow(), charge);
            let status = QuotaStatus::new(charge, limit, shortage.available).after_rejecting(charge);
            violated.push(Violation { status, retry_after });
        }

        tracing::debug!(target: HISTORY, "approvals of tokens rejected");
        if violated.is_empty() { None } else { Some(exceeded(violated)) }
    }
}

/// The time until all lacking tokens are refilled, if the request may wait for that.
fn refill_wait(charges: &[Charge], shortages: &BTreeMap<Key, Shortage>) -> Option<Duration> {
    if shortages.values().any(|shortage| shortage.is_recently_rejected) {
        return None;
    }

    let wait = Duration::from_nanos(shortages.values().map(|shortage| shortage.retry_after_ns).max()?);
    let wait_max = charges.iter().filter_map(|charge| charge.quota.wait).fold(REFILL_WAIT_MAX, Duration::min);
    (wait < wait_max).then_some(wait)
}
