//! Membership, failover, quorum loss and the lifecycle of nodes.

mod bootstrap;
mod certificates;
mod cluster_port;
mod copied_machines;
#[cfg(target_os = "linux")] // prlimit
mod disk_failure;
mod failover;
mod graceful_shutdown;
mod members;
mod non_voters;
#[cfg(target_os = "linux")] // the peers use further loopback addresses
mod old_clusters;
mod paused_node;
mod quorum_loss;
mod recovery;
mod rolling_restart;
mod status_without_quorum;
mod upgrades;
mod wiped_node;
