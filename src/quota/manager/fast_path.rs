//! Decisions that need no message: from rate shares and leases, from draws, from cached rejections, and
//! from the replica.

use std::sync::Arc;
use std::time::Duration;

use smallvec::SmallVec;
use world::BootNs;

use super::approval::ApprovedCosts;
use super::{LateCosts, QuotaManager, exceeded};
use crate::draws::Approval;
use crate::entry::{Counts, Entry};
use crate::reservation::Reservation;
use crate::rule::{Admission, Charge, ChargeIndexes, QuotaError, QuotaStatuses, Violation};

/// One charge of a request, and what this node has of its key.
struct ChargedKey<'a> {
    charge: &'a Charge,
    entry: Option<&'a Arc<Entry>>,
    uses_rate_share: bool,
    approval: Option<Approval>,
}

impl ChargedKey<'_> {
    fn with_entry(&self) -> Option<(&Charge, &Entry)> {
        Some((self.charge, self.entry?))
    }
}

impl QuotaManager {
    /// Rejects a request if a cached rejection or the replica shows that it is over its limit. Spends
    /// nothing.
    pub fn cached_rejection(&self, charges: &[Charge]) -> Option<QuotaError> {
        self.find_cached_rejection(charges, Counts::rejected)
    }

    pub(super) fn find_cached_rejection(
        &self,
        charges: &[Charge],
        count_rejection: fn(&Counts),
    ) -> Option<QuotaError> {
        let entries = self.shared.entries.pin();
        let found = charges.iter().filter_map(|charge| Some((charge, &**entries.get(&charge.key)?)));
        self.reject_from_cache(found.clone(), count_rejection)
            .or_else(|| self.reject_from_replica(found, count_rejection))
    }

    /// The hot path: no mailbox, and if rate shares and leases have all tokens, no exclusive lock and one
    /// clock read. `None` if the request has to wait.
    ///
    /// - `approved`: the costs that the leader has approved for this request.
    /// - `count_rejection`: increments the counter of rejections.
    pub(super) fn try_fast_path(
        &self,
        charges: &[Charge],
        approved: Option<&ApprovedCosts<'_>>,
        count_rejection: fn(&Counts),
    ) -> Option<Result<Admission, QuotaError>> {
        let entries = self.shared.entries.pin();
        let mut keys: SmallVec<ChargedKey<'_>, 4> = SmallVec::new();
        for charge in charges {
            let entry = entries.get(&charge.key);
            let uses_rate_share =
                entry.is_some_and(|entry| entry.rate_share.is_open() && entry.may_pay_unleased(charge));
            let approval = approved.and_then(|approved| approved.of(charge.key));
            keys.push(ChargedKey { charge, entry, uses_rate_share, approval });
        }

        let decision = self.try_pay(charges, &mut keys, count_rejection);
        if decision.is_some() {
            return decision;
        }
        self.reject_from_replica(keys.iter().filter_map(ChargedKey::with_entry), count_rejection).map(Err)
    }

    /// Pays with the keys' rate shares if they have tokens, and otherwise without them.
    #[inline]
    fn try_pay(
        &self,
        charges: &[Charge],
        keys: &mut [ChargedKey<'_>],
        count_rejection: fn(&Counts),
    ) -> Option<Result<Admission, QuotaError>> {
        if !keys.iter().any(|key| key.uses_rate_share) {
            return self.pay(charges, keys, None, count_rejection);
        }

        let valid_until = self.limits_valid_until();
        let decision = self.pay(charges, keys, valid_until, count_rejection);
        if decision.is_some() {
            return decision;
        }

        // The first attempt assumed that every rate share has tokens: only the clock shows that one is empty,
        // and leases must be reserved before the clock is read. Retry without the empty rate shares.
        let now = self.shared.world.clock.boot();
        for key in keys.iter_mut() {
            key.uses_rate_share &= key.entry.is_some_and(|entry| entry.rate_share.has(key.charge.cost, now));
        }
        self.pay(charges, keys, valid_until.filter(|until| now < *until), count_rejection)
    }

    /// Until when draws and rate shares belong to the effective limits. `None` if the actor has to process
    /// new limits first.
    pub(super) fn limits_valid_until(&self) -> Option<BootNs> {
        // Read the view lease first: it must not belong to a later view than the limits do.
        let until = self.shared.ledger.view_lease()?;
        let are_limits_applied = Arc::ptr_eq(&self.shared.views.borrow().limits, &self.shared.limits.load());
        if are_limits_applied { Some(until) } else { None }
    }

    /// Pays each charge from its key's rate share, its lease, a draw or an approval. `None` if the request has to wait.
    ///
    /// - `valid_until`: from [`QuotaManager::limits_valid_until`]. Without it, no rate share is used.
    fn pay(
        &self,
        charges: &[Charge],
        keys: &[ChargedKey<'_>],
        valid_until: Option<BootNs>,
        count_rejection: fn(&Counts),
    ) -> Option<Result<Admission, QuotaError>> {
        let mut reservation: Reservation<&Entry> = Reservation::default();
        let mut lacking = ChargeIndexes::new();
        let mut unleased = ChargeIndexes::new();
        let mut must_wait = false;
        for (index, &ChargedKey { charge, entry, uses_rate_share, approval }) in keys.iter().enumerate() {
            if approval.is_some() {
                lacking.push(index);
                continue;
            }
            if uses_rate_share
                && let Some(entry) = entry
                && let Some(until) = valid_until
            {
                reservation.defer_to_rate_share(entry, charge.cost);
                reservation.mark_unleased(index, until);
                unleased.push(index);
                continue;
            }

            // A new request must not take leased tokens ahead of those that already wait.
            must_wait |= entry.is_some_and(|entry| entry.has_waiters());
            let is_reserved = match entry {
                Some(entry) if !must_wait && charge.is_late => reservation.reserve_late(index, entry, charge),
                Some(entry) if !must_wait => reservation.reserve(index, &**entry, charge.cost),
                _ => false,
            };
            if !is_reserved {
                lacking.push(index);
            }
        }

        // Charges that neither a rate share nor a lease covers are drawn, unless the request is rejected or
        // must queue. An early return drops the reservation, which returns its tokens.
        if !lacking.is_empty() {
            if let Some(error) = self.reject_lacking(keys, &lacking, count_rejection) {
                return Some(Err(error));
            }
            if must_wait {
                return None;
            }

            let until = valid_until.or_else(|| self.limits_valid_until())?;
            for &index in &lacking {
                reservation.mark_unleased(index, until);
            }
            let payer_of = |index: usize| (keys[index].entry, keys[index].approval);
            return self.admit_with_draws(charges, &lacking, reservation, &payer_of).map(Ok);
        }

        // The clock is read after the last reservation. This is the instant of the admission.
        let at = self.shared.world.clock.boot();
        let late_costs = reservation.commit(at, |index| self.wake(keys[index].charge.key))?;
        let late = LateCosts::of(self, late_costs);

        let mut statuses = QuotaStatuses::new();
        for ChargedKey { charge, entry, .. } in keys {
            self.shared.counts_of(&charge.quota).admitted();
            let entry = entry.expect("a key without an entry lacks tokens");
            statuses.push(entry.status(charge, &self.shared.draws, at).after_paying(charge.cost));
        }
        Some(Ok(Admission { at, statuses, paid_by_local_share: ChargeIndexes::new(), unleased, late }))
    }

    /// Applies the cached rejections of the keys at the indexes `lacking`.
    #[inline]
    fn reject_lacking(
        &self,
        keys: &[ChargedKey<'_>],
        lacking: &[usize],
        count_rejection: fn(&Counts),
    ) -> Option<QuotaError> {
        // Only an entry caches a rejection, so a request without one saves the clock read.
        if lacking.iter().all(|&index| keys[index].entry.is_none()) {
            return None;
        }

        // The leader may have rejected another request just after it approved this one.
        let unapproved = lacking.iter().map(|&index| &keys[index]).filter(|key| key.approval.is_none());
        self.reject_from_cache(unapproved.filter_map(ChargedKey::with_entry), count_rejection)
    }

    fn reject_from_cache<'a>(
        &self,
        keys: impl Iterator<Item = (&'a Charge, &'a Entry)>,
        count_rejection: fn(&Counts),
    ) -> Option<QuotaError> {
        let now = self.shared.world.clock.boot();
        self.reject(keys, now, count_rejection, |charge, entry| entry.cached_retry_after(charge.cost, now))
    }

    /// Waiting requests do not count here. The actor repeats the check with them, and for new keys.
    fn reject_from_replica<'a>(
        &self,
        keys: impl Iterator<Item = (&'a Charge, &'a Entry)>,
        count_rejection: fn(&Counts),
    ) -> Option<QuotaError> {
        // Without a view lease, the limit may have been raised.
        let now = self.shared.world.clock.boot();
        if now >= self.limits_valid_until()? {
            return None;
        }

        self.reject(keys, now, count_rejection, |charge, entry| {
            entry.replica_retry_after(charge, 0, &self.shared.draws.lock(charge.key), now)
        })
    }

    /// Rejects the request for each key that has a `retry_after`, and counts that.
    fn reject<'a>(
        &self,
        keys: impl Iterator<Item = (&'a Charge, &'a Entry)>,
        now: BootNs,
        count_rejection: fn(&Counts),
        retry_after: impl Fn(&Charge, &Entry) -> Option<Duration>,
    ) -> Option<QuotaError> {
        let mut violated = Vec::new();
        for (charge, entry) in keys {
            let Some(retry_after) = retry_after(charge, entry) else { continue };

            if entry.record_rejection(charge, now) {
                self.wake(charge.key);
            }
            // After a rename, the entry still has the counters of the previous name.
            count_rejection(charge.quota.counts.0.get().unwrap_or(&entry.counts));

            let status = entry.status(charge, &self.shared.draws, now).after_rejecting(charge);
            violated.push(Violation { status, retry_after });
        }

        if violated.is_empty() { None } else { Some(exceeded(violated)) }
    }
}
