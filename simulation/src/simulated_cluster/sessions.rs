//! The sessions of simulated clients, and what an auth service or an introspection endpoint returns for one.
//!
//! A session contains its own claims, so neither needs any state. An auth service has the faults of its upstream,
//! and introspection those of the identity provider.

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use hyper::http::response::Builder;
use hyper::{HeaderMap, Response, StatusCode, header};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::history::request::{Claims, Token};
use crate::revision::access::SessionClaims;
use crate::revision::sessions::{CLIENT_HEADER, SCOPE_HEADER, TENANT_HEADER};

const VALID_PREFIX: &str = "session-";

#[derive(Serialize, Deserialize)]
pub struct Session {
    issuer: String,
    pub tenant: String,
    pub client: String,
    scopes: Vec<String>,
    custom: Claims,
}

/// The credential that a client sends. It has no dots, so that the gateway does not take it for a JWT.
pub fn session(claims: &SessionClaims, tenant: &str, client: &str, token: Token) -> Option<String> {
    let prefix = match token {
        Token::None => return None,
        Token::Good | Token::Unscoped => VALID_PREFIX,
        Token::Forged | Token::Expired => "unknown-",
    };

    let SessionClaims { issuer, scopes, custom } = claims.clone();
    let session = Session { issuer, tenant: tenant.to_owned(), client: client.to_owned(), scopes, custom };
    let json = serde_json::to_vec(&session).expect("strings are JSON");
    Some(format!("{prefix}{}", URL_SAFE_NO_PAD.encode(json)))
}

/// The response head of the service of `issuer`, for a call with these headers.
pub fn decide(issuer: &str, headers: &HeaderMap) -> Builder {
    let authorization = headers.get(header::AUTHORIZATION).and_then(|value| value.to_str().ok());
    let credential = authorization.and_then(|value| value.strip_prefix("Bearer "));
    let Some(session) = credential.and_then(|credential| Session::verify(issuer, credential)) else {
        return Response::builder().status(StatusCode::UNAUTHORIZED);
    };

    let mut approval = Response::builder()
        .header(TENANT_HEADER, session.tenant.as_bytes())
        .header(CLIENT_HEADER, session.client.as_bytes())
        .header(SCOPE_HEADER, session.scopes.join(" ").into_bytes());
    for (name, values) in session.custom {
        // No real service could return such a claim either.
        let Ok(name) = header::HeaderName::try_from(name) else { continue };
        let Ok(values) = header::HeaderValue::try_from(values.join(",").into_bytes()) else { continue };
        approval = approval.header(name, values);
    }
    approval
}

impl Session {
    /// `None` unless the credential is a valid session of this issuer.
    pub fn verify(issuer: &str, credential: &str) -> Option<Self> {
        let json = URL_SAFE_NO_PAD.decode(credential.strip_prefix(VALID_PREFIX)?).ok()?;
        let session: Self = serde_json::from_slice(&json).ok()?;
        (session.issuer == issuer).then_some(session)
    }

    /// The response of an introspection endpoint (RFC 7662).
    pub fn introspection(&self) -> Value {
        let Self { issuer, tenant, client, scopes, custom } = self;
        let mut response = json!({"active": true, "aud": issuer, "tenant": tenant, "sub": client, "scope": scopes.join(" ")});
        for (name, values) in custom {
            response[name] = json!(values);
        }
        response
    }
}
