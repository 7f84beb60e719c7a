//! Reads the start of a model's response, before the client receives any of it.
//!
//! Providers report some errors inside a 200 response, so the head of a stream is held back until its first
//! content, as long as a fallback is left. A response that is not streamed is read to its end, because its
//! cost goes into a header.

use std::time::Duration;

use config::amount::Decimal;
use config::meter::Api;
use http::{HeaderMap, HeaderName, HeaderValue, Response};
use llm::{Progress, ProviderError, ResponseProbe};
use message::body::BodyError;
use message::body_buffer::{BodyBuffer, BufferBudget};
use quota::cost::{Cost, ResponseMeter};
use tokio::time::Instant;
use world::capacity::Owner;

use super::failure::AttemptFailure;
use crate::response::ResponseBody;
use crate::upstream::{Reply, provider_headers, streaming};

const COST: HeaderName = HeaderName::from_static("quorumgate-cost");
const MODEL: HeaderName = HeaderName::from_static("quorumgate-model");

/// After this time, a keep-alive releases a held stream. Load balancers commonly close a connection that is
/// silent for 60 s, and a model can think for longer.
const KEEP_ALIVE_HOLD_MAX: Duration = Duration::from_secs(30);
const RESPONSE_HOLD_MAX: Duration = Duration::from_mins(10);
const HELD_BYTES_MAX: usize = 32 << 20;
const ERROR_HOLD_MAX: Duration = Duration::from_secs(2);
const ERROR_BYTES_MAX: usize = 8 << 10;

const CONTENT_TIMEOUT: AttemptFailure = AttemptFailure::Timeout("content-timeout");

pub(super) struct ResponseReader<'r> {
    pub buffers: &'r BufferBudget,
    pub owner: &'r Owner,
    pub api: Api,
    pub is_stream: bool,
    /// When the attempt fails if no content has arrived. `None`: no fallback is left.
    pub content_deadline: Option<Instant>,
    /// The operator has set the model's timeout, so keep-alives do not release a stream before it.
    pub has_own_timeout: bool,
    pub uses_client_key: bool,
}

impl ResponseReader<'_> {
    /// Attaches `meter`, and reads the body until it is clear whether the attempt has failed and what the
    /// cost header is.
    pub(super) async fn read(
        &self,
        response: &mut Response<ResponseBody>,
        meter: Box<dyn ResponseMeter>,
    ) -> Option<AttemptFailure> {
        ResponseBody::read_cost(response, Some(meter));
        if !response.status().is_success() {
            return Some(AttemptFailure::of_status(self.read_error(response).await, self.uses_client_key));
        }

        let is_stream = self.is_stream || streaming::has_stream_type(response.headers());
        let deadline = match self.content_deadline {
            Some(deadline) => deadline,
            None if is_stream => return None,
            None => Instant::now() + RESPONSE_HOLD_MAX,
        };

        let mut probe =
            self.content_deadline.is_some().then(|| ResponseProbe::new(self.api, response.headers()));
        let mut progress = Progress::Pending;
        let mut held_bytes = 0;
        let held_since = Instant::now();
        let is_enough = |data: &[u8]| {
            if let Some(probe) = &mut probe {
                progress = probe.feed(data);
            }
            held_bytes += data.len();
            let is_overdue = !self.has_own_timeout && held_since.elapsed() >= KEEP_ALIVE_HOLD_MAX;
            held_bytes >= HELD_BYTES_MAX || (is_stream && (progress != Progress::Pending || is_overdue))
        };
        // `None` if the body has not ended yet.
        let end = response.body_mut().read_ahead(self.buffer(), deadline, is_enough).await;

        if !is_stream
            && let Some(Ok(measurement)) = &end
            && measurement.is_complete
        {
            add_cost_header(response.headers_mut(), &measurement.cost);
        }

        match (progress, end) {
            (Progress::Failed, _) => Some(AttemptFailure::ErrorEvent),
            (Progress::Rejected, _) => Some(AttemptFailure::Request),
            (Progress::Content, _) => None,
            (Progress::Pending, _) if probe.is_none() => None,
            (Progress::Pending, None) => (Instant::now() >= deadline).then_some(CONTENT_TIMEOUT),
            (Progress::Pending, Some(Err(BodyError::TimedOut))) => Some(CONTENT_TIMEOUT),
            (Progress::Pending, Some(Ok(measurement))) if measurement.is_complete => None,
            (Progress::Pending, Some(_)) => Some(AttemptFailure::Incomplete),
        }
    }

    async fn read_error(&self, response: &mut Response<ResponseBody>) -> ProviderError {
        let mut body = Vec::new();
        if ProviderError::depends_on_body(response.status()) {
            let is_enough = |data: &[u8]| {
                body.extend(data.iter().take(ERROR_BYTES_MAX - body.len()));
                body.len() == ERROR_BYTES_MAX
            };
            response.body_mut().read_ahead(self.buffer(), Instant::now() + ERROR_HOLD_MAX, is_enough).await;
        }
        ProviderError::of(response.status(), &body)
    }

    fn buffer(&self) -> BodyBuffer {
        self.buffers.buffer(self.owner.clone(), HELD_BYTES_MAX)
    }
}

pub(super) fn with_model_headers(mut reply: Reply, model: Option<&str>) -> Reply {
    let headers = reply.response.headers_mut();
    provider_headers::clean_response(headers);
    headers.remove(COST);
    if let Some(model) = model.and_then(|model| HeaderValue::from_bytes(model.as_bytes()).ok()) {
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
