//! The outage scenario: all nodes but one are killed, the last one restarts, and afterwards the bill is compared with what the client
//! counted.

use std::path::Path;
use std::time::{Duration, Instant};

use gateway_io::say;
use http::StatusCode;
use tokio::time::sleep;

use super::checks::Checks;
use super::error::DemoError;
use super::load::{self, Target};
use super::load_test::{RESTART_TIMEOUT, wait_for_leader};
use super::local_cluster::{self, Condition, LocalCluster};
use super::monthly::{self, TENANT, reported_usage};
use crate::command::error::CommandError;

/// All steps together stay within the local share of one node of five.
const REQUESTS_PER_STEP: u64 = 40;
/// Each step outlasts the view lease.
const REQUEST_INTERVAL: Duration = Duration::from_millis(150);

pub fn gateway_configuration(today: &str) -> String {
    format!("quorum_loss: {{serve_for: 1h}}\n{}", monthly::gateway_configuration(today))
}

/// - `program`: restarts the nodes.
///
/// # Errors
/// If a step does not finish in time, or a request gets no response.
pub async fn run(cluster: &mut LocalCluster, program: &Path) -> Result<Checks, CommandError> {
    let survivor = cluster.nodes[0].name.clone();
    let others = 1..cluster.nodes.len();
    say!("Sending requests as {TENANT} to {survivor}, with `quorum_loss: {{serve_for: 1h}}` …");
    let mut steps = vec![("all nodes up", send(cluster).await?)];

    say!("SIGKILL all other nodes");
    others.clone().for_each(|index| cluster.kill(index));
    steps.push(("no quorum", send(cluster).await?));

    say!("Restarting {survivor}");
    cluster.terminate(0, RESTART_TIMEOUT).await?;
    cluster.spawn(0, program)?;
    cluster.wait_for(Condition::Serving, Instant::now() + RESTART_TIMEOUT).await?;
    steps.push(("restarted without a quorum", send(cluster).await?));

    say!("Starting the other nodes");
    for index in others {
        cluster.spawn(index, program)?;
    }
    steps.push(("the quorum returns", send(cluster).await?));
    wait_for_leader(cluster).await?;

    let total: u64 = steps.iter().map(|(_, served)| served).sum();
    let billed = reported_usage(cluster, total).await?.used;
    let mut checks = Vec::new();
    for (step, served) in steps {
        checks.push((served == REQUESTS_PER_STEP, format!("{step}: served {served} of {REQUESTS_PER_STEP}")));
    }
    checks.push((billed == total.to_string(), format!("billed {billed}, the client counted {total}")));
    Ok(Checks(checks))
}

/// Sends one step's requests to the first node, without retries. Returns how many were served.
async fn send(cluster: &LocalCluster) -> Result<u64, CommandError> {
    let authorization = format!("Bearer {}", local_cluster::token(TENANT, "demo")?);
    let target = Target::new(cluster.nodes[0].http);
    let mut served = 0;
    for _ in 0..REQUESTS_PER_STEP {
        let (status, _) = load::get(&target, "/orders/1", &authorization).await.map_err(DemoError::from)?;
        served += u64::from(status == StatusCode::OK);
        sleep(REQUEST_INTERVAL).await;
    }
    Ok(served)
}
