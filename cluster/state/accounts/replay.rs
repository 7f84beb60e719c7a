//! Lets an account follow the changes of terms that it has missed (docs/internals/accounts.md, "Terms").
//!
//! An edit of a plan visits no account. It records the replaced values in a timeline instead. Whoever opens an
//! account replays the changes that fell into its period, so its row is the same before and after the sweep has
//! stored the result.

use std::sync::Arc;

use super::Accounts;
use super::account::Account;
use super::billing_terms::Terms;
use super::digested_table::DigestedTable;
use super::ids::{AccountId, Minute, PeriodId};
use super::quotas::AccountQuota;
use super::references::{Amounts, OwnSettings, References, plan_hash};
use super::timeline::{Horizon, Moment, Timeline};
use crate::digest::Digester;
use crate::ids::{Key, LimitId};

const PROGRESS_PAGES: usize = 1 << 14;
/// With this many pages per minute, all pages of a quota's earlier settings have their turn within 5 hours.
const PRUNED_PAGES_PER_MINUTE: usize = 64;

/// How far the accounts have followed the changes. Cheap to clone.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Replay {
    pub horizon: Horizon,
    /// The latest serial at the time when an account was saved with changes that it had missed: for the
    /// sweep's current pass, and for the one before. Older entries are covered by [`Horizon::swept`].
    pub followed: [Arc<DigestedTable<AccountId, u64>>; 2],
}

impl Default for Replay {
    fn default() -> Self {
        let empty = Arc::new(DigestedTable::new(PROGRESS_PAGES));
        Self { horizon: Horizon::default(), followed: [Arc::clone(&empty), empty] }
    }
}

impl Replay {
    /// The serial up to which a stored account has followed the changes.
    fn followed_until(&self, id: AccountId) -> u64 {
        let swept = self.horizon.swept;
        if swept == self.horizon.latest.serial {
            return swept;
        }
        self.followed.iter().find_map(|pass| pass.get(&id)).map_or(swept, |serial| swept.max(*serial))
    }

    /// Must follow every complete pass of the sweep.
    ///
    /// - `unneeded_until`: no late first report depends on a value that was replaced by this minute.
    pub fn finish_pass(&mut self, unneeded_until: Minute) {
        let horizon = &mut self.horizon;
        if horizon.awaits_history {
            return;
        }
        if horizon.obsolete == horizon.latest.serial && self.followed.iter().all(|pass| pass.digest() == 0) {
            return;
        }

        horizon.swept = horizon.before_pass.serial;
        if horizon.before_pass.minute <= unneeded_until {
            horizon.obsolete = horizon.swept;
        }
        horizon.before_pass = horizon.latest;

        self.followed.swap(0, 1);
        self.followed[0] = Arc::new(DigestedTable::new(PROGRESS_PAGES));
    }

    /// Adds nothing before the first recorded change.
    pub fn digest(&self, into: &mut Digester) {
        into.unless_default(&self.horizon);
        into.unless_default(&self.followed.each_ref().map(|pass| pass.digest()));
    }
}

impl References {
    pub fn settings_since(&self, hash: u64, serial: u64) -> &[(Moment, OwnSettings)] {
        self.earlier_settings.get(&hash).map_or(&[], |timeline| timeline.since(serial))
    }

    /// The serial of the change that closed a tenant's period, while that is recorded.
    fn closure(&self, tenant: u64, period: PeriodId) -> Option<u64> {
        let changes = self.settings_since(tenant, 0);
        changes.iter().rfind(|(_, settings)| settings.closed == Some(period)).map(|(moment, _)| moment.serial)
    }
}

fn moments<T>(changes: &[(Moment, T)]) -> impl Iterator<Item = Moment> {
    changes.iter().map(|(moment, _)| *moment)
}

impl Accounts {
    /// The changes after `serial` that may have affected an account before its period ended, oldest first.
    fn changes_in_period(&self, quota: &AccountQuota, id: AccountId, serial: u64) -> Vec<Moment> {
        let Some(references) = &quota.references else { return Vec::new() };
        if serial == self.replay.horizon.latest.serial {
            return Vec::new();
        }

        let of_tenant = references.settings_since(id.key.tenant, serial);
        let mut changes: Vec<Moment> = moments(references.earlier_defaults.since(serial)).collect();
        changes.extend(moments(of_tenant));
        if quota.definition.is_per_client() {
            changes.extend(moments(references.settings_since(id.key.value, serial)));
        }
        if references.last_edit > serial {
            let current = quota.record(&self.tenants, id.key.tenant).and_then(|record| record.plan.as_ref());
            let earlier = of_tenant.iter().map(|(moment, settings)| (settings.plan.as_ref(), moment.serial));

            // An edit counts only while the tenant was on that plan. Otherwise a later move to an edited plan
            // would make the sweep save a final account again, and repeat its webhook.
            let mut joined = serial;
            for (plan, left) in earlier.chain([(current, u64::MAX)]) {
                if let Some(timeline) = plan.and_then(|plan| references.earlier_plans.get(&plan_hash(plan))) {
                    changes.extend(moments(timeline.since(joined)).take_while(|edit| edit.serial <= left));
                }
                joined = left;
            }
        }

        let tenant = quota.overrides.of(id.key.tenant);
        let bounds = tenant.bounds(id.period);
        changes.retain(|change| !bounds.has_ended_by(change.minute));
        // A closed period ends within its last minute. Without a record, that was before all these changes.
        if tenant.has_closed(id.period) {
            let closure = references.closure(id.key.tenant, id.period).unwrap_or(0);
            changes.retain(|change| change.serial < closure);
        }

        changes.sort_unstable();
        changes.dedup();
        changes
    }

    /// The terms of a key just after the change with this serial. `None` if its quota was removed then.
    fn terms_after(&self, quota: &AccountQuota, key: Key, serial: u64) -> Option<Terms> {
        let references = quota.references.as_ref()?;
        let default = references.earlier_defaults.value_after(serial).copied();
        let default = default.unwrap_or_else(|| quota.active_default())?;

        let tenant = match references.settings_since(key.tenant, serial).first() {
            Some((_, settings)) => settings.clone(),
            None => quota.own_settings(&self.tenants, key.tenant),
        };
        let plan = tenant.plan.as_ref().and_then(|name| {
            let timeline = references.earlier_plans.get(&plan_hash(name));
            let earlier = timeline.and_then(|timeline| timeline.value_after(serial)).copied();
            earlier.unwrap_or_else(|| references.plans.by_name.get(name).copied())
        });

        let of_tenant = tenant.amounts.or_else(|| plan?.amounts);
        let Amounts { limit, included } =
            Amounts::effective(default, of_tenant, key_limit_after(quota, references, key, serial));
        Some(Terms { plan: plan.and(tenant.plan), limit, included })
    }

    fn missed_changes(&self, quota: &AccountQuota, id: AccountId) -> Vec<Moment> {
        self.changes_in_period(quota, id, self.replay.followed_until(id))
    }

    /// Applies the changes that the copy of a stored account has missed.
    pub(super) fn follow_missed_changes(&self, quota: &AccountQuota, id: AccountId, account: &mut Account) {
        for change in self.missed_changes(quota, id) {
            if let Some(terms) = self.terms_after(quota, id.key, change.serial) {
                account.archive_terms_if_changed(&terms, change.minute);
                if self.keeps_grants_in(change.serial) {
                    account.record_limit_before(quota, &terms);
                }
                account.set_terms(terms);
            }
        }
    }

    /// Whether the stored account lacks a change. The sweep must save it then, even if its period is settled.
    pub(super) fn has_missed_changes(&self, id: AccountId) -> bool {
        self.quotas.get(id.key.limit).is_some_and(|quota| !self.missed_changes(quota, id).is_empty())
    }

    /// Records that an account which is being saved has followed all changes.
    pub(super) fn mark_followed(&mut self, id: AccountId) {
        if self.has_missed_changes(id) {
            let latest = self.replay.horizon.latest.serial;
            Arc::make_mut(&mut self.replay.followed[0]).set(&id, Some(latest));
        }
    }

    /// The terms for an account whose first report arrives after its period has ended, or after its quota was
    /// removed.
    pub(super) fn last_terms(&self, quota: &AccountQuota, references: &References, id: AccountId) -> Terms {
        let key = id.key;
        let obsolete = self.replay.horizon.obsolete;
        let changes = self.changes_in_period(quota, id, obsolete);
        let mut serials = changes.iter().rev().map(|change| change.serial).chain([obsolete]);
        let last = serials.find_map(|serial| Some((serial, self.terms_after(quota, key, serial)?)));
        let (serial, mut terms) =
            last.unwrap_or_else(|| (u64::MAX, quota.terms(key, self.tenant(quota, key.tenant))));

        // The overrides have recorded the changes before the protocol switch, and all closures.
        let Some(end) = quota.bounds(id).end() else { return terms };
        let lacks_timeline = |period| references.closure(key.tenant, period).is_none();
        if let Some(recorded) = quota.overrides.of(key.tenant).recorded_terms(end, lacks_timeline) {
            let has_key_limit = key_limit_after(quota, references, key, serial).is_some();
            terms =
                if has_key_limit { Terms { plan: recorded.plan.clone(), ..terms } } else { recorded.clone() };
        }
        if quota.definition.is_per_client()
            && let Some(recorded) = quota.overrides.of(key.value).recorded_terms(end, |_| true)
        {
            terms = Terms { plan: terms.plan, ..*recorded };
        }
        terms
    }

    /// Drops the obsolete values of the defaults and the plans, and of some tenants and API keys.
    pub(super) fn prune_timelines(&mut self) {
        let horizon = self.replay.horizon;
        let first_page = self.calendar.minute as usize * PRUNED_PAGES_PER_MINUTE;

        let ids: Vec<LimitId> = self.quotas.iter().map(|(id, _)| id).collect();
        for id in ids {
            let Some(references) = self.quotas.get(id).and_then(|quota| quota.references.as_ref()) else {
                continue;
            };
            let pages = first_page..first_page + PRUNED_PAGES_PER_MINUTE;
            let settings = pruned(pages.flat_map(|page| references.earlier_settings.page(page)), horizon);
            let plans = pruned(references.earlier_plans.iter(), horizon);
            if settings.is_empty() && plans.is_empty() && !references.earlier_defaults.has_obsolete(horizon) {
                continue;
            }

            let Some(references) = self.quotas.references_mut(id) else { continue };
            references.earlier_defaults.prune(horizon);
            for (hash, timeline) in plans {
                references.earlier_plans.set(&hash, timeline);
            }
            for (hash, timeline) in settings {
                references.earlier_settings.set(&hash, timeline);
            }
        }
    }
}

/// The own limit of an API key just after the change with this serial.
fn key_limit_after(quota: &AccountQuota, references: &References, key: Key, serial: u64) -> Option<u64> {
    if !quota.definition.is_per_client() {
        return None;
    }
    match references.settings_since(key.value, serial).first() {
        Some((_, settings)) => settings.amounts.map(|amounts| amounts.limit),
        None => quota.key_limit(key),
    }
}

/// What remains of the timelines that have obsolete values.
fn pruned<'a, T: Clone + 'a>(
    timelines: impl Iterator<Item = &'a (u64, Timeline<T>)>,
    horizon: Horizon,
) -> Vec<(u64, Option<Timeline<T>>)> {
    let mut changes = Vec::new();
    for (hash, timeline) in timelines.filter(|(_, timeline)| timeline.has_obsolete(horizon)) {
        let mut rest = timeline.clone();
        rest.prune(horizon);
        changes.push((*hash, if rest.is_empty() { None } else { Some(rest) }));
    }
    changes
}
