//! The quotas that have accounts: their limits by tenant, and their current periods.
//!
//! A removed quota stays here until its accounts have expired, so that its usage can still be reported and billed.

use std::collections::BTreeMap;
use std::sync::Arc;

use config::period::{BillingAnchor, Period, PeriodKind};
use config::quota::{LimitValue, Quota, QuotaKind};
use serde::{Deserialize, Serialize};

use super::UNLIMITED;
use super::ids::{Minute, PeriodId};
use crate::digest::Digester;
use crate::ids::{Key, LimitId};
use crate::paged::Paged;

const TENANT_PAGES: usize = 1 << 10;
pub(super) const DAY: Minute = 24 * 60;

/// What a tenant's plan or record changes about a quota.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TenantOverride {
    pub(super) limit: Option<u64>,
    /// The day on which its months start, counted from 0.
    pub(super) anchor: u8,
}

impl TenantOverride {
    fn digest(self, tenant: u64) -> u64 {
        let mut digester = Digester::new();
        digester.number(tenant).number(self.anchor.into());
        if let Some(limit) = self.limit {
            digester.number(limit);
        }
        digester.finish()
    }
}

/// The replicated dates of a quota. This is also the layout in snapshots.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Schedule {
    /// The current period for each anchor. It is stored and not derived, so that a change of the time zone or of its rule
    /// takes effect with the next period, and does not reset usage. Empty until the calendar is known.
    current: Vec<PeriodId>,
    /// The accounts of periods that end by this minute have expired.
    pub(super) kept_after: Minute,
    /// When the quota was removed from the configuration.
    pub(super) removed_at: Option<Minute>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct AccountQuota {
    pub definition: Arc<Quota>,
    pub schedule: Schedule,
    default_limit: u64,
    overrides: Paged<u64, TenantOverride>,
    /// Wrapping sum of the overrides' digests.
    overrides_digest: u64,
}

/// The limit in the ledger's unit. `None` if it does not suit the quota.
pub(super) fn scaled(quota: &Quota, limit: LimitValue) -> Option<u64> {
    limit.amount()?.finite().map_or(Some(UNLIMITED), |amount| quota.unit.scale(amount).ok())
}

impl AccountQuota {
    pub fn new(definition: Quota, schedule: Schedule) -> Self {
        Self {
            default_limit: scaled(&definition, definition.limit).unwrap_or(0),
            definition: Arc::new(definition),
            schedule,
            overrides: Paged::new(TENANT_PAGES),
            overrides_digest: 0,
        }
    }

    /// Applies a new definition with the same ID. Keeps the current periods.
    pub fn redefine(&mut self, definition: &Quota, minute: Minute) {
        if self.schedule.removed_at.take().is_some() {
            self.overrides = Paged::new(TENANT_PAGES);
            self.overrides_digest = 0;
        }
        self.default_limit = scaled(definition, definition.limit).unwrap_or(0);
        self.definition = Arc::new(definition.clone());
        self.advance(minute);
    }

    pub fn is_concurrency(&self) -> bool {
        self.definition.kind() == QuotaKind::Concurrency
    }

    pub fn override_of(&self, tenant: u64) -> TenantOverride {
        self.overrides.get(&tenant).copied().unwrap_or_default()
    }

    pub fn overrides(&self) -> impl Iterator<Item = (u64, TenantOverride)> {
        self.overrides.iter().copied()
    }

    pub fn set_override(&mut self, tenant: u64, new: TenantOverride) {
        let old = if new == TenantOverride::default() {
            self.overrides.remove(&tenant)
        } else {
            self.overrides_digest = self.overrides_digest.wrapping_add(new.digest(tenant));
            self.overrides.set(tenant, new)
        };
        self.overrides_digest = self.overrides_digest.wrapping_sub(old.map_or(0, |old| old.digest(tenant)));
    }

    /// The effective limit of a key, and its current period if the calendar is known.
    pub fn terms(&self, key: Key) -> (u64, Option<PeriodId>) {
        let TenantOverride { limit, anchor } = self.override_of(key.tenant);
        (limit.unwrap_or(self.default_limit), self.schedule.current.get(usize::from(anchor)).copied())
    }

    /// The period that contains `minute` under the current time zone.
    pub fn period_at(&self, minute: Minute, anchor: u8) -> Period {
        let anchor = (anchor > 0).then(|| BillingAnchor::parse(&format!("2000-01-{:02}", anchor + 1)).ok());
        self.definition.period.unwrap_or(PeriodKind::Never).at(
            minute,
            &self.definition.time_zone,
            anchor.flatten(),
        )
    }

    /// An upper bound of the length of its periods, with room for a change of the time zone. 0 if they have no end.
    pub fn period_length_max(&self) -> Minute {
        match self.definition.period {
            None | Some(PeriodKind::Never) => 0,
            Some(PeriodKind::Minute) => 1,
            Some(PeriodKind::Hour) => 60,
            Some(PeriodKind::Day) => 3 * DAY,
            Some(PeriodKind::Week) => 9 * DAY,
            Some(PeriodKind::Month) => 33 * DAY,
        }
    }

    fn is_due(&self, minute: Minute) -> bool {
        let current = &self.schedule.current;
        current.is_empty() || current.iter().any(|period| period.has_ended_by(minute))
    }

    /// Replaces the periods that have ended.
    pub fn advance(&mut self, minute: Minute) {
        if minute == 0 {
            return;
        }
        let anchors = if self.definition.period == Some(PeriodKind::Month) { 31 } else { 1 };
        let current = (0..anchors).map(|anchor: u8| match self.schedule.current.get(usize::from(anchor)) {
            Some(period) if period.has_ended_by(minute) => self.successor(*period, minute, anchor),
            Some(period) => *period,
            None => self.period_at(minute, anchor).into(),
        });
        self.schedule.current = current.collect();
        let mut oldest = self.period_at(minute, 0);
        for _ in 0..self.definition.keep_periods {
            oldest = self.period_at(oldest.start.saturating_sub(1), 0);
        }
        self.schedule.kept_after = oldest.start;
    }

    /// The period that contains `minute`, and neither overlaps `ended` nor has its name.
    fn successor(&self, ended: PeriodId, minute: Minute, anchor: u8) -> PeriodId {
        let end = ended.end().unwrap_or(minute);
        let period = self.period_at(minute, anchor);
        if period.id > ended.name() {
            return Period { start: period.start.max(end), ..period }.into();
        }
        // The time zone has moved west, by up to 26 hours.
        let next = self.period_at(period.end, anchor);
        let next = if next.id > ended.name() { next } else { self.period_at(next.end, anchor) };
        Period { start: end, ..next }.into()
    }
}

/// Cheap to clone.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Quotas(Arc<BTreeMap<LimitId, Arc<AccountQuota>>>);

impl Quotas {
    pub fn get(&self, id: LimitId) -> Option<&AccountQuota> {
        self.0.get(&id).map(|quota| &**quota)
    }

    pub fn get_mut(&mut self, id: LimitId) -> Option<&mut AccountQuota> {
        Arc::make_mut(&mut self.0).get_mut(&id).map(Arc::make_mut)
    }

    pub fn iter(&self) -> impl Iterator<Item = (LimitId, &AccountQuota)> {
        self.0.iter().map(|(id, quota)| (*id, &**quota))
    }

    pub fn insert(&mut self, id: LimitId, quota: AccountQuota) {
        Arc::make_mut(&mut self.0).insert(id, Arc::new(quota));
    }

    pub fn remove(&mut self, id: LimitId) {
        Arc::make_mut(&mut self.0).remove(&id);
    }

    pub fn advance(&mut self, minute: Minute) {
        for quota in Arc::make_mut(&mut self.0).values_mut().filter(|quota| quota.is_due(minute)) {
            Arc::make_mut(quota).advance(minute);
        }
    }

    pub fn set_back(&mut self, minute: Minute) {
        for quota in Arc::make_mut(&mut self.0).values_mut().map(Arc::make_mut) {
            for anchor in 0..quota.schedule.current.len() {
                if quota.schedule.current[anchor].start() > minute {
                    quota.schedule.current[anchor] = quota.period_at(minute, anchor as u8).into();
                }
            }
            quota.schedule.removed_at = quota.schedule.removed_at.map(|removed_at| removed_at.min(minute));
            quota.advance(minute);
        }
    }

    pub fn digest(&self, into: &mut Digester) {
        for (id, quota) in self.iter() {
            let Schedule { current, kept_after, removed_at } = &quota.schedule;
            into.number(id.0).number(quota.default_limit).number(quota.overrides_digest);
            into.number((*kept_after).into()).number(removed_at.map_or(u64::MAX, u64::from));
            into.number(current.iter().fold(0, |sum: u64, period| sum.wrapping_add(period.to_bits())));
        }
    }
}
