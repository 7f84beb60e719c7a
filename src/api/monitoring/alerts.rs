//! Alerts, and the IDs of the rules that raise them.

use std::fmt;

use config::node::Severity;
use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::{Deserialize, Serialize};

use super::variant_named;

/// A condition that needs an operator's attention.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Alert {
    /// The rule and its subject, such as `node-silent/node-3`. Stable for as long as the alert fires.
    pub key: String,
    /// See [`Problem::kind`]. It is not serialized, because events embed an alert beside their own `kind`.
    #[serde(skip)]
    pub kind: String,
    /// How urgent the alert is.
    #[schemars(schema_with = "severity_schema")]
    pub severity: Severity,
    /// One sentence.
    #[serde(rename = "what")]
    pub summary: String,
    /// Context and remedies, one sentence each.
    pub details: Vec<String>,
    /// The value is between the thresholds for resolving and for firing: the alert keeps firing, but does not
    /// start to.
    #[serde(skip)]
    pub is_fading: bool,
}

fn severity_schema(_: &mut SchemaGenerator) -> Schema {
    json_schema!({"type": "string", "enum": ["info", "warning", "critical"]})
}

impl Alert {
    /// `subject` is empty for an alert about the whole cluster.
    pub fn new(rule: AlertRule, subject: &str, severity: Severity, summary: &str) -> Self {
        let key = if subject.is_empty() { rule.to_string() } else { format!("{rule}/{subject}") };
        Self {
            key,
            kind: rule.to_string(),
            severity,
            summary: summary.replace('\n', " "),
            details: Vec::new(),
            is_fading: false,
        }
    }

    pub fn with_detail(mut self, detail: impl Into<String>) -> Self {
        self.details.push(detail.into());
        self
    }

    /// The two parts of the key: the rule's ID and the subject.
    pub fn split_key(&self) -> (&str, &str) {
        self.key.split_once('/').unwrap_or((&self.key, ""))
    }

    /// `None` for a rule that this version does not know.
    pub fn rule(&self) -> Option<AlertRule> {
        variant_named(self.split_key().0)
    }
}

/// The alerts of one kind.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Problem {
    /// A stable name that alerts about different subjects share: the rule, or the `kind` of a component.
    pub kind: String,
    /// The highest severity of its alerts.
    #[schemars(schema_with = "severity_schema")]
    pub severity: Severity,
    /// Most severe first; never empty.
    pub alerts: Vec<Alert>,
}

/// The first part of an alert's key. Receivers route by these IDs, so they never change.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum AlertRule {
    NoQuorum,
    #[serde(rename = "out-of-sync")]
    NodeOutOfSync,
    QuorumMargin,
    SplitBrain,
    ConfigDrift,
    UnsafeConfiguration,
    #[serde(rename = "node-silent")]
    NodeUnreachable,
    #[serde(rename = "node")]
    NodeHealth,
    #[serde(rename = "certificate")]
    CertificateExpiry,
    #[serde(rename = "errors")]
    ErrorRate,
    #[serde(rename = "upstream")]
    UpstreamHealth,
    #[serde(rename = "objective")]
    SloBurnRate,
    Capacity,
    #[serde(rename = "tenant")]
    TenantQuota,
    #[serde(rename = "trial")]
    UnconfirmedRevision,
    CalendarJump,
    CalendarAhead,
    PeriodOpen,
    UsageWebhooks,
    WaivedCosts,
    ClockSkew,
    DiskFailed,
    DiskSlow,
    DiskSpace,
    UnpricedTool,
    ModelCooldown,
    StoredCertificate,
    Acme,
    SnapshotDamaged,
    Memory,
}

impl fmt::Display for AlertRule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.serialize(f)
    }
}
