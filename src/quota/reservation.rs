//! Tokens reserved for one request on all its keys: committed together at one instant, or returned.

use std::ops::Deref;
use std::sync::Arc;

use smallvec::SmallVec;
use world::BootNs;

use super::entry::Entry;
use super::late_cost::LateCost;
use super::lease_cell::Reserved;
use super::rule::{Charge, ChargeIndexes};

/// Reserved tokens. Dropping it returns them, so a cancelled request leaks nothing.
#[derive(Debug)]
pub struct Reservation<E: Deref<Target = Entry>> {
    /// Fixed costs that are reserved in leases, each with the index of its charge.
    leased: SmallVec<(usize, E, Reserved), 3>,
    late: Vec<LateCost>,
    /// Costs that rate shares are to pay. They are taken only at the commit, because a rate share refills
    /// meanwhile.
    rate_shares: SmallVec<(E, u32), 3>,
    /// Indexes of the charges that the node's local share has paid.
    paid_by_local_share: ChargeIndexes,
    /// Indexes of the charges that draws and rate shares pay.
    unleased: ChargeIndexes,
    /// Until when the limits behind those draws and rate shares are known to be effective.
    unleased_until: Option<BootNs>,
}

impl<E: Deref<Target = Entry>> Default for Reservation<E> {
    fn default() -> Self {
        Self {
            leased: SmallVec::new(),
            late: Vec::new(),
            rate_shares: SmallVec::new(),
            paid_by_local_share: ChargeIndexes::new(),
            unleased: ChargeIndexes::new(),
            unleased_until: None,
        }
    }
}

impl<E: Deref<Target = Entry>> Reservation<E> {
    /// Reserves tokens for the charge at this index; false if its key has too few.
    pub fn reserve(&mut self, index: usize, entry: E, cost: u32) -> bool {
        let Some(reserved) = entry.cell.reserve(cost) else { return false };
        self.leased.push((index, entry, reserved));
        true
    }

    /// The same for a charge with a late cost.
    pub fn reserve_late(&mut self, index: usize, entry: &Arc<Entry>, charge: &Charge) -> bool {
        let Some(late) = LateCost::reserve(index, entry, charge) else { return false };
        self.late.push(late);
        true
    }

    /// Records that the local share has paid the charge at this index, which then needs no lease.
    pub fn pay_from_local_share(&mut self, index: usize, entry: &Arc<Entry>, charge: &Charge) {
        self.paid_by_local_share.push(index);
        if charge.is_late {
            self.late.push(LateCost::prepaid(index, entry, charge));
        }
    }

    /// Indexes of the charges that the local share has paid.
    pub fn paid_by_local_share(&self) -> &ChargeIndexes {
        &self.paid_by_local_share
    }

    /// Records that a draw or a rate share, which is valid until `until`, pays the charge at this index.
    pub fn mark_unleased(&mut self, index: usize, until: BootNs) {
        self.unleased.push(index);
        self.unleased_until = Some(until);
    }

    /// Charges `cost` to the key's rate share at the commit. The caller must also call
    /// [`Reservation::mark_unleased`].
    pub fn defer_to_rate_share(&mut self, entry: E, cost: u32) {
        self.rate_shares.push((entry, cost));
    }

    /// Indexes of the charges that draws and rate shares pay.
    pub fn unleased(&self) -> &ChargeIndexes {
        &self.unleased
    }

    /// Whether every lease is valid at `now`, which must be read after the last reservation.
    pub fn is_alive(&self, now: BootNs) -> bool {
        self.unleased_until.is_none_or(|until| now < until)
            && self.late.iter().all(|late| late.is_alive(now))
            && self.leased.iter().all(|(.., reserved)| now.0 < reserved.deadline_ns)
    }

    /// Takes the costs of all rate shares if `pay_others` succeeds too, or else none.
    ///
    /// Each level of the recursion takes one cost, and undoes that if a deeper level fails.
    pub fn take_rate_shares(&mut self, now: BootNs, pay_others: &mut dyn FnMut() -> bool) -> bool {
        match self.rate_shares.pop() {
            Some((entry, cost)) => {
                entry.rate_share.take_with(cost, now, &mut || self.take_rate_shares(now, pay_others))
            }
            None => pay_others(),
        }
    }

    /// Spends the fixed costs, and returns the late ones. `now`, read after the last reservation, is the
    /// instant of the admission. Calls `on_low` with the index of each charge whose manager should be woken.
    ///
    /// Returns `None` if a lease has expired or a rate share lacks tokens, and the request is not admitted.
    /// If a lease is dropped between the check and its commit, the tokens committed before it are lost. The
    /// ledger counts them as spent, which is safe.
    #[inline]
    pub fn commit(mut self, now: BootNs, mut on_low: impl FnMut(usize)) -> Option<Vec<LateCost>> {
        // No other payment depends on the rate shares here, so their callback always succeeds.
        if !self.is_alive(now)
            || !self.take_rate_shares(now, &mut || true)
            || !self.late.iter().all(LateCost::confirm)
        {
            return None;
        }

        while let Some((index, entry, reserved)) = self.leased.pop() {
            if !entry.cell.commit(reserved) {
                return None;
            }
            if entry.must_wake_for_low_tokens(reserved.left, now) {
                on_low(index);
            }
        }

        for late in &mut self.late {
            let must_wake = late.admitted(now);
            if must_wake {
                on_low(late.index);
            }
        }
        Some(std::mem::take(&mut self.late))
    }
}

impl<E: Deref<Target = Entry>> Drop for Reservation<E> {
    fn drop(&mut self) {
        for (_, entry, reserved) in &self.leased {
            // If the lease was dropped meanwhile, there is nothing to return.
            let _ = entry.cell.give_back(*reserved);
        }
    }
}

#[cfg(test)]
mod tests {
    use config::quota::Limit;

    use super::*;

    fn entry(tokens: u64, deadline_ns: u64) -> Arc<Entry> {
        let entry = Entry::new(Limit { tokens: 1, per_ns: 1, burst: 10 }, Arc::default());
        entry.cell.new_lease(tokens, deadline_ns);
        Arc::new(entry)
    }

    fn hold(entries: &[&Arc<Entry>]) -> Reservation<Arc<Entry>> {
        let mut hold = Reservation::default();
        let mut entries = entries.iter().enumerate();
        assert!(entries.all(|(index, entry)| hold.reserve(index, Arc::clone(entry), 1)), "tokens are there");
        hold
    }

    #[test]
    fn one_expired_lease_rejects_the_request_and_costs_the_other_keys_nothing() {
        // given two keys, one of whose leases expires at 10
        let long = entry(3, 20);
        let short = entry(3, 10);
        // when both are reserved and the clock reads 10
        let admitted = hold(&[&long, &short]).commit(BootNs(10), |_| {});
        // then nothing is spent
        assert!(admitted.is_none());
        assert_eq!((long.cell.held().tokens, short.cell.held().tokens), (3, 3));
    }

    #[test]
    fn dropping_a_reservation_returns_its_tokens() {
        // given a reservation on two keys
        let a = entry(1, 20);
        let b = entry(1, 20);
        let held = hold(&[&a, &b]);
        // when its request is cancelled
        drop(held);
        // then the tokens are free again
        assert_eq!((a.cell.held().tokens, b.cell.held().tokens), (1, 1));
    }

    #[test]
    fn a_lease_that_is_dropped_before_the_commit_admits_nothing() {
        // given a reservation on two keys, the second of which loses its lease
        let a = entry(1, 20);
        let b = entry(1, 20);
        let held = hold(&[&a, &b]);
        b.cell.drop_all();
        // when it commits in time
        // then it is not admitted
        assert!(held.commit(BootNs(5), |_| {}).is_none());
    }
}
