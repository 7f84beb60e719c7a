//! Prepaid credit backs the leases that exceed an account (docs/internals/credit.md).
//!
//! A key has 10 left of its month, and three requests reserve 8 each. The month's account leases all 24, and
//! the credit pledges 14. If each request costs 1, the month pays 3, and the pledge returns to the credit.
//!
//! Pledges have a table of their own, so that a crash reaches them without a pass over all accounts.

use std::collections::BTreeMap;

use super::Accounts;
use super::balance::{Balance, Position, clamp_to_u64};
use super::credit::Credit;
use super::ids::{AccountId, PeriodId};
use super::label::Label;
use crate::digest::Digester;
use crate::ids::Key;
use crate::paged::Paged;

/// Only an account with open requests at its limit has a pledge.
const PAGES: usize = 1 << 10;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Pledge {
    pub(crate) credit: Key,
    pub(crate) amount: u64,
}

impl Pledge {
    fn digest(self, id: AccountId) -> u64 {
        let mut digester = Digester::new();
        id.digest(&mut digester);
        digester.number(self.credit.limit.0).number(self.credit.value).number(self.amount).finish()
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Pledges {
    /// By the account that each one backs.
    table: Paged<AccountId, Pledge>,
    /// The last pledge that the sweep has visited.
    pub cursor: Option<AccountId>,
    /// Wrapping sum of the pledges' digests.
    digest: u64,
}

impl Default for Pledges {
    fn default() -> Self {
        Self { table: Paged::new(PAGES), cursor: None, digest: 0 }
    }
}

impl Pledges {
    pub fn get(&self, id: AccountId) -> Option<Pledge> {
        self.table.get(&id).copied()
    }

    pub fn after(&self, after: Option<AccountId>) -> impl Iterator<Item = (AccountId, Pledge)> {
        self.table.iter_after(after).copied()
    }

    /// A pledge of 0 is removed.
    pub fn set(&mut self, id: AccountId, pledge: Pledge) {
        if let Some(before) = self.table.remove(&id) {
            self.digest = self.digest.wrapping_sub(before.digest(id));
        }
        if pledge.amount > 0 {
            self.digest = self.digest.wrapping_add(pledge.digest(id));
            self.table.set(id, pledge);
        }
    }

    pub fn digest(&self, into: &mut Digester) {
        into.unless_default(&self.digest).unless_default(&self.cursor);
    }
}

impl Accounts {
    /// The position with the key's credit added to `free` and `remaining`, which is how the ledger leases.
    /// `None` if no credit backs the account.
    ///
    /// - `label`: called if the account does not exist.
    #[cold]
    pub(crate) fn with_credit<'a>(
        &self,
        position: &Position<'a>,
        label: impl FnOnce() -> Label,
    ) -> Option<Position<'a>> {
        let label = self.stored(position.id).map_or_else(label, |account| account.label.clone());
        let credit = self.credit_of(position.quota, position.id, &label, self.secret)?;
        if !self.backs_leases(position.id, &position.balance, &credit) {
            return None;
        }

        let mut backed = *position;
        backed.balance.free += i128::from(credit.available());
        backed.balance.remaining += i128::from(credit.remaining);
        backed.unpledged_credit = credit.free;
        backed.has_recallable_credit = credit.is_recallable;
        Some(backed)
    }

    /// After a request of the account `id` was left waiting: recalls the leases of its `credit`, so that what
    /// nodes have only prefetched can be pledged.
    pub(super) fn recall_credit(&mut self, id: AccountId, credit: Key) {
        let Some(position) = self.position(id.key) else { return };
        let Some(backed) = self.with_credit(&position, Label::default) else { return };
        if backed.has_recallable_credit {
            self.recall(AccountId { key: credit, period: PeriodId::ENDLESS });
        }
    }

    /// Whether `credit` backs further leases of an account. It does while the account may pay a part of their
    /// cost. Afterwards there is nothing to divide, and holders lease from the credit's own account.
    pub(super) fn backs_leases(&self, id: AccountId, balance: &Balance, credit: &Credit) -> bool {
        !self.old_rules().before_credit_pledges() && balance.remaining > self.unbacked(id, balance, credit)
    }

    /// What absent holders have of an account, if `credit` forgives crashes and so pledges nothing for them.
    fn unbacked(&self, id: AccountId, balance: &Balance, credit: &Credit) -> i128 {
        if !self.forgives_crashes(credit.key().limit) {
            return 0;
        }
        self.held_by_absent_holders(id, balance).into()
    }

    /// How much of its pledge an account needs: the leases and draws that exceed what it has left.
    pub(super) fn needed_pledge(&self, id: AccountId, credit: &Credit) -> u64 {
        if credit.pledged == 0 {
            return 0;
        }
        let Some(quota) = self.quotas.get(id.key.limit) else { return 0 };

        let balance = self.balance(quota, id, &self.open(quota, id, None));
        let held = balance.remaining - balance.free;
        let needed = held - balance.remaining.max(self.unbacked(id, &balance, credit));
        clamp_to_u64(needed).min(credit.pledged)
    }

    /// Visits the next `budget` pledges, and returns what is no longer needed. That can change without a
    /// report for the account: by a grant, a higher limit, a released draw or an absent holder.
    pub(super) fn sweep_pledges(&mut self, budget: usize) {
        let visited: Vec<_> = self.pledges.after(self.pledges.cursor).take(budget).collect();
        let is_end_of_pass = visited.len() < budget;
        self.pledges.cursor = if is_end_of_pass { None } else { visited.last().map(|(id, _)| *id) };

        for (id, pledge) in visited {
            self.save_credit(id, Some(Credit::of_pledge(pledge)));
        }
    }

    /// Moves the losses that pledges have backed to their credit. Must directly follow every crash,
    /// because the next [`Accounts::open`] books the whole lease as the account's own loss.
    pub(super) fn book_crashes_in_credit(&mut self) {
        let pledges: Vec<_> = self.pledges.after(None).collect();
        for (id, pledge) in pledges {
            self.book_crash_in_credit(id, Credit::of_pledge(pledge));
        }
    }

    fn book_crash_in_credit(&mut self, id: AccountId, mut credit: Credit) {
        let Some(quota) = self.quotas.get(id.key.limit) else { return };
        let Some(stored) = self.stored(id) else { return };

        let mut account = self.open(quota, id, None);
        let lost_leases = account.details().lost - stored.details().lost;
        self.divide_crash_loss(&mut account, lost_leases, &mut credit);
        let balance = self.balance(quota, id, &account);
        // An account without such a lease may be final, and saving it would repeat its webhook.
        if lost_leases > 0 {
            self.save(id, account);
        }

        // Other costs may have displaced the holder's draw. The account cannot bear that loss.
        if !self.forgives_crashes(credit.key().limit) {
            let displaced = balance.draws.set_aside(balance.crashes).min(clamp_to_u64(-balance.remaining));
            let unneeded = credit.pledged - self.needed_pledge(id, &credit);
            credit.forfeit(displaced.min(unneeded));
        }
        self.save_credit(id, Some(credit));
    }

    pub(super) fn restore_pledge(&mut self, id: AccountId, pledge: Pledge) {
        let credit_id = AccountId { key: pledge.credit, period: PeriodId::ENDLESS };
        let Some(mut account) = self.store.get(credit_id).cloned() else { return };
        let details = account.details_mut();
        details.pledged = details.pledged.saturating_add(pledge.amount);

        self.store.set(credit_id, account);
        self.pledges.set(id, pledge);
    }

    /// # Panics
    /// If a credit's account does not have the sum of its pledges.
    pub(super) fn check_pledges(&self) {
        let mut sums = BTreeMap::<Key, u64>::new();
        for (_, pledge) in self.pledges.after(None) {
            *sums.entry(pledge.credit).or_default() += pledge.amount;
        }

        let recorded = self.store.after(None).map(|(id, account)| (id.key, account.details().pledged));
        let recorded: BTreeMap<_, _> = recorded.filter(|(_, pledged)| *pledged > 0).collect();
        assert_eq!(recorded, sums, "credit sets aside what it has pledged");
    }
}
