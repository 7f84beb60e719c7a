//! How much of an account is free. The ledger leases by these figures, and each node admits and rejects by them.

use config::quota::{Mode, OnCrash, Quota};

use super::Accounts;
use super::account::{Account, Details, details_of};
use super::draws::Draws;
use super::holders::HolderRecord;
use super::ids::{AccountId, HolderId, Minute, PeriodId};
use super::quotas::AccountQuota;
use crate::ids::{ClusterTime, Key, LimitId};
use crate::times::{TTL, ns};

/// The figures of one account, which need not exist.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Balance {
    /// [`UNLIMITED`](super::UNLIMITED), or the limit without grants.
    pub limit: u64,
    pub granted: u64,
    pub used: u64,
    /// What can be leased now. Negative after an overrun, or if the limit was lowered.
    pub free: i128,
    /// What would be free if every live holder returned its lease and its draw.
    pub remaining: i128,
    /// Reported as lost, and the leases and draws of crashed holders.
    pub lost: u64,
    /// The leases of live holders.
    pub leased: u64,
    pub draws: Draws,
    /// The crashed holders whose draw is lost.
    pub crashes: u32,
    /// What each counted holder may draw now.
    pub draw: u64,
    pub is_constrained: bool,
}

/// The current account of a key, as one holder sees it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Position<'a> {
    pub id: AccountId,
    /// The real bounds of its period.
    pub period: PeriodId,
    draw_period: PeriodId,
    pub quota: &'a Quota,
    pub balance: Balance,
    /// The included amount of a soft limit, without grants.
    pub included: Option<u64>,
    pub is_slots: bool,
    pub exists: bool,
}

/// The time in which holders can draw from an account. It is endless if they never can.
fn draw_period(quota: &AccountQuota, id: AccountId, bounds: PeriodId) -> PeriodId {
    match bounds.end() {
        Some(end) if quota.has_draws() => id.period.ending_at(end),
        _ => PeriodId::ENDLESS,
    }
}

impl Accounts {
    /// The current account of `key`. `None` if its quota or the calendar is unknown.
    pub(crate) fn position(&self, key: Key) -> Option<Position<'_>> {
        self.position_at(key, self.calendar.minute)
    }

    /// The account of `key` at a minute that the calendar has reached, or would have reached with a quorum.
    pub(crate) fn position_at(&self, key: Key, minute: Minute) -> Option<Position<'_>> {
        let quota = self.quotas.get(key.limit)?;
        let tenant = quota.overrides.of(key.tenant);
        let (limit, included) = quota.limits(key, tenant);
        let mut id = AccountId { key, period: quota.current_period(tenant, minute)? };
        if minute > self.calendar.minute && tenant.bounds(id.period).has_ended_by(minute) {
            id.period = quota.successor(id.period, minute, tenant.cycle);
        }
        let period = tenant.bounds(id.period);
        let draw_period = draw_period(quota, id, period);
        let account = self.stored(id);
        Some(Position {
            id,
            period,
            draw_period,
            quota: &quota.definition,
            balance: self.balance_in(quota, draw_period, limit, account),
            included,
            is_slots: quota.is_concurrency(),
            exists: account.is_some(),
        })
    }

    /// The balance of an account under its recorded limit.
    pub(super) fn balance(&self, quota: &AccountQuota, id: AccountId, account: &Account) -> Balance {
        self.balance_in(quota, draw_period(quota, id, quota.bounds(id)), account.limit, Some(account))
    }

    fn balance_in(
        &self,
        quota: &AccountQuota,
        period: PeriodId,
        limit: u64,
        account: Option<&Account>,
    ) -> Balance {
        let details = details_of(account);
        let is_constrained = details.constraint.is_some();
        if quota.is_concurrency() {
            let leased = self.slots_leased(details, self.now);
            let free = i128::from(limit) - i128::from(leased);
            return Balance {
                limit,
                free,
                remaining: limit.into(),
                leased,
                is_constrained,
                ..Balance::default()
            };
        }

        let mut leased = 0_u64;
        let mut lost = details.lost;
        for lease in &details.leases {
            let total = if self.holders.is_live(lease.holder) { &mut leased } else { &mut lost };
            *total = total.saturating_add(lease.amount);
        }

        let constrained_in = details.constraint.map(|constraint| constraint.version);
        let mut live = 0_u32;
        let mut crashes = 0_u32;
        for holder in self.holders.all().filter(|holder| holder.may_have_drawn(period, constrained_in)) {
            *(if holder.has_crashed { &mut crashes } else { &mut live }) += 1;
        }
        let crashes = crashes.max(account.map_or(0, |account| account.crashes));
        let allows_large =
            quota.has_short_periods() && self.large_draws_from.is_some_and(|from| period.start() >= from);
        let draws = Draws::new(limit, allows_large);
        let set_aside = |holders: u32| i128::from(draws.set_aside(holders));

        let is_forgiving = quota.definition.on_crash == OnCrash::Forgive;
        let counted_crashes = if is_forgiving { 0 } else { crashes };
        let counted_loss = if is_forgiving { 0 } else { lost };
        let all = counted_crashes.saturating_add(live);
        let used = account.map_or(0, |account| account.used);
        let unspent =
            i128::from(limit) + i128::from(details.granted) - i128::from(used) - i128::from(counted_loss);
        let free = unspent - i128::from(leased) - set_aside(all);
        Balance {
            limit,
            granted: details.granted,
            used,
            free,
            remaining: unspent - set_aside(counted_crashes),
            lost: lost.saturating_add(draws.set_aside(crashes)),
            leased,
            draws,
            crashes,
            draw: if !is_constrained && free >= 0 { draws.size(all) } else { 0 },
            is_constrained,
        }
    }

    pub(super) fn slots_leased(&self, details: &Details, now: ClusterTime) -> u64 {
        let valid = details.leases.iter().filter(|lease| self.holders.holds_slots_at(lease.holder, now));
        valid.fold(0, |sum, lease| sum.saturating_add(lease.amount))
    }

    /// How much `holder` may have drawn from an account and not yet reported.
    pub(crate) fn draw_size(&self, position: &Position<'_>, holder: HolderId) -> u64 {
        let is_counted =
            || self.holders.get(holder).is_some_and(|it| it.may_have_drawn(position.draw_period, None));
        if position.balance.draw > 0 && is_counted() { position.balance.draw } else { 0 }
    }

    /// What holders that have stopped reporting keep of a constrained account, `elapsed_ns` after the last change of the accounts.
    pub(crate) fn held_by_silent_holders(&self, position: &Position<'_>, elapsed_ns: u64) -> u64 {
        let details = details_of(self.stored(position.id));
        let Some(constraint) = details.constraint else { return 0 };
        let is_overdue = self.now.0.saturating_add(elapsed_ns).saturating_sub(constraint.since.0) >= ns(TTL);
        // A running holder reports at once when an account becomes constrained, and in every minute.
        let is_silent = |holder: &&HolderRecord| {
            (is_overdue && holder.synced_version < constraint.version)
                || holder.last_minute + 1 < self.calendar.minute
        };
        let mut leased = 0_u64;
        let mut drawing = 0_u32;
        for holder in self.holders.live().filter(is_silent) {
            leased = leased.saturating_add(details.lease(holder.id).map_or(0, |lease| lease.amount));
            if holder.may_have_drawn(position.draw_period, Some(constraint.version)) {
                drawing += 1;
            }
        }
        leased.saturating_add(position.balance.draws.set_aside(drawing))
    }

    pub(crate) fn lease(&self, id: AccountId, holder: HolderId) -> u64 {
        details_of(self.stored(id)).lease(holder).map_or(0, |lease| lease.amount)
    }

    pub(crate) fn has_account(&self, id: AccountId) -> bool {
        self.stored(id).is_some()
    }

    pub(crate) fn is_shadow(&self, id: LimitId) -> bool {
        self.quotas.get(id).is_some_and(|quota| quota.definition.mode == Mode::Shadow)
    }

    pub(crate) fn has_quota(&self, id: LimitId) -> bool {
        self.quotas.get(id).is_some()
    }

    /// Whether `key` may open another account.
    pub(crate) fn has_room(&self, key: Key) -> bool {
        let is_fixed_window =
            self.quotas.get(key.limit).is_some_and(|quota| quota.definition.is_fixed_window());
        if is_fixed_window { self.fixed_windows.store.has_room(key) } else { self.store.has_room(key) }
    }
}
