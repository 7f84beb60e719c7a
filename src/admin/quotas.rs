//! `/v1/quotas` and `/v1/grants`: grants, resets and voids.

mod amount;
mod key;
mod list;
mod trial;
mod warnings;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use api::operators::Role;
use api::usage::{Grant, GrantRequest, GrantVoided, QuotaAdjusted, ResetRequest, UsageKey, VoidRequest};
use axum::Json;
use axum::extract::{Path, State};
use axum::http::StatusCode;
use config::amount::{BadAmount, Unit};
use config::ids::QuotaName;
use config::period::PeriodKind;
use config::quota::{Quota, QuotaKind};
use quota::named_key::KeyError;
use state::accounts::{self, AccountId, Accounts, AdjustError, Adjustment, AdjustmentKind};
use state::ids::LimitId;
use state::key::limit_id;
use state::view::View;

pub use self::list::list;
use super::AdminState;
use super::access::{Principal, provisioner};
use super::data_loss::{self, Loss};
use super::extract::JsonBody;
use super::rejection::AdminRejection;
use super::usage::latest_accounts;

/// Longer than the interval of reports.
const LEASE_WAIT: Duration = Duration::from_secs(2);
const ID_CHARS_MAX: usize = 128;

#[derive(Debug, thiserror::Error)]
pub(super) enum QuotaError {
    #[error("Quota \"{0}\" does not exist. `quorumgate show` prints the configured quotas.")]
    Unknown(QuotaName),
    #[error(
        "Quota \"{quota}\" is a {kind}. Only a quota with a `period` has grants and resets. To change a \
         tenant's limit, use `quorumgate tenant set`."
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
            QuotaError::Unknown(_)
            | QuotaError::Rejected(AdjustError::UnknownQuota | AdjustError::UnknownGrant) => {
                StatusCode::NOT_FOUND
            }
            QuotaError::Rejected(AdjustError::NoCalendar) => StatusCode::SERVICE_UNAVAILABLE,
            QuotaError::Rejected(
                AdjustError::Conflict
                | AdjustError::TooManyIds
                | AdjustError::TooManyAccounts
                | AdjustError::Expired,
            ) => StatusCode::CONFLICT,
            _ => StatusCode::UNPROCESSABLE_ENTITY,
        };
        Self::new(status, error)
    }
}

pub async fn grant(
    State(admin): State<Arc<AdminState>>,
    Path(quota): Path<String>,
    principal: Principal,
    JsonBody(request): JsonBody<GrantRequest>,
) -> Result<Json<QuotaAdjusted>, AdminRejection> {
    let quota = QuotaName::parse(&quota)?;
    let adjustment = prepare(&admin, quota, &request.id, &request.key, Some(&request.amount))?;
    trial::check(&admin, adjustment.key.limit).await?;
    commit(&admin, &principal, adjustment).await
}

pub async fn reset(
    State(admin): State<Arc<AdminState>>,
    Path(quota): Path<String>,
    principal: Principal,
    JsonBody(request): JsonBody<ResetRequest>,
) -> Result<Json<QuotaAdjusted>, AdminRejection> {
    let quota = QuotaName::parse(&quota)?;
    let id = request.id.unwrap_or_else(|| {
        let mut random = [0; 16];
        admin.world.rng.fill(&mut random);
        format!("reset-{:032x}", u128::from_le_bytes(random))
    });
    let adjustment = prepare(&admin, quota.clone(), &id, &request.key, None)?;

    let is_credit = configured_quota(&admin.replica.view(), &quota)
        .is_some_and(|it| it.period == Some(PeriodKind::Never));
    data_loss::check(is_credit.then_some(Loss::ResetOfCredit(quota)), request.allow_data_loss)?;
    commit(&admin, &principal, adjustment).await
}

pub async fn void(
    State(admin): State<Arc<AdminState>>,
    Path(quota): Path<String>,
    principal: Principal,
    JsonBody(VoidRequest { id }): JsonBody<VoidRequest>,
) -> Result<Json<GrantVoided>, AdminRejection> {
    const IF_UNKNOWN: &str = "It is safe to repeat the request.";
    let (accounts, _) = latest_accounts(&admin).await;
    let quota = prepare_void(&admin.replica.view(), &accounts, &QuotaName::parse(&quota)?, &id)?;
    if principal.role == Role::Provisioner {
        let grant = accounts.grant(quota, &id).ok_or(QuotaError::Rejected(AdjustError::UnknownGrant))?;
        provisioner::check_account(&principal, &admin.replica.view().keyring, &grant.label)?;
    }

    // The timeout leaves the reservations of open requests. The response then says what the key keeps.
    let _ = tokio::time::timeout(LEASE_WAIT, recall_leases(&admin, quota, &id)).await;
    let response = admin.replica.void_grant(quota, id.as_str().into()).await;
    let response = response.map_err(|error| AdminRejection::proposal(&error, IF_UNKNOWN))?;
    let voided = response.result.map_err(QuotaError::from)?;

    let (accounts, _) = latest_accounts(&admin).await;
    let grant = accounts.grant(quota, &id).filter(|grant| grant.voided.is_some());
    let Some((grant, usage)) = grant.zip(accounts.usage_of(voided.account)) else {
        if accounts.has_ended(voided.account) {
            return Err(QuotaError::from(AdjustError::Expired).into());
        }
        // The void is committed, but this node's accounts do not show it yet.
        return Err(AdminRejection::new(StatusCode::GATEWAY_TIMEOUT, IF_UNKNOWN));
    };

    let mut warnings = Vec::from_iter(warnings::kept_after_void(&grant));
    warnings.extend(warnings::unreported_before_void(&admin.replica.view(), &accounts, &grant));

    let amount = |scaled| grant.quota.unit.unscale(scaled).to_string();
    Ok(Json(GrantVoided {
        id,
        repeated: voided.is_repeat,
        amount: amount(voided.amount),
        spent: amount(grant.amount.saturating_sub(voided.amount + grant.left)),
        grant: Grant::new(&grant, &accounts),
        usage: (&usage).into(),
        warnings,
        unconfirmed: response.unconfirmed,
    }))
}

/// Recalls the prefetch of the grant's account, and waits until no node has a lease on it. A void cannot revoke
/// leased amounts, and nodes return the leases of finished requests only with their next report.
async fn recall_leases(admin: &AdminState, quota: LimitId, id: &str) {
    let mut accounts = admin.replica.accounts();
    let Some(account) = leased_account(&accounts.borrow(), quota, id) else { return };

    // If the cluster cannot commit, the void fails too, and reports why.
    let _ = admin.replica.recall_prefetch(account).await;
    let _ = accounts.wait_for(|accounts| leased_account(accounts, quota, id).is_none()).await;
}

/// The account of a grant, if the grant can be voided and nodes have leases on the account.
fn leased_account(accounts: &Accounts, quota: LimitId, id: &str) -> Option<AccountId> {
    let grant = accounts.grant(quota, id)?;
    let is_voidable = grant.voided.is_none() && grant.left > 0;
    let is_leased = accounts.usage_of(grant.account)?.reserved > 0;
    if is_voidable && is_leased { Some(grant.account) } else { None }
}

/// The quota with this name, or else the one that was renamed from it.
pub(super) fn configured_quota<'a>(view: &'a View, name: &QuotaName) -> Option<&'a Quota> {
    let quotas = &view.configuration.as_ref()?.quotas;
    quotas.iter().find(|it| it.name == *name).or_else(|| quotas.iter().find(|it| it.original_name() == name))
}

/// The calendar quotas with recorded usage that `name` selects, or all of them. That includes removed ones
/// whose accounts are still kept.
pub(super) fn calendar_quotas(
    view: &View,
    accounts: &Accounts,
    name: Option<&QuotaName>,
) -> Result<BTreeMap<LimitId, Arc<Quota>>, QuotaError> {
    let quotas = accounts.quotas().filter(|(_, quota)| quota.records_usage());
    let mut quotas: BTreeMap<_, _> = quotas.map(|(id, quota)| (id, Arc::clone(quota))).collect();

    if let Some(name) = name {
        let configured = configured_quota(view, name).map(limit_id);
        quotas.retain(|id, quota| quota.name == *name || Some(*id) == configured);
        if quotas.is_empty() && configured.is_none() {
            return Err(QuotaError::Unknown(name.clone()));
        }
    }
    Ok(quotas)
}

fn check_id(id: &str) -> Result<(), QuotaError> {
    let is_valid = (1..=ID_CHARS_MAX).contains(&id.len()) && id.bytes().all(|byte| byte.is_ascii_graphic());
    if is_valid { Ok(()) } else { Err(QuotaError::Id) }
}

/// Validates a void, and finds the grant's quota. A removed quota can have the same name as a configured one.
fn prepare_void(view: &View, accounts: &Accounts, name: &QuotaName, id: &str) -> Result<LimitId, QuotaError> {
    check_id(id)?;
    let quotas = calendar_quotas(view, accounts, Some(name))?.into_keys();

    // Prefer the quota that has the grant, and then the configured one.
    let configured = configured_quota(view, name).map(limit_id);
    let quota = quotas.max_by_key(|quota| (accounts.grant(*quota, id).is_some(), Some(*quota) == configured));
    Ok(quota.ok_or(AdjustError::UnknownQuota)?)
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
    let quota = configured_quota(&view, &name);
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

    check_id(id)?;
    let kind = match amount {
        Some(amount) => AdjustmentKind::Grant(grant_amount(quota.unit, amount)?),
        None => AdjustmentKind::Reset,
    };
    let (key, label) = key::resolve(&configuration, secret, quota, key)?;
    Ok(Adjustment { id: id.into(), key, label, kind })
}

fn grant_amount(unit: Unit, text: &str) -> Result<u64, QuotaError> {
    match amount::parse(unit, text) {
        Ok(0) => Err(QuotaError::Zero),
        Ok(scaled) => Ok(scaled),
        Err(cause) => Err(QuotaError::Amount { amount: text.to_owned(), unit, cause }),
    }
}

/// Proposes a grant or a reset, and responds with the key's new usage.
async fn commit(
    admin: &AdminState,
    principal: &Principal,
    adjustment: Adjustment,
) -> Result<Json<QuotaAdjusted>, AdminRejection> {
    let Adjustment { id, key, label, .. } = adjustment.clone();
    provisioner::check_account(principal, &admin.replica.view().keyring, &label)?;

    let if_unknown = format!("It is safe to repeat the request with the ID {id}.");
    let before = admin.monitor.accounts().current_usage(key);
    let response = admin.replica.adjust_account(adjustment).await;
    let response = response.map_err(|error| AdminRejection::proposal(&error, &if_unknown))?;
    let adjusted = response.result.map_err(QuotaError::from)?;

    let accounts = admin.monitor.accounts();
    // The quota was known a moment ago, and is kept for as long as its accounts.
    let row = accounts.current_usage(key).map(|row| accounts::UsageRow { label, ..row });
    let row = row.ok_or_else(|| AdminRejection::new(StatusCode::GATEWAY_TIMEOUT, &if_unknown))?;

    let mut warnings = Vec::from_iter(warnings::used_id(&accounts, adjusted.account, &id));
    if !adjusted.is_repeat
        && let Some(grant) = accounts.grant(key.limit, &id)
        && let Some(before) = &before
    {
        warnings.extend(warnings::spent_at_once(&grant, before));
    }
    warnings.extend(warnings::no_effect(&admin.replica.view(), &row));

    Ok(Json(QuotaAdjusted {
        id: id.to_string(),
        repeated: adjusted.is_repeat,
        amount: row.quota.unit.unscale(adjusted.amount).to_string(),
        usage: (&row).into(),
        warnings,
        unconfirmed: response.unconfirmed,
        ..QuotaAdjusted::default()
    }))
}
