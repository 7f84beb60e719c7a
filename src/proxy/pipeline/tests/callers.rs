//! Replays and caches keep callers apart, and no service gets a client's own identity headers.

use auth::caller_id::hash;
use auth::jwt::mint::sign;
use config::ids::NodeName;
use state::State;
use state::blob::Blob;
use state::command::{Command, Member, Outcome};
use state::idempotency::{IdempotencyChange, IdempotencyKey, StoredResponse};
use state::proposal::ProposeError;
use telemetry::exchange::{Exchange, ExchangeObserver, Observers};
use world::capacity::Owner;

use super::*;
use crate::steps::ProposeIdempotency;

/// The route that takes `/v1`, of a configuration with these routes. `again` has the endpoint of `blue`.
pub(super) fn route_of(routes: &[&str]) -> Arc<RouteRule> {
    let text = format!(
        "upstreams: {{blue: {{endpoints: \"http://blue.test\"}}, \
         again: {{endpoints: \"http://blue.test:80\"}}, \
         sticky: {{endpoints: \"http://sticky.test\", sticky_cookie: {{name: s, path: /v1}}}}, \
         green: {{endpoints: \"http://green.test\"}}, gate: {{endpoints: \"http://gate.test\"}}}}\n\
         issuers: {{dev: {{issuer: i, audiences: [a], keys: [{{kid: k, algorithm: HS256, \
         secret: {{file: s}}}}]}}}}\n\
         routes: [{}]\n",
        routes.join(", ")
    );
    route_in(&text)
}

/// The route that takes `/v1` in this configuration.
pub(super) fn route_in(text: &str) -> Arc<RouteRule> {
    let checked = config::gateway::parse(text).unwrap_or_else(|errors| panic!("{errors:?}"));
    let mut document = checked.value;
    assert_eq!(auth::secrets::fill_fingerprints(&mut document, |_| Ok(secret())), []);
    let source = Source {
        contracts: Default::default(),
        revision: Revision(1),
        document: Arc::new(document),
        secret: state::secret::SecretKey::new([7; 16]),
    };
    let published = compile(&source, None, |_| Ok(secret()));
    assert_eq!(published.problem(), None);
    let headers = http::HeaderMap::new();
    let address = [192, 0, 2, 9].into();
    let request = MatchInput::get("api.test", "/v1", &headers, address);
    published.table.find(&request, |_| false).expect("a route takes /v1").clone()
}

pub(super) fn secret() -> Secret {
    Secret::from_bytes(vec![b's'; 32]).expect("long enough")
}

/// An `Authorization` header line with a token that has these further claims.
pub(super) fn bearer(claims: &str) -> String {
    let claims = format!(r#"{{"iss":"i","aud":"a","exp":9999999999,{claims}}}"#);
    let token = sign(&secret(), r#"{"alg":"HS256","kid":"k"}"#, &claims).expect("a token");
    format!("authorization: Bearer {token}\r\n")
}

pub(super) fn get(headers: &str) -> String {
    format!("GET /v1 HTTP/1.1\r\nhost: api.test\r\n{headers}\r\n")
}

pub(super) fn payment(host: &str, headers: &str) -> String {
    format!("POST /v1 HTTP/1.1\r\nhost: {host}\r\nidempotency-key: 1\r\ncontent-length: 0\r\n{headers}\r\n")
}

/// The replicated state of a cluster, without Raft.
#[derive(Clone)]
pub(super) struct Store(Arc<Mutex<State>>);

impl ProposeIdempotency for Store {
    fn propose(
        &self,
        _: &Owner,
        change: IdempotencyChange,
    ) -> BoxFuture<'static, Result<state::idempotency::IdempotencyStatus, ProposeError>> {
        Box::pin(std::future::ready(Ok(self.apply(change))))
    }

    fn commit_report(
        &self,
        _: state::idempotency::CompletedCall,
        _: Vec<state::accounts::ReportItem>,
    ) -> BoxFuture<'static, Result<state::idempotency::IdempotencyStatus, ProposeError>> {
        unreachable!("the quota service is tested on real nodes")
    }
}

impl Store {
    pub(super) fn at_protocol(protocol: u16) -> Self {
        let mut state = State::default();
        let founder = Member { name: NodeName::parse("n1").expect("a name"), address: "n1:1".into() };
        state.apply(
            1,
            1,
            &Command::Bootstrap { cluster_id: 1, secret: state::secret::SecretKey::new([7; 16]), founder },
        );
        state.apply(2, 1, &Command::SetProtocol(protocol));
        Self(Arc::new(Mutex::new(state)))
    }

    pub(super) fn switch_to(&self, protocol: u16) {
        self.0.lock().apply(4, 1, &Command::SetProtocol(protocol));
    }

    fn apply(&self, change: IdempotencyChange) -> state::idempotency::IdempotencyStatus {
        match self.0.lock().apply(3, 1, &Command::Idempotency(change)) {
            Outcome::Idempotency(standing) => standing,
            other => panic!("{other:?}"),
        }
    }

    /// Stores a response to `payment` under its legacy key.
    ///
    /// - `caller`: issuer, subject, tenant and client.
    fn store_legacy_record(&self, caller: [&str; 4]) {
        let [issuer, subject, tenant, client] = caller.map(str::as_bytes);
        let key = IdempotencyKey(hash(&[b"v1", issuer, subject, tenant, client, b"1"]));
        let payload = hash(&[b"POST", b"/v1", b"", b""]);
        self.apply(IdempotencyChange::Begin { key, payload, attempt: 1, within_ns: 1, keep_ns: 1 });

        let answer = StoredResponse { status: 200, headers: vec![], body: Some(Blob(b"receipt".to_vec())) };
        self.apply(IdempotencyChange::Complete { key, attempt: 1, answer });
    }

    pub(super) async fn client(&self, script: Script, rule: Arc<RouteRule>) -> Client {
        let net = Arc::new(TestNet { script, connections: AtomicUsize::new(0), seen: Arc::default() });
        let telemetry = Telemetry::new();
        let mut gateway =
            Arc::into_inner(gateway(net.clone(), rule, &telemetry)).expect("the only reference");
        // Each attempt needs an id of its own.
        gateway.services.world.rng = gateway_io::os::real().rng;
        gateway.services.idempotency = Arc::new(self.clone());
        Client::of(Arc::new(gateway), net, telemetry, PortSettings::default()).await
    }
}

impl Client {
    /// The status of the response, followed by ` replayed` if it is a replay.
    pub(super) async fn outcome(&mut self, request: &str) -> String {
        let (head, _) = self.request(request).await;
        let replayed = if head.contains("idempotency-replayed: true") { " replayed" } else { "" };
        format!("{}{replayed}", &head[9..12])
    }

    /// The requests that the endpoint `host` has received.
    pub(super) fn seen_by(&self, host: &str) -> Vec<String> {
        let line = format!("\r\nhost: {host}");
        self.seen().into_iter().filter(|request| request.contains(&line)).collect()
    }
}

const TOKEN_ONCE: &str =
    "{name: v1, match: {path: /v1}, upstream: blue, access: {issuers: [dev]}, idempotency_keys: {}}";
const FORWARD_AUTH_ONCE: &str = "{name: v1, match: {path: /v1}, \
    upstream: blue, access: public, idempotency_keys: {}, \
    forward_auth: {upstream: gate, path: /, copy_headers: [x-user]}}";
const ANN: [&str; 4] = ["dev", "ann", "", "ann"];

/// The first connection is the forward-auth service's, which identifies ann and bob in turns.
fn ann_then_bob(connection: usize, request: usize) -> UpstreamAction {
    match (connection, request % 2) {
        (0, 0) => UpstreamAction::Respond("HTTP/1.1 204 No Content\r\nx-user: ann\r\n\r\n"),
        (0, _) => UpstreamAction::Respond("HTTP/1.1 204 No Content\r\nx-user: bob\r\n\r\n"),
        _ => UpstreamAction::Respond(OK),
    }
}

#[tokio::test(start_paused = true)]
async fn users_of_forward_auth_share_no_idempotency_key() {
    let mut client = Store::at_protocol(12).client(ann_then_bob, route_of(&[FORWARD_AUTH_ONCE])).await;
    for expected in ["200", "200", "200 replayed", "200 replayed"] {
        assert_eq!(client.outcome(&payment("api.test", "")).await, expected);
    }
    assert_eq!(client.seen_by("blue.test").len(), 2);
}

#[tokio::test(start_paused = true)]
async fn hosts_and_tokens_without_a_subject_share_no_idempotency_key() {
    let mut client =
        Store::at_protocol(12).client(|_, _| UpstreamAction::Respond(OK), route_of(&[TOKEN_ONCE])).await;
    for (host, claims, expected) in [
        ("api.test", r#""sub":"ann""#, "200"),
        ("API.test:8080", r#""sub":"ann","jti":"2""#, "200 replayed"),
        ("other.test", r#""sub":"ann""#, "200"),
        ("api.test", r#""client_id":"a""#, "200"),
        ("api.test", r#""client_id":"b""#, "200"),
        ("api.test", r#""client_id":"a","jti":"2""#, "200 replayed"),
    ] {
        assert_eq!(client.outcome(&payment(host, &bearer(claims))).await, expected, "{host} {claims}");
    }
}

#[tokio::test(start_paused = true)]
async fn an_anonymous_record_counts_against_its_address() {
    let rule =
        route_of(&["{name: v1, match: {path: /v1}, upstream: blue, access: public, idempotency_keys: {}}"]);
    for protocol in [11, 12] {
        let store = Store::at_protocol(protocol);
        let mut client = store.client(|_, _| UpstreamAction::Respond(OK), rule.clone()).await;
        for expected in ["200", "200 replayed"] {
            assert_eq!(client.outcome(&payment("api.test", "")).await, expected);
        }

        let top = store.0.lock().idempotency_usage().top.expect("the record has an owner");
        assert!(top.owner.starts_with("address "), "{top:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_public_route_replays_only_to_the_same_credentials() {
    let rule =
        route_of(&["{name: v1, match: {path: /v1}, upstream: blue, access: public, idempotency_keys: {}}"]);
    let mut client = Store::at_protocol(12).client(|_, _| UpstreamAction::Respond(OK), rule).await;
    for (headers, expected) in [
        ("authorization: Bearer ann\r\n", "200"),
        ("authorization: Bearer bob\r\n", "200"),
        ("authorization: Bearer ann\r\n", "200 replayed"),
        ("cookie: session=ann\r\n", "200"),
        ("cookie: session=ann\r\n", "200 replayed"),
        ("cookie: session=bob\r\n", "409"),
        ("", "409"),
    ] {
        assert_eq!(client.outcome(&payment("api.test", headers)).await, expected, "{headers}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_legacy_record_is_replayed_to_its_caller() {
    let store = Store::at_protocol(11);
    store.store_legacy_record(ANN);
    let mut client = store.client(|_, _| UpstreamAction::Respond(OK), route_of(&[TOKEN_ONCE])).await;
    let request = payment("api.test", &bearer(r#""sub":"ann""#));

    assert_eq!(client.request(&request).await.1, "receipt");
    store.switch_to(12);
    assert_eq!(client.request(&request).await.1, "receipt");
    assert!(client.seen().is_empty());
}

#[tokio::test(start_paused = true)]
async fn a_legacy_record_is_not_replayed_to_an_unverified_credential() {
    for protocol in [11, 12] {
        let store = Store::at_protocol(protocol);
        store.store_legacy_record(ANN);
        let mut client = store.client(|_, _| UpstreamAction::Respond(OK), route_of(&[TOKEN_ONCE])).await;

        let headers = format!("{}x-auth-token: bob\r\n", bearer(r#""sub":"ann""#));
        assert_eq!(client.outcome(&payment("api.test", &headers)).await, "409", "protocol {protocol}");
        assert!(client.seen().is_empty());
    }
}

#[tokio::test(start_paused = true)]
async fn a_legacy_record_of_an_unknown_caller_is_neither_replayed_nor_executed_again() {
    let store = Store::at_protocol(12);
    store.store_legacy_record([""; 4]);
    let mut client = store.client(ann_then_bob, route_of(&[FORWARD_AUTH_ONCE])).await;
    for _ in 0..3 {
        let (head, body) = client.request(&payment("api.test", "")).await;
        assert!(head.starts_with("http/1.1 409") && body.contains("outcome-unknown"), "{head}{body}");
    }
    assert!(client.seen_by("blue.test").is_empty());
    // Another request with the same key cannot be a retry of the recorded one.
    let other = payment("api.test", "").replace("/v1", "/v1?other");
    assert_eq!(client.outcome(&other).await, "200");
}

#[tokio::test(start_paused = true)]
async fn a_stored_response_is_dropped_once_the_upstream_denies_or_deletes_the_resource() {
    const DOWN: &str = "HTTP/1.1 503 Down\r\ncontent-length: 0\r\n\r\n";
    fn after(second: &'static str, request: usize) -> UpstreamAction {
        UpstreamAction::Respond([OK, second, DOWN][request.min(2)])
    }
    let cases: [(Script, &str, &str); 6] = [
        (|_, n| after("HTTP/1.1 403 No\r\ncontent-length: 0\r\n\r\n", n), "GET", "503"),
        (|_, n| after("HTTP/1.1 404 No\r\ncontent-length: 0\r\n\r\n", n), "GET", "503"),
        (|_, n| after("HTTP/1.1 302 Login\r\ncontent-length: 0\r\n\r\n", n), "GET", "503"),
        (
            |_, n| after("HTTP/1.1 200 OK\r\ncache-control: no-store\r\ncontent-length: 0\r\n\r\n", n),
            "GET",
            "503",
        ),
        (|_, n| after(OK, n), "DELETE", "503"),
        (|_, n| after("HTTP/1.1 429 Later\r\ncontent-length: 0\r\n\r\n", n), "GET", "200"),
    ];

    for (index, (script, method, expected)) in cases.into_iter().enumerate() {
        let rule = route_of(&[
            "{name: v1, match: {path: /v1}, upstream: blue, access: public, stale_if_error: 10m}",
        ]);
        let mut client = Client::connect_to(script, rule).await;
        client.request(&get("accept-language: en\r\n")).await;
        client.request(&get("accept-language: de\r\n").replace("GET", method)).await;
        assert_eq!(client.outcome(&get("accept-language: en\r\n")).await, expected, "case {index}");
    }
}

/// An entrance that trusts the forwarding headers of the tests' client.
pub(super) fn behind_a_proxy() -> PortSettings {
    let names = ["for", "proto", "host", "user", "upgrade"].map(|name| format!("x-forwarded-{name}"));
    let file = HttpFile {
        trusted_proxies: vec!["192.0.2.0/24".parse().expect("a network")],
        trusted_headers: Some(names.into_iter().chain(["forwarded".to_owned()]).collect()),
        ..HttpFile::default()
    };
    PortSettings { proxies: Arc::new(Proxies::new(&file)), ..PortSettings::default() }
}

#[tokio::test(start_paused = true)]
async fn an_anonymous_caller_gets_no_response_that_was_stored_for_another_address() {
    let rule =
        route_of(&["{name: v1, match: {path: /v1}, upstream: blue, access: public, stale_if_error: 10m}"]);
    let script: Script = |connection, request| match (connection, request) {
        (0, 0) => UpstreamAction::Respond(OK),
        _ => UpstreamAction::Respond("HTTP/1.1 503 Down\r\ncontent-length: 0\r\n\r\n"),
    };
    let mut client = Client::connect_at(script, rule, behind_a_proxy()).await;
    for (address, expected) in [("203.0.113.1", "200"), ("203.0.113.1", "200"), ("203.0.113.2", "503")] {
        assert_eq!(client.outcome(&get(&format!("x-forwarded-for: {address}\r\n"))).await, expected);
    }
}

#[tokio::test(start_paused = true)]
async fn no_route_passes_a_header_that_another_route_sets_for_the_same_service() {
    let public = "name: v1, match: {path: /v1}, access: public";
    let telling =
        "name: api, match: {path: /api}, access: {issuers: [dev], identity_headers: {x-user: client}}";
    let forward_auth = "upstream: green, forward_auth: {upstream: blue, path: /}";
    let mirrored = "upstream: green, mirror: {upstream: blue, percentage: 100%}";
    let ways_to_blue = ["upstream: blue", "upstream: again", forward_auth, mirrored];
    for setting in ways_to_blue {
        for passing in ways_to_blue {
            let rule = route_of(&[&format!("{{{telling}, {setting}}}"), &format!("{{{public}, {passing}}}")]);
            let mut client = Client::connect_to(|_, _| UpstreamAction::Respond(OK), rule).await;
            client.request(&get("x-user: forged\r\nx-other: kept\r\n")).await;
            // Time is paused: this returns once the mirror's task is idle.
            sleep(Duration::from_millis(1)).await;
            let seen = client.seen_by("blue.test").concat();
            assert!(
                seen.contains("x-other: kept") && !seen.contains("forged"),
                "{setting} / {passing}: {seen}"
            );
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_mirror_gets_the_identity_that_its_route_sets() {
    let rule = route_of(&[
        "{name: v1, match: {path: /v1}, upstream: green, mirror: {upstream: blue, percentage: 100%}, \
                           access: {issuers: [dev], identity_headers: {x-user: client}}}",
    ]);
    let mut client = Client::connect_to(|_, _| UpstreamAction::Respond(OK), rule).await;
    client.request(&get(&bearer(r#""sub":"ann""#))).await;
    sleep(Duration::from_millis(1)).await;
    assert!(client.seen_by("blue.test").concat().contains("x-user: ann"));
}

#[tokio::test(start_paused = true)]
async fn forward_auth_evaluates_the_host_by_which_the_request_was_routed() {
    let rule = route_of(&["{name: v1, match: {path: /v1}, upstream: blue, access: public, \
                           forward_auth: {upstream: gate, path: /}}"]);
    let mut client = Client::connect_at(|_, _| UpstreamAction::Respond(OK), rule, behind_a_proxy()).await;
    client.request(&get("x-forwarded-host: forged.test\r\nforwarded: host=forged.test\r\n")).await;
    let seen = client.seen_by("gate.test").concat();
    assert!(seen.contains("x-forwarded-host: api.test") && !seen.contains("forged"), "{seen}");
}

#[tokio::test(start_paused = true)]
async fn only_the_verified_credential_is_forwarded() {
    let rule = route_of(&[
        "{name: v1, match: {path: /v1}, upstream: blue, forward_auth: {upstream: gate, path: /}, \
                           access: {issuers: [dev], forward_credential: true, \
                           credential_from: [authorization, {cookie: token}, {query: token}]}}",
    ]);
    let mut client = Client::connect_to(|_, _| UpstreamAction::Respond(OK), rule).await;
    // `Connection` removes the verified credential, after which the forged one comes first.
    for connection in ["", "connection: authorization\r\n"] {
        let headers = format!("{}{connection}cookie: token=forged\r\n", bearer(r#""sub":"ann""#));
        assert_eq!(client.outcome(&get(&headers).replace("/v1", "/v1?a=b&token=forged")).await, "200");
    }
    let seen = client.seen();
    assert!(seen[0].contains("Bearer ") && seen[0].contains("x-forwarded-uri: /v1?a=b\r\n"), "{seen:?}");
    assert!(seen[1].contains("Bearer ") && !seen.concat().contains("forged"), "{seen:?}");
}

#[tokio::test(start_paused = true)]
async fn a_cached_forward_auth_decision_is_for_the_same_claims_and_cookies() {
    // The service decides by a claim.
    let rule = route_of(&["{name: v1, match: {path: /v1}, upstream: blue, \
                           access: {issuers: [dev], identity_headers: {x-role: {claim: role}}}, \
                           forward_auth: {upstream: gate, path: /, cache_for: 1m, cache_by: [x-a]}}"]);
    let mut client = Client::connect_to(|_, _| UpstreamAction::Respond(OK), rule).await;
    for role in ["admin", "admin", "guest"] {
        let token = bearer(&format!(r#""sub":"ann","role":"{role}""#));
        client.request(&get(&format!("{token}connection: authorization\r\n"))).await;
    }
    assert_eq!(client.seen_by("gate.test").len(), 2);
    // `cache_by` names a header that only the service's response has.
    let rule = route_of(&["{name: v1, match: {path: /v1}, upstream: blue, access: public, \
                           forward_auth: {upstream: gate, path: /, copy_headers: [x-user], cache_for: 1m, \
                           cache_by: [x-user]}}"]);
    let mut client = Client::connect_to(ann_then_bob, rule).await;
    for session in ["ann", "ann", "bob"] {
        client.request(&get(&format!("cookie: session={session}\r\n"))).await;
    }
    assert_eq!(client.seen_by("gate.test").len(), 2);
}

/// The tenant of each exchange that has ended.
#[derive(Default)]
struct Tenants(Mutex<Vec<Option<String>>>);

impl ExchangeObserver for Tenants {
    fn ended(&self, exchange: &Exchange) {
        assert!(!exchange.is_revoked(), "a rejection must not be aborted");
        self.0.lock().push(exchange.tenant().map(ToString::to_string));
    }
}

#[tokio::test(start_paused = true)]
async fn a_403_is_recorded_with_the_tenant_of_its_token() {
    let rule = route_of(&[
        "{name: v1, match: {path: /v1}, upstream: blue, access: {issuers: [dev], scopes: [admin]}}",
    ]);
    let script: Script = |_, _| UpstreamAction::Respond(OK);
    let net = Arc::new(TestNet { script, connections: AtomicUsize::new(0), seen: Arc::default() });
    let telemetry = Telemetry::new();
    let tenants = Arc::new(Tenants::default());
    let mut gateway = Arc::into_inner(gateway(net.clone(), rule, &telemetry)).expect("the only reference");
    gateway.observers = Arc::new(Observers {
        drain_deadline: Default::default(),
        listeners: vec![tenants.clone()],
        traces: None,
        is_credential_valid: Box::new(|_| false),
        is_key_secret: Box::new(|_| false),
        keyring_changed_at: Arc::default(),
    });
    let mut client = Client::of(Arc::new(gateway), net, telemetry, PortSettings::default()).await;
    assert_eq!(client.outcome(&get(&bearer(r#""sub":"ann","tenant":"acme""#))).await, "403");
    assert_eq!(client.outcome(&get("authorization: Bearer unknown\r\n")).await, "401");
    // With paused time, this returns once every task is idle.
    tokio::time::sleep(Duration::from_millis(1)).await;
    assert_eq!(*tenants.0.lock(), [Some("acme".to_owned()), None]);
}

#[tokio::test(start_paused = true)]
async fn an_id_token_is_not_a_bearer_token() {
    let mut client = Client::connect_to(|_, _| UpstreamAction::Respond(OK), route_of(&[TOKEN_ONCE])).await;
    for (kind, expected) in [("Bearer", "200"), ("ID", "401")] {
        assert_eq!(client.outcome(&get(&bearer(&format!(r#""sub":"ann","typ":"{kind}""#)))).await, expected);
    }
}

#[tokio::test(start_paused = true)]
async fn an_upstream_sets_no_session_cookie_with_a_1xx_response() {
    const RESPONSES: &str = "HTTP/1.1 103 Early Hints\r\nset-cookie: quorumgate-session-dev=1.x\r\n\
        set-cookie: own=1\r\n\r\n\
                             HTTP/1.1 101 Switching Protocols\r\nconnection: upgrade\r\n\
                             upgrade: websocket\r\n\
                             set-cookie: quorumgate-session-dev=1.x\r\nset-cookie: own=1\r\n\r\n";
    let mut client = Client::connect(|_, _| UpstreamAction::Echo(RESPONSES)).await;
    client.send(&get("connection: upgrade\r\nupgrade: websocket\r\n")).await;
    for status in ["103", "101"] {
        let head = read_head(&mut client.stream).await.expect("a response");
        assert!(
            head[9..].starts_with(status) && head.contains("own=1") && !head.contains("quorumgate-session"),
            "{head}"
        );
    }
}
