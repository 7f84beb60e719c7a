//! Opens connections to endpoints: TCP, TLS, and the HTTP/2 handshake.

use std::io;
use std::time::Duration;

use config::upstream::Protocol;
use gateway_io::lazy_timer::LazyTimer;
use gateway_io::stream::advice::{self, Server};
use gateway_io::stream::stall::WriteTimeout;
use gateway_io::stream::tls_client::TlsClientError;
use message::rejection::UpstreamLimit;
use tokio::time::{Instant, timeout};
use world::Stream;

use super::http2::{self, Http2Stream};
use super::transport::explain_http2;
use super::{Acquired, Group, Http1Connection, Pool, Transport};
use crate::upstream::endpoints::Address;
use crate::upstream::endpoints::outlier::Outcome;
use crate::upstream::http1::Http1Client;

#[derive(Debug, thiserror::Error)]
pub(super) enum ConnectError {
    /// A limit of this node or of `connections_max`, which does not count against the endpoint.
    #[error("the connection limit is reached and every connection is busy")]
    AtCapacity,
    #[error("no connection within {:?}. {}", .0, advice::TIMEOUT)]
    Timeout(Duration),
    #[error("{}", Server::Upstream.explain_connect(.0))]
    Io(io::Error),
    #[error("{}", Server::Upstream.explain_tls(.0))]
    Tls(TlsClientError),
    #[error("{}", explain_http2(.0))]
    Handshake(#[from] h2::Error),
    #[error("a new HTTP/2 connection has no free stream")]
    NoStream,
}

impl ConnectError {
    pub(super) fn limit(&self) -> Option<UpstreamLimit> {
        match self {
            Self::AtCapacity => Some(UpstreamLimit::ConnectionsMax),
            Self::Timeout(_) => Some(UpstreamLimit::ConnectTimeout),
            Self::Io(_) | Self::Tls(_) | Self::Handshake(_) | Self::NoStream => None,
        }
    }
}

impl Pool {
    /// Opens a connection to `address`, and reports the result to outlier detection. Unless `fresh` is set,
    /// it may return a stream of an HTTP/2 connection that another request has just opened.
    pub(super) async fn open(
        &self,
        group: &Group,
        address: &Address,
        fresh: bool,
    ) -> Result<Acquired, ConnectError> {
        let opening = async {
            match group.upstream.protocol {
                Protocol::Http1 => {
                    let connection = self.open_http1(group, address).await?;
                    Ok(Acquired { transport: Transport::Http1(connection), is_reused: false })
                }
                Protocol::Http2 => self.open_http2(group, address, fresh).await.map(Acquired::from),
                Protocol::Tcp => {
                    self.check_tcp(group, address).await?;
                    Ok(Acquired { transport: Transport::Upgraded, is_reused: false })
                }
            }
        };
        self.observe(group, address, opening).await
    }

    /// Applies `connect_timeout` to `opening`, and reports the result to outlier detection.
    pub(super) async fn observe<T>(
        &self,
        group: &Group,
        address: &Address,
        opening: impl Future<Output = Result<T, ConnectError>>,
    ) -> Result<T, ConnectError> {
        let connect_timeout = group.profile.connect_timeout(&group.upstream);
        let opened =
            timeout(connect_timeout, opening).await.unwrap_or(Err(ConnectError::Timeout(connect_timeout)));

        match &opened {
            Ok(_) => group.endpoints.record_connection(address, || self.now()),
            Err(ConnectError::AtCapacity) => {}
            Err(error) => {
                address.record_error(error.to_string(), self.now());
                group.endpoints.record(address, Outcome::Unreachable, None, self.now());
            }
        }
        opened
    }

    async fn open_http1(
        &self,
        group: &Group,
        address: &Address,
    ) -> Result<Box<Http1Connection>, ConnectError> {
        self.make_room_for(group);
        let stream = self.connect(group, address).await?;
        let stream = Box::new(WriteTimeout::new(stream, group.profile.body_idle_timeout(&group.upstream)));
        let client = Http1Client::new(stream, group.upstream.response_headers_max as usize);
        let retires_at = Instant::now() + group.upstream.connection_age_max;
        Ok(Box::new(Http1Connection { client, retires_at, timer: LazyTimer::default() }))
    }

    async fn open_http2(
        &self,
        group: &Group,
        address: &Address,
        fresh: bool,
    ) -> Result<Http2Stream, ConnectError> {
        let connections = group.http2(address);
        let _connecting = connections.connecting.lock().await;

        // Another request may have opened a connection while this one waited for the lock.
        if !fresh && let Some(stream) = connections.stream() {
            return Ok(stream);
        }
        if group.http2_count() >= group.connections_max {
            // A connection that refused the request unprocessed may accept it the second time.
            return connections.stream_on_any().ok_or(ConnectError::AtCapacity);
        }

        let stream = self.connect(group, address).await?;
        let budget = self.window_budget.get_or_init(Default::default).clone();
        let connection = http2::handshake(&group.upstream, group.profile, stream, budget).await?;
        connections.add(connection).ok_or(ConnectError::NoStream)
    }

    /// Frees the file descriptors of all idle connections, to any upstream.
    fn close_idle(&self) {
        for groups in [&self.requests, &self.transparent, &self.mirrored] {
            for group in groups.lock().values().flatten() {
                group.idle.lock().clear();
                group.http2.lock().values().for_each(|http2| http2.sweep(Duration::ZERO));
            }
        }
    }

    /// Connects over TCP and, if configured, TLS. A node that is out of file descriptors closes its idle
    /// connections and tries once more.
    pub(super) async fn connect(
        &self,
        group: &Group,
        address: &Address,
    ) -> Result<Box<dyn Stream>, ConnectError> {
        let connect = || self.world.net.connect(&address.location.host, address.location.port);
        let is_at_limit = |error: &io::Error| error.kind() == io::ErrorKind::QuotaExceeded;

        let mut stream = connect().await;
        if stream.as_ref().is_err_and(is_at_limit) {
            self.close_idle();
            // An HTTP/2 connection closes when its task has run.
            tokio::task::yield_now().await;
            stream = connect().await;
        }
        // This node's own limit is not a failure of the endpoint.
        let stream = stream.map_err(|error| {
            if is_at_limit(&error) { ConnectError::AtCapacity } else { ConnectError::Io(error) }
        })?;

        match &group.tls_client {
            Some(tls) => {
                // The certificate is verified against the configured name, not the address that it resolves
                // to.
                let name = address.configured_host(&group.upstream);
                tls.connect(stream, name).await.map_err(ConnectError::Tls)
            }
            None => Ok(stream),
        }
    }
}
