//! The table of applied grants and resets, whose IDs make them idempotent.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::change::AdjustmentKind;
use super::ids::{AccountId, Minute};
use super::shares::{Shares, owner};
use crate::digest::Digester;
use crate::ids::LimitId;
use crate::paged::{PageKey, Paged};

/// Maximum number of remembered IDs.
const IDS_MAX: u64 = 1 << 20;
const PAGES: usize = 1 << 12;

/// A hash of an adjustment's quota and ID.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct AdjustmentId(pub [u64; 2]);

impl AdjustmentId {
    pub(super) fn of(quota: LimitId, id: &str) -> Self {
        let half = |salt| Digester::new().number(salt).number(quota.0).bytes(id.as_bytes()).finish();
        Self([0, 1].map(half))
    }
}

impl PageKey for AdjustmentId {
    fn number(&self) -> u64 {
        self.0[0]
    }
}

/// An applied adjustment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Receipt {
    /// The operator's ID of the adjustment. `None` if it was applied before protocol 6.
    pub id: Option<Arc<str>>,
    pub account: AccountId,
    pub amount: u64,
    pub is_reset: bool,
    pub applied_at: Minute,
    /// The sum of the account's older grants, without resets and voided amounts.
    pub granted_before: u64,
    /// When it was voided, and the amount that was taken back.
    pub voided: Option<(Minute, u64)>,
}

impl Receipt {
    /// The amount without what was taken back.
    pub(super) fn net(&self) -> u64 {
        self.amount - self.voided.map_or(0, |(_, amount)| amount)
    }

    /// When the grant was voided, or else when it was applied.
    pub(super) fn changed_at(&self) -> Minute {
        match self.voided {
            Some((voided_at, _)) => voided_at,
            None => self.applied_at,
        }
    }

    pub(super) fn kind(&self) -> AdjustmentKind {
        if self.is_reset { AdjustmentKind::Reset } else { AdjustmentKind::Grant(self.amount) }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Receipts {
    by_id: Paged<AdjustmentId, Receipt>,
    pub shares: Shares,
    /// Wrapping sum of the receipts' digests.
    pub digest: u64,
    /// The last receipt that was checked for expiry.
    pub cursor: Option<AdjustmentId>,
}

impl Default for Receipts {
    fn default() -> Self {
        Self::with_capacity(IDS_MAX)
    }
}

impl Receipts {
    pub fn with_capacity(ids_max: u64) -> Self {
        Self { by_id: Paged::new(PAGES), shares: Shares::new(ids_max), digest: 0, cursor: None }
    }

    pub fn get(&self, id: AdjustmentId) -> Option<&Receipt> {
        self.by_id.get(&id)
    }

    /// The receipts that follow `after`, in an order that never changes.
    pub fn after(&self, after: Option<AdjustmentId>) -> impl Iterator<Item = &(AdjustmentId, Receipt)> {
        self.by_id.iter_after(after)
    }

    /// Copies of the grants that `is_wanted` selects, without resets, oldest first. It visits all receipts.
    pub fn grants_where(&self, is_wanted: impl Fn(&Receipt) -> bool) -> Vec<(AdjustmentId, Receipt)> {
        let wanted = self.after(None).filter(|(_, receipt)| !receipt.is_reset && is_wanted(receipt));
        let mut grants: Vec<_> = wanted.cloned().collect();
        grants.sort_by_key(|(_, receipt)| (receipt.granted_before, receipt.applied_at));
        grants
    }

    pub fn insert(&mut self, id: AdjustmentId, receipt: Receipt) {
        self.remove(id);
        self.digest = self.digest.wrapping_add(receipt.digest(id));
        self.shares.add(Some(owner(receipt.account.key)));
        self.by_id.set(id, receipt);
    }

    pub fn remove(&mut self, id: AdjustmentId) {
        if let Some(receipt) = self.by_id.remove(&id) {
            self.digest = self.digest.wrapping_sub(receipt.digest(id));
            self.shares.remove(Some(owner(receipt.account.key)));
        }
    }
}
