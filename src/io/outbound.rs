//! The HTTP client for services other than upstreams: identity providers, ACME CAs, OTLP collectors and alert
//! webhooks. Each call uses a new connection, and is bounded in time and response size. See
//! `docs/operate/outbound-calls.md`.

pub mod credentials;
mod proxy;
mod redirect;
mod retry_after;
pub mod testing;
#[cfg(test)]
pub(crate) mod tests;

use std::error::Error;
use std::io::{self, Read};
use std::path::PathBuf;
use std::time::Duration;

use bytes::Bytes;
use config::credentials::Credentials;
use config::upstream::{Protocol, UpstreamTls};
use config::web_url::WebUrl;
use flate2::read::MultiGzDecoder;
use http::request::Builder;
use http::{HeaderMap, HeaderValue, Method, Request, Response, StatusCode, header};
use http_body_util::{BodyExt, Full, Limited};
use hyper::client::conn::http1;
use hyper_util::rt::TokioIo;
use tokio::sync::oneshot;
use tokio::time::timeout;
use world::{Stream, World};

use self::credentials::CredentialsError;
use self::proxy::{Proxy, ProxyError};
use self::redirect::{REDIRECTS_MAX, RedirectError};
pub use self::retry_after::{retry_after, uncapped_retry_after};
use crate::stream::advice::Server;
use crate::stream::tls_client::{TlsClient, TlsClientError};

const DEFAULT_TIMEOUT: Duration = Duration::from_secs(5);
/// Before and after decompression.
const RESPONSE_BYTES_MAX: usize = 1 << 20;
/// Kubernetes serves its JWKS only as `application/jwk-set+json`.
const ACCEPTED_DOCUMENTS: &str = "application/json, application/jwk-set+json, */*;q=0.1";

/// A failed call. The message contains the whole URL; pass it through [`WebUrl::without_secrets`] if the path
/// may be secret.
#[derive(Debug, thiserror::Error)]
#[error("{url}: {cause}")]
pub struct OutboundError {
    pub url: Box<WebUrl>,
    pub cause: Cause,
}

/// The step at which a call failed.
#[derive(Debug, thiserror::Error)]
pub enum Cause {
    #[error("{}", Server::Service.explain_connect(.0))]
    Connect(io::Error),
    #[error("{}", Server::Service.explain_tls(.0))]
    Tls(TlsClientError),
    #[error(transparent)]
    Proxy(#[from] ProxyError),
    #[error(transparent)]
    Credentials(#[from] CredentialsError),
    #[error(transparent)]
    Redirect(#[from] RedirectError),
    #[error("the decompressed response exceeds {RESPONSE_BYTES_MAX} bytes")]
    TooLarge,
    #[error("invalid request: {0}")]
    InvalidRequest(#[from] http::Error),
    #[error("{}", explain_http(.0))]
    Http(#[from] hyper::Error),
    #[error("cannot read the response body: {0}")]
    Body(Box<dyn Error + Send + Sync>),
    #[error("no response within {0:?}")]
    Timeout(Duration),
    #[error("the response has status {0}, expected 200")]
    Status(StatusCode),
}

fn explain_http(error: &hyper::Error) -> String {
    Server::Service.explain_late_tls(error).unwrap_or_else(|| error.to_string())
}

/// The HTTP client. Cheap to clone.
#[derive(Clone)]
pub struct HttpClient {
    pub world: World,
    /// The base directory for relative CA files.
    pub folder: PathBuf,
}

/// A configured service.
#[derive(Clone, Copy)]
pub struct Service<'c> {
    pub url: &'c WebUrl,
    /// The CA file for verifying the service. `None` selects the system CA bundle.
    pub ca: Option<&'c str>,
    pub credentials: Option<&'c Credentials>,
}

/// One request that carries its own credentials.
pub struct OutboundRequest<'c> {
    pub url: &'c WebUrl,
    /// The CA file for verifying the service. `None` selects the system CA bundle.
    pub ca: Option<&'c str>,
    /// The client adds `Host`, `Accept`, `Accept-Encoding` and `User-Agent`.
    pub request: Builder,
    pub body: String,
}

impl HttpClient {
    /// Sends a `GET` and returns the response body. Any status other than 200 is an error.
    pub async fn get(&self, service: Service<'_>) -> Result<Bytes, OutboundError> {
        let request = Request::builder().header(header::ACCEPT, ACCEPTED_DOCUMENTS);
        let response = self.call(service, request, String::new(), DEFAULT_TIMEOUT).await?;
        require_ok(service.url, (response.status(), response.into_body()))
    }

    /// Posts JSON with additional `headers`, and returns the response, whatever its status. `limit` is the
    /// timeout of the whole call.
    pub async fn post(
        &self,
        service: Service<'_>,
        headers: &[(&str, String)],
        body: String,
        limit: Duration,
    ) -> Result<Response<Bytes>, OutboundError> {
        let request =
            Request::builder().method(Method::POST).header(header::CONTENT_TYPE, "application/json");
        let request =
            headers.iter().fold(request, |request, (name, value)| request.header(*name, value.as_bytes()));
        self.call(service, request, body, limit).await
    }

    /// Sends a request and returns the response, whatever its status.
    pub async fn execute(&self, call: OutboundRequest<'_>) -> Result<(StatusCode, Bytes), OutboundError> {
        let OutboundRequest { url, ca, request, body } = call;
        let response =
            self.call(Service { url, ca, credentials: None }, request, body, DEFAULT_TIMEOUT).await?;
        Ok((response.status(), response.into_body()))
    }

    /// Like [`Self::post`], for any request.
    pub async fn call(
        &self,
        service: Service<'_>,
        request: Builder,
        body: String,
        limit: Duration,
    ) -> Result<Response<Bytes>, OutboundError> {
        let response = timeout(limit, self.follow_redirects(service, request, body)).await;
        let response = response.unwrap_or(Err(Cause::Timeout(limit)));
        response.map_err(|cause| OutboundError { url: Box::new(service.url.clone()), cause })
    }

    async fn follow_redirects(
        &self,
        service: Service<'_>,
        request: Builder,
        body: String,
    ) -> Result<Response<Bytes>, Cause> {
        let mut request = request.body(Full::new(Bytes::from(body)))?;
        let headers = request.headers_mut();
        if let Some(credentials) = service.credentials {
            headers.extend(self.credential_headers(credentials).await?);
        }
        headers.entry(header::ACCEPT).or_insert(HeaderValue::from_static("application/json"));
        headers.entry(header::USER_AGENT).or_insert(HeaderValue::from_static("quorumgate"));
        headers.insert(header::ACCEPT_ENCODING, HeaderValue::from_static("gzip"));
        let mut url = service.url.clone();
        for _ in 0..=REDIRECTS_MAX {
            let response = self.exchange(&url, service.ca, request.clone()).await?;
            if !redirect::is_followed(request.method(), response.status()) {
                return decompress(response);
            }
            url = redirect::target(&url, response.headers().get(header::LOCATION))?;
        }
        Err(RedirectError::TooMany.into())
    }

    async fn credential_headers(&self, credentials: &Credentials) -> Result<HeaderMap, CredentialsError> {
        let (sender, headers) = oneshot::channel();
        let credentials = credentials.clone();
        let folder = self.folder.clone();
        let disk = self.world.disk.clone();
        let work = move || {
            // The caller may have timed out.
            let _ = sender.send(credentials::headers(&credentials, &folder, disk.as_ref()));
        };
        self.world.domains.blocking(Box::new(work)).await;
        headers.await.unwrap_or(Err(CredentialsError::Interrupted))
    }

    /// Sends one request on a new connection.
    async fn exchange(
        &self,
        url: &WebUrl,
        ca: Option<&str>,
        mut request: Request<Full<Bytes>>,
    ) -> Result<Response<Bytes>, Cause> {
        let proxy = Proxy::for_url(url, self.world.disk.as_ref())?;
        let stream = self.connect(url, ca, proxy.as_ref()).await?;

        let mut target = url.path.clone();
        // Without a tunnel, the proxy reads the request itself.
        if let Some(proxy) = proxy
            && !url.is_secure
        {
            target.insert_str(0, &url.origin());
            if let Some(authorization) = proxy.authorization {
                request.headers_mut().insert(header::PROXY_AUTHORIZATION, authorization);
            }
        }
        *request.uri_mut() = target.parse::<http::Uri>().map_err(http::Error::from)?;
        let host = HeaderValue::from_bytes(url.authority().as_bytes()).map_err(http::Error::from)?;
        request.headers_mut().insert(header::HOST, host);

        let (mut sender, connection) = http1::handshake(TokioIo::new(stream)).await?;
        // The task exits when `sender` is dropped. Its errors surface through the response.
        tokio::spawn(async move { drop(connection.await) });

        let (head, body) = sender.send_request(request).await?.into_parts();
        let body = Limited::new(body, RESPONSE_BYTES_MAX).collect().await.map_err(Cause::Body)?;
        Ok(Response::from_parts(head, body.to_bytes()))
    }

    async fn connect(
        &self,
        url: &WebUrl,
        ca: Option<&str>,
        proxy: Option<&Proxy>,
    ) -> Result<Box<dyn Stream>, Cause> {
        let mut stream = match proxy {
            None => self.world.net.connect(&url.host, url.port).await.map_err(Cause::Connect)?,
            Some(proxy) => self.connect_to_proxy(proxy).await?,
        };
        if !url.is_secure {
            return Ok(stream);
        }
        if let Some(proxy) = proxy {
            stream = proxy.tunnel(stream, url).await?;
        }
        self.tls_client(ca).connect(stream, &url.host).await.map_err(Cause::Tls)
    }

    async fn connect_to_proxy(&self, proxy: &Proxy) -> Result<Box<dyn Stream>, Cause> {
        let stream = self.world.net.connect(&proxy.host, proxy.port).await;
        let stream = stream.map_err(|error| ProxyError::Connect { host: proxy.host.clone(), error })?;
        if !proxy.is_secure {
            return Ok(stream);
        }
        Ok(self.tls_client(None).connect(stream, &proxy.host).await.map_err(ProxyError::Tls)?)
    }

    fn tls_client(&self, ca: Option<&str>) -> TlsClient {
        let tls = UpstreamTls { ca: ca.map(str::to_owned), ..UpstreamTls::default() };
        TlsClient::new(self.world.clone(), self.folder.clone(), tls, Protocol::Http1)
    }
}

fn decompress(mut response: Response<Bytes>) -> Result<Response<Bytes>, Cause> {
    let encoding = response.headers().get(header::CONTENT_ENCODING).map(HeaderValue::as_bytes);
    let is_gzip =
        encoding.is_some_and(|it| it.eq_ignore_ascii_case(b"gzip") || it.eq_ignore_ascii_case(b"x-gzip"));
    if !is_gzip || response.body().is_empty() {
        return Ok(response);
    }
    let mut body = Vec::new();
    let decoder = MultiGzDecoder::new(&response.body()[..]);
    decoder
        .take(RESPONSE_BYTES_MAX as u64 + 1)
        .read_to_end(&mut body)
        .map_err(|error| Cause::Body(error.into()))?;
    if body.len() > RESPONSE_BYTES_MAX {
        return Err(Cause::TooLarge);
    }
    *response.body_mut() = body.into();
    Ok(response)
}

/// Returns the body if the status is 200.
pub fn require_ok(url: &WebUrl, (status, body): (StatusCode, Bytes)) -> Result<Bytes, OutboundError> {
    if status == StatusCode::OK {
        Ok(body)
    } else {
        Err(OutboundError { url: Box::new(url.clone()), cause: Cause::Status(status) })
    }
}
