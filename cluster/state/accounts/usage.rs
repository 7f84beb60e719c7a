//! Usage queries.

use std::sync::Arc;

use config::ids::PlanName;
use config::period::Period;
use config::quota::Quota;
use world::capacity::Usage;

use super::Accounts;
use super::billing_terms::EarlierTerms;
use super::change::ReportItem;
use super::ids::{AccountId, Minute, PeriodId};
use super::label::Label;
use super::models::ModelUsage;
use super::room::Room;
use super::store::Store;
use crate::ids::{Key, LimitId};

/// The usage of one key in one period. Amounts are in the ledger's unit of the quota.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UsageRow {
    pub id: AccountId,
    /// See [`Accounts::bounds`].
    pub bounds: PeriodId,
    /// The quota's last definition, even if it has been removed.
    pub quota: Arc<Quota>,
    /// Empty if the account does not exist.
    pub label: Label,
    /// The plan's last name, as in `earlier_terms`.
    pub plan: Option<PlanName>,
    /// `None` if unlimited. For a soft limit, it is `up_to`.
    pub limit: Option<u64>,
    /// Set for a soft limit.
    pub included: Option<u64>,
    /// Oldest first.
    pub earlier_terms: Vec<EarlierTerms>,
    pub granted: u64,
    /// The usage since the last reset that needed no grant and was no overage. It stays paid under a lower limit.
    pub paid_by_limits: u64,
    /// The bill is `used` + `overage`.
    pub used: u64,
    /// For a concurrency limit: the number of requests that it would have rejected.
    pub overage: u64,
    /// What was billed to the key's credit instead of this account. It is not part of this bill.
    pub paid_by_credit: u64,
    /// Whether `overage` was booked in shadow mode.
    pub is_shadow_overage: bool,
    pub lost: u64,
    /// The part of `lost` that does not count against the limit.
    pub waived: u64,
    /// `waived` without the draws of crashed nodes, which even an idle key loses.
    pub waived_reservations: u64,
    /// Leased to nodes: open reservations, prefetched amounts and concurrency slots. In prepaid credit, it
    /// includes the pledges.
    pub reserved: u64,
    /// `None` if unlimited. For a calendar quota, it includes `reserved`.
    pub remaining: Option<u64>,
    pub models: ModelUsage,
    /// The period has ended, and every node has reported all of the key's requests. The row no longer
    /// changes.
    pub is_final: bool,
    /// Usage may be missing; see [`Gap`](super::Gap).
    pub has_gap: bool,
}

impl UsageRow {
    /// How much can be billed without overage or an overrun, grants included. `u64::MAX` if that is unlimited.
    pub fn covered(&self) -> u64 {
        let included = self.included.or(self.limit).unwrap_or(u64::MAX);
        included.max(self.paid_by_limits).saturating_add(self.granted)
    }

    /// What is left of the grants and resets. The limit is spent first.
    pub fn unspent_grants(&self) -> u64 {
        let left = self.covered().saturating_sub(self.used);
        left.min(self.granted).min(self.remaining.unwrap_or(u64::MAX))
    }

    /// `None` for a concurrency limit.
    pub fn period(&self) -> Option<Period> {
        Some(self.bounds.to_period(self.quota.period?))
    }
}

impl Accounts {
    /// All accounts that follow `after`, in an arbitrary order that never changes. Fixed windows are left
    /// out.
    pub fn usage(&self, after: Option<AccountId>) -> impl Iterator<Item = UsageRow> {
        self.usage_where(after, |_| true)
    }

    /// As [`Accounts::usage`], but builds rows only for the accounts that `is_wanted` selects.
    pub fn usage_where(
        &self,
        after: Option<AccountId>,
        mut is_wanted: impl FnMut(AccountId) -> bool,
    ) -> impl Iterator<Item = UsageRow> {
        let wanted = self.store.ids_after(after, |_| true).filter(move |id| is_wanted(*id));
        wanted.filter_map(|id| self.usage_of(id))
    }

    /// As [`Accounts::usage_where`], for an `is_wanted` that selects no final account. It skips the history,
    /// so its cost does not grow with `keep_periods`.
    pub fn open_usage_where<'a>(
        &'a self,
        after: Option<AccountId>,
        mut is_wanted: impl FnMut(AccountId) -> bool + 'a,
    ) -> Box<dyn Iterator<Item = UsageRow> + 'a> {
        if self.may_history_reopen() {
            return Box::new(self.usage_where(after, is_wanted));
        }

        let wanted = self.store.after(after).filter(move |(id, _)| is_wanted(*id));
        Box::new(wanted.filter_map(|(id, _)| self.usage_of(*id)))
    }

    /// As [`Accounts::usage`], for the tenant with this hash. It visits all keys if the tenant has keys with
    /// several parts.
    pub fn usage_of_tenant(&self, tenant: u64, after: Option<AccountId>) -> impl Iterator<Item = UsageRow> {
        self.store.of_tenant(tenant, after).filter_map(|id| self.usage_of(id))
    }

    /// The row of an account, even if it does not exist. `None` if its quota is unknown.
    pub fn usage_of(&self, id: AccountId) -> Option<UsageRow> {
        self.usage_after(id, std::iter::empty())
    }

    /// [`Accounts::usage_of`] the current period.
    pub fn current_usage(&self, key: Key) -> Option<UsageRow> {
        self.usage_of(AccountId { key, period: self.period_of(key, 0)? })
    }

    /// The stored accounts of one key, oldest first.
    pub fn usage_of_key(&self, key: Key) -> impl Iterator<Item = UsageRow> {
        self.store.of_key(key).into_iter().filter_map(|id| self.usage_of(id))
    }

    /// The period in the ID of a key's current account, or of the one `periods_back` before it under the
    /// current time zone. `None` if there is no such period, or the quota or the calendar is unknown.
    pub fn period_of(&self, key: Key, periods_back: u32) -> Option<PeriodId> {
        let quota = self.quotas.get(key.limit)?;
        let tenant = self.tenant(quota, key.tenant);

        let mut period = quota.current_period(tenant, self.calendar.minute)?;
        for _ in 0..periods_back {
            let minute_before = tenant.bounds(period).start().checked_sub(1)?;
            period = quota.past_period(tenant, minute_before);
        }
        Some(period)
    }

    /// The real bounds of the period to which the key's requests are billed now. Just after a period was
    /// closed, they start later than the calendar.
    pub fn current_bounds(&self, key: Key) -> Option<PeriodId> {
        Some(self.bounds(AccountId { key, period: self.period_of(key, 0)? }))
    }

    /// The real bounds of the key's period at a minute up to the calendar's. Only the key's quota and tenant
    /// matter.
    pub fn bounds_at(&self, key: Key, minute: Minute) -> Option<PeriodId> {
        let quota = self.quotas.get(key.limit)?;
        let tenant = self.tenant(quota, key.tenant);

        let current = tenant.bounds(self.period_of(key, 0)?);
        if current.start() <= minute {
            return Some(current);
        }
        Some(tenant.bounds(quota.past_period(tenant, minute)))
    }

    /// The labels of all keys, some of them repeated. Up to 32 final accounts share one.
    pub fn labels(&self) -> impl Iterator<Item = &Label> {
        self.store.labels().map(|(_, label)| label)
    }

    /// The definitions of all quotas that have accounts, including removed ones whose usage is still kept.
    pub fn quotas(&self) -> impl Iterator<Item = (LimitId, &Arc<Quota>)> {
        self.quotas.iter().map(|(id, quota)| (id, &quota.definition))
    }

    /// [`Accounts::quotas`] without the removed ones.
    pub fn active_quotas(&self) -> impl Iterator<Item = (LimitId, &Arc<Quota>)> {
        let active = self.quotas.iter().filter(|(_, quota)| !quota.is_removed());
        active.map(|(id, quota)| (id, &quota.definition))
    }

    /// The number of accounts that are not packed into the history. Fixed windows are left out.
    pub fn open_row_count(&self) -> u64 {
        self.store.total() - self.final_row_count()
    }

    /// The number of accounts in the history.
    pub fn final_row_count(&self) -> u64 {
        self.store.history().totals().rows
    }

    /// The memory of the history, without the allocator's overhead and labels of more than 23 bytes.
    pub fn final_row_bytes(&self) -> u64 {
        self.store.history().totals().bytes
    }

    /// How full the table of accounts is, and which owner has the most. Accounts of known keys do not count.
    pub fn account_capacity(&self) -> Usage {
        self.capacity_of(&self.store, self.account_room())
    }

    /// The same for the history, in rows.
    pub fn history_capacity(&self) -> Usage {
        self.capacity_of(&self.store, self.store.history_room())
    }

    pub(super) fn capacity_of(&self, store: &Store, room: &Room) -> Usage {
        let largest = room.largest_owner().map(|(owner, held)| (self.name_of_owner(store, owner), held));
        Usage::new(room.used(), room.limit(), largest)
    }

    /// The owner is a large one, so the search soon finds one of its accounts.
    fn name_of_owner(&self, store: &Store, owner: u64) -> String {
        let quota_name = |id| self.quotas.get(id).map(|quota| &quota.definition.name);
        if let Some(name) = quota_name(LimitId(owner)) {
            return format!("quota {name}");
        }

        // Fixed windows have no labels.
        let found = store.labels().find(|(key, _)| key.tenant == owner);
        match found.map(|(key, label)| (label.tenant(), quota_name(key.limit))) {
            Some((Some(tenant), _)) => format!("tenant {tenant}"),
            Some((None, Some(quota))) => format!("a tenant of quota {quota}"),
            Some((None, None)) | None => "a tenant".to_owned(),
        }
    }

    /// [`Accounts::usage_of`] an account, as if these items had been reported.
    pub(crate) fn usage_after(
        &self,
        id: AccountId,
        items: impl Iterator<Item = ReportItem>,
    ) -> Option<UsageRow> {
        let quota = self.quotas.get(id.key.limit)?;
        // The items are booked in a copy that is never saved.
        let mut account = self.open(quota, id, None);
        for item in items {
            drop(self.book_with_credit(quota, &mut account, &item, self.secret));
        }

        // A final row is the same before and after the sweep has moved the last of its grants.
        let transferred = self.due_grant_transfer(quota, id, &account);
        if transferred > 0 && self.is_final(id) {
            account.details_mut().granted -= transferred;
        }

        let balance = self.balance(quota, id, &account);
        let terms = account.terms();
        let remaining = if terms.limit().is_some() {
            let remaining = if quota.is_concurrency() { balance.free } else { balance.remaining };
            // The figure is negative after an overrun, or if the limit was lowered.
            Some(u64::try_from(remaining).unwrap_or(0))
        } else {
            None
        };

        let details = account.details();
        let waived_of =
            |lost: u64| lost.saturating_sub(details.settled_losses.counted(lost, &quota.definition));
        let lost_draws = balance.draws.set_aside(balance.crashes);

        let bounds = quota.bounds(id);
        Some(UsageRow {
            id,
            bounds,
            quota: Arc::clone(&quota.definition),
            label: account.label.clone(),
            limit: terms.limit(),
            included: terms.included,
            earlier_terms: self.plan_names.with_last_names(&details.earlier_terms),
            granted: details.granted,
            paid_by_limits: account.paid_by_limits(),
            used: account.billed() - account.overage(),
            overage: account.overage(),
            paid_by_credit: account.details().paid_by_credit,
            is_shadow_overage: account.details().is_shadow_overage || details.overage > 0,
            lost: balance.lost,
            waived: waived_of(balance.lost),
            waived_reservations: waived_of(balance.lost - lost_draws),
            reserved: balance.leased,
            remaining,
            plan: self.plan_names.last_name(terms.plan.as_ref()),
            models: details.models.clone(),
            is_final: self.is_final(id),
            has_gap: self.gaps.iter().any(|gap| gap.overlaps(bounds)),
        })
    }
}
