//! How long final accounts are kept (docs/internals/accounts.md, "Retention").
//!
//! A quota keeps the periods that its configuration asks for, with two exceptions. A soft limit that only a
//! tenant record or an API key has extends the default. A history that outgrows its bound loses its oldest
//! periods early, so that it never costs a key its current account.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use config::gateway::GatewayConfiguration;
use config::period::Cycle;
use config::protocol::{Feature, ProtocolVersion};
use config::quota::Quota;

use super::Accounts;
use super::account::Account;
use super::change::AccountCommand;
use super::ids::{AccountId, Minute};
use super::quotas::{AccountQuota, Schedule};
use super::standing::Standing;
use crate::State;
use crate::ids::{Key, LimitId};
use crate::key::limit_id;

/// Beyond this number of tenants in [`Retention::evicted_tenants`], an eviction is recorded for the whole quota.
const EVICTED_TENANTS_MAX: usize = 1024;

/// What a quota's definition does not say about its retention. It has its default before protocol 12.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Retention {
    /// Whether a key has used a soft limit. That is never undone, because its invoice may still be open.
    pub(crate) has_soft_limits: bool,
    /// In this pass over the history, the owners without room lose the periods that end by this minute.
    pub(crate) evicted_until: Minute,
    /// The earliest end of a period that this pass has left to such an owner.
    pub(crate) oldest_spared: Option<Minute>,
    /// By hash, the tenants that have lost rows because their own share was full, with the latest end of those rows.
    pub(crate) evicted_tenants: Arc<BTreeMap<u64, Minute>>,
}

impl Accounts {
    /// The past periods that a quota of `configuration` keeps while that configuration is active.
    pub fn kept_periods_under(&self, configuration: &GatewayConfiguration, quota: &Quota) -> u32 {
        if self.quotas.get(limit_id(quota)).is_some_and(|known| known.schedule.retention.has_soft_limits) {
            configuration.kept_periods_after_soft_limit(quota)
        } else {
            quota.kept_periods()
        }
    }

    /// The quotas in which `commands` have reported the first usage under a soft limit.
    fn quotas_with_first_soft_limit(&self, commands: &[AccountCommand]) -> BTreeSet<LimitId> {
        let items = commands.iter().flat_map(AccountCommand::report_items);
        let is_first = |id: &AccountId| {
            self.quotas.get(id.key.limit).is_some_and(|quota| !quota.schedule.retention.has_soft_limits)
                && self.store.get(*id).is_some_and(Account::has_soft_limit)
        };
        items.map(|item| item.account).filter(is_first).map(|id| id.key.limit).collect()
    }

    /// Whether the history, or the share of the key's owner, is full.
    pub(super) fn lacks_history_room(&self, key: Key, standing: Standing) -> bool {
        self.has_history_bound && self.store.history_room().must_shrink(key, standing)
    }

    /// Records that a key has lost a row with this end early. If only its tenant's share is full, the exports of
    /// other tenants stay complete.
    pub(super) fn record_eviction(&mut self, key: Key, end: Minute) {
        let room = self.store.history_room();
        let is_history_full = room.used_within_shares() >= room.limit();

        let Some(quota) = self.quotas.get_mut(key.limit) else { return };
        let Schedule { kept_after, deleted_until, retention, .. } = &mut quota.schedule;
        let tenants = Arc::make_mut(&mut retention.evicted_tenants);

        // Periods that have expired anyway need no record by tenant.
        if tenants.len() == EVICTED_TENANTS_MAX {
            for (_, expired_end) in tenants.extract_if(.., |_, until| *until <= *kept_after) {
                *deleted_until = expired_end.max(*deleted_until);
            }
        }

        let has_room = tenants.len() < EVICTED_TENANTS_MAX || tenants.contains_key(&key.tenant);
        let is_of_tenant = key.tenant != 0 && !is_history_full && has_room;
        let until = if is_of_tenant { tenants.entry(key.tenant).or_default() } else { deleted_until };
        *until = end.max(*until);
    }

    /// The latest end of the rows that the tenant with this hash, or else any tenant, has lost because its own share
    /// was full. [`Accounts::expired_until`] covers all other deletions.
    pub fn evicted_until(&self, quota: LimitId, tenant: Option<u64>) -> Option<Minute> {
        let tenants = &self.quotas.get(quota)?.schedule.retention.evicted_tenants;
        match tenant {
            Some(tenant) => tenants.get(&tenant).copied(),
            None => tenants.values().max().copied(),
        }
    }

    /// Records that an owner without room still has a period with this end.
    pub(super) fn note_spared(&mut self, quota: LimitId, end: Minute) {
        let is_oldest =
            |quota: &AccountQuota| quota.schedule.retention.oldest_spared.is_none_or(|it| end < it);
        if self.quotas.get(quota).is_some_and(is_oldest)
            && let Some(quota) = self.quotas.get_mut(quota)
        {
            quota.schedule.retention.oldest_spared = Some(end);
        }
    }

    /// Must follow each pass over the history. If it has found owners without room, the next pass evicts their
    /// oldest period in the quota that takes the most room.
    pub(super) fn plan_eviction(&mut self) {
        let candidates = self.store.bounded_history_by_quota().filter_map(|(id, size)| {
            Some((size, id, self.quotas.get(id)?.next_eviction(self.calendar.minute)?))
        });
        let next = candidates.max();

        self.end_eviction();
        if let Some((_, id, until)) = next
            && let Some(quota) = self.quotas.get_mut(id)
        {
            quota.schedule.retention.evicted_until = until;
        }
    }

    pub(super) fn end_eviction(&mut self) {
        let evicting = self.quotas.iter().filter(|(_, quota)| {
            let retention = &quota.schedule.retention;
            retention.evicted_until > 0 || retention.oldest_spared.is_some()
        });
        for id in Vec::from_iter(evicting.map(|(id, _)| id)) {
            if let Some(quota) = self.quotas.get_mut(id) {
                quota.schedule.retention.evicted_until = 0;
                quota.schedule.retention.oldest_spared = None;
            }
        }
    }
}

impl AccountQuota {
    /// The start of the period that is `count` periods older than the one that contains `minute`.
    pub(super) fn start_of_past_period(&self, minute: Minute, count: u32) -> Minute {
        let start = |minute| self.period_at(minute, Cycle::default()).start;
        (0..count).fold(start(minute), |later, _| start(later.saturating_sub(1)))
    }

    /// The next [`Retention::evicted_until`]. The previous period is never evicted.
    fn next_eviction(&self, minute: Minute) -> Option<Minute> {
        let oldest = self.schedule.retention.oldest_spared?;
        if oldest > self.start_of_past_period(minute, 1) {
            return None;
        }

        // Periods with a billing anchor end in between, and are evicted together.
        Some(self.period_at(oldest.saturating_sub(1), Cycle::default()).end)
    }
}

impl State {
    /// Must follow the account commands of each log entry.
    pub(super) fn retain_soft_limit_usage(&mut self, commands: &[AccountCommand]) {
        if !self.protocol().supports(Feature::UsageRetention) {
            return;
        }
        let found = self.accounts().quotas_with_first_soft_limit(commands);
        if found.is_empty() {
            return;
        }

        let accounts = self.accounts_mut();
        for id in found {
            if let Some(quota) = accounts.quotas.get_mut(id) {
                quota.schedule.retention.has_soft_limits = true;
            }
        }
        if let Some(active) = self.configuration_for_accounts() {
            self.define_account_quotas(&active);
        }
    }
}
