//! The demo's workloads: tenants above, at and below their limits, spread evenly and unevenly over the nodes.

use std::time::Duration;

use config::quota::Limit;

use crate::command::echo::TENANT;

const SECOND_NS: u64 = 1_000_000_000;
/// From this many tokens per second, a limit is divided for a lighter load.
const LARGE_LIMIT: u64 = 30;

/// How a tenant's requests are spread over the nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Spread {
    /// Round robin.
    Even,
    /// 90 % to the first node, 5 % each to the two after it.
    Skewed,
    /// All to one node, which changes every [`HOP_MS`].
    Hopping,
    /// Evenly until [`SWINGS_AT`], then [`Spread::Skewed`].
    Swinging,
}

/// Three or five hops must not come close to a multiple of 333 ms, the token interval at 3/s. Otherwise a
/// node that is slightly late for one token would be late for all tokens of the next ten seconds, and even an
/// ideal bucket would give it none.
const HOP_MS: u64 = 170;

/// When the requests of a [`Spread::Swinging`] tenant move to one node.
pub const SWINGS_AT: Duration = Duration::from_secs(4);

impl Spread {
    /// The node for request number `number`, sent `at_ms` after the start.
    pub fn pick(self, number: u64, at_ms: u64, nodes: usize) -> usize {
        let nodes = nodes as u64;
        let picked = match self {
            Self::Even => number % nodes,
            Self::Skewed if number % 10 != 9 || nodes == 1 => 0,
            Self::Skewed => 1 + (number / 10) % (nodes - 1).min(2),
            Self::Hopping => (at_ms / HOP_MS) % nodes,
            Self::Swinging if u128::from(at_ms) < SWINGS_AT.as_millis() => {
                return Self::Even.pick(number, at_ms, nodes as usize);
            }
            Self::Swinging => return Self::Skewed.pick(number, at_ms, nodes as usize),
        };
        usize::try_from(picked).unwrap_or(0)
    }
}

/// One tenant's limit and traffic.
#[derive(Clone, Copy, Debug)]
pub struct TenantLoad {
    pub name: &'static str,
    /// The quota by tenant that `path` charges.
    pub quota: &'static str,
    /// Its limit in that quota.
    pub limit: Limit,
    pub offered_per_s: u64,
    pub spread: Spread,
    pub path: &'static str,
}

impl TenantLoad {
    /// The same tenant with a lighter load. A small limit stays, because its smallness is what it tests. If
    /// its tenant floods the gateway, only the flood is divided.
    pub fn divided_by(self, divisor: u64) -> Self {
        let Limit { tokens, per_ns, burst } = self.limit;
        let offered_per_s = self.offered_per_s / divisor;
        if tokens * SECOND_NS >= LARGE_LIMIT * per_ns {
            Self {
                limit: Limit { tokens: tokens / divisor, per_ns, burst: burst / divisor },
                offered_per_s,
                ..self
            }
        } else if self.offered_per_s >= TIMES_OVER {
            Self { offered_per_s, ..self }
        } else {
            self
        }
    }

    /// Such as `10/s` or `10/s, burst 30`.
    pub fn describe_limit(&self) -> String {
        let rate = Limit { burst: self.limit.tokens, ..self.limit };
        if rate == self.limit { rate.to_string() } else { format!("{rate}, burst {}", self.limit.burst) }
    }

    /// Whether it sends clearly more than its limit.
    pub fn is_over(&self) -> bool {
        self.offered_per_s * self.limit.per_ns * 2 > self.limit.tokens * SECOND_NS * 3
    }

    /// Whether it sends clearly less than its limit. Then every request must succeed on a surviving node.
    pub fn is_under(&self) -> bool {
        self.offered_per_s * self.limit.per_ns * 10 < self.limit.tokens * SECOND_NS * 9
    }
}

const fn per_second(tokens: u64, burst: u64) -> Limit {
    Limit { tokens, per_ns: SECOND_NS, burst }
}

const fn per_minute(tokens: u64) -> Limit {
    Limit { tokens, per_ns: 60 * SECOND_NS, burst: tokens }
}

const fn tenant(tenant: &'static str, limit: Limit, offered_per_s: u64, spread: Spread) -> TenantLoad {
    TenantLoad { name: tenant, quota: QUOTA, limit, offered_per_s, spread, path: "/orders/1" }
}

/// A scenario's load, and what `--strict` requires of it.
#[derive(Clone, Copy, Debug)]
pub struct Workload<'a> {
    pub tenants: &'a [TenantLoad],
    /// The quota's `wait` setting, as written in the gateway configuration.
    pub wait: &'static str,
    /// The minimum utilization of each tenant, in thousandths of what an ideal bucket admits.
    pub floor_per_mille: u64,
    /// Admissions before this are not counted.
    pub counted_from: Duration,
    /// Every node must admit at least one request of each tenant in each period of this length.
    pub each_node_within: Option<Duration>,
}

/// Tenants above, at and below their limits.
pub const MIXED: Workload<'static> = Workload {
    tenants: &[
        tenant("surge", per_second(100, 100), 300, Spread::Even),
        tenant("lopsided", per_second(100, 100), 200, Spread::Skewed),
        tenant("hopper", per_second(60, 60), 90, Spread::Hopping),
        tenant("edge", per_second(50, 250), 50, Spread::Even),
        tenant("calm", per_second(100, 300), 30, Spread::Even),
        tenant("trickle", per_minute(5), 2, Spread::Even),
        TenantLoad {
            quota: MINUTE_QUOTA,
            path: "/reports/1",
            ..tenant("regular", per_minute(300), 2, Spread::Even)
        },
    ],
    wait: ", wait: 2s",
    floor_per_mille: 980,
    counted_from: Duration::ZERO,
    each_node_within: None,
};

/// [`MIXED`] without its busiest tenant, because one node is always restarting and the others carry its
/// traffic.
pub const UPGRADE: Workload<'static> = Workload {
    tenants: MIXED.tenants.split_at(1).1,
    // A node that shuts down leaves some tokens unused until the others lease them.
    floor_per_mille: 970,
    ..MIXED
};

/// Fewer tokens per second than nodes. Requests arrive at 29/s: at 30/s, even an ideal bucket would give all
/// tokens to the same nodes.
pub const TINY: Workload<'static> = Workload {
    tenants: &[
        tenant("in-turn", per_second(3, 3), 29, Spread::Even),
        tenant("hopper", per_second(3, 3), 29, Spread::Hopping),
    ],
    wait: "",
    floor_per_mille: 990,
    counted_from: Duration::ZERO,
    each_node_within: Some(Duration::from_secs(10)),
};

/// Tenants whose requests are spread evenly at first, and then go to one node nine times in ten.
pub const SKEW: Workload<'static> = Workload {
    tenants: &[
        tenant("few", per_second(3, 3), 30, Spread::Swinging),
        tenant("many", per_second(100, 100), 200, Spread::Swinging),
        tenant("within", per_second(100, 100), 90, Spread::Swinging),
    ],
    wait: "",
    floor_per_mille: 980,
    counted_from: SWINGS_AT.saturating_add(Duration::from_secs(2)),
    each_node_within: None,
};

/// Tenants that stay within their limits during an overload.
pub const CALM: [TenantLoad; 3] = [
    tenant("calm", per_second(100, 300), 30, Spread::Even),
    tenant("modest", per_second(50, 50), 25, Spread::Even),
    tenant("wanderer", per_second(30, 30), 10, Spread::Hopping),
];

/// The overloading tenant, at its normal rate.
pub const GREEDY: TenantLoad = tenant("greedy", per_second(1, 1), 1, Spread::Even);
/// During an overload, [`GREEDY`] sends this many times its normal rate.
pub const TIMES_OVER: u64 = 1_000;

/// As many requests as the overload, to a route that requires a scope that no token has.
pub const UNAUTHORIZED: TenantLoad = TenantLoad {
    path: "/locked/1",
    ..tenant("knocker", per_second(1, 1), GREEDY.offered_per_s * TIMES_OVER, Spread::Even)
};

/// The name of the route, quota and tenant with which the demo measures the machine.
pub const WARM_UP: &str = "warm-up";

/// The quota of most tenants.
pub const QUOTA: &str = "per-tenant";
/// The quota of a tenant that stays within a limit per minute. It is separate because waits are counted by
/// quota.
const MINUTE_QUOTA: &str = "per-minute";

/// Every request is also charged to this quota.
pub const CLIENT_QUOTA: &str = "per-client";
/// The limit of [`CLIENT_QUOTA`].
pub const PER_CLIENT: Limit = per_second(500, 500);

/// The demo's gateway configuration. `@UPSTREAM@` stands for the upstream's address. It uses only keys that
/// the previous release accepts, for `--upgrade-from`.
pub fn gateway_configuration(tenants: &[TenantLoad], wait: &str) -> String {
    let tenants: String = tenants
        .iter()
        .map(|tenant| format!("  {}: {{limits: {{{}: {}}}}}\n", tenant.name, tenant.quota, tenant.limit))
        .collect();

    format!(
        "upstreams:
  echo: {{endpoints: [\"http://@UPSTREAM@\"], connect_timeout: 60s, response_timeout: 60s}}
issuers:
  dev:
    issuer: quorumgate-dev
    audiences: [quorumgate]
    keys: [{{kid: dev, algorithm: HS256, secret: {{file: dev.secret}}}}]
quotas:
  {QUOTA}: {{key: tenant, limit: 10/s{wait}}}
  {MINUTE_QUOTA}: {{key: tenant, limit: 60/min{wait}}}
  {CLIENT_QUOTA}: {{key: client, limit: 500/s}}
  per-address: {{key: address, limit: 1000/s}}
  {WARM_UP}: {{key: tenant, limit: 1000000/s}}
tenants:
{tenants}routes:
  - {{name: orders, match: {{path: /orders}}, upstream: echo, access: {{issuers: [dev], \
     scopes: [\"orders:read\"], identity_headers: {{{TENANT}: tenant}}}}, quotas: [{QUOTA}, {CLIENT_QUOTA}]}}
  - {{name: reports, match: {{path: /reports}}, upstream: echo, access: {{issuers: [dev], \
     scopes: [\"reports:read\"], identity_headers: {{{TENANT}: tenant}}}}, \
     quotas: [{MINUTE_QUOTA}, {CLIENT_QUOTA}]}}
  - {{name: locked, match: {{path: /locked}}, upstream: echo, access: {{issuers: [dev], \
     scopes: [\"never:granted\"]}}, quotas: [{QUOTA}, {CLIENT_QUOTA}]}}
  - {{name: open, match: {{path: /open}}, upstream: echo, access: public, quotas: [per-address]}}
  - {{name: {WARM_UP}, match: {{path: /{WARM_UP}}}, upstream: echo, access: {{issuers: [dev], scopes: []}}, \
     quotas: [{WARM_UP}]}}
"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_skewed_tenant_sends_nine_of_ten_to_the_first_node() {
        for nodes in [3, 5] {
            let picks: Vec<usize> = (0..100).map(|number| Spread::Skewed.pick(number, 0, nodes)).collect();
            let count = |node| picks.iter().filter(|picked| **picked == node).count();
            assert_eq!([count(0), count(1), count(2)], [90, 5, 5]);
        }
    }

    #[test]
    fn every_spread_works_on_a_single_node() {
        for spread in [Spread::Even, Spread::Skewed, Spread::Hopping, Spread::Swinging] {
            assert!((0..50).all(|number| spread.pick(number, number * 137, 1) == 0));
        }
    }

    #[test]
    fn two_tenants_are_below_their_limits() {
        let under: Vec<&str> =
            MIXED.tenants.iter().filter(|tenant| tenant.is_under()).map(|tenant| tenant.name).collect();
        assert_eq!(under, ["calm", "regular"]);
    }
}
