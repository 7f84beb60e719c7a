//! A simulated upstream. It records each request with the gateway's admission headers, and responds according
//! to its active fault. It also serves the calls of an auth service, with the same faults.

mod exchange;
mod scripted;

use std::collections::BTreeMap;
use std::io;
use std::ops::Range;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use http_body_util::{BodyExt, Full, StreamBody};
use hyper::body::{Frame, Incoming};
use hyper::header::HeaderName;
use hyper::service::service_fn;
use hyper::{HeaderMap, Request, Response, StatusCode, Version};
use hyper_util::rt::{TokioExecutor, TokioIo};
use hyper_util::server::conn::auto;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use self::exchange::{Exchange, ExchangeBody};
use self::scripted::ScriptedResponse;
use crate::faults::UpstreamFault;
use crate::history::endpoint_sets::EndpointSetEvent;
use crate::history::event::{Charge, Event};
use crate::history::observations::Service;
use crate::history::recorder::Recorder;
use crate::history::request::RequestNumber;
use crate::history::script::{ModelCall, Outage};
use crate::machine::addresses::{HostNumber, NUMBER, NUMBER_HEADERS};
use crate::machine::clock::{MachineClock, TrueNs};
use crate::machine::host::Ended;
use crate::machine::network::{Network, SimListener, SimStream};
use crate::machine::random::Random;
use crate::revision::renames::FirstNames;
use crate::revision::sessions::called_issuer;
use crate::simulated_cluster::bodies::{self, content, has_body};
use crate::simulated_cluster::scripts::Scripts;
use crate::simulated_cluster::{cache, deadlines, metered, sessions};

/// An open connection notices within this time that its upstream refuses connections.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Less than the timeouts of generated gateway configurations.
const CRAWLS: Duration = Duration::from_millis(1_500);

/// An upstream's active faults, each for all endpoints or for the numbered one.
pub type UpstreamFaults = Vec<(Option<u16>, UpstreamFault)>;

#[derive(Clone)]
pub struct Upstream {
    pub host: HostNumber,
    pub name: Arc<str>,
    /// One for each endpoint.
    pub ports: Range<u16>,
    /// The number of this endpoint within its upstream, starting at 1.
    pub endpoint: u16,
    /// Whether it has an endpoint set in every revision.
    pub has_set: bool,
    pub has_health_check: bool,
    pub renames: Arc<FirstNames>,
    pub network: Network,
    pub recorder: Recorder,
    pub scripts: Scripts,
    /// Whether the end of each exchange is an event.
    pub records_exchanges: bool,
    pub seed: u64,
    /// Counts requests during the faults that affect only some of them.
    pub turns: Arc<AtomicU64>,
    /// The faults of this upstream; the last one counts.
    pub faults: Arc<Mutex<UpstreamFaults>>,
    /// The clocks of all nodes: admission times are readings of them.
    pub clocks: BTreeMap<HostNumber, Arc<MachineClock>>,
}

impl Upstream {
    fn fault(&self) -> Option<UpstreamFault> {
        let faults = self.faults.lock().expect("the lock is not poisoned");
        let mut own = faults.iter().filter(|(endpoint, _)| endpoint.is_none_or(|it| it == self.endpoint));
        own.next_back().map(|(_, fault)| *fault)
    }

    /// Whether the next request is among this share. The first one is, so that a small share is tested too.
    fn is_next_among(&self, percent: u8) -> bool {
        let turn = self.turns.fetch_add(1, Ordering::Relaxed);
        let mut random = Random::new(self.seed, &format!("turn {turn} of {}", self.name));
        turn == 0 || random.within(1..=100) <= u64::from(percent)
    }

    fn observe_use(&self) {
        self.recorder.observe_use(Service::Upstream { name: self.name.to_string(), endpoint: self.endpoint });
    }

    /// Records a request, and returns its number and its exchange.
    fn reached(&self, node: HostNumber, headers: &HeaderMap) -> (RequestNumber, Exchange) {
        let number = number_of(headers).unwrap_or(u64::MAX);
        let charges = charges(headers, &self.renames, &self.clocks[&node]);
        self.recorder.record(Event::Arrived { number, node, upstream: self.name.clone(), charges });
        self.observe_use();
        if self.has_set {
            self.recorder
                .record(Event::EndpointSet(EndpointSetEvent::Reached { number, endpoint: self.endpoint }));
        }
        (number, Exchange::new(self.records_exchanges.then(|| self.recorder.clone()), number, node))
    }

    /// Records which model a request calls, and returns the outage that its script has for that model.
    fn model_called(
        &self,
        number: RequestNumber,
        call: &ModelCall,
        path: &str,
        body: &[u8],
    ) -> Option<Outage> {
        let model = metered::model(path, body)?;
        let candidate = call.candidate(&self.name, &model);
        self.recorder.record(Event::ModelCalled { number, upstream: self.name.clone(), model });
        candidate?.outage
    }
}

/// Serves the upstreams of one host.
pub async fn serve(upstreams: Vec<Upstream>) -> Ended {
    for upstream in upstreams {
        for (endpoint, port) in (1..).zip(upstream.ports.clone()) {
            let listener =
                upstream.network.listen(upstream.host, port).expect("each endpoint has its own port");
            tokio::spawn(accept(Upstream { endpoint, ..upstream.clone() }, listener));
        }
    }
    std::future::pending().await
}

async fn accept(upstream: Upstream, listener: SimListener) {
    loop {
        let (stream, node, _) = listener.accept().await;
        tokio::spawn(connection(upstream.clone(), stream, node));
    }
}

async fn connection(upstream: Upstream, mut stream: SimStream, node: HostNumber) {
    // No request is read during these faults, but only a request or a health check opens a connection.
    let is_unread = matches!(upstream.fault(), Some(UpstreamFault::Refuses | UpstreamFault::Garbage));
    if is_unread && !upstream.has_health_check {
        upstream.observe_use();
    }

    match upstream.fault() {
        Some(UpstreamFault::Refuses) => return,
        Some(UpstreamFault::Garbage) => {
            // The gateway may have disconnected.
            let _ = stream.write_all(b"SPDY/9 over easy\r\n\r\n").await;
            return;
        }
        Some(fault @ (UpstreamFault::Doubles | UpstreamFault::Interim | UpstreamFault::Switches)) => {
            // The gateway may close the connection at any time.
            let _ = serve_raw(upstream, stream, node, fault).await;
            return;
        }
        _ => {}
    }

    // An upstream that refuses connections also closes those that are open.
    let seen = upstream.clone();
    let gone = async move {
        while seen.fault() != Some(UpstreamFault::Refuses) {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    };

    let reset = Arc::new(tokio::sync::Notify::new());
    let notify = reset.clone();
    let response = service_fn(move |request| response(upstream.clone(), node, notify.clone(), request));
    let builder = auto::Builder::new(TokioExecutor::new());
    let served = builder.serve_connection(TokioIo::new(stream), response);
    // The gateway may close the connection at any time.
    tokio::select! {
        biased;
        () = reset.notified() => {}
        () = gone => {}
        _ = served => {}
    }
}

async fn response(
    upstream: Upstream,
    node: HostNumber,
    reset: Arc<tokio::sync::Notify>,
    request: Request<Incoming>,
) -> Result<Response<ExchangeBody>, !> {
    let Some(number) = number_of(request.headers()) else {
        return Ok(Exchange::new(None, 0, node).respond(health(upstream.fault()).await, false));
    };
    if let Some(issuer) = called_issuer(request.uri().path()) {
        let decision = sessions::decide(issuer, request.headers());
        return Ok(send_decision(&upstream, node, number, decision, reset).await);
    }

    let (number, exchange) = upstream.reached(node, request.headers());
    let fault_on_arrival = upstream.fault();
    let script = upstream.scripts.get(number);
    let is_logged = script.as_ref().is_some_and(|script| script.is_logged());

    let response = cache::with_group(Response::builder().header(NUMBER, number), &request);
    let intended = match script {
        Some(script) => {
            let version = request.version();
            let uri = request.uri().clone();
            let timeout = deadlines::upstream_timeout(request.headers());
            let Ok(received) = bodies::read(request.into_body(), Version::HTTP_11, None).await else {
                close_after_truncation(version, &reset);
                return std::future::pending().await;
            };
            let outage =
                script.call().and_then(|call| upstream.model_called(number, call, uri.path(), &received));
            scripted::respond(response, number, &script, &received, outage, timeout).await
        }
        None => {
            receive(upstream.recorder.clone(), number, reset.clone(), request).await;
            ScriptedResponse {
                head: response,
                content: content(number),
                body: bodies::body(number),
                aborts: false,
            }
        }
    };

    // A logged response may take longer than the whole fault.
    let fault = if is_logged { fault_on_arrival } else { upstream.fault() };
    let aborts = intended.aborts;
    Ok(exchange.respond(apply_fault(&upstream, fault, number, intended, reset).await, aborts))
}

/// Responds to a call of an auth service, and records an approval.
async fn send_decision(
    upstream: &Upstream,
    node: HostNumber,
    number: RequestNumber,
    head: hyper::http::response::Builder,
    reset: Arc<tokio::sync::Notify>,
) -> Response<ExchangeBody> {
    upstream.observe_use();

    let content = Bytes::from_static(b"decided");
    let intended =
        ScriptedResponse { head, body: Full::new(content.clone()).boxed(), content, aborts: false };
    let response = apply_fault(upstream, upstream.fault(), number, intended, reset).await;
    if response.status() == StatusCode::OK {
        upstream.recorder.record(Event::Approved { number, node });
    }
    Exchange::new(None, number, node).respond(response, false)
}

/// What becomes of a response under `fault`. Returns when its headers are due.
async fn apply_fault(
    upstream: &Upstream,
    fault: Option<UpstreamFault>,
    number: RequestNumber,
    intended: ScriptedResponse,
    reset: Arc<tokio::sync::Notify>,
) -> Response<bodies::Body> {
    let ScriptedResponse { head: mut response, content: body_bytes, body: intact_body, aborts } = intended;
    let body = match fault {
        Some(UpstreamFault::Resets) => {
            reset.notify_one();
            std::future::pending::<()>().await;
            intact_body
        }
        Some(UpstreamFault::Hangs) => {
            tokio::time::sleep(Duration::from_mins(1)).await;
            intact_body
        }
        Some(UpstreamFault::Crawls) => {
            tokio::time::sleep(CRAWLS).await;
            intact_body
        }
        Some(UpstreamFault::Slow { by_ms }) => {
            tokio::time::sleep(Duration::from_millis(by_ms)).await;
            intact_body
        }
        Some(UpstreamFault::FailsSome { percent }) => {
            if upstream.is_next_among(percent) {
                response = response.status(503);
            }
            intact_body
        }
        Some(UpstreamFault::Wavers) => {
            if upstream.turns.fetch_add(1, Ordering::Relaxed).is_multiple_of(2) {
                response = response.status(503);
            }
            intact_body
        }
        Some(UpstreamFault::Fails) => {
            response = response.status(503);
            intact_body
        }
        // Closes the connection after the response, without `Connection: close`. The next request finds it
        // closed, or reaches `serve_raw`.
        Some(
            UpstreamFault::Closes | UpstreamFault::Doubles | UpstreamFault::Interim | UpstreamFault::Switches,
        ) => {
            tokio::spawn(async move {
                tokio::time::sleep(Duration::from_millis(3)).await;
                reset.notify_one();
            });
            intact_body
        }
        Some(UpstreamFault::Trickles) if aborts => intact_body,
        Some(UpstreamFault::Trickles) => {
            let piece = body_bytes.len().div_ceil(6);
            bodies::slowly(body_bytes, piece, Duration::from_millis(150))
        }
        Some(UpstreamFault::Truncates) if aborts => intact_body,
        Some(UpstreamFault::Truncates) => {
            if number.is_multiple_of(2) {
                response = response.header("content-length", body_bytes.len());
            }
            truncated_body(body_bytes.slice(..body_bytes.len() / 2), reset)
        }
        Some(UpstreamFault::Refuses | UpstreamFault::Garbage) | None => {
            if bodies::content_length(number).is_some() {
                response = response.header("content-length", body_bytes.len());
            }
            intact_body
        }
    };
    response.body(body).expect("a well-formed response")
}

/// A body that sends `half`, and then closes its connection through `reset`.
fn truncated_body(half: Bytes, reset: Arc<tokio::sync::Notify>) -> bodies::Body {
    let bytes = futures_util::stream::unfold(Some(half), move |half| {
        let reset = reset.clone();
        async move {
            let Some(half) = half else {
                tokio::time::sleep(Duration::from_millis(3)).await;
                reset.notify_one();
                return std::future::pending().await;
            };
            Some((Ok(Frame::data(half)), None))
        }
    });
    BodyExt::boxed(StreamBody::new(bytes))
}

/// The response to a health check.
async fn health(fault: Option<UpstreamFault>) -> Response<bodies::Body> {
    let status = match fault {
        Some(UpstreamFault::Hangs) => std::future::pending().await,
        Some(UpstreamFault::Crawls) => {
            tokio::time::sleep(CRAWLS).await;
            200
        }
        Some(UpstreamFault::Slow { by_ms }) => {
            tokio::time::sleep(Duration::from_millis(by_ms)).await;
            200
        }
        Some(UpstreamFault::Fails | UpstreamFault::Resets) => 503,
        _ => 200,
    };
    Response::builder().status(status).body(bodies::empty()).expect("a well-formed response")
}

/// Verifies a request's body. Returns when the response may begin.
async fn receive(
    recorder: Recorder,
    number: RequestNumber,
    reset: Arc<tokio::sync::Notify>,
    request: Request<Incoming>,
) {
    let (head, body) = request.into_parts();
    let taken = async move {
        match bodies::read(body, head.version, Some(number)).await {
            Ok(body) if has_body(&head.method) => verify_body(&recorder, number, &body),
            Ok(_) => {}
            Err(_) => close_after_truncation(head.version, &reset),
        }
    };
    // Every other response is sent before the request's body has been read.
    if number.is_multiple_of(2) {
        taken.await;
    } else {
        tokio::spawn(taken);
    }
}

/// Ends the exchange of a request whose body was cut off. hyper does that by itself when an HTTP/2 stream is
/// reset, but it stops watching an HTTP/1.1 connection that was closed in the middle of a body.
fn close_after_truncation(version: Version, reset: &tokio::sync::Notify) {
    if version != Version::HTTP_2 {
        reset.notify_one();
    }
}

/// Responds in ways that an HTTP library does not allow.
async fn serve_raw(
    upstream: Upstream,
    mut stream: SimStream,
    node: HostNumber,
    fault: UpstreamFault,
) -> io::Result<()> {
    let mut received = Vec::new();
    loop {
        let head_bytes = loop {
            if let Some(at) = received.windows(4).position(|four| four == b"\r\n\r\n") {
                break at + 4;
            }
            if stream.read_buf(&mut received).await? == 0 {
                return Ok(());
            }
        };

        if received.starts_with(b"PRI ") {
            // An HTTP/2 client understands none of this anyway.
            return stream.write_all(b"HTTP/1.1 200 OK\r\n\r\n").await;
        }
        let headers = fields(&received[..head_bytes]);
        if number_of(&headers).is_none() {
            // A health check.
            return stream.write_all(b"HTTP/1.1 200 OK\r\ncontent-length: 0\r\n\r\n").await;
        }

        let path = std::str::from_utf8(&received[..head_bytes]).ok().and_then(|head| head.split(' ').nth(1));
        if path.and_then(called_issuer).is_some() {
            // This simple server is no auth service.
            upstream.observe_use();
            return Ok(());
        }

        let (number, _) = upstream.reached(node, &headers);
        if headers.contains_key("transfer-encoding") || upstream.scripts.get(number).is_some() {
            // This simple server neither reads chunked bodies nor follows scripts.
            return Ok(());
        }

        let body_bytes = text(&headers, "content-length").and_then(|length| length.parse().ok()).unwrap_or(0);
        while received.len() < head_bytes + body_bytes {
            if stream.read_buf(&mut received).await? == 0 {
                return Ok(());
            }
        }

        let rest = received.split_off(head_bytes + body_bytes);
        if body_bytes > 0 {
            verify_body(&upstream.recorder, number, &received[head_bytes..]);
        }
        received = rest;

        stream.write_all(&raw_response(fault, number)).await?;
    }
}

/// The response to a request, together with the other responses that `fault` adds.
fn raw_response(fault: UpstreamFault, number: RequestNumber) -> Vec<u8> {
    let response = |number| {
        let body = content(number);
        let head = format!("HTTP/1.1 200 OK\r\n{NUMBER}: {number}\r\ncontent-length: {}\r\n\r\n", body.len());
        [head.as_bytes(), &body].concat()
    };

    match fault {
        UpstreamFault::Doubles => [response(number), response(number + 1)].concat(),
        UpstreamFault::Interim => {
            let early = b"HTTP/1.1 103 Early Hints\r\nlink: </style.css>; rel=preload\r\n\r\n";
            [&early[..], b"HTTP/1.1 100 Continue\r\n\r\n", early, &response(number)].concat()
        }
        _ => {
            let switch =
                b"HTTP/1.1 101 Switching Protocols\r\nconnection: upgrade\r\nupgrade: websocket\r\n\r\n";
            [&switch[..], &response(number)].concat()
        }
    }
}

/// Parses the headers of a request that the gateway wrote.
fn fields(head: &[u8]) -> HeaderMap {
    let lines = std::str::from_utf8(head).unwrap_or_default().lines().skip(1);
    let pairs = lines.filter_map(|line| {
        let (name, value) = line.split_once(": ")?;
        Some((name.parse::<HeaderName>().ok()?, value.as_bytes().try_into().ok()?))
    });
    pairs.collect()
}

/// Records a request body that differs from the one that was sent.
fn verify_body(recorder: &Recorder, number: RequestNumber, body: &[u8]) {
    let expected = content(number);
    if body != expected {
        let found =
            format!("an upstream accepted a body of {} bytes, expected {}", body.len(), expected.len());
        recorder.record(Event::WrongBody { number, found });
    }
}

/// `None` for a health check.
fn number_of(headers: &HeaderMap) -> Option<RequestNumber> {
    NUMBER_HEADERS.iter().find_map(|name| text(headers, name)?.parse().ok())
}

fn text<'a>(headers: &'a HeaderMap, name: &str) -> Option<&'a str> {
    headers.get(name)?.to_str().ok()
}

/// Parses `quorumgate-charges`, with the time of each charge.
fn charges(headers: &HeaderMap, renames: &FirstNames, clock: &MachineClock) -> Vec<Charge> {
    let instant = |name| text(headers, name).and_then(|ns| ns.parse().ok()).map(|ns| clock.true_at(ns));
    let admitted: TrueNs = instant("quorumgate-admitted-ns").unwrap_or(0);
    let screened_at = instant("quorumgate-screened-ns").unwrap_or(admitted);
    let all = text(headers, "quorumgate-charges").unwrap_or_default().split(',');
    let is_in =
        |header, quota| text(headers, header).unwrap_or_default().split(',').any(|name| name == quota);
    let parsed = all.filter_map(|one| {
        let parts: Vec<&str> = one.split(':').collect();
        let [quota, limit, tenant, value, cost] = parts[..] else { return None };
        let key = format!("{limit}:{tenant}:{value}");
        let screened = is_in("quorumgate-screened", quota);
        let shared = is_in("quorumgate-shared", quota);
        let allowed = is_in("quorumgate-allowed", quota);
        let quota = renames.get(quota).map_or(quota, |first| first.as_str());
        let at = if screened { screened_at } else { admitted };
        Some(Charge { quota: quota.to_owned(), key, cost: cost.parse().ok()?, at, shared, allowed, screened })
    });
    parsed.collect()
}
