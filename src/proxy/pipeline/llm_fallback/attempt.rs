//! Sends a request to one model within that model's timeout, and reports the result to its cooldown.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use config::meter::Api;
use gateway_io::outbound::retry_after;
use http::{HeaderMap, HeaderValue, StatusCode, header};
use llm::{Candidate, ProviderError, Quote};
use message::rejection::Rejection;
use quota::cost::{Cost, ResponseMeter};
use router::RouteRule;
use telemetry::exchange::Exchange;
use telemetry::model_calls::ModelAttempts;
use tokio::time::Instant;
use world::capacity::Owner;

use super::Step;
use super::failure::AttemptFailure;
use super::health_report::HealthReport;
use super::response_reader::{ResponseReader, with_model_headers};
use crate::pipeline::{Dispatched, Gateway};
use crate::response;
use crate::steps::ClientPresence;
use crate::upstream::endpoints::{CooldownCause, SentCall};
use crate::upstream::pool::Traffic;
use crate::upstream::{self, Outgoing, provider_headers};

/// How long a stream with a fallback may be silent by default. A model can think for minutes, but a client
/// that has given up gets no fallback.
const STREAM_TIMEOUT: Duration = Duration::from_mins(4);

/// What the client receives if no further model is tried.
type Outcome = Result<Dispatched, Rejection>;

/// What all attempts of one request share.
pub(super) struct ModelCaller<'g> {
    pub gateway: &'g Gateway,
    pub api: Api,
    pub is_stream: bool,
    pub has_provider_id: bool,
    pub rule: Arc<RouteRule>,
    pub owner: Owner,
    pub client: ClientPresence,
    /// When the request left the queue of its budget.
    pub begun: Instant,
    pub template: Box<Outgoing>,
}

impl ModelCaller<'_> {
    /// What is left of the route's `total_timeout`.
    pub(super) fn time_left(&self) -> Duration {
        self.rule
            .route
            .total_timeout
            .map_or(Duration::MAX, |total| total.saturating_sub(self.begun.elapsed()))
    }

    /// # Errors
    /// The request cannot be built for this model.
    pub(super) async fn attempt(
        &mut self,
        step: Step,
        body: Bytes,
        has_fallback: bool,
        exchange: &mut Exchange,
    ) -> Result<(Outcome, Option<AttemptFailure>), Rejection> {
        let Self { gateway, api, is_stream, .. } = *self;
        let timeout = self.timeout(&step, has_fallback);
        let Step { candidate, upstream_index, hash_key, .. } = step;
        let Candidate { model, provider_model, path, quote, cooldown, timeout: own_timeout, .. } = candidate;
        let Quote { reservation, meter, .. } = quote;

        exchange.upstream_index = Some(upstream_index);
        if let Some(settlement) = &mut exchange.settlement {
            settlement.set_model(model.clone(), reservation);
        }
        let attempts = exchange.model_attempts.get_or_insert_with(|| ModelAttempts::new(api, is_stream));
        let record = attempts.begin(model.as_deref(), provider_model, exchange.attempts.count);

        let outgoing = self.template.for_model(api, upstream_index, hash_key, path, body, timeout)?;
        let upstream = &self.rule.upstreams[upstream_index];
        let mut health = model.clone().map(|model| {
            let pool = &gateway.pool;
            let call = SentCall { model, owner: self.owner.clone(), is_stream, sent_at: pool.now() };
            HealthReport::begin(pool, pool.endpoints(upstream, Traffic::Requests), call, cooldown)
        });

        let sent_at = Instant::now();
        let reader = ResponseReader {
            buffers: &gateway.metered_bodies,
            owner: &self.owner,
            api,
            is_stream,
            content_deadline: has_fallback.then_some(sent_at + timeout),
            has_own_timeout: own_timeout.is_some(),
            uses_client_key: self.template.uses_client_key_at(upstream_index),
        };
        let send = async {
            match upstream::forward(&gateway.pool, outgoing, &mut exchange.attempts).await {
                Ok(reply) => {
                    record.provider_request_id = provider_headers::request_id(reply.response.headers());
                    let reply = with_model_headers(reply, model.as_deref());
                    let mut response = response::reply(exchange.arrival.id, reply);
                    let failure = reader.read(&mut response, meter).await;
                    (Ok(Dispatched::Metered(Box::new(response))), failure)
                }
                Err(rejection) => {
                    if is_stream
                        && matches!(rejection, Rejection::UpstreamBroken { .. })
                        && let Some(settlement) = &mut exchange.settlement
                        && let Some(lost_max) = loss_of_empty_stream(meter)
                    {
                        // The model stays. This only limits what is booked as lost.
                        settlement.set_model(model.clone(), lost_max);
                    }
                    let failure = AttemptFailure::of_rejection(&rejection);
                    (Err(rejection), Some(failure))
                }
            }
        };
        let (outcome, failure) = {
            let send = pin!(send);
            match &mut health {
                Some(health) => health.watch(&self.client, send).await,
                None => send.await,
            }
        };

        record.error = failure.map(AttemptFailure::label);
        record.duration = sent_at.elapsed();
        exchange.attempts.waited = Some(self.begun.elapsed());
        if let (Some(health), Some(model)) = (&mut health, &model) {
            self.update_cooldown(health, model, &outcome, failure);
        }
        if failure.is_some_and(AttemptFailure::may_have_cost)
            && exchange.was_sent()
            && let Some(settlement) = &mut exchange.settlement
        {
            settlement.on_unreported_attempt();
        }
        Ok((outcome, failure))
    }

    fn timeout(&self, step: &Step, has_fallback: bool) -> Duration {
        let of_route =
            self.rule.route.timeout.unwrap_or(self.rule.upstreams[step.upstream_index].response_timeout);
        let default = if self.is_stream && has_fallback { of_route.min(STREAM_TIMEOUT) } else { of_route };
        step.candidate.timeout.unwrap_or(default).min(self.time_left())
    }

    fn update_cooldown(
        &self,
        health: &mut HealthReport<'_>,
        model: &str,
        outcome: &Outcome,
        failure: Option<AttemptFailure>,
    ) {
        let Some(failure) = failure else {
            health.succeed();
            return;
        };
        let Some(mut cause) = failure.cooldown_cause(self.has_provider_id || model.contains('*')) else {
            return;
        };

        let clock = &self.gateway.services.world.clock;
        let requested = match outcome {
            Ok(Dispatched::Metered(response)) => retry_after(response.headers(), clock.wall()),
            _ => None,
        };
        if requested.is_some() && failure == AttemptFailure::Status(ProviderError::RateLimited) {
            cause = CooldownCause::RateLimit;
        }
        health.fail(cause, requested);
    }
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
