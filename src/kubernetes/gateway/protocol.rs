//! The protocols of a Gateway's listeners, and which of them can share a port.

use crate::condition::Cause;
use crate::object::Kind;
use crate::spec::gateway::ListenerSpec;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Protocol {
    Http,
    Https,
    Tcp,
    TlsPassthrough,
    /// Not supported.
    TlsTerminate,
}

impl Protocol {
    /// `None` for any other protocol, such as UDP.
    pub(super) fn of(spec: &ListenerSpec) -> Option<Self> {
        let mode = spec.tls.as_ref().and_then(|tls| tls.mode.as_deref());
        match spec.protocol.as_str() {
            "HTTP" => Some(Self::Http),
            "HTTPS" => Some(Self::Https),
            "TCP" => Some(Self::Tcp),
            "TLS" if mode == Some("Passthrough") => Some(Self::TlsPassthrough),
            "TLS" => Some(Self::TlsTerminate),
            _ => None,
        }
    }

    pub(super) fn route_kinds(self) -> &'static [Kind] {
        match self {
            Self::Http | Self::Https => &[Kind::HttpRoute, Kind::GrpcRoute],
            Self::Tcp => &[Kind::TcpRoute],
            Self::TlsPassthrough => &[Kind::TlsRoute],
            Self::TlsTerminate => &[],
        }
    }

    pub(super) fn is_http(self) -> bool {
        matches!(self, Self::Http | Self::Https)
    }

    fn shares_port_with(self, other: Self) -> bool {
        self == other || matches!((self, other), (Self::TlsPassthrough, Self::Https))
    }
}

/// A listener for connections loses against one for HTTP, which stays served.
pub(super) fn conflict(spec: &ListenerSpec, all: &[ListenerSpec]) -> Option<Cause> {
    let protocol = Protocol::of(spec)?;
    let on_port = all.iter().filter(|other| other.port == spec.port && other.name != spec.name);
    let mut rivals = on_port
        .filter_map(|other| Some((other, Protocol::of(other)?)))
        .filter(|(_, other)| other.is_http() || !protocol.is_http());

    if let Some((other, _)) = rivals.clone().find(|(_, other)| !protocol.shares_port_with(*other)) {
        let purpose = if other.protocol == spec.protocol { "another TLS mode" } else { &other.protocol };
        return Some(Cause::new(
            "ProtocolConflict",
            format_args!("Listener {} uses the same port for {purpose}.", other.name),
        ));
    }
    let (other, _) = rivals.find(|(other, _)| other.hostname == spec.hostname)?;
    Some(Cause::new(
        "HostnameConflict",
        format_args!("Listener {} has the same port and host name.", other.name),
    ))
}
