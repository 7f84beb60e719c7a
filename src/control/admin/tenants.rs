//! `/v1/tenants`: tenant records, which assign a plan, per-tenant limits or a billing anchor.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use api::monitoring::QuotaLimit;
use api::tenants::{
    TenantDeleted, TenantDetails, TenantList, TenantPatch, TenantPrecondition, TenantQuery, TenantSettings,
    TenantsSet, TenantsYaml,
};
use axum::Json;
use axum::extract::{Path, Query, State};
use config::gateway::GatewayConfiguration;
use config::ids::{PlanName, QuotaName, TenantId};
use config::quota::{KeyPart, Tenant};
use state::tenants::{TenantRecord, TenantUpdate, TenantsChange};
use state::view::View;

use super::AdminState;
use super::extract::JsonBody;
use super::offload::Lane;
use super::rejection::AdminRejection;
use crate::revisions;

/// The most tenants that [`overridden_by_records`] returns.
const OVERRIDDEN_MAX: usize = 20;

#[derive(Debug, thiserror::Error)]
enum TenantError {
    #[error("There is no gateway configuration yet. Apply one with the quotas and plans first.")]
    NoConfiguration,
    #[error(
        "The tenants use plans or quotas that exist only in revision {0}, which is on trial. Confirm it first, because a rollback would \
         remove them."
    )]
    DependsOnTrial(u64),
    #[error("Tenant \"{0}\" has no record. `quorumgate tenant list` shows all records.")]
    NotFound(String),
    #[error("Specify `plan`, `limits` or `billing_anchor`.")]
    EmptyPatch,
    #[error("Quota \"{0}\" is not in the gateway configuration.")]
    UnknownQuota(QuotaName),
}

/// A new configuration lacks a plan that tenant records refer to.
#[derive(Debug, thiserror::Error)]
#[error(
    "Plan \"{plan}\" cannot be removed, because it is used by {tenants} tenant record(s). Move them to another plan first; \
     `quorumgate tenant list --plan {plan}` shows them."
)]
pub struct PlanInUse {
    plan: PlanName,
    tenants: usize,
}

/// Creates or replaces records. The body is the `tenants` section of a gateway configuration.
pub async fn set(
    State(admin): State<Arc<AdminState>>,
    body: String,
) -> Result<Json<TenantsSet>, AdminRejection> {
    let view = admin.replica.view();
    let (count, changes) = admin.offload.run(Lane::Configuration, move || parse_import(&view, &body)).await?;
    let mut set = 0;
    let mut unconfirmed = BTreeSet::new();
    for change in changes {
        let applied = admin.replica.change_tenants(change).await.map_err(|error| {
            AdminRejection::proposal(
                &error,
                &format!("At least {set} tenants were set. It is safe to repeat the request."),
            )
        })?;
        unconfirmed.extend(applied.unconfirmed);
        set = count.min(set + TenantsChange::TENANTS_MAX);
    }
    Ok(Json(TenantsSet { set, unconfirmed: unconfirmed.into_iter().collect() }))
}

pub async fn update(
    State(admin): State<Arc<AdminState>>,
    Path(tenant): Path<String>,
    Query(TenantPrecondition { expected }): Query<TenantPrecondition>,
    JsonBody(patch): JsonBody<TenantPatch>,
) -> Result<Json<TenantsSet>, AdminRejection> {
    let id = TenantId::parse(&tenant)?;
    let view = admin.replica.view();
    let update =
        admin.offload.run(Lane::Configuration, move || parse_patch(&view, &id, &patch, expected)).await?;
    let applied = admin.replica.update_tenant(update).await.map_err(|error| {
        AdminRejection::proposal(&error, "Check the result with `quorumgate tenant show`.")
    })?;
    Ok(Json(TenantsSet { set: 1, unconfirmed: applied.unconfirmed }))
}

fn parse_patch(
    view: &View,
    id: &TenantId,
    patch: &TenantPatch,
    expected: Option<String>,
) -> Result<TenantUpdate, AdminRejection> {
    let set = parse_records(view, &patch.to_import(id.as_str()).0)?.pop();
    let set = set.filter(|_| *patch != TenantPatch::default());
    let removed = patch.limits.iter().filter(|(_, limit)| limit.is_null());
    let update = TenantUpdate {
        set: set.ok_or_else(|| AdminRejection::invalid(TenantError::EmptyPatch))?,
        removes_plan: patch.plan == Some(None),
        removes_billing_anchor: patch.billing_anchor == Some(None),
        removed_limits: removed.map(|(quota, _)| QuotaName::parse(quota)).collect::<Result<_, _>>()?,
        expected,
    };
    let document = view.configuration.clone().unwrap_or_default();
    if let Some(quota) = update.removed_limits.iter().find(|quota| document.quota(quota.as_str()).is_none()) {
        return Err(AdminRejection::invalid(TenantError::UnknownQuota(quota.clone())));
    }
    // A first record also takes over the settings of the tenant's entry in the configuration.
    let merged = settings(&update.merge(&view.tenants, &document));
    check_trial(view, &TenantsYaml::of_one(id.as_str(), &merged).0)?;
    Ok(update)
}

fn parse_records(view: &View, body: &str) -> Result<Vec<TenantRecord>, AdminRejection> {
    let document =
        view.configuration.as_ref().ok_or_else(|| AdminRejection::conflict(TenantError::NoConfiguration))?;
    let checked = config::tenants::parse(body, document).map_err(|errors| {
        AdminRejection::invalid(config::diagnostic::render_body("tenants", body, &errors))
    })?;
    Ok(checked.value.into_iter().map(TenantRecord::from).collect())
}

/// Checks that the records in `body` stay valid if a trial is rolled back.
fn check_trial(view: &View, body: &str) -> Result<(), AdminRejection> {
    if let Some(trial) = view.trial {
        let previous = revisions::find(view, Some(trial.back_to.0)).and_then(revisions::parse);
        if !previous.is_ok_and(|previous| config::tenants::parse(body, &previous.document).is_ok()) {
            return Err(AdminRejection::conflict(TenantError::DependsOnTrial(trial.since.0)));
        }
    }
    Ok(())
}

/// The number of records in an import, and the log entries that set them.
fn parse_import(view: &View, body: &str) -> Result<(usize, Vec<TenantsChange>), AdminRejection> {
    let records = parse_records(view, body)?;
    check_trial(view, body)?;
    let count = records.len();
    let secret = view.secret.as_deref().copied().unwrap_or_default();
    Ok((count, Vec::from_iter(TenantsChange::in_parts(records, &secret))))
}

/// Afterwards, the gateway configuration determines the tenant's limits.
pub async fn delete(
    State(admin): State<Arc<AdminState>>,
    Path(tenant): Path<String>,
) -> Result<Json<TenantDeleted>, AdminRejection> {
    let id = TenantId::parse(&tenant)?;
    // The deletion is proposed regardless, because this node's view may lag.
    let existed = admin.replica.view().tenants.get(&id).is_some();
    let applied = admin.replica.change_tenants(TenantsChange::Remove(vec![id])).await;
    let applied = applied.map_err(|error| {
        AdminRejection::proposal(&error, "Check the result with `quorumgate tenant list`.")
    })?;
    if !existed {
        return Err(AdminRejection::not_found(TenantError::NotFound(tenant)));
    }
    Ok(Json(TenantDeleted { tenant, unconfirmed: applied.unconfirmed }))
}

pub async fn list(
    State(admin): State<Arc<AdminState>>,
    Query(query): Query<TenantQuery>,
) -> Json<TenantList> {
    let tenants = admin.replica.view().tenants.clone();
    let matches = |record: &&Arc<TenantRecord>| {
        query.plan.as_ref().is_none_or(|plan| record.plan.as_ref() == Some(plan))
            && query.after.as_ref().is_none_or(|after| record.id > *after)
    };
    let mut page: Vec<&Arc<TenantRecord>> = tenants.all().filter(matches).collect();
    let page_size = query.limit.unwrap_or_default().get();
    let is_more = page.len() > page_size;
    if is_more {
        page.select_nth_unstable_by(page_size, |a, b| a.id.cmp(&b.id));
        page.truncate(page_size);
    }
    Json(TenantList {
        tenants: page.into_iter().map(|record| (record.id.to_string(), settings(record))).collect(),
        count: tenants.count(),
        is_more,
    })
}

fn settings(record: &TenantRecord) -> TenantSettings {
    TenantSettings {
        plan: record.plan.as_ref().map(ToString::to_string),
        limits: record.all_limits().map(|(quota, limit)| (quota.to_string(), limit.into())).collect(),
        billing_anchor: record.billing_anchor.map(|anchor| anchor.to_string()),
    }
}

pub async fn get(
    State(admin): State<Arc<AdminState>>,
    Path(tenant): Path<String>,
) -> Result<Json<TenantDetails>, AdminRejection> {
    let id = TenantId::parse(&tenant)?;
    let view = admin.replica.view();
    let document = view.configuration.clone().unwrap_or_default();
    let configured = document.tenant(&id).cloned();
    Ok(Json(TenantDetails {
        tenant,
        version: view.tenants.version(&document, &id),
        record: view.tenants.get(&id).map(|record| settings(record)),
        configured: configured.map(|tenant| settings(&TenantRecord::from(tenant))),
        effective: effective_limits(&view, &id),
        view_age_ms: admin.quorum().confirmed.map(|age| age.as_millis() as u64),
    }))
}

/// The tenant's limit for each quota that is keyed by tenant.
fn effective_limits(view: &View, id: &TenantId) -> BTreeMap<String, QuotaLimit> {
    let Some(document) = &view.configuration else { return BTreeMap::new() };
    let tenant = view.tenants.effective(document, id);
    let by_tenant = document.quotas.iter().filter(|quota| quota.key.contains(&KeyPart::Tenant));
    by_tenant.map(|quota| (quota.name.to_string(), tenant.limit(quota).into())).collect()
}

/// Tenants whose entry `document` changes without effect, because they have a record.
pub fn overridden_by_records(view: &View, document: &GatewayConfiguration) -> Vec<String> {
    let active = view.configuration.clone().unwrap_or_default();
    let has_changed = |tenant: &&Tenant| {
        let index = active.tenants.binary_search_by(|known| known.id.cmp(&tenant.id));
        index.map(|index| &active.tenants[index]) != Ok(*tenant)
    };
    let recorded = document.tenants.iter().filter(|tenant| view.tenants.get(&tenant.id).is_some());
    recorded.filter(has_changed).map(|tenant| tenant.id.to_string()).take(OVERRIDDEN_MAX).collect()
}

/// Checks that `document` has every plan that a tenant record refers to.
pub fn check_plans(view: &View, document: &GatewayConfiguration) -> Result<(), PlanInUse> {
    let plans: BTreeSet<&PlanName> = document.plans.iter().map(|plan| &plan.name).collect();
    let mut missing: BTreeMap<&PlanName, usize> = BTreeMap::new();
    for plan in view.tenants.all().filter_map(|record| record.plan.as_ref()) {
        if !plans.contains(plan) {
            *missing.entry(plan).or_default() += 1;
        }
    }
    match missing.pop_first() {
        Some((plan, tenants)) => Err(PlanInUse { plan: plan.clone(), tenants }),
        None => Ok(()),
    }
}
