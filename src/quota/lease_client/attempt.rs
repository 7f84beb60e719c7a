//! One attempt to find tokens for all charges of a waiting request.

use std::sync::Arc;

use state::ids::Key;
use state::replica::LedgerReplica;
use world::BootNs;

use super::key_state::KeyState;
use super::local_share::LocalShare;
use super::local_share_lifecycle::LocalShares;
use super::missed_refill::MissedRefill;
use super::waiter::{Payment, Waiter, WaiterId};
use crate::draws::SharedDraws;
use crate::entry::Entry;
use crate::reservation::Reservation;
use crate::rule::ChargeIndexes;

/// The tokens found so far. If the attempt fails, the caller must return those of local shares.
pub(super) struct Attempt<'a> {
    id: WaiterId,
    waiter: &'a Waiter,
    now: BootNs,
    pub reservation: Reservation<Arc<Entry>>,
    pub to_draw: ChargeIndexes,
    /// Keys that a rate share or a draw will pay when the request commits.
    pub deferred: Vec<Key>,
    pub from_local_shares: Vec<LocalPayment>,
}

/// A charge that a local share pays.
pub struct LocalPayment {
    pub key: Key,
    pub cost: u32,
    /// Whether the cost was taken from the bucket. Otherwise the share's [`MissedRefill`] covers all of it.
    pub is_from_bucket: bool,
}

impl<'a> Attempt<'a> {
    pub fn new(id: WaiterId, waiter: &'a Waiter, now: BootNs) -> Self {
        Self {
            id,
            waiter,
            now,
            reservation: Reservation::default(),
            to_draw: ChargeIndexes::new(),
            deferred: Vec::new(),
            from_local_shares: Vec::new(),
        }
    }

    /// Covers the charge at `index` with the key's rate share, its lease or a draw, in that order. Returns
    /// false if none of them can pay.
    ///
    /// - `view_until`: when the view lease expires, without which rate shares and draws cannot pay.
    pub fn try_ledger_tokens(
        &mut self,
        index: usize,
        state: &mut KeyState,
        draws: &SharedDraws,
        view_until: BootNs,
    ) -> bool {
        let Self { id, waiter, now, .. } = *self;
        let charge = &waiter.charges[index];
        let has_view_lease = now < view_until;

        if state.can_defer_to_rate_share(id, charge, now) && has_view_lease {
            self.reservation.defer_to_rate_share(Arc::clone(&state.entry), charge.cost);
            self.reservation.mark_unleased(index, view_until);
            self.deferred.push(charge.key);
            return true;
        }

        // Leased tokens go to requests in order of arrival, which is the order of their IDs.
        let is_oldest = state.queue.first().is_none_or(|oldest| *oldest >= id);
        if is_oldest && state.is_alive(now) && state.reserve(&mut self.reservation, index, charge) {
            return true;
        }

        // A draw reserves nothing, so the requests of a queue would all count on the same tokens.
        let can_draw = waiter.payment == Payment::Any
            && state.queue.is_empty()
            && state.entry.may_pay_unleased(charge)
            && has_view_lease
            && draws.lock(charge.key).can_take(charge.key, charge.cost, now);
        if can_draw {
            self.reservation.mark_unleased(index, view_until);
            self.to_draw.push(index);
            self.deferred.push(charge.key);
        }
        can_draw
    }

    /// Takes the charge at `index` from the key's local share. Returns false if that share may not pay, or
    /// has too few tokens.
    pub fn try_local_share(
        &mut self,
        index: usize,
        state: &mut KeyState,
        local_shares: &LocalShares,
        replica: &LedgerReplica,
        divisor: u64,
    ) -> bool {
        if !local_shares.may_pay(&state.rule) {
            return false;
        }

        let charge = &self.waiter.charges[index];
        let limit = state.entry.limit();
        let local_share =
            state.local_share.get_or_insert_with(|| local_shares.unused(charge.key, limit, divisor));

        // The bound of a partial share counts reservations, whatever they cost later.
        let settled = state.entry.local_share.take_settled();
        if local_shares.are_whole() {
            local_share.settle(settled, limit);
            // A key that was low before the outage has missed no refill until the replica's bucket was full.
            local_share.cap_at_replica(charge.key, replica, MissedRefill::kept_from(self.now), limit);
        }

        let full_from = local_share.full_from(limit, divisor);
        if local_shares.are_whole() {
            local_share.cap_at_replica(charge.key, replica, self.now, limit);
        }
        if local_share.is_full(self.now, limit, divisor) {
            state.missed_refill.record(full_from, self.now);
        }

        let is_from_bucket = local_share.take(charge.cost, self.now, limit, divisor);
        if !is_from_bucket {
            // Newer requests may have overtaken this one, and emptied the bucket.
            let fits_burst = local_share.wait(charge.cost, limit, divisor).is_some();
            let missed = state.missed_refill.since(self.waiter.received, self.now);
            if !fits_burst || missed < LocalShare::refill_time(charge.cost, limit, divisor) {
                return false;
            }
        }

        self.reservation.pay_from_local_share(index, &state.entry, charge);
        self.from_local_shares.push(LocalPayment { key: charge.key, cost: charge.cost, is_from_bucket });
        true
    }
}
