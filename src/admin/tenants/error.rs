//! Why a request about tenants is rejected before anything is proposed.

use api::tenants::BadChangeTime;
use axum::http::StatusCode;
use config::ids::{BadName, QuotaName, TenantId};
use state::tenants::{PeriodClosure, Suspension, TenantsError};

use crate::rejection::AdminRejection;

#[derive(Debug, thiserror::Error)]
pub(super) enum TenantError {
    #[error("There is no gateway configuration yet. Apply one with the quotas and plans first.")]
    NoConfiguration,
    #[error(
        "The tenants use plans or quotas that exist only in revision {0}, which is on trial. Confirm it \
         first, because a rollback would remove them."
    )]
    DependsOnTrial(u64),
    #[error(transparent)]
    Rejected(#[from] TenantsError),
    #[error(
        "Tenant \"{0}\" has no record. `quorumgate tenant list` shows all records. API keys and tokens work \
         without one; to stop them, use `quorumgate tenant suspend`."
    )]
    NotFound(TenantId),
    #[error(
        "Tenant \"{0}\" has no scheduled change. Check with `quorumgate tenant show` whether it was already \
         applied."
    )]
    NotScheduled(TenantId),
    #[error(
        "Specify `plan`, `limits` or `billing_anchor` for tenant \"{0}\". A tenant with the default limits \
         needs no record: it exists once a key or token names it."
    )]
    EmptyPatch(TenantId),
    #[error("Quota \"{0}\" is not in the gateway configuration.")]
    UnknownQuota(QuotaName),
    #[error("{diagnostics}")]
    Invalid { diagnostics: String },
    #[error(transparent)]
    Json(#[from] serde_json::Error),
    #[error(transparent)]
    Name(#[from] BadName),
    #[error("The reason must be one line of at most {} bytes.", Suspension::REASON_BYTES_MAX)]
    BadReason,
    #[error(transparent)]
    Time(#[from] BadChangeTime),
    #[error(
        "A change can only be scheduled for a later minute than the cluster's current one, which is {now}."
    )]
    NotInFuture { now: String },
    #[error(
        "A change cannot be scheduled, because the cluster has no calendar. It keeps one once a quota has a \
         `period`."
    )]
    NoCalendar,
    #[error(
        "The cluster's calendar has not started yet. Try again, or check the clocks with `quorumgate cluster \
         calendar`."
    )]
    CalendarPending,
    #[error(
        "No quota that is keyed by tenant has a period that ends. Schedule the change for a time instead."
    )]
    NoPeriod,
    #[error("Quota \"{0}\" is not keyed by tenant, or has no period that ends.")]
    NoPeriodIn(QuotaName),
    #[error(
        "Tenant \"{tenant}\" already has a change scheduled for another time: {change} at {at}. To add to it, use \
         `--at {at}`. To move it, repeat its settings with the new time. To cancel it, run `quorumgate tenant \
         unschedule`."
    )]
    OtherSchedule { tenant: TenantId, change: String, at: String },
    #[error("A quota's period can only be selected for a change at `period-end`.")]
    UnusedPeriod,
    #[error(
        "No monthly or yearly quota is keyed by tenant. To close the period of another quota, name it with \
         `--quota`."
    )]
    NoBillingPeriod,
    #[error("The ID must have 1 to {} bytes.", PeriodClosure::ID_BYTES_MAX)]
    BadClosureId,
    #[error(
        "The period was closed, but this node has not applied that yet. Repeat the request to see the result."
    )]
    ClosureNotVisible,
}

impl From<TenantError> for AdminRejection {
    fn from(error: TenantError) -> Self {
        let status = match error {
            TenantError::NotFound(_) | TenantError::NotScheduled(_) => StatusCode::NOT_FOUND,
            TenantError::NoConfiguration
            | TenantError::DependsOnTrial(_)
            | TenantError::Rejected(_)
            | TenantError::NotInFuture { .. }
            | TenantError::OtherSchedule { .. }
            | TenantError::NoCalendar
            | TenantError::NoBillingPeriod
            | TenantError::NoPeriod => StatusCode::CONFLICT,
            TenantError::Time(_) | TenantError::UnusedPeriod => StatusCode::BAD_REQUEST,
            TenantError::ClosureNotVisible => StatusCode::GATEWAY_TIMEOUT,
            TenantError::CalendarPending => StatusCode::SERVICE_UNAVAILABLE,
            _ => StatusCode::UNPROCESSABLE_ENTITY,
        };
        Self::new(status, error)
    }
}
