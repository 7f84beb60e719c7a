//! Accounts in snapshots. Counts, indexes and checksums are rebuilt.

mod terms;

use world::bounds::SizeBound;

use super::Accounts;
use super::account::Account;
use super::block::Block;
use super::history::HistorySweep;
use super::ids::AccountId;
use super::overrides::TenantOverride;
use super::quotas::AccountQuota;
use super::receipts::{AdjustmentId, Receipt};
use crate::ids::LimitId;
use crate::layouts::account::{AccountV1, BillingV1};
use crate::layouts::accounts_parts::{AccountsHeadV1, AccountsPartV1};
use crate::layouts::block::BlockV1;
use crate::layouts::quota::OverrideBillingV1;
use crate::layouts::receipt::GrantEntryV1;
use crate::snapshot::{PART_MAX, in_parts};

/// An account can have several kilobytes of label and model names.
const ACCOUNTS_PER_PART: usize = 128;

/// A part takes no more blocks once it has this size. One block has at most about 300 kB.
const BLOCK_BYTES_PER_PART: usize = 64 << 10;

fn blocks_in_parts(mut blocks: impl Iterator<Item = BlockV1>) -> impl Iterator<Item = Vec<BlockV1>> {
    std::iter::from_fn(move || {
        let mut part = Vec::new();
        let mut bytes = 0;
        while bytes < BLOCK_BYTES_PER_PART
            && SizeBound::SnapshotPartItems.fits(part.len() + 1, PART_MAX)
            && let Some(block) = blocks.next()
        {
            bytes += block.size();
            part.push(block);
        }
        if part.is_empty() { None } else { Some(part) }
    })
}

fn with_billing((id, account): &(AccountId, Account)) -> (AccountId, AccountV1, Option<BillingV1>) {
    (*id, account.into(), BillingV1::of(account))
}

impl Accounts {
    /// The parts of a snapshot. Large tables are copied part by part, as the iterator advances.
    pub(super) fn snapshot_parts(&self) -> impl Iterator<Item = AccountsPartV1> + Send {
        let billing = self.has_billing.then(|| AccountsPartV1::Billing(self.gaps.clone()));
        let large_draws = self.large_draws_from.map(AccountsPartV1::LargeDrawsFrom);
        let quotas = self.quotas.iter().flat_map(|(id, quota)| self.quota_parts(id, quota));

        let accounts =
            in_parts(self.in_older_layouts(), ACCOUNTS_PER_PART).map(|list| self.accounts_part(&list));

        let paid = self.in_older_layouts().map(|(id, account)| (*id, account.details().paid_by_credit));
        let paid_by_credit =
            in_parts(paid.filter(|(_, paid)| *paid > 0), PART_MAX).map(AccountsPartV1::PaidByCredit);

        let receipts = in_parts(self.receipts.after(None), PART_MAX).map(|list| self.receipts_part(&list));

        let fixed_windows = self.fixed_windows.store.after(None).map(with_billing);
        let fixed_windows = in_parts(fixed_windows, ACCOUNTS_PER_PART).map(AccountsPartV1::FixedWindows);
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
            .chain(self.block_parts())
            .chain(receipts)
            .chain(fixed_windows)
            .chain(fixed_window_cursor)
            .chain(journals)
            .chain(self.has_waivers.then_some(AccountsPartV1::Waivers))
            .chain(in_parts(self.settled_losses(), PART_MAX).map(AccountsPartV1::SettledLosses))
            .chain(self.secret.map(|secret| AccountsPartV1::CreditPledges(secret, self.absences.clone())))
            .chain(in_parts(self.pledges.after(None), PART_MAX).map(AccountsPartV1::Pledges))
            .chain(self.pledges.cursor.map(AccountsPartV1::PledgeCursor))
            .chain(self.terms_parts().map(AccountsPartV1::Terms))
    }

    /// The accounts that a snapshot does not store in blocks: all before protocol 11, and then none.
    pub(super) fn in_older_layouts(&self) -> impl Iterator<Item = &(AccountId, Account)> + Send {
        let accounts = if self.has_history() { None } else { Some(self.store.after(None)) };
        accounts.into_iter().flatten()
    }

    /// Empty before protocol 11.
    fn block_parts(&self) -> impl Iterator<Item = AccountsPartV1> + Send {
        let open = if self.has_history() { Some(self.store.after(None)) } else { None };
        let open = open.into_iter().flatten();
        let open = open.map(|(id, account)| BlockV1::new(*id, &Block::of(id.period, account)));

        let history = self.store.history().blocks_after(None).map(|(id, block)| BlockV1::new(*id, block));
        let sweep = if self.history_sweep == HistorySweep::default() {
            None
        } else {
            Some(AccountsPartV1::HistorySweep(self.history_sweep))
        };

        // Open accounts come first, because storing one searches the history for it.
        blocks_in_parts(open)
            .map(AccountsPartV1::OpenAccounts)
            .chain(blocks_in_parts(history).map(AccountsPartV1::History))
            .chain(sweep)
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
        let definition = AccountsPartV1::Quota(id, json, (&quota.schedule).into());
        let history = self.has_billing.then_some(AccountsPartV1::QuotaHistory(id, (&quota.schedule).into()));

        let overrides =
            in_parts(quota.overrides.iter(), PART_MAX).map(move |list| self.overrides_part(id, &list));

        let with_closed = quota.overrides.iter().filter(|(_, tenant)| !tenant.closed.is_empty());
        let closed = with_closed
            .map(move |(hash, tenant)| AccountsPartV1::ClosedPeriods(id, *hash, tenant.closed.clone()));

        std::iter::once(definition).chain(history).chain(overrides).chain(closed)
    }

    fn accounts_part(&self, accounts: &[&(AccountId, Account)]) -> AccountsPartV1 {
        let accounts = accounts.iter().copied();
        if self.has_billing {
            AccountsPartV1::AccountsV2(accounts.map(with_billing).collect())
        } else {
            AccountsPartV1::Accounts(accounts.map(|(id, account)| (*id, account.into())).collect())
        }
    }

    fn overrides_part(&self, quota: LimitId, overrides: &[&(u64, TenantOverride)]) -> AccountsPartV1 {
        let overrides = overrides.iter();
        if self.has_billing {
            let stored = overrides.map(|(hash, tenant)| (*hash, tenant.into(), tenant.into()));
            AccountsPartV1::OverridesV2(quota, stored.collect())
        } else {
            AccountsPartV1::Overrides(quota, overrides.map(|(hash, tenant)| (*hash, tenant.into())).collect())
        }
    }

    fn receipts_part(&self, receipts: &[&(AdjustmentId, Receipt)]) -> AccountsPartV1 {
        let receipts = receipts.iter();
        if self.has_billing {
            let stored = receipts.map(|(id, receipt)| (*id, receipt.into(), receipt.into()));
            AccountsPartV1::ReceiptsV2(stored.collect())
        } else {
            AccountsPartV1::Receipts(receipts.map(|(id, receipt)| (*id, receipt.into())).collect())
        }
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
                    self.quotas.insert(id, AccountQuota::new(definition, schedule.into()));
                }
            }
            AccountsPartV1::Overrides(id, overrides) => {
                let Some(quota) = self.quotas.get_mut(id) else { return };
                for (hash, tenant) in overrides {
                    quota.overrides.set(hash, tenant.restore(OverrideBillingV1::default()));
                }
            }
            AccountsPartV1::Accounts(accounts) => {
                for (id, account) in accounts {
                    self.store.set(id, account.restore(None));
                }
            }
            AccountsPartV1::Receipts(receipts) => {
                for (id, receipt) in receipts {
                    self.receipts.insert(id, receipt.restore(GrantEntryV1::default()));
                }
            }

            // The parts of protocol 6.
            AccountsPartV1::Billing(gaps) => {
                self.has_billing = true;
                self.gaps = gaps;
            }
            AccountsPartV1::QuotaHistory(id, history) => {
                if let Some(quota) = self.quotas.get_mut(id) {
                    history.restore_into(&mut quota.schedule);
                }
            }
            AccountsPartV1::OverridesV2(id, overrides) => {
                let Some(quota) = self.quotas.get_mut(id) else { return };
                for (hash, tenant, billing) in overrides {
                    quota.overrides.set(hash, tenant.restore(billing));
                }
            }
            AccountsPartV1::AccountsV2(accounts) => {
                for (id, account, billing) in accounts {
                    self.store.set(id, account.restore(billing));
                }
            }
            AccountsPartV1::ReceiptsV2(receipts) => {
                for (id, receipt, entry) in receipts {
                    self.receipts.insert(id, receipt.restore(entry));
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
                    account.details_mut().paid_by_credit = paid;
                    self.store.set(id, account);
                }
            }
            AccountsPartV1::FixedWindows(accounts) => {
                for (id, account, billing) in accounts {
                    self.fixed_windows.store_mut().set(id, account.restore(billing));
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

            // The parts of protocol 11.
            AccountsPartV1::OpenAccounts(blocks) => {
                for (id, account) in blocks.into_iter().filter_map(BlockV1::restore_account) {
                    self.store.set(id, account);
                }
            }
            AccountsPartV1::History(blocks) => {
                for (first, block) in blocks.into_iter().map(BlockV1::restore) {
                    self.store.insert_block(first, block);
                }
            }
            AccountsPartV1::HistorySweep(sweep) => self.history_sweep = sweep,
            AccountsPartV1::Terms(part) => self.restore_terms(part),
        }
    }
}
