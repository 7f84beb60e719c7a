//! Builds the request that the arguments of `route explain` describe.

use std::net::IpAddr;
use std::sync::Arc;

use config::action::Scheme;
use config::ids::ListenerName;
use http::Uri;
use message::body::ClientBody;
use message::caller::Caller;
use message::received::{Arrival, Received};
use message::rejection::Rejection;
use message::request_id::RequestId;
use tokio::time::Instant;

use crate::command::error::CommandFailure;

#[derive(Debug, clap::Args)]
pub(super) struct Request {
    /// The request method, in uppercase.
    #[arg(long, default_value = "GET")]
    pub method: String,
    /// The value of the `Host` header, or the TLS server name for a TCP route.
    #[arg(long, required_unless_present = "listener")]
    pub host: Option<String>,
    /// The request path, without the query string.
    #[arg(long, required_unless_present = "listener")]
    pub path: Option<String>,
    /// A request header, as `name: value`. Repeatable.
    #[arg(long = "header", value_name = "HEADER")]
    pub headers: Vec<String>,
    /// The query string, percent-encoded and without the `?`.
    #[arg(long)]
    pub query: Option<String>,
    /// A token claim, as `name=value`. Repeat it for more claims, or for more values of one claim. The token
    /// is assumed to be valid. Expressions read a value as JSON if it is valid JSON, as in `level=3`.
    #[arg(long = "claim", value_name = "CLAIM", value_parser = crate::command::claim)]
    pub claims: Vec<(String, String)>,
    /// The client's IP address.
    #[arg(long, value_name = "ADDRESS", default_value = "127.0.0.1")]
    pub source: IpAddr,
    /// The scheme of the request.
    #[arg(long, default_value = "http", value_parser = ["http", "https"])]
    pub scheme: String,
    /// The listener that receives the request. By default it is named like the scheme.
    #[arg(long, value_name = "NAME", value_parser = ListenerName::parse)]
    pub listener: Option<ListenerName>,
}

/// Why the arguments do not describe a request that a node would accept.
#[derive(Debug, thiserror::Error)]
pub(super) enum RequestError {
    #[error("No TCP route takes this connection. To match the HTTP routes, pass --host and --path.")]
    Incomplete,
    #[error("The path {path:?} contains `?` or `#`. Pass the query string with --query.")]
    NotAPath { path: String },
    #[error("Invalid request target {target:?}: {source}")]
    Target { target: String, source: http::uri::InvalidUri },
    #[error("Invalid header {header:?}: expected `name: value`")]
    Header { header: String },
    #[error("Cannot read the body from {file}: {source}")]
    Body { file: String, source: std::io::Error },
    #[error("Invalid request: {0}")]
    Malformed(#[from] http::Error),
    #[error("A node would reject this request: {0}")]
    Rejected(Box<Rejection>),
}

impl CommandFailure for RequestError {}

pub(super) fn read_body(argument: &str) -> Result<Vec<u8>, RequestError> {
    let Some(file) = argument.strip_prefix('@') else { return Ok(argument.into()) };
    gateway_io::bounded_read::bytes(file)
        .map_err(|source| RequestError::Body { file: file.to_owned(), source })
}

impl Request {
    /// The request as a node would receive it.
    pub(super) fn received(&self) -> Result<Received, RequestError> {
        let (host, path) = self.host.as_ref().zip(self.path.as_ref()).ok_or(RequestError::Incomplete)?;
        if path.contains(['?', '#']) {
            return Err(RequestError::NotAPath { path: path.clone() });
        }

        let target = match &self.query {
            Some(query) => format!("{path}?{query}"),
            None => path.clone(),
        };
        let target: Uri = target.parse().map_err(|source| RequestError::Target { target, source })?;

        let mut request = http::Request::builder().method(self.method.as_str()).uri(target);
        request = request.header(http::header::HOST, host.as_bytes());
        for header in &self.headers {
            let (name, value) =
                header.split_once(':').ok_or_else(|| RequestError::Header { header: header.clone() })?;
            request = request.header(name.trim(), value.trim().as_bytes());
        }
        let (parts, ()) = request.body(())?.into_parts();

        let scheme = if self.scheme == "https" { Scheme::Https } else { Scheme::Http };
        let caller = Caller::new((self.source, 0).into(), scheme, scheme.port(), Arc::default());
        let caller = Arc::new(Caller { named_listener: self.listener.clone(), ..caller });
        let arrival = Arrival { id: RequestId(0), caller, at: Instant::now() };
        Received::check(parts, ClientBody::empty(), arrival)
            .map_err(|rejection| RequestError::Rejected(Box::new(rejection)))
    }
}
