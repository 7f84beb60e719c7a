//! Sends one HTTP/1.1 request to the admin API of a node, over TCP or TLS, with a deadline.

use std::error::Error;
use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::str::FromStr;
use std::time::Duration;

use api::operators::CALLER_HEADER;
use bytes::Bytes;
use config::upstream::{ClientFiles, Protocol, UpstreamTls};
use gateway_io::note;
use gateway_io::stream::advice::{self, Server};
use gateway_io::stream::tls_client::{TlsClient, TlsClientError};
use http::{HeaderValue, Request, Response, header};
use http_body_util::{BodyExt, Full, Limited};
use hyper::body::Incoming;
use hyper_util::rt::TokioIo;
use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout_at};
use world::Stream;

type BoxError = Box<dyn Error + Send + Sync>;

/// The timeout of a request that changes nothing.
pub const READ_TIMEOUT: Duration = Duration::from_secs(10);
/// Longer than a node's own timeout for a change, because only the node knows the outcome.
pub const CHANGE_TIMEOUT: Duration = Duration::from_secs(40);

const BODY_BYTES_MAX: usize = 64 << 20;
/// After this time, a command reports what it is waiting for.
const REPORT_WAIT_AFTER: Duration = Duration::from_secs(5);

/// The address of a node's admin API.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AdminAddress {
    /// The loopback listener.
    Local(SocketAddr),
    /// The host and port of the TLS listener. The host is parsed once from the command line, and leaked.
    Remote(&'static str, u16),
}

/// Overrides of how a request reaches a node. Without `Debug`, because of the token.
#[derive(Default)]
pub struct ConnectOptions {
    /// Replaces QUORUMGATE_TOKEN.
    pub token: Option<String>,
    /// The name to verify in the node's certificate. Default: the host.
    pub server_name: Option<String>,
    /// For the TCP and TLS handshakes. Default: the timeout of the request.
    pub timeout: Option<Duration>,
    /// Whether to print nothing about a slow response.
    pub is_quiet: bool,
}

#[derive(Debug, thiserror::Error)]
#[error("expected a loopback address such as 127.0.0.1:9101, or a URL such as https://node-1.internal:9443")]
pub struct InvalidAddress;

/// A request that got no response.
#[derive(Debug, thiserror::Error)]
#[error("{request}: {source}")]
pub struct TransportError {
    /// The method and URL.
    pub request: String,
    /// Whether the request may have reached the node, and so may have taken effect.
    pub may_have_arrived: bool,
    /// The cause.
    pub source: Box<dyn Error + Send + Sync>,
}

#[derive(Debug, thiserror::Error)]
enum Failure {
    #[error("{}.", Server::AdminApi.explain_connect(.0))]
    Connect(io::Error),
    #[error("no connection within {:?}. {}.", .0, advice::TIMEOUT)]
    ConnectTimeout(Duration),
    #[error("no CA certificates were found. Set QUORUMGATE_CA to a file that contains them.")]
    NoCa,
    #[error(
        "QUORUMGATE_CERTIFICATE is set, but QUORUMGATE_KEY is not. Set it to the file of the private key."
    )]
    NoClientKey,
    #[error(
        "{} does not exist. Check QUORUMGATE_CA, QUORUMGATE_CERTIFICATE and QUORUMGATE_KEY.",
        .0.display()
    )]
    MissingFile(PathBuf),
    #[error("cannot determine the working directory: {0}")]
    WorkingDirectory(io::Error),
    #[error("{}.", Server::AdminApi.explain_tls(.0))]
    Tls(TlsClientError),
    #[error("{}.", explain_exchange(.0.as_ref()))]
    Exchange(BoxError),
    #[error("no response within {0:?}. Check that this is the `admin` address in the node's configuration.")]
    ResponseTimeout(Duration),
    #[error("the download was interrupted: {0}")]
    Interrupted(hyper::Error),
    #[error("the download made no progress for {0:?}")]
    Stalled(Duration),
}

fn explain_exchange(error: &(dyn Error + 'static)) -> String {
    Server::AdminApi.explain_late_tls(error).unwrap_or_else(|| {
        format!(
            "{error}. Check that this is the `admin` address in the node's configuration, and that an \
             address of `admin.https` starts with https://"
        )
    })
}

impl Failure {
    fn of(self, request: &str, may_have_arrived: bool) -> TransportError {
        TransportError { request: request.to_owned(), may_have_arrived, source: self.into() }
    }
}

impl From<SocketAddr> for AdminAddress {
    fn from(address: SocketAddr) -> Self {
        Self::Local(address)
    }
}

impl FromStr for AdminAddress {
    type Err = InvalidAddress;

    fn from_str(text: &str) -> Result<Self, InvalidAddress> {
        let Some(authority) = text.strip_prefix("https://") else {
            let address: SocketAddr =
                text.trim_start_matches("http://").parse().map_err(|_| InvalidAddress)?;
            // Plaintext must not leave this machine.
            return if address.ip().is_loopback() { Ok(Self::Local(address)) } else { Err(InvalidAddress) };
        };
        let (host, port) = authority.trim_end_matches('/').rsplit_once(':').ok_or(InvalidAddress)?;
        let host = host.trim_start_matches('[').trim_end_matches(']');
        if host.is_empty() || host.contains(['/', '@']) {
            return Err(InvalidAddress);
        }
        Ok(Self::Remote(Box::leak(host.into()), port.parse().map_err(|_| InvalidAddress)?))
    }
}

impl std::fmt::Display for AdminAddress {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let scheme = if matches!(self, Self::Local(_)) { "http" } else { "https" };
        write!(f, "{scheme}://{}", self.authority())
    }
}

impl AdminAddress {
    fn authority(self) -> String {
        match self {
            Self::Local(address) => address.to_string(),
            Self::Remote(host, port) => format!("{host}:{port}"),
        }
    }

    async fn connect(self, options: &ConnectOptions) -> Result<Box<dyn Stream>, Failure> {
        let (host, port) = match self {
            Self::Local(address) => {
                return Ok(Box::new(TcpStream::connect(address).await.map_err(Failure::Connect)?));
            }
            Self::Remote(host, port) => (host, port),
        };

        let world = gateway_io::os::real();
        let stream = world.net.connect(host, port).await.map_err(Failure::Connect)?;

        let ca = std::env::var("QUORUMGATE_CA").ok();
        let client = match std::env::var("QUORUMGATE_CERTIFICATE") {
            Ok(certificate) => {
                let key = std::env::var("QUORUMGATE_KEY").map_err(|_| Failure::NoClientKey)?;
                Some(ClientFiles { certificate, key })
            }
            Err(_) => None,
        };
        let tls =
            UpstreamTls { ca, server_name: options.server_name.clone(), client, ..UpstreamTls::default() };

        let directory = std::env::current_dir().map_err(Failure::WorkingDirectory)?;
        let connector = TlsClient::new(world, directory, tls, Protocol::Http1);
        connector.connect(stream, host).await.map_err(|error| match error {
            TlsClientError::NoSystemCa => Failure::NoCa,
            TlsClientError::MissingFile { path } => Failure::MissingFile(path),
            error => Failure::Tls(error),
        })
    }
}

/// Sends `request` on a new connection, and reads the whole response.
///
/// # Errors
/// If there is no complete response within `timeout`.
pub async fn round_trip(
    node: AdminAddress,
    options: &ConnectOptions,
    request: Request<Bytes>,
    timeout: Duration,
) -> Result<Response<Bytes>, TransportError> {
    let (head, body) = start(node, options, request, timeout).await?.into_parts();
    Ok(Response::from_parts(head, body.collect().await?))
}

/// Sends `request` on a new connection, and reads the head of the response.
///
/// # Errors
/// If it does not arrive within `timeout`.
pub async fn start(
    node: AdminAddress,
    options: &ConnectOptions,
    request: Request<Bytes>,
    timeout: Duration,
) -> Result<Response<Download>, TransportError> {
    let label = format!("{} {node}{}", request.method(), request.uri());
    let deadline = Instant::now() + timeout;
    let connect_timeout = options.timeout.unwrap_or(timeout);
    let stream =
        report_if_slow(&label, options, tokio::time::timeout(connect_timeout, node.connect(options)))
            .await
            .unwrap_or(Err(Failure::ConnectTimeout(connect_timeout)))
            .map_err(|failure| failure.of(&label, false))?;
    let mut driver = JoinSet::new();
    let response = exchange(node, options, stream, request, &mut driver);
    let response = report_if_slow(&label, options, timeout_at(deadline, response))
        .await
        .map_or(Err(Failure::ResponseTimeout(timeout)), |response| response.map_err(Failure::Exchange))
        .map_err(|failure| failure.of(&label, true))?;
    Ok(response.map(|body| Download { body, label, timeout, deadline, _driver: driver }))
}

/// The body of a response. Dropping it closes the connection.
pub struct Download {
    body: Incoming,
    /// The method and URL.
    label: String,
    timeout: Duration,
    deadline: Instant,
    _driver: JoinSet<hyper::Result<()>>,
}

impl Download {
    /// The next part of the body, or `None` at its end. The request's timeout applies to each part.
    ///
    /// # Errors
    /// If the connection breaks or stalls.
    pub async fn next_chunk(&mut self) -> Result<Option<Bytes>, TransportError> {
        match tokio::time::timeout(self.timeout, self.body.frame()).await {
            Ok(None) => Ok(None),
            Ok(Some(Ok(frame))) => Ok(Some(frame.into_data().unwrap_or_default())),
            Ok(Some(Err(error))) => Err(Failure::Interrupted(error).of(&self.label, true)),
            Err(_) => Err(Failure::Stalled(self.timeout).of(&self.label, true)),
        }
    }

    /// The whole body.
    ///
    /// # Errors
    /// If it is too large, or not complete by the request's deadline.
    pub async fn collect(self) -> Result<Bytes, TransportError> {
        match timeout_at(self.deadline, Limited::new(self.body, BODY_BYTES_MAX).collect()).await {
            Ok(Ok(body)) => Ok(body.to_bytes()),
            Ok(Err(error)) => Err(Failure::Exchange(error).of(&self.label, true)),
            Err(_) => Err(Failure::ResponseTimeout(self.timeout).of(&self.label, true)),
        }
    }
}

/// Spawns the connection's task in `driver`.
async fn exchange(
    node: AdminAddress,
    options: &ConnectOptions,
    stream: Box<dyn Stream>,
    mut request: Request<Bytes>,
    driver: &mut JoinSet<hyper::Result<()>>,
) -> Result<Response<Incoming>, BoxError> {
    let headers = request.headers_mut();
    headers.insert(header::HOST, HeaderValue::try_from(node.authority())?);
    headers.insert(CALLER_HEADER, HeaderValue::try_from(system_user().into_bytes())?);
    let token = options.token.clone().or_else(|| std::env::var("QUORUMGATE_TOKEN").ok());
    if let (AdminAddress::Remote(..), Some(token)) = (node, token) {
        headers.insert(
            header::AUTHORIZATION,
            HeaderValue::try_from(format!("Bearer {}", token.trim()).into_bytes())?,
        );
    }
    let (mut sender, connection) = hyper::client::conn::http1::handshake(TokioIo::new(stream)).await?;
    driver.spawn(connection);
    Ok(sender.send_request(request.map(Full::new)).await?)
}

/// The name of the user who runs this command.
fn system_user() -> String {
    let name = ["SUDO_USER", "USER", "LOGNAME"].into_iter().find_map(|name| std::env::var(name).ok());
    name.unwrap_or_else(|| format!("uid-{}", rustix::process::getuid().as_raw()))
}

async fn report_if_slow<T>(label: &str, options: &ConnectOptions, work: impl Future<Output = T>) -> T {
    tokio::pin!(work);
    tokio::select! {
        biased;
        output = &mut work => return output,
        () = tokio::time::sleep(REPORT_WAIT_AFTER), if !options.is_quiet => {
            note!("{label}: waiting for the response …");
        }
    }
    work.await
}
