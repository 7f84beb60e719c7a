//! The status of service level objectives.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// One service level objective (SLO) of a route.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct SloStatus {
    /// The name of the route.
    pub route: String,
    /// `availability` or `latency`.
    pub objective: String,
    /// The error budget: the fraction of requests that may miss the objective.
    #[serde(rename = "allowed")]
    pub error_budget: f64,
    /// The threshold of a latency objective.
    pub within_ms: Option<u64>,
    /// Shortest first.
    #[serde(rename = "spans")]
    pub windows: Vec<SloWindow>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct SloWindow {
    /// The length of the window, which ends now.
    pub minutes: u64,
    /// Requests in the window that count towards the objective.
    pub requests: u64,
    /// Requests that missed the objective.
    pub missed: u64,
}

impl SloWindow {
    pub fn missed_fraction(&self) -> f64 {
        self.missed as f64 / self.requests.max(1) as f64
    }
}

/// Formats a fraction as `2.13%`, with four decimals below 1%.
pub fn percent(fraction: f64) -> String {
    let decimals = if fraction < 0.01 { 4 } else { 2 };
    let number = format!("{:.decimals$}", 100.0 * fraction);
    format!("{}%", number.trim_end_matches('0').trim_end_matches('.'))
}
