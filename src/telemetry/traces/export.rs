//! The OTLP/HTTP exporter: a bounded queue of spans, sent in batches. It retries as the collector's responses
//! direct.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use config::node::TracesFile;
use gateway_io::outbound::{HttpClient, OutboundError, Service, retry_after};
use http::{Response, StatusCode};
use parking_lot::Mutex;
use serde::Deserialize;
use serde_json::{Value, json};
use tracing::warn;
use world::warnings::WarningLimiter;
use world::{BootNs, UnixMs};

use super::spans::attributes;

/// The maximum number of spans queued for export.
const QUEUE_MAX: usize = 8_192;
/// The maximum number of spans per export request.
const BATCH_MAX: usize = 1_024;
const EXPORT_INTERVAL: Duration = Duration::from_secs(1);
/// The delay before the first retry. It doubles with each attempt, and gets up to 50 % of jitter.
const BACKOFF: Duration = Duration::from_secs(1);
const ATTEMPTS: u32 = 5;
/// The default timeout of OTLP exporters.
const EXPORT_TIMEOUT: Duration = Duration::from_secs(10);
/// The statuses after which OTLP permits a retry.
const RETRYABLE: [u16; 4] = [429, 502, 503, 504];
/// How much of the collector's explanation is logged.
const MESSAGE_CHARS_MAX: usize = 200;

/// Process-wide.
static DROPPED: AtomicU64 = AtomicU64::new(0);

/// The number of spans dropped because the queue was full, the export failed, or the collector rejected them.
pub fn dropped() -> u64 {
    DROPPED.load(Ordering::Relaxed)
}

pub fn count_dropped(spans: u64) {
    DROPPED.fetch_add(spans, Ordering::Relaxed);
}

/// Why spans were dropped.
#[derive(Debug, thiserror::Error)]
pub enum ExportError {
    #[error("the collector rejected the batch with status {status}: {message:?}")]
    Rejected { status: StatusCode, message: String },
    /// With 0 spans, the message is a warning.
    #[error("the collector rejected {spans} spans of the batch: {message:?}")]
    PartialSuccess { spans: u64, message: String },
    #[error("the collector is unavailable: status {status}")]
    Unavailable { status: StatusCode, retry_after: Option<Duration> },
    #[error(transparent)]
    Request(#[from] OutboundError),
}

impl ExportError {
    fn is_retryable(&self) -> bool {
        matches!(self, Self::Unavailable { .. } | Self::Request(_))
    }

    /// How many spans of a batch are lost.
    fn lost(&self, batch: u64) -> u64 {
        match self {
            Self::PartialSuccess { spans, .. } => batch.min(*spans),
            _ => batch,
        }
    }
}

/// Data-plane threads enqueue spans, and never wait for the collector.
pub struct Exporter {
    settings: TracesFile,
    node: String,
    client: HttpClient,
    queue: Mutex<Vec<Value>>,
    /// The end of the current backoff. It also holds back later batches.
    paused_until: Mutex<BootNs>,
}

impl Exporter {
    pub fn new(client: HttpClient, settings: TracesFile, node: String) -> Self {
        Self { settings, node, client, queue: Mutex::default(), paused_until: Mutex::default() }
    }

    pub fn is_full(&self) -> bool {
        self.queue.lock().len() >= QUEUE_MAX
    }

    /// Queues the spans of one request, or drops them all if they do not fit.
    pub fn enqueue(&self, spans: Vec<Value>) {
        let mut queue = self.queue.lock();
        if queue.len() + spans.len() > QUEUE_MAX {
            count_dropped(spans.len() as u64);
        } else {
            queue.extend(spans);
        }
    }

    /// Never returns.
    pub async fn export_periodically(&self) {
        let clock = &self.client.world.clock;
        let mut warnings = WarningLimiter::default();
        let mut report = |error: ExportError| {
            if let Some(suppressed) = warnings.line("traces", clock.boot()) {
                let error = self.settings.url.without_secrets(&error.to_string());
                warn!(error, suppressed, dropped = dropped(), "cannot export spans to the OTLP collector");
            }
        };
        loop {
            clock.sleep(EXPORT_INTERVAL).await;
            while let Some(batch) = self.next_batch() {
                self.export(batch, ATTEMPTS).await.unwrap_or_else(&mut report);
            }
        }
    }

    /// Exports all queued spans, trying each batch up to `attempts` times.
    ///
    /// # Errors
    /// At the first batch for which the collector is unavailable.
    pub async fn flush(&self, attempts: u32) -> Result<(), ExportError> {
        while let Some(batch) = self.next_batch() {
            match self.export(batch, attempts).await {
                Err(error) if error.is_retryable() => return Err(error),
                _ => {}
            }
        }
        Ok(())
    }

    fn next_batch(&self) -> Option<Vec<Value>> {
        let mut queue = self.queue.lock();
        let count = queue.len().min(BATCH_MAX);
        (count > 0).then(|| queue.drain(..count).collect())
    }

    /// Spans that the collector does not accept are dropped and counted.
    async fn export(&self, batch: Vec<Value>, attempts: u32) -> Result<(), ExportError> {
        let count = batch.len() as u64;
        let body = self.message(batch).to_string();
        let mut attempt = 0;
        loop {
            let Err(error) = self.send(body.clone()).await else { return Ok(()) };
            if error.is_retryable() {
                self.back_off(attempt, &error);
            }
            attempt += 1;
            if !error.is_retryable() || attempt >= attempts {
                count_dropped(error.lost(count));
                return Err(error);
            }
        }
    }

    async fn send(&self, body: String) -> Result<(), ExportError> {
        let clock = &self.client.world.clock;
        let pause_ns = self.paused_until.lock().since(clock.boot());
        if pause_ns > 0 {
            clock.sleep(Duration::from_nanos(pause_ns)).await;
        }
        let TracesFile { url, ca, credentials, .. } = &self.settings;
        let service = Service { url, ca: ca.as_deref(), credentials: credentials.as_ref() };
        let response = self.client.post(service, &[], body, EXPORT_TIMEOUT).await?;
        interpret(&response, clock.wall())
    }

    fn back_off(&self, attempt: u32, error: &ExportError) {
        let world = &self.client.world;
        let mut jitter = [0];
        world.rng.fill(&mut jitter);
        let mut delay =
            (BACKOFF * 2_u32.pow(attempt.min(ATTEMPTS))).mul_f64(1.0 + f64::from(jitter[0]) / 512.0);
        if let ExportError::Unavailable { retry_after: Some(retry_after), .. } = error {
            delay = delay.max(*retry_after);
        }
        *self.paused_until.lock() = world.clock.boot().plus(delay);
    }

    fn message(&self, spans: Vec<Value>) -> Value {
        let resource = attributes([
            ("service.name", Some("quorumgate".into())),
            ("service.version", Some(env!("CARGO_PKG_VERSION").into())),
            ("service.instance.id", Some(self.node.as_str().into())),
        ]);
        let scope = json!({ "scope": { "name": "quorumgate" }, "spans": spans });
        json!({ "resourceSpans": [{ "resource": { "attributes": resource }, "scopeSpans": [scope] }] })
    }
}

/// The members of `ExportTraceServiceResponse` and, for a failure, of `google.rpc.Status`.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct ResponseBody {
    partial_success: PartialSuccess,
    message: String,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct PartialSuccess {
    rejected_spans: Option<Int64>,
    error_message: String,
}

/// Protobuf's JSON mapping allows both forms.
#[derive(Deserialize)]
#[serde(untagged)]
enum Int64 {
    Number(u64),
    Text(String),
}

fn interpret(response: &Response<Bytes>, now: UnixMs) -> Result<(), ExportError> {
    let status = response.status();
    if RETRYABLE.contains(&status.as_u16()) {
        return Err(ExportError::Unavailable { status, retry_after: retry_after(response.headers(), now) });
    }
    let body: ResponseBody = serde_json::from_slice(response.body()).unwrap_or_default();
    let truncate = |message: &str| -> String { message.chars().take(MESSAGE_CHARS_MAX).collect() };
    if !status.is_success() {
        return Err(ExportError::Rejected { status, message: truncate(&body.message) });
    }
    let PartialSuccess { rejected_spans, error_message } = body.partial_success;
    let spans = match rejected_spans {
        Some(Int64::Number(spans)) => spans,
        Some(Int64::Text(spans)) => spans.parse().unwrap_or(0),
        None => 0,
    };
    if spans == 0 && error_message.is_empty() {
        return Ok(());
    }
    Err(ExportError::PartialSuccess { spans, message: truncate(&error_message) })
}

#[cfg(test)]
mod tests {
    use config::units::Percentage;
    use config::web_url::WebUrl;
    use gateway_io::outbound::testing::{response, scripted};
    use tokio::time::Instant;
    use world::testing::TestWorld;

    use super::*;

    /// The collector panics at a request for which it has no response.
    fn exporter(responses: Vec<Vec<u8>>) -> Exporter {
        let (client, _) = scripted(&TestWorld::new(), responses);
        let settings = TracesFile {
            url: WebUrl::parse("http://collector.test/v1/traces").expect("a URL"),
            ca: None,
            credentials: None,
            share: Percentage::parse("1%").expect("a percentage"),
        };
        Exporter::new(client, settings, "node-1".to_owned())
    }

    #[tokio::test(start_paused = true)]
    async fn retry_after_delays_the_retry_and_the_next_batch() {
        let throttled = response("429 Too Many Requests\r\nretry-after: 60", b"");
        let exporter = exporter(vec![throttled.clone(), throttled, response("200 OK", b"{}")]);
        let started = Instant::now();
        assert!(exporter.export(vec![json!({})], 2).await.is_err());
        assert_eq!(started.elapsed().as_secs(), 60);
        exporter.export(vec![json!({})], 2).await.expect("it is accepted");
        assert_eq!(started.elapsed().as_secs(), 120);
    }

    #[tokio::test(start_paused = true)]
    async fn rejected_spans_are_not_sent_again() {
        for (status, body, lost) in [
            ("200 OK", r#"{"partialSuccess": {"rejectedSpans": "2", "errorMessage": "too large"}}"#, 2),
            ("200 OK", r#"{"partialSuccess": {"rejectedSpans": 9}}"#, 4),
            ("500 Internal Server Error", "not JSON", 4),
        ] {
            let exporter = exporter(vec![response(status, body.as_bytes())]);
            let error = exporter.export(vec![json!({}); 4], ATTEMPTS).await.expect_err("spans are lost");
            assert_eq!(error.lost(4), lost, "{body}");
        }
    }
}
