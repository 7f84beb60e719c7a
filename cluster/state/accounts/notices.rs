//! Usage webhooks. An account records which events are due and which were delivered, so each is sent once, whichever node leads.
//!
//! From protocol 6, the events follow the customer's situation: a rejected request counts as 100 %, and a threshold is enabled
//! again when an upgrade or a top-up takes the usage below it.

use config::quota::Threshold;
use serde::{Deserialize, Serialize};

use super::account::Account;
use super::balance::Position;
use super::change::AccountCommand;
use super::ids::AccountId;
use super::quotas::AccountQuota;
use super::usage::UsageRow;
use super::{Accounts, UNLIMITED};

/// A key that spends more than its limit divided by this after a rejection was not cut off. The request was only too large.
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
    /// Distinguishes an event from an earlier one of the same account and kind. 0 until an event is enabled again.
    pub round: u32,
    reached: u32,
}

impl Notice {
    /// The record that the first `count` events were delivered. `None` if that is no progress.
    pub fn delivered(&self, count: usize) -> Option<Delivered> {
        let events = &self.events[..count];
        let share = match events.last() {
            _ if count == self.events.len() => self.reached,
            Some(UsageEvent::Threshold(threshold)) => (*threshold).into(),
            Some(_) => self.reached,
            None => return None,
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

impl AccountCommand {
    /// Records deliveries, in the form that `protocol` supports.
    pub fn delivered(marks: Vec<Delivered>, protocol: u16) -> Self {
        if protocol >= crate::command::BILLING_SINCE {
            return Self::MarkDelivered(marks);
        }
        Self::MarkNotified(marks.iter().map(|mark| (mark.account, mark.share)).collect())
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
enum EventState {
    Idle,
    Due,
    Delivered,
}

impl EventState {
    /// Follows the event's condition. Returns whether that enables the event again.
    fn follow(&mut self, is_met: bool) -> bool {
        let was_met = *self != Self::Idle;
        if is_met != was_met {
            *self = if is_met { Self::Due } else { Self::Idle };
        }
        was_met && !is_met
    }

    fn deliver_if(&mut self, is_delivered: bool) {
        if is_delivered && *self == Self::Due {
            *self = Self::Delivered;
        }
    }
}

/// A request that did not fit what was left.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Shortfall {
    amount: u64,
    remaining: u64,
}

/// This is also the layout in snapshots.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Events {
    /// See [`Notice::round`].
    round: u32,
    /// What was consumed before the last reset, or the last top-up of prepaid credit. Thresholds are shares of the rest.
    baseline: u64,
    shortfall: Option<Shortfall>,
    exhausted: EventState,
    finalized: EventState,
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
        let details = account.details();
        let state = account.billing().events;
        // A rejection does not announce the lower thresholds that the usage has not reached.
        let used_share = state.shortfall.map_or(details.reached, |_| self.reached_share(quota, id, account));
        let is_due = |share: u32| {
            (details.notified + 1..=details.reached).contains(&share)
                && (share <= used_share || share == details.reached)
        };
        let mut shares: Vec<_> =
            row.quota.notify_at.iter().copied().filter(|it| is_due((*it).into())).collect();
        shares.sort_unstable();
        let mut events: Vec<_> = shares.into_iter().map(UsageEvent::Threshold).collect();
        events.extend((state.exhausted == EventState::Due).then_some(UsageEvent::Exhausted));
        events.extend((state.is_final_due() && row.is_final).then_some(UsageEvent::Final));
        Some(Notice { row, events, round: state.round, reached: details.reached })
    }

    /// What counts towards the thresholds. Lost amounts do not use up the included amount of a soft limit.
    fn consumed(&self, quota: &AccountQuota, id: AccountId, account: &Account) -> i128 {
        if account.billing().included.is_some() {
            return account.billed().into();
        }
        let details = account.details();
        let total = i128::from(account.limit) + i128::from(details.granted);
        total - self.balance(quota, id, account).remaining + i128::from(details.overage)
    }

    /// The highest share of `notify_at` that the account's usage is at, in millionths, or 0.
    pub(super) fn reached_share(&self, quota: &AccountQuota, id: AccountId, account: &Account) -> u32 {
        let includes_nothing = account.billing().included.is_some() && account.covered() == 0;
        if quota.definition.notify_at.is_empty() || account.covered() == UNLIMITED || includes_nothing {
            return 0;
        }
        let baseline = i128::from(account.billing().events.baseline);
        let total = i128::from(account.covered()) - baseline;
        let consumed = self.consumed(quota, id, account) - baseline;
        let millionths = |share: Threshold| i128::from(u32::from(share));
        highest_share(quota, |share| {
            consumed > 0 && consumed * millionths(Threshold::WHOLE) >= total * millionths(share)
        })
    }

    /// Lets the thresholds count from the account's current usage.
    pub(super) fn restart_thresholds(&self, quota: &AccountQuota, id: AccountId, account: &mut Account) {
        account.billing_mut().events.baseline =
            u64::try_from(self.consumed(quota, id, account)).unwrap_or(UNLIMITED);
    }

    /// Must follow every change of an account that is not final.
    pub(super) fn update_events(&self, quota: &AccountQuota, id: AccountId, account: &mut Account) {
        let mut reached = self.reached_share(quota, id, account);
        if !self.has_billing {
            if reached > account.details().reached {
                account.details_mut().reached = reached;
            }
            return;
        }
        let mut events = account.billing().events;
        let is_exhausted = !quota.definition.notify_at.is_empty() && account.limit != UNLIMITED && {
            let remaining = self.balance(quota, id, account).remaining;
            let total = i128::from(account.limit) + i128::from(account.details().granted)
                - i128::from(events.baseline);
            events.shortfall.take_if(|it| {
                remaining >= it.amount.into()
                    || i128::from(it.remaining) - remaining > total / RECOVERY_DIVISOR
            });
            events.shortfall.is_some() || (remaining <= 0 && self.consumed(quota, id, account) > 0)
        };
        if is_exhausted {
            reached = reached.max(highest_share(quota, |share| share <= Threshold::WHOLE));
        }
        let is_enabled_again = events.exhausted.follow(is_exhausted && account.billing().included.is_some())
            | events.finalized.follow(false)
            | (reached < account.details().reached);
        events.round = events.round.wrapping_add(is_enabled_again.into());
        if events != account.billing().events {
            account.billing_mut().events = events;
        }
        if reached != account.details().reached {
            let details = account.details_mut();
            details.reached = reached;
            details.notified = details.notified.min(reached);
        }
    }

    /// Makes the event of a final account due, or withdraws it if the quota no longer wants it.
    pub(super) fn announce_final(quota: &AccountQuota, account: &mut Account) {
        match (account.billing().events.finalized, quota.definition.notify_final) {
            (EventState::Idle, true) => account.billing_mut().events.finalized = EventState::Due,
            (EventState::Due, false) => account.billing_mut().events.finalized = EventState::Idle,
            _ => {}
        }
    }

    /// Whether a holder must report that a request of `amount` did not fit. One that exceeds the whole limit says nothing about
    /// the usage.
    pub(crate) fn needs_rejection_report(&self, position: &Position<'_>, amount: u64) -> bool {
        let balance = &position.balance;
        self.has_billing
            && !position.quota.notify_at.is_empty()
            && balance.remaining > 0
            && amount <= balance.limit.saturating_add(balance.granted)
            && self.store.get(position.id).is_none_or(|account| account.billing().events.shortfall.is_none())
    }

    pub(super) fn record_rejection(
        &self,
        quota: &AccountQuota,
        id: AccountId,
        account: &mut Account,
        amount: u64,
    ) {
        let remaining = u64::try_from(self.balance(quota, id, account).remaining.max(0)).unwrap_or(UNLIMITED);
        if remaining < amount {
            account.billing_mut().events.shortfall.get_or_insert(Shortfall { amount, remaining });
        }
    }

    pub(super) fn mark_notified(&mut self, id: AccountId, share: u32) {
        let Some(mut account) = self.store.get(id).cloned() else { return };
        let details = account.details_mut();
        details.notified = details.notified.max(share.min(details.reached));
        self.store.set(id, account);
    }

    pub(super) fn mark_delivered(&mut self, mark: &Delivered) {
        let current = self.store.get(mark.account).filter(|it| it.billing().events.round == mark.round);
        let Some(mut account) = current.cloned() else { return };
        let events = &mut account.billing_mut().events;
        events.exhausted.deliver_if(mark.has_exhausted);
        events.finalized.deliver_if(mark.has_final);
        self.store.set(mark.account, account);
        self.mark_notified(mark.account, mark.share);
    }
}
