//! `/v1/usage` and `/v1/quotas`: the usage of calendar quotas, grants and resets, and the body of usage webhooks.
//!
//! Amounts are decimal strings, because neither money nor 64-bit counts survive a conversion to floating point.

mod from_account;

use std::collections::BTreeMap;

use config::ids::{QuotaName, TenantId};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::monitoring::ShadowRejections;
use super::{EmptyBody, NoQuery, Operation, PageSize, schema};

pub const LIST_USAGE: Operation<UsageQuery, EmptyBody, UsageList> =
    Operation::get("listUsage", "/v1/usage", "List the usage of calendar quotas, by key and period.");

pub const USAGE_HISTORY: Operation<UsageHistoryQuery, EmptyBody, UsageHistory> = Operation::get(
    "getUsageHistory",
    "/v1/usage/history",
    "Get a tenant's usage over the course of the current period.",
);

pub const GRANT: Operation<NoQuery, GrantRequest, QuotaAdjusted> = Operation::post(
    "grantQuota",
    "/v1/quotas/{name}/grants",
    "Add credit to one key of a calendar quota, for the current period.",
);

pub const RESET: Operation<NoQuery, ResetRequest, QuotaAdjusted> = Operation::post(
    "resetQuota",
    "/v1/quotas/{name}/reset",
    "Make the whole limit available again to one key of a calendar quota. Its usage is still billed.",
);

/// The value of `limit` and `remaining` if there is no limit.
pub const UNLIMITED: &str = "unlimited";

#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct UsageQuery {
    /// Return only the keys of this tenant. Quotas that it has not used in the current period are included.
    #[schemars(with = "Option<schema::Tenant>")]
    pub tenant: Option<TenantId>,
    /// Return only this quota.
    #[schemars(with = "Option<schema::Name>")]
    pub quota: Option<QuotaName>,
    /// `current`, `previous`, `all`, the name of a period such as `2026-01-01`, or a month such as `2026-01`. Default: `current`.
    #[schemars(with = "Option<schema::Period>")]
    pub period: Option<String>,
    /// The `next` of the previous page.
    #[schemars(with = "Option<schema::Cursor>")]
    pub after: Option<String>,
    /// The maximum number of rows to return. Default: 1000.
    pub limit: Option<PageSize>,
}

/// One page of usage. The order of rows is stable, but has no meaning.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct UsageList {
    pub usage: Vec<UsageRow>,
    /// Pass it as `after` to get the next page. Null on the last page.
    pub next: Option<String>,
    /// False if the node could not confirm with a majority that its copy of the usage is up to date.
    pub quorum: bool,
    /// Requests that quotas in shadow mode would have rejected in the last 5 to 10 minutes. Only on the first page of the
    /// current period.
    pub shadow: Vec<ShadowRejections>,
}

/// The usage of one key of a quota in one period. Amounts are decimal strings, in `unit`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct UsageRow {
    pub quota: String,
    pub key: UsageKey,
    /// `requests`, `tokens`, or a currency such as `USD`.
    pub unit: String,
    /// Whether the quota is in shadow mode. In a final row: whether there is `overage`.
    pub shadow: bool,
    /// The name of the period: its first local date, its start in UTC for hours and minutes, or `never`.
    pub period: String,
    /// When the period starts, as in RFC 3339. Null for `period: never`.
    pub period_start: Option<String>,
    /// When the next period starts, as in RFC 3339. Null for `period: never`.
    pub period_end: Option<String>,
    /// An amount, or `unlimited`.
    pub limit: String,
    /// The sum of grants and resets.
    pub granted: String,
    /// The cost of admitted requests. It is billed.
    pub used: String,
    /// The cost of requests that passed only because of shadow mode. It is billed.
    pub overage: String,
    /// Reservations whose real cost is unknown. They count against the limit, but are not billed.
    pub lost: String,
    /// An amount, or `unlimited`.
    pub remaining: String,
    /// Whether the period is over and all nodes have reported it. A final row never changes.
    #[serde(rename = "final")]
    pub is_final: bool,
    /// The nodes that have yet to report a period that is over.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub waiting_for: Vec<String>,
    /// The billed amount by model, on routes with a meter.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub models: BTreeMap<String, String>,
}

/// The values of a quota's key. It has the parts that the quota counts by, and none for `key: all`.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct UsageKey {
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Option<schema::Tenant>")]
    pub tenant: Option<String>,
    /// The client of a token, or the name of an API key or of a client certificate.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub client: Option<String>,
    /// What authenticates the client: `api-key`, `certificate` or `issuer:NAME`. A request may omit it if the quota's routes
    /// accept only one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub origin: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub route: Option<String>,
    /// Values by claim name.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub claims: BTreeMap<String, String>,
}

/// Such as `acme, client ci`. `all` if the key has no parts.
impl std::fmt::Display for UsageKey {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let mut parts = Vec::from_iter(self.tenant.clone());
        parts.extend(self.client.iter().map(|client| format!("client {client}")));
        parts.extend(self.route.iter().map(|route| format!("route {route}")));
        parts.extend(self.claims.iter().map(|(name, value)| format!("{name} {value}")));
        if parts.is_empty() {
            return f.write_str("all");
        }
        f.write_str(&parts.join(", "))?;
        self.origin.as_ref().map_or(Ok(()), |origin| write!(f, " ({origin})"))
    }
}

#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct UsageHistoryQuery {
    #[schemars(with = "schema::Tenant")]
    pub tenant: TenantId,
}

/// A tenant's usage over time. Nodes sample it in memory, so it can have gaps. Bill from `/v1/usage`.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct UsageHistory {
    /// One for each of the tenant's keys in the current period; at most 50.
    pub series: Vec<UsageSeries>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct UsageSeries {
    /// The current usage.
    pub usage: UsageRow,
    /// Oldest first. The last point is the current usage.
    pub points: Vec<UsagePoint>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct UsagePoint {
    /// In Unix milliseconds.
    pub at_ms: u64,
    /// `used` plus `overage` at that time.
    pub billed: String,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct GrantRequest {
    /// The idempotency key, such as an order number. For 35 days, a repeated request with this ID grants nothing more.
    #[schemars(with = "schema::GrantId")]
    pub id: String,
    /// A value for each part of the quota's key.
    #[serde(default)]
    pub key: UsageKey,
    /// A positive decimal in the quota's unit, such as `"25"` or `"0.50"`.
    #[schemars(with = "schema::Amount")]
    pub amount: String,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ResetRequest {
    /// The idempotency key. For 35 days, a repeated request with this ID changes nothing. Default: a random one.
    #[schemars(with = "Option<schema::GrantId>")]
    pub id: Option<String>,
    /// A value for each part of the quota's key.
    #[serde(default)]
    pub key: UsageKey,
}

/// The result of a grant or a reset.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct QuotaAdjusted {
    pub id: String,
    /// True if an earlier request with this ID made the change.
    pub repeated: bool,
    /// The amount that was granted under this ID.
    pub amount: String,
    /// The key's usage in the current period.
    pub usage: UsageRow,
    /// Nodes that did not acknowledge the change.
    pub unconfirmed: Vec<String>,
}

/// The body of a usage webhook, in the format that Standard Webhooks recommends.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ThresholdEvent {
    /// Always [`ThresholdEvent::TYPE`].
    #[serde(rename = "type")]
    pub kind: String,
    /// Also sent as `webhook-id`. It is the same in every delivery of this event, from any node.
    pub id: String,
    /// When the message was built, as in RFC 3339.
    pub timestamp: String,
    pub data: ThresholdReached,
}

impl ThresholdEvent {
    pub const TYPE: &str = "quota.threshold_reached";
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ThresholdReached {
    /// The threshold, such as `80%`.
    pub threshold: String,
    /// The usage when the message was built.
    #[serde(flatten)]
    pub usage: UsageRow,
}
