//! The cluster overview: top tenants, latency and quotas, aggregated over all nodes.

use std::fmt;

use config::ids::{QuotaName, TenantId};
use config::quota::{KeyPart, Limit, LimitValue};
use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::{Deserialize, Serialize};

use super::{Alert, NodeOverview, Problem, RequestRecord, ShadowRejections, SloStatus};
use crate::operators::Role;
use crate::{EmptyBody, Operation, schema};

pub const OVERVIEW: Operation<OverviewQuery, EmptyBody, Overview> = Operation::get(
    "getOverview",
    "/v1/overview",
    "Get the nodes, traffic, top tenants, latency, SLOs, quotas and alerts of the whole cluster.",
    Role::Viewer,
);

#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct OverviewQuery {
    /// Return 12 hours of traffic in 2-minute points, instead of 30 minutes in 10-second points.
    pub long: bool,
    /// List only this tenant in `busiest`, `most_refused`, `shadow`, `near_limits` and `requests`.
    #[schemars(with = "Option<schema::Tenant>")]
    pub tenant: Option<TenantId>,
}

/// The state of the whole cluster, aggregated over all nodes that responded.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct Overview {
    /// The node that aggregated it.
    pub node: String,
    /// The current time, in Unix milliseconds.
    pub at_ms: u64,
    /// The active revision of the gateway configuration.
    pub revision: u64,
    /// Set while a revision is on trial: it is rolled back unless it is confirmed.
    pub trial: Option<PendingRollback>,
    /// The number of tenant records.
    pub tenants: u64,
    /// The state and the traffic of each node.
    pub nodes: Vec<NodeOverview>,
    /// Start of the window of `busiest`, `most_refused` and `routes`, in Unix milliseconds; 0 if there was no
    /// traffic.
    pub from_ms: u64,
    /// The tenants with the most requests.
    pub busiest: TopTenants,
    /// The tenants with the most rate-limited requests.
    pub most_refused: TopTenants,
    /// The requests that quotas in shadow mode would have rejected, in the same window.
    pub shadow: Vec<ShadowRejections>,
    /// Quotas that are at least 70% used, fullest first.
    pub near_limits: Vec<TenantQuotaUsage>,
    /// Busiest route first.
    pub routes: Vec<RouteLatency>,
    /// Null before the first configuration.
    #[serde(rename = "objectives")]
    pub slos: Option<Vec<SloStatus>>,
    /// Each quota, with the decisions of all nodes since their processes started.
    pub quotas: Vec<QuotaOverview>,
    /// Recent failed and rejected requests, newest first.
    pub requests: Vec<RequestRecord>,
    /// Newest first.
    pub revisions: Vec<RevisionSummary>,
    /// Current alerts, most severe first.
    #[serde(rename = "troubles")]
    pub alerts: Vec<Alert>,
    /// The alerts by kind, most severe first. Tenants at their limits are left out, because the cluster works
    /// as configured.
    pub problems: Vec<Problem>,
}

/// A revision that is rolled back unless it is confirmed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct PendingRollback {
    /// The first unconfirmed revision.
    pub since: u64,
    /// The revision that a rollback restores.
    pub back_to: u64,
}

/// A revision of the gateway configuration.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct RevisionSummary {
    /// The number of the revision.
    pub revision: u64,
    /// When it was applied, in Unix milliseconds.
    pub at_ms: Option<u64>,
    /// Who applied it.
    pub by: Option<String>,
    /// The message that was given with the change, if any.
    pub message: Option<String>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct TopTenants {
    /// The exact count over all tenants.
    pub total: u64,
    /// Highest count first.
    pub tenants: Vec<TenantRequests>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct TenantRequests {
    /// Null for callers without a tenant.
    pub tenant: Option<String>,
    /// An upper bound.
    pub requests: u64,
    /// By how much `requests` may be too high.
    #[serde(rename = "over")]
    pub error_max: u64,
}

/// How much of a quota a tenant uses.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct TenantQuotaUsage {
    /// The tenant ID.
    #[schemars(with = "String")]
    pub tenant: TenantId,
    /// The name of the quota.
    #[schemars(with = "String")]
    pub quota: QuotaName,
    /// A hash that distinguishes the tenant's keys, if the quota's key has other parts than the tenant.
    pub key: u64,
    /// How much of the limit is used, in percent.
    pub percent: u64,
    /// True if `percent` measures the request rate, of which each node sees a part. False if it measures the
    /// bucket.
    #[serde(rename = "is_part")]
    pub is_rate: bool,
}

/// Percentiles of the time from a request's arrival to its response head.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct RouteLatency {
    /// Null for requests without a route, and for routes beyond the first 500.
    pub route: Option<String>,
    /// The number of requests that the percentiles cover.
    pub requests: u64,
    /// The median of the time to the response head, in microseconds.
    pub p50_us: u64,
    /// The 90th percentile of the time to the response head, in microseconds.
    pub p90_us: u64,
    /// The 99th percentile of the time to the response head, in microseconds.
    pub p99_us: u64,
    /// The 99.9th percentile of the time to the response head, in microseconds.
    pub p999_us: u64,
    /// The longest time to the response head, in microseconds.
    pub max_us: u64,
}

/// A quota, and the decisions of all nodes since their processes started.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct QuotaOverview {
    /// The name of the quota.
    pub name: String,
    /// What the quota counts by.
    #[schemars(schema_with = "quota_key_schema")]
    pub key: Vec<KeyPart>,
    pub limit: QuotaLimit,
    /// `rate`, `calendar` or `concurrency`.
    pub kind: String,
    /// The period of a calendar quota, such as `month`.
    pub period: Option<String>,
    /// `requests`, `tokens`, or a currency such as `USD`.
    pub unit: String,
    /// Whether the quota is in shadow mode.
    pub shadow: bool,
    /// Requests that it would have rejected, had it not been in shadow mode.
    pub shadow_rejected: u64,
    /// Requests that the quota admitted.
    pub admitted: u64,
    /// Requests that were rate-limited.
    pub refused: u64,
    /// Requests rejected because no leader could decide.
    pub undecided: u64,
}

fn quota_key_schema(_: &mut SchemaGenerator) -> Schema {
    json_schema!({
        "type": "array",
        "items": {
            "anyOf": [{"type": "string"}, {"type": "object", "additionalProperties": {"type": "string"}}],
        },
    })
}

/// A limit in the syntax of the gateway configuration.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(untagged)]
pub enum QuotaLimit {
    /// A rate such as `100/s`, with the default burst; or an amount such as `10000`, `2.5` or `unlimited`.
    Rate(String),
    RateAndBurst {
        /// The rate at which the bucket refills, such as `100/s`.
        rate: String,
        /// The capacity of the token bucket: the most that can be spent at once.
        burst: u64,
    },
    /// A bound such as `10 in any 1h`.
    AtMost {
        /// A strict bound on every interval of the given length, such as `10 in any 1h`.
        at_most: String,
        /// The capacity of the token bucket: the most that can be spent at once.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        burst: Option<u64>,
    },
    /// A soft limit. `up_to` may be `unlimited`.
    Soft {
        /// The amount per period that a soft limit includes. Usage above it and the grants is overage.
        included: String,
        /// The amount per period at which a soft limit rejects requests, or `unlimited`.
        up_to: String,
    },
}

impl From<Limit> for QuotaLimit {
    fn from(limit: Limit) -> Self {
        LimitValue::Rate(limit).into()
    }
}

impl From<LimitValue> for QuotaLimit {
    fn from(limit: LimitValue) -> Self {
        Self::deserialize(limit.to_json()).unwrap_or_else(|_| Self::Rate(limit.to_string()))
    }
}

impl fmt::Display for QuotaLimit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Rate(rate) => f.write_str(rate),
            Self::Soft { included, up_to } => write!(f, "{included} included, up to {up_to}"),
            Self::RateAndBurst { rate, burst } => write!(f, "{rate}, burst {burst}"),
            Self::AtMost { at_most, burst: None } => write!(f, "at most {at_most}"),
            Self::AtMost { at_most, burst: Some(burst) } => write!(f, "at most {at_most}, burst {burst}"),
        }
    }
}
