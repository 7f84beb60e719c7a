//! The kinds of objects that the translator reads.

use std::fmt;

pub(crate) const GATEWAY_GROUP: &str = "gateway.networking.k8s.io";

macro_rules! kinds {
    ($($variant:ident = $name:literal, $plural:literal, $group:expr;)+) => {
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub enum Kind {
            $($variant,)+
        }

        impl Kind {
            pub const ALL: [Self; [$($name),+].len()] = [$(Self::$variant),+];

            pub fn name(self) -> &'static str {
                match self { $(Self::$variant => $name,)+ }
            }

            /// The resource's name in URLs and RBAC rules.
            pub fn plural(self) -> &'static str {
                match self { $(Self::$variant => $plural,)+ }
            }

            /// Empty for the core group.
            pub fn group(self) -> &'static str {
                match self { $(Self::$variant => $group,)+ }
            }
        }
    };
}

kinds! {
    Namespace = "Namespace", "namespaces", "";
    Service = "Service", "services", "";
    EndpointSlice = "EndpointSlice", "endpointslices", "discovery.k8s.io";
    Secret = "Secret", "secrets", "";
    ConfigMap = "ConfigMap", "configmaps", "";
    GatewayClass = "GatewayClass", "gatewayclasses", GATEWAY_GROUP;
    Gateway = "Gateway", "gateways", GATEWAY_GROUP;
    HttpRoute = "HTTPRoute", "httproutes", GATEWAY_GROUP;
    GrpcRoute = "GRPCRoute", "grpcroutes", GATEWAY_GROUP;
    TlsRoute = "TLSRoute", "tlsroutes", GATEWAY_GROUP;
    TcpRoute = "TCPRoute", "tcproutes", GATEWAY_GROUP;
    ReferenceGrant = "ReferenceGrant", "referencegrants", GATEWAY_GROUP;
    BackendTlsPolicy = "BackendTLSPolicy", "backendtlspolicies", GATEWAY_GROUP;
    RoutePolicy = "RoutePolicy", "routepolicies", "quorumgate.dev";
    IngressClass = "IngressClass", "ingressclasses", "networking.k8s.io";
    Ingress = "Ingress", "ingresses", "networking.k8s.io";
}

impl Kind {
    /// The kinds that attach to Gateways.
    pub const ROUTES: [Self; 4] = [Self::HttpRoute, Self::GrpcRoute, Self::TlsRoute, Self::TcpRoute];

    /// The version to request from the API server.
    pub fn version(self) -> &'static str {
        match self {
            Self::RoutePolicy => "v1alpha1",
            // Older CRDs serve no other.
            Self::ReferenceGrant => "v1beta1",
            _ => "v1",
        }
    }

    pub fn api_version(self) -> String {
        match self.group() {
            "" => self.version().to_owned(),
            group => format!("{group}/{}", self.version()),
        }
    }

    pub fn is_namespaced(self) -> bool {
        !matches!(self, Self::Namespace | Self::GatewayClass | Self::IngressClass)
    }

    /// The kind of a manifest, in any version of its group.
    pub fn of(api_version: &str, name: &str) -> Option<Self> {
        Self::in_group(api_version.split_once('/').map_or("", |(group, _)| group), name)
    }

    pub(crate) fn in_group(group: &str, name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|kind| kind.name() == name && kind.group() == group)
    }
}

impl fmt::Display for Kind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}
