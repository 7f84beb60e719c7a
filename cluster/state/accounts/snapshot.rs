//! Accounts in snapshots. Counts, indexes and checksums are rebuilt.

use serde::{Deserialize, Serialize};

use super::Accounts;
use super::account::Account;
use super::adjustments::{AdjustmentId, Receipt};
use super::calendar::Calendar;
use super::holders::Holders;
use super::ids::AccountId;
use super::quotas::{AccountQuota, Schedule, TenantOverride};
use super::sweep::Sweep;
use crate::ids::{ClusterTime, LimitId};
use crate::snapshot::{PART_MAX, in_parts};

/// An account can have several kilobytes of label and model names.
const ACCOUNTS_PER_PART: usize = 128;

/// Variants are only appended.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum AccountsPartV1 {
    Head(Box<AccountsHeadV1>),
    /// A quota, with its definition as canonical JSON.
    Quota(LimitId, String, Schedule),
    /// Overrides of a preceding quota, by tenant hash.
    Overrides(LimitId, Vec<(u64, TenantOverride)>),
    Accounts(Vec<(AccountId, Account)>),
    Receipts(Vec<(AdjustmentId, Receipt)>),
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AccountsHeadV1 {
    version: u64,
    constrained_version: u64,
    now: ClusterTime,
    calendar: Calendar,
    holders: Holders,
    sweep: Sweep,
    receipt_cursor: Option<AdjustmentId>,
}

impl Accounts {
    pub(super) fn snapshot_parts(&self) -> impl Iterator<Item = AccountsPartV1> + Send {
        let head = (self.version > 0).then(|| AccountsHeadV1 {
            version: self.version,
            constrained_version: self.constrained_version,
            now: self.now,
            calendar: self.calendar,
            holders: self.holders.clone(),
            sweep: self.sweep,
            receipt_cursor: self.receipts.cursor,
        });
        let quotas = self.quotas.iter().flat_map(|(id, quota)| {
            let json = serde_json::to_string(&*quota.definition).expect("a quota is plain data");
            let overrides =
                in_parts(quota.overrides(), PART_MAX).map(move |it| AccountsPartV1::Overrides(id, it));
            std::iter::once(AccountsPartV1::Quota(id, json, quota.schedule.clone())).chain(overrides)
        });
        (head.map(|head| AccountsPartV1::Head(Box::new(head))).into_iter())
            .chain(quotas)
            .chain(in_parts(self.store.after(None).cloned(), ACCOUNTS_PER_PART).map(AccountsPartV1::Accounts))
            .chain(in_parts(self.receipts.iter(), PART_MAX).map(AccountsPartV1::Receipts))
    }

    /// A quota that cannot be restored is skipped. The snapshot's digest then does not match.
    pub(super) fn restore_part(&mut self, part: AccountsPartV1) {
        match part {
            AccountsPartV1::Head(head) => {
                self.version = head.version;
                self.constrained_version = head.constrained_version;
                self.now = head.now;
                self.calendar = head.calendar;
                self.holders = head.holders;
                self.sweep = head.sweep;
                self.receipts.cursor = head.receipt_cursor;
            }
            AccountsPartV1::Quota(id, json, schedule) => {
                if let Ok(definition) = serde_json::from_str(&json) {
                    self.quotas.insert(id, AccountQuota::new(definition, schedule));
                }
            }
            AccountsPartV1::Overrides(id, overrides) => {
                if let Some(quota) = self.quotas.get_mut(id) {
                    overrides.into_iter().for_each(|(tenant, it)| quota.set_override(tenant, it));
                }
            }
            AccountsPartV1::Accounts(accounts) => {
                accounts.into_iter().for_each(|(id, account)| self.store.set(id, account));
            }
            AccountsPartV1::Receipts(receipts) => {
                receipts.into_iter().for_each(|(id, receipt)| self.receipts.insert(id, receipt));
            }
        }
    }
}
