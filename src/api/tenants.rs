//! `/v1/tenants`: tenant records, which assign a plan, per-tenant limits or a billing anchor outside the
//! gateway configuration; and suspensions and scheduled changes.

mod change_time;
mod close_period;
mod impact;

use std::collections::BTreeMap;
use std::fmt;

use bytes::Bytes;
use config::ids::{PlanName, QuotaName, TenantId};
use schemars::{JsonSchema, Schema, SchemaGenerator};
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::Value;
use state::tenants::{TenantRecord, TenantUpdate};

pub use self::change_time::{BadChangeTime, ChangeTime};
pub use self::close_period::{CLOSE_PERIOD, ClosePeriod, ClosedQuotaPeriod, PeriodsClosed};
pub use self::impact::{TenantImpact, TenantImpactKind};
use super::monitoring::QuotaLimit;
use super::operation::{JSON, YAML};
use super::operators::Role;
use super::{
    AuditedErrors, BodyContent, EmptyBody, Matched, Names, NoQuery, OnLookalike, Operation, PageSize,
    Payload, schema,
};

/// The largest tenant import in a request body.
const IMPORT_BYTES_MAX: usize = 4 << 20;

pub const LIST_TENANTS: Operation<TenantQuery, EmptyBody, TenantList> =
    Operation::get("listTenants", "/v1/tenants", "List tenant records by ID.", Role::Viewer);

pub const SET_TENANTS: Operation<DataLossQuery, TenantsYaml, TenantsSet> =
    Operation::post("setTenants", "/v1/tenants", "Create or replace tenant records.", Role::Billing)
        .with_dry_run()
        .body_limit(IMPORT_BYTES_MAX)
        .body_content(BodyContent::Tenants)
        .audit_errors(AuditedErrors::All)
        .names(Names::Import)
        .on_lookalike(OnLookalike::Reject);

pub const UPDATE_TENANTS: Operation<TenantsUpdateQuery, TenantPatches, TenantsSet> = Operation::patch(
    "updateTenants",
    "/v1/tenants",
    "Change some settings of many tenants, and keep the others.",
    Role::Billing,
)
.with_dry_run()
.body_limit(IMPORT_BYTES_MAX)
.body_content(BodyContent::Tenants)
.audit_errors(AuditedErrors::AllWithDetail)
.names(Names::Import)
.on_lookalike(OnLookalike::Reject);

pub const GET_TENANT: Operation<NoQuery, EmptyBody, TenantDetails> = Operation::get(
    "getTenant",
    "/v1/tenants/{id}",
    "Get the effective limits of a tenant, with or without a record.",
    Role::Viewer,
)
.names(Names::TenantInPath);

pub const UPDATE_TENANT: Operation<TenantUpdateQuery, TenantPatch, TenantsSet> = Operation::patch(
    "updateTenant",
    "/v1/tenants/{id}",
    "Change some settings of a tenant atomically, and keep the others. `null` removes a setting.",
    Role::Billing,
)
.with_dry_run()
.audit_errors(AuditedErrors::AllWithDetail)
.names(Names::TenantInPath)
.on_lookalike(OnLookalike::Reject)
.adds_tenants()
.if_misspelled("If the ID is wrong, run `quorumgate tenant remove` for it.");

pub const DELETE_TENANT: Operation<DataLossQuery, EmptyBody, TenantDeleted> = Operation::delete(
    "deleteTenant",
    "/v1/tenants/{id}",
    "Delete a tenant record, which resets the tenant to the limits of the gateway configuration.",
    Role::Billing,
)
.with_dry_run()
.audit_errors(AuditedErrors::AllWithDetail)
.names(Names::TenantInPath);

pub const SUSPEND_TENANT: Operation<NoQuery, TenantSuspension, TenantStatusChanged> = Operation::post(
    "suspendTenant",
    "/v1/tenants/{id}/suspend",
    "Reject all requests of a tenant. Its settings, usage and credit are kept.",
    Role::Billing,
)
.audit_errors(AuditedErrors::AllWithDetail)
.names(Names::TenantInPath)
.on_lookalike(OnLookalike::ReportMiss);

pub const RESUME_TENANT: Operation<NoQuery, EmptyBody, TenantStatusChanged> = Operation::post(
    "resumeTenant",
    "/v1/tenants/{id}/resume",
    "Lift the suspension of a tenant.",
    Role::Billing,
)
.audit_errors(AuditedErrors::AllWithDetail)
.names(Names::TenantInPath)
.on_lookalike(OnLookalike::ReportMiss);

pub const UNSCHEDULE_TENANT: Operation<NoQuery, EmptyBody, TenantStatusChanged> = Operation::delete(
    "unscheduleTenant",
    "/v1/tenants/{id}/scheduled",
    "Cancel the scheduled change of a tenant.",
    Role::Billing,
)
.audit_errors(AuditedErrors::AllWithDetail)
.names(Names::TenantInPath);

#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct TenantQuery {
    /// Return only the tenants on this plan. With `statuses`, also those that are scheduled to move to it.
    #[schemars(with = "Option<schema::Name>")]
    pub plan: Option<PlanName>,
    /// Return only IDs that sort after this one.
    #[schemars(with = "Option<schema::Tenant>")]
    pub after: Option<TenantId>,
    /// The maximum number of tenants to return. Default: 1000.
    pub limit: Option<PageSize>,
    /// Also return `statuses`, which can include tenants without a record.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub statuses: bool,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct DryRunQuery {
    /// Report what would change, without changing anything.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub dry_run: bool,
}

#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct DataLossQuery {
    /// Make the change even if it takes away or revives something that it does not name. Otherwise it gets 409.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub allow_data_loss: bool,
    /// Report what would change, without changing anything.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub dry_run: bool,
}

#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct TenantsUpdateQuery {
    /// Replace each tenant's whole record. Omitting a setting that the tenant has gets 409.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub replace: bool,
    /// With `replace`, remove the settings that a patch omits.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub allow_data_loss: bool,
    /// Report what would change, without changing anything.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub dry_run: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct TenantUpdateQuery {
    /// Fail with 409 unless the tenant's settings have this `version`.
    pub expected: Option<String>,
    /// Schedule the change for `period-end`, or for a time such as `2026-02-01T00:00:00Z`. It is merged
    /// into a change that is scheduled for the same time. With another time, it must name all settings of that
    /// change.
    #[schemars(with = "Option<schema::ChangeTime>")]
    pub at: Option<String>,
    /// The quota whose period `period-end` refers to. Default: a monthly or yearly quota, or else the one
    /// with the longest period.
    #[schemars(with = "Option<schema::Name>")]
    pub period_of: Option<QuotaName>,
    /// Report what would change, without changing anything.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub dry_run: bool,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct TenantPatches {
    /// The settings to change, by tenant ID.
    #[schemars(transform = allow_empty_patches)]
    pub tenants: BTreeMap<String, TenantPatch>,
}

/// With `replace=true`, an empty patch removes all settings of its tenant.
fn allow_empty_patches(map: &mut Schema) {
    if let Some(Value::Object(patch)) = map.get_mut("additionalProperties") {
        patch.remove("minProperties");
    }
}

impl TenantPatches {
    pub fn of_one(tenant: &str, patch: TenantPatch) -> Self {
        Self { tenants: [(tenant.to_owned(), patch)].into() }
    }

    /// An import with only the settings that get a value.
    pub fn to_import(&self) -> TenantsYaml {
        let mut values = self.clone();
        values.tenants.values_mut().for_each(|patch| patch.limits.retain(|_, limit| !limit.is_null()));
        TenantsYaml(serde_json::json!(values).to_string())
    }
}

/// The settings to change.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
#[schemars(extend("minProperties" = 1))]
pub struct TenantPatch {
    /// A plan from the gateway configuration.
    #[serde(deserialize_with = "present", skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Option<schema::Name>")]
    pub plan: Option<Option<String>>,
    /// Limits by quota name, in the syntax of the gateway configuration. Limits for other quotas are kept.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub limits: BTreeMap<String, Value>,
    /// A date such as `2026-01-31`, or a time such as `2026-01-31T14:30Z`.
    #[serde(deserialize_with = "present", skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Option<schema::Anchor>")]
    pub billing_anchor: Option<Option<String>>,
}

impl From<&TenantUpdate> for TenantPatch {
    fn from(update: &TenantUpdate) -> Self {
        let setting =
            |value: Option<String>, is_removed: bool| value.map(Some).or(is_removed.then_some(None));
        let removed = update.removed_limits.iter().map(|quota| (quota.to_string(), Value::Null));
        let set = update.set.all_limits().map(|(quota, limit)| (quota.to_string(), limit.to_json()));
        let anchor = update.set.billing_anchor.map(|anchor| anchor.to_string());
        Self {
            plan: setting(update.set.plan.as_ref().map(ToString::to_string), update.removes_plan),
            limits: removed.chain(set).collect(),
            billing_anchor: setting(anchor, update.removes_billing_anchor),
        }
    }
}

/// Such as `plan free, no own limit for monthly`.
impl fmt::Display for TenantPatch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let settings = [("plan", &self.plan), ("billing anchor", &self.billing_anchor)];
        let settings = settings.into_iter().filter_map(|(name, setting)| match setting.as_ref()? {
            Some(value) => Some(format!("{name} {value}")),
            None => Some(format!("no {name}")),
        });
        let limits = self.limits.iter().map(|(quota, limit)| match QuotaLimit::deserialize(limit) {
            Ok(limit) => format!("{quota}={limit}"),
            Err(_) if limit.is_null() => format!("no own limit for {quota}"),
            Err(_) => format!("{quota}={limit}"),
        });
        f.write_str(&settings.chain(limits).collect::<Vec<_>>().join(", "))
    }
}

/// Distinguishes `null` from a missing field.
pub(crate) fn present<'de, D: Deserializer<'de>, T: Deserialize<'de>>(
    field: D,
) -> Result<Option<Option<T>>, D::Error> {
    Option::deserialize(field).map(Some)
}

/// One page of tenant records.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct TenantList {
    /// Records by tenant ID.
    pub tenants: BTreeMap<String, TenantSettings>,
    /// The number of records in the cluster, regardless of the filter.
    pub count: usize,
    /// The most records that the cluster can hold.
    pub capacity: usize,
    /// Whether more tenants follow. Pass the highest ID in `tenants` and `statuses` as `after` to get them.
    pub is_more: bool,
    /// If requested: the tenants that are suspended, or have a scheduled change or ignored limits.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub statuses: BTreeMap<String, TenantStatus>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct TenantStatus {
    /// Set while the tenant's requests are rejected.
    pub suspended: Option<TenantSuspension>,
    /// The change of the tenant's settings that is scheduled, if there is one.
    pub scheduled: Option<ScheduledTenantChange>,
    /// The limits in the record whose quota was removed or no longer accepts them. They apply again after a
    /// rollback.
    pub ignored_limits: BTreeMap<String, QuotaLimit>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct TenantSuspension {
    /// One line of up to 256 bytes, which the tenant's clients see. If omitted, a suspended tenant keeps its
    /// reason.
    pub reason: Option<String>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct ScheduledTenantChange {
    /// When it is applied, in RFC 3339.
    pub at: String,
    /// If set, `at` follows the end of the tenant's current period in this quota.
    pub period_of: Option<String>,
    pub change: TenantPatch,
}

impl fmt::Display for ScheduledTenantChange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} at {}", self.change, self.at)
    }
}

/// The plan, the limit overrides and the billing anchor of a tenant.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct TenantSettings {
    /// Limits by quota name.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub limits: BTreeMap<String, QuotaLimit>,
    /// The name of the tenant's plan, if it has one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub plan: Option<String>,
    /// A date or time at which one of the tenant's months or years starts.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub billing_anchor: Option<String>,
}

impl From<&TenantRecord> for TenantSettings {
    fn from(record: &TenantRecord) -> Self {
        Self {
            plan: record.plan.as_ref().map(ToString::to_string),
            limits: record.all_limits().map(|(quota, limit)| (quota.to_string(), limit.into())).collect(),
            billing_anchor: record.billing_anchor.map(|anchor| anchor.to_string()),
        }
    }
}

#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct TenantDetails {
    /// The tenant ID.
    pub tenant: String,
    /// Identifies the tenant's own settings. Pass it as `expected` to update them only if they are unchanged.
    pub version: String,
    /// The tenant's record, which takes precedence over `configured`.
    pub record: Option<TenantSettings>,
    /// The tenant's entry in the gateway configuration.
    pub configured: Option<TenantSettings>,
    /// The effective limit for each quota that is keyed by tenant.
    #[serde(rename = "in_force")]
    pub effective: BTreeMap<String, QuotaLimit>,
    #[serde(flatten)]
    pub status: TenantStatus,
    /// Milliseconds since a majority last confirmed the node's view.
    pub view_age_ms: Option<u64>,
    /// Set if the tenant is unknown.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
    /// The names in the request that the cluster knew before.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub matched: Vec<Matched>,
}

/// YAML with the `tenants` section of a gateway configuration.
#[derive(Clone, Debug)]
pub struct TenantsYaml(pub String);

impl Payload for TenantsYaml {
    fn media_type(&self) -> &'static str {
        YAML
    }

    fn encode(&self) -> Bytes {
        self.0.clone().into()
    }

    fn decode(body: &[u8]) -> Result<Self, serde_json::Error> {
        String::from_utf8(body.to_vec()).map(Self).map_err(serde::de::Error::custom)
    }

    fn content(_: &mut SchemaGenerator) -> Vec<(&'static str, Schema)> {
        let description = "Tenants by ID, as in the `tenants` section of the gateway configuration. `null` \
                           removes a limit or the billing anchor.";
        let object =
            config::schema::object(&["tenants"], [("tenants", config::schema::tenants(), description)]);
        let schema =
            Schema::try_from(config::schema::with_extensions(object)).expect("the schema is an object");
        // JSON is valid YAML, and client generators skip an operation that accepts only YAML.
        vec![(YAML, schema.clone()), (JSON, schema)]
    }
}

#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct TenantsSet {
    /// The number of records that were written. 0 for a dry run and for a scheduled change.
    pub set: usize,
    /// The number of tenants whose settings differ after the change.
    pub changed: usize,
    /// The change that this request schedules.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub scheduled: Option<ScheduledTenantChange>,
    /// What tenants lose by the change, and other effects that may be unintended.
    pub warnings: Vec<String>,
    /// The warnings about settings and usage, for programs.
    pub impacts: Vec<TenantImpact>,
    /// Nodes that did not acknowledge the change.
    pub unconfirmed: Vec<String>,
    /// The names in the request that the cluster knew before.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub matched: Vec<Matched>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct TenantDeleted {
    /// The tenant ID.
    pub tenant: String,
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
pub struct TenantStatusChanged {
    /// The tenant ID.
    pub tenant: String,
    /// True if the tenant already had this status.
    pub unchanged: bool,
    /// True if the tenant is unknown, and differs from a known one only in case or invisible characters.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub missed: bool,
    /// Signs that the request may not have the intended effect.
    pub warnings: Vec<String>,
    /// Nodes that did not acknowledge the change.
    pub unconfirmed: Vec<String>,
    /// The names in the request that the cluster knew before.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub matched: Vec<Matched>,
}
