//! An open-loop load generator: sends the tenants' requests at fixed times and stores the results.

use std::fmt;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use api::ProblemDetails;
use bytes::Bytes;
use http_body_util::{BodyExt, Empty};
use hyper::client::conn::http1::SendRequest;
use hyper::{Request, StatusCode};
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use tokio::time::{Instant, MissedTickBehavior};

use super::workloads::TenantLoad;
use crate::command::token::SigningError;

pub const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);
const TICK: Duration = Duration::from_millis(5);
/// For each node.
const IN_FLIGHT_MAX: u64 = 1_500;

/// A node as a load balancer would see it.
#[derive(Debug)]
pub struct Target {
    address: SocketAddr,
    up: AtomicBool,
    /// Incremented at each kill, to distinguish requests lost with the node from real failures.
    kills: AtomicU64,
    in_flight: AtomicU64,
    idle: Mutex<Vec<SendRequest<Empty<Bytes>>>>,
}

impl Target {
    pub fn new(address: SocketAddr) -> Self {
        Self {
            address,
            up: AtomicBool::new(true),
            kills: AtomicU64::new(0),
            in_flight: AtomicU64::new(0),
            idle: Mutex::default(),
        }
    }

    /// Removes the node from rotation just before it is killed.
    pub fn mark_killed(&self) {
        // The order matters: a sender that still sees the node as up must have read the old kill count.
        self.up.store(false, Ordering::SeqCst);
        self.kills.fetch_add(1, Ordering::SeqCst);
        self.idle.lock().clear();
    }

    /// Removes the node from rotation before a graceful shutdown, and waits for its requests. On a busy
    /// machine, one of them could otherwise connect after the node has closed its port.
    pub async fn drain(&self) {
        self.up.store(false, Ordering::SeqCst);
        self.wait_for_responses().await;
    }

    /// Each request has a timeout, so this one only expires if a task has panicked.
    async fn wait_for_responses(&self) {
        let until = Instant::now() + 2 * RESPONSE_TIMEOUT;
        while self.in_flight.load(Ordering::SeqCst) > 0 && Instant::now() < until {
            tokio::time::sleep(TICK).await;
        }
    }

    /// Returns the node to rotation once it is ready.
    pub fn restore(&self) {
        self.idle.lock().clear();
        self.up.store(true, Ordering::SeqCst);
    }
}

/// The result of a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// 200.
    Served,
    /// 429.
    OverQuota,
    /// 503 with the problem `quota-undecided`.
    Undecided,
    /// No response in time, or a 503 from a node that is overloaded or has lost contact with the leader.
    Stalled,
    /// 403: its token lacks a scope.
    Forbidden,
    /// Any other result from a surviving node.
    Failed(String),
    /// The node was killed before it responded.
    LostWithNode,
}

#[derive(Clone, Debug)]
pub struct RequestResult {
    /// Index into the workload's tenants.
    pub tenant: usize,
    /// Index into the nodes.
    pub node: usize,
    /// CLOCK_BOOTTIME, ns.
    pub sent_ns: u64,
    /// CLOCK_BOOTTIME, ns.
    pub responded_ns: u64,
    pub outcome: Outcome,
}

/// The number of requests with each kind of result.
#[derive(Clone, Copy, Debug, Default)]
pub struct Tally {
    pub served: usize,
    pub rate_limited: usize,
    /// 503, or no response.
    pub unavailable: usize,
    pub forbidden: usize,
    pub failed: usize,
}

impl Tally {
    pub fn of<'a>(requests: impl IntoIterator<Item = &'a RequestResult>) -> Self {
        let mut tally = Self::default();
        for request in requests {
            tally.add(&request.outcome);
        }
        tally
    }

    pub fn add(&mut self, outcome: &Outcome) {
        match outcome {
            Outcome::Served => self.served += 1,
            Outcome::OverQuota => self.rate_limited += 1,
            Outcome::Undecided | Outcome::Stalled | Outcome::LostWithNode => self.unavailable += 1,
            Outcome::Forbidden => self.forbidden += 1,
            Outcome::Failed(_) => self.failed += 1,
        }
    }

    pub fn total(&self) -> usize {
        self.served + self.rate_limited + self.unavailable + self.forbidden + self.failed
    }
}

impl fmt::Display for Tally {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} served, {} rate-limited", self.served, self.rate_limited)?;
        for (count, label) in
            [(self.unavailable, "unavailable"), (self.forbidden, "forbidden"), (self.failed, "failed")]
        {
            if count > 0 {
                write!(f, ", {count} {label}")?;
            }
        }
        Ok(())
    }
}

/// The running load.
#[derive(Debug)]
pub struct Load {
    targets: Arc<Vec<Target>>,
    sent: Arc<Mutex<Vec<RequestResult>>>,
    /// Requests that were not sent because too many were in flight.
    skipped: Arc<AtomicU64>,
    duration: Arc<Mutex<Duration>>,
    tasks: Vec<tokio::task::JoinHandle<()>>,
}

impl Load {
    /// Starts sending the load of `tenants`, for `duration`.
    pub fn start(
        targets: Arc<Vec<Target>>,
        tenants: &[TenantLoad],
        duration: Duration,
    ) -> Result<Self, SigningError> {
        let sent = Arc::new(Mutex::new(Vec::new()));
        let skipped = Arc::new(AtomicU64::new(0));
        let duration = Arc::new(Mutex::new(duration));
        let mut tasks = Vec::new();
        for (index, tenant) in tenants.iter().copied().enumerate() {
            let token = super::local_cluster::token(tenant.name, &format!("{}-client", tenant.name))?;
            let sender = Sender {
                index,
                tenant,
                authorization: Arc::from(format!("Bearer {token}")),
                targets: targets.clone(),
                sent: sent.clone(),
                skipped: skipped.clone(),
            };
            tasks.push(tokio::spawn(sender.run(duration.clone())));
        }
        Ok(Self { targets, sent, skipped, duration, tasks })
    }

    /// Changes the total duration of a load that is still running.
    pub fn set_duration(&self, duration: Duration) {
        *self.duration.lock() = duration;
    }

    pub fn targets(&self) -> &[Target] {
        &self.targets
    }

    /// Evaluates the results so far.
    pub fn inspect<T>(&self, evaluate: impl FnOnce(&[RequestResult]) -> T) -> T {
        evaluate(&self.sent.lock())
    }

    /// Waits for the last responses. Returns all requests, and how many were not sent because too many were
    /// in flight.
    pub async fn finish(self) -> (Vec<RequestResult>, u64) {
        for task in self.tasks {
            // Senders do not return errors. If one panics, requests are missing.
            let _ = task.await;
        }
        for target in self.targets.iter() {
            target.wait_for_responses().await;
        }
        (std::mem::take(&mut self.sent.lock()), self.skipped.load(Ordering::SeqCst))
    }
}

#[derive(Clone)]
struct Sender {
    index: usize,
    tenant: TenantLoad,
    authorization: Arc<str>,
    targets: Arc<Vec<Target>>,
    sent: Arc<Mutex<Vec<RequestResult>>>,
    skipped: Arc<AtomicU64>,
}

impl Sender {
    async fn run(self, duration: Arc<Mutex<Duration>>) {
        let start = Instant::now();
        let mut ticks = tokio::time::interval(TICK);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);

        let mut number = 0;
        while start.elapsed() < *duration.lock() {
            ticks.tick().await;
            let at_ms = u64::try_from(start.elapsed().as_millis()).unwrap_or(u64::MAX);
            while number * 1000 < at_ms * self.tenant.offered_per_s {
                let first = self.tenant.spread.pick(number, at_ms, self.targets.len());
                number += 1;

                let Some((node, kills)) = self.next_running_node(first) else { continue };
                if self.targets[node].in_flight.fetch_add(1, Ordering::SeqCst) >= IN_FLIGHT_MAX {
                    self.targets[node].in_flight.fetch_sub(1, Ordering::SeqCst);
                    self.skipped.fetch_add(1, Ordering::SeqCst);
                    continue;
                }
                tokio::spawn(self.clone().send(node, kills));
            }
        }
    }

    /// The first running node, starting at `first`, and how often it has been killed. The count is read
    /// before sending: on a busy machine, the node may be killed before the request's task runs.
    fn next_running_node(&self, first: usize) -> Option<(usize, u64)> {
        (0..self.targets.len()).map(|offset| (first + offset) % self.targets.len()).find_map(|node| {
            let target = &self.targets[node];
            let kills = target.kills.load(Ordering::SeqCst);
            target.up.load(Ordering::SeqCst).then_some((node, kills))
        })
    }

    /// Sends one request, which `in_flight` already counts, and records its result.
    async fn send(self, node: usize, kills: u64) {
        let target = &self.targets[node];
        let sent_ns = boot_ns();
        let exchange = exchange(target, self.tenant.path, &self.authorization);
        let outcome = match tokio::time::timeout(RESPONSE_TIMEOUT, exchange).await {
            Ok(Ok(outcome)) => outcome,
            _ if target.kills.load(Ordering::SeqCst) != kills => Outcome::LostWithNode,
            Ok(Err(error)) => Outcome::Failed(error.to_string()),
            Err(_) => Outcome::Stalled,
        };

        let result = RequestResult { tenant: self.index, node, sent_ns, responded_ns: boot_ns(), outcome };
        self.sent.lock().push(result);
        target.in_flight.fetch_sub(1, Ordering::SeqCst);
    }
}

#[derive(Debug, thiserror::Error)]
pub enum ExchangeError {
    #[error("cannot connect: {0}")]
    Connect(#[from] std::io::Error),
    #[error(transparent)]
    Request(#[from] http::Error),
    #[error(transparent)]
    Http(#[from] hyper::Error),
}

/// Sends one request, on an idle connection if there is one.
pub async fn get(
    target: &Target,
    path: &str,
    authorization: &str,
) -> Result<(StatusCode, Bytes), ExchangeError> {
    // The lock is released at the end of this statement, before the next await.
    let idle = target.idle.lock().pop();
    let mut sender = match idle.filter(|sender| !sender.is_closed()) {
        Some(sender) => sender,
        None => connect(target.address).await?,
    };
    let request = Request::builder()
        .uri(path)
        .header(hyper::header::HOST, "orders.example")
        .header(hyper::header::AUTHORIZATION, authorization)
        .body(Empty::new())?;
    sender.ready().await?;
    let (head, body) = sender.send_request(request).await?.into_parts();
    let body = body.collect().await?.to_bytes();
    target.idle.lock().push(sender);
    Ok((head.status, body))
}

async fn exchange(target: &Target, path: &str, authorization: &str) -> Result<Outcome, ExchangeError> {
    let (status, body) = get(target, path, authorization).await?;
    Ok(classify(status, &body))
}

fn classify(status: StatusCode, body: &[u8]) -> Outcome {
    let is = |problem: &str| contains(body, format!("problem:{problem}").as_bytes());
    match status {
        StatusCode::OK => Outcome::Served,
        StatusCode::TOO_MANY_REQUESTS => Outcome::OverQuota,
        StatusCode::FORBIDDEN => Outcome::Forbidden,
        StatusCode::SERVICE_UNAVAILABLE if is("quota-undecided") => Outcome::Undecided,
        StatusCode::SERVICE_UNAVAILABLE if is("stale-view") || is("overloaded") => Outcome::Stalled,
        _ => Outcome::Failed(format!("{status}: {}", ProblemDetails::from_response(status, body).detail)),
    }
}

pub fn contains(text: &[u8], needle: &[u8]) -> bool {
    text.windows(needle.len()).any(|window| window == needle)
}

async fn connect(address: SocketAddr) -> Result<SendRequest<Empty<Bytes>>, ExchangeError> {
    let stream = tokio::net::TcpStream::connect(address).await?;
    stream.set_nodelay(true)?;
    let (sender, connection) = hyper::client::conn::http1::handshake(TokioIo::new(stream)).await?;
    tokio::spawn(connection);
    Ok(sender)
}

/// The time in ns of the clock that the nodes of this machine stamp admissions with.
pub fn boot_ns() -> u64 {
    world::Clock::boot(&gateway_io::os::Clocks).0
}
