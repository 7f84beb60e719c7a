//! Reads what only snapshots from before protocol 11 have, and adds what they lack.

use crate::accounts::{AccountId, Accounts, AdjustmentId};
use crate::ids::LimitId;
use crate::layouts::account::{AccountV1, BillingV1};
use crate::layouts::quota::{OverrideBillingV1, OverrideV1};
use crate::layouts::receipt::{GrantEntryV1, ReceiptV1};
use crate::ledger::Ledger;

impl Accounts {
    pub(crate) fn restore_old_overrides(&mut self, id: LimitId, overrides: Vec<(u64, OverrideV1)>) {
        let Some(quota) = self.quotas.get_mut(id) else { return };
        for (hash, tenant) in overrides {
            quota.overrides.set(hash, tenant.restore(OverrideBillingV1::default()));
        }
    }

    pub(crate) fn restore_old_accounts(
        &mut self,
        accounts: impl IntoIterator<Item = (AccountId, AccountV1, Option<BillingV1>)>,
    ) {
        for (id, account, billing) in accounts {
            self.store.set(id, account.restore(billing));
        }
    }

    pub(crate) fn restore_old_receipts(&mut self, receipts: Vec<(AdjustmentId, ReceiptV1)>) {
        for (id, receipt) in receipts {
            self.receipts.insert(id, receipt.restore(GrantEntryV1::default()));
        }
    }

    pub(crate) fn restore_paid_by_credit(&mut self, amounts: Vec<(AccountId, u64)>) {
        for (id, paid) in amounts {
            let Some(mut account) = self.store.get(id).cloned() else { continue };
            account.details_mut().paid_by_credit = paid;
            self.store.set(id, account);
        }
    }
}

impl Ledger {
    /// Adds the tenants' default buckets that older releases omit from snapshots when they equal the quota's.
    pub(crate) fn add_missing_default_buckets(&mut self) {
        let tenants: Vec<_> = self.effective_limits().tenants.iter().map(|(tenant, _)| *tenant).collect();
        self.default_buckets.copy_for_tenants(&self.tables, self.cluster_time, &tenants);
    }
}
