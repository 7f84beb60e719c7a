//! Resolves a reference to a Service port into an upstream.

use std::fmt;
use std::net::SocketAddr;

use serde_json::{Map, Value, json};

use crate::builder::Builder;
use crate::external_host::origin;
use crate::names;
use crate::object::{Kind, ObjectKey};
use crate::spec::Spec;
use crate::spec::builtin::{Port, ServiceSpec};

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum PortRef {
    Number(u16),
    Name(String),
}

impl PortRef {
    fn find_in(&self, service: &ServiceSpec) -> Option<Port> {
        let listed = service.ports.iter().filter(|port| port.is_tcp()).find(|port| match self {
            Self::Number(number) => port.port == *number,
            Self::Name(name) => port.name == *name,
        });
        match (listed, self) {
            // An ExternalName need not list its ports.
            (None, Self::Number(number)) if service.external_name().is_some() => Some(Port::tcp(*number)),
            _ => listed.cloned(),
        }
    }
}

impl fmt::Display for PortRef {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Number(number) => number.fmt(f),
            Self::Name(name) => name.fmt(f),
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum BackendError {
    #[error("{0} does not exist.")]
    NotFound(ObjectKey),
    #[error("{0} has no TCP port {1}. Name the Service's `port`, not its `targetPort`.")]
    NoPort(ObjectKey, PortRef),
    #[error(
        "{service} is an ExternalName for {host}, which needs a grant. An operator can list that name in \
         `teams.{namespace}.endpoint_hosts`, and must then list the pod network in `endpoint_networks`.",
        namespace = service.namespace
    )]
    ExternalName { service: ObjectKey, host: String },
    #[error(
        "{0} requires TLS by its `appProtocol`. Add a BackendTLSPolicy, or to an Ingress `backend-protocol: \
         HTTPS`."
    )]
    Tls(ObjectKey),
    #[error("{0} is invalid: {1}")]
    TlsPolicy(ObjectKey, String),
    #[error("{0} has the unsupported `appProtocol` {1}. Use http, kubernetes.io/h2c or kubernetes.io/ws.")]
    Protocol(ObjectKey, String),
}

impl BackendError {
    pub(crate) fn reason(&self) -> &'static str {
        match self {
            Self::NotFound(_) | Self::NoPort(..) => "BackendNotFound",
            Self::ExternalName { .. } => "InvalidKind",
            Self::Tls(_) | Self::TlsPolicy(..) | Self::Protocol(..) => "UnsupportedProtocol",
        }
    }
}

/// What the gateway sends to a backend.
pub(crate) enum Transport {
    /// `tls` is in the syntax of the configuration.
    Http { tls: Option<Value> },
    /// The client's bytes. A BackendTLSPolicy and the `appProtocol` do not apply.
    Tcp,
}

/// The source of one endpoint set.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ServicePort {
    pub service: ObjectKey,
    pub number: String,
    /// EndpointSlices identify a port by its name, which may be empty.
    name: String,
    /// Provides the endpoints while this port has no ready ones. It is in the same namespace.
    pub fallback: Option<Box<Self>>,
}

impl ServicePort {
    /// The port may have been renamed since the translation.
    pub(crate) fn current_name<'a>(&'a self, service: &'a ServiceSpec) -> &'a str {
        let port = service.ports.iter().find(|port| port.is_tcp() && self.number.parse() == Ok(port.port));
        port.map_or(&self.name, |port| &port.name)
    }

    pub(crate) fn endpoint_set(&self) -> String {
        self.generate_name(&[])
    }

    fn generate_name(&self, hidden: &[&str]) -> String {
        let fallback = self.fallback.as_ref().map(|port| port.endpoint_set());
        let mut hidden: Vec<&str> = hidden.to_vec();
        hidden.extend(fallback.as_deref());
        names::generate(&[&self.service.namespace, &self.service.name, &self.number], &hidden)
    }
}

/// The pods behind a Service.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Workload {
    /// The selector is sorted by key.
    Pods {
        namespace: String,
        selector: Vec<(String, String)>,
    },
    WithoutSelector(ObjectKey),
}

impl Workload {
    /// A pod can match both `app=cart` and `track=canary`, but not both `app=cart` and `app=docs`. The
    /// controller does not read pods.
    pub(crate) fn may_overlap(&self, other: &Self) -> bool {
        match (self, other) {
            (
                Self::Pods { namespace, selector },
                Self::Pods { namespace: other_namespace, selector: other },
            ) => {
                let conflicts = |(key, value): &(String, String)| {
                    other
                        .binary_search_by_key(&key, |(key, _)| key)
                        .is_ok_and(|index| other[index].1 != *value)
                };
                namespace == other_namespace && !selector.iter().any(conflicts)
            }
            _ => self == other,
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Backend {
    pub port: ServicePort,
    pub workload: Workload,
    pub is_http2: bool,
    /// The Service's own address. `None` if it is headless.
    pub cluster_address: Option<SocketAddr>,
    /// Further keys of the upstream, in the syntax of the configuration.
    pub settings: Map<String, Value>,
}

impl Backend {
    /// Uses the pods of `other` while it has no ready ones, provided that they accept the same connections.
    pub(crate) fn fall_back_to(&mut self, other: &Self) {
        let is_compatible =
            self.is_http2 == other.is_http2 && self.settings.get("tls") == other.settings.get("tls");
        if is_compatible && self.port != other.port {
            self.port.fallback = Some(Box::new(other.port.clone()));
        }
    }

    /// The upstream's name, and its keys except `endpoint_set`. Routes share an upstream only if they agree
    /// on its settings.
    pub(crate) fn upstream(&self) -> (String, Value) {
        // The Gateway API requires it, whatever the profile.
        let is_tcp = self.settings.get("protocol").is_some_and(|protocol| protocol == "tcp");
        let mut upstream = if is_tcp { json!({}) } else { json!({"preserve_host": true}) };
        let mut own = self.settings.clone();
        own.extend(self.is_http2.then(|| ("protocol".to_owned(), json!("http2"))));
        let name = if own.is_empty() {
            self.port.endpoint_set()
        } else {
            self.port.generate_name(&[&json!(own).to_string()])
        };
        for (key, value) in own {
            upstream[key] = value;
        }
        (name, upstream)
    }
}

impl Builder<'_> {
    /// The upstream's keys for a transport. A BackendTLSPolicy replaces the requested verification, and
    /// keeps the client certificate.
    fn transport_settings(
        &self,
        service: &ObjectKey,
        port_name: &str,
        transport: Transport,
    ) -> Result<Map<String, Value>, BackendError> {
        let Transport::Http { tls: requested } = transport else {
            return Ok(Map::from_iter([("protocol".to_owned(), json!("tcp"))]));
        };
        let Some(policy) = self.backend_tls.of(service, port_name) else {
            return Ok(Map::from_iter(requested.map(|tls| ("tls".to_owned(), tls))));
        };

        let mut tls = policy
            .tls
            .clone()
            .map_err(|cause| BackendError::TlsPolicy(policy.object.key.clone(), cause.message))?;
        if let Some(certificate) = requested.as_ref().and_then(|tls| tls.get("stored_certificate")) {
            tls["stored_certificate"] = certificate.clone();
        }
        Ok(Map::from_iter([("tls".to_owned(), tls)]))
    }

    pub(crate) fn backend(
        &self,
        namespace: &str,
        name: &str,
        wanted: &PortRef,
        transport: Transport,
    ) -> Result<Backend, BackendError> {
        let is_tcp = matches!(transport, Transport::Tcp);
        let service = ObjectKey::new(Kind::Service, namespace, name);
        let spec = match self.objects.get(Kind::Service, namespace, name).map(|object| &object.spec) {
            Some(Spec::Service(spec)) => spec,
            None if self.settings.assumes_references => {
                let settings = self.transport_settings(&service, &wanted.to_string(), transport)?;
                let workload = Workload::WithoutSelector(service.clone());
                let port =
                    ServicePort { service, number: wanted.to_string(), name: String::new(), fallback: None };
                return Ok(Backend { port, workload, is_http2: false, cluster_address: None, settings });
            }
            _ => return Err(BackendError::NotFound(service)),
        };
        let external_name = spec.external_name();
        if let Some(host) = &external_name
            && !self.is_granted_host(namespace, host)
        {
            return Err(BackendError::ExternalName { service, host: host.clone() });
        }
        let Some(port) = wanted.find_in(spec) else {
            return Err(BackendError::NoPort(service, wanted.clone()));
        };

        let mut settings = self.transport_settings(&service, &port.name, transport)?;
        if let Some(host) = &external_name {
            let number = port.target_number().unwrap_or(port.port);
            let url = origin(settings.contains_key("tls"), host, number);
            let url = if is_tcp { url.trim_start_matches("http://") } else { &url };
            settings.insert("endpoints".to_owned(), url.into());
        }

        let protocol = port.app_protocol.as_deref().unwrap_or("http").to_ascii_lowercase();
        let is_http2 = match protocol.trim_prefix("kubernetes.io/") {
            _ if is_tcp => false,
            "https" | "wss" | "grpcs" | "tls" | "h2" if !settings.contains_key("tls") => {
                return Err(BackendError::Tls(service));
            }
            "http" | "ws" | "tcp" | "grpc-web" | "https" | "wss" | "tls" => false,
            "h2c" | "http2" | "grpc" | "grpcs" | "h2" => true,
            _ => return Err(BackendError::Protocol(service, protocol)),
        };
        let workload = if spec.selector.is_empty() {
            Workload::WithoutSelector(service.clone())
        } else {
            Workload::Pods {
                namespace: namespace.to_owned(),
                selector: Vec::from_iter(spec.selector.clone()),
            }
        };
        let cluster_ip = spec.cluster_ips.first().and_then(|ip| ip.parse().ok());
        let cluster_address = cluster_ip.map(|ip| SocketAddr::new(ip, port.port));
        let port =
            ServicePort { service, number: port.port.to_string(), name: port.name.clone(), fallback: None };
        Ok(Backend { port, workload, is_http2, cluster_address, settings })
    }
}
