//! Sizes the demo's load.
//!
//! Nodes, upstream and clients share one machine, which may be busy, and `cargo run` does not optimize them.
//! A load that they cannot serve would measure the CPU instead of the quotas. So the demo divides the limits
//! and the request rates by the same number: by [`LIGHT`], or with `--strict` by the smallest number that one
//! node's measured throughput allows.
//!
//! The throughput of all nodes together would leave no reserve: while one node restarts, the next gets 80 %
//! of an upgrade's load.

use std::time::Duration;

use futures_util::future::join_all;
use gateway_io::say;
use hyper::StatusCode;
use tokio::time::{Instant, timeout_at};

use super::load::{self, Target};
use super::local_cluster::{self, LocalCluster};
use super::workloads::{TenantLoad, WARM_UP};
use crate::command::error::CommandError;

const MEASURE_FOR: Duration = Duration::from_secs(2);
const CONNECTIONS: usize = 12;
/// The load may use a third of the measured throughput. The rest is for lease traffic, elections and
/// restarts.
const HEADROOM: u64 = 3;
/// The divisor of the default load.
pub const LIGHT: u64 = 10;
/// Each of these divides every large limit of the workloads.
const DIVISORS: [u64; 4] = [1, 2, 5, LIGHT];

/// Measures the first node, and returns the number by which to divide the load of `tenants`.
pub async fn divisor(cluster: &LocalCluster, tenants: &[TenantLoad]) -> Result<u64, CommandError> {
    let served_per_s = measure_throughput(cluster).await?;
    let divisor = divisor_for(served_per_s, tenants);
    say!("One node serves {served_per_s} requests per second on this machine.");
    if divisor > 1 {
        say!("Dividing large limits and their request rates by {divisor}. `--release` builds faster nodes.");
    }
    Ok(divisor)
}

/// Measures again after a failed test, and warns if the node has too little reserve for the load of
/// `tenants`.
pub async fn warn_if_too_slow(cluster: &LocalCluster, tenants: &[TenantLoad]) -> Result<(), CommandError> {
    let served_per_s = measure_throughput(cluster).await?;
    let needed_per_s = HEADROOM * tenants.iter().map(|tenant| tenant.offered_per_s).sum::<u64>();
    // A node that serves nothing is broken, not slow.
    if served_per_s > 0 && served_per_s < needed_per_s {
        say!(
            "After the test, one node serves {served_per_s} requests per second, but this load needs \
             {needed_per_s}.\n\
             If other programs use the CPU, stop them and run the demo again."
        );
    }
    Ok(())
}

/// The smallest divisor with which the load fits, or else the largest one.
fn divisor_for(served_per_s: u64, tenants: &[TenantLoad]) -> u64 {
    let offered_per_s =
        |divisor: u64| tenants.iter().map(|tenant| tenant.divided_by(divisor).offered_per_s).sum::<u64>();
    // On a machine where nothing fits, dividing is only worthwhile if it reduces the load.
    let least = offered_per_s(LIGHT);
    let fits = |divisor: &u64| offered_per_s(*divisor) <= least.max(served_per_s / HEADROOM);
    DIVISORS.into_iter().find(fits).unwrap_or(1)
}

async fn measure_throughput(cluster: &LocalCluster) -> Result<u64, CommandError> {
    let authorization = format!("Bearer {}", local_cluster::token(WARM_UP, WARM_UP)?);
    let path = format!("/{WARM_UP}");
    let target = Target::new(cluster.nodes[0].http);
    let until = Instant::now() + MEASURE_FOR;
    let served =
        join_all((0..CONNECTIONS).map(|_| count_served(&target, &path, &authorization, until))).await;
    Ok(served.iter().sum::<u64>() / MEASURE_FOR.as_secs())
}

/// Sends one request after the other. A node that cannot be reached is reported by the load test.
async fn count_served(target: &Target, path: &str, authorization: &str, until: Instant) -> u64 {
    let mut served = 0;
    while let Ok(Ok((status, _))) = timeout_at(until, load::get(target, path, authorization)).await {
        served += u64::from(status == StatusCode::OK);
    }
    served
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::demo::workloads::{CALM, MIXED, SKEW, TINY};

    #[test]
    fn a_slower_machine_gets_a_smaller_load() {
        let divisors =
            [50_000, 1_500, 600, 250, 0].map(|served_per_s| divisor_for(served_per_s, MIXED.tenants));
        assert_eq!(divisors, [1, 2, 5, 10, 10]);
    }

    #[test]
    fn a_load_without_large_limits_is_never_divided() {
        assert_eq!(divisor_for(0, TINY.tenants), 1);
    }

    #[test]
    fn dividing_keeps_each_tenant_above_or_below_its_limit() {
        for tenant in [MIXED.tenants, SKEW.tenants, &CALM].concat() {
            for divided in DIVISORS.map(|divisor| tenant.divided_by(divisor)) {
                assert!(divided.offered_per_s > 0 && divided.limit.tokens > 0, "{divided:?}");
                assert_eq!((divided.is_over(), divided.is_under()), (tenant.is_over(), tenant.is_under()));
            }
        }
    }
}
