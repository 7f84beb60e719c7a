//! Usage queries.

use std::sync::Arc;

use config::period::Period;
use config::quota::Quota;
use world::capacity::Usage;

use super::account::{Account, details_of};
use super::ids::{AccountId, PeriodId};
use super::label::Label;
use super::models::ModelUsage;
use super::{Accounts, UNLIMITED};
use crate::ids::{Key, LimitId, RaftId};

/// The usage of one key in one period. Amounts are in the ledger's unit of the quota.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UsageRow {
    pub id: AccountId,
    /// The quota's last definition, even if it has been removed.
    pub quota: Arc<Quota>,
    /// Empty if the account does not exist.
    pub label: Label,
    /// `None` if unlimited.
    pub limit: Option<u64>,
    pub granted: u64,
    /// The bill is `used` + `overage`.
    pub used: u64,
    /// For a concurrency limit: the number of requests that it would have rejected.
    pub overage: u64,
    pub lost: u64,
    /// Leased to nodes: open reservations, prefetched amounts and concurrency slots.
    pub reserved: u64,
    /// `None` if unlimited. For a calendar quota, it includes `reserved`.
    pub remaining: Option<u64>,
    pub models: ModelUsage,
    /// The period has ended, and every node has reported it. The row no longer changes.
    pub is_final: bool,
}

impl UsageRow {
    /// `None` for a concurrency limit.
    pub fn period(&self) -> Option<Period> {
        Some(self.id.period.to_period(self.quota.period?))
    }
}

impl Accounts {
    /// All accounts that follow `after`, in an arbitrary order that never changes.
    pub fn usage(&self, after: Option<AccountId>) -> impl Iterator<Item = UsageRow> {
        self.usage_where(after, |_| true)
    }

    /// As [`Accounts::usage`], but builds rows only for the accounts that `is_wanted` selects.
    pub fn usage_where(
        &self,
        after: Option<AccountId>,
        mut is_wanted: impl FnMut(AccountId) -> bool,
    ) -> impl Iterator<Item = UsageRow> {
        let wanted = self.store.after(after).filter(move |(id, _)| is_wanted(*id));
        wanted.filter_map(|(id, account)| self.row(*id, Some(account)))
    }

    /// As [`Accounts::usage`], for the tenant with this hash. It visits all accounts if the tenant has keys with several
    /// parts.
    pub fn usage_of_tenant(&self, tenant: u64, after: Option<AccountId>) -> impl Iterator<Item = UsageRow> {
        self.store.of_tenant(tenant, after).filter_map(|(id, account)| self.row(*id, Some(account)))
    }

    /// The row of an account, even if it does not exist. `None` if its quota is unknown.
    pub fn usage_of(&self, id: AccountId) -> Option<UsageRow> {
        self.row(id, self.store.get(id))
    }

    /// [`Accounts::usage_of`] the current period.
    pub fn current_usage(&self, key: Key) -> Option<UsageRow> {
        self.usage_of(AccountId { key, period: self.period_of(key, 0)? })
    }

    /// The current period of a key, or the one `periods_back` before it under the key's current time zone and anchor. `None` if
    /// there is no such period, or the quota or the calendar is unknown.
    pub fn period_of(&self, key: Key, periods_back: u32) -> Option<PeriodId> {
        let quota = self.quotas.get(key.limit)?;
        let anchor = quota.override_of(key.tenant).anchor;
        (0..periods_back).try_fold(quota.terms(key).1?, |period, _| {
            Some(quota.period_at(period.start().checked_sub(1)?, anchor).into())
        })
    }

    /// The labels of all accounts.
    pub fn labels(&self) -> impl Iterator<Item = &Label> {
        self.store.after(None).map(|(_, account)| &account.label)
    }

    /// The definitions of all quotas that have accounts, including removed ones whose usage is still kept.
    pub fn quotas(&self) -> impl Iterator<Item = (LimitId, &Arc<Quota>)> {
        self.quotas.iter().map(|(id, quota)| (id, &quota.definition))
    }

    /// [`Accounts::quotas`] without the removed ones.
    pub fn active_quotas(&self) -> impl Iterator<Item = (LimitId, &Arc<Quota>)> {
        let active = self.quotas.iter().filter(|(_, quota)| quota.schedule.removed_at.is_none());
        active.map(|(id, quota)| (id, &quota.definition))
    }

    pub fn is_final(&self, period: PeriodId) -> bool {
        period.has_ended_by(self.calendar.final_until)
    }

    /// The nodes whose reports an ended period still needs in order to become final.
    pub fn awaited_nodes(&self, period: PeriodId) -> Vec<RaftId> {
        if !period.has_ended_by(self.calendar.minute) || self.is_final(period) {
            return Vec::new();
        }
        let awaited = self.holders.live().filter(|holder| !period.has_ended_by(holder.settled_until));
        awaited.map(|holder| holder.node).collect()
    }

    /// How full the table of accounts is.
    pub fn account_capacity(&self) -> Usage {
        Usage::undivided(self.store.shares().total(), self.store.shares().limit())
    }

    fn row(&self, id: AccountId, account: Option<&Account>) -> Option<UsageRow> {
        let quota = self.quotas.get(id.key.limit)?;
        let balance = self.balance(quota, id.period, self.limit_of(quota, id, account), account);
        let limit = (balance.limit != UNLIMITED).then_some(balance.limit);
        let remaining = if quota.is_concurrency() { balance.free } else { balance.remaining };
        let details = details_of(account);
        Some(UsageRow {
            id,
            quota: Arc::clone(&quota.definition),
            label: account.map(|account| account.label.clone()).unwrap_or_default(),
            limit,
            granted: details.granted,
            used: account.map_or(0, |account| account.used),
            overage: details.overage,
            lost: balance.lost,
            reserved: balance.leased,
            remaining: limit.map(|_| u64::try_from(remaining).unwrap_or(0)),
            models: details.models.clone(),
            is_final: self.is_final(id.period),
        })
    }
}
