//! The fields of each kind that the translator reads, with the defaults of the CRDs.
//!
//! The Gateway API types reject unknown fields, because a misspelled or future field may restrict access.

pub(crate) mod builtin;
pub(crate) mod gateway;
pub(crate) mod route;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Deserializer};
use serde_json::Value;

use crate::kind::Kind;

#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Spec {
    Service(builtin::ServiceSpec),
    EndpointSlice(builtin::EndpointSlice),
    Entries(builtin::Entries),
    /// A Secret or a ConfigMap whose entries were dropped.
    Oversized,
    GatewayClass(gateway::GatewayClassSpec),
    Gateway(Box<gateway::GatewaySpec>),
    Route(route::RouteSpec),
    ReferenceGrant(gateway::ReferenceGrantSpec),
    BackendTlsPolicy(gateway::BackendTlsPolicySpec),
    Raw(Value),
    Unused,
    Malformed(Malformed),
}

impl Spec {
    pub(crate) fn read(kind: Kind, object: &Value) -> Self {
        let spec = &object["spec"];
        let result = match kind {
            Kind::Namespace => Ok(Self::Unused),
            Kind::Service => read(spec).map(Self::Service),
            Kind::EndpointSlice => read(object).map(Self::EndpointSlice),
            Kind::Secret => Ok(Self::Entries(builtin::Entries::of_secret(object))),
            Kind::ConfigMap => Ok(Self::Entries(builtin::Entries::of_config_map(object))),
            Kind::GatewayClass => read(spec).map(Self::GatewayClass),
            Kind::Gateway => read(spec).map(Self::Gateway),
            Kind::HttpRoute | Kind::GrpcRoute | Kind::TlsRoute | Kind::TcpRoute => {
                read(spec).map(Self::Route)
            }
            Kind::ReferenceGrant => read(spec).map(Self::ReferenceGrant),
            Kind::BackendTlsPolicy => read(spec).map(Self::BackendTlsPolicy),
            Kind::RoutePolicy | Kind::IngressClass | Kind::Ingress => Ok(Self::Raw(spec.clone())),
        };
        result.unwrap_or_else(Self::Malformed)
    }
}

fn read<T: DeserializeOwned>(value: &Value) -> Result<T, Malformed> {
    T::deserialize(value).map_err(|error| Malformed(error.to_string()))
}

/// Why a value does not deserialize.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("A field is invalid or unsupported: {0}.")]
pub(crate) struct Malformed(pub String);

/// A part of an object that may be malformed while the rest stays usable.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Isolated<T>(pub Result<T, Malformed>);

impl<'de, T: DeserializeOwned> Deserialize<'de> for Isolated<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Ok(Self(read(&Value::deserialize(deserializer)?)))
    }
}

/// A reference to another object.
#[derive(Clone, Debug, PartialEq, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct ObjectRef {
    pub group: Option<String>,
    pub kind: Option<String>,
    pub namespace: Option<String>,
    pub name: String,
}

/// Whether a reference names `expected`, which is also the default of its `group` and `kind`.
pub(crate) fn refers_to(expected: Kind, group: &Option<String>, kind: &Option<String>) -> bool {
    group.as_ref().is_none_or(|group| group == expected.group())
        && kind.as_ref().is_none_or(|kind| kind == expected.name())
}
