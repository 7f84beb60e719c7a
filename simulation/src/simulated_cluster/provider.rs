//! The simulated identity provider. It serves a JWKS, signs tokens with its newest key, and introspects
//! [sessions](super::sessions).

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use aws_lc_rs::signature::{Ed25519KeyPair, KeyPair};
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bytes::Bytes;
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Request, Response};
use hyper_util::rt::TokioIo;
use serde_json::{Value, json};

use super::sessions::Session;
use crate::faults::ProviderFault;
use crate::history::event::Event;
use crate::history::observations::Service;
use crate::history::recorder::Recorder;
use crate::machine::addresses::{HostNumber, PROVIDER, PROVIDER_PORT};
use crate::machine::host::Ended;
use crate::machine::network::{Network, SimStream};
use crate::revision::access::Credential;
use crate::revision::sessions::called_issuer;

/// Longer than any node waits.
const HANGS: Duration = Duration::from_mins(1);

/// The provider's keys: number 1 from the start, and one more for each `new-key` fault. All stay published.
#[derive(Clone)]
pub struct ProviderKeys {
    newest: Arc<AtomicU64>,
}

impl Default for ProviderKeys {
    fn default() -> Self {
        Self { newest: Arc::new(AtomicU64::new(1)) }
    }
}

impl ProviderKeys {
    /// From now on, another key signs.
    pub fn add(&self) {
        self.newest.fetch_add(1, Ordering::Relaxed);
    }

    /// The key that signs a credential, or 0 if it is no token of an issuer with a JWKS.
    pub fn signing(&self, credential: Option<&Credential>) -> u64 {
        match credential {
            Some(Credential::Token(claims)) if claims.is_published => self.newest.load(Ordering::Relaxed),
            _ => 0,
        }
    }

    /// The JWKS (RFC 7517).
    fn published(&self) -> Value {
        let key = |number| {
            let public = URL_SAFE_NO_PAD.encode(pair(number).public_key());
            json!({
                "kty": "OKP", "crv": "Ed25519", "use": "sig", "alg": "EdDSA", "kid": kid(number), "x": public,
            })
        };
        json!({"keys": (1..=self.newest.load(Ordering::Relaxed)).map(key).collect::<Vec<_>>()})
    }
}

fn kid(number: u64) -> String {
    format!("key-{number}")
}

fn pair(number: u64) -> Ed25519KeyPair {
    let mut seed = [7; 32];
    seed[..8].copy_from_slice(&number.to_le_bytes());
    Ed25519KeyPair::from_seed_unchecked(&seed).expect("any 32 bytes are a seed")
}

/// Signs a token.
///
/// - `payload`: encoded.
/// - `key`: its number.
pub fn sign(payload: &str, key: u64) -> String {
    sign_as(payload, &kid(key), &pair(key))
}

/// Signs with a key that the provider never had, under a made-up key ID.
pub fn forge(payload: &str, kid: &str) -> String {
    sign_as(payload, kid, &pair(u64::MAX))
}

fn sign_as(payload: &str, kid: &str, pair: &Ed25519KeyPair) -> String {
    let header = json!({"alg": "EdDSA", "typ": "JWT", "kid": kid}).to_string();
    let signed = format!("{}.{payload}", URL_SAFE_NO_PAD.encode(header));
    let signature = URL_SAFE_NO_PAD.encode(pair.sign(signed.as_bytes()));
    format!("{signed}.{signature}")
}

#[derive(Clone)]
pub struct Provider {
    pub network: Network,
    pub recorder: Recorder,
    pub keys: ProviderKeys,
    /// The last one applies.
    pub faults: Arc<Mutex<Vec<ProviderFault>>>,
}

impl Provider {
    fn fault(&self) -> Option<ProviderFault> {
        self.faults.lock().expect("the lock is not poisoned").last().copied()
    }

    async fn introspect(&self, node: HostNumber, issuer: &str, form: Incoming) -> Value {
        // The node may have disconnected.
        let form = form.collect().await.map_or_default(|body| body.to_bytes());
        let fields: BTreeMap<String, String> = serde_urlencoded::from_bytes(&form).unwrap_or_default();
        let Some(session) = fields.get("token").and_then(|token| Session::verify(issuer, token)) else {
            return json!({"active": false});
        };

        let response = session.introspection();
        self.recorder.record(Event::TokenConfirmed { node, tenant: session.tenant, client: session.client });
        response
    }
}

pub async fn serve(provider: Provider) -> Ended {
    let listener = provider.network.listen(PROVIDER, PROVIDER_PORT);
    let listener = listener.map_err(|error| world::fatal::Fatal::Setup(error.to_string()))?;
    loop {
        let (stream, node, _) = listener.accept().await;
        if provider.fault() != Some(ProviderFault::Refuses) {
            tokio::spawn(connection(provider.clone(), stream, node));
        }
    }
}

async fn connection(provider: Provider, stream: SimStream, node: HostNumber) {
    let response = service_fn(move |request| response(provider.clone(), node, request));
    // The node may close the connection at any time.
    let _ = http1::Builder::new().serve_connection(TokioIo::new(stream), response).await;
}

async fn response(
    provider: Provider,
    node: HostNumber,
    request: Request<Incoming>,
) -> Result<Response<Full<Bytes>>, !> {
    let (head, form) = request.into_parts();
    let introspected = called_issuer(head.uri.path());
    if introspected.is_some() {
        provider.recorder.observe_use(Service::IdentityProvider);
    } else {
        let issuer = head.uri.path().trim_start_matches('/').to_owned();
        provider.recorder.record(Event::JwksFetched { node, issuer });
    }

    let (status, body) = match (provider.fault(), introspected) {
        (Some(ProviderFault::Hangs), _) => {
            tokio::time::sleep(HANGS).await;
            (504, String::new())
        }
        (Some(ProviderFault::Fails), _) => (503, String::new()),
        (Some(ProviderFault::Garbage), _) => (200, "<html>welcome</html>".to_owned()),
        (_, Some(issuer)) => (200, provider.introspect(node, issuer, form).await.to_string()),
        (Some(ProviderFault::Forgets), None) => (200, json!({"keys": []}).to_string()),
        (Some(ProviderFault::Refuses) | None, None) => (200, provider.keys.published().to_string()),
    };
    Ok(Response::builder().status(status).body(body.into()).expect("a well-formed response"))
}
