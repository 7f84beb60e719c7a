//! `/v1/usage`: the usage of calendar quotas, and the body of usage webhooks.
//!
//! Amounts are decimal strings, because neither money nor 64-bit counts survive a conversion to floating
//! point.

mod from_account;
mod grants;

use std::collections::BTreeMap;

use config::ids::{QuotaName, TenantId};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

pub use self::from_account::time_of;
pub use self::grants::{
    GRANT, Grant, GrantKind, GrantList, GrantQuery, GrantRequest, GrantVoided, LIST_GRANTS, QuotaAdjusted,
    RESET, ResetRequest, VOID, VoidRequest,
};
use super::monitoring::ShadowRejections;
use super::operators::Role;
use super::{EmptyBody, Operation, PageSize, schema};

pub const LIST_USAGE: Operation<UsageQuery, EmptyBody, UsageList> = Operation::get(
    "listUsage",
    "/v1/usage",
    "List the usage of calendar quotas, by key and period.",
    Role::Viewer,
);

pub const USAGE_HISTORY: Operation<UsageHistoryQuery, EmptyBody, UsageHistory> = Operation::get(
    "getUsageHistory",
    "/v1/usage/history",
    "Get a tenant's usage over the course of the current period.",
    Role::Viewer,
);

/// The value of `limit` and `remaining` if there is no limit.
pub const UNLIMITED: &str = "unlimited";

#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct UsageQuery {
    /// Return only the keys of this tenant. Quotas that it has not used in the current period are included.
    #[schemars(with = "Option<schema::Tenant>")]
    pub tenant: Option<TenantId>,
    /// Return only this quota. Its `renamed_from` also selects it.
    #[schemars(with = "Option<schema::Name>")]
    pub quota: Option<QuotaName>,
    /// `current`, `previous`, `all`, the name of a period such as `2026-01-01`, a month such as `2026-01`, or
    /// a year. Default: `current`.
    #[schemars(with = "Option<schema::Period>")]
    pub period: Option<String>,
    /// The `next` of the previous page.
    #[schemars(with = "Option<schema::Cursor>")]
    pub after: Option<String>,
    /// The maximum number of rows to return. Default: 1000.
    pub limit: Option<PageSize>,
    /// With `usage`, return only the `limit` rows with the highest `used` plus `overage`, highest first. It
    /// requires `quota`.
    pub sort: Option<UsageSort>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
#[schemars(inline)]
pub enum UsageSort {
    Usage,
}

/// One page of usage. Without `sort`, the order of rows is stable, but has no meaning.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct UsageList {
    /// One row for each quota, key and period.
    pub usage: Vec<UsageRow>,
    /// Pass it as `after` to get the next page. Null on the last page.
    pub next: Option<String>,
    /// False if the node could not confirm with a majority that its copy of the usage is up to date.
    pub quorum: bool,
    /// Whether the rows of all pages together are a bill: all are final, and no usage can be missing. Always
    /// false for the periods `current`, `all` and `never`. Check it on every page.
    pub complete: bool,
    /// Why usage may be missing or unfinished, and what to do. Later pages need not repeat those of the
    /// first.
    pub warnings: Vec<String>,
    /// Requests that quotas in shadow mode would have rejected in the last 5 to 10 minutes. Only on the first
    /// page of the current period.
    pub shadow: Vec<ShadowRejections>,
}

/// The usage of one key of a quota in one period. Amounts are decimal strings, in `unit`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct UsageRow {
    /// Identifies the quota, key and period. It never changes, so a billing system can deduplicate by it.
    pub id: String,
    /// The name of the quota.
    pub quota: String,
    pub key: UsageKey,
    /// `requests`, `tokens`, or a currency such as `USD`.
    pub unit: String,
    /// Whether `overage` was booked in shadow mode. Without `overage`: whether the row is not final and its
    /// quota is in shadow mode.
    pub shadow: bool,
    /// The name of the period: its first local date, its start in UTC for hours and minutes, or `never`.
    pub period: String,
    /// When the period starts, as in RFC 3339. Null for `period: never`.
    pub period_start: Option<String>,
    /// When the next period starts, as in RFC 3339. Null for `period: never`.
    pub period_end: Option<String>,
    /// The tenant's plan. After the period, it is the plan at the period's end.
    pub plan: Option<String>,
    /// An amount, or `unlimited`. For a soft limit, it is `up_to`.
    pub limit: String,
    /// The included amount of a soft limit. Null for other limits.
    pub included: Option<String>,
    /// The plans and limits that were replaced during the period, oldest first; at most the first and the
    /// last 15.
    pub earlier_terms: Vec<ReplacedTerms>,
    /// The sum of grants and resets, minus what was voided.
    pub granted: String,
    /// The cost of admitted requests, without `overage`.
    pub used: String,
    /// The cost above `included` and the grants or, in shadow mode, above `limit` and the grants.
    pub overage: String,
    /// What the quota's `overflow` credit has paid for this row's requests. Requests that arrive after the
    /// quota is used up are only in the credit's row. Omitted if 0.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub paid_by_credit: Option<String>,
    /// Reservations whose real cost is unknown. They are not billed, and count against the limit unless they
    /// are waived.
    pub lost: String,
    /// The part of `lost` that does not count against the limit, because the upstream or the gateway failed,
    /// or a node crashed under `on_crash: forgive`. Absent if 0.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub waived: Option<String>,
    /// What nodes hold for requests in progress, and for the next requests of a busy key. It is not deducted
    /// from `remaining`. Omitted if 0.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub reserved: Option<String>,
    /// An amount, or `unlimited`.
    pub remaining: String,
    /// Whether the period is over and all nodes have reported the key's requests. Its amounts no longer
    /// change.
    #[serde(rename = "final")]
    pub is_final: bool,
    /// Whether a restore or a recovery of the cluster may have lost usage of this period.
    pub incomplete: bool,
    /// The nodes that have yet to report a period that is over.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub waiting_for: Vec<String>,
    /// The billed amount by model, on routes with a meter.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub models: BTreeMap<String, String>,
}

/// A plan and a limit that applied during an earlier part of a period.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct ReplacedTerms {
    /// The tenant's plan at that time, if it had one.
    pub plan: Option<String>,
    /// An amount, or `unlimited`.
    pub limit: String,
    /// The included amount of a soft limit.
    pub included: Option<String>,
    /// The minute in which they were replaced, as in RFC 3339.
    pub until: String,
    /// The row's `used` plus `overage` at that time.
    pub billed: String,
}

/// The values of a quota's key. It has the parts that the quota counts by, and none for `key: all`.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct UsageKey {
    /// The tenant ID, if the quota counts by tenant.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Option<schema::Tenant>")]
    pub tenant: Option<String>,
    /// The client of a token, or the name of an API key or of a client certificate.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub client: Option<String>,
    /// What authenticates the client: `api-key`, `certificate` or `issuer:NAME`. A request may omit it if the
    /// quota's routes accept only one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub origin: Option<String>,
    /// The name of the route, if the quota counts by route.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub route: Option<String>,
    /// Values by claim name.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub claims: BTreeMap<String, String>,
    /// The name of an entry of `models`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub model: Option<String>,
}

/// Such as `acme, client ci`. `all` if the key has no parts.
impl std::fmt::Display for UsageKey {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let mut parts = Vec::from_iter(self.tenant.clone());
        parts.extend(self.client.iter().map(|client| format!("client {client}")));
        parts.extend(self.route.iter().map(|route| format!("route {route}")));
        parts.extend(self.claims.iter().map(|(name, value)| format!("{name} {value}")));
        parts.extend(self.model.iter().map(|model| format!("model {model}")));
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
    /// The tenant ID.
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

/// The body of a usage webhook, in the format that Standard Webhooks recommends.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct UsageWebhook {
    #[serde(rename = "type")]
    pub kind: UsageWebhookKind,
    /// Also sent as `webhook-id`. It is the same in every delivery of this event, from any node.
    pub id: String,
    /// When the message was built, as in RFC 3339.
    pub timestamp: String,
    pub data: UsageWebhookData,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum UsageWebhookKind {
    #[serde(rename = "quota.threshold_reached")]
    ThresholdReached,
    #[serde(rename = "quota.exhausted")]
    Exhausted,
    #[serde(rename = "usage.finalized")]
    Finalized,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct UsageWebhookData {
    /// The threshold that was reached, such as `80%`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub threshold: Option<String>,
    /// The usage when the message was built.
    #[serde(flatten)]
    pub usage: UsageRow,
}
