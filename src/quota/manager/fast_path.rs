//! Decisions that need no message: from rate shares and leases, from draws, and from cached rejections.

use std::sync::Arc;

use smallvec::SmallVec;
use world::BootNs;

use super::{LateCosts, QuotaManager, over};
use crate::entry::{Counts, Entry};
use crate::reservation::Reservation;
use crate::rule::{Admission, Charge, ChargeIndexes, QuotaError, QuotaStatuses, Violation};

/// One charge of a request, and what this node has of its key.
struct ChargedKey<'a> {
    charge: &'a Charge,
    entry: Option<&'a Arc<Entry>>,
    uses_share: bool,
}

impl QuotaManager {
    /// Rejects a request if a cached rejection applies to it. Spends nothing.
    pub fn cached_rejection(&self, charges: &[Charge]) -> Option<QuotaError> {
        self.find_cached_rejection(charges, Counts::rejected)
    }

    pub(super) fn find_cached_rejection(
        &self,
        charges: &[Charge],
        rejected: fn(&Counts),
    ) -> Option<QuotaError> {
        let entries = self.shared.entries.pin();
        let found = charges.iter().filter_map(|charge| Some((charge, &**entries.get(&charge.key)?)));
        self.reject(found, self.shared.world.clock.boot(), rejected)
    }

    /// The hot path: no mailbox, and if rate shares and leases have all tokens, no exclusive lock and one clock read. `None` if the
    /// request has to wait.
    ///
    /// - `rejected`: the counter of rejections.
    pub(super) fn try_fast_path(
        &self,
        charges: &[Charge],
        rejected: fn(&Counts),
    ) -> Option<Result<Admission, QuotaError>> {
        let entries = self.shared.entries.pin();
        let mut keys: SmallVec<[ChargedKey<'_>; 4]> = SmallVec::new();
        for charge in charges {
            let entry = entries.get(&charge.key);
            let uses_share =
                entry.is_some_and(|entry| entry.share.is_open() && entry.may_pay_unleased(charge));
            keys.push(ChargedKey { charge, entry, uses_share });
        }
        if !keys.iter().any(|key| key.uses_share) {
            return self.pay(charges, &keys, None, rejected);
        }
        let valid_until = self.limits_valid_until();
        let decision = self.pay(charges, &keys, valid_until, rejected);
        if decision.is_some() {
            return decision;
        }
        // Only the clock shows that a share is empty, and a lease must be reserved before the clock is read.
        let now = self.shared.world.clock.boot();
        for key in &mut keys {
            key.uses_share &= key.entry.is_some_and(|entry| entry.share.has(key.charge.cost, now));
        }
        self.pay(charges, &keys, valid_until.filter(|until| now < *until), rejected)
    }

    /// Until when draws and rate shares belong to the effective limits. `None` if the actor has to process new limits first.
    fn limits_valid_until(&self) -> Option<BootNs> {
        // Read the view lease first: it must not belong to a later view than the limits do.
        let until = self.shared.ledger.view_lease()?;
        Arc::ptr_eq(&self.shared.views.borrow().amounts, &self.shared.limits.load()).then_some(until)
    }

    /// - `valid_until`: from [`QuotaManager::limits_valid_until`]. Without it, no rate share is used.
    fn pay(
        &self,
        charges: &[Charge],
        keys: &[ChargedKey<'_>],
        valid_until: Option<BootNs>,
        rejected: fn(&Counts),
    ) -> Option<Result<Admission, QuotaError>> {
        let mut hold: Reservation<&Entry> = Reservation::default();
        let mut lacking = ChargeIndexes::new();
        let mut allowed = ChargeIndexes::new();
        let mut must_wait = false;
        for (index, &ChargedKey { charge, entry, uses_share }) in keys.iter().enumerate() {
            if uses_share && let Some((entry, until)) = entry.zip(valid_until) {
                hold.defer_to_rate_share(entry, charge.cost);
                hold.allow(index, until);
                allowed.push(index);
                continue;
            }
            must_wait |= entry.is_some_and(|entry| entry.has_waiters());
            let is_reserved = match entry {
                Some(entry) if !must_wait && charge.is_late => hold.reserve_late(index, entry, charge),
                Some(entry) if !must_wait => hold.reserve(index, &**entry, charge.cost),
                _ => false,
            };
            if !is_reserved {
                lacking.push(index);
            }
        }

        if !lacking.is_empty() {
            let known =
                || lacking.iter().filter_map(|index| Some((keys[*index].charge, &**keys[*index].entry?)));
            if known().next().is_some()
                && let Some(error) = self.reject(known(), self.shared.world.clock.boot(), rejected)
            {
                return Some(Err(error));
            }
            if must_wait {
                return None;
            }
            let until = valid_until.or_else(|| self.limits_valid_until())?;
            lacking.iter().for_each(|index| hold.allow(*index, until));
            return self.admit_with_draws(charges, &lacking, hold, &|index| keys[index].entry).map(Ok);
        }

        // After the last reservation: the instant of the admission.
        let at = self.shared.world.clock.boot();
        let late = LateCosts::of(self, hold.commit(at, |index| self.wake(keys[index].charge.key))?);
        let mut statuses = QuotaStatuses::new();
        for ChargedKey { charge, entry, .. } in keys {
            self.shared.counts_of(&charge.quota).admitted();
            let entry = entry.expect("a key without an entry lacks tokens");
            statuses.push(entry.status(charge, &self.shared.draws, at).after_paying(charge.cost));
        }
        Some(Ok(Admission { at, statuses, shared: ChargeIndexes::new(), allowed, late }))
    }

    /// Applies the cached rejections of these keys, and counts those that apply.
    fn reject<'a>(
        &self,
        keys: impl Iterator<Item = (&'a Charge, &'a Entry)>,
        now: BootNs,
        rejected: fn(&Counts),
    ) -> Option<QuotaError> {
        let violated = keys.filter_map(|(charge, entry)| {
            let retry_after = entry.cached_retry_after(charge.cost, now)?;
            entry.missed(charge.cost, now);
            // After a rename, the entry still has the counters of the previous name.
            rejected(charge.quota.counts.0.get().unwrap_or(&entry.counts));
            Some(Violation {
                status: entry.status(charge, &self.shared.draws, now).after_rejecting(charge),
                retry_after,
            })
        });
        let violated: Vec<Violation> = violated.collect();
        (!violated.is_empty()).then(|| over(violated))
    }
}
