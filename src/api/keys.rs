//! `/v1/keys`: API keys, and `/v1/cluster/cookie-key`: the key that encrypts login cookies.

use std::collections::{BTreeMap, BTreeSet};

use config::ids::{KeyName, TenantId};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::monitoring::QuotaLimit;
use super::operators::Role;
use super::tenants::{DataLossQuery, present};
use super::{
    AuditRule, AuditedErrors, BodyContent, EmptyBody, Matched, Names, NoQuery, OnLookalike, Operation,
    PageSize, schema,
};

pub const LIST_KEYS: Operation<KeyQuery, EmptyBody, KeyList> =
    Operation::get("listKeys", "/v1/keys", "List API keys by name, without their secrets.", Role::Viewer)
        .names(Names::InQuery);

pub const FIND_KEY: Operation<NoQuery, FindKeyRequest, KeyFound> = Operation::post(
    "findKey",
    "/v1/search/keys",
    "Find an API key by its secret. It changes nothing, and is a `POST` to keep the secret out of the URL.",
    Role::Billing,
)
.secret_fields(&["secret"])
.audit(AuditRule::Never)
.on_non_voters();

pub const CREATE_KEY: Operation<NoQuery, CreateKeyRequest, KeySecret> = Operation::post(
    "createKey",
    "/v1/keys",
    "Create or import an API key. Its secret is returned only this once.",
    Role::Provisioner,
)
.secret_fields(&["key"])
.names(Names::InBody)
.adds_tenants()
.if_misspelled("If the ID is wrong, delete the key and create it again.");

pub const IMPORT_KEYS: Operation<DataLossQuery, KeyImport, KeysImported> = Operation::patch(
    "importKeys",
    "/v1/keys",
    "Add existing API keys by their hashes, either all or none. Keys that the cluster has are skipped.",
    Role::Provisioner,
)
.with_dry_run()
.body_limit(KeyImport::BYTES_MAX)
.body_content(BodyContent::Keys)
.audit_errors(AuditedErrors::All)
.names(Names::Import)
.on_lookalike(OnLookalike::Reject);

pub const UPDATE_KEY: Operation<NoQuery, KeyPatch, KeyChanged> = Operation::patch(
    "updateKey",
    "/v1/keys/{name}",
    "Change the scopes, expiry, limits or models of an API key, or pause it. The secret stays the same. \
     `null` removes the expiry, a limit or the models. The role `billing` can only pause a key.",
    Role::Billing,
)
.audit_errors(AuditedErrors::AllWithDetail)
.names(Names::KeyInPath);

pub const DELETE_KEY: Operation<NoQuery, EmptyBody, KeyChanged> =
    Operation::delete("deleteKey", "/v1/keys/{name}", "Delete an API key.", Role::Provisioner)
        .names(Names::KeyInPath);

pub const ROTATE_KEY: Operation<NoQuery, RotateKeyRequest, KeySecret> = Operation::post(
    "rotateKey",
    "/v1/keys/{name}/rotate",
    "Replace the secret of an API key. The new secret is returned only this once.",
    Role::Provisioner,
)
.names(Names::KeyInPath);

pub const ROTATE_COOKIE_KEY: Operation<NoQuery, RotateCookieKeyRequest, CookieKeyRotated> = Operation::post(
    "rotateCookieKey",
    "/v1/cluster/cookie-key/rotate",
    "Replace the key that encrypts login cookies, which invalidates all sessions.",
    Role::Owner,
);

#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct KeyQuery {
    /// Return only the keys of this tenant.
    #[schemars(with = "Option<schema::Tenant>")]
    pub tenant: Option<TenantId>,
    /// Return only names that start with this text, in either case.
    pub prefix: Option<String>,
    /// Return only names that sort after this one.
    #[schemars(with = "Option<schema::Name>")]
    pub after: Option<KeyName>,
    /// The maximum number of keys to return. Default: 1000.
    pub limit: Option<PageSize>,
}

/// One page of API keys.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct KeyList {
    /// The API keys of this page.
    pub keys: Vec<KeyInfo>,
    /// Whether more keys follow. Pass the last name as `after` to get them.
    pub is_more: bool,
    /// Set on the first page if the tenant is unknown.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
    /// The names in the request that the cluster knew before.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub matched: Vec<Matched>,
}

/// An API key, without its secret. Times are in Unix milliseconds.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct KeyInfo {
    /// The name of the API key.
    pub name: String,
    /// The tenant that the key belongs to, if any.
    pub tenant: Option<String>,
    /// The plan of the tenant.
    pub plan: Option<String>,
    /// The scopes of the key, which routes can require.
    pub scopes: Vec<String>,
    /// When the key was created.
    pub made_ms: u64,
    /// When the key expires. Null if it never does, and 0 if it was revoked.
    pub ends_ms: Option<u64>,
    /// Whether the key's requests are rejected until it is resumed.
    pub paused: bool,
    /// After a rotation, until when the previous secret is still accepted.
    pub replaced_until_ms: Option<u64>,
    /// When the key was last used.
    pub used_ms: Option<u64>,
    /// The key's own limits, by quota name.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub limits: BTreeMap<String, QuotaLimit>,
    /// The models that the key may call. Absent: all that its tenant may call.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub models: Option<Vec<String>>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct FindKeyRequest {
    /// The secret, as a client sends it.
    #[schemars(length(min = 1))]
    pub secret: String,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct KeyFound {
    /// The API key that has the secret.
    pub key: KeyInfo,
    /// True if it is the secret from before the key's last rotation.
    pub is_previous_secret: bool,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct CreateKeyRequest {
    /// Identifies the key in logs, and is the client that quotas charge.
    #[schemars(with = "schema::Name")]
    pub name: String,
    /// The tenant that quotas charge.
    #[schemars(with = "Option<schema::Tenant>")]
    pub tenant: Option<String>,
    /// The scopes that the key grants.
    #[serde(default)]
    #[schemars(with = "Vec<schema::Scope>", length(max = 64))]
    pub scopes: Vec<String>,
    /// The time until the key expires, such as `90d`. Default: it never expires.
    #[schemars(with = "Option<schema::Duration>")]
    pub valid_for: Option<String>,
    /// An existing secret to import from another gateway. Default: a new one is generated.
    #[schemars(pattern("^[!-~]{1,1024}$"))]
    pub key: Option<String>,
    /// Instead of `key`, the SHA-256 of an existing secret, in hexadecimal or base64. Such a request is safe
    /// to repeat.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Option<schema::Sha256>")]
    pub sha256: Option<String>,
    /// Accepts a `key` of fewer than 20 bytes, and changes nothing if the key exists with the same secret,
    /// tenant and scopes.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub migrate: bool,
    /// Create the key even if its secret was revoked, or it would inherit another tenant's usage or credit.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub allow_data_loss: bool,
    /// The key's own limits in quotas that are keyed by client, in the syntax of the gateway configuration.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub limits: BTreeMap<String, Value>,
    /// The models that the key may call. Default: all that its tenant may call.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub models: Option<Vec<String>>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct KeyImport {
    /// Up to 500 API keys.
    #[schemars(length(max = KeyImport::KEYS_MAX))]
    pub keys: Vec<HashedKey>,
}

/// These limits keep the Raft log entry small.
impl KeyImport {
    pub const KEYS_MAX: usize = 500;
    pub const BYTES_MAX: usize = 256 << 10;
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct HashedKey {
    /// Identifies the key in logs, and is the client that quotas charge.
    #[schemars(with = "schema::Name")]
    pub name: String,
    /// The SHA-256 of the secret, in hexadecimal or base64.
    #[schemars(with = "schema::Sha256")]
    pub sha256: String,
    /// The tenant that quotas charge.
    #[schemars(with = "Option<schema::Tenant>")]
    pub tenant: Option<String>,
    /// The scopes that the key grants.
    #[serde(default)]
    #[schemars(with = "Vec<schema::Scope>", length(max = 64))]
    pub scopes: Vec<String>,
    /// When the key expires, in RFC 3339. Default: it never expires.
    #[schemars(with = "Option<schema::Time>")]
    pub expires_at: Option<String>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct KeysImported {
    /// The number of keys that were created, or that a dry run would create.
    pub created: usize,
    /// The number of keys that already existed with the same secret, tenant, scopes and expiry.
    pub unchanged: usize,
    /// Nodes that did not acknowledge the change.
    pub unconfirmed: Vec<String>,
    /// Scopes that no route names.
    pub warnings: Vec<String>,
    /// Set in a dry run.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub room: Option<KeyRoom>,
}

/// What the cluster holds before an import. With it, a client can check that an import in several requests
/// fits as a whole.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct KeyRoom {
    /// The most API keys that the cluster can hold.
    pub capacity: usize,
    /// The number of API keys in the cluster.
    pub used: usize,
    /// For the tenants in the request that have API keys, how many. A tenant can add a key while it has fewer
    /// than the cluster has room for.
    pub used_by_tenant: BTreeMap<String, u64>,
    /// The names in the request that already exist, and so need no room.
    pub existing: BTreeSet<String>,
}

/// The settings to change.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
#[schemars(extend("minProperties" = 1))]
pub struct KeyPatch {
    /// Replaces the scopes that the key grants. `[]` removes all.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Option<Vec<schema::Scope>>", length(max = 64))]
    pub scopes: Option<Vec<String>>,
    /// The time from now until the key expires, such as `90d`.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Option<schema::Duration>")]
    pub valid_for: Option<String>,
    /// Instead of `valid_for`, when the key expires, in RFC 3339. `null`: it never expires.
    #[serde(deserialize_with = "present", skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Option<schema::Time>")]
    pub expires_at: Option<Option<String>>,
    /// `true` rejects the key's requests with 401, and `false` resumes them.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub paused: Option<bool>,
    /// Limits by quota name. Limits for other quotas are kept.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub limits: BTreeMap<String, Value>,
    /// Replaces the models that the key may call.
    #[serde(deserialize_with = "present", skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Option<Vec<String>>")]
    pub models: Option<Option<Vec<String>>>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct RotateKeyRequest {
    /// How long the current secret is still accepted. Default: it expires at once.
    #[schemars(with = "Option<schema::Duration>")]
    pub overlap: Option<String>,
    /// Replace the secret from the last rotation, for example because it was lost. The one before it keeps
    /// its overlap, unless `overlap` is `0s`.
    pub again: bool,
}

/// An API key with its new secret.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct KeySecret {
    /// The name of the API key.
    pub name: String,
    /// The secret. The cluster stores only its hash. Empty if the request had `sha256`.
    pub key: String,
    /// Settings that do not have their full effect, how long the previous secret is still accepted, and when
    /// the new one expires.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
    /// Nodes that did not acknowledge the change.
    pub unconfirmed: Vec<String>,
    /// The names in the request that the cluster knew before.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub matched: Vec<Matched>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct KeyChanged {
    /// The name of the API key.
    pub name: String,
    /// Unspent credit that a deleted key leaves behind, or settings that do not have their full effect.
    pub warnings: Vec<String>,
    /// Nodes that did not acknowledge the change.
    pub unconfirmed: Vec<String>,
    /// True if the key already had these settings.
    pub unchanged: bool,
    /// The names in the request that the cluster knew before.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub matched: Vec<Matched>,
}

#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct RotateCookieKeyRequest {}

#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct CookieKeyRotated {
    /// Nodes that did not acknowledge the change.
    pub unconfirmed: Vec<String>,
}
