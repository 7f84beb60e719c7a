//! Decides whether a new connection belongs to a TCP route, between its PROXY header and its TLS handshake.

use std::net::SocketAddr;
use std::sync::Arc;

use auth::tls::HandshakeError;
use auth::tls::server_name::{Greeting, read_greeting};
use config::action::Scheme;
use config::listener::ListenerProtocol;
use gateway_io::stream::read_ahead::ReadAhead;
use message::caller::Caller;
use tokio::time::timeout;
use world::Stream;

use super::connection::{CloseReason, PortSettings};
use crate::pipeline::Gateway;
use crate::pipeline::tcp::{TcpClient, TcpTarget};

pub(super) enum Selection {
    Tcp(Box<TcpClient>),
    /// The gateway terminates TLS. The stream replays what was read.
    Https(Box<dyn Stream>),
}

impl PortSettings {
    /// Whether the listener has `protocol: tcp`.
    fn is_tcp(&self) -> bool {
        self.configured.as_ref().is_some_and(|port| port.id.protocol == ListenerProtocol::Tcp)
    }

    /// The name of a listener that has TLS or `protocol: tcp`.
    fn listener_name(&self) -> &str {
        match (&self.configured, &self.name) {
            (Some(port), _) => port.id.name.as_str(),
            (None, Some(name)) => name.as_str(),
            (None, None) => Scheme::Https.as_str(),
        }
    }
}

/// Whether [`select`] must see the connection. It is cheap, because every connection pays for it.
#[inline]
pub(super) fn may_have_route(gateway: &Gateway, entrance: &PortSettings, peer: SocketAddr) -> bool {
    if entrance.is_tcp() {
        return true;
    }
    if !entrance.is_tls() || entrance.quota_service.is_some() {
        return false;
    }

    let routes = gateway.services.routes.tcp_routes(peer.ip().to_canonical());
    routes.is_some_and(|routes| routes.table.on_name(entrance.listener_name()).is_some())
}

/// Reads the ClientHello if the listener's routes have `hosts`, and looks up the route.
///
/// # Errors
/// The ClientHello did not arrive in time, or the connection has failed.
pub(super) async fn select(
    gateway: &Gateway,
    entrance: &PortSettings,
    mut stream: Box<dyn Stream>,
    peer: SocketAddr,
) -> Result<Selection, CloseReason> {
    let peer = SocketAddr::new(peer.ip().to_canonical(), peer.port());
    let routes = &*gateway.services.routes;
    let mut target = TcpTarget {
        listener: entrance.listener_name().into(),
        configured: entrance.configured.as_ref().map(|port| port.id.clone()),
        server_name: None,
    };

    let mut early = Vec::new();
    if routes.tcp_routes(peer.ip()).is_some_and(|routes| target.needs_server_name(&routes)) {
        let Greeting { bytes, server_name } = greeting(gateway, &mut stream).await?;
        early = bytes;
        target.server_name = server_name;
    }

    // The revision may have changed during the wait.
    let routes = routes.tcp_routes(peer.ip());
    let rule = routes.as_ref().and_then(|routes| target.find(routes)).cloned();
    if rule.is_none() && !entrance.is_tcp() {
        return Ok(Selection::Https(Box::new(ReadAhead::new(stream, early.into()))));
    }

    let caller = Arc::new(Caller::plain(peer));
    let cohort = routes.and_then(|routes| routes.cohort);
    Ok(Selection::Tcp(Box::new(TcpClient { stream, early, caller, target, rule, cohort })))
}

/// The connection counts as waiting meanwhile, so it is evicted if the node runs out of connections. It holds
/// no handshake slot.
async fn greeting(gateway: &Gateway, stream: &mut Box<dyn Stream>) -> Result<Greeting, CloseReason> {
    let failure = match timeout(gateway.limits.tls_handshake_timeout, read_greeting(stream)).await {
        Ok(Ok(greeting)) if !greeting.bytes.is_empty() => return Ok(greeting),
        Ok(Ok(_)) => HandshakeError::Handshake(std::io::ErrorKind::UnexpectedEof.into()),
        Ok(Err(error)) => HandshakeError::Handshake(error),
        Err(_) => HandshakeError::TimedOut,
    };
    gateway.recorder.connection_failed(failure.slug());
    Err(CloseReason::TlsFailed(failure))
}
