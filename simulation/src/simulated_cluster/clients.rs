//! Simulated clients. Each sends the requests of one route, over keep-alive connections.

mod hang_up;
mod idempotency;
mod pacing;
mod slow_head;

use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use bytes::Bytes;
use http_body_util::{BodyExt, Full};
use hyper::{Method, Request, Response};
use jiff::Timestamp;
use tokio::sync::mpsc;
use tokio::task::JoinSet;

pub use self::idempotency::Renewal;
use super::api_keys::{self, FLOOD_TENANTS};
use super::bodies::{self, Body, content, has_body};
use super::deadlines;
use super::http::{HttpConnection, IdleConnections, connect, exchange, token};
use super::load_balancer::LoadBalancer;
use super::members::Members;
use super::metered;
use super::provider::ProviderKeys;
use super::scripts::Scripts;
use super::sessions;
use crate::history::cache::CacheEvent;
use crate::history::event::{self, Event, RequestEnd};
use crate::history::observations::Service;
use crate::history::recorder::Recorder;
use crate::history::request::{Protocol, RequestNumber, Target, Token};
use crate::history::script::{Failure, ModelCall, Outage, Script};
use crate::machine::addresses::{HTTP_PORT, HostNumber, NUMBER, address_of};
use crate::machine::host::Ended;
use crate::machine::network::Network;
use crate::machine::random::Random;
use crate::revision::access::Credential;
use crate::revision::costs::CostSources;
use crate::setup::client::{Input, Replay, ResponsePlan, ResponseTime, Spread};

/// Longer than any deadline of a node, so a request without a response by then will never get one. The
/// time of a logged response comes on top.
pub const REQUEST_TIMEOUT: Duration = Duration::from_secs(15);

/// What a client requests, how often, and how it behaves.
#[derive(Clone)]
pub struct Behaviour {
    pub tenant: String,
    pub client: String,
    pub token: Token,
    /// What it would send if its token were valid.
    pub credential: Option<Credential>,
    pub address: Ipv4Addr,
    pub target: Arc<Target>,
    pub inputs: Vec<Input>,
    /// The header that has the number of each request.
    pub number_header: &'static str,
    pub every: Duration,
    /// Takes the place of `every`.
    pub replay: Option<Replay>,
    pub at_once: u64,
    pub spread: Spread,
    pub protocol: Protocol,
    /// Whether the route supports `Idempotency-Key`.
    pub is_idempotency_route: bool,
    /// `None`: its retries repeat the credential.
    pub renewal: Option<Renewal>,
    pub kind: Kind,
    /// The number of tenants that it sends for.
    pub tenants: u64,
    pub responses: ResponsePlan,
    /// When it starts and stops sending, from the start of the traffic. `None` means the whole run.
    pub during_ms: Option<(u64, u64)>,
    pub costs: CostSources,
}

/// How a client behaves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    Normal,
    /// Each request comes from another tenant and client: `tenant` and a number.
    NewTenants,
    /// Disconnects in the middle of each body.
    HangsUp,
    /// Sends long request bodies and receives long responses.
    LongBodies,
    /// Never finishes its request headers.
    SlowHead,
}

/// What clients share.
#[derive(Clone)]
pub struct Shared {
    pub network: Network,
    pub recorder: Recorder,
    pub next_number: Arc<AtomicU64>,
    pub members: Members,
    /// The non-voters that get requests too.
    pub non_voters: Members,
    pub load_balancer: Option<Arc<LoadBalancer>>,
    pub provider_keys: ProviderKeys,
    pub scripts: Scripts,
    pub seed: u64,
    /// The wall clock at the start of the run.
    pub start: Timestamp,
    /// Set to stop sending requests.
    pub stop: Arc<AtomicBool>,
}

impl Shared {
    /// The nodes that get requests.
    fn nodes(&self) -> Vec<HostNumber> {
        [self.members.all(), self.non_voters.all()].concat()
    }
}

/// One more client, which connects from `host`.
pub struct NewClient {
    pub shared: Shared,
    pub host: HostNumber,
    pub behaviour: Behaviour,
}

/// Runs all clients in one process: they share no state, and a process for each would only cost time. Exits
/// when no more clients can start and the last one has finished.
pub async fn run_all(shared: Shared, mut new_clients: mpsc::Receiver<NewClient>) -> Ended {
    shared.recorder.record(Event::TrafficBegan);
    if let Some(balancer) = shared.load_balancer {
        balancer.start_checks(shared.seed);
    }

    let mut clients = JoinSet::new();
    let mut started = 0;
    while let Some(NewClient { shared, host, behaviour }) = new_clients.recv().await {
        let idle = match &shared.load_balancer {
            Some(balancer) if behaviour.spread == Spread::Balanced => balancer.idle.clone(),
            _ => IdleConnections::default(),
        };
        started += 1;
        let client = Client {
            number: started,
            shared,
            behaviour,
            host,
            own_token: Mutex::default(),
            idle,
            in_flight: Mutex::default(),
        };
        clients.spawn(Arc::new(client).run());
    }
    while clients.join_next().await.is_some() {}
    Ok(())
}

/// The problem type in a response of the gateway; empty: there is none.
fn problem(body: &Bytes) -> &str {
    let text = std::str::from_utf8(body).unwrap_or_default();
    let named = text.split_once("urn:quorumgate:problem:").and_then(|(_, rest)| rest.split_once('"'));
    named.map_or("", |(name, _)| name)
}

/// The quotas that a problem document names.
fn violated_quotas(body: &Bytes) -> Vec<String> {
    #[derive(serde::Deserialize)]
    struct Problem {
        #[serde(rename = "violated-policies")]
        quotas: Vec<String>,
    }

    serde_json::from_slice::<Problem>(body).map_or_default(|problem| problem.quotas)
}

struct Client {
    /// Unique in the run.
    number: u64,
    shared: Shared,
    behaviour: Behaviour,
    host: HostNumber,
    /// The cached token, with the number of the key that signed it.
    own_token: Mutex<Option<(u64, Option<String>)>>,
    idle: IdleConnections,
    /// By node. `None` is the load balancer.
    in_flight: Mutex<BTreeMap<Option<HostNumber>, usize>>,
}

impl Client {
    fn make_token(&self, tenant: &str, client: &str, key: u64) -> Option<String> {
        let kind = self.behaviour.token;
        match self.behaviour.credential.as_ref()? {
            Credential::Token(claims) => token(claims, tenant, client, kind, key, self.shared.start),
            Credential::Session(claims) => sessions::session(claims, tenant, client, kind),
            Credential::ApiKey { has_scopes } => api_keys::secret(tenant, client, *has_scopes, kind),
        }
    }

    /// The client's own token. It gets a new one as soon as its provider signs with another key.
    fn own_token(&self, key: u64) -> Option<String> {
        let mut own = self.own_token.lock().expect("the lock is not poisoned");
        if own.as_ref().is_none_or(|(signed_by, _)| *signed_by != key) {
            let Behaviour { tenant, client, .. } = &self.behaviour;
            *own = Some((key, self.make_token(tenant, client, key)));
        }
        own.as_ref().and_then(|(_, token)| token.clone())
    }

    /// The tenant and the client of request number `sent`, from 1.
    fn caller(&self, sent: u64) -> (String, String) {
        let Behaviour { tenant, client, kind, credential, tenants, .. } = &self.behaviour;
        let tenants = match (kind, credential) {
            (Kind::NewTenants, Some(Credential::ApiKey { .. })) => FLOOD_TENANTS,
            (Kind::NewTenants, _) => u64::MAX,
            _ if *tenants > 1 => *tenants,
            _ => return (tenant.clone(), client.clone()),
        };
        let tenant = format!("{tenant}-{}", 1 + (sent - 1) % tenants);
        (tenant.clone(), tenant)
    }

    fn record_not_sent(&self, sent: u64) {
        let (tenant, client) = self.caller(sent);
        let route = self.behaviour.target.clone();
        self.shared.recorder.record(Event::RequestNotSent {
            from: self.behaviour.address,
            route,
            tenant,
            client,
        });
    }

    async fn send(self: Arc<Self>, chosen: Option<HostNumber>, sent: u64) {
        let begun = tokio::time::Instant::now();
        let node = match &self.shared.load_balancer {
            Some(balancer) if chosen.is_none() => balancer.choose().await,
            _ => chosen,
        };
        match node {
            None => self.record_not_sent(sent),
            Some(node) if self.behaviour.kind == Kind::SlowHead => self.send_slow_head(node).await,
            Some(node) => self.request(node, sent, begun.elapsed()).await,
        }
        *self.in_flight().entry(chosen).or_default() -= 1;
    }

    /// The client's target, with a value of each input.
    fn draw_target(&self, number: RequestNumber) -> Arc<Target> {
        let Behaviour { target, inputs, .. } = &self.behaviour;
        if inputs.is_empty() {
            return target.clone();
        }

        let mut random = Random::new(self.shared.seed, &format!("inputs {number}"));
        let drawn = inputs.iter().map(|input| (input.name.as_str(), random.pick(&input.values).as_str()));
        Arc::new(target.with_inputs(drawn.filter(|(_, value)| !value.is_empty())))
    }

    fn head(
        &self,
        target: &Target,
        number: RequestNumber,
        token: Option<String>,
        call: Option<&ModelCall>,
    ) -> Request<()> {
        let Behaviour { address, kind, number_header, .. } = &self.behaviour;
        let mut uri = match call {
            Some(call) if call.is_streamed => {
                target.path.replace(":generateContent", ":streamGenerateContent?alt=sse")
            }
            _ => target.path.clone(),
        };
        if let Some(query) = &target.query {
            uri.push(if uri.contains('?') { '&' } else { '?' });
            uri += query;
        }

        let mut request = Request::builder()
            .method(target.method.as_str())
            .uri(uri)
            .header("host", target.host.as_bytes())
            .header(*number_header, number);
        for (name, value) in &target.headers {
            request = request.header(name, value);
        }
        if let Some(token) = token {
            request = request.header("authorization", format!("Bearer {token}"));
        }
        if *kind != Kind::HangsUp
            && let Some(length) = bodies::content_length(number)
        {
            request = request.header("content-length", length);
        }

        // Nodes trust every simulated host as a proxy.
        if *address != address_of(self.host) {
            request = request.header("x-forwarded-for", address.to_string());
        }
        if target.is_https {
            request = request.header("x-forwarded-proto", "https");
        }
        request.body(()).expect("a well-formed request")
    }

    async fn request(&self, node: HostNumber, sent: u64, waited: Duration) {
        let Behaviour { kind, spread, .. } = &self.behaviour;
        let mut number = self.shared.next_number.fetch_add(1, Ordering::Relaxed);
        if *kind == Kind::LongBodies || (*kind == Kind::HangsUp && sent.is_multiple_of(2)) {
            number = bodies::long(number);
        }

        let key = self.shared.provider_keys.signing(self.behaviour.credential.as_ref());
        let (tenant, client) = self.caller(sent);
        let token = if tenant == self.behaviour.tenant {
            self.own_token(key)
        } else {
            self.make_token(&tenant, &client, key)
        };
        if key > 0 {
            self.shared.recorder.observe_use(Service::IdentityProvider);
        }

        let renewed_token = self.renewed_token(&tenant, &client, key);
        let target = self.draw_target(number);
        let logged = self.logged_time(sent);
        let recorded = event::Request {
            number,
            from: self.behaviour.address,
            node,
            route: target.clone(),
            idempotent: target.is_idempotent(),
            tenant,
            client,
            token: self.behaviour.token,
            key,
            waited_ms: u64::try_from(waited.as_millis()).expect("a few seconds"),
        };
        self.shared.recorder.record(Event::RequestSent(recorded));

        let script = self.script(number, logged);
        let call = script.as_deref().and_then(Script::call);
        let mut request = self.head(&target, number, token, call);
        if self.behaviour.is_idempotency_route {
            request.headers_mut().insert("idempotency-key", self.idempotency_key(number, sent));
        }
        if let Some(timeout_ms) = self.deadline_ms(number) {
            deadlines::add(&mut request, number, timeout_ms);
        }
        let is_empty = !has_body(request.method());

        // The error of a failed connection is whether that connection was reused.
        let response = async {
            if *kind == Kind::HangsUp {
                self.hang_up(node, number, request.map(|()| content(number))).await;
                return Err(true);
            }
            let with_body = || {
                let body = match call {
                    Some(call) => Full::new(metered::request(call)).boxed(),
                    None if is_empty => bodies::empty(),
                    None => bodies::body(number),
                };
                request.clone().map(|()| body)
            };
            if self.behaviour.is_idempotency_route && *spread != Spread::Balanced {
                self.send_until_final(node, number, with_body, renewed_token.as_deref()).await
            } else {
                self.response(node, number, with_body()).await
            }
        };

        let disconnect_ms = script.as_ref().and_then(|script| script.gives_up_by(Failure::Disconnect));
        let disconnect = disconnect_ms.map(Duration::from_millis);
        let timeout = REQUEST_TIMEOUT + Duration::from_millis(logged.map_or(0, |time| time.total_ms));
        let give_up_after = disconnect.unwrap_or(timeout.saturating_sub(waited));
        let end = match tokio::time::timeout(give_up_after, response).await {
            Ok(Ok(responded)) => responded,
            Ok(Err(reused)) => RequestEnd::ConnectionFailed { reused },
            Err(_) if disconnect.is_some() => RequestEnd::ConnectionFailed { reused: true },
            Err(_) => RequestEnd::TimedOut,
        };
        self.shared.recorder.record(Event::RequestEnded { number, node, end });
    }

    /// Draws and records the script of a request, unless it has a fixed cost and an immediate response.
    fn script(&self, number: RequestNumber, logged: Option<ResponseTime>) -> Option<Arc<Script>> {
        let Behaviour { kind, responses, costs, .. } = &self.behaviour;
        let is_immediate = logged.is_none_or(|time| time.total_ms == 0);
        let is_plain =
            is_immediate && *responses == ResponsePlan::default() && *costs == CostSources::default();
        if is_plain || !matches!(kind, Kind::Normal | Kind::NewTenants) {
            return None;
        }
        let mut random = Random::new(self.shared.seed, &format!("script {number}"));
        let mut script = costs.script(responses, &mut random);
        if let Some(time) = logged {
            script.time_ms = time.total_ms;
            script.logged_headers_ms = Some(time.headers_ms);
        }

        let script = Arc::new(script);
        self.shared.scripts.insert(number, script.clone());
        self.shared.recorder.record(Event::Scripted { number, script: script.clone() });
        Some(script)
    }

    /// An idempotent request has no deadline, because its retries would get the stored 504 for ever.
    fn deadline_ms(&self, number: RequestNumber) -> Option<u64> {
        if self.behaviour.is_idempotency_route {
            return None;
        }
        self.shared.scripts.get(number)?.gives_up_by(Failure::Deadline)
    }

    /// The body that the client must receive from the upstream. It has a usage event only if the client
    /// requested one.
    fn expected_body(&self, number: RequestNumber) -> Bytes {
        let Some(script) = self.shared.scripts.get(number) else { return content(number) };
        let includes_usage = script.call().is_some_and(|call| call.requests_usage);
        match metered::response(&script, includes_usage) {
            Some(body) => body.bytes,
            None => bodies::scripted_content(number, &script),
        }
    }

    /// The error tells whether the failed connection had served a request before.
    async fn response(
        &self,
        node: HostNumber,
        number: RequestNumber,
        request: Request<Body>,
    ) -> Result<RequestEnd, bool> {
        let is_head = request.method() == Method::HEAD;
        let idle = self.idle.take(node);
        let reused = idle.is_some();
        let mut sender = match idle {
            Some(sender) => sender,
            None => {
                let Behaviour { protocol, .. } = self.behaviour;
                let network = &self.shared.network;
                connect(network, self.host, node, HTTP_PORT, protocol).await.map_err(|_| reused)?
            }
        };
        if let HttpConnection::Http2(sender) = &sender {
            // Other requests use it at the same time.
            self.idle.put(node, HttpConnection::Http2(sender.clone()));
        }

        let response = exchange(&mut sender, request).await.map_err(|_| reused)?;
        let echo = response.headers().get(NUMBER).and_then(|echo| echo.to_str().ok()?.parse().ok());
        let status = response.status().as_u16();
        if matches!(sender, HttpConnection::Http1(_)) {
            self.idle.put(node, sender);
        }

        // A client's own deadline is the same as its disconnect.
        if self.deadline_ms(number).is_some() && deadlines::may_be_expiry(&response) {
            return Err(true);
        }
        if !is_head && echo == Some(number) {
            self.verify_body(number, &response);
        }

        if super::cache::confirms_purge(response.headers()) {
            self.shared.recorder.record(Event::Cache(CacheEvent::WriteConfirmed { number }));
        }

        let why = problem(response.body()).to_owned();
        if !why.is_empty() {
            self.shared.recorder.count(&format!("problem: {why}"), 1);
            self.shared.recorder.observe_quotas(&why, violated_quotas(response.body()));
        }
        Ok(RequestEnd::Responded { status, echo, why })
    }

    /// Records a response body that differs from the one that the upstream sent.
    fn verify_body(&self, number: RequestNumber, response: &Response<Bytes>) {
        let expected = self.expected_body(number);
        // A meter does not edit error responses.
        let is_error = response.status().as_u16() != 200 || response.headers().contains_key(Outage::HEADER);
        let is_error_of_model = is_error && self.behaviour.costs.has_meter();

        if *response.body() != expected && !is_error_of_model {
            let found =
                format!("a response with {} bytes, expected {}", response.body().len(), expected.len());
            self.shared.recorder.record(Event::WrongBody { number, found });
        }
    }

    fn in_flight(&self) -> MutexGuard<'_, BTreeMap<Option<HostNumber>, usize>> {
        self.in_flight.lock().expect("the lock is not poisoned")
    }
}
