//! HTTP connections and tokens of simulated clients and of the operator.

use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use api::{ApiError, Call, Payload};
use auth::jwt::mint::{Grant, mint};
use bytes::Bytes;
use http_body_util::{BodyExt, Full};
use hyper::client::conn::{http1, http2};
use hyper::http::uri;
use hyper::{Request, Response, header};
use hyper_util::rt::{TokioExecutor, TokioIo};
use jiff::Timestamp;
use world::UnixMs;

use super::bodies::{self, Body};
use super::provider;
use crate::history::request::{Protocol, Token};
use crate::machine::addresses::{ADMIN_PORT, HostNumber, NUMBER};
use crate::machine::network::Network;
use crate::revision::access::TokenClaims;

/// The secret of all issuers.
pub const SECRET: &[u8] = b"a-simulated-secret-of-forty-bytes-or-so!";
const OTHER_SECRET: &[u8] = b"another-secret-that-the-nodes-do-not-know";

#[derive(Debug, thiserror::Error)]
pub enum HttpError {
    #[error("cannot connect: {0}")]
    Connect(#[from] io::Error),
    #[error(transparent)]
    Protocol(#[from] hyper::Error),
    #[error("the stream was reset in the middle of the body")]
    Truncated,
}

#[derive(Debug, thiserror::Error)]
pub enum AdminError {
    #[error(transparent)]
    Http(#[from] HttpError),
    #[error("no response within {0:?}")]
    Timeout(Duration),
    #[error(transparent)]
    Api(#[from] ApiError),
}

impl AdminError {
    /// Whether the request certainly had no effect.
    pub fn is_rejection(&self) -> bool {
        matches!(self.status(), Some(400..=499))
    }

    /// The error status, if the node responded with one.
    pub fn status(&self) -> Option<u16> {
        match self {
            Self::Api(error) => error.status().map(|status| status.as_u16()),
            Self::Http(_) | Self::Timeout(_) => None,
        }
    }
}

/// Mints a token for a tenant's client, or `None` if the client sends none.
///
/// - `claims`: the claims of a valid token.
/// - `key`: the number of the identity provider's signing key, or 0.
/// - `start`: the wall clock at the start of the run.
pub fn token(
    claims: &TokenClaims,
    tenant: &str,
    client: &str,
    token: Token,
    key: u64,
    start: Timestamp,
) -> Option<String> {
    let (secret, since_s) = match token {
        Token::None => return None,
        Token::Good | Token::Unscoped => (SECRET, 0),
        Token::Forged => (OTHER_SECRET, 0),
        // Longer ago than any jump of a wall clock.
        Token::Expired => (SECRET, 90 * 86_400),
    };

    let TokenClaims { kid, issuer, audience, scopes, custom, is_published } = claims;
    let scopes: Vec<&str> = scopes.iter().map(String::as_str).collect();
    let lifetime = Duration::from_hours(2 * 24);
    let grant = Grant { kid, issuer, audience, tenant, client, scopes: &scopes, claims: custom, lifetime };
    // Issued a day ago, so that it is valid after a wall clock jumps back.
    let minted = mint(secret, &grant, UnixMs((start.as_second().unsigned_abs() - 86_400 - since_s) * 1000));
    let minted = minted.expect("the secrets are long enough");
    if !is_published {
        return Some(minted);
    }

    // An issuer with a JWKS needs the signature of the identity provider instead.
    let payload = minted.split('.').nth(1).expect("a token has three parts");
    Some(if token == Token::Forged {
        provider::forge(payload, &format!("invented-by-{tenant}"))
    } else {
        provider::sign(payload, key)
    })
}

pub enum HttpConnection {
    Http1(http1::SendRequest<Body>),
    Http2(http2::SendRequest<Body>),
}

impl HttpConnection {
    pub fn is_closed(&self) -> bool {
        match self {
            Self::Http1(sender) => sender.is_closed(),
            Self::Http2(sender) => sender.is_closed(),
        }
    }
}

/// Keep-alive connections, by node. Clones share them.
#[derive(Clone, Default)]
pub struct IdleConnections(Arc<Mutex<BTreeMap<HostNumber, Vec<HttpConnection>>>>);

impl IdleConnections {
    /// The open connection that was used last.
    pub fn take(&self, node: HostNumber) -> Option<HttpConnection> {
        let mut all = self.lock();
        let idle = all.get_mut(&node)?;
        std::iter::from_fn(|| idle.pop()).find(|connection| !connection.is_closed())
    }

    pub fn put(&self, node: HostNumber, connection: HttpConnection) {
        self.lock().entry(node).or_default().push(connection);
    }

    pub fn close(&self, node: HostNumber) {
        self.lock().remove(&node);
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<HostNumber, Vec<HttpConnection>>> {
        self.0.lock().expect("the lock is not poisoned")
    }
}

pub async fn connect(
    network: &Network,
    from: HostNumber,
    to: HostNumber,
    port: u16,
    protocol: Protocol,
) -> Result<HttpConnection, HttpError> {
    let stream = TokioIo::new(network.connect(from, to, port).await?);
    match protocol {
        Protocol::Http1 => {
            let (sender, connection) = http1::handshake(stream).await?;
            tokio::spawn(connection);
            Ok(HttpConnection::Http1(sender))
        }
        Protocol::Http2 => {
            let handshake = http2::handshake(TokioExecutor::new(), stream);
            let (sender, connection) = handshake.await?;
            tokio::spawn(connection);
            Ok(HttpConnection::Http2(sender))
        }
    }
}

/// Sends a request and reads the response.
pub async fn exchange(
    connection: &mut HttpConnection,
    request: Request<Body>,
) -> Result<Response<Bytes>, HttpError> {
    let response = match connection {
        HttpConnection::Http1(sender) => {
            sender.ready().await?;
            sender.send_request(request).await
        }
        HttpConnection::Http2(sender) => {
            sender.ready().await?;
            sender.send_request(of_http2(request)).await
        }
    };
    let (head, body) = response?.into_parts();
    let number = head.headers.get(NUMBER).and_then(|number| number.to_str().ok()?.parse().ok());
    let body = bodies::read(body, head.version, number).await?;
    Ok(Response::from_parts(head, body))
}

/// Moves the `Host` header into the URI's authority, as HTTP/2 requires.
pub fn of_http2<B>(request: Request<B>) -> Request<B> {
    let (mut head, body) = request.into_parts();
    if let Some(host) = head.headers.remove(header::HOST) {
        let mut parts = head.uri.into_parts();
        parts.scheme = Some(uri::Scheme::HTTP);
        parts.authority = uri::Authority::try_from(host.as_bytes()).ok();
        head.uri = uri::Uri::from_parts(parts).expect("a valid URI");
    }
    Request::from_parts(head, body)
}

/// Calls a node's admin API, over a new connection.
pub async fn call_admin_api<R: Payload>(
    network: &Network,
    from: HostNumber,
    node: HostNumber,
    call: &Call<R>,
    timeout: Duration,
) -> Result<R, AdminError> {
    let mut request = call.request().expect("the target is short").map(|body| Full::new(body).boxed());
    request.headers_mut().insert(header::HOST, header::HeaderValue::from_static("localhost"));
    let exchanged = async {
        let mut connection = connect(network, from, node, ADMIN_PORT, Protocol::Http1).await?;
        exchange(&mut connection, request).await
    };
    let response =
        tokio::time::timeout(timeout, exchanged).await.map_err(|_| AdminError::Timeout(timeout))??;
    Ok(call.decode(response.status(), response.into_body())?.value)
}
