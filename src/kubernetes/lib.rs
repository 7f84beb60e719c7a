//! Translates Gateway API and Ingress objects into a gateway configuration and their statuses.
//!
//! [`Translator::translate`] is a pure function: it has no clock and no I/O, and the order of its input does
//! not matter. The controller calls it with the objects of a cluster, and a pipeline with those of files.
//!
//! Namespaces do not trust each other, but share one configuration, which the gateway accepts or rejects as a
//! whole. So each route is validated alone, and each bound of the configuration is shared out per namespace,
//! oldest object first.

// Input and output.
mod active_hosts;
mod assumed;
mod input;
mod kind;
mod manifest;
mod object;
mod output;
mod spec;

// What Gateway API and Ingress share.
mod backend;
mod budget;
mod builder;
mod cert_manager;
mod certificate;
mod condition;
mod endpoints;
mod external_host;
mod hosts;
mod installation;
mod memo;
mod names;
mod policy;
mod ports;
mod references;
mod rule;
mod service;
mod validation;

// The translation of each kind.
mod backend_tls_policy;
mod gateway;
mod gateway_class;
mod ingress;
mod reference_grant;
mod route;
mod translator;

#[cfg(test)]
mod tests;

pub use active_hosts::ActiveIngressHosts;
pub use assumed::assumed_gateways;
pub use budget::NamespaceUsage;
pub use certificate::{CERTIFICATE_PREFIX, Certificate};
pub use endpoints::{Backends, EndpointSets};
pub use input::{CONTROLLER_NAME, HostSharing, IngressExposure, Observed, Settings};
pub use kind::Kind;
pub use manifest::{ManifestError, read_manifests};
pub use names::{base_of, is_generated};
pub use object::{Metadata, Object, ObjectKey, Objects, is_valid_name};
pub use output::{Event, StatusUpdate, Translation};
pub use ports::PortHistory;
pub use service::{DesiredService, OWNER_LABEL};
pub use translator::Translator;
pub use world::UnixMs;
