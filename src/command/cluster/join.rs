//! `quorumgate cluster join`: waits until a node has joined the cluster of its peers.

use std::process::ExitCode;
use std::time::{Duration, Instant};

use api::cluster::{JoinState, RaftRole, STATUS, Status};

use super::follow::{POLL_INTERVAL, ProgressPrinter, describe};
use crate::command::client::{self, AdminArgs, READ_TIMEOUT};
use crate::command::duration;
use crate::command::error::{CommandError, CommandFailure};
use crate::command::print::Format;

#[derive(Debug, clap::Args)]
pub struct Join {
    #[command(flatten)]
    admin: AdminArgs,
    /// How long to wait. The node keeps trying after the command exits.
    #[arg(long, alias = "within", default_value = "2m", value_name = "DURATION", value_parser = duration)]
    timeout: Duration,
}

#[derive(Debug, thiserror::Error)]
enum JoinError {
    #[error("The cluster refused to admit {node}: {reason}")]
    Refused { node: String, reason: String },
    #[error(
        "The node did not join within {timeout:?}. Last state: {last}\nIt keeps trying; run this command \
         again to follow it."
    )]
    Timeout { timeout: Duration, last: String },
}

impl CommandFailure for JoinError {}

impl Join {
    pub async fn run(self, format: Format) -> Result<ExitCode, CommandError> {
        let deadline = Instant::now() + self.timeout;
        let mut printer = ProgressPrinter::new(format);
        loop {
            let last = match client::send(self.admin.address, &STATUS.call(), READ_TIMEOUT).await {
                Ok(reply) => match progress(&reply.value)? {
                    JoinProgress::Joined(line) => {
                        client::print_reply(format, &reply, |_| line + "\n")?;
                        return Ok(ExitCode::SUCCESS);
                    }
                    JoinProgress::Pending(line) => {
                        printer.print(&line)?;
                        line
                    }
                },
                // The node may still be starting.
                Err(error) => error.to_string(),
            };
            if Instant::now() >= deadline {
                return Err(JoinError::Timeout { timeout: self.timeout, last }.into());
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}

/// Each variant holds the line to print.
enum JoinProgress {
    Joined(String),
    Pending(String),
}

fn progress(status: &Status) -> Result<JoinProgress, JoinError> {
    use JoinProgress::{Joined, Pending};

    let name = &status.node.name;
    let operation = status
        .membership
        .operation
        .as_ref()
        .filter(|operation| operation.is_join_of(name) && operation.step.is_some());
    let is_non_voter = status.members.iter().any(|member| member.name == *name && member.non_voter);

    Ok(match (status.role, operation, &status.membership.joining) {
        (RaftRole::Leader, ..) => Joined(format!("{name} is a voter and the leader")),
        (_, Some(operation), _) => Pending(describe(operation)),
        (RaftRole::Follower, ..) => Joined(format!("{name} is a voter")),
        (RaftRole::Learner, _, None) if status.quorum && is_non_voter => {
            Joined(format!("{name} is a non-voter"))
        }
        (RaftRole::Learner, _, None) if status.quorum => Joined(format!(
            "{name} is a learner, because the cluster has the maximum number of voters. Promote it with \
             `quorumgate cluster replace OLD {name}`."
        )),
        (RaftRole::Candidate, _, None) => Pending(format!("{name} has been promoted, but has no quorum yet")),
        (.., Some(JoinState::Refused(reason))) => {
            return Err(JoinError::Refused { node: name.clone(), reason: reason.clone() });
        }
        (.., Some(JoinState::Pending(state))) => Pending(format!("{name} is joining: {state}")),
        (.., None) => Pending(match status.node.raft_id {
            Some(id) => format!("{name} was admitted with Raft ID {id}"),
            None => format!("{name} is requesting to join"),
        }),
    })
}
