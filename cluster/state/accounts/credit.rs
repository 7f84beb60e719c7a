//! Divides costs and losses between an account and the prepaid credit in its quota's `overflow`.
//!
//! A key has 10 left of its month, and a node reports a cost of 25. The month pays 10, and the credit 15.
//! With `overflow_after: included`, the account's part ends at its included amount. In either case, what the
//! credit cannot pay stays in the account, as overage or as an overrun.
//!
//! A node cannot know which request takes the last unit, because open requests may cost less than they have
//! reserved. So the ledger divides each report when it books it. `pledges` ensures that the credit can pay.

use config::period::PeriodKind;
use config::quota::{Mode, Quota};

use super::Accounts;
use super::account::{Account, details_of};
use super::balance::{Position, clamp_to_u64};
use super::change::ReportItem;
use super::constraint::Demand;
use super::ids::{AccountId, PeriodId};
use super::label::Label;
use super::pledges::Pledge;
use super::quotas::AccountQuota;
use crate::ids::Key;
use crate::secret::SecretKey;

/// What prepaid credit can pay for one account. Changes take effect with [`Accounts::save_credit`].
pub(super) struct Credit {
    /// Set aside for this account.
    pub pledged: u64,
    /// Neither spent, leased nor pledged.
    pub free: u64,
    /// What could pay if all other requests returned their reservations.
    pub remaining: u64,
    /// Nodes have leases of the credit, and have not been asked to return their prefetch.
    pub is_recallable: bool,
    /// What to book in the credit's own account.
    booking: ReportItem,
}

impl Credit {
    /// Credit of which only the pledge can pay.
    pub fn of_pledge(pledge: Pledge) -> Self {
        let booking = ReportItem::empty(AccountId { key: pledge.credit, period: PeriodId::ENDLESS });
        Self { pledged: pledge.amount, free: 0, remaining: pledge.amount, is_recallable: false, booking }
    }

    pub fn key(&self) -> Key {
        self.booking.account.key
    }

    pub fn available(&self) -> u64 {
        self.pledged.saturating_add(self.free)
    }

    pub fn is_charged(&self) -> bool {
        self.booking.used > 0 || self.booking.lost > 0
    }

    /// Lets the pledge grow. [`Accounts::save_credit`] keeps only as much as the account needs.
    pub fn pledge_all(&mut self) {
        self.pledged = self.available();
        self.free = 0;
    }

    /// Pays as much of `amount` as it can, and returns that. Open requests may still need the pledge, so it
    /// pays last.
    fn pay(&mut self, amount: u64) -> u64 {
        let paid = amount.min(self.available());
        let from_free = paid.min(self.free);
        self.free -= from_free;
        self.pledged -= paid - from_free;
        self.booking.used += paid;
        paid
    }

    /// Loses a part of the pledge.
    pub fn forfeit(&mut self, amount: u64) {
        self.pledged -= amount;
        self.booking.lost += amount;
    }
}

impl Accounts {
    /// Books an item in `account`, except for the cost that the key's credit pays. Returns that credit, if
    /// the key has one.
    ///
    /// - `secret`: see [`Label::key_in`].
    #[must_use]
    pub(super) fn book_with_credit(
        &self,
        quota: &AccountQuota,
        account: &mut Account,
        item: &ReportItem,
        secret: Option<SecretKey>,
    ) -> Option<Credit> {
        let mut credit = self.credit_of(&quota.definition, item.account, &account.label, secret);
        let current = account.amounts();
        let Some((rest, replaced)) = item.split_by_terms(current) else {
            self.divide_cost(quota, account, item, credit.as_mut());
            return credit;
        };

        // The losses come first, so that the replaced limits pay for them too.
        self.divide_cost(quota, account, &rest, credit.as_mut());
        for (amounts, part) in replaced {
            account.switch_amounts(quota, amounts);
            self.divide_cost(quota, account, &part, credit.as_mut());
            account.switch_amounts(quota, current);
        }
        credit
    }

    /// Books an item under the account's present terms, and charges `credit` for what those do not pay.
    fn divide_cost(
        &self,
        quota: &AccountQuota,
        account: &mut Account,
        item: &ReportItem,
        credit: Option<&mut Credit>,
    ) {
        let Some(credit) = credit else {
            self.book(quota, account, item);
            return;
        };

        let cost = item.cost();
        let paid = credit.pay(cost.saturating_sub(self.left_before_credit(quota, item.account, account)));
        if paid == 0 {
            self.book(quota, account, item);
            return;
        }

        let own = cost - paid;
        self.book(quota, account, &item.with_cost(own));
        let details = account.details_mut();
        details.paid_by_credit = details.paid_by_credit.saturating_add(paid);

        credit.booking.models.add_all(&item.models.beyond(own));
    }

    /// How much more the account pays before its credit does. Leases do not reduce that: a pledge backs the
    /// reservations that a cost displaces.
    fn left_before_credit(&self, quota: &AccountQuota, id: AccountId, account: &Account) -> u64 {
        let mut left = u64::MAX;
        if !self.old_rules().before_credit_pledges() {
            left = clamp_to_u64(self.balance(quota, id, account).remaining);
        }
        if account.has_soft_limit() && quota.definition.spends_credit_before_overage() {
            left = left.min(account.covered().saturating_sub(account.used));
        }
        left
    }

    /// After `item` was booked: moves the part of its loss that the pledge has backed to the credit.
    pub(super) fn divide_loss(
        &self,
        quota: &AccountQuota,
        account: &mut Account,
        item: &ReportItem,
        credit: &mut Credit,
    ) {
        if item.lost == 0 || credit.pledged == 0 {
            return;
        }
        // Such an item has the open reservations of a process that stopped without a quorum.
        let Some(waived) = item.waived() else {
            self.divide_crash_loss(account, item.lost, credit);
            return;
        };

        let beyond_limit = clamp_to_u64(-self.balance(quota, item.account, account).remaining);
        let moved = item.lost.saturating_sub(waived).min(beyond_limit).min(credit.pledged);
        let details = account.details_mut();
        details.lost -= moved;
        details.settled_losses.remove_deducted(moved);

        // The loss is settled, so the credit's `on_crash` does not apply to it.
        credit.forfeit(moved);
        credit.booking.add_waived(0);
    }

    /// After a crash has `lost` an amount in `account`: moves as much as is pledged to the credit, whose own
    /// `on_crash` then decides about it.
    pub(super) fn divide_crash_loss(&self, account: &mut Account, lost: u64, credit: &mut Credit) {
        let moved = lost.min(credit.pledged);
        account.details_mut().lost -= moved;

        if self.forgives_crashes(credit.key().limit) {
            credit.booking.lost += moved;
        } else {
            credit.forfeit(moved);
        }
    }

    /// Books what `credit` has paid and lost for the account `id`, and stores the pledge that the account
    /// still needs. Must follow the account's own [`Accounts::save`].
    pub(super) fn save_credit(&mut self, id: AccountId, credit: Option<Credit>) {
        let Some(credit) = credit else { return };
        let before = self.pledges.get(id).map_or(0, |pledge| pledge.amount);
        let amount = self.needed_pledge(id, &credit);
        if amount == before && !credit.is_charged() {
            return;
        }

        let credit_id = credit.booking.account;
        let Some(quota) = self.quotas.get(credit_id.key.limit) else { return };
        let mut account = self.open(quota, credit_id, self.stored(id).map(|account| &account.label));
        self.book(quota, &mut account, &credit.booking);
        let details = account.details_mut();
        details.pledged = details.pledged.saturating_sub(before).saturating_add(amount);
        self.update_constraint(quota, credit_id, &mut account, Demand::Met);

        self.save(credit_id, account);
        self.pledges.set(id, Pledge { credit: credit_id.key, amount });
    }

    /// The credit that pays for what exceeds an account.
    pub(super) fn credit_of(
        &self,
        quota: &Quota,
        id: AccountId,
        label: &Label,
        secret: Option<SecretKey>,
    ) -> Option<Credit> {
        let configured = self.credit_key(quota, id.key, label, secret);
        let pledge = match self.pledges.get(id) {
            Some(pledge) => pledge,
            None => Pledge { credit: configured?, amount: 0 },
        };
        let mut credit = Credit::of_pledge(pledge);

        // After a change of `overflow`, the previous credit still pays what it has pledged, but no more.
        if configured == Some(pledge.credit) {
            let Position { id: credit_id, balance, .. } = self.position(pledge.credit)?;
            credit.free = clamp_to_u64(balance.free);
            credit.remaining = clamp_to_u64(balance.remaining).max(pledge.amount);

            let has_leases = balance.leased > details_of(self.stored(credit_id)).pledged;
            credit.is_recallable = has_leases && !balance.is_constrained;
        }
        Some(credit)
    }

    /// The same caller's key in the quota's `overflow`.
    fn credit_key(&self, quota: &Quota, key: Key, label: &Label, secret: Option<SecretKey>) -> Option<Key> {
        let name = quota.overflow.as_ref()?;
        if quota.mode == Mode::Shadow {
            return None;
        }

        // The name in a removed quota may meanwhile belong to a quota of another kind.
        let (limit, credit) = self.active_quotas().find(|(_, credit)| credit.name == *name)?;
        let is_compatible =
            credit.period == Some(PeriodKind::Never) && credit.key == quota.key && credit.unit == quota.unit;
        if !is_compatible {
            return None;
        }

        label.key_in(limit, key, credit, secret)
    }
}
