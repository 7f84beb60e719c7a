//! `/v1/tenants`: tenant records, suspensions and scheduled changes.
//!
//! A handler prepares a change against a [`TenantContext`], which validates it and finds its side effects
//! without I/O. Unless the request is a dry run, the handler then proposes the change.

mod closure;
mod context;
mod error;
mod impact;
mod prepare;
mod read;
mod references;
mod removal;
mod schedule;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::sync::Arc;

use api::tenants::{
    ClosePeriod, DataLossQuery, DryRunQuery, PeriodsClosed, TenantDeleted, TenantPatch, TenantPatches,
    TenantStatusChanged, TenantSuspension, TenantUpdateQuery, TenantsSet, TenantsUpdateQuery,
};
use axum::Json;
use axum::extract::{Path, Query, State};
use config::ids::TenantId;
use state::tenants::{Suspension, TenantsChange};

use self::context::TenantContext;
use self::error::TenantError;
use self::prepare::PreparedImport;
pub use self::read::{get, list};
pub use self::references::{PlanInUse, check_plans, overridden_by_records};
use super::extract::JsonBody;
use super::offload::Lane;
use super::rejection::AdminRejection;
use super::usage::latest_accounts;
use super::{AdminState, data_loss};

/// Creates or replaces records. The body is the `tenants` section of a gateway configuration.
pub async fn set(
    State(admin): State<Arc<AdminState>>,
    Query(query): Query<DataLossQuery>,
    body: String,
) -> Result<Json<TenantsSet>, AdminRejection> {
    let body = config::encoding::decode(body.as_bytes()).map_err(AdminRejection::invalid)?;
    let import = offload(&admin, move |context| prepare::replace(context, &body)).await?;
    commit_import(&admin, import, query).await
}

pub async fn update_many(
    State(admin): State<Arc<AdminState>>,
    Query(query): Query<TenantsUpdateQuery>,
    body: String,
) -> Result<Json<TenantsSet>, AdminRejection> {
    let prepare = move |context: &TenantContext| {
        let patches: TenantPatches = serde_json::from_str(&body)?;
        if query.replace {
            prepare::replace(context, &serde_json::to_string(&patches)?)
        } else {
            prepare::merge(context, &patches)
        }
    };
    let import = offload(&admin, prepare).await?;
    commit_import(
        &admin,
        import,
        DataLossQuery { allow_data_loss: query.allow_data_loss, dry_run: query.dry_run },
    )
    .await
}

pub async fn update(
    State(admin): State<Arc<AdminState>>,
    Path(tenant): Path<String>,
    Query(query): Query<TenantUpdateQuery>,
    JsonBody(patch): JsonBody<TenantPatch>,
) -> Result<Json<TenantsSet>, AdminRejection> {
    TenantId::parse(&tenant)?;
    let is_dry_run = query.dry_run;
    let is_scheduled = query.at.is_some();
    let (change, mut response) =
        offload(&admin, move |context| prepare::update(context, &tenant, patch, query)).await?;

    if !is_dry_run {
        response.unconfirmed = commit(&admin, change).await?;
        response.set = if is_scheduled { 0 } else { 1 };
    }
    Ok(Json(response))
}

/// Afterwards, the gateway configuration determines the tenant's limits.
pub async fn delete(
    State(admin): State<Arc<AdminState>>,
    Path(tenant): Path<String>,
    Query(query): Query<DataLossQuery>,
) -> Result<Json<TenantDeleted>, AdminRejection> {
    let id = TenantId::parse(&tenant)?;
    let change = TenantsChange::Remove(vec![id.clone()]);
    let now = admin.world.clock.wall();
    let prepare = move |context: &TenantContext| match removal::prepare(context, &id, now) {
        // The deletion is proposed regardless, because this node's view may lag.
        Err(error @ TenantError::NotFound(_)) => Ok(Err(error)),
        result => result.map(Ok),
    };
    let mut prepared = offload(&admin, prepare).await?;
    if let Ok((_, loss)) = &mut prepared {
        data_loss::check(loss.take(), query.allow_data_loss)?;
    }

    let unconfirmed = if query.dry_run { Vec::new() } else { commit(&admin, change).await? };
    let (report, _) = prepared?;
    Ok(Json(TenantDeleted { tenant, warnings: report.warnings, unconfirmed, ..Default::default() }))
}

pub async fn close_period(
    State(admin): State<Arc<AdminState>>,
    Path(tenant): Path<String>,
    Query(query): Query<DryRunQuery>,
    JsonBody(request): JsonBody<ClosePeriod>,
) -> Result<Json<PeriodsClosed>, AdminRejection> {
    admin.require_cluster()?;

    let id = TenantId::parse(&tenant)?;
    let (closure, mut response) =
        offload(&admin, move |context| closure::prepare(context, id, request)).await?;
    if query.dry_run {
        return Ok(Json(response));
    }

    // A repetition is proposed too, because the first request may not have reached every node yet.
    let closure = Arc::new(closure);
    let applied = admin.replica.change_tenants(TenantsChange::ClosePeriod(Arc::clone(&closure))).await;
    let applied =
        applied.map_err(|error| AdminRejection::proposal(&error, "It is safe to repeat the request."))?;
    response.unconfirmed = applied.unconfirmed;

    // The calendar may have advanced since the request was prepared.
    let (accounts, _) = latest_accounts(&admin).await;
    response.closed =
        closure::already_closed(&TenantContext { accounts, ..TenantContext::of(&admin) }, &closure)?;
    if response.closed.is_empty() {
        return Err(TenantError::ClosureNotVisible.into());
    }
    Ok(Json(response))
}

pub async fn suspend(
    State(admin): State<Arc<AdminState>>,
    Path(tenant): Path<String>,
    JsonBody(request): JsonBody<TenantSuspension>,
) -> Result<Json<TenantStatusChanged>, AdminRejection> {
    let id = TenantId::parse(&tenant)?;

    // Omitting the reason keeps the current one, and an empty reason clears it.
    let reason = match request.reason.as_deref().map(str::trim) {
        None => admin.replica.view().tenants.suspension(&id).and_then(|current| current.reason.clone()),
        Some("") => None,
        Some(reason) if reason.len() > Suspension::REASON_BYTES_MAX || reason.contains(char::is_control) => {
            return Err(TenantError::BadReason.into());
        }
        Some(reason) => Some(reason.into()),
    };

    // A repetition is proposed too, because the first request may not have reached every node yet.
    let suspension = Suspension { reason };
    let unchanged = admin.replica.view().tenants.suspension(&id) == Some(&suspension);
    let warnings = Vec::from_iter(unchanged.then(|| format!("Tenant \"{id}\" was already suspended.")));
    let unconfirmed = commit(&admin, TenantsChange::Suspend(id, suspension)).await?;
    Ok(Json(TenantStatusChanged { tenant, unchanged, warnings, unconfirmed, ..Default::default() }))
}

pub async fn resume(
    State(admin): State<Arc<AdminState>>,
    Path(tenant): Path<String>,
) -> Result<Json<TenantStatusChanged>, AdminRejection> {
    let id = TenantId::parse(&tenant)?;
    let mut warnings = Vec::new();
    let unchanged = admin.replica.view().tenants.suspension(&id).is_none();
    if unchanged {
        warnings.push(format!(
            "Tenant \"{id}\" was not suspended. `quorumgate tenant list` shows the suspended tenants."
        ));
    }
    let unconfirmed = commit(&admin, TenantsChange::Resume(id)).await?;
    Ok(Json(TenantStatusChanged { tenant, unchanged, warnings, unconfirmed, ..Default::default() }))
}

pub async fn unschedule(
    State(admin): State<Arc<AdminState>>,
    Path(tenant): Path<String>,
) -> Result<Json<TenantStatusChanged>, AdminRejection> {
    let id = TenantId::parse(&tenant)?;
    let before = admin.replica.view().tenants.clone();

    // The cancellation is proposed regardless, because this node's view may lag.
    let unconfirmed = commit(&admin, TenantsChange::Unschedule(id.clone())).await?;
    if before.scheduled(&id).is_none() {
        return Err(TenantError::NotScheduled(id).into());
    }
    let mut warnings = Vec::new();
    if admin.replica.view().tenants.renamed(&id) != before.renamed(&id) {
        warnings.push(format!(
            "The settings of tenant \"{id}\" have just changed, so the cancellation may have been too late. \
             Check them with `quorumgate tenant show`."
        ));
    }
    Ok(Json(TenantStatusChanged { tenant, warnings, unconfirmed, ..Default::default() }))
}

/// Runs `work` on a blocking thread, because it may parse 4 MiB or visit all accounts.
async fn offload<T: Send + 'static>(
    admin: &Arc<AdminState>,
    work: impl FnOnce(&TenantContext) -> Result<T, TenantError> + Send + 'static,
) -> Result<T, AdminRejection> {
    let state = Arc::clone(admin);
    admin.offload.run(Lane::Configuration, move || Ok(work(&TenantContext::of(&state))?)).await
}

/// Returns the nodes that did not acknowledge the change.
async fn commit(admin: &AdminState, change: TenantsChange) -> Result<Vec<String>, AdminRejection> {
    let applied = admin.replica.change_tenants(change).await;
    let if_unknown = "Check the result with `quorumgate tenant show`.";
    Ok(applied.map_err(|error| AdminRejection::proposal(&error, if_unknown))?.unconfirmed)
}

/// Proposes the parts of an import one by one. If a part fails, the earlier parts stay applied.
async fn commit_import(
    admin: &AdminState,
    PreparedImport { changes, report, loss }: PreparedImport,
    query: DataLossQuery,
) -> Result<Json<TenantsSet>, AdminRejection> {
    data_loss::check(loss, query.allow_data_loss)?;
    if query.dry_run {
        return Ok(Json(report));
    }

    let mut set = 0;
    let mut unconfirmed = BTreeSet::new();
    for change in changes {
        let count = change.ids().len();
        let applied = admin.replica.change_tenants(change).await.map_err(|error| {
            let mut rejection = AdminRejection::proposal(&error, "It is safe to repeat the request.");
            // A repeated request would no longer report what these tenants have lost.
            if set > 0 {
                let warnings: String = report.warnings.iter().map(|warning| format!(" {warning}")).collect();
                rejection.detail += &format!(" At least {set} tenants were set.{warnings}");
            }
            rejection
        })?;
        unconfirmed.extend(applied.unconfirmed);
        set += count;
    }

    Ok(Json(TenantsSet { set, unconfirmed: unconfirmed.into_iter().collect(), ..report }))
}
