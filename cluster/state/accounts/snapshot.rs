//! Accounts in snapshots. Counts, indexes and checksums are rebuilt.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::Accounts;
use super::absences::Absences;
use super::account::{Account, Billing};
use super::calendar::Calendar;
use super::closed_periods::ClosedPeriod;
use super::gaps::Gap;
use super::holders::Holders;
use super::ids::{AccountId, Minute};
use super::local_usage::BookedJournals;
use super::losses::SettledLosses;
use super::overrides::{TenantBilling, TenantOverride};
use super::pledges::Pledge;
use super::quotas::{AccountQuota, QuotaHistory, Schedule};
use super::receipts::{AdjustmentId, GrantEntry, Receipt};
use super::sweep::Sweep;
use crate::ids::{ClusterTime, LimitId};
use crate::secret::SecretKey;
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
    /// The accounts follow the rules of protocol 6, which introduced this variant and the next four.
    Billing(Vec<Gap>),
    QuotaHistory(LimitId, QuotaHistory),
    OverridesV2(LimitId, Vec<(u64, TenantOverride, TenantBilling)>),
    AccountsV2(Vec<(AccountId, Account, Option<Arc<Billing>>)>),
    ReceiptsV2(Vec<(AdjustmentId, Receipt, GrantEntry)>),
    /// Protocol 9 introduced this variant and the next seven.
    LargeDrawsFrom(Minute),
    FixedWindows(Vec<(AccountId, Account, Option<Arc<Billing>>)>),
    FixedWindowCursor(AccountId),
    Journals(BookedJournals),
    /// The accounts follow the rules of `Feature::Waivers`.
    Waivers,
    /// Of preceding accounts.
    SettledLosses(Vec<(AccountId, SettledLosses)>),
    /// The closed periods of a preceding override.
    ClosedPeriods(LimitId, u64, Vec<ClosedPeriod>),
    /// What credit has paid for preceding accounts.
    PaidByCredit(Vec<(AccountId, u64)>),
    /// The accounts follow the rules of protocol 10, which introduced this variant and those below.
    CreditPledges(SecretKey, Absences),
    /// To and from preceding accounts.
    Pledges(Vec<(AccountId, Pledge)>),
    PledgeCursor(AccountId),
}

/// Puts each value's `#[serde(skip)]` field beside it, which is how the layouts from protocol 6 store it.
fn with_skipped_field<K, V, F>(list: Vec<(K, V)>, field: fn(&V) -> F) -> Vec<(K, V, F)> {
    let extend = |(key, value)| {
        let field = field(&value);
        (key, value, field)
    };
    list.into_iter().map(extend).collect()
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
    /// The parts of a snapshot. Large tables are copied part by part, as the iterator advances.
    pub(super) fn snapshot_parts(&self) -> impl Iterator<Item = AccountsPartV1> + Send {
        let billing = self.has_billing.then(|| AccountsPartV1::Billing(self.gaps.clone()));
        let large_draws = self.large_draws_from.map(AccountsPartV1::LargeDrawsFrom);
        let quotas = self.quotas.iter().flat_map(|(id, quota)| self.quota_parts(id, quota));

        let with_billing = |list| with_skipped_field(list, |account: &Account| account.billing.clone());
        let accounts_v2 = move |list| AccountsPartV1::AccountsV2(with_billing(list));
        let accounts =
            self.parts_of(self.store.after(None), ACCOUNTS_PER_PART, AccountsPartV1::Accounts, accounts_v2);

        let paid = self.store.after(None).map(|(id, account)| (*id, account.billing().paid_by_credit));
        let paid_by_credit =
            in_parts(paid.filter(|(_, paid)| *paid > 0), PART_MAX).map(AccountsPartV1::PaidByCredit);

        let receipts_v2 =
            |list| AccountsPartV1::ReceiptsV2(with_skipped_field(list, |receipt| receipt.entry.clone()));
        let receipts =
            self.parts_of(self.receipts.after(None), PART_MAX, AccountsPartV1::Receipts, receipts_v2);

        let fixed_windows = in_parts(self.fixed_windows.store.after(None).cloned(), ACCOUNTS_PER_PART)
            .map(move |list| AccountsPartV1::FixedWindows(with_billing(list)));
        let fixed_window_cursor = self.fixed_windows.cursor.map(AccountsPartV1::FixedWindowCursor);
        let journals = if self.journals.is_empty() {
            None
        } else {
            Some(AccountsPartV1::Journals(self.journals.clone()))
        };

        self.head_part()
            .into_iter()
            .chain(billing)
            .chain(large_draws)
            .chain(quotas)
            .chain(accounts)
            .chain(paid_by_credit)
            .chain(receipts)
            .chain(fixed_windows)
            .chain(fixed_window_cursor)
            .chain(journals)
            .chain(self.has_waivers.then_some(AccountsPartV1::Waivers))
            .chain(in_parts(self.settled_losses(), PART_MAX).map(AccountsPartV1::SettledLosses))
            .chain(self.secret.map(|secret| AccountsPartV1::CreditPledges(secret, self.absences.clone())))
            .chain(in_parts(self.pledges.after(None), PART_MAX).map(AccountsPartV1::Pledges))
            .chain(self.pledges.cursor.map(AccountsPartV1::PledgeCursor))
    }

    /// `None` until a quota needs accounts.
    fn head_part(&self) -> Option<AccountsPartV1> {
        if self.version == 0 {
            return None;
        }

        Some(AccountsPartV1::Head(Box::new(AccountsHeadV1 {
            version: self.version,
            constrained_version: self.constrained_version,
            now: self.now,
            calendar: self.calendar,
            holders: self.holders.clone(),
            sweep: self.sweep,
            receipt_cursor: self.receipts.cursor,
        })))
    }

    /// The definition comes first, because the other parts are restored into the quota that it creates.
    fn quota_parts(&self, id: LimitId, quota: &AccountQuota) -> impl Iterator<Item = AccountsPartV1> + Send {
        let json = serde_json::to_string(&*quota.definition).expect("a quota is plain data");
        let definition = AccountsPartV1::Quota(id, json, quota.schedule.clone());
        let history = self.has_billing.then_some(AccountsPartV1::QuotaHistory(id, quota.history));

        let v1 = move |list| AccountsPartV1::Overrides(id, list);
        let v2 = move |list| {
            AccountsPartV1::OverridesV2(id, with_skipped_field(list, |tenant| tenant.billing.clone()))
        };
        let overrides = self.parts_of(quota.overrides.iter(), PART_MAX, v1, v2);

        let with_closed = quota.overrides.iter().filter(|(_, tenant)| !tenant.closed.is_empty());
        let closed = with_closed
            .map(move |(hash, tenant)| AccountsPartV1::ClosedPeriods(id, *hash, tenant.closed.clone()));

        std::iter::once(definition).chain(history).chain(overrides).chain(closed)
    }

    /// Divides a table into parts, in the layout of the cluster's protocol.
    fn parts_of<'a, T: Clone + 'a>(
        &self,
        table: impl Iterator<Item = &'a T>,
        len_max: usize,
        v1: impl Fn(Vec<T>) -> AccountsPartV1,
        v2: impl Fn(Vec<T>) -> AccountsPartV1,
    ) -> impl Iterator<Item = AccountsPartV1> {
        in_parts(table.cloned(), len_max).map(move |list| if self.has_billing { v2(list) } else { v1(list) })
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
                let Some(quota) = self.quotas.get_mut(id) else { return };
                for (hash, tenant) in overrides {
                    quota.overrides.set(hash, tenant);
                }
            }
            AccountsPartV1::Accounts(accounts) => {
                for (id, account) in accounts {
                    self.store.set(id, account);
                }
            }
            AccountsPartV1::Receipts(receipts) => {
                for (id, receipt) in receipts {
                    self.receipts.insert(id, receipt);
                }
            }

            // The parts of protocol 6.
            AccountsPartV1::Billing(gaps) => {
                self.has_billing = true;
                self.gaps = gaps;
            }
            AccountsPartV1::QuotaHistory(id, history) => {
                if let Some(quota) = self.quotas.get_mut(id) {
                    quota.history = history;
                }
            }
            AccountsPartV1::OverridesV2(id, overrides) => {
                let Some(quota) = self.quotas.get_mut(id) else { return };
                for (hash, tenant, billing) in overrides {
                    quota.overrides.set(hash, TenantOverride { billing, ..tenant });
                }
            }
            AccountsPartV1::AccountsV2(accounts) => {
                for (id, mut account, billing) in accounts {
                    account.billing = billing;
                    self.store.set(id, account);
                }
            }
            AccountsPartV1::ReceiptsV2(receipts) => {
                for (id, receipt, entry) in receipts {
                    self.receipts.insert(id, Receipt { entry, ..receipt });
                }
            }

            // The parts of protocol 9.
            AccountsPartV1::LargeDrawsFrom(minute) => self.large_draws_from = Some(minute),
            AccountsPartV1::ClosedPeriods(id, hash, closed) => {
                let Some(quota) = self.quotas.get_mut(id) else { return };
                let tenant = TenantOverride { closed, ..quota.overrides.of(hash).clone() };
                quota.overrides.set(hash, tenant);
            }
            AccountsPartV1::PaidByCredit(amounts) => {
                for (id, paid) in amounts {
                    let Some(mut account) = self.store.get(id).cloned() else { continue };
                    account.billing_mut().paid_by_credit = paid;
                    self.store.set(id, account);
                }
            }
            AccountsPartV1::FixedWindows(accounts) => {
                for (id, mut account, billing) in accounts {
                    account.billing = billing;
                    self.fixed_windows.store_mut().set(id, account);
                }
            }
            AccountsPartV1::Waivers => self.has_waivers = true,
            AccountsPartV1::SettledLosses(accounts) => {
                for (id, losses) in accounts {
                    self.restore_settled_losses(id, losses);
                }
            }
            AccountsPartV1::Journals(journals) => self.journals = journals,
            AccountsPartV1::FixedWindowCursor(id) => self.fixed_windows.cursor = Some(id),

            // The parts of protocol 10.
            AccountsPartV1::CreditPledges(secret, absences) => {
                self.secret = Some(secret);
                self.absences = absences;
            }
            AccountsPartV1::Pledges(pledges) => {
                for (id, pledge) in pledges {
                    self.restore_pledge(id, pledge);
                }
            }
            AccountsPartV1::PledgeCursor(id) => self.pledges.cursor = Some(id),
        }
    }
}
