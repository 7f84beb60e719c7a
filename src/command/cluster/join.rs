//! `quorumgate cluster join`: waits until a node has joined the cluster of its peers, and passes its
//! startup probe. A rolling restart may then stop the next node.

use std::process::ExitCode;
use std::time::{Duration, Instant};

use api::cluster::{ComponentHealth, Health, JoinState, RaftRole, Readiness, STATUS, Status};
use config::printable;
use gateway_io::note;

use super::follow::{POLL_INTERVAL, ProgressPrinter, describe};
use crate::command::client::{self, AdminArgs, READ_TIMEOUT};
use crate::command::error::{CommandError, CommandFailure};
use crate::command::print::Format;
use crate::command::{duration, probe};

#[derive(Debug, clap::Args)]
pub struct Join {
    #[command(flatten)]
    admin: AdminArgs,
    /// How long to wait. The node keeps trying after the command exits.
    #[arg(long, default_value = "15m", value_name = "DURATION", value_parser = duration)]
    timeout: Duration,
    /// Exit with 1 at once if the node cannot read a secret or a TLS file. By default it waits for the file.
    #[arg(long)]
    strict: bool,
}

#[derive(Debug, thiserror::Error)]
enum JoinError {
    #[error("The cluster refused to admit {node}: {reason}")]
    Refused { node: String, reason: String },
    #[error(
        "The node was not ready within {timeout:?}. Last state: {last}\nIt keeps trying; run this command \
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
                Ok(reply) => match self.check(&reply.value).await? {
                    JoinProgress::Joined(line) => {
                        client::print_reply(format, &reply, |_| line + "\n")?;
                        return Ok(ExitCode::SUCCESS);
                    }
                    JoinProgress::Unreadable(problem) => {
                        note!(
                            "On this node, {}\nMake them readable for the node's user before you restart \
                             another node.",
                            printable::lines(&problem)
                        );
                        return Ok(ExitCode::FAILURE);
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

    /// A node has joined once it has its role, and passes its startup probe.
    async fn check(&self, status: &Status) -> Result<JoinProgress, JoinError> {
        let role = match progress(status)? {
            JoinProgress::Joined(role) => role,
            other => return Ok(other),
        };

        let obstacle = match probe::startup(self.admin.address, READ_TIMEOUT).await {
            Ok(readiness) => {
                let unreadable =
                    readiness.components.get(Readiness::SECRETS).and_then(|it| it.detail.clone());
                if self.strict
                    && let Some(problem) = unreadable
                {
                    return Ok(JoinProgress::Unreadable(problem));
                }
                startup_obstacle(&readiness)
            }
            Err(error) => Some(error.to_string()),
        };
        Ok(match obstacle {
            Some(reason) => JoinProgress::Pending(format!(
                "{} is a member, but its startup probe fails: {}",
                status.node.name,
                printable::lines(&reason)
            )),
            None => JoinProgress::Joined(role),
        })
    }
}

/// Each variant holds the line to print.
enum JoinProgress {
    Joined(String),
    Pending(String),
    /// With `--strict`, the node lacks a secret or a TLS file.
    Unreadable(String),
}

/// Why the startup probe fails. `None` if it passes, or if only the cluster's first configuration is missing.
fn startup_obstacle(readiness: &Readiness) -> Option<String> {
    if readiness.serves() {
        return None;
    }

    let has_kind = |component: &ComponentHealth, kind| component.kind.as_deref() == Some(kind);
    let mut causes: Vec<_> =
        readiness.components.values().filter(|it| it.status == Health::Unready).collect();
    if causes.len() > 1 {
        // Closed listeners are a consequence of the other causes.
        causes.retain(|it| !has_kind(it, Readiness::LISTENERS_CLOSED));
    }

    if matches!(causes[..], [only] if has_kind(only, Readiness::NO_CONFIGURATION)) {
        return None;
    }
    Some(causes.iter().filter_map(|it| it.detail.as_deref()).collect::<Vec<_>>().join("; "))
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
        (RaftRole::Candidate, _, None) => {
            Pending(format!("{name} is a voter, and is waiting for contact with a majority of the voters"))
        }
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

#[cfg(test)]
mod tests {
    use super::*;

    /// The obstacle of a node whose components of these kinds are unready. Each detail repeats its kind.
    fn obstacle(kinds: &[&str]) -> Option<String> {
        let component = |kind: &&str| {
            let text = Some((*kind).to_owned());
            let health =
                ComponentHealth { status: Health::Unready, kind: text.clone(), detail: text, planned: false };
            ((*kind).to_owned(), health)
        };
        let status = if kinds.is_empty() { Health::Ready } else { Health::Unready };
        startup_obstacle(&Readiness { status, components: kinds.iter().map(component).collect() })
    }

    #[test]
    fn a_restarted_voter_is_not_called_promoted() {
        let status = Status { role: RaftRole::Candidate, ..Status::default() };
        let Ok(JoinProgress::Pending(line)) = progress(&status) else { panic!("it is not pending") };
        assert!(line.contains("is a voter, and is waiting for contact"), "{line}");
    }

    #[test]
    fn only_a_missing_first_configuration_is_no_obstacle() {
        assert_eq!(obstacle(&[]), None);
        assert_eq!(obstacle(&["no-configuration", "listeners-closed"]), None);

        assert_eq!(obstacle(&["listeners-closed"]).as_deref(), Some("listeners-closed"));
        assert_eq!(
            obstacle(&["configuration-unusable", "listeners-closed"]).as_deref(),
            Some("configuration-unusable")
        );
        assert!(obstacle(&["no-configuration", "view-unconfirmed"]).is_some());
    }
}
