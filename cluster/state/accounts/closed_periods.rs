//! Ends a tenant's period early (docs/internals/periods.md, "Closed periods").
//!
//! A period that is closed at 09:30:20 gets the end 09:31, and its successor that start. Requests are billed
//! to the successor at once, however. Because the recorded end is still ahead of the calendar, no holder has
//! settled it, and the usual rules of finality cover whatever a node admits before it learns of the change.

use config::period::{Period, PeriodKind, TimeZone};

use super::Accounts;
use super::anchors::MovedPeriod;
use super::billing_terms::Terms;
use super::ids::{AccountId, Minute, PeriodId};
use super::overrides::TenantOverride;
use super::quotas::AccountQuota;
use crate::State;
use crate::ids::{Key, LimitId};

/// Each period lasts at least a minute, so several closures in one minute run ahead of the calendar, up to
/// this.
const LEAD_MAX: Minute = 10;
/// No period is closed while a tenant has this many moved ones. It leaves room for changes of the anchor,
/// which would otherwise displace the record of a closed period.
const MOVES_MAX: usize = 400;
/// For how many minutes a request without an ID counts as a repetition of an equal one.
const REPEAT_WINDOW: Minute = 60;

/// Recognizes a repeated request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ClosureFingerprint {
    /// The hash of the operator's idempotency key.
    pub(crate) id: Option<u64>,
    /// The hash of the settings for the next period.
    pub(crate) settings: u64,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClosedPeriod {
    /// The period in the IDs of its accounts.
    pub(crate) id: PeriodId,
    pub(crate) end: Minute,
    /// The tenant's terms at the closure, for accounts whose first report is still on its way.
    pub(crate) terms: Terms,
    pub(crate) request: ClosureFingerprint,
}

/// Why a period was not closed. Nothing has changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CloseError {
    #[error("A quota was removed meanwhile, or has no current period that ends.")]
    NoPeriod,
    #[error("This ID has already closed a period of the tenant, with other settings. Choose another ID.")]
    Conflict,
    #[error(
        "The tenant's period starts {LEAD_MAX} or more minutes from now, because each closed period lasts at \
         least a minute. Retry later."
    )]
    TooOften,
    #[error(
        "The cluster already remembers {MOVES_MAX} closed or moved periods of the tenant. Use `quorumgate \
         quota reset` instead."
    )]
    TooMany,
}

impl TenantOverride {
    pub(super) fn has_closed(&self, period: PeriodId) -> bool {
        self.closed.iter().any(|closed| closed.id == period)
    }

    /// The latest start of a period that has begun by `minute`. The successor of a closed period has begun if
    /// that period has.
    pub(super) fn begun_until(&self, minute: Minute) -> Minute {
        let mut until = minute;
        for closed in &self.closed {
            if closed.id.start() <= until {
                until = until.max(closed.end);
            }
        }
        until
    }
}

impl AccountQuota {
    /// The period from `start` until the tenant's next regular one.
    pub(super) fn rest_of_cycle(
        &self,
        tenant: &TenantOverride,
        minute: Minute,
        start: Minute,
    ) -> Option<PeriodId> {
        let kind = self.definition.period?;
        let mut regular = self.current_of_cycle(tenant.cycle, minute)?;
        if regular.has_ended_by(start) {
            regular = self.successor(regular, start, tenant.cycle);
        }
        if regular.start() == start {
            return Some(regular);
        }

        // Like any period, it is named after its first date, or after its first minute.
        let precision = if kind.uses_time_zone() { PeriodKind::Day } else { PeriodKind::Minute };
        let utc = TimeZone::default();
        let zone = if tenant.cycle.anchor().has_time() { &utc } else { &self.definition.time_zone };
        let id = precision.at(start, zone, None).id;
        Some(Period { kind, id, start, end: regular.end()? }.into())
    }
}

impl Accounts {
    /// Whether an operator has ended the account's period.
    pub fn is_closed(&self, id: AccountId) -> bool {
        self.closed_periods(id.key).iter().any(|closed| closed.id == id.period)
    }

    /// The period that an earlier request with this fingerprint has closed, in the key's quota and tenant.
    ///
    /// # Errors
    /// [`CloseError::Conflict`].
    pub fn closed_by(&self, key: Key, request: ClosureFingerprint) -> Result<Option<AccountId>, CloseError> {
        let periods = self.closed_periods(key);
        let earlier = if request.id.is_some() {
            periods.iter().find(|closed| closed.request.id == request.id)
        } else {
            periods
                .last()
                .filter(|last| last.request == request && self.calendar.minute < last.end + REPEAT_WINDOW)
        };

        match earlier {
            Some(closed) if closed.request != request => Err(CloseError::Conflict),
            Some(closed) => Ok(Some(AccountId { key, period: closed.id })),
            None => Ok(None),
        }
    }

    /// The end that the key's current period gets if it is closed now.
    ///
    /// # Errors
    /// The period cannot be closed.
    pub fn end_if_closed(&self, key: Key) -> Result<Minute, CloseError> {
        let quota = self.quotas.get(key.limit).ok_or(CloseError::NoPeriod)?;
        let bounds = self.current_bounds(key).ok_or(CloseError::NoPeriod)?;
        if quota.is_removed() || !quota.definition.records_usage() || bounds.end().is_none() {
            return Err(CloseError::NoPeriod);
        }
        if bounds.start() >= self.calendar.minute + LEAD_MAX {
            return Err(CloseError::TooOften);
        }
        if quota.overrides.of(key.tenant).moves.len() >= MOVES_MAX {
            return Err(CloseError::TooMany);
        }

        Ok(self.calendar.minute.max(bounds.start()) + 1)
    }

    /// The ends of the closed periods of the key's quota and tenant, oldest first.
    pub fn closed_ends(&self, key: Key) -> impl Iterator<Item = Minute> {
        self.closed_periods(key).iter().map(|closed| closed.end)
    }

    /// The hashes of the tenants that have a closed period in the quota.
    pub fn tenants_with_closed_periods(&self, quota: LimitId) -> impl Iterator<Item = u64> {
        let overrides = self.quotas.get(quota).into_iter().flat_map(|quota| quota.overrides.iter());
        overrides.filter(|(_, tenant)| !tenant.closed.is_empty()).map(|(hash, _)| *hash)
    }

    fn closed_periods(&self, key: Key) -> &[ClosedPeriod] {
        self.quotas.get(key.limit).map_or(&[], |quota| &quota.overrides.of(key.tenant).closed)
    }

    fn close_period(&mut self, key: Key, end: Minute, request: ClosureFingerprint) -> Option<AccountId> {
        // The account keeps the terms that it has recorded by now.
        self.refresh_current(key);

        let minute = self.calendar.minute;
        let quota = self.quotas.get_mut(key.limit)?;
        let view = quota.tenant(&self.tenants, key.tenant);
        let terms = quota.terms(key, view);
        let id = quota.current_period(view, minute)?;
        let mut tenant = view.to_override();
        let next = quota.rest_of_cycle(&tenant, minute, end)?;

        tenant.closed.push(ClosedPeriod { id, end, terms, request });
        tenant.move_end(id, end, tenant.cycle);
        tenant.moves.push(MovedPeriod { id: next, bounds: next, cycle_before: tenant.cycle });
        quota.overrides.set(key.tenant, tenant);
        self.record_closure(key, id);
        Some(AccountId { key, period: id })
    }
}

impl State {
    /// Closes a tenant's current period in the quotas of all `keys`, or in none. Returns the closed periods.
    pub(crate) fn close_accounts(
        &mut self,
        keys: &[Key],
        request: ClosureFingerprint,
    ) -> Result<Vec<AccountId>, CloseError> {
        let ends = keys.iter().map(|key| self.accounts().end_if_closed(*key));
        let ends = ends.collect::<Result<Vec<_>, _>>()?;

        let mut closed = Vec::new();
        for (key, end) in keys.iter().zip(ends) {
            closed.extend(self.accounts_mut().close_period(*key, end, request));
        }
        Ok(closed)
    }
}
