//! How much of an account is free. The ledger leases by these figures, and each node admits and rejects by
//! them.

use std::borrow::Cow;

use config::quota::{Mode, Quota};

use super::Accounts;
use super::account::{Account, Details, details_of};
use super::draws::Draws;
use super::holders::HolderRecord;
use super::ids::{AccountId, HolderId, Minute, PeriodId};
use super::losses::is_forgiving;
use super::quotas::AccountQuota;
use super::references::Amounts;
use crate::ids::{ClusterTime, Key, LimitId};
use crate::times::{TTL, ns};

/// The figures of one account, which need not exist.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Balance {
    /// [`UNLIMITED`](super::UNLIMITED), or the limit without grants.
    pub limit: u64,
    pub granted: u64,
    /// `granted` without resets.
    pub topped_up: u64,
    pub used: u64,
    /// The part of `used` that earlier limits have paid for.
    pub used_under_earlier_limits: u64,
    /// What can be leased now. Negative after an overrun or an overdraft, or if the limit was lowered.
    pub free: i128,
    /// What would be free if every live holder returned its lease and its draw.
    pub remaining: i128,
    /// Reported as lost, and the leases and draws of crashed holders.
    pub lost: u64,
    /// The leases of live holders, and what prepaid credit has pledged.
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
    /// The part of `balance.free` that is credit without a pledge; see [`Accounts::with_credit`].
    pub unpledged_credit: u64,
    /// See [`Credit::is_recallable`](super::credit::Credit::is_recallable).
    pub has_recallable_credit: bool,
    /// The included amount of a soft limit, without grants.
    pub included: Option<u64>,
    pub is_slots: bool,
    pub exists: bool,
}

impl Position<'_> {
    #[inline]
    pub(crate) fn amounts(&self) -> Amounts {
        Amounts { limit: self.balance.limit, included: self.included }
    }

    /// Whether the ledger lets holders draw from the account now.
    pub(crate) fn has_draws(&self) -> bool {
        self.balance.draw > 0 && self.draw_period != PeriodId::ENDLESS
    }
}

/// The numbers of holders that may have drawn from an account without reporting it.
struct DrawingHolders {
    live: u32,
    crashed: u32,
}

/// Converts a figure of a balance to an amount. A negative figure becomes 0.
pub(super) fn clamp_to_u64(figure: i128) -> u64 {
    u64::try_from(figure.max(0)).unwrap_or(u64::MAX)
}

/// The time in which holders can draw from an account. For a quota without draws it is [`PeriodId::ENDLESS`],
/// for which [`HolderRecord::may_have_drawn`] is always false.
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
        let tenant = self.tenant(quota, key.tenant);
        let (limit, included) = quota.limits(key, tenant);

        // Without a quorum the calendar stands still, so its current period may have ended by `minute`.
        let mut id = AccountId { key, period: quota.current_period(tenant, minute)? };
        if minute > self.calendar.minute && tenant.bounds(id.period).has_ended_by(minute) {
            id.period = quota.successor(id.period, minute, tenant.cycle);
        }

        let period = tenant.bounds(id.period);
        let draw_period = draw_period(quota, id, period);
        let mut account = self.find(id);
        // What is left of a grant depends on what the replaced limit has paid, which is not stored yet.
        if account.as_ref().is_some_and(|it| it.details().granted > 0 && !it.has_amounts(limit, included)) {
            account = Some(Cow::Owned(self.open(quota, id, None)));
        }

        Some(Position {
            id,
            period,
            draw_period,
            quota: &quota.definition,
            balance: self.balance_in(quota, draw_period, limit, account.as_deref()),
            unpledged_credit: 0,
            has_recallable_credit: false,
            included,
            is_slots: quota.is_concurrency(),
            exists: account.is_some(),
        })
    }

    /// The balance of an account under its recorded limit.
    pub(super) fn balance(&self, quota: &AccountQuota, id: AccountId, account: &Account) -> Balance {
        self.balance_in(quota, draw_period(quota, id, quota.bounds(id)), account.limit, Some(account))
    }

    /// The balance of an account, which need not exist, under `limit`.
    fn balance_in(
        &self,
        quota: &AccountQuota,
        draw_period: PeriodId,
        limit: u64,
        account: Option<&Account>,
    ) -> Balance {
        let details = details_of(account);
        if quota.is_concurrency() {
            return self.slot_balance(details, limit);
        }

        // A crashed holder may have spent its lease, so that lease is lost.
        let mut leased = details.pledged;
        let mut lost = details.lost;
        for lease in &details.leases {
            if !self.holders.is_live(lease.holder) {
                lost = lost.saturating_add(lease.amount);
            } else if !self.is_released(&quota.definition, lease.holder) {
                leased = leased.saturating_add(lease.amount);
            }
        }

        // Crashed holders are eventually forgotten, so a settled account keeps its own count of them.
        let drawing = self.drawing_holders(&quota.definition, details, draw_period);
        let crashes = drawing.crashed.max(account.map_or(0, |account| account.crashes));
        let draws = Draws::new(limit, self.allows_large_draws(quota, draw_period));

        // With `on_crash: forgive`, what crashes have lost is shown, but does not count against the limit.
        let counted_crashes = if is_forgiving(&quota.definition) { 0 } else { crashes };
        let counted_loss = details.settled_losses.counted(lost, &quota.definition);
        let counted_holders = counted_crashes.saturating_add(drawing.live);

        let used = account.map_or(0, |account| account.used);
        let limit_with_grants = i128::from(details.bound_under(limit)) + i128::from(details.granted);
        // `free` can be leased now. `remaining` also includes the leases and draws that live holders could
        // return.
        let unspent = limit_with_grants - i128::from(used) - i128::from(counted_loss);
        let free = unspent - i128::from(leased) - i128::from(draws.set_aside(counted_holders));
        let remaining = unspent - i128::from(draws.set_aside(counted_crashes));

        let is_constrained = details.constraint.is_some();
        let may_draw = !is_constrained && free >= 0;
        Balance {
            limit,
            granted: details.granted,
            topped_up: details.topped_up(),
            used,
            used_under_earlier_limits: details.earlier_limits.used,
            free,
            remaining,
            lost: lost.saturating_add(draws.set_aside(crashes)),
            leased,
            draws,
            crashes,
            draw: if may_draw { draws.size(counted_holders) } else { 0 },
            is_constrained,
        }
    }

    /// Whether other holders may have the lease and the draw of this live one.
    #[inline]
    fn is_released(&self, quota: &Quota, holder: HolderId) -> bool {
        is_forgiving(quota) && self.absences.contains(holder)
    }

    #[inline]
    fn drawing_holders(&self, quota: &Quota, details: &Details, draw_period: PeriodId) -> DrawingHolders {
        let constrained_in = details.constraint.map(|constraint| constraint.version);

        let mut drawing = DrawingHolders { live: 0, crashed: 0 };
        for holder in self.holders.all().filter(|holder| holder.may_have_drawn(draw_period, constrained_in)) {
            if holder.has_crashed {
                drawing.crashed += 1;
            } else if !self.is_released(quota, holder.id) {
                drawing.live += 1;
            }
        }
        drawing
    }

    #[inline]
    fn allows_large_draws(&self, quota: &AccountQuota, period: PeriodId) -> bool {
        quota.has_short_periods() && self.large_draws_from.is_some_and(|from| period.start() >= from)
    }

    /// The balance of a concurrency limit. Slots are only leased and never spent, so the whole limit remains.
    #[inline]
    fn slot_balance(&self, details: &Details, limit: u64) -> Balance {
        let leased = self.slots_leased(details, self.now);
        Balance {
            limit,
            free: i128::from(limit) - i128::from(leased),
            remaining: limit.into(),
            leased,
            is_constrained: details.constraint.is_some(),
            ..Balance::default()
        }
    }

    pub(super) fn slots_leased(&self, details: &Details, now: ClusterTime) -> u64 {
        let valid = details.leases.iter().filter(|lease| self.holders.holds_slots_at(lease.holder, now));
        valid.fold(0, |sum, lease| sum.saturating_add(lease.amount))
    }

    /// How much `holder` may have drawn from an account and not yet reported.
    pub(crate) fn draw_size(&self, position: &Position<'_>, holder: HolderId) -> u64 {
        if position.balance.draw == 0 {
            return 0;
        }
        let Some(holder) = self.holders.get(holder) else { return 0 };

        // A holder may draw only if the ledger sets a draw aside for it.
        if holder.may_have_drawn(position.draw_period, None) { position.balance.draw } else { 0 }
    }

    /// The leases and draws that silent holders still have in a constrained account, `elapsed_ns` after the
    /// last change of the accounts.
    pub(crate) fn held_by_silent_holders(&self, position: &Position<'_>, elapsed_ns: u64) -> u64 {
        let details = details_of(self.stored(position.id));
        let Some(constraint) = details.constraint else { return 0 };

        // A running holder reports at once when an account becomes constrained, and in every minute.
        let constrained_for_ns = self.time_after(elapsed_ns).0.saturating_sub(constraint.since.0);
        let is_sync_overdue = constrained_for_ns >= ns(TTL);
        self.held_by(position.quota, details, position.draw_period, &position.balance, |holder| {
            let has_missed_constraint = is_sync_overdue && holder.synced_version < constraint.version;
            has_missed_constraint || holder.last_minute + 1 < self.calendar.minute
        })
    }

    /// The leases and draws of absent holders that still count in the account with this `balance`.
    pub(super) fn held_by_absent_holders(&self, id: AccountId, balance: &Balance) -> u64 {
        let Some(quota) = self.quotas.get(id.key.limit) else { return 0 };
        let details = details_of(self.stored(id));
        let period = draw_period(quota, id, quota.bounds(id));
        self.held_by(&quota.definition, details, period, balance, |holder| self.absences.contains(holder.id))
    }

    /// What the selected live holders keep from being free.
    fn held_by(
        &self,
        quota: &Quota,
        details: &Details,
        draw_period: PeriodId,
        balance: &Balance,
        is_selected: impl Fn(&HolderRecord) -> bool,
    ) -> u64 {
        let constrained_in = details.constraint.map(|constraint| constraint.version);

        let mut leased = 0_u64;
        let mut drawing = 0_u32;
        for holder in self.holders.live() {
            if !is_selected(holder) || self.is_released(quota, holder.id) {
                continue;
            }
            leased = leased.saturating_add(details.leased_to(holder.id));
            if holder.may_have_drawn(draw_period, constrained_in) {
                drawing += 1;
            }
        }

        // The set-aside is not proportional to the holders, and `remaining` lacks that of the crashed ones.
        let draws = balance.draws;
        let crashes = if is_forgiving(quota) { 0 } else { balance.crashes };
        leased.saturating_add(draws.set_aside(crashes.saturating_add(drawing)) - draws.set_aside(crashes))
    }

    pub(crate) fn lease(&self, id: AccountId, holder: HolderId) -> u64 {
        details_of(self.stored(id)).leased_to(holder)
    }

    pub(crate) fn has_account(&self, id: AccountId) -> bool {
        self.find(id).is_some()
    }

    pub(crate) fn is_shadow(&self, id: LimitId) -> bool {
        self.quotas.get(id).is_some_and(|quota| quota.definition.mode == Mode::Shadow)
    }

    pub(crate) fn has_quota(&self, id: LimitId) -> bool {
        self.quotas.get(id).is_some()
    }
}
