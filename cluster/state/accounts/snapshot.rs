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
use super::retention::Retention;
use crate::ids::LimitId;
use crate::layouts::account::{AccountV1, BillingV1};
use crate::layouts::accounts_parts::{AccountsHeadV1, AccountsPartV1};
use crate::layouts::block::BlockV1;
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
        let quotas = self.quotas.iter().flat_map(|(id, quota)| Self::quota_parts(id, quota));

        let receipts = self.receipts.after(None).map(|(id, receipt)| (*id, receipt.into(), receipt.into()));
        let receipts = in_parts(receipts, PART_MAX).map(AccountsPartV1::ReceiptsV2);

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
            .chain(self.keeps_grants_after.map(AccountsPartV1::KeepsGrantsAfter))
    }

    fn block_parts(&self) -> impl Iterator<Item = AccountsPartV1> + Send {
        let open =
            self.store.after(None).map(|(id, account)| BlockV1::new(*id, &Block::of(id.period, account)));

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
    fn quota_parts(id: LimitId, quota: &AccountQuota) -> impl Iterator<Item = AccountsPartV1> + Send {
        let json = serde_json::to_string(&*quota.definition).expect("a quota is plain data");
        let definition = AccountsPartV1::Quota(id, json, (&quota.schedule).into());
        let history = AccountsPartV1::QuotaHistory(id, (&quota.schedule).into());
        let retention =
            Some(quota.schedule.retention.clone()).filter(|retention| *retention != Retention::default());
        let retention = retention.map(|retention| AccountsPartV1::Retention(id, retention));

        let overrides = quota.overrides.iter().map(|(hash, tenant)| (*hash, tenant.into(), tenant.into()));
        let overrides = in_parts(overrides, PART_MAX).map(move |list| AccountsPartV1::OverridesV2(id, list));

        let with_closed = quota.overrides.iter().filter(|(_, tenant)| !tenant.closed.is_empty());
        let closed = with_closed
            .map(move |(hash, tenant)| AccountsPartV1::ClosedPeriods(id, *hash, tenant.closed.clone()));

        [definition, history].into_iter().chain(retention).chain(overrides).chain(closed)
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
            AccountsPartV1::Billing(gaps) => {
                self.has_billing = true;
                self.gaps = gaps;
            }
            AccountsPartV1::QuotaHistory(id, history) => {
                if let Some(quota) = self.quotas.get_mut(id) {
                    history.restore_into(&mut quota.schedule);
                }
            }
            AccountsPartV1::Retention(id, retention) => {
                if let Some(quota) = self.quotas.get_mut(id) {
                    quota.schedule.retention = retention;
                }
            }
            AccountsPartV1::OverridesV2(id, overrides) => {
                let Some(quota) = self.quotas.get_mut(id) else { return };
                for (hash, tenant, billing) in overrides {
                    quota.overrides.set(hash, tenant.restore(billing));
                }
            }
            AccountsPartV1::ReceiptsV2(receipts) => {
                for (id, receipt, entry) in receipts {
                    self.receipts.insert(id, receipt.restore(entry));
                }
            }
            AccountsPartV1::LargeDrawsFrom(minute) => self.large_draws_from = Some(minute),
            AccountsPartV1::ClosedPeriods(id, hash, closed) => {
                let Some(quota) = self.quotas.get_mut(id) else { return };
                let tenant = TenantOverride { closed, ..quota.overrides.of(hash).clone() };
                quota.overrides.set(hash, tenant);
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
            AccountsPartV1::KeepsGrantsAfter(serial) => self.keeps_grants_after = Some(serial),
            AccountsPartV1::Overrides(id, overrides) => self.restore_old_overrides(id, overrides),
            AccountsPartV1::Accounts(accounts) => {
                self.restore_old_accounts(accounts.into_iter().map(|(id, account)| (id, account, None)))
            }
            AccountsPartV1::AccountsV2(accounts) => self.restore_old_accounts(accounts),
            AccountsPartV1::Receipts(receipts) => self.restore_old_receipts(receipts),
            AccountsPartV1::PaidByCredit(amounts) => self.restore_paid_by_credit(amounts),
        }
    }
}
