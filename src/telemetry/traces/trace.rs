//! The trace of one request while it is being handled: its context, and the steps and upstream attempts so
//! far.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use config::action::Scheme;
use gateway_io::redactor;
use http::request::Parts;
use http::uri::Authority;
use http::{HeaderValue, Method, Request, Version, header};
use message::caller::Caller;
use message::received::Arrival;
use message::redaction::REDACTED;
use message::request_id::RequestId;
use message::trace_context::{self, Context};
use message::{forwarded, head};
use tokio::time::Instant;

/// An upper bound on the spans of one request.
const SPANS_PER_REQUEST_MAX: u64 = 1_000;
/// Strings that the client chooses are truncated to this length, which bounds the memory of queued spans.
const ATTRIBUTE_CHARS_MAX: usize = 512;

/// A request's trace context, and its spans so far.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Trace {
    pub(super) id: u128,
    /// The client's span. `None` if the trace starts here.
    pub(super) parent: Option<u64>,
    pub(super) is_sampled: bool,
    /// The client's `random-trace-id` flag.
    is_random: bool,
    request_id: RequestId,
    pub(super) started: Instant,
    /// `None` if the trace is not sampled.
    pub(super) request: Option<Box<ClientRequest>>,
    pub(super) steps: Vec<Step>,
    /// The number of span IDs allocated for steps.
    spans: u64,
}

/// The request as the client sent it. The query is left out, because it may hold credentials.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct ClientRequest {
    pub client: IpAddr,
    pub scheme: Scheme,
    pub host: Option<Authority>,
    pub path: String,
    pub version: Version,
    pub user_agent: Option<String>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Step {
    pub kind: StepKind,
    pub span: u64,
    /// Both times are relative to the request's arrival. `ended` is `None` while the step runs.
    pub started: Duration,
    pub ended: Option<Duration>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum StepKind {
    /// A step of the request pipeline.
    Internal(&'static str),
    Attempt(Box<Attempt>),
}

/// One request to an upstream.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Attempt {
    pub method: Method,
    pub scheme: Scheme,
    /// The resolved `address:port`.
    pub endpoint: Arc<str>,
    /// The endpoint's configured name.
    pub host: Option<Authority>,
    pub path: String,
    /// `None`: there is no result yet, or the attempt was cancelled.
    pub result: Option<AttemptResult>,
}

/// The response status, or the reason why there was no response.
pub type AttemptResult = Result<u16, &'static str>;

impl Trace {
    pub(super) fn begin(context: Option<Context>, arrival: &Arrival, is_sampled: bool) -> Box<Self> {
        Box::new(Self {
            // A new trace takes the request ID as its trace ID, so either finds the other.
            id: context.map_or(arrival.id.0, |it| it.trace),
            parent: context.map(|it| it.parent),
            is_sampled,
            // Never set for a new trace: some OpenTelemetry SDKs reject a `traceparent` with both flags.
            is_random: context.is_some_and(|it| it.is_random),
            request_id: arrival.id,
            started: arrival.at,
            request: None,
            steps: Vec::new(),
            spans: 0,
        })
    }

    /// Records the request for the server span.
    pub fn received(&mut self, parts: &Parts, caller: &Caller) {
        if self.is_sampled {
            let user_agent = parts.headers.get(header::USER_AGENT).and_then(|value| value.to_str().ok());
            self.request = Some(Box::new(ClientRequest {
                client: forwarded::client(&parts.headers, caller).to_canonical(),
                scheme: forwarded::scheme(&parts.headers, caller),
                host: head::requested_host(&parts.uri, &parts.headers).as_ref().and_then(authority),
                path: truncate(parts.uri.path()),
                version: parts.version,
                user_agent: user_agent.map(truncate),
            }));
        }
    }

    /// Forks the trace for a hedged attempt.
    pub fn fork(&self) -> Box<Self> {
        Box::new(Self {
            request: None,
            steps: Vec::new(),
            spans: self.spans + SPANS_PER_REQUEST_MAX,
            ..*self
        })
    }

    /// Merges the spans of a forked trace. The attempt whose response is used becomes the last step.
    pub fn join(&mut self, mut other: Self, other_responded: bool) {
        self.spans = self.spans.max(other.spans);
        if other_responded {
            self.end_attempt(None);
            self.steps.extend(other.steps);
        } else {
            other.end_attempt(None);
            let own = self.steps.pop();
            self.steps.extend(other.steps.into_iter().chain(own));
        }
    }

    /// The ID of the server span.
    pub(super) fn server_span(&self) -> u64 {
        self.span_id(0)
    }

    /// The request ID's own hash decides about sampling, so it is not uniform among sampled requests.
    fn span_id(&self, number: u64) -> u64 {
        RequestId(self.request_id.0 ^ u128::from(number + 1)).point().max(1)
    }

    fn next_span(&mut self) -> u64 {
        self.spans += 1;
        self.span_id(self.spans)
    }

    /// Records a pipeline step that has just finished. It started when the previous step finished.
    pub fn step(&mut self, name: &'static str) {
        if self.is_sampled {
            let now = self.started.elapsed();
            let started = self.steps.last().and_then(|it| it.ended).unwrap_or_default();
            let span = self.next_span();
            self.steps.push(Step { kind: StepKind::Internal(name), span, started, ended: Some(now) });
        }
    }

    /// Starts an upstream attempt, and propagates the trace context in the request.
    ///
    /// - `endpoint`: the resolved `address:port`.
    /// - `host`: the endpoint's configured name, as a `Host` header.
    pub fn attempt<B>(
        &mut self,
        request: &mut Request<B>,
        scheme: Scheme,
        endpoint: &Arc<str>,
        host: Option<&HeaderValue>,
    ) {
        // If the request is not sampled, a context from the client is forwarded unchanged.
        if !self.is_sampled && self.parent.is_some() {
            return;
        }

        let span = self.next_span();
        let context =
            Context { trace: self.id, parent: span, is_sampled: self.is_sampled, is_random: self.is_random };
        trace_context::set(request.headers_mut(), context);
        if !self.is_sampled {
            return;
        }

        self.end_attempt(None);
        let kind = StepKind::Attempt(Box::new(Attempt {
            method: request.method().clone(),
            scheme,
            endpoint: Arc::clone(endpoint),
            host: host.and_then(authority),
            path: truncate(request.uri().path()),
            result: None,
        }));
        self.steps.push(Step { kind, span, started: self.started.elapsed(), ended: None });
    }

    /// Finishes the last attempt, unless it has finished already. Without a status, it counts as cancelled.
    pub fn attempt_ended(&mut self, status: Option<u16>) {
        self.end_attempt(status.map(Ok));
    }

    /// Finishes the last attempt without a response. `reason` becomes its `error.type`.
    pub fn attempt_failed(&mut self, reason: &'static str) {
        self.end_attempt(Some(Err(reason)));
    }

    fn end_attempt(&mut self, result: Option<AttemptResult>) {
        if let Some(Step { kind: StepKind::Attempt(attempt), ended: ended @ None, .. }) =
            self.steps.last_mut()
        {
            attempt.result = result;
            *ended = Some(self.started.elapsed());
        }
    }
}

fn authority(host: &HeaderValue) -> Option<Authority> {
    if host.len() > ATTRIBUTE_CHARS_MAX {
        return None;
    }
    Authority::try_from(host.as_bytes()).ok()
}

/// Redacts first, because a secret that is cut off may no longer be recognized.
pub(super) fn truncate(text: &str) -> String {
    redactor::redact(text, REDACTED).chars().take(ATTRIBUTE_CHARS_MAX).collect()
}
