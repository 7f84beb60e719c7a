//! Decides when an account is constrained (docs/internals/account-draws.md, "The last units").
//!
//! Holders stop drawing from a constrained account and return their prefetch, so that the ledger can lease
//! the last units to the requests that need them. The thresholds here affect only latency, never the limit.

use std::time::Duration;

use super::Accounts;
use super::account::{Account, Constraint};
use super::ids::AccountId;
use super::quotas::AccountQuota;
use crate::times::ns;

/// An account stays constrained at least this long.
const CONSTRAINED_MIN: Duration = Duration::from_secs(2);

/// Whether a command has leased what waiting requests need.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Demand {
    /// Also applies to a command that requests no lease, such as a grant.
    Met,
    Unmet,
}

impl Accounts {
    /// Constrains an account if requests are waiting or little is free, and lifts the constraint afterwards.
    pub(super) fn update_constraint(
        &self,
        quota: &AccountQuota,
        id: AccountId,
        account: &mut Account,
        demand: Demand,
    ) {
        let has_waiting_requests = demand == Demand::Unmet || self.has_budget_queue(quota, account);

        if let Some(constraint) = account.details().constraint {
            if !has_waiting_requests {
                self.try_lift_constraint(quota, id, account, constraint);
            }
            return;
        }

        let balance = self.balance(quota, id, account);
        if has_waiting_requests || balance.free < i128::from(balance.draws.margin()) {
            account.details_mut().constraint = Some(Constraint { version: self.version, since: self.now });
        }
    }

    /// Constrains an account on behalf of a pledge or a void, so that the holders return their prefetch.
    pub(super) fn recall(&mut self, id: AccountId) {
        let Some(quota) = self.quotas.get(id.key.limit) else { return };
        // An ended period has no prefetch, and its row may be final.
        if self.stored(id).is_none() || self.has_ended(id) {
            return;
        }

        let mut account = self.open(quota, id, None);
        self.update_constraint(quota, id, &mut account, Demand::Unmet);
        self.save(id, account);
    }

    fn has_budget_queue(&self, quota: &AccountQuota, account: &Account) -> bool {
        !quota.is_concurrency() && self.waiting(account.details(), self.now).next().is_some()
    }

    /// Lifts the account's `constraint` if it is old enough, and more than twice the margin would be free.
    fn try_lift_constraint(
        &self,
        quota: &AccountQuota,
        id: AccountId,
        account: &mut Account,
        constraint: Constraint,
    ) {
        let age_ns = self.now.0.saturating_sub(constraint.since.0);
        if age_ns < ns(CONSTRAINED_MIN) {
            return;
        }

        // Without the constraint, every holder's draw is set aside again. So the balance is computed without
        // it, and the constraint is put back if too little is free then.
        account.details_mut().constraint = None;
        let balance = self.balance(quota, id, account);
        if balance.free <= 2 * i128::from(balance.draws.margin()) {
            account.details_mut().constraint = Some(constraint);
        }
    }
}
