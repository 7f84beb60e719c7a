//! `POST /v1/check` and `POST /v1/report`, in JSON. A denial is the problem document that a route would
//! return.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use config::amount::{Decimal, Unit};
use config::ids::QuotaName;
use http::header::{self, HeaderValue};
use http::{Method, Request, Response};
use http_body_util::BodyExt;
use message::body::Incoming;
use message::caller::Caller;
use message::received::Received;
use message::rejection::{CallError, IdempotencyConflict, Rejection};
use quota::QuotaStatuses;
use router::charging::named_quotas::{Check, NamedQuotas, Purpose};
use serde::{Deserialize, Serialize, Serializer};
use serde_json::value::RawValue;
use state::idempotency::IdempotencyStatus;
use telemetry::exchange::Exchange;
use tokio::time::timeout;

use super::check::{self, Acknowledgement, MESSAGE_BYTES_MAX};
use super::idempotency::{Begun, Claim, KeyedCall};
use super::report::Report;
use super::{authenticate_caller, caller_token, invalid};
use crate::pipeline::receive::begin_with;
use crate::pipeline::respond::{ResponseContext, respond};
use crate::pipeline::{Dispatched, Gateway, PendingRequest};
use crate::response::ResponseBody;
use crate::response::rate_limit::LimitState;
use crate::upstream::idempotency::{client_key, replay_or_reject};

const JSON: &str = "application/json";
/// How long a call waits for the ledger to book its costs. It covers several failovers.
const CONFIRMATION_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
struct CheckRequest {
    quotas: Vec<QuotaRequest>,
}

#[derive(Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
struct QuotaRequest {
    name: String,
    #[serde(default)]
    key: BTreeMap<String, String>,
    /// A number or a string. How it is rounded depends on the quota's unit.
    cost: Option<Box<RawValue>>,
}

#[derive(Serialize)]
struct CheckResponse<'a> {
    allowed: bool,
    request_id: String,
    quotas: Vec<QuotaResponse<'a>>,
}

#[derive(Serialize)]
struct QuotaResponse<'a> {
    name: &'a str,
    /// The credit that has paid instead.
    #[serde(skip_serializing_if = "Option::is_none")]
    billed_to: Option<&'a QuotaName>,
    /// The credit that `state` describes, because it has paid or pays for the next call.
    #[serde(skip_serializing_if = "Option::is_none")]
    balance_of: Option<&'a QuotaName>,
    /// `None`: the quota is unlimited or in shadow mode.
    #[serde(flatten)]
    state: Option<QuotaState>,
}

#[derive(Serialize)]
struct QuotaState {
    unit: String,
    /// `None` with `up_to: unlimited`, like `remaining`.
    limit: Option<Number>,
    window_s: Option<u64>,
    remaining: Option<Number>,
    reset_s: Option<u64>,
    /// Set for a soft limit.
    #[serde(flatten)]
    included: Option<IncludedState>,
}

#[derive(Serialize)]
struct IncludedState {
    included: Number,
    included_remaining: Number,
}

/// An exact JSON number. A float would round amounts of money.
struct Number(Decimal);

pub(super) async fn handle(
    gateway: &Gateway,
    caller: &Arc<Caller>,
    request: Request<Option<Incoming>>,
) -> Response<ResponseBody> {
    let PendingRequest { received, mut exchange, .. } =
        begin_with(gateway, caller, request, |present, parts, body, arrival| {
            authenticate_caller(caller, caller_token(&parts.headers))?;
            Received::check_classified(present, parts, body, arrival)
        });

    // Never a gRPC error: a proxy that sends forward auth to the wrong path would take its status 200 for an
    // approval.
    let mut context = ResponseContext { quotas: QuotaStatuses::new(), grpc: None };
    let outcome = decide(gateway, received, &mut exchange, &mut context.quotas).await;
    respond(gateway, exchange, &mut context, outcome.map(Box::new).map(Dispatched::Direct))
}

async fn decide(
    gateway: &Gateway,
    received: Result<Received, Rejection>,
    exchange: &mut Exchange,
    statuses: &mut QuotaStatuses,
) -> Result<Response<Bytes>, Rejection> {
    // This comes first, so that a rejected call is attributed to the quota service too.
    let revision = check::revision(gateway, exchange);
    let mut received = received?;
    let revision = revision?;

    let (purpose, request) = read(&mut received).await?;
    let mut check = Check::new(&revision.named_quotas, purpose);
    let built = add_quotas(&mut check, &revision.named_quotas, &request);

    let key = client_key(received.headers())?;
    check::validate(&check, built, exchange)?;

    // A free call charges nothing, so its `Idempotency-Key` is not recorded.
    let mut claim = None;
    if let Some(key) = key
        && !check.is_free()
    {
        match Box::pin(KeyedCall::begin(&gateway.services, &check, key, &to_json(&request)?)).await? {
            Begun::Claimed(acquired) => claim = Some(acquired),
            Begun::Replayed(response) => return Ok(response),
            Begun::Atomic(call) => {
                return Box::pin(commit_report(
                    gateway, call, &request, &check, &received, exchange, statuses,
                ))
                .await;
            }
        }
    }

    let charged =
        check::charge(gateway, &check, Acknowledgement::Durable, &received, exchange, statuses).await;
    match charged.and_then(|()| approval(&request, &check, exchange, statuses)) {
        // Like a proxied request, a check without a key does not wait for its bill.
        Ok(response) if claim.is_none() && purpose == Purpose::Admit => Ok(response),
        Ok(response) => Box::pin(acknowledge(gateway, purpose, claim, response, exchange)).await,
        Err(rejection) => {
            if let Some(claim) = claim {
                Box::pin(claim.release()).await;
            }
            Err(rejection)
        }
    }
}

/// Books a report in the log entry that stores its key and its response, or replays an earlier one.
async fn commit_report(
    gateway: &Gateway,
    call: KeyedCall,
    request: &CheckRequest,
    check: &Check,
    received: &Received,
    exchange: &mut Exchange,
    statuses: &mut QuotaStatuses,
) -> Result<Response<Bytes>, Rejection> {
    let services = &gateway.services;
    let mut previewed_statuses = QuotaStatuses::new();
    let costs = Report::open(services, check, received)?.preview(exchange, &mut previewed_statuses);
    let response = approval(request, check, exchange, &previewed_statuses);
    // Logs and headers show the costs only if this attempt books them.
    let settlement = exchange.settlement.take();
    let response = response?;

    match costs.commit(services, call.completed_by(&response)).await {
        Ok(IdempotencyStatus::Claimed) => {
            exchange.settlement = settlement;
            *statuses = previewed_statuses;
            check::record_admission(gateway, exchange);
            Ok(response)
        }
        Ok(status) => replay_or_reject(status),
        Err(_) => Err(IdempotencyConflict::ReportUndecided.into()),
    }
}

/// Waits until a crash can no longer lose what a call has charged, and until its `claim` has the response.
async fn acknowledge(
    gateway: &Gateway,
    purpose: Purpose,
    claim: Option<Claim>,
    response: Response<Bytes>,
    exchange: &mut Exchange,
) -> Result<Response<Bytes>, Rejection> {
    let billed = exchange.settlement.iter().flat_map(|settlement| settlement.billed_accounts());
    let mut is_booked = gateway.services.accounts.flush(billed);
    let has_key = claim.is_some();
    if let Some(claim) = claim {
        is_booked = claim.complete_after(is_booked, &response);
    }

    let is_confirmed = timeout(CONFIRMATION_TIMEOUT, is_booked).await == Ok(true);
    // The check has been admitted and charged, so its caller may proceed in any case.
    if is_confirmed || purpose == Purpose::Admit {
        Ok(response)
    } else if has_key {
        Err(IdempotencyConflict::ReportUndecided.into())
    } else {
        Err(CallError::Unconfirmed.into())
    }
}

fn add_quotas(
    check: &mut Check,
    named_quotas: &NamedQuotas,
    request: &CheckRequest,
) -> Result<(), Rejection> {
    for quota in &request.quotas {
        let key: Vec<_> = quota.key.iter().map(|(name, value)| (name.as_str(), value.as_str())).collect();
        let cost = match (&quota.cost, check.purpose) {
            (Some(cost), _) => cost.get().trim_matches('"'),
            (None, Purpose::Admit) => "1",
            (None, Purpose::Report) => return Err(invalid("Each quota of a report needs a cost.")),
        };
        check.add(named_quotas, &quota.name, &key, cost)?;
    }
    Ok(())
}

fn to_json(value: &impl Serialize) -> Result<Vec<u8>, Rejection> {
    serde_json::to_vec(value).map_err(|_| Rejection::Internal { why: "a check could not be serialized" })
}

fn approval(
    request: &CheckRequest,
    check: &Check,
    exchange: &Exchange,
    statuses: &QuotaStatuses,
) -> Result<Response<Bytes>, Rejection> {
    let limits = check::limits(exchange, statuses, None);
    let quotas = request.quotas.iter().zip(&check.entries).map(|(requested, entry)| {
        let state = check::state_of(check, entry, exchange, &limits);
        QuotaResponse {
            name: &requested.name,
            billed_to: check::paying_credit(entry, exchange),
            balance_of: state.map(|(name, _)| name).filter(|name| **name != entry.quota),
            state: state.map(|(_, state)| state.into()),
        }
    });
    let body = CheckResponse {
        allowed: true,
        request_id: exchange.arrival.id.to_string(),
        quotas: quotas.collect(),
    };

    let mut response = Response::new(to_json(&body)?.into());
    response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static(JSON));
    Ok(response)
}

async fn read(received: &mut Received) -> Result<(Purpose, CheckRequest), Rejection> {
    let method = received.method().clone();
    let purpose = match received.path() {
        "/v1/check" => Purpose::Admit,
        "/v1/report" => Purpose::Report,
        _ => return Err(Rejection::NoRoute { method, path: received.sent_path().to_owned() }),
    };
    if method != Method::POST {
        return Err(Rejection::MethodNotAllowed { method, allowed: vec![Method::POST.to_string()] });
    }

    // A web page cannot send this type to a listener on loopback without a preflight.
    let content_type = received.headers().get(header::CONTENT_TYPE).and_then(|value| value.to_str().ok());
    let media_type = content_type.and_then(|value| value.split(';').next()).unwrap_or_default();
    if !media_type.trim().eq_ignore_ascii_case(JSON) {
        return Err(invalid("Content-Type must be application/json."));
    }

    received.limit_body(MESSAGE_BYTES_MAX as u64)?;
    let body = received.take_body().collect().await?.to_bytes();
    Ok((purpose, serde_json::from_slice(&body).map_err(CallError::Json)?))
}

impl From<LimitState> for QuotaState {
    fn from(state: LimitState) -> Self {
        let LimitState { unit, limit, window_s, remaining, reset_s, included } = state;
        let number = |amount: u64| match unit {
            // `LimitState` has money in millionths, and `unscale` takes billionths.
            Unit::Money(_) => Number(unit.unscale(amount.saturating_mul(1_000))),
            Unit::Requests | Unit::Tokens => Number(Decimal::whole(amount)),
        };
        let if_bounded = |amount| if state.is_bounded() { Some(number(amount)) } else { None };

        let included = included
            .map(|it| IncludedState { included: number(it.limit), included_remaining: number(it.remaining) });
        Self {
            unit: unit.to_string(),
            limit: if_bounded(limit),
            window_s,
            remaining: if_bounded(remaining),
            reset_s,
            included,
        }
    }
}

impl Serialize for Number {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        RawValue::from_string(self.0.to_string()).map_err(serde::ser::Error::custom)?.serialize(serializer)
    }
}
