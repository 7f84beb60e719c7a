//! The port of a listener of the gateway configuration. Each new connection reads the listener's hosts and
//! public port from the active revision, so they change without closing a socket.

use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use auth::tls::TlsAcceptor;
use auth::tls::virtual_hosts::ListenerTls;
use config::listener::Listener;
use message::caller::{Caller, ConfiguredConnection};
use router::Routes;
use router::manager::ListenerId;

/// Shared by the listener's sockets on all threads.
pub struct ConfiguredPort {
    pub id: ListenerId,
    pub routes: Routes,
    /// `None`: plaintext.
    pub tls: Option<ListenerTls>,
    /// See [`ConfiguredConnection::is_removed`].
    pub is_removed: Arc<AtomicBool>,
}

impl std::fmt::Debug for ConfiguredPort {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "ConfiguredPort({})", self.id.name)
    }
}

impl ConfiguredPort {
    /// `None`: plaintext.
    pub(super) fn acceptor(self: &Arc<Self>, client: IpAddr) -> Option<TlsAcceptor> {
        let tls = self.tls.as_ref()?;
        let port = self.clone();
        let names = move |host: &str| {
            let names = |listener: &Listener| listener.certificates(host).to_vec();
            port.routes.read_listener(&port.id, client.to_canonical(), names).unwrap_or_default()
        };
        let port = self.clone();
        let client_certificates = move |host: &str| {
            let settings = |listener: &Listener| listener.client_certificates(host).cloned();
            port.routes.read_listener(&port.id, client.to_canonical(), settings).flatten()
        };
        Some(tls.acceptor(Box::new(names), Box::new(client_certificates)))
    }

    /// Marks `caller` as a client of this listener.
    pub(super) fn record_in(&self, caller: &mut Caller, server_name: Option<Box<str>>) {
        let port = self.id.port;
        let client = caller.peer.ip().to_canonical();
        let public_port = self.routes.read_listener(&self.id, client, Listener::client_port).unwrap_or(port);
        caller.named_listener = Some(self.id.name.clone());
        caller.public_port = Some(public_port);
        caller.port_field = public_port.into();
        let verifier =
            caller.certificate.as_ref().and(self.tls.as_ref()).map(|tls| Box::new(tls.connection_verifier()));
        caller.configured =
            Some(ConfiguredConnection { port, server_name, verifier, is_removed: self.is_removed.clone() });
    }
}
