//! A rolling upgrade under load: upgrade, roll back, and upgrade again.

use std::path::Path;

use gateway_io::say;
use tokio::time::Instant;

use super::load::{Load, Tally};
use super::load_test::clock;
use super::local_cluster::{Condition, LocalCluster};
use super::waits::Waits;
use crate::command::error::CommandError;

/// The sequence of (node, binary) restarts. The rollback starts before the last node is upgraded: once all
/// nodes support the newer protocol they use it, and the older binary cannot read their data.
fn steps<T: Copy>(nodes: usize, old: T, new: T) -> Vec<(usize, T)> {
    let last = nodes - 1;
    let upgrade = (0..last).map(|node| (node, new));
    let rollback = (0..last).rev().map(|node| (node, old));
    let again = (0..nodes).map(|node| (node, new));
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
    for (node, (label, program)) in steps(cluster.nodes.len(), ("old", old), ("new", new)) {
        // As a load balancer would.
        load.targets()[node].drain().await;
        waits.scrape(&cluster.nodes[node]).await;
        cluster.terminate(node).await?;
        cluster.spawn(node, program)?;
        cluster.wait_for(Condition::Ready).await?;
        load.targets()[node].restore();
        let tally = load.inspect(|sent| Tally::of(sent));
        say!("{} {} runs the {label} binary; {tally}", clock(start), cluster.nodes[node].name);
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
