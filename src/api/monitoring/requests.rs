//! Records of how the gateway handled individual requests.

use std::net::IpAddr;

use config::ids::{RouteName, TenantId};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::QuotaLimit;
use crate::operators::Role;
use crate::{EmptyBody, NoQuery, Operation, schema};

pub const FAILED_REQUESTS: Operation<RequestsQuery, EmptyBody, FailedRequests> = Operation::get(
    "listFailedRequests",
    "/v1/requests",
    "List recent failed and rejected requests on all nodes.",
    Role::Viewer,
);

pub const EXPLAIN: Operation<NoQuery, EmptyBody, RequestRecord> = Operation::get(
    "explainRequest",
    "/v1/requests/{request}",
    "Explain how a request was handled, on whichever node.",
    Role::Viewer,
);

#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct RequestsQuery {
    /// Only requests of this tenant.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Option<schema::Tenant>")]
    pub tenant: Option<TenantId>,
    /// Only requests with this reason, such as `over-quota`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
    /// Only requests on this route.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Option<schema::Name>")]
    pub route: Option<RouteName>,
    /// Only requests with this status, such as `429`, or in this class, such as `5xx`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Option<String>", pattern("^[1-5]([0-9]{2}|xx)$"))]
    pub status: Option<StatusFilter>,
}

impl RequestsQuery {
    /// Whether a request passes every filter.
    pub fn matches(
        &self,
        tenant: Option<&str>,
        route: Option<&str>,
        status: u16,
        reason: Option<&str>,
    ) -> bool {
        self.tenant.as_ref().is_none_or(|wanted| tenant == Some(wanted.as_str()))
            && self.route.as_ref().is_none_or(|wanted| route == Some(wanted.as_str()))
            && self.status.is_none_or(|wanted| wanted.matches(status))
            && self.reason.as_ref().is_none_or(|wanted| reason.unwrap_or_default() == wanted)
    }
}

/// One response status, or a class such as `5xx`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub enum StatusFilter {
    Exact(u16),
    /// The first digit.
    Class(u16),
}

#[derive(Debug, thiserror::Error)]
#[error("{0:?} is not a status. Use a code such as 429, or a class such as 5xx.")]
pub struct InvalidStatusFilter(String);

impl StatusFilter {
    fn matches(self, status: u16) -> bool {
        self == Self::Exact(status) || self == Self::Class(status / 100)
    }
}

impl TryFrom<String> for StatusFilter {
    type Error = InvalidStatusFilter;

    fn try_from(text: String) -> Result<Self, InvalidStatusFilter> {
        let filter = match text.as_bytes() {
            [class @ b'1'..=b'5', b'x', b'x'] => Some(Self::Class(u16::from(class - b'0'))),
            [b'1'..=b'5', _, _] => text.parse().ok().map(Self::Exact),
            _ => None,
        };
        filter.ok_or(InvalidStatusFilter(text))
    }
}

impl From<StatusFilter> for String {
    fn from(filter: StatusFilter) -> Self {
        match filter {
            StatusFilter::Exact(status) => status.to_string(),
            StatusFilter::Class(class) => format!("{class}xx"),
        }
    }
}

/// Recent failed and rejected requests on all nodes.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct FailedRequests {
    /// At most 50, newest first. Each combination of tenant and status gets one entry before any gets a
    /// second.
    pub requests: Vec<RequestRecord>,
    /// Nodes that did not respond.
    #[serde(rename = "silent")]
    pub unreachable: Vec<String>,
}

/// How the gateway handled one request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct RequestRecord {
    /// The value of `x-request-id`.
    pub id: String,
    /// The trace ID.
    #[serde(default)]
    pub trace: String,
    /// The node that handled the request.
    #[serde(default)]
    pub node: String,
    /// When the request completed, in Unix milliseconds.
    pub ended_ms: u64,
    /// The HTTP method, or `TCP`.
    pub method: String,
    /// Whether it is a connection for the TCP routes. Its `status` was not sent: it is 200 if the upstream
    /// accepted the connection, and otherwise that of the rejection.
    #[serde(rename = "tcp", default, skip_serializing_if = "std::ops::Not::not")]
    pub is_tcp: bool,
    /// Without the query, and with `...` in place of possible secrets. It is absent if the request has
    /// succeeded and no setting has affected it, or if the operator belongs to another team than the route.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub path: Option<String>,
    /// The settings that made the gateway reject the request, abort its response or drop a part of it. Causes
    /// come first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub settings: Vec<SettingEffect>,
    /// The client's IP address.
    pub address: IpAddr,
    /// The name of the route. Null if no route matched.
    pub route: Option<String>,
    /// The configuration revision of the route.
    pub revision: Option<u64>,
    /// The `operationId`, on a route with a contract.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub operation: Option<String>,
    /// How the request violates that contract.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub violation: Option<String>,
    /// The caller's tenant, if known.
    pub tenant: Option<String>,
    /// The client of the token, or the name of the API key or client certificate, if known.
    pub client: Option<String>,
    /// The name of the upstream, if one was selected.
    pub upstream: Option<String>,
    /// The upstream endpoint that the request was sent to, if any.
    pub endpoint: Option<String>,
    /// Attempts to send the request upstream.
    pub attempts: u32,
    /// The response status, or 499 if the client disconnected first.
    pub status: u16,
    /// Why the gateway rejected or aborted the request, such as `over-quota`.
    pub reason: Option<String>,
    /// A description of the reason.
    pub why: Option<String>,
    /// The quotas of any kind that rejected the request.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub rejected_by: Vec<String>,
    /// The token buckets that were exhausted.
    pub limits: Vec<ExhaustedQuota>,
    /// The quotas in shadow mode that would have rejected the request.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub shadow_rejections: Vec<String>,
    /// The costs that were settled after the response.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub charges: Vec<QuotaCharge>,
    /// What the response reported, on a route with a meter.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub usage: Option<MeteredUsage>,
    /// Time from arrival to admission.
    pub admitted_us: Option<u64>,
    /// Time spent waiting for the upstream.
    pub upstream_us: Option<u64>,
    /// Time from arrival to the response head.
    pub head_us: u64,
    /// A suggested remedy. The overview has it only for a single tenant.
    #[serde(default)]
    pub advice: Option<String>,
}

/// What one setting did to a request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct SettingEffect {
    /// Such as `upstreams.shop.response_timeout`.
    pub key: String,
    /// The effective value at the time of the request. It may be a default, or inherited.
    pub value: String,
    /// Whether the key belongs to the node file instead of the gateway configuration.
    #[serde(rename = "node_file")]
    pub is_in_node_file: bool,
    /// Whether it made the request fail. Otherwise it may have been harmless.
    #[serde(rename = "cause")]
    pub is_cause: bool,
    /// What the setting did to the request.
    pub effect: String,
    /// What to change to avoid the effect, if there is a suggestion.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub remedy: Option<String>,
}

impl SettingEffect {
    pub fn with_remedy(self, remedy: impl Into<String>) -> Self {
        Self { remedy: Some(remedy.into()), ..self }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ExhaustedQuota {
    /// The name of the quota.
    pub quota: String,
    pub limit: QuotaLimit,
    /// Remaining tokens.
    pub left: u64,
    /// How long the client had to wait before a retry, in milliseconds.
    pub retry_after_ms: u64,
}

/// The usage that the response to a metered request has reported.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct MeteredUsage {
    /// Null for a generic meter, and for endpoints that run no model. The token counts are then 0.
    pub model: Option<String>,
    /// Includes `cached_tokens`.
    pub input_tokens: u64,
    /// Input tokens that were read from the provider's prompt cache.
    pub cached_tokens: u64,
    /// Includes reasoning tokens.
    pub output_tokens: u64,
    /// A decimal string: the price of the tokens, or the value at a generic meter's pointer. Null if the
    /// model has no prices.
    pub cost: Option<String>,
    /// False if the final usage was missing or malformed.
    #[serde(rename = "complete")]
    pub is_complete: bool,
}

/// What one request was charged in one quota. Amounts are decimal strings, in `unit`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct QuotaCharge {
    /// The name of the quota.
    pub quota: String,
    /// `requests`, `tokens`, or a currency such as `USD`.
    pub unit: String,
    /// The amount that was reserved at admission, as a decimal string in `unit`.
    pub reserved: String,
    /// The cost that was settled after the response, as a decimal string in `unit`.
    pub used: String,
    /// The part of the reservation whose real cost is unknown.
    pub lost: String,
    /// The part of `lost` that does not count against the limit. Absent if 0.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub waived: Option<String>,
    /// The `id` of the usage row that has these amounts. Absent for a rate limit.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub usage_id: Option<String>,
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn a_request_must_pass_every_filter() {
        let matches = |filters: Value| {
            let query = RequestsQuery::deserialize(&filters).expect("a valid query");
            assert_eq!(json!(query), filters);
            query.matches(Some("acme"), Some("orders"), 429, Some("over-quota"))
        };
        assert!(matches(json!({})));
        assert!(matches(json!({"status": "4xx"})));
        let all = json!({"tenant": "acme", "route": "orders", "status": "429", "reason": "over-quota"});
        assert!(matches(all.clone()));
        for (name, value) in
            [("tenant", "ac"), ("route", "shop"), ("status", "404"), ("status", "5xx"), ("reason", "")]
        {
            let mut filters = all.clone();
            filters[name] = value.into();
            assert!(!matches(filters), "{name}={value}");
        }
    }

    #[test]
    fn a_status_filter_is_a_code_or_a_class() {
        for text in ["", "4", "42x", "600", "6xx", "4290", "+42", "4é"] {
            assert!(StatusFilter::try_from(text.to_owned()).is_err(), "{text}");
        }
    }
}
