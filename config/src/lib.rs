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
//! The folders are listed in dependency order. Their modules are re-exported, so a path such as
//! `config::quota::Quota` does not name a folder.

pub mod protocol;

mod values;
pub use values::{amount, date, folding, ids, period, prices, printable, units};

mod parsing;
use parsing::lookalike;
pub use parsing::{diagnostic, encoding, json, reader, table, yaml};

mod declaration;
use declaration::{declare, findings, kind, section, shape};

mod request_parts;
use request_parts::http;
pub use request_parts::{host, path, path_normalization, pattern, template, web_url};

mod sections;
pub use sections::{
    access, acme, action, cache, contract, cors, cost, credentials, descriptor, expressions, flag, headers,
    identity, ip_restriction, lifecycle, listener, meter, model_routing, profile, quorum_loss, quota,
    response, route, route_defaults, slo, tcp_route, team, upstream,
};
use sections::{configuration, limit, matching};

mod files;
use files::{check, lint, variables};
pub use files::{foreign_syntax, gateway, node, suppression};

mod output;
pub use output::{columns, diff, edit, export, generated, redaction, reference, schema};

pub mod tenants;
