//! The gateway's JSON format. See `docs/reference/access-log.md`.

use config::amount::Decimal;
use jiff::Timestamp;
use serde::Deserialize;

use super::{Entry, Format};
use crate::setup::client::ResponseTime;

#[derive(Deserialize)]
struct Line {
    time: String,
    id: Option<String>,
    status: u16,
    reason: Option<String>,
    method: String,
    host: Option<String>,
    path: Option<String>,
    total_us: u64,
    upstream_us: Option<u64>,
    head_us: Option<u64>,
    admitted_us: Option<u64>,
    route: Option<String>,
    tenant: Option<String>,
    client: Option<String>,
    address: Option<String>,
    usage: Option<Attempt>,
    provider_model: Option<String>,
    #[serde(default)]
    failed_models: Vec<Attempt>,
    #[serde(default)]
    billed: Vec<Billed>,
}

#[derive(Deserialize)]
struct Attempt {
    model: Option<String>,
}

#[derive(Deserialize)]
struct Billed {
    quota: String,
    amount: String,
}

pub(super) fn parse(text: &str) -> Option<Entry> {
    let line: Line = serde_json::from_str(&text[text.find('{')?..]).ok()?;
    let ended_ms = line.time.parse::<Timestamp>().ok()?.as_millisecond();
    Some(Entry {
        format: Format::Json,
        arrived_ms: ended_ms - (line.total_us / 1_000).cast_signed(),
        ended_ms,
        response_time: line.response_time(),
        model: line.requested_model(),
        id: line.id,
        method: line.method,
        host: line.host,
        path: line.path,
        tenant: line.tenant,
        client: line.client,
        address: line.address.and_then(|address| address.parse().ok()),
        route: line.route,
        backend: None,
        http_route: None,
        status: line.status,
        reason: line.reason,
        is_admitted: line.admitted_us.is_some() || line.upstream_us.is_some(),
        billed: line
            .billed
            .into_iter()
            .map(|it| (it.quota, Decimal::parse(&it.amount).unwrap_or(Decimal::ZERO)))
            .collect(),
    })
}

impl Line {
    fn response_time(&self) -> Option<ResponseTime> {
        let headers_ms = self.upstream_us? / 1_000;
        let body_us = self.head_us.map_or(0, |head_us| self.total_us.saturating_sub(head_us));
        Some(ResponseTime { total_ms: headers_ms + body_us / 1_000, headers_ms })
    }

    /// The first model that was tried. For a pattern, the provider has usually received the requested name.
    fn requested_model(&self) -> Option<String> {
        let entry = self.failed_models.first().or(self.usage.as_ref())?.model.as_ref()?;
        Some(match (entry.split_once('*'), &self.provider_model) {
            (Some((start, end)), Some(sent)) if sent.starts_with(start) && sent.ends_with(end) => {
                sent.clone()
            }
            _ => entry.replace('*', "any"),
        })
    }
}
