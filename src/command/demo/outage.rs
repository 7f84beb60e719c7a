//! The outage scenario: all nodes but one are killed, the last one restarts, and afterwards the bill is
//! compared with what the client counted.

use std::path::Path;
use std::time::Duration;

use gateway_io::say;
use tokio::time::sleep;

use super::checks::Checks;
use super::load::Target;
use super::load_test::wait_for_leader;
use super::local_cluster::{self, Condition, LocalCluster};
use super::monthly::{self, Decision, TENANT, reported_usage};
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
pub async fn run(
    cluster: &mut LocalCluster,
    program: &Path,
    is_strict: bool,
) -> Result<Checks, CommandError> {
    let survivor = cluster.nodes[0].name.clone();
    let others = 1..cluster.nodes.len();
    say!("Sending requests of the tenant {TENANT} to {survivor}, with `quorum_loss: {{serve_for: 1h}}` …");
    let mut steps = vec![("all nodes up", send(cluster).await?)];

    say!("Killing all other nodes with SIGKILL, so that {survivor} has no quorum");
    others.clone().for_each(|index| cluster.kill(index));
    steps.push(("no quorum", send(cluster).await?));

    say!("Restarting {survivor}");
    cluster.terminate(0).await?;
    cluster.spawn(0, program)?;
    cluster.wait_for(Condition::Serving).await?;
    steps.push(("restarted without a quorum", send(cluster).await?));

    say!("Starting the other nodes");
    for index in others {
        cluster.spawn(index, program)?;
    }
    steps.push(("the quorum returns", send(cluster).await?));
    wait_for_leader(cluster).await?;

    let total: u64 = steps.iter().map(|(_, step)| step.served).sum();
    let billed = reported_usage(cluster, total).await?.used;
    let mut checks = Checks::default();
    for (name, Step { served, retried }) in &steps {
        let retries = if *retried > 0 { format!(", {retried} of them after a retry") } else { String::new() };
        checks.require(
            *served == REQUESTS_PER_STEP,
            format!("{name}: served {served} of {REQUESTS_PER_STEP}{retries}"),
        );
    }
    checks.require(billed == total.to_string(), format!("billed {billed}, the client counted {total}"));
    if is_strict {
        checks.require(steps.iter().all(|(_, step)| step.retried == 0), "no request needed a retry");
    }
    Ok(checks)
}

/// The requests of one step.
#[derive(Debug, Default)]
struct Step {
    served: u64,
    retried: u64,
}

/// Sends one step's requests to the first node.
async fn send(cluster: &LocalCluster) -> Result<Step, CommandError> {
    let authorization = format!("Bearer {}", local_cluster::token(TENANT, "demo")?);
    let target = Target::new(cluster.nodes[0].http);
    let mut step = Step::default();
    for _ in 0..REQUESTS_PER_STEP {
        if let Decision::Served { was_retried } = monthly::request(&target, &authorization).await? {
            step.served += 1;
            step.retried += u64::from(was_retried);
        }
        sleep(REQUEST_INTERVAL).await;
    }
    Ok(step)
}
