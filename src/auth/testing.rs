//! An issuer, its tokens and its login, for the unit tests of this crate and of those above it.

use std::sync::Arc;

use config::identity::{Algorithm, Issuer, Key, KeyMaterial, SecretSource};
use config::ids::IssuerName;
use serde_json::{Value, json};
use state::ids::Revision;
use world::UnixMs;

use crate::jwt::mint::sign;
use crate::login::Login;
use crate::secrets::{Secret, fill_fingerprints};
use crate::{Verified, Verifiers};

/// The current time in these tests: 2026-11-25.
pub const NOW: UnixMs = UnixMs(1_795_564_800_000);
pub const NOW_S: u64 = NOW.0 / 1000;

pub fn secret() -> Secret {
    Secret::from_bytes(vec![b's'; 32]).expect("long enough")
}

pub fn issuer() -> Issuer {
    let source = SecretSource::Env("TESTS".into());
    let material = KeyMaterial::Secret { source, fingerprint: Some(secret().fingerprint()) };
    Issuer {
        audiences: vec!["api".into()],
        keys: vec![Key::new(Some("k".into()), Algorithm::HS256, material)],
        ..Issuer::of(IssuerName::parse("ours").expect("a name"), "https://id.example".into())
    }
}

pub fn verifiers(issuer: Issuer) -> Verifiers {
    let (verifiers, problems) = Verifiers::compile(Revision(1), &[issuer], |_| Ok(secret()));
    assert_eq!(problems, [], "the tests' issuer is complete");
    verifiers
}

pub fn claims() -> Value {
    json!({
        "iss": "https://id.example", "aud": "api", "sub": "client-1", "tenant": "acme", "scope": "read write",
        "iat": NOW_S - 60, "exp": NOW_S + 600,
    })
}

pub fn token(claims: &Value) -> String {
    sign(&secret(), r#"{"alg":"HS256","kid":"k"}"#, &claims.to_string()).expect("signs")
}

/// A token of `tenant`, and the result of verifying it.
pub fn verified_token(tenant: &str) -> (String, Verified) {
    let mut claims = claims();
    claims["tenant"] = json!(tenant);
    let token = token(&claims);
    let verified = verifiers(issuer()).verify(&token, NOW).expect("a valid token");
    (token, verified)
}

/// An issuer with a browser login.
pub struct Site {
    pub verifiers: Arc<Verifiers>,
    /// The default client.
    pub login: Arc<Login>,
}

impl Site {
    /// - `login`: further settings of the login.
    pub fn new(login: &str) -> Self {
        Self::with_issuer("audiences: [api]", login)
    }

    pub fn with_issuer(issuer: &str, login: &str) -> Self {
        let separator = if login.is_empty() { "" } else { ", " };
        let text = format!(
            "upstreams: {{}}\nroutes: []\nissuers: {{main: {{issuer: 'https://id.example', {issuer}, \
             keys: [{{kid: k, algorithm: HS256, secret: {{env: KEY}}}}], \
             login: {{client_id: web, scopes: [read], authorization_endpoint: 'https://id.example/in?a=b', \
             token_endpoint: 'https://id.example/token', \
             end_session_endpoint: 'https://id.example/out'{separator}{login}}}}}}}"
        );
        let mut document = config::gateway::parse(&text).expect("a valid configuration").value;
        assert_eq!(fill_fingerprints(&mut document, |_| Ok(secret())), []);
        let (verifiers, problems) = Verifiers::compile(Revision(1), &document.issuers, |_| Ok(secret()));
        assert_eq!(problems, []);
        let login = Arc::clone(verifiers.logins().next().expect("a login"));
        Self { verifiers: Arc::new(verifiers.keeping(["roles"])), login }
    }
}
