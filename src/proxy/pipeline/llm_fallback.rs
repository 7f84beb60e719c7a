//! Dispatches a request for a language model: to the model's upstream, and after a failure to its fallbacks.
//!
//! Providers report some errors inside a 200 response, so the head of a stream is held back until its first
//! content, as long as a fallback is left. A response that is not streamed is read to its end, because its
//! cost goes into a header.

use std::time::Duration;

use config::amount::Decimal;
use config::meter::Api;
use gateway_io::outbound::retry_after;
use http::{HeaderMap, HeaderName, HeaderValue, Response, StatusCode, header};
use llm::{Candidate, ModelRequest, Progress, Quote, ResponseProbe};
use message::rejection::{Fault, Rejection};
use quota::cost::{Cost, ResponseMeter};
use router::charging::settlement::Settlement;
use telemetry::exchange::Exchange;
use telemetry::model_calls::ModelAttempts;
use tokio::time::Instant;
use world::capacity::Owner;

use super::{Dispatched, Gateway};
use crate::response::{self, ResponseBody};
use crate::steps::{Admitted, Destination, LlmRequest, ModelCharges};
use crate::upstream::pool::Traffic;
use crate::upstream::{self, Outgoing, Reply, provider_headers, streaming};

const COST: HeaderName = HeaderName::from_static("quorumgate-cost");
const MODEL: HeaderName = HeaderName::from_static("quorumgate-model");

/// Load balancers commonly close a connection that is silent for 60 s, and a model can think for longer.
const STREAM_HOLD_MAX: Duration = Duration::from_secs(30);
const RESPONSE_HOLD_MAX: Duration = Duration::from_secs(600);
const HELD_BYTES_MAX: usize = 32 << 20;

const NO_MODEL: Rejection = Rejection::Internal { why: "a metered request has no model" };

/// A candidate, and where it is sent.
struct Step {
    candidate: Candidate,
    upstream_index: usize,
    hash_key: Option<u64>,
    /// `None`: the request has no fallback, or no quota counts by model.
    charges: Option<ModelCharges>,
}

/// Tries the candidates in order, and returns the first outcome that calls for no fallback, or else the last
/// one.
pub(super) async fn dispatch(
    gateway: &Gateway,
    mut admitted: Admitted,
    exchange: &mut Exchange,
) -> Result<Dispatched, Rejection> {
    let Some(request) = admitted.take_llm_request() else { return Err(NO_MODEL) };
    let Destination::Upstream(bound) = admitted.destination() else { return Err(NO_MODEL) };
    let ModelRequest { api, is_stream, has_provider_id, body, candidates } = match *request {
        LlmRequest::ModelList(response) => return Ok(Dispatched::Direct(Box::new(response))),
        LlmRequest::Model(request) => request,
    };

    let mut steps =
        plan(gateway, bound.admitted(), bound.upstream_index(), candidates, has_provider_id)?.into_iter();
    let reader = ResponseReader { gateway, api, is_stream, owner: bound.admitted().owner() };
    let template = Outgoing::new(&gateway.services.world, gateway.stamp_admissions, bound, None)?;

    let begun = Instant::now();
    // The unedited body. Once an attempt has consumed it, no fallback is possible.
    let mut original = Some(body);
    let mut outcome = Err(NO_MODEL);
    while let Some(step) = steps.next()
        && let Some(body) = original.take()
    {
        let Step { candidate, upstream_index, hash_key, charges } = step;

        // Move the per-model reservations to this candidate, or skip it if a quota rejects its model.
        if let Some(charges) = charges
            && let Some(settlement) = exchange.settlement.as_deref_mut()
            && !is_billed_model(settlement, &candidate)
            && Box::pin(charges.replace_in(settlement, &gateway.services)).await.is_err()
        {
            original = Some(body);
            continue;
        }

        // Closes the previous response, which may hold the connection that this attempt needs.
        drop(outcome);

        let Candidate { model, provider_model, path, quote, .. } = candidate;
        let Quote { reservation, edits, meter } = quote;
        let has_fallback = steps.len() > 0;
        // Without memory for a copy, the request is sent without fallbacks.
        let body = if has_fallback && let Ok(copy) = body.edited_copy(edits.clone()) {
            original = Some(body);
            copy
        } else {
            body.finish(edits)
        };

        exchange.upstream_index = Some(upstream_index);
        if let Some(settlement) = &mut exchange.settlement {
            settlement.set_model(model.clone(), reservation);
        }
        let attempts = exchange.model_attempts.get_or_insert_with(|| ModelAttempts::new(api));
        let record = attempts.begin(model.as_deref(), provider_model, exchange.attempts.count);

        let outgoing = template.for_model(api, upstream_index, hash_key, path, body)?;
        let endpoints = gateway.pool.endpoints(outgoing.upstream(), Traffic::Requests);
        let sent_at = Instant::now();
        outcome = match upstream::forward(&gateway.pool, outgoing, &mut exchange.attempts).await {
            Ok(reply) => {
                record.provider_request_id = provider_headers::request_id(reply.response.headers());
                if let Some(model) = &model
                    && let Some(delay) = requested_cooldown(gateway, &reply)
                {
                    endpoints.cooldowns.start(model, gateway.pool.now(), delay);
                }

                let reply = with_model_headers(reply, model.as_deref());
                let mut response = response::reply(exchange.arrival.id, reply);
                record.error = reader.read(&mut response, meter, original.is_some()).await;
                Ok(Dispatched::Metered(Box::new(response)))
            }
            Err(rejection) => {
                record.error = fallback_reason(&rejection);
                if is_stream
                    && matches!(rejection, Rejection::UpstreamBroken { .. })
                    && let Some(settlement) = &mut exchange.settlement
                    && let Some(lost_max) = loss_of_empty_stream(meter)
                {
                    // The model stays. This only limits what is booked as lost.
                    settlement.set_model(model, lost_max);
                }
                Err(rejection)
            }
        };

        record.duration = sent_at.elapsed();
        exchange.attempts.waited = Some(begun.elapsed());
        if record.error.is_none() || template.is_past_deadline() {
            break;
        }
    }
    outcome
}

fn is_billed_model(settlement: &Settlement, candidate: &Candidate) -> bool {
    let billed_model = settlement.metered().and_then(|(model, _)| model);
    billed_model == candidate.model.as_ref()
}

/// The delay that a provider requests in a 429 response.
fn requested_cooldown(gateway: &Gateway, reply: &Reply) -> Option<Duration> {
    if reply.response.status() != StatusCode::TOO_MANY_REQUESTS {
        return None;
    }
    retry_after(reply.response.headers(), gateway.services.world.clock.wall())
}

/// `None`: the client has caused the failure, so no fallback is tried.
fn fallback_reason(rejection: &Rejection) -> Option<&'static str> {
    if rejection.fault() == Fault::Client { None } else { Some(rejection.slug()) }
}

/// Finds the upstream of each candidate, and moves the candidates in a cooldown to the end.
fn plan(
    gateway: &Gateway,
    admitted: &Admitted,
    default_index: usize,
    candidates: Vec<Candidate>,
    needs_same_upstream: bool,
) -> Result<Vec<Step>, Rejection> {
    let upstreams = &admitted.rule().upstreams;
    let mut steps = Vec::<Step>::with_capacity(candidates.len());
    let has_fallback = candidates.len() > 1;

    for candidate in candidates {
        let charges = match &candidate.model {
            Some(model) if has_fallback => {
                ModelCharges::of(&gateway.services, admitted, model, candidate.quote.reservation)
            }
            _ => None,
        };

        let upstream_index = match &candidate.upstream {
            Some(name) => upstreams.iter().position(|upstream| upstream.name == *name),
            None => Some(default_index),
        };
        let upstream_index =
            upstream_index.ok_or(Rejection::Internal { why: "the route lacks the upstream of its model" })?;
        // The request refers to an ID that only the first candidate's provider knows.
        if needs_same_upstream && steps.first().is_some_and(|first| first.upstream_index != upstream_index) {
            continue;
        }

        steps.push(Step {
            candidate,
            charges,
            upstream_index,
            hash_key: Outgoing::hash_key(admitted, &upstreams[upstream_index]),
        });
    }

    let now = gateway.pool.now();
    steps.sort_by_cached_key(|step| {
        let endpoints = gateway.pool.endpoints(&upstreams[step.upstream_index], Traffic::Requests);
        step.candidate.model.as_deref().map(|model| endpoints.cooldowns.of(model, now))
    });
    Ok(steps)
}

/// The most that is booked as lost for a stream that breaks before its head: the same as for a stream that
/// breaks just after its head. `None`: the whole reservation.
fn loss_of_empty_stream(mut meter: Box<dyn ResponseMeter>) -> Option<Cost> {
    let mut headers =
        HeaderMap::from_iter([(header::CONTENT_TYPE, HeaderValue::from_static("text/event-stream"))]);
    meter.on_head(StatusCode::OK, &mut headers);
    meter.on_break();
    meter.measurement().lost_max
}

fn with_model_headers(mut reply: Reply, model: Option<&str>) -> Reply {
    let headers = reply.response.headers_mut();
    provider_headers::clean_response(headers);
    headers.remove(COST);
    if let Some(model) = model.and_then(|model| HeaderValue::from_str(model).ok()) {
        headers.insert(MODEL, model);
    }
    reply
}

fn add_cost_header(headers: &mut HeaderMap, cost: &Cost) {
    let Some(money) = cost.money else { return };
    if let Ok(value) = HeaderValue::try_from(Decimal::from_billionths(money).to_string()) {
        headers.insert(COST, value);
    }
}

/// Reads the start of each candidate's response.
struct ResponseReader<'g> {
    gateway: &'g Gateway,
    api: Api,
    is_stream: bool,
    owner: Owner,
}

impl ResponseReader<'_> {
    /// Attaches `meter`, and reads the body until it is clear whether to fall back and what the cost header
    /// is. Returns the error that calls for a fallback, if any.
    async fn read(
        &self,
        response: &mut Response<ResponseBody>,
        meter: Box<dyn ResponseMeter>,
        has_fallback: bool,
    ) -> Option<&'static str> {
        ResponseBody::read_cost(response, Some(meter));

        let is_stream = self.is_stream || streaming::has_stream_type(response.headers());
        match response.status().as_u16() {
            429 => return Some("429"),
            500.. => return Some("5xx"),
            200..300 if has_fallback || !is_stream => {}
            // Any other status, and a stream without a fallback, are forwarded at once.
            _ => return None,
        }

        let mut probe =
            if has_fallback { Some(ResponseProbe::new(self.api, response.headers())) } else { None };
        let mut progress = Progress::Pending;
        let mut held_bytes = 0;
        let is_enough = |data: &[u8]| {
            if let Some(probe) = &mut probe {
                progress = probe.feed(data);
            }
            held_bytes += data.len();
            held_bytes >= HELD_BYTES_MAX || (is_stream && progress != Progress::Pending)
        };

        let buffer = self.gateway.metered_bodies.buffer(self.owner.clone(), HELD_BYTES_MAX);
        let hold_max = if is_stream { STREAM_HOLD_MAX } else { RESPONSE_HOLD_MAX };
        // `None` if the body has not ended yet.
        let end = response.body_mut().read_ahead(buffer, Instant::now() + hold_max, is_enough).await;

        if !is_stream
            && let Some(Ok(measurement)) = &end
            && measurement.is_complete
        {
            add_cost_header(response.headers_mut(), &measurement.cost);
        }

        match (progress, end) {
            (Progress::Failed, _) => Some("error-event"),
            (Progress::Pending, Some(Err(_))) => Some("incomplete"),
            (Progress::Pending, Some(Ok(measurement))) if is_stream && !measurement.is_complete => {
                Some("incomplete")
            }
            _ => None,
        }
    }
}
