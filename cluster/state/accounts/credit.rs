//! `overflow_after: included`: prepaid credit pays for usage that would otherwise be overage.
//!
//! A key has 100 included units and 30 of credit, and uses 150. Its account is billed 120, of which 20 are
//! overage, and its credit 30.
//!
//! Nodes do not know which request takes the last included unit, because the ledger enforces only `up_to`. So
//! they charge the quota's own account, and the ledger divides each report when it books it.

use config::period::PeriodKind;

use super::Accounts;
use super::account::Account;
use super::balance::clamp_to_u64;
use super::change::ReportItem;
use super::constraint::Demand;
use super::ids::{AccountId, PeriodId};
use super::label::Label;
use super::quotas::AccountQuota;
use crate::ids::Key;
use crate::secret::SecretKey;

/// The account of a credit after it has paid. It is a copy until [`Accounts::save_payment`].
pub(super) struct CreditPayment {
    id: AccountId,
    account: Account,
}

impl Accounts {
    /// Books an item in `account`, except for the part that the key's credit pays.
    ///
    /// - `secret`: see [`Label::key_in`].
    #[must_use]
    pub(super) fn book_with_credit(
        &self,
        quota: &AccountQuota,
        account: &mut Account,
        item: &ReportItem,
        secret: Option<SecretKey>,
    ) -> Option<CreditPayment> {
        let cost = item.cost();
        let uncovered = cost.saturating_sub(account.covered().saturating_sub(account.used));
        let would_be_overage = uncovered > 0 && account.has_soft_limit();
        let payer = if would_be_overage {
            self.credit_before_overage(quota, item.account.key, &account.label, secret)
        } else {
            None
        };
        let Some((credit_quota, id)) = payer else {
            self.book(quota, account, item);
            return None;
        };

        // What is leased from the credit may already be spent, so only the free part pays.
        let mut credit = self.open(credit_quota, id, Some(&account.label));
        let paid = uncovered.min(clamp_to_u64(self.balance(credit_quota, id, &credit).free));
        if paid == 0 {
            self.book(quota, account, item);
            return None;
        }

        let own = cost - paid;
        self.book(quota, account, &item.with_cost(own));
        let billing = account.billing_mut();
        billing.paid_by_credit = billing.paid_by_credit.saturating_add(paid);

        let credit_item = ReportItem { used: paid, models: item.models.beyond(own), ..ReportItem::empty(id) };
        self.book(credit_quota, &mut credit, &credit_item);
        self.update_constraint(credit_quota, id, &mut credit, Demand::Met);
        Some(CreditPayment { id, account: credit })
    }

    pub(super) fn save_payment(&mut self, payment: Option<CreditPayment>) {
        if let Some(CreditPayment { id, account }) = payment {
            self.save(id, account);
        }
    }

    /// The credit that pays before `key` has overage, if its quota has that order.
    fn credit_before_overage(
        &self,
        quota: &AccountQuota,
        key: Key,
        label: &Label,
        secret: Option<SecretKey>,
    ) -> Option<(&AccountQuota, AccountId)> {
        if !quota.definition.spends_credit_before_overage() {
            return None;
        }
        let name = quota.definition.overflow.as_ref()?;

        // The name in a removed quota may meanwhile belong to a quota of another kind.
        let (limit, credit) = self.active_quotas().find(|(_, credit)| credit.name == *name)?;
        let is_compatible = credit.period == Some(PeriodKind::Never)
            && credit.key == quota.definition.key
            && credit.unit == quota.definition.unit;
        if !is_compatible {
            return None;
        }

        let key = label.key_in(limit, key, credit, secret)?;
        Some((self.quotas.get(limit)?, AccountId { key, period: PeriodId::ENDLESS }))
    }
}
