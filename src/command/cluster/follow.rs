//! Starts a membership operation and follows it until it finishes, printing each step once.

use std::process::ExitCode;
use std::time::{Duration, Instant};

use api::Call;
use api::cluster::{
    FinishedOperation, MembershipStatus, OperationResult, OperationStarted, RunningOperation, STATUS,
};

use crate::command::client::{self, AdminAddress, READ_TIMEOUT};
use crate::command::error::{CommandError, CommandFailure};
use crate::command::print::{self, Format};

pub const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// A node that does not respond for this long is assumed to have exited.
const UNREACHABLE_AFTER: Duration = Duration::from_secs(5);

#[derive(Debug, thiserror::Error)]
enum OperationError {
    #[error("Could not start the operation: {0}")]
    NotStarted(CommandError),
    #[error("The node did not return the ID of the operation. Check `quorumgate cluster status`.")]
    MissingId,
    #[error(
        "{0}\nThe operation continues. Follow it with `quorumgate cluster status --admin` on another node."
    )]
    NodeUnreachable(CommandError),
    #[error(
        "The operation did not finish within {0:?}. It continues; follow it with `quorumgate cluster status`."
    )]
    Timeout(Duration),
    #[error("The operation failed: {reason}")]
    Failed { reason: String },
    #[error(
        "The operation has finished, but its result is no longer stored. Check `quorumgate cluster status`."
    )]
    ResultExpired,
}

impl CommandFailure for OperationError {}

/// Prints progress lines, skipping repetitions.
#[derive(Debug)]
pub struct ProgressPrinter {
    format: Format,
    last: String,
}

impl ProgressPrinter {
    pub fn new(format: Format) -> Self {
        Self { format, last: String::new() }
    }

    pub fn print(&mut self, line: &str) -> Result<(), CommandError> {
        if line != self.last {
            print::step(self.format, line)?;
            line.clone_into(&mut self.last);
        }
        Ok(())
    }
}

/// Starts an operation with `call`, and waits up to `timeout` for its result.
pub async fn run(
    node: AdminAddress,
    call: &Call<OperationStarted>,
    timeout: Duration,
    format: Format,
) -> Result<ExitCode, CommandError> {
    let deadline = Instant::now() + timeout;
    let started = match client::send(node, call, READ_TIMEOUT).await {
        Ok(reply) => reply.value,
        Err(error) if error.status().is_some_and(|status| status.is_client_error()) => {
            return Err(OperationError::NotStarted(error).into());
        }
        Err(error) => return Err(error),
    };
    let id = started.id.ok_or(OperationError::MissingId)?;

    let mut membership =
        MembershipStatus { operation: started.operation, finished: started.finished, joining: None };
    let mut progress = ProgressPrinter::new(format);
    let mut last_response = Instant::now();
    loop {
        if let Some(finished) = outcome(&membership, id)? {
            print::result(format, finished, "done\n")?;
            return Ok(ExitCode::SUCCESS);
        }
        if let Some(operation) = &membership.operation
            && operation.id == id
            && operation.step.is_some()
        {
            progress.print(&describe(operation))?;
        }

        match client::send(node, &STATUS.call(), READ_TIMEOUT).await {
            Ok(status) => {
                last_response = Instant::now();
                membership = status.value.membership;
            }
            Err(error) if last_response.elapsed() > UNREACHABLE_AFTER => {
                return Err(OperationError::NodeUnreachable(error).into());
            }
            Err(_) => {}
        }

        if Instant::now() >= deadline {
            return Err(OperationError::Timeout(timeout).into());
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// `None` while operation `id` has not finished. Nodes may have started other operations since, for example
/// by joining.
fn outcome(membership: &MembershipStatus, id: u64) -> Result<Option<&FinishedOperation>, OperationError> {
    if let Some(finished) = membership.finished.iter().find(|finished| finished.id == id) {
        return match &finished.result {
            OperationResult::Done => Ok(Some(finished)),
            OperationResult::Failed(reason) => Err(OperationError::Failed { reason: reason.clone() }),
        };
    }
    let running = membership.operation.iter().map(|operation| operation.id);
    let has_successor = membership.finished.iter().map(|it| it.id).chain(running).any(|other| other > id);
    if has_successor { Err(OperationError::ResultExpired) } else { Ok(None) }
}

/// Such as `replace node-1 by node-4`.
pub fn title(kind: &str, node: &str, replacement: Option<&str>) -> String {
    let replacement = replacement.map_or_default(|name| format!(" by {name}"));
    format!("{kind} {node}{replacement}")
}

/// The operation and its current step, on one line.
pub fn describe(operation: &RunningOperation) -> String {
    let title = title(&operation.kind, &operation.node, operation.replacement.as_deref());
    let indexes = operation.replicated_index.zip(operation.target_index);
    let indexes = indexes.map(|(replicated, target)| format!(" (log entry {replicated} of {target})"));
    format!("{title}: {}{}", operation.step.as_deref().unwrap_or("started"), indexes.unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    #[test]
    fn operation_is_found_by_id_among_later_ones() {
        let finished = |id, result| FinishedOperation { id, result, ..FinishedOperation::default() };
        let membership = MembershipStatus {
            operation: Some(RunningOperation { id: 40, ..RunningOperation::default() }),
            finished: vec![
                finished(30, OperationResult::Done),
                finished(20, OperationResult::Failed("slow".to_owned())),
                finished(10, OperationResult::Done),
            ],
            joining: None,
        };
        assert_matches!(outcome(&membership, 10), Ok(Some(finished)) if finished.id == 10);
        assert_matches!(outcome(&membership, 20), Err(OperationError::Failed { reason }) if reason == "slow");
        assert_matches!(outcome(&membership, 40), Ok(None));
        assert_matches!(outcome(&membership, 50), Ok(None));
        assert_matches!(outcome(&membership, 5), Err(OperationError::ResultExpired));
    }
}
