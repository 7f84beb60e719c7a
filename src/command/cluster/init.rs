//! `quorumgate cluster init`: bootstraps a cluster.

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use api::cluster::{ClusterCreated, INIT, InitQuery, RaftRole, STATUS};
use api::config::ConfigApplied;
use gateway_io::note;
use hyper::StatusCode;
use serde::Serialize;

use super::follow::POLL_INTERVAL;
use crate::command::apply;
use crate::command::client::{self, AdminAddress, AdminArgs, READ_TIMEOUT};
use crate::command::error::{CommandError, CommandFailure};
use crate::command::input::OverlayArgs;
use crate::command::print::{self, Format};

/// Longer than the node takes to probe its peers and to commit the first entries.
const INIT_TIMEOUT: Duration = Duration::from_secs(35);
const RETRY_INTERVAL: Duration = Duration::from_millis(500);

#[derive(Debug, clap::Args)]
pub struct Init {
    #[command(flatten)]
    admin: AdminArgs,
    /// Apply this gateway configuration as the first revision.
    #[arg(long, value_name = "FILE")]
    apply: Option<PathBuf>,
    /// A file or directory that overrides settings of the configuration in --apply. Repeatable.
    #[arg(long = "overlay", value_name = "FILE", requires = "apply")]
    overlays: Vec<PathBuf>,
    /// How long to wait for the node and its peers to start, such as 30s.
    #[arg(long, default_value = "0s", value_name = "DURATION", value_parser = crate::command::duration)]
    wait: Duration,
    /// Create the cluster even if a peer does not report whether it belongs to one, or another cluster's data
    /// is beside the data directory.
    #[arg(long)]
    force: bool,
}

#[derive(Debug, thiserror::Error)]
enum InitError {
    #[error("No cluster was created: {0}")]
    Rejected(CommandError),
    #[error("The node did not become the leader within {READ_TIMEOUT:?}. Check its log.")]
    NoLeader,
    #[error(
        "The cluster was created, but applying its configuration failed. Retry with `quorumgate apply`.\n{0}"
    )]
    NotApplied(CommandError),
}

impl CommandFailure for InitError {}

/// The output of `--output json`.
#[derive(Serialize)]
struct InitOutput<'a> {
    #[serde(flatten)]
    created: ClusterCreated,
    applied: Option<&'a ConfigApplied>,
}

impl Init {
    /// Creates the cluster, waits until the node is its leader, and applies the configuration.
    pub async fn run(self, format: Format) -> Result<ExitCode, CommandError> {
        let node = self.admin.address;
        // Read first, so that an invalid configuration does not leave an empty cluster behind.
        let overlays = OverlayArgs { overlays: self.overlays };
        let config = self.apply.map(|path| apply::read_configuration(&path, &overlays)).transpose()?;

        // The node may still be starting.
        let deadline = Instant::now() + self.wait;
        while Instant::now() < deadline && client::send(node, &STATUS.call(), READ_TIMEOUT).await.is_err() {
            tokio::time::sleep(POLL_INTERVAL).await;
        }

        let created = create(node, self.force, deadline).await?;
        if !created.unverified_peers.is_empty() {
            note!(
                "warning: could not verify that these peers belong to no cluster: {}. If one does, there are \
                 now two clusters.",
                created.unverified_peers.join(", ")
            );
        }

        let applied = match &config {
            Some(config) => Some(apply::apply(node, config, &apply::ChangeArgs::first()).await),
            None => None,
        };
        let applied = applied.transpose().map_err(InitError::NotApplied)?;

        let output = InitOutput { created, applied: applied.as_ref().map(|applied| &applied.reply.value) };
        let summary = applied.as_ref().map_or_default(|applied| format!("{}\n", applied.text));
        let text =
            format!("Cluster created. Nodes that list this node as a peer join automatically.\n{summary}");
        print::result(format, &output, &text)?;
        Ok(applied.map_or(ExitCode::SUCCESS, |applied| applied.exit_code()))
    }
}

/// Creates a single-node cluster, and waits until `node` is its leader.
pub async fn bootstrap(node: impl Into<AdminAddress>) -> Result<ClusterCreated, CommandError> {
    create(node.into(), false, Instant::now()).await
}

/// Until `peers_deadline`, waits for every peer to report its state.
async fn create(
    node: AdminAddress,
    force: bool,
    mut peers_deadline: Instant,
) -> Result<ClusterCreated, CommandError> {
    let created = loop {
        let is_waiting = Instant::now() < peers_deadline;
        let query = InitQuery { force: force && !is_waiting, require_peers: is_waiting };
        match client::send(node, &INIT.with_query(&query), INIT_TIMEOUT).await {
            Ok(reply) => break reply.value,
            Err(error) => match error.status() {
                Some(StatusCode::SERVICE_UNAVAILABLE) if is_waiting => {
                    tokio::time::sleep(RETRY_INTERVAL).await
                }
                // Waiting does not resolve a conflict, but `force` may.
                Some(StatusCode::CONFLICT) if is_waiting && force => peers_deadline = Instant::now(),
                Some(_) => return Err(InitError::Rejected(error).into()),
                None => return Err(error),
            },
        }
    };

    wait_until_leader(node).await?;
    Ok(created)
}

async fn wait_until_leader(node: AdminAddress) -> Result<(), CommandError> {
    let deadline = Instant::now() + READ_TIMEOUT;
    while Instant::now() < deadline {
        if client::send(node, &STATUS.call(), READ_TIMEOUT).await?.value.role == RaftRole::Leader {
            return Ok(());
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    Err(InitError::NoLeader.into())
}
