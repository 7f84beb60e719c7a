//! `quorumgate explain`: how one request was handled, or the recent failed and rejected requests.

use std::process::ExitCode;

use api::monitoring::{
    EXPLAIN, FAILED_REQUESTS, FailedRequests, MeteredUsage, QuotaCharge, RequestRecord, RequestsQuery,
    SettingEffect,
};
use config::ids::TenantId;
use telemetry::failure_list;

use super::client::AdminArgs;
use super::print::{self, Format};
use super::tenant_id;
use crate::command::error::CommandError;

/// The status that is recorded when the client disconnects before the response.
const CLIENT_CLOSED_REQUEST: u16 = 499;
/// The requests of a list that the text output explains.
const EXPLAINED_MAX: usize = 10;

#[derive(Debug, clap::Args)]
pub struct Explain {
    /// The request ID, from the `x-request-id` response header. Without it, the most recent failed and
    /// rejected requests are explained.
    request: Option<String>,
    /// Explain this tenant's most recent failed and rejected requests instead.
    #[arg(long, value_parser = tenant_id, conflicts_with = "request")]
    tenant: Option<TenantId>,
    #[command(flatten)]
    admin: AdminArgs,
}

impl Explain {
    pub async fn run(self, format: Format) -> Result<ExitCode, CommandError> {
        match self.request {
            Some(request) => self.admin.show(format, &EXPLAIN.call().path(&request), explain).await,
            None => {
                let query = RequestsQuery { tenant: self.tenant, ..RequestsQuery::default() };
                self.admin.show(format, &FAILED_REQUESTS.with_query(&query), explain_recent).await
            }
        }
    }
}

pub(super) fn millis(us: u64) -> String {
    format!("{:.1} ms", us as f64 / 1_000.0)
}

/// `1.5 s`, `12 min 3 s`, `1 h 23 min`, `12 d 5 h`.
fn retry_delay(ms: u64) -> String {
    match ms.div_ceil(1_000) {
        0..60 => format!("{:.1} s", ms as f64 / 1_000.0),
        s @ 60..3_600 => format!("{} min {} s", s / 60, s % 60),
        s @ 3_600..172_800 => format!("{} h {} min", s / 3_600, s % 3_600 / 60),
        s => format!("{} d {} h", s / 86_400, s % 86_400 / 3_600),
    }
}

fn explain_recent(failed: &FailedRequests) -> String {
    let selected = failure_list::merge(failed.requests.clone(), EXPLAINED_MAX);
    let mut parts: Vec<String> =
        selected.iter().map(|record| format!("{}: {}", record.id, explain(record))).collect();
    if parts.is_empty() {
        parts.push("No failed or rejected request was recorded in the last hour.\n".to_owned());
    }
    if failed.requests.len() > EXPLAINED_MAX {
        parts.push(format!("`--output json` lists {} more.\n", failed.requests.len() - EXPLAINED_MAX));
    }
    if !failed.unreachable.is_empty() {
        parts.push(format!("Records of unreachable nodes are missing: {}\n", failed.unreachable.join(", ")));
    }
    parts.join("\n")
}

fn charge_line(QuotaCharge { quota, unit, reserved, used, lost, waived, usage_id }: &QuotaCharge) -> String {
    let lost = if lost == "0" { String::new() } else { format!(", lost {lost} (not billed)") };
    let waived = waived.as_ref().map_or_default(|amount| format!(", of which {amount} waived"));
    let row = usage_id.as_ref().map_or_default(|id| format!(", in usage row {id}"));
    format!("quota {quota}: reserved {reserved} {unit}, charged {used}{lost}{waived}{row}")
}

fn setting_lines(
    SettingEffect { key, value, is_in_node_file, is_cause, effect, .. }: &SettingEffect,
) -> String {
    let label = if *is_cause { "caused by" } else { "affected by" };
    let file = if *is_in_node_file { " (node file)" } else { "" };
    format!("{label} {key}: {value}{file}\n    {effect}")
}

fn usage_line(usage: &MeteredUsage) -> String {
    let MeteredUsage { input_tokens, cached_tokens, output_tokens, .. } = usage;
    let tokens = usage.model.as_ref().map(|model| {
        format!(
            "model {model}, {input_tokens} input tokens ({cached_tokens} cached), {output_tokens} output \
             tokens"
        )
    });
    let cost = usage.cost.as_ref().map(|cost| format!("cost {cost}"));
    let incomplete = (!usage.is_complete).then(|| "no final usage was reported".to_owned());
    [tokens, cost, incomplete].into_iter().flatten().collect::<Vec<_>>().join(", ")
}

fn explain(record: &RequestRecord) -> String {
    let RequestRecord { method, status, node, address, attempts, .. } = record;
    let optional = |prefix: &str, value: &Option<String>| {
        value.as_ref().map_or_default(|value| format!("{prefix}{value}"))
    };

    let path = record.path.as_deref().unwrap_or("request");
    let (outcome, event) = match (record.is_tcp, *status) {
        (true, 200) => ("TCP connection forwarded".to_owned(), "connected"),
        (true, _) => ("TCP connection rejected".to_owned(), "closed"),
        (false, CLIENT_CLOSED_REQUEST) => {
            (format!("{method} {path} answered with {status}"), "client disconnected")
        }
        (false, _) => (format!("{method} {path} answered with {status}"), "response started"),
    };
    let mut lines = vec![
        format!("{outcome} by {node} on {}", print::date(record.ended_ms)),
        format!(
            "from {address}{}{}",
            optional(", tenant ", &record.tenant),
            optional(", client ", &record.client)
        ),
        match record.route.as_ref().zip(record.revision) {
            Some((route, revision)) => {
                format!("route {route}, revision {revision}{}", optional(", operation ", &record.operation))
            }
            None => "no route".to_owned(),
        },
    ];

    if let Some(reason) = &record.reason {
        lines.push(format!("{reason}{}", optional(": ", &record.why)));
    }
    lines.extend(record.settings.iter().map(setting_lines));
    if record.violation != record.why
        && let Some(violation) = &record.violation
    {
        lines.push(format!("violates the contract, which is in report mode: {violation}"));
    }

    for limit in &record.limits {
        lines.push(format!(
            "quota {}: {}, {} left, retry in {}",
            limit.quota,
            limit.limit,
            limit.left,
            retry_delay(limit.retry_after_ms)
        ));
    }
    let shadow = record.shadow_rejections.iter();
    lines.extend(shadow.map(|quota| format!("quota {quota} would have rejected it, but is in shadow mode")));
    lines.extend(record.usage.as_ref().map(usage_line));
    lines.extend(record.charges.iter().map(charge_line));

    if let Some(upstream) = &record.upstream {
        let fallback = if *attempts == 0 { "no endpoint reached" } else { "endpoint unknown" };
        let endpoint = record.endpoint.as_deref().unwrap_or(fallback);
        let waited = millis(record.upstream_us.unwrap_or(0));
        lines.push(format!("upstream {upstream}, {endpoint}, attempts {attempts}, waited {waited}"));
    }

    lines.push(format!("{event} after {}", millis(record.head_us)));
    lines.extend(record.advice.as_ref().map(|advice| format!("what to do: {advice}")));
    lines.join("\n  ") + "\n"
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn the_429s_of_one_tenant_do_not_hide_an_older_failure() {
        let record = |status: u16, ended_ms: u64| -> RequestRecord {
            let record = json!({
                "id": "0", "node": "node-2", "ended_ms": ended_ms, "method": "GET", "address": "10.0.0.1",
                "route": "orders", "revision": 7, "tenant": "acme", "attempts": 0, "status": status,
                "head_us": 120, "limits": [],
            });
            serde_json::from_value(record).expect("a record")
        };
        let mut requests = vec![record(429, 2); 20];
        requests.push(record(502, 1));

        let text = explain_recent(&FailedRequests { requests, unreachable: Vec::new() });

        assert!(text.contains("with 502") && text.contains("lists 11 more"), "{text}");
    }

    #[test]
    fn rate_limited_request_is_explained_with_its_quota_and_advice() {
        let record = json!({
            "id": "0", "node": "node-2", "ended_ms": 1_767_225_600_000_u64, "method": "GET",
            "address": "10.0.0.1", "route": "orders", "revision": 7, "tenant": "acme", "client": null,
            "upstream": null, "endpoint": null, "attempts": 0, "status": 429,
            "reason": "over-quota", "why": "The quota is exhausted.", "head_us": 120, "upstream_us": null,
            "limits": [{"quota": "daily", "limit": "100/d", "left": 0, "retry_after_ms": 4_979_084}],
            "advice": "Raise the limit.",
        });
        let expected = "GET request answered with 429 by node-2 on Thu, 01 Jan 2026 00:00:00 GMT
  from 10.0.0.1, tenant acme
  route orders, revision 7
  over-quota: The quota is exhausted.
  quota daily: 100/d, 0 left, retry in 1 h 23 min
  response started after 0.1 ms
  what to do: Raise the limit.
";
        assert_eq!(explain(&serde_json::from_value(record).expect("a record")), expected);
    }
}
