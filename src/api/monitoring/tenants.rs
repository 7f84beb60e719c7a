//! Tenant search, plans, and the tenants that quotas in shadow mode would have rejected.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{QuotaLimit, TenantRequests};
use crate::operators::Role;
use crate::{EmptyBody, NoQuery, Operation, PageSize};

pub const SEARCH_TENANTS: Operation<TenantSearchQuery, EmptyBody, TenantMatches> = Operation::get(
    "searchTenants",
    "/v1/search/tenants",
    "Find tenants by the start of their ID, in tenant records, the configuration, API keys, usage and recent \
     traffic.",
    Role::Viewer,
);

pub const LIST_PLANS: Operation<NoQuery, EmptyBody, PlanList> =
    Operation::get("listPlans", "/v1/plans", "List the plans of the gateway configuration.", Role::Viewer);

#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct PlanList {
    /// The plans of the active configuration.
    pub plans: Vec<PlanInfo>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct PlanInfo {
    /// The name of the plan.
    pub name: String,
    /// Limits by quota name. Other quotas keep their default limit.
    pub limits: BTreeMap<String, QuotaLimit>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct TenantSearchQuery {
    /// The start of the ID. ASCII letters match in either case.
    pub prefix: String,
    /// The maximum number of tenants to return. Default: 1000.
    pub limit: Option<PageSize>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct TenantMatches {
    /// Sorted by ID.
    pub tenants: Vec<TenantMatch>,
    /// Whether more tenants match.
    pub is_more: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct TenantMatch {
    /// The tenant ID.
    pub tenant: String,
    /// The name of the tenant's plan, if it has one.
    pub plan: Option<String>,
}

/// The requests that one quota in shadow mode would have rejected.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ShadowRejections {
    /// The name of the quota.
    pub quota: String,
    /// The exact count over all tenants.
    pub total: u64,
    /// Highest count first.
    pub tenants: Vec<TenantRequests>,
}
