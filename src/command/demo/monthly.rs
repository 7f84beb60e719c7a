//! The monthly scenario: a customer exhausts a monthly quota, the leader is killed, the plan is upgraded, and
//! the bill is compared with what the clients counted.

use std::path::Path;

use api::ProblemDetails;
use api::tenants::{DataLossQuery, SET_TENANTS, TenantsYaml};
use api::usage::{LIST_USAGE, UsageQuery, UsageRow};
use futures_util::future::try_join_all;
use gateway_io::say;
use http::StatusCode;
use tokio::time::{Instant, sleep, timeout_at};

use super::checks::Checks;
use super::error::DemoError;
use super::load::{self, Target};
use super::load_test::wait_for_leader;
use super::local_cluster::{self, Condition, LocalCluster, POLL_INTERVAL, STEP_TIMEOUT, retry};
use crate::command::client;
use crate::command::error::CommandError;

pub const TENANT: &str = "acme";
const FREE_LIMIT: u64 = 1_000;
const GOLD_LIMIT: u64 = 2_500;
/// A crash may cost each key one draw, 1/4096 of the limit.
const LOST_MAX: u64 = GOLD_LIMIT.div_ceil(4096);
const CLIENTS_PER_NODE: usize = 4;

/// The tenant's month starts today, so that it cannot end during the demo.
fn tenant(plan: &str, anchor: &str) -> String {
    format!("tenants: {{{TENANT}: {{plan: {plan}, billing_anchor: {anchor}}}}}\n")
}

/// - `today`: a date in UTC, such as `2026-01-31`.
pub fn gateway_configuration(today: &str) -> String {
    format!(
        "upstreams:
  echo: {{endpoints: [\"http://@UPSTREAM@\"], connect_timeout: 60s, response_timeout: 60s}}
issuers:
  dev: {{issuer: quorumgate-dev, audiences: [quorumgate], keys: [{{kid: dev, algorithm: HS256, secret: \
     {{file: dev.secret}}}}]}}
quotas:
  monthly: {{key: tenant, limit: 0, period: month}}
plans:
  free: {{limits: {{monthly: {FREE_LIMIT}}}}}
  gold: {{limits: {{monthly: {GOLD_LIMIT}}}}}
{}routes:
  - {{name: orders, match: {{path: /orders}}, upstream: echo, access: {{issuers: [dev]}}, quotas: [monthly]}}
",
        tenant("free", today)
    )
}

/// What the clients counted in each step, and what the cluster bills.
#[derive(Debug)]
struct MonthlyVerdict {
    served_on_free: u64,
    /// What stalled nodes had lost before the kill.
    lost_on_free: u64,
    served_after_kill: u64,
    served_on_gold: u64,
    usage: UsageRow,
}

impl MonthlyVerdict {
    /// A node that stalls for long loses its draw as if it had crashed, so only `--strict` bounds what is
    /// lost.
    fn checks(&self, is_strict: bool) -> Checks {
        let &Self { served_on_free, lost_on_free, served_after_kill, served_on_gold, .. } = self;
        let served = served_on_free + served_after_kill + served_on_gold;
        let lost = lost_units(&self.usage);
        let used = &self.usage.used;

        let mut checks = Checks::default();
        let stalls =
            if lost_on_free > 0 { format!(", {lost_on_free} lost by stalled nodes") } else { String::new() };
        checks.require(
            served_on_free > 0 && served_on_free + lost_on_free == FREE_LIMIT,
            format!("plan free: served {served_on_free} of {FREE_LIMIT}{stalls}"),
        );
        checks.require(served_after_kill == 0, format!("leader killed: served {served_after_kill} more"));
        checks.require(
            served_on_gold > 0 && served + lost == GOLD_LIMIT,
            format!("plan gold: served {served} of {GOLD_LIMIT}, {lost} lost in the crash"),
        );
        checks.require(*used == served.to_string(), format!("billed {used}, clients counted {served}"));
        if is_strict {
            checks.require(
                lost_on_free == 0 && lost <= LOST_MAX,
                format!("only the crash lost requests, and at most {LOST_MAX}"),
            );
        }
        checks
    }
}

fn lost_units(usage: &UsageRow) -> u64 {
    usage.lost.parse().unwrap_or(0)
}

/// - `program`: restarts the killed node.
///
/// # Errors
/// If a step does not finish in time, or a request gets an unexpected response.
pub async fn run(
    cluster: &mut LocalCluster,
    program: &Path,
    today: &str,
    is_strict: bool,
) -> Result<Checks, CommandError> {
    say!("Sending requests of the tenant {TENANT} to all nodes, until its monthly quota is exhausted …");
    let served_on_free = exhaust(cluster).await?;
    // A crash loses what the node has not reported yet. That is bounded too, but would make the result vary.
    let lost_on_free = lost_units(&reported_usage(cluster, served_on_free).await?);

    let leader = wait_for_leader(cluster).await?;
    say!("Killing {}, the leader, with SIGKILL", cluster.nodes[leader].name);
    cluster.kill(leader);
    let successor = wait_for_leader(cluster).await?;
    say!("{} is the new leader", cluster.nodes[successor].name);
    let served_after_kill = exhaust(cluster).await?;
    cluster.spawn(leader, program)?;
    cluster.wait_for(Condition::Ready).await?;

    say!("{} has restarted. Upgrading {TENANT} to the plan gold …", cluster.nodes[leader].name);
    let upgrade = SET_TENANTS.with(&DataLossQuery::default(), &TenantsYaml(tenant("gold", today)));
    retry(|| client::send(cluster.nodes[successor].admin, &upgrade, STEP_TIMEOUT)).await?;
    let served_on_gold = exhaust(cluster).await?;
    let usage = reported_usage(cluster, served_on_free + served_after_kill + served_on_gold).await?;
    Ok(MonthlyVerdict { served_on_free, lost_on_free, served_after_kill, served_on_gold, usage }
        .checks(is_strict))
}

/// Sends requests to all running nodes in parallel, until each client gets `quota-exhausted`. Returns how
/// many were served.
async fn exhaust(cluster: &LocalCluster) -> Result<u64, CommandError> {
    let authorization = format!("Bearer {}", local_cluster::token(TENANT, "demo")?);
    let nodes = cluster.nodes.iter().filter(|node| node.is_up());
    let targets = nodes.flat_map(|node| [(); CLIENTS_PER_NODE].map(|()| Target::new(node.http)));
    let clients = try_join_all(targets.map(|target| run_client(target, &authorization)));
    Ok(clients.await?.into_iter().sum())
}

async fn run_client(target: Target, authorization: &str) -> Result<u64, DemoError> {
    let mut served = 0;
    while let Decision::Served { .. } = request(&target, authorization).await? {
        served += 1;
    }
    Ok(served)
}

/// The final response to a request.
#[derive(Clone, Copy, Debug)]
pub enum Decision {
    Served { was_retried: bool },
    Exhausted,
}

/// Sends one request, and retries it after each temporary rejection, which is not billed.
pub async fn request(target: &Target, authorization: &str) -> Result<Decision, DemoError> {
    let deadline = Instant::now() + STEP_TIMEOUT;
    let mut was_retried = false;
    loop {
        let response = timeout_at(deadline, load::get(target, "/orders/1", authorization)).await;
        let (status, body) = response.map_err(|_| DemoError::NoDecision { timeout: STEP_TIMEOUT })??;
        match status {
            StatusCode::OK => return Ok(Decision::Served { was_retried }),
            StatusCode::TOO_MANY_REQUESTS if load::contains(&body, b"quota-exhausted") => {
                return Ok(Decision::Exhausted);
            }
            // Another node holds the last units, or there is no leader yet.
            StatusCode::TOO_MANY_REQUESTS | StatusCode::SERVICE_UNAVAILABLE => {
                was_retried = true;
                sleep(POLL_INTERVAL).await;
            }
            _ => {
                let detail = ProblemDetails::from_response(status, &body).detail;
                return Err(DemoError::UnexpectedResponse { status, detail });
            }
        }
    }
}

/// The tenant's usage once it has reached `served`, or else after the timeout.
pub async fn reported_usage(cluster: &LocalCluster, served: u64) -> Result<UsageRow, CommandError> {
    let deadline = Instant::now() + STEP_TIMEOUT;
    let query = LIST_USAGE.with_query(&UsageQuery::default());
    loop {
        let reply = retry(|| client::send(cluster.nodes[0].admin, &query, STEP_TIMEOUT)).await?;
        let usage = reply.value.usage.into_iter().next().unwrap_or_default();
        if usage.used.parse().is_ok_and(|used: u64| used >= served) || Instant::now() > deadline {
            return Ok(usage);
        }
        sleep(POLL_INTERVAL).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn verdict(served: [u64; 3], used: u64, [lost_on_free, lost]: [u64; 2], is_strict: bool) -> bool {
        let [served_on_free, served_after_kill, served_on_gold] = served;
        let usage = UsageRow { used: used.to_string(), lost: lost.to_string(), ..UsageRow::default() };
        MonthlyVerdict { served_on_free, lost_on_free, served_after_kill, served_on_gold, usage }
            .checks(is_strict)
            .passed()
    }

    #[test]
    fn the_verdict_fails_if_any_count_is_off_by_one() {
        let passes = |served, used, lost| verdict(served, used, [0, lost], false);
        assert!(passes([1000, 0, 1500], 2500, 0));
        assert!(passes([1000, 0, 1499], 2499, 1));
        assert!(!passes([1001, 0, 1499], 2500, 0));
        assert!(!passes([1000, 1, 1499], 2500, 0));
        assert!(!passes([1000, 0, 1499], 2499, 0));
        assert!(!passes([1000, 0, 1499], 2500, 1));
    }

    #[test]
    fn only_the_strict_verdict_bounds_what_is_lost() {
        for is_strict in [false, true] {
            assert!(verdict([1000, 0, 1499], 2499, [0, 1], is_strict));
            assert_eq!(verdict([1000, 0, 1498], 2498, [0, 2], is_strict), !is_strict);
            assert_eq!(verdict([999, 0, 1500], 2499, [1, 1], is_strict), !is_strict);
            assert!(!verdict([1000, 0, 0], 1000, [0, 1500], is_strict));
        }
    }
}
