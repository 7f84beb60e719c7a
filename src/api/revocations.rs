//! `/v1/revocations`: revocation of tokens, API keys and client certificates before they expire.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::operators::Role;
use super::{AuditedErrors, BodyContent, EmptyBody, Matched, Names, NoQuery, OnLookalike, Operation, schema};

pub const LIST_REVOCATIONS: Operation<NoQuery, EmptyBody, RevocationList> = Operation::get(
    "listRevocations",
    "/v1/revocations",
    "List the revocations that the cluster retains.",
    Role::Viewer,
);

pub const REVOKE: Operation<NoQuery, RevokeRequest, RevokeResponse> = Operation::post(
    "revoke",
    "/v1/revocations",
    "Revoke the tokens of a tenant, a subject or an issuer, one token by its ID, or an API key by its \
     secret.",
    Role::Operator,
)
.body_content(BodyContent::Revocation)
.secret_fields(&["token", "secret"])
.names(Names::InBody)
.on_lookalike(OnLookalike::ReportMiss)
.audit_errors(AuditedErrors::All);

#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
#[schemars(extend("minProperties" = 1))]
pub struct RevokeRequest {
    /// Revoke only tokens of this issuer. On its own, revokes all of them.
    #[schemars(with = "Option<schema::Name>")]
    pub issuer: Option<String>,
    /// Revoke the tokens, API keys and client certificates of this tenant.
    #[schemars(with = "Option<schema::Tenant>")]
    pub tenant: Option<String>,
    /// Revoke tokens with this `sub`, and client certificates with this name.
    #[schemars(length(min = 1, max = RevokeRequest::ID_BYTES_MAX))]
    pub subject: Option<String>,
    /// Revoke the token with this `jti`. A whole JWT stands for its `jti`, and the secret of an API key is
    /// treated as `secret`.
    #[schemars(length(min = 1, max = RevokeRequest::ID_BYTES_MAX))]
    pub token: Option<String>,
    /// Revoke the API key that has this secret. A secret from before the key's last rotation is revoked
    /// alone. It is never recorded.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1))]
    pub secret: Option<String>,
    /// Revoke only tokens issued up to this time. Default: now, plus the issuer's leeway.
    #[schemars(extend("format" = "date-time"))]
    pub issued_until: Option<String>,
    /// How long to retain the revocation. Default: the longest lifetime that the issuers allow.
    #[schemars(with = "Option<schema::Duration>")]
    pub keep: Option<String>,
    /// Remove the revocation instead.
    pub undo: bool,
}

impl RevokeRequest {
    /// The longest `subject` or `token`.
    pub const ID_BYTES_MAX: usize = 1_024;
}

#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct RevokeResponse {
    /// The time of the revocation according to the voters' clocks, in Unix milliseconds.
    pub at_ms: Option<u64>,
    /// Issuers with a `service`. Their approvals have no issue time, so the revocation also rejects the
    /// caller's new credentials until it is undone.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub blocked_issuers: Vec<String>,
    /// Routes on which an unconfirmed node may still accept the tokens, because of `quorum_loss` or
    /// `serve_stale_for`.
    pub still_accepted: Vec<StaleRoute>,
    /// The nodes that may still accept them.
    pub stale_nodes: Vec<StaleNode>,
    /// Nodes that did not acknowledge the change.
    pub unconfirmed: Vec<String>,
    /// The names of up to 100 API keys that this request has revoked.
    pub revoked_keys: Vec<String>,
    /// The number of API keys that this request has revoked.
    pub revoked_key_count: usize,
    /// True if the secret was already revoked, or if there was no revocation to undo.
    pub unchanged: bool,
    /// True if the request was applied, but has probably missed its target, as `Acme` misses the tenant `acme`.
    /// The warnings say why.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub missed: bool,
    /// Signs that the request may not have the intended effect, such as an unknown tenant.
    pub warnings: Vec<String>,
    /// The names in the request that the cluster knew before.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub matched: Vec<Matched>,
}

#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct StaleNode {
    /// The name of the node.
    pub node: String,
    /// Until when at most, in Unix milliseconds.
    pub until_ms: u64,
    /// It is a non-voter that has left the cluster. It serves only if it was cut off, and has not stopped.
    pub removed: bool,
}

impl StaleNode {
    /// `credential` is a phrase such as `the key`.
    pub fn warning(&self, credential: &str) -> String {
        let Self { node, until_ms, removed } = self;
        let subject = if *removed {
            format!("{node} has left the cluster. If it still runs, it")
        } else {
            node.clone()
        };
        let until = crate::timestamp::rfc3339(world::UnixMs(until_ms.div_ceil(1000).saturating_mul(1000)));
        format!(
            "{subject} may accept {credential} until {until}, because it fails open. To end that sooner, \
             stop it or let it reconnect."
        )
    }
}

#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct StaleRoute {
    /// The name of the route.
    pub route: String,
    /// Until when the tokens may be accepted, in Unix milliseconds.
    pub until_ms: u64,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct RevocationList {
    /// The revocations that the cluster retains.
    pub revocations: Vec<RevocationInfo>,
}

#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct RevocationInfo {
    /// The issuer's current or last name, or its `iss` if another issuer has taken that name. Null if the
    /// revocation applies to every issuer.
    pub issuer: Option<String>,
    /// Which tokens are revoked: all, those of a tenant or a subject, or a single token.
    pub kind: RevocationKind,
    /// The tenant, subject or token ID. Null for the kind `all`. A secret is shown as `(redacted)`.
    pub of: Option<String>,
    /// Tokens issued up to this time are revoked, in Unix milliseconds. Null if the issue time does not
    /// matter.
    pub issued_until_ms: Option<u64>,
    /// Until when the revocation is retained, in Unix milliseconds.
    pub kept_until_ms: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum RevocationKind {
    All,
    Tenant,
    Subject,
    Token,
}
