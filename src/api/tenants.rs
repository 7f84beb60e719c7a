//! `/v1/tenants`: tenant records, which assign a plan, per-tenant limits or a billing anchor outside the gateway configuration.

use std::collections::BTreeMap;

use bytes::Bytes;
use config::ids::{PlanName, TenantId};
use schemars::{JsonSchema, Schema, SchemaGenerator};
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::Value;

use super::monitoring::QuotaLimit;
use super::operation::YAML;
use super::{EmptyBody, NoQuery, Operation, PageSize, Payload, schema};

pub const LIST_TENANTS: Operation<TenantQuery, EmptyBody, TenantList> =
    Operation::get("listTenants", "/v1/tenants", "List tenant records by ID.");

pub const SET_TENANTS: Operation<NoQuery, TenantsYaml, TenantsSet> =
    Operation::post("setTenants", "/v1/tenants", "Create or replace tenant records.");

pub const GET_TENANT: Operation<NoQuery, EmptyBody, TenantDetails> = Operation::get(
    "getTenant",
    "/v1/tenants/{id}",
    "Get the effective limits of a tenant, with or without a record.",
);

pub const UPDATE_TENANT: Operation<TenantPrecondition, TenantPatch, TenantsSet> = Operation::patch(
    "updateTenant",
    "/v1/tenants/{id}",
    "Change some settings of a tenant atomically, and keep the others. `null` removes a setting.",
);

pub const DELETE_TENANT: Operation<NoQuery, EmptyBody, TenantDeleted> = Operation::delete(
    "deleteTenant",
    "/v1/tenants/{id}",
    "Delete a tenant record, which resets the tenant to the limits of the gateway configuration.",
);

#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct TenantQuery {
    /// Return only the tenants on this plan.
    #[schemars(with = "Option<schema::Name>")]
    pub plan: Option<PlanName>,
    /// Return only IDs that sort after this one.
    #[schemars(with = "Option<schema::Tenant>")]
    pub after: Option<TenantId>,
    /// The maximum number of tenants to return. Default: 1000.
    pub limit: Option<PageSize>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct TenantPrecondition {
    /// Fail with 409 unless the tenant's settings have this `version`.
    pub expected: Option<String>,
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
    /// A date such as `2026-01-31`.
    #[serde(deserialize_with = "present", skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Option<schema::Date>")]
    pub billing_anchor: Option<Option<String>>,
}

impl TenantPatch {
    /// An import of one tenant, with only the settings that get a value.
    pub fn to_import(&self, tenant: &str) -> TenantsYaml {
        let mut values = self.clone();
        values.limits.retain(|_, limit| !limit.is_null());
        TenantsYaml::of_one(tenant, &values)
    }
}

/// Distinguishes `null` from a missing field.
fn present<'de, D: Deserializer<'de>>(field: D) -> Result<Option<Option<String>>, D::Error> {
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
    /// Whether more records follow. Pass the last ID as `after` to get them.
    pub is_more: bool,
}

/// The plan, the limit overrides and the billing anchor of a tenant.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct TenantSettings {
    /// Limits by quota name.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub limits: BTreeMap<String, QuotaLimit>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub plan: Option<String>,
    /// A date such as `2026-01-31`. The tenant's monthly quotas start on that day of each month.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub billing_anchor: Option<String>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct TenantDetails {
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
    /// Milliseconds since a majority last confirmed the node's view.
    pub view_age_ms: Option<u64>,
}

/// YAML with the `tenants` section of a gateway configuration.
#[derive(Clone, Debug)]
pub struct TenantsYaml(pub String);

impl TenantsYaml {
    pub fn of_one(tenant: &str, settings: &impl Serialize) -> Self {
        Self(serde_json::json!({"tenants": {tenant: settings}}).to_string())
    }
}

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
        let description = "Tenants by ID, as in the `tenants` section of the gateway configuration.";
        let object =
            config::schema::object(&["tenants"], [("tenants", config::schema::tenants(), description)]);
        vec![(YAML, Schema::try_from(object).expect("the schema is an object"))]
    }
}

#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct TenantsSet {
    /// The number of records that were written.
    pub set: usize,
    /// Nodes that did not acknowledge the change.
    pub unconfirmed: Vec<String>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct TenantDeleted {
    pub tenant: String,
    /// Nodes that did not acknowledge the change.
    pub unconfirmed: Vec<String>,
}
