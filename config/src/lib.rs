//! Parses and validates quorumgate's configuration files. The result is a typed value or a list of
//! diagnostics.
//!
//! There are two kinds of file, both YAML. A *node file* ([`node::NodeFile`]) is local to one process. The
//! *gateway configuration* ([`gateway::GatewayConfiguration`]) is replicated: every node of a cluster has the
//! same revision. Their keys are listed in `docs/reference/node-configuration.md` and
//! `docs/reference/gateway-configuration.md`.
//!
//! This crate is pure. It opens no file, reads no environment variable and has no clock, so a configuration
//! means the same on every node.
//!
//! The modules are listed in dependency order.

// Names and units.
pub mod ids;
pub mod printable;
pub mod units;

// YAML parsing and diagnostics.
pub mod diagnostic;
pub mod encoding;
pub mod json;
mod lookalike;
pub mod reader;
pub mod yaml;

// The machinery for declaring keys.
mod declare;
mod findings;
mod kind;
mod section;
mod shape;

// Amounts and calendar periods.
pub mod amount;
pub mod period;
pub mod prices;

// Parts of requests.
pub mod host;
mod http;
pub mod path;
pub mod path_normalization;
pub mod pattern;
pub mod template;
pub mod web_url;

// Configuration sections.
pub mod access;
pub mod acme;
pub mod action;
mod configuration;
pub mod contract;
pub mod cors;
pub mod cost;
pub mod credentials;
pub mod descriptor;
pub mod flag;
pub mod headers;
pub mod identity;
pub mod ip_restriction;
pub mod lifecycle;
mod limit;
pub mod listener;
mod matching;
pub mod meter;
pub mod model_routing;
pub mod quorum_loss;
pub mod quota;
pub mod response;
pub mod route;
pub mod route_defaults;
pub mod slo;
pub mod team;
pub mod upstream;

// The two kinds of file.
pub mod alias;
mod check;
pub mod gateway;
mod lint;
pub mod node;
mod since_protocol;
mod spelling;
mod variables;

// Diffing, editing and generating YAML.
pub mod diff;
pub mod edit;
pub mod export;

// OpenAPI documents.
pub mod openapi;

// Tenant records, which the cluster stores outside the configuration.
pub mod tenants;

// JSON Schemas and the reference tables.
pub mod reference;
pub mod schema;
