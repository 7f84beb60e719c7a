//! Validates a change of tenants, and turns it into log entries and a report of its effects.

use std::collections::BTreeMap;
use std::sync::Arc;

use api::tenants::{ChangeTime, TenantPatch, TenantPatches, TenantUpdateQuery, TenantsSet};
use config::ids::{QuotaName, TenantId};
use config::protocol::{Feature, ProtocolVersion};
use config::quota::Tenant;
use config::tenants::{Columns, TenantFile};
use control::revisions;
use state::key::limit_id;
use state::tenants::{TenantCapacity, TenantRecord, TenantUpdate, TenantsChange, TenantsError};

use super::context::{TenantContext, can_override};
use super::error::TenantError;
use super::impact::{self, WriteKind};
use super::schedule::{self, Schedule};
use crate::data_loss::Loss;

pub(super) struct PreparedImport {
    pub changes: Vec<TenantsChange>,
    pub report: TenantsSet,
    pub loss: Option<Loss>,
}

/// Replaces whole records. They keep the ignored limits that `yaml` does not set to `null`.
pub(super) fn replace(context: &TenantContext, yaml: &str) -> Result<PreparedImport, TenantError> {
    let TenantFile { tenants, mut nulls, .. } = parse(context, yaml)?;
    let mut records = Vec::new();
    let mut omitted = Vec::new();
    for mut tenant in tenants {
        let current = context.settings(&tenant.id);
        let nulls = nulls.remove(tenant.id.as_str()).unwrap_or_default();

        for (quota, limit) in current.all_limits() {
            if context.is_ignored(quota, limit) && !nulls.quotas.contains(quota) {
                tenant.limits.entry(quota.clone()).or_insert(limit);
            }
        }
        if let Some(setting) = omitted_setting(context, &current, &tenant, &nulls) {
            omitted.push((current.id, setting));
        }
        records.push(TenantRecord::of_entry(tenant, &context.document));
    }

    let tenants = omitted.len();
    let loss = omitted.into_iter().next().map(|(tenant, (setting, removal))| Loss::OmittedSettings {
        tenants,
        tenant,
        setting,
        removal,
    });
    Ok(PreparedImport { loss, ..import(context, records)? })
}

/// A setting of `current` for which `entry` has neither a value nor `null`, and the YAML that would remove it.
fn omitted_setting(
    context: &TenantContext,
    current: &TenantRecord,
    entry: &Tenant,
    nulls: &Columns,
) -> Option<(String, String)> {
    if let Some(plan) = &current.plan
        && entry.plan.is_none()
        && !nulls.has_plan
    {
        let setting = format!("the plan {}", context.document.current_plan_name(plan));
        return Some((setting, "plan: null".to_owned()));
    }
    if let Some(anchor) = current.billing_anchor
        && entry.billing_anchor.is_none()
        && !nulls.has_billing_anchor
    {
        return Some((format!("the billing anchor {anchor}"), "billing_anchor: null".to_owned()));
    }

    let is_named = |quota: &QuotaName| entry.limits.contains_key(quota) || nulls.quotas.contains(quota);
    let (quota, limit) = current.all_limits().find(|(quota, _)| !is_named(quota))?;
    Some((format!("the limit {quota}={limit}"), format!("limits: {{{quota}: null}}")))
}

/// Changes only the settings that the patches name.
pub(super) fn merge(context: &TenantContext, patches: &TenantPatches) -> Result<PreparedImport, TenantError> {
    let mut updates = parse_patches(context, patches)?;
    let records = updates.values().map(|update| update.merge(&context.view.tenants, &context.document));
    let mut import = import(context, records.collect())?;

    // The merged records serve to validate and split the import. The log gets only the updates.
    for change in &mut import.changes {
        *change =
            TenantsChange::Merge(change.ids().into_iter().filter_map(|id| updates.remove(id)).collect());
    }
    Ok(import)
}

fn import(context: &TenantContext, records: Vec<TenantRecord>) -> Result<PreparedImport, TenantError> {
    check(context, &records)?;
    let report = impact::report(context, &records, WriteKind::Immediate);
    Ok(PreparedImport { changes: TenantsChange::in_parts(records, &context.secret()), report, loss: None })
}

/// Changes one tenant, now or later.
pub(super) fn update(
    context: &TenantContext,
    tenant: &str,
    patch: TenantPatch,
    query: TenantUpdateQuery,
) -> Result<(TenantsChange, TenantsSet), TenantError> {
    let at: Option<ChangeTime> = query.at.as_deref().map(str::parse).transpose()?;
    if query.period_of.is_some() && at != Some(ChangeTime::PeriodEnd) {
        return Err(TenantError::UnusedPeriod);
    }

    let id = TenantId::parse(tenant)?;
    let update = parse_patches(context, &TenantPatches::of_one(tenant, patch))?.remove(&id);
    let update = update.ok_or_else(|| TenantError::EmptyPatch(id.clone()))?;

    // For a real change, the leader compares the versions.
    let version = context.view.tenants.version(&context.document, &id);
    if query.dry_run && query.expected.as_ref().is_some_and(|expected| *expected != version) {
        return Err(TenantsError::Stale(id).into());
    }

    let update = TenantUpdate { expected: query.expected, ..update };
    let records = [update.merge(&context.view.tenants, &context.document)];
    check(context, &records)?;
    let Some(at) = at else {
        return Ok((
            TenantsChange::Merge(vec![update]),
            impact::report(context, &records, WriteKind::Immediate),
        ));
    };

    let Schedule { requested, merged, warning } =
        schedule::resolve(context, update, at, query.period_of.as_ref())?;
    let records = [merged.update.merge(&context.view.tenants, &context.document)];
    let mut report = impact::report(context, &records, WriteKind::Scheduled(merged.at));
    report.warnings.extend(warning);
    report.scheduled = Some(context.describe(&merged));

    let change = if context.view.protocol.supports(Feature::MergedSchedules) { requested } else { merged };
    Ok((TenantsChange::Schedule(Arc::new(change)), report))
}

fn parse(context: &TenantContext, yaml: &str) -> Result<TenantFile, TenantError> {
    let document = context.view.configuration.as_ref().ok_or(TenantError::NoConfiguration)?;
    let checked = config::tenants::parse_import(yaml, document).map_err(|errors| TenantError::Invalid {
        diagnostics: config::diagnostic::render_body("tenants", yaml, &errors),
    })?;
    Ok(checked.value)
}

pub(super) fn parse_patches(
    context: &TenantContext,
    patches: &TenantPatches,
) -> Result<BTreeMap<TenantId, TenantUpdate>, TenantError> {
    let mut updates = BTreeMap::new();
    for tenant in parse(context, &patches.to_import().0)?.tenants {
        let id = tenant.id.clone();
        let patch = match patches.tenants.get(id.as_str()) {
            Some(patch) if *patch != TenantPatch::default() => patch,
            _ => return Err(TenantError::EmptyPatch(id)),
        };

        // `tenant` has the values to set. Only the patch shows the settings that a `null` removes.
        let removed_limits = removed_limits(context, &id, patch)?;
        let update = TenantUpdate {
            set: TenantRecord::of_entry(tenant, &context.document),
            removes_plan: patch.plan == Some(None),
            removes_billing_anchor: patch.billing_anchor == Some(None),
            removed_limits,
            expected: None,
        };
        updates.insert(id, update);
    }
    Ok(updates)
}

/// The quotas whose limit the patch sets to `null`.
fn removed_limits(
    context: &TenantContext,
    id: &TenantId,
    patch: &TenantPatch,
) -> Result<Vec<QuotaName>, TenantError> {
    let mut removed = Vec::new();
    for (name, _) in patch.limits.iter().filter(|(_, limit)| limit.is_null()) {
        let quota = QuotaName::parse(name)?;

        // A record can still have a limit for a quota that is no longer configured.
        let is_known = context.document.quota(name).is_some() || context.settings(id).limit(&quota).is_some();
        if !is_known {
            return Err(TenantError::UnknownQuota(quota));
        }
        removed.push(quota);
    }
    Ok(removed)
}

/// Checks that there is room for the records, and that they stay valid if a trial is rolled back.
pub(super) fn check(context: &TenantContext, records: &[TenantRecord]) -> Result<(), TenantError> {
    let view = &context.view;
    let new = records.iter().filter(|record| view.tenants.get(&record.id).is_none()).count();
    TenantCapacity::MAX.check(view.tenants.count(), new)?;

    check_rollback(context, records)
}

/// Rejects records that use a plan or a quota that only the revision on trial has.
fn check_rollback(context: &TenantContext, records: &[TenantRecord]) -> Result<(), TenantError> {
    let view = &context.view;
    let Some(trial) = view.trial else { return Ok(()) };
    let error = || TenantError::DependsOnTrial(trial.since.0);
    let previous = revisions::find(view, Some(trial.back_to.0)).and_then(revisions::parse);
    let previous = previous.map_err(|_| error())?.document;

    let mut plans = records.iter().filter_map(|record| record.plan.as_ref());
    if plans.any(|plan| previous.plan_by_original_name(plan).is_none()) {
        return Err(error());
    }

    for quota in context.quotas() {
        // Limits follow the rollback of a rename.
        let renamed = previous.quotas.iter().find(|old| limit_id(old) == limit_id(quota));
        let old = renamed.or_else(|| previous.quota(quota.name.as_str()));

        for limit in records.iter().filter_map(|record| record.limit(&quota.name)) {
            let applies_after_rollback = old.is_some_and(|old| can_override(old, limit));
            if can_override(quota, limit) && !applies_after_rollback {
                return Err(error());
            }
        }
    }
    Ok(())
}
