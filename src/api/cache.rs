//! `/v1/cache`: the response cache.

use config::ids::{RouteName, TenantId};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::operators::Role;
use super::{Matched, Names, NoQuery, Operation, schema};

pub const PURGE_CACHE: Operation<NoQuery, CachePurgeRequest, CachePurged> = Operation::post(
    "purgeCache",
    "/v1/cache/purge",
    "Remove a route's cached and stale responses from every node.",
    Role::Operator,
)
.open_to_teams()
.names(Names::InBody);

/// Each optional field narrows the purge.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct CachePurgeRequest {
    /// A route with `cache` or `stale_if_error`.
    #[schemars(with = "schema::Name")]
    pub route: RouteName,
    /// Remove only the responses that this tenant's callers can receive.
    #[serde(default)]
    #[schemars(with = "Option<schema::Tenant>")]
    pub tenant: Option<TenantId>,
    /// Remove only the responses whose path, as clients send it, starts with this prefix. It has no query.
    #[serde(default)]
    pub path: Option<String>,
    /// Remove only the responses that have this group in `Cache-Groups`.
    #[serde(default)]
    pub group: Option<String>,
}

#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct CachePurged {
    /// Nodes that have not confirmed the purge. They apply it when they reach the cluster again.
    pub unconfirmed: Vec<String>,
    /// Nodes that may serve the old responses until then, because the route fails open. Empty if no node
    /// does.
    pub still_serving: Vec<String>,
    /// Set if the tenant is unknown, or if no node had a response with the path or the group.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
    /// The names in the request that the cluster knew before.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub matched: Vec<Matched>,
}
