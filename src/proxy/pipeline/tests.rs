//! The pipeline as a client sees it, with scripted upstreams over in-memory pipes and paused time.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use auth::jwks_refresh::JwksRefresh;
use auth::secrets::Secret;
use auth::{AccessRule, Authenticator, TokenEndpoint, Verification};
use config::identity::KeyMaterial;
use config::ids::UpstreamName;
use config::node::{HttpFile, Limits};
use config::route::Route;
use config::upstream::{Endpoint, Upstream};
use gateway_io::stream::connection_limit::ConnectionLimit;
use message::caller::Proxies;
use message::received::Received;
use message::rejection::Rejection;
use message::request_id::RequestIds;
use parking_lot::Mutex;
use quota::accounts::{AccountLedger, AccountManager};
use quota::{Ledger, QuotaManager};
use ractor::{Actor, ActorProcessingErr, ActorRef, SupervisionEvent};
use router::charging::tenant_cache::TenantCache;
use router::compile::{Source, compile};
use router::freshness::Freshness;
use router::{FindRoute, Found, MatchInput, RouteRule, testing};
use state::accounts::{AccountCommand, Accounts};
use state::ids::{RaftId, Revision, SessionId};
use state::lease::{LeaseError, LeaseRequest, LeaseResponse};
use state::view::View;
use telemetry::Telemetry;
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream};
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, sleep};
use world::testing::TestWorld;
use world::{BootNs, BoxFuture, Listener, Net, Share, Stream, World};

use super::Gateway;
use crate::client::connection::{Accepted, PortSettings};
use crate::client::handler::Handlers;
use crate::pacing::Pacer;
use crate::steps::StepServices;
use crate::upstream::cache::{PurgeSource, ResponseCache};
use crate::upstream::endpoints::AllEndpoints;
use crate::upstream::forward_auth::CachingForwardAuth;
use crate::upstream::mirror::Mirrors;
use crate::upstream::pool::Pool;

mod approval_cache;
mod auth_requests;
mod auth_service;
mod cache;
mod callers;
mod corking;
mod early_responses;
mod exchange_end;
mod extended_connect;
mod forward_auth;
mod framing;
mod header_edits;
mod header_rules;
mod http2;
mod idempotency;
mod idempotency_credentials;
mod interim;
mod messages;
mod methods;
mod mirror;
mod overload;
mod quotas;
mod request_buffering;
mod responses;
mod restrictions;
mod retries;
mod shared_caches;
mod stale_responses;
mod stopping;
mod streams;
mod transparent;
mod upgrades;

/// What the upstream does with a request, given the index of its connection and of the request on it.
pub(crate) type Script = fn(connection: usize, request: usize) -> UpstreamAction;

#[derive(Clone, Copy)]
pub(crate) enum UpstreamAction {
    Respond(&'static str),
    RespondAfter(Duration, &'static str),
    /// Sends these pieces, three seconds apart.
    Pieces(&'static [&'static str]),
    /// Sends this, then echoes whatever it reads.
    Echo(&'static str),
    /// Sends this and closes the connection.
    RespondAndClose(&'static str),
    HangUp,
}

pub(crate) const OK: &str = "HTTP/1.1 200 OK\r\ncontent-length: 2\r\nkeep-alive: timeout=5\r\n\r\nhi";
const WEEK: Duration = Duration::from_hours(7 * 24);

struct TestNet {
    script: Script,
    connections: AtomicUsize,
    seen: Arc<Mutex<Vec<String>>>,
}

impl Net for TestNet {
    fn connect<'a>(&'a self, _: &'a str, port: u16) -> BoxFuture<'a, io::Result<Box<dyn Stream>>> {
        Box::pin(async move {
            if port == 1 {
                return Err(io::ErrorKind::ConnectionRefused.into());
            }
            let (ours, theirs) = tokio::io::duplex(1 << 16);
            let number = self.connections.fetch_add(1, Ordering::Relaxed);
            tokio::spawn(upstream(theirs, self.script, number, self.seen.clone()));
            let stream: Box<dyn Stream> = Box::new(ours);
            Ok(stream)
        })
    }

    fn bind(&self, _: SocketAddr, _: Share) -> io::Result<Box<dyn Listener>> {
        Err(io::ErrorKind::Unsupported.into())
    }
}

async fn upstream(
    mut stream: DuplexStream,
    script: Script,
    connection: usize,
    seen: Arc<Mutex<Vec<String>>>,
) {
    for request in 0.. {
        let Some(text) = read_head(&mut stream).await else { return };
        seen.lock().push(text);

        let output = match script(connection, request) {
            UpstreamAction::Respond(text) => text,
            UpstreamAction::RespondAfter(wait, text) => {
                sleep(wait).await;
                text
            }
            UpstreamAction::Pieces(pieces) => {
                for piece in pieces {
                    if stream.write_all(piece.as_bytes()).await.is_err() {
                        return;
                    }
                    sleep(Duration::from_secs(3)).await;
                }
                continue;
            }
            UpstreamAction::Echo(head) => {
                let (mut hears, mut script) = tokio::io::split(stream);
                if script.write_all(head.as_bytes()).await.is_ok() {
                    // Fails when the gateway disconnects.
                    let _ = tokio::io::copy(&mut hears, &mut script).await;
                }
                return;
            }
            UpstreamAction::RespondAndClose(text) => {
                // The gateway may have disconnected.
                let _ = stream.write_all(text.as_bytes()).await;
                return;
            }
            UpstreamAction::HangUp => return,
        };

        if stream.write_all(output.as_bytes()).await.is_err() {
            return;
        }
    }
}

async fn read_head(stream: &mut DuplexStream) -> Option<String> {
    let mut text = Vec::new();
    while !text.ends_with(b"\r\n\r\n") {
        text.push(stream.read_u8().await.ok()?);
    }
    String::from_utf8(text).ok()
}

/// A ledger that is never reachable.
struct NoLedger;

impl Ledger for NoLedger {
    fn register(&self, _: u128) -> BoxFuture<'static, Result<SessionId, LeaseError>> {
        Box::pin(std::future::ready(Err(LeaseError::Unreachable)))
    }
    fn request_leases(&self, _: LeaseRequest) -> BoxFuture<'static, Result<LeaseResponse, LeaseError>> {
        Box::pin(std::future::ready(Err(LeaseError::Unreachable)))
    }
}

impl AccountLedger for NoLedger {
    fn accounts(&self) -> watch::Receiver<Arc<Accounts>> {
        watch::Sender::default().subscribe()
    }
    fn send(&self, _: AccountCommand) -> BoxFuture<'static, Result<(), LeaseError>> {
        Box::pin(std::future::ready(Err(LeaseError::Unreachable)))
    }
    fn view_lease(&self) -> Option<BootNs> {
        None
    }
    fn node(&self) -> Option<RaftId> {
        None
    }
}

/// One route at `/v1`.
struct OneRoute(Arc<RouteRule>);

impl FindRoute for OneRoute {
    fn nearest(
        &self,
        _: Option<&router::Cohort>,
        _: &str,
        _: &str,
        host: &str,
        path: &str,
    ) -> Option<Arc<RouteRule>> {
        (host == "api.test" && path.starts_with("/v1")).then(|| self.0.clone())
    }

    fn find(&self, received: &Received, _: Option<&Verification>) -> Result<Found, Rejection> {
        if received.path().starts_with("/v1") {
            return Ok(Found::Route(self.0.clone()));
        }
        Err(Rejection::NoRoute { method: received.method().clone(), path: received.path().to_owned() })
    }
}

fn rule(port: u16) -> Arc<RouteRule> {
    let upstream = Upstream {
        body_idle_timeout: Duration::from_secs(10),
        connections_max: 2,
        ..Upstream::of(
            UpstreamName::parse("echo").expect("a valid name"),
            vec![Endpoint::new("echo.test", port)],
        )
    };
    let route = Route {
        strip_prefix: true,
        upgrades: vec!["websocket".into()],
        ..testing::route("v1", "/v1", "echo")
    };
    Arc::new(RouteRule {
        upstreams: Box::new([Arc::new(upstream)]),
        access: AccessRule::Public,
        ..RouteRule::closed(route, Revision(1))
    })
}

/// A gateway whose clients send nothing.
pub(crate) fn quiet_gateway(telemetry: &Telemetry) -> Arc<Gateway> {
    let net = TestNet {
        script: |_, _| UpstreamAction::HangUp,
        connections: AtomicUsize::new(0),
        seen: Arc::default(),
    };
    gateway(Arc::new(net), rule(80), telemetry)
}

fn gateway(net: Arc<dyn Net>, rule: Arc<RouteRule>, telemetry: &Telemetry) -> Arc<Gateway> {
    let world = World { net, ..TestWorld::new().world() };
    let limits = Limits {
        connections_max: 10,
        head_bytes_max: 8 << 10,
        headers_max: 100,
        body_bytes_max: 10,
        head_timeout: Duration::from_secs(5),
        body_idle_timeout: Duration::from_secs(7),
        body_rate_min: 100,
        linger_timeout: Duration::from_secs(20),
        linger_bytes_max: 1 << 20,
        idle_timeout: Duration::from_mins(1),
        drain_delay: Some(Duration::ZERO),
        drain_timeout: Duration::from_secs(5),
        waiters_max: 10,
        keys_max: 10,
        tokens_cached_max: 10,
        tls_handshakes_max: 10,
        tls_handshake_timeout: Duration::from_secs(5),
        http2: Default::default(),
        mirrors_max: 1,
        cache_bytes_max: 1 << 20,
        records_max: 0,
    };

    let (_, views) = watch::channel(Arc::new(View::default()));
    let purges = PurgeSource { last_index: Arc::default(), views: views.clone() };
    let (_, pushes) = mpsc::channel(1);
    let tokens = Authenticator::without_keyring(10);
    let tenants = Arc::new(TenantCache::new(views.clone()));
    let pool = Pool::new(world.clone(), "/keys".into(), AllEndpoints::default());
    let pacer = Arc::<Pacer>::default();
    pool.pace_with(pacer.clone());
    let recorder = telemetry.recorder();

    Arc::new(Gateway {
        services: StepServices {
            views: tokio::sync::watch::channel(Arc::default()).1,
            cpu: Default::default(),
            routes: Arc::new(OneRoute(rule)),
            freshness: Arc::new(Freshness::new(world.clone(), Box::new(|| Some(BootNs(u64::MAX))))),
            tokens: tokens.clone(),
            tenants: tenants.clone(),
            logins: Arc::new(TokenEndpoint::new(
                world.clone(),
                Box::new(|_, _| panic!("these tests have no login")),
            )),
            new_keys: Arc::new(JwksRefresh::new(
                world.clone(),
                watch::channel(Revision(0)).1,
                Box::new(|| panic!("no provider has keys here")),
            )),
            forward_auth: Arc::new(CachingForwardAuth::new(pool.clone())),
            quotas: QuotaManager::new(world.clone(), Arc::new(NoLedger), views, pushes, &limits),
            accounts: AccountManager::new(&world, Arc::new(NoLedger), &limits),
            idempotency: Arc::new(callers::Store::at_protocol(state::PROTOCOL_MAX)),
            world: world.clone(),
        },
        mirrors: Mirrors::new(limits.mirrors_max, pool.clone(), recorder.clone()),
        pool,
        compressors: Default::default(),
        detached: Arc::default(),
        pacer,
        large_buffers: Default::default(),
        upload_windows: Default::default(),
        metered_bodies: Default::default(),
        cache: ResponseCache::new(limits.cache_bytes_max, world.clock.clone(), purges),
        observers: telemetry::observers(&world, &recorder, None, &tokens, tenants, None),
        recorder,
        ids: RequestIds::new(&world),
        stamp_admissions: false,
        limits,
    })
}

/// A client connection, with access to the upstream's log and the metrics.
pub(crate) struct Client {
    pub(crate) stream: DuplexStream,
    handlers: Arc<Handlers>,
    net: Arc<TestNet>,
    pub(crate) telemetry: Telemetry,
    pub(crate) gateway: Arc<Gateway>,
}

impl Client {
    pub(crate) async fn connect(script: Script) -> Self {
        Self::connect_by(script, 80).await
    }

    async fn connect_by(script: Script, port: u16) -> Self {
        Self::connect_to(script, rule(port)).await
    }

    async fn connect_to(script: Script, rule: Arc<RouteRule>) -> Self {
        Self::connect_at(script, rule, PortSettings::default()).await
    }

    async fn connect_at(script: Script, rule: Arc<RouteRule>, entrance: PortSettings) -> Self {
        let net = Arc::new(TestNet { script, connections: AtomicUsize::new(0), seen: Arc::default() });
        let telemetry = Telemetry::new();
        let gateway = gateway(net.clone(), rule, &telemetry);
        Self::of(gateway, net, telemetry, entrance).await
    }

    /// Another client of the same gateway.
    async fn another(&self) -> Self {
        Self::of(self.gateway.clone(), self.net.clone(), self.telemetry.clone(), PortSettings::default())
            .await
    }

    async fn of(
        gateway: Arc<Gateway>,
        net: Arc<TestNet>,
        telemetry: Telemetry,
        entrance: PortSettings,
    ) -> Self {
        let (stream, theirs) = tokio::io::duplex(1 << 16);
        let slot = ConnectionLimit::new(1).admit().await;
        let peer = ([192, 0, 2, 9], 4000).into();
        let (node, _) = Actor::spawn(None, Node, ()).await.expect("the node starts");
        let handlers = Handlers::new(gateway.clone(), node.get_cell(), tokio::sync::watch::Sender::new(0), 1);
        handlers.accept(Accepted { stream: Box::new(theirs), peer, entrance }, slot).await;
        Self { stream, handlers, net, telemetry, gateway }
    }

    /// Closes the connection gracefully, after its requests.
    pub(crate) fn drain(&self) {
        self.handlers.drain();
    }

    /// Closes the connection.
    pub(crate) fn abort(&self) {
        self.handlers.stop();
    }

    async fn send(&mut self, text: &str) {
        self.stream.write_all(text.as_bytes()).await.expect("the gateway reads");
    }

    /// Reads the next response, and returns its head in lower case and its body.
    async fn read_response(&mut self) -> (String, String) {
        let head = read_head(&mut self.stream).await.expect("a response").to_ascii_lowercase();
        let length = head.lines().find_map(|line| line.strip_prefix("content-length: ")).expect("a length");
        let mut body = vec![0; length.parse().expect("a number")];
        self.stream.read_exact(&mut body).await.expect("a whole body");
        (head, String::from_utf8(body).expect("text"))
    }

    async fn request(&mut self, text: &str) -> (String, String) {
        self.send(text).await;
        self.read_response().await
    }

    async fn is_closed(&mut self) -> bool {
        self.stream.read(&mut [0]).await.is_ok_and(|read| read == 0)
    }

    pub(crate) fn seen(&self) -> Vec<String> {
        self.net.seen.lock().clone()
    }
}

/// A supervisor that outlives its children.
pub(crate) struct Node;

impl Actor for Node {
    type Msg = ();
    type State = ();
    type Arguments = ();
    async fn pre_start(&self, _: ActorRef<()>, (): ()) -> Result<(), ActorProcessingErr> {
        Ok(())
    }
    async fn handle_supervisor_evt(
        &self,
        _: ActorRef<()>,
        _: SupervisionEvent,
        (): &mut (),
    ) -> Result<(), ActorProcessingErr> {
        Ok(())
    }
}

const GET: &str = "GET /v1/a?b=c HTTP/1.1\r\nhost: api.test\r\n\r\n";
const POST: &str = "POST /v1/a HTTP/1.1\r\nhost: api.test\r\ncontent-length: 2\r\n\r\nhi";

#[tokio::test(start_paused = true)]
async fn a_request_passes_and_its_connection_serves_the_next_one() {
    // given a healthy upstream
    let mut client = Client::connect(|_, _| UpstreamAction::Respond(OK)).await;
    // when two requests come one after the other
    let (head, body) = client.request(GET).await;
    client.request(GET).await;
    // then both use one upstream connection, and hop-by-hop headers are removed
    assert!(head.starts_with("http/1.1 200") && body == "hi", "{head}");
    assert!(
        head.contains("x-request-id: ") && head.contains("date: ") && !head.contains("keep-alive"),
        "{head}"
    );
    let seen = client.seen();
    assert!(
        seen[0].starts_with("GET /a?b=c HTTP/1.1\r\n") && seen[0].contains("host: echo.test\r\n"),
        "{}",
        seen[0]
    );
    assert_eq!((seen.len(), client.net.connections.load(Ordering::Relaxed)), (2, 1));
    let summary = client.telemetry.summary();
    assert_eq!((summary.received, summary.admitted, summary.answered_2xx, summary.connections), (2, 2, 2, 1));
}

#[tokio::test(start_paused = true)]
async fn an_idle_connection_resumes_without_losing_bytes() {
    // given a client that has sent a request, and the beginning of another
    let mut client = Client::connect(|_, _| UpstreamAction::Respond(OK)).await;
    let (begun, rest) = GET.split_at(7);
    client.request(&format!("{GET}{begun}")).await;
    // when the rest arrives after the idle connection has released its buffers
    sleep(Duration::from_secs(4)).await;
    let (head, _) = client.request(rest).await;
    // then it gets a response, and so does another request after a pause
    assert!(head.starts_with("http/1.1 200"), "{head}");
    sleep(Duration::from_secs(10)).await;
    let (head, _) = client.request(GET).await;
    assert!(head.starts_with("http/1.1 200"), "{head}");
    assert_eq!((client.seen().len(), client.telemetry.summary().connections), (3, 1));
}

#[tokio::test(start_paused = true)]
async fn the_proxy_protocol_sets_the_client_address() {
    // given a peer that sends the PROXY protocol, and a network of trusted proxies
    let file = HttpFile {
        proxy_protocol_from: vec!["192.0.2.0/24".parse().expect("a network")],
        trusted_proxies: vec!["198.51.100.0/24".parse().expect("a network")],
        ..HttpFile::default()
    };
    let entrance = PortSettings { proxies: Arc::new(Proxies::new(&file)), ..PortSettings::default() };
    let connect =
        async || Client::connect_at(|_, _| UpstreamAction::Respond(OK), rule(80), entrance.clone()).await;
    let sent = "GET /v1/a HTTP/1.1\r\nhost: api.test\r\nx-forwarded-for: 203.0.113.1\r\n\r\n";

    // when the PROXY header names an untrusted client, or a trusted proxy
    for (behind, forwarded_for) in
        [("203.0.113.7", "203.0.113.7"), ("198.51.100.7", "203.0.113.1, 198.51.100.7")]
    {
        let mut client = connect().await;
        client.send(&format!("PROXY TCP4 {behind} 10.0.0.1 4000 80\r\n")).await;
        client.request(sent).await;

        // then the upstream gets only the trustworthy addresses
        let seen = client.seen().remove(0);
        assert!(seen.contains(&format!("x-forwarded-for: {forwarded_for}\r\n")), "{seen}");
    }

    // and without a PROXY header the connection is closed, immediately or after a timeout
    let mut client = connect().await;
    client.send(sent).await;
    assert!(client.is_closed().await);
    let mut client = connect().await;
    let begin = Instant::now();
    assert!(client.is_closed().await && begin.elapsed().as_secs() == 5);
    sleep(Duration::from_millis(1)).await;
    assert_eq!(client.telemetry.tally().connections_failed["proxy-header-late"], 1);

    // and a PROXY header from any other peer is a bad request
    let mut client = Client::connect(|_, _| UpstreamAction::Respond(OK)).await;
    client.send("PROXY TCP4 203.0.113.7 10.0.0.1 4000 80\r\n\r\n").await;
    let head = read_head(&mut client.stream).await.expect("a response");
    assert!(head.starts_with("HTTP/1.1 400"), "{head}");
}

#[tokio::test(start_paused = true)]
async fn a_get_is_sent_again_when_its_idle_connection_turns_out_dead_and_a_post_is_not() {
    // given an upstream whose first connection dies at its second request
    fn dies(connection: usize, request: usize) -> UpstreamAction {
        if (connection, request) == (0, 1) { UpstreamAction::HangUp } else { UpstreamAction::Respond(OK) }
    }
    for (second, status, sent) in [(GET, "200", 3), (POST, "502", 2)] {
        let mut client = Client::connect(dies).await;
        client.request(GET).await;
        // when the second request uses that connection
        let (head, _) = client.request(second).await;
        // then only the idempotent request is retried
        assert!(head.starts_with(&format!("http/1.1 {status}")), "{head}");
        assert_eq!(client.seen().len(), sent);
    }
}

#[tokio::test(start_paused = true)]
async fn a_get_is_not_sent_again_on_a_new_connection_that_dies() {
    let mut client = Client::connect(|_, _| UpstreamAction::HangUp).await;
    let (head, _) = client.request(GET).await;
    assert!(head.starts_with("http/1.1 502"), "{head}");
    assert_eq!(client.seen().len(), 1);
}

#[tokio::test(start_paused = true)]
async fn a_slow_upstream_is_a_504_and_a_dead_one_a_502() {
    let begin = Instant::now();
    let mut client = Client::connect(|_, _| UpstreamAction::RespondAfter(WEEK, OK)).await;
    let (head, body) = client.request(GET).await;
    assert!(
        head.starts_with("http/1.1 504") && body.contains("urn:quorumgate:problem:upstream-slow"),
        "{head}{body}"
    );
    assert_eq!(begin.elapsed().as_secs(), 10);
    let mut client = Client::connect_by(|_, _| UpstreamAction::Respond(OK), 1).await;
    let (head, body) = client.request(POST).await;
    assert!(head.starts_with("http/1.1 502") && body.contains("upstream-unreachable"), "{head}{body}");
    assert_eq!(client.telemetry.summary().upstream_failed, 1);
}

#[tokio::test(start_paused = true)]
async fn a_body_that_grows_too_large_is_a_413() {
    let mut client = Client::connect(|_, _| UpstreamAction::RespondAfter(WEEK, OK)).await;
    let chunked =
        "POST /v1 HTTP/1.1\r\nhost: api.test\r\ntransfer-encoding: chunked\r\n\r\nb\r\n01234567890\r\n";
    let (head, _) = client.request(chunked).await;
    assert!(head.starts_with("http/1.1 413"), "{head}");
}

#[tokio::test(start_paused = true)]
async fn a_stalled_request_body_is_a_408() {
    let begin = Instant::now();
    let mut client = Client::connect(|_, _| UpstreamAction::RespondAfter(WEEK, OK)).await;
    let half = "POST /v1 HTTP/1.1\r\nhost: api.test\r\ncontent-length: 2\r\n\r\nh";
    let (head, _) = client.request(half).await;
    assert!(head.starts_with("http/1.1 408"), "{head}");
    assert_eq!(begin.elapsed().as_secs(), 7);
}

#[tokio::test(start_paused = true)]
async fn half_a_head_is_a_408_and_an_idle_connection_is_closed_silently() {
    let begin = Instant::now();
    let mut client = Client::connect(|_, _| UpstreamAction::Respond(OK)).await;
    let (head, _) = client.request("GET /v1 HT").await;
    assert!(head.starts_with("http/1.1 408"), "{head}");
    assert!(client.is_closed().await);
    assert_eq!(begin.elapsed().as_secs(), 5);
    let mut client = Client::connect(|_, _| UpstreamAction::Respond(OK)).await;
    client.request(GET).await;
    let begin = Instant::now();
    assert!(client.is_closed().await);
    assert_eq!(begin.elapsed().as_secs(), 60);
}

#[tokio::test(start_paused = true)]
async fn a_drained_connection_finishes_its_request_and_closes() {
    // given a request in flight
    let mut client = Client::connect(|_, _| UpstreamAction::RespondAfter(Duration::from_secs(1), OK)).await;
    client.send(GET).await;
    sleep(Duration::from_millis(10)).await;
    // when the connection is drained
    client.drain();
    // then the response completes, and the connection closes
    let (head, _) = client.read_response().await;
    assert!(head.starts_with("http/1.1 200") && head.contains("connection: close"), "{head}");
    assert!(client.is_closed().await);
    sleep(Duration::from_millis(10)).await;
    assert_eq!(client.telemetry.summary().connections, 0);
}

#[tokio::test(start_paused = true)]
async fn unrouted_and_ambiguous_requests_are_rejected_and_the_connection_stays_open() {
    let mut client = Client::connect(|_, _| UpstreamAction::Respond(OK)).await;
    let (head, body) = client.request("GET /other HTTP/1.1\r\nhost: api.test\r\n\r\n").await;
    assert!(
        head.starts_with("http/1.1 404") && body.contains("urn:quorumgate:problem:no-route"),
        "{head}{body}"
    );
    let (head, _) = client.request("GET /v1/../x HTTP/1.1\r\nhost: api.test\r\n\r\n").await;
    assert!(head.starts_with("http/1.1 400"), "{head}");
    let (head, _) = client.request(GET).await;
    assert!(head.starts_with("http/1.1 200"), "{head}");
    assert_eq!(client.seen().len(), 1);
}

/// A public route, compiled in a configuration with the upstreams `blue` and `green`. `edit` has the route's
/// keys besides `name` and `access`.
fn public_route(edit: &str) -> Arc<RouteRule> {
    route_with_access(edit, "public")
}

fn route_with_access(edit: &str, access: &str) -> Arc<RouteRule> {
    let text = format!(
        "upstreams: {{blue: {{endpoints: \"http://blue.test\"}}, \
         green: {{endpoints: \"http://green.test\"}}}}\n\
         issuers: {{dev: {{issuer: i, audiences: [a], keys: [{{kid: k, algorithm: HS256, \
         secret: {{file: s}}}}]}}}}\n\
         quotas: {{some: {{key: all, limit: 9/s}}}}\n\
         routes:\n- {{name: v1, access: {access}, {edit}}}\n"
    );
    let checked = config::gateway::parse(&text).unwrap_or_else(|errors| panic!("{errors:?}"));
    let mut document = checked.value;

    let secret = || Secret::from_bytes(vec![b's'; 32]).expect("long enough");
    for key in &mut document.issuers[0].keys {
        if let KeyMaterial::Secret { fingerprint, .. } = &mut key.material {
            *fingerprint = Some(secret().fingerprint());
        }
    }

    let source = Source {
        contracts: Default::default(),
        revision: Revision(1),
        document: Arc::new(document),
        secret: state::secret::SecretKey::new([7; 16]),
    };
    let published = compile(&source, None, |_| Ok(secret()));
    assert_eq!(published.problem(), None);

    let headers = http::HeaderMap::new();
    let sent = MatchInput::get("api.test", "/v1/a", &headers, [192, 0, 2, 9].into());
    published.table.find(&sent, |_| false).expect("it is the only one").clone()
}

#[tokio::test(start_paused = true)]
async fn a_redirect_reaches_no_upstream_and_the_connection_stays_open() {
    let rule =
        public_route("match: {path: /v1}, redirect: {status: 308, scheme: https, host: b.test, prefix: /v2}");
    let mut client = Client::connect_to(|_, _| UpstreamAction::Respond(OK), rule).await;
    for (head, status) in [(GET, "308"), (POST, "308"), (GET, "308")] {
        let (head, body) = client.request(head).await;
        assert!(head.starts_with(&format!("http/1.1 {status}")) && body.is_empty(), "{head}");
        assert!(head.contains("location: https://b.test/v2/a"), "{head}");
        assert!(head.contains("x-request-id: ") && !head.contains("content-type"), "{head}");
    }
    let (head, _) = client.request("GET /v1/%22%3cx?c=//d%0d%0a HTTP/1.1\r\nhost: api.test\r\n\r\n").await;
    assert!(head.contains("location: https://b.test/v2/%22%3cx?c=//d%0d%0a\r\n"), "{head}");
    assert!(client.seen().is_empty());
    let summary = client.telemetry.summary();
    assert_eq!((summary.received, summary.admitted), (4, 4));
}

#[tokio::test(start_paused = true)]
async fn a_direct_response_has_a_body_except_for_head() {
    let edits =
        "headers: {response: {set: {x-a: \"1\", content-type: text/css}, add: {via: more}, remove: [x-b]}}";
    let rule = public_route(&format!("match: {{path: /v1}}, respond: {{status: 200, body: hello}}, {edits}"));
    let mut client = Client::connect_to(|_, _| UpstreamAction::Respond(OK), rule).await;
    let (head, body) = client.request(GET).await;
    assert!(head.starts_with("http/1.1 200") && body == "hello", "{head}");
    assert!(head.contains("content-type: text/css\r\n") && head.contains("x-a: 1\r\n"), "{head}");
    // when the method is HEAD, then the headers are the same, and the next response follows directly
    client.send(&GET.replace("GET", "HEAD")).await;
    let head = read_head(&mut client.stream).await.expect("a response").to_ascii_lowercase();
    assert!(head.starts_with("http/1.1 200") && head.contains("content-length: 5\r\n"), "{head}");
    let (_, body) = client.request(GET).await;
    assert_eq!(body, "hello");
    assert!(client.seen().is_empty());
}

#[tokio::test(start_paused = true)]
async fn a_204_has_no_content_length() {
    let rule = public_route("match: {path: /v1}, respond: {status: 204}");
    let mut client = Client::connect_to(|_, _| UpstreamAction::Respond(OK), rule).await;
    for _ in 0..2 {
        client.send(GET).await;
        let head = read_head(&mut client.stream).await.expect("a response").to_ascii_lowercase();
        assert!(head.starts_with("http/1.1 204") && !head.contains("content-"), "{head}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_direct_response_is_subject_to_authentication_and_quotas() {
    // given routes with a direct response: one requires a token, and one has a quota without a leader
    let own =
        "match: {path: /v1}, respond: {status: 200, body: hello}, headers: {response: {set: {x-a: \"1\"}}}";
    for (access, quotas, status) in [("{issuers: [dev]}", "", "401"), ("public", ", quotas: [some]", "503")] {
        let rule = route_with_access(&format!("{own}{quotas}"), access);
        let mut client = Client::connect_to(|_, _| UpstreamAction::Respond(OK), rule).await;
        // when they get a request, then it is rejected, and the route's header edits do not apply
        let (head, body) = client.request(GET).await;
        assert!(head.starts_with(&format!("http/1.1 {status}")) && body != "hello", "{head}{body}");
        assert!(!head.contains("x-a: "), "{head}");
        assert_eq!(client.telemetry.summary().admitted, 0);
    }
}

#[tokio::test(start_paused = true)]
async fn the_upstream_gets_the_rewritten_path_and_host() {
    for (matches, rewrite, target, host) in [
        ("{path: /v1}", "{prefix: /new}", "/new/a?b=c", "blue.test"),
        ("{path: /v1}", "{path: /fixed}", "/fixed?b=c", "blue.test"),
        (
            "{path: {template: \"/v1/{x}\"}}",
            "{template: \"/x/{x}\", host: \"in.test:81\"}",
            "/x/a?b=c",
            "in.test:81",
        ),
        ("{path: /v1}", "{host: in.test}", "/v1/a?b=c", "in.test"),
    ] {
        let rule = public_route(&format!("match: {matches}, upstream: blue, rewrite: {rewrite}"));
        let mut client = Client::connect_to(|_, _| UpstreamAction::Respond(OK), rule).await;
        let (head, _) = client.request(GET).await;
        assert!(head.starts_with("http/1.1 200"), "{head}");
        let seen = client.seen().remove(0);
        assert!(seen.starts_with(&format!("GET {target} HTTP/1.1\r\n")), "{rewrite}: {seen}");
        assert!(seen.contains(&format!("host: {host}\r\n")), "{rewrite}: {seen}");
        assert!(seen.contains("x-forwarded-host: api.test\r\n"), "{seen}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_retry_is_rewritten_like_the_first_attempt() {
    // given an upstream whose first connection dies at its second request
    fn dies(connection: usize, request: usize) -> UpstreamAction {
        if (connection, request) == (0, 1) { UpstreamAction::HangUp } else { UpstreamAction::Respond(OK) }
    }
    let edits = "headers: {request: {add: {x-a: b}}}";
    let rule = public_route(&format!(
        "match: {{path: /v1}}, upstream: blue, rewrite: {{path: /n, host: in.test}}, {edits}"
    ));
    let mut client = Client::connect_to(dies, rule).await;
    client.request(GET).await;
    // when the second request uses that connection, then its retry is identical
    let (head, _) = client.request(GET).await;
    assert!(head.starts_with("http/1.1 200"), "{head}");
    let seen = client.seen();
    assert_eq!((seen.len(), &seen[1]), (3, &seen[2]));
    assert!(
        seen[2].starts_with("GET /n?b=c HTTP/1.1\r\n") && seen[2].contains("host: in.test\r\n"),
        "{}",
        seen[2]
    );
    assert_eq!(seen[2].matches("x-a: b\r\n").count(), 1);
}

#[tokio::test(start_paused = true)]
async fn header_edits_apply_in_both_directions_after_the_gateways_own_headers() {
    // given edits of headers that the client, the gateway and the upstream set
    let request =
        "request: {remove: [x-secret, authorization, x-forwarded-for], set: {x-b: \"2\"}, add: {via: edge}}";
    let response = "response: {remove: [server, via], set: {x-c: \"3\"}, add: {set-cookie: a=b}}";
    let rule =
        public_route(&format!("match: {{path: /v1}}, upstream: blue, headers: {{{request}, {response}}}"));
    fn script(_: usize, _: usize) -> UpstreamAction {
        UpstreamAction::Respond(
            "HTTP/1.1 200 OK\r\ncontent-length: 2\r\nserver: x\r\nx-c: 0\r\nset-cookie: c=d\r\n\r\nhi",
        )
    }
    let mut client = Client::connect_to(script, rule).await;

    // when a request passes
    let fields = "x-secret: 1\r\nauthorization: Bearer x\r\nx-b: 1\r\n\r\n";
    let (head, body) = client.request(&GET.replace("\r\n\r\n", &format!("\r\n{fields}"))).await;

    // then both heads have the route's edits
    let seen = client.seen().remove(0);
    for gone in ["x-secret", "authorization", "x-forwarded-for", "x-b: 1"] {
        assert!(!seen.contains(gone), "{gone}: {seen}");
    }
    for there in ["x-b: 2\r\n", "via: 1.1 quorumgate\r\n", "via: edge\r\n"] {
        assert!(seen.contains(there), "{there}: {seen}");
    }
    assert!(!head.contains("server: ") && !head.contains("via: ") && !head.contains("x-c: 0"), "{head}");
    for there in ["x-c: 3\r\n", "set-cookie: c=d\r\n", "set-cookie: a=b\r\n"] {
        assert!(head.contains(there), "{there}: {head}");
    }
    assert_eq!(body, "hi");
}

#[tokio::test(start_paused = true)]
async fn a_split_is_sticky_and_its_override_header_selects_a_branch() {
    let branches = "branches: [{upstream: blue, weight: 1}, {upstream: green, weight: 0}]";
    let rule = public_route(&format!(
        "match: {{path: /v1}}, split: {{by: address, {branches}, override: {{header: x-branch}}}}"
    ));
    let mut client = Client::connect_to(|_, _| UpstreamAction::Respond(OK), rule).await;
    for (field, host) in [("x-a: b", "blue"), ("x-branch: green", "green"), ("x-branch: red", "blue")] {
        client.request(&GET.replace("\r\n\r\n", &format!("\r\n{field}\r\n\r\n"))).await;
        let seen = client.seen().pop().expect("the upstream got a request");
        assert!(seen.contains(&format!("host: {host}.test\r\n")), "{field}: {seen}");
    }
    // and the metrics count each branch
    let tally = client.telemetry.tally();
    let branches =
        tally.branches.values().flatten().map(|(upstream, classes)| (upstream.as_str(), classes[2]));
    assert_eq!(branches.collect::<Vec<_>>(), [("blue", 2), ("green", 1)]);
}
