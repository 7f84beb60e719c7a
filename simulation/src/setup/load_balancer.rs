//! The settings of the simulated load balancer. The defaults are those of
//! `docs/guides/behind-a-load-balancer.md`.

use std::ops::RangeInclusive;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BalancerPlan {
    /// Health check paths. Requests go to the nodes that pass the first one that any node passes.
    pub checks: Vec<String>,
    /// Also the timeout of a check.
    pub interval_ms: u64,
    /// A node is removed after this many failed checks in a row.
    pub fall: u64,
    /// A node is used again after this many passed checks in a row.
    pub rise: u64,
    /// How often a request that cannot connect tries the next node.
    pub retries: u64,
}

impl BalancerPlan {
    pub const PATHS: [&str; 4] = ["/readyz/tokens", "/readyz", "/readyz/startup", "/livez"];
    pub const INTERVALS_MS: RangeInclusive<u64> = 100..=300_000;
    pub const COUNT_MAX: u64 = 10;
}

impl Default for BalancerPlan {
    fn default() -> Self {
        let checks = ["/readyz/tokens", "/readyz"].map(str::to_owned).to_vec();
        Self { checks, interval_ms: 1_000, fall: 2, rise: 1, retries: 3 }
    }
}
