//! One request of an access log, whatever its format.

use std::net::IpAddr;

use config::amount::Decimal;
use message::rejection::ProblemType;

use crate::setup::client::ResponseTime;

/// A field is `None` if the log does not have it.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Entry {
    pub format: Format,
    /// In Unix milliseconds.
    pub arrived_ms: i64,
    pub ended_ms: i64,
    pub id: Option<String>,
    pub method: String,
    /// With or without a port.
    pub host: Option<String>,
    /// With its query, if that is logged.
    pub path: Option<String>,
    pub model: Option<String>,
    pub tenant: Option<String>,
    pub client: Option<String>,
    pub address: Option<IpAddr>,
    pub route: Option<String>,
    /// The name of the backend in ingress-nginx or HAProxy, such as `default-shop-80`.
    pub backend: Option<String>,
    /// The name of the HTTPRoute in Envoy Gateway, which logs `path` as it has rewritten it.
    pub http_route: Option<String>,
    pub status: u16,
    /// The problem type, if the gateway itself has rejected it.
    pub reason: Option<String>,
    /// Whether it is known to have passed authentication.
    pub is_admitted: bool,
    /// Also `None` if it reached no upstream.
    pub response_time: Option<ResponseTime>,
    /// Each quota with its amount.
    pub billed: Vec<(String, Decimal)>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Format {
    /// The gateway's own.
    #[default]
    Json,
    Combined,
    IngressNginx,
    /// Envoy's text format, or the JSON of Envoy Gateway.
    Envoy,
    Haproxy,
}

impl Entry {
    /// Whether it reached the quotas of a route, or would have without an outage.
    pub fn is_valid(&self) -> bool {
        let has_route = self.route.is_some() || self.format != Format::Json;
        let is_client_error = (400..499).contains(&self.status) && self.status != 429;
        has_route && !self.is_preflight() && (self.is_admitted || !is_client_error)
    }

    /// In the `combined` format, any 4xx may be that of an upstream.
    pub fn may_be_valid(&self) -> bool {
        self.is_valid() || (self.format == Format::Combined && !self.is_preflight())
    }

    pub fn has_problem(&self, problem: ProblemType) -> bool {
        self.reason.as_deref() == Some(problem.slug())
    }

    /// Whether the proxy has responded with 429, and not an upstream.
    pub fn is_over_limit(&self) -> bool {
        self.status == 429 && !self.is_admitted
    }

    /// Whether it shows the state of a calendar quota.
    pub fn shows_usage(&self) -> bool {
        !self.billed.is_empty() || self.has_problem(ProblemType::QuotaExhausted)
    }

    pub fn has_query(&self) -> bool {
        self.path.as_ref().is_some_and(|path| path.contains('?'))
    }

    pub fn is_preflight(&self) -> bool {
        self.method == "OPTIONS" && self.response_time.is_none()
    }

    pub fn has_whole_seconds(&self) -> bool {
        matches!(self.format, Format::Combined | Format::IngressNginx)
    }
}
