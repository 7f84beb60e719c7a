//! Webhooks at the shares of `notify_at`. An account records the highest share that it has reached, and the highest that
//! was sent, so each is sent once per key and period, whichever node leads.

use config::units::Percentage;

use super::account::Account;
use super::ids::AccountId;
use super::quotas::AccountQuota;
use super::usage::UsageRow;
use super::{Accounts, UNLIMITED};

/// An account for which webhooks are due.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Notice {
    pub row: UsageRow,
    /// The shares that were reached and not sent yet, in ascending order. Empty if they have since been removed from the
    /// configuration.
    pub shares: Vec<Percentage>,
    /// The value for [`AccountCommand::MarkNotified`](super::AccountCommand::MarkNotified).
    pub reached: u32,
}

impl Accounts {
    /// The due webhooks that follow `after`. The cost is proportional to their number.
    pub fn pending_notices(&self, after: Option<AccountId>) -> impl Iterator<Item = Notice> {
        self.store.pending_notices(after).filter_map(|id| {
            let row = self.usage_of(id)?;
            let details = self.store.get(id)?.details();
            let is_due =
                |share: &Percentage| (details.notified + 1..=details.reached).contains(&u32::from(*share));
            let mut shares: Vec<Percentage> = row.quota.notify_at.iter().copied().filter(is_due).collect();
            shares.sort_by_key(|share| u32::from(*share));
            Some(Notice { row, shares, reached: details.reached })
        })
    }

    /// The highest share of `notify_at` that the account is at, in millionths, or 0.
    pub(super) fn reached_share(&self, quota: &AccountQuota, id: AccountId, account: &Account) -> u32 {
        if quota.definition.notify_at.is_empty() || account.limit == UNLIMITED {
            return 0;
        }
        let details = account.details();
        let total = i128::from(account.limit) + i128::from(details.granted);
        let remaining = self.balance(quota, id.period, account.limit, Some(account)).remaining;
        let consumed = total - remaining + i128::from(details.overage);
        let is_reached = |share: &u32| {
            consumed > 0 && consumed * i128::from(Percentage::WHOLE) >= total * i128::from(*share)
        };
        quota.definition.notify_at.iter().map(|share| u32::from(*share)).filter(is_reached).max().unwrap_or(0)
    }

    pub(super) fn mark_notified(&mut self, id: AccountId, share: u32) {
        let Some(mut account) = self.store.get(id).cloned() else { return };
        let details = account.details_mut();
        details.notified = details.notified.max(share.min(details.reached));
        self.store.set(id, account);
    }
}
