//! Decisions that need no message: from leases, from this node's allowances, and from cached rejections.

use std::sync::Arc;
use std::time::Duration;

use config::quota::OnQuorumLoss;
use smallvec::SmallVec;
use state::ids::Key;
use world::BootNs;

use super::{LateCosts, QuotaManager, over, unused};
use crate::entry::{Counts, Entry};
use crate::reservation::Reservation;
use crate::rule::{Admission, Charge, ChargeIndexes, QuotaError, QuotaStatuses, Violation};

/// How long a request waits for the allowance lock before it falls back to the actor. Its thread is blocked
/// meanwhile.
const LOCK_TIMEOUT: Duration = Duration::from_micros(100);

impl QuotaManager {
    /// Rejects a request if a cached rejection applies to it. Spends nothing.
    pub fn cached_rejection(&self, charges: &[Charge]) -> Option<QuotaError> {
        let entries = self.shared.entries.pin();
        let found = charges.iter().filter_map(|charge| Some((charge, &**entries.get(&charge.key)?)));
        reject(found, self.shared.world.clock.boot(), Counts::rejected)
    }

    /// The hot path: no mailbox, and if leases have all tokens, no lock and one clock read. `None` if the
    /// request has to wait.
    ///
    /// - `rejected`: the counter of rejections.
    pub(super) fn try_fast_path(
        &self,
        charges: &[Charge],
        rejected: fn(&Counts),
    ) -> Option<Result<Admission, QuotaError>> {
        let entries = self.shared.entries.pin();
        let mut found: SmallVec<[Option<&Entry>; 4]> = SmallVec::new();
        let mut hold: Reservation<&Entry> = Reservation::default();
        let mut lacking = ChargeIndexes::new();
        let mut must_wait = false;
        for (index, charge) in charges.iter().enumerate() {
            let entry = entries.get(&charge.key);
            must_wait |= entry.is_some_and(|entry| entry.has_waiters());
            let is_reserved = match entry {
                Some(entry) if !must_wait && charge.is_late => hold.reserve_late(index, entry, charge),
                Some(entry) if !must_wait => hold.reserve(index, &**entry, charge.cost),
                _ => false,
            };
            if !is_reserved {
                lacking.push(index);
            }
            found.push(entry.map(|entry| &**entry));
        }
        if lacking.is_empty() {
            // After the last reservation: the instant of the admission.
            let at = self.shared.world.clock.boot();
            let late = LateCosts::of(self, hold.commit(at, |index| self.wake(charges[index].key))?);
            let mut statuses = QuotaStatuses::new();
            for (entry, charge) in found.iter().flatten().zip(charges) {
                entry.counts.admitted();
                statuses.push(entry.status(charge));
            }
            return Some(Ok(Admission {
                at,
                statuses,
                shared: ChargeIndexes::new(),
                allowed: lacking,
                late,
            }));
        }
        let known = || lacking.iter().filter_map(|index| Some((&charges[*index], found[*index]?)));
        if known().next().is_some()
            && let Some(error) = reject(known(), self.shared.world.clock.boot(), rejected)
        {
            return Some(Err(error));
        }
        if must_wait {
            return None;
        }
        self.allow(charges, &found, lacking, hold).map(Ok)
    }

    /// Pays from this node's allowances what its leases lack, so that tenants that use little of their limit
    /// need neither a lease nor the actor.
    fn allow(
        &self,
        charges: &[Charge],
        found: &[Option<&Entry>],
        lacking: ChargeIndexes,
        hold: Reservation<&Entry>,
    ) -> Option<Admission> {
        let mut costs: SmallVec<[(Key, u32); 4]> = SmallVec::new();
        for (entry, charge) in lacking.iter().map(|index| (found[*index], &charges[*index])) {
            // Without a quorum, the local share replaces the allowances. Only the actor knows when that is.
            if charge.quota.on_quorum_loss == OnQuorumLoss::LocalShare {
                return None;
            }
            if !entry.map_or(!charge.is_late, |entry| entry.permits_allowance(charge)) {
                return None;
            }
            costs.push((charge.key, charge.cost));
        }
        // Read the view lease first: it must not belong to a later view than the limits do.
        let view_until = self.shared.ledger.view_lease()?;
        let amounts = Arc::clone(&self.shared.views.borrow().amounts);
        let at = {
            // The actor holds this lock for longer when many limits change.
            let mut allowances = self.shared.allowances.try_lock_for(LOCK_TIMEOUT)?;
            // The actor has to process new limits first.
            if !Arc::ptr_eq(&amounts, allowances.amounts()) {
                return None;
            }
            allowances.keep_view(view_until);
            // Read after the last reservation. This is the instant of the admission, from which the allowance
            // refills.
            let now = self.shared.world.clock.boot();
            if !hold.is_alive(now) || !allowances.take_each(&costs, now) {
                return None;
            }
            now
        };
        let late = LateCosts::of(self, hold.commit(at, |index| self.wake(charges[index].key))?);
        for (entry, charge) in lacking.iter().map(|index| (found[*index], &charges[*index])) {
            if entry.is_some_and(|entry| entry.was_allowed(charge.cost, at)) {
                self.wake(charge.key);
            }
        }
        self.count(charges.iter().map(|charge| &charge.quota), Counts::admitted);
        let mut statuses = QuotaStatuses::new();
        for (entry, charge) in found.iter().zip(charges) {
            statuses.push(entry.map_or_else(|| unused(charge, &amounts), |entry| entry.status(charge)));
        }
        Some(Admission { at, statuses, shared: ChargeIndexes::new(), allowed: lacking, late })
    }
}

/// Applies the cached rejections of these keys, and counts those that apply.
fn reject<'a>(
    keys: impl Iterator<Item = (&'a Charge, &'a Entry)>,
    now: BootNs,
    rejected: fn(&Counts),
) -> Option<QuotaError> {
    let violated = keys.filter_map(|(charge, entry)| {
        let retry_after = entry.cached_retry_after(charge.cost, now)?;
        entry.missed(charge.cost, now);
        rejected(&entry.counts);
        Some(Violation { status: entry.status(charge), retry_after })
    });
    let violated: Vec<Violation> = violated.collect();
    (!violated.is_empty()).then(|| over(violated))
}
