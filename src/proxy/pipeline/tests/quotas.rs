//! Calendar quotas, late costs, concurrency limits and shadow mode in the request path, against in-memory
//! ledgers.

mod concurrency;
mod failure_causes;
mod pricing;
mod responses;
mod settlement;
mod strangers;

use config::quota::Limit;
use quota::accounts::testing::TestLedger;
use quota::testing::Leader;
use router::Published;
use router::charging::quota_key::KeySource;
use state::secret::SecretKey;
use telemetry::exchange::{Exchange, ExchangeObserver, Observers};
use world::Clock;

use super::callers::{bearer, secret};
use super::*;
use crate::detached::DetachedRequests;

/// The limit of every token bucket, which the configurations must repeat. It does not refill during a test.
const BUCKET: &str = "{rate: 1/h, burst: 10}";
const BUCKET_LIMIT: Limit = Limit { tokens: 1, per_ns: 3_600_000_000_000, burst: 10 };
/// Long enough for every report and every scripted response.
const A_WHILE: Duration = Duration::from_secs(20);

struct BucketLedger {
    clock: Arc<dyn Clock>,
    leader: Mutex<Leader>,
}

impl Ledger for BucketLedger {
    fn register(&self, _: u128) -> BoxFuture<'static, Result<SessionId, LeaseError>> {
        Box::pin(std::future::ready(Ok(SessionId(1))))
    }

    fn request_leases(&self, request: LeaseRequest) -> BoxFuture<'static, Result<LeaseResponse, LeaseError>> {
        let response = self.leader.lock().apply(&request, self.clock.boot());
        Box::pin(async move {
            sleep(Duration::from_millis(2)).await;
            response.ok_or(LeaseError::Unreachable)
        })
    }
}

struct AllRoutes(Arc<Published>);

impl FindRoute for AllRoutes {
    fn find(&self, received: &Received, _: Option<&Verification>) -> Result<Found, Rejection> {
        let rule = self.0.table.find(&MatchInput::of(received), |_| false).expect("a route matches");
        Ok(Found::Route(rule.clone()))
    }
}

/// One line per exchange: status, reason, settled costs as `quota=used+lost`, and would-be rejections.
#[derive(Default)]
struct Log(Mutex<Vec<String>>);

impl ExchangeObserver for Log {
    fn ended(&self, exchange: &Exchange) {
        let mut words = vec![exchange.status.to_string()];
        words.extend(exchange.reason().map(str::to_owned));
        words.extend(exchange.settled().map(|cost| format!("{}={}+{}", cost.quota, cost.used, cost.lost)));
        words.extend(exchange.shadow_rejections().iter().map(|quota| format!("shadow:{quota}")));
        self.0.lock().push(words.join(" "));
    }
}

struct Fixture {
    client: Client,
    ledger: TestLedger,
    published: Arc<Published>,
    log: Arc<Log>,
    _views: watch::Sender<Arc<View>>,
    _pushes: mpsc::Sender<state::lease::Push>,
}

impl Fixture {
    /// One public route at `/v1` with these further keys.
    async fn public(quotas: &str, route: &str, script: Script) -> Self {
        Self::start(
            &format!(
                "quotas: {{{quotas}}}\nroutes: [{{name: v1, match: {{path: /v1}}, access: public, {route}}}]"
            ),
            script,
        )
        .await
    }

    /// The configuration gets the upstreams `blue`, `single` and `dead`, and the issuer `dev`. Two requests
    /// per owner can be detached.
    async fn start(configuration: &str, script: Script) -> Self {
        let text = format!(
            "upstreams: {{blue: {{endpoints: \"http://blue.test\"}}, \
             single: {{endpoints: \"http://blue.test\", connections_max: 1}}, \
             dead: {{endpoints: \"http://dead.test:1\"}}}}\n\
             issuers: {{dev: {{issuer: i, audiences: [a], keys: [{{kid: k, algorithm: HS256, \
             secret: {{file: s}}}}]}}}}\n\
             {configuration}\n"
        );
        let mut document = config::gateway::parse(&text).unwrap_or_else(|errors| panic!("{errors:?}")).value;
        assert_eq!(auth::secrets::fill_fingerprints(&mut document, |_| Ok(secret())), []);
        let source = Source {
            contracts: Default::default(),
            revision: Revision(1),
            document: Arc::new(document),
            secret: SecretKey::new([7; 16]),
        };
        let published = Arc::new(compile(&source, None, |_| Ok(secret())));
        assert_eq!(published.problem(), None);

        let net = Arc::new(TestNet { script, connections: AtomicUsize::new(0), seen: Arc::default() });
        let telemetry = Telemetry::new();
        let mut gateway =
            Arc::into_inner(gateway(net.clone(), rule(80), &telemetry)).expect("the only reference");
        let world = gateway.services.world.clone();
        let ledger = TestLedger::start(world.clone(), &source.document, [7; 16]).await;
        let buckets =
            BucketLedger { clock: world.clock.clone(), leader: Mutex::new(Leader::new(BUCKET_LIMIT)) };
        let view = View { configuration: Some(source.document.clone()), ..View::default() };
        let (views, seen_views) = watch::channel(Arc::new(view));
        let (pushes, seen_pushes) = mpsc::channel(1);
        let log = Arc::<Log>::default();
        gateway.limits.body_bytes_max = 1 << 10;
        gateway.detached = Arc::new(DetachedRequests::new(4));
        gateway.services.world.rng = gateway_io::os::real().rng;
        gateway.services.routes = Arc::new(AllRoutes(published.clone()));
        gateway.services.tenants = Arc::new(TenantCache::new(seen_views.clone()));
        gateway.services.accounts = ledger.manager();
        gateway.services.quotas =
            QuotaManager::new(world, Arc::new(buckets), seen_views, seen_pushes, &gateway.limits);
        gateway.observers = Arc::new(Observers {
            drain_deadline: Default::default(),
            listeners: vec![log.clone()],
            traces: None,
            is_credential_valid: Box::new(|_| true),
            is_key_secret: Box::new(|_| false),
            keyring_changed_at: Arc::default(),
        });
        let (node, _) = Actor::spawn(None, Node, ()).await.expect("the node starts");
        gateway.services.quotas.start(node.get_cell()).await.expect("the quota manager starts");
        let client = Client::of(Arc::new(gateway), net, telemetry, PortSettings::default()).await;
        Self { client, ledger, published, log, _views: views, _pushes: pushes }
    }

    /// Sends a request on a new connection, and waits until it has been admitted or rejected.
    async fn begin(&self, request: &str) -> Client {
        let mut client = self.client.another().await;
        client.send(request).await;
        sleep(Duration::from_millis(50)).await;
        client
    }

    /// The status of the response to a request on a new connection, and its problem type if it has one.
    async fn outcome(&self, request: &str) -> String {
        let (head, body) = self.client.another().await.request(request).await;
        let problem = body.split("urn:quorumgate:problem:").nth(1).and_then(|rest| rest.split('"').next());
        [&head[9..12]].into_iter().chain(problem).collect::<Vec<_>>().join(" ")
    }

    /// What the ledger has booked as used, lost and overage, in the first account of `/v1`, which has
    /// `key: all`.
    async fn booked(&self) -> [u64; 3] {
        let row = self.booked_row().await;
        [row.used, row.lost, row.overage]
    }

    async fn booked_row(&self) -> state::accounts::UsageRow {
        sleep(A_WHILE).await;
        let headers = http::HeaderMap::new();
        let source =
            KeySource { headers: &headers, address: [192, 0, 2, 9].into(), identity: None, model: None };
        let key = self.rule().charges.accounts[0].key.of(&source);
        self.ledger.row(key).await
    }

    /// The route of `/v1`.
    fn rule(&self) -> Arc<RouteRule> {
        let headers = http::HeaderMap::new();
        let request = MatchInput::get("api.test", "/v1", &headers, [192, 0, 2, 9].into());
        self.published.table.find(&request, |_| false).expect("a route matches").clone()
    }

    fn log(&self) -> Vec<String> {
        self.log.0.lock().clone()
    }
}

/// A request with a token of this tenant.
fn get_as(tenant: &str, path: &str) -> String {
    let authorization = bearer(&format!(r#""sub":"ann","tenant":"{tenant}""#));
    format!("GET {path} HTTP/1.1\r\nhost: api.test\r\n{authorization}\r\n")
}

fn header<'h>(head: &'h str, name: &str) -> Option<&'h str> {
    head.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(": "))
}
