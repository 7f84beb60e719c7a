//! `/v1/operators`, `/v1/whoami` and `/v1/audit`: role-based access control (RBAC) of the admin API, and its
//! audit trail.

use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::{Deserialize, Serialize};
pub use state::keyring::operators::Role;

use super::{BodyContent, EmptyBody, NoQuery, Operation, schema};

/// The request header in which a caller on the loopback listener names itself for the audit trail.
pub const CALLER_HEADER: &str = "quorumgate-by";

pub const LIST_OPERATORS: Operation<NoQuery, EmptyBody, OperatorList> = Operation::get(
    "listOperators",
    "/v1/operators",
    "List the operators who may use this API remotely.",
    Role::Viewer,
);

pub const ADD_OPERATOR: Operation<NoQuery, AddOperatorRequest, OperatorAdded> = Operation::post(
    "addOperator",
    "/v1/operators",
    "Add an operator. A new token is returned only this once.",
    Role::Owner,
)
.body_content(BodyContent::Operator);

pub const REMOVE_OPERATOR: Operation<NoQuery, EmptyBody, OperatorRemoved> =
    Operation::delete("removeOperator", "/v1/operators/{name}", "Remove an operator.", Role::Owner);

pub const WHOAMI: Operation<NoQuery, EmptyBody, CurrentOperator> = Operation::get(
    "getCurrentOperator",
    "/v1/whoami",
    "Get the caller's name, role and permitted operations.",
    Role::Viewer,
);

pub const LIST_AUDIT_ENTRIES: Operation<NoQuery, EmptyBody, AuditTrail> = Operation::get(
    "listAuditEntries",
    "/v1/audit",
    "List recent change requests, including rejected ones.",
    Role::Viewer,
);

fn role_schema(_: &mut SchemaGenerator) -> Schema {
    json_schema!({"type": "string", "enum": Role::ALL.map(Role::as_str)})
}

#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct AddOperatorRequest {
    /// A unique name, which identifies the operator in the audit trail.
    #[schemars(with = "schema::Name")]
    pub name: String,
    /// A `viewer` reads, `billing` also changes tenant records, grants quota and pauses API keys, a
    /// `provisioner` manages tenants with their credit and API keys, an `operator` also makes other changes,
    /// and an `owner` also manages members and operators.
    #[schemars(schema_with = "role_schema")]
    pub role: Role,
    /// The time until access expires, such as `90d`. Default: it never expires.
    #[schemars(with = "Option<schema::Duration>")]
    pub valid_for: Option<String>,
    /// Restrict changes to the upstreams and routes of this team.
    #[schemars(with = "Option<schema::Name>")]
    pub team: Option<String>,
    /// Authenticate with a client certificate (mTLS) that has this name, instead of a token.
    #[schemars(length(min = 1, max = 253))]
    pub certificate: Option<String>,
    /// Authenticate with OIDC tokens of this issuer, which no route may accept.
    #[schemars(with = "Option<schema::Name>")]
    pub issuer: Option<String>,
    /// The claim that these tokens must have, such as `groups=platform-team`. Default: `sub` equals `name`.
    #[schemars(pattern("^[^=]+=.+$"), length(max = 253))]
    pub claim: Option<String>,
    /// The scopes that a `provisioner` may give to API keys. Default: none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(with = "Vec<schema::Scope>", length(max = 64))]
    pub scopes: Vec<String>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct OperatorAdded {
    /// The name of the operator.
    pub name: String,
    /// The new bearer token. Null if the operator uses a certificate or an issuer.
    pub token: Option<String>,
    /// The certificate name, or the issuer and claim, that the operator authenticates with.
    pub with: Option<String>,
    /// Scopes that no route names.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
    /// Nodes that did not acknowledge the change.
    pub unconfirmed: Vec<String>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct OperatorRemoved {
    /// The name of the operator.
    pub name: String,
    /// Nodes that did not acknowledge the change.
    pub unconfirmed: Vec<String>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct OperatorList {
    /// Sorted by name.
    pub operators: Vec<OperatorInfo>,
}

/// The operator who sent the request.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct CurrentOperator {
    /// The name in the audit trail.
    pub name: String,
    /// The role, which determines the operations that the operator may call.
    #[schemars(schema_with = "role_schema")]
    pub role: Role,
    /// The team to which changes are restricted.
    pub team: Option<String>,
    /// Whether this node is a non-voter, which accepts no changes.
    pub non_voter: bool,
    /// The `operationId` of each operation that the caller may send to this node.
    pub operations: Vec<String>,
}

/// An operator, without the token. Times are in Unix milliseconds.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct OperatorInfo {
    /// The name of the operator.
    pub name: String,
    /// The role, which determines the operations that the operator may call.
    #[schemars(schema_with = "role_schema")]
    pub role: Role,
    /// The team to which changes are restricted.
    pub team: Option<String>,
    /// The certificate name, or the issuer and claim, that the operator authenticates with. Null for a token.
    pub with: Option<String>,
    /// The scopes that a `provisioner` may give to API keys.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub scopes: Vec<String>,
    /// When the operator was added.
    pub made_ms: u64,
    /// When access expires. Null if it never does.
    pub ends_ms: Option<u64>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct AuditTrail {
    /// Whether the node has a quorum. Without one, the list may be out of date.
    pub quorum: bool,
    /// Milliseconds since a majority last confirmed the node's view.
    pub view_age_ms: Option<u64>,
    /// Newest first.
    #[serde(rename = "orders")]
    pub entries: Vec<AuditRecord>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct AuditRecord {
    /// When the request arrived, in Unix milliseconds.
    pub at_ms: u64,
    /// The operator.
    pub by: String,
    /// The method, the path and the body fields that are not secret.
    pub what: String,
    /// Why the request was rejected, if it was.
    pub refused: Option<String>,
}
