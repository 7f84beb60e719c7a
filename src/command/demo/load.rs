//! An open-loop load generator: sends the tenants' requests at fixed times and stores the results.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use http_body_util::{BodyExt, Empty};
use hyper::client::conn::http1::SendRequest;
use hyper::{Request, StatusCode};
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use tokio::time::{Instant, MissedTickBehavior};

use super::workloads::TenantLoad;
use crate::command::token::SigningError;

const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);
const TICK: Duration = Duration::from_millis(5);
const IN_FLIGHT_MAX: u64 = 4_000;

/// A node as a load balancer would see it.
#[derive(Debug)]
pub struct Target {
    address: SocketAddr,
    up: AtomicBool,
    /// Incremented at each kill, to distinguish requests lost with the node from real failures.
    kills: AtomicU64,
    idle: Mutex<Vec<SendRequest<Empty<Bytes>>>>,
}

impl Target {
    pub fn new(address: SocketAddr) -> Self {
        Self { address, up: AtomicBool::new(true), kills: AtomicU64::new(0), idle: Mutex::default() }
    }

    /// Removes the node from rotation just before it is killed.
    pub fn mark_killed(&self) {
        // The order matters: a sender that still sees the node as up must have read the old kill count.
        self.up.store(false, Ordering::SeqCst);
        self.kills.fetch_add(1, Ordering::SeqCst);
        self.idle.lock().clear();
    }

    /// Removes the node from rotation before a graceful shutdown. Requests in flight complete.
    pub fn drain(&self) {
        self.up.store(false, Ordering::SeqCst);
    }

    /// Returns the node to rotation once it is ready.
    pub fn restore(&self) {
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

/// The running load.
#[derive(Debug)]
pub struct Load {
    targets: Arc<Vec<Target>>,
    sent: Arc<Mutex<Vec<RequestResult>>>,
    in_flight: Arc<AtomicU64>,
    /// Requests that were not sent because too many were in flight. Any of these invalidates the test.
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
        let in_flight = Arc::new(AtomicU64::new(0));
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
                in_flight: in_flight.clone(),
                skipped: skipped.clone(),
            };
            tasks.push(tokio::spawn(sender.run(duration.clone())));
        }
        Ok(Self { targets, sent, in_flight, skipped, duration, tasks })
    }

    /// Changes the total duration of a load that is still running.
    pub fn set_duration(&self, duration: Duration) {
        *self.duration.lock() = duration;
    }

    pub fn targets(&self) -> &[Target] {
        &self.targets
    }

    /// Results so far: served, over quota, undecided, failed, lost with a node.
    pub fn counts(&self) -> [usize; 5] {
        let mut counts = [0; 5];
        for sent in self.sent.lock().iter() {
            counts[match sent.outcome {
                Outcome::Served => 0,
                Outcome::OverQuota => 1,
                Outcome::Undecided => 2,
                Outcome::Failed(_) | Outcome::Forbidden => 3,
                Outcome::LostWithNode => 4,
            }] += 1;
        }
        counts
    }

    /// Waits for the last responses. Returns all requests, and how many were not sent because too many were in flight.
    pub async fn finish(self) -> (Vec<RequestResult>, u64) {
        for task in self.tasks {
            // Senders do not return errors. If one panics, requests are missing.
            let _ = task.await;
        }
        let until = Instant::now() + RESPONSE_TIMEOUT;
        while self.in_flight.load(Ordering::SeqCst) > 0 && Instant::now() < until {
            tokio::time::sleep(TICK).await;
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
    in_flight: Arc<AtomicU64>,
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
                // Read the kill count before sending: on a busy machine, the node may be killed before the
                // task runs.
                let chosen =
                    (0..self.targets.len()).map(|k| (first + k) % self.targets.len()).find_map(|node| {
                        let target = &self.targets[node];
                        let kills = target.kills.load(Ordering::SeqCst);
                        target.up.load(Ordering::SeqCst).then_some((node, kills))
                    });
                let Some((node, kills)) = chosen else { continue };
                if self.in_flight.fetch_add(1, Ordering::SeqCst) >= IN_FLIGHT_MAX {
                    self.in_flight.fetch_sub(1, Ordering::SeqCst);
                    self.skipped.fetch_add(1, Ordering::SeqCst);
                    continue;
                }
                let sender = self.clone();
                tokio::spawn(async move {
                    let target = &sender.targets[node];
                    let sent_ns = boot_ns();
                    let exchange = exchange(target, sender.tenant.path, &sender.authorization);
                    let outcome = match tokio::time::timeout(RESPONSE_TIMEOUT, exchange).await {
                        Ok(Ok(outcome)) => outcome,
                        _ if target.kills.load(Ordering::SeqCst) != kills => Outcome::LostWithNode,
                        Ok(Err(error)) => Outcome::Failed(error.to_string()),
                        Err(_) => Outcome::Failed(format!("no response within {RESPONSE_TIMEOUT:?}")),
                    };
                    let sent = RequestResult {
                        tenant: sender.index,
                        node,
                        sent_ns,
                        responded_ns: boot_ns(),
                        outcome,
                    };
                    sender.sent.lock().push(sent);
                    sender.in_flight.fetch_sub(1, Ordering::SeqCst);
                });
            }
        }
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
    Ok(match status {
        StatusCode::OK => Outcome::Served,
        StatusCode::TOO_MANY_REQUESTS => Outcome::OverQuota,
        StatusCode::FORBIDDEN => Outcome::Forbidden,
        StatusCode::SERVICE_UNAVAILABLE if contains(&body, b"quota-undecided") => Outcome::Undecided,
        status => Outcome::Failed(format!("{status}: {}", String::from_utf8_lossy(&body))),
    })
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

/// CLOCK_BOOTTIME in ns: the clock that the nodes of this machine stamp admissions with.
pub fn boot_ns() -> u64 {
    let now = rustix::time::clock_gettime(rustix::time::ClockId::Boottime);
    u64::try_from(now.tv_sec).unwrap_or(0) * 1_000_000_000 + u64::try_from(now.tv_nsec).unwrap_or(0)
}
