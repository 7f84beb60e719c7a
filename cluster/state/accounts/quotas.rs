//! The quotas that have accounts: their limits by tenant, and their current periods.
//!
//! A removed quota stays here until its accounts have expired, so that its usage can still be reported and
//! billed.

use std::collections::BTreeMap;
use std::sync::Arc;

use config::period::{Cycle, Period, PeriodKind};
use config::quota::{Quota, QuotaKind};

use super::billing_terms::Terms;
use super::ids::{Minute, PeriodId};
use super::overrides::Overrides;
use super::references::{Amounts, References};
use super::retention::Retention;
use crate::digest::Digester;
use crate::ids::LimitId;
use crate::layouts::quota::QuotaHistoryV1;

pub(super) const DAY: Minute = 24 * 60;

/// The replicated dates of a quota.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Schedule {
    /// The current period for each anchor. It is stored and not derived, so that a change of the time zone or
    /// of its rule takes effect with the next period, and does not reset usage. Empty until the calendar is
    /// known.
    pub current: Vec<PeriodId>,
    /// The accounts of periods that end by this minute have expired.
    pub kept_after: Minute,
    /// When the quota was removed from the configuration.
    pub removed_at: Option<Minute>,
    /// The longest period that a change of a billing anchor has made.
    pub moved_length_max: Minute,
    /// The latest end of a period of which an account was deleted.
    pub deleted_until: Minute,
    pub retention: Retention,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct AccountQuota {
    pub definition: Arc<Quota>,
    pub schedule: Schedule,
    pub overrides: Overrides,
    /// `None` while the overrides hold copies of the terms.
    pub references: Option<References>,
    pub default_amounts: Amounts,
}

fn default_amounts(quota: &Quota) -> Amounts {
    match Terms::of(quota, quota.limit) {
        Some(Terms { limit, included, .. }) => Amounts { limit, included },
        None => Amounts { limit: 0, included: None },
    }
}

impl AccountQuota {
    pub fn new(definition: Quota, schedule: Schedule) -> Self {
        Self {
            default_amounts: default_amounts(&definition),
            definition: Arc::new(definition),
            schedule,
            overrides: Overrides::default(),
            references: None,
        }
    }

    /// Applies a new definition with the same ID. Keeps the current periods.
    pub fn redefine(&mut self, definition: &Quota, minute: Minute) {
        self.schedule.removed_at = None;
        self.default_amounts = default_amounts(definition);
        self.definition = Arc::new(definition.clone());
        self.advance(minute);
    }

    pub fn is_removed(&self) -> bool {
        self.schedule.removed_at.is_some()
    }

    pub fn is_concurrency(&self) -> bool {
        self.definition.kind() == QuotaKind::Concurrency
    }

    /// A yearly quota has no draws, because crashed holders would have to be remembered for that long.
    pub fn has_draws(&self) -> bool {
        !matches!(self.period_kind(), PeriodKind::Year | PeriodKind::Never)
    }

    pub fn has_short_periods(&self) -> bool {
        matches!(self.period_kind(), PeriodKind::Minute | PeriodKind::Hour)
    }

    fn period_kind(&self) -> PeriodKind {
        self.definition.period.unwrap_or(PeriodKind::Never)
    }

    /// `None` if the quota is removed.
    pub fn active_default(&self) -> Option<Amounts> {
        if self.is_removed() { None } else { Some(self.default_amounts) }
    }

    /// Whether it records the earlier values of its terms. Only bills depend on them.
    pub fn has_timelines(&self) -> bool {
        self.references.is_some() && self.definition.records_usage()
    }

    /// The current period of a billing cycle. `None` if the calendar is unknown.
    pub fn current_of_cycle(&self, cycle: Cycle, minute: Minute) -> Option<PeriodId> {
        if let Some(stored) = self.schedule.current.get(cycle.0 as usize) {
            return Some(*stored);
        }
        if minute == 0 {
            return None;
        }

        // Cycles with a time of day do not depend on the time zone, so they are not stored.
        Some(self.period_at(minute, cycle).into())
    }

    /// The period that contains `minute` under the current time zone.
    pub fn period_at(&self, minute: Minute, cycle: Cycle) -> Period {
        self.period_kind().at(minute, &self.definition.time_zone, Some(cycle.anchor()))
    }

    /// An upper bound of the length of its periods, with room for a change of the time zone. 0 if they have
    /// no end.
    pub fn period_length_max(&self) -> Minute {
        match self.definition.period {
            None | Some(PeriodKind::Never) => 0,
            Some(PeriodKind::Minute) => 1,
            Some(PeriodKind::Hour) => 60,
            Some(PeriodKind::Day) => 3 * DAY,
            Some(PeriodKind::Week) => 9 * DAY,
            Some(PeriodKind::Month) => self.schedule.moved_length_max.max(33 * DAY),
            Some(PeriodKind::Year) => self.schedule.moved_length_max.max(368 * DAY),
        }
    }

    fn needs_advance(&self, minute: Minute) -> bool {
        let current = &self.schedule.current;
        current.is_empty() || current.iter().any(|period| period.has_ended_by(minute))
    }

    /// Replaces the periods that have ended, and lets those beyond `keep_periods` expire.
    pub fn advance(&mut self, minute: Minute) {
        if minute == 0 {
            return;
        }

        let current = Cycle::of_dates(self.period_kind()).map(|cycle| {
            match self.schedule.current.get(cycle.0 as usize) {
                Some(period) if period.has_ended_by(minute) => self.successor(*period, minute, cycle),
                Some(period) => *period,
                None => self.period_at(minute, cycle).into(),
            }
        });
        self.schedule.current = current.collect();

        self.schedule.kept_after = self.start_of_past_period(minute, self.definition.kept_periods());
    }

    /// After the calendar was set back to `minute`: replaces the periods that have not begun.
    fn set_back(&mut self, minute: Minute) {
        for anchor in 0..self.schedule.current.len() {
            if self.schedule.current[anchor].start() > minute {
                self.schedule.current[anchor] = self.period_at(minute, Cycle(anchor as u32)).into();
            }
        }
        self.schedule.removed_at = self.schedule.removed_at.map(|removed_at| removed_at.min(minute));

        self.advance(minute);
        self.set_moves_back(minute);
    }

    /// The period that contains `minute`, and neither overlaps `ended` nor has its name.
    pub fn successor(&self, ended: PeriodId, minute: Minute, cycle: Cycle) -> PeriodId {
        let end = ended.end().unwrap_or(minute);
        let period = self.period_at(minute, cycle);
        if period.id > ended.name() {
            return Period { start: period.start.max(end), ..period }.into();
        }

        // The time zone has moved west, so the local date is back in a period that has already ended. The
        // next period begins early instead. A move of up to 26 hours can repeat two dates.
        let mut next = self.period_at(period.end, cycle);
        if next.id <= ended.name() {
            next = self.period_at(next.end, cycle);
        }
        Period { start: end, ..next }.into()
    }
}

/// Cheap to clone.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Quotas(Arc<BTreeMap<LimitId, Arc<AccountQuota>>>);

impl Quotas {
    pub fn get(&self, id: LimitId) -> Option<&AccountQuota> {
        self.0.get(&id).map(|quota| &**quota)
    }

    pub fn get_mut(&mut self, id: LimitId) -> Option<&mut AccountQuota> {
        Arc::make_mut(&mut self.0).get_mut(&id).map(Arc::make_mut)
    }

    pub fn references_mut(&mut self, id: LimitId) -> Option<&mut References> {
        self.get_mut(id)?.references.as_mut()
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
        for quota in Arc::make_mut(&mut self.0).values_mut().filter(|quota| quota.needs_advance(minute)) {
            Arc::make_mut(quota).advance(minute);
        }
    }

    pub fn set_back(&mut self, minute: Minute) {
        for quota in Arc::make_mut(&mut self.0).values_mut().map(Arc::make_mut) {
            quota.set_back(minute);
        }
    }

    pub fn digest(&self, into: &mut Digester) {
        for (id, quota) in self.iter() {
            let Schedule { current, kept_after, removed_at, .. } = &quota.schedule;
            into.number(id.0).number(quota.default_amounts.limit).number(quota.overrides.digest);
            into.unless_default(&QuotaHistoryV1::from(&quota.schedule));
            into.unless_default(&quota.schedule.retention);
            into.number((*kept_after).into()).number(removed_at.map_or(u64::MAX, u64::from));
            into.number(current.iter().fold(0, |sum: u64, period| sum.wrapping_add(period.to_bits())));
            if let Some(references) = &quota.references {
                references.digest(into);
            }
        }
    }
}
