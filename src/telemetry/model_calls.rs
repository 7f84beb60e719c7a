//! The usage of metered requests, in the terms of OpenTelemetry's conventions for generative AI (version
//! 1.41).

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use api::monitoring::{MeteredUsage, UnpricedTool};
use config::amount::Decimal;
use config::ids::RouteName;
use config::meter::Api;
use quota::cost::Measurement;
use serde::Serialize;
use tokio::time::Instant;
use world::histogram::FixedHistogram;

use super::exchange::Exchange;

/// The bucket bounds that the conventions recommend.
pub const TOKEN_BOUNDS: [u64; BOUNDS] =
    [1, 4, 16, 64, 256, 1 << 10, 1 << 12, 1 << 14, 1 << 16, 1 << 18, 1 << 20, 1 << 22, 1 << 24, 1 << 26];
pub const DURATION_BOUNDS_MS: [u64; BOUNDS] =
    [10, 20, 40, 80, 160, 320, 640, 1_280, 2_560, 5_120, 10_240, 20_480, 40_960, 81_920];
const BOUNDS: usize = 14;

/// The maximum number of label sets per thread. Further ones lose their route and model.
const SERIES_MAX: usize = 200;
const UNPRICED_TOOL_WINDOW: Duration = Duration::from_hours(1);

/// The usage that the response to a metered request has reported. `None`: it was not admitted, or its route
/// has no meter.
pub fn usage(exchange: &Exchange) -> Option<MeteredUsage> {
    let (model, measurement) = exchange.metered()?;
    Some(MeteredUsage {
        model: model.map(ToString::to_string),
        input_tokens: measurement.input_tokens,
        cached_tokens: measurement.cached_tokens,
        output_tokens: measurement.output_tokens,
        cost: measurement.cost.money.map(|billionths| Decimal::from_billionths(billionths).to_string()),
        is_complete: measurement.is_complete,
    })
}

/// The models to which a request was sent.
#[derive(Debug)]
pub struct ModelAttempts {
    api: Api,
    is_stream: bool,
    /// The client receives the response of the last one.
    pub(super) list: Vec<ModelAttempt>,
    /// How often the request was sent before the last model was tried.
    pub(super) sent_before: u32,
}

#[derive(Debug, Serialize)]
pub struct ModelAttempt {
    model: Option<String>,
    pub(super) provider_model: Option<String>,
    pub provider_request_id: Option<String>,
    /// The failure that calls for a fallback.
    pub error: Option<&'static str>,
    #[serde(skip)]
    pub duration: Duration,
}

impl ModelAttempts {
    pub fn new(api: Api, is_stream: bool) -> Box<Self> {
        Box::new(Self { api, is_stream, list: Vec::new(), sent_before: 0 })
    }

    pub fn begin(
        &mut self,
        model: Option<&str>,
        provider_model: Option<String>,
        sent_before: u32,
    ) -> &mut ModelAttempt {
        self.sent_before = sent_before;
        let model = model.map(str::to_owned);
        self.list.push(ModelAttempt {
            model,
            provider_model,
            provider_request_id: None,
            error: None,
            duration: Duration::ZERO,
        });
        self.list.last_mut().expect("it was just pushed")
    }

    /// The configuration key of the last model's timeout.
    pub(super) fn timeout_key(&self) -> Option<String> {
        let model = self.list.last()?.model.as_ref()?;
        Some(format!("models.{model}.{}", if self.is_stream { "stream_timeout" } else { "timeout" }))
    }

    fn failed(&self) -> &[ModelAttempt] {
        &self.list[..self.list.len().saturating_sub(1)]
    }
}

/// An admitted request that runs a model.
pub struct ModelCall<'e> {
    pub api: Api,
    pub model: &'e Arc<str>,
    pub measurement: &'e Measurement,
}

impl<'e> ModelCall<'e> {
    pub fn of(exchange: &'e Exchange) -> Option<Self> {
        let (model, measurement) = exchange.metered()?;
        let api = exchange.model_attempts.as_ref()?.api;
        Some(Self { api, model: model?, measurement })
    }

    /// Whether the response has reported any usage. The conventions omit unknown counts.
    pub fn has_usage(&self) -> bool {
        self.measurement.is_complete || self.measurement.input_tokens > 0
    }
}

/// `gen_ai.operation.name`.
pub fn operation(api: Api) -> &'static str {
    match api {
        Api::OpenaiChat | Api::OpenaiResponses | Api::Anthropic => "chat",
        Api::OpenaiEmbeddings => "embeddings",
        Api::Gemini => "generate_content",
    }
}

/// `gen_ai.provider.name`. It names the API's vendor, also if a compatible server responds.
pub fn provider(api: Api) -> &'static str {
    match api {
        Api::OpenaiChat | Api::OpenaiResponses | Api::OpenaiEmbeddings => "openai",
        Api::Anthropic => "anthropic",
        Api::Gemini => "gcp.gemini",
    }
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct CallLabels {
    /// The route and the model. `None`: the series limit was reached.
    pub target: Option<(RouteName, Arc<str>)>,
    pub operation: &'static str,
    pub provider: &'static str,
}

#[derive(Debug, Default)]
pub struct CallStats {
    pub input_tokens: FixedHistogram<BOUNDS>,
    pub output_tokens: FixedHistogram<BOUNDS>,
    pub cached_tokens: u64,
    pub cost_billionths: u128,
    /// By the key that the model lacks in `per_tool_call`.
    pub unpriced_tools: BTreeMap<&'static str, UnpricedCalls>,
    /// By `error.type`, which is empty for a success. There are a few dozen at most.
    pub durations_ms: BTreeMap<&'static str, FixedHistogram<BOUNDS>>,
}

/// The calls of a provider's tool that were not billed.
#[derive(Debug, Default)]
pub struct UnpricedCalls {
    pub count: u64,
    last_at: Option<Instant>,
}

impl UnpricedCalls {
    fn add(&mut self, other: &Self) {
        self.count += other.count;
        self.last_at = self.last_at.max(other.last_at);
    }
}

/// The model calls of one thread, or the sum of several.
#[derive(Debug, Default)]
pub struct ModelCalls(pub BTreeMap<CallLabels, CallStats>);

impl ModelCalls {
    pub(super) fn record(&mut self, exchange: &Exchange, call: &ModelCall<'_>) {
        // Each model that was replaced by a fallback counts as a failed call, so that its outage is visible.
        for attempt in exchange.model_attempts.iter().flat_map(|attempts| attempts.failed()) {
            let Some((model, error)) = attempt.model.as_deref().zip(attempt.error) else { continue };
            let durations =
                self.stats(exchange, call.api, model.into()).durations_ms.entry(error).or_default();
            durations.record(&DURATION_BOUNDS_MS, attempt.duration.as_millis() as u64);
        }

        let stats = self.stats(exchange, call.api, Arc::clone(call.model));
        let measurement = call.measurement;
        if call.has_usage() {
            stats.input_tokens.record(&TOKEN_BOUNDS, measurement.input_tokens);
            stats.output_tokens.record(&TOKEN_BOUNDS, measurement.output_tokens);
            stats.cached_tokens += measurement.cached_tokens;
            stats.cost_billionths += u128::from(measurement.cost.money.unwrap_or(0));
        }
        for &(tool, count) in &measurement.unpriced_tool_calls {
            let calls = UnpricedCalls { count, last_at: Some(Instant::now()) };
            stats.unpriced_tools.entry(tool).or_default().add(&calls);
        }

        let error = exchange.reason().unwrap_or(match exchange.status {
            500.. => "5xx",
            400.. => "4xx",
            _ if !measurement.is_complete => "usage-missing",
            _ => "",
        });
        let elapsed =
            exchange.arrival.at.elapsed().saturating_sub(exchange.admitted_after.unwrap_or_default());
        stats.durations_ms.entry(error).or_default().record(&DURATION_BOUNDS_MS, elapsed.as_millis() as u64);
    }

    /// The tools without a price that a model has called in the hour before `now`.
    pub(super) fn recent_unpriced_tools(&self, now: Instant) -> Vec<UnpricedTool> {
        let mut tools = Vec::new();
        for (labels, stats) in &self.0 {
            for (tool, calls) in &stats.unpriced_tools {
                if calls.last_at.is_some_and(|at| now < at + UNPRICED_TOOL_WINDOW) {
                    let model = labels.target.as_ref().map(|(_, model)| model.to_string());
                    tools.push(UnpricedTool { model, tool: (*tool).to_owned() });
                }
            }
        }
        tools
    }

    fn stats(&mut self, exchange: &Exchange, api: Api, model: Arc<str>) -> &mut CallStats {
        let target = exchange.route().map(|route| (route.clone(), model));
        let mut labels = CallLabels { target, operation: operation(api), provider: provider(api) };
        if self.0.len() >= SERIES_MAX && !self.0.contains_key(&labels) {
            labels.target = None;
        }
        self.0.entry(labels).or_default()
    }

    pub(super) fn add(&mut self, other: &Self) {
        for (labels, stats) in &other.0 {
            let sum = self.0.entry(labels.clone()).or_default();
            sum.input_tokens.add(&stats.input_tokens);
            sum.output_tokens.add(&stats.output_tokens);
            sum.cached_tokens += stats.cached_tokens;
            sum.cost_billionths += stats.cost_billionths;
            for (tool, calls) in &stats.unpriced_tools {
                sum.unpriced_tools.entry(tool).or_default().add(calls);
            }
            for (error, durations) in &stats.durations_ms {
                sum.durations_ms.entry(error).or_default().add(durations);
            }
        }
    }
}
