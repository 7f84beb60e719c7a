//! `/v1/config` and `/v1/revisions`: show, plan, apply, confirm and roll back the gateway configuration.

use std::collections::BTreeMap;

use bytes::Bytes;
use config::diff::Difference;
use config::gateway::GatewayConfiguration;
use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::{Deserialize, Serialize};
use state::revisions::{RevisionNote, StoredRevision};

use super::contracts::OperationChange;
use super::monitoring::RevisionSummary;
use super::operation::{JSON, YAML};
use super::operators::Role;
use super::{AuditRule, AuditedErrors, BodyContent, Call, EmptyBody, NoQuery, Operation, Payload, schema};

/// The Kubernetes controller's name in the audit trail and the revision history.
pub const CONTROLLER_NAME: &str = "kubernetes-controller";

/// The largest configuration in a request body.
pub const YAML_BYTES_MAX: usize = GatewayConfiguration::JSON_BYTES_MAX;
/// The largest [`ConfigSource`]. Its contracts are JSON within JSON strings.
const SOURCE_BYTES_MAX: usize = YAML_BYTES_MAX + config::contract::Contract::TOTAL_BYTES_MAX * 3 / 2;

pub const GET_CONFIG: Operation<RevisionQuery, EmptyBody, ConfigYaml> = Operation::get(
    "getConfig",
    "/v1/config",
    "Get the gateway configuration as YAML, or as JSON for `Accept: application/json`. The `ETag` is its \
     revision.",
    Role::Viewer,
)
.open_to_controller()
.without_offload();

pub const APPLY_CONFIG: Operation<ChangeOptions, ConfigSource, ChangeResponse> = Operation::post(
    "applyConfig",
    "/v1/config",
    "Replace the gateway configuration. An invalid one changes nothing, and the response lists up to 100 \
     errors.",
    Role::Operator,
)
.with_dry_run()
.open_to_teams()
.open_to_controller()
.overwritten_by_controller()
.body_limit(SOURCE_BYTES_MAX)
.body_content(BodyContent::Configuration)
.audit_errors(AuditedErrors::All);

pub const CONFIRM_CONFIG: Operation<ConfirmQuery, EmptyBody, ConfigConfirmed> = Operation::post(
    "confirmConfig",
    "/v1/config/confirm",
    "Keep the configuration that is on trial.",
    Role::Operator,
)
.open_to_teams();

pub const ROLL_BACK_CONFIG: Operation<RollbackQuery, EmptyBody, ChangeResponse> = Operation::post(
    "rollBackConfig",
    "/v1/config/rollback",
    "Apply an earlier revision again, under a new number.",
    Role::Operator,
)
.with_dry_run()
.overwritten_by_controller();

pub const LIST_REVISIONS: Operation<NoQuery, EmptyBody, RevisionList> = Operation::get(
    "listRevisions",
    "/v1/revisions",
    "List the recent revisions of the gateway configuration.",
    Role::Viewer,
)
.open_to_controller();

pub const ROLLOUT: Operation<NoQuery, EmptyBody, Rollout> = Operation::get(
    "getRollout",
    "/v1/rollout",
    "Get the state that a deployment tool checks. The health listener serves it too, with `metrics: true`.",
    Role::Viewer,
)
.open_to_controller();

pub const REPORT_SOURCE: Operation<NoQuery, SourceReport, Rollout> = Operation::post(
    "reportSource",
    "/v1/rollout/source",
    "Report the files of a deployment tool to this node, for the alert `config-drift`. It changes no \
     replicated state, and is not audited.",
    Role::Operator,
)
.open_to_controller()
.audit(AuditRule::Never);

/// [`APPLY_CONFIG`] as a dry run.
pub fn plan(source: &ConfigSource) -> Call<ConfigPlan> {
    APPLY_CONFIG.with(&ChangeOptions { dry_run: true, ..ChangeOptions::default() }, source).narrow()
}

/// [`APPLY_CONFIG`], never as a dry run.
pub fn apply(source: &ConfigSource, options: ChangeOptions) -> Call<ConfigApplied> {
    APPLY_CONFIG.with(&ChangeOptions { dry_run: false, ..options }, source).narrow()
}

/// [`ROLL_BACK_CONFIG`], never as a dry run.
pub fn roll_back(revision: u64, options: ChangeOptions) -> Call<ConfigApplied> {
    let options = ChangeOptions { dry_run: false, ..options };
    ROLL_BACK_CONFIG.with_query(&RollbackQuery { revision, options }).narrow()
}

/// [`ROLL_BACK_CONFIG`] as a dry run.
pub fn plan_rollback(revision: u64, options: ChangeOptions) -> Call<ConfigPlan> {
    let options = ChangeOptions { dry_run: true, ..options };
    ROLL_BACK_CONFIG.with_query(&RollbackQuery { revision, options }).narrow()
}

#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct RevisionQuery {
    /// The revision to return. Default: the active one.
    #[schemars(range(min = 1, max = u32::MAX))]
    pub revision: Option<u64>,
}

#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct ConfirmQuery {
    /// Confirm only the trial that began with this revision.
    #[schemars(range(min = 1, max = u32::MAX))]
    pub revision: Option<u64>,
}

/// How to roll out a change.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct ChangeOptions {
    /// Fail unless this revision is active.
    #[schemars(range(min = 1, max = u32::MAX))]
    pub expected: Option<u64>,
    /// The reason for the change, shown in the history.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub message: String,
    /// Roll back automatically unless the change is confirmed within this time, such as `2m`.
    #[schemars(with = "Option<schema::Duration>")]
    pub confirm_within: Option<String>,
    /// Serve the change to this percentage of clients until it is confirmed, such as `5%`.
    #[schemars(with = "Option<schema::Percent>")]
    pub canary: Option<String>,
    /// 32 hexadecimal digits that identify the content. `GET /v1/rollout` returns the last one that was
    /// applied. Not allowed for a trial.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(regex(pattern = "^[0-9a-f]{32}$"))]
    pub content_id: Option<String>,
    /// Apply the change even if it breaks the clients of an OpenAPI contract.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub allow_breaking: bool,
    /// Apply the change even if it restarts a used calendar quota, deletes past usage, or removes unspent credit
    /// or revocations.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub allow_data_loss: bool,
    /// If the change adds a secret or a TLS file, also reject it while a member is down. Running members must
    /// always have it.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub require_secrets: bool,
    /// Report what would change, without changing anything.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub dry_run: bool,
    /// Where the server reads [`RollbackQuery::revision`], because serde cannot parse a flattened query.
    #[serde(skip_serializing)]
    #[schemars(skip)]
    pub revision: Option<u64>,
}

#[derive(Clone, Debug, Serialize, JsonSchema)]
pub struct RollbackQuery {
    /// The revision to restore.
    #[schemars(range(min = 1, max = u32::MAX))]
    pub revision: u64,
    #[serde(flatten)]
    pub options: ChangeOptions,
}

/// One node's view of what is deployed.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Rollout {
    /// Whether a majority of the voters has recently confirmed this view.
    pub quorum: bool,
    /// The active revision; 0 before the first.
    pub revision: u64,
    /// The `content_id` of the last change that had one, even if that change was rolled back or replaced.
    pub content_id: Option<String>,
    /// The names of the voters.
    pub voters: Vec<String>,
    /// Whether the last change had no `content_id`.
    pub untracked: bool,
    /// The number of `listeners` in the active revision.
    pub listeners: usize,
    /// The protocol that the cluster uses.
    pub protocol: Option<u16>,
    /// Null unless this node has `admin.controller`.
    pub controller: Option<ControllerState>,
}

/// Whether the Kubernetes controller has called a node in the last 90 s.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum ControllerState {
    Disconnected,
    Connected,
}

/// The files that `apply --watch --report-drift` has last read.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct SourceReport {
    /// The hash that `apply --if-changed` computes. Null if the files are invalid.
    pub content_id: Option<String>,
    /// Seconds until the node forgets this report.
    pub valid_for_s: u16,
}

/// Why the active revision differs from the files of a deployment tool.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum ConfigDrift {
    Invalid,
    NotApplied,
    Overridden,
}

/// A gateway configuration and the YAML that it was parsed from.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ConfigSource {
    /// Includes the contents of its public key files.
    pub document: GatewayConfiguration,
    /// Without it, the configuration is shown as generated YAML.
    pub text: Option<String>,
    /// The documents of its contracts, as JSON. Those that the cluster has may be omitted.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub contracts: Vec<String>,
}

impl ConfigSource {
    /// The media type of this struct as JSON. A node reads any other body as YAML, which includes JSON.
    pub const MEDIA_TYPE: &str = "application/vnd.quorumgate.written+json";
}

impl Payload for ConfigSource {
    fn media_type(&self) -> &'static str {
        Self::MEDIA_TYPE
    }

    fn encode(&self) -> Bytes {
        // A node would not store a longer text, and it could push the request over the size limit.
        let text = self.text.as_ref().filter(|text| text.len() <= RevisionNote::TEXT_BYTES_MAX);
        let sent =
            Self { document: self.document.clone(), text: text.cloned(), contracts: self.contracts.clone() };
        serde_json::to_vec(&sent).expect("a configuration serializes to JSON").into()
    }

    fn decode(body: &[u8]) -> Result<Self, serde_json::Error> {
        config::json::from_utf8(body)
    }

    fn content(_: &mut SchemaGenerator) -> Vec<(&'static str, Schema)> {
        // JSON is valid YAML, and client generators skip an operation that accepts only YAML.
        vec![
            (YAML, yaml_schema()),
            (JSON, json_schema!({"type": "object", "description": "A gateway configuration as JSON."})),
        ]
    }
}

fn yaml_schema() -> Schema {
    json_schema!({
        "type": ["object", "string"],
        "description": "A gateway configuration, as described by `gateway.schema.json`.",
    })
}

/// A revision as YAML.
#[derive(Clone, Debug)]
pub struct ConfigYaml(pub String);

/// A revision in the canonical form in which the cluster stores it.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct CanonicalConfig {
    /// The number of the revision.
    pub revision: u64,
    /// The gateway configuration as canonical JSON.
    #[schemars(with = "serde_json::Map<String, serde_json::Value>")]
    pub document: GatewayConfiguration,
}

impl Payload for ConfigYaml {
    fn media_type(&self) -> &'static str {
        YAML
    }

    fn encode(&self) -> Bytes {
        self.0.clone().into()
    }

    fn decode(body: &[u8]) -> Result<Self, serde_json::Error> {
        String::from_utf8(body.to_vec()).map(Self).map_err(serde::de::Error::custom)
    }

    fn content(generator: &mut SchemaGenerator) -> Vec<(&'static str, Schema)> {
        vec![(YAML, yaml_schema()), (JSON, generator.subschema_for::<CanonicalConfig>())]
    }
}

/// A plan for a dry run, and otherwise the applied change.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(untagged)]
pub enum ChangeResponse {
    #[serde(deserialize_with = "plan_with_changes")]
    #[schemars(with = "ConfigPlan")]
    Plan(ConfigPlan),
    Applied(ConfigApplied),
}

/// Every field has a default, so only the presence of `changes` identifies a plan.
fn plan_with_changes<'de, D: serde::Deserializer<'de>>(deserializer: D) -> Result<ConfigPlan, D::Error> {
    #[derive(Deserialize)]
    struct WithChanges {
        changes: Vec<ConfigChange>,
        #[serde(flatten)]
        rest: ConfigPlan,
    }
    WithChanges::deserialize(deserializer).map(|plan| ConfigPlan { changes: plan.changes, ..plan.rest })
}

/// What a change would do.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct ConfigPlan {
    /// The active revision, with which the configuration was compared.
    pub revision: u64,
    /// Whether the configuration differs from the active one.
    pub changed: bool,
    /// The differences from the active configuration.
    pub changes: Vec<ConfigChange>,
    /// The operations of OpenAPI contracts whose changes can break clients.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub operations: Vec<OperationChange>,
    /// Whether the change needs `allow_data_loss`. The warnings say what would be lost.
    pub loses_data: bool,
    /// Settings and effects of the change that may be unintended.
    pub warnings: Vec<String>,
    /// Up to 20 tenants whose changed limits would have no effect, because a tenant record overrides them.
    pub tenants_with_records: Vec<String>,
    /// The memory that the change leads to.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub memory: Option<MemoryPlan>,
}

/// The estimated memory of the replicated state, and the smallest memory limit of the nodes.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct MemoryPlan {
    /// The size of the state now.
    pub state_bytes: u64,
    /// Its size after the change, once all kept periods have filled for today's tenants and keys.
    pub projected_state_bytes: u64,
    /// The node with the smallest memory limit. Null if no node knows its limit.
    pub node: Option<String>,
    /// The memory that this node then needs while it receives a snapshot.
    pub needed_bytes: Option<u64>,
    /// The limit of this node's container, or else its machine's memory.
    pub limit_bytes: Option<u64>,
}

/// A value that is added, removed or modified.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ConfigChange {
    /// Such as `routes.checkout.timeout`, or `upstreams.shop.endpoints[2]` for a list item without a name.
    pub path: String,
    /// The old value as one line of YAML. Null if the value is added.
    pub before: Option<String>,
    /// The new value. Null if the value is removed.
    pub after: Option<String>,
}

impl From<Difference> for ConfigChange {
    fn from(Difference { path, before, after }: Difference) -> Self {
        Self { path, before, after }
    }
}

/// A change that the cluster has committed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct ConfigApplied {
    /// The revision that is now active.
    pub revision: u64,
    /// False if this configuration was already active.
    pub changed: bool,
    /// During a trial, the revision that an automatic rollback restores.
    pub back_to: Option<u64>,
    /// Whether only a percentage of clients gets the new revision.
    pub canary: bool,
    /// Nodes that did not acknowledge the change.
    pub unconfirmed: Vec<String>,
    /// Nodes that cannot use part of the configuration, each with the reasons.
    pub incomplete: BTreeMap<String, String>,
    /// Settings and effects of the change that may be unintended.
    pub warnings: Vec<String>,
    /// Up to 20 tenants whose changed limits have no effect, because a tenant record overrides them.
    pub tenants_with_records: Vec<String>,
}

impl Default for ConfigApplied {
    fn default() -> Self {
        Self {
            revision: 0,
            changed: true,
            back_to: None,
            canary: false,
            unconfirmed: Vec::new(),
            incomplete: BTreeMap::new(),
            warnings: Vec::new(),
            tenants_with_records: Vec::new(),
        }
    }
}

#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct ConfigConfirmed {
    /// The revision that stays active.
    pub revision: u64,
    /// Nodes that did not acknowledge the change.
    pub unconfirmed: Vec<String>,
}

#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct RevisionList {
    /// The active revision.
    pub revision: u64,
    /// The change that awaits confirmation, if any.
    pub trial: Option<ConfigTrial>,
    /// Whether the node has a quorum. Without one, the list may be out of date.
    pub quorum: bool,
    /// Milliseconds since a majority last confirmed the node's view.
    pub view_age_ms: Option<u64>,
    /// Newest first.
    pub revisions: Vec<RevisionSummary>,
}

impl From<&StoredRevision> for RevisionSummary {
    fn from(stored: &StoredRevision) -> Self {
        let note = stored.note.as_deref();
        Self {
            revision: stored.revision.0,
            at_ms: note.map(|note| note.at.0),
            by: note.map(|note| note.by.clone()),
            message: note.map(|note| note.message.clone()),
        }
    }
}

/// A change that is rolled back unless it is confirmed.
#[derive(Clone, Copy, Debug, Serialize, Deserialize, JsonSchema)]
pub struct ConfigTrial {
    /// The first revision of the trial.
    pub since: u64,
    /// The revision that a rollback restores.
    pub back_to: u64,
    /// The deadline, in Unix milliseconds. Null if the first revision has left the history.
    pub ends_ms: Option<u64>,
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    #[test]
    fn calls_omit_unset_options() {
        let options = ChangeOptions { expected: Some(7), message: "a b+c".to_owned(), ..Default::default() };
        let request = roll_back(3, options).request().expect("a valid target");
        assert_eq!(request.uri(), "/v1/config/rollback?revision=3&expected=7&message=a%20b%2Bc");
    }

    #[test]
    fn a_response_is_a_plan_only_if_it_lists_changes() {
        let decode = |json: &str| ChangeResponse::decode(json.as_bytes()).expect("a valid response");
        let response = decode(r#"{"revision": 2, "changes": []}"#);
        assert_matches!(response, ChangeResponse::Plan(plan) if plan.revision == 2);
        assert_matches!(decode(r#"{"revision": 2}"#), ChangeResponse::Applied(applied) if applied.changed);
    }
}
