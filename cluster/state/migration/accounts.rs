//! Which old rules the accounts follow, and the thresholds and grants from before protocol 6.
//!
//! Accounts do not know the protocol. They adopt its rules with their next change, and store one flag per
//! rule, which is part of the digest. Until a quota needs accounts, no flag is set.

use std::collections::BTreeMap;

use super::OldRules;
use super::old_rules::{Gate, is_lifted};
use crate::accounts::absences::Absences;
use crate::accounts::account::Account;
use crate::accounts::quotas::AccountQuota;
use crate::accounts::{AccountId, Accounts};
use crate::secret::SecretKey;

/// The methods of [`OldRules`] that the accounts need, by their stored flags.
#[derive(Clone, Copy)]
pub(crate) struct OldAccountRules<'a>(&'a Accounts);

impl OldAccountRules<'_> {
    #[inline]
    pub fn before_billing(self) -> bool {
        !self.0.has_billing
    }

    #[inline]
    pub fn before_waivers(self) -> bool {
        !self.0.has_waivers
    }

    /// These rules have no flag of their own, because they came with large draws.
    #[inline]
    pub fn before_subscriptions(self) -> bool {
        self.0.large_draws_from.is_none() && !is_lifted(Gate::Subscriptions)
    }

    #[inline]
    pub fn before_credit_pledges(self) -> bool {
        self.0.secret.is_none()
    }

    #[inline]
    pub fn before_account_history(self) -> bool {
        self.0.directory.is_none()
    }
}

impl Accounts {
    #[inline]
    pub(crate) fn old_rules(&self) -> OldAccountRules<'_> {
        OldAccountRules(self)
    }

    /// Sets the flags of the cluster's protocol. Must precede every change.
    pub(crate) fn adopt(&mut self, old_rules: OldRules, secret: Option<SecretKey>) {
        self.has_waivers = !old_rules.before_waivers();

        if !old_rules.before_billing() && !self.has_billing {
            self.has_billing = true;
            self.backfill_granted_before();
        }
        if !old_rules.before_large_draws() {
            self.large_draws_from.get_or_insert(self.calendar.minute.saturating_add(1));
        }
        if !old_rules.before_credit_pledges() && self.secret.is_none() {
            self.secret = secret;
            self.absences = Absences::starting_at(self.now);
        }
    }

    /// Fills in `granted_before` for the grants from before protocol 6. The receipts of an account's oldest
    /// grants may have expired, so this counts down from the account's total, newest grant first.
    fn backfill_granted_before(&mut self) {
        let mut totals = BTreeMap::new();
        for (id, mut receipt) in self.receipts.grants_where(|_| true).into_iter().rev() {
            let total = totals.entry(receipt.account).or_insert_with(|| self.topped_up(receipt.account));
            *total = total.saturating_sub(receipt.amount);
            receipt.granted_before = *total;
            self.receipts.insert(id, receipt);
        }
    }

    /// Before protocol 6, thresholds are the only events, and a falling share is ignored.
    pub(crate) fn update_old_thresholds(&self, quota: &AccountQuota, id: AccountId, account: &mut Account) {
        let reached = self.reached_share(quota, id, account);
        if reached > account.details().reached {
            account.details_mut().reached = reached;
        }
    }

    /// Before protocol 6: enables the thresholds again that a top-up of prepaid credit has taken the usage
    /// below. Saving the account then recomputes `reached`.
    pub(crate) fn reenable_old_thresholds(&self, quota: &AccountQuota, id: AccountId, account: &mut Account) {
        let reached = self.reached_share(quota, id, account);
        let details = account.details_mut();
        details.reached = 0;
        details.notified = details.notified.min(reached);
    }
}
