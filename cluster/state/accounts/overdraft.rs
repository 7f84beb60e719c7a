//! The rules of `overdraft: one-request` (docs/internals/overdraft.md).
//!
//! With 3 free, the ledger leases 10 to a request that reserves 10, and `free` becomes -7. Nothing more is
//! leased until settlements make it positive again. If that request is cancelled or costs little, its holder
//! must not pay further requests from the 7 that the limit does not cover.

use super::balance::Position;

impl Position<'_> {
    /// How much the account must have left to admit a request that reserves `amount`.
    pub(crate) fn required(&self, amount: u64) -> i128 {
        self.quota.required_for(amount).into()
    }

    /// Whether all that a holder has `available` of its lease lies beyond the limit, so that it must not be
    /// spent. Credit counts only if it is pledged, because another request may take the rest.
    pub(crate) fn is_overdrawn(&self, available: u64) -> bool {
        self.quota.has_overdraft()
            && self.balance.free + i128::from(available) <= i128::from(self.unpledged_credit)
    }
}
