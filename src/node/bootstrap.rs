//! Unattended bootstrap: the node that `cluster.bootstrap` names creates the cluster.
//!
//! An empty data directory does not prove that there is no cluster, because the node may have lost its disk.
//! So every peer must confirm that it belongs to none. A peer that is down or silent blocks the bootstrap for
//! as long as it takes.

use std::time::Duration;

use cluster::replica::{BootstrapError, BootstrapOptions};
use tracing::info;

use super::background_job;
use super::services::Services;
use super::supervisor::Child;

const RETRY_INTERVAL: Duration = Duration::from_millis(500);

/// `None` on all other nodes.
pub fn job(services: &Services) -> Option<Child> {
    let is_named = services.file.cluster.bootstrap.as_ref() == Some(&services.file.name);
    is_named.then(|| background_job::job("bootstrap", services.clone(), |services| Box::pin(run(services))))
}

/// Tries until this node has created a cluster or joined one. Never returns.
async fn run(services: &Services) {
    let options = BootstrapOptions { force: false, require_peers: true };
    let mut last_obstacle = None;
    loop {
        let obstacle = match services.replica.bootstrap(options).await {
            Ok(_) | Err(BootstrapError::AlreadyMember { .. }) => return std::future::pending().await,
            Err(obstacle) => obstacle,
        };
        if last_obstacle.as_ref() != Some(&obstacle) {
            info!(reason = %obstacle, "not creating a cluster");
            last_obstacle = Some(obstacle);
        }
        services.world.clock.sleep(RETRY_INTERVAL).await;
    }
}
