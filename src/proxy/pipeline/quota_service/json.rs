//! `POST /v1/check`: a check as JSON. A denial is the problem document that a route would return.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use config::amount::{Decimal, Unit};
use config::ids::QuotaName;
use http::header::{self, HeaderValue};
use http::{Method, Request, Response};
use http_body_util::BodyExt;
use quota::QuotaStatuses;
use router::message::body::Incoming;
use router::message::caller::Caller;
use router::message::received::Received;
use router::rejection::{CallError, Rejection};
use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use serde_json::value::RawValue;
use telemetry::exchange::Exchange;

use super::check::{self, MESSAGE_BYTES_MAX};
use super::{authenticate_caller, invalid, own_token};
use crate::pipeline::receive::begin_with;
use crate::pipeline::respond::{ResponseContext, respond};
use crate::pipeline::{Dispatched, Gateway, PendingRequest};
use crate::response::ResponseBody;
use crate::response::rate_limit::LimitState;

const PATH: &str = "/v1/check";
const JSON: &str = "application/json";

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct CheckRequest {
    quotas: Vec<QuotaRequest>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct QuotaRequest {
    name: String,
    #[serde(default)]
    key: BTreeMap<String, String>,
    cost: Option<Number>,
}

#[derive(Serialize)]
struct CheckResponse<'a> {
    allowed: bool,
    request_id: String,
    quotas: Vec<QuotaResponse<'a>>,
}

#[derive(Serialize)]
struct QuotaResponse<'a> {
    name: &'a QuotaName,
    /// `None`: the quota is unlimited or in shadow mode.
    #[serde(flatten)]
    state: Option<QuotaState>,
}

#[derive(Serialize)]
struct QuotaState {
    unit: String,
    limit: Number,
    window_s: Option<u64>,
    remaining: Number,
    reset_s: Option<u64>,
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
            authenticate_caller(caller, own_token(&parts.headers))?;
            Received::check_classified(present, parts, body, arrival)
        });
    // Never a gRPC error: a proxy that sends forward auth to the wrong path would take its status 200 for an approval.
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
    let revision = check::revision(gateway, exchange);
    let mut received = received?;
    let revision = revision?;
    let request = read(&mut received).await?;
    let mut check = revision.named_quotas.check(gateway.services.quotas.keys_have_origin());
    let built = request.quotas.iter().try_for_each(|quota| {
        let key: Vec<_> = quota.key.iter().map(|(name, value)| (name.as_str(), value.as_str())).collect();
        check.add(
            &revision.named_quotas,
            &quota.name,
            &key,
            quota.cost.as_ref().map_or(Decimal::ONE, |cost| cost.0),
        )
    });
    check::charge(gateway, &check, built, &received, exchange, statuses).await?;

    let limits = check::limits(exchange, statuses, None);
    let quotas =
        check.names.iter().map(|name| QuotaResponse { name, state: limits.state_of(name).map(Into::into) });
    let body = CheckResponse {
        allowed: true,
        request_id: exchange.arrival.id.to_string(),
        quotas: quotas.collect(),
    };
    let body = serde_json::to_vec(&body)
        .map_err(|_| Rejection::Internal { why: "a check could not be serialized" })?;
    let mut response = Response::new(body.into());
    response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static(JSON));
    Ok(response)
}

async fn read(received: &mut Received) -> Result<CheckRequest, Rejection> {
    let method = received.method().clone();
    if received.path() != PATH {
        return Err(Rejection::NoRoute { method, path: received.sent_path().to_owned() });
    }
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
    Ok(serde_json::from_slice(&body).map_err(CallError::Json)?)
}

impl From<LimitState> for QuotaState {
    fn from(LimitState { unit, limit, window_s, remaining, reset_s }: LimitState) -> Self {
        let number = |amount: u64| match unit {
            Unit::Money(_) => Number(unit.unscale(amount.saturating_mul(1_000))),
            Unit::Requests | Unit::Tokens => Number(Decimal::whole(amount)),
        };
        Self { unit: unit.to_string(), limit: number(limit), window_s, remaining: number(remaining), reset_s }
    }
}

impl<'de> Deserialize<'de> for Number {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = <&RawValue>::deserialize(deserializer)?.get();
        let number = Decimal::parse(text.trim_matches('"'));
        number.map(Self).map_err(|error| D::Error::custom(format_args!("invalid cost: {error}")))
    }
}

impl Serialize for Number {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        RawValue::from_string(self.0.to_string()).map_err(serde::ser::Error::custom)?.serialize(serializer)
    }
}
