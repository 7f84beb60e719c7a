//! The reservations of one key whose cost is not known yet, and the overruns that are still unpaid.
//!
//! This is only the bookkeeping. The lease cell keeps it under a lock, and moves the tokens.

use std::collections::BTreeMap;

/// Identifies a reservation within its cell. IDs are never reused, so a reservation that outlives its lease
/// cannot be refunded into a later one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct OpenCostId(u64);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    /// The request has not read the clock yet.
    Reserved,
    Admitted,
    /// The lease was dropped before the request was admitted.
    Void,
}

#[derive(Debug)]
struct OpenCost {
    /// What the request has paid in advance.
    reserved: u32,
    /// The part of `reserved` that is still in the lease, and so can be refunded.
    held: u32,
    phase: Phase,
}

#[derive(Debug, Default)]
pub struct OpenCosts {
    open: BTreeMap<OpenCostId, OpenCost>,
    last_id: u64,
    /// The sum of `held`.
    held: u64,
    debt: u64,
    /// Refunds since [`OpenCosts::take_refunded`].
    refunded: u64,
}

impl OpenCosts {
    /// Reserved tokens that are still in the lease.
    pub fn held(&self) -> u64 {
        self.held
    }

    /// Overruns that are not paid yet.
    pub fn debt(&self) -> u64 {
        self.debt
    }

    /// Whether every reservation is settled and every overrun paid.
    pub fn is_settled(&self) -> bool {
        self.open.is_empty() && self.debt == 0
    }

    /// Records a reservation of tokens of the lease.
    pub fn reserve(&mut self, tokens: u32) -> OpenCostId {
        self.insert(OpenCost { reserved: tokens, held: tokens, phase: Phase::Reserved })
    }

    /// Records a reservation that was paid outside the lease. It gets no refund, but can overrun.
    pub fn prepaid(&mut self, tokens: u32) -> OpenCostId {
        self.insert(OpenCost { reserved: tokens, held: 0, phase: Phase::Admitted })
    }

    fn insert(&mut self, cost: OpenCost) -> OpenCostId {
        self.last_id += 1;
        let id = OpenCostId(self.last_id);
        self.held += u64::from(cost.held);
        self.open.insert(id, cost);
        id
    }

    /// Records that the request is admitted. Returns false if the reservation is void.
    pub fn admit(&mut self, id: OpenCostId) -> bool {
        let Some(open) = self.open.get_mut(&id) else { return false };
        if open.phase == Phase::Void {
            return false;
        }

        open.phase = Phase::Admitted;
        true
    }

    /// Closes a reservation, and returns the refund. An overrun is added to the debt.
    pub fn settle(&mut self, id: OpenCostId, cost: u64) -> u64 {
        let Some(open) = self.open.remove(&id) else { return 0 };
        let reserved = u64::from(open.reserved);
        let held = u64::from(open.held);
        let refund = reserved.saturating_sub(cost).min(held);

        self.held -= held;
        self.debt = self.debt.saturating_add(cost.saturating_sub(reserved));
        self.refunded = self.refunded.saturating_add(refund);
        refund
    }

    /// Spends up to `tokens` of admitted requests before they are settled, and returns how many. The newest
    /// requests go first, because they would block the refill longest.
    pub fn spend_ahead(&mut self, tokens: u64) -> u64 {
        let mut rest = tokens;
        for open in self.open.values_mut().rev().filter(|open| open.phase == Phase::Admitted) {
            let part = open.held.min(u32::try_from(rest).unwrap_or(u32::MAX));
            open.held -= part;
            rest -= u64::from(part);
            if rest == 0 {
                break;
            }
        }

        self.held -= tokens - rest;
        tokens - rest
    }

    /// The lease is gone. All reserved tokens count as spent, and none is refunded.
    pub fn void(&mut self) {
        for open in self.open.values_mut() {
            open.held = 0;
            if open.phase == Phase::Reserved {
                open.phase = Phase::Void;
            }
        }
        self.held = 0;
    }

    /// Reduces the debt by up to `tokens`.
    pub fn repay(&mut self, tokens: u64) {
        self.debt = self.debt.saturating_sub(tokens);
    }

    /// The tokens refunded since the last call.
    pub fn take_refunded(&mut self) -> u64 {
        std::mem::take(&mut self.refunded)
    }
}
