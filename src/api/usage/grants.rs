//! `/v1/quotas` and `/v1/grants`: grants, resets and voids.

use config::ids::{QuotaName, TenantId};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{UsageKey, UsageRow};
use crate::operators::Role;
use crate::{
    AuditedErrors, BodyContent, EmptyBody, Matched, Names, NoQuery, OnLookalike, Operation, PageSize, schema,
};

pub const GRANT: Operation<NoQuery, GrantRequest, QuotaAdjusted> = Operation::post(
    "grantQuota",
    "/v1/quotas/{name}/grants",
    "Add credit to one key of a calendar quota, for the current period.",
    Role::Billing,
)
.body_content(BodyContent::Adjustment)
.audit_errors(AuditedErrors::AllWithDetail)
.names(Names::QuotaKey)
.on_lookalike(OnLookalike::Reject)
.if_misspelled("If the name is wrong, run `quorumgate quota void`, and grant again with a new ID.");

pub const RESET: Operation<NoQuery, ResetRequest, QuotaAdjusted> = Operation::post(
    "resetQuota",
    "/v1/quotas/{name}/reset",
    "Make the whole limit available again to one key of a calendar quota. Its usage is still billed.",
    Role::Billing,
)
.body_content(BodyContent::Adjustment)
.audit_errors(AuditedErrors::AllWithDetail)
.names(Names::QuotaKey)
.on_lookalike(OnLookalike::Reject);

pub const VOID: Operation<NoQuery, VoidRequest, GrantVoided> = Operation::post(
    "voidGrant",
    "/v1/quotas/{name}/void",
    "Void what is left of a grant. It is safe to repeat.",
    Role::Billing,
)
.body_content(BodyContent::Adjustment)
.audit_errors(AuditedErrors::AllWithDetail);

pub const LIST_GRANTS: Operation<GrantQuery, EmptyBody, GrantList> = Operation::get(
    "listGrants",
    "/v1/grants",
    "List grants and resets, with what is left of each grant.",
    Role::Viewer,
)
.names(Names::InQuery);

#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct GrantRequest {
    /// The idempotency key, such as an order number. For 35 days, a repeated request with this ID grants
    /// nothing more.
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
    /// The idempotency key. For 35 days, a repeated request with this ID changes nothing. Default: a random
    /// one.
    #[schemars(with = "Option<schema::GrantId>")]
    pub id: Option<String>,
    /// A value for each part of the quota's key.
    #[serde(default)]
    pub key: UsageKey,
    /// Also reset a quota with `period: never`, which gives back all credit that was spent.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub allow_data_loss: bool,
}

/// The result of a grant or a reset.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct QuotaAdjusted {
    /// The ID of the grant or the reset.
    pub id: String,
    /// True if an earlier request with this ID made the change.
    pub repeated: bool,
    /// The amount that was granted under this ID.
    pub amount: String,
    /// The key's usage in the current period.
    pub usage: UsageRow,
    /// Why the change may not have the intended effect, such as an unknown tenant.
    pub warnings: Vec<String>,
    /// Nodes that did not acknowledge the change.
    pub unconfirmed: Vec<String>,
    /// The names in the request that the cluster knew before.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub matched: Vec<Matched>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct VoidRequest {
    /// The ID with which the grant was made.
    #[schemars(with = "schema::GrantId")]
    pub id: String,
}

/// The result of a void. The grant's amount is the sum of `amount`, `spent` and `grant.left`.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct GrantVoided {
    /// The ID of the grant.
    pub id: String,
    /// True if an earlier request voided the grant.
    pub repeated: bool,
    /// The amount that was voided.
    pub amount: String,
    /// The part of the grant that was spent, or has expired since the void.
    pub spent: String,
    /// Its `left` is what nodes had reserved for the key's requests. The key keeps that.
    pub grant: Grant,
    /// The key's usage in the grant's period.
    pub usage: UsageRow,
    /// Set if the key keeps a part of the grant, because nodes had reserved it.
    pub warnings: Vec<String>,
    /// Nodes that did not acknowledge the change.
    pub unconfirmed: Vec<String>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct GrantQuery {
    /// Return only the grants of this quota.
    #[schemars(with = "Option<schema::Name>")]
    pub quota: Option<QuotaName>,
    /// Return only the grants to this tenant's keys.
    #[schemars(with = "Option<schema::Tenant>")]
    pub tenant: Option<TenantId>,
    /// The `next` of the previous page.
    #[schemars(with = "Option<schema::GrantCursor>")]
    pub after: Option<String>,
    /// The maximum number of grants to return. Default: 1000.
    pub limit: Option<PageSize>,
}

/// One page of grants and resets. Their order is stable, but has no meaning.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct GrantList {
    /// The grants and resets of this page.
    pub grants: Vec<Grant>,
    /// Pass it as `after` to get the next page. Null on the last page.
    pub next: Option<String>,
    /// False if the node could not confirm with a majority that its copy of the grants is up to date.
    pub quorum: bool,
    /// Set on the first page if the tenant is unknown.
    pub warnings: Vec<String>,
    /// The names in the request that the cluster knew before.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub matched: Vec<Matched>,
}

/// A grant or a reset. Amounts are decimal strings, in `unit`.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Grant {
    /// Null if only a hash of it is stored. The ID that its request had can still void it.
    pub id: Option<String>,
    /// The name of the quota.
    pub quota: String,
    pub key: UsageKey,
    /// `requests`, `tokens`, or a currency such as `USD`.
    pub unit: String,
    /// Whether a grant or a reset added the amount.
    pub kind: GrantKind,
    /// The name of the period in which it can be spent.
    pub period: String,
    /// Whether `period` has ended.
    pub expired: bool,
    /// The minute in which it was made, as in RFC 3339.
    pub created_at: String,
    /// The amount that was granted, as a decimal string in `unit`.
    pub amount: String,
    /// What can still be spent. A key spends its limit first, then its grants, oldest first. 0 for a reset.
    pub left: String,
    /// The amount that was voided. Null unless the grant was voided.
    pub voided: Option<String>,
    /// The minute in which it was voided, as in RFC 3339.
    pub voided_at: Option<String>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum GrantKind {
    #[default]
    Grant,
    Reset,
}
