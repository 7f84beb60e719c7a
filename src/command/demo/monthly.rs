//! The monthly scenario: a customer exhausts a monthly quota, the leader is killed, the plan is upgraded, and the bill is compared
//! with what the clients counted.

use std::path::Path;
use std::time::Duration;

use api::ProblemDetails;
use api::tenants::{DryRunQuery, SET_TENANTS, TenantsYaml};
use api::usage::{LIST_USAGE, UsageQuery, UsageRow};
use futures_util::future::try_join_all;
use gateway_io::say;
use http::StatusCode;
use tokio::time::{Instant, sleep};

use super::checks::Checks;
use super::error::DemoError;
use super::load::{self, Target};
use super::load_test::{RESTART_TIMEOUT, wait_for_leader};
use super::local_cluster::{self, Condition, LocalCluster};
use crate::command::client::{self, CHANGE_TIMEOUT, READ_TIMEOUT};
use crate::command::error::CommandError;

pub const TENANT: &str = "acme";
const FREE_LIMIT: u64 = 1_000;
const GOLD_LIMIT: u64 = 2_500;
/// A crash may cost each key one draw, 1/4096 of the limit.
const LOST_MAX: u64 = GOLD_LIMIT.div_ceil(4096);
const CLIENTS_PER_NODE: usize = 4;
/// The longest time for each step.
const STEP_TIMEOUT: Duration = Duration::from_secs(60);
const RETRY_INTERVAL: Duration = Duration::from_millis(50);

/// The tenant's month starts today, so that it cannot end during the demo.
fn tenant(plan: &str, anchor: &str) -> String {
    format!("tenants: {{{TENANT}: {{plan: {plan}, billing_anchor: {anchor}}}}}\n")
}

/// - `today`: a date in UTC, such as `2026-01-31`.
pub fn gateway_configuration(today: &str) -> String {
    format!(
        "upstreams:
  echo: {{endpoints: [\"http://@UPSTREAM@\"]}}
issuers:
  dev: {{issuer: quorumgate-dev, audiences: [quorumgate], keys: [{{kid: dev, algorithm: HS256, secret: {{file: dev.secret}}}}]}}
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
    served_after_kill: u64,
    served_on_gold: u64,
    usage: UsageRow,
}

impl MonthlyVerdict {
    fn checks(&self) -> Checks {
        let served = self.served_on_free + self.served_after_kill + self.served_on_gold;
        let UsageRow { used, lost, .. } = &self.usage;
        let is_spent = lost.parse().is_ok_and(|lost: u64| lost <= LOST_MAX && served + lost == GOLD_LIMIT);
        Checks(vec![
            (
                self.served_on_free == FREE_LIMIT,
                format!("plan free: served {} of {FREE_LIMIT}", self.served_on_free),
            ),
            (self.served_after_kill == 0, format!("leader killed: served {} more", self.served_after_kill)),
            (is_spent, format!("plan gold: served {served} of {GOLD_LIMIT}, {lost} lost in the crash")),
            (*used == served.to_string(), format!("billed {used}, clients counted {served}")),
        ])
    }
}

/// - `program`: restarts the killed node.
///
/// # Errors
/// If a step does not finish in time, or a request gets an unexpected response.
pub async fn run(cluster: &mut LocalCluster, program: &Path, today: &str) -> Result<Checks, CommandError> {
    say!("Sending requests as {TENANT} to all nodes, until its monthly quota is exhausted …");
    let served_on_free = exhaust(cluster).await?;
    // A crash loses what the node has not reported yet. That is bounded too, but would make the result vary.
    reported_usage(cluster, served_on_free).await?;

    let leader = wait_for_leader(cluster).await?;
    say!("SIGKILL {}, the leader", cluster.nodes[leader].name);
    cluster.kill(leader);
    let successor = wait_for_leader(cluster).await?;
    say!("{} is the leader", cluster.nodes[successor].name);
    let served_after_kill = exhaust(cluster).await?;
    cluster.spawn(leader, program)?;
    cluster.wait_for(Condition::Ready, std::time::Instant::now() + RESTART_TIMEOUT).await?;

    say!("{} is ready again. Upgrading {TENANT} to the plan gold …", cluster.nodes[leader].name);
    let upgrade = SET_TENANTS.with(&DryRunQuery::default(), &TenantsYaml(tenant("gold", today)));
    client::send(cluster.nodes[successor].admin, &upgrade, CHANGE_TIMEOUT).await?;
    let served_on_gold = exhaust(cluster).await?;
    let usage = reported_usage(cluster, served_on_free + served_after_kill + served_on_gold).await?;
    Ok(MonthlyVerdict { served_on_free, served_after_kill, served_on_gold, usage }.checks())
}

/// Sends requests to all running nodes in parallel, until each client gets `quota-exhausted`. Returns how many were served.
async fn exhaust(cluster: &LocalCluster) -> Result<u64, CommandError> {
    let authorization = format!("Bearer {}", local_cluster::token(TENANT, "demo")?);
    let nodes = cluster.nodes.iter().filter(|node| node.is_up());
    let targets = nodes.flat_map(|node| [(); CLIENTS_PER_NODE].map(|()| Target::new(node.http)));
    let clients = try_join_all(targets.map(|target| run_client(target, &authorization)));
    let served = tokio::time::timeout(STEP_TIMEOUT, clients).await;
    Ok(served.map_err(|_| DemoError::NotExhausted { timeout: STEP_TIMEOUT })??.into_iter().sum())
}

async fn run_client(target: Target, authorization: &str) -> Result<u64, DemoError> {
    let mut served = 0;
    loop {
        let (status, body) = load::get(&target, "/orders/1", authorization).await?;
        match status {
            StatusCode::OK => served += 1,
            StatusCode::TOO_MANY_REQUESTS if load::contains(&body, b"quota-exhausted") => return Ok(served),
            // Another node holds the last units, or there is no leader yet.
            StatusCode::TOO_MANY_REQUESTS | StatusCode::SERVICE_UNAVAILABLE => sleep(RETRY_INTERVAL).await,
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
        let reply = client::send(cluster.nodes[0].admin, &query, READ_TIMEOUT).await?;
        let usage = reply.value.usage.into_iter().next().unwrap_or_default();
        if usage.used.parse().is_ok_and(|used: u64| used >= served) || Instant::now() > deadline {
            return Ok(usage);
        }
        sleep(RETRY_INTERVAL).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn passes(served: [u64; 3], used: u64, lost: u64) -> bool {
        let [served_on_free, served_after_kill, served_on_gold] = served;
        let usage = UsageRow { used: used.to_string(), lost: lost.to_string(), ..UsageRow::default() };
        MonthlyVerdict { served_on_free, served_after_kill, served_on_gold, usage }.checks().passed()
    }

    #[test]
    fn the_verdict_fails_if_any_count_is_off_by_one() {
        assert!(passes([1000, 0, 1500], 2500, 0));
        assert!(passes([1000, 0, 1499], 2499, 1));
        assert!(!passes([1001, 0, 1499], 2500, 0));
        assert!(!passes([1000, 1, 1499], 2500, 0));
        assert!(!passes([1000, 0, 1499], 2499, 0));
        assert!(!passes([1000, 0, 1498], 2498, 2));
        assert!(!passes([1000, 0, 1499], 2500, 1));
    }
}
