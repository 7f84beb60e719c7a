//! Usage webhooks. An account records which events are due and which were delivered, so each is sent once,
//! whichever node leads.
//!
//! The events follow the customer's situation: a rejected request counts as 100 %, and a threshold is enabled
//! again when an upgrade or a top-up takes the usage below it.

use config::quota::Threshold;
use serde::{Deserialize, Serialize};

use super::account::Account;
use super::balance::{Position, clamp_to_u64};
use super::ids::AccountId;
use super::quotas::AccountQuota;
use super::usage::UsageRow;
use super::{Accounts, UNLIMITED};

/// A key that spends more than 1/20 of its limit after a rejection is not exhausted: the rejected request was
/// merely too large.
const RECOVERY_DIVISOR: i128 = 20;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum UsageEvent {
    /// The usage has reached a share of `notify_at`.
    Threshold(Threshold),
    /// A soft limit has reached `up_to`.
    Exhausted,
    /// The row has become final.
    Final,
}

/// An account for which webhooks are due.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Notice {
    pub row: UsageRow,
    /// In the order of delivery. Empty if the thresholds have since been removed from the configuration.
    pub events: Vec<UsageEvent>,
    /// Distinguishes an event from an earlier one of the same account and kind. 0 until an event is enabled
    /// again.
    pub round: u32,
    reached: u32,
}

impl Notice {
    /// The record that the first `count` events were delivered. `None` if that is no progress.
    pub fn delivered(&self, count: usize) -> Option<Delivered> {
        let events = &self.events[..count];
        let share = if count == self.events.len() {
            self.reached
        } else {
            match events.last()? {
                UsageEvent::Threshold(threshold) => u32::from(*threshold),
                // Thresholds are sent first, so all of them were delivered.
                UsageEvent::Exhausted | UsageEvent::Final => self.reached,
            }
        };

        Some(Delivered {
            account: self.row.id,
            round: self.round,
            share,
            has_exhausted: events.contains(&UsageEvent::Exhausted),
            has_final: events.contains(&UsageEvent::Final),
        })
    }
}

/// The delivered events of one account. This is also the layout in the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Delivered {
    pub account: AccountId,
    pub round: u32,
    /// The highest threshold, in millionths.
    pub share: u32,
    pub has_exhausted: bool,
    pub has_final: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum EventState {
    Idle,
    Due,
    Delivered,
}

impl EventState {
    /// Makes the event due when its condition begins to hold, and idle when it no longer holds. Returns
    /// whether the condition has just ended, which enables the event again.
    fn set_condition(&mut self, is_met: bool) -> bool {
        let was_met = *self != Self::Idle;
        if !is_met {
            *self = Self::Idle;
        } else if !was_met {
            *self = Self::Due;
        }
        was_met && !is_met
    }

    fn mark_delivered(&mut self) {
        if *self == Self::Due {
            *self = Self::Delivered;
        }
    }
}

/// A rejected request: its amount, and what remained in the account at that time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Shortfall {
    pub amount: u64,
    pub remaining: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Events {
    /// See [`Notice::round`].
    pub round: u32,
    /// What was consumed before the last reset, or the last top-up of prepaid credit. Thresholds are shares
    /// of the rest.
    pub baseline: u64,
    pub shortfall: Option<Shortfall>,
    pub exhausted: EventState,
    pub finalized: EventState,
}

impl Events {
    pub const NONE: Self = Self {
        round: 0,
        baseline: 0,
        shortfall: None,
        exhausted: EventState::Idle,
        finalized: EventState::Idle,
    };

    pub fn is_any_due(&self) -> bool {
        self.exhausted == EventState::Due || self.is_final_due()
    }

    pub fn is_final_due(&self) -> bool {
        self.finalized == EventState::Due
    }
}

/// The highest share of `notify_at` that `is_reached` accepts, in millionths, or 0.
fn highest_share(quota: &AccountQuota, is_reached: impl Fn(Threshold) -> bool) -> u32 {
    quota.definition.notify_at.iter().copied().filter(|share| is_reached(*share)).max().map_or(0, u32::from)
}

impl Accounts {
    /// The due webhooks that follow `after`. The cost is proportional to their number.
    pub fn pending_notices(&self, after: Option<AccountId>) -> impl Iterator<Item = Notice> {
        self.store.pending_notices(after).filter_map(|id| self.notice(id))
    }

    fn notice(&self, id: AccountId) -> Option<Notice> {
        let quota = self.quotas.get(id.key.limit)?;
        let account = self.store.get(id)?;
        let row = self.usage_of(id)?;
        let state = account.details().events;

        let thresholds = self.due_thresholds(quota, id, account);
        let mut events: Vec<_> = thresholds.into_iter().map(UsageEvent::Threshold).collect();
        if state.exhausted == EventState::Due {
            events.push(UsageEvent::Exhausted);
        }
        if state.is_final_due() && row.is_final {
            events.push(UsageEvent::Final);
        }

        Some(Notice { row, events, round: state.round, reached: account.details().reached })
    }

    /// The thresholds that the account has reached and that are not yet delivered, lowest first.
    fn due_thresholds(&self, quota: &AccountQuota, id: AccountId, account: &Account) -> Vec<Threshold> {
        let details = account.details();

        // A rejection at 60 % of the limit announces a threshold of 100 %, but skips a threshold of 80 %.
        let has_rejection = account.details().events.shortfall.is_some();
        let reached_by_usage =
            if has_rejection { self.reached_share(quota, id, account) } else { details.reached };
        let is_due = |threshold: &Threshold| {
            let share = u32::from(*threshold);
            let is_undelivered = (details.notified + 1..=details.reached).contains(&share);
            let is_skipped = share > reached_by_usage && share != details.reached;
            is_undelivered && !is_skipped
        };

        let mut due: Vec<_> = quota.definition.notify_at.iter().copied().filter(is_due).collect();
        due.sort_unstable();
        due
    }

    /// What counts towards the thresholds. Lost amounts do not use up the included amount of a soft limit.
    fn consumed(&self, quota: &AccountQuota, id: AccountId, account: &Account) -> i128 {
        if account.has_soft_limit() {
            return account.billed().into();
        }

        let used_and_lost = account.limit_with_grants() - self.balance(quota, id, account).remaining;
        used_and_lost + i128::from(account.details().overage)
    }

    /// The highest share of `notify_at` that the account's usage is at, in millionths, or 0.
    pub(crate) fn reached_share(&self, quota: &AccountQuota, id: AccountId, account: &Account) -> u32 {
        let includes_nothing = account.has_soft_limit() && account.covered() == 0;
        if quota.definition.notify_at.is_empty() || account.covered() == UNLIMITED || includes_nothing {
            return 0;
        }

        // Thresholds count from the last reset, or the last top-up of prepaid credit.
        let baseline = i128::from(account.details().events.baseline);
        let total = i128::from(account.covered()) - baseline;
        let consumed = self.consumed(quota, id, account) - baseline;
        if consumed <= 0 {
            return 0;
        }

        // Tests `consumed / total >= share` without a division.
        let millionths = |share: Threshold| i128::from(u32::from(share));
        highest_share(quota, |share| consumed * millionths(Threshold::WHOLE) >= total * millionths(share))
    }

    /// Lets the thresholds count from the account's current usage.
    pub(super) fn restart_thresholds(&self, quota: &AccountQuota, id: AccountId, account: &mut Account) {
        account.details_mut().events.baseline =
            u64::try_from(self.consumed(quota, id, account)).unwrap_or(UNLIMITED);
    }

    /// Recomputes which webhooks are due. Must follow every change of an account that is not final.
    pub(super) fn update_events(&self, quota: &AccountQuota, id: AccountId, account: &mut Account) {
        if self.old_rules().before_billing() {
            return self.update_old_thresholds(quota, id, account);
        }
        // A closed account is not used up just because its grants have moved on.
        let is_frozen = self.is_transferring_grants(id, account);
        let reached_before = account.details().reached;
        let mut reached = if is_frozen { reached_before } else { self.reached_share(quota, id, account) };

        // An exhausted key counts as 100 %, even if a remainder is left that its requests do not fit into.
        let mut events = account.details().events;
        let is_exhausted = if is_frozen {
            events.exhausted != EventState::Idle
        } else {
            self.update_exhaustion(quota, id, account, &mut events)
        };
        if is_exhausted {
            reached = reached.max(highest_share(quota, |share| share <= Threshold::WHOLE));
        }

        // An event whose condition has ended can occur again, in a new round. Even a final account can
        // reopen, if the calendar is set back.
        let is_no_longer_exhausted = events.exhausted.set_condition(is_exhausted && account.has_soft_limit());
        let is_no_longer_final = events.finalized.set_condition(false);
        if is_no_longer_exhausted || is_no_longer_final || reached < reached_before {
            events.round = events.round.wrapping_add(1);
        }

        // `details_mut` may allocate, so only changes are written.
        if events != account.details().events {
            account.details_mut().events = events;
        }
        if reached != reached_before {
            let details = account.details_mut();
            details.reached = reached;
            details.notified = details.notified.min(reached);
        }
    }

    /// Clears an obsolete shortfall from `events`. Returns whether the key is exhausted: it still has a
    /// shortfall, or has consumed everything. Always false for a quota without `notify_at`.
    fn update_exhaustion(
        &self,
        quota: &AccountQuota,
        id: AccountId,
        account: &Account,
        events: &mut Events,
    ) -> bool {
        if quota.definition.notify_at.is_empty() || account.limit == UNLIMITED {
            return false;
        }
        let remaining = self.balance(quota, id, account).remaining;

        if let Some(shortfall) = events.shortfall {
            // The recorded rejection is obsolete if the request would fit now, or if the key has spent so
            // much since that the request was merely too large.
            let would_fit_now = remaining >= quota.definition.required_for(shortfall.amount).into();
            let spent_since = i128::from(shortfall.remaining) - remaining;
            let total = account.limit_with_grants() - i128::from(events.baseline);
            let has_kept_spending = spent_since > total / RECOVERY_DIVISOR;
            if would_fit_now || has_kept_spending {
                events.shortfall = None;
            }
        }

        events.shortfall.is_some() || (remaining <= 0 && self.consumed(quota, id, account) > 0)
    }

    /// Makes the event of a final account due, or withdraws it if the quota no longer wants it.
    pub(super) fn update_final_event(quota: &AccountQuota, account: &mut Account) {
        match (account.details().events.finalized, quota.definition.notify_final) {
            (EventState::Idle, true) => account.details_mut().events.finalized = EventState::Due,
            (EventState::Due, false) => account.details_mut().events.finalized = EventState::Idle,
            _ => {}
        }
    }

    /// Whether a holder must report that a request of `amount` did not fit, so that webhooks are sent.
    pub(crate) fn needs_rejection_report(&self, position: &Position<'_>, amount: u64) -> bool {
        if position.quota.notify_at.is_empty() {
            return false;
        }

        // If nothing remains, the ledger detects the exhaustion without a report.
        let balance = &position.balance;
        if balance.remaining <= 0 {
            return false;
        }
        // With an overdraft, no request is rejected while anything remains.
        if position.quota.has_overdraft() {
            return false;
        }
        // A request that exceeds the whole limit is rejected at any usage.
        if amount > balance.limit.saturating_add(balance.granted) {
            return false;
        }

        // One recorded rejection is enough.
        self.store.get(position.id).is_none_or(|account| account.details().events.shortfall.is_none())
    }

    /// Records a rejected request of `amount`, unless it would fit by now or the account has a shortfall.
    pub(super) fn record_rejection(
        &self,
        quota: &AccountQuota,
        id: AccountId,
        account: &mut Account,
        amount: u64,
    ) {
        let remaining = clamp_to_u64(self.balance(quota, id, account).remaining);
        if remaining < amount {
            account.details_mut().events.shortfall.get_or_insert(Shortfall { amount, remaining });
        }
    }

    pub(super) fn mark_notified(&mut self, id: AccountId, share: u32) {
        let Some(mut account) = self.store.get(id).cloned() else { return };
        let details = account.details_mut();
        details.notified = details.notified.max(share.min(details.reached));
        self.store.set(id, account);
    }

    pub(super) fn mark_delivered(&mut self, mark: &Delivered) {
        let Some(stored) = self.store.get(mark.account) else { return };
        // A delivery from an earlier round must not suppress the events that were enabled again since.
        if stored.details().events.round != mark.round {
            return;
        }

        let mut account = stored.clone();
        let events = &mut account.details_mut().events;
        if mark.has_exhausted {
            events.exhausted.mark_delivered();
        }
        if mark.has_final {
            events.finalized.mark_delivered();
        }
        self.store.set(mark.account, account);
        self.mark_notified(mark.account, mark.share);
    }
}
