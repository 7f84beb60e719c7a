//! Determines when a scheduled change is applied, and merges it with the one that is pending.

use std::cmp::Reverse;

use api::tenants::ChangeTime;
use config::amount::Amount;
use config::ids::QuotaName;
use config::period::PeriodKind;
use config::quota::Quota;
use state::accounts::Minute;
use state::key::limit_id;
use state::tenants::{ScheduledChange, TenantUpdate};

use super::context::{TenantContext, timestamp};
use super::error::TenantError;

pub(super) struct Schedule {
    pub requested: ScheduledChange,
    /// With the settings of the pending change that this node knows.
    pub merged: ScheduledChange,
    /// Set if the operator may have meant another billing period.
    pub warning: Option<String>,
}

pub(super) fn resolve(
    context: &TenantContext,
    update: TenantUpdate,
    at: ChangeTime,
    period_of: Option<&QuotaName>,
) -> Result<Schedule, TenantError> {
    if !context.accounts.needs_calendar() {
        return Err(TenantError::NoCalendar);
    }
    let now = context.accounts.calendar().ok_or(TenantError::CalendarPending)?;

    let (change, warning) = match at {
        ChangeTime::At(at) if at <= now => return Err(TenantError::NotInFuture { now: timestamp(now) }),
        ChangeTime::At(at) => (ScheduledChange { at, period_of: None, update }, None),
        ChangeTime::PeriodEnd => at_period_end(context, update, period_of)?,
    };

    // The cluster applies a change that is due before it stores the next one.
    let Some(pending) = context.view.tenants.scheduled(&change.update.set.id).filter(|it| it.at > now) else {
        return Ok(Schedule { merged: change.clone(), requested: change, warning });
    };
    let Some(merged) = change.added_to(pending) else {
        let pending = context.describe(pending);
        return Err(TenantError::OtherSchedule {
            tenant: change.update.set.id,
            change: pending.change.to_string(),
            at: pending.at,
        });
    };
    Ok(Schedule { requested: change, merged, warning })
}

fn at_period_end(
    context: &TenantContext,
    update: TenantUpdate,
    period_of: Option<&QuotaName>,
) -> Result<(ScheduledChange, Option<String>), TenantError> {
    let mut ends = period_ends(context, &update);
    ends.retain(|(quota, _)| period_of.is_none_or(|name| *name == quota.name));
    let &(quota, at) = ends.first().ok_or_else(|| match period_of.cloned() {
        Some(name) if context.document.quota(name.as_str()).is_none() => TenantError::UnknownQuota(name),
        Some(name) => TenantError::NoPeriodIn(name),
        None => TenantError::NoPeriod,
    })?;

    let alternative = ends.iter().find(|(other, end)| has_billing_period(other) && *end != at);
    let warning = alternative.map(|(Quota { name: other, .. }, end)| {
        format!(
            "The change follows the period of quota {}, but that of quota {other} ends at {}. To follow that \
             one, add `--period-of {other}`.",
            quota.name,
            timestamp(*end)
        )
    });

    Ok((ScheduledChange { at, period_of: Some(limit_id(quota)), update }, warning))
}

/// The ends of the tenant's current periods, starting with the most likely billing period.
fn period_ends<'a>(context: &'a TenantContext, update: &TenantUpdate) -> Vec<(&'a Quota, Minute)> {
    let before = context.settings(&update.set.id);
    let after = update.merge(&context.view.tenants, &context.document);
    let mut ends: Vec<_> =
        context.quotas().filter_map(|quota| Some((quota, context.period_end(&before.id, quota)?))).collect();

    ends.sort_by_key(|(quota, _)| {
        let limit = context.limit(&before, quota);
        // An annual plan may lift the monthly quota, and a monthly plan the yearly one.
        let is_replaced = limit != Amount::Unlimited.into() && limit != context.limit(&after, quota);
        let is_month = quota.period == Some(PeriodKind::Month);
        let is_replaced_billing_quota = has_billing_period(quota) && is_replaced;

        // The criteria, most important first.
        Reverse((is_replaced_billing_quota, is_month, quota.period, is_replaced))
    });
    ends
}

pub(super) fn has_billing_period(quota: &Quota) -> bool {
    quota.period.is_some_and(PeriodKind::uses_anchor)
}
