//! Validates the closure of a tenant's period, and finds its side effects.

use std::collections::BTreeSet;

use api::tenants::{ClosePeriod, ClosedQuotaPeriod, PeriodsClosed, TenantPatches};
use config::ids::{QuotaName, TenantId};
use config::period::PeriodKind;
use config::quota::{KeyPart, Quota};
use state::accounts::{AccountId, Accounts, Minute};
use state::ids::LimitId;
use state::key::limit_id;
use state::tenants::{PeriodClosure, TenantsError};

use super::context::{TenantContext, timestamp};
use super::error::TenantError;
use super::impact::{self, WriteKind};
use super::prepare;
use super::schedule::has_billing_period;

/// Returns the change to propose, and its expected result.
pub(super) fn prepare(
    context: &TenantContext,
    tenant: TenantId,
    request: ClosePeriod,
) -> Result<(PeriodClosure, PeriodsClosed), TenantError> {
    let closure = validate(context, tenant, request)?;
    let mut response = PeriodsClosed { tenant: closure.tenant.to_string(), ..PeriodsClosed::default() };

    response.closed = already_closed(context, &closure)?;
    if !response.closed.is_empty() {
        response.repeated = true;
        if closure.id.is_none() {
            response.warnings.push(
                "An equal request closed the tenant's period within the last hour. To close the new period \
                 too, add `--id` with a new ID."
                    .to_owned(),
            );
        }
        return Ok((closure, response));
    }

    let accounts = &context.accounts;
    for key in closure.keys(&context.secret()) {
        let period = accounts.period_of(key, 0).ok_or(TenantError::CalendarPending)?;
        let end = accounts.end_if_closed(key).map_err(TenantsError::from)?;
        response.closed.extend(describe(accounts, AccountId { key, period }, end));
    }
    response.warnings = warnings(context, &closure)?;
    Ok((closure, response))
}

pub(super) fn already_closed(
    context: &TenantContext,
    closure: &PeriodClosure,
) -> Result<Vec<ClosedQuotaPeriod>, TenantError> {
    let accounts = &context.accounts;
    let closed = closure.closed_periods(accounts, &context.secret()).map_err(TenantsError::from)?;
    Ok(closed.into_iter().filter_map(|id| describe(accounts, id, accounts.bounds(id).end()?)).collect())
}

fn validate(
    context: &TenantContext,
    tenant: TenantId,
    request: ClosePeriod,
) -> Result<PeriodClosure, TenantError> {
    if request.id.as_ref().is_some_and(|id| id.is_empty() || id.len() > PeriodClosure::ID_BYTES_MAX) {
        return Err(TenantError::BadClosureId);
    }

    let quotas = select_quotas(context, request.quotas)?;
    let update = match request.set {
        Some(patch) => {
            prepare::parse_patches(context, &TenantPatches::of_one(tenant.as_str(), patch))?.remove(&tenant)
        }
        None => None,
    };
    Ok(PeriodClosure { tenant, quotas, id: request.id, update })
}

fn select_quotas(context: &TenantContext, names: Vec<QuotaName>) -> Result<BTreeSet<LimitId>, TenantError> {
    if names.is_empty() {
        let billed = context.quotas().filter(|quota| can_close(quota) && has_billing_period(quota));
        let quotas: BTreeSet<_> = billed.map(limit_id).collect();
        return if quotas.is_empty() { Err(TenantError::NoBillingPeriod) } else { Ok(quotas) };
    }

    let select = |name: QuotaName| match context.document.quota(name.as_str()) {
        Some(quota) if can_close(quota) => Ok(limit_id(quota)),
        Some(_) => Err(TenantError::NoPeriodIn(name)),
        None => Err(TenantError::UnknownQuota(name)),
    };
    names.into_iter().map(select).collect()
}

fn can_close(quota: &Quota) -> bool {
    quota.key.contains(&KeyPart::Tenant) && quota.records_usage() && quota.period != Some(PeriodKind::Never)
}

fn describe(accounts: &Accounts, id: AccountId, end: Minute) -> Option<ClosedQuotaPeriod> {
    let row = accounts.usage_of(id)?;
    Some(ClosedQuotaPeriod {
        quota: row.quota.name.to_string(),
        period: row.period()?.to_string(),
        period_end: timestamp(end),
        usage_id: (row.quota.key == [KeyPart::Tenant]).then(|| id.row_id()),
    })
}

fn warnings(context: &TenantContext, closure: &PeriodClosure) -> Result<Vec<String>, TenantError> {
    let tenants = &context.view.tenants;
    let records =
        [closure.next_records(tenants, &context.document)?.settings(&context.document, &closure.tenant)];
    let due_change = closure.due_change(tenants);

    let mut warnings = Vec::new();
    if let Some(change) = due_change {
        warnings.push(format!(
            "The change that was scheduled for the end of the period applies now: {}. Settings of this \
             request override it.",
            context.describe(change).change
        ));
    }
    if closure.update.is_some() || due_change.is_some() {
        prepare::check(context, &records)?;
        warnings.extend(impact::report(context, &records, WriteKind::Closure(closure)).warnings);
    }
    Ok(warnings)
}
