//! The sessions of simulated auth services, and a service's decision.
//!
//! A session contains its own claims, so a service needs no state. The upstream that an issuer names runs the
//! service, and has its faults.

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use hyper::http::response::Builder;
use hyper::{HeaderMap, Response, StatusCode, header};
use serde::{Deserialize, Serialize};

use crate::history::request::{Claims, Token};
use crate::revision::access::SessionClaims;
use crate::revision::auth_services::{CLIENT_HEADER, SCOPE_HEADER, TENANT_HEADER};

const VALID_PREFIX: &str = "session-";

#[derive(Serialize, Deserialize)]
struct Session {
    issuer: String,
    tenant: String,
    client: String,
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
    let Some(session) = valid_session(headers).filter(|session| session.issuer == issuer) else {
        return Response::builder().status(StatusCode::UNAUTHORIZED);
    };

    let mut approval = Response::builder()
        .header(TENANT_HEADER, session.tenant)
        .header(CLIENT_HEADER, session.client)
        .header(SCOPE_HEADER, session.scopes.join(" "));
    for (name, values) in session.custom {
        // No real service could return such a claim either.
        let Ok(name) = header::HeaderName::try_from(name) else { continue };
        let Ok(values) = header::HeaderValue::try_from(values.join(",")) else { continue };
        approval = approval.header(name, values);
    }
    approval
}

fn valid_session(headers: &HeaderMap) -> Option<Session> {
    let credential = headers.get(header::AUTHORIZATION)?.to_str().ok()?.strip_prefix("Bearer ")?;
    let json = URL_SAFE_NO_PAD.decode(credential.strip_prefix(VALID_PREFIX)?).ok()?;
    serde_json::from_slice(&json).ok()
}
