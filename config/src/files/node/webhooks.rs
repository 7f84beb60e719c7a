//! The receivers of notifications: `alerts` and `usage_webhook`.

use std::collections::BTreeMap;

use crate::credentials::{Credentials, credentials};
use crate::declare::section;
use crate::diagnostic::Expected;
use crate::identity::{SecretSource, secret_source};
use crate::kind::{Kind, Words, any_text, map, text};
use crate::web_url::WebUrl;

section! {
    /// An alert receiver.
    pub struct AlertsFile {
        /// The webhook that receives a POST when alerts fire or resolve.
        url: WebUrl = text(WebUrl::parse).required(),
        /// The payload format: quorumgate's JSON, a Slack message, or the Alertmanager API
        /// (`/api/v2/alerts`).
        form as "format": Option<AlertFormat> = Words(&[
            ("json", AlertFormat::Json),
            ("slack", AlertFormat::Slack),
            ("alertmanager", AlertFormat::Alertmanager),
        ]).optional("`slack` or `alertmanager` for their URLs, otherwise `json`"),
        /// Minimum severity to send.
        at_least as "min_severity": Severity = Words(&[
            ("info", Severity::Info),
            ("warning", Severity::Warning),
            ("critical", Severity::Critical),
        ]).or("warning"),
        /// The secret that signs each payload (Standard Webhooks). At least 32 bytes.
        secret: Option<SecretSource> = secret_source().optional("unsigned"),
        /// PEM file of the CAs that verify the receiver's certificate.
        ca: Option<String> = any_text().optional("the system's CAs"),
        /// Credentials for the receiver.
        credentials: Option<Credentials> = credentials().optional("none"),
        /// Labels to add to every alert. Use the same on every node.
        labels: BTreeMap<String, String> =
            map(parse_label_name, any_text(), 16).or_empty("only `cluster`, with the cluster ID"),
    }
}

impl AlertsFile {
    /// The format that the file names, or else the one that the URL requires.
    pub fn format(&self) -> AlertFormat {
        self.form.unwrap_or_else(|| AlertFormat::required_by(&self.url))
    }
}

section! {
    /// The receiver of usage webhooks.
    pub struct UsageWebhookFile {
        /// The URL that receives a POST when a key reaches a threshold of its quota.
        url: WebUrl = text(WebUrl::parse).required(),
        /// The secret that signs each payload (Standard Webhooks). At least 32 bytes.
        secret: Option<SecretSource> = secret_source().optional("unsigned"),
        /// PEM file of the CAs that verify the receiver's certificate.
        ca: Option<String> = any_text().optional("the system's CAs"),
        /// Credentials for the receiver.
        credentials: Option<Credentials> = credentials().optional("none"),
    }
}

/// A Prometheus label name that is not one of an alert's own.
fn parse_label_name(name: &str) -> Result<String, Expected> {
    let is_valid = name.len() <= 64
        && name.starts_with(|first: char| first.is_ascii_alphabetic())
        && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_');
    if is_valid && !["alertname", "severity", "subject"].contains(&name) {
        return Ok(name.to_owned());
    }
    Err("a label name of letters, digits and `_`, other than alertname, severity and subject".into())
}

/// The payload format of an alert receiver.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AlertFormat {
    /// quorumgate's own format.
    Json,
    /// Slack incoming webhooks, and compatible receivers.
    Slack,
    /// The Prometheus Alertmanager API.
    Alertmanager,
}

impl AlertFormat {
    /// Slack's incoming webhooks and Alertmanager's API reject every other format.
    pub(crate) fn required_by(url: &WebUrl) -> Self {
        if url.host == "hooks.slack.com" && url.path.starts_with("/services/") {
            Self::Slack
        } else if url.path.ends_with("/api/v2/alerts") {
            Self::Alertmanager
        } else {
            Self::Json
        }
    }
}

/// The severity of an alert.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, serde::Serialize, serde::Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Severity {
    /// No action is required.
    Info,
    /// An operator should act today.
    Warning,
    /// Requests are failing, or soon will.
    Critical,
}
