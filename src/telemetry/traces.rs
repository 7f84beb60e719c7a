//! Distributed tracing with OpenTelemetry: sampling, spans, and export with OTLP over HTTP.
//!
//! ```text
//! GET /orders       the request, from its head to the end of the response; a child of the client's span
//!   limit           quotas that need no token
//!   authenticate    token, session and forward auth
//!   meter           on a metered route: reading and pricing the request
//!   quotas          all other quotas, including the wait for a lease
//!   GET             one per attempt; the parent of the upstream's spans
//! ```
//! Sampling follows the client's trace context if there is one, and is probabilistic otherwise. Clients can
//! force sampling for 100 requests per second; beyond that, their requests are sampled probabilistically too.

mod export;
mod spans;
mod trace;

use std::sync::Arc;

use config::node::NodeFile;
use config::units::Percentage;
use gateway_io::outbound::HttpClient;
use http::HeaderMap;
use message::received::Arrival;
use message::trace_context;
use parking_lot::Mutex;
use world::World;

use self::export::Exporter;
pub use self::export::{ExportError, dropped};
pub use self::trace::Trace;
use super::exchange::{Exchange, ExchangeObserver};

/// The maximum number of requests per second that are sampled because the client requested it.
const CLIENT_SAMPLED_PER_S_MAX: u64 = 100;

/// Samples requests, and hands their spans to the exporter.
pub struct Tracer {
    world: World,
    sample_rate: Percentage,
    exporter: Exporter,
    /// The current second, and the number of client-sampled requests in it.
    client_sampled: Mutex<(u64, u64)>,
}

impl std::fmt::Debug for Tracer {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Tracer")
    }
}

impl Tracer {
    /// Returns `None` if the node configuration has no collector.
    pub fn of(world: &World, file: &NodeFile) -> Option<Arc<Self>> {
        let settings = file.traces.clone()?;
        let client = HttpClient { world: world.clone(), folder: file.folder.clone() };
        Some(Arc::new(Self {
            world: world.clone(),
            sample_rate: settings.share,
            exporter: Exporter::new(client, settings, file.name.to_string()),
            client_sampled: Mutex::default(),
        }))
    }

    /// Starts a request's trace and makes the sampling decision.
    pub fn begin(&self, headers: &HeaderMap, arrival: &Arrival) -> Box<Trace> {
        let context = trace_context::context(headers);
        let is_sampled = match context {
            Some(context) if !context.is_sampled => false,
            Some(_) if self.honors_client_sampling() => true,
            _ => self.sample_rate.contains(arrival.id.point()),
        };
        Trace::begin(context, arrival, is_sampled)
    }

    fn honors_client_sampling(&self) -> bool {
        let second = self.world.clock.boot().0 / 1_000_000_000;
        let mut client_sampled = self.client_sampled.lock();
        if client_sampled.0 != second {
            *client_sampled = (second, 0);
        }
        client_sampled.1 += 1;
        client_sampled.1 <= CLIENT_SAMPLED_PER_S_MAX
    }

    /// Exports queued spans periodically. Never returns.
    pub async fn export_periodically(&self) {
        self.exporter.export_periodically().await;
    }

    /// Exports all queued spans, trying each batch up to `attempts` times.
    ///
    /// # Errors
    /// If the collector is unavailable.
    pub async fn flush(&self, attempts: u32) -> Result<(), ExportError> {
        self.exporter.flush(attempts).await
    }
}

impl ExchangeObserver for Tracer {
    fn ended(&self, exchange: &Exchange) {
        let Some(trace) = exchange.attempts.trace.as_ref().filter(|trace| trace.is_sampled) else { return };
        if self.exporter.is_full() {
            export::count_dropped(1 + trace.steps.len() as u64);
            return;
        }
        let now_ns = u128::from(self.world.clock.wall().0) * 1_000_000;
        self.exporter.enqueue(spans::encode(trace, exchange, now_ns));
    }
}
