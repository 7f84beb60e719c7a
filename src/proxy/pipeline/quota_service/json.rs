//! `POST /v1/check` and `POST /v1/report`, in JSON. A denial is the problem document that a route would
//! return.

use std::collections::BTreeMap;
use std::ops::ControlFlow::{Break, Continue};
use std::sync::Arc;

use bytes::Bytes;
use config::amount::{Decimal, Unit};
use config::ids::QuotaName;
use http::header::{self, HeaderValue};
use http::{Method, Request, Response};
use http_body_util::BodyExt;
use message::body::Incoming;
use message::caller::Caller;
use message::received::Received;
use message::rejection::{CallError, Rejection};
use quota::QuotaStatuses;
use router::charging::named_quotas::{Check, NamedQuotas, Purpose};
use serde::{Deserialize, Serialize, Serializer};
use serde_json::value::RawValue;
use telemetry::exchange::Exchange;

use super::check::{self, MESSAGE_BYTES_MAX};
use super::idempotency::Claim;
use super::{authenticate_caller, caller_token, invalid};
use crate::pipeline::receive::begin_with;
use crate::pipeline::respond::{ResponseContext, respond};
use crate::pipeline::{Dispatched, Gateway, PendingRequest};
use crate::response::ResponseBody;
use crate::response::rate_limit::LimitState;
use crate::upstream::idempotency::client_key;

const JSON: &str = "application/json";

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

    // An invalid or free call charges nothing, so its `Idempotency-Key` is not recorded.
    let mut claim = None;
    if let Some(key) = client_key(received.headers())?
        && built.is_ok()
        && !check.is_free()
    {
        check::record_identity(&check, exchange);
        match Box::pin(Claim::acquire(&gateway.services, &check, key, &to_json(&request)?)).await? {
            Continue(acquired) => claim = Some(acquired),
            Break(replayed) => return Ok(replayed),
        }
    }

    let charged = check::charge(gateway, &check, built, &received, exchange, statuses).await;
    let response = charged.and_then(|()| approval(&request, &check, exchange, statuses));
    if let Some(claim) = claim {
        Box::pin(claim.finish(response.as_ref().ok())).await;
    }
    response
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
