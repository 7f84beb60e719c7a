//! `quorumgate cluster verify`: the checks of a deployment before and after it changes a cluster.
//!
//! It reads the health listener, so a Helm hook or a CI job needs no credentials.

mod controller;
mod node_file;

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use api::config::{ROLLOUT, Rollout};
use config::ids::NodeName;
use futures_util::future::join_all;
use loader::input::Input;
use router::content_id::content_id_of_files;
use serde::Serialize;

use self::controller::ControllerCheck;
use crate::command::error::CommandError;
use crate::command::input::OverlayArgs;
use crate::command::print::{self, Format};
use crate::command::{apply, client, duration, node_name};

const POLL_INTERVAL: Duration = Duration::from_secs(1);
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Debug, clap::Args)]
#[command(group = clap::ArgGroup::new("check").required(true).multiple(true))]
pub struct Verify {
    /// The health listener of a node, which needs `metrics: true`. Every address of the host is queried.
    #[arg(
        long,
        value_name = "HOST:PORT",
        value_parser = config::node::parse_host_port,
        required_unless_present = "node_file"
    )]
    health: Option<String>,
    /// Fail if the cluster has a voter that is not in this comma-separated list. Passes if no member
    /// responds.
    #[arg(long, value_name = "NODES", value_delimiter = ',', value_parser = node_name, group = "check")]
    voters: Vec<NodeName>,
    /// Fail unless `apply --if-changed` has last applied this gateway configuration.
    #[arg(long, value_name = "FILE", group = "check")]
    applied: Option<PathBuf>,
    /// Fail if turning the Kubernetes controller on or off would remove routes, or unless it is connected.
    #[arg(long, value_name = "CHECK", group = "check")]
    controller: Option<ControllerCheck>,
    /// Instead of querying a cluster, fail if this node configuration is invalid. Unlike `check`, this needs
    /// no certificates.
    #[arg(
        long,
        value_name = "FILE",
        group = "check",
        conflicts_with_all = ["health", "voters", "applied", "controller", "overlays"]
    )]
    node_file: Option<PathBuf>,
    /// A variable of --node-file that the deployment may create later. While it is unset, it is no error.
    /// Repeatable.
    #[arg(long = "optional-variable", value_name = "NAME", requires = "node_file")]
    optional_variables: Vec<String>,
    #[command(flatten)]
    overlays: OverlayArgs,
    /// How long to wait for the checks to pass, such as 2m.
    #[arg(long, default_value = "0s", value_name = "DURATION", value_parser = duration)]
    wait: Duration,
}

#[derive(Serialize)]
struct Verdict {
    passed: bool,
    message: String,
}

impl Verdict {
    fn print(&self, format: Format) -> Result<ExitCode, CommandError> {
        print::result(format, self, &format!("{}\n", self.message))?;
        Ok(if self.passed { ExitCode::SUCCESS } else { ExitCode::FAILURE })
    }
}

impl Verify {
    pub async fn run(self, format: Format) -> Result<ExitCode, CommandError> {
        if let Some(path) = &self.node_file {
            return node_file::evaluate(&Input::load(path)?, &self.optional_variables).print(format);
        }
        let health = self.health.expect("required without --node-file");
        let source = self.applied.map(|path| apply::read_configuration(&path, &self.overlays)).transpose()?;
        let content_id = source.map(|source| content_id_of_files(&source.document, source.text.as_deref()));
        let deadline = Instant::now() + self.wait;
        loop {
            let rollout = newest_rollout(&health).await;
            let verdict = match self.controller.map(|check| check.evaluate(rollout.as_ref())) {
                Some(Err(error)) => Verdict { passed: false, message: error.to_string() },
                _ => evaluate(rollout, &self.voters, content_id.as_deref()),
            };
            if verdict.passed || Instant::now() >= deadline {
                return verdict.print(format);
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}

/// The most current response of a member, if any.
async fn newest_rollout(health: &str) -> Option<Rollout> {
    let call = ROLLOUT.call();
    let addresses = tokio::net::lookup_host(health).await.ok()?;
    let replies = join_all(addresses.map(|address| client::send(address, &call, RESPONSE_TIMEOUT))).await;
    // The controller calls only one voter.
    let controller = replies.iter().flatten().filter_map(|reply| reply.value.controller).max();
    let rollouts = replies.into_iter().flatten().map(|reply| Rollout { controller, ..reply.value });
    rollouts
        .filter(|rollout| !rollout.voters.is_empty())
        .max_by_key(|rollout| (rollout.quorum, rollout.revision))
}

fn evaluate(rollout: Option<Rollout>, voters: &[NodeName], content_id: Option<&str>) -> Verdict {
    let Some(rollout) = rollout else {
        // A first installation, or the repair of a cluster that is down, must not be blocked.
        let message = "No member of a cluster responded, so nothing was verified.".to_owned();
        return Verdict { passed: content_id.is_none(), message };
    };

    let is_listed = |name: &&String| voters.is_empty() || voters.iter().any(|voter| voter.as_str() == *name);
    let unlisted: BTreeSet<&String> = rollout.voters.iter().filter(|name| !is_listed(name)).collect();
    if !unlisted.is_empty() {
        let commands: String =
            unlisted.iter().map(|name| format!("\n  quorumgate cluster leave {name}")).collect();
        let message = format!(
            "The cluster has voters that are not listed. A stopped voter still counts towards the quorum, so \
             remove them first. Run this on a voter that stays:{commands}"
        );
        return Verdict { passed: false, message };
    }

    if content_id.is_some() && rollout.content_id.as_deref() != content_id {
        let message = if !rollout.quorum {
            "The configuration has not been applied, and the cluster has no quorum."
        } else if rollout.controller.is_some() {
            "The configuration has not been applied. The controller's log has the reason."
        } else {
            "The configuration has not been applied. The output of `quorumgate apply --if-changed` has the \
             reason."
        };
        return Verdict { passed: false, message: message.to_owned() };
    }

    let message = format!("Verified: revision {}, voters {}.", rollout.revision, rollout.voters.join(", "));
    Verdict { passed: true, message }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unlisted_voter_or_other_content_fails_and_a_missing_cluster_only_the_latter() {
        let rollout = Rollout {
            quorum: true,
            revision: 2,
            content_id: Some("1".to_owned()),
            voters: vec!["a".to_owned(), "b".to_owned()],
            ..Rollout::default()
        };
        let names = ["a", "b", "c"].map(|name| NodeName::parse(name).expect("a name"));
        assert!(evaluate(Some(rollout.clone()), &names, Some("1")).passed);
        assert!(!evaluate(Some(rollout.clone()), &[], Some("2")).passed);
        let shrunk = evaluate(Some(rollout), &names[..1], None);
        assert!(!shrunk.passed && shrunk.message.ends_with(":\n  quorumgate cluster leave b"));
        assert!(evaluate(None, &names, None).passed);
        assert!(!evaluate(None, &[], Some("1")).passed);
    }
}
