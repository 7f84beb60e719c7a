//! The bodies of alert notifications: our JSON format, Slack incoming webhooks, and the Alertmanager API v2.

use std::collections::BTreeMap;

use api::rfc3339;
use config::node::{AlertFormat, AlertsFile, Severity};
use serde::Serialize;

use crate::monitor::evaluator::AlertUpdate;

/// Encodes one message. `dropped` counts earlier alerts that were never delivered.
pub fn encode(settings: &AlertsFile, updates: &[AlertUpdate], dropped: usize) -> String {
    let body = match settings.format() {
        AlertFormat::Json => serde_json::to_string(&JsonMessage {
            alerts: updates.iter().map(|it| json(settings, it)).collect(),
            dropped,
        }),
        AlertFormat::Slack => serde_json::to_string(&slack(settings, updates, dropped)),
        AlertFormat::Alertmanager => {
            serde_json::to_string(&updates.iter().map(|it| alertmanager(settings, it)).collect::<Vec<_>>())
        }
    };
    body.expect("notifications serialize to JSON")
}

/// The receiver's labels. Unless they name the cluster, its ID does.
fn labels(settings: &AlertsFile, update: &AlertUpdate) -> BTreeMap<String, String> {
    let cluster = update.cluster_id.map(|id| ("cluster".to_owned(), format!("{id:032x}")));
    cluster.into_iter().chain(settings.labels.clone()).collect()
}

#[derive(Serialize)]
struct JsonMessage<'a> {
    alerts: Vec<JsonAlert<'a>>,
    dropped: usize,
}

#[derive(Serialize)]
struct JsonAlert<'a> {
    key: &'a str,
    status: &'static str,
    severity: Severity,
    what: &'a str,
    details: &'a [String],
    since_ms: u64,
    ended_ms: Option<u64>,
    labels: BTreeMap<String, String>,
}

fn json<'a>(settings: &AlertsFile, update: &'a AlertUpdate) -> JsonAlert<'a> {
    let AlertUpdate { alert, since, resolved, .. } = update;
    JsonAlert {
        key: &alert.key,
        status: if resolved.is_some() { "resolved" } else { "firing" },
        severity: alert.severity,
        what: &alert.summary,
        details: &alert.details,
        since_ms: since.0,
        ended_ms: resolved.map(|at| at.0),
        labels: labels(settings, update),
    }
}

#[derive(Serialize)]
struct SlackMessage {
    text: String,
}

fn slack(settings: &AlertsFile, updates: &[AlertUpdate], dropped: usize) -> SlackMessage {
    let mut lines = Vec::new();
    for AlertUpdate { alert, resolved, .. } in updates {
        let marker = match (resolved, alert.severity) {
            (Some(_), _) => ":white_check_mark: Resolved:",
            (None, Severity::Critical) => ":red_circle:",
            (None, _) => ":large_yellow_circle:",
        };
        lines.push(format!("{marker} {}", alert.summary));
        if resolved.is_none() {
            lines.extend(alert.details.iter().map(|detail| format!("    {detail}")));
        }
    }

    if dropped > 0 {
        lines.push(format!("{dropped} earlier alerts could not be delivered"));
    }
    let labels = updates.last().map_or_default(|update| labels(settings, update));
    if !labels.is_empty() {
        let pairs: Vec<_> = labels.iter().map(|(name, value)| format!("{name}: {value}")).collect();
        lines.push(pairs.join(", "));
    }

    // Escapes Slack's markup, so that a tenant ID cannot become a link or a mention.
    SlackMessage { text: lines.join("\n").replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;") }
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct AlertmanagerAlert<'a> {
    labels: Labels<'a>,
    annotations: Annotations<'a>,
    starts_at: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    ends_at: Option<String>,
}

#[derive(Serialize)]
struct Labels<'a> {
    alertname: String,
    subject: &'a str,
    severity: Severity,
    #[serde(flatten)]
    others: BTreeMap<String, String>,
}

#[derive(Serialize)]
struct Annotations<'a> {
    summary: &'a str,
    description: String,
}

fn alertmanager<'a>(settings: &AlertsFile, update: &'a AlertUpdate) -> AlertmanagerAlert<'a> {
    let AlertUpdate { alert, since, resolved, .. } = update;
    let (rule, subject) = alert.split_key();
    AlertmanagerAlert {
        labels: Labels {
            alertname: format!("quorumgate-{rule}"),
            subject,
            severity: alert.severity,
            others: labels(settings, update),
        },
        annotations: Annotations { summary: &alert.summary, description: alert.details.join(". ") },
        starts_at: rfc3339(*since),
        ends_at: resolved.map(rfc3339),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};
    use world::UnixMs;

    use super::*;
    use crate::monitor::evaluator::testing::firing;
    use crate::monitor::notify::testing::settings;

    fn body(format: AlertFormat) -> Value {
        let mut update = AlertUpdate { since: UnixMs(1_795_564_800_000), ..firing("upstream/shop") };
        update.alert.severity = Severity::Critical;
        update.cluster_id = Some(7);
        let settings =
            AlertsFile { labels: [("cluster".to_owned(), "prod".to_owned())].into(), ..settings(format) };
        serde_json::from_str(&encode(&settings, &[update], 2)).expect("JSON")
    }

    #[test]
    fn the_cluster_label_defaults_to_the_cluster_id() {
        let update = AlertUpdate { cluster_id: Some(0xab), ..firing("errors") };
        assert_eq!(labels(&settings(AlertFormat::Json), &update)["cluster"], format!("{:0>32}", "ab"));
    }

    #[test]
    fn json_format_has_the_released_fields() {
        let alert = json!({
            "key": "upstream/shop", "status": "firing", "severity": "critical",
            "what": "upstream/shop <fails>", "details": [], "since_ms": 1_795_564_800_000_u64,
            "ended_ms": null, "labels": {"cluster": "prod"}
        });
        assert_eq!(body(AlertFormat::Json), json!({"alerts": [alert], "dropped": 2}));
    }

    #[test]
    fn slack_format_escapes_markup() {
        let text = ":red_circle: upstream/shop &lt;fails&gt;\n2 earlier alerts could not be \
            delivered\ncluster: prod";
        assert_eq!(body(AlertFormat::Slack), json!({ "text": text }));
    }

    #[test]
    fn alertmanager_format_splits_the_key_into_labels() {
        let alert = json!({
            "labels": {
                "alertname": "quorumgate-upstream", "subject": "shop", "severity": "critical",
                "cluster": "prod"
            },
            "annotations": {"summary": "upstream/shop <fails>", "description": ""},
            "startsAt": "2026-11-25T00:00:00Z",
        });
        assert_eq!(body(AlertFormat::Alertmanager), json!([alert]));
    }
}
