//! Cluster-wide lookup of request records, and the advice that `quorumgate explain` prints.

use std::fmt;

use api::monitoring::{FailedRequests, RequestRecord, RequestsQuery, SettingEffect};
use config::gateway::GatewayConfiguration;
use config::quota::KeyPart;
use config::units::show_duration;
use message::request_id::RequestId;
use serde::{Deserialize, Serialize};
use state::view::View;
use telemetry::failure_list;

use super::Monitor;
use super::fan_out::{FanOutError, MonitorQuery};

/// Records in one response.
const RECORDS_MAX: usize = 50;

/// One node's result of searching for a record.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct RecordLookup {
    record: Option<RequestRecord>,
    /// Records that the node holds.
    #[serde(rename = "held")]
    stored: usize,
    /// Requests that it did not record, for lack of room.
    #[serde(rename = "left_out")]
    skipped: u64,
}

/// No node has a record of the request.
#[derive(Debug)]
pub struct RecordNotFound {
    searched: Vec<(String, Result<RecordLookup, FanOutError>)>,
}

impl fmt::Display for RecordNotFound {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(
            "No record of this request was found. Records are kept for one hour, and sampled under load.",
        )?;
        for (node, result) in &self.searched {
            match result {
                Ok(it) => write!(f, " {node} has {} records and skipped {}.", it.stored, it.skipped)?,
                Err(error) => write!(f, " {node} did not respond: {error}.")?,
            }
        }
        Ok(())
    }
}

impl std::error::Error for RecordNotFound {}

impl Monitor {
    /// Finds the record of a request on any node, and adds advice to it.
    ///
    /// # Errors
    /// If no reachable node has it.
    pub async fn explain(&self, id: u128) -> Result<RequestRecord, RecordNotFound> {
        let local = self.local_request(id);
        let mut searched = if local.record.is_some() {
            vec![(self.node.name.to_string(), Ok(local))]
        } else {
            self.fan_out(&MonitorQuery::Request(id), local).await
        };
        let found = searched.iter_mut().find_map(|(node, result)| {
            let record = result.as_mut().ok()?.record.take()?;
            Some(RequestRecord { node: node.clone(), ..record })
        });
        let mut record = found.ok_or(RecordNotFound { searched })?;
        let view = self.node.replica.view();
        record.settings.extend(issuer_settings(&record, &view));
        record.advice = advice(&record, &view.configuration.clone().unwrap_or_default());
        Ok(record)
    }

    /// The most recent failed and rejected requests of all nodes.
    pub async fn failed_requests(&self, query: RequestsQuery) -> FailedRequests {
        let local = self.local_failed_requests(&query);
        let RequestsQuery { tenant, reason, route, status } = query;
        let peer_query = MonitorQuery::FailedRequests { tenant, reason, route, status };

        let mut by_node = Vec::new();
        let mut unreachable = Vec::new();
        for (node, response) in self.fan_out(&peer_query, local).await {
            match response {
                Ok(records) => by_node.push((node, records)),
                Err(_) => unreachable.push(node),
            }
        }

        let mut requests = merge(by_node);
        let configuration = self.node.replica.view().configuration.clone().unwrap_or_default();
        for record in &mut requests {
            record.advice = advice(record, &configuration);
        }
        FailedRequests { requests, unreachable }
    }

    pub(super) fn local_request(&self, id: u128) -> RecordLookup {
        let (stored, skipped) = self.node.telemetry.record_counts();
        RecordLookup { record: self.node.telemetry.find_request(RequestId(id)), stored, skipped }
    }

    pub(super) fn local_failed_requests(&self, query: &RequestsQuery) -> Vec<RequestRecord> {
        self.node.telemetry.failed_requests(query, RECORDS_MAX)
    }
}

/// Merges the records of several nodes, newest first, and sets their `node`.
pub(super) fn merge(by_node: Vec<(String, Vec<RequestRecord>)>) -> Vec<RequestRecord> {
    let mut all = Vec::new();
    for (node, records) in by_node {
        all.extend(records.into_iter().map(|record| RequestRecord { node: node.clone(), ..record }));
    }
    failure_list::merge(all, RECORDS_MAX)
}

/// What the route's issuers require of the token that they have rejected. Empty if the configuration has
/// changed since.
fn issuer_settings(record: &RequestRecord, view: &View) -> Vec<SettingEffect> {
    let Some(config) = &view.configuration else { return Vec::new() };
    if record.reason.as_deref() != Some("invalid-token") || record.revision != Some(view.revision.0) {
        return Vec::new();
    }
    let route = config.routes.iter().find(|route| Some(route.name.as_str()) == record.route.as_deref());
    let Some(access) = route.and_then(|route| route.access.credentials()) else { return Vec::new() };

    let mut settings = Vec::new();
    for issuer in config.issuers.iter().filter(|it| it.service.is_none() && access.issuers.contains(&it.name))
    {
        let leeway = show_duration(issuer.leeway);
        let mut value =
            format!("issuer: {:?}, audiences: {:?}, leeway: {leeway}", issuer.issuer, issuer.audiences);
        if let Some(lifetime_max) = issuer.lifetime_max {
            value += &format!(", lifetime_max: {}", show_duration(lifetime_max));
        }
        settings.push(SettingEffect {
            key: format!("issuers.{}", issuer.name),
            value: format!("{{{value}}}"),
            is_in_node_file: false,
            is_cause: false,
            effect: "A token of this issuer must match these values.".to_owned(),
            remedy: None,
        });
    }
    settings
}

const OWN_ERROR_ADVICE: &str = "The route responded without calling an upstream. If it comes from a \
    Kubernetes object, `kubectl describe` shows the reason.";

/// The remedies of the settings that caused the failure, or else one for the record's reason,
/// which is the last part of a problem type.
fn advice(record: &RequestRecord, config: &GatewayConfiguration) -> Option<String> {
    let remedies: Vec<&str> =
        record.settings.iter().filter_map(|setting| setting.remedy.as_deref()).collect();
    if !remedies.is_empty() {
        return Some(remedies.join(" "));
    }

    let Some(reason) = record.reason.as_deref() else {
        if record.status < 500 {
            return None;
        }
        let advice = if record.attempts == 0 {
            OWN_ERROR_ADVICE
        } else {
            "The upstream returned this error. Check its log."
        };
        return Some(advice.to_owned());
    };

    let advice = match reason {
        "over-quota" => return Some(quota_advice(record, config, "RATE")),
        "concurrency-exceeded" => return Some(quota_advice(record, config, "NUMBER")),
        "quota-exhausted" => return Some(credit_advice(record, config)),
        "tenant-suspended" => "An operator has suspended the tenant. `quorumgate tenant resume` ends that.",
        "quota-reserved" => {
            "Requests in progress had reserved what is left. The client can retry, or request fewer output \
             tokens."
        }
        "no-endpoints" | "upstream-unreachable" | "upstream-broken" | "upstream-cut" => {
            return Some(format!(
                "Run `quorumgate upstreams` against {} to see each endpoint's health.",
                record.node
            ));
        }
        "upstream-slow" => {
            "If the upstream needs longer, raise its `response_timeout` or the route's `timeout`."
        }
        "model-not-allowed" => "Add the model to the `models` of the tenant's plan, or of the API key.",
        "no-backend" => OWN_ERROR_ADVICE,
        "stale-view" => {
            "The node had no quorum. Run `quorumgate cluster status` to see which nodes are missing."
        }
        "quota-undecided" => {
            "No leader responded in time, and the quota has no local share (`on_quorum_loss`) or has used \
             it up. Check the quorum with `quorumgate cluster status`."
        }
        "too-many-keys" | "overloaded" => {
            "The node was at capacity. Check `limits` in the node configuration."
        }
        "no-route" | "method-not-allowed" => "Test route matching with `quorumgate route explain`.",
        "address-denied" => {
            "Check `ip_restriction`. If the address is a load balancer's, set `trusted_proxies` or \
             `proxy_protocol`."
        }
        "body-too-large" => "To accept larger bodies, raise the route's `body_bytes_max`.",
        "no-token" => "The client must send a credential where the route's `access` expects one.",
        "invalid-token" => {
            "The client needs a new token or API key. This one has expired, or is not valid for the route."
        }
        "client-left" => "The client disconnected. Compare its timeout with the upstream's latency.",
        "insufficient-scope" | "wrong-claim" | "missing-claim" => {
            "The token is valid, but lacks a scope or claim that the route's `access` requires."
        }
        "incomplete-configuration" => {
            "Run `quorumgate cluster status` to see which part of the configuration the node cannot use."
        }
        "provider-down" => {
            "Check the identity provider or auth service. `/readyz` shows the state of each issuer."
        }
        _ => return None,
    };
    Some(advice.to_owned())
}

/// The first quota that rejected the request, and the tenant if that quota counts by tenant.
fn exceeded_quota<'a>(
    record: &'a RequestRecord,
    config: &GatewayConfiguration,
) -> (&'a str, Option<&'a str>) {
    let name = record.limits.first().map(|exhausted| &exhausted.quota).or(record.rejected_by.first());
    let name = name.map_or("", String::as_str);
    let is_per_tenant =
        config.quotas.iter().any(|quota| quota.name.as_str() == name && quota.key.contains(&KeyPart::Tenant));
    let tenant = if is_per_tenant { record.tenant.as_deref() } else { None };
    (name, tenant)
}

/// `placeholder` stands for the new limit.
fn quota_advice(record: &RequestRecord, config: &GatewayConfiguration, placeholder: &str) -> String {
    match exceeded_quota(record, config) {
        (name, Some(tenant)) => {
            format!(
                "Raise this tenant's limit with \
                 `quorumgate tenant set '{tenant}' --limit {name}={placeholder}`."
            )
        }
        (name, None) => format!("Raise the limit of quota \"{name}\" in the gateway configuration."),
    }
}

fn credit_advice(record: &RequestRecord, config: &GatewayConfiguration) -> String {
    let (name, tenant) = exceeded_quota(record, config);
    let tenant = tenant.map_or_default(|tenant| format!(" --tenant '{tenant}'"));
    let raise = quota_advice(record, config, "AMOUNT");
    format!("{raise} Or add credit with `quorumgate quota grant {name}{tenant} AMOUNT --id ID`.")
}
