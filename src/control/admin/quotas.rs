//! `/v1/quotas`: grants and resets.

mod key;

use std::sync::Arc;

use api::usage::{GrantRequest, QuotaAdjusted, ResetRequest, UsageKey};
use axum::Json;
use axum::extract::{Path, State};
use axum::http::StatusCode;
use config::amount::{BadAmount, Unit};
use config::ids::QuotaName;
use config::quota::QuotaKind;
use quota::named_key::KeyError;
use state::accounts::{self, AdjustError, Adjustment, AdjustmentKind};

use super::AdminState;
use super::extract::JsonBody;
use super::rejection::AdminRejection;

const ID_CHARS_MAX: usize = 128;

#[derive(Debug, thiserror::Error)]
pub(super) enum QuotaError {
    #[error("Quota \"{0}\" does not exist. `quorumgate show` prints the configured quotas.")]
    Unknown(QuotaName),
    #[error(
        "Quota \"{quota}\" is a {kind}. Only a quota with a `period` has grants and resets. To change a tenant's limit, use \
         `quorumgate tenant set`."
    )]
    NoPeriod { quota: QuotaName, kind: &'static str },
    #[error("The ID must consist of 1 to {ID_CHARS_MAX} printable ASCII characters, without spaces.")]
    Id,
    #[error("Cannot grant {amount:?} {unit}: {cause}.")]
    Amount { amount: String, unit: Unit, cause: BadAmount },
    #[error("The amount must be greater than 0.")]
    Zero,
    #[error(transparent)]
    Key(#[from] KeyError),
    #[error(transparent)]
    Rejected(#[from] AdjustError),
}

impl From<QuotaError> for AdminRejection {
    fn from(error: QuotaError) -> Self {
        let status = match error {
            QuotaError::Unknown(_) | QuotaError::Rejected(AdjustError::UnknownQuota) => StatusCode::NOT_FOUND,
            QuotaError::Rejected(AdjustError::NoCalendar) => StatusCode::SERVICE_UNAVAILABLE,
            QuotaError::Rejected(
                AdjustError::Conflict | AdjustError::TooManyIds | AdjustError::TooManyAccounts,
            ) => StatusCode::CONFLICT,
            _ => StatusCode::UNPROCESSABLE_ENTITY,
        };
        Self::new(status, error)
    }
}

pub async fn grant(
    State(admin): State<Arc<AdminState>>,
    Path(quota): Path<String>,
    JsonBody(request): JsonBody<GrantRequest>,
) -> Result<Json<QuotaAdjusted>, AdminRejection> {
    let quota = QuotaName::parse(&quota)?;
    let adjustment = prepare(&admin, quota, &request.id, &request.key, Some(&request.amount))?;
    commit(&admin, adjustment).await
}

pub async fn reset(
    State(admin): State<Arc<AdminState>>,
    Path(quota): Path<String>,
    JsonBody(request): JsonBody<ResetRequest>,
) -> Result<Json<QuotaAdjusted>, AdminRejection> {
    let quota = QuotaName::parse(&quota)?;
    let id = request.id.unwrap_or_else(|| {
        let mut random = [0; 16];
        admin.world.rng.fill(&mut random);
        format!("reset-{:032x}", u128::from_le_bytes(random))
    });
    let adjustment = prepare(&admin, quota, &id, &request.key, None)?;
    commit(&admin, adjustment).await
}

/// Validates a grant or, without an `amount`, a reset.
fn prepare(
    admin: &AdminState,
    name: QuotaName,
    id: &str,
    key: &UsageKey,
    amount: Option<&str>,
) -> Result<Adjustment, QuotaError> {
    let view = admin.replica.view();
    let configuration = view.configuration.clone().unwrap_or_default();
    let quota = configuration.quotas.iter().find(|quota| quota.name == name);
    let Some((quota, secret)) = quota.zip(view.secret.as_deref()) else {
        return Err(QuotaError::Unknown(name));
    };
    match quota.kind() {
        QuotaKind::Rate => return Err(QuotaError::NoPeriod { quota: name, kind: "rate limit" }),
        QuotaKind::Concurrency => {
            return Err(QuotaError::NoPeriod { quota: name, kind: "concurrency limit" });
        }
        QuotaKind::Calendar(_) => {}
    }
    if !(1..=ID_CHARS_MAX).contains(&id.len()) || !id.bytes().all(|byte| byte.is_ascii_graphic()) {
        return Err(QuotaError::Id);
    }
    let kind = match amount.map(|amount| (amount, quota.unit.parse_scaled(amount))) {
        None => AdjustmentKind::Reset,
        Some((_, Ok(0))) => return Err(QuotaError::Zero),
        Some((_, Ok(scaled))) => AdjustmentKind::Grant(scaled),
        Some((amount, Err(cause))) => {
            return Err(QuotaError::Amount { amount: amount.to_owned(), unit: quota.unit, cause });
        }
    };
    let (key, label) = key::resolve(&configuration, secret, quota, key)?;
    Ok(Adjustment { id: id.into(), key, label, kind })
}

async fn commit(admin: &AdminState, adjustment: Adjustment) -> Result<Json<QuotaAdjusted>, AdminRejection> {
    let Adjustment { id, key, label, .. } = adjustment.clone();
    let if_unknown = format!("It is safe to repeat the request with the ID {id}.");
    let response = admin.replica.adjust_account(adjustment).await;
    let response = response.map_err(|error| AdminRejection::proposal(&error, &if_unknown))?;
    let adjusted = response.result.map_err(QuotaError::from)?;
    // The quota was known a moment ago, and is kept for as long as its accounts.
    let row = admin.monitor.accounts().current_usage(key);
    let row = row.ok_or_else(|| AdminRejection::new(StatusCode::GATEWAY_TIMEOUT, &if_unknown))?;
    Ok(Json(QuotaAdjusted {
        id: id.to_string(),
        repeated: adjusted.is_repeat,
        amount: row.quota.unit.unscale(adjusted.amount).to_string(),
        usage: (&accounts::UsageRow { label, ..row }).into(),
        unconfirmed: response.unconfirmed,
    }))
}
