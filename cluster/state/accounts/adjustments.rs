//! Grants and resets, and the IDs that make them idempotent.

use config::amount::Unit;
use serde::{Deserialize, Serialize};
use world::capacity::Usage;

use super::change::{AdjustError, Adjusted, Adjustment, AdjustmentKind};
use super::ids::{AccountId, Minute, PeriodId};
use super::quotas::DAY;
use super::shares::{Shares, owner};
use super::{Accounts, UNLIMITED};
use crate::digest::Digester;
use crate::paged::{PageKey, Paged};

/// Maximum number of remembered IDs.
const IDS_MAX: u64 = 1 << 20;
const ID_RETENTION: Minute = 35 * DAY;
const PAGES: usize = 1 << 12;

/// A hash of an adjustment's quota and ID.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct AdjustmentId([u64; 2]);

impl AdjustmentId {
    fn of(adjustment: &Adjustment) -> Self {
        let half = |salt| {
            Digester::new()
                .number(salt)
                .number(adjustment.key.limit.0)
                .bytes(adjustment.id.as_bytes())
                .finish()
        };
        Self([0, 1].map(half))
    }
}

impl PageKey for AdjustmentId {
    fn number(&self) -> u64 {
        self.0[0]
    }
}

/// An applied adjustment. This is also the layout in snapshots.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Receipt {
    account: AccountId,
    amount: u64,
    is_reset: bool,
    applied_at: Minute,
}

impl Receipt {
    fn kind(&self) -> AdjustmentKind {
        if self.is_reset { AdjustmentKind::Reset } else { AdjustmentKind::Grant(self.amount) }
    }

    fn digest(&self, id: AdjustmentId) -> u64 {
        let mut digester = Digester::new();
        self.account.digest(&mut digester);
        digester.number(id.0[0]).number(id.0[1]).number(self.amount);
        digester.number(self.is_reset.into()).number(self.applied_at.into()).finish()
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Receipts {
    by_id: Paged<AdjustmentId, Receipt>,
    shares: Shares,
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

    pub fn iter(&self) -> impl Iterator<Item = (AdjustmentId, Receipt)> {
        self.by_id.iter().copied()
    }

    pub fn insert(&mut self, id: AdjustmentId, receipt: Receipt) {
        self.remove(id);
        self.digest = self.digest.wrapping_add(receipt.digest(id));
        self.shares.add(Some(owner(receipt.account.key)));
        self.by_id.set(id, receipt);
    }

    fn remove(&mut self, id: AdjustmentId) {
        if let Some(receipt) = self.by_id.remove(&id) {
            self.digest = self.digest.wrapping_sub(receipt.digest(id));
            self.shares.remove(Some(owner(receipt.account.key)));
        }
    }

    /// Checks the next `budget` receipts, and drops those that have expired.
    pub fn sweep(&mut self, minute: Minute, budget: usize) {
        let visited: Vec<_> = self.by_id.iter_after(self.cursor).take(budget).copied().collect();
        self.cursor = visited.last().filter(|_| visited.len() == budget).map(|(id, _)| *id);
        for (id, receipt) in visited {
            if minute.saturating_sub(receipt.applied_at) > ID_RETENTION {
                self.remove(id);
            }
        }
    }
}

impl Accounts {
    /// How full the table of grant and reset IDs is.
    pub fn adjustment_capacity(&self) -> Usage {
        Usage::undivided(self.receipts.shares.total(), self.receipts.shares.limit())
    }

    pub(super) fn adjust(&mut self, adjustment: &Adjustment) -> Result<Adjusted, AdjustError> {
        let key = adjustment.key;
        let id = AdjustmentId::of(adjustment);
        if let Some(receipt) = self.receipts.by_id.get(&id) {
            if (receipt.account.key, receipt.kind()) != (key, adjustment.kind) {
                return Err(AdjustError::Conflict);
            }
            return Ok(Adjusted { account: receipt.account, amount: receipt.amount, is_repeat: true });
        }
        let quota = self.quotas.get(key.limit);
        let quota = quota.filter(|quota| !quota.is_concurrency() && quota.schedule.removed_at.is_none());
        let quota = quota.ok_or(AdjustError::UnknownQuota)?;
        let period = quota.terms(key).1.ok_or(AdjustError::NoCalendar)?;
        let account_id = AccountId { key, period };
        if !self.receipts.shares.has_room(Some(owner(key))) {
            return Err(AdjustError::TooManyIds);
        }
        if self.store.get(account_id).is_none() && !self.store.has_room(key) {
            return Err(AdjustError::TooManyAccounts);
        }

        let mut account = self.open(quota, account_id, Some(&adjustment.label));
        let amount = match adjustment.kind {
            AdjustmentKind::Grant(amount) => amount,
            AdjustmentKind::Reset => {
                let remaining = self.balance(quota, period, account.limit, Some(&account)).remaining;
                let details = account.details();
                let target = i128::from(account.limit) + i128::from(details.granted - details.restored);
                u64::try_from((target - remaining).max(0)).unwrap_or(UNLIMITED)
            }
        };
        let details = account.details_mut();
        let granted = details.granted.checked_add(amount).filter(|granted| *granted <= Unit::SCALED_MAX);
        details.granted = granted.ok_or(AdjustError::Overflow)?;
        let is_reset = adjustment.kind == AdjustmentKind::Reset;
        if is_reset {
            details.restored += amount;
        }
        // Prepaid credit has no next period, so a top-up enables its webhooks again.
        if period == PeriodId::ENDLESS {
            details.reached = 0;
            let reached = self.reached_share(quota, account_id, &account);
            let details = account.details_mut();
            details.notified = details.notified.min(reached);
        }
        self.update_constraint(quota, account_id, &mut account, false);
        self.save(account_id, account);

        self.receipts
            .insert(id, Receipt { account: account_id, amount, is_reset, applied_at: self.calendar.minute });
        Ok(Adjusted { account: account_id, amount, is_repeat: false })
    }
}
