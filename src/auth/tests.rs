use std::assert_matches;
use std::net::IpAddr;
use std::time::Duration;

use config::ids::{KeyName, NodeName, TenantId};
use futures_util::future::join_all;
use http::{HeaderMap, HeaderValue, header};
use parking_lot::Mutex;
use proptest::prelude::*;
use serde_json::json;
use state::State;
use state::command::{Command, Member, Outcome};
use state::ids::Revision;
use state::keyring::{ApiKey, KeyEdit, KeyringChange, RevocationScope, RevocationTarget};
use world::BoxFuture;

use super::actor::{CALLS_MAX, CallError};
use super::cache::CacheWriter;
use super::jwt::policy::IntrospectionEndpoint;
use super::testing::{NOW, claims, issuer, secret, token, verifiers};
use super::*;

fn rule() -> CredentialRule {
    CredentialRule {
        verifiers: Arc::new(verifiers(issuer())),
        issuers: Box::new([issuer().name]),
        api_keys: false,
        client_certificates: false,
        basic_auth: None,
        login: None,
        locations: Arc::new([CredentialLocation::Authorization]),
        scopes: Arc::from(["read".into()]),
        any_scope: Arc::default(),
        claims: BTreeMap::new(),
        needs_tenant: true,
        needs_client: false,
    }
}

fn headers(values: &[&str]) -> HeaderMap {
    let value = |text: &&str| {
        (header::AUTHORIZATION, HeaderValue::from_bytes(text.as_bytes()).expect("visible ASCII"))
    };
    // `extend` keeps repeated headers.
    let mut headers = HeaderMap::new();
    values.iter().map(value).for_each(|(name, value)| {
        headers.append(name, value);
    });
    headers
}

/// The bearer token or the Basic credentials of a request.
fn find(headers: &HeaderMap) -> Result<Credential<'_>, AuthError> {
    let value = headers.get(header::AUTHORIZATION).and_then(|value| value.to_str().ok());
    if let Some(encoded) = value.and_then(|value| value.strip_prefix("Basic ")) {
        let decoded = base64::Engine::decode(&base64::prelude::BASE64_STANDARD, encoded).expect("Base64");
        let decoded = String::from_utf8(decoded).expect("text");
        let (user, password) = decoded.split_once(':').expect("a user and a password");
        return Ok(Credential { text: password.to_owned().into(), user: Some(user.into()) });
    }
    let token = value.and_then(|value| value.strip_prefix("Bearer ")).ok_or(AuthError::Missing)?;
    Ok(Credential { text: token.into(), user: None })
}

fn request(
    tokens: &Authenticator,
    rule: CredentialRule,
    value: &str,
    now: UnixMs,
) -> Result<Option<Arc<Identity>>, AuthError> {
    let result = authenticate(tokens, &AccessRule::Credential(rule), &headers(&[value]), None, now);
    // These tests run no actor, so they do its part.
    tokens.auth.store_queued(&mut CacheWriter::new(tokens.auth.cache.clone()), now);
    result
}

fn authenticate(
    tokens: &Authenticator,
    access: &AccessRule,
    headers: &HeaderMap,
    looked: Option<Verification>,
    now: UnixMs,
) -> Result<Option<Arc<Identity>>, AuthError> {
    tokens.authenticate(access, |_| find(headers), looked, None, now)
}

fn presented(name: &str, organisation: Option<&str>, thumbprint: u8) -> PeerCertificate {
    let identity = Some(certificate::identity(name, organisation, UnixMs(0)));
    let description = HeaderValue::from_static("x");
    PeerCertificate {
        description,
        thumbprint: [thumbprint; 32],
        identity,
        email: None,
        chain: Arc::default(),
        expires: UnixMs(u64::MAX),
    }
}

#[test]
fn a_client_certificate_is_used_if_the_route_allows_it_and_no_token_is_sent() {
    let tokens = Authenticator::without_keyring(8);
    let presented = presented("billing", Some("acme"), 1);
    let request = |client_certificates, certificate, values: &[&str]| {
        let rule = CredentialRule { client_certificates, scopes: Arc::default(), ..rule() };
        let access = AccessRule::Credential(rule);
        let headers = headers(values);
        let found = tokens.authenticate(&access, |_| find(&headers), None, certificate, NOW);
        found.map(|identity| identity.and_then(|identity| identity.client.clone()).map(|it| it.to_string()))
    };
    assert_eq!(request(true, Some(&presented), &[]), Ok(Some("billing".into())));
    assert_eq!(request(false, Some(&presented), &[]), Err(AuthError::Missing));
    assert_eq!(request(true, None, &[]), Err(AuthError::Missing));
    let ended = PeerCertificate { expires: NOW, ..presented.clone() };
    assert_eq!(request(true, Some(&ended), &[]), Err(AuthError::Missing), "its connection has outlived it");
    assert!(
        request(true, Some(&presented), &["Bearer x"]).is_err(),
        "an invalid token does not fall back to the certificate"
    );
    let without_tenant = self::presented("billing", None, 1);
    assert_eq!(request(true, Some(&without_tenant), &[]), Err(AuthError::MissingClaim { claim: None }));
}

#[test]
fn a_certificate_bound_token_requires_its_certificate() {
    let tokens = Authenticator::without_keyring(8);
    let request = |confirmation: serde_json::Value, certificate: Option<&PeerCertificate>| {
        let mut claims = claims();
        claims["cnf"] = confirmation;
        let headers = headers(&[&format!("Bearer {}", token(&claims))]);
        let access = AccessRule::Credential(rule());
        tokens.authenticate(&access, |_| find(&headers), None, certificate, NOW).is_ok()
    };
    // 32 times the byte 1, as base64url
    let bound = || json!({"x5t#S256": "AQEBAQEBAQEBAQEBAQEBAQEBAQEBAQEBAQEBAQEBAQE"});
    assert!(request(bound(), Some(&presented("a", None, 1))));
    assert!(!request(bound(), Some(&presented("a", None, 2))));
    assert!(!request(bound(), None));
    // unsupported kinds of binding
    for other in [json!({"jkt": "AQEB"}), json!({}), json!("x"), json!({"x5t#S256": "AQ"})] {
        assert!(!request(other.clone(), Some(&presented("a", None, 1))), "{other}");
    }
}

#[test]
fn a_public_route_ignores_tokens() {
    let tokens = Authenticator::without_keyring(8);
    assert_eq!(authenticate(&tokens, &AccessRule::Public, &headers(&["Bearer x"]), None, NOW), Ok(None));
}

#[test]
fn the_second_request_with_a_token_is_served_from_the_cache() {
    let tokens = Authenticator::without_keyring(8);
    let value = format!("Bearer {}", token(&claims()));
    let rule = rule();
    let first = request(&tokens, rule.clone(), &value, NOW).expect("valid").expect("known");
    let second = request(&tokens, rule, &value, NOW).expect("valid").expect("known");
    assert!(Arc::ptr_eq(&first, &second));
    assert_eq!((tokens.stats().hits, tokens.stats().misses), (1, 1));
}

#[test]
fn an_expired_token_is_not_served_from_the_cache() {
    // given a cached token
    let tokens = Authenticator::without_keyring(8);
    let value = format!("Bearer {}", token(&claims()));
    assert!(request(&tokens, rule(), &value, NOW).is_ok());
    // when it has expired, leeway included
    let later = UnixMs(NOW.0 + 610_000);
    // then it is rejected, also if the clock is set back to before its iat
    assert_eq!(request(&tokens, rule(), &value, later), Err(AuthError::Expired));
    assert!(request(&tokens, rule(), &value, UnixMs(NOW.0 - 71_000)).is_err());
    assert_eq!(tokens.stats().hits, 2);
}

#[test]
fn a_token_whose_key_a_later_revision_lacks_is_not_served_from_the_cache() {
    // given a cached token
    let tokens = Authenticator::without_keyring(8);
    let value = format!("Bearer {}", token(&claims()));
    assert!(request(&tokens, rule(), &value, NOW).is_ok());
    // when revision 2 renames the key
    let mut changed = issuer();
    changed.keys[0].kid = Some("new".into());
    let (second, _) = Verifiers::compile(Revision(2), &[changed], |_| Ok(secret()));
    let rule = CredentialRule { verifiers: Arc::new(second), ..rule() };
    // then the token is rejected
    assert_matches!(request(&tokens, rule, &value, NOW), Err(AuthError::Invalid { .. }));
}

#[test]
fn a_cached_token_is_checked_against_each_routes_requirements() {
    // given a cached token
    let tokens = Authenticator::without_keyring(8);
    let value = format!("Bearer {}", token(&claims()));
    assert!(request(&tokens, rule(), &value, NOW).is_ok());
    // then another route may require other scopes or another issuer
    let admin = CredentialRule { scopes: Arc::from(["admin".into()]), ..rule() };
    assert_matches!(request(&tokens, admin, &value, NOW), Err(AuthError::InsufficientScope { .. }));
    let foreign =
        CredentialRule { issuers: Box::new([IssuerName::parse("other").expect("a name")]), ..rule() };
    assert_matches!(request(&tokens, foreign, &value, NOW), Err(AuthError::Invalid { .. }));
}

#[test]
fn a_token_without_the_claim_of_a_quota_key_is_forbidden() {
    let tokens = Authenticator::without_keyring(8);
    let mut claims = claims();
    claims["tenant"] = json!("no\ttenant");
    let value = format!("Bearer {}", token(&claims));
    let rejection = request(&tokens, rule(), &value, NOW).expect_err("no tenant");
    assert_eq!(rejection, AuthError::MissingClaim { claim: Some("tenant".into()) });
    assert!(request(&tokens, CredentialRule { needs_tenant: false, ..rule() }, &value, NOW).is_ok());
}

#[test]
fn only_valid_tokens_are_cached() {
    let tokens = Authenticator::without_keyring(8);
    for number in 0..100 {
        assert!(request(&tokens, rule(), &format!("Bearer a.b.{number}"), NOW).is_err());
    }
    assert_eq!(tokens.stats().entries, 0);
}

#[test]
fn a_minted_token_is_accepted() {
    // given the policy that fits the created token's claims
    let bytes = [b's'; 32];
    let grant = jwt::mint::Grant {
        kid: "k",
        issuer: "https://id.example",
        audience: "api",
        tenant: "acme",
        client: "developer",
        scopes: &["read", "write"],
        claims: &[("plan".to_owned(), vec!["gold".to_owned()])].into(),
        lifetime: std::time::Duration::from_mins(1),
    };
    let token = jwt::mint::mint(&bytes, &grant, NOW).expect("long enough");
    // then the token is valid for its lifetime
    let tokens = Authenticator::without_keyring(8);
    let value = format!("Bearer {token}");
    let keeping = CredentialRule { verifiers: Arc::new(verifiers(issuer()).keeping(["plan"])), ..rule() };
    let identity = request(&tokens, keeping, &value, NOW).expect("valid").expect("known");
    assert_eq!((identity.client.as_deref(), identity.only("plan")), (Some("developer"), Some("gold")));
    assert_eq!(request(&tokens, rule(), &value, UnixMs(NOW.0 + 70_000)), Err(AuthError::Expired));
    assert!(jwt::mint::mint(&bytes[1..], &grant, NOW).is_err());
}

proptest! {
    #[test]
    fn no_header_bytes_make_authentication_panic(bytes in proptest::collection::vec(any::<u8>(), 0..300)) {
        let tokens = Authenticator::without_keyring(8);
        for value in [bytes.clone(), [b"Bearer ".as_slice(), &bytes].concat()] {
            let Ok(value) = HeaderValue::from_bytes(&value) else { continue };
            let mut headers = HeaderMap::new();
            headers.insert(header::AUTHORIZATION, value);
            let access = AccessRule::Credential(rule());
            prop_assert!(authenticate(&tokens, &access, &headers, None, NOW).is_err());
        }
    }
}

#[test]
fn a_token_that_routing_has_verified_is_not_verified_again() {
    // given a disabled cache, and a token that the router has verified
    let tokens = Authenticator::without_keyring(0);
    let headers = headers(&[&format!("Bearer {}", token(&claims()))]);
    let rule = rule();
    let look = || Some(tokens.verify_for_routing(&rule.verifiers, &rule.locations, find(&headers), NOW));
    let looked = look();
    assert!(looked.as_ref().is_some_and(|looked| looked.identity().is_ok()));
    // when its route authenticates it
    let known = authenticate(&tokens, &AccessRule::Credential(rule.clone()), &headers, looked, NOW);
    // then it was verified only once
    assert!(known.is_ok_and(|known| known.is_some()));
    assert_eq!(tokens.stats().misses, 1);
    // and the route's own requirements still apply, and keys of another revision do not reuse the result
    let other =
        AccessRule::Credential(CredentialRule { scopes: Arc::from(["admin".into()]), ..rule.clone() });
    let rejection = authenticate(&tokens, &other, &headers, look(), NOW);
    assert_matches!(rejection, Err(AuthError::InsufficientScope { .. }));
    let (second, _) = Verifiers::compile(Revision(2), &[], |_| Ok(secret()));
    let other = AccessRule::Credential(CredentialRule { verifiers: Arc::new(second), ..rule.clone() });
    assert!(authenticate(&tokens, &other, &headers, look(), NOW).is_err());
}

/// A cluster's keyring, and an authenticator that uses it.
struct Cluster {
    state: Arc<Mutex<State>>,
    changed_at: Arc<AtomicU64>,
    tokens: Authenticator,
}

impl Cluster {
    fn new() -> Self {
        let mut state = State::default();
        let founder = Member { name: NodeName::parse("n1").expect("a name"), address: "n1:1".into() };
        state.apply(
            1,
            1,
            &Command::Bootstrap { cluster_id: 1, secret: state::secret::SecretKey::new([7; 16]), founder },
        );
        let state = Arc::new(Mutex::new(state));
        let changed_at = Arc::<AtomicU64>::default();
        let held = state.clone();
        let load = Arc::new(move || held.lock().keyring().clone());
        let tokens = Authenticator::new(8, KeyringSource { changed_at: changed_at.clone(), load });
        Self { state, changed_at, tokens }
    }

    fn change(&self, change: KeyringChange) {
        let mut state = self.state.lock();
        let index = state.keyring().changed_at() + 2;
        assert_eq!(state.apply(index, 1, &Command::Keyring(change)), Outcome::Keyring(Ok(index)));
        self.changed_at.store(index, Ordering::Release);
    }

    fn make(&self, name: &str, tenant: Option<&str>, ends: Option<UnixMs>) {
        self.change(KeyringChange::Create(ApiKey {
            name: KeyName::parse(name).expect("a name"),
            tenant: tenant.and_then(|tenant| TenantId::parse(tenant).ok()),
            scopes: vec!["read".into()],
            created: NOW,
            expires: ends,
            hash: api_key::hash(&format!("qg_{name}")),
            replaced: None,
            last_used: None,
        }));
    }
}

#[test]
fn an_api_key_is_accepted_until_it_expires_or_is_deleted() {
    // given a key with a tenant and an expiry, and a key with neither
    let cluster = Cluster::new();
    cluster.make("ci", Some("acme"), Some(UnixMs(NOW.0 + 1_000)));
    cluster.make("bare", None, None);
    let with_keys = || CredentialRule { api_keys: true, ..rule() };
    let request = |rule, value, now| request(&cluster.tokens, rule, value, now);

    // then the first is accepted as a bearer token and as a password
    for value in ["Bearer qg_ci", "Basic Y2k6cWdfY2k="] {
        let identity = request(with_keys(), value, NOW).expect("valid").expect("known");
        assert_eq!(
            (identity.client.as_deref(), identity.tenant.as_ref().map(TenantId::as_str)),
            (Some("ci"), Some("acme"))
        );
    }

    // the Basic user name must be the key's name
    assert_matches!(request(with_keys(), "Basic eDpxZ19jaQ==", NOW), Err(AuthError::Invalid { .. }));
    assert_matches!(
        request(rule(), "Bearer qg_ci", NOW),
        Err(AuthError::Invalid { .. }),
        "a route without API keys"
    );
    assert_matches!(request(with_keys(), "Bearer qg_no", NOW), Err(AuthError::Invalid { .. }));
    assert_eq!(request(with_keys(), "Bearer qg_bare", NOW), Err(AuthError::MissingClaim { claim: None }));
    assert_eq!(cluster.tokens.api_key_usage().last_used("ci"), Some(UnixMs(NOW.0 - NOW.0 % 60_000)));
    assert_eq!(request(with_keys(), "Bearer qg_ci", UnixMs(NOW.0 + 1_000)), Err(AuthError::Expired));

    // when it is deleted, then the next request is rejected, though the key was in the cache
    cluster.change(KeyringChange::Delete(KeyName::parse("ci").expect("a name")));
    assert_matches!(request(with_keys(), "Bearer qg_ci", NOW), Err(AuthError::Invalid { .. }));
}

#[test]
fn the_holder_of_a_rejected_credential_is_known_unless_it_is_forged() {
    let cluster = Cluster::new();
    cluster.make("old", Some("globex"), Some(NOW));
    let rule = CredentialRule { api_keys: true, scopes: Arc::from(["admin".into()]), ..rule() };
    let tenant = |credential: &str, now| {
        let headers = headers(&[&format!("Bearer {credential}")]);
        let access = AccessRule::Credential(rule.clone());
        let error = authenticate(&cluster.tokens, &access, &headers, None, now).expect_err("no such scope");
        let found = find(&headers);
        let holder = cluster.tokens.holder_of_rejected(&rule, found, None, &error, now)?;
        holder.tenant.as_ref().map(TenantId::to_string)
    };
    let genuine = token(&claims());
    let forged = format!("{}.AAAA", genuine.rsplit_once('.').expect("three parts").0);
    let tomorrow = UnixMs(NOW.0 + 86_400_000);
    assert_eq!(tenant("qg_old", NOW).as_deref(), Some("globex"));
    assert_eq!(tenant("qg_unknown", NOW), None);
    for now in [NOW, tomorrow] {
        assert_eq!(tenant(&genuine, now).as_deref(), Some("acme"));
        assert_eq!(tenant(&forged, now), None);
    }
}

#[test]
fn a_cached_token_is_rejected_as_soon_as_it_is_revoked() {
    let cluster = Cluster::new();
    let value = format!("Bearer {}", token(&claims()));
    assert!(request(&cluster.tokens, rule(), &value, NOW).is_ok());
    let revoke = |subject: &str| KeyringChange::Revoke {
        revoked: RevocationTarget { issuer: None, scope: RevocationScope::Subject(subject.into()) },
        issued_until: NOW,
        kept_until: UnixMs(NOW.0 + 1_000_000),
        now: NOW,
    };
    cluster.change(revoke("another-subject"));
    assert!(request(&cluster.tokens, rule(), &value, NOW).is_ok());
    cluster.change(revoke(claims()["sub"].as_str().expect("it has one")));
    assert_eq!(request(&cluster.tokens, rule(), &value, NOW), Err(AuthError::Revoked));
    assert_eq!(request(&cluster.tokens, rule(), &value, NOW), Err(AuthError::Revoked), "and stays so");
}

#[test]
fn a_route_may_require_one_of_several_scopes_and_claims() {
    let tokens = Authenticator::without_keyring(8);
    let mut claims = claims();
    claims["realm_access"] = json!({"roles": ["editor"]});
    let value = format!("Bearer {}", token(&claims));
    let requiring = |any_scope: &[&str], roles: &[&str]| CredentialRule {
        verifiers: Arc::new(verifiers(issuer()).keeping(["realm_access.roles"])),
        any_scope: any_scope.iter().map(|text| Box::from(*text)).collect(),
        claims: [("realm_access.roles".into(), roles.iter().map(|text| Box::from(*text)).collect())].into(),
        ..rule()
    };
    assert!(request(&tokens, requiring(&["admin", "read"], &["admin", "editor"]), &value, NOW).is_ok());
    let rejection =
        request(&tokens, requiring(&["admin", "root"], &["editor"]), &value, NOW).expect_err("no such scope");
    assert_eq!(rejection.client_detail(), "this route requires one of the scopes: admin root");
    let rejection = request(&tokens, requiring(&[], &["admin"]), &value, NOW).expect_err("another role");
    assert_eq!(
        rejection.client_detail(),
        "this route requires the claim `realm_access.roles` to be one of: admin"
    );
    assert!(rejection.is_forbidden());
}

/// An introspection endpoint whose response the test sets.
struct MockProvider {
    /// `None`: the provider is down.
    response: Mutex<Option<serde_json::Value>>,
    latency: Mutex<Duration>,
    calls: AtomicU64,
    refresh_starts: tokio::sync::Semaphore,
}

impl IdentityProviders for MockProvider {
    fn introspect<'a>(
        &'a self,
        _: &'a IntrospectionEndpoint,
        _: &'a str,
    ) -> BoxFuture<'a, Result<bytes::Bytes, CallError>> {
        self.calls.fetch_add(1, Ordering::Relaxed);
        let response = self.response.lock().clone();
        let latency = *self.latency.lock();
        Box::pin(async move {
            tokio::time::sleep(latency).await;
            Ok(response.ok_or("the provider is down")?.to_string().into())
        })
    }

    fn refresh_keys(&self) -> BoxFuture<'_, ()> {
        self.refresh_starts.add_permits(1);
        Box::pin(std::future::pending())
    }
}

/// A supervisor that ignores its children's exits.
struct Parent;

impl ractor::Actor for Parent {
    type Msg = ();
    type State = ();
    type Arguments = ();

    async fn pre_start(&self, _: ractor::ActorRef<()>, (): ()) -> Result<(), ractor::ActorProcessingErr> {
        Ok(())
    }

    async fn handle_supervisor_evt(
        &self,
        _: ractor::ActorRef<()>,
        _: ractor::SupervisionEvent,
        (): &mut (),
    ) -> Result<(), ractor::ActorProcessingErr> {
        Ok(())
    }
}

/// A running auth actor, and an issuer that uses introspection.
struct Introspecting {
    clock: Arc<dyn Clock>,
    tokens: Authenticator,
    rule: CredentialRule,
    provider: Arc<MockProvider>,
    parent: ActorCell,
}

impl Introspecting {
    async fn start() -> Self {
        Self::start_with(Authenticator::without_keyring(8)).await
    }

    async fn start_with(tokens: Authenticator) -> Self {
        let text = "
upstreams: {a: {endpoints: [\"http://127.0.0.1:1\"]}}
issuers:
  ours:
    issuer: https://id.example
    audiences: [api]
    introspection: {url: \"https://id.example/request\", client_id: gateway, client_secret: {file: s}, \
      stale_if_error: 1min}
routes: [{name: a, match: {path: /}, upstream: a, access: {issuers: [ours]}}]
";
        let document = config::gateway::parse(text).expect("a good configuration").value;
        let (verifiers, problems) = Verifiers::compile(Revision(1), &document.issuers, |_| Ok(secret()));
        assert!(problems.is_empty() && verifiers.is_fully_usable());

        let provider = Arc::new(MockProvider {
            response: Mutex::new(Some(json!({"active": true, "aud": "api", "sub": "ann"}))),
            latency: Mutex::new(Duration::from_millis(1)),
            calls: AtomicU64::new(0),
            refresh_starts: tokio::sync::Semaphore::new(0),
        });

        let clock = world::testing::TestWorld::new().world().clock;
        let rule = CredentialRule {
            verifiers: Arc::new(verifiers),
            scopes: Arc::default(),
            needs_tenant: false,
            ..rule()
        };
        let parent = ractor::Actor::spawn(None, Parent, ()).await.expect("it starts").0.get_cell();
        let this = Self { clock, tokens, rule, provider, parent };
        this.start_actor().await;
        this
    }

    /// Starts the actor, and waits until it has started the JWKS refresh.
    async fn start_actor(&self) {
        self.tokens
            .start(self.clock.clone(), self.provider.clone(), self.parent.clone())
            .await
            .expect("it starts");
        self.provider.refresh_starts.acquire().await.expect("it is never closed").forget();
    }

    async fn kill_actor(&self) {
        let actor = self.parent.get_children().pop().expect("the auth actor");
        actor.kill_and_wait(None).await.expect("it exits");
    }

    async fn request(&self, token: &str) -> Result<String, AuthError> {
        self.request_from(1, token).await
    }

    /// Authenticates as the request pipeline does, and returns the client's name.
    async fn request_from(&self, host: u8, token: &str) -> Result<String, AuthError> {
        let headers = headers(&[&format!("Bearer {token}")]);
        let access = AccessRule::Credential(self.rule.clone());
        let check = |looked| authenticate(&self.tokens, &access, &headers, looked, self.clock.wall());
        let identity = match check(None) {
            Err(AuthError::NeedsIntrospection) => {
                let credential = find(&headers);
                let client = IpAddr::from([192, 0, 2, host]).into();
                check(Some(
                    self.tokens
                        .introspect(&self.rule.verifiers, &self.rule.locations, credential, client)
                        .await,
                ))
            }
            result => result,
        };
        identity.map(|identity| {
            identity.and_then(|identity| identity.client.clone()).expect("a client").to_string()
        })
    }

    fn respond(&self, response: Option<serde_json::Value>) {
        *self.provider.response.lock() = response;
    }

    /// The provider calls since the previous call of this function.
    fn calls(&self) -> u64 {
        self.provider.calls.swap(0, Ordering::Relaxed)
    }
}

#[tokio::test(start_paused = true)]
async fn concurrent_requests_share_one_introspection_and_its_result_is_cached() {
    let auth = Introspecting::start().await;
    let together = join_all((0..5).map(|_| auth.request("an-opaque-token"))).await;
    assert!(together.iter().all(|client| client.as_deref() == Ok("ann")), "{together:?}");
    tokio::time::sleep(Duration::from_secs(29)).await;
    assert_eq!((auth.request("an-opaque-token").await.as_deref(), auth.calls()), (Ok("ann"), 1));
    tokio::time::sleep(Duration::from_secs(2)).await;
    assert_eq!((auth.request("an-opaque-token").await.as_deref(), auth.calls()), (Ok("ann"), 1));
    // a rejected token is not introspected again immediately
    auth.respond(Some(json!({"active": false})));
    for _ in 0..3 {
        assert_matches!(auth.request("another-one").await, Err(AuthError::Invalid { .. }));
    }
    assert_eq!(auth.calls(), 1);
    // a token for another audience is rejected
    auth.respond(Some(json!({"active": true, "aud": "shop"})));
    assert_matches!(auth.request("a-third-one").await, Err(AuthError::Invalid { .. }));
}

#[tokio::test(start_paused = true)]
async fn a_stale_result_is_served_for_stale_for_while_the_provider_is_down() {
    // given a cached token, and a `stale_if_error` of one minute
    let auth = Introspecting::start().await;
    assert!(auth.request("an-opaque-token").await.is_ok());
    auth.respond(None);
    for (after_s, is_accepted) in [(31, true), (58, true), (2, false)] {
        tokio::time::sleep(Duration::from_secs(after_s)).await;
        let client = auth.request("an-opaque-token").await;
        assert_eq!(client.is_ok(), is_accepted, "{client:?}");
    }
    assert_eq!(auth.request("another-one").await, Err(AuthError::ProviderUnavailable));
}

#[tokio::test(start_paused = true)]
async fn a_change_of_the_keyring_keeps_the_result_of_an_introspection_unless_it_revokes_the_token() {
    let cluster = Cluster::new();
    let auth = Introspecting::start_with(cluster.tokens.clone()).await;
    let access = AccessRule::Credential(auth.rule.clone());
    let revoking = async |subject: &str| {
        let headers = headers(&[&format!("Bearer token-of-{subject}")]);
        let CredentialRule { verifiers, locations, .. } = &auth.rule;
        let client = IpAddr::from([192, 0, 2, 1]).into();
        let introspected = auth.tokens.introspect(verifiers, locations, find(&headers), client).await;

        cluster.change(KeyringChange::Revoke {
            revoked: RevocationTarget { issuer: None, scope: RevocationScope::Subject(subject.into()) },
            issued_until: NOW,
            kept_until: UnixMs(NOW.0 + 1_000_000),
            now: NOW,
        });
        // The cached result has expired by then.
        let later = UnixMs(auth.clock.wall().0 + 31_000);
        authenticate(&auth.tokens, &access, &headers, Some(introspected), later).map(drop)
    };

    assert_eq!(revoking("bob").await, Ok(()));
    assert_eq!(revoking("ann").await, Err(AuthError::Revoked));
    auth.respond(None);
    assert_eq!(revoking("eve").await, Err(AuthError::ProviderUnavailable));
}

#[tokio::test(start_paused = true)]
async fn killing_the_auth_actor_keeps_the_cache_and_releases_all_permits() {
    // given a cached token, and an introspection in progress
    let auth = Introspecting::start().await;
    assert!(auth.request("an-opaque-token").await.is_ok());
    *auth.provider.latency.lock() = Duration::from_secs(1);
    // when the actor is killed
    let (interrupted, ()) = tokio::join!(auth.request("another-one"), async {
        tokio::time::sleep(Duration::from_millis(500)).await;
        assert_eq!(auth.tokens.introspection_usage().used, 1);
        auth.kill_actor().await;
    });
    // then that request fails, and cache hits do not need the actor
    assert_eq!((interrupted, auth.calls()), (Err(AuthError::ProviderUnavailable), 2));
    assert!(auth.request("an-opaque-token").await.is_ok());
    // and the next actor continues with the same cache and all permits
    auth.start_actor().await;
    assert!(auth.request("another-one").await.is_ok() && auth.request("an-opaque-token").await.is_ok());
    assert_eq!((auth.calls(), auth.tokens.stats().entries), (1, 2));
    assert_eq!(
        (auth.tokens.introspection_usage().used, auth.tokens.introspection_waiter_usage().used),
        (0, 0)
    );
}

#[tokio::test(start_paused = true)]
async fn the_actor_caches_tokens_that_were_verified_before_and_after_its_restart() {
    let auth = Introspecting::start().await;
    let verify = |tenant| {
        let (token, _) = testing::verified_token(tenant);
        auth.tokens.check(&rule().verifiers, &token, NOW).expect("a valid token");
    };
    auth.kill_actor().await;
    verify("before");
    auth.start_actor().await;
    verify("before");
    assert_eq!(auth.tokens.stats().hits, 1);
    verify("after");
    // With paused time, this elapses once the actor is idle.
    tokio::time::sleep(Duration::from_millis(1)).await;
    verify("after");
    assert_eq!(auth.tokens.stats().hits, 2);
}

#[tokio::test(start_paused = true)]
async fn a_flood_of_tokens_from_one_address_does_not_block_another_introspection() {
    let auth = Introspecting::start().await;
    *auth.provider.latency.lock() = Duration::from_millis(700);
    let tokens: Vec<String> = (0..10 * CALLS_MAX).map(|number| format!("flood-{number:08}")).collect();
    let (flood, other) =
        tokio::join!(join_all(tokens.iter().map(|token| auth.request_from(1, token))), async {
            tokio::time::sleep(Duration::from_millis(1)).await;
            auth.request_from(2, "an-opaque-token").await
        });
    assert_eq!(other.as_deref(), Ok("ann"));
    assert!(flood.contains(&Err(AuthError::ProviderUnavailable)));
}

#[test]
fn a_cached_key_follows_its_pause_and_its_scopes_at_once() {
    // given a key that is in the cache
    let cluster = Cluster::new();
    cluster.make("ci", Some("acme"), None);
    let rule = || CredentialRule { api_keys: true, scopes: Arc::from(["read".into()]), ..rule() };
    let send = || request(&cluster.tokens, rule(), "Bearer qg_ci", NOW);
    let identity = send().expect("valid").expect("known");
    let edit = |edit| {
        cluster.change(KeyringChange::Edit(KeyName::parse("ci").expect("a name"), edit, Default::default()));
    };

    // when it is paused, then new requests and open streams are rejected
    edit(KeyEdit { paused: Some(true), ..KeyEdit::default() });
    assert_eq!(send(), Err(AuthError::Paused));
    assert!(!cluster.tokens.is_still_valid(&identity, NOW));

    // when it is resumed with a further scope, then both work
    let scopes = vec!["read".to_owned(), "write".to_owned()];
    edit(KeyEdit { paused: Some(false), scopes: Some(scopes), ..KeyEdit::default() });
    assert!(send().is_ok() && cluster.tokens.is_still_valid(&identity, NOW));

    // when it loses its scope, then neither works
    edit(KeyEdit { scopes: Some(Vec::new()), ..KeyEdit::default() });
    assert_matches!(send(), Err(AuthError::InsufficientScope { .. }));
    assert!(!cluster.tokens.is_still_valid(&identity, NOW));
}

#[test]
fn generated_and_imported_secrets_are_redacted_and_other_text_is_not() {
    let cluster = Cluster::new();
    cluster.make("imported-0123456789", None, None);
    let keyring = cluster.state.lock().keyring().clone();
    let generated = format!("qg_{}", "a2".repeat(20));

    for secret in [&*generated, "qg_imported-0123456789"] {
        for pattern in
            ["@", "token=@ #1", "/v1/keys/@/rotate", "scopes=[\"a\",\"@\"]", "It was @.", r#"{"a":"b\n@"}"#]
        {
            let redacted = secret_scan::redact(&keyring, &pattern.replace('@', secret));
            assert_eq!(redacted, pattern.replace('@', "(redacted)"));
        }
    }
    let harmless = "name=qg_ci tenant=a-tenant-with-a-long-name";
    assert_eq!(secret_scan::redact(&keyring, harmless), harmless);
}
