//! Request and response types of the admin API, shared by the server, the CLI, alert rules and the simulator.
//!
//! Each endpoint is one [`Operation`] constant, which names its query, body and response types. The server
//! binds a handler to it, a client builds a [`Call`] from it, and the OpenAPI document is derived from its
//! types. Nothing here does I/O.
//!
//! A client may be newer than its node during a rolling upgrade, so a field that is added to a response needs
//! a default.

pub mod backup;
pub mod cache;
pub mod calendar;
mod call;
pub mod certificates;
pub mod cluster;
pub mod config;
pub mod contracts;
pub mod endpoint_sets;
pub mod idempotency;
pub mod keys;
pub mod meta;
pub mod monitoring;
mod names;
pub mod openapi;
mod operation;
pub mod operators;
mod page;
mod problem;
pub mod quorum_margin;
pub mod revocations;
pub mod schema;
pub mod tenants;
mod timestamp;
pub mod usage;

pub use call::{ApiError, Call, Reply};
pub use names::{Matched, MatchedKind, Names, OnLookalike};
pub use operation::{
    AuditRule, AuditedErrors, BodyContent, Description, EmptyBody, NoQuery, Operation, Payload, PlainText,
    Query,
};
pub use page::PageSize;
pub use problem::ProblemDetails;
pub use timestamp::rfc3339;
