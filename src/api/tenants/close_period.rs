//! `/v1/tenants/{id}/close-period`: ends a tenant's billing period now.

use config::ids::QuotaName;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{DryRunQuery, TenantPatch};
use crate::operators::Role;
use crate::{AuditedErrors, Matched, Names, OnLookalike, Operation, schema};

pub const CLOSE_PERIOD: Operation<DryRunQuery, ClosePeriod, PeriodsClosed> = Operation::post(
    "closeTenantPeriod",
    "/v1/tenants/{id}/close-period",
    "End a tenant's billing period now, and start the next one with a usage of 0.",
    Role::Billing,
)
.with_dry_run()
.audit_errors(AuditedErrors::AllWithDetail)
.names(Names::TenantInPath)
.on_lookalike(OnLookalike::Reject);

#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct ClosePeriod {
    /// An idempotency key of up to 256 bytes, such as the ID of the billing system's event. Without it, a
    /// request that equals the tenant's last one changes nothing for an hour.
    #[schemars(length(min = 1, max = 256))]
    pub id: Option<String>,
    /// The quotas whose period ends. Default: all monthly and yearly quotas whose key includes the tenant.
    #[schemars(with = "Vec<schema::Name>")]
    pub quotas: Vec<QuotaName>,
    /// The settings that change with the next period. The closed period keeps the old ones.
    pub set: Option<TenantPatch>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct PeriodsClosed {
    /// The tenant ID.
    pub tenant: String,
    /// True if an earlier request has closed these periods, and this one has changed nothing.
    pub repeated: bool,
    /// The closed period of each quota.
    pub closed: Vec<ClosedQuotaPeriod>,
    /// What the tenant loses, and other effects that may be unintended.
    pub warnings: Vec<String>,
    /// Nodes that did not acknowledge the change.
    pub unconfirmed: Vec<String>,
    /// The names in the request that the cluster knew before.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub matched: Vec<Matched>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct ClosedQuotaPeriod {
    /// The name of the quota.
    pub quota: String,
    /// The name of the period, which selects it in `/v1/usage`.
    pub period: String,
    /// The next whole minute, as in RFC 3339. The period's rows become final shortly after it.
    pub period_end: String,
    /// The `id` of the usage row, if the quota is keyed by tenant alone. A period without requests has no
    /// row.
    pub usage_id: Option<String>,
}
