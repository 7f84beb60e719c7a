//! The listeners of the active revisions: which ones a node must have open, and which requests their
//! connections may send.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use config::action::Scheme;
use config::gateway::GatewayConfiguration;
use config::ids::ListenerName;
use config::listener::{Listener, ListenerProtocol};
use message::caller::{Caller, ConfiguredConnection};
use message::received::Received;
use message::rejection::Rejection;

use super::{Active, Published, Routes};

/// The settings of a listener that cannot change without closing its connections.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ListenerId {
    pub name: ListenerName,
    pub port: u16,
    pub is_tls: bool,
    pub protocol: ListenerProtocol,
}

impl ListenerId {
    pub fn of(listener: &Listener) -> Self {
        Self {
            name: listener.name.clone(),
            port: listener.port,
            is_tls: listener.tls,
            protocol: listener.protocol,
        }
    }
}

impl Active {
    /// That of a canary's baseline, then that of the newest revision.
    fn configurations(&self) -> impl Iterator<Item = &GatewayConfiguration> {
        let revisions = self.baseline.iter().map(|baseline| &baseline.published).chain([&self.newest]);
        revisions.map(|published| published.source.document.as_ref())
    }
}

impl Routes {
    /// The distinct listeners of a canary's baseline, then those of the newest revision.
    pub fn listeners(&self) -> Vec<ListenerId> {
        let Some(active) = self.shared.active.load_full() else { return Vec::new() };
        let mut seen = BTreeSet::new();
        let all = active.configurations().flat_map(|configuration| &configuration.listeners);
        all.map(ListenerId::of).filter(|id| seen.insert(id.clone())).collect()
    }

    /// Reads a listener's settings in the revision that serves `client`, or else in the other revision of a
    /// canary.
    pub fn read_listener<T>(
        &self,
        id: &ListenerId,
        client: IpAddr,
        read: impl FnOnce(&Listener) -> T,
    ) -> Option<T> {
        let active = self.shared.active.load_full()?;
        let own = active.of(active.cohort(client).as_ref()).source.document.as_ref();
        let all = std::iter::once(own).chain(active.configurations());
        all.filter_map(|it| it.listener(id.name.as_str())).find(|it| ListenerId::of(it) == *id).map(read)
    }

    /// Records which listeners this node cannot open.
    pub fn set_listener_problem(&self, problem: Option<String>) {
        self.shared.listener_problem.store(problem.map(Arc::new));
    }

    /// Which listeners this node cannot open, and why.
    pub fn listener_problem(&self) -> Option<String> {
        self.shared.listener_problem.load_full().map(|problem| problem.as_ref().clone())
    }

    /// The lines of [`Self::listener_problem`], then those of [`Self::problem`].
    pub fn all_problems(&self) -> Option<String> {
        self.listener_problem().into_iter().chain(self.problem()).reduce(|all, next| format!("{all}\n{next}"))
    }
}

/// Rejects a request that needs another connection: its listener is gone, or its host has other certificates
/// than the handshake.
///
/// Hosts with the same certificates may share a connection, as browsers expect. A client without SNI has not
/// selected a host.
#[inline]
pub(super) fn check_connection(
    configuration: &GatewayConfiguration,
    received: &Received,
) -> Result<(), Rejection> {
    let caller = &received.arrival().caller;
    let Some(connection) = &caller.configured else { return Ok(()) };

    let listener = configuration.listener(caller.listener()).filter(|listener| {
        listener.port == connection.port
            && listener.tls == (caller.scheme == Scheme::Https)
            && !connection.is_removed.load(Ordering::Relaxed)
    });
    let listener =
        listener.ok_or(Rejection::Misdirected { why: "the listener of this connection is not active" })?;

    let host = received.host();
    if let Some(server_name) = connection.server_name.as_deref()
        && server_name != host
        && listener.virtual_host(host).is_some()
        && listener.certificates(host) != listener.certificates(server_name)
    {
        return Err(Rejection::Misdirected {
            why: "the host has other certificates than the TLS server name",
        });
    }

    if listener.tls { check_client_certificate(listener, host, caller, connection) } else { Ok(()) }
}

/// Rejects a request on a terminated TLS connection for a host that the listener passes through. A browser
/// then opens a connection for that host.
#[inline(never)]
pub(super) fn check_passthrough(published: &Published, received: &Received) -> Result<(), Rejection> {
    let caller = &received.arrival().caller;
    if caller.scheme != Scheme::Https {
        return Ok(());
    }

    match published.tcp_table.on_name(caller.listener()).and_then(|it| it.find(Some(received.host()))) {
        Some(_) => Err(Rejection::Misdirected {
            why: "the host has a TCP route, so it needs its own TLS connection",
        }),
        None => Ok(()),
    }
}

/// Applies the host's `client_certificates`. No host sees a certificate that was verified for another.
fn check_client_certificate(
    listener: &Listener,
    host: &str,
    caller: &Caller,
    connection: &ConfiguredConnection,
) -> Result<(), Rejection> {
    let settings = listener.client_certificates(host);
    if settings.is_none() && caller.certificate.is_none() {
        return Ok(());
    }
    let server_name = connection.server_name.as_deref().unwrap_or(Listener::ANY_HOST);
    if server_name != host && (settings.is_none() || settings != listener.client_certificates(server_name)) {
        return Err(Rejection::Misdirected {
            why: "the host has another client CA than the TLS server name",
        });
    }
    let Some(settings) = settings else { return Ok(()) };

    let rejection = |why: &'static str| Rejection::ClientCertificate {
        why,
        virtual_host: listener.virtual_host_name(host).unwrap_or(host).into(),
        is_required: settings.required,
    };
    match caller.certificate.as_ref().zip(connection.verifier.as_ref()) {
        Some((certificate, verifier)) if verifier.accepts(certificate, settings) => Ok(()),
        Some(_) => Err(rejection("the host does not accept this client certificate")),
        None if settings.required => Err(rejection("the host requires a client certificate")),
        None => Ok(()),
    }
}
