//! The API versions of routes, and the tenants that call them.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::operators::Role;
use crate::{EmptyBody, NoQuery, Operation};

pub const VERSIONS: Operation<NoQuery, EmptyBody, Versions> = Operation::get(
    "listVersions",
    "/v1/versions",
    "List the API versions of routes, and the tenants that call them.",
    Role::Viewer,
)
.open_to_controller();

/// The API versions of all routes and their callers, counted by one node since its process started.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct Versions {
    /// The node that responded.
    pub node: String,
    /// The active revision of the gateway configuration, as far as the node knows.
    pub revision: u64,
    /// False if the revision may be out of date.
    pub quorum: bool,
    /// Time since a leader last confirmed the node's view.
    pub view_age_ms: Option<u64>,
    /// One entry for each API version of each route.
    pub versions: Vec<VersionUsage>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct VersionUsage {
    /// The name of the route.
    pub route: String,
    /// The name of the API version.
    pub version: String,
    /// The deprecation date, in Unix seconds.
    pub deprecated_s: Option<u64>,
    /// The sunset date, in Unix seconds.
    pub sunset_s: Option<u64>,
    /// Requests for this version since the node's process started.
    pub requests: u64,
    /// An upper bound on the requests of each tenant that is not listed.
    pub others: u64,
    /// Highest count first.
    pub callers: Vec<VersionCaller>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct VersionCaller {
    /// Null for callers without a tenant.
    pub tenant: Option<String>,
    /// An upper bound.
    pub requests: u64,
    /// By how much `requests` may be too high.
    #[serde(rename = "over")]
    pub error_max: u64,
    /// The time of the last request, in Unix milliseconds.
    pub last_ms: u64,
}
