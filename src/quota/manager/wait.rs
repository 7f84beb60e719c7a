//! Requests that lack tokens: they wait for the leader's approval or the actor's verdict, and then commit the tokens themselves.

use std::sync::Arc;
use std::time::Duration;

use config::ids::TenantId;
use state::times::{FAILOVER_MAX, ns};
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout_at};
use world::{BootNs, HISTORY};

use super::actor::Msg;
use super::approval::ApprovedCosts;
use super::{LateCosts, QuotaManager, exceeded};
use crate::entry::{Counts, Entry, token_refill_time};
use crate::lease_client::{Payment, Verdict};
use crate::reservation::Reservation;
use crate::rule::{Admission, Charge, ChargeIndexes, QuotaError, Violation};

/// Attempts of a request whose lease keeps expiring between the verdict and the commit.
const ATTEMPTS_MAX: usize = 3;
/// Extra time that a request waits beyond what its quotas allow, in case the actor is busy.
const ACTOR_LATE_MAX: Duration = Duration::from_millis(500);
/// Bounds of `Retry-After` when there is no room for a key.
const RETRY_AFTER_MIN: Duration = Duration::from_secs(1);
const RETRY_AFTER_MAX: Duration = Duration::from_mins(1);

/// Tokens that are reserved or approved for a request on all its keys. Commit or drop it without waiting in
/// between.
///
/// Dropping it returns the tokens, except those of a local share.
#[derive(Debug)]
#[must_use = "the request is not admitted until this is committed"]
pub struct PendingAdmission<'a> {
    manager: &'a QuotaManager,
    charges: &'a [Charge],
    tokens: PendingTokens<'a>,
}

#[derive(Debug)]
enum PendingTokens<'a> {
    /// By the actor, except for the charges at these indexes, which are drawn at the commit.
    Reserved(Reservation<Arc<Entry>>, ChargeIndexes),
    /// The other charges are paid at the commit, like those of a new request.
    Approved(ApprovedCosts<'a>),
}

impl PendingAdmission<'_> {
    /// Whether a drop would waste tokens. Such a reservation may be kept during a wait.
    pub fn has_local_shares(&self) -> bool {
        match &self.tokens {
            PendingTokens::Reserved(reservation, _) => !reservation.paid_by_local_share().is_empty(),
            PendingTokens::Approved(_) => false,
        }
    }

    /// Admits the request. `None` if a lease has expired, a draw was used up or an approval is void since the
    /// reservation; the request can try again.
    pub fn commit(self) -> Option<Admission> {
        let Self { manager, charges, tokens } = self;
        let (reservation, to_draw) = match tokens {
            PendingTokens::Reserved(reservation, to_draw) => (reservation, to_draw),
            PendingTokens::Approved(approved) => {
                return manager.try_fast_path(charges, Some(&approved), |_| {})?.ok();
            }
        };
        if !to_draw.is_empty() {
            let entries = manager.shared.entries.pin();
            let payer_of = |index: usize| (entries.get(&charges[index].key), None);
            return manager.admit_with_draws(charges, &to_draw, reservation, &payer_of);
        }

        let paid_by_local_share = reservation.paid_by_local_share().clone();
        let unleased = reservation.unleased().clone();
        let at = manager.shared.world.clock.boot();
        // The actor has just polled these keys, so it need not be woken.
        let late_costs = reservation.commit(at, |_| {})?;
        let late = LateCosts::of(manager, late_costs);

        manager.count(charges.iter().map(|charge| &charge.quota), Counts::admitted);
        let statuses =
            charges.iter().map(|charge| manager.status(charge).after_paying(charge.cost)).collect();
        Some(Admission { at, statuses, paid_by_local_share, unleased, late })
    }
}

impl QuotaManager {
    /// Waits for tokens like [`QuotaManager::admit_for`], but leaves the admission to the caller, which can
    /// make it depend on other limits. It always sends a message, so call [`QuotaManager::try_admit`] first.
    ///
    /// # Errors
    /// [`QuotaError`]; nothing was spent.
    pub async fn reserve_for<'a>(
        &'a self,
        tenant: Option<&TenantId>,
        charges: &'a [Charge],
        received: Instant,
    ) -> Result<PendingAdmission<'a>, QuotaError> {
        let reserved = self.reserve(tenant, charges, Payment::Any, received, deadline(charges)).await;
        reserved.inspect_err(|error| self.count_error(error))
    }

    /// Waits for tokens and commits them. If a lease expires before the commit, the request queues again. The
    /// caller counts an error.
    pub(super) async fn wait(
        &self,
        tenant: Option<&TenantId>,
        charges: &[Charge],
        received: Instant,
    ) -> Result<Admission, QuotaError> {
        let deadline = deadline(charges);
        for attempt in 0..ATTEMPTS_MAX {
            // Other requests can take a draw between the verdict and the commit, but not reserved tokens.
            let payment = if attempt == 0 { Payment::Any } else { Payment::WithoutDraws };
            if let Some(admission) =
                self.reserve(tenant, charges, payment, received, deadline).await?.commit()
            {
                return Ok(admission);
            }
        }
        Err(undecided(charges, None))
    }

    /// Requests an approval or, failing that, sends the request to the actor and waits for its verdict until
    /// `deadline`.
    async fn reserve<'a>(
        &'a self,
        tenant: Option<&TenantId>,
        charges: &'a [Charge],
        payment: Payment,
        received: Instant,
        deadline: Instant,
    ) -> Result<PendingAdmission<'a>, QuotaError> {
        let pending = |tokens| PendingAdmission { manager: self, charges, tokens };
        let Some(first) = charges.first() else {
            return Ok(pending(PendingTokens::Reserved(Reservation::default(), ChargeIndexes::new())));
        };
        if payment == Payment::Any
            && let Some(approved) = self.request_approval(tenant, charges).await?
        {
            return Ok(pending(PendingTokens::Approved(approved)));
        }

        // The permit travels with the message, because a cancelled request's message stays in the mailbox.
        let permit = self.shared.waiters.try_acquire(tenant, first).ok_or(QuotaError::Overloaded)?;
        let (reply, verdict) = oneshot::channel();
        let received = BootNs(self.shared.world.clock.boot().0.saturating_sub(ns(received.elapsed())));
        let message = Msg::Admit(
            tenant.cloned(),
            charges.iter().cloned().collect(),
            payment,
            received,
            reply.into(),
            permit,
        );
        let is_sent = self.shared.actor.load_full().is_some_and(|actor| actor.cast(message).is_ok());
        if !is_sent {
            return Err(undecided(charges, None));
        }

        let Ok(Ok(verdict)) = timeout_at(deadline, verdict).await else {
            return Err(undecided(charges, None));
        };

        match verdict {
            Verdict::Ready(reservation, to_draw) => {
                Ok(pending(PendingTokens::Reserved(reservation, to_draw)))
            }
            Verdict::Over(rejected) => {
                let violation = |(index, retry_after): (usize, Duration)| Violation {
                    status: self.status(&charges[index]).after_rejecting(&charges[index]),
                    retry_after,
                };
                Err(exceeded(rejected.into_iter().map(violation).collect()))
            }
            Verdict::Undecided { indexes, .. } if indexes.is_empty() => Err(undecided(charges, None)),
            Verdict::Undecided { indexes, retry_after } => {
                Err(undecided(indexes.into_iter().map(|index| &charges[index]), retry_after))
            }
            Verdict::KeysFull(index) => {
                let status = self.status(&charges[index]);
                let retry_after = token_refill_time(status.limit).clamp(RETRY_AFTER_MIN, RETRY_AFTER_MAX);
                Err(QuotaError::KeysFull { quota: status.quota, retry_after })
            }
            Verdict::Overloaded => Err(QuotaError::Overloaded),
        }
    }
}

/// When a request stops waiting for the actor. The actor's own timeout starts when it reads the message,
/// which may be late.
fn deadline(charges: &[Charge]) -> Instant {
    let configured = charges.iter().filter_map(|charge| charge.quota.wait).min();
    Instant::now() + configured.unwrap_or_default().max(FAILOVER_MAX) + ACTOR_LATE_MAX
}

fn undecided<'a>(charges: impl IntoIterator<Item = &'a Charge>, retry_after: Option<Duration>) -> QuotaError {
    tracing::debug!(target: HISTORY, "requests undecided");
    let quotas = charges.into_iter().map(|charge| Arc::clone(&charge.quota)).collect();
    QuotaError::Undecided { quotas, retry_after: retry_after.unwrap_or(QuotaError::RETRY_AFTER_DEFAULT) }
}
