//! Lists tenants, and shows one.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::Arc;

use api::tenants::{TenantDetails, TenantList, TenantQuery, TenantStatus, TenantSuspension};
use axum::Json;
use axum::extract::{Path, Query, State};
use axum::http::Uri;
use config::ids::{PlanName, TenantId};
use state::tenants::{TenantCapacity, TenantRecord, TenantReferences};

use super::context::TenantContext;
use crate::AdminState;
use crate::extract::reject_misspelled_filters;
use crate::rejection::AdminRejection;

pub async fn list(
    State(admin): State<Arc<AdminState>>,
    Query(query): Query<TenantQuery>,
    uri: Uri,
) -> Result<Json<TenantList>, AdminRejection> {
    reject_misspelled_filters(&uri, &["plan"])?;
    Ok(Json(page(&TenantContext::of(&admin), &query)))
}

pub async fn get(
    State(admin): State<Arc<AdminState>>,
    Path(tenant): Path<String>,
) -> Result<Json<TenantDetails>, AdminRejection> {
    let id = TenantId::parse(&tenant)?;
    let context = TenantContext::of(&admin);
    let settings = context.settings(&id);
    let effective =
        context.quotas().map(|quota| (quota.name.to_string(), context.limit(&settings, quota).into()));

    Ok(Json(TenantDetails {
        tenant,
        version: context.view.tenants.version(&context.document, &id),
        record: context.shown_record(&id),
        configured: context.document.tenant(&id).map(|entry| (&TenantRecord::from(entry.clone())).into()),
        effective: effective.collect(),
        status: status(&context, &id),
        view_age_ms: admin.quorum().confirmed.map(|age| age.as_millis() as u64),
        ..TenantDetails::default()
    }))
}

pub(super) fn page(context: &TenantContext, query: &TenantQuery) -> TenantList {
    let page_size = query.limit.unwrap_or_default().get();
    let ids = matching_ids(context, query, page_size + 1);
    let is_more = ids.len() > page_size;

    let tenants = &context.view.tenants;
    let mut records = BTreeMap::new();
    let mut statuses = BTreeMap::new();
    for id in ids.into_iter().take(page_size) {
        if let Some(record) = context.shown_record(id) {
            records.insert(id.to_string(), record);
        }
        if query.statuses {
            let status = status(context, id);
            if status != TenantStatus::default() {
                statuses.insert(id.to_string(), status);
            }
        }
    }

    let capacity = TenantCapacity::MAX.0;
    TenantList { tenants: records, count: tenants.count(), capacity, is_more, statuses }
}

/// The first `len_max` tenants that match the query and follow its cursor. It may return further ones.
fn matching_ids<'c>(
    context: &'c TenantContext,
    query: &TenantQuery,
    len_max: usize,
) -> BTreeSet<&'c TenantId> {
    let tenants = &context.view.tenants;
    let start = || query.after.clone().map_or(Bound::Unbounded, Bound::Excluded);
    let on_plan_in = |references: &'c TenantReferences, plan: &PlanName| {
        references.by_plan.ids_from(context.document.original_plan_name(plan), start()).take(len_max)
    };
    let mut ids: BTreeSet<&TenantId> = match &query.plan {
        Some(plan) => on_plan_in(tenants.record_references(), plan).collect(),
        None => tenants.ids_from(start()).take(len_max).collect(),
    };
    if !query.statuses {
        return ids;
    }

    // A tenant can be suspended, or have a scheduled change, without having a record.
    let Some(plan) = &query.plan else {
        ids.extend(tenants.status_ids_from(start()).take(len_max));
        return ids;
    };

    // Such a tenant has a plan only by its entry in the configuration. Entries after a full page of records
    // are left to the next page.
    let last = if ids.len() == len_max { ids.last().copied() } else { None };
    let entries = &context.document.tenants;
    let first = entries.partition_point(|entry| Some(&entry.id) <= query.after.as_ref());
    let in_page = entries[first..].iter().take_while(|entry| last.is_none_or(|last| entry.id < *last));
    let on_plan = in_page.filter(|entry| entry.plan.as_ref() == Some(plan)).map(|entry| &entry.id);
    let has_status = |id: &TenantId| tenants.suspension(id).is_some() || tenants.scheduled(id).is_some();
    ids.extend(on_plan.filter(|id| has_status(id) && tenants.get(id).is_none()).take(len_max));

    ids.extend(on_plan_in(tenants.scheduled_references(), plan));
    ids
}

pub(super) fn status(context: &TenantContext, id: &TenantId) -> TenantStatus {
    let tenants = &context.view.tenants;
    let record = tenants.renamed(id);
    let limits = record.iter().flat_map(|record| record.all_limits());
    let ignored = limits.filter(|(quota, limit)| context.is_ignored(quota, *limit));
    TenantStatus {
        suspended: tenants
            .suspension(id)
            .map(|suspension| TenantSuspension { reason: suspension.reason.as_deref().map(str::to_owned) }),
        scheduled: tenants.scheduled(id).map(|change| context.describe(change)),
        ignored_limits: ignored.map(|(quota, limit)| (quota.to_string(), limit.into())).collect(),
    }
}
