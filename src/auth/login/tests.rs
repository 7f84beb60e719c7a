//! Logins and sessions, with a browser's cookie jar and a provider that signs with a static key.

use std::assert_matches;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use aws_lc_rs::digest::{SHA256, digest};
use base64::Engine;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use config::access::SessionToken;
use http::HeaderValue;
use serde_json::{Value, json};
use state::secret::SecretKey;
use world::testing::TestWorld;
use world::{Rng, UnixMs, World};

use super::*;
use crate::testing::{NOW, Site, token};
use crate::{AuthError, Identity};

const NOW_S: u64 = NOW.0 / 1_000;

impl Site {
    pub fn begin(&self, response: &TokenResponse) -> Session {
        Session::begin(&self.verifiers, &self.login, response, "n").expect("a valid ID token")
    }

    fn identity(&self, session: &Session) -> Identity {
        session.identity(&self.verifiers, &self.login, NOW).expect("a session of this login").0
    }

    fn is_expired(&self, session: &Session, after_s: u64) -> bool {
        let now = UnixMs(NOW.0 + after_s * 1_000);
        session.identity(&self.verifiers, &self.login, now).expect("a session of this login").1
    }
}

/// A token for the user `ann` that is valid for ten minutes.
fn jwt(extra: Value) -> String {
    let mut claims = json!({"iss": "https://id.example", "sub": "ann", "iat": NOW_S, "exp": NOW_S + 600});
    claims.as_object_mut().expect("an object").extend(extra.as_object().cloned().unwrap_or_default());
    token(&claims)
}

/// A response whose ID token has these further claims.
pub(crate) fn response(mut claims: Value) -> TokenResponse {
    let members = claims.as_object_mut().expect("an object");
    members.entry("aud").or_insert(json!("web"));
    members.entry("nonce").or_insert(json!("n"));
    TokenResponse {
        id_token: Some(jwt(claims)),
        refresh_token: Some("r".into()),
        received_at: NOW,
        ..TokenResponse::default()
    }
}

fn with_access_token(token: String) -> TokenResponse {
    TokenResponse { access_token: Some(token), ..response(json!({})) }
}

fn cipher() -> CookieCipher {
    CookieCipher::new(SecretKey::new([7; 16]))
}

fn visit(target: &str) -> RequestedUrl {
    RequestedUrl { origin: "https://shop.example".into(), target: target.into() }
}

/// Bytes that cannot be compressed.
fn noise(seed: &str, length: usize) -> Vec<u8> {
    let block = |index: usize| digest(&SHA256, format!("{seed}{index}").as_bytes()).as_ref().to_vec();
    (0..).flat_map(block).take(length).collect()
}

/// Returns other bytes on each call, so that logins differ in their `state`.
struct Sequence(AtomicU64);

impl Rng for Sequence {
    fn fill(&self, bytes: &mut [u8]) {
        let call = self.0.fetch_add(1, Ordering::Relaxed);
        bytes.copy_from_slice(&noise(&format!("call {call}:"), bytes.len()));
    }
}

fn world() -> World {
    World { rng: Arc::new(Sequence(AtomicU64::new(0))), ..TestWorld::new().world() }
}

fn parameter<'u>(url: &'u str, name: &str) -> &'u str {
    url.split('&').find_map(|pair| pair.strip_prefix(name)?.strip_prefix('=')).expect("the parameter")
}

/// A browser's cookies, oldest first.
#[derive(Default)]
struct Jar(Vec<(String, String)>);

impl Jar {
    fn store(&mut self, cookies: &[String]) {
        for cookie in cookies {
            assert!(cookie.len() < 4_096, "a browser would drop it");
            let pair = cookie.split(';').next().and_then(|pair| pair.split_once('='));
            let (name, value) = pair.expect("a name and a value");
            self.0.retain(|(known, _)| known != name);
            if !cookie.ends_with("Max-Age=0") {
                self.0.push((name.to_owned(), value.to_owned()));
            }
        }
    }

    fn get(&self, name: &str) -> Option<String> {
        let found = self.0.iter().find(|(known, _)| known.strip_prefix(HOST_PREFIX) == Some(name));
        found.map(|(_, value)| value.clone())
    }

    fn header(&self) -> [HeaderValue; 1] {
        let pairs: Vec<String> = self.0.iter().map(|(name, value)| format!("{name}={value}")).collect();
        [HeaderValue::try_from(pairs.join("; ")).expect("visible ASCII")]
    }
}

#[test]
fn a_callback_needs_the_state_the_cookie_and_the_client_before_they_expire() {
    let site = Site::new("authorization_parameters: {audience: 'a b'}, clients: {admin: {client_id: admin}}");
    let world = world();
    let (url, cookies) = site.login.begin(cipher(), &visit("/a?b=c"), &[], &world);
    assert!(url.starts_with("https://id.example/in?a=b&response_type=code&client_id=web&"), "{url}");
    assert_eq!(parameter(&url, "redirect_uri"), "https%3A%2F%2Fshop.example%2F.quorumgate%2Flogin%2Fmain");
    assert_eq!(parameter(&url, "audience"), "a%20b");
    let mut jar = Jar::default();
    jar.store(&cookies);
    let state = parameter(&url, "state");
    let back = |login: &Login, cipher, state: &str, later_ms: u64| {
        login.pending(cipher, state, |name| jar.get(name), UnixMs(world.clock.wall().0 + later_ms))
    };

    let pending = back(&site.login, cipher(), state, 60_000).expect("a pending login");
    assert_eq!(pending.target, "/a?b=c");
    assert_eq!(pending.nonce(), parameter(&url, "nonce"));
    let form = pending.code_exchange_form(&site.login, &visit("/"), "c");
    let verifier = parameter(&form, "code_verifier");
    assert_eq!(
        URL_SAFE_NO_PAD.encode(digest(&SHA256, verifier.as_bytes())),
        parameter(&url, "code_challenge")
    );
    assert!(!url.contains(verifier));

    let admin = site.verifiers.logins().nth(1).expect("a second client");
    assert!(back(admin, cipher(), state, 0).is_none());
    assert!(back(&site.login, cipher(), state, 16 * 60_000).is_none());
    assert!(back(&site.login, cipher(), &format!("{state}x"), 0).is_none());
    assert!(back(&site.login, CookieCipher::new(SecretKey::new([8; 16])), state, 0).is_none());
}

#[test]
fn tabs_that_start_at_once_all_return_to_their_own_url() {
    let login = Site::new("").login;
    let world = world();
    let long = format!("/report?q={}", URL_SAFE_NO_PAD.encode(noise("q", 1_500)));
    let mut jar = Jar::default();
    let mut states = BTreeMap::new();
    for target in (0..12).map(|tab| format!("/tab/{tab}")).chain([long]) {
        let (url, cookies) = login.begin(cipher(), &visit(&target), &[], &world);
        jar.store(&cookies);
        states.insert(target, parameter(&url, "state").to_owned());
    }
    for (target, state) in states {
        let pending = login.pending(cipher(), &state, |name| jar.get(name), world.clock.wall());
        let pending = pending.expect("a pending login");
        assert_eq!(pending.target, target);
        jar.store(&pending.finish(Vec::new(), &visit("/"), &jar.header()));
    }
    assert_eq!(jar.0, []);
}

#[test]
fn abandoned_logins_do_not_pile_up() {
    let login = Site::new("").login;
    let world = world();
    for length in [1, 500, 2_400, 20_000] {
        let query = URL_SAFE_NO_PAD.encode(noise("q", length * 3 / 4));
        let mut jar = Jar::default();
        for _ in 0..50 {
            let (url, cookies) =
                login.begin(cipher(), &visit(&format!("/page?{query}")), &jar.header(), &world);
            jar.store(&cookies);
            assert!(jar.header()[0].len() < 8_100, "{length}");
            let pending =
                login.pending(cipher(), parameter(&url, "state"), |name| jar.get(name), world.clock.wall());
            assert!(pending.expect("the newest login").target.starts_with("/page"));
        }
    }
}

#[test]
fn a_session_with_200_groups_in_both_tokens_fits_and_tampering_is_detected() {
    let site = Site::new("");
    let world = world();
    let guid = |index: usize| {
        let hex: String =
            noise(&format!("group {index}:"), 16).iter().map(|byte| format!("{byte:02x}")).collect();
        [&hex[..8], &hex[8..12], &hex[12..16], &hex[16..20], &hex[20..]].join("-")
    };
    let groups: Vec<String> = (0..200).map(guid).collect();
    let mut session = site.begin(&TokenResponse {
        access_token: Some(jwt(json!({"aud": "api", "groups": groups}))),
        refresh_token: Some(STANDARD.encode(noise("refresh", 1_200))),
        ..response(json!({"groups": groups}))
    });
    let mut jar = Jar::default();
    jar.store(&session.cookies(cipher(), &site.login.id, &visit("/"), world.rng.as_ref()).expect("it fits"));
    assert!(session.token(SessionToken::AccessToken).is_some());
    assert_eq!(Session::find(cipher(), &site.login.id, |name| jar.get(name)), Some(session));

    let (_, last) = jar.0.last_mut().expect("a cookie");
    let other = if last.starts_with('A') { "B" } else { "A" };
    last.replace_range(..1, other);
    assert_eq!(Session::find(cipher(), &site.login.id, |name| jar.get(name)), None);
}

#[test]
fn only_an_opaque_access_token_is_dropped_to_make_a_session_fit() {
    let site = Site::new("");
    let world = world();
    let large = STANDARD.encode(noise("large", 9_000));
    let store =
        |session: &mut Session| session.cookies(cipher(), &site.login.id, &visit("/"), world.rng.as_ref());
    let mut opaque = site.begin(&with_access_token(large.clone()));
    assert!(store(&mut opaque).is_ok());
    assert_eq!(opaque.token(SessionToken::AccessToken), None);
    let mut signed = site.begin(&with_access_token(jwt(json!({"aud": "api", "large": large}))));
    assert_eq!(store(&mut signed), Err(LoginError::TooLarge));
}

#[test]
fn settings_for_access_tokens_do_not_apply_to_the_id_token() {
    let site = Site::with_issuer(
        "audiences: [api], audience_claim: client_id, types: [at+jwt], lifetime_max: 1m",
        "",
    );
    assert_eq!(
        site.identity(&site.begin(&response(json!({"token_use": "id"})))).client.as_deref(),
        Some("ann")
    );
}

#[test]
fn an_id_token_is_validated_as_openid_connect_requires() {
    let site = Site::new("");
    let mut forged = response(json!({}));
    forged.id_token =
        forged.id_token.map(|token| format!("{}.AAAA", token.rsplit_once('.').expect("a JWT").0));
    let invalid = [
        json!({"iss": "https://other.example"}),
        json!({"aud": "api"}),
        json!({"aud": ["web", "api"], "azp": "api"}),
        json!({"nonce": "other"}),
        json!({"sub": ""}),
        json!({"iat": NOW_S - 700, "exp": NOW_S - 100}),
        json!({"iat": NOW_S + 100}),
        json!({"exp": null}),
    ];
    for (index, response) in invalid.into_iter().map(response).chain([forged]).enumerate() {
        assert!(Session::begin(&site.verifiers, &site.login, &response, "n").is_err(), "case {index}");
    }
}

#[test]
fn scopes_come_from_the_access_token_then_the_response_then_the_request() {
    let site = Site::new("");
    let scopes = |access_token: String, granted: Option<&str>| {
        let response =
            TokenResponse { scopes: granted.map(str::to_owned), ..with_access_token(access_token) };
        site.identity(&site.begin(&response)).scopes.join(" ")
    };
    assert_eq!(scopes(jwt(json!({"aud": "api", "scope": "write"})), Some("openid")), "write");
    assert_eq!(scopes(jwt(json!({"aud": "another api", "scope": "write"})), Some("openid")), "openid");
    assert_eq!(scopes("opaque".into(), Some("openid")), "openid");
    assert_eq!(scopes("opaque".into(), None), "openid read");
}

#[test]
fn an_access_token_adds_claims_but_does_not_change_the_user() {
    let site = Site::new("");
    let access_token = jwt(json!({"aud": "api", "sub": "ann@example.com", "roles": ["clerk"]}));
    let identity = site.identity(&site.begin(&with_access_token(access_token)));
    assert!(identity.has("roles", "clerk"));
    assert_eq!(identity.client.as_deref(), Some("ann"));
}

#[test]
fn a_session_expires_with_its_first_token_and_is_renewed_without_an_id_token() {
    let site = Site::new("");
    let session = site.begin(&TokenResponse { expires_in_s: Some(300), ..with_access_token("a".into()) });
    assert_eq!([289, 290].map(|after_s| site.is_expired(&session, after_s)), [false, true]);

    let refresh = TokenResponse {
        access_token: Some("b".into()),
        expires_in_s: Some(3_600),
        received_at: NOW,
        ..TokenResponse::default()
    };
    let renewed = session.renewed(&site.verifiers, &site.login, &refresh).expect("no ID token is needed");
    assert_eq!([3_000, 3_600].map(|after_s| site.is_expired(&renewed, after_s)), [false, true]);
    assert_eq!(renewed.token(SessionToken::AccessToken), Some("b"));
    assert_eq!(renewed.refresh_token(), Some("r"));
    assert!(site.identity(&renewed).grants("read"));

    let stranger = session.renewed(&site.verifiers, &site.login, &response(json!({"sub": "bob"})));
    assert_matches!(stranger, Err(AuthError::Invalid { .. }));
}

#[test]
fn a_session_is_valid_for_its_own_client_only() {
    let site = Site::new("clients: {admin: {client_id: admin}}");
    let admin = site.verifiers.logins().nth(1).expect("a second client");
    assert_eq!(admin.redirect_uri(&visit("/")), "https://shop.example/.quorumgate/login/main/admin");
    assert!(site.begin(&response(json!({}))).identity(&site.verifiers, admin, NOW).is_err());
}

#[test]
fn a_renamed_cookie_is_not_a_session_of_another_client() {
    let site = Site::new("clients: {admin: {client_id: admin}}");
    let admin = site.verifiers.logins().nth(1).expect("a second client");
    let world = world();
    let mut session = site.begin(&response(json!({"aud": ["web", "admin"]})));
    for (own, other) in [(&site.login.id, &admin.id), (&admin.id, &site.login.id)] {
        let cookies = session.cookies(cipher(), own, &visit("/"), world.rng.as_ref()).expect("it fits");
        let value = cookies[0].split(['=', ';']).nth(1).expect("a value");
        let find = |login: &LoginId| Session::find(cipher(), login, |_| Some(value.to_owned()));
        assert_eq!(find(own).as_ref(), Some(&session));
        assert_eq!(find(other), None);
    }
}

#[test]
fn a_session_of_an_older_release_lasts_as_long_as_its_id_token() {
    let site = Site::new("");
    let stored = json!({"token": jwt(json!({"aud": "web"})), "renewal": null});
    let session: Session = serde_json::from_value(stored).expect("the released format");
    assert_eq!([600, 610].map(|after_s| site.is_expired(&session, after_s)), [false, true]);
}

#[test]
fn cognito_gets_its_own_logout_parameters() {
    let site = Site::new("");
    let url =
        |claims| site.login.logout_url(&site.begin(&response(claims)), &visit("/")).expect("an endpoint");
    assert_eq!(
        url(json!({"cognito:username": "ann"})),
        "https://id.example/out?client_id=web&logout_uri=https%3A%2F%2Fshop.example%2F"
    );
    assert!(url(json!({})).contains("&id_token_hint=ey"));
    assert!(!url(json!({"large": "x".repeat(6_000)})).contains("id_token_hint"));
}
