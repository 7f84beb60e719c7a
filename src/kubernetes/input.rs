//! The translator's input apart from the objects.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::ops::RangeInclusive;

use config::profile::Profile;
use serde::Deserialize;
use serde_json::{Map, Value};
use world::UnixMs;

use crate::active_hosts::ActiveIngressHosts;
use crate::budget::NamespaceUsage;
use crate::ports::PortHistory;

/// The default of [`Settings::controller_name`].
pub const CONTROLLER_NAME: &str = "quorumgate.dev/controller";

/// What happens if the Ingresses of several namespaces name a host that no team reserves.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum HostSharing {
    /// The first namespace gets the whole host.
    #[default]
    Exclusive,
    /// Each gets its own paths, as in ingress-nginx.
    Merge,
}

/// The settings that only the Service of Ingresses has, because no two Services can share them.
#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
pub struct IngressExposure {
    #[serde(rename = "loadBalancerIP")]
    pub load_balancer_ip: Option<IpAddr>,
    #[serde(rename = "externalIPs")]
    pub external_ips: Vec<IpAddr>,
    pub node_port: Option<u16>,
    pub https_node_port: Option<u16>,
    /// Many load balancers take their address from an annotation.
    pub annotations: BTreeMap<String, String>,
}

/// The settings of one installation.
#[derive(Clone, Debug, PartialEq)]
pub struct Settings {
    /// Selects the GatewayClasses and IngressClasses.
    pub controller_name: String,
    /// The namespace of the gateway pods, and so of the generated Services.
    pub namespace: String,
    /// The prefix of the Services' names, and the value of their [`OWNER_LABEL`](crate::OWNER_LABEL).
    pub release: String,
    /// The labels of the gateway pods.
    pub selector: BTreeMap<String, String>,
    pub service_type: String,
    /// These and `service_annotations` take precedence over a Gateway's `infrastructure`.
    pub service_labels: BTreeMap<String, String>,
    pub service_annotations: BTreeMap<String, String>,
    /// Further fields of each Service's `spec`.
    pub service_spec: Map<String, Value>,
    /// Whether the nodes take a connection's source for the client, because no proxy reports its address.
    pub uses_peer_address: bool,
    pub ingress_service: IngressExposure,
    /// The IngressClasses that are meant to have the address of that Service.
    pub ingress_classes: BTreeSet<String>,
    pub host_sharing: HostSharing,
    /// Whether the annotation `ssl-passthrough` is honored.
    pub ssl_passthrough: bool,
    /// This and `connections_max` apply unless a policy overrides them.
    pub profile: Profile,
    pub connections_max: Option<u32>,
    /// Whether the controller has no access to cluster-scoped objects, such as Namespaces and classes.
    pub is_namespaced: bool,
    /// The ports of the gateway pods that listeners may use.
    pub ports: RangeInclusive<u16>,
    /// Whether missing Services and Secrets are assumed to exist, because the objects are only a part of a
    /// cluster.
    pub assumes_references: bool,
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            controller_name: CONTROLLER_NAME.to_owned(),
            namespace: "quorumgate".to_owned(),
            release: "quorumgate".to_owned(),
            selector: BTreeMap::new(),
            service_type: "LoadBalancer".to_owned(),
            service_labels: BTreeMap::new(),
            service_annotations: BTreeMap::new(),
            service_spec: Map::new(),
            uses_peer_address: false,
            ingress_service: IngressExposure::default(),
            ingress_classes: BTreeSet::from(["quorumgate".to_owned()]),
            host_sharing: HostSharing::default(),
            ssl_passthrough: false,
            profile: Profile::Transparent,
            connections_max: None,
            is_namespaced: false,
            ports: 10_000..=10_999,
            assumes_references: false,
        }
    }
}

/// The time, and the state of the gateway cluster.
#[derive(Clone, Debug, Default)]
pub struct Observed {
    pub now: UnixMs,
    /// The protocol that the cluster uses. `None`: the newest.
    pub protocol: Option<u16>,
    /// The port of each listener of the active configuration.
    pub listeners: BTreeMap<String, u16>,
    pub ingress_hosts: ActiveIngressHosts,
    /// The listeners that a node could not open, with the reason.
    pub failed_listeners: BTreeMap<String, String>,
    /// The names of the stored certificates.
    pub certificates: BTreeSet<String>,
    /// The certificates that the cluster did not accept, with the reason.
    pub rejected_certificates: BTreeMap<String, String>,
    /// This and `usage` are from the previous translation.
    pub ports: PortHistory,
    pub usage: NamespaceUsage,
    /// Why the nodes do not serve this translation. With `None`, statuses are those that hold once they do.
    pub pending: Option<String>,
}
