//! A rolling upgrade under load: upgrade, roll back, and upgrade again.

use std::path::{Path, PathBuf};
use std::time::Duration;

use gateway_io::say;
use tokio::time::Instant;

use super::load::Load;
use super::load_test::{RESTART_TIMEOUT, clock};
use super::local_cluster::{Condition, LocalCluster};
use super::waits::Waits;
use crate::command::error::CommandError;

/// How long a graceful shutdown may take.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(30);

/// The sequence of (node, binary) restarts. The rollback starts before the last node is upgraded: once all
/// nodes support the newer protocol they use it, and the older binary cannot read their data.
fn steps(nodes: usize, old: &Path, new: &Path) -> Vec<(usize, PathBuf)> {
    let last = nodes - 1;
    let upgrade = (0..last).map(|node| (node, new.to_owned()));
    let rollback = (0..last).rev().map(|node| (node, old.to_owned()));
    let again = (0..nodes).map(|node| (node, new.to_owned()));
    upgrade.chain(rollback).chain(again).collect()
}

/// Upgrades the nodes from `old` to `new` while `load` is being sent.
///
/// # Errors
/// If a node does not shut down cleanly or does not restart.
pub async fn upgrade(
    cluster: &mut LocalCluster,
    load: &Load,
    waits: &mut Waits,
    start: Instant,
    old: &Path,
    new: &Path,
) -> Result<(), CommandError> {
    for (node, program) in steps(cluster.nodes.len(), old, new) {
        // As a load balancer would.
        load.targets()[node].drain();
        waits.scrape(&cluster.nodes[node]).await;
        cluster.terminate(node, SHUTDOWN_TIMEOUT).await?;
        cluster.spawn(node, &program)?;
        let ready_until = std::time::Instant::now() + RESTART_TIMEOUT;
        cluster.wait_for(Condition::Ready, ready_until).await?;
        load.targets()[node].restore();
        let [served, over, undecided, failed, _] = load.counts();
        let name = &cluster.nodes[node].name;
        say!(
            "{} {name} runs {}; served {served}, rate-limited {over}, undecided {undecided}, failed {failed}",
            clock(start),
            program.display()
        );
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_node_is_upgraded_only_after_the_rollback() {
        let steps = steps(3, Path::new("old"), Path::new("new"));
        let order: Vec<String> =
            steps.iter().map(|(node, program)| format!("{node} {}", program.display())).collect();
        assert_eq!(order, ["0 new", "1 new", "1 old", "0 old", "0 new", "1 new", "2 new"]);
    }
}
